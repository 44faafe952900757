"""Reads server-sent events from a response."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import aiohttp


class ServerEvent(NamedTuple):
    name: str
    id: str | None
    data: bytes


class EventStream:
    def __init__(self, response: aiohttp.ClientResponse, on_close: Callable[["EventStream"], None]) -> None:
        self.events: deque[ServerEvent] = deque()
        self._response = response
        self._on_close = on_close
        self._partial_line = b""
        self._fields: dict[bytes, bytes] = {}

    async def receive(self, silence_max: float | None) -> bool:
        """Appends the next events, if any are complete. Returns False if the stream has ended, broken or is silent."""
        try:
            async with asyncio.timeout(silence_max):
                chunk = await self._response.content.readany()
        except (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError):
            return False

        *lines, self._partial_line = (self._partial_line + chunk).split(b"\n")
        for line in lines:
            self._read_line(line.removesuffix(b"\r"))
        return bool(chunk)

    def _read_line(self, line: bytes) -> None:
        # This is not a general parser of server-sent events. It relies on what a node sends: every event has a name
        # and at most one `data` line.
        if line:
            name, _, value = line.partition(b":")
            self._fields[name] = value.removeprefix(b" ")
            return

        fields, self._fields = self._fields, {}
        if b"event" in fields:
            cursor = fields[b"id"].decode("latin-1") if b"id" in fields else None
            self.events.append(ServerEvent(fields[b"event"].decode("latin-1"), cursor, fields.get(b"data", b"")))

    def close(self) -> None:
        self._response.close()
        self._on_close(self)
