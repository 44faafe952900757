"""The alert drill for a wrong wall clock. drills.py describes how a drill works."""

from drill.drills import Fault, drill
from support.clocks import WallClock


@drill("QuorateClockSkew")
def clock_ahead(cluster, prometheus):
    """The wall clock of a running node steps forward."""
    node = cluster.node(2)
    clock = WallClock(node)
    node.stop()
    node.restart()
    clock.step(30)
    yield Fault("the clock of node 2 is 30 s ahead")
    cluster.wait_for_output(["the clock of node 2 is", "ms ahead"], "doctor")
    clock.step(0)
    yield {"QuorateClockSkew": "`doctor` names the node; its clock corrected without a restart"}

    # libfaketime slows the node down, which would disturb the later drills.
    node.stop()
    for name in clock.env:
        del node.env[name]
    node.restart()
