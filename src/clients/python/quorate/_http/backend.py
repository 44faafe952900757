"""The backend that sends the requests of loads and locks over HTTP, and records their failures in the breaker.

A load needs the key's fill lease, which is the exclusive right to load it, and stores its result with a fill. While the
circuit breaker is open, a load with `fail_open` fails open: it calls its loader without using the cache.
"""

import asyncio
import copy
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar, cast

from .._backend import Backend, Fill, Lookup
from .._errors import CacheFull, Refused, is_outage
from .._options import CacheOptions, Duration, Key, LoadOptions, Settings, milliseconds
from .._runtime import Runtime
from .._types import LockHolder
from . import api, fills, leases, many
from .drivers import Driver
from .options import ClientOptions, HttpOptions
from .shared_reads import SharedReads
from .transport import Transport
from .values import LoadSerializer, Values

T = TypeVar("T")
Item = TypeVar("Item")
Work: TypeAlias = Callable[[Transport], Coroutine[Any, Any, T]]
_BLOCK_SECONDS = 1  # The longest time for which one request waits at the server for a lease or a lock.
_CONCURRENT_KEYS_MAX = 32  # A key that a batch has not decided needs requests of its own, and so a connection.


def load_options(options: ClientOptions, values: Values) -> CacheOptions:
    """Returns those options of a client that configure its loads."""
    selected = {name: value for name, value in options.items() if name in LoadOptions.__annotations__}
    return cast(CacheOptions, selected | {"serializer": LoadSerializer(values)})


class HttpBackend(Backend):
    """`execute` runs a coroutine with the driver of the client's Transport."""

    def __init__(
        self,
        runtime: Runtime,
        options: HttpOptions,
        execute: Callable[[Work[Any]], Awaitable[Any]],
        shared_reads: SharedReads | None = None,
    ) -> None:
        super().__init__(runtime, options.timeout, _BLOCK_SECONDS, _BLOCK_SECONDS)
        self.namespace = options.namespace
        self._execute = execute
        self._shared_reads = shared_reads
        self._call_timeout: Duration | None = None

    def with_timeout(self, timeout: Duration) -> "HttpBackend":
        milliseconds("timeout", timeout)
        backend = copy.copy(self)
        backend._call_timeout = timeout
        return backend

    def _record(self, is_available: bool) -> None:
        # A caller's own timeout may be too short for a healthy cluster, so it must not open the breaker for all.
        if is_available or self._call_timeout is None:
            self.breaker.record(is_available)

    async def ping(self) -> None:
        await self._call(leases.ping)

    async def read(self, keys: Sequence[Key], settings: Settings) -> list[Lookup | Exception]:
        timeout = self._call_timeout

        def read_one(transport: Transport, key: Key) -> Awaitable[Lookup]:
            return leases.read(transport, key, settings.lease_ms, settings.refresh_ms, 0, timeout, self._shared_reads)

        if len(keys) <= 1:
            return await self._call_each(keys, read_one)

        found = await self._call(lambda transport: many.read(transport, keys, timeout))
        if isinstance(found, Exception):
            return [_for_load(found)] * len(keys)
        entries, endpoint = found
        assert endpoint is not None

        # The token 0 means that the value can be used, and that there is no lease.
        cached = {key: leases.data_of(entry) for key, entry in entries.items()}
        lookups: dict[Key, Lookup | Exception] = {
            key: (data, 0)
            for key, data in cached.items()
            if not leases.is_refresh_due(entries[key], settings.refresh_ms)
        }

        rest = [key for key in keys if key not in lookups]
        if rest:
            requests = self._call_each(
                rest, read_one, lambda transport: fills.acquire(transport, endpoint, rest, cached, settings, timeout)
            )
            lookups |= await self._await_leases(rest, requests)
        return [lookups[key] for key in keys]

    async def _await_leases(
        self, keys: list[Key], requests: Awaitable[list[Lookup | Exception]]
    ) -> dict[Key, Lookup | Exception]:
        """The requests outlive a cancelled caller, because the leases in a lost response could not be released."""
        replies: dict[Key, Lookup | Exception] = {}
        ended = self.runtime.event()

        async def acquire() -> None:
            try:
                replies.update(zip(keys, await requests))
            finally:
                ended.set()

        async def release() -> None:
            await self.runtime.wait(ended, None)
            lookups = {key: reply for key, reply in replies.items() if not isinstance(reply, Exception)}
            await self.release_leases({key: token for key, (_, token) in lookups.items() if token})

        try:
            await self.runtime.shield(acquire())
        except asyncio.CancelledError:
            self.runtime.spawn(release())
            raise
        return replies

    async def wait_for_fill(self, key: Key, settings: Settings, wait_ms: int) -> Lookup | Exception:
        [reply] = await self._call_each(
            [key], lambda transport, key: leases.read(transport, key, settings.lease_ms, 0, wait_ms, self._call_timeout)
        )
        return reply

    async def fill(self, loaded: Sequence[Fill], settings: Settings, /) -> list[bool | Exception]:
        return await self._call_each(
            loaded,
            lambda transport, fill: leases.fill(transport, fill, settings, self._call_timeout),
            lambda transport: fills.fill(transport, loaded, settings, self._call_timeout),
        )

    async def renew_leases(self, tokens: Mapping[Key, int], lease_ms: int, /) -> list[bool | Exception]:
        return await self._call_each(
            list(tokens),
            lambda transport, key: leases.renew(transport, key, tokens[key], lease_ms),
            lambda transport: fills.renew(transport, tokens, lease_ms),
        )

    async def release_leases(self, tokens: Mapping[Key, int], /) -> None:
        await self._call_each(
            list(tokens),
            lambda transport, key: leases.release(transport, key, tokens[key]),
            lambda transport: fills.release(transport, tokens),
        )

    async def invalidate(self, tags: list[str]) -> Exception | None:
        return await self._call(lambda transport: api.invalidate(transport, {"tags": tags}, self._call_timeout))

    async def acquire_lock(
        self, name: str, owner: str, ttl_ms: int, wait_ms: int, *, keep_place: bool
    ) -> int | None | Exception:
        body = {"owner": owner, "ttl_ms": ttl_ms}
        return await self._call(
            lambda transport: leases.put_lock(transport, name, body, wait_ms, self._call_timeout, keep_place=keep_place)
        )

    async def renew_lock(self, name: str, owner: str, ttl_ms: int, fence: int) -> int | None | Exception:
        body = {"owner": owner, "ttl_ms": ttl_ms, "fence": fence}
        return await self._call(lambda transport: leases.put_lock(transport, name, body, 0))

    async def release_lock(self, name: str, owner: str) -> bool | Exception:
        return await self._call(lambda transport: leases.release_lock(transport, name, owner))

    async def cancel_lock_wait(self, name: str, owner: str) -> None:
        await self._call(lambda transport: leases.cancel_lock_wait(transport, name, owner))

    async def lock_holder(self, name: str) -> LockHolder | None | Exception:
        return await self._call(lambda transport: leases.lock_holder(transport, name, self._call_timeout))

    async def set_fenced(self, name: str, fence: int, key: Key, data: bytes, ttl_ms: int | None) -> bool | Exception:
        lock = api.Fence(name, fence, self.namespace)
        return await self._call(
            lambda transport: leases.set_fenced(transport, lock, key, data, ttl_ms, self._call_timeout)
        )

    async def _call(self, work: Work[T]) -> T | Exception:
        reply: T | Exception
        try:
            reply = await self._execute(work)
        except Exception as error:
            reply = error
        self._record(not is_outage(reply))
        return reply

    async def _call_each(
        self,
        items: Sequence[Item],
        work: Callable[[Transport, Item], Awaitable[T]],
        in_batches: Work[list[T | Exception | None]] | None = None,
    ) -> list[T | Exception]:
        """Several items go to `in_batches` first. Each item for which it returns None then goes to `work`."""
        if not items:
            return []

        async def run(transport: Transport) -> list[T | Exception]:
            if in_batches is None or len(items) == 1:
                return await _for_each(transport.driver, items, lambda item: work(transport, item))

            batched = await in_batches(transport)
            rest = [item for item, reply in zip(items, batched) if reply is None]
            alone = iter(await _for_each(transport.driver, rest, lambda item: work(transport, item)))
            decided = (next(alone) if reply is None else reply for reply in batched)
            return [_for_load(reply) if isinstance(reply, Exception) else reply for reply in decided]

        replies: list[T | Exception]
        try:
            replies = await self._execute(run)
        except Exception as error:
            replies = [error] * len(items)
        self._record(not all(map(is_outage, replies)))
        return replies


async def _for_each(driver: Driver, items: Sequence[Item], work: Callable[[Item], Awaitable[T]]) -> list[T | Exception]:
    """Runs the requests of a load concurrently, and returns their results and errors in order."""
    replies: dict[int, T | Exception] = {}
    pending = enumerate(items)
    outage: Exception | None = None

    async def run_pending() -> None:
        nonlocal outage
        for index, item in pending:
            # Once the cache is unavailable, each further key would only add another timeout.
            try:
                replies[index] = outage or await work(item)
            except Exception as error:
                replies[index] = failure = _for_load(error)
                if is_outage(failure):
                    outage = failure

    if len(items) == 1:
        await run_pending()
    else:
        await driver.gather([run_pending() for _ in range(min(len(items), _CONCURRENT_KEYS_MAX))])
    return [replies[index] for index in range(len(items))]


def _for_load(error: Exception) -> Exception:
    """Converts the refusal of a full cache to the error that a load gets over Redis too."""
    if not isinstance(error, Refused) or error.status != 507:
        return error
    full = CacheFull(f"the cache is full: {error}")
    full.__cause__ = error
    return full
