"""Checks that a node keeps serving, and stops cleanly, when it logs to a terminal that is full and never read."""

import os
import pty
import subprocess

from support.cluster import Cluster
from support.processes import wait_until


def test_node_serves_and_stops_with_a_full_terminal(testbed):
    node = Cluster(testbed, size=1, groups=1, timeout_s=10).node(1)
    reader, terminal = pty.openpty()
    command = [*map(str, node.command), "--shutdown-delay", "0", "--log", "debug"]
    process = subprocess.Popen(command, stdout=terminal, stderr=terminal)
    try:
        wait_until("the node is ready", lambda: node.request("GET", "/readyz")[0] == 200)

        # Each change is logged, and together they exceed the terminal's buffer several times.
        for number in range(600):
            node.api("PUT", "/v1/namespaces/changing", {"eviction": ["none", "lru"][number % 2]})
        assert os.get_blocking(terminal), "other processes share this flag"

        process.terminate()
        assert process.wait(20) == 0
    finally:
        process.kill()
        process.wait()
        os.close(reader)
        os.close(terminal)
