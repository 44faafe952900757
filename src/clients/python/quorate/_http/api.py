"""The calls of both HTTP clients, as coroutines over a Transport. The clients document them."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from time import monotonic
from typing import Any, Literal, NamedTuple, TypeVar, cast, get_args
from urllib.parse import quote

from .._errors import Error, Refused, Timeout
from .._lock import BaseLock
from .._options import Duration, Key, milliseconds
from .._types import (
    Compare,
    Consistency,
    Delete,
    Entry,
    Get,
    Increment,
    Operation,
    Result,
    Touch,
    TransactionResult,
    Voters,
    Written,
)
from . import encoding, refusals
from .batch import BatchResults
from .encoding import Put
from .endpoints import Endpoint
from .messages import Kind, Request, Response
from .options import Token
from .transport import Transport

T = TypeVar("T")
_PAGE_SIZE_MAX = 1000
_OPERATION_POLL_SECONDS = 0.1


class Fence(NamedTuple):
    """A lock's name and fencing token. The cluster refuses a write that carries them if the lock has been lost."""

    lock_name: str
    token: int
    namespace: str | None  # It is None for the lock of a Redis client, which counts as in the namespace of the write.

    @classmethod
    def of(cls, lock: BaseLock | None) -> "Fence | None":
        return None if lock is None else cls(lock.name, lock.fence, lock.namespace)

    def headers(self, write_namespace: str) -> dict[str, str]:
        headers = {"X-Quorate-Fence": f"{quote(self.lock_name, safe='')}={self.token}"}
        if self.namespace is not None and self.namespace != write_namespace:
            headers["X-Quorate-Fence-Namespace"] = quote(self.namespace, safe="")
        return headers


def target(path: str, node_timeout: float, query: str = "") -> str:
    return f"{path}?timeout={encoding.duration(node_timeout)}{query}"


def hedged_target(transport: Transport, path: str, query: str = "", timeout: Duration | None = None) -> str:
    """Returns the path and query of a hedged request, which is sent again if its node is silent.

    The node's timeout is shorter than the call's, so that a node which cannot serve the call reports why.
    """
    return target(path, transport.options.call_timeout(timeout) * 0.8, query)


def consistency_query(consistency: Consistency | None) -> str:
    if consistency is None:
        return ""
    if consistency not in get_args(Consistency):
        raise ValueError(f"invalid consistency {consistency!r}: expected one of {', '.join(get_args(Consistency))}")
    return f"&consistency={consistency}"


def key_request(
    transport: Transport,
    method: str,
    key: Key,
    parse: Callable[[Response], T],
    timeout: Duration | None = None,
    *,
    view: Literal["kv", "raw"] = "kv",
) -> Request[T]:
    data = encoding.key_bytes(key)
    segment, headers = encoding.key_location(data)
    path = f"/v1/{view}/{transport.options.namespace_segment}/{segment}"
    is_read = method == "GET"
    kind = Kind.READ if is_read else Kind.WRITE
    return Request(
        kind,
        method,
        hedged_target(transport, path, timeout=timeout),
        parse,
        headers,
        key=data,
        accepts_miss=is_read,
        timeout=timeout,
    )


async def get(
    transport: Transport,
    key: Key,
    timeout: Duration | None = None,
    consistency: Consistency | None = None,
    *,
    token: Token | None = None,
    deadline: float | None = None,
) -> Entry | None:
    """`token` and `deadline` are those of a call that has already begun."""

    def parse(response: Response) -> Entry | None:
        return None if response.status == 404 else encoding.read_entry(response.json())

    request = key_request(transport, "GET", key, parse, timeout)
    request.target += consistency_query(consistency)
    request.token = token
    return (await transport.send(request, deadline)).value


async def get_value(transport: Transport, key: Key, default: object, timeout: Duration | None = None) -> Any:
    """Reads only the value of a key, without base64. `get` cannot, because a raw response has no tags or exact TTL."""

    def parse(response: Response) -> Any:
        return default if response.status == 404 else encoding.read_raw_value(response)

    value = (await transport.send(key_request(transport, "GET", key, parse, timeout, view="raw"))).value
    encoding.check_parsed(key, value)
    return value


async def get_metadata(transport: Transport, key: Key, timeout: Duration | None = None) -> Entry | None:
    """Reads an entry without downloading its value. The entry's `value` has no meaning."""
    body = encoding.batch_body([encoding.get_json(key, transport.options.namespace)])
    [result] = (await send_batch(transport, [Get(key)], body, timeout, "&values=false")).results
    if isinstance(result, Error):
        raise result
    return cast(Entry | None, result)


def _write_request(
    transport: Transport, operation: Put | Delete | Increment | Touch, timeout: Duration | None
) -> Request[Any]:
    def parse(response: Response) -> Any:
        return encoding.read_success(operation, response.json())

    if isinstance(operation, Put) and (query := encoding.raw_query(operation)) is not None:
        request = key_request(transport, "PUT", operation.key, parse, timeout, view="raw")
        request.target += query
        request.body, request.content_type = bytes(operation.value), "application/octet-stream"
        return request

    method = {Put: "PUT", Delete: "DELETE"}.get(type(operation), "PATCH")
    request = key_request(transport, method, operation.key, parse, timeout)
    if not isinstance(operation, Delete):
        request.body = encoding.to_json(encoding.body_fields(operation))
    return request


async def write(
    transport: Transport,
    operation: Put | Delete | Increment | Touch,
    fence: Fence | None,
    timeout: Duration | None = None,
) -> Any:
    # A fenced write without a TTL keeps that of the key.
    if fence is not None and isinstance(operation, Put) and operation.ttl is None:
        operation = replace(operation, keep_ttl=True)

    request = _write_request(transport, operation, timeout)
    if fence is not None:
        request.headers |= fence.headers(transport.options.namespace)

    conditions = [("If-Match", "*")] if isinstance(operation, Put) and operation.if_present else []
    if isinstance(operation, (Put, Delete)) and operation.if_version is not None:
        conditions.append(("If-Match", f'"{encoding.integer("if_version", operation.if_version)}"'))
    if isinstance(operation, Put) and operation.if_absent:
        conditions.append(("If-None-Match", "*"))
    if len(conditions) > 1:
        raise ValueError("invalid conditions: pass only one of if_version, if_absent and if_present")
    request.headers.update(conditions)

    return (await transport.send_idempotent(request)).value


async def compare_and_swap(
    transport: Transport, operation: Put, fence: Fence | None, timeout: Duration | None = None
) -> Written | None:
    encoding.integer("version", operation.if_version)  # None would make the write unconditional.
    try:
        written: Written = await write(transport, operation, fence, timeout)
    except Refused as refusal:
        if refusal.type in ("version-mismatch", "miss") and refusal.outcome == "not_applied":
            return None
        raise
    return written


async def touch(transport: Transport, operation: Touch, fence: Fence | None, timeout: Duration | None = None) -> bool:
    try:
        return bool(await write(transport, operation, fence, timeout))
    except Refused as refusal:
        if refusal.type == "miss" and refusal.outcome == "not_applied":
            return False
        raise


async def batch(
    transport: Transport,
    operations: list[Operation],
    timeout: Duration | None = None,
    consistency: Consistency | None = None,
) -> list[Result]:
    if not operations:
        return []

    body = encoding.batch_body(encoding.operation_json(item, transport.options.namespace) for item in operations)
    return (await send_batch(transport, operations, body, timeout, consistency_query(consistency))).results


class BatchReply(NamedTuple):
    results: list[Result]
    endpoint: Endpoint | None  # It is None if some operations still had transient refusals at the deadline.


async def send_batch(
    transport: Transport, operations: list[Operation], body: bytes, timeout: Duration | None, query: str
) -> BatchReply:
    results = BatchResults(operations, on_expired=transport.clock.reset)
    path = hedged_target(transport, "/v1/batch", query, timeout)
    request = Request(_kind_of(operations), "POST", path, results.add, body=body, timeout=timeout)
    request.key = encoding.key_bytes(operations[0].key)

    send = transport.send_idempotent if request.kind is Kind.WRITE else transport.send
    try:
        reply = await send(request)
    except Error as error:
        if not results:
            raise
        return BatchReply(results.finish(is_uncertain=error.outcome == "unknown"), None)
    return BatchReply(results.finish(is_uncertain=reply.is_uncertain), reply.endpoint)


async def transaction(
    transport: Transport,
    compare: list[Compare],
    then: list[Operation],
    otherwise: list[Operation],
    fence: Fence | None,
    timeout: Duration | None = None,
) -> TransactionResult:
    def parse(response: Response) -> TransactionResult:
        document = response.json()
        branch = then if document["succeeded"] else otherwise
        results = [
            encoding.public_result(operation, encoding.read_result(operation, row))
            for operation, row in zip(branch, document["results"], strict=True)
        ]
        return TransactionResult(document["succeeded"], results)

    namespace = transport.options.namespace
    body = {
        "compare": [encoding.comparison_fields(comparison, namespace) for comparison in compare],
        "then": [encoding.operation_fields(operation, namespace) for operation in then],
        "else": [encoding.operation_fields(operation, namespace) for operation in otherwise],
    }
    path = hedged_target(transport, "/v1/txn", timeout=timeout)
    request = Request(_kind_of(then + otherwise), "POST", path, parse, timeout=timeout)
    request.body = encoding.to_json(body)
    if parts := compare or then or otherwise:
        request.key = encoding.key_bytes(parts[0].key)
    if fence is not None:
        request.headers |= fence.headers(namespace)

    send = transport.send_idempotent if request.kind is Kind.WRITE else transport.send
    return (await send(request)).value


def _kind_of(operations: Iterable[Operation]) -> Kind:
    return Kind.READ if all(isinstance(operation, Get) for operation in operations) else Kind.WRITE


async def scan_page(
    transport: Transport,
    prefix: Key,
    page_size: int,
    cursor: str | None,
    timeout: Duration | None = None,
    consistency: Consistency | None = None,
) -> tuple[list[Entry], str | None]:
    """Returns the entries of one page, and the cursor of the next page if there is one."""
    start = encoding.key_bytes(prefix)

    def parse(response: Response) -> tuple[list[Entry], str | None]:
        page = response.json()
        entries = map(encoding.read_entry, page["entries"])
        # The query has only the part of the prefix that is UTF-8, so the rest is compared here.
        return [entry for entry in entries if encoding.key_bytes(entry.key).startswith(start)], page["cursor"]

    limit = encoding.integer("page_size", page_size, least=1, most=_PAGE_SIZE_MAX)
    query = f"&limit={limit}&prefix={quote(encoding.text_prefix(start), safe='')}"
    if cursor is not None:
        query += f"&cursor={quote(cursor, safe='')}"
    query += consistency_query(consistency)
    path = hedged_target(transport, f"/v1/kv/{transport.options.namespace_segment}", query, timeout)
    return (await transport.send(Request(Kind.READ, "GET", path, parse, timeout=timeout))).value


async def invalidate(transport: Transport, selection: dict[str, Any], timeout: Duration | None = None) -> None:
    # An invalidation has only one attempt at a time. The node gets half of the call's timeout, which leaves time to try
    # a second node.
    seconds = transport.options.call_timeout(timeout)
    request = Request(
        Kind.WRITE, "POST", target("/v1/invalidate", seconds / 2), lambda response: response.json()["invalidated"]
    )
    request.timeout = timeout
    request.body = encoding.to_json(selection | {"ns": transport.options.namespace})
    await transport.send_unhedged(request, monotonic() + seconds, retries_unknown=True)


async def invalidate_prefix(transport: Transport, prefix: Key, timeout: Duration | None = None) -> None:
    try:
        text = encoding.key_bytes(prefix).decode()
    except UnicodeDecodeError:
        raise ValueError(f"invalid prefix {prefix!r}: an invalidation needs a prefix that is UTF-8") from None
    await invalidate(transport, {"prefix": text}, timeout)


def _voters_path(group: int) -> str:
    return f"/v1/cluster/groups/{encoding.integer('group', group)}/voters"


async def voters(transport: Transport, group: int) -> Voters:
    def parse(response: Response) -> Voters:
        document = response.json()
        return Voters(document.get("leader"), list(document["voters"]), list(document["learners"]))

    request = Request(Kind.READ, "GET", hedged_target(transport, _voters_path(group)), parse)
    return (await transport.send(request)).value


async def add_voter(transport: Transport, group: int, node: int, timeout: Duration) -> None:
    body = encoding.to_json({"node": encoding.integer("node", node)})
    await _change_voters(transport, "POST", _voters_path(group), body, timeout)


async def remove_voter(transport: Transport, group: int, node: int, timeout: Duration) -> None:
    await _change_voters(transport, "DELETE", f"{_voters_path(group)}/{encoding.integer('node', node)}", None, timeout)


class _Progress(NamedTuple):
    """The state of a change of voters, which runs in the cluster as an operation with an id.

    `problem` is used only if the operation has failed.
    """

    id: str
    state: str
    problem: dict[str, Any]

    @classmethod
    def parse(cls, response: Response) -> "_Progress":
        document = response.json()
        error = document.get("error") or {"kind": "internal", "detail": document["detail"]}
        problem = {"type": f"/problems/{error['kind']}", "detail": error["detail"]}
        return cls(str(document["id"]), document["state"], problem)


async def _change_voters(transport: Transport, method: str, path: str, body: bytes | None, timeout: Duration) -> None:
    seconds = milliseconds("timeout", timeout) / 1000
    deadline = monotonic() + seconds
    # As in `hedged_target`, the node gets four fifths of the time, so that it responds before the deadline.
    query = f"&wait={encoding.duration(seconds * 0.8)}"
    request = Request(
        Kind.WRITE, method, target(path, seconds * 0.8, query), _Progress.parse, body=body, timeout=timeout
    )
    progress = await transport.send_unhedged(request, deadline, retries_unknown=False)

    # An operation that has started does not undo its earlier steps, so the outcome of every later error is unknown.
    poll = Request(
        Kind.READ, "GET", f"/v1/operations/{quote(progress.id, safe='')}", _Progress.parse, token=request.token
    )
    try:
        while progress.state == "running":
            if monotonic() + _OPERATION_POLL_SECONDS >= deadline:
                raise Timeout(f"the operation {progress.id} is still running after {seconds:g} s")
            await transport.sleep(_OPERATION_POLL_SECONDS)
            progress = (await transport.send(poll, deadline)).value

        if progress.state != "done":
            # The status is that of the response which has reported the failed operation.
            raise refusals.from_problem(200, progress.problem)
    except Error as error:
        error.outcome = "unknown"
        raise
