"""Checks that `get_or_load_many` requests its leases and stores its values in batches, with `POST /v1/fills`.

The rules are in docs/reference/http-clients.md, and scenarios.py checks the results of such loads. The argument `s` is
a `Scenario` of harness.py.
"""

import pytest

from compat.packages.endpoint import NO_LEADER, Endpoint, Request, Response, forward, lose_request, problem
from compat.packages.harness import SHORT_MS, Scenario, equal, for_each_http_client, until

pytestmark = pytest.mark.cluster(size=1, groups=1)

# This is the limit of `set_many`.
BATCH_BYTES_MAX = 1 << 20


def has(request: Request, op: str) -> bool:
    return request.path == "/v1/fills" and any(operation["op"] == op for operation in request.operations())


def requests_with(endpoint: Endpoint, op: str) -> list[Request]:
    return [attempt for attempt in endpoint.attempts if has(attempt, op)]


def keys_with(endpoint: Endpoint, op: str) -> list[str]:
    operations = [operation for request in requests_with(endpoint, op) for operation in request.operations()]
    return sorted(operation["key"] for operation in operations if operation["op"] == op)


def names(s: Scenario, count: int) -> list[str]:
    """Returns sorted keys, whose loads return each key as its own value."""
    s.loader = lambda load: load.returns_many({key: key for key in load.keys})
    return sorted(s.name(index) for index in range(count))


def expect_only_batches(endpoint: Endpoint) -> None:
    equal({attempt.path for attempt in endpoint.attempts}, {"/v1/batch", "/v1/fills"}, "the paths")
    equal({attempt.idempotency_key for attempt in endpoint.attempts}, {None}, "the idempotency keys")


@for_each_http_client
async def test_thousand_misses_take_a_few_requests(s: Scenario) -> str:
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    keys = names(s, 1_000)
    equal(await a.get_many(keys, tags=[s.tag]), {key: key for key in keys})

    expect_only_batches(endpoint)
    requests = len(endpoint.attempts)
    assert requests <= 12, f"1,000 misses took {requests} requests"
    equal(await s.command("EXISTS", *keys), len(keys), "the number of stored keys")
    await a.send("invalidate", tags=[s.tag])
    equal(await s.command("EXISTS", *keys), 0, "the number of keys after the invalidation")
    return f"{requests} requests"


@for_each_http_client
async def test_absences_are_stored_and_found_in_batches(s: Scenario) -> None:
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    keys = names(s, 20)
    s.loader = lambda load: load.returns_many({})
    for _ in range(2):
        equal(await a.get_many(keys), {})

    s.expect_loads(1)
    expect_only_batches(endpoint)


@for_each_http_client
async def test_large_fills_are_divided(s: Scenario) -> None:
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    keys = names(s, 30)
    s.loads_return("x" * 100_000)
    await a.get_many(keys)

    sizes = [len(request.body) for request in requests_with(endpoint, "set")]
    assert 3 <= len(sizes) <= 6 and max(sizes) <= BATCH_BYTES_MAX + 1_000, f"the fills have the sizes {sizes}"
    equal(await s.command("EXISTS", *keys), len(keys), "the number of stored keys")


@for_each_http_client
async def test_leases_are_renewed_and_released_in_batches(s: Scenario) -> None:
    endpoint = await s.endpoint()
    a = await s.client(endpoint, lease_ms=SHORT_MS)
    keys = sorted(s.name(index) for index in range(50))
    call = a.get_many(keys)
    load = await s.next_load()
    await until(lambda: set(keys_with(endpoint, "renew")) == set(keys), "the renewals")

    load.fails()
    await call.raises("load")
    await until(lambda: keys_with(endpoint, "release") == keys, "the releases")
    equal(len(requests_with(endpoint, "release")), 1, "the number of requests with releases")
    expect_only_batches(endpoint)


@for_each_http_client
async def test_leases_are_requested_from_the_node_that_has_served_the_read(s: Scenario) -> None:
    paused, second = await s.endpoint(), await s.endpoint()
    paused.pause()
    # The read hedges after a third of its timeout, and the first endpoint is not avoided yet.
    a = await s.client(paused, second, timeout_ms=6_000)
    keys = names(s, 5)
    equal(await a.get_many(keys), {key: key for key in keys})
    equal((keys_with(paused, "acquire"), keys_with(second, "acquire")), ([], keys), "the requested leases")


async def expect_requests_for_single_keys(s: Scenario, endpoint: Endpoint) -> None:
    a = await s.client(endpoint)
    keys = names(s, 5)
    equal(await a.get_many(keys), {key: key for key in keys})

    equal(keys_with(endpoint, "acquire"), keys, "the leases that were requested in batches")
    leases = [attempt.keys()[0] for attempt in endpoint.attempts if "fill" in attempt.query]
    equal(sorted(leases), keys, "the leases that were requested alone")
    equal(await s.command("EXISTS", *keys), len(keys), "the number of stored keys")


@for_each_http_client
async def test_keys_are_loaded_alone_if_a_proxy_refuses_the_route(s: Scenario) -> None:
    async def refuse_the_route(request: Request) -> Response:
        return problem(404, "not-found") if request.path == "/v1/fills" else await forward(request)

    await expect_requests_for_single_keys(s, await s.endpoint(refuse_the_route))


@for_each_http_client
async def test_lost_request_for_leases_is_not_repeated(s: Scenario) -> None:
    endpoint = await s.endpoint(lambda request: (lose_request if has(request, "acquire") else forward)(request))
    await expect_requests_for_single_keys(s, endpoint)


@for_each_http_client
async def test_fills_are_retried_unchanged(s: Scenario) -> None:
    async def refuse_once(request: Request) -> Response:
        is_first = has(request, "set") and len(requests_with(endpoint, "set")) == 1
        return NO_LEADER if is_first else await forward(request)

    endpoint = await s.endpoint(refuse_once)
    a = await s.client(endpoint)
    keys = names(s, 5)
    equal(await a.get_many(keys), {key: key for key in keys})

    first, second = requests_with(endpoint, "set")
    equal(second.content(), first.content(), "the retry")
    equal(await s.command("EXISTS", *keys), len(keys), "the number of stored keys")
