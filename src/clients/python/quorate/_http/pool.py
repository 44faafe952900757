"""The connections to one endpoint, their limit, and the queue of the attempts that wait for one.

The pool has no mutex (see `drivers`). Each change is therefore followed by a check for a concurrent one.
"""

import contextlib
from collections import OrderedDict
from time import monotonic

from .connection import Connection
from .drivers import Waiter

_IDLE_SECONDS_MAX = 30  # A firewall may have forgotten an older connection without closing it.


class Ticket:
    """An attempt's place in the queue."""

    def __init__(self, waiter: Waiter) -> None:
        self.waiter = waiter
        self.is_withdrawn = False
        self.granted: list[Connection] = []  # It is a list, so that only one thread can take the connection.

    def take(self) -> Connection | None:
        try:
            return self.granted.pop()
        except IndexError:
            return None


class Pool:
    """A connection from the pool is either established or not yet dialled. The caller must pass it to `release`."""

    def __init__(self, limit: int) -> None:
        self.is_closed = False
        self._limit = limit
        self._slots: set[int] = set()  # The ids of the connections that count towards the limit.
        self._idle: list[Connection] = []
        self._queue: OrderedDict[Ticket, None] = OrderedDict()

    def acquire(self) -> Connection | None:
        """Returns None if the caller must queue."""
        return None if self._queue else self._take()

    def acquire_uncounted(self) -> Connection:
        connection = self._take_idle() or Connection()
        connection.free_slot()
        self._serve_queue()
        return connection

    def release(self, connection: Connection) -> None:
        self._keep_or_close(connection)
        self._serve_queue()

    def enqueue(self, ticket: Ticket) -> None:
        self._queue[ticket] = None
        self._serve_queue()

    def withdraw(self, ticket: Ticket) -> None:
        ticket.is_withdrawn = True
        self._queue.pop(ticket, None)
        if connection := ticket.take():
            self.release(connection)

    def wake_queue(self) -> None:
        """Lets the queued attempts check whether they should move to another endpoint."""
        for ticket in list(self._queue):
            ticket.waiter.wake()

    def count(self, connection: Connection) -> bool:
        """Makes a connection count towards the limit and returns True, unless the limit has been reached."""
        while connection.slots is None and len(self._slots) < self._limit:
            connection.slots = self._slots
            self._slots.add(id(connection))
            if len(self._slots) > self._limit:  # Another thread has taken the last slot at the same time.
                connection.free_slot()
        return connection.slots is not None

    def close(self) -> None:
        """Closes the idle connections now, and the others when they are released."""
        self.is_closed = True
        self.close_idle()
        self.wake_queue()

    def close_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _take(self) -> Connection | None:
        connection = self._take_idle()
        if connection is not None or len(self._slots) >= self._limit:
            return connection

        connection = Connection()
        return connection if self.count(connection) else None

    def _take_idle(self) -> Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if monotonic() < connection.idle_since + _IDLE_SECONDS_MAX and connection.is_alive():
                return connection
            connection.close()

    def _keep_or_close(self, connection: Connection) -> None:
        if not (connection.is_reusable and self.count(connection)):
            connection.close()
            return

        connection.idle_since = monotonic()
        self._idle.append(connection)
        if self.is_closed:
            self.close_idle()

    def _serve_queue(self) -> None:
        while self._queue and (connection := self._take()):
            try:
                ticket, _ = self._queue.popitem(last=False)
            except KeyError:
                self._keep_or_close(connection)
                continue

            ticket.granted.append(connection)
            ticket.waiter.wake()
            if ticket.is_withdrawn and (unused := ticket.take()):
                self._keep_or_close(unused)
