"""Decides whether the recent calls of one kind, reads or writes, were so quick that a short silence is suspect."""

_QUICK_SECONDS = 0.02  # A call is quick if its first attempt ends it in less than this time.
_HEDGE_SECONDS = 0.08
_NEEDED_AT_START = 10
_NEEDED_AFTER_SLOW_CALL = 100  # So less than 1 % of a series of calls can be both slow and hedged early.


class QuickCalls:
    def __init__(self) -> None:
        self._needed = _NEEDED_AT_START

    def record(self, seconds: float) -> None:
        """Counts a call that its first attempt has ended after this time.

        A call that a hedge has ended must not count as slow. Otherwise, the calls that follow it during a failover
        would wait for the whole hedge delay at the silent node, which is not avoided yet.
        """
        if seconds >= _QUICK_SECONDS:
            self._needed = _NEEDED_AFTER_SLOW_CALL
        elif (needed := self._needed) > 0:  # It is read only once, because another thread may lower it too.
            self._needed = needed - 1

    def first_hedge_delay(self, call_hedge_delay: float) -> float:
        return call_hedge_delay if self._needed else min(call_hedge_delay, _HEDGE_SECONDS)
