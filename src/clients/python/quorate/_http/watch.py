"""A change feed that resumes at another node, from the cursor of its latest event."""

import asyncio
import json
import random
from time import monotonic
from typing import Any, cast
from urllib.parse import quote

from .._errors import CacheUnavailable, CertificateRejected, Closed
from .._options import Key
from .._types import Event
from . import api, encoding
from .endpoints import Endpoint
from .event_stream import EventStream, ServerEvent
from .messages import MALFORMED, Kind, Request
from .transport import Transport

_PROGRESS_SECONDS = 0.5  # The interval of `progress` events. Each states that all changes up to `age_ms` ago were sent.
_SILENCE_SECONDS_MAX = 2
_LAG_SECONDS_MAX = 2  # The feed leaves a node whose `age_ms` has been above this limit for this long.
_RESUME_PAUSE_SECONDS = 0.02  # It keeps a stream that always breaks at once from causing a busy loop.
_REPORTED_EVENTS = {"put", "delete", "expire", "evict", "invalidate", "reset"}


class Feed:
    """The stream behind a `Watch`.

    It reads only while the application waits for an event, so a slow application is not mistaken for a silent node.
    """

    def __init__(self, transport: Transport, prefix: Key, after: str | None) -> None:
        self.transport = transport
        self._prefix = encoding.key_bytes(prefix)
        self._cursor = after  # The position of the latest event in the stream of changes.
        self._source: tuple[EventStream, Endpoint] | None = None
        self._resumption: asyncio.Task[None] | None = None
        self._lagging_since: float | None = None
        self._is_closed = False

    async def open(self) -> None:
        query = f"&progress={encoding.duration(_PROGRESS_SECONDS)}"
        query += f"&prefix={quote(encoding.text_prefix(self._prefix), safe='')}"
        path = f"/v1/watch/{self.transport.options.namespace_segment}"
        target = api.hedged_target(self.transport, path, query)
        request = Request(Kind.STREAM, "GET", target, lambda response: cast(EventStream, response.stream))
        request.wait = _PROGRESS_SECONDS  # If no key changes, the first cursor arrives with the first `progress`.
        if self._cursor is not None:
            request.headers["Last-Event-ID"] = self._cursor

        reply = await self.transport.send(request)
        self._source = (reply.value, reply.endpoint)
        self._lagging_since = None

    async def next(self) -> Event | None:
        """Returns the next event, or None once the feed is closed. Cancelling this call loses no event."""
        while not self._is_closed:
            if self.transport.is_closed:
                raise Closed("the client of this watch is closed")
            if self._source is None:
                await self._await_resumption()
                continue

            stream, _ = self._source
            if not stream.events:
                if not await stream.receive(_SILENCE_SECONDS_MAX):
                    self._leave_node()
                continue

            try:
                event = self._read(stream.events.popleft())
            except MALFORMED:
                self._leave_node()
            else:
                if event is not None:
                    return event
        return None

    def _read(self, received: ServerEvent) -> Event | None:
        """Advances the cursor. Returns the event, unless it is not meant for the application."""
        if received.name == "end" or received.id is None:
            self._leave_node()
            return None

        fields = json.loads(received.data)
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
            stream.close()
            self.transport.avoid(endpoint)

    async def _await_resumption(self) -> None:
        # The resumption is a task, so that `close` can interrupt it.
        resumption = self._resumption = self._resumption or self.transport.spawn(self._resume())
        await asyncio.wait([resumption])
        self._resumption = None
        if not resumption.cancelled():
            resumption.result()

    async def _resume(self) -> None:
        pause = _RESUME_PAUSE_SECONDS * random.uniform(0.5, 1)
        while True:
            await asyncio.sleep(pause)
            try:
                return await self.open()
            except CertificateRejected:
                raise
            except CacheUnavailable as error:
                pause = max(_RESUME_PAUSE_SECONDS, getattr(error, "retry_after", None) or 0)

    async def close(self) -> None:
        self._is_closed = True
        if (resumption := self._resumption) is not None:
            resumption.cancel()
            await asyncio.gather(resumption, return_exceptions=True)

        if self._source is not None:
            self._source[0].close()
            self._source = None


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
