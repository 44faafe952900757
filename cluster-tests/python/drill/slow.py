"""The alert drills for slow disks. drills.py describes how a drill works.

They simulate a slow disk by using strace to delay the fsync calls of the write-ahead log (WAL).
"""

import contextlib
import pathlib
import re
import subprocess

from drill.clients import Load
from drill.drills import Fault, drill
from support.processes import WAIT_SECONDS_MAX, wait_until

# How much longer a sync takes, µs.
SLOW, VERY_SLOW = 150_000, 400_000
# The thread of a node that writes and syncs its log.
THREAD = "wal"
# Clients, and pipelined writes per client. In total they exceed the two full log entries that a leader
# keeps in flight (`FULL_PROPOSALS_IN_FLIGHT_MAX`), so the other writes must queue.
BURST_CLIENTS, BURST_WRITES = 60, 1000


def delay(microseconds):
    """Returns the strace command line that delays each fsync."""
    return [
        "strace",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fdatasync,fsync",
        "-e",
        f"inject=fdatasync,fsync:delay_exit={microseconds}",
    ]


@contextlib.contextmanager
def slow_syncs(nodes, microseconds):
    """Delays the WAL fsyncs of these nodes while the context is active."""
    tracers = []
    try:
        for node in nodes:
            tasks = pathlib.Path(f"/proc/{node.popen.pid}/task").iterdir()
            thread = next(task for task in tasks if (task / "comm").read_text().strip() == THREAD)
            tracers.append((thread, subprocess.Popen([*delay(microseconds), "-p", thread.name])))
        for thread, _ in tracers:
            wait_until("strace is attached", lambda: "TracerPid:\t0" not in (thread / "status").read_text())
        yield
    finally:
        for _, tracer in tracers:
            tracer.terminate()
        for _, tracer in tracers:
            tracer.wait(WAIT_SECONDS_MAX)


@drill("QuorateSlowFsync", "QuorateMeanLatencyHigh", "QuorateP95LatencyHigh", "QuorateP99LatencyHigh")
def slow_disks(cluster, prometheus):
    """All disks are slow, and so is every write."""
    with Load(cluster, lambda iteration: [("SET", f"slow:{iteration % 10}", iteration)], clients=6, pause=0.05):
        with slow_syncs(cluster.nodes, SLOW):
            yield Fault(f"`fdatasync` takes {SLOW // 1000} ms more (strace), one write at a time")
            timed = cluster.run("doctor", "--data-dir", cluster.node(1).data, within=[*delay(SLOW), "-f"])
            if not re.search(r"PROBLEM +\w+ .*sync", timed.stdout):
                raise AssertionError(f"doctor did not report slow syncs:\n{timed.stdout}{timed.stderr}")
            wait_until(
                "the leadership transfer succeeds", lambda: cluster.run("group", "transfer", 1, 2).returncode == 0
            )
        yield {
            "QuorateSlowFsync": "`doctor --data-dir` times syncs; `group transfer`; disk repaired",
            "QuorateMeanLatencyHigh": "all nodes, all writes: see QuorateSlowFsync",
            "QuorateP95LatencyHigh": "see QuorateMeanLatencyHigh",
            "QuorateP99LatencyHigh": "see QuorateP95LatencyHigh",
        }


@drill("QuorateReplicationQueueLong")
def burst(cluster, prometheus):
    """A burst of writes exceeds what slow disks can absorb."""

    def writes(iteration):
        return [("SET", f"{{one-group}}:{number}", iteration) for number in range(BURST_WRITES)]

    with slow_syncs(cluster.nodes, VERY_SLOW), Load(cluster, writes, clients=BURST_CLIENTS):
        yield Fault(
            f"{BURST_CLIENTS} clients, {BURST_WRITES} writes at once each, slow disks",
            {"QuorateReplicationQueueLong": {"queue": "commands to propose"}},
        )
        cause = "histogram_quantile(0.99, sum by (instance, le) (rate(quorate_log_sync_seconds_bucket[1m])))"
        if not any(seconds > 0.1 for _, seconds in prometheus.query(cause)):
            raise AssertionError("the panel of syncs does not show the cause")
    yield {"QuorateReplicationQueueLong": "`queue` of the alert, panel of syncs; disk repaired, clients ended"}
