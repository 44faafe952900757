"""One HTTP request to one endpoint. It may wait for a connection and for a lookup, and then dials, sends and reads."""

import math
import ssl
import time
from time import monotonic
from typing import Any

from .connection import Connection
from .drivers import Interest, Waiter
from .endpoints import Endpoint
from .event_stream import PROGRESS_SECONDS, EventStream
from .messages import Fault, Kind, NoResponse, Request, Response
from .pool import Ticket

_UPLOAD_BYTES_PER_SECOND = 1 << 20  # The time that a body needs at this rate does not count as silence.
_ORDINARY_EXTENSION_SECONDS_MAX = 0.05  # A request with a small body still counts as an ordinary one.


class Attempt:
    """Its owner calls `advance` until there is a `result`, and calls `cancel` if it does not wait that long."""

    result: Response | NoResponse | None = None
    started_at: float | None = None  # It is None while the attempt waits for a connection or a lookup.
    silent_from = math.inf  # The monotonic time from which silence counts. It may be in the future.
    was_sent = False
    is_hedge = False
    is_forced = False  # Whether it is a hedge beyond the budget.
    is_first = False

    _connection: Connection | None = None
    _ticket: Ticket | None = None
    _stream: EventStream | None = None
    _lookup_until: float | None = None

    def __init__(
        self, endpoint: Endpoint, request: Request[Any], waiter: Waiter, hedge_delay: float, *, may_queue: bool
    ) -> None:
        self.endpoint = endpoint
        self.created_at = monotonic()
        self._request = request
        self._waiter = waiter
        self._hedge_delay = hedge_delay
        self._may_queue = may_queue

    @property
    def is_streaming(self) -> bool:
        """Whether the node has accepted a watch."""
        return self._stream is not None

    def interest(self) -> Interest | None:
        return None if self.started_at is None or self._connection is None else self._connection.interest()

    def wake_at(self, now: float) -> float:
        """Returns the time at which the owner must call `advance` again, even if nothing has happened."""
        is_avoided = self.endpoint.is_avoided(now)
        # An endpoint with a queue has attempts in flight. These notice its silence, which wakes the queue.
        if self.started_at is not None:
            return self.endpoint.silent_at
        if self._lookup_until is not None:
            return self._lookup_until
        return now + self._hedge_delay if is_avoided else math.inf  # Another endpoint may be restored meanwhile.

    def advance(self, now: float) -> None:
        """Does as much as is possible without waiting."""
        connection = self._connection or self._acquire()
        if connection is None:
            return

        try:
            if self.was_sent:
                self._receive(connection, now)
            elif self.started_at is not None or self._start(connection, now):
                if connection.is_established or connection.continue_dial():
                    self.was_sent = True
                    connection.send(self._encode())
        except OSError as error:
            fault = Fault.LOST if self.was_sent else Fault.UNCONNECTED
            if isinstance(error, ssl.SSLCertVerificationError):
                fault = Fault.CERTIFICATE
            self.result = NoResponse(fault, f"{self.endpoint.label}: {error}")
            connection.close()
            self.cancel()

    def _acquire(self) -> Connection | None:
        pool = self.endpoint.pool
        if self._ticket is not None:
            self._connection = self._ticket.take()
        elif not self._may_queue:
            self._connection = pool.acquire_uncounted()
        elif connection := pool.acquire():
            self._connection = connection
        else:
            self._ticket = Ticket(self._waiter)
            pool.enqueue(self._ticket)
        return self._connection

    def _start(self, connection: Connection, now: float) -> bool:
        """Starts the attempt and returns True, unless it must wait for a lookup or move to another endpoint."""
        endpoint, origin = self.endpoint, self.endpoint.origin
        if not connection.is_dialled and origin.host.is_outdated(now):
            if self._lookup_until is None:
                origin.host.look_up_if_due(now)
                self._lookup_until = origin.host.lookup_started_at + self._hedge_delay
                now = monotonic()  # The lookup may have run in this thread.
            if now < self._lookup_until and origin.host.wakes(self._waiter):
                return False
        if not endpoint.is_listed():
            self._waiter.wake()
            return False

        extension = self._request.wait + len(self._request.body or b"") / _UPLOAD_BYTES_PER_SECOND
        self.started_at, self._started_at_wall = now, time.time()
        self.silent_from = now + extension
        endpoint.record_request(self.silent_from)
        if not self._request.wait and extension <= _ORDINARY_EXTENSION_SECONDS_MAX:
            endpoint.ordinary_requests.add(id(self))

        if not connection.is_dialled:
            connection.dial(endpoint.address, origin.port, origin.tls, origin.tls_name)
        return True

    def _encode(self) -> bytes:
        request, origin = self._request, self.endpoint.origin
        head = f"{request.method} {origin.prefix}{request.target} HTTP/1.1\r\n{origin.common_headers}"
        for name, value in request.headers.items():
            head += f"{name}: {value}\r\n"
        if request.body is not None:
            head += f"Content-Type: {request.content_type}\r\nContent-Length: {len(request.body)}\r\n"
        # A node of another cluster refuses a request with this header. A probe that reads the id must not have it.
        if origin.cluster_id is not None and self.endpoint.is_usable:
            head += f"X-Quorate-Cluster-Id: {origin.cluster_id}\r\n"

        # A probe may go to an address that is not yet known to belong to the cluster, so it has no credential. The
        # credential is in no local variable, because error reporters print those.
        if request.token is None or request.kind is Kind.PROBE:
            return f"{head}\r\n".encode() + (request.body or b"")
        return f"{head}Authorization: Bearer {request.token.secret}\r\n\r\n".encode() + (request.body or b"")

    def _receive(self, connection: Connection, now: float) -> None:
        reader = connection.response
        if connection.receive() and self._stream is None:
            self.silent_from = max(self.silent_from, now)
            self.endpoint.ordinary_requests.discard(id(self))
            self.endpoint.record_response(now)

        if self._request.kind is Kind.STREAM and reader.status == 200:
            if not self._has_cursor(connection, now):
                return
            self._connection = None  # The stream owns the connection from now on.
        elif not reader.is_complete:
            return

        assert self.started_at is not None
        body, reader.chunks = b"".join(reader.chunks), []
        seconds = now - self.started_at
        self.result = Response(
            reader.status, reader.headers, body, self.started_at, self._started_at_wall, seconds, self._stream
        )
        self.cancel()

    def _has_cursor(self, connection: Connection, now: float) -> bool:
        """Returns whether a watch is open, which it is once an event has brought a cursor from which it can resume."""
        if self._stream is None:
            self._stream = EventStream(connection)
            self.silent_from = now + PROGRESS_SECONDS  # If no key changes, the first event is a `progress`.

        self._stream.parse()
        events = self._stream.events
        if events[0].id is None if events else connection.response.is_complete:
            raise ConnectionError("the stream ended before its first cursor")
        return bool(events)

    def take_dial(self) -> Connection | None:
        """Returns the connection if it is still being dialled. The caller must then release it."""
        connection = self._connection
        if connection is None or not connection.is_dialled or connection.is_established:
            return None
        self._connection = None
        return connection

    def cancel(self) -> None:
        """Leaves the queue, and releases the connection. The pool closes one whose response is incomplete."""
        self.endpoint.ordinary_requests.discard(id(self))
        if self._ticket is not None:
            self.endpoint.pool.withdraw(self._ticket)

        connection, self._connection = self._connection, None
        if connection is not None:
            self.endpoint.pool.release(connection)
