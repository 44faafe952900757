"""Cache stampede protection, invalidation by tag and fenced locks for Quorate, on top of redis-py."""

import functools
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, ParamSpec, Self, TypeVar, Unpack, cast

from redis import Redis, RedisCluster

from ._errors import CacheUnavailable, LockLost, LockTimeout, WaitTimeout
from ._lock import BaseLock
from ._options import CacheOptions, Duration, Options, Serializer, Tags
from ._runtime import ThreadRuntime, run
from .asyncio import Cache as _AsyncCache

__all__ = ["Cache", "CacheUnavailable", "Lock", "LockLost", "LockTimeout", "Options", "Serializer", "WaitTimeout"]

P = ParamSpec("P")
T = TypeVar("T")


class Lock(BaseLock):
    """A lock that is renewed during a `with` block. `fence` is its fencing token, and `lost` signals its loss."""

    lost: threading.Event

    def __enter__(self) -> Self:
        run(self._acquire())
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        run(self._release(body_failed=error_type is not None))

    def set(self, key: str, value: object, ttl: Duration | None = None) -> None:
        """Stores the serialized value, or raises LockLost. Without `ttl`, the key keeps its TTL."""
        run(self._set(key, value, ttl))


class _BlockingCache(_AsyncCache):
    _runtime_class = ThreadRuntime


def _as_coroutine(function: Callable[P, T]) -> Callable[P, Awaitable[T]]:
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        return function(*args, **kwargs)

    return call


class Cache:
    """Wraps a redis-py client. Share one object between threads, so that they share loads."""

    def __init__(self, client: Redis | RedisCluster, **options: Unpack[CacheOptions]) -> None:
        self._cache = _BlockingCache(cast(Any, client), **options)

    def get_or_load(self, key: str, loader: Callable[[], T], *, tags: Tags = (), **options: Unpack[Options]) -> T:
        """Returns the cached value. On a miss, one caller in the cluster runs its loader, and the others wait."""
        return run(self._cache.get_or_load(key, _as_coroutine(loader), tags=tags, **options))

    def get_or_load_many(
        self,
        keys: Iterable[str],
        loader: Callable[[list[str]], Mapping[str, T | None]],
        *,
        tags: Tags | Callable[[str], Tags] = (),
        **options: Unpack[Options],
    ) -> dict[str, T]:
        """Returns the values that exist. The loader receives the missing keys, and omits those that are absent."""
        return run(self._cache.get_or_load_many(keys, _as_coroutine(loader), tags=tags, **options))

    def cached(
        self, key: str | Callable[..., str], *, tags: Tags | Callable[..., Tags] = (), **options: Unpack[Options]
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Caches a function's results. `key` and `tags` are format strings or functions of its arguments."""

        def decorate(function: Callable[P, T]) -> Callable[P, T]:
            if inspect.iscoroutinefunction(function):
                raise TypeError(f"{function!r} is a coroutine function: decorate it with quorate.asyncio.Cache")
            cached = self._cache.cached(key, tags=tags, **options)(functools.wraps(function)(_as_coroutine(function)))
            return functools.wraps(function)(lambda *args, **kwargs: run(cached(*args, **kwargs)))

        return decorate

    def invalidate(self, tags: Tags) -> None:
        """Removes the values that have any of these tags. A failure always raises."""
        run(self._cache.invalidate(tags))

    def delete(self, keys: str | Iterable[str]) -> None:
        """Removes the keys and revokes their fill leases. A failure always raises."""
        run(self._cache.delete(keys))

    def lock(self, name: str, *, ttl: Duration = 30, wait: Duration = 10) -> Lock:
        """Returns a context manager. Entering it can raise LockTimeout, and leaving it LockLost."""
        return Lock(self._cache._runtime, self._cache._settings(), name, ttl, wait)
