"""Checks that concurrent reads share a request, and that each still ends as if it had gone alone.

The rules are in docs/reference/http-clients.md. The argument `s` is a `Scenario` of harness.py. Go and Rust send the
first reads of a burst alone, so a scenario starts many reads at a slow endpoint, and then finds those that have shared.
"""

import asyncio
import binascii
import collections
import functools
import http.server
import threading
from collections.abc import Awaitable, Callable, Iterator

import pytest

from compat.packages.endpoint import (
    NO_LEADER,
    Endpoint,
    Request,
    Response,
    forward,
    forward_after,
    problem,
    stay_silent,
)
from compat.packages.harness import (
    ENDLESS_MS,
    LONG_MS,
    Call,
    Driver,
    Scenario,
    equal,
    for_each_http_client,
    read_until,
    until,
)
from compat.packages.test_discovery import group_of, seed
from compat.packages.values import b64, decode_value, write
from compat.packages.workload import keys_in_two_groups
from support import HOST
from support.cluster import Cluster, Node, Testbed

pytestmark = pytest.mark.cluster(size=1, groups=1)

READS = 200
SHARED_READS_MAX = 128
# The server returns no larger value to a shared read.
SHARED_VALUE_BYTES_MAX = 64 << 10

for_each_sharing_client = functools.partial(for_each_http_client, feature="shared reads")
slowly = forward_after(0.05)
Script = Callable[[Request], Awaitable[Response]]


def start_reads(driver: Driver, keys: list[str], **fields: object) -> list[Call]:
    return driver.send_at_once([{"op": "kv_get", "key": key, **fields} for key in keys])


async def values_of(calls: list[Call]) -> list[object]:
    return [entry and decode_value(entry["value"]) for entry in [await call for call in calls]]


def names(s: Scenario, count: int = READS) -> list[str]:
    return [s.name(index) for index in range(count)]


def shared(endpoint: Endpoint) -> list[Request]:
    return [attempt for attempt in endpoint.attempts if attempt.is_shared]


def keys_of(requests: list[Request]) -> list[str]:
    return [key for request in requests for key in request.keys()]


def keys_alone(endpoint: Endpoint) -> list[str]:
    return keys_of([attempt for attempt in endpoint.attempts if attempt.method == "GET"])


def expect_shared_then_alone(endpoint: Endpoint, keys: list[str]) -> None:
    assert set(keys) & set(keys_of(shared(endpoint))), "none of the reads has shared a request"
    equal(set(keys) - set(keys_alone(endpoint)), set(), "the keys that were never read alone")


def store_all(node: Node, keys: list[str], namespace: str = "default") -> Awaitable[object]:
    """Stores each key as its own value."""
    operations = [{"op": "set", "ns": namespace, "key": key, "value": key} for key in keys]
    return asyncio.to_thread(node.api, "POST", "/v1/batch", {"operations": operations})


def withholding(released: asyncio.Event, executed: list[Request] | None = None) -> Script:
    """Returns a script that executes each request at once, and responds after the event."""

    async def script(request: Request) -> Response:
        response = await forward(request)
        if executed is not None:
            executed.append(request)
        await released.wait()
        return response

    return script


# Requests


@for_each_sharing_client
async def test_concurrent_reads_share_requests(s: Scenario) -> str:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint)
    keys = names(s, 1_000)
    await store_all(s.target.nodes[0], keys[::2])
    equal(await values_of(start_reads(a, keys)), [None if index % 2 else key for index, key in enumerate(keys)])

    equal(sorted(keys_of(endpoint.attempts)), sorted(keys), "the keys of all requests")
    requests_max = 500 if s.target.client in ("go", "rust") else 9
    assert len(endpoint.attempts) <= requests_max, f"1,000 reads took {len(endpoint.attempts)} requests"
    for request in shared(endpoint):
        equal((request.method, request.path, request.idempotency_key), ("POST", "/v1/batch", None))
        assert len(request.keys()) <= SHARED_READS_MAX, f"a request has {len(request.keys())} reads"
    return f"{len(endpoint.attempts)} requests"


@for_each_sharing_client
async def test_lone_read_is_an_ordinary_get(s: Scenario) -> None:
    endpoint = await s.endpoint()
    a = await s.client(endpoint)
    for key in names(s, 3):
        await a.send("kv_get", key=key)
    equal([attempt.method for attempt in endpoint.attempts], ["GET"] * 3, "the methods")


@for_each_http_client
async def test_option_turns_sharing_off(s: Scenario) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint, share_reads=False)
    await values_of(start_reads(a, names(s)))
    equal([attempt.method for attempt in endpoint.attempts], ["GET"] * READS, "the methods")


@for_each_sharing_client
async def test_shared_read_has_the_entry_of_a_get(s: Scenario) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint)
    values = ["text", b"\xff", b"utf-8", {"large": 2**63 + 1}, None]
    keys = [s.name('"/\\ é'), {"b64": b64(b"\xff" + s.key.encode())}, *names(s, 3)]
    for key, value in zip(keys, values):
        await write(a, key, value)
    alone = [await a.send("kv_get", key=key) for key in keys]

    equal([await call for call in start_reads(a, keys * 40)], alone * 40, "the entries")
    assert shared(endpoint), "no reads have shared a request"


@for_each_sharing_client
async def test_only_reads_of_one_consistency_share_a_request(s: Scenario) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint)
    levels = {key: ("linearizable", "local")[index % 2] for index, key in enumerate(names(s))}
    await values_of(a.send_at_once([{"op": "kv_get", "key": key, "consistency": levels[key]} for key in levels]))

    assert shared(endpoint), "no reads have shared a request"
    for request in endpoint.attempts:
        level = request.query.get("consistency", "linearizable")
        equal({levels[key] for key in request.keys()}, {level}, f"the levels of the reads in {request}")


@for_each_sharing_client
async def test_only_reads_for_one_node_share_a_request(s: Scenario) -> None:
    nodes = [await s.endpoint() for _ in range(2)]
    a = await s.client(await seed(s, nodes, [[1, 2], [2, 1]]), discovery=True)
    keys = names(s)
    await read_until(a, keys[:20], lambda: all(node.attempts for node in nodes), "both nodes to be used")

    for node in nodes:
        node.follow(slowly)
    await values_of(start_reads(a, keys))
    for index, node in enumerate(nodes):
        assert shared(node), "no reads have shared a request"
        equal(set(keys_of(node.attempts)), {key for key in keys if group_of(key, 2) == index}, "the keys at a leader")


@for_each_sharing_client
async def test_first_reads_of_loads_share_requests(s: Scenario) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint)
    *hits, absent, missing = keys = names(s)
    await store_all(s.target.nodes[0], hits)
    s.loads_return(None)
    await a.get(absent)

    s.loads_return("loaded")
    calls = a.send_at_once([{"op": "get", "key": key, "ttl_ms": LONG_MS, "wait_ms": LONG_MS} for key in keys])
    equal([await call for call in calls], [*hits, None, "loaded"])
    equal([load.keys for load in s.loads], [[absent], [missing]], "the loads")
    assert shared(endpoint), "no reads have shared a request"


# Each caller's own result


@for_each_sharing_client
async def test_read_after_another_clients_write_joins_no_earlier_request(s: Scenario) -> None:
    released = asyncio.Event()
    executed = []
    endpoint = await s.endpoint(withholding(released, executed))
    a, other = await s.client(endpoint, max_connections=2 * READS), await s.driver()
    keys = names(s)
    await store_all(s.target.nodes[0], keys)

    before = start_reads(a, keys)
    await until(lambda: len(keys_of(executed)) == READS, "the node to execute the reads")
    key = shared(endpoint)[0].keys()[0]
    await write(other, key, "new")

    # The withheld responses do not delay these reads either.
    endpoint.follow(forward)
    equal(await values_of(start_reads(a, [key] * 20)), ["new"] * 20)
    released.set()
    equal(await values_of(before), keys)


@for_each_sharing_client
async def test_cancelled_caller_leaves_the_others_their_results(s: Scenario) -> None:
    released = asyncio.Event()
    endpoint = await s.endpoint(withholding(released))
    a = await s.client(endpoint, max_connections=READS)
    keys = names(s)
    await store_all(s.target.nodes[0], keys)
    calls = dict(zip(keys, start_reads(a, keys, cancellable=True)))
    await until(lambda: len(keys_of(endpoint.attempts)) == READS, "the reads to arrive")

    # The first caller of a request is the one that may have started it.
    cancelled = calls.pop(max(shared(endpoint), key=lambda request: len(request.keys())).keys()[0])
    await a.send("cancel_lock", handle=cancelled.id)
    await cancelled.raises("cancelled")

    released.set()
    equal(await values_of(list(calls.values())), list(calls))
    equal(len(keys_of(endpoint.attempts)), READS, "the number of reads that were sent")


@for_each_sharing_client
async def test_request_is_cancelled_with_its_last_caller(s: Scenario) -> None:
    endpoint = await s.endpoint(stay_silent)
    a = await s.client(endpoint, max_connections=READS)
    keys = names(s)
    calls = dict(zip(keys, start_reads(a, keys, cancellable=True)))
    await until(lambda: len(keys_of(endpoint.attempts)) == READS, "the reads to arrive")

    request = shared(endpoint)[0]
    for key in request.keys():
        assert request.is_open, "the request was cancelled while a caller waited for it"
        await a.send("cancel_lock", handle=calls[key].id)
        await calls[key].raises("cancelled")
    await until(lambda: not request.is_open, "the request's connection to close")


@for_each_sharing_client
async def test_each_caller_has_its_own_deadline(s: Scenario) -> None:
    released = asyncio.Event()
    endpoint = await s.endpoint(withholding(released))
    a = await s.client(endpoint, max_connections=4 * READS)
    timeouts = [2_000, ENDLESS_MS] * (READS // 2)
    calls = a.send_at_once([{"op": "kv_get", "key": key, "timeout_ms": ms} for key, ms in zip(names(s), timeouts)])
    for call in calls[::2]:
        await call.raises("timeout")

    released.set()
    equal(await values_of(calls[1::2]), [None] * (READS // 2))
    assert shared(endpoint), "no reads have shared a request"


@pytest.fixture(scope="module")
def guarded(module_testbed: Testbed) -> tuple[Node, str]:
    """A node with authentication, and a token for the keys that begin with `open:`."""
    root, file = "qrt_root-0123456789abcdef0123456789abcdef", module_testbed.directory / "root-token"
    file.touch(0o600)
    file.write_text(root)
    flags = ["--auth", "--root-token-file", file]
    node = Cluster(module_testbed, size=1, groups=1, name="guarded", flags=flags, token=root).start().node(1)
    return node, node.api("POST", "/v1/tokens", {"name": "app", "allow": ["~open:* +@read db=default"]})["token"]


@for_each_sharing_client
async def test_forbidden_key_fails_only_its_own_read(s: Scenario, guarded: tuple[Node, str]) -> None:
    node, token = guarded
    endpoint = await s.serve(Endpoint(node.http, slowly, passes_token=True))
    a = await s.client(endpoint, token=token)
    keys = [f"{('open', 'secret')[index % 2]}:{key}" for index, key in enumerate(names(s))]
    await store_all(node, keys)

    calls = start_reads(a, keys)
    equal(await values_of(calls[::2]), keys[::2])
    for call in calls[1::2]:
        await call.raises("forbidden")
    expect_shared_then_alone(endpoint, keys[1::2])


@pytest.fixture(scope="module")
def degraded(module_testbed: Testbed) -> tuple[Node, str, str]:
    """A node, and two hash tags. The node knows that the group of the second has lost its quorum."""
    cluster = Cluster(module_testbed, groups=2, name="degraded").start()
    node, victim = cluster.node(1), cluster.node(3)
    status = node.api("GET", "/v1/cluster")
    for group in status["groups"]:
        node.make_leader(group["id"])

    # With the voters 1 and 3, the second group cannot survive the victim.
    tags = keys_in_two_groups("tag", status["slots"])
    slot = binascii.crc_hqx(tags[1].encode(), 0) % 16_384
    group = next(span["group"] for span in status["slots"] if span["first"] <= slot <= span["last"])
    voters = f"/v1/cluster/groups/{group}/voters"
    operation = node.api("DELETE", f"{voters}/2")["id"]
    node.wait_until("has removed the voter", lambda: node.api("GET", f"/v1/operations/{operation}")["state"] == "done")
    victim.kill()

    def knows_the_outage() -> bool:
        body = {"operations": [{"op": "get", "key": tag} for tag in tags]}
        return node.api("POST", "/v1/batch?shared=true&timeout=500ms", body)["results"][1]["status"] == 303

    node.wait_until("knows that the group has no quorum", knows_the_outage)
    return node, *tags


@for_each_sharing_client
async def test_unavailable_group_fails_only_its_own_reads(s: Scenario, degraded: tuple[Node, str, str]) -> None:
    node, *tags = degraded
    released = asyncio.Event()

    async def script(request: Request) -> Response:
        """The reads of the healthy group must end while those of the other are still waiting."""
        if not request.is_shared and tags[1] + "}" in request.keys()[0]:
            await released.wait()
        return await slowly(request)

    endpoint = await s.serve(Endpoint(node.http, script))
    a = await s.client(endpoint, max_connections=4 * READS)
    keys = [f"{{{tags[index % 2]}}}{key}" for index, key in enumerate(names(s))]
    await store_all(node, keys[::2])

    calls = start_reads(a, keys, timeout_ms=8_000)
    equal(await values_of(calls[::2]), keys[::2])
    released.set()
    for call in calls[1::2]:
        await call.raises("no-leader", "timeout")
    expect_shared_then_alone(endpoint, keys[1::2])


class Upstream(http.server.BaseHTTPRequestHandler):
    """The server from which a namespace's loader fetches its keys."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "7")
        self.end_headers()
        self.wfile.write(b"fetched")

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def loading_namespace(cluster: Cluster) -> Iterator[str]:
    with http.server.ThreadingHTTPServer((HOST, 0), Upstream, bind_and_activate=False) as server:
        server.request_queue_size = 1024
        server.server_bind()
        server.server_activate()
        threading.Thread(target=server.serve_forever).start()
        try:
            loader = f"http://{HOST}:{server.server_port}/{{key}}"
            cluster.node(1).cli("namespace", "set", "loading", "--loader", loader)
            yield "loading"
        finally:
            server.shutdown()


@for_each_sharing_client
async def test_miss_in_a_namespace_with_a_loader_is_fetched(s: Scenario, loading_namespace: str) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint, namespace=loading_namespace)
    keys = names(s)
    await store_all(s.target.nodes[0], keys[::2], loading_namespace)

    calls = start_reads(a, keys)
    equal(await values_of(calls[::2]), keys[::2])
    equal(await values_of(calls[1::2]), [b"fetched"] * (READS // 2))
    expect_shared_then_alone(endpoint, keys[1::2])


@for_each_sharing_client
async def test_large_value_is_read_alone(s: Scenario) -> None:
    endpoint = await s.endpoint(slowly)
    a = await s.client(endpoint)
    large = "x" * (SHARED_VALUE_BYTES_MAX + 1)
    await s.store(s.key, large)

    keys = [s.key if index % 10 == 9 else key for index, key in enumerate(names(s))]
    equal(await values_of(start_reads(a, keys)), [large if key == s.key else None for key in keys])
    expect_shared_then_alone(endpoint, [s.key])
    equal(set(keys_of(shared(endpoint))) & set(keys_alone(endpoint)), {s.key}, "the keys that were read twice")


# Failures of the whole request


@for_each_sharing_client
async def test_request_to_a_paused_node_is_hedged_whole(s: Scenario) -> None:
    paused, second = await s.endpoint(), await s.endpoint()
    paused.pause()
    a = await s.client(paused, second, max_connections=READS, hedge_delay_ms=2_000)
    keys = names(s)
    await store_all(s.target.nodes[0], keys)
    equal(await values_of(start_reads(a, keys)), keys)

    assert shared(paused), "no reads have shared a request"
    hedges = [request.content() for request in second.attempts]
    for request in shared(paused):
        assert request.content() in hedges, f"{request} was not hedged unchanged"
    await until(lambda: not paused.open_attempts(), "the attempts at the paused node to be cancelled")


@for_each_sharing_client
async def test_transient_refusal_is_retried_whole(s: Scenario) -> None:
    counts = collections.Counter()

    async def refuse_once(request: Request) -> Response:
        counts[request.body] += 1
        return NO_LEADER if request.is_shared and counts[request.body] == 1 else await slowly(request)

    endpoint = await s.endpoint(refuse_once)
    a = await s.client(endpoint)
    equal(await values_of(start_reads(a, names(s))), [None] * READS)
    equal({counts[request.body] for request in shared(endpoint)}, {2}, "the attempts of each shared request")
    equal(set(keys_of(shared(endpoint))) & set(keys_alone(endpoint)), set(), "the keys that were also read alone")


async def expect_sharing_after_a_refusal(s: Scenario, refusal: Response) -> None:
    async def refuse_shared(request: Request) -> Response:
        return refusal if request.is_shared else await slowly(request)

    endpoint = await s.endpoint(refuse_shared)
    a = await s.client(endpoint)
    keys = names(s)
    await store_all(s.target.nodes[0], keys)
    equal(await values_of(start_reads(a, keys)), keys)
    expect_shared_then_alone(endpoint, keys)

    endpoint.attempts.clear()
    equal(await values_of(start_reads(a, keys)), keys)
    assert shared(endpoint), "the client has stopped sharing"


@for_each_sharing_client
async def test_400_sends_only_its_own_reads_alone(s: Scenario) -> None:
    await expect_sharing_after_a_refusal(s, problem(400, "bad-request"))


@for_each_sharing_client
async def test_413_sends_only_its_own_reads_alone(s: Scenario) -> None:
    await expect_sharing_after_a_refusal(s, Response(413))
