"""The addresses of nodes and load balancers, and what the client knows about their health.

An origin is a URL that the application has given, or that discovery has found. Each address of its host is an endpoint.
A discovered address may belong to another cluster, so it must first show the cluster's id in a response.
"""

import math
import re
import ssl
from urllib.parse import quote, urlsplit

from .hosts import Host
from .pool import Pool

PROBE_INTERVAL_SECONDS = 1
_DEFAULT_PORTS = {"http": 80, "https": 443}
_BARE_HOST_PORT = 7070
_HOST = re.compile(r"[\w.:%-]+")
_ZONE = re.compile(r"%[^\]]*(?=\])")


class Endpoint:
    def __init__(self, origin: "Origin", address: str) -> None:
        self.origin = origin
        self.address = address
        self.label = origin.url if origin.host.is_literal else f"{origin.url} ({address})"
        self.pool = Pool(origin.max_connections)

        # A discovered address is usable only while it is known to belong to the cluster.
        self.is_usable = origin.cluster_id is None
        self.needs_verification = not self.is_usable

        self.ordinary_requests: set[int] = set()  # The ids of the attempts that should get a response at once.
        self.silent_at = math.inf  # The endpoint becomes avoided at this time, unless a response arrives first.
        self.avoided_at = -math.inf  # When the endpoint last became avoided.
        self.probe_after = -math.inf
        self._is_avoided = False

    def is_listed(self) -> bool:
        """Returns whether the address is still one of its name."""
        return self.address in self.origin.host.addresses and not self.pool.is_closed

    def is_avoided(self, now: float) -> bool:
        """Silence is evaluated here and not by a timer, so that an idle client does nothing."""
        if now >= (silent_at := self.silent_at):
            self.avoid(silent_at)
        return self._is_avoided

    def avoid(self, now: float) -> None:
        self.silent_at = math.inf
        if not self._is_avoided:
            self.probe_after = max(self.probe_after, now + PROBE_INTERVAL_SECONDS)
            self._is_avoided, self.avoided_at = True, now
            self.pool.wake_queue()

    def restore(self) -> None:
        self._is_avoided = False

    def record_request(self, silent_from: float) -> None:
        self.silent_at = min(self.silent_at, silent_from + self.origin.hedge_delay)

    def record_response(self, now: float) -> None:
        self.silent_at = now + self.origin.hedge_delay if self.ordinary_requests else math.inf

    def record_connection_error(self, now: float) -> None:
        # Another process may listen at a discovered address by now, so it must show the cluster's id again.
        self.is_usable = self.origin.cluster_id is None
        self.avoid(now)


class Origin:
    def __init__(
        self,
        url: str,
        host: Host,
        *,
        tls: ssl.SSLContext | None,
        hedge_delay: float,
        max_connections: int,
        cluster_id: str | None,
    ) -> None:
        parts = urlsplit(url)
        self.url = url  # It has a scheme and a port, and no final slash.
        self.host = host
        self.port = parts.port or _DEFAULT_PORTS[parts.scheme]
        self.authority = parts.netloc
        self.prefix = parts.path
        self.tls = tls
        self.hedge_delay = hedge_delay
        self.max_connections = max_connections
        self.cluster_id = cluster_id  # The id that a discovered address must show. A given origin has none.

        # The zone of an IPv6 address names an interface of this machine, which means nothing to the server.
        self.tls_name = host.name.partition("%")[0].rstrip(".")
        host_header = _ZONE.sub("", parts.netloc).removesuffix(f":{_DEFAULT_PORTS[parts.scheme]}")
        self.common_headers = f"Host: {host_header}\r\nUser-Agent: quorate-python\r\nAccept-Encoding: identity\r\n"
        self._by_address: dict[str, Endpoint] = {}
        self._current: tuple[tuple[str, ...], list[Endpoint]] = ((), [])

    def endpoints(self) -> list[Endpoint]:
        """Returns an endpoint for each address of the latest successful lookup."""
        addresses, (known, endpoints) = self.host.addresses, self._current
        if addresses is known:
            return endpoints

        endpoints = [self._by_address.setdefault(address, Endpoint(self, address)) for address in addresses]
        self._current = addresses, endpoints
        for address in list(self._by_address):
            if address not in self.host.addresses and (removed := self._by_address.pop(address, None)):
                removed.pool.close()
        return endpoints

    def close_idle(self) -> None:
        for endpoint in list(self._by_address.values()):
            endpoint.pool.close_idle()

    def close(self) -> None:
        for endpoint in list(self._by_address.values()):
            endpoint.pool.close()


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
        # A URL writes the `%` before a zone as `%25` (RFC 6874). Without a scheme, `%251` is the interface 251.
        address, _, zone = host.partition("%25")
        host = f"[{address}%{zone}]" if zone and (has_scheme or not zone.isdecimal()) else f"[{host}]"
    prefix = quote(parts.path.rstrip("/"), safe="/%!$&'()*+,;=:")
    return f"{parts.scheme}://{host}:{port}{prefix}"
