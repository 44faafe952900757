"""Combines the results of a batch's attempts.

The whole batch is sent again while an operation has a transient refusal. A write is settled once it has a result that
every later attempt would repeat: a success, or a refusal that the cluster has stored under the idempotency key.
"""

from collections.abc import Callable, Sequence

from .._errors import Refused, RequestExpired, TransientRefusal
from .._types import Get, Operation, Result
from . import encoding
from .call import Incomplete
from .messages import Response


class BatchResults:
    def __init__(self, operations: Sequence[Operation], on_expired: Callable[[Response], None]) -> None:
        """`on_expired` gets each response in which a write was refused as expired."""
        self._operations = operations
        self._on_expired = on_expired
        self._results: dict[int, Result] = {}
        self._settled: set[int] = set()  # The writes that have had a success or a stored result.
        self._uncertain: set[int] = set()  # The operations whose outcome was unknown in some response.

    def __bool__(self) -> bool:
        return bool(self._results)

    def add(self, response: Response) -> None:
        """Records the results of an attempt. Raises Incomplete if the batch must be repeated."""
        rows = response.json()["results"]
        results = [encoding.read_result(operation, row) for operation, row in zip(self._operations, rows, strict=True)]
        if any(isinstance(result, RequestExpired) for result in results):
            self._on_expired(response)

        for index, result in enumerate(results):
            if index in self._settled:
                continue
            self._results[index] = result
            is_final = not isinstance(result, Refused) or rows[index].get("stored") is True
            if is_final and not isinstance(self._operations[index], Get):
                self._settled.add(index)
            elif isinstance(result, Refused) and result.outcome == "unknown":
                self._uncertain.add(index)

        unsettled = [result for index, result in self._results.items() if index not in self._settled]
        if transient := [result for result in unsettled if isinstance(result, TransientRefusal)]:
            raise Incomplete(max(transient, key=lambda refusal: refusal.retry_after or 0))

    def finish(self, *, is_uncertain: bool) -> list[Result]:
        """Returns the results. `is_uncertain` is whether an attempt without results may have been applied."""
        for index, result in self._results.items():
            if isinstance(result, Refused) and index not in self._settled:
                result.outcome = "unknown" if is_uncertain or index in self._uncertain else "not_applied"
        return list(map(encoding.public_result, self._operations, self._results.values()))
