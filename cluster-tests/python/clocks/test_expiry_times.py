"""Checks that absolute expiry times, as in EXPIREAT, and the times of streams follow the leader's wall clock.

The tests set the clocks of two nodes apart, and choose an expiry time between the two clocks. They send the command to
the node that does not lead, so the key shows which clock was used: it has either expired or not.
"""

import itertools
import time

import pytest

from support.clocks import WallClock
from support.cluster import Cluster
from support.processes import wait_until
from support.resp import Connection, call

GROUP = 1
SKEW_S = 300
# The expiry times lie between the clocks of the leader and the follower.
DISTANCE_S = 200
KEYS = (f"key:{number}" for number in itertools.count())


def gauge(node, name):
    lines = node.api("GET", "/metrics").decode().splitlines()
    return next((float(line.split()[1]) for line in lines if line.startswith(f'{name}{{group="{GROUP}"}}')), None)


@pytest.fixture(scope="module")
def nodes(module_testbed):
    cluster = Cluster(module_testbed, groups=1)
    clocks = [WallClock(node) for node in cluster.nodes[:2]]
    cluster.start().node(1).make_leader(GROUP)
    return cluster.node(1), cluster.node(2), clocks


# Each pair has the offsets of the leader's and the follower's clocks, in seconds.
@pytest.fixture(params=[(0, SKEW_S), (0, -SKEW_S), (SKEW_S, 0), (-SKEW_S, 0)], ids=lambda pair: f"{pair[0]}/{pair[1]}")
def skewed(request, nodes):
    """Returns the follower, a Unix time in s about which the clocks disagree, and whether it has passed."""
    leader, follower, clocks = nodes
    leader_s, follower_s = request.param
    clocks[0].step(leader_s)
    clocks[1].step(follower_s)
    call(leader.resp, "SET", "written by the stepped clock", 1)
    call(follower.resp, "GET", "written by the stepped clock")
    has_passed = leader_s > follower_s
    return follower, int(time.time()) + leader_s + (-DISTANCE_S if has_passed else DISTANCE_S), has_passed


def directly(connection, commands, key):
    return [connection.call(*command) for command in commands]


def in_transaction(connection, commands, key):
    return connection.pipeline([["MULTI"], *commands, ["EXEC"]])[-1]


def script_call(commands, *keys):
    def quoted(argument):
        data = argument if isinstance(argument, bytes) else str(argument).encode()
        return '"' + "".join(f"\\{byte:03}" for byte in data) + '"'

    calls = (f"redis.call({', '.join(map(quoted, command))})" for command in commands)
    return ["EVAL", f"return {{{', '.join(calls)}}}", len(keys), *keys]


def in_script(connection, commands, key):
    return connection.call(*script_call(commands, key))


def in_script_without_keys(connection, commands, key):
    """Such a script is not forwarded to a leader."""
    return connection.call(*script_call(commands))


def in_script_in_transaction(connection, commands, key):
    return in_transaction(connection, [["PING"], script_call(commands, key)], key)[1]


def cases(connection, at_s):
    """Yields a key, the commands that give it or its field this expiry time, and the one that reads the time."""
    at_ms = at_s * 1000
    connection.call("SET", "source", "v")
    string = connection.call("DUMP", "source")
    for command in (
        ["SET", "v", "EXAT", at_s],
        ["SET", "v", "PXAT", at_ms],
        ["SET", "v", "IFEQ", "old", "PXAT", at_ms],
        ["EXPIREAT", at_s],
        ["PEXPIREAT", at_ms],
        ["GETEX", "EXAT", at_s],
        ["GETEX", "PXAT", at_ms],
        ["RESTORE", at_ms, string, "REPLACE", "ABSTTL"],
    ):
        key = next(KEYS)
        yield key, [["SET", key, "old"], [command[0], key, *command[1:]]], ["PEXPIRETIME", key]

    field = ["FIELDS", 1, "f"]
    for command in (
        ["HEXPIREAT", at_s, *field],
        ["HPEXPIREAT", at_ms, *field],
        ["HGETEX", "PXAT", at_ms, *field],
        ["HSETEX", "EXAT", at_s, *field, "v"],
    ):
        key = next(KEYS)
        yield key, [["HSET", key, "f", "old"], [command[0], key, *command[1:]]], ["HPEXPIRETIME", key, *field]


@pytest.mark.parametrize(
    "execute", [directly, in_transaction, in_script, in_script_without_keys, in_script_in_transaction]
)
def test_leader_decides_whether_a_time_has_passed(skewed, execute):
    follower, at_s, has_passed = skewed
    # Redis's reply for a key or a field that does not exist is -2.
    expected = -2 if has_passed else at_s * 1000
    with Connection(follower.resp) as connection:
        for key, writes, read in cases(connection, at_s):
            replies = [execute(connection, [*writes, read], key)[-1], connection.call(*read)]
            times = [reply[0] if isinstance(reply, list) else reply for reply in replies]
            # A script may move the time of a field by the delay until its commit.
            assert times == pytest.approx([expected] * 2, abs=0 if has_passed else 5000), writes[-1]


@pytest.mark.parametrize("execute", [in_script_in_transaction, in_script_without_keys])
def test_node_without_a_replica_does_not_use_its_own_clock(testbed, execute):
    cluster = Cluster(testbed, size=4, groups=1)
    clocks = {node.id: WallClock(node) for node in cluster.nodes}
    cluster.start()

    def without_replica():
        return [node for node in cluster.nodes if gauge(node, "quorate_group_keys") is None]

    wait_until("three nodes have a replica", lambda: len(without_replica()) == 1)
    (outsider,) = without_replica()
    assert outsider.replica(0)["leader"] != outsider.id
    clocks[outsider.id].step(SKEW_S)

    at_s = int(time.time()) + DISTANCE_S
    with Connection(outsider.resp) as connection:
        commands = [["SET", "key", "v", "EXAT", at_s], ["EXISTS", "key"]]
        assert execute(connection, commands, "key")[-1] == 1
        assert connection.call("EXPIRETIME", "key") == pytest.approx(at_s, abs=5)


def test_restore_keeps_the_unix_times_of_fields(nodes):
    leader, follower, clocks = nodes
    now_ms = int(time.time()) * 1000
    soon_ms, late_ms = now_ms + DISTANCE_S * 1000, now_ms + 3_600_000
    clocks[0].step(0)
    clocks[1].step(SKEW_S)
    with Connection(leader.resp) as connection:
        connection.call("HSETEX", "hash", "PXAT", soon_ms, "FIELDS", 1, "soon", "v")
        connection.call("HSETEX", "hash", "PXAT", late_ms, "FIELDS", 1, "late", "v")
        dump = connection.call("DUMP", "hash")

    with Connection(follower.resp) as connection:
        connection.call("RESTORE", "copy", 0, dump)
        assert connection.call("HPEXPIRETIME", "copy", "FIELDS", 2, "soon", "late") == [soon_ms, late_ms]

        clocks[0].step(SKEW_S)
        clocks[1].step(0)
        connection.call("RESTORE", "copy", 0, dump, "REPLACE")
        assert connection.call("HPEXPIRETIME", "copy", "FIELDS", 2, "soon", "late") == [-2, late_ms]


def test_metric_shows_the_skew_also_in_an_idle_group(nodes):
    leader, follower, clocks = nodes
    call(leader.resp, "FLUSHALL")
    for leader_s, follower_s in ((0, 30), (30, 0), (0, 0)):
        clocks[0].step(leader_s)
        clocks[1].step(follower_s)
        skew = pytest.approx(follower_s - leader_s, abs=1)
        wait_until(f"the skew is {skew}", lambda: gauge(follower, "quorate_group_clock_skew_seconds") == skew)


@pytest.mark.parametrize(
    "execute", [directly, in_transaction, in_script, in_script_without_keys, in_script_in_transaction]
)
def test_streams_use_the_clock_of_the_leader(nodes, skewed, execute):
    leader, follower, _ = nodes
    key = next(KEYS)
    call(leader.resp, "XGROUP", "CREATE", key, "group", "$", "MKSTREAM")
    first = call(leader.resp, "XADD", key, "*", "job", 1)
    call(leader.resp, "XREADGROUP", "GROUP", "group", "worker", "STREAMS", key, ">")
    time.sleep(1.5)

    def ms_of(entry_id):
        return int((entry_id.decode() if isinstance(entry_id, bytes) else entry_id).split("-")[0])

    with Connection(follower.resp) as connection:
        (claimed,) = execute(connection, [["XAUTOCLAIM", key, "group", "thief", 20_000, 0, "JUSTID"]], key)
        assert claimed[1] == []

        (second,) = execute(connection, [["XADD", key, "*", "job", 2]], key)
        assert 0 < ms_of(second) - ms_of(first) < 20_000
        assert ms_of(call(leader.resp, "XREVRANGE", key, "+", "-", "COUNT", 1)[0][0]) == ms_of(second)

        execute(connection, [["XREADGROUP", "GROUP", "group", "worker", "STREAMS", key, ">"]], key)
        time.sleep(1.5)
        (pending,) = execute(connection, [["XPENDING", key, "group", "IDLE", 500, "-", "+", 10]], key)
        assert [500 <= idle_ms < 20_000 for _, _, idle_ms, _ in pending] == [True, True]
