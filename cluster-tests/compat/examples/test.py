"""Tests docs/examples/quorate_cache.py. The arguments are the Redis ports of the nodes."""

import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import redis
from quorate_cache import acquire, fenced_set, get_or_load, invalidate, release

CALLERS, TTL_MS = 30, 600_000
clients = [redis.Redis(port=int(port), db=1) for port in sys.argv[1:]]
client = clients[0]


class Example(unittest.TestCase):
    def test_concurrent_callers_load_once(self):
        loads, start = [], threading.Barrier(CALLERS)

        def load():
            loads.append(1)
            time.sleep(0.3)  # A slow database.
            return {"name": "Ann"}

        def call(number):
            start.wait()
            return get_or_load(clients[number % len(clients)], "user", load, TTL_MS)

        with ThreadPoolExecutor(CALLERS) as pool:
            self.assertEqual(list(pool.map(call, range(CALLERS))), [{"name": "Ann"}] * CALLERS)
        self.assertEqual(len(loads), 1)

    def test_failed_load_gives_up_its_lease(self):
        with self.assertRaises(ZeroDivisionError):
            get_or_load(client, "failing", lambda: 1 / 0, TTL_MS)
        self.assertTrue(client.execute_command("CACHE.GET", "failing", "FILL", 1000)[1])

    def test_invalidation_removes_only_tagged_values(self):
        def read(value):
            return [get_or_load(client, f"page:{tag}", lambda: value, TTL_MS, [tag]) for tag in "ab"]

        read("old")
        invalidate(clients[1], "a")
        self.assertEqual(read("new"), ["new", "old"])

    def test_value_invalidated_during_load_is_not_cached(self):
        get_or_load(client, "racing", lambda: invalidate(clients[1], "c"), TTL_MS, ["c"])
        self.assertEqual(client.exists("racing"), 0)

    def test_stale_owner_cannot_write(self):
        stale = acquire(client, "job", TTL_MS)
        self.assertIsNone(acquire(clients[1], "job", TTL_MS))
        self.assertTrue(fenced_set(client, stale, "report", "first"))
        client.pexpire("lock:job", 1)  # The owner pauses until its lock expires.
        while not (current := acquire(clients[1], "job", TTL_MS)):
            time.sleep(0.01)
        self.assertGreater(current["fence"], stale["fence"])
        self.assertTrue(fenced_set(clients[1], current, "report", "second"))
        self.assertFalse(fenced_set(client, stale, "report", "late"))
        release(client, current)
        self.assertFalse(fenced_set(client, current, "report", "released"))
        self.assertEqual(client.get("report"), b"second")


unittest.main(argv=sys.argv[:1])
