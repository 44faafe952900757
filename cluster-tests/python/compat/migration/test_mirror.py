"""Checks `quorate mirror` and `quorate export --rdb` with Redis, or with the server that REDIS_SERVER names.

The mirror copies the cluster's keys to that server, and then keeps copying their changes. On the first SIGINT, it
waits for the last changes, and on the second it gives up.

The expected exit statuses are 1 for an error, 4 for a conflict, and 6 if the command may have been applied in part.
"""

import contextlib
import pathlib
import random
import signal
import subprocess
import sys
import tempfile

import pytest

from compat.migration import dataset
from support import HOST
from support.cluster import Redis
from support.processes import wait_until

TIMEOUT_S = 120
DATABASES = (0, 1, 5)


class Mirror:
    def __init__(self, process, log):
        self.process, self.log = process, log

    def printed(self):
        return pathlib.Path(self.log.name).read_text()

    def wait_for(self, text):
        wait_until(
            f"the mirror prints {text}", lambda: text in self.printed() or self.process.poll() is not None, TIMEOUT_S
        )
        assert text in self.printed()


class Pair:
    """A Quorate node and the Redis to which it is copied."""

    def __init__(self, node, server):
        self.node = node
        self.server = server
        self.url = f"redis://{HOST}:{server.resp}"
        self.cli = [node.cluster.binary, "--endpoint", node.endpoint, "--timeout=30s"]
        self.mirror = ["mirror", "--from", node.endpoint, "--to"]

    def restart_server(self):
        self.server.kill()
        self.server.start()

    def source(self, database=0):
        return dataset.connect(self.node.resp, database)

    def target(self, database=0):
        return dataset.connect(self.server.resp, database)

    def run(self, *arguments, status=0):
        """Runs a command of the CLI, and returns everything that it printed."""
        done = subprocess.run([*self.cli, *arguments], capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    @contextlib.contextmanager
    def mirroring(self, *flags, url=None, status=0):
        """Runs a mirror until the end of the block, when it gets a signal. Only its exit shows that it has caught up."""
        with tempfile.NamedTemporaryFile(dir=self.server.log.parent, delete=False) as log:
            mirror = Mirror(subprocess.Popen([*self.cli, *self.mirror, url or self.url, *flags], stderr=log), log)
            try:
                mirror.wait_for("Mirroring to")
                yield mirror
                mirror.process.send_signal(signal.SIGINT)
                assert mirror.process.wait(TIMEOUT_S) == status
                assert ("has every write" in mirror.printed()) == (status == 0)
            except BaseException:
                print(mirror.printed(), file=sys.stderr)
                raise
            finally:
                mirror.process.kill()

    def has_field_ttls(self):
        return dataset.has(self.target(), "hpexpireat")

    def fill(self, database, version=0, field_ttls=True):
        """Writes every type, with and without a TTL, and a function library."""
        call, expiry_time = self.source(database).execute_command, dataset.EXPIRY_TIME_MS + version * 10_000
        for name in (f"{version}", f"{version}:expiring"):
            call("SET", f"string:{name}", b"\x00\xff\r\n")
            call("PFADD", f"hyperloglog:{name}", "a", "b")
            call("RPUSH", f"list:{name}", "a", 1, "", dataset.LONG)
            call("SADD", f"set:{name}", "a", 1)
            call("ZADD", f"zset:{name}", 0.1, "a", "-inf", "b", 1e300, "c")
            call("HSET", f"hash:{name}", "a", 1, "b", dataset.LONG)
            call("HSET", f"fields:{name}", "a", 1, "b", 2, "c", 3)
            if field_ttls and self.has_field_ttls():
                call("HPEXPIREAT", f"fields:{name}", expiry_time - 5000, "FIELDS", 2, "a", "b")
            for ms in range(1, 6):
                call("XADD", f"stream:{name}", f"{ms}-1", "field", ms)
            call("XDEL", f"stream:{name}", "5-1")
            call("XGROUP", "CREATE", f"stream:{name}", "workers", 0)
            call("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 3, "STREAMS", f"stream:{name}", ">")
            call("XGROUP", "CREATE", f"empty-stream:{name}", "workers", "$", "MKSTREAM")
        for key in call("KEYS", f"*:{version}:expiring"):
            call("PEXPIREAT", key, expiry_time)
        call("MSET", "", version, b"\xff\x00", version, "k" * 65_536, version)
        call("FUNCTION", "LOAD", "REPLACE", dataset.library(f"library{version}", version))

    def fill_large(self, field_ttls=True):
        """Writes values that need several chunks, and a list that is too large for one RESTORE."""
        call, elements = self.source().execute_command, [f"{number:010000}" for number in range(40)]
        call("SET", "large:string", "x" * (3 << 20), "PXAT", dataset.EXPIRY_TIME_MS)
        call("SADD", "large:set", *elements)
        call("ZADD", "large:zset", *[part for pair in enumerate(elements) for part in pair])
        call("HSET", "large:hash", *[part for pair in enumerate(elements) for part in pair])
        if field_ttls and self.has_field_ttls():
            call("HPEXPIREAT", "large:hash", dataset.EXPIRY_TIME_MS, "FIELDS", 1, 7)
        for element in elements:
            call("XADD", "large:stream", "*", "field", element)
        call("XGROUP", "CREATE", "large:stream", "workers", 0)
        call("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 3, "STREAMS", "large:stream", ">")
        for _ in range(45):
            call("RPUSH", "large:list", *elements)
        call("PEXPIREAT", "large:list", dataset.EXPIRY_TIME_MS)

    def assert_equal_contents(self):
        for database in DATABASES:
            differences = dataset.differences(self.target(database), self.source(database))
            assert not differences, (database, str(differences)[:1000])
        assert dataset.libraries(self.target()) == dataset.libraries(self.source())


@pytest.fixture
def pair(testbed, cluster):
    """Each test starts with an empty cluster and a new server."""
    pair = Pair(cluster.node(1), Redis(testbed, "--sanitize-dump-payload", "yes").start())
    pair.source().execute_command("FLUSHALL")
    pair.source().execute_command("FUNCTION", "FLUSH")
    return pair


def test_every_type_is_copied_and_followed(pair):
    pair.fill(0)
    pair.fill(1)
    with pair.mirroring() as mirror:
        mirror.wait_for("Caught up")
        pair.assert_equal_contents()
        pair.fill(0, version=1)
        call = pair.source().execute_command
        call("XACK", "stream:0", "workers", "1-1")
        call("XCLAIM", "stream:0:expiring", "workers", "bob", 0, "2-1")
        call("PERSIST", "list:0:expiring")
        call("HPERSIST", "fields:0", "FIELDS", 1, "a")
        call("RENAME", "hash:0", "list:0")
        call("MOVE", "set:0:expiring", 5)
        call("DEL", "zset:0")
        call("FUNCTION", "DELETE", "library0")
    pair.assert_equal_contents()
    assert pair.target().execute_command("FCALL", "library1", 0) == 1


def test_expired_keys_and_fields_disappear(pair):
    call = pair.source().execute_command
    call("SET", "key", 1)
    call("HSET", "hash", "a", 1, "b", 2)
    with pair.mirroring() as mirror:
        mirror.wait_for("Caught up")
        call("PEXPIRE", "key", 300)
        call("HPEXPIRE", "hash", 300, "FIELDS", 1, "a")
        wait_until(
            "the change has taken effect", lambda: not call("EXISTS", "key") and call("HLEN", "hash") == 1, TIMEOUT_S
        )
    pair.assert_equal_contents()


def test_field_ttls_are_never_dropped(pair: Pair) -> None:
    call = pair.source().execute_command
    call("SET", "other", 1)
    call("HSETEX", "hash", "PXAT", dataset.EXPIRY_TIME_MS, "FIELDS", 1, "a", 1)
    with pair.mirroring() as mirror:
        if not pair.has_field_ttls():
            mirror.wait_for("Redis 7.4")
            assert pair.target().execute_command("KEYS", "*") == [b"other"]
            assert 'Key "hash" is not mirrored yet' in mirror.printed() and "Caught up" not in mirror.printed()
            call("HPERSIST", "hash", "FIELDS", 1, "a")
    pair.assert_equal_contents()


def test_large_values_are_copied_and_followed(pair):
    pair.fill_large()
    with pair.mirroring() as mirror:
        mirror.wait_for("Caught up")
        call = pair.source().execute_command
        call("RPUSH", "large:list", "last")
        # These follow a change whose transfer may still be in progress.
        call("APPEND", "large:string", "more")
        call("SET", "large:string", "small")
        call("SADD", "large:set", "more")
        call("DEL", "large:set")
    pair.assert_equal_contents()


def test_flushes_are_followed(pair):
    for database in DATABASES:
        pair.fill(database)
    with pair.mirroring() as mirror:
        mirror.wait_for("Caught up")
        pair.source(1).execute_command("FLUSHDB")
        wait_until("the change has taken effect", lambda: pair.target(1).dbsize() == 0, TIMEOUT_S)
        pair.assert_equal_contents()
        pair.source().execute_command("FLUSHALL")
        pair.source().execute_command("SET", "after", 1)
    pair.assert_equal_contents()


def test_existing_data_is_replaced_only_on_request(pair):
    pair.target(5).execute_command("SET", "outdated", 1)
    pair.target().execute_command("FUNCTION", "LOAD", dataset.library("outdated", 0))
    pair.fill(0)
    assert "--replace" in pair.run(*pair.mirror, pair.url, status=4)
    assert (pair.target().dbsize(), pair.target(5).dbsize()) == (0, 1)
    with pair.mirroring("--replace"):
        pass
    pair.assert_equal_contents()


def test_one_namespace_or_prefix_leaves_the_rest_alone(pair):
    pair.run("namespace", "set", "sessions")
    for key in ("user:1", "other"):
        pair.run("set", "-n", "sessions", key, "new")
    pair.source().execute_command("SET", "key", 1)
    pair.target(3).execute_command("MSET", "user:2", "old", "other", "old")
    pair.target().execute_command("FUNCTION", "LOAD", dataset.library("own", 0))
    with pair.mirroring("-n", "sessions", "--prefix", "user:", "--replace", url=f"{pair.url}/3"):
        pass
    assert pair.target(3).execute_command("MGET", "user:1", "user:2", "other") == [b"new", None, b"old"]
    assert pair.target().dbsize() == 0 and list(dataset.libraries(pair.target())) == [b"own"]


def test_a_mirror_that_omits_a_namespace_finishes_and_fails(pair: Pair) -> None:
    for namespace in ("sessions", "empty", "mirrors"):
        pair.run("namespace", "set", namespace)
    for namespace in ("sessions", "mirrors"):
        pair.run("set", "-n", namespace, "key", "value")
    with pair.mirroring(status=6) as mirror:
        mirror.wait_for("The namespace sessions is left out")
        pair.source().execute_command("SET", "last", 1)
    assert "lacks these namespaces: sessions\n" in mirror.printed()
    pair.assert_equal_contents()

    with pair.mirroring("--replace", url=f"{pair.url}/0"):
        pass
    with pair.mirroring("--replace") as mirror:
        mirror.wait_for("The namespace sessions is left out")
        pair.run("namespace", "delete", "sessions", "--yes")


def test_a_dump_that_omits_a_namespace_is_written_and_fails(pair: Pair) -> None:
    pair.run("namespace", "set", "sessions")
    for namespace in ("default", "sessions"):
        pair.run("set", "-n", namespace, "key", namespace)
    for flags, status, expected in (([], 6, b"default"), (["-n", "sessions"], 0, b"sessions")):
        printed = pair.run("export", "--rdb", pair.server.dump, *flags, status=status)
        assert ("lacks these namespaces: sessions\n" in printed) == (status == 6)
        pair.restart_server()
        assert pair.target().execute_command("GET", "key") == expected

    assert subprocess.run([*pair.cli, "export", "--rdb"], capture_output=True, timeout=TIMEOUT_S).returncode == 6


def test_broken_connections_lose_no_changes(pair):
    rng, clients = random.Random(1), [pair.source(database) for database in DATABASES]
    with pair.mirroring() as mirror:
        for number in range(1500):
            rng.choice(clients).execute_command("RPUSH", f"list:{rng.randrange(100)}", number)
            if number % 100 == 99:
                pair.target().execute_command("CLIENT", "KILL", "TYPE", "normal")
        assert "Waiting for" in mirror.printed() and "restarted" not in mirror.printed()
    pair.assert_equal_contents()


def test_a_restarted_server_gets_all_keys_again(pair):
    pair.fill(0)
    pair.source(1).execute_command("SET", "deleted", 1)
    with pair.mirroring() as mirror:
        mirror.wait_for("Caught up")
        pair.target().execute_command("SAVE")
        pair.source(1).execute_command("DEL", "deleted")
        pair.fill(0, version=1)
        wait_until(
            "the change has taken effect",
            lambda: pair.target(1).dbsize() == 0 and pair.target().dbsize() == pair.source().dbsize(),
            TIMEOUT_S,
        )
        # The server returns to its dump, and no further change makes the mirror write.
        pair.restart_server()
    pair.assert_equal_contents()


def test_refused_writes_are_not_reported_as_caught_up(pair):
    pair.source().execute_command("SET", "key", 1)
    pair.target().execute_command("CONFIG", "SET", "min-replicas-to-write", 1)
    with pair.mirroring(status=6) as mirror:
        mirror.wait_for("NOREPLICAS")
        mirror.process.send_signal(signal.SIGINT)
        mirror.wait_for("Waiting for the last changes")
    with pair.mirroring() as mirror:
        mirror.wait_for("NOREPLICAS")
        pair.target().execute_command("CONFIG", "SET", "min-replicas-to-write", 0, "maxmemory", 1)
        mirror.wait_for('Key "key" is not mirrored yet')
        assert "Caught up" not in mirror.printed()
        pair.target().execute_command("CONFIG", "SET", "maxmemory", 0)
    pair.assert_equal_contents()


def test_an_eviction_is_an_error(pair: Pair) -> None:
    target = pair.target()
    target.execute_command("CONFIG", "SET", "maxmemory", "3mb", "maxmemory-policy", "allkeys-lru")
    with pair.mirroring(status=6) as mirror:
        mirror.wait_for("Caught up")
        pair.source().execute_command("MSET", *[part for key in range(600) for part in (key, "x" * 10_000)])
    assert "has evicted" in mirror.printed() and target.dbsize() < 600

    # Neither earlier evictions nor a reset of their count concern the next mirror.
    target.execute_command("CONFIG", "SET", "maxmemory", 0)
    with pair.mirroring("--replace") as mirror:
        mirror.wait_for("Caught up")
        target.execute_command("CONFIG", "RESETSTAT")
    assert target.dbsize() == 600


def test_a_missing_database_is_an_error(pair):
    pair.source(16).execute_command("SET", "key", 1)
    assert "set `databases` to at least 17" in pair.run(*pair.mirror, pair.url, status=1)
    assert pair.target().dbsize() == 0


def test_an_acl_user_needs_only_the_documented_commands(pair):
    rules = (
        "~* +info +select +scan +set +del +restore +pexpireat +rpush +sadd +zadd +hset "
        "+function|dump +function|restore +client|id +client|kill"
    ).split() + ["+hpexpireat"] * pair.has_field_ttls()
    pair.target().execute_command("ACL", "SETUSER", "mirror", "on", ">s3cret@/", *rules)
    pair.fill(1)
    with pair.mirroring(url=f"redis://mirror:s3cret%40%2F@127.0.0.1:{pair.server.resp}") as mirror:
        mirror.wait_for("Caught up")
        assert pair.target().execute_command("CLIENT", "KILL", "USER", "mirror") == 1
        pair.fill(0)
        assert "s3cret" not in mirror.printed()
    pair.assert_equal_contents()
    assert pair.target().execute_command("ACL", "LOG") == []
    printed = pair.run(*pair.mirror, f"redis://mirror:s3cret@127.0.0.1:{pair.server.resp}", status=1)
    assert "WRONGPASS" in printed and "s3cret" not in printed, printed


def test_a_dump_is_loaded(pair):
    for database in DATABASES:
        pair.fill(database, field_ttls=False)
    pair.fill_large(field_ttls=False)
    pair.run("export", "--rdb", pair.server.dump)
    pair.restart_server()
    pair.assert_equal_contents()
    assert pair.target().execute_command("FCALL", "library0", 0) == 0


def test_a_dump_with_field_ttls_needs_the_format_of_its_server(pair):
    pair.fill(0)
    pair.source().execute_command("HPEXPIREAT", "hash:0", dataset.EXPIRY_TIME_MS, "FIELDS", 1, "a")
    assert "--rdb-for" in pair.run("export", "--rdb", pair.server.dump, status=1)
    assert not list(pair.server.dump.parent.iterdir())
    if pair.has_field_ttls():
        is_valkey = b"valkey_version" in pair.target().execute_command("INFO", "server")
        pair.run("export", "--rdb", pair.server.dump, "--rdb-for", "valkey-9" if is_valkey else "redis-7.4")
        pair.restart_server()
        pair.assert_equal_contents()
