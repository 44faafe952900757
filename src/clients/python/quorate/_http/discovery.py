"""Learns the other nodes in the background, so that a call can prefer the nodes that store its key.

The given endpoints are those that the application has passed to the client. Any other address is used only after it has
shown the id of this cluster.
"""

import logging
import math
from collections.abc import Hashable
from dataclasses import replace
from time import monotonic
from typing import TYPE_CHECKING

from .._errors import Error
from .endpoints import Origin, parse_endpoint
from .messages import Kind, Request
from .topology import Topology

if TYPE_CHECKING:
    from .transport import Transport

_log = logging.getLogger("quorate")
_REFRESH_SECONDS = 10
_REFRESH_SECONDS_AFTER_FAULT = 1
_READ_TOPOLOGY = Request(
    Kind.READ, "GET", "/v1/topology", lambda response: Topology(response.json()), is_background=True
)


class Discovery:
    def __init__(self, transport: "Transport", given: list[Origin]) -> None:
        self._transport = transport
        self._given = given
        self._requires_tls = any(origin.tls is not None for origin in given)
        self._known: tuple[Topology, dict[int, Origin]] | None = None  # One value, so that threads see both or neither.
        self._refreshed_at = -math.inf
        self._busy_until = -math.inf  # The deadline of the refresh in flight.

    def origins(self) -> list[Origin]:
        return list(self._known[1].values()) if self._known else []

    def order(self, key: bytes | None) -> list[Origin]:
        """Returns the origins in the order of preference."""
        if self._known is None:
            return self._given

        topology, nodes = self._known
        discovered = [nodes[node] for node in topology.order(key) if node in nodes]
        return discovered + [origin for origin in self._given if origin not in discovered]

    def route_of(self, key: bytes) -> Hashable:
        return self._known and self._known[0].first_choices(key)

    def refresh_if_due(self, now: float, origins: list[Origin]) -> None:
        has_seen_fault = any(
            endpoint.avoided_at >= self._refreshed_at for origin in origins for endpoint in origin.endpoints()
        )
        interval = _REFRESH_SECONDS_AFTER_FAULT if has_seen_fault else _REFRESH_SECONDS
        if now >= self._busy_until and now >= self._refreshed_at + interval:
            self._refreshed_at, self._busy_until = now, now + self._transport.options.timeout
            self._transport.driver.spawn(self._refresh())

    async def _refresh(self) -> None:
        try:
            # The request is copied, because a call stores its token in it.
            self._adopt((await self._transport.send(replace(_READ_TOPOLOGY))).value)
        except Error as error:
            _log.debug("reading the topology failed, so the known nodes are kept: %s", error)
        finally:
            self._busy_until = -math.inf

    def _adopt(self, topology: Topology) -> None:
        # A node that is also a given endpoint keeps that object, so that both are avoided as one.
        previous = self.origins()
        known = {origin.url: origin for origin in previous if origin.cluster_id == topology.cluster_id}
        known |= {origin.url: origin for origin in self._given}

        nodes = {}
        for node, address in topology.urls.items():
            try:
                url = parse_endpoint(address)
            except ValueError:
                continue
            # The client's token must not travel in plain text if the application has chosen TLS.
            if url.startswith("https:") or not self._requires_tls:
                nodes[node] = known.get(url) or self._transport.create_origin(url, topology.cluster_id)
        self._known = topology, nodes

        for origin in previous:
            if origin not in nodes.values() and origin not in self._given:
                origin.close()

        for origin in nodes.values():
            for endpoint in origin.endpoints():
                endpoint.needs_verification = not endpoint.is_usable
        self._transport.maintain(list(nodes.values()), monotonic())
