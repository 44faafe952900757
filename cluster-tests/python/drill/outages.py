"""The alert drills for failed nodes, stalled nodes and flapping leaders. drills.py describes how a drill works."""

import contextlib
import signal
import subprocess
import threading
import time

from drill.drills import Fault, drill
from support.processes import wait_until

# Slightly longer than nodes accept cached tokens without a quorum (`TOKENS_UNCONFIRMED_MAX`), in seconds.
TOKENS_TRUSTED = 65
# Maximum log lines per second while other nodes are down, so that the log stays readable.
LOGGED_MAX = 30
# How often the drill for flapping leaders transfers the leadership.
TRANSFERS = 6
# How long `status --watch` runs, in seconds.
WATCHED = 3
# How long a node is paused, and then runs, in seconds. A pause above 150 ms would cost it its leaderships.
STOPPED, RUNNING = 0.11, 1


@drill("QuorateNodeDown", "QuorateQuorumAtRisk", "QuorateGroupDegraded", "QuorateReplicationSlow")
def one_node_down(cluster, prometheus):
    """One of three is killed and started again."""
    lost = cluster.node(2)
    lost.kill()
    yield Fault(
        "`kill -9` of a node",
        {"QuorateNodeDown": {"instance": lost.endpoint}, "QuorateReplicationSlow": {"peer": str(lost.id)}},
    )
    cluster.wait_for_output([f"{lost.id}     {lost.endpoint}  -     down"], "status")
    cluster.wait_for_output([f"node {lost.id} ({lost.endpoint}) does not respond"], "doctor")
    cluster.wait_for_output(
        ["2 of 3 voters caught up; one more failure stops writes", f"start or replace node {lost.id}"], "doctor"
    )
    lost.start()
    cluster.await_ready()
    yield {
        "QuorateNodeDown": "`status` says `down`; started",
        "QuorateQuorumAtRisk": "`doctor` names group and voter; started",
        "QuorateGroupDegraded": "the same",
        "QuorateReplicationSlow": "the `peer` of the alert is down; started",
    }
    wait_until("doctor finds nothing", lambda: cluster.run("doctor").returncode == 0)


@drill("QuorateTargetsMissing")
def service_discovery_fails(cluster, prometheus):
    """Service discovery reports no node, although all of them run."""
    prometheus.set_targets([])
    yield Fault("service discovery finds no node")

    cluster.wait_for_output(["3/3 nodes up"], "status")
    prometheus.set_targets(cluster.nodes)
    yield {"QuorateTargetsMissing": "`status` shows all nodes up; service discovery repaired"}

    wait_until(
        "Prometheus scrapes all nodes", lambda: len(prometheus.query('up{job="quorate"} == 1')) == len(cluster.nodes)
    )


@drill("QuorateGroupWithoutLeader")
def two_nodes_down(cluster, prometheus):
    """Two of three are killed; the alert must outlast the time for which tokens are trusted."""
    survivor, *lost = cluster.nodes
    for node in lost:
        node.kill()
    started, lines_before = time.monotonic(), survivor.output().count("\n")
    yield Fault("`kill -9` of two nodes")
    cluster.wait_for_output(["1      -"], "group", "show", 1, token=cluster.root_token)
    cluster.wait_for_output([f"{node.endpoint}  -     down" for node in lost], "status", token=cluster.root_token)
    time.sleep(max(0.0, started + TOKENS_TRUSTED - time.monotonic()))
    if not prometheus.firing("QuorateGroupWithoutLeader"):
        raise AssertionError("the alert stopped firing although no group has a leader")
    lines = (survivor.output().count("\n") - lines_before) / (time.monotonic() - started)
    if lines > LOGGED_MAX:
        raise AssertionError(f"the surviving node logs {lines:.0f} lines a second")
    for node in lost:
        node.start()
    cluster.await_ready()
    yield {"QuorateGroupWithoutLeader": "`group show`, `status`: a majority is `down`; both started"}


@drill("QuorateLeaderFlapping")
def leader_flapping(cluster, prometheus):
    """The leadership of a group is transferred repeatedly."""

    def moved(target):
        return cluster.run("group", "transfer", 1, target).returncode == 0

    for iteration in range(TRANSFERS):
        wait_until("the leadership transfer succeeds", lambda: moved(1 + iteration % 2))
    yield Fault(f"{TRANSFERS} times `group transfer`", {"QuorateLeaderFlapping": {"group": "1"}})
    try:
        cluster.run("status", "--watch", within=["timeout", str(WATCHED)])
    except subprocess.TimeoutExpired as error:
        raise AssertionError("`status --watch` does not end with SIGTERM") from error
    yield {"QuorateLeaderFlapping": "`status --watch` shows a stable term; waited"}


@contextlib.contextmanager
def stalling(node):
    """Repeatedly pauses the node with SIGSTOP while the context is active."""
    stopped = threading.Event()

    def stop():
        while not stopped.wait(RUNNING):
            node.popen.send_signal(signal.SIGSTOP)
            time.sleep(STOPPED)
            node.popen.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=stop, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@drill("QuorateEventLoopLagHigh")
def starved_node(cluster, prometheus):
    """A node is periodically starved of CPU."""
    starved = cluster.node(2)
    with stalling(starved):
        yield Fault(
            f"a node is stopped for {STOPPED * 1000:.0f} ms each second",
            {"QuorateEventLoopLagHigh": {"instance": starved.endpoint}},
        )
        wait_until("the leadership transfer succeeds", lambda: cluster.run("group", "transfer", 1, 3).returncode == 0)
    yield {"QuorateEventLoopLagHigh": "`group transfer`; CPU starvation ended"}
