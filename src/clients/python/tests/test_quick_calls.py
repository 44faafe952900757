"""The early hedge after quick calls. The clock is controlled, so all times are exact."""

import math
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from simulation import Sent, SimulatedTestCase

from quorate._http.messages import Kind, Request

A, B, C = "10.0.0.1", "10.0.0.2", "10.0.0.3"
Start = Callable[[], Coroutine[Any, Any, object]]


class QuickCallTests(SimulatedTestCase):
    def setUp(self) -> None:
        super().setUp()
        super().connect([A, B, C])

    def connect(self, endpoints: list[str], **options: object) -> None:
        """Replaces the client."""
        self.close(self.client)
        super().connect(endpoints, **options)

    def read(self) -> Coroutine[Any, Any, object]:
        return self.client.get("k")

    def write(self) -> Coroutine[Any, Any, object]:
        return self.client.increment("k")

    def make_calls(self, start: Start, latencies_ms: Iterable[int]) -> None:
        """Makes one call after another, for which every node takes these times."""
        for ms in latencies_ms:
            self.simulation.latency = dict.fromkeys([A, B, C], ms / 1000)
            ended = self.simulation.start(start())
            while not ended:
                self.simulation.run_until(self.simulation.ms + max(ms, 1))

    def attempts_of(self, start: Start, paused: Iterable[str] = (A,), for_ms: int = 2000) -> list[tuple[int, str]]:
        """Returns the attempts of one call, with the times since its start."""
        started_ms = self.simulation.ms
        self.simulation.sent.clear()
        self.simulation.latency = dict.fromkeys(paused, math.inf)
        self.simulation.start(start())
        self.simulation.run_until(started_ms + for_ms)
        return [(ms - started_ms, address) for ms, address in self.requests()]

    def use_latency(self, seconds_of: Callable[[Sent], float]) -> None:
        respond = self.simulation.respond

        def respond_later(sent: Sent) -> object:
            self.simulation.latency[sent.address] = seconds_of(sent)
            return respond(sent)

        self.simulation.respond = respond_later

    def test_early_hedge_needs_10_quick_calls_at_first_and_100_after_a_slow_one(self) -> None:
        for start in (self.read, self.write):
            for latencies_ms, hedge_ms in [
                ([19] * 9, 300),
                ([19] * 10, 80),
                ([0] * 200 + [21] + [0] * 99, 300),
                ([21] + [0] * 100, 80),
            ]:
                with self.subTest(start.__name__, calls=len(latencies_ms)):
                    self.connect([A, B])
                    self.make_calls(start, latencies_ms)
                    self.assertEqual(self.attempts_of(start), [(0, A), (hedge_ms, B)])

    def test_reads_and_writes_count_separately(self) -> None:
        for quick, other in [(self.read, self.write), (self.write, self.read)]:
            for start, hedge_ms in [(quick, 80), (other, 300)]:
                self.connect([A, B])
                self.make_calls(quick, [0] * 10)
                self.make_calls(other, [50])
                self.assertEqual(self.attempts_of(start), [(0, A), (hedge_ms, B)])

    def test_final_refusal_counts_and_a_retried_call_does_not(self) -> None:
        for status, hedge_ms in [(403, 300), (429, 80)]:
            self.connect([A, B])
            self.make_calls(self.write, [0] * 10)
            self.simulation.respond = lambda sent, status=status: {
                "status": status if sent.address == A else 200,
                "value": 1,
            }
            self.simulation.latency = {A: 0.05, B: 0.05}
            self.simulation.start(self.write())
            self.simulation.run_until(self.simulation.ms + 75)
            del self.simulation.respond
            self.simulation.run_until(self.simulation.ms + 100)
            self.assertEqual(self.attempts_of(self.write), [(0, A), (hedge_ms, B)])

    def test_second_hedge_follows_the_whole_delay(self) -> None:
        self.make_calls(self.read, [0] * 10)
        self.assertEqual(self.attempts_of(self.read, paused=[A, B]), [(0, A), (80, B), (380, C)])

    def test_calls_keep_hedging_early_until_the_whole_delay_makes_the_endpoint_avoided(self) -> None:
        self.make_calls(self.read, [0] * 10)
        attempts = [self.attempts_of(self.read, for_ms=ms) for ms in (100, 100, 101, 100)]
        self.assertEqual(attempts, [[(0, A), (80, B)]] * 3 + [[(0, B)]])

    def test_delay_that_the_application_has_set_stays_fixed(self) -> None:
        self.connect([A, B], hedge_delay=0.3)
        self.make_calls(self.read, [0] * 10)
        self.assertEqual(self.attempts_of(self.read), [(0, A), (300, B)])

    def test_other_rules_for_the_delay_still_apply(self) -> None:
        for start, hedge_ms in [
            (lambda: self.client.get("k", timeout=0.15), 50),
            (lambda: self.client.set("k", "x" * 2**20), 1080),
            (lambda: self.client.watch().__aenter__(), 300),
            (lambda: self.client._transport.send(Request(Kind.READ, "GET", "/v1/x", repr, wait=0.5)), 800),
        ]:
            self.connect([A, B])
            self.make_calls(self.read, [0] * 10)
            self.make_calls(self.write, [0] * 10)
            self.assertEqual(self.attempts_of(start, paused=[A, B], for_ms=hedge_ms + 1), [(0, A), (hedge_ms, B)])

    def test_time_in_the_queue_neither_counts_nor_delays_the_hedge(self) -> None:
        self.connect([A, B], max_connections=1)
        self.use_latency(lambda sent: 0.015 if len(self.simulation.sent) <= 10 else math.inf)
        started_ms = self.simulation.ms
        for _ in range(11):
            self.get_at(started_ms)
        self.simulation.run_until(started_ms + 299)
        self.assertEqual(self.requests()[10:], [(started_ms + 150, A), (started_ms + 230, B)])

    def test_no_write_of_500_a_second_outlasts_the_election(self) -> None:
        self.make_calls(self.write, [0] * 10)
        paused_ms = self.simulation.ms
        elected_at = self.simulation.now + 0.125
        self.use_latency(lambda sent: math.inf if sent.address == A else max(0.001, elected_at - self.simulation.now))

        writes = {}
        for ms in range(paused_ms, paused_ms + 500, 2):
            self.simulation.run_until(ms)
            writes[ms] = self.simulation.start(self.write())
        self.simulation.run_until(paused_ms + 1000)
        self.assertEqual(max(ended_ms - ms for ms, (ended_ms, _) in writes.items()), 125)
        self.assertEqual({result for _, result in writes.values()}, {1})

    def test_healthy_cluster_gets_hedges_for_less_than_1_percent_of_the_calls(self) -> None:
        for name, calls, hedges in [
            ("slow disks", ([(self.read, 1)] * 9 + [(self.write, 100)]) * 101, 0),
            ("long round trips", [(self.read, 100), (self.write, 101)] * 505, 0),
            ("reads that sometimes wait for a sync", ([(self.read, 1)] * 19 + [(self.read, 100)]) * 50, 1),
            ("the worst case", ([(self.write, 1)] * 100 + [(self.write, 100)]) * 10, 10),
        ]:
            with self.subTest(name):
                self.connect([A, B])
                self.simulation.sent.clear()
                for start, ms in calls:
                    self.make_calls(start, [ms])
                self.assertEqual(len(self.requests()) - len(calls), hedges)
                self.assertLess(hedges, len(calls) / 100)
