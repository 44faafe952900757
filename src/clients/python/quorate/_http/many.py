"""Reads and writes any number of keys, in batches that stay within the server's limits. Each batch is one call."""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Generic, NamedTuple, TypeVar

from .._errors import Error, Refused, TooLarge
from .._options import Duration, Key
from .._types import Consistency, Entry, Get, Operation, Result
from . import api, encoding
from .endpoints import Endpoint
from .transport import Transport

T = TypeVar("T")
Item = TypeVar("Item")
_OPERATIONS_MAX = 1000
# The server's limit depends on its `--value-max`, which the client does not know, so a refused batch is halved.
# A larger operation is a batch of its own.
_BATCH_BYTES_MAX = 1 << 20


class Batches(Generic[Item]):
    """The batches that have not been sent. All items are encoded first, so an invalid one prevents every request."""

    def __init__(self, items: Iterable[Item], encode: Callable[[Item], bytes]) -> None:
        self._encode = encode
        self._pending: deque[list[tuple[Item, bytes]]] = deque()

        batch_bytes = 0
        for item in items:
            encoded = encode(item)
            batch_bytes += len(encoded)
            if not self._pending or len(self._pending[-1]) == _OPERATIONS_MAX or batch_bytes > _BATCH_BYTES_MAX:
                self._pending.append([])
                batch_bytes = len(encoded)
            self._pending[-1].append((item, encoded))

    def __bool__(self) -> bool:
        return bool(self._pending)

    def put_back(self, items: Iterable[Item]) -> None:
        """Makes some items of the latest batch the next batch."""
        self._pending.appendleft([(item, self._encode(item)) for item in items])

    async def send_next(self, send: Callable[[list[Item], bytes], Awaitable[T]]) -> tuple[list[Item], T]:
        """Passes the items and the body of the next batch to `send`, and returns those items with its result."""
        while True:
            batch = self._pending.popleft()
            items = [item for item, _ in batch]
            try:
                return items, await send(items, encoding.batch_body(encoded for _, encoded in batch))
            except Refused as refusal:
                # A write that may have been applied must not be repeated with another idempotency key.
                if refusal.status != 413 or refusal.outcome == "unknown" or len(batch) == 1:
                    raise
            middle = len(batch) // 2
            self._pending.extendleft([batch[middle:], batch[:middle]])


def _batches(transport: Transport, operations: Iterable[Operation]) -> Batches[Operation]:
    return Batches(operations, lambda operation: encoding.operation_json(operation, transport.options.namespace))


class Found(NamedTuple):
    entries: dict[Key, Entry]  # They are in the order of the keys.
    endpoint: Endpoint | None  # It has served the last batch. It is None only if there were no keys.


async def read(
    transport: Transport, keys: Sequence[Key], timeout: Duration | None = None, consistency: Consistency | None = None
) -> Found:
    """Returns the entries that exist, or raises the first failure."""
    entries: dict[Key, Entry] = {}
    endpoint = None
    query = api.consistency_query(consistency)
    batches = _batches(transport, map(Get, keys))
    while batches:
        batch, (results, endpoint) = await batches.send_next(
            lambda batch, body: api.send_batch(transport, batch, body, timeout, query)
        )

        # A node refuses the remaining reads once its response is full. They are sent again, unless all were refused,
        # because the repetition would then make no progress.
        remaining = [operation for operation, result in zip(batch, results) if isinstance(result, TooLarge)]
        for operation, result in zip(batch, results):
            if isinstance(result, Entry):
                entries[operation.key] = result
            elif isinstance(result, Error) and (not isinstance(result, TooLarge) or len(remaining) == len(batch)):
                raise result
        if remaining:
            batches.put_back(remaining)
    return Found({key: entries[key] for key in keys if key in entries}, endpoint)


async def write(transport: Transport, operations: Sequence[Operation], timeout: Duration | None) -> list[Result]:
    """Returns the results, or raises the first failure and sends no further batch."""
    batches = _batches(transport, operations)

    results: list[Result] = []
    try:
        while batches:
            _, reply = await batches.send_next(lambda batch, body: api.send_batch(transport, batch, body, timeout, ""))
            results += reply.results
            if failures := [result for result in reply.results if isinstance(result, Error)]:
                raise failures[0]
    except Error as error:
        if not all(isinstance(result, Error) and result.outcome == "not_applied" for result in results):
            error.outcome = "unknown"
        raise
    return results
