"""Learns the other nodes in the background, so that a call can prefer the nodes that store its key.

The given endpoints are those that the application has passed to the client. Any other address is used only after it has
shown the id of this cluster.
"""

import asyncio
import contextlib
import logging
import math
from dataclasses import replace
from time import monotonic
from typing import TYPE_CHECKING

from .._errors import Error
from .endpoints import Endpoint, parse_endpoint
from .messages import Kind, Request, Response
from .topology import Topology

if TYPE_CHECKING:
    from .transport import Transport

_log = logging.getLogger("quorate")
_REFRESH_SECONDS = 10
_REFRESH_SECONDS_AFTER_FAULT = 1
_READ_TOPOLOGY = Request(Kind.READ, "GET", "/v1/topology", lambda response: Topology(response.json()))
_READ_CLUSTER_ID = Request(Kind.PROBE, "GET", "/readyz", lambda response: None)


class Discovery:
    def __init__(self, transport: "Transport", given: list[Endpoint]) -> None:
        self._transport = transport
        self._given = given
        self._requires_tls = any(endpoint.url.startswith("https:") for endpoint in given)

        self._topology: Topology | None = None
        self._nodes: dict[int, Endpoint] = {}
        self._verifying: set[Endpoint] = set()

        self._is_refreshing = False
        self._refreshed_at = -math.inf
        self.has_seen_fault = False  # The Transport sets it when it avoids an endpoint after a failure.

    def order(self, key: bytes | None) -> list[Endpoint]:
        """Returns the endpoints in the order of preference. It also starts a refresh if one is due."""
        interval = _REFRESH_SECONDS_AFTER_FAULT if self.has_seen_fault else _REFRESH_SECONDS
        if not self._is_refreshing and monotonic() >= self._refreshed_at + interval:
            self._is_refreshing = True
            self._refreshed_at = monotonic()
            self.has_seen_fault = False
            self._transport.spawn(self._refresh())

        if self._topology is None:
            return self._given
        discovered = [self._nodes[node] for node in self._topology.order(key) if node in self._nodes]
        return discovered + [endpoint for endpoint in self._given if endpoint not in discovered]

    async def _refresh(self) -> None:
        try:
            # The request is copied, because a call stores its token in it.
            self._adopt((await self._transport.send(replace(_READ_TOPOLOGY))).value)
        except Error as error:
            _log.debug("reading the topology failed, so the known nodes are kept: %s", error)
        finally:
            self._is_refreshing = False

    def _adopt(self, topology: Topology) -> None:
        # A node that is also a given endpoint keeps that object, so that both are avoided as one.
        known = {node.url: node for node in self._nodes.values() if node.cluster_id == topology.cluster_id}
        known |= {endpoint.url: endpoint for endpoint in self._given}

        self._topology = topology
        self._nodes = {}
        for node, address in topology.urls.items():
            try:
                url = parse_endpoint(address)
            except ValueError:
                continue
            # The client's token must not travel in plain text if the application has chosen TLS.
            if url.startswith("https:") or not self._requires_tls:
                self._nodes[node] = known.get(url) or Endpoint(url, topology.cluster_id, is_usable=False)

        for endpoint in self._nodes.values():
            if not endpoint.is_usable and endpoint not in self._verifying:
                self._verifying.add(endpoint)
                self._transport.spawn(self._verify(endpoint))

    async def _verify(self, endpoint: Endpoint) -> None:
        """Requests the id without a Call, because the time of another cluster must not reach the clock."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._transport.options.timeout):
                response = await self._transport.exchange(Endpoint(endpoint.url), _READ_CLUSTER_ID, lambda: None)
            if isinstance(response, Response):
                endpoint.is_usable = response.headers.get("X-Quorate-Cluster-Id") == endpoint.cluster_id
        self._verifying.discard(endpoint)
