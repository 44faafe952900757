"""The logic of loads and locks is written once, as coroutines over a `Runtime` that provides concurrency. The coroutines
of `ThreadRuntime` block instead of suspending, so `run` can execute that logic without an event loop."""

import asyncio
import contextlib
import sys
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


def start_thread(target: Callable[[], object]) -> bool:
    """Starts a daemon thread, and returns False if none can start."""
    # While the interpreter shuts down, a new thread never runs, and `start` would wait for it forever.
    if sys.is_finalizing():
        return False

    try:
        threading.Thread(target=target, name="quorate", daemon=True).start()
    except RuntimeError:
        return False
    return True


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

    async def sleep(self, seconds: float) -> None:
        await self.wait(self.event(), seconds)  # This event is never set.

    def spawn(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Starts background work. The result is false if the work was dropped, because no thread can start."""
        _tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(_tasks.discard)
        return task

    async def shield(self, work: Coroutine[Any, Any, T]) -> T:
        """Awaits work that continues even if the calling task is cancelled."""
        return cast(T, await asyncio.shield(self.spawn(work)))


class ThreadRuntime(Runtime):
    @staticmethod
    def event() -> threading.Event:
        return threading.Event()  # It is looked up now, because a library such as gevent may have replaced it.

    async def complete(self, call: Any, seconds: float) -> Any:
        return call

    async def wait(self, event: Any, seconds: float | None) -> bool:
        if seconds is None and sys.is_finalizing():  # The daemon thread that would set the event has been stopped.
            seconds = 0
        return bool(event.wait(seconds))

    def spawn(self, work: Coroutine[Any, Any, Any]) -> bool:
        if not (has_started := start_thread(lambda: run(work))):
            work.close()
        return has_started

    async def shield(self, work: Coroutine[Any, Any, T]) -> T:
        return await work
