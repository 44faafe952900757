"""The requests of `get_or_load_many`. QUORATE_URL is the HTTP endpoint of a running node."""

import asyncio
import os
import unittest
import uuid
from typing import Any
from unittest import mock

from scripted import DEADLINE_SECONDS, DROP, MISS, SILENCE, Received, ScriptedTestCase

import quorate

OK = {"status": 200}
GRANTED = {"status": 200, "lease": "granted", "fill": 7}
ENDED = {"status": 412, "type": "/problems/version-mismatch"}
NO_LEADER = {"status": 503, "type": "/problems/no-leader"}
FULL = {"status": 507, "type": "/problems/quota-exceeded"}


class NodeTests(unittest.TestCase):
    def setUp(self) -> None:
        self.attempts: list[quorate.Attempt] = []
        client = quorate.Client(os.environ["QUORATE_URL"], timeout=60, hedge_delay=60, on_attempt=self.attempts.append)
        self.client = self.enterContext(client)
        prefix = uuid.uuid4().hex
        self.keys = [f"{prefix}:{index}" for index in range(1000)]

    def test_thousand_misses_need_six_requests(self) -> None:
        loaded = self.client.get_or_load_many(self.keys, lambda keys: {key: [key] for key in keys}, ttl=60)
        self.assertEqual(len(self.attempts), 6)
        self.assertEqual(loaded, {key: [key] for key in self.keys})
        self.assertEqual({key: entry.value for key, entry in self.client.get_many(self.keys).items()}, loaded)

    def test_fills_keep_their_keys_values_tags_and_ttl(self) -> None:
        values: dict[Any, Any] = dict(zip(self.keys, ["é", b"\xff", b"a", {"a": 1.0}, "x" * 1_500_000, ""]))
        values[b"\xff" + self.keys[0].encode()] = 2**70
        self.client.get_or_load_many(values, lambda _: values, ttl=60, tags=["a", 'b"'])

        entries = self.client.get_many(values)
        self.assertTrue({key: entry.value for key, entry in entries.items()} == values)
        self.assertEqual({entry.tags for entry in entries.values()}, {("a", 'b"')})
        self.assertTrue(all(0 < (entry.expires_in_ms or 0) <= 60_000 for entry in entries.values()))

    def test_absences_are_cached_unless_that_is_disabled(self) -> None:
        keys, loader = self.keys[:3], mock.Mock(return_value={})
        for absent_ttl, loads in [(0, 1), (60, 2), (60, 2)]:
            self.assertEqual(self.client.get_or_load_many(keys, loader, absent_ttl=absent_ttl, wait=0), {})
            self.assertEqual(loader.call_count, loads)
        self.assertEqual(len(self.attempts), 3 + 3 + 2)

    def test_failed_loader_releases_its_leases_in_one_request(self) -> None:
        keys = self.keys[:100]
        self.assertRaises(OSError, self.client.get_or_load_many, keys, mock.Mock(side_effect=OSError))
        self.assertEqual(len(self.attempts), 3)
        self.assertEqual(len(self.client.get_or_load_many(keys, lambda keys: dict.fromkeys(keys, 1), wait=0)), 100)

    def test_write_during_the_load_is_not_overwritten(self) -> None:
        def load(keys: list[str]) -> dict[str, str]:
            self.client.set(keys[0], "written", ttl=60)
            return dict.fromkeys(keys, "loaded")

        self.client.get_or_load_many(self.keys[:2], load, ttl=60)
        self.assertEqual([entry.value for entry in self.client.get_many(self.keys[:2]).values()], ["written", "loaded"])


def respond(request: Received, **scripts: Any) -> Any:
    """Every key is missing in a batch, and has the value "alone" otherwise. `scripts` has responses by operation."""
    if not request.operations:
        return {"status": 200, "key": "k", "value": "alone", "version": 1}

    name = request.operations[0]["op"]
    if name in scripts:
        return scripts[name].pop(0) if len(scripts[name]) > 1 else scripts[name][0]
    return [{"get": MISS, "acquire": GRANTED}.get(name, OK)] * len(request.operations)


async def load(keys: list[str]) -> dict[str, str]:
    return dict.fromkeys(keys, "loaded")


class ScriptedTests(ScriptedTestCase):
    async def load_with(self, keys: str, **scripts: Any) -> tuple[list[str], list[str]]:
        """Returns the values, and the operation or else the route of each request."""
        endpoint = await self.endpoint(lambda request: respond(request, **scripts))
        client = await self.connect(endpoint, share_reads=False)
        values = await client.get_or_load_many(list(keys), load)
        return list(values.values()), [r.operations[0]["op"] if r.operations else r.route for r in endpoint.requests]

    async def test_only_undecided_keys_get_requests_of_their_own(self) -> None:
        leases = [
            GRANTED,
            GRANTED,
            OK | {"lease": "absent"},
            OK | {"lease": "busy"},
            OK | {"lease": "fresh"},
            NO_LEADER,
        ]
        values, requests = await self.load_with("abcdef", acquire=[leases])
        self.assertEqual(values, ["loaded"] * 2 + ["alone"] * 3)
        self.assertEqual(sorted(requests), [*(f"GET /v1/kv/default/{key}" for key in "def"), "acquire", "get", "set"])

    async def test_batch_of_leases_is_never_repeated(self) -> None:
        self.enterContext(mock.patch("quorate._http.leases.ACQUIRE_SILENCE_SECONDS", 0.05))
        for response in (DROP, SILENCE, NO_LEADER, {"status": 404}, b"{}"):
            with self.subTest(response):
                values, requests = await self.load_with("ab", acquire=[response])
                self.assertEqual((values, requests.count("acquire")), (["alone"] * 2, 1))

    async def test_leases_are_requested_from_the_node_that_has_served_the_read(self) -> None:
        first = await self.endpoint(lambda _: {"status": 429})  # This status does not make it avoided.
        second = await self.endpoint(respond)
        await (await self.connect(first, second)).get_or_load_many(["a", "b"], load)
        self.assertEqual([request.operations[0]["op"] for request in first.requests], ["get", "set"])

    async def test_full_cache_costs_no_request_for_each_key(self) -> None:
        self.assertEqual(await self.load_with("ab", acquire=[[FULL] * 2]), (["loaded"] * 2, ["get", "acquire"]))
        with self.assertLogs("quorate"):
            result = await self.load_with("ab", set=[[FULL] * 2])
        self.assertEqual(result, (["loaded"] * 2, ["get", "acquire", "set", "release"]))

    async def test_fills_are_repeated_until_each_has_a_final_result(self) -> None:
        with self.assertNoLogs("quorate"):
            result = await self.load_with("ab", set=[DROP, [OK, NO_LEADER], [NO_LEADER, ENDED]])
        self.assertEqual(result, (["loaded"] * 2, ["get", "acquire", "set", "set", "set"]))

    async def test_fills_go_alone_if_a_proxy_refuses_the_route(self) -> None:
        _, requests = await self.load_with("ab", set=[{"status": 404}])
        self.assertEqual(sorted(requests[3:]), ["PUT /v1/kv/default/a", "PUT /v1/kv/default/b"])

    async def test_leases_are_renewed_and_released_in_batches(self) -> None:
        endpoint = await self.endpoint(respond)
        client = await self.connect(endpoint, lease=0.03)
        call = asyncio.ensure_future(client.get_or_load_many(["a", "b"], lambda _: asyncio.Future()))
        names = [(await endpoint.next_request()).operations[0]["op"] for _ in range(3)]
        self.assertEqual(names, ["get", "acquire", "renew"])

        call.cancel()
        await asyncio.wait([call], timeout=DEADLINE_SECONDS)
        releases = [r.operations for r in endpoint.requests if r.operations[0]["op"] == "release"]
        self.assertEqual(releases, [[{"op": "release", "key": key, "ns": "default", "fill": 7} for key in "ab"]])

    async def test_leases_that_arrive_after_a_cancellation_are_released(self) -> None:
        leases: asyncio.Future[list[Any]] = asyncio.Future()
        endpoint = await self.endpoint(lambda request: respond(request, acquire=[leases]))
        client = await self.connect(endpoint)
        call = asyncio.ensure_future(client.get_or_load_many(["a", "b", "c"], load))
        self.assertEqual([(await endpoint.next_request()).operations[0]["op"] for _ in range(2)], ["get", "acquire"])

        call.cancel()
        await asyncio.wait([call], timeout=DEADLINE_SECONDS)
        self.assertTrue(call.cancelled())

        leases.set_result([GRANTED, OK | {"lease": "absent"}, GRANTED])
        releases = (await endpoint.next_request()).operations
        self.assertEqual(releases, [{"op": "release", "key": key, "ns": "default", "fill": 7} for key in "ac"])
