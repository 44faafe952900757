"""The two ways in which the client's coroutines wait: in the calling thread, or in an asyncio event loop.

The rules of the client are written once, as coroutines that use only non-blocking sockets and suspend only in
`Waiter.wait`. The state that they share has no mutex, because a signal handler or a `__del__` method can start a call
in the middle of another. That state is changed with single operations on lists, sets and dicts, which are atomic.

`ThreadDriver` looks up `select.poll` and the names in `threading` each time that it uses them, so that gevent can patch
them at any time.
"""

import asyncio
import contextlib
import select
import socket
import threading
from _socket import socket as RawSocket
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator, Sequence
from time import monotonic
from typing import Any, TypeAlias, TypeVar, cast

from .._runtime import start_thread

T = TypeVar("T")
Work: TypeAlias = Coroutine[Any, Any, None]
Interest: TypeAlias = tuple[RawSocket, bool]  # A socket to read from, and whether there is also something to write.
_WAKE_POLL_SECONDS = 0.005
_BLOCK_SECONDS_MAX = 3600  # A much longer timeout would overflow in `poll`.


class Waiter(ABC):
    """Suspends one coroutine. A `wake` that comes before the wait ends that wait at once, so none is lost."""

    is_woken = False
    is_cancelled = False  # Whether the client or the watch has been closed, so that the coroutine must end.

    @abstractmethod
    async def wait(self, interests: Sequence[Interest], until: float, *, expects_wake: bool = False) -> None:
        """Waits for a socket, for `wake` or until a monotonic time. It may also return earlier."""

    @abstractmethod
    def wake(self) -> None: ...

    def cancel(self) -> None:
        self.is_cancelled = True
        self.wake()


class Driver(ABC):
    @abstractmethod
    def waiter(self) -> Waiter: ...

    @abstractmethod
    def spawn(self, work: Work) -> None:
        """Starts work that no call waits for. The work is dropped if it needs a thread and none can start."""

    @abstractmethod
    async def gather(self, works: Sequence[Work]) -> None:
        """Runs the coroutines concurrently."""

    @abstractmethod
    def look_up(self, name: str, on_result: Callable[[list[str] | Exception], None]) -> None:
        """Resolves a name on a daemon thread, or in the calling thread if none can start."""

    def is_nested(self) -> bool:
        """Returns whether the current call has interrupted another, which cannot continue until this one ends."""
        return False

    def forget_other_threads(self) -> None:
        """Prepares the driver for a forked process, in which a new thread may get the id of one in the parent."""
        return

    def check_caller(self) -> None:
        """Raises an error if the caller must not use this client."""
        return


def _resolve(name: str) -> list[str] | Exception:
    try:
        results = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except Exception as error:
        return error

    # A link-local IPv6 address is complete only with its scope, which is the fourth field.
    addresses: list[Any] = [result[4] for result in results]
    return [f"{address[0]}%{address[3]}" if address[3:] and address[3] else address[0] for address in addresses]


class _ThreadWaiter(Waiter):
    interests: Sequence[Interest] = ()
    until = 0.0
    expects_wake = False
    sleep_lock: "threading.Lock | None" = None  # A thread that has no socket to wait for blocks on this lock.

    async def wait(self, interests: Sequence[Interest], until: float, *, expects_wake: bool = False) -> None:
        self.interests, self.until, self.expects_wake = interests, until, expects_wake
        try:
            await self
        finally:
            self.interests, self.sleep_lock, self.is_woken = (), None, False

    def __await__(self) -> Generator["_ThreadWaiter", None, None]:
        yield self

    def wake(self) -> None:
        self.is_woken = True
        if (lock := self.sleep_lock) is not None:
            with contextlib.suppress(RuntimeError):  # Another `wake` has released the lock.
                lock.release()

    def cancel(self) -> None:
        super().cancel()

        # A shutdown ends the `poll` of another thread. Closing the socket would not.
        for sock, _ in self.interests:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


def _block(waiters: Sequence[_ThreadWaiter]) -> list[int]:
    """Blocks until one of the waiters can continue, and returns the file descriptors that are ready."""
    now = monotonic()
    seconds: float = _BLOCK_SECONDS_MAX
    interests: list[Interest] = []
    expects_wake = False
    for waiter in waiters:
        seconds = 0 if waiter.is_woken else max(0, min(seconds, waiter.until - now))
        interests += waiter.interests
        expects_wake |= waiter.expects_wake

    # A `wake` cannot end a `poll` without a file descriptor for each call, which a burst of calls would exhaust. Few
    # calls wait for a socket and a `wake` at once, and those check for the `wake` at short intervals.
    if interests:
        return _poll(interests, min(seconds, _WAKE_POLL_SECONDS) if expects_wake else seconds)

    lock = threading.Lock()
    lock.acquire()
    for waiter in waiters:
        waiter.sleep_lock = lock
    if not any(waiter.is_woken for waiter in waiters):
        lock.acquire(timeout=seconds)
    return []


def _poll(interests: Sequence[Interest], seconds: float) -> list[int]:
    # Windows and eventlet have only `select`. Elsewhere, `select` refuses file descriptors above 1,023.
    if not hasattr(select, "poll"):
        writers = [sock.fileno() for sock, is_writing in interests if is_writing]
        ready = select.select([sock.fileno() for sock, _ in interests], writers, writers, seconds)
        return [*ready[0], *ready[1], *ready[2]]

    poll = select.poll()
    for sock, is_writing in interests:
        poll.register(sock.fileno(), select.POLLIN | select.POLLOUT if is_writing else select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(seconds * 1000)]


class ThreadDriver(Driver):
    """Runs each call in the thread or greenlet that makes it."""

    def __init__(self) -> None:
        self._depths: dict[int, int] = {}  # The number of calls in progress in each thread or greenlet.

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        thread = threading.get_ident()
        depth = self._depths.get(thread, 0)
        try:
            self._depths[thread] = depth + 1
            while True:
                _block((work.send(None),))
        except StopIteration as finished:
            return cast(T, finished.value)
        finally:
            if depth:
                self._depths[thread] = depth
            else:
                self._depths.pop(thread, None)
            work.close()  # After a KeyboardInterrupt or a `gevent.Timeout`, this cancels the call's attempts.

    def is_nested(self) -> bool:
        return self._depths.get(threading.get_ident(), 0) > 1

    def forget_other_threads(self) -> None:
        thread = threading.get_ident()
        self._depths = {thread: self._depths.get(thread, 0)}

    def waiter(self) -> Waiter:
        return _ThreadWaiter()

    def spawn(self, work: Work) -> None:
        if not start_thread(lambda: self.run(work)):
            work.close()

    async def gather(self, works: Sequence[Work]) -> None:
        suspended: dict[Work, _ThreadWaiter] = {}
        runnable = list(works)
        try:
            while True:
                for work in runnable:
                    try:
                        suspended[work] = work.send(None)
                    except StopIteration:
                        suspended.pop(work, None)
                if not suspended:
                    return

                ready = _block(list(suspended.values()))
                now = monotonic()
                runnable = []
                for work, waiter in suspended.items():
                    is_ready = any(sock.fileno() in ready for sock, _ in waiter.interests)
                    if is_ready or waiter.is_woken or now >= waiter.until:
                        runnable.append(work)
        finally:
            for work in works:
                work.close()

    def look_up(self, name: str, on_result: Callable[[list[str] | Exception], None]) -> None:
        if not start_thread(lambda: on_result(_resolve(name))):
            on_result(_resolve(name))


class _AsyncioWaiter(Waiter):
    _future: asyncio.Future[None] | None = None

    async def wait(self, interests: Sequence[Interest], until: float, *, expects_wake: bool = False) -> None:
        loop = asyncio.get_running_loop()
        self._future = loop.create_future()
        timer = loop.call_later(0 if self.is_woken else until - monotonic(), self.wake)
        descriptors = [(sock.fileno(), is_writing) for sock, is_writing in interests]
        try:
            for descriptor, is_writing in descriptors:
                loop.add_reader(descriptor, self.wake)
                if is_writing:
                    loop.add_writer(descriptor, self.wake)
            await self._future
        finally:
            self.is_woken = False
            timer.cancel()
            for descriptor, is_writing in descriptors:
                loop.remove_reader(descriptor)
                if is_writing:
                    loop.remove_writer(descriptor)

    def wake(self) -> None:
        self.is_woken = True
        if self._future is not None and not self._future.done():
            self._future.set_result(None)


class AsyncioDriver(Driver):
    """Runs the calls in the event loop of the first one."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def check_caller(self) -> None:
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if self._loop is not loop:
            raise RuntimeError("this client belongs to another event loop: create one client for each loop")

    def waiter(self) -> Waiter:
        return _AsyncioWaiter()

    def spawn(self, work: Work) -> None:
        if self._loop is None or self._loop.is_closed():  # The garbage collector is ending an unfinished call.
            work.close()
            return

        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def gather(self, works: Sequence[Work]) -> None:
        await asyncio.gather(*works)

    def look_up(self, name: str, on_result: Callable[[list[str] | Exception], None]) -> None:
        # In the loop's executor, a slow lookup would delay the application's own work, and the exit of the process.
        loop = asyncio.get_running_loop()

        def resolve() -> None:
            result = _resolve(name)
            with contextlib.suppress(RuntimeError):  # The loop has been closed.
                loop.call_soon_threadsafe(on_result, result)

        if not start_thread(resolve):
            on_result(_resolve(name))

    async def join(self) -> None:
        """Waits for the background work of a client that has been closed."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
