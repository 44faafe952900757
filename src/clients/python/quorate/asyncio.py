"""The API of `quorate` for the clients of `redis.asyncio`."""

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, ParamSpec, Self, TypeVar, Unpack, cast

from redis.asyncio import Redis, RedisCluster

from ._lock import BaseLock
from ._options import CacheOptions, Duration, Options, Settings, Tags, expand, milliseconds, strings
from ._read import Read
from ._runtime import Command, Runtime

P = ParamSpec("P")
T = TypeVar("T")
_BATCH_KEYS_MAX = 500  # Acquiring more leases could take longer than they last.


class Lock(BaseLock):
    lost: asyncio.Event

    async def __aenter__(self) -> Self:
        await self._acquire()
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        await self._runtime.shield(self._release(body_failed=error_type is not None))

    async def set(self, key: str, value: object, ttl: Duration | None = None) -> None:
        await self._set(key, value, ttl)


class Cache:
    """Like `quorate.Cache`, for one event loop. A request that takes longer than `timeout` raises CacheUnavailable."""

    _runtime_class = Runtime

    def __init__(self, client: Redis | RedisCluster, *, timeout: Duration = 10, **options: Unpack[CacheOptions]):
        self._runtime = self._runtime_class(client, milliseconds("timeout", timeout) / 1000)
        # Validating a call's options each time would make a hit noticeably slower.
        self._settings = functools.lru_cache(lambda **overrides: Settings(options, cast(Options, overrides)))
        self._settings()

    async def get_or_load(
        self, key: str, loader: Callable[[], Awaitable[T]], *, tags: Tags = (), **options: Unpack[Options]
    ) -> T:
        if not isinstance(key, str):
            raise TypeError(f"invalid key {key!r}: expected a str, not {type(key).__name__}")
        settings = self._settings(**options)
        outage = self._runtime.outage() if settings.fail_open else None
        reply: Any = outage or await self._runtime.send("CACHE.GET", key, *settings.read_arguments)
        if not isinstance(reply, Exception) and reply[1] == 0:
            try:
                return cast(T, settings.loads(reply[0]))
            except Exception:
                pass  # The read below reports it.

        async def load(_: list[str]) -> dict[str, T]:
            return {key: await loader()}

        return cast(T, (await Read(self._runtime, settings, load, lambda _: tags).resolve({key: reply}))[key])

    async def get_or_load_many(
        self,
        keys: Iterable[str],
        loader: Callable[[list[str]], Awaitable[Mapping[str, T | None]]],
        *,
        tags: Tags | Callable[[str], Tags] = (),
        **options: Unpack[Options],
    ) -> dict[str, T]:
        keys = strings("key", keys)
        common = [] if callable(tags) else strings("tag", tags)
        tags_of = tags if callable(tags) else lambda _: common
        values: dict[str, Any] = {}
        for start in range(0, len(keys), _BATCH_KEYS_MAX):
            read = Read(self._runtime, self._settings(**options), loader, tags_of)
            values |= await read.resolve(await read.request(keys[start : start + _BATCH_KEYS_MAX]))
        return {key: values[key] for key in keys if values[key] is not None}

    def cached(
        self, key: str | Callable[..., str], *, tags: Tags | Callable[..., Tags] = (), **options: Unpack[Options]
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        self._settings(**options)  # Reports invalid options before the first call.
        formats = [] if callable(tags) else strings("tag", tags)

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
            signature = inspect.signature(function)

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
                call = signature.bind(*args, **kwargs)
                call.apply_defaults()  # This gives f(1), f(id=1) and a default of 1 the same key.
                call_tags = expand(tags, call) if callable(tags) else [expand(tag, call) for tag in formats]
                load = functools.partial(function, *args, **kwargs)
                return await self.get_or_load(expand(key, call), load, tags=call_tags, **options)

            return wrapper

        return decorate

    async def invalidate(self, tags: Tags) -> None:
        if tags := strings("tag", tags):
            await self._execute([("CACHE.INVALIDATE", "TAG", *tags)])

    async def delete(self, keys: str | Iterable[str]) -> None:
        await self._execute([("DEL", key) for key in strings("key", keys)])  # Each key may be on another node.

    def lock(self, name: str, *, ttl: Duration = 30, wait: Duration = 10) -> Lock:
        return Lock(self._runtime, self._settings(), name, ttl, wait)

    async def _execute(self, commands: list[Command]) -> None:
        for reply in await self._runtime.batch(commands):
            if isinstance(reply, Exception):
                raise reply
