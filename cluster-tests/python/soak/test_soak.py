"""Runs three nodes with a full cache for minutes or hours, with TLS, a token, four threads and a kill every few minutes.

load.py is the application, and checks every reply. This module injects the faults, and checks that the nodes' memory,
disk space, open files and threads level off. One node is never killed, because a restart would hide a leak.
"""

import contextlib
import json
import math
import os
import re
import statistics
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from compat.packages.deployments import Certificates, application_token, secure_cluster
from support import ROOT
from support.processes import run

pytestmark = pytest.mark.on_disk

MIB = 1 << 20
GROUP = 1
# This is the size of the values of load.py.
VALUE_BYTES = 4000
# Three nodes and the application sustain this rate on two cores, also while one node catches up.
VALUES_PER_SECOND = 1000
# In load.py, this share of the values outlives the run, and so fills the cache.
LASTING_SHARE = 4 / 5
# The short TTL is this share of the run. That is less than a new key stays in a full cache, so some keys expire there too.
SHORT_TTL_SHARE = 1 / 200
KILL_INTERVAL_S_MAX, KILLS_MIN = 300, 5
# After a short downtime, a node catches up from the leader's log. After a long one, it may need a snapshot.
SHORT_DOWNTIME_S, LONG_DOWNTIME_SHARE = 2, 1 / 2
RECOVERY_S_MAX = 240
# The logs need about four minutes of this load to reach the size at which they are purged. Until then, the disk's level rises.
MINUTES_MIN = 10
# The levels of these two parts of the run are compared. The cache is full in both.
EARLY, LATE = (0.4, 0.7), (0.7, 1.0)
# A late level may be this factor of the early one, plus this amount. The disk's level depends on when the log is purged.
GROWTH_MAX = {"memory": (1.1, 0), "disk": (1.25, 0), "files": (1, 16), "threads": (1, 4)}


@dataclass(frozen=True)
class Sample:
    # The share of the run that has passed.
    progress: float
    node: int
    usage: dict


def metric(node, name):
    """Returns the sum of a metric over its labels."""
    text = node.api("GET", "/metrics").decode()
    return sum(map(float, re.findall(rf"^{name}(?:\{{.*\}})? (\S+)$", text, re.MULTILINE)))


def disk_bytes(directory):
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def usage_of(node):
    """Returns what a node uses now, or None if it is down."""
    if (process := node.popen) is None:
        return None
    with contextlib.suppress(OSError, TypeError):
        status = Path(f"/proc/{process.pid}/status").read_text()
        return {
            "memory": int(re.search(r"VmRSS:\s*(\d+)", status)[1]) * 1024,
            "disk": disk_bytes(node.data),
            "files": len(os.listdir(f"/proc/{process.pid}/fd")),
            "threads": int(re.search(r"Threads:\s*(\d+)", status)[1]),
        }


class Run:
    """The clock of a run, and a thread that samples every node once a second."""

    def __init__(self, cluster, load, seconds):
        self.cluster, self.load, self.seconds = cluster, load, seconds
        self.started = time.monotonic()
        self.samples = []
        ended = threading.Event()
        sampler = threading.Thread(target=self.sample, args=[ended])
        sampler.start()
        cluster.testbed.callback(sampler.join)
        cluster.testbed.callback(ended.set)

    def elapsed_s(self):
        return time.monotonic() - self.started

    def sample(self, ended):
        while not ended.wait(1):
            for node in self.cluster.nodes:
                if usage := usage_of(node):
                    self.samples.append(Sample(self.elapsed_s() / self.seconds, node.id, usage))

    def continue_until(self, elapsed_s):
        """Lets the load run, and fails as soon as it or a node has ended."""
        while self.elapsed_s() < elapsed_s:
            for process in (self.load, *self.cluster.nodes):
                assert process.popen is None or process.is_running(), f"{process.name} has exited:\n{process.tail(40)}"
            time.sleep(0.2)

    def usage(self, nodes, resource, part=(0, 1)):
        """Returns the samples of these nodes in a part of the run."""
        ids = [node.id for node in nodes]
        start, end = part
        return [each.usage[resource] for each in self.samples if each.node in ids and start <= each.progress <= end]


def kill_and_restart(soak, victim, survivor, downtime_s):
    """Kills the leader, and prints how long it takes to restart and to catch up."""
    victim.make_leader(GROUP)
    killed_s = soak.elapsed_s()
    victim.kill()
    soak.continue_until(killed_s + downtime_s)

    logged, started = len(victim.output()), time.monotonic()
    victim.start()
    victim.wait_until("is ready", lambda: victim.request("GET", "/readyz")[0] == 200, RECOVERY_S_MAX)
    ready_s = time.monotonic() - started

    # The load continues, so the node has caught up when it has applied what was committed a second earlier.
    def has_caught_up():
        committed = survivor.replica(GROUP)["committed"]
        time.sleep(1)
        return (victim.replica(GROUP)["applied"] or 0) >= committed

    victim.wait_until("has caught up", has_caught_up, RECOVERY_S_MAX)
    source = "a snapshot" if f"receiving a snapshot group={GROUP} " in victim.output()[logged:] else "the log"
    print(
        f"at {killed_s:4.0f} s, node {victim.id} was down for {downtime_s:3.0f} s: ready after {ready_s:.1f} s,"
        f" caught up from {source} after {time.monotonic() - started:.1f} s,"
        f" with {metric(victim, 'quorate_group_bytes') / MIB:.0f} MiB of data"
    )


def inject_faults(soak, survivor, victims):
    """Returns the survivor's expired and evicted keys at the first kill of the compared parts of the run."""
    interval_s = min(KILL_INTERVAL_S_MAX, soak.seconds / KILLS_MIN)
    removed = None
    for number in range(int(soak.seconds / interval_s)):
        soak.continue_until((number + 0.25) * interval_s)
        if removed is None and soak.elapsed_s() >= EARLY[0] * soak.seconds:
            removed = removed_keys(survivor)

        # Each victim has short and long downtimes.
        downtime_s = LONG_DOWNTIME_SHARE * interval_s if number % 2 else SHORT_DOWNTIME_S
        kill_and_restart(soak, victims[number // 2 % len(victims)], survivor, downtime_s)
    return removed


def removed_keys(node):
    return {cause: metric(node, f"quorate_{cause}_total") for cause in ("expired", "evicted")}


def level(soak, nodes, resource, part):
    """Returns the lower quartile of the samples. A leak raises it, but a snapshot that is written or sent does not."""
    return statistics.quantiles(soak.usage(nodes, resource, part))[0]


def check_levels(soak, name, nodes, survivor):
    """Prints the levels of these nodes, and returns those that have grown."""
    grown = []
    for resource, (factor, amount) in GROWTH_MAX.items():
        early, late = (level(soak, nodes, resource, part) for part in (EARLY, LATE))
        peak = max(soak.usage(nodes, resource))

        # A restarted node opens sled's 78 files only for its next snapshot, and so returns to the survivor's level.
        usual = max(early, level(soak, [survivor], resource, EARLY)) if resource == "files" else early

        unit, suffix = (MIB, " in MiB") if resource in ("memory", "disk") else (1, "")
        levels = f"{resource} of {name}{suffix}: {early / unit:.0f} early, {late / unit:.0f} late"
        print(f"{levels}, and at most {peak / unit:.0f}")
        if late > usual * factor + amount:
            grown.append(levels)
    return grown


def report_plan(soak, keys):
    """Prints the estimate for these keys beside the real peaks, for the guide on capacity.

    The estimate is no limit here: outside a container, a node sizes its buffers and its log for the whole machine.
    """
    nodes = soak.cluster.nodes
    arguments = ["plan", "--keys", keys, "--value-bytes", VALUE_BYTES, "--ttl"]
    print(f"quorate {' '.join(map(str, arguments))}\n{run(soak.cluster.binary, *arguments).stdout}")

    memory, disk = max(node.peak_rss() for node in nodes), max(soak.usage(nodes, "disk"))
    print(f"the highest use of any node: {memory / MIB:.0f} MiB of memory, and {disk / MIB:.0f} MiB of disk space")


def check_replicas(node):
    operation = node.api("POST", "/v1/cluster/verify?wait=50s")
    assert operation["state"] == "done", operation
    result = node.api("GET", "/v1/cluster")["consistency"]
    assert result["checked_ms"] and not result["incomplete"] and not result["mismatches"], result


def test_counts_are_exact_and_resources_level_off(testbed, options):
    run(ROOT / "cluster-tests/python/compat/packages/install", testbed.directory, "python")
    certificates = Certificates(testbed.directory / "certificates")
    flags = ["--threads", 4] + ([] if options.memory_max == "default" else ["--memory-max", options.memory_max])
    flags += ["--maxmemory-policy", "volatile-s3-fifo"]
    # Three nodes have one group by default.
    cluster = secure_cluster(testbed, certificates, flags=flags, groups=1, rebalance=True).start()
    survivor, *victims = cluster.nodes

    seconds = options.minutes * 60
    fill_s = metric(survivor, "quorate_memory_max_bytes") / (VALUE_BYTES * VALUES_PER_SECOND * LASTING_SHARE)
    minutes_min = max(MINUTES_MIN, math.ceil(fill_s / EARLY[0] / 60))
    assert options.minutes >= minutes_min, f"with this memory limit, levels need --minutes {minutes_min} or more"

    # The client prefers its first endpoint, so kills hit its own node too.
    command = [testbed.directory / "python/bin/python", Path(__file__).with_name("load.py"), seconds, VALUES_PER_SECOND]
    command += [SHORT_TTL_SHARE * seconds, certificates.ca_file, *(node.url for node in (*victims, survivor))]
    load = testbed.start("load", *command, env={"QUORATE_TOKEN": application_token(cluster)})
    print()

    soak = Run(cluster, load, seconds)
    removed_early = inject_faults(soak, survivor, victims)
    counts = json.loads(load.finish(seconds - soak.elapsed_s() + RECOVERY_S_MAX))
    removed = removed_keys(survivor)
    print(counts, removed)

    grown = check_levels(soak, "the surviving node", [survivor], survivor)
    grown += check_levels(soak, "the killed nodes", victims, survivor)
    report_plan(soak, int(metric(survivor, "quorate_group_keys")))
    check_replicas(survivor)
    assert not grown, grown

    # Without these, the run would not have tested a full cache.
    assert counts["values"] >= 0.9 * VALUES_PER_SECOND * seconds, "the cluster did not keep up with the load"
    assert counts["hits"] and counts["misses"]
    assert all(0 < removed_early[cause] < removed[cause] for cause in removed), (removed_early, removed)
