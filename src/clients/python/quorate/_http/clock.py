"""Estimates the cluster time, which is the cluster's replicated clock.

The client takes it from a response, and advances it with a monotonic clock because its own wall clock may be wrong.
A write needs it to state its validity: the cluster time after which no node may execute the write.
"""

from .messages import Response

_RESPONSE_SECONDS_MAX = 1  # The time in a slower response is too imprecise to replace a known one.


class ClusterClock:
    def __init__(self) -> None:
        self.is_known = False
        self._offset_ms = 0.0  # The cluster time less the monotonic time.

    def observe(self, response: Response) -> None:
        time_ms = response.cluster_time_ms
        if time_ms is not None and (not self.is_known or response.seconds <= _RESPONSE_SECONDS_MAX):
            # Counting from the start of the attempt errs towards a later time, which only lengthens a validity.
            self._offset_ms = time_ms - response.sent_at * 1000
            self.is_known = True

    def reset(self, response: Response) -> None:
        """Replaces a time that has proved to be wrong, however slow the response was."""
        self.is_known = False
        self.observe(response)

    def time_ms(self, instant: float) -> int:
        """Returns the cluster time at a monotonic time."""
        return round(self._offset_ms + instant * 1000)
