"""Checks that a node on a small volume (disk) never fills it so far that the node cannot recover.

Overwrites must always succeed. When the data no longer fits, the node must refuse writes, and deleting keys must
restore the service.
"""

import os
import shutil

import pytest

from small_hosts.host import MIB, await_identical, mount_volume, value_of, write
from support.cluster import Cluster
from support.processes import run, wait_until
from support.resp import Connection, call


def start(testbed, sizes_mib):
    cluster = Cluster(testbed, size=len(sizes_mib), groups=len(sizes_mib))
    for node, size_mib in zip(cluster.nodes, sizes_mib):
        mount_volume(node, size_mib)
    return cluster.start()


def fill_volume(node):
    """Takes all free space, as another program would. Returns the file."""
    ballast = node.data / "ballast"
    # dd ends with status 1 when the volume is full.
    run("dd", "if=/dev/zero", f"of={ballast}", "bs=64k", status=1)
    return ballast


def test_empty_node_uses_less_than_16_mib(testbed):
    node = Cluster(testbed, size=1, groups=1).start().node(1)
    call(node.resp, "SET", "key", "value")
    # Skip the `.end` file, whose name records how far the log reaches. It is empty, and the running node
    # can rename it at any time.
    used = sum(os.stat(file).st_blocks * 512 for file in node.data.rglob("*") if file.suffix != ".end")
    print(f"\nan empty node uses {used / MIB:.1f} MiB")
    assert used < 16 * MIB


@pytest.mark.parametrize(
    "sizes_mib, size",
    [([64], 1000), ([64], 100_000), ([256], 10_000), ([320], 10_000), ([64] * 3, 10_000), ([1024, 1024, 64], 10_000)],
    ids=str,
)
def test_overwrites_never_fail(testbed, sizes_mib, size):
    cluster = start(testbed, sizes_mib)
    assert write(cluster.node(1).resp, range(1024 * MIB // size), size, keys=1_000_000 // size) == []
    await_identical(cluster.nodes)


@pytest.mark.parametrize("remedy", ["DEL", "FLUSHALL"])
@pytest.mark.parametrize("sizes_mib", [[64], [320], [64] * 3], ids=str)
def test_deleting_keys_restores_service(testbed, sizes_mib, remedy):
    cluster = start(testbed, sizes_mib)
    node = cluster.node(1)
    # 1,100 values of 1,000 bytes for each MiB are slightly more than the volume holds.
    for error in write(node.resp, range(sizes_mib[0] * 1100), 1000) or ["no error"]:
        assert error.startswith("-OOM") and "disk" in error and "delete keys" in error, error
    keys = call(node.resp, "DBSIZE")
    for each in cluster.nodes:
        each.kill()
    cluster.start()
    assert call(node.resp, "DBSIZE") == keys
    with Connection(node.resp) as connection:
        assert connection.call("GET", "key:0") == value_of(0, 1000)
        connection.pipeline([("DEL", f"key:{n}") for n in range(keys // 2)] if remedy == "DEL" else [("FLUSHALL",)])
    wait_until("writes resume", lambda: call(node.resp, "SET", "key", "value"))
    # Overwrites of twice the volume's size show that the node frees its log again.
    assert write(node.resp, range(sizes_mib[0] * 2200), 1000, keys=1000) == []


def test_copies_that_do_not_fit_are_refused(testbed):
    with Connection(start(testbed, [64]).node(1).resp) as connection:
        connection.call("SET", "source", value_of(0, 500_000))
        replies = connection.pipeline_exact([("COPY", "source", f"copy:{n}") for n in range(300)])
        assert "disk" in replies[-1] and connection.call("DBSIZE") < 40


def test_flush_restores_service_after_the_volume_has_shrunk(testbed):
    node = start(testbed, [256]).node(1)
    assert write(node.resp, range(4000), 10_000) == []
    call(node.resp, "SAVE")
    (node.data / "ballast").write_bytes(bytes(shutil.disk_usage(node.data).free - 30 * MIB))
    wait_until("writes are refused", lambda: write(node.resp, range(1), 1))
    call(node.resp, "FLUSHALL")
    wait_until("writes resume", lambda: call(node.resp, "SET", "key", "value"))


@pytest.mark.parametrize("nodes", [1, 3])
def test_restart_on_a_volume_that_something_else_has_filled(testbed, nodes):
    cluster = start(testbed, [128] * nodes)
    node = cluster.node(1)
    assert write(node.resp, range(10_000), 1000) == []
    await_identical(cluster.nodes)
    call(node.resp, "SAVE")
    node.kill()
    ballast = fill_volume(node)
    assert shutil.disk_usage(node.data).free == 0
    node.start()
    node.await_success("GET", "/v1/raw/default/key:9999?consistency=local")
    if nodes == 1:
        with Connection(node.resp) as connection:
            assert "disk" in connection.refusal("SET", "key", "value")
    else:
        wait_until("it forwards a write", lambda: call(node.resp, "SET", "key", "value"))
    ballast.unlink()
    wait_until("writes resume", lambda: call(node.resp, "SET", "key", "value"))
    assert write(node.resp, range(20_000), 10_000, keys=100) == []
    await_identical(cluster.nodes)


def test_volume_that_is_too_small_is_refused(testbed):
    node = Cluster(testbed, size=1, groups=1).node(1)
    mount_volume(node, 16)
    assert node.start().wait() != 0
    assert "needs at least 32MiB" in node.output()
