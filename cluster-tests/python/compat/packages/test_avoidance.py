"""Checks when the HTTP clients avoid an endpoint, how they restore it, and that calls with short deadlines fail over.

The rules are in docs/reference/http-clients.md. The argument `s` is a `Scenario` of harness.py. An endpoint of
endpoint.py records the requests of the application's calls as `attempts`. A probe is a request for /readyz.
"""

import asyncio
import time

import pytest

from compat.packages.endpoint import NO_LEADER, Response, expect_not_before, forward, in_order, send_event, stream
from compat.packages.harness import ENDLESS_MS, equal, for_each_http_client, read_until, until

pytestmark = pytest.mark.cluster(size=1, groups=1)

TOKEN = "qrt_secret-0123456789abcdef"


async def paused_and_working_endpoints(s):
    paused, working = await s.endpoint(), await s.endpoint()
    paused.pause()
    return paused, working


# Short deadlines


@for_each_http_client
async def test_calls_of_250_ms_succeed_while_the_first_endpoint_is_paused(s):
    calls, short = 60, {"timeout_ms": 250}
    for settings, options in [(short, {}), ({"timeout_ms": None}, short)]:
        paused, working = await paused_and_working_endpoints(s)
        a = await s.client(paused, working, hedge_delay_ms=None, **settings)
        failures = delayed = 0
        for index in range(calls):
            call = a.send("kv_get", key=s.key, **options) if index % 2 else a.incr(s.key, **options)
            failures += not await call.succeeds()

            # Only first attempts count, because the client also hedges to the paused endpoint if the other is slow.
            attempts = sorted(paused.attempts + working.attempts, key=lambda attempt: attempt.at)
            delayed += bool(attempts) and attempts[0].endpoint is paused
            paused.attempts.clear()
            working.attempts.clear()

        # A busy machine can stall for 250 ms. The next test has longer times, and allows no failure.
        assert failures <= calls / 10, f"with {settings}, {failures} of {calls} calls failed"
        # At most four calls start within the hedge delay. A stall makes the client avoid the working endpoint too.
        assert delayed <= calls / 5, f"with {settings}, {delayed} of {calls} calls began at the paused endpoint"


@for_each_http_client
async def test_every_kind_of_call_hedges_early_and_that_marks_no_endpoint(s):
    """The hedge delay is longer than the scenario, so every call meets the paused endpoint."""
    paused, working = await paused_and_working_endpoints(s)
    a = await s.client(paused, working, timeout_ms=3_000)
    s.loads_return("value")

    # The first write also needs a probe within its deadline.
    equal(await a.incr(s.key), "1")
    equal(await a.get(s.name("loaded")), "value")
    equal(len(await a.send("kv_scan", prefix=s.key)), 1, "the number of scanned keys")
    await a.send("invalidate_prefix", prefix=s.key)
    await a.lock(s.name("job"), ttl_ms=600_000)

    paused.attempts.clear()
    working.attempts.clear()
    start = time.monotonic()
    equal(await a.send("kv_get", key=s.key), None)
    equal(len(paused.attempts), 1, "the number of attempts at the paused endpoint")
    expect_not_before(working.attempts[0], start, 1)


@for_each_http_client
async def test_write_begins_at_the_endpoint_that_has_responded_to_its_probe(s):
    """The hedge delay is longer than the scenario, so the probe does not make the paused endpoint avoided."""
    for start in (lambda a: a.incr(s.key), lambda a: a.lock(s.name("job"))):
        paused, working = await paused_and_working_endpoints(s)
        await start(await s.client(paused, working, timeout_ms=3_000))

        first = min(paused.attempts + working.attempts, key=lambda attempt: attempt.at)
        assert first.endpoint is working, f"{first} began at the paused endpoint"


@for_each_http_client
async def test_cancelled_request_makes_its_endpoint_avoided_after_the_whole_hedge_delay(s):
    hedge_delay_ms = 3_000
    paused, working = await paused_and_working_endpoints(s)
    a = await s.client(paused, working, hedge_delay_ms=hedge_delay_ms)
    await a.send("kv_get", key=s.key, timeout_ms=hedge_delay_ms)
    await until(lambda: not paused.open_attempts(), "the first attempt to be cancelled")

    await asyncio.sleep(paused.attempts[0].at + hedge_delay_ms / 1000 + 0.1 - time.monotonic())
    await a.send("kv_get", key=s.key)
    equal((len(paused.attempts), len(working.attempts)), (1, 2), "the numbers of attempts")


@for_each_http_client
async def test_idle_watch_marks_no_endpoint(s):
    progress = ("progress", "c1", {"age_ms": 1, "at_ms": 0})
    events = asyncio.Queue()

    async def send_events(request):
        while True:
            send_event(request, *await events.get())

    first, second = await s.endpoint(in_order(stream(progress, then=send_events), forward)), await s.endpoint()
    a = await s.client(first, second, hedge_delay_ms=1_000)
    await a.send("watch", prefix=s.key)

    # The pause is longer than the hedge delay, and shorter than the 2 s after which a client opens the watch again.
    for _ in range(2):
        events.put_nowait(progress)
        await asyncio.sleep(1.2)
    events.put_nowait(progress)
    await a.send("kv_get", key=s.key)
    equal((first.probes(), second.requests), ([], []), "the probes, and the requests to the second endpoint")


# Probes


@for_each_http_client
async def test_no_call_tests_a_paused_endpoint(s):
    paused, working = await paused_and_working_endpoints(s)
    a = await s.client(paused, working, hedge_delay_ms=1_000, timeout_ms=ENDLESS_MS, token=TOKEN)
    start = time.monotonic()
    await read_until(a, [s.key], lambda: len(paused.probes()) >= 3, "three probes")
    equal(len(paused.attempts), 1, "the number of attempts at the paused endpoint")

    # The endpoint is avoided after a second, and probed a second later. A silent probe ends after three hedge delays.
    for probe, seconds in zip(paused.probes(), (2, 5, 8)):
        expect_not_before(probe, start, seconds)
        equal((probe.method, probe.headers.get("authorization")), ("GET", None), "the method and the token of a probe")

    paused.resume()
    await read_until(a, [s.key], lambda: len(paused.attempts) > 1, "the endpoint to be restored")


@for_each_http_client
async def test_failed_endpoint_is_probed_once_a_second_until_it_is_ready(s):
    first = await s.endpoint(in_order(NO_LEADER, forward), background_script=in_order(Response(503)))
    a = await s.client(first, await s.endpoint())
    start = time.monotonic()
    await read_until(a, [s.key], lambda: len(first.probes()) >= 5, "five probes")

    probes = first.probes()
    for number, probe in enumerate(probes, 1):
        expect_not_before(probe, start, number)
    intervals = [later.at - earlier.at for earlier, later in zip(probes, probes[1:])]
    assert min(intervals) < 1.5, f"the probes came at intervals of {intervals} s"

    # An idle client sends nothing, except for the probe that its last call may have started.
    await asyncio.sleep(3.5)
    assert len(first.probes()) <= len(probes) + 1, "the idle client has kept probing"
    await a.send("kv_get", key=s.key)
    equal(len(first.attempts), 1, "the number of attempts before the endpoint is ready")

    first.resume()
    await read_until(a, [s.key], lambda: len(first.attempts) > 1, "the endpoint to be restored")


@for_each_http_client
async def test_avoided_endpoint_is_used_if_no_other_is_left_and_its_response_restores_it(s):
    not_ready = in_order(Response(503))
    first = await s.endpoint(in_order(NO_LEADER, forward), background_script=not_ready)
    second = await s.endpoint(in_order(forward, NO_LEADER), background_script=not_ready)
    a = await s.client(first, second)
    for _ in range(5):
        await a.send("kv_get", key=s.key)
    equal((len(first.attempts), len(second.attempts)), (5, 2), "the numbers of attempts")
