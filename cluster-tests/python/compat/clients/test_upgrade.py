"""A mixed cluster: three nodes are upgraded one at a time from the binary of --upgrade, and then rolled back.

Two loads run throughout. The Python HTTP client records a history, which must be linearizable, and none of its calls may
fail. The workers of command_load.py send all kinds of commands, after which the replicas must be identical.

A restart applies the log again with the node's other binary, and a snapshot or a slot migration replaces a replica's
data with the leader's. Each of them can erase a difference, so the replicas are compared before each.
"""

import asyncio
import binascii
import contextlib
import json
import re
import time

import pytest

from compat.clients.command_load import KEYS, Commands, Worker, connect, execute
from compat.packages.harness import Origin, Scenario, Target
from compat.packages.workload import Workload
from support import ROOT, TARGET
from support.cluster import Cluster
from support.prerequisites import server_binary
from support.processes import run

pytestmark = pytest.mark.upgrade

DATA_GROUPS = 3
ALL_GROUPS = range(DATA_GROUPS + 1)
# Group 1 has these slots in a new cluster.
MOVED_SLOTS = (0, 4_095)
# The worker at node N uses the database with this number plus N, and only the backup's keys use this one.
BACKUP_DATABASE = 10
# Every worker of the history completes this many iterations in each phase.
ITERATIONS = 5
# The nodes may be unoptimised, and the two loads use all of their CPU time.
TIMEOUT_MS = 30_000


@pytest.fixture(scope="module")
def checker():
    run("cargo", "build", "--locked", "-p", "quorate-checker", cwd=ROOT, timeout=None)
    return [TARGET / "debug/quorate-check"]


@pytest.fixture(scope="module")
def driver(module_testbed):
    packages = ROOT / "cluster-tests/python/compat/packages"
    run(packages / "install", module_testbed.directory, "python")
    return [module_testbed.directory / "python/bin/python", packages / "driver.py"]


class ReplicasDiffer(AssertionError):
    def __init__(self, mixed, mismatches):
        super().__init__(f"the replicas differ in the cluster {mixed}: {mismatches}")
        self.mismatches = mismatches


def comparable(entry):
    """Removes from an exported entry what a restore may change: the order of a set, and the exact expiry times."""
    entry["expires_at_ms"] = "expires_at_ms" in entry
    if entry.get("type") == "set":
        entry.get("value", []).sort()
    if entry.get("type") == "hash":
        # A hash is exported as a dump if its fields have expiry times, and the dump contains them.
        entry.pop("dump_b64", None)
    return entry


class MixedCluster:
    """A cluster whose nodes have the old or the new binary. All methods block."""

    def __init__(self, testbed, old, new, mutant):
        self.binaries = {"old": old, "new": new}
        self.mutants = {"old": "", "new": mutant}
        self.nodes = Cluster(testbed, groups=DATA_GROUPS, binary=old).start().nodes
        self.builds = dict.fromkeys(self.nodes, "old")
        self.backups = testbed.directory / "backups"
        self.saved = None

    def __str__(self):
        return "/".join(self.builds.values())

    def nodes_with(self, build):
        return [node for node in self.nodes if self.builds[node] == build]

    def cli(self, node, *arguments, **options):
        """Runs the command line of the node's own binary."""
        return run(node.command[0], "--endpoint", node.url, "--timeout", "60s", *arguments, **options).stdout

    def restart_with(self, node, build):
        node.stop()
        node.command[0] = self.binaries[build]
        node.env["QUORATE_MUTANT"] = self.mutants[build]
        self.builds[node] = build
        node.restart()

    def lead_all_groups(self, node):
        for group in ALL_GROUPS:
            node.make_leader(group)

    def compare_replicas(self):
        node = self.nodes[0]
        operation = node.api("POST", "/v1/cluster/verify?wait=50s")
        assert operation["state"] == "done", operation

        result = node.api("GET", "/v1/cluster")["consistency"]
        if result["mismatches"]:
            raise ReplicasDiffer(self, result["mismatches"])
        assert result["checked_ms"] and not result["incomplete"], f"not all replicas were compared: {result}"

    def move_slots(self, group):
        node = self.nodes[0]
        first, last = MOVED_SLOTS

        def owners():
            spans = node.api("GET", "/v1/cluster")["slots"]
            return {span["group"] for span in spans if span["first"] <= last and first <= span["last"]}

        assert group not in owners()
        self.cli(node, "slots", "move", first, last, "--to", group)
        node.wait_until(f"shows that group {group} has the slots", lambda: owners() == {group})

    def send_snapshots(self, leader, follower):
        """Stops the follower until the other nodes have purged the log that it lacks, in every group."""
        self.lead_all_groups(leader)
        follower.stop()
        ends = {group: leader.replica(group)["log_last"] for group in ALL_GROUPS}

        def is_purged(group):
            # The loads write nothing to the meta group, so each attempt changes the setting, which that group stores.
            for size in ("4KiB", "2KiB"):
                leader.api("PATCH", "/v1/cluster/config", {"snapshot-log": size})
            leader.api("POST", f"/v1/cluster/groups/{group}/snapshot")
            return (leader.replica(group)["log_first"] or 0) > ends[group] + 1

        for group in ALL_GROUPS:
            leader.wait_until(f"purges the log of group {group}", lambda: is_purged(group))
        # The default keeps enough of the log that a restarted node needs no snapshot.
        leader.api("PATCH", "/v1/cluster/config", {"snapshot-log": None})

        logged = len(follower.output())
        follower.restart()

        def has_installed(group):
            is_received = re.search(rf"receiving a snapshot group={group} ", follower.output()[logged:])
            return is_received and (follower.replica(group)["applied"] or 0) > ends[group]

        for group in ALL_GROUPS:
            follower.wait_until(f"installs a snapshot of group {group}", lambda: has_installed(group))

    def saved_keys(self, node):
        """Returns the entries of the backup's database by key. A restore omits the locks."""
        entries = map(json.loads, self.cli(node, "export", "-n", BACKUP_DATABASE).splitlines())
        return {entry["key"]: comparable(entry) for entry in entries if not entry["key"].startswith("lock:")}

    def back_up(self):
        node = self.nodes_with("old")[0]
        with connect(node, BACKUP_DATABASE) as connection:
            for step in Commands(seed=BACKUP_DATABASE).cycle():
                execute(connection, step)
        self.cli(node, "backup", "create", self.backups)
        self.saved = self.saved_keys(node)
        assert {entry.get("type") for entry in self.saved.values()} >= {None, "hash", "list", "set", "zset", "stream"}

    def restore(self):
        node = self.nodes_with("new")[0]
        with connect(node, BACKUP_DATABASE) as connection:
            connection.call("FLUSHDB")
        self.cli(node, "backup", "restore", self.backups, "-n", BACKUP_DATABASE)
        assert self.saved_keys(node) == self.saved


class Upgrade(contextlib.AsyncExitStack):
    """The steps of the test, and the two loads that run during them."""

    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster

    async def start_loads(self, driver):
        nodes = self.cluster.nodes
        self.workers = [Worker(node, BACKUP_DATABASE + node.id) for node in nodes]
        for worker in self.workers:
            self.callback(worker.task.cancel)

        origin = Origin()
        await origin.start()
        scenario = Scenario(Target("python-http-asyncio", "standalone", driver, nodes, origin))
        self.push_async_exit(lambda kind, error, traceback: scenario.close(passed=error is None))

        # Each client prefers another node, so that both binaries receive requests.
        drivers = {}
        for at, node in enumerate(nodes):
            endpoints = [other.url for other in nodes[at:] + nodes[:at]]
            drivers[node.name] = await scenario.driver(endpoints=endpoints, timeout_ms=TIMEOUT_MS, hedge_delay_ms=None)
        slots = (await asyncio.to_thread(nodes[0].api, "GET", "/v1/cluster"))["slots"]
        self.workload = Workload(drivers, slots, shares_accounts=False)
        self.callback(self.workload.cancel)
        await self.workload.start()

    async def step(self, description, action, *arguments):
        """Runs the action, waits until both loads have made progress after it, and compares the replicas."""
        start = time.monotonic()
        await asyncio.to_thread(action, *arguments)
        await asyncio.gather(self.workload.progress(ITERATIONS), *(worker.complete_cycle() for worker in self.workers))
        await asyncio.to_thread(self.cluster.compare_replicas)
        print(f"{self.cluster}: {description}, {time.monotonic() - start:.1f} s")

    async def upgrade_and_roll_back(self):
        cluster = self.cluster
        await self.step("took a backup", cluster.back_up)
        for build in ("new", "old"):
            for node in cluster.nodes:
                await self.step(f"restarted {node.name}", cluster.restart_with, node, build)
                if cluster.nodes_with("old") and cluster.nodes_with("new"):
                    await self.use_both_binaries()

    async def use_both_binaries(self):
        cluster = self.cluster
        [single], [other, _] = sorted(map(cluster.nodes_with, ("old", "new")), key=len)

        def direction(source, destination):
            return f"from {cluster.builds[source]} to {cluster.builds[destination]}"

        await self.step(f"the {cluster.builds[single]} binary led all groups", cluster.lead_all_groups, single)
        await self.step("restored the old backup", cluster.restore)

        await asyncio.to_thread(other.make_leader, 2)
        await self.step(f"moved slots {direction(single, other)}", cluster.move_slots, 2)
        await self.step(f"moved slots {direction(other, single)}", cluster.move_slots, 1)

        # Only the node with the single binary receives snapshots, so that the sender has the other binary even after
        # an election. That node is a new one in two of the four mixed clusters, and an old one in the other two.
        await self.step(f"sent snapshots {direction(other, single)}", cluster.send_snapshots, other, single)


def upgrade_under_load(testbed, old, driver, checker, mutant=""):
    cluster = MixedCluster(testbed, old, server_binary("mutants" if mutant else ""), mutant)

    async def scenario():
        async with Upgrade(cluster) as upgrade:
            await upgrade.start_loads(driver)
            await upgrade.upgrade_and_roll_back()
            await upgrade.workload.stop()
            await upgrade.workload.check(checker, testbed.directory)
            print(f"{len(upgrade.workload.history)} operations are linearizable\n{upgrade.workload.report()}")
            print(f"{sum(worker.completed for worker in upgrade.workers)} steps of other commands")

    print()
    asyncio.run(scenario())


def test_cluster_is_upgraded_and_rolled_back_under_load(testbed, options, driver, checker):
    upgrade_under_load(testbed, options.upgrade, driver, checker)


def test_change_to_apply_in_one_binary_is_caught(testbed, options, driver, checker):
    """The seeded bug changes only some bytes of strings that are soon overwritten, so only the comparison can find it.

    If QUORATE_BIN is set, that binary needs the Cargo feature `mutants`.
    """
    with pytest.raises(ReplicasDiffer) as caught:
        upgrade_under_load(testbed, options.upgrade, driver, checker, mutant="pad-with-spaces")
    print(caught.value)

    slots = {slot for mismatch in caught.value.mismatches for slot in mismatch["slots"]}
    assert slots and slots <= {binascii.crc_hqx(key, 0) % 16_384 for key in KEYS}
