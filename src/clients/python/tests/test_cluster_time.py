"""The estimate of the cluster time, with controlled clocks and a scripted node."""

import json
import time
import unittest
from unittest import mock

import quorate
import quorate.asyncio
from quorate._http import call, clock, connections, transport

# The client must not trust this outcome, because a proxy may have sent an earlier copy of the request.
EXPIRED = {"type": "/problems/request-expired", "status": 410, "detail": "", "outcome": "not_applied"}


class ClusterTimeTests(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.monotonic, self.wall, self.cluster = 1000, 2000, 3000
        self.methods = []
        self.during_request = lambda: None

        for module in (call, clock, connections, transport):
            self.enterContext(mock.patch.object(module, "monotonic", lambda: self.monotonic, create=True))
        self.enterContext(mock.patch.object(time, "time", lambda: self.wall))
        self.enterContext(mock.patch("aiohttp.ClientSession.request", self.respond))

        self.client = await self.enterAsyncContext(quorate.asyncio.Client(hedge_delay=600))
        await self.client.increment("a")
        self.methods.clear()

    def advance(self, monotonic=0, wall=0, cluster=0):
        self.monotonic += monotonic
        self.wall += wall
        self.cluster += cluster

    async def respond(self, method, url, headers, **_):
        self.methods.append(method)
        now_ms = self.cluster * 1000
        is_expired = int(headers.get("X-Quorate-Valid-Until-Ms", now_ms)) < now_ms
        document = EXPIRED if is_expired else {"status": 200, "value": 1}
        status = document["status"]
        if url.path == "/v1/batch":
            status, document = 200, {"results": [document]}

        self.during_request()
        content = mock.Mock(readany=mock.AsyncMock(side_effect=[json.dumps(document).encode(), b""]))
        return mock.Mock(status=status, headers={"X-Quorate-Cluster-Time-Ms": str(now_ms)}, content=content)

    async def test_write_probes_only_if_the_estimate_is_outdated(self):
        for monotonic, wall, expected in [
            (60, 60, ["PATCH"]),
            (10, 10.5, ["PATCH"]),
            (61, 61, ["GET", "PATCH"]),
            (60, 60.5, ["GET", "PATCH"]),
            (60.5, 60, ["GET", "PATCH"]),
            (0, 1, ["GET", "PATCH"]),
            (0, -1, ["GET", "PATCH"]),
            (-61, -61, ["GET", "PATCH"]),
        ]:
            with self.subTest(monotonic=monotonic, wall=wall):
                self.methods.clear()
                self.advance(monotonic, wall)
                await self.client.increment("a")
                self.assertEqual(self.methods, expected)

    async def test_sleep_during_an_attempt_outdates_the_time_in_its_response(self):
        self.during_request = lambda: self.advance(wall=30, cluster=30)
        await self.client.increment("a")

        self.during_request = lambda: None
        await self.client.increment("a")
        self.assertEqual(self.methods, ["PATCH", "GET", "PATCH"])

    async def test_slow_probe_replaces_an_outdated_estimate(self):
        self.advance(wall=30, cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        await self.client.increment("a")
        self.assertEqual(self.methods, ["GET", "PATCH"])

    async def test_expired_write_is_unknown_and_its_slow_response_replaces_the_estimate(self):
        self.advance(cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        with self.assertRaises(quorate.RequestExpired) as raised:
            await self.client.increment("a")
        self.assertEqual(raised.exception.outcome, "unknown")

        self.assertEqual(await self.client.increment("a"), 1)
        self.assertEqual(self.methods, ["PATCH", "PATCH"])

    async def test_expired_write_in_a_batch_is_unknown_and_its_slow_response_replaces_the_estimate(self):
        self.advance(cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        [error] = await self.client.batch([quorate.Increment("a")])
        self.assertEqual((type(error), error.outcome), (quorate.RequestExpired, "unknown"))

        self.assertEqual(await self.client.batch([quorate.Increment("a")]), [1])
        self.assertEqual(self.methods, ["POST", "POST"])
