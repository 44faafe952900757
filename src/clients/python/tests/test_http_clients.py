"""Threads, forks and cancellation in the HTTP clients. QUORATE_URL is the HTTP endpoint of a running node."""

import asyncio
import gc
import math
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import threading
import unittest
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import quorate
import quorate.asyncio

URL = os.environ["QUORATE_URL"]
DEADLINE_SECONDS = 10
# A call with these options neither sends a second attempt (a hedge) nor ends during a test.
PATIENT = {"timeout": 600, "hedge_delay": 600}


class SyncTests(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(quorate.Client(URL, timeout=DEADLINE_SECONDS))
        self.key = uuid.uuid4().hex

    def silent_server(self):
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(DEADLINE_SECONDS)
        return server, f"127.0.0.1:{server.getsockname()[1]}"

    def accept_request(self, server):
        connection = self.enterContext(server.accept()[0])
        connection.settimeout(DEADLINE_SECONDS)
        self.assertTrue(connection.recv(65536))
        return connection

    def test_package_works_without_redis_py(self):
        program = f"import sys; sys.modules['redis'] = None; import quorate.asyncio; quorate.Client({URL!r}).get('a')"
        result = subprocess.run([sys.executable, "-c", program], capture_output=True)
        self.assertEqual((result.returncode, result.stderr), (0, b""))

    def test_loader_runs_in_the_calling_thread_and_may_use_the_client(self):
        def load():
            return [threading.get_ident(), self.client.increment(f"{self.key}:loads")]

        self.assertEqual(self.client.get_or_load(self.key, load), [threading.get_ident(), 1])

    def test_forked_process_and_its_parent_both_use_the_client(self):
        def child():
            gc.collect()
            assert self.client.increment(self.key) == 2
            self.client.close()

        self.client.increment(self.key)
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
            process.start()
        process.join(DEADLINE_SECONDS)
        self.assertEqual((process.exitcode, self.client.increment(self.key)), (0, 3))

    def test_forked_process_leaves_the_block_of_a_lock_without_releasing_it(self):
        with self.client.lock(self.key) as lock:
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                process = multiprocessing.get_context("fork").Process(target=lock.__exit__, args=[None], daemon=True)
                process.start()
            process.join(DEADLINE_SECONDS)

            self.assertEqual(process.exitcode, 0)
            self.assertEqual(self.client.increment(self.key, lock=lock), 1)

    def test_calls_start_no_thread(self):
        with mock.patch("threading.Thread") as thread:
            self.client.set(self.key, 1)
            self.client.get(self.key)
        thread.assert_not_called()

    def test_lookups_loads_and_locks_work_if_no_thread_can_start(self):
        client = self.enterContext(quorate.Client(URL.replace("127.0.0.1", "localhost")))
        with mock.patch("threading.Thread.start", side_effect=RuntimeError), client.lock(self.key):
            self.assertEqual(client.get_or_load(self.key, lambda: 1), 1)

    def test_threads_share_few_connections(self):
        client = self.enterContext(quorate.Client(URL, max_connections=2, timeout=DEADLINE_SECONDS))
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-6)
        with ThreadPoolExecutor(16) as pool:
            counts = list(pool.map(lambda _: client.increment(self.key), range(300)))
        self.assertEqual(sorted(counts), list(range(1, 301)))

    def test_load_of_many_keys_shares_one_connection_in_the_calling_thread(self):
        client = self.enterContext(quorate.Client(URL, max_connections=1, timeout=DEADLINE_SECONDS))
        values = {f"{self.key}:{index}": index for index in range(40)}
        self.assertEqual(client.get_or_load_many(values, lambda keys: {key: values[key] for key in keys}), values)
        self.assertEqual(len(client.get_many(values)), len(values))

    def test_own_timeout_of_a_load_does_not_open_the_circuit_breaker(self):
        _, endpoint = self.silent_server()
        client = self.enterContext(quorate.Client(endpoint, **PATIENT))
        for _ in range(5):
            self.assertEqual(client.get_or_load(self.key, lambda: 1, fail_open=True, timeout=0.01), 1)
        self.assertRaises(quorate.Timeout, client.get_or_load, self.key, self.fail, timeout=0.01)
        self.assertFalse(client._cache._backend.breaker.is_open())

    def test_closing_a_watch_ends_its_iteration_in_another_thread(self):
        with ThreadPoolExecutor() as pool, self.client.watch(self.key) as changes:
            reader = pool.submit(next, changes, "ended")
            self.client.get(self.key)
        self.assertEqual(reader.result(), "ended")

    def test_close_ends_a_call_in_another_thread(self):
        server, endpoint = self.silent_server()
        with ThreadPoolExecutor() as pool, quorate.Client(endpoint, **PATIENT) as client:
            call = pool.submit(client.get, self.key)
            self.accept_request(server)
        self.assertIsInstance(call.exception(), quorate.Closed)
        self.assertRaises(quorate.Closed, client.get, self.key)

    def test_keyboard_interrupt_closes_the_connection_of_its_call(self):
        def interrupt():
            connection = self.accept_request(server)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            return connection.recv(1)

        # SIGINT itself is ignored in a background job.
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.default_int_handler))
        server, endpoint = self.silent_server()
        with ThreadPoolExecutor() as pool, quorate.Client(endpoint, **PATIENT) as client:
            rest = pool.submit(interrupt)
            self.assertRaises(KeyboardInterrupt, client.get, self.key)
            self.assertEqual(rest.result(), b"")

    def interrupt_wait(self, handler):
        """Runs a program whose wait for a lock gets SIGUSR1, and checks that it sends a release before it exits."""
        program = f"""
import signal, sys, quorate
client = quorate.Client(sys.argv[1], **{PATIENT})
signal.signal(signal.SIGUSR1, {handler})
with client.lock("job", wait=600):
    pass
"""
        server, endpoint = self.silent_server()
        process = self.enterContext(subprocess.Popen([sys.executable, "-c", program, endpoint], stderr=subprocess.PIPE))
        self.addCleanup(process.kill)

        # The first request is the probe, from which the client learns the cluster's clock. The second is the attempt.
        connection = self.accept_request(server)
        connection.sendall(b"HTTP/1.1 200 OK\r\nX-Quorate-Cluster-Time-Ms: 1\r\nContent-Length: 0\r\n\r\n")
        self.assertIn(b"PUT /v1/locks/", connection.recv(4096))
        process.send_signal(signal.SIGUSR1)

        release = self.enterContext(server.accept()[0])
        self.assertRegex(release.recv(4096), rb"(?s)^DELETE /v1/locks/.*Quorate-Cancelled-Wait: true")
        return process.communicate(timeout=DEADLINE_SECONDS)[1]

    def test_exit_after_a_keyboard_interrupt_waits_for_the_release(self):
        self.assertIn(b"KeyboardInterrupt", self.interrupt_wait("signal.default_int_handler"))

    def test_close_in_a_signal_handler_releases_the_wait_that_it_has_interrupted(self):
        self.assertIn(b"Closed", self.interrupt_wait("lambda *_: client.close()"))

    def test_close_in_a_forked_process_does_not_cancel_the_wait_of_its_parent(self):
        def wait():
            with waiter.lock(self.key, wait=DEADLINE_SECONDS) as lock:
                return lock.fence

        has_begun = threading.Event()
        waiter = self.enterContext(quorate.Client(URL, on_attempt=lambda _: has_begun.set()))
        with ThreadPoolExecutor() as pool:
            with self.client.lock(self.key) as first:
                second = pool.submit(wait)
                has_begun.wait(DEADLINE_SECONDS)
                with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                    process = multiprocessing.get_context("fork").Process(target=waiter.close, daemon=True)
                    process.start()
                process.join(DEADLINE_SECONDS)
            self.assertGreater(second.result(), first.fence)

    def test_label_must_be_text(self):
        self.assertRaises(TypeError, self.client.lock, self.key, label=b"web-1")
        self.assertRaisesRegex(ValueError, "surrogate", self.client.lock, self.key, label="\ud800")

    def test_fenced_write_without_a_ttl_keeps_that_of_the_key(self):
        client, key = self.client, self.key
        with client.lock(key) as lock:
            writes = {
                "lock.set": lambda: lock.set(key, 2),
                "set": lambda: client.set(key, 2, lock=lock),
                "compare_and_swap": lambda: client.compare_and_swap(key, client.get(key).version, 2, lock=lock),
                "increment": lambda: client.increment(key, lock=lock),
            }
            for name, write in writes.items():
                with self.subTest(name):
                    client.set(key, 1, ttl=600)
                    write()
                    self.assertEqual(client.get(key).value, 2)
                    self.assertIsNotNone(client.get(key).expires_in_ms)

            client.set(key, 3, ttl=math.inf, lock=lock)
            self.assertIsNone(client.get(key).expires_in_ms)

    def test_value_that_json_would_change_is_refused(self):
        client, key = self.client, self.key
        for value in [[math.nan], math.inf, {1}, [b"a"], "\ud800", {1: "a", "1": "b"}, [{"a": ({None: 1},)}]]:
            with self.subTest(ascii(value)):
                self.assertRaises((TypeError, ValueError), client.get_or_load, key, lambda value=value: value, wait=0)
                self.assertRaises((TypeError, ValueError), client.set, key, value)
                self.assertRaises((TypeError, ValueError), client.batch, [quorate.Set(key, value)])
                self.assertIsNone(client.get(key))

    def test_numbers_keep_their_type_and_digits(self):
        for value in [2.5e16, 2.0**53 + 2, 1.0, 2**53 + 1, [2**70 + 1, 2.5e16]]:
            self.client.set(self.key, value)
            self.assertEqual(repr(self.client.get(self.key).value), repr(value))

    def test_write_with_a_lost_lock_is_refused(self):
        with self.client.lock(f"{self.key}/é") as lock:
            self.assertEqual(self.client.increment(self.key, lock=lock), 1)
        self.assertRaises(quorate.StaleFence, self.client.increment, self.key, lock=lock)


class AsyncTests(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.client = await self.enterAsyncContext(quorate.asyncio.Client(URL, timeout=DEADLINE_SECONDS))
        self.key = uuid.uuid4().hex

    async def test_lost_write_is_unknown_although_its_repetition_cannot_connect(self):
        """Many HTTP libraries repeat a request on a reused connection, and report only the second failure."""

        async def serve(reader, writer):
            # The first request is the probe, from which the client learns the cluster's clock. The second is the write.
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nX-Quorate-Cluster-Time-Ms: 1\r\nContent-Length: 0\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            server.close()
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1")
        async with quorate.asyncio.Client(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout=2) as client:
            with self.assertRaises(quorate.Timeout) as raised:
                await client.delete(self.key)
        self.assertEqual(raised.exception.outcome, "unknown")

    async def test_deadlines_of_callers_do_not_open_the_circuit_breaker(self):
        await self.client.set(self.key, "cached")
        for _ in range(10):
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(0):
                    await self.client.get_or_load(self.key, self.fail, fail_open=True)
        self.assertEqual(await self.client.get_or_load(self.key, self.fail, fail_open=True), "cached")

    async def test_lock_is_released_although_its_release_is_cancelled(self):
        with self.assertRaises(TimeoutError):
            async with asyncio.timeout(None) as deadline, self.client.lock(self.key, ttl=600):
                deadline.reschedule(0)
        async with self.client.lock(self.key, wait=DEADLINE_SECONDS):
            pass

    async def test_watch_survives_a_cancelled_wait_and_continues_after_a_cursor(self):
        async with asyncio.timeout(DEADLINE_SECONDS):
            async with self.client.watch(self.key) as changes:
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(anext(changes), 0.01)
                await self.client.set(self.key, b"\xff")
                put = await anext(changes)
            self.assertEqual((put.type, put.entry.value), ("put", b"\xff"))

            await self.client.delete(self.key)
            async with self.client.watch(self.key, after=put.cursor) as changes:
                self.assertEqual((await anext(changes)).type, "delete")

    async def test_closing_a_watch_ends_its_iteration_in_another_task(self):
        async with self.client.watch(self.key) as changes:
            waiter = asyncio.ensure_future(anext(changes, "ended"))
            await self.client.get(self.key)
        self.assertEqual(await asyncio.wait_for(waiter, DEADLINE_SECONDS), "ended")
