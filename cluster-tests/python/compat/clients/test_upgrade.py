"""A mixed cluster: three nodes are upgraded one at a time from the binary of --upgrade. One test keeps the cluster
version and rolls the nodes back, and another lets the version rise.

Two loads run throughout. The Python HTTP client records a history, which must be linearizable, and none of its calls may
fail. The workers of command_load.py send all kinds of commands, after which the replicas must be identical.

A restart applies the log again with the node's other binary, and a snapshot or a slot migration replaces a replica's
data with the leader's. Each of them can erase a difference, so the replicas are compared before each.
"""

import argparse
import asyncio
import binascii
import contextlib
import json
import re
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from compat.clients.command_load import KEYS, Commands, Worker, connect, execute
from compat.packages.harness import Origin, Scenario, Target
from compat.packages.workload import Workload
from support import NEWEST_VERSION, ROOT, TARGET
from support.cluster import Cluster, Node, Testbed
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
# Parts of the reasons for which a member holds the cluster version back.
OLDER_BUILD, NOT_CONNECTED, SETTING = "older build", "not connected", "--cluster-version-max"


class Versions(NamedTuple):
    """The old binary's cluster version, the new binary's newest one, and the one that it allows by default."""

    old: int
    new: int
    default: int


@pytest.fixture(scope="module")
def versions(options: argparse.Namespace) -> Versions:
    def version_of(binary: Path) -> int:
        with Testbed() as testbed:
            return Cluster(testbed, size=1, groups=1, binary=binary, opts_in=False).start().node(1).stored_version()

    versions = Versions(version_of(options.upgrade), NEWEST_VERSION, version_of(server_binary()))
    assert versions.new - versions.old in (0, 1), f"the version may rise only once after the baseline: {versions}"
    return versions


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

    def __init__(self, testbed, old, new, versions, mutant):
        self.versions = versions
        self.binaries = {"old": old, "new": new}
        self.mutants = {"old": "", "new": mutant}
        self.cluster = Cluster(testbed, groups=DATA_GROUPS, binary=old, opts_in=False).start()
        # The --cluster-version-max of a new binary whose test chooses none.
        self.version_max = None
        # The loads use the founders. `builds` also has the members that join later.
        self.nodes = list(self.cluster.nodes)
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

    def install(self, node: Node, build: str, version_max: int | None = None) -> None:
        """Stops the node if it runs, and selects the binary and the settings for its next start."""
        if node.is_running():
            node.stop()
        node.command[0] = self.binaries[build]
        node.env["QUORATE_MUTANT"] = self.mutants[build]

        # The old binary gets the variable too, as it does when only the image of a Helm release is rolled back.
        node.env.pop("QUORATE_CLUSTER_VERSION_MAX", None)
        if version_max := version_max or (self.version_max if build == "new" else None):
            node.env["QUORATE_CLUSTER_VERSION_MAX"] = version_max

    def restart_with(self, node: Node, build: str, version_max: int | None = None) -> None:
        self.install(node, build, version_max)
        self.builds[node] = build
        node.restart()

    def add_node(self) -> Node:
        """Returns a node with an empty directory, which has not started yet."""
        node = self.cluster.add()
        node.command += ["--rebalance", "no"]
        return node

    def change_voter(self, action: str, node: Node) -> None:
        """Adds the node to the voters of group 1, or removes it."""
        confirmation = ["--yes"] if action == "remove-voter" else []
        self.cli(self.nodes[0], "group", action, 1, node.id, *confirmation)

    def expect_version(self, version: int, holds: dict[Node, str]) -> None:
        """Waits until each running new node reports this version, and these holds with a part of their reason."""

        def reports(node: Node) -> bool:
            view = node.api("GET", "/v1/cluster")
            assert view["cluster_version"] <= version, f"the version has risen in the cluster {self}: {view}"
            reasons = {hold["node"]: hold["reason"] for hold in view["version_held_by"]}
            is_explained = all(reason in reasons.get(member.id, "") for member, reason in holds.items())
            return view["cluster_version"] == version and is_explained and len(reasons) == len(holds)

        reporters = [node for node, build in self.builds.items() if build == "new" and node.is_running()]
        expected = {member.id: reason for member, reason in holds.items()}
        for node in reporters:
            node.wait_until(f"reports version {version} and the holds {expected}", lambda: reports(node))

        # Every member stores the version before it rises, and none may store it while one holds it back.
        stored = {node.name: node.stored_version() for node in self.builds}
        assert set(stored.values()) == {version}, f"at cluster version {version}, the directories have {stored}"

        # `doctor` fails while the builds differ or a node is down, but a hold itself is only a note.
        status, doctor = self.cli(reporters[0], "status"), self.cli(reporters[0], "doctor", status=None)
        assert f"cluster version {version}" in status, status
        for member in holds:
            note = f"node {member.id} holds back the cluster version"
            assert note in status, status
            assert re.search(rf"^ok +versions +{note}", doctor, re.M), doctor

    def expect_directory_to_be_refused(self, node: Node) -> None:
        """Starts the old binary on the node's directory, and then the new one again."""
        self.install(node, "old")
        identity, logged = (node.data / "node.json").read_bytes(), len(node.output())

        assert node.start().wait() != 0
        assert f"format {self.versions.new}" in node.output()[logged:], node.tail()
        assert (node.data / "node.json").read_bytes() == identity
        self.restart_with(node, "new")

    def expect_no_member(self, node: Node) -> None:
        members = [member["id"] for member in self.nodes[0].api("GET", "/v1/cluster")["nodes"]]
        assert node.id not in members, f"the old binary has joined:\n{node.tail()}"
        # The node may exit when it is refused, or keep trying.
        with contextlib.suppress(ConnectionError):
            assert node.request("GET", "/readyz")[0] != 200, node.tail()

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

        # Every member has a replica of the meta group. A member that is down during a comparison has no other.
        excused = set() if all(member.is_running() for member in self.builds) else {0}
        assert result["checked_ms"] and set(result["incomplete"]) <= excused, f"some replicas were left out: {result}"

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

        # Until the new version is released, the default settings must keep a rollback possible.
        old, _, default = cluster.versions
        version_max = old if default > old else None
        for build in ("new", "old"):
            for node in cluster.nodes:
                await self.step(f"restarted {node.name}", cluster.restart_with, node, build, version_max)
                if cluster.nodes_with("old") and cluster.nodes_with("new"):
                    await self.use_both_binaries()
                elif build == "new":
                    await self.expect_holds(dict.fromkeys(cluster.nodes, SETTING) if version_max else {})

    async def expect_holds(self, holds: dict[Node, str]) -> None:
        await asyncio.to_thread(self.cluster.expect_version, self.cluster.versions.old, holds)

    async def raise_version(self) -> None:
        self.cluster.version_max = self.cluster.versions.new
        await self.step("took a backup", self.cluster.back_up)
        last = await self.hold_version_in_every_way()

        def release() -> None:
            self.cluster.restart_with(last, "new")
            self.cluster.expect_version(self.cluster.versions.new, {})

        await self.step("the version rose", release)
        await self.use_new_version()
        await self.refuse_old_binary()

    async def hold_version_in_every_way(self) -> Node:
        """Upgrades the founders. Returns a member that has joined meanwhile, whose setting holds the version back."""
        cluster = self.cluster
        first, second, third = cluster.nodes
        await self.step(f"restarted {first.name}", cluster.restart_with, first, "new")
        await self.expect_holds({second: OLDER_BUILD, third: OLDER_BUILD})

        joiner = cluster.add_node()
        await self.join(joiner)
        await self.expect_holds({second: OLDER_BUILD, third: OLDER_BUILD})

        # The joiner was last seen with the new binary, but it may return with the old one.
        await self.step(f"stopped {joiner.name}", joiner.stop)
        for node in (second, third):
            await self.step(f"restarted {node.name}", cluster.restart_with, node, "new")
        await self.expect_holds({joiner: NOT_CONNECTED})

        await self.step(f"rolled {joiner.name} back", cluster.restart_with, joiner, "old")
        await self.expect_holds({joiner: OLDER_BUILD})

        await self.step(f"{joiner.name} held the version", cluster.restart_with, joiner, "new", cluster.versions.old)
        await self.expect_holds({joiner: SETTING})
        return joiner

    async def join(self, node: Node) -> None:
        """Starts a node with the new binary, and makes it a voter of a data group for one comparison."""
        await self.step(f"{node.name} joined", self.cluster.restart_with, node, "new")
        await self.step(f"{node.name} became a voter", self.cluster.change_voter, "add-voter", node)
        await asyncio.to_thread(self.cluster.change_voter, "remove-voter", node)

    async def use_new_version(self) -> None:
        cluster = self.cluster
        first, second, _ = cluster.nodes
        await self.step("restored the old backup", cluster.restore)
        await self.step("moved slots", cluster.move_slots, 2)
        await self.step("sent snapshots", cluster.send_snapshots, first, second)

    async def refuse_old_binary(self) -> None:
        cluster = self.cluster
        await self.step("the old binary refused a directory", cluster.expect_directory_to_be_refused, cluster.nodes[2])

        # A node that starts later joins meanwhile, which shows that the old binary has had the time to join.
        outsider = cluster.add_node()
        cluster.install(outsider, "old")
        outsider.start()
        await self.join(cluster.add_node())
        await asyncio.to_thread(cluster.expect_no_member, outsider)
        await asyncio.to_thread(cluster.expect_version, cluster.versions.new, {})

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


def upgrade_under_load(
    steps: Callable[[Upgrade], Awaitable[None]],
    testbed: Testbed,
    old: Path,
    versions: Versions,
    driver: list[Path],
    checker: list[Path],
    mutant: str = "",
) -> None:
    cluster = MixedCluster(testbed, old, server_binary("mutants" if mutant else ""), versions, mutant)

    async def scenario():
        async with Upgrade(cluster) as upgrade:
            await upgrade.start_loads(driver)
            await steps(upgrade)
            await upgrade.workload.stop()
            await upgrade.workload.check(checker, testbed.directory)
            print(f"{len(upgrade.workload.history)} operations are linearizable\n{upgrade.workload.report()}")
            print(f"{sum(worker.completed for worker in upgrade.workers)} steps of other commands")

    print()
    asyncio.run(scenario())


def test_cluster_is_upgraded_and_rolled_back_under_load(testbed, options, versions, driver, checker):
    upgrade_under_load(Upgrade.upgrade_and_roll_back, testbed, options.upgrade, versions, driver, checker)


def test_version_rises_once_no_member_holds_it_back(
    testbed: Testbed, options: argparse.Namespace, versions: Versions, driver: list[Path], checker: list[Path]
) -> None:
    if versions.new == versions.old:
        pytest.skip(f"both binaries have version {versions.new}")
    upgrade_under_load(Upgrade.raise_version, testbed, options.upgrade, versions, driver, checker)


def test_cluster_that_the_baseline_holds_back_needs_a_full_stop(
    testbed: Testbed, options: argparse.Namespace, versions: Versions
) -> None:
    cluster = Cluster(testbed, binary=options.upgrade, opts_in=False)
    for node in cluster.nodes:
        node.env["QUORATE_CLUSTER_VERSION_MAX"] = versions.old - 1
    first, *others = cluster.start().nodes
    first.api("PUT", "/v1/kv/default/before", {"value": 1})

    def install_new(node: Node) -> None:
        node.stop()
        node.command[0] = server_binary()
        del node.env["QUORATE_CLUSTER_VERSION_MAX"]

    install_new(first)
    assert first.start().wait() != 0
    assert f"runs version {versions.old}; stop all nodes first" in first.output(), first.tail()
    assert first.stored_version() == versions.old - 1
    others[0].api("PUT", "/v1/kv/default/during", {"value": 2})

    for node in others:
        install_new(node)
    for node in cluster.start().nodes:
        assert [node.api("GET", f"/v1/kv/default/{key}")["value"] for key in ("before", "during")] == [1, 2]
        node.wait_until("has the default version", lambda: node.stored_version() == versions.default)


def test_change_to_apply_in_one_binary_is_caught(testbed, options, versions, driver, checker):
    """The seeded bug changes only some bytes of strings that are soon overwritten, so only the comparison can find it.

    If QUORATE_BIN is set, that binary needs the Cargo feature `mutants`.
    """
    with pytest.raises(ReplicasDiffer) as caught:
        upgrade_under_load(
            Upgrade.upgrade_and_roll_back, testbed, options.upgrade, versions, driver, checker, mutant="pad-with-spaces"
        )
    print(caught.value)

    slots = {slot for mismatch in caught.value.mismatches for slot in mismatch["slots"]}
    assert slots and slots <= {binascii.crc_hqx(key, 0) % 16_384 for key in KEYS}
