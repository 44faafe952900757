# Django has no type annotations, unless django-stubs is installed.
# mypy: disable-error-code="import-untyped, import-not-found, misc"
"""A session engine for Django, which uses the client of the QuorateCache that SESSION_CACHE_ALIAS names.

No request can bring back a session that another has destroyed: every write of a session is conditional, and the data
of a destroyed session is not copied to a new id. A logout destroys only the id in its cookie, so it misses a session
that another request has already given a new id.
"""

import contextlib
import hashlib
from collections.abc import Iterator
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured

from . import Refused
from .django import QuorateCache, _in_thread, _overlap, _ttl

# A request is expected to end within this time.
_RENEWAL_MS = 60_000


def _check_cache_prefixes(namespace: str, session_prefix: str) -> None:
    """Refuses every cache whose keys could be sessions. Different endpoints may belong to the same cluster."""
    for alias in caches:
        cache = caches[alias]
        shares_namespace = isinstance(cache, QuorateCache) and cache._namespace == namespace
        if shares_namespace and _overlap(cache._prefix, session_prefix):
            raise ImproperlyConfigured(
                f"invalid prefix {cache._prefix!r} of the cache {alias!r} with session_prefix {session_prefix!r}: "
                "neither may begin with the other, so that the cache cannot change or clear sessions"
            )


class SessionStore(SessionBase):
    _session_key: str | None

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)

        cache = caches[settings.SESSION_CACHE_ALIAS]
        if not isinstance(cache, QuorateCache):
            raise ImproperlyConfigured(
                f"invalid SESSION_CACHE_ALIAS {settings.SESSION_CACHE_ALIAS!r}: its backend is {type(cache).__name__}; "
                "name a cache whose backend is quorate.django.QuorateCache"
            )
        _check_cache_prefixes(cache._namespace, cache._session_prefix)

        self._client = cache.client
        self._prefix = cache._session_prefix

    def _key(self, session_key: str) -> str:
        # Keys appear in logs and backups, so a key must not be usable as a cookie.
        return self._prefix + hashlib.sha256(session_key.encode()).hexdigest()

    def exists(self, session_key: str | None) -> bool:
        return session_key is not None and self._client._get_metadata(self._key(session_key)) is not None

    def load(self) -> Any:
        # An outage raises, because treating it as a missing session would log the user out.
        if self.session_key is None:
            return {}
        if entry := self._client.get(key := self._key(self.session_key)):
            data = self.decode(entry.value)
            if self._renew(key, data, entry.expires_in_ms):
                return data

        # The next save creates a new id, which must not get the data that was loaded before a logout.
        self._session_key = None
        self._session_cache: dict[str, Any] = {}
        return {}

    def _renew(self, key: str, data: dict[str, Any], expires_in_ms: int | None) -> bool:
        """Restarts the TTL of a rolling session that could expire before its save. Returns False if it has ended."""
        if not settings.SESSION_SAVE_EVERY_REQUEST or expires_in_ms is None or expires_in_ms >= _RENEWAL_MS:
            return True

        # A session with a fixed expiry time gets no more than it has left.
        ttl = _ttl(self.get_expiry_age(expiry=data.get("_session_expiry")))
        return ttl * 1000 <= expires_in_ms or self._client.touch(key, ttl)

    def create(self) -> None:
        # Django stores the loaded data under the new id, which would undo a logout.
        if self.session_key and not self.exists(self.session_key):
            self.clear()

        with self._restoring_id_on_error():
            while True:
                self._session_key = self._get_new_session_key()
                with contextlib.suppress(CreateError):
                    self.save(must_create=True)
                    self.modified = True
                    return

    @contextlib.contextmanager
    def _restoring_id_on_error(self) -> Iterator[None]:
        """A view may catch the error of a change of id. The middleware must then save the session under its old id."""
        old_id = self.session_key
        try:
            yield
        except BaseException:
            self._session_key = old_id
            raise

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            return self.create()

        # The key is computed first, because loading a session that has been destroyed resets `session_key`.
        key = self._key(self.session_key)
        data = self.encode(self._get_session(no_load=must_create))

        # A session whose expiry time has passed is not stored. Its key may be missing without a logout, because an
        # earlier save in this request has deleted it.
        if not (ttl := _ttl(self.get_expiry_age())):
            if not must_create:
                self._client.delete(key)
            return

        try:
            self._client.set(key, data, ttl=ttl, if_absent=must_create, if_present=not must_create)
        except Refused as refusal:
            if refusal.type in ("version-mismatch", "miss"):
                raise (CreateError if must_create else UpdateError) from refusal
            raise

    def delete(self, session_key: str | None = None) -> None:
        if session_key := self.session_key if session_key is None else session_key:
            self._client.delete(self._key(session_key))

    def cycle_key(self) -> None:
        """Gives the session a new id. It starts empty if another request has destroyed it since it was loaded.

        Django's implementation copies the data regardless, which would undo a logout. Another request's `cycle_key`
        has the same effect as a logout here, because both only delete the old key.
        """
        self._get_session()
        old_id = self.session_key

        # The copy is stored first, so that a failure to store it does not log the user out.
        with self._restoring_id_on_error():
            self.create()
            was_destroyed = old_id is not None and not self._client.delete(self._key(old_id))

        # No browser has the new id yet, so no other request can have used the copy.
        if was_destroyed:
            self.clear()
            self.save()

    acycle_key = _in_thread("cycle_key")

    @classmethod
    def clear_expired(cls) -> None:
        """The command `clearsessions` has nothing to do, because the cluster removes expired keys."""
