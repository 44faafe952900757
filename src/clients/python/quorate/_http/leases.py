"""The requests of fill leases and locks, as coroutines over a Transport. `Backend` describes their results.

A fill lease is the exclusive right to load one missing key. A fill stores the loaded value with the lease's token.
"""

import json
from collections.abc import Callable
from time import monotonic
from typing import Any, TypeVar
from urllib.parse import quote

from .._backend import Fill, Lookup
from .._errors import CacheUnavailable, Refused, StaleFence, VersionMismatch
from .._options import Duration, Key, Settings
from .._types import Entry, LockHolder
from . import api, encoding
from .call import Call
from .messages import Kind, Request, Response
from .shared_reads import SharedReads
from .transport import Transport

T = TypeVar("T")
ACQUIRE_SILENCE_SECONDS = 2  # A load starts again if its request for a lease is silent for this long beyond its wait.


async def ping(transport: Transport) -> None:
    await transport.send(Request(Kind.READ, "GET", "/readyz", lambda response: None))


def data_of(entry: Entry) -> bytes:
    """Returns the value in the form that the serializer of loads reads."""
    encoding.check_parsed(entry.key, entry.value)
    return json.dumps(encoding.value_fields(entry.value)).encode()


def is_refresh_due(entry: Entry, refresh_ms: int) -> bool:
    return bool(refresh_ms) and entry.expires_in_ms is not None and entry.expires_in_ms <= refresh_ms


async def read(
    transport: Transport,
    key: Key,
    lease_ms: int,
    refresh_ms: int,
    wait_ms: int,
    timeout: Duration | None,
    shared_reads: SharedReads | None = None,
) -> Lookup:
    """Reads a key, and requests its lease if it is missing or due for a refresh.

    A read with `fill` cannot be hedged (sent to a second node while the first is silent), because the losing copy would
    keep the lease. An ordinary read therefore comes first, and the lease is requested from the node that served it.
    """

    def parse_first_read(response: Response) -> tuple[bytes | None, bool]:
        """Returns the data, if there is any, and whether the lease must be requested."""
        if response.status == 404:
            return None, True
        return response.body, is_refresh_due(encoding.read_entry(response.json()), refresh_ms)

    token, endpoint, data = None, None, None
    if shared_reads is None or not shared_reads.admits_read():
        deadline = monotonic() + transport.options.call_timeout(timeout) + wait_ms / 1000
    else:
        token, deadline, endpoint, entry = await shared_reads.read(key, timeout)
        if entry is not None:
            data = data_of(entry)
            if not is_refresh_due(entry, refresh_ms):
                return data, 0  # The token 0 means that the value can be used, and that there is no lease.

    first_read = api.key_request(transport, "GET", key, parse_first_read, timeout)
    first_read.token, first_read.was_attempted = token, endpoint is not None
    schedule = transport.schedule(first_read)
    failure: CacheUnavailable | None = None
    while True:
        if endpoint is None:
            try:
                reply = await Call(transport, first_read, schedule, deadline).run()
            except CacheUnavailable as error:
                raise failure or error from None
            (data, needs_lease), endpoint = reply.value, reply.endpoint
            if not needs_lease:
                return data, 0

        request = _lease_request(transport, key, lease_ms, refresh_ms, wait_ms, timeout)
        request.token = first_read.token
        request.was_attempted = failure is not None
        try:
            call = Call(transport, request, schedule, deadline)
            return (await call.run_at(endpoint, ACQUIRE_SILENCE_SECONDS)).value
        except CacheUnavailable as error:
            if data is not None:  # The value is still valid, and a later caller will refresh it.
                return data, 0
            failure, endpoint = error, None


def _lease_request(
    transport: Transport, key: Key, lease_ms: int, refresh_ms: int, wait_ms: int, timeout: Duration | None
) -> Request[Lookup]:
    query = f"&fill={lease_ms}ms"
    if refresh_ms:
        query += f"&refresh={refresh_ms}ms"
    if wait_ms:
        query += f"&wait={wait_ms}ms"

    # Half of the call's timeout leaves time for a second node.
    request = api.key_request(transport, "GET", key, _parse_lookup, timeout)
    request.target = api.target(request.target.partition("?")[0], transport.options.call_timeout(timeout) / 2, query)
    request.wait = wait_ms / 1000
    return request


def _parse_lookup(response: Response) -> Lookup:
    """Returns the data and the fill token.

    The token is positive if the lease was granted, and None if the key is missing and another caller has the lease. It
    is 0 for a hit, and for a key that is cached as absent.
    """
    token = int(response.headers.get("x-quorate-fill", 0))
    if response.status != 404:
        encoding.read_entry(response.json())  # This only checks that the body is well formed.
        return response.body, token
    if token or "detail=absent" in response.headers.get("cache-status", ""):
        return None, token
    return None, None


async def fill(transport: Transport, loaded: Fill, settings: Settings, timeout: Duration | None) -> bool:
    if loaded.data is None and not settings.absent_ttl_ms:
        await release(transport, loaded.key, loaded.token)
        return False

    body: dict[str, Any] = {"absent": True, "ttl_ms": settings.absent_ttl_ms}
    if loaded.data is not None:
        body = json.loads(loaded.data) | ({"ttl_ms": settings.ttl_ms} if settings.ttl_ms else {})
    if loaded.tags:
        body["tags"] = loaded.tags
    return await _send_with_token(transport, "PUT", loaded.key, loaded.token, body, timeout)


async def renew(transport: Transport, key: Key, token: int, lease_ms: int) -> bool:
    return await _send_with_token(transport, "PATCH", key, token, {"op": "touch", "ttl_ms": lease_ms})


async def release(transport: Transport, key: Key, token: int) -> bool:
    return await _send_with_token(transport, "DELETE", key, token, None)


async def _send_with_token(
    transport: Transport, method: str, key: Key, token: int, body: object, timeout: Duration | None = None
) -> bool:
    """Returns whether the token was valid. Hedging needs no idempotency key here, because a fill succeeds only once."""
    request = api.key_request(transport, method, key, lambda response: None, timeout)
    request.is_urgent = method != "PUT"
    request.headers["X-Quorate-Fill"] = str(token)
    request.body = None if body is None else encoding.to_json(body)
    try:
        await transport.send(request)
    except VersionMismatch:
        return False
    return True


def _lock_request(
    transport: Transport,
    method: str,
    name: str,
    query: str,
    parse: Callable[[Response], T],
    timeout: Duration | None = None,
) -> Request[T]:
    path = f"/v1/locks/{transport.options.namespace_segment}/{quote(name, safe='')}"
    target = api.hedged_target(transport, path, query, timeout)
    kind = Kind.READ if method == "GET" else Kind.WRITE
    # The cluster stores a lock as the key `lock:NAME`, so that key decides which nodes to prefer.
    return Request(kind, method, target, parse, key=f"lock:{name}".encode(), timeout=timeout)


async def put_lock(
    transport: Transport,
    name: str,
    body: dict[str, Any],
    wait_ms: int,
    timeout: Duration | None = None,
    *,
    keep_place: bool = False,
) -> int | None:
    """Acquires or renews a lock, and returns its fencing token. Returns None if it has another owner, or was lost."""
    query = f"&wait={wait_ms}ms" if wait_ms else ""
    if keep_place:
        query += "&keep_place=true"

    request = _lock_request(transport, "PUT", name, query, lambda response: int(response.json()["fence"]), timeout)
    request.is_urgent = "fence" in body
    request.body = encoding.to_json(body)
    request.wait = wait_ms / 1000
    try:
        return (await transport.send_idempotent(request)).value
    except Refused as refusal:
        if refusal.type in ("locked", "stale-fence"):
            return None
        raise


def _release_request(transport: Transport, name: str, owner: str) -> Request[bool]:
    query = f"&owner={quote(owner, safe='')}"
    request = _lock_request(transport, "DELETE", name, query, lambda response: bool(response.json()["released"]))
    request.is_urgent = True
    return request


async def release_lock(transport: Transport, name: str, owner: str) -> bool:
    return (await transport.send_idempotent(_release_request(transport, name, owner))).value


async def cancel_lock_wait(transport: Transport, name: str, owner: str) -> None:
    """The release can overtake an attempt of the wait. Its header makes the leader refuse such an attempt."""
    request = _release_request(transport, name, owner)
    request.headers["Quorate-Cancelled-Wait"] = "true"
    await transport.send_idempotent(request)


async def lock_holder(transport: Transport, name: str, timeout: Duration | None) -> LockHolder | None:
    def parse(response: Response) -> LockHolder | None:
        if response.status == 404:
            return None
        lock = response.json()
        return LockHolder(lock["owner"], int(lock["fence"]), int(lock["expires_in_ms"]))

    request = _lock_request(transport, "GET", name, "", parse, timeout)
    request.accepts_miss = True
    return (await transport.send(request)).value


async def set_fenced(
    transport: Transport, fence: api.Fence, key: Key, data: bytes, ttl_ms: int | None, timeout: Duration | None
) -> bool:
    request = api.key_request(transport, "PUT", key, lambda response: response.json()["version"], timeout)
    request.headers |= fence.headers(transport.options.namespace)
    expiry: dict[str, Any] = {"keep_ttl": True} if ttl_ms is None else {"ttl_ms": ttl_ms}
    request.body = encoding.to_json(json.loads(data) | expiry)

    try:
        await transport.send_idempotent(request)
    except StaleFence as refusal:
        if refusal.outcome != "not_applied":
            raise
        return False
    return True
