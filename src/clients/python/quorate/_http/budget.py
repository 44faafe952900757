"""The hedge budget, which keeps a slow cluster from getting much more than its usual load.

A hedge is an extra attempt that a call sends because its earlier attempts are silent. Each hedge adds to a debt, and
each new call repays a tenth of a hedge. The debt may grow up to the burst, which is `_BURST_HEDGES_MIN` hedges plus one
for each call that was in flight at the peak.
"""

import math

# The debt is counted in tenths of a hedge, so that it returns to exactly zero.
_CALL_CREDIT = 1
_HEDGE_COST = 10
_BURST_HEDGES_MIN = 10


class Budget:
    def __init__(self, hedge_delay: float) -> None:
        self._hedge_delay = hedge_delay  # The seconds of silence after which a call hedges.
        self._debt = 0
        self._calls = 0  # The calls in flight.
        self._calls_peak = 0  # The most calls that have been in flight at once since the debt was last zero.
        self._forced_at = -math.inf

    def start_call(self) -> None:
        self._calls += 1
        self._calls_peak = max(self._calls_peak, self._calls)
        self._debt = max(0, self._debt - _CALL_CREDIT)

    def end_call(self) -> None:
        self._calls -= 1

    def has_calls(self) -> bool:
        return self._calls > 0

    def try_hedge(self) -> bool:
        """Charges a hedge and returns True, unless the debt would exceed the burst."""
        if self._debt == 0:
            self._calls_peak = self._calls
        if self._debt + _HEDGE_COST > (_BURST_HEDGES_MIN + self._calls_peak) * _HEDGE_COST:
            return False

        self._debt += _HEDGE_COST
        return True

    def try_forced_hedge(self, now: float) -> bool:
        """Charges a hedge beyond the burst and returns True, at most once in each hedge delay."""
        if now < self._forced_at + self._hedge_delay:
            return False

        self._forced_at = now
        self._debt += _HEDGE_COST
        return True

    def refund(self, hedges: int) -> None:
        """Refunds hedges that have only bypassed a silent node, and so have added no load."""
        self._debt = max(0, self._debt - hedges * _HEDGE_COST)

    def clear(self) -> None:
        """Cancels the debt after a forced hedge has bypassed a silent node, because the cluster is not slow."""
        self._debt = 0
