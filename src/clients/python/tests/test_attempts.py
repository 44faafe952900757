"""What the attempt hook reports, and how long an idle connection is reused."""

import asyncio
import time
from unittest import mock

from scripted import MISS, SILENCE, ScriptedTestCase

import quorate
from quorate._http.connection import Connection


class AttemptTests(ScriptedTestCase):
    def setUp(self) -> None:
        self.attempts: list[quorate.Attempt] = []

    async def test_malformed_response_is_lost_and_a_refusal_has_its_status(self) -> None:
        responses = iter([b"{", b"{}", {"status": 503}, MISS])
        endpoint = await self.endpoint(lambda _: next(responses))
        await (await self.connect(endpoint, on_attempt=self.attempts.append)).get("a")
        self.assertEqual([attempt.result for attempt in self.attempts], ["lost", "lost", 503, 404])

    async def test_attempt_that_never_leaves_the_queue_is_cancelled_and_has_a_duration(self) -> None:
        endpoint = await self.endpoint(lambda _: SILENCE)
        client = await self.connect(endpoint, max_connections=1, on_attempt=self.attempts.append)
        blocker = asyncio.ensure_future(client.get("a"))
        self.addCleanup(blocker.cancel)
        await endpoint.next_request()

        with self.assertRaises(quorate.Unreachable):
            await client.get("b", timeout=0.2)
        [attempt] = self.attempts
        self.assertEqual((attempt.kind, attempt.result), ("first", "cancelled"))
        self.assertGreater(attempt.duration, 0.1)

    async def test_idle_connection_is_reused_for_thirty_seconds(self) -> None:
        client = await self.connect(await self.endpoint(lambda _: MISS))
        dial = self.enterContext(mock.patch.object(Connection, "dial", autospec=True, side_effect=Connection.dial))
        for seconds, dials in [(0, 1), (25, 1), (25 + 31, 2)]:
            with mock.patch("quorate._http.pool.monotonic", lambda: time.monotonic() + seconds):
                await client.get("a")
            self.assertEqual(dial.call_count, dials)
