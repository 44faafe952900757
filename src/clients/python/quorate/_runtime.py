"""The package's logic is written once, as coroutines over a `Runtime` that provides I/O and concurrency. The coroutines
of `ThreadRuntime` block instead of suspending, so `run` can execute that logic without an event loop."""

import asyncio
import contextlib
import inspect
import random
import threading
from collections.abc import Callable, Coroutine, Hashable, Sequence
from time import monotonic
from typing import Any, TypeAlias, TypeVar, cast

from ._breaker import Breaker
from ._errors import CacheUnavailable, classify, is_pool_full

T = TypeVar("T")
Command: TypeAlias = Sequence[object]
_POOL_PAUSE_SECONDS = (0.002, 0.1)  # The first and the longest pause before a full pool is tried again.
_tasks: set[asyncio.Task[Any]] = set()  # The event loop keeps only weak references to tasks.


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as finished:
        return cast(T, finished.value)
    raise AssertionError("a coroutine of the synchronous client was suspended")


def _raw(command: Command) -> dict[str, bool]:
    return {} if command[0] == "DEL" else {"NEVER_DECODE": True}  # redis-py 4.3 rejects this option for DEL.


class Runtime:
    event: Callable[[], Any] = asyncio.Event

    def __init__(self, client: Any, timeout: float) -> None:
        if inspect.iscoroutinefunction(client.execute_command) == isinstance(self, ThreadRuntime):
            raise TypeError("wrong client: use quorate.Cache with redis, and quorate.asyncio.Cache with redis.asyncio")
        self._client = client
        self._timeout = timeout
        self.scope: Hashable = object()  # Caches with equal scopes share their loads.
        self.breaker = Breaker()
        # A blocking command must return before the client takes the silence for a failure.
        socket_timeout: float | None = client.get_connection_kwargs().get("socket_timeout")
        self.block_seconds: float = min(1, timeout / 2, (socket_timeout or 2) / 2)

    async def send(self, *command: object) -> Any:
        """Returns the reply or the exception. Strings are bytes, even if the client has `decode_responses`."""
        try:
            reply = await self._call(lambda: self._client.execute_command(*command, **_raw(command)))
        except Exception as error:
            reply = classify(error)
        self.breaker.record(not isinstance(reply, CacheUnavailable))
        return reply

    async def batch(self, commands: Sequence[Command]) -> list[Any]:
        if len(commands) <= 1:
            return [await self.send(*command) for command in commands]

        def execute() -> Any:
            pipeline = self._client.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command, **_raw(command))
            return pipeline.execute(raise_on_error=False)

        try:
            replies = await self._call(execute)
        except Exception as error:
            replies = [error] * len(commands)
        results = [classify(reply) if isinstance(reply, Exception) else reply for reply in replies]
        self.breaker.record(not all(isinstance(result, CacheUnavailable) for result in results))
        return results

    def outage(self) -> CacheUnavailable | None:
        """Returns an error if the latest requests have failed. It then probes the cache in the background."""
        if not self.breaker.is_open():
            return None
        if self.breaker.begin_probe(self._timeout):
            self.spawn(self._probe())
        return CacheUnavailable("the cache is unavailable: its latest requests have failed")

    async def _probe(self) -> None:
        await self.send("PING")
        self.breaker.end_probe()

    async def _call(self, start: Callable[[], Any]) -> Any:
        """Waits for a free connection. The default pool of redis-py raises instead, although the cache is available."""
        deadline = monotonic() + self._timeout
        pause, pause_max = _POOL_PAUSE_SECONDS
        while True:
            try:
                return await self._complete(start())
            except Exception as error:
                if not is_pool_full(error) or monotonic() >= deadline:
                    raise
            await self.wait(self.event(), random.uniform(pause / 2, pause))
            pause = min(2 * pause, pause_max)

    async def _complete(self, call: Any) -> Any:
        async with asyncio.timeout(self._timeout):
            return await call

    async def wait(self, event: Any, seconds: float | None) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()
        return bool(event.is_set())

    def spawn(self, work: Coroutine[Any, Any, Any]) -> Any:
        _tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(_tasks.discard)
        return task

    async def shield(self, work: Coroutine[Any, Any, Any]) -> Any:
        return await asyncio.shield(self.spawn(work))


class ThreadRuntime(Runtime):
    event = threading.Event

    async def _complete(self, call: Any) -> Any:
        return call

    async def wait(self, event: Any, seconds: float | None) -> bool:
        return bool(event.wait(seconds))

    def spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        threading.Thread(target=run, args=(work,), name="quorate", daemon=True).start()

    async def shield(self, work: Coroutine[Any, Any, Any]) -> Any:
        return await work
