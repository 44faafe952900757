"""One call: its attempts, retries and hedges, and its outcome.

A call is one operation of the application, and an attempt is one HTTP request for it. After a transient failure, the
call retries. If its attempts are silent, it hedges: it sends another attempt without cancelling them. A response
settles the call if it is a success, or a refusal that the cluster has stored under the write's idempotency key.
"""

import logging
import math
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

from .. import _types
from .._errors import (
    CertificateRejected,
    Closed,
    Error,
    Refused,
    RequestExpired,
    Timeout,
    TransientRefusal,
    Unreachable,
)
from . import background, refusals
from .attempt import Attempt
from .drivers import Waiter
from .endpoints import Endpoint
from .event_stream import PROGRESS_SECONDS
from .messages import MALFORMED, Fault, Kind, NoResponse, Request, Response
from .schedule import Schedule

if TYPE_CHECKING:
    from .transport import Transport

T = TypeVar("T")
_log = logging.getLogger("quorate")
_ATTEMPTS_IN_FLIGHT_MAX = 8
_BUDGET_POLL_SECONDS = 0.05  # How often a call that the hedge budget has refused tries again.
_AVOIDED_STATUSES = {500, 502, 503, 504}  # After these, the client's calls prefer other endpoints for a while.
_FAULT_NAMES: dict[Fault, Literal["unreachable", "certificate-rejected", "lost"]] = {
    Fault.UNCONNECTED: "unreachable",
    Fault.CERTIFICATE: "certificate-rejected",
    Fault.LOST: "lost",
}


class Incomplete(Exception):
    """The parser of a batch raises this if an operation has a transient refusal, so that the batch is repeated."""

    def __init__(self, refusal: Refused) -> None:
        self.refusal = refusal


@dataclass(slots=True)
class Reply(Generic[T]):
    value: T
    endpoint: Endpoint
    is_uncertain: bool  # Whether an attempt that has returned no result may have been applied.


class Call(Generic[T]):
    def __init__(self, transport: "Transport", request: Request[T], schedule: Schedule, deadline: float) -> None:
        self._transport = transport
        self._request = request
        self._schedule = schedule
        self._started_at = monotonic()
        self._deadline = deadline
        self._hedge_delay = transport.options.call_hedge_delay(request.timeout)
        self._quick_calls = None if request.wait or request.is_background else transport.quick_calls.get(request.kind)

        self._in_flight: list[Attempt] = []
        self._is_resolving = False  # Whether a lookup in flight may provide the endpoint for the next attempt.
        self._is_retry_due = True  # The first attempt is scheduled like a retry.
        self._may_send = True
        self._hedges = 0

        self._refusal: Refused | None = None
        self._no_response: NoResponse | None = None
        self._was_sent = False  # Whether an attempt that has ended may have reached a node.
        self._is_uncertain = False  # Whether an attempt that has ended may have been applied.

    async def run(self, waiter: Waiter | None = None) -> Reply[T]:
        """Returns the first success, or raises an Error. Cancelling `waiter` ends the call with Closed."""
        return await self._run(waiter, None, math.inf)

    async def run_at(self, endpoint: Endpoint, silence_max: float = math.inf) -> Reply[T]:
        """Sends only one attempt, and fails if it is silent for `silence_max`."""
        self._may_send = False
        self._quick_calls = None
        return await self._run(None, endpoint, silence_max)

    async def _run(self, waiter: Waiter | None, only: Endpoint | None, silence_max: float) -> Reply[T]:
        transport = self._transport
        self._waiter = waiter = transport.open_waiter(waiter)
        transport.budget.start_call()
        try:
            now = monotonic()
            if only is not None and now < self._deadline and not waiter.is_cancelled:
                self._start(only)

            while now < self._current_deadline() and not waiter.is_cancelled:
                until = self._send_due_attempt(now) if self._may_send else math.inf
                if not self._in_flight and until >= self._deadline and not self._is_resolving:
                    # There is never a next attempt if every endpoint is excluded for good, as after a rejected
                    # certificate.
                    raise self._failure(is_every_certificate_rejected=self._may_send and until == math.inf)

                if only is not None:
                    until = self._in_flight[0].silent_from + silence_max
                    if now >= until:
                        break
                await self._wait(now, min(until, self._current_deadline()))

                # The responses are read before any timer is checked, so that a busy process sees no false silence.
                now = monotonic()
                if not waiter.is_cancelled and (reply := self._advance(now)):
                    return reply

            if only is not None and self._in_flight:
                self._schedule.record_failure(now, only, None)
            raise self._failure(is_every_certificate_rejected=False)
        finally:
            for attempt in self._in_flight:
                self._cancel(attempt)
            transport.budget.end_call()
            transport.close_waiter(waiter)

    def _current_deadline(self) -> float:
        """A watch that a node has accepted gets time for its first event, or no short call could open an idle one."""
        if self._request.kind is Kind.STREAM and self._may_send:
            if any(attempt.is_streaming for attempt in self._in_flight):
                return self._deadline + PROGRESS_SECONDS
        return self._deadline

    async def _wait(self, now: float, until: float) -> None:
        interests = []
        expects_wake = self._is_resolving
        for attempt in self._in_flight:
            if attempt.result is not None:  # Its dial has failed at once.
                return
            until = min(until, attempt.wake_at(now))
            if interest := attempt.interest():
                interests.append(interest)
            else:
                expects_wake = True
        await self._waiter.wait(interests, until, expects_wake=expects_wake)

    def _advance(self, now: float) -> Reply[T] | None:
        for attempt in self._in_flight.copy():
            # After the deadline, sending a write would only make its outcome unknown.
            is_late = attempt.result is None and not attempt.was_sent and now >= self._current_deadline()
            if is_late or attempt not in self._in_flight:
                continue
            if attempt.started_at is None and self._move(attempt, now):
                continue
            if attempt.result is None:
                attempt.advance(now)
            if attempt.result is None:
                continue

            try:
                if reply := self._finish(attempt, attempt.result):
                    return reply
            finally:
                self._report(attempt)  # Only now is it known whether the response was well formed.
        return None

    def _move(self, waiting: Attempt, now: float) -> bool:
        """Moves an attempt that has not started away from an endpoint that is avoided or gone. Returns True if so."""
        endpoint = waiting.endpoint
        is_gone = not (endpoint.is_listed() and endpoint.is_usable)
        if not is_gone and not endpoint.is_avoided(now):
            return False

        others = [attempt.endpoint for attempt in self._in_flight if attempt is not waiting]
        choice = self._schedule.choose(now, others)
        if not is_gone and (not isinstance(choice, Endpoint) or choice.is_avoided(now)):
            return False

        waiting.cancel()
        self._in_flight.remove(waiting)
        self._request.was_attempted &= not waiting.is_first
        if self._may_send and isinstance(choice, Endpoint):
            self._start(choice, is_hedge=waiting.is_hedge, is_forced=waiting.is_forced)
        else:
            self._is_retry_due = True
        return True

    def _send_due_attempt(self, now: float) -> float:
        """Sends a retry or a hedge if one is due. Returns the time at which the next one may be due."""
        self._is_resolving = False
        if not self._is_retry_due and now < (hedge_time := self._hedge_time()):
            return hedge_time

        in_flight = [attempt.endpoint for attempt in self._in_flight]
        if self._in_flight or self._no_response or self._refusal:  # For the first attempt, `schedule` has done it.
            self._transport.maintain(self._schedule.origins, now)
        choice = self._schedule.choose(now, in_flight)
        if not isinstance(choice, Endpoint):
            # A lookup in another thread may have ended before the call began to wait for it.
            lookup_at = self._await_lookups(now)
            choice = self._schedule.choose(now, in_flight)
            if not isinstance(choice, Endpoint):
                return min(choice, lookup_at)

        if self._is_retry_due:
            self._start(choice)
        elif not self._hedge(now, choice):
            return now + _BUDGET_POLL_SECONDS
        return self._hedge_time()

    def _await_lookups(self, now: float) -> float:
        """Lets the lookups in flight wake the call. Returns when a name without an address is next looked up."""
        lookup_at = math.inf
        for origin in self._schedule.origins:
            host = origin.host
            if not host.addresses:
                host.look_up_if_due(now)

            if host.wakes(self._waiter):
                self._is_resolving = True
            elif not host.addresses:
                lookup_at = min(lookup_at, host.next_lookup_at)
                self._no_response = self._no_response or NoResponse(Fault.UNCONNECTED, host.failure or host.name)
        return lookup_at

    def _hedge_time(self) -> float:
        silent_from = -math.inf
        for attempt in self._in_flight:
            silent_from = max(silent_from, attempt.silent_from)
        if self._quick_calls is None or self._hedges:
            return silent_from + self._hedge_delay
        return silent_from + self._quick_calls.first_hedge_delay(self._hedge_delay)

    def _hedge(self, now: float, endpoint: Endpoint) -> bool:
        """Sends a hedge and returns True, if the budget allows it."""
        budget = self._transport.budget
        is_forced = not budget.try_hedge()
        # A call may exceed the budget once half of its time has passed.
        if is_forced and not (now >= (self._started_at + self._deadline) / 2 and budget.try_forced_hedge(now)):
            return False

        # The oldest attempt stays, because it is the first that a node which is merely slow will complete.
        if len(self._in_flight) >= _ATTEMPTS_IN_FLIGHT_MAX:
            oldest_hedge = self._in_flight.pop(1)
            self._cancel(oldest_hedge)
            if oldest_hedge.was_sent:
                self._was_sent = self._is_uncertain = True

        self._hedges += 1
        self._start(endpoint, is_hedge=True, is_forced=is_forced)
        return True

    def _start(self, endpoint: Endpoint, *, is_hedge: bool = False, is_forced: bool = False) -> None:
        request = self._request
        # A nested call must not queue, because the call that it has interrupted may have the only connection.
        may_queue = request.may_queue and not self._transport.driver.is_nested()
        attempt = Attempt(endpoint, request, self._waiter, self._hedge_delay, may_queue=may_queue)
        attempt.is_first, attempt.is_hedge, attempt.is_forced = not request.was_attempted, is_hedge, is_forced
        request.was_attempted = True

        self._in_flight.append(attempt)
        self._schedule.record_attempt(endpoint)
        self._is_retry_due = False
        attempt.advance(monotonic())  # A lookup in this thread may have taken long.

    def _cancel(self, attempt: Attempt) -> None:
        dial = attempt.take_dial()
        attempt.cancel()
        if dial is not None:
            if attempt.endpoint.pool.count(dial):
                self._transport.driver.spawn(background.finish_dial(self._transport, attempt.endpoint, dial))
            else:
                dial.close()
        self._report(attempt)

    def _report(self, attempt: Attempt) -> None:
        """Passes an attempt that has ended to the application's hook."""
        hook = self._transport.options.on_attempt
        if hook is None or self._request.is_background:
            return

        result: int | Literal["unreachable", "certificate-rejected", "lost", "cancelled"] = "cancelled"
        if (response := attempt.result) is not None:
            result = response.status if isinstance(response, Response) else _FAULT_NAMES[response.fault]
        kind: Literal["first", "retry", "hedge"] = "first" if attempt.is_first else "retry"
        if attempt.is_hedge:
            kind = "hedge"

        try:
            hook(_types.Attempt(attempt.endpoint.label, monotonic() - attempt.created_at, result, kind))
        except Exception:
            _log.warning("on_attempt has failed, which does not affect the call", exc_info=True)

    def _finish(self, attempt: Attempt, response: Response | NoResponse) -> Reply[T] | None:
        """Evaluates an attempt that has ended. If it settles the call, this returns the reply or raises the refusal."""
        has_overtaken = attempt is not self._in_flight[0]
        self._in_flight.remove(attempt)

        endpoint = attempt.endpoint
        if isinstance(response, NoResponse):
            self._record_no_response(endpoint, response)
            return None

        self._was_sent = True
        refusal = None if 200 <= response.status < 300 else refusals.from_response(response)
        # Only a discovered address has a `cluster_id`. The response of another cluster must not set the clock.
        if refusal is not None and refusal.type == "misdirected" and endpoint.origin.cluster_id is not None:
            self._record_no_response(endpoint, NoResponse(Fault.UNCONNECTED, f"{endpoint.label} is in another cluster"))
            return None

        if isinstance(refusal, RequestExpired):
            self._transport.clock.reset(response)
        else:
            self._transport.clock.observe(response)

        if isinstance(refusal, TransientRefusal) and refusal.status in _AVOIDED_STATUSES:
            endpoint.avoid(monotonic())
        else:
            endpoint.restore()

        if refusal is None or self._is_expected(refusal, response):
            reply = self._parse(attempt, response)
            if reply is not None:
                self._record_duration(attempt, response)
                if has_overtaken:
                    self._refund_hedges(attempt)
            return reply

        is_stored = response.headers.get("x-quorate-stored") == "true"
        if is_stored or not isinstance(refusal, TransientRefusal):
            self._record_duration(attempt, response)
        if is_stored:
            if has_overtaken:
                self._refund_hedges(attempt)
            raise refusal

        self._record_refusal(endpoint, refusal)
        return None

    def _is_expected(self, refusal: Refused, response: Response) -> bool:
        """Returns whether this refusal is a valid result for the request, so that it is parsed like a success."""
        if self._request.kind is Kind.PROBE:
            return response.cluster_time_ms is not None
        return self._request.accepts_miss and refusal.type == "miss"

    def _parse(self, attempt: Attempt, response: Response) -> Reply[T] | None:
        endpoint = attempt.endpoint
        try:
            return Reply(self._request.parse(response), endpoint, self._is_uncertain or self._is_sent_in_flight())
        except Incomplete as incomplete:
            self._retry(endpoint, incomplete.refusal)
        except MALFORMED as error:
            reason = f"{endpoint.label}: the response is malformed ({type(error).__name__})"
            attempt.result = NoResponse(Fault.LOST, reason)
            self._record_no_response(endpoint, attempt.result)
        return None

    def _record_duration(self, attempt: Attempt, final: Response) -> None:
        if attempt.is_first and self._quick_calls is not None:
            self._quick_calls.record(final.seconds)

    def _refund_hedges(self, winner: Attempt) -> None:
        """Refunds the budget after an attempt has overtaken an earlier one that is still silent.

        Only that attempt's node was at fault, and the cluster is not slow, so the hedges have added no load.
        """
        if winner.is_forced:
            self._transport.budget.clear()
        elif winner.is_hedge:
            self._transport.budget.refund(self._hedges)

    def _record_no_response(self, endpoint: Endpoint, failure: NoResponse) -> None:
        self._no_response = failure
        if failure.fault is Fault.LOST:
            self._was_sent = self._is_uncertain = True
        if failure.fault is Fault.CERTIFICATE:
            self._schedule.exclude(endpoint, until=math.inf)

        endpoint.record_connection_error(monotonic())
        self._retry(endpoint, None)

    def _record_refusal(self, endpoint: Endpoint, refusal: Refused) -> None:
        self._is_uncertain |= refusal.outcome == "unknown"
        if isinstance(refusal, TransientRefusal):
            if self._refusal is None or isinstance(self._refusal, TransientRefusal):
                self._refusal = refusal
            self._retry(endpoint, refusal)
            return

        # Another attempt of a write may still return a success or a stored response.
        self._refusal = refusal
        self._may_send = self._is_resolving = False
        for unsent in [attempt for attempt in self._in_flight if not attempt.was_sent]:
            self._in_flight.remove(unsent)
            self._cancel(unsent)

        grace = self._hedge_delay if self._request.kind is Kind.WRITE else 0
        self._deadline = min(self._deadline, monotonic() + grace)

    def _retry(self, endpoint: Endpoint, refusal: Refused | None) -> None:
        self._schedule.record_failure(monotonic(), endpoint, refusal)
        self._is_retry_due = True

    def _is_sent_in_flight(self) -> bool:
        return bool(self._in_flight) and any(attempt.was_sent for attempt in self._in_flight)

    def _describe_wait(self) -> str:
        if self._is_resolving:
            return ": a lookup has not ended"
        if any(attempt.started_at is None for attempt in self._in_flight):
            return ": the call was still waiting for a connection; check the option `max_connections`"
        return ""

    def _failure(self, *, is_every_certificate_rejected: bool) -> Error:
        latest = self._no_response
        cause = f": {latest.reason}" if latest else self._describe_wait()
        error: Error
        if self._waiter.is_cancelled:
            error = Closed("the client was closed during the call")
        elif self._refusal is not None:
            error = self._refusal
        elif self._was_sent or self._is_sent_in_flight():
            error = Timeout(f"no node has responded after {monotonic() - self._started_at:.1f} s{cause}")
        elif is_every_certificate_rejected and latest and latest.fault is Fault.CERTIFICATE:
            error = CertificateRejected(f"every certificate was rejected; check the option `ca_file`{cause}")
        else:
            error = Unreachable(f"no endpoint is reachable{cause}")

        error.outcome = None
        if self._request.kind is Kind.WRITE:
            error.outcome = "unknown" if self._is_uncertain or self._is_sent_in_flight() else "not_applied"
        return error
