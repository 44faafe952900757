"""The state that the calls of one client share, and the three ways to send a request.

`send` hedges: if a node is silent, it sends another attempt without waiting for a failure. `send_idempotent` does the
same for a write, with an idempotency key and a validity, which is the cluster time after which no node may execute the
write. `send_unhedged` has one attempt at a time, each after a probe: a request for `/readyz` that finds a live node.
"""

import os
import secrets
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any, TypeVar
from urllib.parse import urlsplit

from .._errors import CacheUnavailable, Closed, Error, Timeout, Unreachable
from .._options import Duration
from . import background
from .budget import Budget
from .call import Call, Reply
from .clock import ClusterClock
from .discovery import Discovery
from .drivers import Driver, Waiter
from .endpoints import Endpoint, Origin
from .hosts import Host
from .messages import Kind, Request, Response
from .options import HttpOptions
from .quick_calls import QuickCalls
from .schedule import Schedule

T = TypeVar("T")
_VALIDITY_MARGIN_MS = 2000  # A write stays valid for this long after the deadline of its call.
_WRITE_SECONDS_MAX = 9 * 60  # The cluster refuses a validity of more than ten minutes.


def _require_cluster_time(response: Response) -> None:
    """The cluster time is the cluster's replicated clock, which a node reports in a header."""
    if response.cluster_time_ms is None:
        raise ValueError("the response has no cluster time")


_PROBE = Request(Kind.PROBE, "GET", "/readyz", _require_cluster_time)


@dataclass
class _SharedProbe:
    """The probe of one call, for which concurrent calls wait instead of sending their own."""

    hedge_delay: float
    waiters: list[Waiter] = field(default_factory=list)
    endpoint: Endpoint | None = None
    has_ended: bool = False


class Transport:
    """The endpoints, connections, clock and hedge budget of a client."""

    def __init__(self, options: HttpOptions, driver: Driver) -> None:
        self.options = options
        self.driver = driver
        self.clock = ClusterClock()
        # Reads and writes count separately, because only writes wait for the disks.
        kinds = () if options.is_hedge_delay_fixed else (Kind.READ, Kind.WRITE)
        self.quick_calls = {kind: QuickCalls() for kind in kinds}
        self.is_closed = False
        self._reset()

    def _reset(self) -> None:
        """Creates the state that a forked process must not share with its parent, or that refers to its threads."""
        self.budget = Budget(self.options.hedge_delay)
        self.on_close: set[Callable[[], None]] = set()  # The open watches have their `close` here.
        self._waiters: set[Waiter] = set()
        self._shared_probe: _SharedProbe | None = None

        self._hosts: dict[str, Host] = {}
        self._given = [self.create_origin(url, None) for url in self.options.urls]
        self._discovery = Discovery(self, self._given) if self.options.discovery else None
        self._process_id = os.getpid()

    def _check_fork(self) -> None:
        # A server such as uWSGI forks without running the hooks of `os.register_at_fork`.
        if self._process_id != os.getpid():
            inherited = self._origins()
            self._reset()
            self.driver.forget_other_threads()
            for origin in inherited:
                origin.close_idle()

    def __del__(self) -> None:
        # The client stays usable, because the `__del__` method of another object may still need it.
        if hasattr(self, "_process_id"):
            for origin in self._origins():
                origin.close_idle()

    def _origins(self) -> list[Origin]:
        return self._given + (self._discovery.origins() if self._discovery else [])

    def create_origin(self, url: str, cluster_id: str | None) -> Origin:
        name = urlsplit(url).hostname or ""
        return Origin(
            url,
            self._hosts.setdefault(name, Host(name, self.driver)),
            tls=self.options.tls_for(url),
            hedge_delay=self.options.hedge_delay,
            max_connections=self.options.max_connections,
            cluster_id=cluster_id,
        )

    async def send(self, request: Request[T], deadline: float | None = None) -> Reply[T]:
        """Sends a request that is safe to repeat, with retries and hedges."""
        deadline = deadline or monotonic() + self.options.call_timeout(request.timeout)
        return await Call(self, request, self.schedule(request), deadline).run()

    async def send_idempotent(self, request: Request[T]) -> Reply[T]:
        """Sends a write with an idempotency key, so that the cluster executes only one of its attempts."""
        deadline = monotonic() + min(self.options.call_timeout(request.timeout), _WRITE_SECONDS_MAX) + request.wait
        schedule = self.schedule(request)
        if not self.clock.is_current():
            # The probe may have passed a silent node that is not avoided yet. A short call cannot do that twice.
            schedule.preferred = await self._share_probe(Schedule(schedule.origins), request.timeout, deadline)

        request.headers["Idempotency-Key"] = secrets.token_hex(16)
        request.headers["X-Quorate-Valid-Until-Ms"] = str(self.clock.time_ms(deadline) + _VALIDITY_MARGIN_MS)
        return await Call(self, request, schedule, deadline).run()

    async def send_unhedged(self, request: Request[T], deadline: float, *, retries_unknown: bool) -> T:
        """Sends a write that has no idempotency key. Each attempt goes to a node that has just responded to a probe.

        Only with `retries_unknown` does it retry after an attempt that may have been applied.
        """
        schedule = self.schedule(request)
        failure: Error | None = None
        while True:
            try:
                # A retry needs a probe of its own, which obeys the backoff of its schedule.
                probe = self._share_probe if failure is None else self._probe
                endpoint = await probe(schedule, request.timeout, deadline)
            except Error:
                if failure is None:
                    raise
                raise failure from None

            try:
                return (await Call(self, request, schedule, deadline).run_at(endpoint)).value
            except Error as error:
                if failure is not None and failure.outcome == "unknown":
                    error.outcome = "unknown"
                if not isinstance(error, CacheUnavailable) or (error.outcome == "unknown" and not retries_unknown):
                    raise
                failure = error

    async def _share_probe(self, schedule: Schedule, timeout: Duration | None, deadline: float) -> Endpoint:
        """Like `_probe`, but waits for the probe of another call, unless that one would hedge too late for this one."""
        hedge_delay = self.options.call_hedge_delay(timeout)
        while (shared := self._shared_probe) and shared.hedge_delay <= hedge_delay and not self.driver.is_nested():
            waiter = self.open_waiter()
            shared.waiters.append(waiter)
            try:
                while not shared.has_ended and not waiter.is_cancelled and monotonic() < deadline:
                    await waiter.wait([], deadline)
            finally:
                self.close_waiter(waiter)

            if shared.endpoint is not None:
                return shared.endpoint
            if not shared.has_ended:  # The time is up or the client is closed, so this only raises the error.
                return await self._probe(schedule, timeout, deadline)

        shared = _SharedProbe(hedge_delay)
        try:
            self._shared_probe = shared
            shared.endpoint = await self._probe(schedule, timeout, deadline)
            return shared.endpoint
        finally:
            if self._shared_probe is shared:
                self._shared_probe = None
            shared.has_ended = True
            for waiter in shared.waiters:
                waiter.wake()

    async def _probe(self, schedule: Schedule, timeout: Duration | None, deadline: float) -> Endpoint:
        """Returns an endpoint that has just sent the cluster time. An error is that of a write which was never sent."""
        try:
            return (await Call(self, replace(_PROBE, timeout=timeout), schedule, deadline).run()).endpoint
        except Error as error:
            failure = Unreachable(*error.args) if isinstance(error, Timeout) else error
        failure.outcome = "not_applied"
        raise failure

    def check_call(self) -> None:
        if self.is_closed:
            raise Closed("the client is closed")
        self.driver.check_caller()

    def route_of(self, key: bytes) -> Hashable:
        """Returns a value that is equal for two keys if their calls prefer the same nodes."""
        return self._discovery and self._discovery.route_of(key)

    def schedule(self, request: Request[Any]) -> Schedule:
        """Begins a call, or raises an error if the client cannot make one."""
        self.check_call()
        self._check_fork()

        # The cluster knows an idempotency key only for one user, so all attempts must have the same token.
        request.token = request.token or self.options.current_token()

        now = monotonic()
        origins = self._discovery.order(request.key) if self._discovery else self._given
        self.maintain(origins, now)
        if self._discovery:
            self._discovery.refresh_if_due(now, origins)
        return Schedule(origins)

    def maintain(self, origins: Sequence[Origin], now: float) -> None:
        """Starts the lookups and probes that are due. Only calls do this, so that an idle client does nothing."""
        for origin in origins:
            host = origin.host
            if not host.addresses:
                # The interrupted call may be resolving the name in this thread, or be about to start the lookup.
                if host.is_resolving and self.driver.is_nested():
                    host.look_up(now)
                host.look_up_if_due(now)

            for endpoint in origin.endpoints():
                if endpoint.is_avoided(now):
                    host.look_up_if_due(now)
                    background.probe_if_due(self, endpoint, now)
                elif endpoint.needs_verification:
                    background.probe_if_due(self, endpoint, now)

    def open_waiter(self, waiter: Waiter | None = None) -> Waiter:
        """Returns a waiter that is cancelled when the client is closed. The caller must pass it to `close_waiter`."""
        waiter = waiter or self.driver.waiter()
        self._waiters.add(waiter)
        if self.is_closed:
            waiter.cancel()
        return waiter

    def close_waiter(self, waiter: Waiter) -> None:
        self._waiters.discard(waiter)

    async def sleep(self, seconds: float, waiter: Waiter | None = None) -> None:
        """Ends early if the waiter is cancelled or the client is closed."""
        until = monotonic() + seconds
        waiter = self.open_waiter(waiter)
        try:
            while not waiter.is_cancelled and monotonic() < until:
                await waiter.wait([], until)
        finally:
            self.close_waiter(waiter)

    def close(self) -> None:
        """Closes the idle connections, and wakes the calls in flight, which close their own."""
        self._check_fork()
        self.is_closed = True
        for waiter in list(self._waiters):
            waiter.cancel()
        for close_watch in list(self.on_close):
            close_watch()
        for origin in self._origins():
            origin.close()
