"""The measurements of bench/contention. Arguments: LABEL PORT [table] [targets]."""

import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "cluster-tests"))
from support.resp import Connection, is_error

SECONDS = 2
MOVE_JOB = "local job = redis.call('ZPOPMIN', KEYS[1]) return redis.call('LPUSH', KEYS[2], job[1])"
LIMIT_RATE = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n"
READ_GROUP = "XREADGROUP GROUP g c COUNT 10 STREAMS s >".split()

label, port, *parts = sys.argv[1:]
server = Connection(int(port))
call = server.call


def report(name, result):
    print(f"{label:18} {name:42} {result}", flush=True)


@contextmanager
def load(clients, *command):
    options = ["-p", port, "-c", str(clients), "-r", "1000", "-n", "1000000000", "-q"]
    process = subprocess.Popen(
        ["redis-benchmark", *options, *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        time.sleep(0.3)
        yield
        if process.poll() is not None:
            report(command[0], "the load stopped after an error, so the result above is invalid")
    finally:
        process.kill()
        process.wait()


def repeat(name, *commands):
    """Cycles through the commands, one at a time."""
    start, times, errors = time.monotonic(), [], 0
    while (before := time.monotonic()) < start + SECONDS:
        errors += is_error(server.pipeline_exact([commands[len(times) % len(commands)]])[0])
        times.append(time.monotonic() - before)
    report(name, f"{len(times) / sum(times):.1f} calls/s, slowest {max(times) * 1000:.0f} ms, {errors} errors")


def rate(name, count):
    start, before = time.monotonic(), count()
    time.sleep(SECONDS)
    report(name, f"{(count() - before) / (time.monotonic() - start):.0f} /s")


def entries_read():
    group = call("XINFO", "GROUPS", "s")[0]
    return int(group[group.index(b"pending") + 1])


def table():
    call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    with load(8, "XADD", "s", "*", "f", "v"):
        repeat("XREADGROUP beside 8 XADD", READ_GROUP)
    with load(8, "ZINCRBY", "z", "1", "__rand_int__"):
        repeat("ZUNIONSTORE beside 8 ZINCRBY", ["ZUNIONSTORE", "top", 1, "z"])
    for batch in range(20):
        call("ZADD", "jobs", *(arg for job in range(1000) for arg in (job, f"{batch}:{job}:".ljust(1000, "x"))))
    with load(1, "ZADD", "jobs", "1000", "__rand_int__"):
        # The destinations are in different groups.
        repeat("script on a 20 MB sorted set beside ZADD", *(["EVAL", MOVE_JOB, 2, "jobs", key] for key in "abc"))
    call("FLUSHALL")


def targets():
    call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    with load(8, "XADD", "s", "*", "f", "v"), load(8, *READ_GROUP):
        rate("entries, 8 producers and 8 consumers", entries_read)
    with load(64, "EVAL", LIMIT_RATE, "1", "limit"):
        rate("rate limiter script, 64 clients", lambda: int(call("GET", "limit") or 0))
    start = time.monotonic()
    replies = server.pipeline_exact(
        [["MULTI"], *(["EVAL", LIMIT_RATE, 1, f"limit:{key}"] for key in range(2000)), ["EXEC"]]
    )
    elapsed = f"{(time.monotonic() - start) * 1000:.0f} ms"
    report("2,000 scripts in one transaction", replies[-1] if is_error(replies[-1]) else elapsed)


for part in parts:
    {"table": table, "targets": targets}[part]()
