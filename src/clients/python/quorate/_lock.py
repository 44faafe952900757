"""The acquisition, renewal and release of a lock, for every backend and runtime."""

import math
import threading
import uuid
from time import monotonic

from ._backend import Backend
from ._errors import CacheUnavailable, Closed, LockLost, LockTimeout
from ._options import Duration, Key, Settings, checked_key, milliseconds
from ._releases import Pending

_RETRY_SECONDS = 0.1
_LABEL_BYTES_MAX = 200  # The cluster limits an owner to 256 bytes, which must also hold the random id.


def checked_name(name: object) -> str:
    if not isinstance(name, str):
        raise TypeError(f"invalid lock name {name!r}: expected a str, not {type(name).__name__}")
    return name


def _new_owner(label: object) -> str:
    """Returns a unique owner: a random id, after the label and a colon if there is a label."""
    if label is None:
        return uuid.uuid4().hex
    if not isinstance(label, str):
        raise TypeError(f"invalid label {label!r}: expected a str, not {type(label).__name__}")

    try:
        size = len(label.encode())
    except UnicodeEncodeError:
        raise ValueError(f"invalid label {label!r}: expected text without a lone surrogate") from None
    if not 1 <= size <= _LABEL_BYTES_MAX:
        raise ValueError(f"invalid label {label!r}: expected 1 to {_LABEL_BYTES_MAX} bytes of UTF-8, but it has {size}")
    return f"{label}:{uuid.uuid4().hex}"


class BaseLock:
    fence: int
    """The fencing token, which is greater than those of all earlier owners."""

    def __init__(
        self, backend: Backend, settings: Settings, name: str, ttl: Duration, wait: Duration, label: str | None
    ) -> None:
        runtime = backend.runtime
        self.name = checked_name(name)
        self.namespace = backend.namespace
        self.lost = runtime.event()
        self._backend = backend
        self._runtime = runtime
        self._settings = settings
        self._ttl_ms = milliseconds("ttl", ttl)
        self._ttl = self._ttl_ms / 1000
        self._wait = milliseconds("wait", wait, least=0) / 1000
        self._owner = _new_owner(label)
        # The TTL is counted from when a request was sent, which is never later than the server counts it.
        self._expires_at = -math.inf
        self._refusal: Exception | None = None
        # The first acquisition takes it for good, so that this object is used only once.
        self._unused = threading.Lock()
        # Either the success of the wait or its cancellation takes it, so that a cancelled wait never returns the lock.
        self._undecided = threading.Lock()
        self._needs_release = False  # Whether the waiting owner may have the lock, or a place in its queue.
        self._stopped = runtime.event()  # It is set when the owner no longer needs the lock.
        self._renewal_ended = runtime.event()

    def check(self) -> None:
        """Raises LockLost if the lock may have another owner."""
        if self.lost.is_set() or monotonic() >= self._expires_at:
            raise self._lose()

    def _lose(self) -> LockLost:
        self.lost.set()
        if self._refusal:
            return LockLost(f"the lock {self.name!r} is lost, because its renewal was refused: {self._refusal}")
        return LockLost(f"the lock {self.name!r} has expired or has a new owner: stop the work that it protects")

    async def _acquire(self) -> None:
        if not self._unused.acquire(blocking=False):  # Both blocks would be the same owner.
            raise RuntimeError(f"this lock object for {self.name!r} has been used: call lock() for each `with` block")

        pending = self._backend.releases.begin(self._cancel_wait)
        try:
            self.fence, sent_at = await self._wait_for_lock()
            if not self._undecided.acquire(blocking=False):
                raise self._closed()
        except BaseException:
            self._cancel_wait(pending)
            raise
        pending.end()

        self._expires_at = sent_at + self._ttl
        # Without a thread for its renewal, the lock lasts for one TTL, and `check` reports its expiry.
        if not self._runtime.spawn(self._renew(sent_at + self._ttl / 3)):
            self._renewal_ended.set()
        self._runtime.spawn(self._watch_expiry())

    async def _wait_for_lock(self) -> tuple[int, float]:
        """Returns the fencing token, and the time from which the TTL counts."""
        deadline = monotonic() + self._wait
        may_own = has_place = False
        while True:
            # In this order, a `close` in another thread either sends a release, or prevents the request.
            self._needs_release = True
            if self._backend.releases.is_closing:
                self._needs_release = may_own or has_place
                raise self._closed()

            sent_at = monotonic()
            left, block_seconds = max(0, deadline - sent_at), self._backend.lock_block_seconds
            is_last = left <= block_seconds
            wait_ms = math.ceil(min(left, block_seconds) * 1000)
            reply = await self._backend.acquire_lock(
                self.name, self._owner, self._ttl_ms, wait_ms, keep_place=not is_last
            )
            if reply is None:
                has_place = not is_last
            elif getattr(reply, "outcome", None) != "not_applied":
                may_own = True
            self._needs_release = may_own or has_place

            # The client counts the TTL from `sent_at`, so after a long wait, little or nothing of it is left.
            if isinstance(reply, int) and monotonic() > sent_at + self._ttl / 3:
                sent_at = monotonic()
                reply = await self._backend.renew_lock(self.name, self._owner, self._ttl_ms, reply)

            if isinstance(reply, int):
                return reply, sent_at
            if self._backend.releases.is_closing:  # The release of `close` may have caused the refusal.
                raise self._closed()
            if isinstance(reply, CacheUnavailable) and monotonic() < deadline:
                await self._runtime.sleep(_RETRY_SECONDS)
            # Only a last request ends the wait, because any other one leaves the owner a place in the queue.
            elif reply is not None or (is_last and monotonic() >= deadline):
                raise reply or LockTimeout(f"the lock {self.name!r} still has an owner after {self._wait:g} s")

    def _cancel_wait(self, pending: Pending) -> None:
        """Gives up whatever the wait may have got. The client's `close` calls this too, possibly in another thread."""
        if not self._undecided.acquire(blocking=False):
            return

        if self._needs_release:
            pending.end_after(lambda: self._backend.cancel_lock_wait(self.name, self._owner))
        else:
            pending.end()

    def _closed(self) -> Closed:
        error = Closed(f"the client was closed before it had acquired the lock {self.name!r}")
        error.outcome = "unknown" if self._needs_release else "not_applied"
        return error

    async def _renew(self, due: float) -> None:
        try:
            while not await self._runtime.wait(self._stopped, due - monotonic()) and not self.lost.is_set():
                sent_at = monotonic()
                reply = await self._backend.renew_lock(self.name, self._owner, self._ttl_ms, self.fence)
                if isinstance(reply, CacheUnavailable):
                    due = monotonic() + min(_RETRY_SECONDS, self._ttl / 3)
                elif isinstance(reply, Exception):
                    # The lock keeps its TTL after a refusal. It is not released yet, so that the work has time to stop.
                    self._refusal = reply
                    self.lost.set()
                elif reply == self.fence:
                    self._expires_at = sent_at + self._ttl
                    due = sent_at + self._ttl / 3
                else:
                    self.lost.set()
                    if reply is not None:  # The renewal has acquired a new lock.
                        await self._backend.release_lock(self.name, self._owner)
        finally:
            self._renewal_ended.set()

    async def _watch_expiry(self) -> None:
        """Reports the expiry even while a renewal is blocked."""
        while (left := self._expires_at - monotonic()) > 0:
            if await self._runtime.wait(self._stopped, left):
                return
        self.lost.set()

    async def _release(self, body_failed: bool) -> None:
        pending = self._backend.releases.begin()
        try:
            await self._stop_and_release(body_failed)
        finally:
            pending.end()

    async def _stop_and_release(self, body_failed: bool) -> None:
        expired = monotonic() >= self._expires_at
        self._stopped.set()
        # Over Redis, a renewal that arrived after the release would acquire the lock again.
        await self._runtime.wait(self._renewal_ended, None)
        deadline = min(self._expires_at, monotonic() + self._wait)
        # Only the first reply can prove a loss, because a failed attempt may have released the lock.
        reply = first_reply = await self._backend.release_lock(self.name, self._owner)
        while isinstance(reply, CacheUnavailable) and monotonic() < deadline:
            await self._runtime.sleep(_RETRY_SECONDS)
            reply = await self._backend.release_lock(self.name, self._owner)
        if expired or first_reply is False or self.lost.is_set():
            reply = self._lose()
        # If the cache is still unavailable, the work was protected all the same, and the lock expires.
        if isinstance(reply, Exception) and not isinstance(reply, CacheUnavailable) and not body_failed:
            raise reply

    async def _set(self, key: Key, value: object, ttl: Duration | None) -> None:
        ttl_ms = None if ttl is None else milliseconds("ttl", ttl)
        data = self._settings.dumps(value)
        self.check()

        reply = await self._backend.set_fenced(self.name, self.fence, checked_key(key), data, ttl_ms)
        if isinstance(reply, Exception):
            raise reply
        if not reply:
            raise self._lose()
