"""The logic of `get_or_load` and `get_or_load_many`. A read of one key is a batch of one.

A read that misses gets the key's fill lease, which is the exclusive right to load the key, unless another caller has
it. The lease's owner runs its loader, and stores the value with the lease's token (the fill). The other callers in this
process wait in the key's `Flight`, so that at most one of them waits at the server. A full cache grants no lease,
so each caller then runs its loader, and stores nothing.
"""

import logging
import math
import os
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

from ._backend import Backend, Fill
from ._errors import CacheFull, CacheUnavailable, DecodeError, WaitTimeout
from ._options import Key, Settings, Tags, distinct_tags

_log = logging.getLogger("quorate")
# The keys that the current thread or task is loading or waiting for.
_loading: ContextVar[frozenset[tuple[Hashable, Key]]] = ContextVar("quorate_loading", default=frozenset())


@dataclass(eq=False)
class Flight:
    """The callers in this process that wait for one key. Without an accepted fill or an error, they read again."""

    ended: Any  # An event of the runtime, which is set when the wait is over.
    accepted: bool = False  # Whether the cluster has accepted the fill, so that the waiters can use `data`.
    data: bytes | None = None
    error: Exception | None = None


class Flights:
    """The flights of this process, by key and `scope`. Backends with equal scopes share their loads.

    The table has no mutex, because a signal handler may start a load in the middle of another. Its keys contain the
    process id, because a forked process lacks the threads that would end its parent's flights.
    """

    def __init__(self) -> None:
        self._table: dict[tuple[int, Hashable, Key], Flight] = {}

    def join(self, backend: Backend, key: Key) -> tuple[Flight, bool]:
        """Returns the key's flight, and whether this call created it."""
        created = Flight(backend.runtime.event())
        flight = self._table.setdefault((os.getpid(), backend.scope, key), created)
        return flight, flight is created

    def take(self, backend: Backend, key: Key, only: Flight | None = None) -> Flight:
        """Removes the key's flight, so that no more callers join it. Without one, returns an empty flight."""
        index = (os.getpid(), backend.scope, key)
        # If another thread replaces `only` between these two steps, the new flight ends, and its callers read again.
        flight = self._table.pop(index, None) if only in (None, self._table.get(index)) else None
        return flight or Flight(backend.runtime.event())


_flights = Flights()


@dataclass
class Read:
    """One call that reads keys, loads those for which it gets a lease, and waits for the others."""

    backend: Backend
    settings: Settings
    loader: Callable[[list[Any]], Awaitable[Mapping[Any, Any]]]
    tags: Callable[[Any], Tags]
    values: dict[Key, Any] = field(default_factory=dict)
    leases: dict[Key, int] = field(default_factory=dict)  # The fill tokens that are neither used nor released.

    async def request(self, keys: list[Key]) -> dict[Key, Any]:
        """Reads the keys. Each reply is an exception, or a pair of the data and a token.

        A positive token grants the lease, and None means that another caller has it. The token 0 means a hit, or
        without data that the key is cached as absent.
        """
        if self.settings.fail_open and (outage := self.backend.outage()):
            return dict.fromkeys(keys, outage)
        return dict(zip(keys, await self.backend.read(keys, self.settings)))

    async def resolve(self, replies: dict[Key, Any]) -> dict[Key, Any]:
        """Returns a value or None for each key, given the replies to the first reads."""
        keys = list(replies)
        deadline = None
        own = _loading.get()
        outer = _loading.set(own | {(self.backend.scope, key) for key in keys})
        try:
            while (failure := self._record(replies)) is None:
                # Loading comes before waiting, so that overlapping batches cannot wait for each other.
                if self.leases:
                    await self._load_and_fill()
                # A loader or a signal handler that reads the key of the call around it would wait for itself.
                nested = {key for key in keys if (self.backend.scope, key) in own}
                uncached = nested | {key for key, reply in replies.items() if isinstance(reply, CacheFull)}
                await self._load_uncached([key for key in keys if key in uncached and key not in self.values])
                if not (pending := [key for key in keys if key not in self.values]):
                    return self.values
                deadline = deadline or monotonic() + self.settings.wait_ms / 1000
                replies = await self._wait_for(pending[0], deadline)
                if not any(isinstance(reply, Exception) for reply in replies.values()):
                    replies |= await self.request([k for k in pending if k not in self.values and k not in replies])
        finally:
            _loading.reset(outer)
            await self._release()
        if not (self.settings.fail_open and isinstance(failure, CacheUnavailable)):
            raise failure
        await self._load_uncached([key for key in keys if key not in self.values])
        return self.values

    async def _load_uncached(self, keys: list[Key]) -> None:
        if keys:
            self.values |= {key: self.settings.loads(data) for key, data in (await self._load(keys)).items()}

    def _record(self, replies: dict[Key, Any]) -> Exception | None:
        """Records the leases and values in the replies to reads, and returns the most serious error among them.

        A full cache is no error. A value that the serializer refuses raises DecodeError, because a load might replace
        another program's data.
        """
        results = {key: reply for key, reply in replies.items() if not isinstance(reply, Exception)}
        self.leases |= {key: token for key, (_, token) in results.items() if token}
        for key, (data, token) in results.items():
            if token:
                _flights.join(self.backend, key)
            if data is not None or token == 0:
                try:
                    self.values[key] = self.settings.loads(data)
                except Exception as error:
                    message = f"the value of {key!r} cannot be deserialized: delete it, or use another serializer"
                    raise DecodeError(message) from error
        errors = [reply for reply in replies.values() if isinstance(reply, Exception)]
        errors = [error for error in errors if not isinstance(error, CacheFull)]
        return min(errors, key=lambda error: isinstance(error, CacheUnavailable), default=None)

    async def _wait_for(self, key: Key, deadline: float) -> dict[Key, Any]:
        """Waits for another caller's load. Returns the key's new reply, if this caller has read one."""
        if monotonic() < deadline:
            flight, created = _flights.join(self.backend, key)
            if created:
                return {key: await self._watch(key, flight, deadline)}
            if await self.backend.runtime.wait(flight.ended, deadline - monotonic()):
                if flight.error is not None:
                    raise flight.error
                if flight.accepted:
                    self.values[key] = self.settings.loads(flight.data)
                return {}
        raise WaitTimeout(f"{key!r} is still being loaded after {self.settings.wait_ms / 1000:g} s: increase `wait`")

    async def _watch(self, key: Key, flight: Flight, deadline: float) -> Any:
        """Waits at the server on behalf of the whole flight, so that the flight occupies only one connection."""
        reply: Any = (None, None)
        try:
            while _is_being_loaded(reply) and (left := deadline - monotonic()) > 0:
                wait_ms = math.ceil(min(left, self.backend.block_seconds) * 1000)
                reply = await self.backend.wait_for_fill(key, self.settings, wait_ms)
                if not isinstance(reply, Exception) and reply[1]:
                    self.leases[key] = reply[1]
                if flight.error is not None:
                    raise flight.error
            return reply
        finally:
            if key not in self.leases:
                _flights.take(self.backend, key, only=flight).ended.set()

    async def _load(self, keys: list[Key]) -> dict[Key, bytes | None]:
        outer = _loading.set(_loading.get() | {(self.backend.scope, key) for key in keys})
        try:
            loaded = await self.loader(list(keys))
        finally:
            _loading.reset(outer)
        if not isinstance(loaded, Mapping):
            raise TypeError(f"the loader returned {type(loaded).__name__}: expected a mapping from keys to values")
        if unrequested := loaded.keys() - set(keys):  # A mapping by id would make all keys absent.
            raise ValueError(f"invalid key from the loader {unrequested.pop()!r}: expected one that it was given")
        return {key: None if (value := loaded.get(key)) is None else self.settings.dumps(value) for key in keys}

    async def _load_and_fill(self) -> None:
        finished = self.backend.runtime.event()
        try:
            self.backend.runtime.spawn(self._renew(dict(self.leases), finished))
            tags = {key: distinct_tags(self.tags(key)) for key in self.leases}
            loaded = await self._load(list(self.leases))
            self.values |= {key: self.settings.loads(data) for key, data in loaded.items()}
        except Exception as error:
            # A key that has both a lease and a value is only being refreshed before its expiry.
            refreshing = all(key in self.values for key in self.leases)
            await self._release(error)
            if not refreshing:
                raise
            _log.warning("refresh-ahead failed, so the cached value is returned", exc_info=True)
        else:
            finished.set()
            await self._fill(loaded, tags)
        finally:
            finished.set()

    async def _fill(self, loaded: dict[Key, bytes | None], tags: dict[Key, list[str]]) -> None:
        # A caller that arrives after the fill was sent may have arrived after an invalidation too. It must not get
        # this result, so the flights leave the table first.
        flights = {key: _flights.take(self.backend, key) for key in loaded}
        failure = None
        try:
            fills = [Fill(key, self.leases[key], data, tags[key]) for key, data in loaded.items()]
            for key, reply in zip(loaded, await self.backend.fill(fills, self.settings)):
                if isinstance(reply, CacheUnavailable):
                    _log.warning("the value of %r may not have been stored: %s", key, reply)
                elif isinstance(reply, Exception):
                    failure = flights[key].error = reply
                else:
                    del self.leases[key]
                    flights[key].accepted = reply
                    flights[key].data = loaded[key]
        finally:
            for flight in flights.values():
                flight.ended.set()
        await self._release()
        if failure is not None:
            raise failure

    async def _renew(self, leases: dict[Key, int], finished: Any) -> None:
        deadline = monotonic() + self.settings.load_max_ms / 1000
        # The leases are renewed after each third of their duration. After `load_max`, they count as lost.
        while leases and not await self.backend.runtime.wait(finished, self.settings.lease_ms / 3000):
            replies: list[bool | Exception] = [False] * len(leases)
            if monotonic() < deadline:
                replies = await self.backend.renew_leases(leases, self.settings.lease_ms)

            for key, reply in zip(list(leases), replies):
                if reply is False and not finished.is_set():
                    del leases[key]
                    _flights.take(self.backend, key).ended.set()

    async def _release(self, error: Exception | None = None) -> None:
        """Ends the flights of the unused leases, and releases the leases. If that fails, they expire."""
        leases, self.leases = self.leases, {}
        for key in leases:
            flight = _flights.take(self.backend, key)
            flight.error = error
            flight.ended.set()
        if leases:
            await self.backend.runtime.shield(self.backend.release_leases(leases))


def _is_being_loaded(reply: Any) -> bool:
    return not isinstance(reply, Exception) and reply[0] is None and reply[1] is None
