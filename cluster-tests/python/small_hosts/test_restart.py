"""A node returns the memory that its recovery has needed."""

import pytest

from support.cluster import Cluster, Testbed
from support.resp import Connection, call

pytestmark = pytest.mark.on_disk

KEYS = 1_000_000
PIPELINE = 2000


# The gaps depend on which threads happen to load the snapshot and replay the log.
@pytest.mark.parametrize("repetition", range(3))
def test_restarted_node_is_no_larger(testbed: Testbed, repetition: int) -> None:
    node = Cluster(testbed, size=1, groups=1, flags=["--threads", "1"]).start().node(1)
    with Connection(node.resp) as connection:
        for first in range(0, KEYS, PIPELINE):
            connection.pipeline([["SET", f"key:{number}", "v" * 100] for number in range(first, first + PIPELINE)])
    before = node.rss()

    node.kill()
    node.restart()
    assert call(node.resp, "DBSIZE") == KEYS
    node.wait_until("has a snapshot", lambda: node.replica(1)["snapshot"])
    node.wait_until(f"has at most 15 % more than {before} bytes", lambda: node.rss() <= before * 1.15)
    print(f"\nrestart {repetition}: {before >> 20} MiB resident before, {node.rss() >> 20} after")
