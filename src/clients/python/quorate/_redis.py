"""The backend for a redis-py client. No other module imports redis-py, which is an optional dependency.

It sends the commands of loads and locks. A fill lease is the exclusive right to load one missing key, and a fill stores
the result with the lease's token. Except for `delete`, the methods return their errors instead of raising them.
"""

import inspect
import json
import random
import re
from collections.abc import Callable, Mapping, Sequence
from time import monotonic
from typing import Any, TypeAlias

from redis import exceptions

from ._backend import Backend, Fill, Lookup
from ._errors import CacheFull, CacheUnavailable, DecodeError, is_outage
from ._options import Key, Settings
from ._runtime import Runtime, ThreadRuntime
from ._types import LockHolder

Command: TypeAlias = Sequence[object]

_POOL_PAUSE_SECONDS = (0.002, 0.1)  # The first and the longest pause before a full pool is tried again.
_WAIT_SECONDS_MAX = 60  # The server refuses a longer WAIT.
_DEFAULT_SOCKET_TIMEOUT_SECONDS = 5  # Recent versions of redis-py use this if the option is not given.
# Sets KEYS[2] only if the lock KEYS[1] still has the fencing token ARGV[1]. The token is compared as text, because
# Lua's numbers are floats. A label cannot match the pattern, because JSON escapes its quotes.
_FENCED_SET = """local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return false end
return redis.call('SET', KEYS[2], unpack(ARGV, 2))"""
# Returns the value and the TTL of the lock KEYS[1] at one moment.
_READ_LOCK = """local lock = redis.call('GET', KEYS[1])
return lock and {lock, redis.call('PTTL', KEYS[1])}"""

# Exception classes are matched by name, because older versions of redis-py lack some. An error reply for which redis-py
# has no class is matched by the code at the start of its message.
_DENIED = {"AuthenticationError", "AuthorizationError", "ExternalAuthProviderError"}
_TRANSIENT = {"ConnectionError", "OSError", "TimeoutError", "ClusterError", "SlotNotCoveredError", "TryAgainError"}
_TRANSIENT_CODES = {"LOADING", "CLUSTERDOWN", "TRYAGAIN", "MASTERDOWN", "UNKNOWN", "BUSY", "THROTTLED"}
_NO_NODES = re.compile("cannot be connected|slots are not covered")


class RedisUnavailable(CacheUnavailable, exceptions.ConnectionError):
    """An application that already handles the connection errors of redis-py handles this one too."""


class RedisFull(RedisUnavailable, CacheFull):
    """The reply `OOM`."""


class RedisBackend(Backend):
    def __init__(self, client: Any, runtime: Runtime, timeout: float) -> None:
        if inspect.iscoroutinefunction(client.execute_command) == isinstance(runtime, ThreadRuntime):
            raise TypeError("wrong client: use quorate.Cache with redis, and quorate.asyncio.Cache with redis.asyncio")
        self._client = client

        # A blocking command must return before the client takes the silence for a failure.
        socket_timeout = client.get_connection_kwargs().get("socket_timeout", _DEFAULT_SOCKET_TIMEOUT_SECONDS)
        block_seconds_max = min(socket_timeout / 2, _WAIT_SECONDS_MAX) if socket_timeout else _WAIT_SECONDS_MAX

        # A place in a lock's queue ends with its command, so that command waits for as long as it can.
        super().__init__(runtime, timeout, min(1, timeout / 2, block_seconds_max), block_seconds_max)

    async def ping(self) -> None:
        await self._send("PING")

    async def read(self, keys: Sequence[Key], settings: Settings) -> list[Lookup | Exception]:
        refresh = (b"REFRESH", settings.refresh_ms) if settings.refresh_ms else ()
        return await self._batch([("CACHE.GET", key, b"FILL", settings.lease_ms, *refresh) for key in keys])

    async def wait_for_fill(self, key: Key, settings: Settings, wait_ms: int) -> Any:
        return await self._send("CACHE.GET", key, "FILL", settings.lease_ms, "WAIT", wait_ms)

    async def fill(self, fills: Sequence[Fill], settings: Settings) -> list[bool | Exception]:
        replies = await self._batch([_fill_command(fill, settings) for fill in fills])
        return [reply if isinstance(reply, Exception) else reply == b"OK" for reply in replies]

    async def renew_leases(self, leases: Mapping[Key, int], lease_ms: int) -> list[bool | Exception]:
        replies = await self._batch([("CACHE.RENEW", key, token, lease_ms) for key, token in leases.items()])
        return [_as_flag(reply) for reply in replies]

    async def release_leases(self, leases: Mapping[Key, int]) -> None:
        await self._batch([("CACHE.RELEASE", key, token) for key, token in leases.items()])

    async def invalidate(self, tags: list[str]) -> Exception | None:
        reply = await self._send("CACHE.INVALIDATE", "TAG", *tags)
        return reply if isinstance(reply, Exception) else None

    async def delete(self, keys: Sequence[Key]) -> None:
        """Deletes the keys one by one, because each may be on another node. It raises the first error."""
        for reply in await self._batch([("DEL", key) for key in keys]):
            if isinstance(reply, Exception):
                raise reply

    async def acquire_lock(self, name: str, owner: str, ttl_ms: int, wait_ms: int, *, keep_place: bool) -> Any:
        wait = ("WAIT", wait_ms) if wait_ms else ()
        is_cancelled = False

        async def acquire() -> Any:
            reply = await self._send("LOCK.ACQUIRE", name, owner, ttl_ms, *wait, wait_seconds=wait_ms / 1000)
            if is_cancelled:
                await self.release_lock(name, owner)
            return reply

        # The release of a cancelled caller can overtake this command, so the command ends first, and is released again.
        try:
            return await self.runtime.shield(acquire())
        except BaseException:
            is_cancelled = True
            raise

    async def renew_lock(self, name: str, owner: str, ttl_ms: int, fence: int) -> Any:
        # LOCK.ACQUIRE by the same owner renews the lock, and takes no fencing token. If the lock was lost, it returns
        # None or a new token, which the caller detects by comparing it with `fence`.
        return await self._send("LOCK.ACQUIRE", name, owner, ttl_ms)

    async def release_lock(self, name: str, owner: str) -> bool | Exception:
        return _as_flag(await self._send("LOCK.RELEASE", name, owner))

    async def cancel_lock_wait(self, name: str, owner: str) -> None:
        await self.release_lock(name, owner)

    async def lock_holder(self, name: str) -> LockHolder | None | Exception:
        reply = await self._send("EVAL", _READ_LOCK, 1, f"lock:{name}")
        if reply is None or isinstance(reply, Exception):
            return reply

        try:
            lock = json.loads(reply[0])
            return LockHolder(lock["owner"], int(lock["fence"]), reply[1])
        except (ValueError, LookupError, TypeError, AttributeError):
            return DecodeError(f"the key 'lock:{name}' contains a value that is not a lock: use another name")

    async def set_fenced(self, name: str, fence: int, key: Key, data: bytes, ttl_ms: int | None) -> bool | Exception:
        expiry = ("KEEPTTL",) if ttl_ms is None else ("PX", ttl_ms)
        return _as_flag(await self._send("EVAL", _FENCED_SET, 2, f"lock:{name}", key, fence, data, *expiry))

    async def _send(self, *command: object, wait_seconds: float = 0) -> Any:
        """Returns the reply or the exception. Strings are bytes, even if the client has `decode_responses`."""
        try:
            reply = await self._call(lambda: self._client.execute_command(*command, **_raw(command)), wait_seconds)
        except Exception as error:
            reply = _classify(error)
        self.breaker.record(not is_outage(reply))
        return reply

    async def _batch(self, commands: Sequence[Command]) -> list[Any]:
        if len(commands) <= 1:
            return [await self._send(*command) for command in commands]

        def execute() -> Any:
            pipeline = self._client.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command, **_raw(command))
            return pipeline.execute(raise_on_error=False)

        try:
            replies = await self._call(execute)
        except Exception as error:
            replies = [error] * len(commands)
        results = [_classify(reply) if isinstance(reply, Exception) else reply for reply in replies]
        self.breaker.record(not all(map(is_outage, results)))
        return results

    async def _call(self, start: Callable[[], Any], wait_seconds: float = 0) -> Any:
        """Runs `start`, and retries while the connection pool is full. `wait_seconds` extends the command's timeout.

        The default pool of redis-py raises instead of waiting for a free connection, although the cache is available.
        """
        deadline = monotonic() + self.timeout
        pause, pause_max = _POOL_PAUSE_SECONDS
        while True:
            try:
                return await self.runtime.complete(start(), self.timeout + wait_seconds)
            except Exception as error:
                if not _is_pool_full(error) or monotonic() >= deadline:
                    raise
            await self.runtime.sleep(random.uniform(pause / 2, pause))
            pause = min(2 * pause, pause_max)


def _fill_command(fill: Fill, settings: Settings) -> Command:
    lease = ("FILL", fill.token, *(("TAGS", len(fill.tags), *fill.tags) if fill.tags else ()))
    if fill.data is not None:
        return ("CACHE.SET", fill.key, fill.data, *(("PX", settings.ttl_ms) if settings.ttl_ms else ()), *lease)
    if settings.absent_ttl_ms:
        return ("CACHE.ABSENT", fill.key, "PX", settings.absent_ttl_ms, *lease)
    return ("CACHE.RELEASE", fill.key, fill.token)


def _raw(command: Command) -> dict[str, bool]:
    return {} if command[0] == "DEL" else {"NEVER_DECODE": True}  # redis-py 4.3 rejects this option for DEL.


def _as_flag(reply: object) -> bool | Exception:
    return reply if isinstance(reply, Exception) else bool(reply)


def _is_unavailable(error: BaseException) -> bool:
    classes = {base.__name__ for base in type(error).__mro__}
    if classes & _TRANSIENT:
        return not classes & _DENIED  # redis-py derives its authentication errors from ConnectionError.
    if isinstance(error, exceptions.RedisClusterException):
        # A cluster client reports usage errors and a failed discovery of the nodes with the same class.
        return _is_unavailable(error.__cause__) if error.__cause__ else bool(_NO_NODES.search(str(error)))
    return isinstance(error, exceptions.ResponseError) and str(error).partition(" ")[0] in _TRANSIENT_CODES


def _is_full(error: Exception) -> bool:
    has_code = isinstance(error, exceptions.ResponseError) and str(error).startswith("OOM ")
    return has_code or type(error).__name__ == "OutOfMemoryError"


def _classify(error: Exception) -> Exception:
    """Wraps a client's error in CacheUnavailable if it is transient, and otherwise returns it unchanged."""
    unavailable: RedisUnavailable
    if _is_full(error):
        unavailable = RedisFull(f"the cache is full: {error}")
    elif _is_unavailable(error):
        unavailable = RedisUnavailable(f"the cache is unavailable: {str(error) or type(error).__name__}")
    else:
        return error
    unavailable.__cause__ = error
    return unavailable


def _is_pool_full(error: Exception) -> bool:
    """Older versions of redis-py have no class for this error. The command has not been sent."""
    return type(error).__name__ == "MaxConnectionsError" or str(error) == "Too many connections"
