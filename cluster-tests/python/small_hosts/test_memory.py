"""Checks that the kernel kills no node for lack of memory in a small container, which is a memory cgroup here.

Most tests set `memory-max` as high as the node allows. They fill the cache, and then add work that needs more memory,
such as snapshots, restarts, imports, many writers or fragmentation.
"""

import contextlib
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from small_hosts.host import MIB, Container, await_identical, data_groups, mount_volume, read, value_of, write
from support.cluster import Cluster, Redis
from support.processes import wait_until
from support.resp import Connection, call

# The nodes' files must be on disk, because files in a tmpfs count towards the memory limit.
pytestmark = pytest.mark.on_disk

LIMITS_MIB = [128, 256, 512]
# What a key takes in addition to its value, at least.
KEY_BYTES = 24
# The numbers of the keys with values of 2 kB, and of those with 20 kB that replace them.
SMALL_KEYS = range(76_000)
LARGE_KEYS = range(100_000, 120_000)


def mapped_bytes(node):
    """The pages of the program, which the kernel can evict."""
    return node.statistic("status", "RssFile") * 1024


class Containers:
    """A cluster with one container for each limit."""

    def __init__(self, testbed, limits_mib):
        # 25/32 is 100 MiB of every 128. That is more than fits, so each node lowers the setting to the most
        # that its container allows.
        flags = ["--maxmemory-policy", "allkeys-lru", "--memory-max", f"{max(limits_mib) * 25 // 32}MiB"]
        self.flags = flags
        self.cluster = Cluster(
            testbed, size=len(limits_mib), groups=len(limits_mib), flags=flags, rebalance=True, timeout_s=180
        )
        self.nodes = list(self.cluster.nodes)
        self.containers = [Container(node, limit) for node, limit in zip(self.nodes, limits_mib)]
        self.peaks = {}

    def memory_max(self):
        return min(int(call(node.resp, "CONFIG", "GET", "maxmemory")[1]) for node in self.nodes)

    def end_phase(self, name):
        assert [container.kills() for container in self.containers] == [0] * len(self.containers), name
        assert all(node.is_running() for node in self.nodes), name
        self.peaks[name] = max(node.peak_rss() - mapped_bytes(node) for node in self.nodes) // MIB
        for node in self.nodes:
            node.reset_peak_rss()

    def replace_last_node(self, limit_mib):
        lost = self.nodes.pop()
        lost.kill()
        new = self.cluster.add()
        new.command += self.flags
        self.containers.append(Container(new, limit_mib))
        new.restart()
        self.nodes.append(new)
        self.nodes[0].cli("node", "remove", lost.id, "--yes")
        for group in data_groups(new):
            wait_until("the new node votes", lambda group=group: new.id in new.replica(group)["voters"], 120)

    def report(self):
        print(f"\nmemory-max {self.memory_max() // MIB} MiB; peaks of anonymous memory in MiB: {self.peaks}")


def fill_and_recover(testbed, limits_mib, size):
    hosts = Containers(testbed, limits_mib)
    hosts.cluster.start()
    first = hosts.nodes[0]
    # Write twice as much as fits, so that keys are evicted.
    count = 2 * hosts.memory_max() // (size + KEY_BYTES)
    assert write(first.resp, range(count), size) == []
    assert call(first.resp, "DBSIZE") < count * 2 // 3
    hosts.end_phase("fill")

    for node in hosts.nodes:
        assert call(node.resp, "BGSAVE") == "Background saving started"
    assert write(first.resp, range(count, count * 9 // 8), size) == []
    for node in hosts.nodes:
        for group in data_groups(node):
            node.await_success("POST", f"/v1/cluster/groups/{group}/snapshot")
    # The restart has a snapshot to load, and a log to replay.
    last = count * 5 // 4
    assert write(first.resp, range(count * 9 // 8, last + 1), size) == []
    hosts.end_phase("snapshot")

    for node in hosts.nodes:
        node.kill()
        node.reset_peak_rss()
    hosts.cluster.start()
    with Connection(first.resp) as connection:
        assert connection.call("GET", f"key:{last}") == value_of(last, size)
    hosts.end_phase("restart")

    if len(hosts.nodes) > 1:
        hosts.replace_last_node(limits_mib[-1])
        await_identical(hosts.nodes)
        hosts.end_phase("replace")
    hosts.report()


@pytest.mark.parametrize("size", [1000, MIB])
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("limit_mib", LIMITS_MIB)
def test_fill_and_recover(testbed, limit_mib, nodes, size):
    fill_and_recover(testbed, [limit_mib] * nodes, size)


def test_tiny_values(testbed):
    fill_and_recover(testbed, [128], 100)


def test_unequal_limits(testbed):
    fill_and_recover(testbed, [512, 256, 128], 1000)


@pytest.mark.parametrize("size", [1000, MIB])
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("limit_mib", LIMITS_MIB)
def test_import_of_a_full_dump(testbed, limit_mib, nodes, size):
    # Redis gets the same setting as the nodes in `Containers`.
    redis = Redis(testbed, "--maxmemory", limit_mib * MIB * 25 // 32, "--maxmemory-policy", "allkeys-lru").start()
    assert write(redis.resp, range(limit_mib * MIB // size), size) == []
    call(redis.resp, "SAVE")
    redis.kill()
    hosts = Containers(testbed, [limit_mib] * nodes)
    first = hosts.nodes[0]
    if nodes == 1:
        first.data.mkdir()
        shutil.move(redis.dump, first.data)
        # Only a node without peers imports the dump in its directory. Remove the four arguments
        # `--seeds LIST --bootstrap-expect N`.
        seeds = first.command.index("--seeds")
        del first.command[seeds : seeds + 4]
        hosts.cluster.start()
    else:
        hosts.cluster.start()
        first.cli("import", redis.dump, "--allow-eviction")
    assert call(first.resp, "DBSIZE") * size > hosts.memory_max() // 2
    hosts.end_phase("import")
    hosts.report()


@pytest.mark.parametrize("clients, size", [(100, 100_000), (50, MIB)])
def test_many_writers_on_a_full_cache(testbed, clients, size):
    cluster = Cluster(testbed, size=1, groups=1, flags=["--maxmemory-policy", "allkeys-lru"])
    node = cluster.node(1)
    container = Container(node, 128)
    cluster.start()
    assert write(node.resp, range(8000), 10_000) == []

    def client(number):
        # The node may disconnect clients whose buffers do not fit.
        with contextlib.suppress(ConnectionError):
            write(node.resp, range(number * 100, number * 100 + 2 * MIB // size + 2), size)

    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(client, range(clients)))
    assert (container.kills(), call(node.resp, "SET", "key", "value")) == (0, "OK")


def start_for_fragmentation(testbed, limits_mib, policy):
    """Node 1 leads all groups, and has a cache full of values of 2 kB."""
    # 176 MiB is the most that a container of 256 MiB allows (docs/reference/limits.md).
    flags = ["--maxmemory-policy", policy, "--memory-max", "176MiB"]
    cluster = Cluster(testbed, size=len(limits_mib), groups=len(limits_mib), flags=flags, timeout_s=180)
    containers = [Container(node, limit) for node, limit in zip(cluster.nodes, limits_mib)]
    leader = cluster.start().node(1)
    for group in data_groups(leader):
        leader.make_leader(group)
    assert write(leader.resp, SMALL_KEYS, 2000) == []
    return cluster, containers


@contextlib.contextmanager
def no_node_killed(containers):
    """Reports a kill instead of the broken connection that it causes."""
    try:
        yield
    finally:
        assert [container.kills() for container in containers] == [0] * len(containers)
    nodes = [container.node for container in containers]
    print(f"\npeaks of anonymous memory in MiB: {[(node.peak_rss() - mapped_bytes(node)) // MIB for node in nodes]}")


# With unequal limits, only a follower is short of memory.
FRAGMENTED_LIMITS_MIB = [[256], [256] * 3, [512, 512, 256]]


@pytest.mark.parametrize("popular_one_in", [4, 2])
@pytest.mark.parametrize("limits_mib", FRAGMENTED_LIMITS_MIB, ids=str)
def test_fragmented_node_evicts(testbed, limits_mib, popular_one_in):
    cluster, containers = start_for_fragmentation(testbed, limits_mib, "allkeys-lru")
    leader, smallest = cluster.nodes[0], cluster.nodes[-1]
    with no_node_killed(containers):
        for first in range(0, len(LARGE_KEYS), 1000):
            if first == 2000:
                # A snapshot retains the evicted values, while fragmentation grows.
                for node in cluster.nodes:
                    call(node.resp, "BGSAVE")
            # Reads keep every second or fourth small key from being evicted, so that the evictions leave
            # gaps in the heap that are too small for the large values.
            read(leader.resp, SMALL_KEYS[::popular_one_in])
            assert write(leader.resp, LARGE_KEYS[first : first + 1000], 20_000) == []
        await_identical(cluster.nodes)
    assert leader.api("GET", "/v1/cluster/nodes/1")["memory_bytes"] > 88 * MIB, "half of the cache stays in use"

    def memory_limit():
        return smallest.api("GET", f"/v1/cluster/nodes/{smallest.id}")["memory_max_bytes"]

    wait_until("the gaps no longer lower the limit", lambda: memory_limit() == 176 * MIB, 60)


@pytest.mark.parametrize("limits_mib", FRAGMENTED_LIMITS_MIB, ids=str)
def test_fragmented_node_fills_again_without_a_restart(testbed, limits_mib):
    cluster, containers = start_for_fragmentation(testbed, limits_mib, "noeviction")
    leader = cluster.node(1)
    with no_node_killed(containers), Connection(leader.resp) as connection:
        # Keep every fourth key, so that the freed memory consists of gaps that are too small for the large
        # values.
        for first in range(0, len(SMALL_KEYS), 1000):
            connection.call("DEL", *(f"key:{n}" for n in SMALL_KEYS[first : first + 1000] if n % 4))

        def writes_all():
            errors = write(leader.resp, LARGE_KEYS[:5000], 20_000)
            assert all(error.startswith("-OOM") and "fragmentation" in error for error in errors), errors
            return not errors

        wait_until("the gaps are closed", writes_all, 60)
        assert call(leader.resp, "EXISTS", *(f"key:{n}" for n in SMALL_KEYS[::4])) == len(SMALL_KEYS) // 4
        await_identical(cluster.nodes)


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
@pytest.mark.parametrize("limit_mib", [128, 512])
def test_data_directory_on_a_tmpfs(testbed, limit_mib, policy):
    cluster = Cluster(testbed, size=1, groups=1, flags=["--maxmemory-policy", policy])
    node = cluster.node(1)
    mount_volume(node, 4096)
    containers = [Container(node, limit_mib)]
    cluster.start()
    numbers = range(2 * limit_mib * MIB // 10_000)
    with no_node_killed(containers):
        assert write(node.resp, numbers, 10_000, keys=100) == []
        errors = write(node.resp, numbers, 10_000)
        assert bool(errors) == (policy == "noeviction") and all(error.startswith("-OOM") for error in errors), errors
        assert call(node.resp, "DBSIZE") * 10_000 > limit_mib * MIB // 10
        memory_max = call(node.resp, "CONFIG", "GET", "maxmemory")
        node.kill()
        node.restart()
        assert call(node.resp, "CONFIG", "GET", "maxmemory") == memory_max
        call(node.resp, "FLUSHALL")
        wait_until("writes resume", lambda: call(node.resp, "SET", "key", "value"))
        assert write(node.resp, numbers, 10_000, keys=100) == []


def test_read_that_does_not_fit_is_refused(testbed):
    cluster = Cluster(testbed, size=1, groups=1)
    Container(cluster.node(1), 128)
    with Connection(cluster.start().node(1).resp) as connection:
        for number in range(5000):
            connection.call("HSET", "hash", number, value_of(number, 10_000))
        assert "this node's memory allows" in connection.refusal("DUMP", "hash")
        script = "return #redis.call('HGETALL', 'hash')"
        assert "this node's memory allows" in connection.refusal("EVAL", script, 0)


def test_lowered_limit_is_logged_and_keys_are_kept(testbed):
    cluster = Cluster(testbed, size=1, groups=1, flags=["--maxmemory-policy", "noeviction", "--memory-max", "200MiB"])
    node = cluster.node(1)
    container = Container(node, 128)
    cluster.start()
    assert "lowered --memory-max from 200MiB to 73MiB" in node.output() and "memory plan" in node.output()
    assert write(node.resp, range(200_000), 1000)[0].startswith("-OOM")
    keys = call(node.resp, "DBSIZE")
    with Connection(node.resp) as connection:
        assert "exceeds" in connection.refusal("SET", "large", bytes(20 * MIB))
    node.kill()
    node.restart()
    assert (call(node.resp, "DBSIZE"), container.kills()) == (keys, 0)


def test_container_that_is_too_small_is_refused(testbed):
    node = Cluster(testbed, size=1, groups=1).node(1)
    Container(node, 40)
    assert node.start().wait() != 0
    assert "needs at least 48MiB" in node.output()
