"""redis-py against Quorate: `redis-py.py plain|cluster PORT`. test_clients.py describes the test protocol."""

import sys
import threading
import time

from redis import Redis
from redis.backoff import ExponentialBackoff
from redis.cache import CacheConfig
from redis.cluster import RedisCluster
from redis.exceptions import RedisError
from redis.retry import Retry

# The number of writes in one pipeline.
PIPELINE = 20
# The number of writes after stdin has closed. An exception in them means that the client has not recovered.
LAST_WRITES = 100
# Maximum delay before an invalidation reaches the client.
INVALIDATION_SECONDS_MAX = 1


def connect(mode, port, **options):
    kind = RedisCluster if mode == "cluster" else Redis
    # Tries for about ten seconds: a node is killed and started again meanwhile.
    retry = Retry(ExponentialBackoff(cap=0.5, base=0.02), 25)
    return kind(host="127.0.0.1", port=port, retry=retry, socket_timeout=5, decode_responses=True, **options)


def smoke_test(client):
    """Exercises the common commands."""
    assert client.ping()
    assert client.set("{py}a", "1", px=60_000) and client.get("{py}a") == "1"
    assert 0 < client.pttl("{py}a") <= 60_000
    assert client.get("{py}none") is None and client.incr("{py}n") >= 1
    assert not client.set("{py}a", "2", nx=True)
    assert client.mset({"{py}x": "1", "{py}y": "2"}) and client.mget("{py}x", "{py}y") == ["1", "2"]
    with client.pipeline(transaction=True) as transaction:
        assert transaction.set("{py}a", "5").incrby("{py}a", 2).execute()[1] == 7
    assert set(client.scan_iter(match="{py}*")) == {"{py}a", "{py}n", "{py}x", "{py}y"}
    assert client.delete("{py}a", "{py}n", "{py}x", "{py}y") == 4


def check_client_side_cache(client, caching):
    """Checks that reads are cached in the client until another client changes the key."""
    client.set("{py}near", "1")
    assert caching.get("{py}near") == caching.get("{py}near") == "1"
    client.set("{py}near", "2")
    deadline = time.monotonic() + INVALIDATION_SECONDS_MAX
    while caching.get("{py}near") != "2":
        assert time.monotonic() < deadline, "the client received no invalidation"
    # The cluster client does not expose its cache.
    assert not isinstance(caching, Redis) or caching.get_cache().size > 0, "the client-side cache is empty"
    client.delete("{py}near")


class Writer:
    """Sets keys, each once and to a value of its own."""

    def __init__(self, client, mode):
        self.client, self.mode = client, mode
        self.number, self.errors, self.acknowledged = 0, 0, {}

    def new(self):
        self.number += 1
        return f"py-{self.mode}-{self.number}", f"value {self.number}"

    def write(self):
        """Writes one key, then a pipelined batch."""
        self.one()
        entries = [self.new() for _ in range(PIPELINE)]
        pipeline = self.client.pipeline(transaction=False)
        for key, value in entries:
            pipeline.set(key, value)
        for (key, value), reply in zip(entries, pipeline.execute(raise_on_error=False)):
            self.record(key, value, reply)

    def one(self):
        key, value = self.new()
        self.record(key, value, self.client.set(key, value))

    def record(self, key, value, reply):
        if reply is True:
            self.acknowledged[key] = value
        else:
            self.errors += 1

    def write_until(self, stop):
        while not stop.is_set():
            try:
                self.write()
                print("acknowledged", len(self.acknowledged), flush=True)
            except RedisError:
                self.errors += 1

    def lost(self):
        """Returns the acknowledged writes that are missing from GET or from a full SCAN."""
        entries = list(self.acknowledged.items())
        pipeline = self.client.pipeline(transaction=False)
        for key, _ in entries:
            pipeline.get(key)
        lost = [key for (key, value), found in zip(entries, pipeline.execute()) if found != value]
        # SCAN queries every primary. After a MOVED, the client may treat a primary as a replica until it reloads the slot map
        # (docs/operations/scaling.md).
        if self.mode == "cluster":
            self.client.nodes_manager.initialize()
        scanned = set(self.client.scan_iter(match=f"py-{self.mode}-*", count=1000))
        return lost + [f"{key} (not scanned)" for key in self.acknowledged if key not in scanned]


def main(mode, port):
    client = connect(mode, int(port))
    smoke_test(client)
    check_client_side_cache(client, connect(mode, int(port), protocol=3, cache_config=CacheConfig()))
    writer, stop = Writer(client, mode), threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), stop.set()), daemon=True).start()
    writer.write_until(stop)
    for _ in range(LAST_WRITES):
        writer.one()
    lost = writer.lost()
    print(f"{len(writer.acknowledged)} acknowledged, {writer.errors} errors, {len(lost)} lost {lost[:5]}")
    return 1 if lost else 0


sys.exit(main(*sys.argv[1:]))
