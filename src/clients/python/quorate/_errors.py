"""The package's exceptions. Invalid arguments raise the built-in TypeError or ValueError instead."""

from typing import Literal, TypeAlias

Outcome: TypeAlias = Literal["not_applied", "unknown"]


class Error(Exception):
    """The base class of this package's exceptions."""

    outcome: Outcome | None = None
    """For a write over HTTP: `not_applied` if it has not happened and never will, and `unknown` if it may have
    happened or may still happen, at most once. It is None for a read."""

    def __str__(self) -> str:
        return super().__str__() + (f" (outcome: {self.outcome})" if self.outcome else "")


class CacheUnavailable(Error):
    """The cache is unreachable, or cannot serve requests for now.

    Over Redis, the exception is also a `redis.ConnectionError`, and its `__cause__` is the error of redis-py.
    """


class CacheFull(CacheUnavailable):
    """The cache lacks the memory or the disk space for a request of a load or a lock. It still serves reads."""


class Unreachable(CacheUnavailable):
    """No request of the call was sent, because no endpoint could be reached."""


class CertificateRejected(Unreachable):
    """The certificate of every endpoint failed verification."""


class Timeout(CacheUnavailable):
    """The call was sent, but no node had responded by its deadline."""


class Closed(Error):
    """The client was closed before or during the call. The error of a read can have an outcome too."""

    outcome: Outcome | None = "not_applied"


class Refused(Error):
    """A node or a proxy has refused the call. Test the subclass or `type`, and never the text."""

    status: int = 0
    """The HTTP status."""
    type: str | None = None
    """The name of the problem type, such as `version-mismatch`. The response of a proxy has none."""
    request_id: str | None = None
    """The id of the request in the node's log."""
    retry_after: float | None = None
    """The time in seconds that the response has requested before a retry."""


class TransientRefusal(Refused, CacheUnavailable):
    """A refusal that the client has retried until the deadline, such as `no-leader` or `rate-limited`."""


class VersionMismatch(Refused):
    """The condition of a write was false."""

    current_version: int | None = None
    """The version of the key, if it exists."""


class StaleFence(Refused):
    """The lock of a fenced write has expired or has a new owner."""


class NotANumber(Refused):
    """An increment has found a value that is not an integer."""


class Unauthenticated(Refused):
    """The token is missing or invalid."""


class Forbidden(Refused):
    """The token lacks a permission."""


class TooLarge(Refused):
    """A key, a value or a request exceeds a size limit."""


class QuotaExceeded(Refused):
    """A memory limit or a quota was reached, and nothing can be evicted."""


class RequestExpired(Refused):
    """A write has arrived after its validity (the time for which the client allowed its execution) had ended."""


class DecodeError(Error):
    """A stored value or an event cannot be read. The value is left unchanged, and `__cause__` is the parser's error."""


class WaitTimeout(Error):
    """Another caller was still loading the key when `wait` had elapsed."""


class LockTimeout(Error):
    """The lock still had another owner when `wait` had elapsed."""


class LockLost(Error):
    """The lock has expired or has a new owner."""


def is_outage(reply: object) -> bool:
    """Returns whether a reply is an error which shows that the cache does not even serve reads."""
    return isinstance(reply, CacheUnavailable) and not isinstance(reply, CacheFull)
