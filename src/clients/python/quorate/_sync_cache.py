"""Loads, invalidation and locks for threads."""

import functools
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, ParamSpec, Self, TypeVar, Unpack

from . import _async_cache
from ._backend import Backend
from ._lock import BaseLock
from ._options import CacheOptions, Duration, K, Key, Options, Tags, distinct_keys
from ._runtime import ThreadRuntime, run
from ._types import LockHolder

if TYPE_CHECKING:
    from redis import Redis, RedisCluster

P = ParamSpec("P")
T = TypeVar("T")
_POOL_WAIT_SECONDS = 10  # How long a command retries while the connection pool of redis-py is full.


class Lock(BaseLock):
    """A lock that is renewed during a `with` block."""

    lost: threading.Event
    """It is set when the lock may have another owner."""

    def __enter__(self) -> Self:
        run(self._acquire())
        self._process_id = os.getpid()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        # A forked child must not release its parent's lock. It also lacks the renewal thread that a release waits for.
        if os.getpid() == self._process_id:
            run(self._release(body_failed=error_type is not None))
        elif error_type is None:
            self.check()

    def set(self, key: Key, value: object, ttl: Duration | None = None) -> None:
        """Stores the value with a fenced write, or raises LockLost. Without `ttl`, the key keeps its TTL."""
        run(self._set(key, value, ttl))


def _as_coroutine(function: Callable[P, T]) -> Callable[P, Awaitable[T]]:
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        return function(*args, **kwargs)

    return call


class BaseCache:
    """The methods that the HTTP client and the cache over Redis have in common."""

    def __init__(self, backend: Backend, options: CacheOptions) -> None:
        self._cache = _async_cache.BaseCache(backend, options)

    def get_or_load(
        self,
        key: Key,
        loader: Callable[[], T],
        *,
        tags: Tags = (),
        timeout: Duration | None = None,
        **options: Unpack[Options],
    ) -> T:
        """Returns the cached value. On a miss, one caller in the cluster runs its loader, and the others wait.

        The loader runs in the calling thread. Its result is stored with `tags`, unless the key was written or
        invalidated meanwhile, and None is cached as an absence. This raises the loader's error, WaitTimeout if another
        caller is still loading after `wait`, or CacheUnavailable unless `fail_open` is set.
        """
        return run(self._cache.get_or_load(key, _as_coroutine(loader), tags=tags, timeout=timeout, **options))

    def get_or_load_many(
        self,
        keys: Iterable[K],
        loader: Callable[[list[K]], Mapping[K, T | None]],
        *,
        tags: Tags | Callable[[K], Tags] = (),
        timeout: Duration | None = None,
        **options: Unpack[Options],
    ) -> dict[K, T]:
        """Returns the values that exist. The loader receives the missing keys, and omits those that are absent."""
        return run(self._cache.get_or_load_many(keys, _as_coroutine(loader), tags=tags, timeout=timeout, **options))

    def cached(
        self, key: str | Callable[..., str], *, tags: Tags | Callable[..., Tags] = (), **options: Unpack[Options]
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Caches a function's results. `key` and `tags` are format strings or functions of its arguments.

        A call raises TypeError if its key or a tag contains the memory address of an object.
        """

        def decorate(function: Callable[P, T]) -> Callable[P, T]:
            if inspect.iscoroutinefunction(function):
                raise TypeError(f"{function!r} is a coroutine function: decorate it with quorate.asyncio")
            cached = self._cache.cached(key, tags=tags, **options)(functools.wraps(function)(_as_coroutine(function)))
            return functools.wraps(function)(lambda *args, **kwargs: run(cached(*args, **kwargs)))

        return decorate

    def invalidate(self, tags: Tags, *, timeout: Duration | None = None) -> None:
        """Removes the values that have any of these tags. A failure always raises."""
        run(self._cache.invalidate(tags, timeout=timeout))

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 30,
        wait: Duration = 10,
        label: str | None = None,
        timeout: Duration | None = None,
    ) -> Lock:
        """Returns a context manager that acquires the lock, renews it, and releases it.

        Entering it raises LockTimeout if the lock still has another owner after `wait`. Leaving it raises LockLost if
        the lock was lost. If the process fails, the lock expires after `ttl`. `label` is a text of 1 to 200 bytes that
        `lock_holder` shows, such as the name of the host. It need not be unique.
        """
        return Lock(self._cache._backend_for(timeout), self._cache._settings(), name, ttl, wait, label)

    def lock_holder(self, name: str, *, timeout: Duration | None = None) -> LockHolder | None:
        """Returns the current owner of a lock with its label, or None if the lock is free.

        The lock can have another owner by the time this returns, so only `lock` and fenced writes can protect work.
        """
        return run(self._cache.lock_holder(name, timeout=timeout))


class Cache(BaseCache):
    """Wraps a redis-py client. Share one object between threads, so that they share loads."""

    def __init__(self, client: "Redis | RedisCluster", **options: Unpack[CacheOptions]) -> None:
        from ._redis import RedisBackend  # redis-py is an optional dependency.

        self._redis = RedisBackend(client, ThreadRuntime(), _POOL_WAIT_SECONDS)
        super().__init__(self._redis, options)

    def delete(self, keys: str | Iterable[str]) -> None:
        """Removes the keys and revokes their fill leases. A failure always raises."""
        run(self._redis.delete(distinct_keys(keys)))
