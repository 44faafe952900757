"""Estimates the cluster time, which is the cluster's replicated clock.

The client takes it from a response, and advances it with a monotonic clock because its own wall clock may be wrong.
A write needs it to state its validity: the cluster time after which no node may execute the write.
"""

import time
from time import monotonic

from .messages import Response

_RESPONSE_SECONDS_MAX = 1  # The time in a slower response is too imprecise to replace a current estimate.
_AGE_SECONDS_MAX = 60
_DIVERGENCE_SECONDS = 1  # Ages that differ by this much show that one clock has stood still or has been set.


class ClusterClock:
    def __init__(self) -> None:
        self._offset_ms = 0.0  # The cluster time less the monotonic time.
        self._sent_at: tuple[float, float] | None = None  # The monotonic and the wall time of the estimate's attempt.

    def is_current(self) -> bool:
        """Returns whether there is an estimate that is not outdated.

        The wall clock is consulted too, because a monotonic clock can stand still while the machine sleeps.
        """
        if (sent_at := self._sent_at) is None:
            return False

        age, wall_age = monotonic() - sent_at[0], time.time() - sent_at[1]
        # An age is negative after its clock has been set back, for example by a test library.
        return max(abs(age), abs(wall_age)) <= _AGE_SECONDS_MAX and abs(age - wall_age) < _DIVERGENCE_SECONDS

    def observe(self, response: Response) -> None:
        time_ms = response.cluster_time_ms
        if time_ms is not None and (response.seconds <= _RESPONSE_SECONDS_MAX or not self.is_current()):
            # Counting from the start of the attempt errs towards a later time, which only lengthens a validity.
            self._offset_ms = time_ms - response.sent_at * 1000
            self._sent_at = (response.sent_at, response.sent_at_wall)

    def reset(self, response: Response) -> None:
        """Replaces a time that has proved to be wrong, however slow the response was."""
        self._sent_at = None
        self.observe(response)

    def time_ms(self, instant: float) -> int:
        """Returns the cluster time at a monotonic time."""
        return round(self._offset_ms + instant * 1000)
