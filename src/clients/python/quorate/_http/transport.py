"""The state that the calls of one client share, and the three ways to send a request.

`send` hedges: if a node is silent, it sends another attempt without waiting for a failure. `send_idempotent` does the
same for a write, with an idempotency key and a validity, which is the cluster time after which no node may execute the
write. `send_unhedged` has one attempt at a time, each after a probe: a request for `/readyz` that finds a live node.
"""

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from dataclasses import replace
from time import monotonic
from typing import Any, TypeVar

from .._errors import CacheUnavailable, Closed, Error, Timeout, Unreachable
from .budget import Budget
from .call import Call, Reply
from .clock import ClusterClock
from .connections import Connections
from .discovery import Discovery
from .endpoints import Endpoint
from .messages import Kind, NoResponse, Request, Response
from .options import HttpOptions
from .schedule import Schedule

T = TypeVar("T")
_AVOID_SECONDS = 5  # For this long after a failure, calls prefer other endpoints.
_VALIDITY_MARGIN_MS = 2000  # A write stays valid for this long after the deadline of its call.
_WRITE_SECONDS_MAX = 9 * 60  # The cluster refuses a validity of more than ten minutes.


def _require_cluster_time(response: Response) -> None:
    """The cluster time is the cluster's replicated clock, which a node reports in a header."""
    if response.cluster_time_ms is None:
        raise ValueError("the response has no cluster time")


_PROBE = Request(Kind.PROBE, "GET", "/readyz", _require_cluster_time)


class Transport:
    """The connections, endpoints, clock and hedge budget of a client. It belongs to the loop of its first call."""

    def __init__(self, options: HttpOptions) -> None:
        self.options = options
        self.budget = Budget(options.hedge_delay)
        self.clock = ClusterClock()
        self.is_closed = False

        self._given = [Endpoint(url) for url in options.urls]
        self._discovery = Discovery(self, self._given) if options.discovery else None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._connections: Connections | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    async def send(self, request: Request[T], deadline: float | None = None) -> Reply[T]:
        """Sends a request that is safe to repeat, with retries and hedges."""
        deadline = deadline or monotonic() + self.options.call_timeout(request.timeout)
        return await Call(self, request, self.schedule(request), deadline).run()

    async def send_idempotent(self, request: Request[T]) -> Reply[T]:
        """Sends a write with an idempotency key, so that the cluster executes only one of its attempts."""
        deadline = monotonic() + min(self.options.call_timeout(request.timeout), _WRITE_SECONDS_MAX) + request.wait
        if not self.clock.is_current():
            await self._probe(self.schedule(request), deadline)

        request.headers["Idempotency-Key"] = secrets.token_hex(16)
        request.headers["X-Quorate-Valid-Until-Ms"] = str(self.clock.time_ms(deadline) + _VALIDITY_MARGIN_MS)
        return await self.send(request, deadline)

    async def send_unhedged(self, request: Request[T], deadline: float, *, retries_unknown: bool) -> T:
        """Sends a write that has no idempotency key. Each attempt goes to a node that has just responded to a probe.

        Only with `retries_unknown` does it retry after an attempt that may have been applied.
        """
        schedule = self.schedule(request)
        failure: Error | None = None
        while True:
            try:
                endpoint = await self._probe(schedule, deadline)
            except Error:
                if failure is None:
                    raise
                raise failure from None

            try:
                return (await Call(self, request, schedule, deadline).run(only=endpoint)).value
            except Error as error:
                if failure is not None and failure.outcome == "unknown":
                    error.outcome = "unknown"
                if not isinstance(error, CacheUnavailable) or (error.outcome == "unknown" and not retries_unknown):
                    raise
                failure = error

    async def _probe(self, schedule: Schedule, deadline: float) -> Endpoint:
        """Returns an endpoint that has just sent the cluster time. An error is that of a write which was never sent."""
        try:
            return (await Call(self, replace(_PROBE), schedule, deadline).run()).endpoint
        except Error as error:
            failure = Unreachable(*error.args) if isinstance(error, Timeout) else error
        failure.outcome = "not_applied"
        raise failure

    def schedule(self, request: Request[Any]) -> Schedule:
        """Begins a call, or raises an error if the client cannot make one."""
        if self.is_closed:
            raise Closed("the client is closed")

        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this client belongs to another event loop: create one client for each loop")

        # The cluster knows an idempotency key only for one user, so all attempts must have the same token.
        request.token = request.token or self.options.current_token()
        return Schedule(self._discovery.order(request.key) if self._discovery else self._given)

    async def exchange(
        self, endpoint: Endpoint, request: Request[Any], on_bytes: Callable[[], None]
    ) -> Response | NoResponse:
        self._connections = self._connections or Connections(self.options.tls)
        return await self._connections.exchange(endpoint, request, on_bytes)

    def avoid(self, endpoint: Endpoint) -> None:
        endpoint.avoided_until = monotonic() + _AVOID_SECONDS
        if self._discovery:
            self._discovery.has_seen_fault = True

    def record_connection_error(self, endpoint: Endpoint) -> None:
        self.avoid(endpoint)

        # Another process may listen at a discovered address by now, so it must show the cluster's id again.
        if endpoint.cluster_id is not None:
            endpoint.is_usable = False

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that ends no later than the client."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.is_closed:
            task.cancel()
        return task

    async def close(self) -> None:
        self.is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

        if self._connections is not None:
            await self._connections.close()
