"""Checks the HTTP clients' limit on the connections to an endpoint, and the queue of the attempts that wait for one.

The rules are in docs/reference/http-clients.md. The argument `s` is a `Scenario` of harness.py. An endpoint of
endpoint.py records the requests of the application's calls as `attempts`. A probe is a request for /readyz.
"""

import asyncio
import socket

import pytest

from compat.packages.endpoint import forward, forward_after, stay_silent, stream
from compat.packages.harness import ENDLESS_MS, SHORT_MS, equal, for_each_http_client, step, until
from support import HOST

pytestmark = pytest.mark.cluster(size=1, groups=1)

BURST = 5_000
DEFAULT_LIMIT = 64
# The hard limit is set too, because Node.js and Go raise the soft one.
WITH_1024_FILES = ["prlimit", "--nofile=1024:1024"]


@for_each_http_client
async def test_bursts_succeed_with_1024_open_files(s):
    proxy = await s.proxy(s.target.nodes[0])
    a = await s.client(proxy, launcher=WITH_1024_FILES, timeout_ms=ENDLESS_MS, share_reads=False)

    # The writes come first, so that all of them need the cluster time.
    equal(sorted(map(int, await a.incr(s.key, copies=BURST))), list(range(1, BURST + 1)))
    equal(await a.send("kv_get", key=s.name("missing"), copies=BURST), [None] * BURST)

    probes = proxy.sent.count(b"GET /readyz")
    assert probes <= 2, f"the writes sent {probes} probes"
    equal(proxy.requests - probes, 2 * BURST, "the number of attempts")
    assert proxy.connections <= DEFAULT_LIMIT + probes, f"the client opened {proxy.connections} connections"


@for_each_http_client
async def test_burst_with_the_default_hedge_delay_succeeds_while_the_first_endpoint_is_paused(s):
    paused = await s.endpoint()
    paused.pause()
    a = await s.client(paused, s.target.nodes[0], launcher=WITH_1024_FILES, timeout_ms=ENDLESS_MS, hedge_delay_ms=None)
    equal(await a.send("kv_get", key=s.key, copies=BURST), [None] * BURST)
    return f"the paused endpoint got {len(paused.attempts)} attempts"


@for_each_http_client
async def test_burst_of_misses_obeys_the_limit(s):
    calls, limit = 200, 4
    proxy = await s.proxy(s.target.nodes[0])
    a = await s.client(proxy, max_connections=limit)
    s.loads_return("value")
    for call in [a.get(s.name(index)) for index in range(calls)]:
        equal(await call, "value")

    s.expect_loads(calls)
    probes = proxy.sent.count(b"GET /readyz")
    assert proxy.connections <= limit + probes, f"the client opened {proxy.connections} connections"


@for_each_http_client
async def test_idle_connection_is_reused_for_30_seconds(s):
    async def connections_after(seconds):
        endpoint = await s.endpoint()
        a = await s.client(endpoint)
        await a.send("kv_get", key=s.key)
        await asyncio.sleep(seconds)
        await a.send("kv_get", key=s.key)
        return endpoint.connections

    equal(await asyncio.gather(connections_after(25), connections_after(33)), [1, 2], "the numbers of connections")


@for_each_http_client
async def test_time_in_the_queue_is_not_silence(s):
    """The last call queues for twice the hedge delay."""
    calls, limit = 80, 2
    first, second = await s.endpoint(forward_after(0.1)), await s.endpoint()
    a = await s.client(first, second, max_connections=limit, hedge_delay_ms=2_000, share_reads=False)
    await a.send("kv_get", key=s.key, copies=calls)
    equal((len(first.attempts), second.requests), (calls, []), "the requests to the two endpoints")
    equal(first.connections, limit, "the number of connections")


@for_each_http_client
async def test_calls_that_queue_for_a_silent_endpoint_move_on(s):
    calls, limit = 50, 2
    first, second = await s.endpoint(), await s.endpoint()
    a = await s.client(first, second, max_connections=limit, hedge_delay_ms=2_000, timeout_ms=ENDLESS_MS)
    await a.incr(s.key, 0)

    first.attempts.clear()
    first.pause()
    equal(sorted(map(int, await a.incr(s.key, copies=calls))), list(range(1, calls + 1)))
    equal((len(first.attempts), len(second.attempts)), (limit, calls), "the numbers of attempts")
    equal(second.connections, limit, "the number of connections to the second endpoint")


@for_each_http_client
async def test_write_that_times_out_in_the_queue_is_not_applied(s):
    released = asyncio.Event()

    async def forward_when_released(request):
        await released.wait()
        return await forward(request)

    endpoint = await s.endpoint(forward_when_released)
    a = await s.client(endpoint, max_connections=1, timeout_ms=ENDLESS_MS)
    first = a.incr(s.key)
    await until(lambda: endpoint.attempts, "the first write to occupy the connection")
    await a.incr(s.key, timeout_ms=500).raises("unreachable", outcome="not_applied")

    released.set()
    equal([await first, await a.incr(s.key)], ["1", "2"])
    equal(len(endpoint.attempts), 2, "the number of attempts")


@for_each_http_client
async def test_watches_waits_renewals_and_releases_neither_count_nor_queue(s):
    async def script(request):
        if "progress" in request.query:
            return await stream(("progress", "c1", {"age_ms": 1, "at_ms": 0}))(request)
        return await (stay_silent if "/kv/" in request.path else forward)(request)

    def requests_for(lock):
        return sum(attempt.path.endswith(lock) for attempt in endpoint.attempts)

    endpoint = await s.endpoint(script)
    a = await s.client(endpoint, max_connections=1, timeout_ms=ENDLESS_MS)
    other = await s.driver()
    own, contended = a.lock(s.name("own"), ttl_ms=2 * SHORT_MS), other.lock(s.name("contended"))
    await own
    await contended

    # A watch and a wait for a lock leave the only connection to a read, which then keeps it.
    await a.send("watch", prefix=s.key)
    waiter = a.lock(s.name("contended"), wait_ms=ENDLESS_MS)
    await until(lambda: any("wait" in r.query and r.path.endswith("contended") for r in endpoint.attempts), "a wait")
    a.send("kv_get", key=s.key)
    await until(lambda: any("/kv/" in attempt.path for attempt in endpoint.attempts), "the read")

    renewals, waits = requests_for("own"), requests_for("contended")
    await until(lambda: requests_for("own") > renewals, "a renewal")
    await until(lambda: requests_for("contended") > waits, "another wait")
    await a.send("watch", prefix=s.key)
    await a.send("unlock", handle=own.id)
    await other.send("unlock", handle=contended.id)
    await waiter


@for_each_http_client
async def test_dials_that_never_complete_obey_the_limit_and_end(s):
    # The kernel ignores further connections to a listener whose backlog is full, as a partitioned host would.
    listener = socket.create_server((HOST, 0), backlog=0)
    s.servers += [listener, socket.create_connection(listener.getsockname())]

    # Besides the limit, the dials of probes may be open. One starts each second, and may last for three.
    limit, probes_max = 8, 4
    endpoints = [f"{HOST}:{listener.getsockname()[1]}"]
    a = await s.driver(endpoints=endpoints, max_connections=limit, hedge_delay_ms=None, share_reads=False)

    async def descriptors():
        return (await a.resources())["descriptors"]

    before = await descriptors()
    for _ in range(8):
        calls = [a.send("kv_get", key=s.key, timeout_ms=250) for _ in range(50)]
        await asyncio.sleep(0.1)
        dials = await descriptors() - before
        assert dials <= limit + probes_max, f"{dials} dials are open"
        for call in calls:
            await call.raises("unreachable")

    async def dials_end():
        # A runtime may keep two descriptors that it has opened for its first dial, such as those of an event loop.
        while await descriptors() > before + 2:
            await asyncio.sleep(0.1)

    await step(dials_end(), "the dials to end")
