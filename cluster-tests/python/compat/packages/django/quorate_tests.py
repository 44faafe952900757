"""Tests of the cache backend and the session engine that Django lacks.

Django's asynchronous cache tests cover only the dummy backend, so each cache test here runs with both kinds of method.
"""

import asyncio
import contextlib
import functools
import hashlib
import itertools
import os
import pickle
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from importlib import import_module
from unittest import mock

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.cache import CacheKeyWarning, cache, caches
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import RequestFactory, SimpleTestCase, ignore_warnings, override_settings
from django.views.decorators.cache import cache_page

import quorate
from quorate._http.transport import Transport
from quorate._read import Read
from quorate.django import QuorateCache
from quorate.django_sessions import SessionStore

CALLERS = 20
DEADLINE_SECONDS = 30
UNREACHABLE = "127.0.0.1:1"
DEFAULT = settings.CACHES["default"]

client = quorate.Client(DEFAULT["LOCATION"], **DEFAULT["OPTIONS"])


def configuration(location=DEFAULT["LOCATION"], **options):
    return DEFAULT | {"LOCATION": location, "OPTIONS": DEFAULT["OPTIONS"] | options}


def backend(location=DEFAULT["LOCATION"], **options):
    return QuorateCache(location, configuration(location, **options))


def backend_with(**parameters):
    return QuorateCache(DEFAULT["LOCATION"], DEFAULT | parameters)


def in_outage(**options):
    """Returns a backend with a client and a circuit breaker of its own. `on_attempt` makes its options distinct."""
    return backend(UNREACHABLE, timeout=0.1, on_attempt=lambda attempt: None, **options)


@contextlib.contextmanager
def requests(error=None):
    """Yields a list that receives the request of each read and write. With `error`, they raise it instead."""
    sent = []

    def recording(send):
        def record(transport, request, *arguments):
            sent.append(request)
            if error:
                raise error
            return send(transport, request, *arguments)

        return record

    methods = {name: recording(getattr(Transport, name)) for name in ("send", "send_idempotent")}
    with mock.patch.multiple(Transport, **methods):
        yield sent


def concurrently(function):
    with ThreadPoolExecutor(CALLERS) as pool:
        return list(pool.map(function, range(CALLERS)))


class ConfigurationTests(SimpleTestCase):
    def test_threads_share_one_client_which_survives_close(self):
        def use_and_close(_):
            instance = caches.create_connection("default")
            instance.get("key")
            instance.close()
            return instance.client

        self.assertEqual(set(concurrently(use_and_close)), {cache.client})
        self.assertIsNot(backend(timeout=1).client, cache.client)

    def test_forked_process_uses_the_cache(self):
        cache.set("forks", 0)
        if (child := os.fork()) == 0:
            try:
                cache.incr("forks")
            finally:
                os._exit(0)

        os.waitpid(child, 0)
        self.assertEqual(cache.incr("forks"), 2)

    def test_location_can_be_one_string(self):
        self.assertIs(backend(", ".join(DEFAULT["LOCATION"])).client, cache.client)

    def test_prefix_that_could_match_a_lock_is_refused(self):
        for option in ("prefix", "session_prefix"):
            for prefix in ("", "l", "lock", "lock:", "lock:x", None, b"app:"):
                with self.subTest(option=option, prefix=prefix):
                    with self.assertRaisesMessage(ImproperlyConfigured, f"invalid {option} {prefix!r}"):
                        backend(**{option: prefix})
        backend(prefix="locks:")

    def test_invalid_options_are_refused(self):
        for name, value in {"ttl": 1, "absent_ttl": 1, "serializer": None, "MAX_ENTRIES": 1, "timeout": -1}.items():
            with self.subTest(name), self.assertRaisesMessage(ImproperlyConfigured, name):
                backend(**{name: value})
        with self.assertRaisesMessage(ImproperlyConfigured, "redis://"):
            backend("redis://127.0.0.1:7270")
        with self.assertRaisesMessage(ImproperlyConfigured, "invalid ignore_outages 'false'"):
            backend(ignore_outages="false")

    def test_default_timeout_can_be_numeric_text(self):
        for timeout, seconds in [("60", 60), ("1.5", 1.5), ("0", 0), (60, 60), (None, float("inf"))]:
            self.assertEqual(backend_with(TIMEOUT=timeout).get_backend_timeout(), seconds)
        for timeout in ("", "5m", "None", "nan"):
            with self.assertRaisesMessage(ImproperlyConfigured, f"invalid TIMEOUT {timeout!r}"):
                backend_with(TIMEOUT=timeout)


class CacheTests(SimpleTestCase):
    def setUp(self):
        self.key = uuid.uuid4().hex

    def call(self, method, *arguments, using=cache, **options):
        return getattr(using, method)(*arguments, **options)

    def ttl_ms(self):
        return client.get(f"django:cache::1:{self.key}").expires_in_ms

    def test_one_concurrent_add_succeeds(self):
        added = concurrently(lambda number: self.call("add", self.key, number))
        self.assertEqual(added.count(True), 1)
        self.assertEqual(cache.get(self.key), added.index(True))

    def test_concurrent_increments_are_atomic_and_keep_the_ttl(self):
        cache.set(self.key, 0, None)
        self.assertCountEqual(concurrently(lambda _: self.call("incr", self.key)), range(1, CALLERS + 1))
        self.assertCountEqual(concurrently(lambda _: self.call("decr", self.key)), range(CALLERS))
        self.assertIsNone(self.ttl_ms())

    def test_failed_increment_changes_nothing(self):
        with self.assertRaises(ValueError):
            self.call("incr", self.key)
        self.assertFalse(self.call("has_key", self.key))

        for value, error in [("1", TypeError), (True, TypeError), (2**63, TypeError), (2**63 - 1, quorate.Refused)]:
            with self.subTest(value):
                cache.set(self.key, value)
                with self.assertRaises(error):
                    self.call("incr", self.key)
                self.assertEqual(cache.get(self.key), value)

    def test_values_keep_their_types(self):
        for value in (0, -(2**63), 2**63, 10**30, True, 1.0, float("inf"), "1", b"1", b"", None, {1: (2,)}):
            with self.subTest(value):
                cache.delete(self.key)
                loaded = self.call("get_or_set", self.key, value)
                results = [loaded, self.call("get", self.key, "missing"), self.call("get_or_set", self.key, "other")]
                self.assertEqual(list(map(repr, results)), [repr(value)] * 3)

    @ignore_warnings(category=CacheKeyWarning)
    def test_many_methods_take_any_keys_and_large_values(self):
        keys = ["", "..", "a/../b", "{tag}", "%2F?#", "\0\r\n", "清", "k" * 5000, -7, *map(str, range(1500))]
        values = {key: repr(key) for key in keys} | {"large": bytes(1 << 20)}

        self.assertEqual(self.call("set_many", values, version=3), [])
        self.assertEqual(self.call("get_many", values, version=3), values)
        self.assertEqual([self.call("get", key, version=3) for key in keys[:9]], list(map(repr, keys[:9])))

        self.call("delete_many", iter(values), version=3)
        self.assertEqual(self.call("get_many", values, version=3), {})

    def test_many_methods_send_one_request(self):
        attempts = []
        counted = backend(on_attempt=lambda attempt: attempts.append(attempt.kind))
        counted.set(self.key, 0)

        for method in ("set_many", "get_many", "delete_many"):
            attempts.clear()
            self.call(method, {"a": 1, "b": 2}, using=counted)
            self.assertEqual(attempts.count("first"), 1, method)

    def test_version_can_be_incremented(self):
        cache.set(self.key, "value")
        self.assertEqual(self.call("incr_version", self.key), 2)
        self.assertEqual([cache.get(self.key, version=version) for version in (1, 2)], [None, "value"])

    def test_timeouts(self):
        for method in ("set", "add", "get_or_set"):
            with self.subTest(method):
                for timeout in (0, -1):
                    self.call(method, self.key, "value", timeout)
                    self.assertNotIn(self.key, cache)

                self.call(method, self.key, "value", None)
                self.assertIsNone(self.ttl_ms())
                cache.delete(self.key)

                for arguments, seconds in [((), cache.default_timeout), ((10**12,), 10**9)]:
                    self.call(method, self.key, "value", *arguments)
                    self.assertAlmostEqual(self.ttl_ms() / 1000, seconds, delta=DEADLINE_SECONDS)
                    cache.delete(self.key)

                self.call(method, uuid.uuid4().hex, "value", 1e-9)

    def writes(self, key, using=cache):
        """Returns a function for each method that stores a value. It takes the method's other arguments by name."""
        arguments = {"set": (key, 1), "add": (key, 1), "get_or_set": (key, 1), "set_many": ({key: 1},)}
        return {name: functools.partial(self.call, name, *given, using=using) for name, given in arguments.items()}

    def test_timeout_can_be_numeric_text(self):
        def touch(timeout):
            cache.set(self.key, 1)
            self.call("touch", self.key, timeout)

        for name, write in (self.writes(self.key) | {"touch": touch}).items():
            with self.subTest(name):
                for timeout, seconds in [("3000", 3000), (" 1e3\n", 1000), ("600.5", 600.5), (10**400, 10**9)]:
                    write(timeout=timeout)
                    self.assertAlmostEqual(self.ttl_ms() / 1000, seconds, delta=DEADLINE_SECONDS)
                    cache.delete(self.key)

                for timeout in ("0", "-1"):
                    write(timeout=timeout)
                    self.assertNotIn(self.key, cache)

                for timeout in ("", " ", "5m", "None", "nan", "inf", float("nan")):
                    with self.assertRaisesMessage(ValueError, f"invalid timeout {timeout!r}"):
                        write(timeout=timeout)
                cache.delete(self.key)

    def test_ttl_is_reported_as_in_django_redis(self):
        self.assertEqual(self.call("ttl", self.key), 0)
        cache.set(self.key, 1, None)
        cache.set(self.key, 1, 3000, version=2)
        self.assertIsNone(self.call("ttl", self.key))
        self.assertIn(self.call("ttl", self.key, version=2), range(3000 - DEADLINE_SECONDS, 3001))

    def test_tags_invalidate_the_values_of_every_write(self):
        tag = uuid.uuid4().hex
        cache.set("untagged", 1)
        for name, write in self.writes(self.key).items():
            with self.subTest(name):
                write(tags=[tag, "other"], version=2)
                self.assertEqual(self.call("incr", self.key, version=2), 2)
                self.call("touch", self.key, version=2)
                self.call("incr_version", self.key, version=2)
                self.assertEqual(cache.get(self.key, version=3), 2)

                self.call("invalidate", tag)
                self.assertIsNone(cache.get(self.key, version=3))
        self.assertIn("untagged", cache)

    def test_prefix_is_deleted_in_one_version_of_one_site(self):
        site, other_site = backend_with(KEY_PREFIX="a"), backend_with(KEY_PREFIX="b")
        values = {f"{self.key}*:1": 1, f"{self.key}*:2": 2, f"{self.key}x": 3}
        places = [(site, 1), (site, 10), (other_site, 1)]
        for instance, version in places:
            instance.set_many(values, version=version)

        self.call("delete_prefix", f"{self.key}*", using=site)
        self.assertEqual([len(instance.get_many(values, version)) for instance, version in places], [1, 3, 3])
        self.call("delete_prefix", "", 10, using=site)
        self.assertEqual([len(instance.get_many(values, version)) for instance, version in places], [1, 0, 3])

    def test_prefix_is_refused_if_the_key_function_loses_it(self):
        def hashed(key, prefix, version):
            return hashlib.sha256(key.encode()).hexdigest()

        def hashed_if_long(key, prefix, version):
            return key if len(key) <= 250 else hashed(key, prefix, version)

        for function in (hashed, hashed_if_long, lambda key, prefix, version: f"{key}:{version}"):
            with self.assertRaisesMessage(ImproperlyConfigured, "KEY_FUNCTION"):
                self.call("delete_prefix", "user", using=backend_with(KEY_FUNCTION=function))
        with self.assertRaises(TypeError):
            self.call("delete_prefix", None)

    def test_values_travel_as_bytes_and_has_key_fetches_none(self):
        value = os.urandom(100_000)
        with requests() as sent:
            self.assertTrue(self.call("add", self.key, value))
            self.call("set", self.key, value)
            self.assertEqual(self.call("get", self.key), value)
            self.assertEqual(self.call("get_or_set", self.key, None), value)
        self.assertEqual([request.target.split("/")[2] for request in sent], ["raw"] * 4)

        with requests() as sent:
            self.assertIs(self.call("has_key", self.key), True)
        self.assertEqual(["values=false" in request.target for request in sent], [True])

    def test_values_that_were_stored_in_json_requests_are_read(self):
        large = os.urandom(5000)
        for stored, value in [(-7, -7), (0, 0), (pickle.dumps("7"), "7"), (pickle.dumps(large), large)]:
            client.batch([quorate.Set(f"django:cache::1:{self.key}", stored)])
            self.assertEqual(self.call("get", self.key), value)

    def test_timeout_zero_keeps_an_existing_value_in_add_and_get_or_set(self):
        cache.set(self.key, "old")
        self.assertIs(self.call("add", self.key, "new", 0), False)
        self.assertEqual(self.call("get_or_set", self.key, "new", 0), "old")

    def test_clear_removes_only_its_prefix(self):
        other, session = backend(prefix="other:"), SessionStore()
        session.create()
        other.set(self.key, "kept")
        cache.set(self.key, "removed")

        with client.lock(self.key) as lock:
            self.call("clear")
            lock.set(self.key, "the lock still has its owner")

        self.assertEqual([cache.get(self.key), other.get(self.key)], [None, "kept"])
        self.assertTrue(session.exists(session.session_key))

    def test_concurrent_get_or_set_computes_one_default(self):
        waiting = threading.Semaphore(0)
        loads = []
        wait_for = Read._wait_for

        def report_wait(*arguments):
            waiting.release()
            return wait_for(*arguments)

        def load():
            loads.append(1)
            for _ in range(CALLERS - 1):
                self.assertTrue(waiting.acquire(timeout=DEADLINE_SECONDS))
            return "value"

        with mock.patch.object(Read, "_wait_for", report_wait):
            self.assertEqual(concurrently(lambda _: self.call("get_or_set", self.key, load)), ["value"] * CALLERS)
        self.assertEqual(len(loads), 1)

    def test_writes_during_get_or_set_reject_its_result(self):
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

                self.assertEqual(self.call("get_or_set", key, load), stored or "stale")
                self.assertEqual(cache.get(key), stored)

    def test_get_or_set_returns_a_none_that_was_stored_meanwhile(self):
        def load():
            cache.set(self.key, None)
            return "stale"

        for timeout in (60, 0):
            self.assertIsNone(self.call("get_or_set", self.key, load, timeout))
            cache.delete(self.key)

    def test_get_or_set_refreshes_a_value_before_its_expiry(self):
        cache.set(self.key, "old", 100)
        self.assertEqual(self.call("get_or_set", self.key, "new", 1000, using=backend(refresh=200)), "new")

    def test_default_may_get_or_set_the_same_key(self):
        with mock.patch.object(Read, "_wait_for", side_effect=AssertionError("the call waits for itself")):
            self.assertEqual(self.call("get_or_set", self.key, lambda: cache.get_or_set(self.key, "inner")), "inner")
        self.assertEqual(cache.get(self.key), "inner")

    def test_integer_from_get_or_set_can_be_incremented(self):
        self.assertEqual(self.call("get_or_set", self.key, 41), 41)
        cache.incr(self.key)
        self.assertEqual(self.call("get_or_set", self.key, 0), 42)

    def test_get_or_set_validates_its_key(self):
        with self.assertWarns(CacheKeyWarning):
            self.call("get_or_set", f"{self.key} with spaces", 1)

    def test_caller_computes_its_own_default_after_waiting(self):
        def load():
            # This backend has other options, and therefore its own client, as another process would.
            self.assertEqual(self.call("get_or_set", self.key, "own", using=backend(wait=0.05)), "own")
            self.assertNotIn(self.key, cache)
            return "slow"

        self.assertEqual(cache.get_or_set(self.key, load), "slow")

    def test_unreachable_cache_raises_or_fails_open(self):
        with self.assertRaises(quorate.CacheUnavailable):
            self.call("get_or_set", self.key, 1, using=backend(UNREACHABLE, timeout=0.1))

        failing_open = backend(UNREACHABLE, timeout=0.1, fail_open=True)
        self.assertEqual(self.call("get_or_set", self.key, 1, using=failing_open), 1)
        with self.assertRaises(quorate.CacheUnavailable):
            self.call("get", self.key, using=failing_open)

    def test_ignored_outage_makes_reads_misses_and_logs_sets(self):
        misses = {"get": (["k", "default"], "default"), "get_many": ([["k"]], {}), "has_key": (["k"], False)}
        misses |= {"ttl": (["k"], 0), "get_or_set": (["k", "computed"], "computed")}
        ignoring = in_outage(ignore_outages=True)

        # The first three calls fail and open the circuit breaker, so the later ones send nothing.
        with requests() as sent, self.assertLogs("quorate", "WARNING") as logs:
            for _ in range(2):
                for method, (arguments, miss) in misses.items():
                    self.assertEqual(self.call(method, *arguments, using=ignoring), miss)
                self.call("set", "k", 1, using=ignoring)
                self.assertEqual(self.call("set_many", {"a": 1, "b": 2}, using=ignoring), ["a", "b"])
                self.assertEqual(self.call("get_many", [], using=ignoring), {})
        self.assertEqual(len([request for request in sent if not request.target.startswith("/readyz")]), 3)
        self.assertEqual(len(logs.output), 4)
        self.assertIn("'django:cache::1:k' may not have been stored", logs.output[0])

    def test_ignored_outage_still_fails_deletions_and_atomic_writes(self):
        ignoring = in_outage(ignore_outages=True)
        calls = [("delete", "k"), ("delete_many", ["k"]), ("delete_prefix", "k"), ("invalidate", "t"), ("clear",)]
        calls += [("set", "k", 1, 0), ("set_many", {"k": 1}, 0), ("add", "k", 1), ("add", "k", 1, 0)]
        calls += [("incr", "k"), ("incr_version", "k"), ("touch", "k")]
        for call in calls:
            with self.subTest(call), self.assertRaises(quorate.CacheUnavailable):
                self.call(*call, using=ignoring)

    def test_ignored_outage_hides_no_refusal_of_a_read(self):
        with self.assertRaises(quorate.Unauthenticated):
            self.call("get", self.key, using=backend(token="wrong", ignore_outages=True))


class AsyncCacheTests(CacheTests):
    def call(self, method, *arguments, using=cache, **options):
        return async_to_sync(getattr(using, f"a{method}"))(*arguments, **options)

    def test_get_or_set_uses_the_thread_of_its_request(self):
        """That thread has the request's database connections, and a wait in it delays no other request."""

        async def request():
            async with ThreadSensitiveContext():  # Django's ASGI handler does this for each request.
                thread = await sync_to_async(threading.get_ident)()
                self.assertEqual(await cache.aget_or_set(self.key, threading.get_ident), thread)

        asyncio.run(request())


class PageTests(SimpleTestCase):
    def test_cached_page_is_served_during_an_outage_and_cached_after_it(self):
        renders = itertools.count(1)
        request = RequestFactory().get(f"/{uuid.uuid4().hex}")

        with override_settings(CACHES={"default": configuration(ignore_outages=True)}):
            view = cache_page(60)(lambda request: HttpResponse(str(next(renders))))

            with requests(quorate.Timeout()), self.assertLogs("quorate"):
                self.assertEqual([view(request).content for _ in range(3)], [b"1", b"2", b"3"])

            deadline = time.monotonic() + DEADLINE_SECONDS
            with mock.patch("quorate.django._log"):
                while view(request).content != view(request).content:
                    self.assertLess(time.monotonic(), deadline, "the circuit breaker has not closed")
                    time.sleep(0.01)


class LockTests(SimpleTestCase):
    def setUp(self):
        self.key = uuid.uuid4().hex

    def test_lock_excludes_only_the_same_key_version_and_site(self):
        with cache.lock(self.key, timeout="3000") as lock:
            self.assertGreater(client.lock_holder(lock.name).expires_in_ms, 2_000_000)
            cache.clear()
            for options in ({"blocking": False}, {"blocking_timeout": 0.05}, {"blocking_timeout": "0"}):
                with self.assertRaises(quorate.LockTimeout), cache.lock(self.key, **options):
                    pass

            with cache.lock(self.key, 2, blocking=False), backend_with(KEY_PREFIX="b").lock(self.key, blocking=False):
                pass
        with cache.lock(self.key, blocking=False) as later:
            self.assertGreater(later.fence, lock.fence)

    async def test_tasks_that_share_a_thread_take_turns(self):
        async def increment():
            async with cache.alock(self.key):
                await cache.aset(self.key, await cache.aget(self.key, 0) + 1)

        await asyncio.wait_for(asyncio.gather(*(increment() for _ in range(5))), DEADLINE_SECONDS)
        self.assertEqual(await cache.aget(self.key), 5)

    async def test_cancelled_wait_leaves_the_lock_free(self):
        with cache.lock(self.key), self.assertRaises(TimeoutError):
            async with asyncio.timeout(0.2), cache.alock(self.key):
                pass

        async with cache.alock(self.key, blocking_timeout=10):
            pass


def logged_in(store=SessionStore):
    session = store()
    session["user"] = "ann"
    session.save()
    return session


class SessionTests(SimpleTestCase):
    def test_cluster_has_only_a_hash_of_the_session_id(self):
        prefix = f"{uuid.uuid4().hex}:"
        with override_settings(CACHES={"own": configuration(session_prefix=prefix)}, SESSION_CACHE_ALIAS="own"):
            session_id = logged_in().session_key

        [entry] = client.scan(prefix)
        self.assertEqual(entry.key, prefix + hashlib.sha256(session_id.encode()).hexdigest())
        self.assertNotIn(session_id, entry.value)
        self.assertAlmostEqual(entry.expires_in_ms / 1000, settings.SESSION_COOKIE_AGE, delta=DEADLINE_SECONDS)

    def survives_logout_during_save(self, engine):
        """Logs out as soon as the first request of a save has ended, and returns whether the session exists then."""
        store = import_module(engine).SessionStore
        logouts = []

        def log_out(attempt):
            if logouts and isinstance(attempt.result, int):
                logouts.pop().flush()

        session_id = logged_in(store).session_key
        other_request = store(session_id)
        with override_settings(CACHES={"default": configuration(on_attempt=log_out)}):
            session = store(session_id)
            session["visits"] = 1
            session.save()

            logouts.append(other_request)
            session.save()
        self.assertFalse(logouts)
        return store().exists(session_id)

    def test_logout_during_a_save_is_not_undone(self):
        self.assertFalse(self.survives_logout_during_save("quorate.django_sessions"))
        # Django's engine checks and writes in two requests, which shows that this test can detect the race.
        self.assertTrue(self.survives_logout_during_save("django.contrib.sessions.backends.cache"))

    def test_new_session_id_does_not_undo_a_logout(self):
        for method in ("cycle_key", "acycle_key", "create", "acreate", "load", "aload"):
            with self.subTest(method):
                session = logged_in()
                SessionStore(session.session_key).flush()

                call = getattr(session, method)
                async_to_sync(call)() if method.startswith("a") else call()
                session["visits"] = 1
                session.save()
                self.assertEqual(SessionStore(session.session_key).load(), {"visits": 1})

    def test_load_and_create_keep_the_data_of_a_live_or_new_session(self):
        new = SessionStore()
        new["user"] = "ann"
        for session in (new, logged_in()):
            session.load()
            session.create()
            self.assertEqual(SessionStore(session.session_key).load(), {"user": "ann"})

    def test_failed_change_of_id_keeps_the_session(self):
        for method, failing_call in [("cycle_key", "set"), ("cycle_key", "delete"), ("create", "set")]:
            with self.subTest(method=method, failing_call=failing_call):
                session = logged_in()
                session_id = session.session_key
                with mock.patch.object(quorate.Client, failing_call, side_effect=OSError), self.assertRaises(OSError):
                    getattr(session, method)()

                self.assertEqual(SessionStore(session_id).load(), {"user": "ann"})
                self.assertEqual(session.session_key, session_id)

    def test_logout_during_a_change_of_id_is_not_undone(self):
        session = logged_in()
        other_request = SessionStore(session.session_key)

        def create_and_log_out():
            SessionStore.create(session)
            other_request.flush()

        with mock.patch.object(session, "create", create_and_log_out):
            session.cycle_key()
        self.assertEqual([dict(session.items()), SessionStore(session.session_key).load()], [{}, {}])

    def test_destroyed_session_cannot_be_saved(self):
        for session in (SessionStore(logged_in().session_key), logged_in()):
            SessionStore(session.session_key).flush()
            with self.assertRaises(UpdateError):
                session.save()

    def test_expiry_in_the_past_ends_the_session(self):
        for expiry, method in itertools.product((-1, timedelta(milliseconds=900)), ("save", "cycle_key")):
            with self.subTest(expiry=expiry, method=method):
                session = logged_in()
                session_id = session.session_key
                session.set_expiry(expiry)
                getattr(session, method)()

                session.save()  # The middleware saves the session again after the view.
                self.assertFalse(session.exists(session_id) or session.exists(session.session_key))

    def seconds_left_after_load(self, expiry, seconds_left):
        session = logged_in()
        session.set_expiry(expiry)
        session.save()
        key = session._key(session.session_key)
        client.touch(key, seconds_left)

        self.assertEqual(SessionStore(session.session_key)["user"], "ann")
        return client.get(key).expires_in_ms / 1000

    def test_load_renews_only_a_rolling_session_with_under_a_minute_left(self):
        self.assertLessEqual(self.seconds_left_after_load(3000, 59), 59)

        with override_settings(SESSION_SAVE_EVERY_REQUEST=True, SESSION_COOKIE_AGE="5000"):
            for expiry, left, renewed in [(3000, 59, 3000), (None, 59, 5000), (0, 59, 5000), (3000, 120, 120)]:
                self.assertAlmostEqual(self.seconds_left_after_load(expiry, left), renewed, delta=DEADLINE_SECONDS)
            self.assertLessEqual(self.seconds_left_after_load(timedelta(seconds=59), 59), 59)

    @override_settings(SESSION_SAVE_EVERY_REQUEST=True)
    def test_logout_between_the_read_and_the_renewal_is_not_undone(self):
        session = logged_in()
        client.touch(session._key(session.session_key), 59)
        touch = quorate.Client.touch

        def log_out_and_touch(*arguments):
            session.flush()
            return touch(*arguments)

        with mock.patch.object(quorate.Client, "touch", log_out_and_touch):
            self.assertEqual(SessionStore(session.session_key).load(), {})

    def test_create_does_not_replace_a_session(self):
        with self.assertRaises(CreateError):
            SessionStore(logged_in().session_key).save(must_create=True)

    def test_outage_is_an_error_and_no_logout(self):
        for options in ({}, {"ignore_outages": True}):
            with override_settings(CACHES={"default": configuration(UNREACHABLE, timeout=0.1, **options)}):
                session = SessionStore("a-session-id")
                for call in (session.load, session.save, session.delete):
                    self.assertRaises(quorate.CacheUnavailable, call)
            self.assertEqual(session.session_key, "a-session-id")

    def test_unsuitable_cache_is_refused(self):
        unsuitable = {
            "SESSION_CACHE_ALIAS": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
            "'django:'": configuration(prefix="django:"),
            "'django:cache:s'": configuration(session_prefix="django:cache:s"),
            "'django:session:c'": configuration(prefix="django:session:c"),
        }
        for message, configured in unsuitable.items():
            with override_settings(CACHES={"default": configured}):
                self.assertRaisesMessage(ImproperlyConfigured, message, SessionStore)

    def test_other_cache_that_could_clear_the_sessions_is_refused(self):
        with override_settings(CACHES={"default": DEFAULT, "pages": configuration(prefix="django:")}):
            self.assertRaisesMessage(ImproperlyConfigured, "'django:' of the cache 'pages'", SessionStore)

        local = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
        for harmless in (configuration(prefix="django:", namespace="pages"), local):
            with override_settings(CACHES={"default": DEFAULT, "pages": harmless}):
                SessionStore()
