"""Applies the application's serializer, in the same format as `Cache` does, and reports values that cannot be read.

The clients use it in the calling thread. A serializer may block, and its errors must not look like malformed responses.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from .._errors import DecodeError
from .._options import Serializer, Settings
from .._types import Entry, Event, Operation, Result, Set
from .encoding import ValueSerializer, check_parsed


class Values:
    def __init__(self, serializer: Serializer | None) -> None:
        self._settings = None if serializer is None else Settings({"serializer": serializer}, {})

    def encode(self, value: object) -> object:
        return value if self._settings is None else self._settings.dumps(value)

    def decode(self, stored: Any) -> Any:
        # A counter or a collection is not a string, so no serializer has written it.
        if self._settings is None or not isinstance(stored, (str, bytes)):
            return stored
        return self._settings.loads(stored.encode() if isinstance(stored, str) else stored)

    def encode_operations(self, operations: Iterable[Operation]) -> list[Operation]:
        if self._settings is None:
            return list(operations)
        return [replace(item, value=self.encode(item.value)) if isinstance(item, Set) else item for item in operations]

    def decode_entry(self, entry: Entry) -> Entry:
        check_parsed(entry.key, entry.value)
        if self._settings is None:
            return entry

        try:
            return replace(entry, value=self.decode(entry.value))
        except Exception as error:
            message = f"the value of {entry.key!r} cannot be deserialized: delete it, or use another serializer"
            raise DecodeError(message) from error

    def decode_event(self, event: Event) -> Event:
        """An error would stop every watch that resumes before this event, so it only loses its value."""
        try:
            return event if event.entry is None else replace(event, entry=self.decode_entry(event.entry))
        except DecodeError:
            return replace(event, entry=None, large=True)

    def decode_results(self, results: list[Result]) -> list[Result]:
        """A DecodeError becomes its operation's result, because raising it would hide the results of the writes."""
        decoded: list[Result] = []
        for result in results:
            try:
                decoded.append(self.decode_entry(result) if isinstance(result, Entry) else result)
            except DecodeError as error:
                decoded.append(error)
        return decoded


class LoadSerializer(ValueSerializer):
    """The serializer of loads and locks, which stores values as the client's other methods do."""

    def __init__(self, values: Values) -> None:
        self._values = values

    def dumps(self, value: Any, /) -> bytes:
        return super().dumps(self._values.encode(value))

    def loads(self, data: bytes, /) -> Any:
        return self._values.decode(super().loads(data))
