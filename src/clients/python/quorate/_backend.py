"""The requests that loads and locks need. One backend sends them over Redis, and another over HTTP.

A fill lease is the exclusive right to load one missing key, and is identified by a fill token. A fill is the write that
stores the loaded value with that token.
"""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from ._breaker import Breaker
from ._errors import CacheUnavailable
from ._options import Duration, Key, Settings
from ._releases import Releases
from ._runtime import Runtime
from ._types import LockHolder

# The stored data and the fill token, as in the reply to CACHE.GET. The token is 0 for a hit and for a key that is known
# to be absent, and None while another caller has the lease.
Lookup: TypeAlias = tuple[bytes | None, int | None]


class Fill(NamedTuple):
    """The result of a load. Without data, the key is absent at the origin."""

    key: Key
    token: int
    data: bytes | None
    tags: list[str]


class Backend(ABC):
    """A method returns its errors instead of raising them, because each key of a batch can have its own.

    The error is a CacheUnavailable if it is transient.
    """

    namespace: str | None = None
    """The name of the namespace. A Redis client knows only the number of its database."""

    def __init__(self, runtime: Runtime, timeout: float, block_seconds: float, lock_block_seconds: float) -> None:
        self.runtime = runtime
        self.timeout = timeout
        # These are the longest times for which one request waits at the server, for a lease and for a lock.
        self.block_seconds = block_seconds
        self.lock_block_seconds = lock_block_seconds
        self.scope: Hashable = object()  # Backends with equal scopes share their loads.
        self.breaker = Breaker()
        self.releases = Releases(runtime)

    def with_timeout(self, timeout: Duration) -> "Backend":
        """Returns a backend whose requests have this timeout, except renewals and releases."""
        raise TypeError(f"invalid timeout {timeout!r}: only a call of a Client can have its own; omit it")

    def outage(self) -> CacheUnavailable | None:
        """Returns an error if the latest requests have failed. It then probes the cache in the background."""
        if not self.breaker.is_open():
            return None
        if self.breaker.begin_probe(self.timeout):
            self.runtime.spawn(self._probe())
        return CacheUnavailable("the cache is unavailable: its latest requests have failed")

    async def _probe(self) -> None:
        await self.ping()
        self.breaker.end_probe()

    @abstractmethod
    async def ping(self) -> None:
        """Sends a request only so that the breaker records its result."""

    @abstractmethod
    async def read(self, keys: Sequence[Key], settings: Settings) -> list[Lookup | Exception]:
        """Reads the keys, and requests a lease for each that is missing or due for a refresh."""

    @abstractmethod
    async def wait_for_fill(self, key: Key, settings: Settings, wait_ms: int) -> Lookup | Exception:
        """Reads a key, and waits at the server while another caller has its lease."""

    @abstractmethod
    async def fill(self, fills: Sequence[Fill], settings: Settings, /) -> list[bool | Exception]:
        """Stores the results of loads, and returns whether each was accepted. That ends their leases."""

    @abstractmethod
    async def renew_leases(self, leases: Mapping[Key, int], lease_ms: int, /) -> list[bool | Exception]:
        """Returns whether each lease was still valid."""

    @abstractmethod
    async def release_leases(self, leases: Mapping[Key, int], /) -> None:
        """Releases the leases. If that fails, they expire."""

    @abstractmethod
    async def invalidate(self, tags: list[str]) -> Exception | None:
        """Removes the values that have any of the tags."""

    @abstractmethod
    async def acquire_lock(
        self, name: str, owner: str, ttl_ms: int, wait_ms: int, *, keep_place: bool
    ) -> int | None | Exception:
        """Returns the fencing token, or None if the lock has another owner or is reserved for an earlier waiter.

        With `keep_place`, another request will follow, so the owner should keep its place in the lock's queue.
        """

    @abstractmethod
    async def renew_lock(self, name: str, owner: str, ttl_ms: int, fence: int) -> int | None | Exception:
        """Returns `fence` if the lock was renewed, and another token or None if it was lost."""

    @abstractmethod
    async def release_lock(self, name: str, owner: str) -> bool | Exception:
        """Returns whether the owner still had the lock."""

    @abstractmethod
    async def cancel_lock_wait(self, name: str, owner: str) -> None:
        """Gives up the lock or the place that a wait may have got, or may still get. The owner is never used again."""

    @abstractmethod
    async def lock_holder(self, name: str) -> LockHolder | None | Exception:
        """Returns None if the lock is free."""

    @abstractmethod
    async def set_fenced(self, name: str, fence: int, key: Key, data: bytes, ttl_ms: int | None) -> bool | Exception:
        """Stores the data and returns True, unless the lock was lost. Without a TTL, the key keeps its own."""
