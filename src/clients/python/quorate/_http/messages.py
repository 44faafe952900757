"""Requests, and the ways in which an attempt can end.

A call is one operation of the application, and an attempt is one HTTP request for it. The cluster time is the cluster's
replicated clock, which a node reports in a header.
"""

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from .._options import Duration
from .documents import parse_document
from .event_stream import EventStream
from .options import Token

T = TypeVar("T")


class Kind(enum.Enum):
    READ = enum.auto()
    WRITE = enum.auto()
    PROBE = enum.auto()  # It is sent without the bearer token, and any response with the cluster time is a success.
    STREAM = enum.auto()  # It is a read that is complete when the first event has arrived.


@dataclass(slots=True)
class Response:
    status: int
    headers: Mapping[str, str]  # The names are in lower case.
    body: bytes
    sent_at: float  # The monotonic time, in seconds, at which the attempt started.
    sent_at_wall: float  # The same moment by the wall clock.
    seconds: float  # The duration of the attempt.
    stream: EventStream | None = None  # The open stream of a STREAM request.

    def json(self) -> Any:
        return parse_document(self.body.decode())

    @property
    def cluster_time_ms(self) -> int | None:
        text = self.headers.get("x-quorate-cluster-time-ms", "")
        return int(text) if text.isdecimal() else None


class Fault(enum.Enum):
    UNCONNECTED = enum.auto()  # No node of this cluster has received the request.
    CERTIFICATE = enum.auto()  # The server's certificate failed verification, so nothing was sent.
    LOST = enum.auto()  # The request may have been sent, but the response is missing or malformed.


@dataclass(slots=True)
class NoResponse:
    fault: Fault
    reason: str


@dataclass(slots=True)
class Request(Generic[T]):
    """All attempts of a call send this request."""

    kind: Kind
    method: str
    target: str  # The path and the query, percent-encoded.
    parse: Callable[[Response], T]  # It gets a success. An error in MALFORMED makes that a lost response.
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None
    content_type: str = "application/json"
    key: bytes | None = None  # With discovery, the slot of this key decides the order of the endpoints.
    wait: float = 0  # The seconds for which the request may wait at the node on purpose.
    accepts_miss: bool = False  # Whether `parse` also gets the 404 of a missing key.
    timeout: Duration | None = None  # The call's own timeout, which replaces that of the client.
    is_urgent: bool = False  # Whether it is a renewal or a release, which must not wait for other calls.
    is_background: bool = False  # Whether it belongs to no call of the application, so that the hook omits it.
    token: Token | None = None  # The Transport sets it when the call begins.
    was_attempted: bool = False  # Whether the hook must report the next attempt as a retry or a hedge.

    @property
    def may_queue(self) -> bool:
        """Whether its connection counts towards the limit."""
        return not (self.wait or self.is_urgent or self.kind is Kind.PROBE or self.kind is Kind.STREAM)


# The errors that come from reading a body which is not JSON, or which has another structure.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
