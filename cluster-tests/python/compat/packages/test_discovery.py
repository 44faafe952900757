"""Tests TLS in the HTTP clients, and discovery, with which a client learns the other nodes and routes by key.

Most scenarios give the client a made-up topology whose nodes are endpoints of endpoint.py, so that they see where each
call goes. The argument `s` is a `Scenario` of harness.py.

An endpoint records the application's requests as `attempts`, and all, including the client's own, as
`requests`. A client must send its token and calls to a discovered address only after /readyz there has shown the
cluster's id.
"""

import asyncio
import binascii
import random

import pytest

from compat.packages.deployments import Certificates
from compat.packages.endpoint import forward, lose_request, success
from compat.packages.harness import STEP_SECONDS_MAX, Proxy, StartFailed, equal, for_each_http_client, read_until, until
from support.cluster import Cluster

SLOTS = 16_384
TOKEN = "qrt_secret-0123456789abcdef"
DEFAULT_PORT = 7070
# A TLS connection begins with these bytes: the type of a handshake record, and the major version.
TLS_HANDSHAKE = b"\x16\x03"


@pytest.fixture(scope="module")
def foreign(module_testbed):
    """The node of another cluster."""
    return Cluster(module_testbed, size=1, groups=1, name="foreign").start().node(1)


@pytest.fixture(scope="module")
def trusted(module_testbed):
    return Certificates(module_testbed.directory / "trusted")


@pytest.fixture(scope="module")
def untrusted(module_testbed):
    return Certificates(module_testbed.directory / "untrusted")


def group_of(hashed, groups):
    """Returns the index of the group in a topology of `seed`."""
    return binascii.crc_hqx(hashed.encode(), 0) % SLOTS // (SLOTS // groups)


async def seed(s, nodes, groups, **options):
    """Returns an endpoint whose topology has these endpoints as nodes 1, 2 and so on.

    Each group is a list of replicas, of which the first leads. The groups share the slots equally.
    """
    size = SLOTS // len(groups)
    topology = {
        "cluster_id": (await s.api("GET", "/v1/topology"))["cluster_id"],
        "nodes": [{"id": number, "url": node.url} for number, node in enumerate(nodes, 1)],
        "groups": [{"id": number, "leader": group[0], "replicas": group} for number, group in enumerate(groups, 1)],
        "slots": [{"first": at * size, "last": (at + 1) * size - 1, "group": at + 1} for at in range(len(groups))],
    }

    async def script(request):
        return success(topology) if request.path == "/v1/topology" else await forward(request)

    return await s.endpoint(background_script=script, **options)


async def use_for_writes(s, driver, node):
    """Waits until the client uses the node, and makes a first write.

    Before that write, a client reads the cluster's clock at /readyz. That request must not meet the scenario's fault.
    """
    await read_until(driver, [s.key], lambda: node.attempts, "the node to be used")
    await driver.incr(s.name("first"))


@for_each_http_client
async def test_client_outlives_its_only_given_endpoint(s):
    proxy = await s.proxy(s.target.nodes[0])
    a = await s.client(proxy, discovery=True)
    reads = 0
    while proxy.sent.count(b"GET /v1/kv/") == reads:
        # There are at most 20 reads per second. The loop ends when one of them bypasses the proxy.
        assert reads < STEP_SECONDS_MAX * 20, "no call went to a discovered node"
        await a.send("kv_get", key=s.key)
        reads += 1
        await asyncio.sleep(0.05)

    proxy.close()
    equal([await a.incr(s.name(index)) for index in range(10)], ["1"] * 10)


@for_each_http_client
async def test_calls_go_to_the_leader_if_every_node_leads(s):
    nodes = [await s.endpoint() for _ in range(4)]
    given = await seed(s, nodes, [[1, 2, 3], [2, 3, 4], [3, 4, 1], [4, 1, 2]])
    a = await s.client(given, discovery=True)
    keys = [s.name(index) for index in range(40)]
    await read_until(a, keys, lambda: all(node.attempts for node in nodes), "all nodes to be used")

    async def expect_leader(hashed, call):
        for node in [*nodes, given]:
            node.follow(forward)
        await call
        used = [index for index, node in enumerate([*nodes, given]) if node.attempts]
        equal(used, [group_of(hashed, len(nodes))], f"the nodes that got {call.description}")

    for key in keys[:8]:
        operations = [{"op": "incr", "key": name, "by": "1"} for name in (key, s.key)]
        await expect_leader(key, a.incr(key))
        await expect_leader(key, a.incr(f"a{{{key}}}b{{c}}"))
        await expect_leader(f"{{}}{key}", a.incr(f"{{}}{key}"))
        await expect_leader(key, a.send("kv_batch", operations=operations))
        await expect_leader(key, a.send("kv_txn", compare=[], then=operations, **{"else": []}))
        await expect_leader(f"lock:{key}", a.lock(key, ttl_ms=600_000))


@for_each_http_client
async def test_calls_go_to_any_replica_if_some_node_leads_nothing(s):
    *replicas, other = nodes = [await s.endpoint() for _ in range(4)]
    given = await seed(s, nodes, [[1, 2, 3]])
    a = await s.client(given, discovery=True)
    await read_until(a, [s.key], lambda: all(node.attempts for node in replicas), "all replicas to be used")

    for node in [*nodes, given]:
        node.follow(forward)
    for _ in range(90):
        await a.send("kv_get", key=s.key)
    equal(other.attempts + given.attempts, [], "the attempts at nodes without a replica")
    # A uniform choice fails this less than once in a billion runs.
    assert all(len(node.attempts) >= 5 for node in replicas), [len(node.attempts) for node in replicas]


@for_each_http_client
async def test_address_of_another_cluster_gets_no_token_and_no_call(s, foreign):
    own, other = await s.endpoint(), await s.endpoint()
    other.node_port = foreign.http
    a = await s.client(await seed(s, [other, own], [[1, 2]]), discovery=True, token=TOKEN)
    await read_until(a, [s.key], lambda: own.attempts and other.requests, "both addresses to be checked")
    for _ in range(20):
        await a.incr(s.key)

    seen = {(request.method, request.path, request.headers.get("authorization")) for request in other.requests}
    equal(seen, {("GET", "/readyz", None)}, "the requests to the other cluster")
    equal((own.requests[0].path, own.requests[0].headers.get("authorization")), ("/readyz", None))
    assert all("x-quorate-cluster-id" in attempt.headers for attempt in own.attempts)


@for_each_http_client
async def test_address_that_moves_to_another_cluster_executes_nothing(s, foreign):
    node = await s.endpoint()
    a = await s.client(await seed(s, [node], [[1]]), discovery=True)
    await use_for_writes(s, a, node)

    node.node_port = foreign.http
    node.follow(forward)
    equal([await a.incr(s.key) for _ in range(5)], ["1", "2", "3", "4", "5"])
    equal(len(node.attempts), 1, "the number of attempts at the other cluster")
    status, _ = await asyncio.to_thread(foreign.request, "GET", f"/v1/kv/default/{s.key}")
    equal(status, 404, "the status of the key in the other cluster")


@for_each_http_client
async def test_address_shows_its_id_again_after_a_lost_response(s, foreign):
    node = await s.endpoint()
    a = await s.client(await seed(s, [node], [[1]]), discovery=True, token=TOKEN)
    await use_for_writes(s, a, node)

    node.node_port = foreign.http
    node.follow(lose_request)
    await a.incr(s.key)
    node.follow(forward)
    node.requests.clear()
    await read_until(a, [s.key], lambda: node.requests, "the address to be checked again")
    await a.incr(s.key)
    equal({(request.path, request.headers.get("authorization")) for request in node.requests}, {("/readyz", None)})


@for_each_http_client
async def test_discovery_never_weakens_tls(s, trusted, untrusted):
    unencrypted = await s.endpoint()
    unknown_ca, secure = [await s.endpoint(tls=ca.server_context()) for ca in (untrusted, trusted)]
    given = await seed(s, [unencrypted, unknown_ca, secure], [[1, 2, 3]], tls=trusted.server_context())
    a = await s.client(given, discovery=True, token=TOKEN, ca_file=trusted.ca_file)
    await read_until(a, [s.key], lambda: secure.attempts, "the secure node to be used")
    for _ in range(20):
        await a.incr(s.key)

    equal(unencrypted.connections, 0, "the number of connections without TLS")
    equal(unknown_ca.requests, [], "the requests to a node with an unknown CA")


@for_each_http_client
async def test_rejected_certificate_fails_the_call_only_if_no_endpoint_is_left(s, trusted, untrusted):
    unknown_ca, secure = [await s.endpoint(tls=ca.server_context()) for ca in (untrusted, trusted)]
    a = await s.client(unknown_ca, secure, ca_file=trusted.ca_file)
    equal(await a.incr(s.key), "1")

    # The timeout is longer than a step, so the call must fail at once. The system's CAs do not include ours.
    for b in (await s.client(unknown_ca, ca_file=trusted.ca_file), await s.client(secure)):
        await b.incr(s.key).raises("unreachable", outcome="not_applied")
    equal(unknown_ca.requests, [])


def tls_settings(s, certificates):
    """Returns each of the settings that must make a client use TLS: a CA, and a client certificate without a CA."""
    settings = [{"ca_file": certificates.ca_file}]
    cert_file, key_file = certificates.files_of(2)
    settings.append({"cert_file": str(cert_file), "key_file": str(key_file)})
    return settings


@for_each_http_client
async def test_bare_host_means_https_for_a_client_with_a_ca(s, trusted):
    secure = await s.endpoint(tls=trusted.server_context())
    address = secure.url.removeprefix("https://")
    a = await s.driver(endpoints=[address], token=TOKEN, ca_file=trusted.ca_file, timeout_ms=10_000)
    equal(await a.incr(s.key), "1")
    equal(secure.attempts[0].headers.get("authorization"), f"Bearer {TOKEN}")


@for_each_http_client
async def test_bare_host_gets_no_clear_text_from_a_client_with_a_ca_or_a_certificate(s, trusted):
    for settings in tls_settings(s, trusted):
        # The port is fixed, so each client needs its own loopback address. The node behind it has no TLS.
        host = "127." + ".".join(str(random.randint(1, 254)) for _ in range(3))
        proxy = await s.serve(Proxy(s.target.nodes[0].http, host, DEFAULT_PORT))
        a = await s.driver(endpoints=[host], token=TOKEN, timeout_ms=4_000, **settings)

        # A read needs no probe, so its first request has the token.
        call = a.send("kv_get", key=s.key)
        await until(lambda sent=proxy.sent: len(sent) >= len(TLS_HANDSHAKE), f"a connection to port {DEFAULT_PORT}")
        assert proxy.sent.startswith(TLS_HANDSHAKE), f"with {settings}, the client sent {proxy.sent}"

        await call.raises("unreachable", "timeout")
        assert TOKEN.encode() not in proxy.sent, f"with {settings}, the client fell back to clear text"


@for_each_http_client
async def test_http_endpoint_is_refused_by_a_client_with_a_ca_or_a_certificate(s, trusted):
    unencrypted, secure = await s.endpoint(), await s.endpoint(tls=trusted.server_context())
    for settings in tls_settings(s, trusted):
        # The last endpoint would get the token only after a failover, but it must be refused at once too.
        for urls in ([unencrypted.url], [secure.url, unencrypted.url]):
            try:
                await s.driver(endpoints=urls, token=TOKEN, **settings)
            except StartFailed as error:
                assert "https" in str(error), f"the error does not name the remedy: {error}"
                assert TOKEN not in str(error), f"the token has leaked: {error}"
            else:
                raise AssertionError(f"the client accepted {urls} with {settings}")

    equal(unencrypted.connections, 0, "the number of connections without TLS")
