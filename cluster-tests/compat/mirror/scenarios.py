"""Checks copies to Redis or Valkey: scenarios.py QUORATE_BIN HTTP_PORT RESP_PORT REDIS_SERVER REDIS_PORT [NAME...].

Each check starts with an empty cluster and a new server on REDIS_PORT.
"""

import contextlib
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time

import redis

import dataset

QUORATE_BIN, HTTP_PORT, RESP_PORT, REDIS_SERVER, REDIS_PORT = sys.argv[1:6]
URL = f"redis://127.0.0.1:{REDIS_PORT}"
QUORATE = [QUORATE_BIN, "--endpoint", f"127.0.0.1:{HTTP_PORT}", "--timeout=30s"]
MIRROR = ["mirror", "--from", f"127.0.0.1:{HTTP_PORT}", "--to"]
TIMEOUT_S = 120
DATABASES = (0, 1, 5)


def source(database=0):
    return dataset.connect(RESP_PORT, database)


def target(database=0):
    return dataset.connect(REDIS_PORT, database)


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def run(*arguments, status=0):
    """Runs a command of the CLI, and returns everything that it printed."""
    done = subprocess.run([*QUORATE, *arguments], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == status, done
    return done.stdout + done.stderr


class Server:
    """The Redis or Valkey. It saves only on request."""

    def __init__(self, directory):
        self.dump = pathlib.Path(directory, "dump.rdb")
        self.process = None

    def restart(self):
        self.kill()
        flags = ["--port", REDIS_PORT, "--save", "", "--dir", self.dump.parent, "--sanitize-dump-payload", "yes"]
        self.process = subprocess.Popen([REDIS_SERVER, *flags], stdout=subprocess.DEVNULL)
        wait_until(self.is_ready)

    def is_ready(self):
        assert self.process.poll() is None, "the server has exited"
        with contextlib.suppress(redis.ConnectionError):
            return target().execute_command("PING")

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


class Mirror:
    def __init__(self, process, log):
        self.process, self.log = process, log

    def printed(self):
        return pathlib.Path(self.log.name).read_text()

    def wait_for(self, text):
        wait_until(lambda: text in self.printed() or self.process.poll() is not None)
        assert text in self.printed()


@contextlib.contextmanager
def mirroring(*flags, url=URL, status=0):
    """Runs a mirror until the end of the block, when it gets a signal. Only its exit shows that it has caught up."""
    with tempfile.NamedTemporaryFile() as log:
        mirror = Mirror(subprocess.Popen([*QUORATE, *MIRROR, url, *flags], stderr=log), log)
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


def has_field_ttls():
    return dataset.has(target(), "hpexpireat")


def fill(database, version=0, field_ttls=True):
    """Writes every type, with and without a TTL, and a function library."""
    call, deadline = source(database).execute_command, dataset.DEADLINE_MS + version * 10_000
    for name in (f"{version}", f"{version}:expiring"):
        call("SET", f"string:{name}", b"\x00\xff\r\n")
        call("PFADD", f"hyperloglog:{name}", "a", "b")
        call("RPUSH", f"list:{name}", "a", 1, "", dataset.LONG)
        call("SADD", f"set:{name}", "a", 1)
        call("ZADD", f"zset:{name}", 0.1, "a", "-inf", "b", 1e300, "c")
        call("HSET", f"hash:{name}", "a", 1, "b", dataset.LONG)
        call("HSET", f"fields:{name}", "a", 1, "b", 2, "c", 3)
        if field_ttls:
            call("HPEXPIREAT", f"fields:{name}", deadline - 5000, "FIELDS", 2, "a", "b")
        for ms in range(1, 6):
            call("XADD", f"stream:{name}", f"{ms}-1", "field", ms)
        call("XDEL", f"stream:{name}", "5-1")
        call("XGROUP", "CREATE", f"stream:{name}", "workers", 0)
        call("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 3, "STREAMS", f"stream:{name}", ">")
        call("XGROUP", "CREATE", f"empty-stream:{name}", "workers", "$", "MKSTREAM")
    for key in call("KEYS", f"*:{version}:expiring"):
        call("PEXPIREAT", key, deadline)
    call("MSET", "", version, b"\xff\x00", version, "k" * 65_536, version)
    call("FUNCTION", "LOAD", "REPLACE", dataset.library(f"library{version}", version))


def fill_large(field_ttls=True):
    """Writes values that need several chunks, and a list that is too large for one RESTORE."""
    call, elements = source().execute_command, [f"{number:010000}" for number in range(40)]
    call("SET", "large:string", "x" * (3 << 20), "PXAT", dataset.DEADLINE_MS)
    call("SADD", "large:set", *elements)
    call("ZADD", "large:zset", *[part for pair in enumerate(elements) for part in pair])
    call("HSET", "large:hash", *[part for pair in enumerate(elements) for part in pair])
    if field_ttls:
        call("HPEXPIREAT", "large:hash", dataset.DEADLINE_MS, "FIELDS", 1, 7)
    for element in elements:
        call("XADD", "large:stream", "*", "field", element)
    call("XGROUP", "CREATE", "large:stream", "workers", 0)
    call("XREADGROUP", "GROUP", "workers", "ann", "COUNT", 3, "STREAMS", "large:stream", ">")
    for _ in range(45):
        call("RPUSH", "large:list", *elements)
    call("PEXPIREAT", "large:list", dataset.DEADLINE_MS)


def assert_equal_contents():
    for database in DATABASES:
        differences = dataset.differences(target(database), source(database))
        assert not differences, (database, str(differences)[:1000])
    assert dataset.libraries(target()) == dataset.libraries(source())


def check_every_type_is_copied_and_followed(_):
    fill(0)
    fill(1)
    with mirroring() as mirror:
        mirror.wait_for("Caught up")
        assert_equal_contents()
        assert ("without their field TTLs" in mirror.printed()) != has_field_ttls()
        fill(0, version=1)
        call = source().execute_command
        call("XACK", "stream:0", "workers", "1-1")
        call("XCLAIM", "stream:0:expiring", "workers", "bob", 0, "2-1")
        call("PERSIST", "list:0:expiring")
        call("HPERSIST", "fields:0", "FIELDS", 1, "a")
        call("RENAME", "hash:0", "list:0")
        call("MOVE", "set:0:expiring", 5)
        call("DEL", "zset:0")
        call("FUNCTION", "DELETE", "library0")
    assert_equal_contents()
    assert target().execute_command("FCALL", "library1", 0) == 1


def check_expired_keys_and_fields_disappear(_):
    call = source().execute_command
    call("SET", "key", 1)
    call("HSET", "hash", "a", 1, "b", 2)
    with mirroring() as mirror:
        mirror.wait_for("Caught up")
        call("PEXPIRE", "key", 300)
        call("HPEXPIRE", "hash", 300, "FIELDS", 1, "a")
        wait_until(lambda: not call("EXISTS", "key") and call("HLEN", "hash") == 1)
    assert_equal_contents()


def check_large_values_are_copied_and_followed(_):
    fill_large()
    with mirroring() as mirror:
        mirror.wait_for("Caught up")
        call = source().execute_command
        call("RPUSH", "large:list", "last")
        # These follow a change whose transfer may still be in progress.
        call("APPEND", "large:string", "more")
        call("SET", "large:string", "small")
        call("SADD", "large:set", "more")
        call("DEL", "large:set")
    assert_equal_contents()


def check_flushes_are_followed(_):
    for database in DATABASES:
        fill(database)
    with mirroring() as mirror:
        mirror.wait_for("Caught up")
        source(1).execute_command("FLUSHDB")
        wait_until(lambda: target(1).dbsize() == 0)
        assert_equal_contents()
        source().execute_command("FLUSHALL")
        source().execute_command("SET", "after", 1)
    assert_equal_contents()


def check_existing_data_is_replaced_only_on_request(_):
    target(5).execute_command("SET", "outdated", 1)
    target().execute_command("FUNCTION", "LOAD", dataset.library("outdated", 0))
    fill(0)
    assert "--replace" in run(*MIRROR, URL, status=4)
    assert (target().dbsize(), target(5).dbsize()) == (0, 1)
    with mirroring("--replace"):
        pass
    assert_equal_contents()


def check_one_namespace_or_prefix_leaves_the_rest_alone(_):
    run("namespace", "set", "sessions")
    for key in ("user:1", "other"):
        run("set", "-n", "sessions", key, "new")
    source().execute_command("SET", "key", 1)
    target(3).execute_command("MSET", "user:2", "old", "other", "old")
    target().execute_command("FUNCTION", "LOAD", dataset.library("own", 0))
    with mirroring("-n", "sessions", "--prefix", "user:", "--replace", url=f"{URL}/3"):
        pass
    assert target(3).execute_command("MGET", "user:1", "user:2", "other") == [b"new", None, b"old"]
    assert target().dbsize() == 0 and list(dataset.libraries(target())) == [b"own"]
    with mirroring("--replace") as mirror:
        mirror.wait_for("The namespace sessions is left out")
    run("namespace", "delete", "sessions", "--yes")


def check_broken_connections_lose_no_changes(_):
    rng, clients = random.Random(1), [source(database) for database in DATABASES]
    with mirroring() as mirror:
        for number in range(1500):
            rng.choice(clients).execute_command("RPUSH", f"list:{rng.randrange(100)}", number)
            if number % 100 == 99:
                target().execute_command("CLIENT", "KILL", "TYPE", "normal")
        assert "Waiting for" in mirror.printed() and "restarted" not in mirror.printed()
    assert_equal_contents()


def check_a_restarted_server_gets_all_keys_again(server):
    fill(0)
    source(1).execute_command("SET", "deleted", 1)
    with mirroring() as mirror:
        mirror.wait_for("Caught up")
        target().execute_command("SAVE")
        source(1).execute_command("DEL", "deleted")
        fill(0, version=1)
        wait_until(lambda: target(1).dbsize() == 0 and target().dbsize() == source().dbsize())
        # The server returns to its dump, and no further change makes the mirror write.
        server.restart()
    assert_equal_contents()


def check_refused_writes_are_not_reported_as_caught_up(_):
    source().execute_command("SET", "key", 1)
    target().execute_command("CONFIG", "SET", "min-replicas-to-write", 1)
    with mirroring(status=6) as mirror:
        mirror.wait_for("NOREPLICAS")
        mirror.process.send_signal(signal.SIGINT)
        mirror.wait_for("Waiting for the last changes")
    with mirroring() as mirror:
        mirror.wait_for("NOREPLICAS")
        target().execute_command("CONFIG", "SET", "min-replicas-to-write", 0, "maxmemory", 1)
        mirror.wait_for('Key "key" is not mirrored yet')
        assert "Caught up" not in mirror.printed()
        target().execute_command("CONFIG", "SET", "maxmemory", 0)
    assert_equal_contents()


def check_a_missing_database_is_an_error(_):
    source(16).execute_command("SET", "key", 1)
    assert "set `databases` to at least 17" in run(*MIRROR, URL, status=1)
    assert target().dbsize() == 0


def check_an_acl_user_needs_only_the_documented_commands(_):
    rules = (
        "~* +info +ping +select +scan +set +del +restore +pexpireat +rpush +sadd +zadd +hset "
        "+function|dump +function|restore +client|id +client|kill"
    ).split() + ["+hpexpireat"] * has_field_ttls()
    target().execute_command("ACL", "SETUSER", "mirror", "on", ">s3cret@/", *rules)
    fill(1)
    with mirroring(url=f"redis://mirror:s3cret%40%2F@127.0.0.1:{REDIS_PORT}") as mirror:
        mirror.wait_for("Caught up")
        assert target().execute_command("CLIENT", "KILL", "USER", "mirror") == 1
        fill(0)
        assert "s3cret" not in mirror.printed()
    assert_equal_contents()
    assert target().execute_command("ACL", "LOG") == []
    printed = run(*MIRROR, f"redis://mirror:s3cret@127.0.0.1:{REDIS_PORT}", status=1)
    assert "WRONGPASS" in printed and "s3cret" not in printed, printed


def check_a_dump_is_loaded(server):
    for database in DATABASES:
        fill(database, field_ttls=False)
    fill_large(field_ttls=False)
    run("export", "--rdb", server.dump)
    server.restart()
    assert_equal_contents()
    assert target().execute_command("FCALL", "library0", 0) == 0


def check_a_dump_with_field_ttls_needs_the_format_of_its_server(server):
    fill(0)
    assert "--rdb-for" in run("export", "--rdb", server.dump, status=1)
    assert not list(server.dump.parent.iterdir())
    if has_field_ttls():
        is_valkey = b"valkey_version" in target().execute_command("INFO", "server")
        run("export", "--rdb", server.dump, "--rdb-for", "valkey-9" if is_valkey else "redis-7.4")
        server.restart()
        assert_equal_contents()


def main():
    for name, check in list(globals().items()):
        if not name.startswith("check_") or not any(wanted in name for wanted in sys.argv[6:] or [""]):
            continue
        source().execute_command("FLUSHALL")
        source().execute_command("FUNCTION", "FLUSH")
        with tempfile.TemporaryDirectory() as directory:
            server = Server(directory)
            try:
                server.restart()
                check(server)
            finally:
                server.kill()
        print("ok:", name.removeprefix("check_").replace("_", " "), flush=True)


if __name__ == "__main__":
    main()
