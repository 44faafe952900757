# Django has no type annotations, unless django-stubs is installed.
# mypy: disable-error-code="import-untyped, import-not-found, misc"
"""A cache backend for Django on the HTTP client. The README describes its settings.

An integer of 64 bits is stored as a number, so that the cluster can increment it. Every other value is pickled.
"""

import math
import pickle
import re
from collections.abc import Callable, Coroutine, Hashable, Iterable, Mapping
from typing import Any, cast

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from . import Client, Compare, Error, Increment, NotANumber, VersionMismatch, WaitTimeout
from ._http.options import DEFAULT_ENDPOINT

_LOCK_PREFIX = "lock:"
_TTL_SECONDS_MIN = 0.001
_TTL_SECONDS_MAX = 1e9  # This is about 31 years, the longest TTL that a load accepts.

# Django creates a backend for each thread, but connections, loads and the knowledge of failed nodes must be shared.
_clients: dict[Hashable, Client] = {}


def _shared_client(location: str | Iterable[str], options: dict[str, Any]) -> Client:
    """Returns this process's client for these settings. It takes no mutex, which a fork could leave locked."""
    if unused := options.keys() & {"ttl", "absent_ttl", "serializer"}:
        raise ImproperlyConfigured(
            f"invalid option {unused.pop()!r}: remove it, because the backend pickles values, and TIMEOUT sets their TTL"
        )

    endpoints = tuple(re.split(r"\s*[;,]\s*", location) if isinstance(location, str) else location)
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


def _ttl(seconds: float) -> float:
    """Converts a timeout of Django to a TTL that the client accepts, or to 0 if nothing must be stored."""
    return 0 if seconds <= 0 else min(max(seconds, _TTL_SECONDS_MIN), _TTL_SECONDS_MAX)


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
    """`LOCATION` has the endpoints. `OPTIONS` has `prefix`, `session_prefix` and the options of `quorate.Client`.

    The inherited `close` does nothing. Django calls it after each request, while other threads use the same client.
    """

    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        self._prefix = _checked_prefix("prefix", options.pop("prefix", "django:cache:"))
        self._session_prefix = _checked_prefix("session_prefix", options.pop("session_prefix", "django:session:"))
        self._namespace = options.get("namespace", "default")
        self._client = _shared_client(location or DEFAULT_ENDPOINT, options)

    def _key(self, key: Any, version: Any) -> str:
        return f"{self._prefix}{self.make_and_validate_key(key, version)}"

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float:
        """Returns the TTL in seconds: `math.inf` for no expiry, and 0 if nothing must be stored."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return math.inf if seconds is None else _ttl(seconds)

    def get(self, key: Any, default: Any = None, version: Any = None) -> Any:
        entry = self._client.get(self._key(key, version))
        return default if entry is None else _decode(entry.value)

    def has_key(self, key: Any, version: Any = None) -> bool:
        return self._client.get(self._key(key, version)) is not None

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> None:
        if ttl := self.get_backend_timeout(timeout):
            self._client.set(self._key(key, version), _encode(value), ttl=ttl)
        else:
            self.delete(key, version)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        if not (ttl := self.get_backend_timeout(timeout)):
            return not self.has_key(key, version)

        try:
            self._client.set(self._key(key, version), _encode(value), ttl=ttl, if_absent=True)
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

    def get_many(self, keys: Iterable[Any], version: Any = None) -> dict[Any, Any]:
        stored_keys = {key: self._key(key, version) for key in keys}
        entries = self._client.get_many(stored_keys.values())
        return {key: _decode(entries[stored].value) for key, stored in stored_keys.items() if stored in entries}

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> list[Any]:
        if ttl := self.get_backend_timeout(timeout):
            self._client.set_many({self._key(key, version): _encode(value) for key, value in data.items()}, ttl=ttl)
        else:
            self.delete_many(data, version)
        return []  # Django expects the keys that have failed, but a failure raises.

    def delete_many(self, keys: Iterable[Any], version: Any = None) -> None:
        self._client.delete_many(self._key(key, version) for key in keys)

    def clear(self) -> None:
        self._client.invalidate_prefix(self._prefix)

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        if not (ttl := self.get_backend_timeout(timeout)):  # Nothing is stored, so there is nothing to wait for.
            return super().get_or_set(key, default, timeout, version)

        was_called = False

        def load() -> int | bytes:
            nonlocal was_called
            was_called = True
            return _encode(default() if callable(default) else default)

        try:
            stored = self._client.get_or_load(self._key(key, version), load, ttl=None if ttl == math.inf else ttl)
        except WaitTimeout:
            if was_called:  # The error came from `default` itself.
                raise
            stored = None

        # Django's callers expect a value even if another request is slow, or another client has recorded an absence.
        return _decode(load() if stored is None else stored)

    # Django's other asynchronous methods already call the synchronous ones. These would combine several calls instead,
    # so `aincr` would not be atomic, `aget_or_set` would have no stampede protection, and nothing would be batched.
    ahas_key = _in_thread("has_key")
    aincr = _in_thread("incr")
    aincr_version = _in_thread("incr_version")
    aget_many = _in_thread("get_many")
    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")
    aget_or_set = _in_thread("get_or_set")
