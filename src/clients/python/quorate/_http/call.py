"""One call: its attempts, retries and hedges, and its outcome.

A call is one operation of the application, and an attempt is one HTTP request for it. After a transient failure, the
call retries. If its attempts are silent, it hedges: it sends another attempt without cancelling them. A response
settles the call if it is a success, or a refusal that the cluster has stored under the write's idempotency key.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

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
from .._types import Attempt
from . import refusals
from .endpoints import Endpoint
from .messages import MALFORMED, Fault, Kind, NoResponse, Request, Response
from .schedule import Schedule

if TYPE_CHECKING:
    from .transport import Transport

T = TypeVar("T")
_log = logging.getLogger("quorate")
_ATTEMPTS_IN_FLIGHT_MAX = 8
_BUDGET_POLL_SECONDS = 0.05  # How often a call that the hedge budget has refused tries again.
_UPLOAD_BYTES_PER_SECOND = 1 << 20  # The time that a body needs at this rate does not count as silence.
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


class _Attempt:
    task: asyncio.Task[Response | NoResponse]

    def __init__(self, endpoint: Endpoint, silent_from: float, *, is_first: bool) -> None:
        self.endpoint = endpoint
        self.silent_from = silent_from  # The monotonic time from which silence counts. It may be in the future.
        self.started_at = monotonic()
        self.is_first = is_first
        self.is_hedge = False
        self.is_forced = False  # Whether it is a hedge beyond the budget.

    def on_bytes(self) -> None:
        self.silent_from = max(self.silent_from, monotonic())

    def report(self, hook: Callable[[Attempt], object]) -> None:
        """Passes the attempt to the application's hook, once its task has ended."""
        result: int | Literal["unreachable", "certificate-rejected", "lost", "cancelled"] = "cancelled"
        if not self.task.cancelled():
            response = NoResponse(Fault.LOST, "") if self.task.exception() else self.task.result()
            result = response.status if isinstance(response, Response) else _FAULT_NAMES[response.fault]

        duration = monotonic() - self.started_at
        kind: Literal["first", "retry", "hedge"] = "hedge" if self.is_hedge else "first" if self.is_first else "retry"
        try:
            hook(Attempt(self.endpoint.url, duration, result, kind))
        except Exception:
            _log.warning("on_attempt has failed, which does not affect the call", exc_info=True)

    def cancel(self) -> None:
        if self.task.cancel() or self.task.cancelled() or self.task.exception():
            return
        if isinstance(response := self.task.result(), Response) and response.stream:
            response.stream.close()


class Call(Generic[T]):
    def __init__(self, transport: "Transport", request: Request[T], schedule: Schedule, deadline: float) -> None:
        self._transport = transport
        self._request = request
        self._schedule = schedule
        self._started_at = monotonic()
        self._deadline = deadline

        self._in_flight: list[_Attempt] = []
        self._wakeup: asyncio.Future[None] | None = None
        self._is_retry_due = True  # The first attempt is scheduled like a retry.
        self._may_send = True
        self._hedges = 0

        self._refusal: Refused | None = None
        self._no_response: NoResponse | None = None
        self._was_sent = False  # Whether an attempt that has ended may have reached a node.
        self._is_uncertain = False  # Whether an attempt that has ended may have been applied.

    async def run(self, only: Endpoint | None = None) -> Reply[T]:
        """Returns the first success, or raises an Error. With `only`, it sends one attempt, to that endpoint."""
        self._transport.budget.start_call()
        try:
            if only is not None and monotonic() < self._deadline:
                self._start(only)
                self._may_send = False

            while (now := monotonic()) < self._deadline and not self._transport.is_closed:
                next_attempt_at = self._send_due_attempt(now) if self._may_send else math.inf
                if not self._in_flight and next_attempt_at >= self._deadline:
                    # There is never a next attempt if every endpoint is excluded for good, as after a rejected
                    # certificate.
                    raise self._failure(is_every_certificate_rejected=self._may_send and next_attempt_at == math.inf)

                await self._sleep(min(next_attempt_at, self._deadline) - now)
                for attempt in [attempt for attempt in self._in_flight if attempt.task.done()]:
                    if not self._transport.is_closed and (reply := self._finish(attempt)):
                        return reply

            if only is not None and self._in_flight:
                self._transport.avoid(only)
                self._schedule.record_failure(now, only, None)
            raise self._failure(is_every_certificate_rejected=False)
        finally:
            self._transport.budget.end_call()
            for attempt in self._in_flight:
                attempt.cancel()

    async def _sleep(self, seconds: float) -> None:
        """Waits until an attempt has ended, or for at most this long."""
        loop = asyncio.get_running_loop()
        self._wakeup = loop.create_future()
        timer = loop.call_later(seconds, self._wake)
        try:
            await self._wakeup
        finally:
            timer.cancel()

    def _wake(self, _: object = None) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def _send_due_attempt(self, now: float) -> float:
        """Sends a retry or a hedge if one is due. Returns the time at which the next one may be due."""
        if not self._is_retry_due and now < self._hedge_time():
            return self._hedge_time()

        choice = self._schedule.choose(now, [attempt.endpoint for attempt in self._in_flight])
        if not isinstance(choice, Endpoint):
            return choice

        if self._is_retry_due:
            self._start(choice)
        elif not self._hedge(now, choice):
            return now + _BUDGET_POLL_SECONDS
        return self._hedge_time()

    def _hedge_time(self) -> float:
        return max(attempt.silent_from for attempt in self._in_flight) + self._transport.options.hedge_delay

    def _hedge(self, now: float, endpoint: Endpoint) -> bool:
        """Sends a hedge and returns True, if the budget allows it."""
        budget = self._transport.budget
        is_forced = not budget.try_hedge()
        # A call may exceed the budget once half of its time has passed.
        if is_forced and not (now >= (self._started_at + self._deadline) / 2 and budget.try_forced_hedge(now)):
            return False

        for silent in self._in_flight:
            self._transport.avoid(silent.endpoint)

        # The oldest attempt stays, because it is the first that a node which is merely slow will complete.
        if len(self._in_flight) >= _ATTEMPTS_IN_FLIGHT_MAX:
            self._in_flight.pop(1).cancel()
            self._was_sent = self._is_uncertain = True

        attempt = self._start(endpoint)
        attempt.is_hedge = True
        attempt.is_forced = is_forced
        self._hedges += 1
        return True

    def _start(self, endpoint: Endpoint) -> _Attempt:
        request = self._request
        expected_silence = request.wait + len(request.body or b"") / _UPLOAD_BYTES_PER_SECOND
        attempt = _Attempt(endpoint, silent_from=monotonic() + expected_silence, is_first=not request.was_attempted)
        request.was_attempted = True
        attempt.task = self._transport.spawn(self._transport.exchange(endpoint, request, attempt.on_bytes))
        if (hook := self._transport.options.on_attempt) is not None:
            attempt.task.add_done_callback(lambda _: attempt.report(hook))
        attempt.task.add_done_callback(self._wake)

        self._in_flight.append(attempt)
        self._schedule.record_attempt(endpoint)
        self._is_retry_due = False
        return attempt

    def _finish(self, attempt: _Attempt) -> Reply[T] | None:
        """Evaluates an attempt that has ended. If it settles the call, this returns the reply or raises the refusal."""
        has_overtaken = attempt is not self._in_flight[0]
        self._in_flight.remove(attempt)
        endpoint, response = attempt.endpoint, attempt.task.result()
        if isinstance(response, NoResponse):
            self._record_no_response(endpoint, response)
            return None

        self._was_sent = True
        refusal = None if 200 <= response.status < 300 else refusals.from_response(response)
        # Only a discovered address has a `cluster_id`. The response of another cluster must not set the clock.
        if refusal is not None and refusal.type == "misdirected" and endpoint.cluster_id is not None:
            self._record_no_response(endpoint, NoResponse(Fault.UNCONNECTED, f"{endpoint.url} is in another cluster"))
            return None

        if isinstance(refusal, RequestExpired):
            self._transport.clock.reset(response)
        else:
            self._transport.clock.observe(response)

        if isinstance(refusal, TransientRefusal) and refusal.status in _AVOIDED_STATUSES:
            self._transport.avoid(endpoint)
        else:
            endpoint.avoided_until = 0

        if refusal is None or self._is_expected(refusal, response):
            reply = self._parse(endpoint, response)
            if reply is not None and has_overtaken:
                self._refund_hedges(attempt)
            return reply

        if response.headers.get("X-Quorate-Stored") == "true":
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

    def _parse(self, endpoint: Endpoint, response: Response) -> Reply[T] | None:
        try:
            return Reply(self._request.parse(response), endpoint, self._is_uncertain or bool(self._in_flight))
        except Incomplete as incomplete:
            self._retry(endpoint, incomplete.refusal)
        except MALFORMED as error:
            reason = f"{endpoint.url}: the response is malformed ({type(error).__name__})"
            self._record_no_response(endpoint, NoResponse(Fault.LOST, reason))
        return None

    def _refund_hedges(self, winner: _Attempt) -> None:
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

        self._transport.record_connection_error(endpoint)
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
        self._may_send = False
        grace = self._transport.options.hedge_delay if self._request.kind is Kind.WRITE else 0
        self._deadline = min(self._deadline, monotonic() + grace)

    def _retry(self, endpoint: Endpoint, refusal: Refused | None) -> None:
        self._schedule.record_failure(monotonic(), endpoint, refusal)
        self._is_retry_due = True

    def _failure(self, *, is_every_certificate_rejected: bool) -> Error:
        latest = self._no_response
        cause = f": {latest.reason}" if latest else ""
        error: Error
        if self._transport.is_closed:
            error = Closed("the client was closed during the call")
        elif self._refusal is not None:
            error = self._refusal
        elif self._was_sent or self._in_flight:
            error = Timeout(f"no node has responded after {monotonic() - self._started_at:.1f} s{cause}")
        elif is_every_certificate_rejected and latest and latest.fault is Fault.CERTIFICATE:
            error = CertificateRejected(f"every certificate was rejected; check the option `ca_file`{cause}")
        else:
            error = Unreachable(f"no endpoint is reachable{cause}")

        error.outcome = None
        if self._request.kind is Kind.WRITE:
            error.outcome = "unknown" if self._is_uncertain or self._in_flight else "not_applied"
        return error
