"""The reads of the asyncio client that share a request. QUORATE_URL is the HTTP endpoint of a running node."""

import asyncio
import os
import re
import uuid
from typing import Any
from unittest import mock

from scripted import DEADLINE_SECONDS, DROP, MISS, SILENCE, Received, ScriptedTestCase

import quorate
import quorate.asyncio

BATCH = "POST /v1/batch"


def hit(key: str) -> dict[str, Any]:
    return {"status": 200, "key": key, "value": key, "version": 1}


def echo(request: Received) -> Any:
    """The value of each key is the key."""
    return [hit(operation["key"]) for operation in request.operations] or hit(request.route.rpartition("/")[2])


def keys_of(request: Received) -> str:
    return "".join(operation["key"] for operation in request.operations)


async def values(client: quorate.asyncio.Client, keys: str, **options: Any) -> list[Any]:
    """Reads each letter as a key, and returns the values and the errors."""
    results = await asyncio.gather(*(client.get(key, **options) for key in keys), return_exceptions=True)
    return [result.value if isinstance(result, quorate.Entry) else result for result in results]


class NodeTests(ScriptedTestCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.attempts: list[quorate.Attempt] = []
        self.client = await self.connect(os.environ["QUORATE_URL"], on_attempt=self.attempts.append)
        self.key = uuid.uuid4().hex

    async def test_entries_are_those_of_lone_reads(self) -> None:
        stored: dict[Any, Any] = {f'{self.key}/"é\n{n}': v for n, v in enumerate(["a", b"a", b"\xff", None, 2**70])}
        stored |= {b"\xff" + self.key.encode(): {"a": [1.0]}, f"{self.key}:large": "x" * 100_000}
        await self.client.set_many(stored, tags="t")
        self.addAsyncCleanup(self.client.delete_many, stored)
        keys = [*stored, self.key, *stored]

        self.attempts.clear()
        shared: list[Any] = await asyncio.gather(*map(self.client.get, keys))
        self.assertIsNot(shared[5].value, shared[-2].value)
        self.assertEqual(len(self.attempts), 3)  # The large value is read alone, twice.
        self.assertEqual(shared, [await self.client.get(key) for key in keys])

    async def test_first_reads_of_loads_share_a_request(self) -> None:
        keys = [f"{self.key}:{index}" for index in range(10)]
        loader = mock.AsyncMock(return_value=b"\xff")
        for requests in (1 + 2 * len(keys), 1):
            self.attempts.clear()
            loaded = await asyncio.gather(*(self.client.get_or_load(key, loader, ttl=60) for key in keys))
            self.assertEqual((loaded, len(self.attempts)), ([b"\xff"] * len(keys), requests))

        loader.return_value = "new"
        refreshed = await asyncio.gather(*(self.client.get_or_load(key, loader, refresh=60) for key in keys))
        self.assertEqual(refreshed, ["new"] * len(keys))


class ScriptedTests(ScriptedTestCase):
    async def test_reads_of_one_turn_share_requests_of_limited_size(self) -> None:
        endpoint = await self.endpoint(echo)
        self.assertEqual(await values(await self.connect(endpoint), "abc" * 100), list("abc" * 100))
        self.assertEqual(sorted(len(request.operations) for request in endpoint.requests), [44, 128, 128])
        self.assertTrue(all("shared=true" in r.head and "Idempotency" not in r.head for r in endpoint.requests))

    async def test_lone_read_and_client_without_sharing_send_ordinary_requests(self) -> None:
        endpoint = await self.endpoint(echo)
        await values(await self.connect(endpoint), "a")
        await values(await self.connect(endpoint, share_reads=False), "aa")
        self.assertEqual(endpoint.routes(), ["GET /v1/kv/default/a"] * 3)

    async def test_series_of_lone_reads_stops_the_gathering_until_reads_overlap(self) -> None:
        endpoint = await self.endpoint(echo)
        client = await self.connect(endpoint)
        for _ in range(10):
            await client.get("x")

        await values(client, "abc")
        await values(client, "def")
        self.assertEqual(sorted(map(keys_of, endpoint.requests[10:])), ["", "bc", "def"])

    async def test_only_reads_with_equal_options_and_tokens_share(self) -> None:
        endpoint = await self.endpoint(echo)
        token = mock.Mock(side_effect=["one"] * 6 + ["two"] * 2)
        client = await self.connect(endpoint, token=token)
        await asyncio.gather(
            values(client, "ab"),
            values(client, "cd", timeout=10),
            values(client, "ef", consistency="local"),
            values(client, "gh"),
        )
        pattern = r"(?s)\?(\S+).*Bearer (\w+)"
        self.assertEqual(
            {keys_of(request): re.findall(pattern, request.head)[0] for request in endpoint.requests},
            {
                "ab": ("timeout=48000ms&shared=true", "one"),
                "cd": ("timeout=8000ms&shared=true", "one"),
                "ef": ("timeout=48000ms&shared=true&consistency=local", "one"),
                "gh": ("timeout=48000ms&shared=true", "two"),
            },
        )

    async def test_read_does_not_join_or_wait_for_a_request_that_was_sent(self) -> None:
        endpoint = await self.endpoint(lambda request: SILENCE if keys_of(request) == "ab" else echo(request))
        client = await self.connect(endpoint)
        earlier = asyncio.ensure_future(values(client, "ab"))
        await endpoint.next_request()
        self.assertEqual(await values(client, "ac"), ["a", "c"])

        await client.aclose()
        self.assertEqual([type(error) for error in await earlier], [quorate.Closed] * 2)

    async def test_other_results_are_read_alone_with_the_same_token(self) -> None:
        def respond(request: Received) -> Any:
            if request.operations:
                return [hit("a"), MISS, {"status": 303}, {"status": 503}, forbidden]
            return forbidden if request.route.endswith("e") else echo(request)

        forbidden = {"status": 403, "type": "/problems/forbidden"}
        endpoint, token = await self.endpoint(respond), mock.Mock(return_value="secret")
        *found, error = await values(await self.connect(endpoint, token=token), "abcde")
        self.assertEqual((found, type(error)), (["a", None, "c", "d"], quorate.Forbidden))
        self.assertEqual((len(endpoint.requests), token.call_count), (4, 5))

    async def test_invalid_read_and_unreadable_value_do_not_affect_the_others(self) -> None:
        for value in (b"[" * 100_000 + b"]" * 100_000, b"1" * 5000):
            body = b'{"results":[{"value":%b}]}' % value
            endpoint = await self.endpoint(lambda request: body if request.operations else echo(request))
            *found, error = await values(await self.connect(endpoint), "ab\ud800")
            self.assertEqual((found, type(error)), (["a", "b"], UnicodeEncodeError))

    async def test_refused_request_gives_each_read_its_own_result_and_sharing_continues(self) -> None:
        def respond(request: Received, status: int) -> Any:
            if request.operations:
                return {"status": status}
            return {"status": 400, "type": "/problems/bad-request"} if request.route.endswith("b") else echo(request)

        for status in (400, 413):
            endpoint = await self.endpoint(lambda request: respond(request, status))
            client = await self.connect(endpoint)
            for batches in (1, 2):
                value, error = await values(client, "ab")
                self.assertEqual((value, error.type, endpoint.routes().count(BATCH)), ("a", "bad-request", batches))

    async def test_request_is_retried_and_hedged_as_a_whole(self) -> None:
        for failure in (DROP, {"status": 503}, b"{", [MISS], SILENCE):
            failing, working = await self.endpoint(lambda _: failure), await self.endpoint(echo)
            client = await self.connect(failing, working, hedge_delay=0.05 if failure == SILENCE else 600)
            self.assertEqual(await values(client, "ab"), ["a", "b"])
            self.assertEqual({*failing.routes(), *working.routes()}, {BATCH})

    async def test_each_caller_gets_its_own_error_at_the_deadline(self) -> None:
        limited = {"status": 429, "type": "/problems/rate-limited", "retry_after_ms": 100_000}
        for response, timeout, expected in [(SILENCE, 0.3, quorate.Timeout), (limited, 60, quorate.TransientRefusal)]:
            endpoint = await self.endpoint(lambda _: response)
            first, second = await values(await self.connect(endpoint), "ab", timeout=timeout)
            self.assertEqual((type(first), vars(first), str(first)), (expected, vars(second), str(second)))
            self.assertIsNot(first, second)
        self.assertEqual((first.type, first.outcome), ("rate-limited", None))

    async def test_caller_that_is_cancelled_before_the_request_is_left_out(self) -> None:
        for keys, route in [("abc", BATCH), ("ab", "GET /v1/kv/default/b")]:
            endpoint = await self.endpoint(echo)
            client = await self.connect(endpoint)
            first, *others = (asyncio.ensure_future(client.get(key)) for key in keys)
            asyncio.get_running_loop().call_soon(first.cancel)

            await asyncio.wait_for(asyncio.gather(*others), DEADLINE_SECONDS)
            self.assertTrue(first.cancelled())
            self.assertEqual(endpoint.routes(), [route])
            self.assertNotIn("a", keys_of(endpoint.requests[0]))

    async def test_request_continues_until_its_last_caller_is_cancelled(self) -> None:
        response: asyncio.Future[Any] = asyncio.Future()
        endpoint = await self.endpoint(lambda request: response if keys_of(request) == "ab" else SILENCE)
        client = await self.connect(endpoint)

        first, second = (asyncio.ensure_future(client.get(key)) for key in "ab")
        await endpoint.next_request()
        first.cancel()
        await asyncio.wait([first])
        response.set_result([MISS, MISS])
        self.assertIsNone(await second)

        both = asyncio.ensure_future(values(client, "cd"))
        request = await endpoint.next_request()
        both.cancel()
        await asyncio.wait_for(request.closed.wait(), DEADLINE_SECONDS)

    async def test_lease_is_requested_from_the_node_that_has_served_the_shared_read(self) -> None:
        first = await self.endpoint(lambda _: {"status": 429})  # This status does not make it avoided.
        second = await self.endpoint(lambda request: [MISS, MISS] if request.operations else echo(request))
        client = await self.connect(first, second)
        loaded = await asyncio.gather(*(client.get_or_load(key, mock.AsyncMock()) for key in "ab"))
        self.assertEqual((loaded, first.routes()), (["a", "b"], [BATCH]))
        self.assertEqual(["&fill=" in request.head for request in second.requests], [False, True, True])
