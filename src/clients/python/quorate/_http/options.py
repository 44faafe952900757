"""The options of an HTTP client, and their validation."""

import os
import re
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from urllib.parse import quote

from .._errors import Error
from .._options import Duration, LoadOptions, Serializer, milliseconds
from .._types import Attempt
from .endpoints import parse_endpoint

DEFAULT_ENDPOINT = "127.0.0.1:7070"
_EARLY_HEDGE_SECONDS_MIN = 0.02
_TOKEN = re.compile(r"[!-~]+")


class ClientOptions(LoadOptions, total=False):
    """The keyword arguments of a Client. It also takes the options of a load, as the defaults of `get_or_load`."""

    namespace: str
    """The namespace of all keys: `default` by default."""
    token: str | Callable[[], str] | None
    """The credential for a cluster with authentication, or a function that returns it, once for each call. The function
    runs in the calling thread or task, and must not use the client.
    """
    ca_file: str | os.PathLike[str] | None
    """A PEM file with the CAs, which replace those of the system. All endpoints then use `https`."""
    cert_file: str | os.PathLike[str] | None
    """A PEM file with a client certificate. All endpoints then use `https`."""
    key_file: str | os.PathLike[str] | None
    """A PEM file with the key of the client certificate, unless `cert_file` contains it."""
    timeout: Duration
    """The time for a call, with all its attempts: 5 seconds by default."""
    hedge_delay: Duration
    """The silence after which a call also tries another endpoint. By default it is 0.3 seconds, and 0.08 seconds for a
    call's first hedge while the recent calls were quick. A delay that is set here stays fixed.
    """
    max_connections: int
    """The most connections to one endpoint: 64 by default. Further calls wait for one of them."""
    discovery: bool
    """Whether to learn the other nodes, and to route by key. It is off by default."""
    share_reads: bool
    """Whether the reads that start in one turn of the event loop share a request. It is on by default, and has no effect
    on the synchronous client.
    """
    on_attempt: Callable[[Attempt], object] | None
    """A function that receives each attempt when it ends. It runs in the calling thread, so it must neither
    block nor use the client. Its errors are only logged.
    """
    serializer: Serializer | None
    """An object such as `pickle`, which converts all values to bytes. By default, values are stored as JSON."""


class TokenFailure(Error):
    """The application's token function has failed."""


class Token:
    """Hides the secret from tools that print attributes or local variables, such as debuggers and error reporters."""

    __slots__ = ("secret",)

    def __init__(self, secret: str) -> None:
        if not isinstance(secret, str) or not _TOKEN.fullmatch(secret):
            raise ValueError("invalid token: expected a str of printable ASCII without spaces or a line break")
        self.secret = secret

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Token) and self.secret == other.secret

    def __hash__(self) -> int:
        return hash(self.secret)

    def __repr__(self) -> str:
        return "<token>"


class HttpOptions:
    """The validated options. Times are in seconds."""

    def __init__(self, endpoints: str | Iterable[str], options: ClientOptions) -> None:
        known = ClientOptions.__annotations__
        if unknown := options.keys() - known:
            raise TypeError(f"unknown option {unknown.pop()!r}: expected one of {', '.join(known)}")

        # An application that configures TLS expects it, so its token must never travel in clear text.
        self._tls = _tls_context(options)
        texts = [endpoints] if isinstance(endpoints, str) else endpoints
        self.urls = list(dict.fromkeys(parse_endpoint(text, requires_tls=self._tls is not None) for text in texts))
        if not self.urls:
            raise ValueError("invalid endpoints: expected at least one")

        self.namespace = options.get("namespace", "default")
        if not isinstance(self.namespace, str) or not self.namespace:
            raise ValueError(f"invalid namespace {self.namespace!r}: expected a name")
        self.namespace_segment = quote(self.namespace, safe="")

        token = options.get("token")
        self._token = token if token is None or callable(token) else Token(token)
        self.on_attempt = options.get("on_attempt")
        if self.on_attempt is not None and not callable(self.on_attempt):
            raise TypeError(f"invalid on_attempt {self.on_attempt!r}: expected a function")

        self.timeout = milliseconds("timeout", options.get("timeout", 5)) / 1000
        self.hedge_delay = milliseconds("hedge_delay", options.get("hedge_delay", 0.3)) / 1000
        self.is_hedge_delay_fixed = "hedge_delay" in options
        self.max_connections = options.get("max_connections", 64)
        if not isinstance(self.max_connections, int) or isinstance(self.max_connections, bool):
            raise TypeError(f"invalid max_connections {self.max_connections!r}: expected an int")
        if self.max_connections < 1:
            raise ValueError(f"invalid max_connections {self.max_connections}: expected at least 1")

        self.discovery = _flag("discovery", options.get("discovery", False))
        self.share_reads = _flag("share_reads", options.get("share_reads", True))

    def tls_for(self, url: str) -> ssl.SSLContext | None:
        if not url.startswith("https:"):
            return None
        self._tls = self._tls or ssl.create_default_context()  # Loading the system's CAs is slow, and rarely needed.
        return self._tls

    def current_token(self) -> Token | None:
        if not callable(self._token):
            return self._token

        try:
            return Token(self._token())
        except Exception as cause:
            error = TokenFailure(
                f"the token function has raised an error or returned no token ({type(cause).__name__})"
            )
            error.outcome = "not_applied"
            raise error from cause

    def call_timeout(self, timeout: Duration | None) -> float:
        """Returns the timeout of a call, which may have its own."""
        return self.timeout if timeout is None else milliseconds("timeout", timeout) / 1000

    def call_hedge_delay(self, timeout: Duration | None) -> float:
        """Returns the hedge delay of a call, which is shorter than the client's if the call has little time."""
        return min(self.hedge_delay, max(self.call_timeout(timeout) / 3, _EARLY_HEDGE_SECONDS_MIN))

    def describe(self) -> str:
        """Returns the arguments of the client's repr, which must not contain the token."""
        return f"{self.urls!r}, namespace={self.namespace!r}"


def _flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):  # The string "false" would count as true.
        raise TypeError(f"invalid {name} {value!r}: expected True or False")
    return value


def _has_skipped_certificate(bundle: bytes) -> bool:
    """Return whether a certificate lacks a proper first line. OpenSSL skips such a one without an error."""
    # A certificate in DER begins with two nested sequences.
    if re.search(rb"0\x82..0[\x81\x82]", bundle, re.DOTALL):
        return True

    lines = [line for line in bundle.splitlines() if not line.lstrip().startswith(b"#")]
    begins = sum(bool(re.match(rb"(\xef\xbb\xbf)?-----BEGIN [A-Z0-9 ]*CERTIFICATE-----", line)) for line in lines)

    # Only visible ASCII is compared, so that a certificate in UTF-16 or with no-break spaces is counted too.
    return begins < sum(b"ENDCERTIFICATE-" in re.sub(rb"[^!-~]", b"", line) for line in lines)


def _tls_context(options: ClientOptions) -> ssl.SSLContext | None:
    ca_file, cert_file, key_file = options.get("ca_file"), options.get("cert_file"), options.get("key_file")
    if key_file is not None and cert_file is None:
        raise ValueError("invalid key_file: it needs cert_file")
    if ca_file is None and cert_file is None:
        return None

    try:
        context = ssl.create_default_context(cafile=ca_file)
    except OSError as error:
        raise ValueError(f"invalid ca_file {ca_file!r}: {error}") from error

    if ca_file is not None and _has_skipped_certificate(Path(ca_file).read_bytes()):
        raise ValueError(
            f"invalid ca_file {ca_file!r}: a certificate cannot be read; each must be ASCII text, and begin with "
            "its own line -----BEGIN CERTIFICATE-----, without indentation"
        )

    if cert_file is not None:
        try:
            context.load_cert_chain(cert_file, key_file)
        except OSError as error:
            raise ValueError(f"invalid cert_file {cert_file!r} or key_file {key_file!r}: {error}") from error
    return context
