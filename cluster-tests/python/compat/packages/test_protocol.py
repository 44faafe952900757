"""Checks that every HTTP client follows the rules of docs/reference/http-clients.md, such as those for retries.

The clients connect to the endpoints of endpoint.py, where a script decides what happens to each attempt, that is, to
each HTTP request of a call. A hedge is an attempt that a client sends because the earlier ones are silent. The argument
`s` is a `Scenario` of harness.py.

A busy machine cannot violate the lower limit of a delay. An upper limit applies only to the shortest of several. Where
a client must not wait, the test makes that wait longer than `STEP_SECONDS_MAX`, the harness's timeout for each step
of a scenario.

A write states its validity: the cluster time (the cluster's replicated clock) after which it must be refused. A
client learns that clock from a probe, which is a request for /readyz before its first write. A stored response is
one that the cluster has recorded for the write's idempotency key, so it settles the outcome of all attempts. The
hedge budget limits hedges to about a tenth of the calls, plus a burst. A read with `?fill=` requests the exclusive
right to load a missing key, and a fill stores the loaded value.
"""

import asyncio
import email.utils
import json
import random
import re
import time

import pytest

from compat.packages.endpoint import (
    NO_LEADER,
    Response,
    expect_not_before,
    forward,
    forward_after,
    in_order,
    lose_request,
    lose_response,
    problem,
    problem_document,
    send_event,
    stay_silent,
    stream,
    success,
)
from compat.packages.harness import ENDLESS_MS, SHORT_MS, equal, for_each_http_client, until
from compat.packages.values import decode_value, encode_value, read, write
from support import HOST

pytestmark = pytest.mark.cluster(size=1, groups=1)

# A call with this timeout is meant to reach its deadline.
TIMEOUT_MS = 4_000
HEDGE_MS = 100
HOUR_MS = 3_600_000
# A write's validity ends this long after the deadline of its call.
VALIDITY_MARGIN_MS = 2_000
TOKEN = "qrt_secret-0123456789abcdef"

QUOTA_EXCEEDED = problem(507, "quota-exceeded")


def counter(key, value, version=1):
    return {"ns": "default", "key": key, "version": version, "expires_in_ms": None, "created": False, "value": value}


def entry(key, value, version=1):
    times = {"created_ms": 1, "modified_ms": 1, "expires_in_ms": None}
    return {"ns": "default", "key": key, "value": value, "version": version, **times}


def milliseconds(duration):
    number, unit = re.fullmatch(r"(\d+)(ms|s|m)", duration).groups()
    return int(number) * {"ms": 1, "s": 1_000, "m": 60_000}[unit]


def expect_identical(attempts):
    for attempt in attempts[1:]:
        equal(attempt.content(), attempts[0].content(), "a repeated attempt")


def by_attempt(first, later):
    """Returns a script that uses one script for the first attempt of each write, and another for the others."""
    seen = set()

    async def script(request):
        is_first = request.idempotency_key not in seen
        seen.add(request.idempotency_key)
        return await (first if is_first else later)(request)

    return script


# Writes


@for_each_http_client
async def test_every_write_is_repeated_unchanged_and_applied_once(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    increment = [{"op": "incr", "key": s.key, "by": "1"}]
    keys = set()

    async def repeated(call):
        endpoint.follow(lose_response, NO_LEADER, forward)
        result = await call
        equal(len(endpoint.attempts), 3, f"the number of attempts of {call.description}")
        expect_identical(endpoint.attempts)

        headers = endpoint.attempts[0].headers
        assert "x-quorate-valid-until-ms" in headers, f"{call.description} states no validity"
        # 128 random bits take 22 characters in base64.
        assert len(headers["idempotency-key"]) >= 22 and headers["idempotency-key"] not in keys
        keys.add(headers["idempotency-key"])
        return result

    written = await repeated(write(a, s.key, 0, if_absent=True))
    assert await repeated(a.send("kv_cas", key=s.key, version=written["version"], value=encode_value(10)))
    equal(await repeated(a.incr(s.key)), "11")
    equal(await repeated(a.send("kv_batch", operations=increment)), [{"ok": "12"}])
    equal((await repeated(a.send("kv_txn", compare=[], then=increment, **{"else": []})))["results"], [{"ok": "13"}])
    equal(await repeated(a.send("kv_touch", key=s.key, ttl_ms=600_000)), True)
    equal(await repeated(a.send("kv_delete", key=s.key)), True)

    lock = a.lock(s.name("job"), ttl_ms=600_000)
    await repeated(lock)
    await repeated(a.send("lock_set", handle=lock.id, key=s.key, value="fenced"))
    await repeated(a.send("unlock", handle=lock.id))


@for_each_http_client
async def test_validity_comes_from_the_cluster_time_and_a_monotonic_clock(s):
    # This is decades before the wall clock. Only the probe reports it, with a status that must not matter.
    cluster_ms, timeout_ms, idle_ms = 10**12, 30_000, 1_500
    probe = Response(503, headers={"x-quorate-cluster-time-ms": cluster_ms})
    endpoint = await s.endpoint(in_order(success(counter(s.key, 1))), background_script=in_order(probe))
    a = await s.client(endpoint, timeout_ms=timeout_ms, token=TOKEN)

    start = time.monotonic()
    await a.incr(s.key)
    elapsed_ms = (time.monotonic() - start) * 1000
    await asyncio.sleep(idle_ms / 1000)
    await a.incr(s.key)

    first, second = (int(attempt.headers["x-quorate-valid-until-ms"]) for attempt in endpoint.attempts)
    excess_ms = first - (cluster_ms + timeout_ms + VALIDITY_MARGIN_MS)
    assert abs(excess_ms) <= elapsed_ms + 2, f"the validity is wrong by {excess_ms} ms"
    assert idle_ms - 2 <= second - first <= (time.monotonic() - start) * 1000 + 2, f"it advanced by {second - first} ms"
    # A client gives the node four fifths of its timeout, so that a refusal arrives before the deadline.
    equal(milliseconds(endpoint.attempts[0].query["timeout"]), timeout_ms * 4 // 5, "the timeout in the query")
    equal([request.headers.get("authorization") for request in endpoint.requests], [None] + [f"Bearer {TOKEN}"] * 2)


@for_each_http_client
async def test_long_timeout_states_a_validity_that_the_cluster_accepts(s):
    a = await s.client(await s.endpoint(), timeout_ms=3_600_000)
    equal(await a.incr(s.key), "1")


@for_each_http_client
async def test_write_probes_again_if_the_estimate_is_over_a_minute_old(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    await a.incr(s.key)
    await a.incr(s.key)

    # The wait is real, because libfaketime cannot change the clocks of a Go program.
    await asyncio.sleep(61)
    equal(len(endpoint.requests), 3, "the number of requests before and during the idle minute")

    equal([await a.incr(s.key), await a.incr(s.key)], ["3", "4"])
    is_probe = [request in endpoint.probes() for request in endpoint.requests]
    equal(is_probe, [True, False, False] * 2, "which requests are probes")


async def an_hour_ago(request):
    """Gives the client the estimate that it would have after its machine has slept for an hour."""
    response = await forward(request)
    response.headers["x-quorate-cluster-time-ms"] = int(response.headers["x-quorate-cluster-time-ms"]) - HOUR_MS
    return response


# A client ignores the cluster time of other responses that take longer than a second.
FAST_AND_SLOW = (forward, forward_after(1.2))


@for_each_http_client
async def test_expired_write_is_unknown_and_corrects_the_cluster_time(s):
    for count, script in enumerate(FAST_AND_SLOW, 1):
        # Every probe reports the wrong time, so only the refusal can correct it.
        endpoint = await s.endpoint(in_order(script, forward), background_script=an_hour_ago)
        a = await s.client(endpoint)
        await a.incr(s.key).raises("request-expired", outcome="unknown")
        equal(len(endpoint.attempts), 1, "the number of attempts")
        equal(await a.incr(s.key), str(count))


@for_each_http_client
async def test_expired_write_in_a_batch_is_unknown_and_corrects_the_cluster_time(s):
    operations = [{"op": "get", "key": s.name("missing")}, {"op": "incr", "key": s.key, "by": "1"}]
    for count, script in enumerate(FAST_AND_SLOW, 1):
        endpoint = await s.endpoint(in_order(script, forward), background_script=an_hour_ago)
        a = await s.client(endpoint)
        _, expired = await a.send("kv_batch", operations=operations)
        equal((expired.get("error"), expired.get("outcome")), ("request-expired", "unknown"))
        equal(len(endpoint.attempts), 1, "the number of attempts")
        equal(await a.send("kv_batch", operations=operations), [{"ok": None}, {"ok": str(count)}])


@for_each_http_client
async def test_write_that_a_proxy_repeats_after_its_validity_is_applied_once(s):
    async def apply_and_repeat_an_hour_later(request):
        # The node's clock cannot jump, so the first copy gets a later validity instead.
        request.headers["x-quorate-valid-until-ms"] = int(request.headers["x-quorate-valid-until-ms"]) + HOUR_MS
        now_ms = (await forward(request)).headers["x-quorate-cluster-time-ms"]
        return problem(410, "request-expired", "unknown", headers={"x-quorate-cluster-time-ms": now_ms})

    endpoint = await s.endpoint(in_order(apply_and_repeat_an_hour_later, forward), background_script=an_hour_ago)
    a = await s.client(endpoint)
    await a.incr(s.key).raises("request-expired", outcome="unknown")
    equal(len({attempt.idempotency_key for attempt in endpoint.attempts}), 1, "the number of idempotency keys")
    equal(await read(a, s.key), 1, "the counter")


@for_each_http_client
async def test_versions_and_fencing_tokens_keep_all_their_digits(s):
    large = 2**64 - 3
    endpoint = await s.endpoint()
    a = await s.client(endpoint)

    endpoint.follow(success(entry(s.key, 1, large)), success(counter(s.key, 1, large + 1)))
    equal((await a.send("kv_get", key=s.key))["version"], str(large))
    equal((await a.send("kv_cas", key=s.key, version=str(large), value=encode_value(1)))["version"], str(large + 1))
    equal(endpoint.attempts[1].headers["if-match"], f'"{large}"')

    endpoint.follow(success({"succeeded": True, "group": 1, "time_ms": 1, "results": []}))
    await a.send("kv_txn", compare=[{"key": s.key, "version": str(large)}], then=[], **{"else": []})
    equal(json.loads(endpoint.attempts[0].body)["compare"][0]["version"], large)

    async def grant(request):
        if "/locks/" not in request.path:
            return success(counter(s.key, 1))
        body = json.loads(request.body)
        return success({"name": "job", "owner": body["owner"], "fence": large, "expires_in_ms": body["ttl_ms"]})

    endpoint.follow(grant)
    lock = a.lock("job", ttl_ms=3 * SHORT_MS)
    await lock
    await a.send("lock_set", handle=lock.id, key=s.key, value="fenced")
    [fenced] = [attempt for attempt in endpoint.attempts if "/locks/" not in attempt.path]
    equal(fenced.headers["x-quorate-fence"], f"job={large}")

    await until(lambda: len(endpoint.attempts) > 2, "a renewal")
    renewal = [attempt for attempt in endpoint.attempts if "/locks/" in attempt.path][1]
    equal(json.loads(renewal.body).get("fence"), large, "the fencing token of the renewal")


# Endpoints


@for_each_http_client
async def test_endpoints_are_used_as_given_and_in_order(s):
    first, second = await s.endpoint(prefix="/cache/quorate"), await s.endpoint()
    a = await s.driver(endpoints=[f"{first.url}/", second.url])
    for count in range(1, 6):
        equal(await a.incr(s.key), str(count))

    equal([request.path for request in first.requests if request not in first.attempts], ["/cache/quorate/readyz"])
    equal([attempt.path.rsplit("/", 1)[0] for attempt in first.attempts], ["/cache/quorate/v1/kv/default"] * 5)
    equal(second.requests, [])


@for_each_http_client
async def test_keys_that_a_proxy_could_normalise_travel_in_a_header(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    in_header = {"a b%?#": False, "k" * 1024: False} | dict.fromkeys(
        ["", ".", "..", "a/b", "é", "\t", "k" * 1025], True
    )
    for key, expected in in_header.items():
        await a.send("kv_get", key=key)
        equal("x-quorate-key" in endpoint.attempts[-1].headers, expected, f"whether {key!r:.20} is in the header")


@for_each_http_client
async def test_token_is_in_no_error_debug_string_or_log(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint, token=TOKEN, timeout_ms=TIMEOUT_MS)
    output = [await a.send("debug_strings")]
    assert output[0], "the driver printed nothing"

    for step, error in [(problem(401, "unauthenticated"), "unauthenticated"), (stay_silent, "timeout")]:
        endpoint.follow(step)
        output.append(await a.incr(s.key).raises(error))
    endpoint.close()
    output.append(await a.incr(s.key).raises("unreachable", "timeout"))

    output += [await a.send("debug_strings"), a.whole_log()]
    assert TOKEN not in str(output), f"the token has leaked: {output}"


# Failover


@for_each_http_client
async def test_transient_failures_are_retried_at_the_next_endpoint(s):
    async def malformed(request):
        request.writer.write(b"not HTTP\r\n\r\n")

    async def truncated(request):
        request.writer.write((await forward(request)).encode()[:-5])

    failures = [lose_request, lose_response, malformed, truncated, Response(408), Response(502), NO_LEADER]
    failures += [problem(429, "queue-full"), problem(500, "internal", "unknown"), problem(504, "timeout", "unknown")]
    endpoints = [await s.endpoint(in_order(failure)) for failure in failures] + [await s.endpoint()]
    a = await s.driver(endpoints=[f"{HOST}:{s.closed_port()}", *(endpoint.url for endpoint in endpoints)])
    equal(await a.incr(s.key), "1")

    # An HTTP library may repeat a request whose reused connection was closed, so an endpoint can get two.
    assert all(endpoint.attempts for endpoint in endpoints), "an endpoint was left out"
    expect_identical([attempt for endpoint in endpoints for attempt in endpoint.attempts])


@for_each_http_client
async def test_other_refusals_are_not_retried(s):
    first, second = await s.endpoint(), await s.endpoint()
    a = await s.client(first, second)
    refusals = {
        # The text of a problem must not decide its type.
        "forbidden": problem(403, "forbidden", title="No leader", detail="timeout: no-leader, try again"),
        "quota-exceeded": QUOTA_EXCEEDED,
        "origin-failed": problem(502, "origin-failed"),
        "http-413": Response(413, b"<h1>Too large</h1>", {"content-type": "text/html"}),
        "http-307": Response(307, headers={"location": f"{second.url}/v1/kv/default/other"}),
    }
    for error, response in refusals.items():
        first.follow(response)
        await a.incr(s.key).raises(error, outcome="not_applied")
        await a.send("kv_get", key=s.key).raises(error)
        equal((len(first.attempts), second.attempts), (2, []), f"the attempts after {error}")

    for error, response in {"unknown-namespace": problem(404, "unknown-namespace"), "http-404": Response(404)}.items():
        first.follow(response)
        await a.send("kv_get", key=s.key).raises(error)


@for_each_http_client
async def test_single_endpoint_is_retried_with_backoff_until_the_deadline(s):
    endpoint = await s.endpoint(in_order(NO_LEADER))
    a = await s.client(endpoint, timeout_ms=TIMEOUT_MS)
    start = time.monotonic()
    await a.incr(s.key).raises("no-leader")

    # The last backoff is left out if it would pass the deadline. From the sixth on, each takes at least 200 ms.
    assert time.monotonic() - start > TIMEOUT_MS / 1000 - 0.5, "the call failed long before its deadline"
    assert 3 <= len(endpoint.attempts) <= 6 + TIMEOUT_MS // 200, f"{len(endpoint.attempts)} attempts"


@for_each_http_client
async def test_requested_delay_applies_to_all_endpoints(s):
    first, second = await s.endpoint(), await s.endpoint()
    a = await s.client(first, second)

    def in_three_seconds():
        # A date has whole seconds, so the delay is at least two.
        return {"retry-after": email.utils.formatdate(time.time() + 3, usegmt=True)}

    for refusal in [
        lambda: problem(429, "rate-limited", retry_after_ms=1_500, headers={"retry-after": 1_000}),
        lambda: Response(429, headers={"retry-after": 2}),
        lambda: Response(429, headers=in_three_seconds()),
    ]:
        start = time.monotonic()
        first.follow(refusal(), forward)
        second.follow(forward)
        await a.incr(s.key)
        [retry] = first.attempts[1:] + second.attempts
        expect_not_before(retry, start, 1.5)


@for_each_http_client
async def test_delay_after_503_applies_only_to_its_endpoint(s):
    first = await s.endpoint(in_order(problem(503, "not-ready", headers={"retry-after": 100})))
    second = await s.endpoint(in_order(NO_LEADER, NO_LEADER, NO_LEADER, forward))
    a = await s.client(first, second, timeout_ms=ENDLESS_MS)
    equal(await a.incr(s.key), "1")
    equal((len(first.attempts), len(second.attempts)), (1, 4), "the numbers of attempts")


@for_each_http_client
async def test_delay_beyond_the_deadline_fails_the_call_at_once(s):
    endpoint = await s.endpoint(in_order(problem(429, "rate-limited", retry_after_ms=2 * ENDLESS_MS)))
    a = await s.client(endpoint, timeout_ms=ENDLESS_MS)
    await a.incr(s.key).raises("rate-limited", outcome="not_applied")
    equal(len(endpoint.attempts), 1, "the number of attempts")


# Hedging


@for_each_http_client
async def test_hedge_comes_after_the_default_delay_or_a_third_of_the_timeout(s):
    calls, lateness_seconds_max = 8, 0.08
    endpoint = await s.endpoint()
    a = await s.client(endpoint, hedge_delay_ms=None, timeout_ms=None)

    for options, delay_seconds in [({}, 0.3), ({"timeout_ms": 600}, 0.2)]:
        silences = []
        for _ in range(calls):
            endpoint.follow(stay_silent, success(entry(s.key, 1)))
            start = time.monotonic()
            if await a.send("kv_get", key=s.key, **options).succeeds():
                first, hedge, *_ = endpoint.attempts
                expect_not_before(hedge, start, delay_seconds)
                silences.append(hedge.at - first.at)

        assert len(silences) > calls / 2, f"with {options}, only {len(silences)} of {calls} calls succeeded"
        assert min(silences) < delay_seconds + lateness_seconds_max, f"with {options}, the hedges came after {silences}"


async def make_quick_reads(s, client, endpoint):
    endpoint.follow(success(entry(s.key, 1)))
    for _ in range(100):
        await client.send("kv_get", key=s.key)


async def silence_before_hedge(endpoint, call, seconds_min):
    """Returns the time between a silent first attempt and the hedge. `call` starts the call."""
    endpoint.follow(stay_silent, forward)
    start = time.monotonic()
    await call()

    first, hedge, *_ = endpoint.attempts
    expect_not_before(hedge, start, seconds_min)
    return hedge.at - first.at


@for_each_http_client
async def test_first_hedge_comes_early_only_after_quick_calls_of_its_kind(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint, hedge_delay_ms=None, timeout_ms=ENDLESS_MS)

    def get():
        return a.send("kv_get", key=s.key)

    # On a busy machine, any of the reads can be slow, so the upper limit applies to the shortest silence.
    silences = []
    while len(silences) < 20 and min(silences, default=1) >= 0.16:
        await make_quick_reads(s, a, endpoint)
        silences.append(await silence_before_hedge(endpoint, get, 0.08))
    assert min(silences) < 0.16, f"the hedges came after {silences}"
    await silence_before_hedge(endpoint, lambda: a.incr(s.key), 0.3)

    endpoint.follow(forward_after(0.02), stay_silent)
    await get()
    await silence_before_hedge(endpoint, get, 0.3)


@for_each_http_client
async def test_hedge_delay_that_is_set_stays_fixed_after_quick_calls(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint, hedge_delay_ms=300, timeout_ms=ENDLESS_MS)
    await make_quick_reads(s, a, endpoint)
    await silence_before_hedge(endpoint, lambda: a.send("kv_get", key=s.key), 0.3)


@for_each_http_client
async def test_silence_causes_hedges_and_the_losers_are_cancelled(s):
    endpoints = [await s.endpoint(stay_silent), await s.endpoint(stay_silent), await s.endpoint()]
    a = await s.client(*endpoints, hedge_delay_ms=1_000, timeout_ms=ENDLESS_MS)
    start = time.monotonic()
    equal(await a.send("kv_get", key=s.key), None)

    expect_identical([endpoint.attempts[0] for endpoint in endpoints])
    for number, endpoint in enumerate(endpoints):
        expect_not_before(endpoint.attempts[0], start, number)
    await until(lambda: not any(endpoint.open_attempts() for endpoint in endpoints), "the losers to be cancelled")


@for_each_http_client
async def test_first_attempt_can_still_win_after_many_hedges(s):
    released = asyncio.Event()

    async def forward_when_released(request):
        await released.wait()
        return await forward(request)

    endpoint = await s.endpoint(in_order(forward_when_released, stay_silent))
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS, timeout_ms=ENDLESS_MS)
    call = a.send("kv_get", key=s.key)
    await until(lambda: len(endpoint.attempts) >= 10, "nine hedges")
    # A call has at most 8 attempts in flight.
    await until(lambda: len(endpoint.open_attempts()) <= 8, "the oldest hedges to be cancelled")

    released.set()
    equal(await call, None)


@for_each_http_client
async def test_slow_cluster_gets_a_tenth_more_requests(s):
    concurrency, rounds = 10, 20
    script = by_attempt(forward_after(3 * HEDGE_MS / 1000), stay_silent)
    endpoints = [await s.endpoint(script) for _ in range(3)]
    a = await s.client(*endpoints, hedge_delay_ms=HEDGE_MS, timeout_ms=ENDLESS_MS)
    await a.incr(s.key)
    for _ in range(rounds):
        await a.incr(s.key, copies=concurrency)

    calls = 1 + concurrency * rounds
    hedges = sum(len(endpoint.attempts) for endpoint in endpoints) - calls
    # The budget allows 10 hedges, one more for each concurrent call, and one for every ten calls. The probe
    # counts as a call too.
    assert 10 <= hedges <= 10 + concurrency + (calls + 1) / 10, f"{calls} calls caused {hedges} hedges"
    return f"{calls} slow calls caused {hedges} hedges"


@for_each_http_client
async def test_all_calls_in_flight_may_hedge_when_a_node_stops(s):
    calls = 40
    arrived, everyone = set(), asyncio.Event()

    async def forward_when_all_have_arrived(request):
        arrived.add(request.idempotency_key)
        if len(arrived) == calls:
            everyone.set()
        await everyone.wait()
        return await forward(request)

    first, second = await s.endpoint(stay_silent), await s.endpoint(forward_when_all_have_arrived)
    a = await s.client(first, second, hedge_delay_ms=3_000, timeout_ms=ENDLESS_MS)
    equal(sorted(map(int, await a.incr(s.key, copies=calls))), list(range(1, calls + 1)))


@for_each_http_client
async def test_hedges_that_win_are_free(s):
    """A load balancer sends every first attempt to a paused node, so far more than a tenth of the calls must hedge."""
    endpoint = await s.endpoint(by_attempt(stay_silent, forward))
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS, timeout_ms=ENDLESS_MS)
    for count in range(1, 31):
        equal(await a.incr(s.key), str(count))


@for_each_http_client
async def test_empty_budget_fails_no_call(s):
    endpoint = await s.endpoint(by_attempt(forward_after(5 * HEDGE_MS / 1000), stay_silent))
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS, timeout_ms=10_000)
    for _ in range(4):
        await a.incr(s.key, copies=5)

    endpoint.follow(by_attempt(stay_silent, forward))
    equal(sorted(map(int, await a.incr(s.key, copies=5))), [21, 22, 23, 24, 25])


@for_each_http_client
async def test_wait_for_a_lock_is_not_silence(s):
    endpoint = await s.endpoint(in_order(stay_silent, forward))
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS)
    start = time.monotonic()
    await a.lock(s.name("job"), wait_ms=30_000)

    first, hedge, *_ = endpoint.attempts
    wait_ms = milliseconds(first.query["wait"])
    assert 0 < wait_ms <= 1_000, f"one call waits for {wait_ms} ms"
    expect_not_before(hedge, start, (wait_ms + HEDGE_MS) / 1000)


@for_each_http_client
async def test_every_call_of_a_wait_for_a_lock_but_the_last_keeps_the_place(s):
    endpoint, name = await s.endpoint(), s.name("job")
    a = await s.client(endpoint)
    await s.command("LOCK.ACQUIRE", name, "rival", ENDLESS_MS)
    await a.lock(name, wait_ms=2_900).raises("lock-timeout")

    calls = [attempt for attempt in endpoint.attempts if attempt.method == "PUT"]
    kept = [call.query.get("keep_place") for call in calls]
    assert len(calls) > 1 and "wait" in calls[0].query, f"the calls are {calls}"
    equal(len({json.loads(call.body)["owner"] for call in calls}), 1, "the number of owners")
    equal(kept[:-1], ["true"] * (len(calls) - 1), "keep_place in the calls before the last")

    # On a busy machine, a call can outlast the whole wait, so that the client did not know that it was the last.
    if kept[-1]:
        await until(lambda: endpoint.attempts[-1].method == "DELETE", "the release that gives up the place")

    endpoint.attempts.clear()
    await a.lock(name, wait_ms=500).raises("lock-timeout")
    assert not any("keep_place" in attempt.query for attempt in endpoint.attempts), endpoint.attempts


@for_each_http_client
async def test_wait_for_a_lock_that_fails_gives_up_its_place(s):
    endpoint = await s.endpoint(in_order(problem(423, "locked", stored=True), problem(403, "forbidden"), forward))
    a = await s.client(endpoint)
    assert not await a.lock(s.name("job"), wait_ms=30_000).succeeds()

    await until(lambda: len(endpoint.attempts) == 3, "the release")
    first, _, release = endpoint.attempts
    equal((release.method, release.query["owner"]), ("DELETE", json.loads(first.body)["owner"]))
    equal(release.headers.get("quorate-cancelled-wait"), "true", "the header of the release")


@for_each_http_client
async def test_large_upload_is_not_silence(s):
    endpoint = await s.endpoint(in_order(stay_silent, success(counter(s.key, 1))))
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS)
    start = time.monotonic()
    await write(a, s.key, "x" * (3 << 20))
    # Each MiB of the body extends the hedge delay by a second.
    expect_not_before(endpoint.attempts[1], start, 3)


@for_each_http_client
async def test_slow_download_is_not_silence(s):
    value, piece = "x" * 60_000, 1_000

    async def trickle(request):
        data = success(entry(s.key, value)).encode()
        for offset in range(0, len(data), piece):
            request.writer.write(data[offset : offset + piece])
            await asyncio.sleep(0.1)

    endpoint = await s.endpoint(trickle)
    a = await s.client(endpoint, hedge_delay_ms=3_000)
    assert await read(a, s.key) == value
    equal(len(endpoint.attempts), 1, "the number of attempts")


# Calls that are never hedged


@for_each_http_client
async def test_read_with_fill_follows_a_plain_read_and_is_not_hedged(s):
    async def delay_fills(request):
        return await (forward_after(1) if "fill" in request.query else forward)(request)

    silent, endpoint = await s.endpoint(stay_silent, background_script=stay_silent), await s.endpoint(delay_fills)
    a = await s.client(silent, endpoint, hedge_delay_ms=HEDGE_MS)
    s.loads_return("value")
    equal(await a.get(s.key), "value")

    equal([attempt for attempt in silent.attempts if "fill" in attempt.query], [], "the fills at the silent node")
    waits = [attempt.query.get("wait") for attempt in endpoint.attempts if "fill" in attempt.query]
    equal(waits, [None], "the waits of the reads with ?fill=")


@for_each_http_client
async def test_load_starts_again_if_the_read_with_fill_is_silent_or_lost(s):
    fills = in_order(stay_silent, lose_request, forward)
    endpoint = await s.endpoint(lambda request: (fills if "fill" in request.query else forward)(request))
    a = await s.client(endpoint)
    s.loads_return("value")
    equal(await a.get(s.key), "value")
    s.expect_loads(1)


@for_each_http_client
async def test_repeated_fill_is_not_an_error(s):
    fills = in_order(lose_response, forward)
    endpoint = await s.endpoint(lambda request: (fills if request.method == "PUT" else forward)(request))
    a = await s.client(endpoint)
    s.loads_return([1])
    equal(await a.get(s.key), [1])
    s.expect_loads(1)
    equal(sum(attempt.method == "PUT" for attempt in endpoint.attempts), 2, "the number of fills")


@for_each_http_client
async def test_invalidation_goes_to_a_responsive_node_and_is_not_hedged(s):
    silent, endpoint = await s.endpoint(stay_silent, background_script=stay_silent), await s.endpoint(stay_silent)
    a = await s.client(silent, endpoint, hedge_delay_ms=HEDGE_MS, timeout_ms=TIMEOUT_MS)
    await a.send("invalidate_prefix", prefix=s.key).raises("timeout", outcome="unknown")
    equal((len(silent.attempts), len(endpoint.attempts)), (0, 1), "the numbers of attempts")


@for_each_http_client
async def test_invalidation_is_retried(s):
    endpoint = await s.endpoint(in_order(lose_request, NO_LEADER, forward))
    a = await s.client(endpoint)
    await s.command("SET", s.key, 1)
    await a.send("invalidate_prefix", prefix=s.key)
    equal(await s.command("EXISTS", s.key), 0)


@for_each_http_client
async def test_change_of_voters_is_retried_only_if_it_was_not_applied(s):
    async def lose_late(request):
        await asyncio.sleep(10 * HEDGE_MS / 1000)

    endpoint = await s.endpoint()
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS)
    for op in ("add_voter", "remove_voter"):
        endpoint.follow(NO_LEADER, lose_late)
        await a.send(op, group=1, node=2).raises("no-leader", "timeout", "unreachable", outcome="unknown")
        equal(len(endpoint.attempts), 2, f"the number of attempts of {op}")


# Outcomes


@for_each_http_client
async def test_write_is_not_applied_only_if_no_attempt_may_have_been(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    for earlier, last, error, outcome in [
        (NO_LEADER, QUOTA_EXCEEDED, "quota-exceeded", "not_applied"),
        (Response(429), QUOTA_EXCEEDED, "quota-exceeded", "not_applied"),
        (lose_request, QUOTA_EXCEEDED, "quota-exceeded", "unknown"),
        (Response(502), QUOTA_EXCEEDED, "quota-exceeded", "unknown"),
        (problem(504, "timeout", "unknown"), QUOTA_EXCEEDED, "quota-exceeded", "unknown"),
        (lose_request, problem(410, "request-expired", "unknown"), "request-expired", "unknown"),
        (lose_request, problem(422, "not-a-number", stored=True), "not-a-number", "not_applied"),
    ]:
        endpoint.follow(earlier, last)
        await a.incr(s.key).raises(error, outcome=outcome)
        equal(len(endpoint.attempts), 2, "the number of attempts")


@for_each_http_client
async def test_only_a_stored_refusal_settles_a_silent_attempt(s):
    endpoint = await s.endpoint()
    a = await s.client(endpoint, hedge_delay_ms=HEDGE_MS)
    endpoint.follow(stay_silent, problem(422, "not-a-number", stored=True))
    await a.incr(s.key).raises("not-a-number", outcome="not_applied")

    endpoint.follow(stay_silent, QUOTA_EXCEEDED)
    await a.incr(s.key).raises("quota-exceeded", outcome="unknown")


@for_each_http_client
async def test_outcomes_at_the_deadline(s):
    refusal = problem(503, "no-leader", retry_after_ms=TIMEOUT_MS * 2 // 3)
    refusing, silent = await s.endpoint(in_order(refusal)), await s.endpoint(stay_silent)
    cases = [
        (f"{HOST}:{s.closed_port()}", "unreachable", "not_applied"),
        (refusing.url, "no-leader", "not_applied"),
        (silent.url, "timeout", "unknown"),
    ]
    for url, error, outcome in cases:
        a = await s.driver(endpoints=[url], timeout_ms=TIMEOUT_MS)
        await a.incr(s.key).raises(error, outcome=outcome)


def batch_response(*results):
    stamped = [{"status": 200, "group": 1, "time_ms": 1, "consistency": "linearizable"} | result for result in results]
    return success({"results": stamped}, x_quorate_stored="false")


@for_each_http_client
async def test_batch_keeps_the_first_settled_result_of_each_write(s):
    no_leader, quota_exceeded = problem_document(503, "no-leader"), problem_document(507, "quota-exceeded")
    unknown, stored = problem_document(504, "timeout", "unknown"), {"stored": True}
    not_a_number = problem_document(422, "not-a-number") | stored
    endpoint = await s.endpoint()
    endpoint.follow(
        batch_response(counter("a", 1) | stored, unknown, unknown, no_leader, unknown, no_leader),
        batch_response(no_leader, counter("b", 2) | stored, quota_exceeded, quota_exceeded, not_a_number, no_leader),
        batch_response(no_leader, no_leader, quota_exceeded, quota_exceeded, no_leader, entry("f", 6)),
    )
    a = await s.client(endpoint)
    operations = [{"op": "incr", "key": key, "by": "1"} for key in "abcde"] + [{"op": "get", "key": "f"}]
    results = await a.send("kv_batch", operations=operations)

    equal(results[:2], [{"ok": "1"}, {"ok": "2"}])
    refusals = [("quota-exceeded", "unknown"), ("quota-exceeded", "not_applied"), ("not-a-number", "not_applied")]
    equal([(result.get("error"), result.get("outcome")) for result in results[2:5]], refusals)
    equal(decode_value(results[5]["ok"]["value"]), 6)
    equal(len(endpoint.attempts), 3, "the number of attempts")
    expect_identical(endpoint.attempts)


@for_each_http_client
async def test_batch_returns_what_it_has_at_the_deadline(s):
    partial = batch_response(counter("a", 1) | {"stored": True}, problem_document(503, "no-leader"))
    operations = [{"op": "incr", "key": key, "by": "1"} for key in "ab"]
    endpoint = await s.endpoint()
    a = await s.client(endpoint, timeout_ms=TIMEOUT_MS)

    beyond_the_deadline = problem(429, "rate-limited", retry_after_ms=2 * TIMEOUT_MS)
    for later, outcome in [(beyond_the_deadline, "not_applied"), (stay_silent, "unknown")]:
        endpoint.follow(partial, later)
        settled, unsettled = await a.send("kv_batch", operations=operations)
        equal((settled, unsettled.get("outcome")), ({"ok": "1"}, outcome))

    endpoint.follow(stay_silent)
    await a.send("kv_batch", operations=operations).raises("timeout", outcome="unknown")


# Watches


@for_each_http_client
async def test_watch_leaves_a_node_that_ends_or_lags_and_reports_a_reset(s):
    async def lag(request):
        while not request.reader.at_eof() and not request.writer.is_closing():
            send_event(request, "progress", "c3", {"age_ms": 60_000, "at_ms": 0})
            await asyncio.sleep(0.2)

    progress = ("progress", "c1", {"age_ms": 1, "at_ms": 0})
    put = ("put", "c2", {"key": s.key, "value": 1, "version": 2**64 - 1, "time_ms": 1})
    endpoints = [
        await s.endpoint(stream(progress, put, ("end", None, problem_document(503, "not-ready", None)))),
        await s.endpoint(stream(then=lag)),
        await s.endpoint(stream(("reset", "c4", {}))),
    ]
    # A probe would otherwise restore the first endpoint, which would then send its events again.
    endpoints[0].background_script = endpoints[1].background_script = in_order(Response(503))
    a = await s.client(*endpoints)
    watch = a.send("watch", prefix=s.key)
    await watch

    events = await a.send("watch_next", handle=watch.id, count=2)
    equal(([event["type"] for event in events], events[0]["version"]), (["put", "reset"], str(2**64 - 1)))
    openings = [endpoint.attempts[0] for endpoint in endpoints]
    cursors = [request.headers.get("last-event-id", request.query.get("after")) for request in openings]
    equal(cursors, [None, "c2", "c3"], "the cursors")


# Leaks


@for_each_http_client
async def test_ten_thousand_calls_with_faults_leak_nothing(s):
    """The faults are scripted, so that there are hundreds of each kind. A leak per fault then exceeds any pool."""
    concurrency, calls_each = 10, 1_000
    faults = random.Random(1)

    async def fail_sometimes(request):
        [script] = faults.choices([stay_silent, lose_response, in_order(NO_LEADER), forward], [4, 4, 4, 88])
        return await script(request)

    async def keep_calling():
        for _ in range(calls_each // 2):
            await a.incr(s.key)
            await a.send("kv_get", key=s.key)

    endpoints = [await s.endpoint(fail_sometimes) for _ in range(3)]
    a = await s.client(*endpoints, hedge_delay_ms=None)
    await a.incr(s.key, 0, copies=concurrency)
    before = await a.resources()
    await asyncio.gather(*(keep_calling() for _ in range(concurrency)))

    equal(await read(a, s.key), concurrency * calls_each // 2, "the counter")
    await until(lambda: not any(endpoint.open_attempts() for endpoint in endpoints), "silent attempts to be closed")

    # Each endpoint may keep a connection for each caller and its hedge. In Go, a connection has two goroutines.
    after = await a.resources()
    pool = len(endpoints) * concurrency * 2
    for name, growth_max in {"descriptors": pool, "threads": pool, "tasks": 2 * pool}.items():
        assert after[name] - before[name] <= growth_max, f"the {name} grew from {before[name]} to {after[name]}"
    return f"from {before} to {after}"
