"""The addresses of a host name, and when the name is looked up."""

import ipaddress
import math
from time import monotonic

from .drivers import Driver, Waiter

_LOOKUP_INTERVAL_SECONDS = 1
_ADDRESS_SECONDS_MAX = 30  # An older address is dialled only after a new lookup.


class Host:
    """A host name, or an IP address, which is its own only address and is never looked up."""

    def __init__(self, name: str, driver: Driver) -> None:
        self.name = name
        self.is_literal = _is_ip_address(name)
        self.addresses: tuple[str, ...] = (name,) if self.is_literal else ()
        self.failure: str | None = None  # The reason why the latest lookup has failed.
        self.is_resolving = False
        self.lookup_started_at = -math.inf
        self.waiters: set[Waiter] = set()  # They are woken when the lookup in flight ends.
        self._driver = driver
        self._resolved_at = -math.inf

    @property
    def next_lookup_at(self) -> float:
        return self.lookup_started_at + _LOOKUP_INTERVAL_SECONDS

    def is_outdated(self, now: float) -> bool:
        return not self.is_literal and now > self._resolved_at + _ADDRESS_SECONDS_MAX

    def look_up_if_due(self, now: float) -> None:
        if not self.is_literal and now >= self.next_lookup_at and not self.is_resolving:
            self.look_up(now)

    def look_up(self, now: float) -> None:
        try:
            self.is_resolving, self.lookup_started_at = True, now
            self._driver.look_up(self.name, self._record)
        except BaseException:  # After a KeyboardInterrupt, the result may never arrive.
            self.is_resolving = False
            raise

    def _record(self, result: list[str] | Exception) -> None:
        if isinstance(result, Exception) or not result:
            self.failure = f"the lookup of {self.name} has failed: {result or 'it has no address'}"
        else:
            # Known addresses keep their order, so that a resolver which rotates them does not move the calls.
            known = [address for address in self.addresses if address in result]
            self.addresses = tuple(dict.fromkeys(known + result))
            self.failure, self._resolved_at = None, monotonic()

        self.is_resolving = False
        waiters, self.waiters = self.waiters, set()
        for waiter in list(waiters):
            waiter.wake()

    def wakes(self, waiter: Waiter) -> bool:
        """Returns whether a lookup is in flight. If so, its end wakes the waiter."""
        if not self.is_resolving:
            return False

        self.waiters.add(waiter)
        if not self.is_resolving:  # The lookup has ended in another thread meanwhile.
            waiter.wake()
        return True


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
