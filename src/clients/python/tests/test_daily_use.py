"""Many keys, the attempt hook, rotated tokens, the options of a call and serializers. QUORATE_URL is a running node."""

import asyncio
import itertools
import json
import os
import pickle
import re
import unittest
import uuid
from unittest import mock

import quorate
import quorate.asyncio

URL = os.environ["QUORATE_URL"]
MISS = {"type": "/problems/miss", "status": 404}
WRITTEN = {"status": 201, "version": 1, "created": True}


class NodeTests(unittest.TestCase):
    def setUp(self):
        self.attempts = []
        # The tests count attempts, so a busy machine must not cause a hedge.
        self.client = self.enterContext(
            quorate.Client(URL, timeout=30, hedge_delay=30, on_attempt=self.attempts.append)
        )
        self.key = uuid.uuid4().hex

    def test_many_keys_are_divided_by_their_number(self):
        values = {f"{self.key}:{index}": index for index in range(1100)} | {b"\xff" + self.key.encode(): None}
        self.client.set_many(values, ttl=600)

        entries = self.client.get_many([self.key, *values], consistency="lease")
        self.assertEqual({key: entry.value for key, entry in entries.items()}, values)
        self.assertEqual(self.client.delete_many([self.key, *values]), len(values))
        self.assertEqual(self.client.get_many(str(index) for index in range(-2500, 0)), {})

    def test_many_keys_are_divided_by_the_bytes_of_requests_and_responses(self):
        values = {f"{self.key}:{index}": "x" * 1_000_000 for index in range(70)}
        self.addCleanup(self.client.delete_many, values)
        self.client.set_many(values)
        self.assertTrue({key: entry.value for key, entry in self.client.get_many(values).items()} == values)

    def test_batches_are_filled_up_to_a_mebibyte(self) -> None:
        self.client.delete(self.key)  # The first write also sends a probe.
        cases = [([25_000] * 200, 5), ([500_000] * 4, 2), ([525_000] * 2, 2), ([1, 1, 2_000_000, 1, 1], 3)]
        for sizes, requests in cases:
            values = {f"{self.key}:{index}": "x" * size for index, size in enumerate(sizes)}
            self.attempts.clear()
            self.client.set_many(values, ttl=60)
            self.assertEqual(len(self.attempts), requests)
            self.assertTrue({key: entry.value for key, entry in self.client.get_many(values).items()} == values)

    def test_long_keys_are_read_and_deleted_in_large_batches(self) -> None:
        keys = [f'{self.key}:{index}:"\\\né'.ljust(1000, "k") for index in range(900)]
        self.client.set_many(dict.fromkeys(keys, 1), ttl=60)
        self.attempts.clear()
        self.assertEqual([entry.key for entry in self.client.get_many(keys).values()], keys)
        self.assertEqual((self.client.delete_many(keys), len(self.attempts)), (900, 2))

    def test_invalid_value_prevents_all_writes(self):
        values = {f"{self.key}:{index}": index for index in range(1100)} | {self.key: {1}}
        self.assertRaises(TypeError, self.client.set_many, values)
        self.assertEqual(self.attempts, [])

    def test_failure_is_not_applied_only_if_every_write_was(self):
        too_large = {"k" * 100_000: 1}
        for values, outcome in [(too_large, "not_applied"), ({self.key: 1} | too_large, "unknown")]:
            with self.assertRaises(quorate.Refused) as raised:
                self.client.set_many(values)
            self.assertEqual(raised.exception.outcome, outcome)

    def test_hits_of_a_load_need_one_request(self):
        values = {f"{self.key}:{index}": value for index, value in enumerate([1, "a", b"a", b"\xff", {"a": [1]}])}
        self.client.set_many(values)
        self.attempts.clear()
        self.assertEqual(self.client.get_or_load_many(values, self.fail), values)
        self.assertEqual(len(self.attempts), 1)

    def test_load_of_many_keys_fills_misses_and_refreshes_ahead(self):
        fresh, due, missing = (f"{self.key}:{index}" for index in range(3))
        self.client.set(fresh, "old", ttl=600)
        self.client.set(due, "old", ttl=60)
        loaded = self.client.get_or_load_many([fresh, due, missing], lambda keys: dict.fromkeys(keys, 1), refresh=100)
        self.assertEqual(loaded, {fresh: "old", due: 1, missing: 1})

    def test_serializer_converts_all_values(self):
        client, key = self.enterContext(quorate.Client(URL, serializer=pickle)), self.key
        with client.watch(key) as changes:
            version = client.set(key, {1}).version
            self.assertEqual(next(changes).entry.value, {1})
        self.assertEqual(pickle.loads(self.client.get(key).value), {1})

        client.compare_and_swap(key, version, {2})
        self.assertEqual(client.get_or_load(key, self.fail), {2})
        self.assertEqual(client.batch([quorate.Set(key, {3}), quorate.Get(key)])[1].value, {3})
        self.assertEqual(client.transaction(then=[quorate.Set(key, {4}), quorate.Get(key)]).results[1].value, {4})
        client.set_many({key: {5}})
        self.assertEqual([entry.value for entry in client.scan(key)], [{5}])

        client.delete(key)
        client.get_or_load(key, lambda: {6})
        self.assertEqual(client.get_many([key])[key].value, {6})
        client.increment(f"{key}:count")
        self.assertEqual(client.get(f"{key}:count").value, 1)

    def test_value_that_the_serializer_refuses_is_an_error(self):
        client = self.enterContext(quorate.Client(URL, serializer=pickle))
        self.client.set(self.key, b"\xff")
        self.assertRaises(quorate.DecodeError, client.get, self.key)
        self.assertRaises(quorate.DecodeError, client.get_or_load, self.key, self.fail)
        self.assertIsInstance(client.batch([quorate.Get(self.key)])[0], quorate.DecodeError)


class AsyncTests(unittest.IsolatedAsyncioTestCase):
    async def endpoint(self, *responses):
        """Returns an endpoint that sends these statuses and bodies, or is silent for None, and its requests' heads."""
        heads, script = [], iter(responses)

        async def serve(reader, writer):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            length = re.search(r"Content-Length: (\d+)", head)
            await reader.readexactly(int(length[1]) if length else 0)
            response = 200, {}
            if "/readyz" not in head:
                heads.append(head)
                response = next(script, None)

            if response is None:
                await reader.read()
            else:
                writer.write(b"HTTP/1.1 %d X\r\nX-Quorate-Cluster-Time-Ms: 1\r\n" % response[0])
                writer.write(b"Connection: close\r\n\r\n" + json.dumps(response[1]).encode())
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1")
        self.addCleanup(server.close)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}", heads

    async def client(self, endpoints, **options):
        return await self.enterAsyncContext(quorate.asyncio.Client(endpoints, **{"hedge_delay": 600} | options))

    async def test_many_keys_with_a_serializer(self):
        client, key = await self.client(URL, serializer=pickle), uuid.uuid4().hex
        await client.set_many({key: {1}})
        self.assertEqual((await client.get_many([key]))[key].value, {1})
        await client.set(key, {2})
        self.assertEqual((await client.get(key)).value, {2})
        self.assertEqual(await client.delete_many([key]), 1)

    async def test_partly_applied_batch_is_unknown(self):
        endpoint, _ = await self.endpoint((200, {"results": [{"status": 403}, WRITTEN]}))
        with self.assertRaises(quorate.Refused) as raised:
            await (await self.client(endpoint)).set_many({"a": 1, "b": 2})
        self.assertEqual(raised.exception.outcome, "unknown")

    async def test_batch_that_a_proxy_finds_too_large_is_halved(self):
        endpoint, heads = await self.endpoint((413, {}), *[(200, {"results": [WRITTEN]})] * 2)
        await (await self.client(endpoint)).set_many({"a": 1, "b": 2})
        self.assertEqual(len(heads), 3)

    async def test_read_that_is_always_too_large_fails(self):
        endpoint, _ = await self.endpoint((200, {"results": [{"status": 413, "type": "/problems/too-large"}]}))
        with self.assertRaises(quorate.TooLarge):
            await (await self.client(endpoint)).get_many(["a"])

    async def test_rotation_between_two_attempts_affects_only_the_next_call(self):
        endpoint, heads = await self.endpoint((503, {}), (401, {}), (201, WRITTEN))
        tokens = (f"token{index}" for index in itertools.count())
        client = await self.client(endpoint, token=lambda: next(tokens))
        with self.assertRaises(quorate.Refused):
            await client.set("a", 1)
        await client.set("a", 1)
        self.assertEqual([re.search(r"Bearer (\w+)", head)[1] for head in heads], ["token0", "token0", "token1"])

    async def test_failed_token_function_sends_nothing(self):
        endpoint, heads = await self.endpoint()
        for token in [mock.Mock(side_effect=OSError), lambda: "secret\n", lambda: None]:
            with self.assertRaises(quorate.Error) as raised:
                await (await self.client(endpoint, token=token)).set("a", 1)
            self.assertEqual((raised.exception.outcome, heads), ("not_applied", []))

    async def test_hook_reports_failures_and_retries_and_may_fail(self):
        endpoint, _ = await self.endpoint((503, {}), (404, MISS))
        hook = mock.Mock(side_effect=RuntimeError)
        with self.assertLogs("quorate"):
            self.assertIsNone(await (await self.client(["127.0.0.1:1", endpoint], on_attempt=hook)).get("a"))

        attempts = [call.args[0] for call in hook.call_args_list]
        self.assertEqual((attempts[0].kind, attempts[0].result), ("first", "unreachable"))
        self.assertEqual((attempts[1].kind, attempts[1].result), ("retry", 503))
        self.assertEqual((attempts[-1].endpoint, attempts[-1].result), (f"http://{endpoint}", 404))

    async def test_hook_reports_a_hedge_and_the_cancelled_attempt(self):
        (silent, _), (working, _) = await self.endpoint(None), await self.endpoint((404, MISS))
        attempts = []
        client = await self.client([silent, working], hedge_delay=0.02, on_attempt=attempts.append)
        await client.get("a")
        await client.aclose()
        self.assertLessEqual({("hedge", 404), ("first", "cancelled")}, {(a.kind, a.result) for a in attempts})

    async def test_call_has_its_own_timeout_and_consistency(self):
        endpoint, heads = await self.endpoint((404, MISS), (201, WRITTEN), (200, {"results": [MISS]}), None, None)
        client = await self.client(endpoint, timeout=600)
        await client.get("a", timeout=10, consistency="local")
        await client.set("a", 1, timeout=20)
        await client.get_many(["a"], timeout=30, consistency="lease")
        queries = [head.split()[1].partition("?")[2] for head in heads]
        self.assertEqual(
            queries, ["timeout=8000ms&consistency=local", "timeout=16000ms", "timeout=24000ms&consistency=lease"]
        )
        self.assertLess(int(re.search(r"Valid-Until-Ms: (\d+)", heads[1])[1]), 30_000)

        for call in (client.get, client.increment):
            with self.assertRaises(quorate.Timeout):
                await asyncio.wait_for(call("a", timeout=0.05), 10)
        with self.assertRaises(ValueError):
            await client.get("a", consistency="eventual")
