"""Work that no call waits for: the probes of avoided endpoints, and dials that have outlived their calls."""

from time import monotonic
from typing import TYPE_CHECKING

from .attempt import Attempt
from .connection import Connection
from .endpoints import PROBE_INTERVAL_SECONDS, Endpoint
from .messages import Kind, NoResponse, Request

if TYPE_CHECKING:
    from .transport import Transport

_DIAL_SECONDS = 2
_PROBE_HEDGE_DELAYS = 3
_PROBE = Request(Kind.PROBE, "GET", "/readyz", lambda response: None)


def probe_if_due(transport: "Transport", endpoint: Endpoint, now: float) -> None:
    # The next probe is put off until this one's deadline, so that only one is in flight.
    deadline = now + max(PROBE_INTERVAL_SECONDS, _PROBE_HEDGE_DELAYS * transport.options.hedge_delay)
    if now >= endpoint.probe_after:
        endpoint.probe_after, endpoint.needs_verification = deadline, False
        transport.driver.spawn(_probe(transport, endpoint, now, deadline))


async def _probe(transport: "Transport", endpoint: Endpoint, started_at: float, deadline: float) -> None:
    """Sends the probe without a Call, because the time of another cluster must not reach the clock."""
    waiter = transport.open_waiter()
    attempt = Attempt(endpoint, _PROBE, waiter, transport.options.hedge_delay, may_queue=False)
    try:
        while not waiter.is_cancelled and (now := monotonic()) < deadline and endpoint.is_listed():
            attempt.advance(now)
            if attempt.result is not None:
                break
            interest = attempt.interest()
            await waiter.wait([interest] if interest else [], min(deadline, attempt.wake_at(now)))
    finally:
        attempt.cancel()
        transport.close_waiter(waiter)

    if attempt.result is None:
        return
    endpoint.probe_after = started_at + PROBE_INTERVAL_SECONDS
    if isinstance(attempt.result, NoResponse):
        endpoint.record_connection_error(monotonic())
        return

    if endpoint.origin.cluster_id is not None:
        endpoint.is_usable = attempt.result.headers.get("x-quorate-cluster-id") == endpoint.origin.cluster_id
    # An address of another cluster gets no more probes until the topology has been read again.
    if attempt.result.status == 200 or not endpoint.is_usable:
        endpoint.restore()


async def finish_dial(transport: "Transport", endpoint: Endpoint, connection: Connection) -> None:
    """Adds the connection to the pool, so that calls which are shorter than a dial can still succeed."""
    deadline = monotonic() + _DIAL_SECONDS
    waiter = transport.open_waiter()
    try:
        while not waiter.is_cancelled and (now := monotonic()) < deadline and not connection.continue_dial():
            endpoint.is_avoided(now)  # This moves the queue of a silent endpoint, as an attempt in flight would.
            await waiter.wait([connection.interest()], min(deadline, endpoint.silent_at))
    except OSError:
        endpoint.record_connection_error(monotonic())
    finally:
        endpoint.pool.release(connection)
        transport.close_waiter(waiter)
