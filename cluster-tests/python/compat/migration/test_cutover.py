"""Migrates a Redis while a client writes to it. `quorate import` is killed several times, and then cuts over.

The cut-over makes Redis refuse writes with NOREPLICAS, and imports the last changes. Both servers must then have
the same contents.
"""

import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from compat.migration import dataset
from support import HOST
from support.cluster import Redis

DATABASES = (0, 1, 5)
# The number of keys of each kind that a change chooses from.
NAMES = 300
SECONDS_MAX = 90
KILLED_AFTER_SECONDS = (2, 1, 3)
# Commands that only some servers have. Each {name} is replaced by a random value.
NEWER_COMMANDS = (
    "HPEXPIRE {hash} {ttl} FIELDS 2 {field} f0",
    "HPERSIST {hash} FIELDS 1 {field}",
    "HSETEX {hash} PX {ttl} FIELDS 1 {field} {value}",
    "HGETEX {hash} PX {ttl} FIELDS 1 {field}",
    "HGETDEL {hash} FIELDS 1 {field}",
    "HINCRBYFLOAT {hash} {field} 0.5",
    "MSETEX 2 {string} {value} {number} 1 PX {ttl}",
    "SET {string} {value} IFEQ 1",
    "DELEX {string} IFNE 1",
    "DELIFEQ {string} 1",
    "INCREX {number} BYINT 2 PX {ttl}",
    "XADD {stream} IDMP producer {value} * f {value}",
    "XADD {stream} * f {value}",
    "XGROUP CREATE {stream} group 0 MKSTREAM",
    "XREADGROUP GROUP group {field} COUNT 2 STREAMS {stream} >",
    "XREADGROUP GROUP group {field} COUNT 2 CLAIM 0 STREAMS {stream} >",
    "XACKDEL {stream} group IDS 1 {id}",
    "XDELEX {stream} DELREF IDS 1 {id}",
    "XNACK {stream} group FAIL IDS 1 {id}",
    "XTRIM {stream} MAXLEN 1 ACKED",
)


def connect(port):
    return [dataset.connect(port, database) for database in DATABASES]


def change(rng, client):
    """Makes one change, of any type and by any kind of command. Returns whether Redis still accepts writes."""

    def key(kind):
        return f"{kind}:{rng.randrange(NAMES)}"

    def newer_command():
        # Few names, because most of these commands need an earlier one on the same key.
        values = {kind: f"{kind}:{rng.randrange(8)}" for kind in ("string", "number", "hash", "stream")}
        first = client.execute_command("XRANGE", values["stream"], "-", "+", "COUNT", 1)
        values["id"] = first[0][0].decode() if first else "1-1"
        values |= {"field": f"f{rng.randrange(9)}", "ttl": rng.choice((1, 1000, 1_000_000)), "value": rng.random()}
        client.execute_command(*rng.choice(NEWER_COMMANDS).format(**values).split())

    def change_library():
        name = f"library{rng.randrange(5)}"
        arguments = rng.choice((["LOAD", "REPLACE", dataset.library(name, rng.randrange(1000))], ["DELETE", name]))
        client.execute_command("FUNCTION", *arguments)

    changes = [
        *[newer_command] * 10,
        lambda: change_library() if rng.randrange(30) == 0 else None,
        lambda: client.set(key("string"), rng.random()),
        lambda: client.hset(key("hash"), f"f{rng.randrange(9)}", rng.random()),
        lambda: client.lpush(key("list"), rng.random()),
        lambda: client.rpop(key("list")),
        lambda: client.zadd(key("zset"), {f"m{rng.randrange(20)}": rng.random()}),
        lambda: client.sadd(key("set"), rng.randrange(50)),
        lambda: client.delete(key(rng.choice(("string", "hash", "list", "zset", "set")))),
        lambda: client.incr(key("number")),
        lambda: client.expire(key("string"), rng.choice((1, 1000))),
        lambda: client.rename(key("string"), key("string")),
        lambda: client.move(key("string"), rng.choice(DATABASES)),
        lambda: client.xadd(key("stream"), {"f": rng.random()}),
        lambda: client.eval(
            "redis.call('set', KEYS[1], 1) redis.call('incr', KEYS[2])", 2, key("string"), key("number")
        ),
        lambda: client.pipeline().set(key("string"), 1).hdel(key("hash"), "f1").execute(),
        lambda: client.flushdb() if rng.randrange(3000) == 0 else None,
    ]
    try:
        rng.choice(changes)()
    except redis.ResponseError as error:
        # Other errors are expected, such as renaming a missing key, or a command that this server lacks.
        return "NOREPLICAS" not in str(error)
    return True


def write(port):
    rng, clients, count, started = random.Random(7), connect(port), 0, time.monotonic()
    while change(rng, rng.choice(clients)):
        count += 1
        if time.monotonic() - started > SECONDS_MAX:
            pytest.fail("the Redis never refused a write")
    print(f"{count} changes were made before the Redis refused more")


def compare(old_port, new_port):
    # Wait for short TTLs to expire, because the two servers are not read at the same instant.
    time.sleep(2)
    count, mismatches = 0, []
    for old, new in zip(connect(old_port), connect(new_port)):
        count += old.dbsize()
        mismatches += dataset.differences(old, new)
    if dataset.libraries(old) != dataset.libraries(new):
        pytest.fail(f"the libraries differ: {dataset.libraries(old)} and {dataset.libraries(new)}")
    if mismatches or count == 0:
        pytest.fail(f"{len(mismatches)} of {count} keys differ, such as {mismatches[:3]}")
    print(f"{count} keys are equal")


def test_interrupted_import_loses_nothing(testbed, cluster):
    source = Redis(testbed).start()
    node = cluster.node(1)
    url = f"redis://{HOST}:{source.resp}"
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write, source.resp)
        for seconds in KILLED_AFTER_SECONDS:
            # The timeout sends SIGKILL. An import that exits before that has failed.
            with pytest.raises(subprocess.TimeoutExpired):
                node.cli("import", url, "--follow", timeout=seconds)
        node.cli("import", url, "--cut-over")
        writer.result()
    compare(source.resp, node.resp)
