"""Checks two clusters that mirror each other, after one of them has started with a wall clock that was ahead.

That cluster keeps the offset in its group time (the replicated clock of each group) even when the wall clock is
corrected, so its writes win conflicts against later writes of the other cluster. The test checks that a metric and the
mirrors report the offset, and that restoring a backup into a new cluster removes it.
"""

import re

import pytest

from support.clocks import WallClock
from support.cluster import Cluster
from support.processes import wait_until
from support.resp import call

TWO_HOURS_S = 7200
WARNING = "The group time of the"


def offsets(node):
    metrics = node.api("GET", "/metrics").decode()
    return [float(value) for value in re.findall(r"^quorate_group_time_offset_seconds\S* (\S+)$", metrics, re.M)]


def start_mirror(testbed, name, source, destination):
    return testbed.start(name, source.cluster.binary, "mirror", "--from", source.endpoint, "--to", destination.endpoint)


def start_node(testbed, name):
    return Cluster(testbed, size=1, groups=1, name=name).start().node(1)


def await_value(node, key, value):
    wait_until(f"{key} is {value} in {node.name}", lambda: call(node.resp, "GET", key) == value)


def test_offset_is_reported_and_a_restore_into_a_new_cluster_removes_it(testbed):
    other = start_node(testbed, "other")
    wrong = Cluster(testbed, size=1, groups=1, name="wrong").node(1)
    clock = WallClock(wrong)
    wrong.restart()
    wrong.stop()
    # `step` sets the offset from the machine's clock and does not add to it, so `step(0)` corrects the clock.
    clock.step(TWO_HOURS_S)
    wrong.restart()
    call(wrong.resp, "SET", "started", 1)
    clock.step(0)

    # The write of the cluster that is ahead wins, although it is the earlier one.
    call(wrong.resp, "SET", "key", "earlier", "EX", 3600)
    call(other.resp, "SET", "key", "later")
    mirrors = [start_mirror(testbed, "to-wrong", other, wrong), start_mirror(testbed, "from-wrong", wrong, other)]
    await_value(other, "key", "earlier")
    # There is one offset for the meta group, and one for the data group.
    assert offsets(wrong) == pytest.approx([TWO_HOURS_S] * 2, abs=5)
    for mirror, role in zip(mirrors, ("destination", "source")):
        mirror.wait_until("warns", lambda: re.search(f"{WARNING} {role} cluster is .* ahead", mirror.output()))
        assert mirror.output().count(WARNING) == 1

    # The remedy of docs/guides/mirrors.md.
    for mirror in mirrors:
        mirror.kill()
    backups = testbed.directory / "backups"
    wrong.cli("backup", "create", backups)
    new = start_node(testbed, "new")
    new.cli("backup", "restore", backups, "-n", "default")
    assert offsets(new) == pytest.approx([0] * 2, abs=5)
    assert call(new.resp, "TTL", "key") == pytest.approx(3600, abs=120)

    # Group time counts milliseconds, so let some pass. Otherwise the two writes could tie.
    call(new.resp, "SET", "second", "earlier")
    call(other.resp, "SET", "timer", "running", "PX", 50)
    await_value(other, "timer", None)
    call(other.resp, "SET", "second", "later")
    mirrors = [start_mirror(testbed, "to-new", other, new), start_mirror(testbed, "from-new", new, other)]
    await_value(new, "second", "later")

    # A key whose rank (its place in the last-write-wins order) is still in the future accepts both clusters' writes.
    call(other.resp, "SET", "key", "from other")
    await_value(new, "key", "from other")
    call(new.resp, "SET", "key", "from new")
    await_value(other, "key", "from new")
    assert not any(WARNING in mirror.output() for mirror in mirrors)
