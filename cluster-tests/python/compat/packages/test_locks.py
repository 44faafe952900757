"""Checks how every HTTP client ends a wait for a lock, and how it fences a write with a lock of another namespace.

The argument `s` is a `Scenario` of harness.py. The endpoints of endpoint.py have their own connections to the node, so
like many load balancers, they do not pass on that a client has closed its connection.
"""

import asyncio
import json
import time

import pytest

from compat.packages.endpoint import forward, in_order, problem, stay_silent
from compat.packages.harness import ENDLESS_MS, equal, for_each_http_client, step, until
from compat.packages.values import encode_value, read, write

pytestmark = pytest.mark.cluster(size=3, groups=3)

CANCELLED_WAIT = "quorate-cancelled-wait"
FENCE_NAMESPACE = "x-quorate-fence-namespace"
CLOSE_WAIT_SECONDS = 1


class SlowAcquisition:
    """A script that delays the attempt to acquire a lock until `deliver`, so that a release overtakes it."""

    def __init__(self):
        self.attempt = asyncio.get_running_loop().create_future()
        self.release = asyncio.get_running_loop().create_future()

    async def __call__(self, request):
        if request.method == "PUT":
            self.attempt.set_result(request)
            return await stay_silent(request)

        response = await forward(request)
        self.release.set_result(request)
        return response

    async def deliver(self):
        """Waits until the node has executed the release, and then returns its response to the attempt."""
        attempt, release = await self.attempt, await step(self.release, "the release")
        expect_cancelled_wait(attempt, release)
        return await forward(attempt)


def expect_cancelled_wait(attempt, release):
    equal((release.method, release.query["owner"]), ("DELETE", json.loads(attempt.body)["owner"]), "the release")
    equal(release.headers.get(CANCELLED_WAIT), "true", "the header of the release")


async def start_slow_wait(s, name):
    script = SlowAcquisition()
    a = await s.client(await s.endpoint(script))
    lock = a.lock(name, wait_ms=ENDLESS_MS, label="a&b +%20", cancellable=True)
    await step(asyncio.shield(script.attempt), "the attempt")
    return a, lock, script


async def expect_refused_and_free(s, name, response):
    equal(await s.command("EXISTS", f"lock:{name}"), 0, "the lock's key after the late attempt")
    equal((response.status, response.headers.get("x-quorate-stored")), (423, "true"), "the late attempt's response")


async def expect_close_to_wait(driver):
    """The release is silent for longer than a step, so this also checks that the wait is limited."""
    start = time.monotonic()
    await driver.send("close")
    elapsed = time.monotonic() - start
    assert elapsed > CLOSE_WAIT_SECONDS - 0.01, f"close returned after {elapsed:.3f} s, while a release was pending"


@for_each_http_client
async def test_attempt_that_arrives_after_its_cancellation_gets_no_lock(s):
    name = s.name("job")
    a, lock, script = await start_slow_wait(s, name)
    await a.send("cancel_lock", handle=lock.id)
    await lock.raises("cancelled")

    await expect_refused_and_free(s, name, await script.deliver())


@for_each_http_client
async def test_close_straight_after_a_cancellation_leaves_no_lock(s):
    name = s.name("job")
    a, lock, script = await start_slow_wait(s, name)
    await a.send("cancel_lock", handle=lock.id)
    await a.send("close")
    await lock.raises("cancelled")

    await expect_refused_and_free(s, name, await script.deliver())


@for_each_http_client
async def test_close_during_a_wait_leaves_no_lock(s):
    name = s.name("job")
    a, lock, script = await start_slow_wait(s, name)
    await a.send("close")
    await lock.raises("cancelled")

    await expect_refused_and_free(s, name, await script.deliver())


@for_each_http_client
async def test_cancelled_attempt_that_waits_at_the_node_gets_no_lock(s):
    name, endpoint = s.name("job"), await s.endpoint()
    a = await s.client(endpoint)
    await s.command("LOCK.ACQUIRE", name, "rival", ENDLESS_MS)
    lock = a.lock(name, wait_ms=ENDLESS_MS, cancellable=True)
    await until(lambda: len(endpoint.attempts) >= 2, "a call of an owner that has a place")

    await a.send("cancel_lock", handle=lock.id)
    await lock.raises("cancelled")
    await until(lambda: any(r.method == "DELETE" and not r.is_open for r in endpoint.attempts), "the release")
    await s.command("LOCK.RELEASE", name, "rival")

    await until(lambda: not endpoint.open_attempts(), "the end of the cancelled attempt")
    equal(await s.command("EXISTS", f"lock:{name}"), 0, "the lock's key")


@for_each_http_client
async def test_acquisition_that_ends_as_unknown_is_released_as_a_cancelled_wait(s):
    endpoint = await s.endpoint(in_order(problem(410, "request-expired", "unknown"), forward))
    a = await s.client(endpoint)
    assert not await a.lock(s.name("job"), wait_ms=0).succeeds()

    await until(lambda: len(endpoint.attempts) == 2, "the release")
    expect_cancelled_wait(*endpoint.attempts)


@for_each_http_client
async def test_refused_acquisition_needs_no_release(s):
    endpoint = await s.endpoint(in_order(problem(423, "locked", stored=True), problem(403, "forbidden")))
    a = await s.client(endpoint)
    await a.lock(s.name("job"), wait_ms=0).raises("lock-timeout")
    await a.lock(s.name("job")).raises("other")

    await a.send("close")
    equal([attempt.method for attempt in endpoint.attempts], ["PUT", "PUT"], "the requests")


@for_each_http_client
async def test_close_waits_a_second_for_the_release_of_a_cancelled_wait(s):
    endpoint = await s.endpoint(stay_silent)
    a = await s.client(endpoint)
    lock = a.lock(s.name("job"), wait_ms=ENDLESS_MS, cancellable=True)
    await until(lambda: endpoint.attempts, "the attempt")
    await a.send("cancel_lock", handle=lock.id)
    await lock.raises("cancelled")

    await expect_close_to_wait(a)
    await until(lambda: len(endpoint.attempts) == 2, "the release")
    expect_cancelled_wait(*endpoint.attempts)


@for_each_http_client
async def test_close_waits_a_second_for_a_plain_release(s):
    endpoint = await s.endpoint(in_order(forward, stay_silent))
    a = await s.client(endpoint)
    lock = a.lock(s.name("job"))
    await lock
    a.send("unlock", handle=lock.id)
    await until(lambda: len(endpoint.attempts) == 2, "the release")
    assert CANCELLED_WAIT not in endpoint.attempts[1].headers

    await expect_close_to_wait(a)


FENCED_WRITES = [
    lambda s, driver, lock, value: write(driver, s.key, value, lock=lock.id),
    lambda s, driver, lock, value: driver.incr(s.name("count"), lock=lock.id),
    lambda s, driver, lock, value: driver.send("kv_delete", key=s.name("old"), lock=lock.id),
    lambda s, driver, lock, value: driver.send(
        "kv_txn", then=[{"op": "set", "key": s.name("txn"), "value": encode_value(value)}], lock=lock.id
    ),
]


@for_each_http_client
async def test_lock_of_another_namespace_fences_writes(s):
    name, namespace = s.name("jobs/nightly report"), f"{s.prefix}-locks"
    await s.api("PUT", f"/v1/namespaces/{namespace}", {})
    await asyncio.to_thread(s.target.nodes[0].await_success, "GET", f"/v1/namespaces/{namespace}")
    a = await s.client(await s.endpoint())
    lock = a.lock(name, namespace=namespace)
    await lock

    await write(a, s.key, "cached", ttl_ms=ENDLESS_MS)
    for fenced_write in FENCED_WRITES:
        await fenced_write(s, a, lock, "fenced")
    assert await s.command("PTTL", s.key) > 0, "the fenced write has removed the TTL"

    # A client may refuse further writes itself once it knows of a loss, so each write gets a new lock.
    await write(a, s.name("old"), "kept")
    await a.send("unlock", handle=lock.id)
    for fenced_write in FENCED_WRITES:
        lock = a.lock(name, namespace=namespace)
        await lock
        await s.api("POST", "/v1/batch", {"operations": [{"op": "delete", "ns": namespace, "key": f"lock:{name}"}]})
        await fenced_write(s, a, lock, "late").raises("stale-fence", "lock-lost")

    values = [await read(a, key) for key in (s.key, s.name("count"), s.name("old"), s.name("txn"))]
    equal(values, ["fenced", 1, "kept", "fenced"], "the values after the refused writes")


@for_each_http_client
async def test_fence_omits_the_namespace_of_its_own_write(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    # The second lock comes from another client of the same namespace.
    for lock in [a.lock(s.name("own")), a.lock(s.name("other"), namespace="default")]:
        await lock
        for fenced_write in FENCED_WRITES:
            await fenced_write(s, a, lock, "fenced")

    fenced = [attempt for attempt in endpoint.attempts if "x-quorate-fence" in attempt.headers]
    equal([attempt.headers.get(FENCE_NAMESPACE) for attempt in fenced], [None] * 8, "the namespaces of the fences")
