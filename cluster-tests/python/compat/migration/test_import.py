"""Checks imports from a running Redis, or from the server that REDIS_SERVER names.

`quorate import` copies the keys as a replica would. With --follow, it keeps applying the changes. With --cut-over,
it makes Redis refuse writes, imports the last changes, and compares the two sides.

The expected exit statuses are 1 for an error, 4 for a conflict, and 6 if the command may have been applied in part.
"""

import contextlib
import signal
import subprocess
import time

import pytest
import redis

from compat.migration import dataset
from support import HOST
from support.cluster import Redis
from support.processes import wait_until

# The tests need a value that Redis accepts and the cluster does not.
pytestmark = pytest.mark.cluster(flags=["--value-max", "4MiB"])

TIMEOUT_S = 60
LARGE_VALUE = "x" * (5 << 20)


def strings(client):
    return {key: client.get(key) for key in client.keys()}


class Pair:
    """A Quorate node and the Redis from which it imports."""

    def __init__(self, node, server):
        self.node = node
        self.server = server
        self.url = f"redis://{HOST}:{server.resp}"
        self.cli = [node.cluster.binary, "--endpoint", node.endpoint, "--timeout=30s"]

    def source(self, database=0):
        return redis.Redis(port=self.server.resp, db=database, decode_responses=True)

    def target(self, database=0):
        return redis.Redis(port=self.node.resp, db=database, decode_responses=True, socket_timeout=TIMEOUT_S)

    def command(self, *flags, url=None):
        return [*self.cli, "import", url or self.url, *flags]

    def run(self, *flags, url=None, status=0):
        """Runs an import without a terminal, and returns everything that it printed."""
        done = subprocess.run(self.command(*flags, url=url), capture_output=True, text=True, timeout=2 * TIMEOUT_S)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def wait_for_import(self, database=0, namespace=None):
        """Waits until a following import has applied all writes so far."""
        marker, to = str(time.monotonic_ns()), self.target(database if namespace is None else namespace)
        # The second write is read after the batch that contains the first one has been applied completely.
        self.source(database).set("marker", marker)
        wait_until("the marker is imported", lambda: to.get("marker") == marker)
        self.source(database).delete("marker")
        wait_until("the marker is imported", lambda: not to.exists("marker"))

    @contextlib.contextmanager
    def following(self, *flags, status=0, namespace=None):
        """Runs an import with --follow. It is interrupted at the end, unless it is expected to fail."""
        process = subprocess.Popen(
            self.command("--follow", *flags), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        )
        try:
            self.wait_for_import(namespace=namespace)
            yield process
            if status == 0:
                self.wait_for_import(namespace=namespace)
                process.send_signal(signal.SIGINT)
            assert process.wait(TIMEOUT_S) == status, process.stderr.read()
        finally:
            process.kill()

    def force_full_resync(self):
        """Overruns the replication backlog."""
        for _ in range(3):
            self.source(9).set("filler", "x" * 600_000)
        self.source(9).delete("filler")

    def raw_clients(self):
        return dataset.connect(self.server.resp), dataset.connect(self.node.resp)

    def assert_equal_contents(self):
        old, new = self.raw_clients()
        differences = dataset.differences(old, new)
        assert not differences, differences
        assert dataset.libraries(old) == dataset.libraries(new)

    def save_dump(self):
        self.source().save()
        return self.source().config_get("dir")["dir"] + "/dump.rdb"


@pytest.fixture(scope="module")
def server(module_testbed):
    # The new names make two commands unknown to the import, like those of a newer Redis.
    renamed = ["--rename-command", "MSET", "NEWMSET", "--rename-command", "PUBLISH", "NEWPUBLISH"]
    return Redis(module_testbed, *renamed, "--repl-diskless-sync-delay", 0, "--databases", 2000).start()


@pytest.fixture
def pair(cluster, server):
    pair = Pair(cluster.node(1), server)
    pair.source().config_set("min-replicas-to-write", 0)
    for client in (pair.source(), pair.target()):
        client.flushall()
        client.execute_command("FUNCTION", "FLUSH")
    return pair


def test_a_file_with_every_type_and_encoding(pair):
    old, new = pair.raw_clients()
    dataset.fill(old)
    pair.run(url=pair.save_dump())
    pair.assert_equal_contents()
    assert new.execute_command("FCALL", "answer", 0) == 42


def test_a_full_resync_with_every_type_and_encoding(pair):
    dataset.fill(dataset.connect(pair.server.resp))
    pair.force_full_resync()
    assert "Verified" in pair.run("--cut-over")
    pair.assert_equal_contents()


def test_changes_with_every_type_and_encoding(pair):
    with pair.following():
        dataset.fill(dataset.connect(pair.server.resp))
    pair.assert_equal_contents()


def test_restore_in_both_directions(pair):
    old, new = pair.raw_clients()
    dataset.fill(old)
    # Valkey has its own format for field expiry times, and refuses that of Redis.
    is_valkey = "valkey_version" in pair.source().info("server")
    for sender, receiver in ((old, new), (new, old)):
        for key in sender.execute_command("KEYS", "*"):
            if receiver is old and is_valkey and key.endswith(b"with-deadlines"):
                continue
            expiry_time_ms = max(sender.execute_command("PEXPIRETIME", key), 0)
            receiver.execute_command("RESTORE", key, expiry_time_ms, sender.dump(key), "REPLACE", "ABSTTL")
        differences = dataset.differences(old, new)
        assert not differences, differences


def test_unsupported_types_are_named_and_skipped_only_on_request(pair):
    types = dataset.fill_unsupported(dataset.connect(pair.server.resp))
    if not types:
        pytest.skip("this server has no unsupported type; a weekly suite runs Redis 8.8, which has")
    pair.source().set("supported", 1)
    pair.force_full_resync()
    for url in (pair.url, pair.save_dump()):
        printed = pair.run("--dry-run", url=url, status=1)
        assert all(f"unsupported type: {name}" in printed for name in types), printed
        pair.run(url=url, status=1)
        assert pair.target().dbsize() == 0
    assert "1 key written, 3 skipped" in pair.run("--skip-invalid")
    with pair.following("--skip-invalid"):
        pair.source().delete("supported")
        pair.source().execute_command("ARSET", "supported", 0, "an array now")
    assert pair.target().dbsize() == 0


def test_only_imported_libraries_are_replaced_and_deleted(pair):
    old, new = pair.raw_clients()

    def load(client, name, result):
        client.execute_command("FUNCTION", "LOAD", "REPLACE", dataset.library(name, result))

    def results():
        return {name.decode(): new.execute_command("FCALL", name, 0) for name in dataset.libraries(new)}

    load(new, "own", 1)
    load(old, "own", 2)
    load(old, "imported", 3)
    pair.force_full_resync()
    pair.run("--dry-run")
    assert results() == {"own": 1}
    with pair.following():
        assert results() == {"own": 1, "imported": 3}
        load(old, "imported", 4)
        load(old, "later", 5)
        pair.wait_for_import()
        assert results() == {"own": 1, "imported": 4, "later": 5}
        old.execute_command("FUNCTION", "DELETE", "later")
    assert results() == {"own": 1, "imported": 4}
    assert 'library "own"' in pair.run("--cut-over", status=4)
    old.execute_command("FUNCTION", "DELETE", "imported")
    pair.run("--replace")
    assert results() == {"own": 2}


def test_failure_after_a_library_was_loaded_has_an_unknown_outcome(pair):
    old, new = pair.raw_clients()
    for name in ("loaded", "refused"):
        old.execute_command("FUNCTION", "LOAD", dataset.library(name, 1))
    new.execute_command("FUNCTION", "LOAD", "#!lua name=own\nredis.register_function('refused', function() end)")
    printed = pair.run(status=6)
    assert new.execute_command("FCALL", "loaded", 0) == 1
    assert "outcome: unknown" in printed, printed


def test_unknown_commands_get_their_keys_from_the_source(pair):
    pair.source().set("b", "old")
    with pair.following():
        pair.source().execute_command("NEWMSET", "a", "new", "b", "new")
        # Only Valkey 9.1, Redis 8.4 and later have this command.
        with contextlib.suppress(redis.ResponseError):
            pair.source().execute_command("MSETEX", 2, "c", "new", "d", "new", "EX", 900)
    assert strings(pair.target()) == strings(pair.source())


def test_an_unknown_command_without_keys_stops_the_import(pair):
    with pair.following(status=6) as process:
        pair.source().execute_command("NEWPUBLISH", "channel", "message")
    assert "NEWPUBLISH" in process.stderr.read()
    pair.source().set("after", 1)
    pair.run()
    assert strings(pair.target()) == {"after": "1"}


def test_commands_that_write_other_keys_and_databases(pair):
    pair.source().rpush("list", 3, 1, 2)
    pair.source().pfadd("hll", "a")
    pair.source(4).set("swapped", 4)
    with pair.following():
        pair.source().set("db", 1)
        pair.source().copy("db", "copied", destination_db=2)
        pair.source().copy("db", "db2")
        pair.source().move("db", 1)
        pair.source().sort("list", store="store")
        pair.source().pfcount("hll")
        pair.source().eval("redis.call('select', 3) redis.call('set', 'undeclared', 1)", 0)
        pair.source().pipeline().set("x", 1).rename("x", "y").execute()
        pair.source().swapdb(4, 5)
    assert pair.target().lrange("store", 0, -1) == ["1", "2", "3"]
    assert sorted(pair.target().keys()) == sorted(pair.source().keys())
    for database in range(1, 6):
        assert strings(pair.target(database)) == strings(pair.source(database)), database
    assert "Verified" in pair.run("--cut-over")


def test_flushes_delete_only_imported_keys(pair):
    pair.target(3).set("own", 3)
    pair.source().set("imported", 0)
    pair.source(1).set("imported", 1)
    with pair.following():
        pair.target().set("own", 0)
        pair.source(3).flushdb()
        pair.source().flushdb()
        pair.wait_for_import()
        assert [strings(pair.target(n)) for n in (0, 1, 3)] == [{"own": "0"}, {"imported": "1"}, {"own": "3"}]
        pair.source().flushall()
    assert [strings(pair.target(n)) for n in (0, 1, 3)] == [{"own": "0"}, {}, {"own": "3"}]


def test_existing_keys_are_replaced_only_with_the_flag(pair):
    for key in ("in-dump", "in-stream"):
        pair.target(3).set(key, "own")
    pair.source(3).set("in-dump", "source")
    with pair.following():
        pair.source(3).set("in-stream", "source")
        pair.wait_for_import(3)
        pair.source(3).delete("in-stream")
    assert strings(pair.target(3)) == {"in-dump": "own", "in-stream": "own"}
    assert "the values differ" in pair.run("--cut-over", status=4)
    pair.run("--replace")
    assert strings(pair.target(3)) == {"in-dump": "source", "in-stream": "own"}


def test_a_full_resync_of_merged_databases_deletes_only_stale_keys(pair):
    pair.source(0).set("zero", 0)
    pair.source(1).set("one", 1)
    pair.source(1).set("stale", 1)
    pair.run("--namespace", "7")
    pair.target(7).set("own", 7)
    pair.source(1).delete("stale")
    pair.force_full_resync()
    pair.run("--namespace", "7")
    assert strings(pair.target(7)) == {"zero": "0", "one": "1", "own": "7"}
    with pair.following("--namespace", "7", namespace=7):
        pair.source(1).move("one", 0)
        pair.source(2).set("two", 2)
        pair.source(1).flushdb()
    assert strings(pair.target(7)) == {"zero": "0", "one": "1", "two": "2", "own": "7"}


def test_merged_databases_must_not_share_a_name(pair):
    pair.source(0).set("same", 0)
    pair.source(1).set("same", 1)
    assert "same name" in pair.run("--namespace", "7", status=1)
    assert "1 skipped" in pair.run("--namespace", "7", "--skip-invalid")
    assert strings(pair.target(7)) == {"same": "0"}


def test_a_second_import_brings_the_changes(pair):
    pair.source().set("first", 1)
    pair.run()
    for key in range(100):
        pair.source().set(key, key)
    assert "100 keys written" in pair.run()
    pair.target().flushdb()
    assert "101 keys written" in pair.run()


def test_invalid_keys_stop_the_import_before_any_write(pair):
    pair.source().eval("for i = 1, 5000 do redis.call('set', i, ('v'):rep(300)) end", 0)
    pair.source().set("large", LARGE_VALUE)
    pair.source(1999).set("no-such-database", 1)
    printed = pair.run(status=1)
    assert "2 keys cannot be imported" in printed and "nothing was changed" in printed, printed
    assert "5000 keys would be written, 2 skipped" in pair.run("--dry-run", "--skip-invalid")
    assert pair.target().dbsize() == 0
    assert "5000 keys written, 2 skipped" in pair.run("--skip-invalid")
    assert "Verified" in pair.run("--skip-invalid", "--cut-over")


def test_an_overlong_key_is_skipped_only_on_request_and_not_verified(pair: Pair) -> None:
    for key in ("short", "k" * 65_537):
        pair.source().set(key, 1)
    assert "the key has 65537 bytes" in pair.run("--cut-over", status=1)
    assert pair.target().dbsize() == 0
    assert "Verified 1 key and 1 sampled value," in pair.run("--cut-over", "--skip-invalid")


def test_a_failure_after_writes_reports_them(pair):
    pair.source().set("grows", "small")
    with pair.following(status=6) as process:
        pair.source().set("grows", LARGE_VALUE)
    assert "outcome: partial" in process.stderr.read()
    pair.run("--skip-invalid")
    assert not pair.target().exists("grows"), "the old value must not be served"


def test_the_cut_over_detects_differences(pair):
    def replace_key():
        pair.target().delete("k")
        pair.target().set("own", 1)

    pair.source().hset("other", "field", 1)
    pair.source().set("k", "v")
    for tamper in (lambda: pair.target().set("k", "wrong"), lambda: pair.target().expire("k", 900), replace_key):
        pair.run()
        tamper()
        assert 'key "k"' in pair.run("--cut-over", status=4)
        assert pair.source().set("k", "v"), "the Redis accepts writes again"
    printed = pair.run("--cut-over")
    undo = printed.split("to undo that, send it: ")[1].splitlines()[0]
    pair.source().execute_command(*undo.split())
    assert pair.source().set("k", "late")


@pytest.mark.parametrize("change", ["nothing", "redis-accepts-writes", "ledger-deleted", "cluster-emptied"])
def test_an_import_after_the_cut_over_undoes_no_write(pair: Pair, change: str) -> None:
    for key in ("changed", "deleted"):
        pair.source().set(key, "old")
    pair.run("--cut-over")
    pair.target().set("changed", "new")
    pair.target().delete("deleted")
    if change == "redis-accepts-writes":
        pair.source().config_set("min-replicas-to-write", 0)
    elif change == "ledger-deleted":
        pair.node.cli("namespace", "delete", "imports", "--yes")
    elif change == "cluster-emptied":
        pair.target().flushall()

    for flags in ([], ["--dry-run"], ["--cut-over"], ["--cut-over", "--replace"]):
        assert "already been cut over" in pair.run(*flags, status=4)
        assert strings(pair.target()) == ({} if change == "cluster-emptied" else {"changed": "new"})


def test_another_migration_needs_empty_databases(pair: Pair) -> None:
    pair.source().set("kept", 1)
    pair.source(1).set("deleted", 1)
    pair.run("--cut-over")
    pair.source().config_set("min-replicas-to-write", 0)
    pair.source(1).delete("deleted")
    pair.target().flushdb()
    assert "namespace 1 has keys" in pair.run("--cut-over", "--replace", status=4)

    pair.target(1).flushdb()
    pair.run()
    assert "Verified 1 key " in pair.run("--cut-over")
    assert (strings(pair.target()), strings(pair.target(1))) == ({"kept": "1"}, {})


def test_an_unfinished_cut_over_continues(pair: Pair) -> None:
    for database in (0, 1):
        pair.source(database).set("key", database)
    pair.run(url=f"{pair.url}/0")
    # A cut-over that is killed leaves this setting.
    pair.source().config_set("min-replicas-to-write", 1_000_000)
    for database in (0, 1):
        assert "Verified 1 key " in pair.run("--cut-over", url=f"{pair.url}/{database}")
    pair.run("--cut-over", "--replace", status=4)


def test_an_import_without_a_cut_over_needs_no_config(pair: Pair) -> None:
    pair.source().set("key", 1)
    pair.source().acl_setuser("plain", enabled=True, passwords=["+secret"], keys=["*"], commands=["+@all", "-config"])
    pair.run(url=pair.url.replace("//", "//plain:secret@"))
    assert strings(pair.target()) == {"key": "1"}


def test_the_cut_over_accepts_every_type(pair):
    client = redis.Redis(port=pair.server.resp)
    client.set(b"\xff\x00", b"\xfe", ex=900)
    client.set("expiring", 1, px=1500)
    client.hset("hash", mapping={str(n): b"\xff" for n in range(600)})
    client.sadd("set", *range(600))
    client.zadd("zset", {"a": 0.1, "b": float("inf")})
    client.rpush("list", "b", "a")
    client.xadd("stream", {"f": "v"})
    client.xgroup_create("stream", "group", 0)
    assert "Verified" in pair.run("--cut-over")


def test_the_ledger_survives_compaction(pair):
    # The ledger is the import's stored record of the keys that it has written, and may therefore delete.
    # Each small batch adds to the ledger, until it is compacted.
    pair.target().set("own", 1)
    with pair.following():
        for key in range(90):
            pair.source().set(key, key)
            pair.wait_for_import()
    pair.source().flushall()
    pair.force_full_resync()
    pair.run()
    assert strings(pair.target()) == {"own": "1"}


def test_a_url_with_a_password_and_a_database(pair):
    pair.source(0).set("zero", 0)
    pair.source(3).set("three", 3)
    pair.source().acl_setuser("importer", enabled=True, passwords=["+s3/cret"], keys=["*"], commands=["+@all"])
    printed = pair.run(url=pair.url.replace("//", "//importer:s3%2Fcret@") + "/3")
    assert "left out: database 0" in printed and "cret" not in printed, printed
    assert (strings(pair.target(0)), strings(pair.target(3))) == ({}, {"three": "3"})
