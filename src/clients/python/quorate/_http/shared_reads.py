"""Sends the reads that start in one turn of the event loop in one request.

A read joins only a request that has not been sent, so it stays linearizable. The request decides hits and misses. For
every other result, the caller sends its ordinary request, and so gets the result or the error that it would have had.

The reads of a request have the same timeout, which counts from the end of their turn. So they also have one deadline,
and a task that blocks the loop in that turn cannot use up their time before anything was sent.
"""

import asyncio
import copy
from collections.abc import Hashable
from time import monotonic
from typing import NamedTuple

from .._errors import Error, Refused, Timeout, TransientRefusal
from .._options import Duration, Key
from .._types import Consistency, Entry
from . import api, encoding
from .call import Call
from .documents import Unparsed, parse_value
from .drivers import Waiter
from .endpoints import Endpoint
from .messages import Kind, Request, Response
from .options import Token
from .transport import Transport

_READS_MAX = 128
_LONE_READS_MAX = 10  # After this many reads without company, the next one does not wait for the end of its turn.


class Shared(NamedTuple):
    """The result of a read. Further requests of the same call must use its token and its deadline."""

    token: Token | None
    deadline: float
    endpoint: Endpoint | None  # It has served the read. Without one, the caller must send the read alone.
    entry: Entry | None


class _Group:
    """The reads of one request."""

    def __init__(self, timeout: Duration | None, query: str, token: Token | None) -> None:
        self.timeout = timeout
        self.query = query
        self.token = token
        self.reads: list[tuple[Key, asyncio.Future[Shared]]] = []
        self.waiter: Waiter | None = None  # Cancelling it ends the request.


class SharedReads:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._open: dict[Hashable, _Group] = {}  # The groups that can be joined, by what their reads have in common.
        self._lone_reads = 0  # The latest reads in a row that have found no other call.

    def admits_read(self) -> bool:
        """Counts a new read, and returns whether it should use `get` or `read`, rather than be sent alone at once.

        Gathering costs a turn of the loop, which would slow down a program that makes one call after another.
        """
        self._lone_reads = 0 if self._open or self._transport.budget.has_calls() else self._lone_reads + 1
        return self._lone_reads <= _LONE_READS_MAX

    async def get(self, key: Key, timeout: Duration | None, consistency: Consistency | None) -> Entry | None:
        token, deadline, endpoint, entry = await self.read(key, timeout, api.consistency_query(consistency))
        if endpoint is not None:
            return entry
        return await api.get(self._transport, key, timeout, consistency, token=token, deadline=deadline)

    async def read(self, key: Key, timeout: Duration | None, query: str = "") -> Shared:
        """`query` has the read's options other than its timeout."""
        transport = self._transport
        route = transport.route_of(encoding.key_bytes(key))
        seconds = transport.options.call_timeout(timeout)
        transport.check_call()
        token = transport.options.current_token()

        loop = asyncio.get_running_loop()
        result: asyncio.Future[Shared] = loop.create_future()
        common = seconds, query, token, route
        group = self._open.get(common)
        if group is not None and len(group.reads) < _READS_MAX:
            group.reads.append((key, result))
        else:
            # The first caller lets the other tasks of this turn run, and then dispatches the group.
            group = self._open[common] = _Group(timeout, query, token)
            group.reads.append((key, result))
            try:
                await asyncio.sleep(0)
            except BaseException:
                result.cancel()
                raise
            finally:
                if self._open.get(common) is group:
                    del self._open[common]
                if not loop.is_closed():  # Otherwise, the garbage collector is ending an unfinished call.
                    self._dispatch(group, monotonic() + seconds)

        try:
            return await result
        except asyncio.CancelledError:
            if group.waiter is not None and all(other.done() for _, other in group.reads):
                group.waiter.cancel()
            raise

    def _dispatch(self, group: _Group, deadline: float) -> None:
        group.reads = [read for read in group.reads if not read[1].done()]
        if len(group.reads) == 1:
            group.reads[0][1].set_result(Shared(group.token, deadline, None, None))
        elif group.reads:
            group.waiter = self._transport.driver.waiter()
            self._transport.driver.spawn(self._serve(group, deadline))

    async def _serve(self, group: _Group, deadline: float) -> None:
        token, failure = group.token, None
        try:
            entries, endpoint = await self._send(group, deadline)
            for position, entry in entries.items():
                if not (result := group.reads[position][1]).done():
                    result.set_result(Shared(token, deadline, endpoint, entry))
        except Error as error:
            # A final refusal may be caused by one of the reads, so each is sent alone and gets its own result.
            if isinstance(error, TransientRefusal) or not isinstance(error, Refused):
                failure = error
        finally:
            if failure is None and monotonic() >= deadline:
                failure = Timeout("the time was up when the node requested to send the read again, alone")

            for _, result in group.reads:
                if result.done():
                    continue
                if failure is None:
                    result.set_result(Shared(token, deadline, None, None))
                else:
                    result.set_exception(copy.copy(failure))  # Each caller adds its own traceback.

    async def _send(self, group: _Group, deadline: float) -> tuple[dict[int, Entry | None], Endpoint]:
        transport = self._transport
        keys = [key for key, _ in group.reads]
        request = Request(
            Kind.READ,
            "POST",
            api.hedged_target(transport, "/v1/batch", f"&shared=true{group.query}", group.timeout),
            lambda response: _read_entries(response, len(keys)),
            body=encoding.batch_body([encoding.get_json(key, transport.options.namespace) for key in keys]),
            key=encoding.key_bytes(keys[0]),
            timeout=group.timeout,
            token=group.token,
        )
        reply = await Call(transport, request, transport.schedule(request), deadline).run(group.waiter)
        return reply.value, reply.endpoint


def _read_entries(response: Response, count: int) -> dict[int, Entry | None]:
    """Returns the hits and the misses by their positions."""
    document = parse_value(response.body.decode())
    if isinstance(document, Unparsed):
        return {}  # One value has too many digits or levels for Python. That must fail only its own read.

    rows = document["results"]
    if len(rows) != count:
        raise ValueError("the response has the wrong number of results")

    entries: dict[int, Entry | None] = {}
    for position, row in enumerate(rows):
        if row["status"] == 200:
            entries[position] = encoding.read_entry(row)
        elif encoding.is_miss(row):
            entries[position] = None
    return entries
