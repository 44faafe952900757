"""Runs a client with a controlled clock, scripted nodes and a scripted resolver, and without any I/O."""

import json
import math
import sys
import unittest
from typing import NamedTuple
from unittest import mock

import quorate.asyncio
from quorate._http.drivers import ThreadDriver

MISS = {"type": "/problems/miss", "status": 404}


class Sent(NamedTuple):
    ms: int
    address: str
    method: str
    path: str
    head: str


class Socket:
    def __init__(self, simulation):
        self.simulation = simulation
        self.response, self.ready_at = b"", math.inf
        self.setblocking = self.setsockopt = self.getsockopt = self.getpeername = self.shutdown = lambda *_: 0

    def connect(self, address):
        self.address = address[0]
        self.simulation.sockets.append(self)

    def close(self):
        self.simulation.sockets.remove(self)

    def send(self, data):
        simulation, head = self.simulation, data.decode()
        method, target, _ = head.split(" ", 2)
        sent = Sent(simulation.ms, self.address, method, target.partition("?")[0], head)
        simulation.sent.append(sent)

        document = simulation.respond(sent)
        body = json.dumps(document)
        self.response = (
            f"HTTP/1.1 {document['status']} X\r\nX-Quorate-Cluster-Time-Ms: {simulation.cluster_ms()}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}"
        ).encode()
        self.ready_at = simulation.now + simulation.latency.get(self.address, 0)
        return len(data)

    def recv(self, _):
        if self.simulation.now < self.ready_at:
            raise BlockingIOError
        self.ready_at = math.inf
        return self.response


class Simulation(ThreadDriver):
    def __init__(self):
        super().__init__()
        self.now = 0.0
        self.wall_offset = self.cluster_offset = 1000
        self.latency = {}  # The seconds that each address takes to respond. A paused one takes `math.inf`.
        self.names = {}  # The seconds that the lookup of each name takes, and its result.
        self.sent, self.lookups, self.sockets = [], [], []
        self.tasks = {}  # Each coroutine and the waiter in which it is suspended, if it has started.

    @property
    def ms(self):
        return round(self.now * 1000)

    def cluster_ms(self):
        return round((self.now + self.cluster_offset) * 1000)

    def respond(self, sent):
        return MISS if sent.method == "GET" and sent.path != "/readyz" else {"status": 200, "value": 1}

    def spawn(self, work):
        self.tasks[work] = None

    def look_up(self, name, on_result):
        async def resolve():
            await self.waiter().wait([], self.now + seconds)
            on_result(result)

        seconds, result = self.names[name]
        self.lookups.append((self.ms, name))
        self.spawn(resolve())

    def start(self, call):
        """Starts a call, and returns a list that gets the time of its end and its result or error."""

        async def record():
            try:
                result = await call
            except quorate.Error as error:
                result = error
            ended.extend([self.ms, result])

        ended = []
        self.spawn(record())
        return ended

    def due_at(self, waiter):
        if waiter is None or waiter.is_woken:
            return self.now
        return min([waiter.until, *(sock.ready_at for sock, _ in waiter.interests)])

    def run_until(self, ms):
        end = ms / 1000
        while self.tasks:
            work = min(self.tasks, key=lambda work: self.due_at(self.tasks[work]))
            if (due_at := self.due_at(self.tasks[work])) > end + 1e-9:
                break

            self.now = max(self.now, due_at)
            try:
                self.tasks[work] = work.send(None)
            except StopIteration:
                del self.tasks[work]
        self.now = max(self.now, end)


class SimulatedTestCase(unittest.TestCase):
    def setUp(self):
        self.simulation = simulation = Simulation()
        for name, module in list(sys.modules.items()):
            if name.startswith("quorate.") and hasattr(module, "monotonic"):
                self.enterContext(mock.patch.object(module, "monotonic", lambda: simulation.now))
        self.enterContext(mock.patch("time.time", lambda: simulation.now + simulation.wall_offset))
        self.enterContext(mock.patch("quorate._http.connection.RawSocket", lambda *_: Socket(simulation)))
        self.enterContext(mock.patch("quorate._async_client.AsyncioDriver", lambda: simulation))

    def connect(self, endpoints, **options):
        # Shared reads need a real event loop.
        self.client = quorate.asyncio.Client(endpoints, share_reads=False, **options)
        self.addCleanup(self.close, self.client)

    def close(self, client):
        client._transport.close()
        self.simulation.run_until(self.simulation.ms + 60_000)
        self.assertEqual((self.simulation.tasks, self.simulation.sockets), ({}, []))

    def get_at(self, ms, key="k", **options):
        self.simulation.run_until(ms)
        ended = self.simulation.start(self.client.get(key, **options))
        self.simulation.run_until(ms)
        return ended

    def requests(self):
        """Returns the time and address of each request other than a probe."""
        return [(sent.ms, sent.address) for sent in self.simulation.sent if sent.path != "/readyz"]

    def probes(self):
        return [(sent.ms, sent.address) for sent in self.simulation.sent if sent.path == "/readyz"]
