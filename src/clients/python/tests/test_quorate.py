"""What is specific to Python in `Cache`. QUORATE_PORT is the standalone port of a running node."""

import asyncio
import inspect
import math
import multiprocessing
import os
import pickle
import threading
import unittest
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import redis
import redis.asyncio

import quorate
import quorate.asyncio

PORT = int(os.environ["QUORATE_PORT"])
# The lease outlasts every deadline here, so that no test can pass through an expiry.
LEASE_SECONDS = 60
DEADLINE_SECONDS = 10


def fail():
    raise AssertionError("the loader must not run")


class SyncTests(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(redis.Redis(port=PORT))
        self.cache = quorate.Cache(self.client, ttl=60, lease=LEASE_SECONDS)
        self.key = uuid.uuid4().hex

    def test_binary_values_survive_every_protocol_and_decode_responses(self):
        protocols = [{"protocol": 2}, {"protocol": 3}] if redis.VERSION >= (5,) else [{}]
        for options in [{"decode_responses": decode, **protocol} for decode in (False, True) for protocol in protocols]:
            with self.subTest(**options), redis.Redis(port=PORT, **options) as client:
                cache = quorate.Cache(client, serializer=pickle, ttl=60)
                a, b, c = (uuid.uuid4().hex for _ in range(3))
                self.assertEqual(cache.get_or_load(a, lambda: b"\xff"), b"\xff")
                self.assertEqual(cache.get_or_load(a, fail), b"\xff")
                for loader in (lambda keys: {b: (1,)}, lambda keys: fail()):
                    self.assertEqual(cache.get_or_load_many([a, b, c], loader), {a: b"\xff", b: (1,)})
                with cache.lock(a) as lock:
                    lock.set(a, b"\xfe")
                self.assertEqual(cache.get_or_load(a, fail), b"\xfe")

    def test_lock_waits_as_long_as_the_socket_timeout_allows(self):
        for client, wait_ms in [
            (redis.Redis(port=PORT, socket_timeout=None), 60_000),
            (redis.Redis(port=PORT, socket_timeout=20), 10_000),
            (redis.Redis.from_url(f"redis://127.0.0.1:{PORT}"), 2_500),
        ]:
            spy = mock.patch.object(client, "execute_command", wraps=client.execute_command)
            with self.subTest(wait_ms), client, spy as execute, quorate.Cache(client).lock(self.key, ttl=6, wait=600):
                self.assertEqual(execute.call_args_list[0].args[-2:], ("WAIT", wait_ms))

    def test_value_that_is_not_json_is_returned_and_kept(self):
        for data, expected in [(b"Ann", "Ann"), (b"", ""), (b"\xff", b"\xff"), (b"1\0", "1\0"), (b"123", 123)]:
            with self.subTest(data):
                self.client.set(self.key, data)
                self.assertEqual(self.cache.get_or_load(self.key, fail), expected)
                self.assertEqual(self.client.get(self.key), data)

    def test_value_that_the_serializer_cannot_read_is_an_error_and_is_kept(self):
        cache = quorate.Cache(self.client, serializer=pickle, lease=LEASE_SECONDS)
        missing = uuid.uuid4().hex
        self.client.set(self.key, b"\xff", ex=60)
        for options in [{}, {"fail_open": True}, {"refresh": 600}]:
            with self.subTest(**options):
                with self.assertRaisesRegex(quorate.Error, self.key) as raised:
                    cache.get_or_load(self.key, fail, **options)
                self.assertIsInstance(raised.exception, quorate.DecodeError)
                self.assertIsInstance(raised.exception.__cause__, pickle.UnpicklingError)
                with self.assertRaises(quorate.DecodeError):
                    cache.get_or_load_many([missing, self.key], lambda keys: fail(), **options)
                self.assertEqual(self.client.get(self.key), b"\xff")
        self.assertEqual(cache.get_or_load(missing, lambda: 1, wait=0), 1, "no lease is left behind")

    def test_list_is_an_error_and_is_kept(self):
        self.client.rpush(self.key, "a")
        self.assertRaisesRegex(redis.ResponseError, "WRONGTYPE", self.cache.get_or_load, self.key, fail)
        self.assertEqual(self.client.lrange(self.key, 0, -1), [b"a"])

    def test_value_that_json_would_change_is_refused(self):
        for value in [[math.nan], math.inf, {1}, {1: "a", "1": "b"}]:
            with self.subTest(value), self.assertRaises((TypeError, ValueError)):
                self.cache.get_or_load(uuid.uuid4().hex, lambda value=value: value)

    def test_keyboard_interrupt_releases_the_lease(self):
        def interrupt():
            raise KeyboardInterrupt

        with self.assertRaises(KeyboardInterrupt):
            self.cache.get_or_load(self.key, interrupt)
        self.assertEqual(self.cache.get_or_load(self.key, lambda: 1, wait=0), 1)

    def test_unavailable_from_a_nested_cache_does_not_fail_open(self):
        calls = []

        def load():
            calls.append(1)
            raise quorate.CacheUnavailable("another cache")

        with self.assertRaises(quorate.CacheUnavailable):
            self.cache.get_or_load(self.key, load, fail_open=True)
        self.assertEqual(calls, [1])

    def test_wrong_password_does_not_fail_open(self):
        with redis.Redis(port=PORT, username="unknown", password="wrong") as client:
            with self.assertRaises(redis.RedisError) as raised:
                quorate.Cache(client, fail_open=True).get_or_load(self.key, fail)
        self.assertNotIsInstance(raised.exception, quorate.CacheUnavailable)

    def test_forked_process_does_not_join_its_parents_load(self):
        loading, finish = threading.Event(), threading.Event()

        def load():
            loading.set()
            finish.wait(DEADLINE_SECONDS * 2)
            return "parent"

        def child():
            # The parent's load may only finish once the child has missed and is waiting at the server.
            execute = self.client.execute_command

            def report_wait(*command, **options):
                if "WAIT" in command:
                    waiting.set()
                return execute(*command, **options)

            self.client.execute_command = report_wait
            assert self.cache.get_or_load(self.key, fail) == "parent"

        context = multiprocessing.get_context("fork")
        waiting = context.Event()
        with ThreadPoolExecutor() as pool, warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pool.submit(self.cache.get_or_load, self.key, load)
            self.assertTrue(loading.wait(DEADLINE_SECONDS))
            process = context.Process(target=child, daemon=True)
            process.start()
            waiting.wait(DEADLINE_SECONDS)
            finish.set()
            process.join(DEADLINE_SECONDS)
        self.assertEqual(process.exitcode, 0)

    def test_decorator_keeps_the_signature_and_binds_arguments(self):
        calls = []

        @self.cache.cached(self.key + ":{user}:{page}", tags=self.key + ":{0}")
        def posts(user: int, page: int = 1) -> list:
            """Lists posts."""
            calls.append((user, page))
            return [user, page]

        self.assertEqual(str(inspect.signature(posts)), "(user: int, page: int = 1) -> list")
        self.assertEqual((posts.__name__, posts.__doc__), ("posts", "Lists posts."))
        self.assertEqual([posts(7), posts(7, 1), posts(page=1, user=7), posts(7, 2)], [[7, 1]] * 3 + [[7, 2]])
        self.cache.invalidate(self.key + ":7")
        posts(7)
        self.assertEqual(calls, [(7, 1), (7, 2), (7, 1)])

    def test_decorator_works_on_methods(self):
        class Shop:
            name = self.key

            @self.cache.cached(lambda shop, item: f"{shop.name}:{item}", tags="{self.name}", ttl=timedelta(minutes=2))
            def price(self, item):
                return 3

        self.assertEqual(Shop().price("tea"), 3)
        self.assertGreater(self.client.ttl(f"{self.key}:tea"), 60)

    def test_bad_arguments_are_named(self):
        cache, key = self.cache, self.key
        cases = {
            "invalid key 42": lambda: cache.get_or_load(42, fail),
            "invalid ttl 0": lambda: cache.get_or_load(key, fail, ttl=0),
            "invalid ttl '5'": lambda: cache.get_or_load(key, fail, ttl="5"),
            "invalid wait nan": lambda: cache.get_or_load(key, fail, wait=float("nan")),
            "unknown option 'ttl_ms'": lambda: cache.get_or_load(key, fail, ttl_ms=5),
            "invalid fail_open 'false'": lambda: cache.get_or_load(key, fail, fail_open="false"),
            "unknown option 'tags'": lambda: quorate.Cache(self.client, tags="a"),
            "invalid tag 42": lambda: cache.get_or_load(key, fail, tags=[42]),
            "invalid tag b'a'": lambda: cache.invalidate(b"a"),
            "invalid lease 61.* 60 seconds": lambda: quorate.Cache(self.client, lease=61),
            "returned list": lambda: cache.get_or_load_many([key], lambda keys: [1]),
            "key from the loader 1": lambda: cache.get_or_load_many([key], lambda keys: {1: 1}),
            "invalid format '{id}'": lambda: cache.cached("{id}")(lambda user: 1)(1),
            "coroutine function": lambda: cache.cached("a")(asyncio.sleep),
            "wrong client": lambda: quorate.asyncio.Cache(self.client),
        }
        for message, call in cases.items():
            with self.subTest(message), self.assertRaisesRegex((TypeError, ValueError), message):
                call()
        self.assertEqual(cache.get_or_load(key, lambda: 1, wait=0), 1, "no lease is left behind")


class AsyncTests(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.client = redis.asyncio.Redis(port=PORT)
        self.addAsyncCleanup(self.client.connection_pool.disconnect)
        self.cache = quorate.asyncio.Cache(self.client, ttl=60, lease=LEASE_SECONDS)
        self.key = uuid.uuid4().hex
        self.finish = asyncio.Event()

    async def start_load(self):
        """Returns a task whose loader is running, and returns "first" when `finish` is set."""
        loading = asyncio.Event()

        async def load():
            loading.set()
            await self.finish.wait()
            return "first"

        task = asyncio.create_task(self.cache.get_or_load(self.key, load))
        await asyncio.wait_for(loading.wait(), DEADLINE_SECONDS)
        return task

    async def start_joiner(self):
        """Returns a task that has missed. It joins the load in the same step of the event loop as it gets the reply."""
        missed = asyncio.Event()
        execute = self.client.execute_command

        async def report_reply(*command, **options):
            reply = await execute(*command, **options)
            missed.set()
            return reply

        self.client.execute_command = report_reply
        task = asyncio.create_task(self.cache.get_or_load(self.key, lambda: asyncio.sleep(0, "second")))
        await asyncio.wait_for(missed.wait(), DEADLINE_SECONDS)
        return task

    async def test_cancelled_load_releases_the_lease_and_cancels_no_other_caller(self):
        first = await self.start_load()
        second = await self.start_joiner()
        first.cancel()
        self.assertEqual(await second, "second")
        with self.assertRaises(asyncio.CancelledError):
            await first

    async def test_cancelled_joiner_does_not_disturb_the_load(self):
        first = await self.start_load()
        second = await self.start_joiner()
        third = await self.start_joiner()
        second.cancel()
        self.finish.set()
        self.assertEqual([await first, await third], ["first", "first"])

    async def test_cancelled_holder_releases_the_lock(self):
        acquired = asyncio.Event()

        async def hold():
            async with self.cache.lock(self.key, ttl=LEASE_SECONDS):
                acquired.set()
                await self.finish.wait()

        task = asyncio.create_task(hold())
        await asyncio.wait_for(acquired.wait(), DEADLINE_SECONDS)
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task
        async with self.cache.lock(self.key, wait=0):
            pass

    async def test_lock_object_admits_one_block(self):
        lock = self.cache.lock(self.key)
        first, second = await asyncio.gather(lock.__aenter__(), lock.__aenter__(), return_exceptions=True)
        await first.__aexit__(None)
        self.assertIsInstance(second, RuntimeError)

    async def test_refused_renewal_ends_the_work_and_keeps_the_lock(self):
        execute = self.client.execute_command
        renewals = []

        async def refuse_renewals(*command, **options):
            if command[0] != "LOCK.ACQUIRE":
                return await execute(*command, **options)
            renewals.append(command)
            raise redis.ResponseError("the lock's TTL exceeds the namespace's maximum TTL")

        with self.assertRaisesRegex(quorate.LockLost, "maximum TTL"):
            async with self.cache.lock(self.key, ttl=3) as lock:
                self.client.execute_command = refuse_renewals
                await asyncio.wait_for(lock.lost.wait(), DEADLINE_SECONDS)
                exists = await execute("EXISTS", f"lock:{self.key}")
        self.assertEqual((len(renewals), exists), (1, 1))

    async def test_wait_for_a_lock_extends_the_timeout(self):
        cache = quorate.asyncio.Cache(self.client, timeout=0.5)
        async with self.cache.lock(self.key):
            with self.assertRaises(quorate.LockTimeout):
                await cache.lock(self.key, wait=1).__aenter__()

    async def test_cancelled_waiter_does_not_keep_the_lock(self):
        sent = asyncio.Event()
        execute = self.client.execute_command

        async def delay_attempt(*command, **options):
            """Lets the attempt reach the server after the cancellation, as one that waits there does."""
            if command[0] != "LOCK.ACQUIRE" or sent.is_set():
                reply = await execute(*command, **options)
                self.finish.set()
                return reply
            sent.set()
            await self.finish.wait()
            reply = await execute(*command, **options)
            granted.set()
            return reply

        granted = asyncio.Event()
        self.client.execute_command = delay_attempt
        waiter = asyncio.create_task(self.cache.lock(self.key, ttl=LEASE_SECONDS).__aenter__())
        await asyncio.wait_for(sent.wait(), DEADLINE_SECONDS)
        waiter.cancel()
        await asyncio.wait_for(granted.wait(), DEADLINE_SECONDS)
        async with self.cache.lock(self.key, wait=DEADLINE_SECONDS):
            pass

    async def test_silent_server_is_unavailable_after_the_timeout(self):
        writers = []
        async with await asyncio.start_server(lambda _, writer: writers.append(writer), "127.0.0.1") as server:
            client = redis.asyncio.Redis(host="127.0.0.1", port=server.sockets[0].getsockname()[1], socket_timeout=None)
            with self.assertRaises(quorate.CacheUnavailable):
                await quorate.asyncio.Cache(client, timeout=0.1).get_or_load(self.key, fail)
            await client.connection_pool.disconnect()
            for writer in writers:
                writer.close()

    async def test_decorator_returns_a_coroutine_function(self):
        @self.cache.cached(self.key + ":{number}")
        async def pair(number):
            return (number, number)

        self.assertTrue(inspect.iscoroutinefunction(pair))
        self.assertEqual([await pair(1), await pair(number=1)], [[1, 1], [1, 1]])
