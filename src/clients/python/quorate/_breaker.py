"""A circuit breaker (Nygard, "Release It!") for calls with `fail_open`.

While it is open, these calls run their loader at once, instead of each waiting for an unavailable cache. A probe, which
is a request in the background, detects the recovery.
"""

from dataclasses import dataclass
from time import monotonic

_FAILURES_MAX = 3  # It opens after this many failures in a row.
_PROBE_INTERVAL_SECONDS = 0.25


@dataclass
class Breaker:
    """Threads share it without a lock, because a lost update costs only one more request."""

    failures: int = 0
    probe_after: float = 0

    def record(self, is_available: bool) -> None:
        self.failures = 0 if is_available else self.failures + 1

    def is_open(self) -> bool:
        return self.failures >= _FAILURES_MAX

    def begin_probe(self, timeout: float) -> bool:
        """Returns whether a probe is due. If so, the caller must send it.

        A running probe blocks the next one only for `timeout`, because a forked process would never see it end.
        """
        if is_due := monotonic() >= self.probe_after:
            self.probe_after = monotonic() + timeout
        return is_due

    def end_probe(self) -> None:
        self.probe_after = monotonic() + _PROBE_INTERVAL_SECONDS
