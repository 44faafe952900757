"""Checks that the official client can write again within seconds after wrong clocks have been corrected.

The client states the cluster time at which each write stops being valid, and a group refuses a write that states no
later time than one of its expired records. A wrong clock can make a group remember a time that the cluster time has not
reached. The tests cause that with wall clocks. A running node's boot clock can only be moved in the simulator.
"""

import os
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest

from support import ROOT
from support.clocks import WallClock
from support.cluster import Cluster
from support.processes import environment, run, wait_until

DAY_S = 86_400
TWELVE_HOURS_MS = 12 * 3_600_000
GROUP = 1
ROOT_TOKEN = "root-token-of-the-tests-0123456789abcdef"
# How long writes may fail after the clocks are right. The defect lasts for minutes or for a day.
RECOVERY_S = 20
INCREMENT = {"op": "incr", "init": 0}


@pytest.fixture(scope="module")
def python(module_testbed):
    """An interpreter that has the client package: the one in QUORATE_PACKAGES, or a new one."""
    if directory := os.environ.get("QUORATE_PACKAGES"):
        return ROOT / directory / "python/bin/python"
    run(ROOT / "cluster-tests/python/compat/packages/install", module_testbed.directory, "python")
    return module_testbed.directory / "python/bin/python"


class Incrementer:
    """One official client, which keeps its estimate of the cluster time for as long as the test runs."""

    def __init__(self, python, cluster, token):
        command = [python, Path(__file__).with_name("incrementer.py"), *(node.endpoint for node in cluster.nodes)]
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self.process = subprocess.Popen(command, env=environment({"TOKEN": token}), **options)
        cluster.testbed.enter_context(self.process)
        self.applied = 0
        self.unknown = 0
        self.last_line = ""

    def increment(self):
        """Returns whether the increment has succeeded."""
        self.process.stdin.write("\n")
        self.last_line = self.process.stdout.readline().strip()
        assert self.last_line, "the client has exited"

        self.applied += self.last_line.isdigit()
        self.unknown += self.last_line.startswith("unknown")
        return self.last_line.isdigit()

    def assert_recovers(self):
        """Checks that an increment succeeds soon, and that none fails after it."""
        deadline = time.monotonic() + RECOVERY_S
        while not self.increment():
            assert time.monotonic() < deadline, f"writes still fail: {self.last_line}"
        for _ in range(20):
            assert self.increment(), self.last_line


class Secured:
    """Three nodes with authentication and adjustable wall clocks, and a token that expires in twelve hours."""

    def __init__(self, testbed):
        root = testbed.directory / "root-token"
        root.touch(0o600)
        root.write_text(ROOT_TOKEN)
        self.cluster = Cluster(testbed, groups=1, token=ROOT_TOKEN, flags=["--auth", "yes", "--root-token-file", root])
        self.clocks = [WallClock(node) for node in self.cluster.nodes]
        self.node = self.cluster.start().node(1)

    def create_token(self):
        body = {"name": "app", "allow": ["~* +@all -@admin"], "expires_in_ms": TWELVE_HOURS_MS}
        return self.node.api("POST", "/v1/tokens", body)["token"]

    def restart(self, offset_s, nodes=None):
        """Kills the nodes, or else all nodes, and starts them with wall clocks that are ahead by `offset_s`."""
        for node in nodes or self.cluster.nodes:
            node.kill()
            self.clocks[node.id - 1].step(offset_s)
        self.cluster.start()

    def cluster_time_ms(self):
        def header():
            with urllib.request.urlopen(f"{self.node.url}/readyz") as response:
                return response.headers["X-Quorate-Cluster-Time-Ms"]

        return int(wait_until("the node knows the cluster time", header))

    def write_once(self, validity_ms):
        """Increments the key `once`, and returns a function that sends a copy and returns its status."""
        headers = {"Idempotency-Key": "once", "X-Quorate-Valid-Until-Ms": self.cluster_time_ms() + validity_ms}

        def send_copy():
            return self.node.request("PATCH", "/v1/kv/default/once", INCREMENT, headers)[0]

        wait_until("the write is applied", lambda: send_copy() == 200)
        return send_copy

    def await_expiry(self):
        """Waits until the data group has no record. It sends no write, so the group stays idle."""

        def is_empty(node):
            return f'quorate_idempotency_bytes{{group="{GROUP}"}} 0\n' in node.api("GET", "/metrics").decode()

        # A node that has just started has no records either, until it has applied its log.
        self.node.await_success("GET", "/v1/kv/default/once")
        leader = self.cluster.node(self.node.api("GET", f"/v1/cluster/groups/{GROUP}")["leader"])
        wait_until("the records have expired", lambda: is_empty(leader))

    def assert_executed_once(self, send_copy, *clients):
        assert send_copy() == 410
        assert self.node.api("GET", "/v1/kv/default/once")["value"] == 1

        applied, unknown = sum(client.applied for client in clients), sum(client.unknown for client in clients)
        assert applied <= self.node.api("GET", "/v1/kv/default/counter")["value"] <= applied + unknown


def test_writes_resume_after_all_nodes_ran_briefly_with_clocks_a_day_ahead(testbed, python):
    secured = Secured(testbed)
    token = secured.create_token()

    # The token has expired by the wrong clocks, so the client that runs throughout uses the root token.
    veteran = Incrementer(python, secured.cluster, ROOT_TOKEN)
    secured.restart(DAY_S)
    veteran.assert_recovers()
    send_copy = secured.write_once(7_000)

    secured.restart(0)
    secured.await_expiry()
    veteran.assert_recovers()

    # The repair must not move the clock by which tokens expire, and must itself survive a restart.
    newcomer = Incrementer(python, secured.cluster, token)
    newcomer.assert_recovers()
    secured.restart(0)
    newcomer.assert_recovers()
    secured.assert_executed_once(send_copy, veteran, newcomer)


def test_writes_resume_after_a_data_group_has_resumed_with_a_clock_ahead(testbed, python):
    secured = Secured(testbed)
    client = Incrementer(python, secured.cluster, secured.create_token())

    # Node 3 becomes the data group's only voter, so its restart is an outage of that group alone.
    lone = secured.cluster.node(3)
    secured.node.make_leader(0)
    lone.make_leader(GROUP)
    for other in (1, 2):
        lone.await_success("DELETE", f"/v1/cluster/groups/{GROUP}/voters/{other}?wait=30s")
    client.assert_recovers()

    # This record expires early, and the group then remembers a time that is almost ten minutes ahead.
    send_copy = secured.write_once(590_000)
    secured.restart(DAY_S, [lone])
    secured.await_expiry()
    secured.clocks[lone.id - 1].step(0)

    client.assert_recovers()
    secured.assert_executed_once(send_copy, client)


def test_writes_resume_after_all_nodes_restart_with_clocks_a_day_behind(testbed, python):
    secured = Secured(testbed)
    client = Incrementer(python, secured.cluster, secured.create_token())

    # The meta group logs nothing while the data group's remembered time advances.
    client.assert_recovers()
    send_copy = secured.write_once(7_000)
    secured.await_expiry()

    secured.restart(-DAY_S)
    client.assert_recovers()
    secured.assert_executed_once(send_copy, client)
