"""The requests of the fill leases of many keys, in batches. `leases` has the same requests for one key.

Each function returns one reply for each key. The reply None means that the batch has not decided the key, which then
needs a request of its own. That is so for every key behind a proxy that refuses `/v1/fills`.
"""

from collections.abc import Mapping, Sequence
from time import monotonic
from typing import Any, TypeAlias

from .._backend import Fill, Lookup
from .._errors import CacheUnavailable, Error, Refused, TransientRefusal, VersionMismatch
from .._options import Duration, Key, Settings
from . import api, encoding, leases, refusals
from .call import Call, Incomplete
from .endpoints import Endpoint
from .many import Batches
from .messages import Kind, Request, Response
from .transport import Transport

Accepted: TypeAlias = bool | Exception | None  # True or False tells whether the fill token was valid.
_PATH = "/v1/fills"


def _operation(transport: Transport, name: bytes, key: Key, members: bytes) -> bytes:
    return b'{"op":"%b",%b,%b}' % (name, encoding.key_members(key, transport.options.namespace), members)


async def acquire(
    transport: Transport,
    endpoint: Endpoint,
    keys: Sequence[Key],
    cached: Mapping[Key, bytes],
    settings: Settings,
    timeout: Duration | None,
) -> list[Lookup | Exception | None]:
    """Requests the leases from the node that has just read the keys. `cached` has the data that is due for a refresh.

    A batch is neither hedged nor repeated, because its copy would find the leases busy.
    """
    seconds = transport.options.call_timeout(timeout)
    members = b'"ttl_ms":%d' % settings.lease_ms
    if settings.refresh_ms:
        members += b',"refresh_ms":%d' % settings.refresh_ms

    async def send(batch: list[Key], body: bytes) -> list[Lookup | Exception | None]:
        def parse(response: Response) -> list[Lookup | Exception | None]:
            rows = response.json()["results"]
            return [_read_lease(row, cached.get(key)) for key, row in zip(batch, rows, strict=True)]

        # Half of the call's timeout leaves time for a second node.
        request = Request(Kind.READ, "POST", api.target(_PATH, seconds / 2), parse, body=body, timeout=timeout)
        call = Call(transport, request, transport.schedule(request), monotonic() + seconds)
        return (await call.run_at(endpoint, leases.ACQUIRE_SILENCE_SECONDS)).value

    replies: list[Lookup | Exception | None] = []
    batches = Batches(keys, lambda key: _operation(transport, b"acquire", key, members))
    try:
        while batches:
            replies += (await batches.send_next(send))[1]
    except Error:
        replies += [None] * (len(keys) - len(replies))
    return replies


def _read_lease(row: Any, data: bytes | None) -> Lookup | Exception | None:
    if row["status"] == 507:  # A request for this key alone would find the cache just as full.
        return refusals.from_problem(507, row)
    if row["status"] != 200:
        return None
    if row["lease"] == "granted":
        return data, int(row["fill"])
    return (None, 0) if row["lease"] == "absent" else None


async def fill(
    transport: Transport, fills: Sequence[Fill], settings: Settings, timeout: Duration | None
) -> list[Accepted]:
    ttl = b',"ttl_ms":%d' % settings.ttl_ms if settings.ttl_ms else b""

    def is_release(loaded: Fill) -> bool:
        return loaded.data is None and not settings.absent_ttl_ms

    def encode(loaded: Fill) -> bytes:
        members = b'"fill":%d' % loaded.token
        if is_release(loaded):
            return _operation(transport, b"release", loaded.key, members)

        if loaded.tags:
            members += b',"tags":%b' % encoding.to_json(loaded.tags)
        if loaded.data is None:
            return _operation(transport, b"absent", loaded.key, b'%b,"ttl_ms":%d' % (members, settings.absent_ttl_ms))
        # The data is a JSON object with the fields of the value.
        return _operation(transport, b"set", loaded.key, b"%b%b,%b" % (members, ttl, loaded.data[1:-1]))

    replies = await _send_with_tokens(transport, [(loaded.key, encode(loaded)) for loaded in fills], timeout)
    return [False if reply is True and is_release(loaded) else reply for loaded, reply in zip(fills, replies)]


async def renew(transport: Transport, tokens: Mapping[Key, int], lease_ms: int) -> list[Accepted]:
    operations = [
        (key, _operation(transport, b"renew", key, b'"fill":%d,"ttl_ms":%d' % (token, lease_ms)))
        for key, token in tokens.items()
    ]
    return await _send_with_tokens(transport, operations, None, is_urgent=True)


async def release(transport: Transport, tokens: Mapping[Key, int]) -> list[Accepted]:
    operations = [(key, _operation(transport, b"release", key, b'"fill":%d' % token)) for key, token in tokens.items()]
    return await _send_with_tokens(transport, operations, None, is_urgent=True)


async def _send_with_tokens(
    transport: Transport, operations: list[tuple[Key, bytes]], timeout: Duration | None, *, is_urgent: bool = False
) -> list[Accepted]:
    """Hedging needs no idempotency key here, because a fill succeeds only once."""
    replies: dict[Key, bool | Refused] = {}

    async def send(batch: list[tuple[Key, bytes]], body: bytes) -> None:
        keys = [key for key, _ in batch]
        target = api.hedged_target(transport, _PATH, timeout=timeout)
        request = Request(Kind.WRITE, "POST", target, lambda response: _record(replies, keys, response), body=body)
        request.key, request.timeout, request.is_urgent = encoding.key_bytes(keys[0]), timeout, is_urgent
        await transport.send(request)

    batches = Batches(operations, lambda operation: operation[1])
    outage = None
    try:
        while batches:
            await batches.send_next(send)
    except CacheUnavailable as error:
        outage = error  # Each further request would only add another timeout.
    except Refused:
        pass
    return [replies.get(key, outage) for key, _ in operations]


def _record(replies: dict[Key, bool | Refused], keys: list[Key], response: Response) -> None:
    """Records the results of an attempt. Raises Incomplete if the batch must be repeated."""
    rows = response.json()["results"]
    results = [row["status"] == 200 or refusals.from_problem(row["status"], row) for row in rows]

    transient = []
    for key, result in list(zip(keys, results, strict=True)):
        # The first final result stays, because the repetition of an accepted fill finds that its lease has ended.
        if key not in replies or isinstance(replies[key], TransientRefusal):
            replies[key] = False if isinstance(result, VersionMismatch) else result
            if isinstance(result, TransientRefusal):
                transient.append(result)

    if transient:
        raise Incomplete(max(transient, key=lambda refusal: refusal.retry_after or 0))
