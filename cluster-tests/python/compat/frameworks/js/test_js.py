"""Tests BullMQ, ioredis, node-redis and socket.io's Redis adapters. Every case must pass on Redis and on Quorate.

The npm packages ship without tests, so the cases are our own, one program per package. Each takes the ports of a
standalone server and of a Redis Cluster, and prints `ok CASE` or `not ok CASE: REASON`.
"""

import re
import shutil
from pathlib import Path

import pytest

from support import HOST
from support.cluster import Redis
from support.prerequisites import npm_install
from support.processes import free_port
from support.resp import call

PROGRAM_SECONDS_MAX = 120


@pytest.fixture(scope="module")
def programs(module_testbed):
    directory = shutil.copytree(Path(__file__).parent, module_testbed.directory / "js")
    npm_install(directory, "--omit=optional")
    return directory


@pytest.fixture(scope="module")
def ports(module_testbed, cluster):
    standalone = Redis(module_testbed).start()
    flags = ["--cluster-enabled", "yes", "--cluster-port", free_port(), "--cluster-announce-ip", HOST]
    clustered = Redis(module_testbed, *flags).start()
    call(clustered.resp, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    clustered.wait_until("serves all slots", lambda: "cluster_state:ok" in call(clustered.resp, "CLUSTER", "INFO"))
    return {"redis": [standalone.resp, clustered.resp], "quorate": [cluster.node(1).resp, cluster.node(1).resp_cluster]}


@pytest.mark.parametrize("name", ["bullmq", "ioredis", "redis", "socketio"])
def test_cases(testbed, programs, ports, name):
    for server in ports:
        testbed.start(server, "node", "--no-warnings", programs / f"{name}.js", *ports[server])
    for process in testbed.processes:
        passed = re.findall("(?m)^ok ", process.finish(PROGRAM_SECONDS_MAX))
        assert passed
        print(f"{name} on {process.name}: {len(passed)} ok")
