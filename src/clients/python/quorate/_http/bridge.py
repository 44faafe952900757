"""Runs the calls of a synchronous client in an event loop on a background thread.

A call needs concurrent requests, because it tries a second node while the first is silent. One loop provides them for
any number of calling threads.
"""

import asyncio
import concurrent.futures
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

from .._errors import Closed
from .options import HttpOptions
from .transport import Transport

P = ParamSpec("P")
T = TypeVar("T")


class _LoopThread:
    def __init__(self, options: HttpOptions) -> None:
        self.transport = Transport(options)
        self.loop = asyncio.new_event_loop()
        self._stopping = self.loop.create_future()
        self.thread = threading.Thread(target=self._run, name="quorate-http", daemon=True)
        self.thread.start()

    def _run(self) -> None:
        # The runner cancels the calls that remain, and closes the loop.
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        await self._stopping
        await self.transport.close()

    def stop(self) -> None:
        """Does not wait, because the garbage collector may call it on any thread, including the loop's own."""
        self.loop.call_soon_threadsafe(self._stopping.set_result, None)


class Bridge:
    """The thread starts with the first call. It ends with `close`, or when the bridge is garbage collected."""

    def __init__(self, options: HttpOptions) -> None:
        self._options = options
        self._mutex = threading.Lock()
        self._running: tuple[_LoopThread, weakref.finalize[[], Bridge]] | None = None
        self._is_closed = False
        _bridges.add(self)

    def run(
        self, work: Callable[Concatenate[Transport, P], Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Waits for a coroutine that gets the client's Transport."""
        with self._mutex:
            if self._is_closed:
                raise Closed("the client is closed")
            thread = self._start()
            future = asyncio.run_coroutine_threadsafe(work(thread.transport, *args, **kwargs), thread.loop)

        try:
            return future.result()
        except concurrent.futures.CancelledError:
            error = Closed("the client was closed during the call")
            error.outcome = "unknown"
            raise error from None
        finally:
            future.cancel()  # After a KeyboardInterrupt, the call must send no more attempts.
            del future  # The traceback of an error refers to this frame, and the future refers to the error.

    def _start(self) -> _LoopThread:
        if self._running is None:
            thread = _LoopThread(self._options)
            stop = weakref.finalize(self, thread.stop)
            # The application's own exit handlers may still use the client. The type stubs lack this property's setter.
            stop.atexit = False  # type: ignore[misc, unused-ignore]
            self._running = (thread, stop)
        return self._running[0]

    def close(self) -> None:
        with self._mutex:
            self._is_closed = True
            running, self._running = self._running, None

        if running is not None:
            thread, stop = running
            stop()
            thread.thread.join()

    def _reset_after_fork(self) -> None:
        """The child lacks the thread, so its first call starts a new one with new connections."""
        self._mutex = threading.Lock()
        if self._running is not None:
            thread, stop = self._running
            self._running = None
            stop.detach()
            _inherited.append(thread)


def _reset_bridges() -> None:
    for bridge in _bridges:
        bridge._reset_after_fork()


_bridges: weakref.WeakSet[Bridge] = weakref.WeakSet()
# A child shares these loops' selectors with its parent. Collecting them would unregister the parent's connections.
_inherited: list[_LoopThread] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_bridges)
