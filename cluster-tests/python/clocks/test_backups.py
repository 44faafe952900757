"""Checks that a wrong wall clock neither stops scheduled backups, nor deletes them, nor misleads a restore.

The tests make a node's clock jump by up to a month. Two of them instead roll its data directory back to an earlier
copy, after which the newest data has lower versions than an existing backup.
"""

import json
import shutil

import pytest

from support.clocks import WallClock
from support.cluster import Cluster
from support.processes import wait_until
from support.resp import call

MONTH_S = 30 * 86_400


class Source:
    """A node with a schedule, and one key whose value shows which backup was restored."""

    def __init__(self, testbed, size=1):
        self.cluster = Cluster(testbed, size=size, groups=1)
        self.node = self.cluster.node(1)
        self.clock = WallClock(self.node)
        self.location = testbed.directory / "backups"
        self.location.mkdir()
        # Node 1, whose clock the tests change, leads group 0, the meta group that holds the cluster's own
        # state.
        self.cluster.start().node(1).make_leader(0)

    def schedule(self, every, full_every="1ms"):
        """Schedules backups. With the default of `full_every`, all are full ones."""
        self.node.cli("backup", "schedule", self.location, "--every", every, "--full-every", full_every, "--keep", "7d")

    def names(self):
        return {path.name for path in self.location.glob("*.quorate")}

    def next_backup(self, known):
        """Waits for a backup that is not among `known`, and until the schedule has deleted the expired ones."""
        name = min(wait_until("another backup is taken", lambda: self.names() - known, 30))
        taken_ms = next(backup["taken_ms"] for backup in self.listed() if backup["name"] == name)
        wait_until(
            "the schedule records it",
            lambda: abs(self.node.api("GET", "/v1/backup/schedule").get("last_ms", 0) - taken_ms) < 5000,
        )
        return name

    def listed(self):
        return json.loads(self.node.cli("--output", "json", "backup", "list", self.location).stdout)

    def restored_value(self):
        self.node.cli("backup", "restore", self.location, "--replace")
        return call(self.node.resp, "GET", "key")


@pytest.mark.parametrize("offset_s", [MONTH_S, -MONTH_S])
@pytest.mark.parametrize("full_every", ["1ms", "1d"])
def test_backups_continue_after_a_jump(testbed, offset_s, full_every):
    source = Source(testbed)
    call(source.node.resp, "SET", "key", "before")
    source.schedule(every="1h", full_every=full_every)
    taken = [source.next_backup(set())]

    call(source.node.resp, "SET", "key", "during")
    source.clock.step(offset_s)
    taken.append(source.next_backup(set(taken)))
    assert source.names() == set(taken)
    assert source.restored_value() == "during"

    call(source.node.resp, "SET", "key", "after")
    source.clock.step(0)
    taken.append(source.next_backup(set(taken)))
    assert [backup["name"] for backup in source.listed()] == taken
    assert ["-full-" in name for name in taken] == [True] + [full_every == "1ms"] * 2
    assert source.restored_value() == "after"
    assert "dated in the future or out of order" in source.node.cli("backup", "list", source.location).stderr


@pytest.mark.parametrize(("every", "offset_s"), [("1h", MONTH_S), ("7d", MONTH_S), ("7d", MONTH_S // 3)])
def test_start_with_a_clock_that_is_ahead_deletes_no_backup(testbed, every, offset_s):
    source = Source(testbed)
    source.schedule(every=every)
    first = source.next_backup(set())

    source.node.stop()
    source.clock.step(offset_s)
    source.node.restart()
    second = source.next_backup({first})
    source.clock.step(0)
    third = source.next_backup({first, second})
    assert [backup["name"] for backup in source.listed()] == [first, second, third]


def test_rollback_of_the_data_directory_is_reported_and_needs_a_name(testbed):
    source = Source(testbed)
    node, copy = source.node, testbed.directory / "copy"
    node.stop()
    shutil.copytree(node.data, copy)
    node.restart()
    for _ in range(50):
        call(node.resp, "SET", "key", "discarded")
    node.cli("backup", "create", source.location)
    before = source.names()

    # The clock is ahead, so that the times of the two backups differ by more than the tolerated skew.
    node.stop()
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)
    source.clock.step(5)
    node.restart()
    call(node.resp, "SET", "key", "current")
    source.schedule(every="1h")
    node.wait_until("reports it", lambda: "rollback" in node.api("GET", "/v1/cluster")["backups"]["detail"])
    (after,) = source.names() - before

    refused = node.cli("backup", "restore", source.location, "--replace", status=None)
    assert refused.returncode != 0
    assert "name a backup" in refused.stderr
    node.cli("backup", "restore", source.location, after, "--replace")
    assert call(node.resp, "GET", "key") == "current"


def test_backup_after_a_rollback_does_not_build_on_the_discarded_data(testbed):
    source = Source(testbed)
    node, copy = source.node, testbed.directory / "copy"
    node.stop()
    shutil.copytree(node.data, copy)
    node.restart()
    for _ in range(50):
        call(node.resp, "SET", "key", "discarded")
    node.cli("backup", "create", source.location)
    before = source.names()

    # The new write has a lower version than the base backup, so an incremental backup would omit it.
    node.stop()
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)
    node.restart()
    call(node.resp, "SET", "key", "current")
    source.schedule(every="1h", full_every="1d")
    node.wait_until("takes a backup", lambda: source.names() - before)
    (after,) = source.names() - before

    node.cli("backup", "restore", source.location, after, "--replace")
    assert call(node.resp, "GET", "key") == "current"


def test_schedule_that_was_set_during_a_jump_is_reported_and_continues(testbed):
    source = Source(testbed, size=3)
    source.clock.step(MONTH_S)
    source.schedule(every="1h")
    first = source.next_backup(set())

    other = source.cluster.node(2)
    wait_until("doctor reports the time", lambda: "d in the future" in other.cli("doctor", status=None).stdout)

    source.clock.step(0)
    source.next_backup({first})
    other.wait_until("reports no problem", lambda: other.api("GET", "/v1/cluster")["backups"]["state"] == "ok")
