"""Loads, invalidation and locks for asyncio. The synchronous classes run the same coroutines on a ThreadRuntime.

A fill lease is the exclusive right to load one missing key. `get_or_load` serves a plain hit directly, and leaves every
other case to `Read`.
"""

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ParamSpec, Self, TypeVar, Unpack, cast

from . import _templates
from ._backend import Backend
from ._lock import BaseLock, checked_name
from ._options import (
    CacheOptions,
    Duration,
    K,
    Key,
    Options,
    Settings,
    Tags,
    checked_key,
    distinct_keys,
    distinct_tags,
    milliseconds,
)
from ._read import Read
from ._runtime import Runtime
from ._types import LockHolder

if TYPE_CHECKING:
    from redis.asyncio import Redis, RedisCluster

P = ParamSpec("P")
T = TypeVar("T")
_BATCH_KEYS_MAX = 500  # Acquiring more leases could take longer than they last.


class Lock(BaseLock):
    """A lock that is renewed during an `async with` block."""

    lost: asyncio.Event
    """It is set when the lock may have another owner."""

    async def __aenter__(self) -> Self:
        await self._acquire()
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        await self._runtime.shield(self._release(body_failed=error_type is not None))

    async def set(self, key: Key, value: object, ttl: Duration | None = None) -> None:
        """Stores the value with a fenced write, or raises LockLost. Without `ttl`, the key keeps its TTL."""
        await self._set(key, value, ttl)


class BaseCache:
    """The methods that the HTTP client and the cache over Redis have in common."""

    def __init__(self, backend: Backend, options: CacheOptions) -> None:
        self._backend = backend
        # Validating a call's options each time would make a hit noticeably slower.
        self._settings = functools.lru_cache(lambda **overrides: Settings(options, cast(Options, overrides)))
        self._settings()

    def _backend_for(self, timeout: Duration | None) -> Backend:
        return self._backend if timeout is None else self._backend.with_timeout(timeout)

    async def get_or_load(
        self,
        key: Key,
        loader: Callable[[], Awaitable[T]],
        *,
        tags: Tags = (),
        timeout: Duration | None = None,
        **options: Unpack[Options],
    ) -> T:
        """Returns the cached value. On a miss, one caller in the cluster awaits its loader, and the others wait."""
        checked_key(key)
        settings = self._settings(**options)
        backend = self._backend_for(timeout)
        outage = self._backend.outage() if settings.fail_open else None
        reply: Any = outage or (await backend.read([key], settings))[0]
        # A reply is an error, or the data and a fill token. The token 0 means a hit or a cached absence.
        if not isinstance(reply, Exception) and reply[1] == 0:
            try:
                return cast(T, settings.loads(reply[0]))
            except Exception:
                pass  # The read below reports it.

        async def load(_: list[Key]) -> dict[Key, T]:
            return {key: await loader()}

        return cast(T, (await Read(backend, settings, load, lambda _: tags).resolve({key: reply}))[key])

    async def get_or_load_many(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Awaitable[Mapping[K, T | None]]],
        *,
        tags: Tags | Callable[[K], Tags] = (),
        timeout: Duration | None = None,
        **options: Unpack[Options],
    ) -> dict[K, T]:
        """Returns the values that exist. The loader receives the missing keys, and omits those that are absent."""
        distinct: list[Any] = distinct_keys(keys)
        common = [] if callable(tags) else distinct_tags(tags)
        tags_of = tags if callable(tags) else lambda _: common
        values: dict[Key, Any] = {}
        for start in range(0, len(distinct), _BATCH_KEYS_MAX):
            read = Read(self._backend_for(timeout), self._settings(**options), loader, tags_of)
            values |= await read.resolve(await read.request(distinct[start : start + _BATCH_KEYS_MAX]))
        return {key: values[key] for key in distinct if values[key] is not None}

    def cached(
        self, key: str | Callable[..., str], *, tags: Tags | Callable[..., Tags] = (), **options: Unpack[Options]
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        """Caches a function's results. `key` and `tags` are format strings or functions of its arguments."""
        self._settings(**options)  # Reports invalid options before the first call.
        tag_templates = tags if callable(tags) else distinct_tags(tags)

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
            signature = inspect.signature(function)

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
                call = signature.bind(*args, **kwargs)
                call.apply_defaults()  # This gives f(1), f(id=1) and a default of 1 the same key.
                call_key, call_tags = _templates.key_of(key, call), _templates.tags_of(tag_templates, call)
                load = functools.partial(function, *args, **kwargs)
                return await self.get_or_load(call_key, load, tags=call_tags, **options)

            return wrapper

        return decorate

    async def invalidate(self, tags: Tags, *, timeout: Duration | None = None) -> None:
        """Removes the values that have any of these tags. A failure always raises."""
        if (distinct := distinct_tags(tags)) and (error := await self._backend_for(timeout).invalidate(distinct)):
            raise error

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 30,
        wait: Duration = 10,
        label: str | None = None,
        timeout: Duration | None = None,
    ) -> Lock:
        """Returns a context manager. Entering it can raise LockTimeout, and leaving it LockLost."""
        return Lock(self._backend_for(timeout), self._settings(), name, ttl, wait, label)

    async def lock_holder(self, name: str, *, timeout: Duration | None = None) -> LockHolder | None:
        """Returns the current owner of a lock with its label, or None if the lock is free."""
        holder = await self._backend_for(timeout).lock_holder(checked_name(name))
        if isinstance(holder, Exception):
            raise holder
        return holder


class Cache(BaseCache):
    """Like `quorate.Cache`, for one event loop. A request that takes longer than `timeout` raises CacheUnavailable."""

    def __init__(self, client: "Redis | RedisCluster", *, timeout: Duration = 10, **options: Unpack[CacheOptions]):
        from ._redis import RedisBackend  # redis-py is an optional dependency.

        self._redis = RedisBackend(client, Runtime(), milliseconds("timeout", timeout) / 1000)
        super().__init__(self._redis, options)

    async def delete(self, keys: str | Iterable[str]) -> None:
        """Removes the keys and revokes their fill leases. A failure always raises."""
        await self._redis.delete(distinct_keys(keys))
