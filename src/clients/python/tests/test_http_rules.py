"""The rules of the HTTP clients that need no network."""

import json
import os
import tempfile
import textwrap
import unittest
from pathlib import Path
from unittest import mock

import quorate
from quorate._http import refusals
from quorate._http.batch import BatchResults
from quorate._http.budget import Budget
from quorate._http.call import Incomplete
from quorate._http.endpoints import parse_endpoint
from quorate._http.messages import Response
from quorate._http.schedule import Schedule
from quorate._http.topology import Topology, slot_of


def response(status, document=None, headers=None):
    return Response(status, headers or {}, json.dumps(document).encode(), sent_at=0, sent_at_wall=0, seconds=0)


def problem(status, name, **fields):
    return {"type": f"/problems/{name}", "status": status, "detail": "", **fields}


class EndpointTests(unittest.TestCase):
    def test_default_port_depends_on_the_form(self):
        cases = {
            "node1": "http://node1:7070",
            "node1:7071": "http://node1:7071",
            "[::1]": "http://[::1]:7070",
            "http://node1": "http://node1:80",
            "https://node1/quorate/": "https://node1:443/quorate",
        }
        self.assertEqual({text: parse_endpoint(text) for text in cases}, cases)

    @mock.patch("ssl.create_default_context")
    def test_ca_file_is_refused_if_openssl_would_skip_a_certificate(self, _: mock.Mock) -> None:
        ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        path = Path(directory.name, "ca.pem")

        path.write_bytes(ca.encode("utf-8-sig") * 2 + textwrap.indent(ca, "# ").encode())
        quorate.Client(ca_file=path)

        mangled = [textwrap.indent(ca, "  "), ca[1:], ca.replace(" ", "\xa0")]
        for second in [*map(str.encode, mangled), ca.encode("utf-16"), b"0\x82\x03\n0\x82"]:
            path.write_bytes(ca.encode() + second)
            with self.subTest(second), self.assertRaisesRegex(ValueError, "a certificate cannot be read"):
                quorate.Client(ca_file=path)

    @mock.patch("ssl.create_default_context")
    def test_ca_or_client_certificate_requires_https(self, _):
        for options in [{"ca_file": os.devnull}, {"cert_file": "client.pem"}]:
            with self.subTest(**options):
                client = quorate.Client(["a", "b:80", "https://c"], **options)
                self.assertIn("['https://a:7070', 'https://b:80', 'https://c:443']", repr(client))
                self.assertIn("https://127.0.0.1:7070", repr(quorate.Client(**options)))
                with self.assertRaisesRegex(ValueError, "invalid endpoint 'HTTP://b'.*https"):
                    quorate.Client(["https://a", "HTTP://b"], **options)

    def test_invalid_endpoint_is_refused_without_its_credentials(self):
        for text in ["", "a b", "a:0", "a:x", "::1", "redis://a", "http://u:secret@a", "a?secret", "a#secret"]:
            with self.subTest(text), self.assertRaisesRegex(ValueError, "invalid endpoint") as raised:
                parse_endpoint(text)
            self.assertNotIn("secret", str(raised.exception))


class BudgetTests(unittest.TestCase):
    def exhaust(self, budget):
        return sum(budget.try_hedge() for _ in range(1000))

    def test_burst_counts_the_calls_in_flight_and_not_an_earlier_peak(self):
        budget = Budget(hedge_delay=1)
        for _ in range(100):
            budget.start_call()
        for _ in range(70):
            budget.end_call()
        # The burst, which is the most hedges (extra attempts) that may be sent at once, is 10 plus the calls in flight.
        self.assertEqual(self.exhaust(budget), 10 + 30)

    def test_ten_calls_pay_for_one_hedge(self):
        budget = Budget(hedge_delay=1)
        budget.start_call()
        self.exhaust(budget)
        for _ in range(50):
            budget.end_call()
            budget.start_call()
        self.assertEqual(self.exhaust(budget), 5)

    def test_one_hedge_is_forced_in_each_delay(self):
        budget = Budget(hedge_delay=1)
        self.assertEqual([budget.try_forced_hedge(now) for now in (5, 5.9, 6)], [True, False, True])


class ScheduleTests(unittest.TestCase):
    def setUp(self):
        self.origins = quorate.Client(["10.0.0.1", "10.0.0.2"])._transport._given
        [self.a], [self.b] = (origin.endpoints() for origin in self.origins)
        self.schedule = Schedule(self.origins)

    def test_avoided_endpoint_comes_before_one_that_is_silent(self):
        self.a.avoid(0)
        self.schedule.record_attempt(self.b)
        self.assertIs(self.schedule.choose(0, in_flight=[]), self.b)
        self.assertIs(self.schedule.choose(0, in_flight=[self.b]), self.a)

    def test_only_a_503_leaves_the_other_endpoints_available(self):
        # `choose` returns an endpoint, or else the time at which to choose again: 2 s, as the refusal has requested.
        for status, expected in [(503, self.b), (429, 2)]:
            schedule = Schedule(self.origins)
            schedule.record_attempt(self.a)
            schedule.record_failure(0, self.a, refusals.from_problem(status, {"retry_after_ms": 2000}))
            self.assertEqual(schedule.choose(0, in_flight=[]), expected)

    def test_backoff_doubles_up_to_its_limit(self):
        schedule = Schedule(self.origins[:1])
        for limit in [0.02, 0.04, 0.08, 0.16, 0.32, 0.4, 0.4]:
            schedule.record_attempt(self.a)
            schedule.record_failure(0, self.a, None)
            self.assertTrue(limit / 2 <= schedule.choose(0, in_flight=[]) <= limit)


class OutcomeTests(unittest.TestCase):
    def test_refusal_has_the_class_and_outcome_of_its_status_and_type(self):
        for status, document, expected in [
            (413, "a proxy", (quorate.Refused, "not_applied")),
            (502, "a proxy", (quorate.TransientRefusal, "unknown")),
            (502, problem(502, "origin-failed"), (quorate.Refused, "unknown")),
            (503, problem(503, "no-leader", outcome="not_applied"), (quorate.TransientRefusal, "not_applied")),
            (410, problem(410, "request-expired", outcome="unknown"), (quorate.RequestExpired, "unknown")),
        ]:
            refusal = refusals.from_response(response(status, document))
            self.assertEqual((type(refusal), refusal.outcome), expected)

    def test_retry_after_can_be_a_date(self):
        headers = {"date": "Mon, 01 Jan 2001 00:00:00 GMT", "retry-after": "Mon, 01 Jan 2001 00:00:07 GMT"}
        self.assertEqual(refusals.from_response(response(429, headers=headers)).retry_after, 7)

    def test_batch_keeps_settled_results_and_remembers_unknown_outcomes(self):
        busy = problem(503, "no-leader", outcome="not_applied")
        full = problem(507, "quota-exceeded", outcome="not_applied")
        batch = BatchResults([quorate.Increment(key) for key in "abc"], on_expired=self.fail)
        with self.assertRaises(Incomplete):
            batch.add(response(200, {"results": [{"status": 200, "value": 1}, problem(504, "timeout"), busy]}))
        batch.add(response(200, {"results": [busy, full, full]}))

        settled, *refused = batch.finish(is_uncertain=False)
        self.assertEqual([settled, *(error.outcome for error in refused)], [1, "unknown", "not_applied"])


class TopologyTests(unittest.TestCase):
    def test_slots_are_those_of_redis_cluster(self):
        self.assertEqual([slot_of(b"123456789"), slot_of(b"foo"), slot_of(b"a{foo}{b}")], [0x31C3, 12182, 12182])
        self.assertNotIn(slot_of(b"{}{foo}"), (slot_of(b""), 12182))
        self.assertNotEqual(slot_of(b"{foo"), 12182)

    def test_leader_is_preferred_only_if_every_node_leads_a_group(self):
        for leaders, expected in [([2, 1, 3], {2}), ([2, 2, 3], {1, 2})]:
            groups = [{"id": index, "leader": leader, "replicas": [1, 2]} for index, leader in enumerate(leaders)]
            nodes = [{"id": node, "url": f"http://node{node}"} for node in (1, 2, 3)]
            slots = [{"first": 0, "last": 16383, "group": 0}]
            topology = Topology({"cluster_id": "id", "nodes": nodes, "groups": groups, "slots": slots})
            self.assertEqual({topology.order(b"key")[0] for _ in range(200)}, expected)
            self.assertEqual(topology.first_choices(b"key"), expected)
