"""The acquisition, renewal and release of a lock, for every backend and runtime."""

import math
import threading
import uuid
from time import monotonic

from ._backend import Backend
from ._errors import CacheUnavailable, LockLost, LockTimeout
from ._options import Duration, Key, Settings, checked_key, milliseconds

_RETRY_SECONDS = 0.1


class BaseLock:
    fence: int
    """The fencing token, which is greater than those of all earlier owners."""

    def __init__(self, backend: Backend, settings: Settings, name: str, ttl: Duration, wait: Duration) -> None:
        if not isinstance(name, str):
            raise TypeError(f"invalid lock name {name!r}: expected a str, not {type(name).__name__}")
        runtime = backend.runtime
        self.name = name
        self.lost = runtime.event()
        self._backend = backend
        self._runtime = runtime
        self._settings = settings
        self._ttl_ms = milliseconds("ttl", ttl)
        self._ttl = self._ttl_ms / 1000
        self._wait = milliseconds("wait", wait, least=0) / 1000
        self._owner = uuid.uuid4().hex
        # The TTL is counted from when a request was sent, which is never later than the server counts it.
        self._expires_at = -math.inf
        self._refusal: Exception | None = None
        # The first acquisition takes it for good, so that this object is used only once.
        self._unused = threading.Lock()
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
        deadline = monotonic() + self._wait
        try:
            while True:
                sent_at = monotonic()
                left, block_seconds = max(0, deadline - sent_at), self._backend.lock_block_seconds
                is_last = left <= block_seconds
                wait_ms = math.ceil(min(left, block_seconds) * 1000)
                reply = await self._runtime.shield(self._attempt(wait_ms, keep_place=not is_last))

                # The client counts the TTL from `sent_at`, so after a long wait, little or nothing of it is left.
                if isinstance(reply, int) and monotonic() > sent_at + self._ttl / 3:
                    sent_at = monotonic()
                    reply = await self._backend.renew_lock(self.name, self._owner, self._ttl_ms, reply)

                if isinstance(reply, int):
                    break
                if isinstance(reply, CacheUnavailable) and monotonic() < deadline:
                    await self._runtime.wait(self._stopped, _RETRY_SECONDS)
                # Only a last request ends the wait, because any other one leaves the owner a place in the queue.
                elif reply is not None or (is_last and monotonic() >= deadline):
                    raise reply or LockTimeout(f"the lock {self.name!r} still has an owner after {self._wait:g} s")
        except BaseException as error:
            self._stopped.set()
            # The owner may still have a place in the queue, or the lock may have been granted without a reply.
            if not isinstance(error, LockTimeout):
                self._runtime.spawn(self._backend.release_lock(self.name, self._owner))
            raise
        self.fence = reply
        self._expires_at = sent_at + self._ttl
        # Without a thread for its renewal, the lock lasts for one TTL, and `check` reports its expiry.
        if not self._runtime.spawn(self._renew(sent_at + self._ttl / 3)):
            self._renewal_ended.set()
        self._runtime.spawn(self._watch_expiry())

    async def _attempt(self, wait_ms: int, *, keep_place: bool) -> int | None | Exception:
        reply = await self._backend.acquire_lock(self.name, self._owner, self._ttl_ms, wait_ms, keep_place=keep_place)
        if self._stopped.is_set():  # The caller was cancelled, but the server continued to wait for the lock.
            await self._backend.release_lock(self.name, self._owner)
        return reply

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
        expired = monotonic() >= self._expires_at
        self._stopped.set()
        # Over Redis, a renewal that arrived after the release would acquire the lock again.
        await self._runtime.wait(self._renewal_ended, None)
        deadline = min(self._expires_at, monotonic() + self._wait)
        # Only the first reply can prove a loss, because a failed attempt may have released the lock.
        reply = first_reply = await self._backend.release_lock(self.name, self._owner)
        while isinstance(reply, CacheUnavailable) and monotonic() < deadline:
            # This event is never set, so this only sleeps.
            await self._runtime.wait(self._runtime.event(), _RETRY_SECONDS)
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
