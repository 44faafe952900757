"""Real Redis clients against a cluster of three nodes, on both ports.

A client runs a smoke test, then writes unique keys with single commands and pipelines. Meanwhile the leader that it is
connected to is killed and restarted; --grow and --upgrade select other disruptions. The client must recover through
its own retry logic, keep writing, and finally read every acknowledged write.

A client is a program `NAME plain|cluster PORT`. It prints a line every few acknowledged writes, and stops and prints a
summary when its stdin closes. A non-zero status means that a write was lost or the client did not recover.
"""

import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from support import TARGET
from support.cluster import DATA_GROUPS, Cluster
from support.prerequisites import npm_install, require, server_binary
from support.processes import run

HERE = Path(__file__).parent
# Progress lines that a client must print before its node is killed, and again to count as recovered.
LINES = 10
CLIENT_SECONDS_MAX = 120


@pytest.fixture(scope="module")
def cluster(module_testbed, options):
    groups = 6 if options.grow else DATA_GROUPS
    old = options.upgrade
    return Cluster(module_testbed, groups=groups, rebalance=options.grow, binary=old, opts_in=not old).start()


@pytest.fixture(scope="module")
def nodejs(module_testbed):
    return ["env", f"NODE_PATH={npm_install(module_testbed.directory, 'ioredis@6.2.0', 'redis@6.4.0')}", "node"]


@pytest.fixture
def program(request, name):
    if name == "redis-cli":
        require("redis-cli")
        return [HERE / "redis-cli.sh"]
    if name == "redis-py":
        return [sys.executable, HERE / "redis-py.py"]
    if name == "ioredis":
        return [*request.getfixturevalue("nodejs"), HERE / "ioredis.js"]
    run("cargo", "build", "--locked", "--target-dir", TARGET / "redis-rs", cwd=HERE / "redis-rs")
    return [TARGET / "redis-rs/debug/redis-rs-against-quorate"]


def port_of(cluster, mode):
    return cluster.node(1).resp if mode == "plain" else cluster.node(1).resp_cluster


def await_progress(client):
    expected = client.output().count("\n") + LINES
    client.wait_until(f"prints {expected} lines", lambda: client.output().count("\n") >= expected)


def kill_leader(cluster, client, knows_other_nodes):
    node = cluster.node(1)
    # The client is connected to node 1. Make it the leader of data group 1.
    node.make_leader(1)
    node.kill()
    try:
        if knows_other_nodes:
            await_progress(client)
    finally:
        node.restart()
    await_progress(client)


def grow(cluster, client):
    """Three more nodes join, receive replicas, are drained and leave."""

    def leaders():
        return [group["leader"] for group in cluster.node(1).api("GET", "/v1/cluster")["groups"]]

    added = [cluster.join() for _ in range(3)]
    for node in added:
        node.wait_until("leads a group", lambda: node.id in leaders())
        await_progress(client)
    cluster.node(1).cli("node", "remove", *(node.id for node in added), "--drain", "--yes")
    for node in added:
        node.kill()
        await_progress(client)


def upgrade_and_roll_back(cluster, client):
    for binary in (server_binary(), cluster.binary):
        for node in cluster.nodes:
            node.stop()
            node.command[0] = binary
            # A rise of the cluster version would rule out the rollback.
            node.env["QUORATE_CLUSTER_VERSION_MAX"] = node.stored_version()
            node.restart()
            await_progress(client)


def test_sentinel_replicas(cluster, nodejs):
    print(run(*nodejs, HERE / "sentinel-replicas.js", cluster.node(1).resp, timeout=CLIENT_SECONDS_MAX).stdout)


@pytest.mark.parametrize("mode", ["plain", "cluster"])
@pytest.mark.parametrize("name", ["redis-cli", "redis-py", "ioredis", "redis-rs"])
def test_no_write_is_lost(testbed, options, cluster, program, name, mode):
    deadline = time.monotonic() + CLIENT_SECONDS_MAX
    client = testbed.start(name, *program, mode, port_of(cluster, mode), stdin=subprocess.PIPE)
    await_progress(client)
    if options.grow:
        grow(cluster, client)
    elif options.upgrade:
        upgrade_and_roll_back(cluster, client)
    else:
        # redis-cli has one connection, in a cluster too.
        kill_leader(cluster, client, knows_other_nodes=mode == "cluster" and name != "redis-cli")
    client.popen.stdin.close()
    client.finish(deadline - time.monotonic())
    print(f"{name}, {mode}: {client.tail(1)}")


# redis-benchmark rejects a cluster with one master.
@pytest.mark.parametrize("mode", ["plain", "cluster"] if DATA_GROUPS > 1 else ["plain"])
@pytest.mark.parametrize("depth", [1, 16])
def test_redis_benchmark(cluster, mode, depth):
    require("redis-benchmark")
    flags = ["-p", port_of(cluster, mode), "-t", "set,get,incr", "-n", 2000, "-c", 20, "-r", 1000, "--csv", "-P", depth]
    if mode == "cluster":
        flags += ["--cluster", "--threads", 2]
        for number in (1, 2):
            cluster.node(number).make_leader(number)
    done = run("redis-benchmark", *flags, timeout=CLIENT_SECONDS_MAX)
    rates = re.findall(r'(?m)^"(SET|GET|INCR)","(\w+)', done.stdout)
    assert len(rates) == 3
    # This matches "Error" and "error".
    assert "rror" not in done.stdout + done.stderr
    print(f"redis-benchmark, {mode}, -P {depth}: requests a second: {dict(rates)}")
