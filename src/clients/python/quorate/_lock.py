import math
import threading
import uuid
from time import monotonic
from typing import Any

from ._errors import CacheUnavailable, LockLost, LockTimeout
from ._options import Duration, Settings, milliseconds
from ._runtime import Runtime

_RETRY_SECONDS = 0.1
# The token is compared as text, because Lua's numbers are floats.
_FENCED_SET = """local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return false end
return redis.call('SET', KEYS[2], unpack(ARGV, 2))"""


class BaseLock:
    fence: int

    def __init__(self, runtime: Runtime, settings: Settings, name: str, ttl: Duration, wait: Duration) -> None:
        self.name = name
        self.lost = runtime.event()
        self._runtime = runtime
        self._settings = settings
        self._ttl = milliseconds("ttl", ttl) / 1000
        self._wait = milliseconds("wait", wait, least=0) / 1000
        owner = uuid.uuid4().hex
        self._acquire_command = ("LOCK.ACQUIRE", name, owner, round(self._ttl * 1000))
        self._release_command = ("LOCK.RELEASE", name, owner)
        # The TTL is counted from when a request was sent, which is never later than the server counts it.
        self._expires_at = -math.inf
        self._refusal: Exception | None = None
        self._unused = threading.Lock()
        self._stopped = runtime.event()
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
                # Waiting counts against the TTL here, so it lasts no longer than the interval between renewals.
                wait_ms = math.ceil(min(deadline - sent_at, self._runtime.block_seconds, self._ttl / 3) * 1000)
                reply = await self._runtime.shield(self._attempt(wait_ms))
                if isinstance(reply, int):
                    break
                if isinstance(reply, CacheUnavailable) and monotonic() < deadline:
                    await self._runtime.wait(self._stopped, _RETRY_SECONDS)
                elif reply is not None or monotonic() >= deadline:
                    raise reply or LockTimeout(f"the lock {self.name!r} still has an owner after {self._wait:g} s")
        except BaseException as error:
            self._stopped.set()
            if not isinstance(error, LockTimeout):  # The lock may have been granted without a reply.
                self._runtime.spawn(self._runtime.send(*self._release_command))
            raise
        self.fence = reply
        self._expires_at = sent_at + self._ttl
        self._runtime.spawn(self._renew(sent_at + self._ttl / 3))
        self._runtime.spawn(self._watch_expiry())

    async def _attempt(self, wait_ms: int) -> Any:
        reply = await self._runtime.send(*self._acquire_command, *(("WAIT", wait_ms) if wait_ms > 0 else ()))
        if self._stopped.is_set():  # The caller was cancelled, but the server continued to wait for the lock.
            await self._runtime.send(*self._release_command)
        return reply

    async def _renew(self, due: float) -> None:
        try:
            while not await self._runtime.wait(self._stopped, due - monotonic()) and not self.lost.is_set():
                sent_at = monotonic()
                reply = await self._runtime.send(*self._acquire_command)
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
                    await self._runtime.send(*self._release_command)  # The renewal may have acquired a new lock.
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
        # A renewal that arrived after the release would acquire the lock again.
        await self._runtime.wait(self._renewal_ended, None)
        deadline = min(self._expires_at, monotonic() + self._wait)
        # Only the first reply can prove a loss, because a failed attempt may have released the lock.
        reply = first_reply = await self._runtime.send(*self._release_command)
        while isinstance(reply, CacheUnavailable) and monotonic() < deadline:
            await self._runtime.wait(self._runtime.event(), _RETRY_SECONDS)
            reply = await self._runtime.send(*self._release_command)
        if expired or first_reply == 0 or self.lost.is_set():
            reply = self._lose()
        # If the cache is still unavailable, the work was protected all the same, and the lock expires.
        if isinstance(reply, Exception) and not isinstance(reply, CacheUnavailable) and not body_failed:
            raise reply

    async def _set(self, key: str, value: object, ttl: Duration | None) -> None:
        expiry = ("KEEPTTL",) if ttl is None else ("PX", milliseconds("ttl", ttl))
        data = self._settings.dumps(value)
        self.check()
        reply = await self._runtime.send("EVAL", _FENCED_SET, 2, f"lock:{self.name}", key, self.fence, data, *expiry)
        if not reply or isinstance(reply, Exception):
            raise reply or self._lose()
