"""Measures the latency of writes during a snapshot of 1 GB, and checks how much the snapshot writes."""

import threading
import time

import pytest

from small_hosts.host import value_of, write
from support.cluster import Cluster
from support.resp import Connection, call

pytestmark = pytest.mark.on_disk

VALUE_BYTES = 1000
WRITES_PER_SECOND = 200
# How long the measurement continues after SAVE, to include the removal of the old snapshot.
SECONDS_AFTER = 3


def latencies_ms(port, keys, is_done):
    """Writes at a fixed rate until `is_done`. Returns the sorted latencies, each from when its write was due."""
    latencies = []
    started = time.monotonic()
    with Connection(port) as connection:
        while not is_done():
            due = started + len(latencies) / WRITES_PER_SECOND
            time.sleep(max(0, due - time.monotonic()))
            # The prime scatters the writes over the keys.
            connection.call("SET", f"key:{len(latencies) * 7919 % keys}", value_of(len(latencies), VALUE_BYTES))
            latencies.append((time.monotonic() - due) * 1000)
    return sorted(latencies)


def test_writes_during_a_snapshot(testbed, options):
    node = Cluster(testbed, size=1, groups=1).start().node(1)
    keys = int(1_000_000 * options.scale)
    assert write(node.resp, range(keys), VALUE_BYTES) == []

    def snapshot():
        call(node.resp, "SAVE")
        time.sleep(SECONDS_AFTER)

    snapshot()
    for name, work in [("no snapshot", lambda: time.sleep(10)), ("snapshot", snapshot), ("snapshot", snapshot)]:
        written = node.bytes_written()
        thread = threading.Thread(target=work)
        thread.start()
        latencies = latencies_ms(node.resp, keys, lambda thread=thread: not thread.is_alive())
        written = node.bytes_written() - written
        p50, p99, most = (latencies[(len(latencies) - 1) * percent // 100] for percent in (50, 99, 100))
        print(f"\n{name}: {len(latencies)} writes, p50 {p50:.1f} ms, p99 {p99:.1f} ms, at most {most:.1f} ms", end="")
        print(f"; {written / 1e6:.0f} MB written")
        assert written < 1.5 * keys * VALUE_BYTES
