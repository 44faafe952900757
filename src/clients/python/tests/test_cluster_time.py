"""The estimate of the cluster time, with controlled clocks and a scripted node."""

import re

from simulation import SimulatedTestCase

import quorate

# The client must not trust this outcome, because a proxy may have sent an earlier copy of the request.
EXPIRED = {"type": "/problems/request-expired", "status": 410, "detail": "", "outcome": "not_applied"}


class ClusterTimeTests(SimulatedTestCase):
    def setUp(self):
        super().setUp()
        self.methods = []
        self.during_request = lambda: None
        self.simulation.respond = self.respond

        self.connect("10.0.0.1", hedge_delay=600)
        self.finish(self.client.increment("a"))
        self.methods.clear()

    def advance(self, monotonic=0, wall=0, cluster=0):
        self.simulation.now += monotonic
        self.simulation.wall_offset += wall - monotonic
        self.simulation.cluster_offset += cluster - monotonic

    def respond(self, sent):
        self.methods.append(sent.method)
        valid_until = re.search(r"Valid-Until-Ms: (\d+)", sent.head)
        is_expired = valid_until and int(valid_until[1]) < self.simulation.cluster_ms()
        document = EXPIRED if is_expired else {"status": 200, "value": 1}

        self.during_request()
        return {"status": 200, "results": [document]} if sent.path == "/v1/batch" else document

    def finish(self, call):
        """Returns the result or the error of a call."""
        ended = self.simulation.start(call)
        while not ended:
            self.simulation.run_until(self.simulation.ms)
        return ended[1]

    def test_write_probes_only_if_the_estimate_is_outdated(self):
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
                self.finish(self.client.increment("a"))
                self.assertEqual(self.methods, expected)

    def test_sleep_during_an_attempt_outdates_the_time_in_its_response(self):
        self.during_request = lambda: self.advance(wall=30, cluster=30)
        self.finish(self.client.increment("a"))

        self.during_request = lambda: None
        self.finish(self.client.increment("a"))
        self.assertEqual(self.methods, ["PATCH", "GET", "PATCH"])

    def test_slow_probe_replaces_an_outdated_estimate(self):
        self.advance(wall=30, cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        self.finish(self.client.increment("a"))
        self.assertEqual(self.methods, ["GET", "PATCH"])

    def test_expired_write_is_unknown_and_its_slow_response_replaces_the_estimate(self):
        self.advance(cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        error = self.finish(self.client.increment("a"))
        self.assertEqual((type(error), error.outcome), (quorate.RequestExpired, "unknown"))

        self.assertEqual(self.finish(self.client.increment("a")), 1)
        self.assertEqual(self.methods, ["PATCH", "PATCH"])

    def test_expired_write_in_a_batch_is_unknown_and_its_slow_response_replaces_the_estimate(self):
        self.advance(cluster=30)
        self.during_request = lambda: self.advance(2, 2, 2)
        [error] = self.finish(self.client.batch([quorate.Increment("a")]))
        self.assertEqual((type(error), error.outcome), (quorate.RequestExpired, "unknown"))

        self.assertEqual(self.finish(self.client.batch([quorate.Increment("a")])), [1])
        self.assertEqual(self.methods, ["POST", "POST"])
