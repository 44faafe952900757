"""The releases of locks that closing a client, or the exit of the interpreter, must wait for.

A wait for a lock is pending too, because it needs a release if it is cancelled. Like the HTTP client, this module has
no mutex, so that a signal handler can close a client whose wait it has interrupted.
"""

import atexit
import os
from collections.abc import Callable, Coroutine, Iterable
from time import monotonic
from typing import Any

from ._runtime import Runtime, ThreadRuntime, run

_WAIT_SECONDS_MAX = 1


class Pending:
    """A release in flight, or a wait together with the release that may follow it."""

    def __init__(self, releases: "Releases", cancel: Callable[["Pending"], None] | None) -> None:
        self.cancel = cancel
        self.runtime = releases.runtime
        self.ended = releases.runtime.event()
        self.process_id = os.getpid()
        self._releases = releases

    def end(self) -> None:
        self._releases.pending.discard(self)
        _in_daemon_threads.discard(self)
        self.ended.set()

    def end_after(self, release: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Sends a release in the background. If that fails, or no thread can start, the lock expires."""

        async def send() -> None:
            try:
                await release()
            finally:
                self.end()

        if isinstance(self.runtime, ThreadRuntime):
            _in_daemon_threads.add(self)
        if not self.runtime.spawn(send()):
            self.end()


class Releases:
    """The pending releases of one client."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.pending: set[Pending] = set()
        self.is_closing = False

    def begin(self, cancel: Callable[[Pending], None] | None = None) -> Pending:
        """Registers a release, or a wait that `cancel` ends. A wait must check `is_closing` afterwards."""
        self.pending.add(pending := Pending(self, cancel))
        return pending

    async def close(self) -> None:
        """Cancels the waits, and waits for a second at most until all releases have ended."""
        self.is_closing = True
        own = _of_this_process(self.pending)
        for pending in own:
            if pending.cancel:
                pending.cancel(pending)
        await _wait_for(own)


_in_daemon_threads: set[Pending] = set()


def _of_this_process(entries: Iterable[Pending]) -> list[Pending]:
    """A forked child inherits the entries of its parent, whose waits it must not cancel."""
    return [pending for pending in list(entries) if pending.process_id == os.getpid()]


async def _wait_for(entries: list[Pending]) -> None:
    deadline = monotonic() + _WAIT_SECONDS_MAX
    for pending in entries:
        await pending.runtime.wait(pending.ended, max(0, deadline - monotonic()))


@atexit.register
def _wait_at_exit() -> None:
    """A KeyboardInterrupt often ends both a wait and the program, which would stop the thread of the release."""
    run(_wait_for(_of_this_process(_in_daemon_threads)))
