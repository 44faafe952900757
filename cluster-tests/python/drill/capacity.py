"""The alert drills for a full disk and full memory. drills.py describes how a drill works.

The disk drill runs first, because the disk space that the memory drill's log takes is freed only later.
"""

import os
import subprocess

from drill.clients import Load, connect
from drill.drills import Fault, drill
from drill.nodes import SMALL_DISK
from support.processes import wait_until

# The size of a value, and the number of values that the memory drill writes between two checks.
VALUE_BYTES, AT_A_TIME = 64 << 10, 20
# The fraction of memory to fill: above the alert threshold, but below where writes are rejected.
FILLED = 0.85
# Free space that the ballast file leaves. It is less than the disk reserve, below which a node rejects
# client writes, but enough for the log's share of that reserve.
LEFT_FREE = 6 << 20
# Enough new log for a snapshot of every group.
WRITTEN_BYTES = 8 << 20


@drill("QuorateSnapshotTooOld", "QuorateDiskLow")
def disk_filled(cluster, prometheus):
    """Something else fills a node's disk."""
    node = cluster.node(SMALL_DISK)
    ballast = node.data / "ballast"
    disk = os.statvfs(node.data)
    subprocess.run(["fallocate", "-l", str(disk.f_bavail * disk.f_frsize - LEFT_FREE), ballast], check=True)

    def writes(iteration):
        return (
            [("SET", f"log:{iteration % 100}", os.urandom(VALUE_BYTES))]
            if iteration * VALUE_BYTES < WRITTEN_BYTES
            else []
        )

    try:
        with Load(cluster, writes, clients=1, pause=0.05):
            where = {"instance": node.endpoint}
            yield Fault(
                "a file that leaves 6 MiB on one node's disk", {"QuorateSnapshotTooOld": where, "QuorateDiskLow": where}
            )
        wait_until("its log says why", lambda: "no snapshot taken" in node.output())
        cluster.wait_for_output([f"node {SMALL_DISK} refuses writes"], "doctor")
    finally:
        ballast.unlink()
    yield {
        "QuorateSnapshotTooOld": "its log says `no snapshot taken` and why; the file removed",
        "QuorateDiskLow": "`doctor` names the node; the file removed",
    }


@drill("QuorateMemoryHigh")
def memory_filled(cluster, prometheus):
    """Keys that never expire."""
    client = connect(cluster, 1)
    keys = []

    def fill_more():
        more = [f"fill:{len(keys) + item}" for item in range(AT_A_TIME)]
        client.pipeline_exact([("SET", key, os.urandom(VALUE_BYTES)) for key in more])
        keys.extend(more)
        used = prometheus.query("min(quorate_memory_bytes / quorate_memory_max_bytes)")
        return used and used[0][1] > FILLED

    wait_until("the memory is filled", fill_more, interval=0.1)
    yield Fault("large values without a time to live")
    cluster.wait_for_output(["node 1 uses", "quorate config set memory-max"], "doctor")
    client.pipeline_exact([("PEXPIRE", key, 1) for key in keys])
    client.close()
    yield {"QuorateMemoryHigh": "`doctor` shows memory usage per node; keys given a time to live"}
