"""Checks `quorate mirror` while its source or its destination is replaced, flushed or restored.

A mirror must never delete the surviving copy, nor report a small lag while its copy is incomplete.
"""

import re
import shlex
import shutil
import signal
import urllib.request

import pytest

from support import HOST
from support.cluster import Cluster, Node, Redis, Testbed
from support.processes import Process, free_port, run
from support.resp import Connection, call

KEYS = 50
NOT_FOUND, CONFLICT, INCOMPLETE = 3, 4, 6
HEALTHY_LAG_SECONDS = 3
LIBRARY = "#!lua name=counters\nredis.register_function('one', function() return 1 end)"

Server = Node | Redis


class Mirror(Process):
    def __init__(self, source: Node, destination: Server, *flags: str) -> None:
        self.metrics = f"{HOST}:{free_port()}"
        to = destination.endpoint if isinstance(destination, Node) else f"redis://{HOST}:{destination.resp}"
        command = [source.cluster.binary, "mirror", "--from", source.endpoint, "--to", to, "--metrics", self.metrics]
        super().__init__(source.testbed, f"mirror-{len(source.testbed.processes)}", *command, *flags)
        self.start()

    def lag(self) -> float:
        with urllib.request.urlopen(f"http://{self.metrics}/metrics") as response:
            return float(re.findall(r"^quorate_mirror_lag_seconds (\S+)", response.read().decode(), re.M)[0])

    def caught_up(self) -> "Mirror":
        self.wait_until("has caught up", lambda: self.lag() < HEALTHY_LAG_SECONDS)
        return self

    def assert_exits(self, status: int, message: str) -> None:
        assert self.wait() == status and message in self.output(), self.output()

    def follow_hint(self) -> None:
        """Runs the commands that the mirror has printed."""
        commands = re.findall(r"quorate (--endpoint [^&\n]+)", self.output())
        assert commands, self.output()
        for command in commands:
            run(self.command[0], *shlex.split(command))


def start_node(testbed: Testbed, name: str) -> Node:
    return Cluster(testbed, size=1, name=name).start().node(1)


def execute(server: Server, *commands: list[object], database: int = 0) -> list[object]:
    with Connection(server.resp, text=True) as connection:
        return [connection.call(*command) for command in (["SELECT", database], *commands)][1:]


def fill(node: Node, database: int = 0) -> None:
    execute(node, *[["SET", f"key:{number}", number] for number in range(KEYS)], database=database)


def size(server: Server, database: int = 0) -> object:
    return execute(server, ["DBSIZE"], database=database)[0]


def rebuild(node: Node) -> None:
    node.kill()
    shutil.rmtree(node.data)
    node.restart()


def await_cursor(mirror: Mirror, source: Node, standby: Node) -> None:
    """Waits until the mirror has saved a cursor after this call."""
    path = f"/v1/kv/mirrors?prefix={source.api('GET', '/v1/topology')['cluster_id']}"
    before = standby.api("GET", path)["entries"]
    mirror.wait_until("saves its cursor", lambda: standby.api("GET", path)["entries"] != before)


@pytest.fixture
def source(testbed: Testbed) -> Node:
    node = start_node(testbed, "source")
    fill(node)
    return node


@pytest.fixture
def standby(testbed: Testbed) -> Node:
    return start_node(testbed, "standby")


@pytest.fixture
def redis(testbed: Testbed) -> Redis:
    return Redis(testbed).start()


@pytest.fixture(params=["standby", "redis"])
def destination(request: pytest.FixtureRequest) -> Server:
    return request.getfixturevalue(request.param)


def test_a_rebuilt_source_stops_the_mirror(source: Node, destination: Server) -> None:
    mirror = Mirror(source, destination).caught_up()
    rebuild(source)
    mirror.assert_exits(CONFLICT, "The source was replaced")
    assert size(destination) == KEYS

    if isinstance(destination, Redis):
        Mirror(source, destination, "--replace").assert_exits(CONFLICT, "The source is empty")
    else:
        Mirror(source, destination).caught_up()
    assert size(destination) == KEYS


def test_restarts_do_not_stop_the_mirror(source: Node, destination: Server) -> None:
    mirror = Mirror(source, destination).caught_up()
    destination.kill()
    mirror.wait_until("reports the outage", lambda: mirror.lag() > HEALTHY_LAG_SECONDS)
    destination.start()
    source.kill()
    source.restart()

    call(source.resp, "SET", "later", 1)
    mirror.wait_until("copies the key", lambda: size(destination) == KEYS + 1)
    mirror.caught_up()


def test_an_address_of_another_cluster_is_skipped(testbed: Testbed, standby: Node) -> None:
    first, second, _ = Cluster(testbed, name="source").start().nodes
    fill(first)
    mirror = Mirror(first, standby, "--from", second.endpoint).caught_up()

    first.kill()
    testbed.start(
        "other", *first.command[:2], "--data-dir", testbed.directory / "other", *first.command[6:14]
    ).wait_until("is ready", lambda: first.api("GET", "/readyz"))
    second.await_success("PUT", "/v1/kv/default/later", {"value": 1})
    mirror.wait_until("copies the key", lambda: size(standby) == KEYS + 1)
    mirror.caught_up()


def test_a_source_without_the_selected_keys_is_refused(source: Node, redis: Redis) -> None:
    call(redis.resp, "SET", "user:1", 1)
    for flags in (["--prefix", "user:"], ["-n", "0", "--prefix", "user:"]):
        Mirror(source, redis, "--replace", *flags).assert_exits(CONFLICT, "The source is empty")
    Mirror(source, redis, "--replace", "--prefix", "unused:").caught_up()
    assert size(redis) == 1


def test_a_deleted_source_namespace_stops_the_mirror(source: Node, destination: Server) -> None:
    fill(source, database=5)
    mirror = Mirror(source, destination, "-n", "5").caught_up()
    source.cli("namespace", "delete", "5", "--yes")
    mirror.assert_exits(NOT_FOUND, "deleted and created again")

    Mirror(source, destination, "-n", "5", *["--replace"] * isinstance(destination, Redis)).assert_exits(
        CONFLICT, "The source"
    )
    assert size(destination, database=5) == KEYS


def test_a_namespace_that_was_replaced_between_runs_needs_a_confirmation(source: Node, standby: Node) -> None:
    for node in (source, standby):
        node.cli("namespace", "set", "sessions")
    source.cli("set", "-n", "sessions", "old", "1")
    Mirror(source, standby, "-n", "sessions").caught_up().kill()

    source.cli("namespace", "delete", "sessions", "--yes")
    source.cli("namespace", "set", "sessions")
    refused = Mirror(source, standby, "-n", "sessions")
    refused.assert_exits(CONFLICT, "The source's namespace was replaced")
    standby.cli("get", "-n", "sessions", "old")

    refused.follow_hint()
    Mirror(source, standby, "-n", "sessions").caught_up()
    standby.cli("get", "-n", "sessions", "old", status=NOT_FOUND)


def test_a_rebuilt_standby_stops_the_mirror_and_is_copied_again(source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    rebuild(standby)
    call(source.resp, "SET", "later", 1)
    mirror.assert_exits(CONFLICT, "The destination was replaced")
    Mirror(source, standby).caught_up()
    assert size(standby) == KEYS + 1


def test_a_rolled_back_standby_stops_the_mirror_and_is_copied_again(source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    standby.kill()
    copy = shutil.copytree(standby.data, standby.data.with_name("copy"))
    standby.restart()
    call(source.resp, "SET", "later", 1)
    mirror.wait_until("copies the key", lambda: size(standby) == KEYS + 1)
    for _ in range(2):
        await_cursor(mirror, source, standby)

    standby.kill()
    shutil.rmtree(standby.data)
    copy.rename(standby.data)
    standby.restart()
    mirror.assert_exits(CONFLICT, "The destination was rolled back")
    Mirror(source, standby).caught_up()
    assert size(standby) == KEYS + 1


def test_a_standby_from_a_backup_gets_the_later_changes(testbed: Testbed, source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    await_cursor(mirror, source, standby)
    mirror.kill()
    standby.cli("backup", "create", testbed.directory / "backups")
    execute(source, ["SET", "key:0", "later"], ["DEL", "key:1"])

    rebuild(standby)
    standby.cli("backup", "restore", testbed.directory / "backups")
    Mirror(source, standby).caught_up()
    assert execute(standby, ["GET", "key:0"], ["DBSIZE"]) == ["later", KEYS - 1]


FLUSHES = {"flushdb": [["FLUSHDB"]], "flushall": [["FLUSHALL"]], "transaction": [["MULTI"], ["FLUSHDB"], ["EXEC"]]}


@pytest.mark.parametrize("flush", FLUSHES)
def test_a_flush_of_the_standby_stops_the_mirror(source: Node, standby: Node, flush: str) -> None:
    mirror = Mirror(source, standby).caught_up()
    execute(standby, *FLUSHES[flush])
    mirror.assert_exits(CONFLICT, "The destination was flushed")

    # FLUSHALL also removes the records that keep the keys from returning.
    if flush != "flushall":
        execute(standby, *[["SET", f"key:{number}", "drill"] for number in range(KEYS // 2)])
        Mirror(source, standby).assert_exits(CONFLICT, "The destination was flushed")
    mirror.follow_hint()
    Mirror(source, standby).caught_up()
    assert size(standby) == KEYS


@pytest.mark.parametrize("how", ["flush", "delete"])
def test_a_standby_that_was_emptied_between_runs_is_refused(source: Node, standby: Node, how: str) -> None:
    fill(source, database=5)
    mirror = Mirror(source, standby, "-n", "5").caught_up()
    await_cursor(mirror, source, standby)
    mirror.kill()
    if how == "flush":
        execute(standby, ["FLUSHDB"], database=5)
    else:
        standby.cli("namespace", "delete", "5", "--yes")

    refused = Mirror(source, standby, "-n", "5")
    refused.assert_exits(CONFLICT, "The destination was flushed")
    refused.follow_hint()
    Mirror(source, standby, "-n", "5").caught_up()
    assert size(standby, database=5) == KEYS


def test_deletions_and_expiries_in_the_standby_are_no_flush(source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    call(standby.resp, "DEL", "key:0")
    mirror.kill()
    Mirror(source, standby).caught_up().kill()
    assert size(standby) == KEYS - 1

    fill(source, database=5)
    standby.cli("namespace", "set", "5", "--ttl-max", "1s")
    mirror = Mirror(source, standby, "-n", "5").caught_up()
    mirror.wait_until("has its keys expired", lambda: size(standby, database=5) == 0)
    mirror.kill()
    Mirror(source, standby, "-n", "5").caught_up()


@pytest.mark.parametrize("is_running", [True, False])
def test_a_flush_wins_in_a_two_way_pair(source: Node, standby: Node, is_running: bool) -> None:
    mirrors = [Mirror(source, standby).caught_up(), Mirror(standby, source).caught_up()]
    call(standby.resp, "SET", "own", 1)
    mirrors[1].wait_until("copies the key", lambda: size(source) == KEYS + 1)

    if not is_running:
        for mirror in mirrors:
            mirror.kill()
    call(standby.resp, "FLUSHDB")
    if not is_running:
        for mirror in mirrors:
            mirror.start()
    mirrors[1].wait_until("repeats the flush", lambda: size(source) == 0)

    call(source.resp, "SET", "later", 1)
    mirrors[0].wait_until("copies the key", lambda: size(standby) == 1)
    await_cursor(mirrors[0], source, standby)
    for mirror in mirrors:
        mirror.caught_up()


def test_a_flush_stops_the_mirror_after_the_reverse_mirror_has_ended(source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    call(standby.resp, "SET", "own", 1)
    Mirror(standby, source).caught_up().kill()

    call(standby.resp, "FLUSHDB")
    mirror.wait_until("reports the missing keys", lambda: mirror.lag() > HEALTHY_LAG_SECONDS)
    mirror.assert_exits(CONFLICT, "The destination was flushed")
    mirror.follow_hint()
    Mirror(source, standby).caught_up()
    assert size(standby) == size(source) == KEYS + 1


def test_a_flushed_source_is_refilled_from_its_standby_only_on_request(source: Node, standby: Node) -> None:
    Mirror(source, standby).caught_up().kill()
    call(source.resp, "FLUSHDB")

    refused = Mirror(standby, source)
    refused.assert_exits(CONFLICT, "The destination was flushed")
    refused.follow_hint()
    Mirror(standby, source).caught_up()
    assert size(source) == size(standby) == KEYS


@pytest.mark.parametrize("command", [["FLUSHALL"], ["FLUSHDB"], ["SWAPDB", 0, 1]], ids=lambda command: command[0])
def test_a_flushed_redis_gets_all_keys_again(source: Node, redis: Redis, command: list[object]) -> None:
    mirror = Mirror(source, redis).caught_up()
    execute(redis, command)
    mirror.stop()
    assert (size(redis), size(redis, database=1)) == (KEYS, 0)


def test_other_namespaces_are_refused_at_the_start(source: Node, standby: Node) -> None:
    for namespace in ("sessions", "empty"):
        source.cli("namespace", "set", namespace)
    source.cli("set", "-n", "sessions", "key", "1")
    fill(source, database=5)
    Mirror(source, standby).assert_exits(CONFLICT, "these have keys too: 5, sessions\n")
    assert size(standby) == 0

    Mirror(source, standby, "-n", "default").caught_up().stop()
    assert size(standby) == KEYS


def test_later_namespaces_and_libraries_are_reported(source: Node, standby: Node) -> None:
    mirror = Mirror(source, standby).caught_up()
    call(source.resp, "FUNCTION", "LOAD", LIBRARY)
    mirror.wait_until("warns", lambda: "The function library counters is left out" in mirror.output())
    fill(source, database=5)
    mirror.popen.send_signal(signal.SIGINT)
    mirror.assert_exits(INCOMPLETE, "lacks these namespaces: 5; and these function libraries: counters\n")

    execute(source, ["FLUSHDB"], database=5)
    call(standby.resp, "FUNCTION", "LOAD", LIBRARY)
    mirror = Mirror(source, standby).caught_up()
    mirror.stop()
    assert "left out" not in mirror.output()
