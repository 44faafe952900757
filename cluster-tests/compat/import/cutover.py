"""Writes to a Redis until it refuses, or compares it with another one: cutover.py write PORT | compare PORT PORT."""

import random
import sys
import time

import redis

DATABASES = (0, 1, 5)
NAMES = 300
SECONDS_MAX = 90
# Deadlines are transferred as remaining TTLs, and the two reads are not simultaneous.
TTL_TOLERANCE_MS = 200


def connect(port):
    return [redis.Redis(port=port, db=database) for database in DATABASES]


def change(rng, client):
    """Makes one change, of any type and by any kind of command."""

    def key(kind):
        return f"{kind}:{rng.randrange(NAMES)}"

    changes = [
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
        lambda: client.eval("redis.call('set', KEYS[1], 1) redis.call('incr', KEYS[2])", 2, key("string"), key("number")),
        lambda: client.pipeline().set(key("string"), 1).hdel(key("hash"), "f1").execute(),
        lambda: client.flushdb() if rng.randrange(3000) == 0 else None,
    ]
    try:
        rng.choice(changes)()
    except redis.ResponseError as error:
        # Other errors are expected, such as renaming a missing key.
        return "NOREPLICAS" not in str(error)
    return True


def write(port):
    rng, clients, count, started = random.Random(7), connect(port), 0, time.monotonic()
    while change(rng, rng.choice(clients)):
        count += 1
        if time.monotonic() - started > SECONDS_MAX:
            sys.exit("the Redis never refused a write")
    print(f"{count} changes were made before the Redis refused more")


def value(client, key):
    kind = client.type(key).decode()
    read = {
        "string": client.get,
        "hash": client.hgetall,
        "list": lambda key: client.lrange(key, 0, -1),
        "zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        "set": client.smembers,
        "stream": client.xrange,
        "none": lambda key: None,
    }
    return kind, read[kind](key)


def compare(old_port, new_port):
    # Wait for short TTLs to expire, because the two servers are not read at the same instant.
    time.sleep(2)
    count, mismatches = 0, []
    for old, new in zip(connect(old_port), connect(new_port)):
        names = [set(client.keys()) for client in (old, new)]
        mismatches += [(key, "only in one of them") for key in names[0] ^ names[1]]
        for key in names[0] & names[1]:
            count += 1
            if value(old, key) != value(new, key) or abs(old.pttl(key) - new.pttl(key)) > TTL_TOLERANCE_MS:
                mismatches.append((key, value(old, key), value(new, key)))
    if mismatches or count == 0:
        sys.exit(f"{len(mismatches)} of {count} keys differ, such as {mismatches[:3]}")
    print(f"{count} keys are equal")


if __name__ == "__main__":
    {"write": write, "compare": compare}[sys.argv[1]](*map(int, sys.argv[2:]))
