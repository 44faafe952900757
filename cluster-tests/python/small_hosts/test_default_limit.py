"""Checks that three nodes survive in containers with the default `memory-max`, which gives the keys most of the memory."""

import pytest

from small_hosts.host import MIB, Container, data_groups, throttled, value_of, write
from support.cluster import Cluster
from support.processes import wait_until
from support.resp import Connection, call

# The nodes' files must be on disk, because files in a tmpfs count towards the memory limit.
pytestmark = pytest.mark.on_disk

# Only keys with a TTL are evicted, so that the others show a lost write.
POLICY = ["--maxmemory-policy", "volatile-lru"]
# What a key with a TTL takes in addition to its value, at least.
KEY_BYTES = 50
CHUNK_BYTES = 4 * MIB


class Cache:
    """Three nodes in containers, and a client that overfills them."""

    def __init__(self, testbed, limit_mib, size, flags=()):
        self.limit_mib, self.size = limit_mib, size
        self.cluster = Cluster(testbed, size=3, groups=1, flags=[*POLICY, *flags], rebalance=True, timeout_s=300)
        self.nodes = list(self.cluster.nodes)
        self.containers = [Container(node, limit_mib) for node in self.nodes]
        self.written, self.ledger, self.peaks = 0, 0, {}
        self.cluster.start()

    def leader(self):
        running = [node for node in self.nodes if node.is_running()]
        return wait_until("a leader", lambda: [node for node in running if node.replica(1)["leader"] == node.id])[0]

    def followers(self):
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]

    def write(self, share):
        """Writes new keys with this share of a container's size, and a key without a TTL after each chunk."""
        port, count = self.leader().resp, max(1, CHUNK_BYTES // (self.size + KEY_BYTES))
        for _ in range(int(share * self.limit_mib * MIB) // CHUNK_BYTES):
            assert write(port, range(self.written, self.written + count), self.size, options=("EX", 86_400)) == []
            assert call(port, "SET", f"ledger:{self.ledger}", self.ledger) == "OK"
            self.written, self.ledger = self.written + count, self.ledger + 1

    def replace(self, lost):
        self.nodes.remove(lost)
        lost.kill()
        new = self.cluster.add()
        new.command += POLICY
        self.containers.append(Container(new, self.limit_mib))
        new.restart()
        self.nodes[0].cli("node", "remove", lost.id, "--yes")
        self.nodes.append(new)
        return new

    def await_voter(self, node):
        for group in data_groups(node):
            wait_until("the new node votes", lambda group=group: node.id in node.replica(group)["voters"], 300)

    def compare_replicas(self):
        """Returns false while a replica lags too far. Ticks advance the log, so only the cluster can compare large maps."""
        leader = self.leader()
        operation = leader.api("POST", "/v1/cluster/verify?wait=50s")
        result = leader.api("GET", "/v1/cluster")["consistency"]
        assert not result["mismatches"], result
        return operation["state"] == "done" and 1 not in result["incomplete"]

    def end_phase(self, name):
        assert [container.kills() for container in self.containers] == [0] * len(self.containers), name
        wait_until("all replicas have been compared", self.compare_replicas, 300, interval=1)
        self.peaks[name] = max(n.peak_rss() - n.statistic("status", "RssFile") * 1024 for n in self.nodes) // MIB
        for node in self.nodes:
            node.reset_peak_rss()


@pytest.mark.parametrize("limit_mib, size", [(256, 100), (256, 1000), (256, 100_000), (1024, 4000)])
def test_full_cache_survives_with_default_settings(testbed, limit_mib, size):
    cache = Cache(testbed, limit_mib, size)
    cache.write(0.8)
    # The keys' 60 % includes their read counts, which take up to 4 % and are not in this number.
    key_bytes = cache.leader().replica(1)["bytes"]
    assert key_bytes > 0.55 * limit_mib * MIB and call(cache.leader().resp, "DBSIZE") < cache.written
    cache.end_phase("fill")

    for node in cache.nodes:
        call(node.resp, "BGSAVE")
    cache.write(0.2)
    cache.end_phase("snapshot")

    with throttled(cache.followers()[0], percent=10):
        cache.write(0.4)
    cache.end_phase("throttle")

    # The node replays its own log, and then receives what it has missed.
    follower = cache.followers()[0]
    follower.kill()
    cache.write(0.2)
    follower.restart()
    cache.end_phase("restart")

    new = cache.replace(cache.leader())
    cache.write(0.1)
    cache.await_voter(new)
    cache.end_phase("replace")

    with Connection(new.resp) as connection:
        ledger = connection.pipeline([("GET", f"ledger:{number}") for number in range(cache.ledger)])
    assert [int(value) for value in ledger] == list(range(cache.ledger))
    print(f"\nkeys have {key_bytes / MIB / limit_mib:.1%}; peaks of anonymous memory in MiB: {cache.peaks}")


def test_value_above_the_lowered_limit_opens_replicates_and_migrates(testbed):
    cache = Cache(testbed, 256, 1000, flags=["--memory-max", "128MiB"])
    value = value_of(1, 8 * MIB)
    assert call(cache.leader().resp, "SET", "large", value) == "OK"

    for node in cache.nodes:
        node.stop()
        setting = node.command.index("--memory-max")
        del node.command[setting : setting + 2]
    cache.cluster.start()
    with Connection(cache.leader().resp) as connection:
        assert "exceeds" in connection.refusal("SET", "other", value)

    cache.await_voter(cache.replace(cache.leader()))
    node = cache.nodes[-1]
    node.cli("group", "add")
    node.cli("slots", "move", 0, 16_383, "--to", 2)
    wait_until("the slots have moved", lambda: data_groups(node) == [2])
    cache.end_phase("migrate")
    with Connection(node.resp) as connection:
        assert connection.call("GET", "large") == value
