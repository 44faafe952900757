"""Stampede protection, invalidation by tag and fenced writes with redis-py. `client` is a `redis.Redis`."""

import json
import uuid

LEASE_MS = 10_000  # Must exceed the slowest load. After this time, another caller loads the value.
WAIT_MS = 1_000  # Must be below the client's socket timeout.

# The check and the write are atomic. The token is compared as text, because Lua's numbers are floats.
FENCED_SET = """
local lock = redis.call('GET', KEYS[1])
if not lock or string.match(lock, '"fence":(%d+)') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[2], ARGV[2])
return 1
"""


def get_or_load(client, key, load, ttl_ms, tags=()):
    """Returns the cached JSON value. On a miss, one caller in the whole cluster runs `load`, and the others wait."""
    while True:
        cached, fill = client.execute_command("CACHE.GET", key, "FILL", LEASE_MS, "WAIT", WAIT_MS)
        if cached is not None:
            return json.loads(cached)
        if fill == 0:  # Another client has recorded with CACHE.ABSENT that there is no such value.
            return None
        if fill is not None:
            break
    try:
        value = load()
        encoded = json.dumps(value)
    except Exception:
        client.delete(key)  # Revokes the fill lease, so that the next caller need not wait for it to expire.
        raise
    # Stores nothing if the key was written or deleted, or one of the tags was invalidated, during the load.
    tag_arguments = ("TAGS", len(tags), *tags) if tags else ()
    client.execute_command("CACHE.SET", key, encoded, "PX", ttl_ms, "FILL", fill, *tag_arguments)
    return value


def invalidate(client, *tags):
    """Removes every value that has one of these tags."""
    client.execute_command("CACHE.INVALIDATE", "TAG", *tags)


def acquire(client, name, ttl_ms):
    """Returns the lock, or None if it has another owner."""
    owner = str(uuid.uuid4())
    fence = client.execute_command("LOCK.ACQUIRE", name, owner, ttl_ms)
    return None if fence is None else {"name": name, "owner": owner, "fence": fence}


def release(client, lock):
    client.execute_command("LOCK.RELEASE", lock["name"], lock["owner"])


def fenced_set(client, lock, key, value):
    """Sets the key and returns True, unless the lock has expired or has a new owner."""
    return client.eval(FENCED_SET, 2, f"lock:{lock['name']}", key, lock["fence"], value) == 1
