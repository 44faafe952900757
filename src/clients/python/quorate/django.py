# Django has no type annotations, unless django-stubs is installed.
# mypy: disable-error-code="import-untyped, import-not-found, misc"
"""A cache backend for Django on the HTTP client. The README describes its settings.

An integer of 64 bits is stored as a number, so that the cluster can increment it. Every other value is pickled.
"""

import contextlib
import logging
import math
import pickle
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterable, Mapping
from typing import Any, TypeVar, cast

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, BaseCache
from django.core.exceptions import ImproperlyConfigured

from . import CacheUnavailable, Client, Compare, Error, Increment, Lock, NotANumber, VersionMismatch, WaitTimeout
from ._errors import is_outage
from ._http.options import DEFAULT_ENDPOINT
from ._options import Key, Tags
from ._types import Entry
from .asyncio import Client as AsyncClient
from .asyncio import Lock as AsyncLock

T = TypeVar("T")
_log = logging.getLogger("quorate")
_DECIMAL = re.compile(r"\s*[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?\s*", re.ASCII | re.IGNORECASE)
_LOCK_PREFIX = "lock:"
_TTL_SECONDS_MIN = 0.001
_TTL_SECONDS_MAX = 1e9  # This is about 31 years, the longest TTL that a load accepts.

# Django creates a backend for each thread, but connections, loads and the knowledge of failed nodes must be shared.
_clients: dict[Hashable, Client] = {}


def _shared_client(endpoints: tuple[str, ...], options: dict[str, Any]) -> Client:
    """Returns this process's client for these settings. It takes no mutex, which a fork could leave locked."""
    if unused := options.keys() & {"ttl", "absent_ttl", "serializer"}:
        raise ImproperlyConfigured(
            f"invalid option {unused.pop()!r}: remove it, because the backend pickles values, and TIMEOUT sets their TTL"
        )

    try:
        settings = (endpoints, frozenset(options.items()))
        return _clients.get(settings) or _clients.setdefault(settings, Client(endpoints, **options))
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"invalid LOCATION or OPTIONS of QuorateCache: {error}") from error


def _checked_prefix(name: str, prefix: object) -> str:
    if not isinstance(prefix, str) or _overlap(prefix, _LOCK_PREFIX):
        raise ImproperlyConfigured(
            f"invalid {name} {prefix!r}: expected a str that is not empty and cannot match the keys of locks, "
            f"which begin with {_LOCK_PREFIX!r}; use one such as 'myapp:'"
        )
    return prefix


def _overlap(prefix: str, other: str) -> bool:
    """Returns whether a key can have both prefixes."""
    return prefix.startswith(other) or other.startswith(prefix)


def _seconds(name: str, timeout: Any) -> float:
    """Accepts a number, or its text, as a setting from the environment is."""
    message = f"invalid {name} {timeout!r}: expected a number of seconds, such as 300, or None"
    if isinstance(timeout, str) and not _DECIMAL.fullmatch(timeout):
        raise ValueError(message)

    try:
        seconds = float(timeout)
    except OverflowError:
        return math.inf if timeout > 0 else -math.inf
    except (TypeError, ValueError):
        raise TypeError(message) from None

    if math.isnan(seconds):
        raise ValueError(message)
    return seconds


def _ttl(timeout: Any, name: str = "timeout") -> float:
    """Converts a timeout of Django to a TTL that the client accepts, or to 0 if nothing must be stored."""
    seconds = _seconds(name, timeout)
    return 0 if seconds <= 0 else min(max(seconds, _TTL_SECONDS_MIN), _TTL_SECONDS_MAX)


def _default_timeout(params: Mapping[str, Any], djangos: float | None) -> float | None:
    """Django replaces a TIMEOUT whose text is not an integer with 300, and so would hide a mistake."""
    timeout = params.get("timeout", params.get("TIMEOUT"))
    try:
        return _seconds("TIMEOUT", timeout) if isinstance(timeout, str) else djangos
    except ValueError as error:
        raise ImproperlyConfigured(str(error)) from error


def _lock_options(timeout: Any, blocking: bool, blocking_timeout: Any) -> dict[str, Any]:
    """Translates the arguments of django-redis's `lock`, which by default waits without a limit."""
    wait = _TTL_SECONDS_MAX if blocking_timeout is None else _ttl(blocking_timeout, "blocking_timeout")
    ttl = 0 if timeout is None else _ttl(timeout)
    return {"wait": wait if blocking else 0} | ({"ttl": ttl} if ttl else {})


def _encode(value: object) -> int | bytes:
    # A subclass of int, such as bool, must be pickled to keep its type.
    if type(value) is int and -(2**63) <= value < 2**63:
        return value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _decode(stored: Any) -> Any:
    return pickle.loads(stored) if isinstance(stored, bytes) else stored


def _in_thread(name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Returns an asynchronous method that calls the synchronous method with this name.

    The call is thread-sensitive, although `get_or_set` can wait for seconds. In the event loop's small pool of threads,
    one key's waiters would delay other requests, and Django would never close a database connection of `default`.
    """

    async def method(self: object, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*args, **kwargs)

    return method


class QuorateCache(BaseCache):
    """`LOCATION` has the endpoints. `OPTIONS` has `prefix`, `session_prefix`, `ignore_outages` and those of `Client`.

    The inherited `close` does nothing. Django calls it after each request, while other threads use the same client.
    """

    default_timeout: float | None

    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self.default_timeout = _default_timeout(params, self.default_timeout)

        options = dict(params.get("OPTIONS", {}))
        self._prefix = _checked_prefix("prefix", options.pop("prefix", "django:cache:"))
        self._session_prefix = _checked_prefix("session_prefix", options.pop("session_prefix", "django:session:"))
        self._ignores_outages = options.pop("ignore_outages", False)
        if not isinstance(self._ignores_outages, bool):  # The string "false" would count as true.
            raise ImproperlyConfigured(f"invalid ignore_outages {self._ignores_outages!r}: expected True or False")

        location = location or DEFAULT_ENDPOINT
        self._endpoints = tuple(re.split(r"\s*[;,]\s*", location) if isinstance(location, str) else location)
        self._options = options
        self._namespace = options.get("namespace", "default")
        self._client = _shared_client(self._endpoints, options)
        self._backend = self._client._cache._backend

    @property
    def client(self) -> Client:
        """The process's client for these settings. It neither prefixes keys nor pickles values. Do not close it."""
        return self._client

    def _key(self, key: Any, version: Any) -> str:
        return f"{self._prefix}{self.make_and_validate_key(key, version)}"

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float:
        """Returns the TTL in seconds: `math.inf` for no expiry, and 0 if nothing must be stored."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return math.inf if seconds is None else _ttl(seconds)

    def _through_breaker(self, call: Callable[[], T]) -> T:
        """Raises CacheUnavailable at once while the circuit breaker is open, and otherwise records the result in it."""
        if outage := self._backend.outage():
            raise outage

        try:
            result = call()
        except Error as error:
            self._backend.breaker.record(not is_outage(error))
            raise
        self._backend.breaker.record(True)
        return result

    def _read(self, read: Callable[[], T], miss: T) -> T:
        """With `ignore_outages`, a read during an outage returns `miss`."""
        if not self._ignores_outages:
            return read()

        try:
            return self._through_breaker(read)
        except CacheUnavailable:
            return miss

    def _store(self, write: Callable[[], object], description: str) -> bool:
        """Returns whether the write has succeeded. With `ignore_outages`, its failure is logged instead of raised."""
        if not self._ignores_outages:
            write()
            return True

        try:
            self._through_breaker(write)
        except Error as error:
            _log.warning("%s may not have been stored, so an older value may remain: %s", description, error)
            return False
        return True

    def get(self, key: Any, default: Any = None, version: Any = None) -> Any:
        stored_key = self._key(key, version)
        stored = self._read(lambda: self._client._get_value(stored_key), None)
        return default if stored is None else _decode(stored)

    def has_key(self, key: Any, version: Any = None) -> bool:
        return self.ttl(key, version) != 0

    def ttl(self, key: Any, version: Any = None) -> int | None:
        """Returns the remaining seconds, rounded up. As in django-redis, 0 means a missing key, and None no expiry."""
        stored_key = self._key(key, version)
        entry = self._read(lambda: self._client._get_metadata(stored_key), None)
        if entry is None:
            return 0
        return None if entry.expires_in_ms is None else max(math.ceil(entry.expires_in_ms / 1000), 1)

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None, *, tags: Tags = ()
    ) -> None:
        if not (ttl := self.get_backend_timeout(timeout)):
            self.delete(key, version)
            return

        stored_key, stored = self._key(key, version), _encode(value)
        self._store(lambda: self._client.set(stored_key, stored, ttl=ttl, tags=tags), f"the value of {stored_key!r}")

    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None, *, tags: Tags = ()
    ) -> bool:
        stored_key = self._key(key, version)
        if not (ttl := self.get_backend_timeout(timeout)):
            return self._client._get_metadata(stored_key) is None

        try:
            self._client.set(stored_key, _encode(value), ttl=ttl, tags=tags, if_absent=True)
        except VersionMismatch:
            return False
        return True

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        if ttl := self.get_backend_timeout(timeout):
            return self._client.touch(self._key(key, version), ttl)
        return self.delete(key, version)

    def delete(self, key: Any, version: Any = None) -> bool:
        return self._client.delete(self._key(key, version))

    def incr(self, key: Any, delta: int = 1, version: Any = None) -> int:
        # An increment alone would create a missing key, for which Django expects an error.
        stored_key = self._key(key, version)
        transaction = self._client.transaction(
            compare=[Compare(stored_key, present=True)], then=[Increment(stored_key, delta)]
        )
        if not transaction.succeeded:
            raise ValueError(f"the key {key!r} is missing: create it with add() before incrementing it")

        [result] = transaction.results
        if isinstance(result, NotANumber):
            raise TypeError(f"the value of {key!r} cannot be incremented: expected an int of 64 bits") from result
        if isinstance(result, Error):
            raise result
        return cast(int, result)

    def incr_version(self, key: Any, delta: int = 1, version: Any = None) -> int:
        """Django's version would lose the tags, and with `ignore_outages` could delete a value without a copy."""
        old_version: int = self.version if version is None else version
        if (entry := self._client.get(self._key(key, old_version))) is None:
            raise ValueError(f"the key {key!r} is missing: set it before changing its version")

        new_key = self._key(key, old_version + delta)
        if ttl := self.get_backend_timeout():
            self._client.set(new_key, entry.value, ttl=ttl, tags=entry.tags)
        else:
            self._client.delete(new_key)
        self.delete(key, old_version)
        return old_version + delta

    def get_many(self, keys: Iterable[Any], version: Any = None) -> dict[Any, Any]:
        stored_keys = {key: self._key(key, version) for key in keys}
        if not stored_keys:  # No request would be sent, and its success would close the circuit breaker.
            return {}

        entries: dict[Key, Entry] = self._read(lambda: self._client.get_many(stored_keys.values()), {})
        return {key: _decode(entries[stored].value) for key, stored in stored_keys.items() if stored in entries}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Any = None, *, tags: Tags = ()
    ) -> list[Any]:
        """Returns the keys that have failed. After a failure that `ignore_outages` hides, these are all keys."""
        if not (ttl := self.get_backend_timeout(timeout)) or not data:
            self.delete_many(data, version)
            return []

        values = {self._key(key, version): _encode(value) for key, value in data.items()}
        is_stored = self._store(lambda: self._client.set_many(values, ttl=ttl, tags=tags), f"{len(values)} values")
        return [] if is_stored else list(data)

    def delete_many(self, keys: Iterable[Any], version: Any = None) -> None:
        self._client.delete_many(self._key(key, version) for key in keys)

    def delete_prefix(self, prefix: str, version: Any = None) -> None:
        """Removes the keys of one version that begin with `prefix`, without scanning them."""
        if not isinstance(prefix, str):
            raise TypeError(f"invalid prefix {prefix!r}: expected a str, not {type(prefix).__name__}")

        # A key function that hashes or appends would make this call remove nothing. The long key shows one that hashes
        # only above Memcached's limit.
        start, longer = self.make_key(prefix, version), prefix + "-" * (MEMCACHE_MAX_KEY_LENGTH + 1)
        if not self.make_key(longer, version).startswith(start):
            raise ImproperlyConfigured(
                f"cannot delete the prefix {prefix!r}: KEY_FUNCTION does not keep the beginning of a key; "
                "use one whose result ends with the key, or use tags"
            )
        self._client.invalidate_prefix(f"{self._prefix}{start}")

    def invalidate(self, tags: Tags) -> None:
        """Removes the values that have any of these tags, whatever their version, in the client's whole namespace."""
        self._client.invalidate(tags)

    def clear(self) -> None:
        self._client.invalidate_prefix(self._prefix)

    def get_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None, *, tags: Tags = ()
    ) -> Any:
        stored_key, ttl = self._key(key, version), self.get_backend_timeout(timeout)
        fail_open = self._ignores_outages or self._options.get("fail_open") is True
        was_called = False

        def read() -> Any:
            return self._client._get_value(stored_key)

        def load() -> int | bytes:
            nonlocal was_called
            was_called = True
            return _encode(default() if callable(default) else default)

        # A hit is cheapest as a raw read, but only the read of a load shows whether a refresh is due.
        stored, is_available = None, True
        if not ttl or not self._options.get("refresh"):
            try:
                stored = self._through_breaker(read) if fail_open else read()
            except CacheUnavailable:
                if not fail_open:
                    raise
                is_available = False

        if stored is None and is_available and ttl:
            try:
                stored = self._client.get_or_load(
                    stored_key, load, ttl=None if ttl == math.inf else ttl, tags=tags, fail_open=fail_open
                )
            except WaitTimeout:
                if was_called:  # The error came from `default` itself.
                    raise
            is_available = not self._backend.breaker.failures

        # Django's callers expect a value even if another request is slow, or another client has recorded an absence.
        if stored is None:
            stored = load()

        # A write during `default` has rejected its result, and Django's backends return that write's value.
        if was_called and is_available:
            with contextlib.suppress(CacheUnavailable):
                stored = stored if (current := read()) is None else current
        return _decode(stored)

    def lock(
        self,
        key: Any,
        version: Any = None,
        timeout: Any = None,
        *,
        blocking: bool = True,
        blocking_timeout: Any = None,
    ) -> Lock:
        """Returns the client's fenced lock for a `with` block. The arguments have django-redis's names.

        The lock is renewed, so `timeout` (30 seconds by default) only limits how long a failed process keeps it.
        Entering raises LockTimeout after `blocking_timeout`, or without `blocking` if the lock has another owner.
        """
        return self._client.lock(self._key(key, version), **_lock_options(timeout, blocking, blocking_timeout))

    @contextlib.asynccontextmanager
    async def alock(
        self,
        key: Any,
        version: Any = None,
        timeout: Any = None,
        *,
        blocking: bool = True,
        blocking_timeout: Any = None,
    ) -> AsyncIterator[AsyncLock]:
        """Like `lock`, for `async with`."""
        name, options = self._key(key, version), _lock_options(timeout, blocking, blocking_timeout)

        # A wait in Django's thread could not be cancelled, and would block the owner's release. A client for asyncio
        # belongs to one event loop, which under WSGI ends with the request, so each lock has a client of its own.
        async with AsyncClient(self._endpoints, **self._options) as client, client.lock(name, **options) as lock:
            yield lock

    # Django's other asynchronous methods already call the synchronous ones. These would combine several calls instead,
    # so `aincr` would not be atomic, `aget_or_set` would have no stampede protection, and nothing would be batched.
    ahas_key = _in_thread("has_key")
    aincr = _in_thread("incr")
    aincr_version = _in_thread("incr_version")
    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")
    aget_or_set = _in_thread("get_or_set")

    # Django lacks these methods, or their argument `tags`.
    aset = _in_thread("set")
    aadd = _in_thread("add")
    attl = _in_thread("ttl")
    adelete_prefix = _in_thread("delete_prefix")
    ainvalidate = _in_thread("invalidate")
