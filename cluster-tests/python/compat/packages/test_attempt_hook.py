"""Checks that the attempt hook of every HTTP client reports the same results.

The rules are in docs/reference/http-clients.md. The argument `s` is a `Scenario` of harness.py.
"""

import asyncio

import pytest

from compat.packages.endpoint import NO_LEADER, Response, forward, forward_after, in_order, lose_response, stay_silent
from compat.packages.harness import Driver, Scenario, equal, for_each_http_client, step
from support import HOST

pytestmark = pytest.mark.cluster(size=1, groups=1)


async def reports(driver: Driver, count: int) -> list[dict]:
    """Waits for this many reports, because the hook may run after its call has returned."""

    async def poll() -> list[dict]:
        while len(attempts := await driver.send("attempts")) < count:
            await asyncio.sleep(0.01)
        return attempts

    return await step(poll(), f"{count} reports")


async def expect_results(driver: Driver, *expected: tuple[str, int | str]) -> None:
    results = [(report["kind"], report["result"]) for report in await reports(driver, len(expected))]
    equal(sorted(results, key=str), sorted(expected, key=str), "the reports")


@for_each_http_client
async def test_only_a_complete_and_well_formed_response_has_a_status(s: Scenario) -> None:
    endpoint = await s.endpoint(in_order(NO_LEADER, lose_response, Response(200, b"<html>"), forward))
    a = await s.client(endpoint, attempt_hook=True)
    await a.send("kv_get", key=s.key)
    await expect_results(a, ("first", 503), ("retry", "failed"), ("retry", "failed"), ("retry", 404))


@for_each_http_client
async def test_batch_without_results_has_failed(s: Scenario) -> None:
    a = await s.client(await s.endpoint(in_order(Response(200, b"{}"), forward)), attempt_hook=True)
    await a.send("kv_batch", operations=[{"op": "get", "key": s.key}])
    await expect_results(a, ("first", "failed"), ("retry", 200))


@for_each_http_client
async def test_refused_connection_has_failed(s: Scenario) -> None:
    a = await s.driver(endpoints=[f"{HOST}:{s.closed_port()}", s.target.nodes[0].url], attempt_hook=True)
    await a.send("kv_get", key=s.key)
    await expect_results(a, ("first", "failed"), ("retry", 404))


@for_each_http_client
async def test_attempt_that_loses_to_its_hedge_is_cancelled(s: Scenario) -> None:
    a = await s.client(await s.endpoint(stay_silent), await s.endpoint(), attempt_hook=True, hedge_delay_ms=2_000)
    await a.send("kv_get", key=s.key)
    await expect_results(a, ("first", "cancelled"), ("hedge", 404))


@for_each_http_client
async def test_attempt_that_is_silent_at_the_deadline_is_cancelled(s: Scenario) -> None:
    a = await s.client(await s.endpoint(stay_silent), attempt_hook=True)
    await a.send("kv_get", key=s.key, timeout_ms=1_000).raises("timeout")
    equal({report["result"] for report in await reports(a, 1)}, {"cancelled"}, "the results")


@for_each_http_client
async def test_duration_includes_the_time_in_the_queue(s: Scenario) -> None:
    """The last of three attempts queues for two seconds, and then takes one."""
    a = await s.client(await s.endpoint(forward_after(1)), attempt_hook=True, max_connections=1, share_reads=False)
    await a.send("kv_get", key=s.key, copies=3)
    longest_ms = max(report["duration_ms"] for report in await reports(a, 3))
    assert longest_ms > 2_000, f"the longest attempt took {longest_ms} ms"
