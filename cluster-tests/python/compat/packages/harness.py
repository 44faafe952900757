"""The harness with which the same scenarios test Quorate's client packages in every language.

A scenario is a coroutine function that gets a `Scenario`. It sends requests to a `Driver`, which is a process that
executes them with one client. A `Target` is a client in one mode (standalone, cluster or sentinel), and starts its
drivers. A `Proxy` between a driver and a node counts requests and injects network faults.

On a cache miss, a driver's loader fetches the value from the `Origin`, which stands for the application's database.
That fetch is a `Load`, and the scenario decides when and how it completes. The loading caller has the key's fill
lease, which is the exclusive right to store the result.
"""

import asyncio
import inspect
import itertools
import json
import re
import socket
import tempfile
import time
from pathlib import Path
from urllib.parse import quote

import pytest

from compat.packages.endpoint import Endpoint
from support import HOST
from support.resp import Connection

HTTP_CLIENTS = ["python-http", "python-http-asyncio", "node-http", "go", "rust"]
# The clients whose drivers lack each feature: a serializer of the application's choice, and shared reads.
LACKING = {"serializers": ["python-http", "python-http-asyncio", "node-http", "go"], "shared reads": ["python-http"]}

# The timeout of a step, which is a single wait in a scenario, such as for a driver's reply.
STEP_SECONDS_MAX = 45
# A lease or lock of this length outlasts any step, so its expiry never explains why a step succeeded.
LONG_MS = 60_000
# A lease or lock of this length expires during a scenario, unless it is renewed.
SHORT_MS = 3_000
# Even a third of this timeout, after which a call hedges whatever its hedge delay is, is longer than a step.
ENDLESS_MS = 200_000
REPLY_BYTES_MAX = 64 << 20

# These two match a request (over RESP, only CACHE.GET), and a miss that grants no fill lease, in HTTP,
# RESP2 and RESP3.
REQUEST = re.compile(rb"(?i)CACHE\.GET| HTTP/1\.1\r\n")
MISS_WITHOUT_LEASE = re.compile(rb"\*2\r\n(?:\$-1\r\n|_\r\n){2}|HTTP/1\.1 404")
# An HTTP client reads a key plainly before it requests the lease. Only the second miss shows that the caller waits.
PLAIN_READ = re.compile(rb"GET /v1/kv/(?!\S*[?&]fill=)")

request_ids = itertools.count(1)
scenario_ids = itertools.count(1)


async def step(awaitable, description):
    try:
        return await asyncio.wait_for(awaitable, STEP_SECONDS_MAX)
    except TimeoutError:
        raise AssertionError(f"timed out after {STEP_SECONDS_MAX} s waiting for {description}") from None


async def until(condition, description):
    async def poll():
        while not condition():
            await asyncio.sleep(0.01)

    await step(poll(), description)


async def read_until(driver, keys, condition, description):
    """Keeps reading the keys, because an HTTP client probes, resolves and discovers only while there are calls."""
    deadline = time.monotonic() + STEP_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        for key in keys:
            await driver.send("kv_get", key=key)
        await asyncio.sleep(0.02)


async def read_for(driver, keys, seconds):
    end = time.monotonic() + seconds
    await read_until(driver, keys, lambda: time.monotonic() > end, f"{seconds} s to pass")


def equal(actual, expected, description="the result"):
    assert actual == expected, f"{description}: expected {expected!r}, got {actual!r}"


def path_of(key):
    return f"/v1/kv/default/{quote(key, safe='')}"


async def pipeline(node, commands):
    """Sends commands to a node, independently of the client under test."""

    def send():
        with Connection(node.resp, text=True) as connection:
            return connection.pipeline(commands)

    return await step(asyncio.to_thread(send), commands[0][0])


class Proxy:
    """Forwards connections to a node. It counts requests and misses, and injects network faults."""

    def __init__(self, target, host=HOST, port=0):
        # The node's port.
        self.target = target
        self.host = host
        self.port = port
        self.connections = 0
        self.requests = 0
        self.misses = 0
        self.sent = bytearray()
        # While `silent`, the data in both directions is discarded. `dropped` counts the discarded reads.
        self.silent = False
        self.dropped = 0
        self.writers = set()
        # When this is set, the replies on the connection of the next request are kept in `delayed`, until
        # `deliver_delayed_replies`.
        self.delay_next_reply = False
        self.delayed = {}

    async def start(self):
        self.server = await asyncio.start_server(self.serve, self.host, self.port, backlog=1024)
        self.port = self.server.sockets[0].getsockname()[1]
        self.url = f"http://{self.host}:{self.port}"

    async def serve(self, client_reader, client):
        self.connections += 1
        node_reader, node = await asyncio.open_connection(HOST, self.target)
        is_plain_read = False

        def on_request(data):
            nonlocal is_plain_read
            is_plain_read = PLAIN_READ.match(data)
            self.requests += len(REQUEST.findall(data))
            self.sent += data
            if self.delay_next_reply:
                self.delay_next_reply = False
                self.delayed[client] = bytearray()
            node.write(data)

        def on_reply(data):
            if not is_plain_read:
                self.misses += len(MISS_WITHOUT_LEASE.findall(data))
            if client in self.delayed:
                self.delayed[client] += data
            else:
                client.write(data)

        self.writers |= {client, node}
        await asyncio.gather(self.pump(client_reader, on_request, node), self.pump(node_reader, on_reply, client))
        self.writers -= {client, node}

    async def pump(self, reader, forward, destination):
        try:
            while data := await reader.read(1 << 16):
                if self.silent:
                    self.dropped += 1
                else:
                    forward(data)
        except ConnectionError:
            pass
        destination.close()

    def deliver_delayed_replies(self):
        while self.delayed:
            client, data = self.delayed.popitem()
            client.write(data)

    def drop_connections(self):
        for writer in self.writers:
            writer.close()

    def close(self):
        self.server.close()
        self.drop_connections()


class Load:
    """One call of a loader, which blocks until the scenario completes it."""

    def __init__(self, keys):
        self.keys = keys
        self.response = asyncio.get_running_loop().create_future()

    def returns(self, value):
        self.returns_many(dict.fromkeys(self.keys, value))

    def returns_many(self, values):
        self.response.set_result((200, values))

    def fails(self):
        self.response.set_result((500, {}))


class Origin:
    """The HTTP server that the drivers' loaders call. It passes each load to the scenario that caused it."""

    def __init__(self):
        self.scenarios = {}

    async def start(self):
        self.server = await asyncio.start_server(self.serve, HOST, 0, backlog=1024)
        self.port = self.server.sockets[0].getsockname()[1]
        self.url = f"http://{HOST}:{self.port}"

    async def serve(self, reader, writer):
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            request = json.loads(await reader.readexactly(int(re.search(rb"(?i)content-length: *(\d+)", head)[1])))
            load = Load(request["keys"])
            self.scenarios[request["id"]].on_load(load)
            status, values = await load.response
            body = json.dumps(values).encode()
            writer.write(b"HTTP/1.1 %d Load\r\nContent-Type: application/json\r\nConnection: close\r\n" % status)
            writer.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
        except (asyncio.IncompleteReadError, ConnectionError):
            pass  # The driver has exited, or opened a connection that it did not need.
        finally:
            writer.close()


class Call:
    """A request that has been sent to a driver. Awaiting it returns the result, and fails on an error."""

    def __init__(self, request):
        self.id = request["id"]
        self.description = json.dumps(request)[:500]
        self.reply = asyncio.get_running_loop().create_future()

    def __await__(self):
        reply = yield from step(self.reply, self.description).__await__()
        assert "error" not in reply, f"{self.description} failed: {reply}"
        return reply["ok"]

    async def succeeds(self):
        return "error" not in await step(self.reply, self.description)

    async def raises(self, *kinds, outcome=None):
        """Returns the reply, which must be one of these errors. With `outcome`, it must also have that outcome."""
        reply = await step(self.reply, self.description)
        assert reply.get("error") in kinds, f"{self.description}: expected the error {' or '.join(kinds)}, got {reply}"
        if outcome:
            equal(reply.get("outcome"), outcome, f"the outcome of {self.description} in {reply}")
        return reply


class StartFailed(AssertionError):
    """A driver has exited instead of becoming ready. The message has the end of its log."""


class Driver:
    """A process that executes requests with one client package. README.md describes the protocol."""

    def __init__(self, proxy):
        self.proxy = proxy
        self.scenario = None
        self.calls = {}

    async def start(self, program, settings):
        pipe = asyncio.subprocess.PIPE
        # The packages log the failures that scenarios provoke, so the log is shown only if a scenario fails.
        self.log = tempfile.TemporaryFile()
        self.process = await asyncio.create_subprocess_exec(
            *program, json.dumps(settings), stdin=pipe, stdout=pipe, stderr=self.log, limit=REPLY_BYTES_MAX
        )
        line = await step(self.process.stdout.readline(), "the driver to start")
        if not line:
            await step(self.process.wait(), "the driver to exit")
            with self.log:
                raise StartFailed(f"the driver did not start: {self.end_of_log()}")

        equal(json.loads(line), {"ready": True}, "the driver's first line")
        self.reader = asyncio.create_task(self.read_replies())

    def whole_log(self):
        self.log.seek(0)
        return self.log.read().decode(errors="replace")

    def end_of_log(self):
        return self.whole_log()[-2000:]

    async def resources(self):
        """Returns the numbers of the driver's file descriptors, threads and tasks."""
        process = Path(f"/proc/{self.process.pid}")
        return await self.send("resources") | {
            "descriptors": len(list((process / "fd").iterdir())),
            "threads": len(list((process / "task").iterdir())),
        }

    async def read_replies(self):
        while line := await self.process.stdout.readline():
            reply = json.loads(line)
            future = self.calls.pop(reply["id"]).reply
            if not future.done():
                future.set_result(reply)
        for call in self.calls.values():
            if not call.reply.done():
                call.reply.set_result({"error": "the driver exited"})

    def send(self, op, **fields):
        [call] = self.send_at_once([{"op": op, **fields}])
        return call

    def send_at_once(self, requests: list[dict]) -> list[Call]:
        """Makes the driver start these requests in one turn of its event loop, if it has one."""
        requests = [{"id": next(request_ids), **request} for request in requests]
        for request in requests:
            self.calls[request["id"]] = Call(request)
            self.scenario.target.origin.scenarios[request["id"]] = self.scenario

        lines = [*(request | {"more": True} for request in requests[:-1]), requests[-1]]
        self.process.stdin.write("".join(json.dumps(line) + "\n" for line in lines).encode())
        return [self.calls[request["id"]] for request in requests]

    def get(self, key, **options):
        return self.send("get", key=key, **{"ttl_ms": 600_000, "wait_ms": LONG_MS, **options})

    def get_many(self, keys, **options):
        return self.send("get_many", keys=keys, **{"ttl_ms": 600_000, "wait_ms": LONG_MS, **options})

    def incr(self, key, by=1, **options):
        return self.send("kv_incr", key=key, by=str(by), **options)

    def lock(self, name, ttl_ms=LONG_MS, wait_ms=10_000, **options):
        return self.send("lock", name=name, ttl_ms=ttl_ms, wait_ms=wait_ms, **options)

    async def start_waiters(self, key, count, **options):
        """Starts reads of a key whose lease is taken, and returns them when all have missed and are waiting."""
        probe = f"probe-{next(request_ids)}"
        await self.scenario.store(probe, 1)
        expected = self.proxy.misses + count
        calls = [self.get(key, **options) for _ in range(count)]
        await until(lambda: self.proxy.misses >= expected, f"{count} callers to miss")
        # A later request shows that the driver has processed those replies. Its own reply may be among the delayed.
        hit = self.get(probe)
        if self.proxy.delayed:
            await until(lambda: probe.encode() in self.proxy.sent, "the probe")
        else:
            await hit
        return calls

    async def stop(self):
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()
        self.log.close()
        if self.proxy:
            self.proxy.close()


class Target:
    """A client in one mode. A scenario reuses the drivers with default settings that earlier ones have left idle."""

    def __init__(self, client, mode, program, nodes, origin):
        self.client = client
        self.is_http = client in HTTP_CLIENTS
        self.mode = mode
        self.program = program
        self.nodes = nodes
        self.origin = origin
        self.idle = []

    def __str__(self):
        return self.client if self.mode == "standalone" else f"{self.client} ({self.mode})"

    def has(self, feature):
        return self.client not in LACKING[feature]

    def port(self, node):
        if self.is_http:
            return node.http
        return node.resp_cluster if self.mode == "cluster" else node.resp

    async def start_driver(self, ports, settings, launcher):
        """Without `ports` or `endpoints`, a standalone client connects through a proxy, and the others to all nodes.

        A setting that is None is left to the client's default. `launcher` is a command that executes the driver.
        """
        proxy = None
        if ports is None and "endpoints" not in settings and self.mode == "standalone":
            proxy = Proxy(self.port(self.nodes[next(request_ids) % len(self.nodes)]))
            await proxy.start()
            ports = [proxy.port]
        addresses = [f"{HOST}:{port}" for port in ports or map(self.port, self.nodes)]

        defaults = {"client": self.client, "origin": self.origin.url, "lease_ms": LONG_MS, "timeout_ms": LONG_MS}
        if self.is_http:
            defaults["endpoints"] = addresses
            # A hedge (a further request after a silence) must not disturb the scenarios that count requests, nor hide
            # a call that hangs. The timeout must be long too, because a call hedges after a third of it.
            if "hedge_delay_ms" not in settings:
                defaults |= {"hedge_delay_ms": LONG_MS, "timeout_ms": ENDLESS_MS}
        else:
            defaults |= {"mode": self.mode, "addresses": addresses, "service": "quorate"}
        settings = {name: value for name, value in (defaults | settings).items() if value is not None}

        driver = Driver(proxy)
        await driver.start([*launcher, *self.program], settings)
        return driver

    async def close(self):
        while self.idle:
            await self.idle.pop().stop()


class Scenario:
    """The state of one scenario for one target. Its keys and tags are unique, so targets can run concurrently."""

    def __init__(self, target):
        self.target = target
        self.prefix = f"s{next(scenario_ids)}"
        self.key = self.name("key")
        self.tag = self.name("user:42")
        self.loads = []
        self.blocked_loads = asyncio.Queue()
        # Called with each load. By default, the load stays blocked, and `next_load` returns it.
        self.loader = self.blocked_loads.put_nowait
        # The drivers that return to the target if the scenario passes, and those that end with the
        # scenario.
        self.reusable = []
        self.disposable = []
        self.closed_ports = []
        self.servers = []

    async def command(self, *arguments):
        # The first node is the one that the failover scenarios kill.
        [reply] = await pipeline(self.target.nodes[-1], [arguments])
        return reply

    async def api(self, method, path, body=None, headers=()):
        """Sends an HTTP request, independently of the client under test."""
        return await asyncio.to_thread(self.target.nodes[-1].api, method, path, body, headers)

    def name(self, suffix):
        return f"{self.prefix}:{suffix}"

    async def driver(self, ports=None, launcher=(), **settings):
        """Returns another process. A scenario that injects a lasting fault must pass a setting, to get its own."""
        reusable = ports is None and not launcher and not settings
        if reusable and self.target.idle:
            driver = self.target.idle.pop()
        else:
            driver = await self.target.start_driver(ports, settings, launcher)
        driver.scenario = self
        (self.reusable if reusable else self.disposable).append(driver)
        return driver

    async def client(self, *endpoints, **settings):
        """Returns a new driver of an HTTP client, for these scripted endpoints or proxies."""
        return await self.driver(endpoints=[endpoint.url for endpoint in endpoints], **settings)

    async def endpoint(self, script=None, **options):
        """Returns a scripted endpoint in front of the first node."""
        return await self.serve(Endpoint(self.target.nodes[0].http, script, **options))

    async def proxy(self, node):
        return await self.serve(Proxy(node.http))

    async def serve(self, server):
        await server.start()
        self.servers.append(server)
        return server

    def closed_port(self):
        """Returns a port that refuses connections. It stays bound, so that no other process gets it."""
        reserved = socket.socket()
        reserved.bind((HOST, 0))
        self.closed_ports.append(reserved)
        return reserved.getsockname()[1]

    def on_load(self, load):
        self.loads.append(load)
        self.loader(load)

    def loads_return(self, value):
        """Completes all further loads at once."""
        self.loader = lambda load: load.returns(value)

    async def next_load(self):
        return await step(self.blocked_loads.get(), f"load number {len(self.loads) + 1}")

    def expect_loads(self, count):
        equal(len(self.loads), count, "the number of loads")

    async def store(self, key, value, ttl_ms=600_000):
        """Writes a value as another process with the same client would. Over HTTP, a value also has a type."""
        if self.target.is_http:
            await self.api("PUT", path_of(key), {"value": value, "ttl_ms": ttl_ms})
        else:
            await self.command("SET", key, json.dumps(value), "PX", ttl_ms)

    async def expect_stored(self, key, value):
        if self.target.is_http:
            [result] = (await self.api("POST", "/v1/batch", {"operations": [{"op": "get", "key": key}]}))["results"]
            stored = result.get("value")
        else:
            stored = json.loads(await self.command("GET", key) or "null")
        equal(stored, value, f"the stored value of {key}")

    async def take_lease(self, key):
        """Takes the key's fill lease as another process would, and fails if it is not free."""
        value, token = await self.command("CACHE.GET", key, "FILL", LONG_MS)
        assert token, f"the lease of {key} is not free: CACHE.GET returned {[value, token]}"
        return token

    async def fill(self, key, value, token):
        if self.target.is_http:
            await self.api("PUT", path_of(key), {"value": value}, {"X-Quorate-Fill": token})
        else:
            equal(await self.command("CACHE.SET", key, json.dumps(value), "FILL", token), "OK", "the other fill")

    async def close(self, passed):
        for driver in self.disposable + ([] if passed else self.reusable):
            if not passed:
                print(driver.end_of_log(), end="", flush=True)
            await driver.stop()
        if passed:
            self.target.idle += self.reusable
        for load in self.loads:
            if not load.response.done():
                load.fails()
        for resource in self.closed_ports + self.servers:
            resource.close()


async def perform(target, function, *arguments):
    scenario = Scenario(target)
    try:
        result = await function(scenario, *arguments)
    except Exception as error:
        error.add_note(f"in {function.__name__} with {target}")
        await scenario.close(passed=False)
        raise
    await scenario.close(passed=True)
    if result:
        print(f"{target}: {function.__name__}: {result}")


async def finish_all(awaitables):
    """Lets every scenario end before it reports the failures."""
    assert awaitables, "no client supports the selected modes"
    if errors := [error for error in await asyncio.gather(*awaitables, return_exceptions=True) if error]:
        raise ExceptionGroup("scenarios failed", errors)


def for_each_http_client(function, feature=None):
    """Makes a test of a scenario, for the clients that have the feature. Its arguments after the first are fixtures.

    The scenarios mostly wait, so the clients run concurrently.
    """
    fixtures = list(inspect.signature(function).parameters)[1:]

    def test(request, loop, http_targets):
        targets = [target for target in http_targets if not feature or target.has(feature)]
        if not targets:
            pytest.skip(f"--clients names no client with {feature}")

        arguments = [request.getfixturevalue(name) for name in fixtures]
        loop.run(finish_all([perform(target, function, *arguments) for target in targets]))

    return test
