"""When and where the client sends its attempts, probes and lookups. The clock is controlled, so all times are exact."""

import math

from simulation import SimulatedTestCase

import quorate

A, B, C = "10.0.0.1", "10.0.0.2", "10.0.0.3"


class HedgeTests(SimulatedTestCase):
    def check_hedge_at(self, ms, **options):
        self.connect([A, B])
        self.simulation.latency[A] = math.inf
        ended = self.get_at(0, **options)

        self.simulation.run_until(ms - 1)
        self.assertEqual(self.requests(), [(0, A)])
        self.simulation.run_until(ms + 0.5)
        self.assertEqual((self.requests(), ended), ([(0, A), (ms, B)], [ms, None]))

    def test_hedge_follows_the_default_delay(self):
        self.check_hedge_at(300)

    def test_short_call_hedges_after_a_third_of_its_time(self):
        self.check_hedge_at(83, timeout=0.25)

    def test_no_call_hedges_before_20_ms(self):
        self.check_hedge_at(20, timeout=0.03)

    def test_first_write_succeeds_within_a_short_timeout(self):
        self.connect([A, B], timeout=0.25)
        self.simulation.latency[A] = math.inf
        ended = self.simulation.start(self.client.increment("k"))
        self.simulation.run_until(250)
        self.assertEqual(ended, [83, 1])

    def test_short_call_opens_an_idle_watch(self):
        self.connect(A, timeout=0.25)
        self.simulation.latency[A] = math.inf
        ended = self.simulation.start(self.client.watch().__aenter__())
        self.simulation.run_until(0)

        [socket] = self.simulation.sockets
        socket.response, socket.ready_at = b"HTTP/1.1 200 OK\r\n\r\n", 0
        self.simulation.run_until(749)
        self.assertEqual(ended, [])

        socket.response, socket.ready_at = b'event: progress\nid: c1\ndata: {"age_ms":0}\n\n', 0
        self.simulation.run_until(749)
        self.assertNotIsInstance(ended[1], quorate.Error)

    def test_concurrent_writes_share_a_probe_unless_it_would_hedge_too_late(self):
        self.connect([A, B])
        self.simulation.latency[A] = math.inf
        writes = [self.simulation.start(self.client.increment("k")) for _ in range(10)]
        short = self.simulation.start(self.client.increment("k", timeout=0.25))
        self.simulation.run_until(300)
        self.assertEqual(self.probes(), [(0, A), (0, A), (83, B), (300, B)])
        self.assertEqual((short, writes), ([83, 1], [[300, 1]] * 10))


class AvoidanceTests(SimulatedTestCase):
    def setUp(self):
        super().setUp()
        self.connect([A, B])
        self.simulation.latency[A] = math.inf

    def test_endpoint_is_avoided_a_whole_delay_after_a_cancelled_request(self):
        self.get_at(0, timeout=0.01)
        self.get_at(299, timeout=0.01)
        self.get_at(300)
        self.assertEqual(self.requests(), [(0, A), (299, A), (300, B)])

    def test_silence_starts_again_with_a_response_while_another_request_is_in_flight(self):
        self.get_at(0, timeout=0.25)
        self.simulation.latency[A] = 0
        self.get_at(50)
        self.simulation.latency[A] = math.inf
        self.get_at(349, timeout=0.01)
        self.get_at(351)
        self.assertEqual(self.requests(), [(0, A), (50, A), (83, B), (349, A), (351, B)])

    def test_one_probe_a_second_restores_the_endpoint(self):
        for ms in range(0, 3000, 50):
            self.get_at(ms + 1 if ms else 0)
        self.simulation.latency[A] = 0
        self.assertEqual([address for ms, address in self.requests() if ms >= 300 and address == A], [])

        self.get_at(3400)
        self.get_at(3401)
        self.assertEqual([(ms // 100, address) for ms, address in self.probes()], [(13, A), (23, A), (34, A)])
        self.assertEqual(self.requests()[-2:], [(3400, B), (3401, A)])

    def test_idle_client_does_nothing_and_time_restores_no_endpoint(self):
        self.get_at(0)
        self.simulation.run_until(300)
        self.assertEqual(self.simulation.tasks, {})

        self.get_at(600_000)
        self.assertEqual((self.requests()[-1], self.probes()), ((600_000, B), [(600_000, A)]))


class NameTests(SimulatedTestCase):
    def test_hedge_prefers_another_name_and_the_name_is_sent_as_the_host(self):
        self.simulation.names = {"first": (0, [A, B]), "second": (0, [C])}
        self.simulation.latency[A] = math.inf
        self.connect(["first", "second"])
        self.get_at(0)
        self.simulation.run_until(300)
        self.assertEqual(self.requests(), [(0, A), (300, C)])
        self.assertIn("Host: first:7070\r\n", self.simulation.sent[0].head)

    def test_unknown_name_is_looked_up_once_a_second_and_delays_no_call(self):
        for seconds, expected in [(0, [0, 1000, 2000]), (1.4, [0, 1500])]:
            with self.subTest(seconds):
                self.setUp()
                self.simulation.names = {"gone": (seconds, OSError("unknown"))}
                self.connect(["gone:1", "gone:2", B])
                for ms in range(0, 3000, 250):
                    self.assertEqual(self.get_at(ms), [ms, None])
                self.assertEqual([ms for ms, _ in self.simulation.lookups], expected)
                self.doCleanups()

    def test_call_without_an_address_is_not_applied(self):
        self.simulation.names = {"gone": (0.1, OSError("unknown"))}
        self.connect("gone")
        ended = self.simulation.start(self.client.increment("k"))
        self.simulation.run_until(5000)
        self.assertEqual((type(ended[1]), ended[1].outcome), (quorate.Unreachable, "not_applied"))
        self.assertEqual([ms for ms, _ in self.simulation.lookups], [0, 1000, 2000, 3000, 4000])

    def test_one_call_follows_a_name_that_has_moved_from_a_silent_address(self):
        self.simulation.names = {"name": (0, [A])}
        self.simulation.latency[A] = math.inf
        self.connect("name")
        ended = self.get_at(0)
        self.simulation.names = {"name": (0, [B])}
        self.simulation.run_until(5000)
        self.assertEqual((ended, self.requests()[-1]), ([1500, None], (1500, B)))

    def check_dial(self, ms, lookup, expected):
        self.simulation.names = {"name": (0, [A])}
        self.simulation.latency[A] = math.inf
        self.connect("name")
        self.get_at(0, timeout=0.01)  # It leaves no connection, so that the next call must dial.
        self.simulation.latency[A] = 0
        self.get_at(20)
        self.simulation.sockets[0].recv = lambda _: b""

        self.simulation.names["name"] = lookup
        self.get_at(ms)
        self.simulation.run_until(ms + 1000)
        self.assertEqual(self.requests()[2:], [expected])

    def test_address_is_dialled_at_once_for_30_seconds(self):
        self.check_dial(30_000, (0.1, [B]), (30_000, A))

    def test_older_address_waits_for_a_lookup(self):
        self.check_dial(30_001, (0.1, [B]), (30_101, B))

    def test_older_address_waits_for_at_most_a_hedge_delay(self):
        self.check_dial(30_001, (5, [B]), (30_301, A))

    def test_failed_lookup_keeps_the_address(self):
        self.check_dial(30_001, (0.1, OSError("unknown")), (30_101, A))


class QueueTests(SimulatedTestCase):
    def test_calls_queue_in_order_and_time_in_the_queue_causes_no_hedge(self):
        self.connect([A, B], max_connections=2)
        self.simulation.latency[A] = 0.2
        for index in range(6):
            self.get_at(0, str(index))
        self.simulation.run_until(1000)

        sent = [(sent.ms, sent.address, sent.path[-1]) for sent in self.simulation.sent]
        self.assertEqual(sent, [(index // 2 * 200, A, str(index)) for index in range(6)])
        self.assertEqual(len(self.simulation.sockets), 2)

    def test_queue_of_a_silent_endpoint_moves_after_the_hedge_delay(self):
        self.connect([A, B], max_connections=1)
        self.simulation.latency[A] = math.inf
        calls = [self.get_at(ms) for ms in (0, 100, 200)]
        self.simulation.run_until(1000)
        self.assertEqual((calls, self.requests()), ([[300, None]] * 3, [(0, A)] + [(300, B)] * 3))

    def test_write_that_never_leaves_the_queue_is_not_applied(self):
        self.connect(A, max_connections=1)
        self.get_at(0)
        self.simulation.latency[A] = math.inf
        self.get_at(0)
        ended = self.simulation.start(self.client.increment("k", timeout=1))
        self.simulation.run_until(1000)
        self.assertEqual((ended[0], type(ended[1]), ended[1].outcome), (1000, quorate.Unreachable, "not_applied"))

    def test_limit_below_one_is_refused(self):
        self.assertRaisesRegex(ValueError, "max_connections 0", quorate.Client, max_connections=0)
