"""Reads server-sent events from a response."""

from collections import deque
from typing import NamedTuple

from .connection import Connection

PROGRESS_SECONDS = 0.5  # The interval of `progress` events. Each states that all changes up to `age_ms` ago were sent.


class ServerEvent(NamedTuple):
    name: str
    id: str | None
    data: bytes


class EventStream:
    def __init__(self, connection: Connection) -> None:
        self.events: deque[ServerEvent] = deque()
        self.connection = connection
        self._partial_line = b""
        self._fields: dict[bytes, bytes] = {}

    def parse(self) -> None:
        """Appends the events that are complete in the bytes which the connection has received."""
        chunks, self.connection.response.chunks = self.connection.response.chunks, []
        *lines, self._partial_line = b"".join([self._partial_line, *chunks]).split(b"\n")
        for line in lines:
            self._read_line(line.removesuffix(b"\r"))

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
