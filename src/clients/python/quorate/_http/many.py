"""Reads and writes any number of keys, in batches that stay within the server's limits. Each batch is one call."""

from collections import deque
from collections.abc import Iterator, Sequence

from .._errors import Error, Refused, TooLarge
from .._options import Duration, Key
from .._types import Consistency, Entry, Get, Operation, Result
from . import api, encoding
from .transport import Transport

_OPERATIONS_MAX = 1000
# The server's limit depends on its `--value-max`, which the client does not know. Every server accepts 64 KiB, and a
# larger operation if it is alone and its value is within the limit.
_OPERATIONS_BYTES_MAX = 63 * 1024


def _divide(operations: Sequence[Operation], namespace: str) -> Iterator[list[Operation]]:
    batch: list[Operation] = []
    batch_bytes = 0
    for operation in operations:
        size = len(encoding.to_json(encoding.operation_fields(operation, namespace))) + len(",")
        if batch and (len(batch) == _OPERATIONS_MAX or batch_bytes + size > _OPERATIONS_BYTES_MAX):
            yield batch
            batch, batch_bytes = [], 0
        batch.append(operation)
        batch_bytes += size

    if batch:
        yield batch


async def _send_next(
    transport: Transport, pending: deque[list[Operation]], timeout: Duration | None, consistency: Consistency | None
) -> tuple[list[Operation], list[Result]]:
    """Sends the first pending batch, and returns it with its results. It is halved while a proxy finds it too large."""
    while True:
        batch = pending.popleft()
        try:
            return batch, await api.batch(transport, batch, timeout, consistency)
        except Refused as refusal:
            if refusal.status != 413 or refusal.outcome == "unknown" or len(batch) == 1:
                raise
        middle = len(batch) // 2
        pending.extendleft([batch[middle:], batch[:middle]])


async def read(
    transport: Transport, keys: Sequence[Key], timeout: Duration | None = None, consistency: Consistency | None = None
) -> dict[Key, Entry]:
    """Returns the entries that exist, in the order of the keys, or raises the first failure."""
    entries: dict[Key, Entry] = {}
    pending = deque(_divide([Get(key) for key in keys], transport.options.namespace))
    while pending:
        batch, results = await _send_next(transport, pending, timeout, consistency)

        # A node refuses the remaining reads once its response is full. They are sent again, unless all were refused,
        # because the repetition would then make no progress.
        remaining = [operation for operation, result in zip(batch, results) if isinstance(result, TooLarge)]
        for operation, result in zip(batch, results):
            if isinstance(result, Entry):
                entries[operation.key] = result
            elif isinstance(result, Error) and (not isinstance(result, TooLarge) or len(remaining) == len(batch)):
                raise result
        if remaining:
            pending.appendleft(remaining)
    return {key: entries[key] for key in keys if key in entries}


async def write(transport: Transport, operations: Sequence[Operation], timeout: Duration | None) -> list[Result]:
    """Returns the results, or raises the first failure and sends no further batch."""
    # Dividing encodes every operation, so an invalid one is refused before anything is written.
    pending = deque(_divide(operations, transport.options.namespace))

    results: list[Result] = []
    try:
        while pending:
            _, latest = await _send_next(transport, pending, timeout, None)
            results += latest
            if failures := [result for result in latest if isinstance(result, Error)]:
                raise failures[0]
    except Error as error:
        if not all(isinstance(result, Error) and result.outcome == "not_applied" for result in results):
            error.outcome = "unknown"
        raise
    return results
