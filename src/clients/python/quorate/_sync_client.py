"""The HTTP client for threads."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Self, Unpack, cast

from ._http import api, many
from ._http.backend import HttpBackend, Work, load_options
from ._http.drivers import ThreadDriver
from ._http.encoding import Put
from ._http.options import DEFAULT_ENDPOINT, ClientOptions, HttpOptions
from ._http.transport import Transport
from ._http.values import Values
from ._http.watch import Feed
from ._options import Duration, K, Key, Tags, distinct_keys, distinct_tags
from ._runtime import ThreadRuntime, run
from ._sync_cache import BaseCache, Lock
from ._types import (
    Compare,
    Consistency,
    Delete,
    Entry,
    Event,
    Increment,
    Operation,
    Result,
    Set,
    Touch,
    TransactionResult,
    Voters,
    Written,
)


class Watch:
    """An iterator of changes that is open during a `with` block. After a failure, it resumes without a gap.

    It waits for as long as the cluster is unavailable, and raises a refusal that is not transient. A malformed event
    ends it with DecodeError.
    """

    def __init__(self, driver: ThreadDriver, feed: Feed, values: Values) -> None:
        self._driver = driver
        self._feed = feed
        self._values = values
        self._was_opened = False

    def __enter__(self) -> Self:
        if self._was_opened:
            raise RuntimeError("this watch has been used: call watch() for each `with` block")
        self._was_opened = True
        self._driver.run(self._feed.open())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if not self._was_opened:
            raise RuntimeError("this watch is not open: use `with client.watch(...) as changes`")
        if (event := self._driver.run(self._feed.next())) is None:
            raise StopIteration
        return self._values.decode_event(event)

    def close(self) -> None:
        """Ends the iteration, also in another thread that is waiting for an event."""
        self._feed.end()


class Client(BaseCache):
    """An HTTP client that hides the failure of any one node. Share one object between all threads.

    `endpoints` are nodes or load balancers in the order of preference: `HOST`, `HOST:PORT` or a URL. `ClientOptions`
    describes the other arguments. A key is a str or bytes, and a time is a number of seconds or a `timedelta`.

    A call is retried until its timeout, and a write is executed at most once. A failed call raises Refused or
    CacheUnavailable, and the `outcome` of a write's error shows whether it may have been applied. The outcome of an
    interrupted write is unknown. A write with `lock` is fenced: it raises StaleFence if that lock has been lost.
    The lock may come from a client of another namespace.
    The `timeout` of a call replaces that of the client, and applies to each request of a scan, of many keys, of a load
    or of a lock, except renewals and releases.

    A call runs in the calling thread or greenlet. The client can be used after `fork`, with new connections, and in a
    signal handler, a `__del__` method or an exit handler.
    """

    def __init__(self, endpoints: str | Iterable[str] = DEFAULT_ENDPOINT, **options: Unpack[ClientOptions]) -> None:
        self._values = Values(options.get("serializer"))
        self._driver = driver = ThreadDriver()
        self._transport = transport = Transport(HttpOptions(endpoints, options), driver)

        async def execute(work: Work[Any]) -> Any:
            return driver.run(work(transport))

        backend = HttpBackend(ThreadRuntime(), transport.options, execute)
        self._releases = backend.releases
        super().__init__(backend, load_options(options, self._values))

    def __repr__(self) -> str:
        return f"quorate.Client({self._transport.options.describe()})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. Calls in flight and later calls raise Closed.

        It first cancels the waits for locks, and waits up to a second for pending releases.
        """
        try:
            run(self._releases.close())
        finally:
            self._transport.close()

    def get(self, key: Key, *, timeout: Duration | None = None, consistency: Consistency | None = None) -> Entry | None:
        """Returns the entry of a key, or None if it is missing. By default, it sees every acknowledged write."""
        entry = self._driver.run(api.get(self._transport, key, timeout, consistency))
        return entry and self._values.decode_entry(entry)

    def _get_value(self, key: Key, default: object = None, *, timeout: Duration | None = None) -> Any:
        """For Django's backend: the stored value, which travels without base64. No serializer is applied."""
        return self._driver.run(api.get_value(self._transport, key, default, timeout))

    def _get_metadata(self, key: Key, *, timeout: Duration | None = None) -> Entry | None:
        """For Django's backend: like `get`, but the value is not downloaded, and `Entry.value` has no meaning."""
        return self._driver.run(api.get_metadata(self._transport, key, timeout))

    def set(
        self,
        key: Key,
        value: object,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        tags: Tags = (),
        if_version: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        lock: Lock | None = None,
        timeout: Duration | None = None,
    ) -> Written:
        """Stores a str, bytes or any other JSON value, and replaces the tags of the key.

        Without `ttl`, the key gets the namespace's default TTL, or with `keep_ttl` or `lock` keeps its own. `math.inf`
        means no expiry. At most one condition can be given, and VersionMismatch is raised if it is false.
        """
        operation = Put(
            key,
            self._values.encode(value),
            ttl=ttl,
            keep_ttl=keep_ttl,
            tags=tags,
            if_version=if_version,
            if_absent=if_absent,
            if_present=if_present,
        )
        return cast(Written, self._driver.run(api.write(self._transport, operation, api.Fence.of(lock), timeout)))

    def delete(
        self, key: Key, *, if_version: int | None = None, lock: Lock | None = None, timeout: Duration | None = None
    ) -> bool:
        """Deletes a key, and returns whether it existed. Raises VersionMismatch if `if_version` is not its version."""
        return cast(
            bool,
            self._driver.run(
                api.write(self._transport, Delete(key, if_version=if_version), api.Fence.of(lock), timeout)
            ),
        )

    def compare_and_swap(
        self,
        key: Key,
        version: int,
        value: object,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        tags: Tags = (),
        lock: Lock | None = None,
        timeout: Duration | None = None,
    ) -> Written | None:
        """Like `set` with `if_version`, but returns None if the key has another version or is missing."""
        operation = Put(key, self._values.encode(value), ttl=ttl, keep_ttl=keep_ttl, tags=tags, if_version=version)
        return self._driver.run(api.compare_and_swap(self._transport, operation, api.Fence.of(lock), timeout))

    def increment(
        self,
        key: Key,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        lock: Lock | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Adds to a signed 64-bit counter, and returns its new value. Raises NotANumber if the value is no integer.

        A missing key starts at 0 and gets `ttl`. An existing key keeps its TTL.
        """
        return cast(
            int, self._driver.run(api.write(self._transport, Increment(key, by, ttl=ttl), api.Fence.of(lock), timeout))
        )

    def touch(self, key: Key, ttl: Duration, *, lock: Lock | None = None, timeout: Duration | None = None) -> bool:
        """Gives a key a new TTL, or none with `math.inf`. Returns whether the key existed."""
        return self._driver.run(api.touch(self._transport, Touch(key, ttl), api.Fence.of(lock), timeout))

    def get_many(
        self, keys: Iterable[Key], *, timeout: Duration | None = None, consistency: Consistency | None = None
    ) -> dict[Key, Entry]:
        """Returns the entries of the keys that exist, or raises if any read fails. They are no snapshot of one moment.

        It sends as many batches as the server's limits require, and `timeout` applies to each.
        """
        entries, _ = self._driver.run(many.read(self._transport, distinct_keys(keys), timeout, consistency))
        return {key: self._values.decode_entry(entry) for key, entry in entries.items()}

    def set_many(
        self,
        values: Mapping[K, object],
        *,
        ttl: Duration | None = None,
        tags: Tags = (),
        timeout: Duration | None = None,
    ) -> None:
        """Stores the values in batches, and stops after a batch in which a write has failed.

        The writes are not atomic, so the outcome of the error is `not_applied` only if no key was written.
        """
        tags = distinct_tags(tags)
        operations = [Set(key, self._values.encode(value), ttl=ttl, tags=tags) for key, value in values.items()]
        self._driver.run(many.write(self._transport, operations, timeout))

    def delete_many(self, keys: Iterable[Key], *, timeout: Duration | None = None) -> int:
        """Deletes the keys in batches, and returns how many existed. It fails as `set_many` does."""
        results = self._driver.run(many.write(self._transport, [Delete(key) for key in distinct_keys(keys)], timeout))
        return results.count(True)

    def batch(
        self,
        operations: Iterable[Operation],
        *,
        timeout: Duration | None = None,
        consistency: Consistency | None = None,
    ) -> list[Result]:
        """Executes independent operations in one request, and returns their results in order.

        The result of a failed operation is its exception, which has its own `outcome` and is not raised. The call
        itself raises only if it has no results at all.
        """
        results = self._driver.run(
            api.batch(self._transport, self._values.encode_operations(operations), timeout, consistency)
        )
        return self._values.decode_results(results)

    def transaction(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        lock: Lock | None = None,
        timeout: Duration | None = None,
    ) -> TransactionResult:
        """Atomically executes `then` if every comparison is true, and else `otherwise`. The keys may be in any groups.

        If an operation of a branch with several writes fails, none is applied, and the call raises its exception.
        """
        then, otherwise = self._values.encode_operations(then), self._values.encode_operations(otherwise)
        result = self._driver.run(
            api.transaction(self._transport, list(compare), then, otherwise, api.Fence.of(lock), timeout)
        )
        return TransactionResult(result.succeeded, self._values.decode_results(result.results))

    def scan(
        self,
        prefix: Key = "",
        *,
        page_size: int = 100,
        timeout: Duration | None = None,
        consistency: Consistency | None = None,
    ) -> Iterator[Entry]:
        """Yields the entries whose keys begin with a prefix, in no particular order.

        It reads `page_size` keys at a time, at most 1,000. The pages are no snapshot of one moment.
        """
        cursor = None
        while True:
            entries, cursor = self._driver.run(
                api.scan_page(self._transport, prefix, page_size, cursor, timeout, consistency)
            )
            yield from map(self._values.decode_entry, entries)
            if cursor is None:
                return

    def watch(self, prefix: Key = "", *, after: str | None = None) -> Watch:
        """Returns a context manager that reports the changes of the keys with a prefix.

        It reports every change from the start of the block, or else those after the event whose cursor is `after`.
        """
        return Watch(self._driver, Feed(self._transport, prefix, after), self._values)

    def invalidate_prefix(self, prefix: Key, *, timeout: Duration | None = None) -> None:
        """Removes the keys that begin with a prefix, which must be UTF-8. An empty prefix matches the whole namespace.

        Like `invalidate`, it is not sent to a second node while the first is silent. If it fails with the outcome
        `unknown`, call it again.
        """
        self._driver.run(api.invalidate_prefix(self._transport, prefix, timeout))

    def voters(self, group: int) -> Voters:
        """Returns the leader and the members of a Raft group."""
        return self._driver.run(api.voters(self._transport, group))

    def add_voter(self, group: int, node: int, *, timeout: Duration = 60) -> None:
        """Makes a node a voter of a group, and waits until the change is complete.

        If it fails with the outcome `unknown`, list the voters, and call it again.
        """
        self._driver.run(api.add_voter(self._transport, group, node, timeout))

    def remove_voter(self, group: int, node: int, *, timeout: Duration = 60) -> None:
        """Removes a voter from a group, and waits until the change is complete.

        If it fails with the outcome `unknown`, list the voters, and call it again.
        """
        self._driver.run(api.remove_voter(self._transport, group, node, timeout))
