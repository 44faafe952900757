"""A change feed that resumes at another node, from the cursor of its latest event."""

import os
import random
from time import monotonic
from typing import Any, cast
from urllib.parse import quote

from .._errors import CacheUnavailable, CertificateRejected, Closed, DecodeError
from .._options import Key
from .._types import Event
from . import api, encoding
from .call import Call
from .documents import parse_document
from .drivers import Waiter
from .endpoints import Endpoint
from .event_stream import PROGRESS_SECONDS, EventStream, ServerEvent
from .messages import MALFORMED, Kind, Request
from .options import TokenFailure
from .transport import Transport

_SILENCE_SECONDS_MAX = 2
_LAG_SECONDS_MAX = 2  # The feed leaves a node whose `age_ms` has been above this limit for this long.
_RESUME_PAUSE_SECONDS = 0.02  # It keeps a stream that always breaks at once from causing a busy loop.
_TOKEN_PAUSE_SECONDS = 0.2
_SHOWN_BYTES_MAX = 100  # The start of an event has its key.
_REPORTED_EVENTS = {"put", "delete", "expire", "evict", "invalidate", "reset"}


class Feed:
    """The stream behind a `Watch`.

    It reads only while the application waits for an event, so a slow application is not mistaken for a silent node.
    """

    def __init__(self, transport: Transport, prefix: Key, after: str | None) -> None:
        if after is not None and not (isinstance(after, str) and after.isprintable()):  # It is sent in a header.
            raise ValueError(f"invalid after {after!r}: expected the cursor of an event")

        self._transport = transport
        self._prefix = encoding.key_bytes(prefix)
        self._cursor = after  # The position of the latest event in the stream of changes.
        self._source: tuple[EventStream, Endpoint] | None = None
        self._lagging_since: float | None = None
        self._waiter: Waiter = transport.driver.waiter()  # Cancelling it closes the feed.
        self._is_reading = False
        self._is_ended = False
        # These two outlast a cancelled `next`, so that an application which polls with a short timeout still fails over.
        self._silent_seconds = 0.0
        self._resume_at = 0.0
        self._process_id = os.getpid()

    async def open(self) -> None:
        query = f"&progress={encoding.duration(PROGRESS_SECONDS)}"
        query += f"&prefix={quote(encoding.text_prefix(self._prefix), safe='')}"
        transport = self._transport
        target = api.hedged_target(transport, f"/v1/watch/{transport.options.namespace_segment}", query)
        request = Request(Kind.STREAM, "GET", target, lambda response: cast(EventStream, response.stream))
        if self._cursor is not None:
            request.headers["Last-Event-ID"] = self._cursor

        deadline = monotonic() + transport.options.timeout
        reply = await Call(transport, request, transport.schedule(request), deadline).run(self._waiter)
        self._source = (reply.value, reply.endpoint)
        self._lagging_since = None
        transport.on_close.add(self.close)

    async def next(self) -> Event | None:
        """Returns the next event, or None once the feed is closed. Cancelling this call loses no event."""
        if self._process_id != os.getpid():
            raise RuntimeError("this watch is not open in this process: call watch() again after a fork")
        if self._is_reading:
            raise RuntimeError("another caller is waiting for an event of this watch: call watch() for each reader")

        try:
            self._is_reading = True
            event = await self._next()
        finally:
            self._is_reading = False
            if self._waiter.is_cancelled:
                self.close()

        if event is None and self._transport.is_closed and not self._is_ended:
            raise Closed("the client of this watch is closed")
        return event

    async def _next(self) -> Event | None:
        while not self._waiter.is_cancelled and not self._transport.is_closed:
            if self._source is None:
                await self._resume()
                continue

            stream, _ = self._source
            if not stream.events:
                if not await self._receive(stream) and not self._waiter.is_cancelled:
                    self._leave_node()
                continue

            received = stream.events.popleft()
            try:
                event = self._read(received)
            except MALFORMED as error:
                # The event has arrived completely, so resuming would only bring it again.
                self.close()
                raise DecodeError(
                    f"the watch cannot read the event {received.data[:_SHOWN_BYTES_MAX]!r}: upgrade the nodes, "
                    f"or resume after its cursor {received.id!r}"
                ) from error
            if event is not None:
                return event
        return None

    async def _receive(self, stream: EventStream) -> bool:
        """Waits for more bytes. Returns False if the stream has ended, has broken or is silent."""
        connection = stream.connection
        started_at = monotonic()
        until = started_at + _SILENCE_SECONDS_MAX - self._silent_seconds
        try:
            while not connection.response.is_complete and not self._waiter.is_cancelled:
                await self._waiter.wait([connection.interest()], until)
                if connection.receive():
                    stream.parse()
                    self._silent_seconds = 0
                    return True
                if monotonic() >= until:
                    break
        except OSError:
            pass
        except BaseException:
            self._silent_seconds += monotonic() - started_at
            raise
        return False

    def _read(self, received: ServerEvent) -> Event | None:
        """Advances the cursor. Returns the event, unless it is not meant for the application."""
        if received.name == "end" or received.id is None:
            self._leave_node()
            return None

        fields = parse_document(received.data.decode())
        event = _read_event(received.name, received.id, fields) if received.name in _REPORTED_EVENTS else None
        self._cursor = received.id
        if "age_ms" in fields:
            self._check_lag(fields["age_ms"] / 1000)

        # The query has only the part of the prefix that is UTF-8, so the rest is compared here.
        if event is None or event.key is None or encoding.key_bytes(event.key).startswith(self._prefix):
            return event
        return None

    def _check_lag(self, age: float) -> None:
        """A node that is cut off from the others still sends `progress`, but with a growing age."""
        if age <= _LAG_SECONDS_MAX:
            self._lagging_since = None
        elif self._lagging_since is None:
            self._lagging_since = monotonic()
        elif monotonic() >= self._lagging_since + _LAG_SECONDS_MAX:
            self._leave_node()

    def _leave_node(self) -> None:
        if self._source is not None:
            stream, endpoint = self._source
            self._source = None
            stream.connection.close()
            endpoint.avoid(monotonic())
            self._silent_seconds = 0
            self._resume_at = monotonic() + _RESUME_PAUSE_SECONDS * random.uniform(0.5, 1)

    async def _resume(self) -> None:
        """Tries once to open the watch again."""
        await self._transport.sleep(self._resume_at - monotonic(), self._waiter)
        if self._waiter.is_cancelled:
            return

        try:
            await self.open()
        except Closed:
            pass
        except CertificateRejected:
            raise
        except TokenFailure:
            self._resume_at = monotonic() + _TOKEN_PAUSE_SECONDS
        except CacheUnavailable as error:
            self._resume_at = monotonic() + max(_RESUME_PAUSE_SECONDS, getattr(error, "retry_after", None) or 0)

    def end(self) -> None:
        """Closes the feed for the application, whose iteration then ends without an error."""
        self._is_ended = True
        self.close()

    def close(self) -> None:
        """Never waits, because the interpreter may call it at exit for a generator that is suspended in a watch."""
        if self._process_id != os.getpid():  # The stream belongs to the parent process.
            return

        self._transport.on_close.discard(self.close)
        self._waiter.cancel()
        # A reader closes the connection itself, because its socket must stay open while it is being polled.
        if not self._is_reading and (source := self._source) is not None:
            self._source = None
            source[0].connection.close()


def _read_event(name: Any, cursor: str, fields: Any) -> Event:
    has_key = "key" in fields or "key_b64" in fields
    has_value = "value" in fields or "value_b64" in fields
    return Event(
        type=name,
        cursor=cursor,
        key=encoding.read_key(fields) if has_key else None,
        version=fields.get("version"),
        entry=encoding.read_entry(fields) if has_value else None,
        large=fields.get("large", False),
        prefix=fields.get("prefix"),
        tag=fields.get("tag"),
    )
