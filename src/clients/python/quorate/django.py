# Django has no type annotations, unless django-stubs is installed.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from functools import cached_property
from types import SimpleNamespace
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured

from . import Cache, WaitTimeout
from ._breaker import Breaker

_breakers: dict[tuple[str, str], Breaker] = {}  # One circuit breaker for each server and set of options.


class QuorateCache(RedisCache):
    """Django's RedisCache with fill leases in `get_or_set`. The setting `QUORATE` has options of `quorate.Cache`."""

    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(server, params)
        self._quorate_options = params.get("QUORATE", {})
        if unused := self._quorate_options.keys() & {"ttl", "absent_ttl"}:
            raise ImproperlyConfigured(f"the option {unused.pop()!r} of QUORATE would have no effect: set TIMEOUT")

    @cached_property
    def _quorate(self: Any) -> Cache:
        # Values travel in a tuple, because Django caches None like any other value. It stores integers as digits.
        serializer = self._cache._serializer
        client = self._cache.get_client(write=True)
        encode = client.get_encoder().encode
        boxed: Any = SimpleNamespace(
            dumps=lambda box: encode(serializer.dumps(box[0])), loads=lambda data: (serializer.loads(data),)
        )
        quorate = Cache(client, serializer=boxed, **self._quorate_options)
        # Django creates a backend for each thread, and these must share their loads and their failures.
        backend = quorate._redis
        backend.scope = scope = (self._servers[0], repr(self._options))
        backend.breaker = _breakers.setdefault(scope, backend.breaker)
        return quorate

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        if (ttl := self.get_backend_timeout(timeout)) == 0:  # Nothing is stored, so there is nothing to wait for.
            return super().get_or_set(key, default, timeout, version)
        called = False

        def load() -> tuple[Any]:
            nonlocal called
            called = True
            return (default() if callable(default) else default,)

        try:
            box = self._quorate.get_or_load(self.make_and_validate_key(key, version=version), load, ttl=ttl)
        except WaitTimeout:
            if called:  # The error came from `default` itself.
                raise
            box = None
        # Django's callers expect a value even if another request is slow, or another client has recorded an absence.
        return (box or load())[0]

    async def aget_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        return await sync_to_async(self.get_or_set, thread_sensitive=True)(key, default, timeout, version)
