"""Tests of `get_or_set` that Django lacks. Its asynchronous cache tests cover only the dummy backend.

On a miss, `QuorateCache` takes a fill lease, so that only one caller computes ("loads") the default and stores
("fills") it. A write to the key revokes the lease. The other callers wait for the value.
"""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import redis
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import CacheKeyWarning, cache
from django.test import SimpleTestCase

from quorate import CacheUnavailable
from quorate.django import QuorateCache

CALLERS = 20
DEADLINE_SECONDS = 10


def backend(location=settings.CACHES["default"]["LOCATION"], **options):
    return QuorateCache(location, {"QUORATE": options})


class GetOrSetTests(SimpleTestCase):
    def setUp(self):
        self.key = uuid.uuid4().hex

    def get_or_set(self, *arguments, using=cache, **options):
        return using.get_or_set(*arguments, **options)

    def ttl(self):
        return cache._cache.get_client().ttl(cache.make_key(self.key))

    def test_concurrent_calls_cause_one_load_and_wait_on_no_connection(self):
        loading = threading.Event()
        missed = threading.Semaphore(0)
        loads, commands = [], []
        execute = redis.Redis.execute_command

        def report_miss(client, *command, **options):
            commands.append(command)
            reply = execute(client, *command, **options)
            # CACHE.GET returns neither a value nor a fill token if another caller is already loading the
            # key.
            if reply == [None, None]:
                missed.release()
            return reply

        def load():
            loads.append(1)
            loading.set()
            for _ in range(CALLERS - 1):
                self.assertTrue(missed.acquire(timeout=DEADLINE_SECONDS))
            return "value"

        def call():
            return self.get_or_set(self.key, load, using=backend())

        with mock.patch.object(redis.Redis, "execute_command", report_miss), ThreadPoolExecutor(CALLERS) as pool:
            calls = [pool.submit(call)]
            self.assertTrue(loading.wait(DEADLINE_SECONDS))
            calls += [pool.submit(call) for _ in range(CALLERS - 1)]
            self.assertEqual([future.result() for future in calls], ["value"] * CALLERS)
        self.assertEqual(len(loads), 1)
        # The last callers to miss may be overtaken by the fill. Without shared loads, all would wait at the server.
        self.assertLess(sum("WAIT" in command for command in commands), CALLERS - 1)

    def test_writes_during_the_load_reject_its_result(self):
        writes = {
            "delete": (lambda key: cache.delete(key), None),
            "delete_many": (lambda key: cache.delete_many([key, "other"]), None),
            "clear": (lambda key: cache.clear(), None),
            "set with timeout 0": (lambda key: cache.set(key, "new", 0), None),
            "set": (lambda key: cache.set(key, "new"), "new"),
            "set_many": (lambda key: cache.set_many({key: "new", "other": 1}), "new"),
            "add": (lambda key: cache.add(key, "new"), "new"),
        }
        for name, (write, stored) in writes.items():
            with self.subTest(name):
                key = uuid.uuid4().hex

                def load():
                    write(key)
                    return "stale"

                self.assertEqual(self.get_or_set(key, load), "stale")
                self.assertEqual(cache.get(key), stored)

    def test_default_may_get_or_set_the_same_key(self):
        with mock.patch("quorate._read.Read._wait_for", side_effect=AssertionError("the call waits for itself")):
            self.assertEqual(self.get_or_set(self.key, lambda: cache.get_or_set(self.key, "inner")), "inner")
        self.assertEqual(cache.get(self.key), "inner")

    def test_none_is_a_value(self):
        self.assertIsNone(self.get_or_set(self.key, lambda: None))
        self.assertIsNone(cache.get(self.key, "missing"))
        self.assertIsNone(self.get_or_set(self.key, "other"))

    def test_integers_can_be_incremented(self):
        self.assertEqual(self.get_or_set(self.key, 41), 41)
        cache.incr(self.key)
        self.assertEqual(self.get_or_set(self.key, 0), 42)

    def test_timeouts(self):
        for timeout in (0, -1):
            self.assertEqual(self.get_or_set(self.key, "value", timeout), "value")
            self.assertNotIn(self.key, cache)
        self.get_or_set(self.key, "value", None)
        self.assertEqual(self.ttl(), -1)
        cache.delete(self.key)
        self.get_or_set(self.key, "value")
        self.assertAlmostEqual(self.ttl(), cache.default_timeout, delta=DEADLINE_SECONDS)

    def test_versions_are_separate(self):
        self.assertEqual([self.get_or_set(self.key, version, version=version) for version in (1, 2)], [1, 2])
        self.assertEqual(cache.get(self.key, version=2), 2)

    def test_keys_are_validated(self):
        with self.assertWarns(CacheKeyWarning):
            self.get_or_set(f"{self.key} with spaces", 1)

    def test_caller_runs_its_own_default_after_waiting(self):
        # This takes the key's fill lease, the exclusive right to load it, as another process would.
        cache._cache.get_client().execute_command("CACHE.GET", cache.make_key(self.key), "FILL", 60_000)
        self.assertEqual(self.get_or_set(self.key, "own", using=backend(wait=0.05)), "own")
        self.assertNotIn(self.key, cache)

    def test_unreachable_cache_raises_or_fails_open(self):
        with self.assertRaises(CacheUnavailable):
            self.get_or_set(self.key, 1, using=backend("redis://127.0.0.1:1"))
        self.assertEqual(self.get_or_set(self.key, 1, using=backend("redis://127.0.0.1:1", fail_open=True)), 1)


class AsyncGetOrSetTests(GetOrSetTests):
    def get_or_set(self, *arguments, using=cache, **options):
        return async_to_sync(using.aget_or_set)(*arguments, **options)
