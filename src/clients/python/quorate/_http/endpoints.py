"""The addresses of nodes and load balancers, and what the client knows about their health.

A given endpoint comes from the application. A discovered address comes from the cluster's topology, and may belong to
another cluster, so it must first show the cluster's id in a response.
"""

import re
from dataclasses import dataclass
from urllib.parse import quote, urlsplit

_DEFAULT_PORTS = {"http": 80, "https": 443}
_BARE_HOST_PORT = 7070
_HOST = re.compile(r"[\w.:%-]+")


@dataclass(eq=False)
class Endpoint:
    url: str  # It has a scheme and a port, and no final slash.
    cluster_id: str | None = None  # The id that a discovered address must show. A given endpoint has none.
    is_usable: bool = True  # A discovered address is usable only while it is known to belong to the cluster.
    avoided_until: float = 0  # After a failure, calls prefer other endpoints until this monotonic time.


def parse_endpoint(text: str, *, requires_tls: bool = False) -> str:
    """Returns the URL to which a route is appended. With `requires_tls`, a bare host means `https`."""
    if not isinstance(text, str):
        raise TypeError(f"invalid endpoint: expected a str, not {type(text).__name__}")
    # These two errors do not show the endpoint, because it may contain a secret.
    if "@" in text:
        raise ValueError("invalid endpoint: it must not contain a user or a password; pass `token` instead")
    if "?" in text or "#" in text:
        raise ValueError("invalid endpoint: it must not contain a query or a fragment")

    has_scheme = "://" in text
    default_scheme = "https" if requires_tls else "http"
    try:
        parts = urlsplit(text if has_scheme else f"{default_scheme}://{text}")
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError as error:
        raise ValueError(f"invalid endpoint {text!r}: {error}") from None
    if parts.scheme not in _DEFAULT_PORTS:
        raise ValueError(f"invalid endpoint {text!r}: the scheme must be http or https")
    if requires_tls and parts.scheme != "https":
        raise ValueError(f"invalid endpoint {text!r}: with `ca_file` or `cert_file`, the scheme must be https")
    if not _HOST.fullmatch(host) or port == 0:
        raise ValueError(f"invalid endpoint {text!r}: expected HOST, HOST:PORT or a URL")

    if port is None:
        port = _DEFAULT_PORTS[parts.scheme] if has_scheme else _BARE_HOST_PORT
    if ":" in host:
        host = f"[{host}]"
    prefix = quote(parts.path.rstrip("/"), safe="/%!$&'()*+,;=:")
    return f"{parts.scheme}://{host}:{port}{prefix}"
