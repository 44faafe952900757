"""Checks imports from a running Redis or Valkey: scenarios.py QUORATE_BIN HTTP_PORT RESP_PORT REDIS_PORT [NAME...].

The Redis must have 2,000 databases, and MSET and PUBLISH renamed to NEWMSET and NEWPUBLISH. Both servers are flushed.
"""

import contextlib
import signal
import subprocess
import sys
import time

import redis

import dataset

QUORATE_BIN, HTTP_PORT, RESP_PORT, REDIS_PORT = sys.argv[1:5]
URL = f"redis://127.0.0.1:{REDIS_PORT}"
TIMEOUT_S = 60
LARGE_VALUE = "x" * (5 << 20)


def source(database=0):
    return redis.Redis(port=int(REDIS_PORT), db=database, decode_responses=True)


def target(database=0):
    return redis.Redis(port=int(RESP_PORT), db=database, decode_responses=True, socket_timeout=TIMEOUT_S)


def command(*flags, url=URL):
    return [QUORATE_BIN, "--endpoint", f"127.0.0.1:{HTTP_PORT}", "--timeout=30s", "import", url, *flags]


def run(*flags, url=URL, status=0):
    """Runs an import without a terminal, and returns everything that it printed."""
    done = subprocess.run(command(*flags, url=url), capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def wait_for_import(database=0, namespace=None):
    """Waits until a following import has applied all writes so far."""
    marker, to = str(time.monotonic_ns()), target(database if namespace is None else namespace)
    # The second write is read after the batch that contains the first one has been applied completely.
    source(database).set("marker", marker)
    wait_until(lambda: to.get("marker") == marker)
    source(database).delete("marker")
    wait_until(lambda: not to.exists("marker"))


@contextlib.contextmanager
def following(*flags, status=0, namespace=None):
    """Runs an import with --follow. It is interrupted at the end, unless it is expected to fail."""
    process = subprocess.Popen(command("--follow", *flags), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    try:
        wait_for_import(namespace=namespace)
        yield process
        if status == 0:
            wait_for_import(namespace=namespace)
            process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == status, process.stderr.read()
    finally:
        process.kill()


def strings(client):
    return {key: client.get(key) for key in client.keys()}


def force_full_resync():
    """Overruns the replication backlog."""
    for _ in range(3):
        source(9).set("filler", "x" * 600_000)
    source(9).delete("filler")


def raw_clients():
    return dataset.connect(REDIS_PORT), dataset.connect(RESP_PORT)


def assert_equal_contents():
    old, new = raw_clients()
    differences = dataset.differences(old, new)
    assert not differences, differences
    assert dataset.libraries(old) == dataset.libraries(new)


def save_dump():
    source().save()
    return source().config_get("dir")["dir"] + "/dump.rdb"


def check_a_file_with_every_type_and_encoding():
    old, new = raw_clients()
    dataset.fill(old)
    run(url=save_dump())
    assert_equal_contents()
    assert new.execute_command("FCALL", "answer", 0) == 42


def check_a_full_resync_with_every_type_and_encoding():
    dataset.fill(dataset.connect(REDIS_PORT))
    force_full_resync()
    assert "Verified" in run("--cut-over")
    assert_equal_contents()


def check_changes_with_every_type_and_encoding():
    with following():
        dataset.fill(dataset.connect(REDIS_PORT))
    assert_equal_contents()


def check_restore_in_both_directions():
    old, new = raw_clients()
    dataset.fill(old)
    # Valkey has its own format for field deadlines, and refuses that of Redis.
    is_valkey = "valkey_version" in source().info("server")
    for sender, receiver in ((old, new), (new, old)):
        for key in sender.execute_command("KEYS", "*"):
            if receiver is old and is_valkey and key.endswith(b"with-deadlines"):
                continue
            deadline_ms = max(sender.execute_command("PEXPIRETIME", key), 0)
            receiver.execute_command("RESTORE", key, deadline_ms, sender.dump(key), "REPLACE", "ABSTTL")
        differences = dataset.differences(old, new)
        assert not differences, differences


def check_unsupported_types_are_named_and_skipped_only_on_request():
    types = dataset.fill_unsupported(dataset.connect(REDIS_PORT))
    if not types:
        return
    source().set("supported", 1)
    force_full_resync()
    for url in (URL, save_dump()):
        printed = run("--dry-run", url=url, status=1)
        assert all(f"unsupported type: {name}" in printed for name in types), printed
        run(url=url, status=1)
        assert target().dbsize() == 0
    assert "1 key written, 3 skipped" in run("--skip-invalid")
    with following("--skip-invalid"):
        source().delete("supported")
        source().execute_command("ARSET", "supported", 0, "an array now")
    assert target().dbsize() == 0


def check_only_imported_libraries_are_replaced_and_deleted():
    old, new = raw_clients()

    def load(client, name, result):
        client.execute_command("FUNCTION", "LOAD", "REPLACE", dataset.library(name, result))

    def results():
        return {name.decode(): new.execute_command("FCALL", name, 0) for name in dataset.libraries(new)}

    load(new, "own", 1)
    load(old, "own", 2)
    load(old, "imported", 3)
    force_full_resync()
    run("--dry-run")
    assert results() == {"own": 1}
    with following():
        assert results() == {"own": 1, "imported": 3}
        load(old, "imported", 4)
        load(old, "later", 5)
        wait_for_import()
        assert results() == {"own": 1, "imported": 4, "later": 5}
        old.execute_command("FUNCTION", "DELETE", "later")
    assert results() == {"own": 1, "imported": 4}
    assert 'library "own"' in run("--cut-over", status=4)
    old.execute_command("FUNCTION", "DELETE", "imported")
    run("--replace")
    assert results() == {"own": 2}


def check_unknown_commands_get_their_keys_from_the_source():
    source().set("b", "old")
    with following():
        source().execute_command("NEWMSET", "a", "new", "b", "new")
        # Only Valkey 9.1, Redis 8.4 and later have this command.
        with contextlib.suppress(redis.ResponseError):
            source().execute_command("MSETEX", 2, "c", "new", "d", "new", "EX", 900)
    assert strings(target()) == strings(source())


def check_an_unknown_command_without_keys_stops_the_import():
    with following(status=6) as process:
        source().execute_command("NEWPUBLISH", "channel", "message")
    assert "NEWPUBLISH" in process.stderr.read()
    source().set("after", 1)
    run()
    assert strings(target()) == {"after": "1"}


def check_commands_that_write_other_keys_and_databases():
    source().rpush("list", 3, 1, 2)
    source().pfadd("hll", "a")
    source(4).set("swapped", 4)
    with following():
        source().set("db", 1)
        source().copy("db", "copied", destination_db=2)
        source().copy("db", "db2")
        source().move("db", 1)
        source().sort("list", store="store")
        source().pfcount("hll")
        source().eval("redis.call('select', 3) redis.call('set', 'undeclared', 1)", 0)
        source().pipeline().set("x", 1).rename("x", "y").execute()
        source().swapdb(4, 5)
    assert target().lrange("store", 0, -1) == ["1", "2", "3"]
    assert sorted(target().keys()) == sorted(source().keys())
    for database in range(1, 6):
        assert strings(target(database)) == strings(source(database)), database
    assert "Verified" in run("--cut-over")


def check_flushes_delete_only_imported_keys():
    target(3).set("own", 3)
    source().set("imported", 0)
    source(1).set("imported", 1)
    with following():
        target().set("own", 0)
        source(3).flushdb()
        source().flushdb()
        wait_for_import()
        assert [strings(target(n)) for n in (0, 1, 3)] == [{"own": "0"}, {"imported": "1"}, {"own": "3"}]
        source().flushall()
    assert [strings(target(n)) for n in (0, 1, 3)] == [{"own": "0"}, {}, {"own": "3"}]


def check_existing_keys_are_replaced_only_with_the_flag():
    for key in ("in-dump", "in-stream"):
        target(3).set(key, "own")
    source(3).set("in-dump", "source")
    with following():
        source(3).set("in-stream", "source")
        wait_for_import(3)
        source(3).delete("in-stream")
    assert strings(target(3)) == {"in-dump": "own", "in-stream": "own"}
    assert "the values differ" in run("--cut-over", status=4)
    run("--replace")
    assert strings(target(3)) == {"in-dump": "source", "in-stream": "own"}


def check_a_full_resync_of_merged_databases_deletes_only_stale_keys():
    source(0).set("zero", 0)
    source(1).set("one", 1)
    source(1).set("stale", 1)
    run("--namespace", "7")
    target(7).set("own", 7)
    source(1).delete("stale")
    force_full_resync()
    run("--namespace", "7")
    assert strings(target(7)) == {"zero": "0", "one": "1", "own": "7"}
    with following("--namespace", "7", namespace=7):
        source(1).move("one", 0)
        source(2).set("two", 2)
        source(1).flushdb()
    assert strings(target(7)) == {"zero": "0", "one": "1", "two": "2", "own": "7"}


def check_merged_databases_must_not_share_a_name():
    source(0).set("same", 0)
    source(1).set("same", 1)
    assert "same name" in run("--namespace", "7", status=1)
    assert "1 skipped" in run("--namespace", "7", "--skip-invalid")
    assert strings(target(7)) == {"same": "0"}


def check_a_second_import_brings_the_changes():
    source().set("first", 1)
    run()
    for key in range(100):
        source().set(key, key)
    assert "100 keys written" in run()
    target().flushdb()
    assert "101 keys written" in run()


def check_invalid_keys_stop_the_import_before_any_write():
    source().eval("for i = 1, 5000 do redis.call('set', i, ('v'):rep(300)) end", 0)
    source().set("large", LARGE_VALUE)
    source(1999).set("no-such-database", 1)
    printed = run(status=1)
    assert "2 keys cannot be imported" in printed and "nothing was changed" in printed, printed
    assert "5000 keys would be written, 2 skipped" in run("--dry-run", "--skip-invalid")
    assert target().dbsize() == 0
    assert "5000 keys written, 2 skipped" in run("--skip-invalid")
    assert "Verified" in run("--skip-invalid", "--cut-over")


def check_a_failure_after_writes_reports_them():
    source().set("grows", "small")
    with following(status=6) as process:
        source().set("grows", LARGE_VALUE)
    assert "outcome: partial" in process.stderr.read()
    run("--skip-invalid")
    assert not target().exists("grows"), "the old value must not be served"


def check_the_cut_over_detects_differences():
    def replace_key():
        target().delete("k")
        target().set("own", 1)

    source().hset("other", "field", 1)
    source().set("k", "v")
    for tamper in (lambda: target().set("k", "wrong"), lambda: target().expire("k", 900), replace_key):
        run()
        tamper()
        assert 'key "k"' in run("--cut-over", status=4)
        assert source().set("k", "v"), "the Redis accepts writes again"
    printed = run("--cut-over")
    undo = printed.split("to undo that, send it: ")[1].splitlines()[0]
    source().execute_command(*undo.split())
    target().set("k", "written after the cut-over")
    source().set("k", "late")
    run()
    assert target().get("k") == "written after the cut-over"


def check_a_repeated_cut_over_keeps_newer_writes_and_warns():
    source().set("k", "old")
    undo = run("--cut-over").split("to undo that, send it: ")[1].splitlines()[0]
    target().set("k", "written after the cut-over")
    printed = run("--cut-over", status=4)
    source().execute_command(*undo.split())
    assert "--replace would destroy their writes" in printed
    assert target().get("k") == "written after the cut-over"


def check_the_cut_over_accepts_every_type():
    client = redis.Redis(port=int(REDIS_PORT))
    client.set(b"\xff\x00", b"\xfe", ex=900)
    client.set("expiring", 1, px=1500)
    client.hset("hash", mapping={str(n): b"\xff" for n in range(600)})
    client.sadd("set", *range(600))
    client.zadd("zset", {"a": 0.1, "b": float("inf")})
    client.rpush("list", "b", "a")
    client.xadd("stream", {"f": "v"})
    client.xgroup_create("stream", "group", 0)
    assert "Verified" in run("--cut-over")


def check_the_ledger_survives_compaction():
    target().set("own", 1)
    with following():
        for key in range(90):
            source().set(key, key)
            wait_for_import()
    source().flushall()
    force_full_resync()
    run()
    assert strings(target()) == {"own": "1"}


def check_a_url_with_a_password_and_a_database():
    source(0).set("zero", 0)
    source(3).set("three", 3)
    source().acl_setuser("importer", enabled=True, passwords=["+s3/cret"], keys=["*"], commands=["+@all"])
    printed = run(url=URL.replace("//", "//importer:s3%2Fcret@") + "/3")
    assert "left out: database 0" in printed and "cret" not in printed, printed
    assert (strings(target(0)), strings(target(3))) == ({}, {"three": "3"})


def main():
    checks = {name.removeprefix("check_"): check for name, check in globals().items() if name.startswith("check_")}
    for name in sys.argv[5:] or checks:
        source().config_set("min-replicas-to-write", 0)
        for client in (source(), target()):
            client.flushall()
            client.execute_command("FUNCTION", "FLUSH")
        checks[name]()
        print(f"ok {name}", flush=True)


main()
