"""Decides where and when a call sends its next attempt.

Each call has one Schedule. It prefers the endpoint with the fewest of the call's attempts in flight, then one that is
not avoided because of a recent failure, then another name, and then the one that was tried least. Only a repeated
attempt at an endpoint waits for the backoff.

A call can have several attempts in flight because it hedges: if its attempts are silent, it sends another one without
ending them.
"""

import math
import random
from collections.abc import Sequence

from .._errors import Refused
from .endpoints import Endpoint, Origin

_BACKOFF_SECONDS_MIN = 0.02
_BACKOFF_SECONDS_MAX = 0.4


class Schedule:
    def __init__(self, origins: Sequence[Origin]) -> None:
        self.origins = origins  # They are in the order of preference.
        self.preferred: Endpoint | None = None  # It has just responded to a probe, so it precedes that order.
        self._attempts: dict[Endpoint, int] = {}
        self._excluded_until: dict[Endpoint, float] = {}
        self._all_excluded_until = 0.0
        self._backoff = _BACKOFF_SECONDS_MIN
        self._backoff_until = 0.0

    def choose(self, now: float, in_flight: Sequence[Endpoint]) -> Endpoint | float:
        """Returns the endpoint for an attempt, or else the time at which to choose again."""
        if now < self._all_excluded_until:
            return self._all_excluded_until

        allowed = []
        allowed_at = math.inf
        for origin in self.origins:
            for endpoint in origin.endpoints():
                if not endpoint.is_usable or endpoint.pool.is_closed:
                    continue
                if not self._attempts and self.preferred in (None, endpoint) and not endpoint.is_avoided(now):
                    return endpoint  # No other endpoint can rank higher.
                if (excluded_until := self._excluded_until.get(endpoint, 0)) <= now:
                    allowed.append(endpoint)
                else:
                    allowed_at = min(allowed_at, excluded_until)
        if not allowed:
            return allowed_at

        def rank(endpoint: Endpoint) -> tuple[int, bool, int, int, bool]:
            same_name = sum(other.origin.authority == endpoint.origin.authority for other in in_flight)
            tries = self._attempts.get(endpoint, 0)
            return in_flight.count(endpoint), endpoint.is_avoided(now), same_name, tries, endpoint is not self.preferred

        best = min(allowed, key=rank)
        if best in self._attempts and now < self._backoff_until:
            return self._backoff_until
        return best

    def record_attempt(self, endpoint: Endpoint) -> None:
        # `_backoff_until` is 0 unless an attempt has failed since the previous one was sent.
        if endpoint in self._attempts and self._backoff_until:
            self._backoff = min(2 * self._backoff, _BACKOFF_SECONDS_MAX)
        self._backoff_until = 0
        self._attempts[endpoint] = self._attempts.get(endpoint, 0) + 1

    def record_failure(self, now: float, endpoint: Endpoint, refusal: Refused | None) -> None:
        self._backoff_until = now + self._backoff * random.uniform(0.5, 1)

        # A 503 describes one node. Other refusals, such as a rate limit, would be the same at every node.
        if refusal is not None and refusal.retry_after is not None:
            if refusal.status == 503:
                self.exclude(endpoint, now + refusal.retry_after)
            else:
                self._all_excluded_until = max(self._all_excluded_until, now + refusal.retry_after)

    def exclude(self, endpoint: Endpoint, until: float) -> None:
        self._excluded_until[endpoint] = max(until, self._excluded_until.get(endpoint, 0))
