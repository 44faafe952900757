"""The logic of loads and locks is written once, as coroutines over a `Runtime` that provides concurrency. The coroutines
of `ThreadRuntime` block instead of suspending, so `run` can execute that logic without an event loop."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

T = TypeVar("T")
_tasks: set[asyncio.Task[Any]] = set()  # The event loop keeps only weak references to tasks.


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Executes a coroutine that never suspends, and returns its result."""
    try:
        coroutine.send(None)
    except StopIteration as finished:
        return cast(T, finished.value)
    raise AssertionError("a coroutine of the synchronous client was suspended")


class Runtime:
    """The concurrency primitives for asyncio. `ThreadRuntime` overrides them with blocking ones."""

    event: Callable[[], Any] = asyncio.Event

    async def complete(self, call: Any, seconds: float) -> Any:
        """Returns the result of a library call, which is an awaitable with asyncio, and else the result itself."""
        async with asyncio.timeout(seconds):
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

    async def shield(self, work: Coroutine[Any, Any, T]) -> T:
        """Awaits work that continues even if the calling task is cancelled."""
        return cast(T, await asyncio.shield(self.spawn(work)))


class ThreadRuntime(Runtime):
    event = threading.Event

    async def complete(self, call: Any, seconds: float) -> Any:
        return call

    async def wait(self, event: Any, seconds: float | None) -> bool:
        return bool(event.wait(seconds))

    def spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        threading.Thread(target=run, args=(work,), name="quorate", daemon=True).start()

    async def shield(self, work: Coroutine[Any, Any, T]) -> T:
        return await work
