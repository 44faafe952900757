"""The operations and the results of the HTTP clients. Times are seconds or a `timedelta`, unless a name ends in `_ms`."""

from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Literal, TypeAlias

from ._errors import DecodeError, Refused
from ._options import Duration, Key, Tags

Consistency: TypeAlias = Literal["linearizable", "lease", "local"]
"""The guarantee of a read. `lease` relies on limited clock drift, and `local` may return a stale value."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A key with its value."""

    key: Key
    """A str if the key is UTF-8, and bytes otherwise."""
    value: Any
    """A str, bytes, or any other JSON value. A string that a Redis client has written is bytes."""
    version: int
    """It increases with every change of the key, even across deletions."""
    expires_in_ms: int | None
    """The remaining TTL, or None if the key never expires."""
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Written:
    """The result of storing a value."""

    version: int
    created: bool
    """Whether the key was missing."""


@dataclass(frozen=True, slots=True)
class Get:
    """`Client.get` in a batch or a transaction. Its result is an Entry or None."""

    key: Key


@dataclass(frozen=True, slots=True)
class Set:
    """`Client.set` in a batch or a transaction. Its result is a Written."""

    key: Key
    value: Any
    _: KW_ONLY
    ttl: Duration | None = None
    tags: Tags = ()
    if_version: int | None = None
    if_absent: bool = False


@dataclass(frozen=True, slots=True)
class Delete:
    """`Client.delete` in a batch or a transaction. Its result is whether the key existed."""

    key: Key
    _: KW_ONLY
    if_version: int | None = None


@dataclass(frozen=True, slots=True)
class Increment:
    """`Client.increment` in a batch or a transaction. Its result is the new value."""

    key: Key
    by: int = 1
    _: KW_ONLY
    ttl: Duration | None = None


@dataclass(frozen=True, slots=True)
class Touch:
    """`Client.touch` in a batch or a transaction. Its result is whether the key existed."""

    key: Key
    ttl: Duration


Operation: TypeAlias = Get | Set | Delete | Increment | Touch
Result: TypeAlias = Entry | Written | bool | int | None | Refused | DecodeError
"""The result of an operation, or the exception with which it has failed."""


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition of a transaction: either that the key has this `version`, or whether it is `present`."""

    key: Key
    _: KW_ONLY
    version: int | None = None
    present: bool | None = None


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of a transaction."""

    succeeded: bool
    """Whether all comparisons were true, so that `then` was executed."""
    results: list[Result]
    """One result for each operation of the branch that was executed."""


@dataclass(frozen=True, slots=True)
class Event:
    """A change that a watch reports."""

    type: Literal["put", "delete", "expire", "evict", "invalidate", "reset"]
    """After `invalidate`, many keys may be gone. After `reset`, changes were missed. Read the keys again after both."""
    cursor: str
    """A new watch continues after this event if it gets the cursor as `after`."""
    key: Key | None = None
    """The key, except in `invalidate` and `reset`."""
    version: int | None = None
    entry: Entry | None = None
    """The new entry of a `put`. It is missing if `large` is set, or if a later event for the key follows."""
    large: bool = False
    """Whether the value is missing because it is too large or cannot be decoded. Read the key to get it or its error."""
    prefix: str | None = None
    """The prefix of an `invalidate`, if it had one."""
    tag: str | None = None
    """The tag of an `invalidate`, if it had one."""


@dataclass(frozen=True, slots=True)
class LockHolder:
    """The current owner of a lock."""

    label: str | None = field(init=False)
    """The text before the last colon of `owner`, or None if the lock has no label."""
    owner: str
    """It is unique to one acquisition."""
    fence: int
    """The owner's fencing token."""
    expires_in_ms: int
    """The time until the lock expires, unless it is renewed."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "label", self.owner.rpartition(":")[0] or None)


@dataclass(frozen=True, slots=True)
class Voters:
    """The members of a Raft group, as node ids."""

    leader: int | None
    voters: list[int]
    learners: list[int]


@dataclass(frozen=True, slots=True)
class Attempt:
    """One HTTP request that has ended, as `on_attempt` receives it."""

    endpoint: str
    """The URL. For a host name, the address follows it: `http://cache:7070 (10.0.0.7)`."""
    duration: float
    """In seconds, including the time for which the attempt has waited for a connection."""
    result: int | Literal["unreachable", "certificate-rejected", "lost", "cancelled"]
    """The status of a complete, well-formed response, or the reason why there is none. A `lost` request may have reached
    its node. `cancelled` means that the call has stopped waiting for the attempt.
    """
    kind: Literal["first", "retry", "hedge"]
