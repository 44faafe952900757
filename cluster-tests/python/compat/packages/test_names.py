"""Checks how the HTTP clients resolve host names, with the system's resolver and the DNS server of network.py.

The rules are in docs/reference/http-clients.md. The argument `s` is a `Scenario` of harness.py. `nodes` has an endpoint
of endpoint.py at each address that a name can have. It records the requests of the application's calls as `attempts`.
"""

import asyncio
import time

import pytest

from compat.packages.deployments import Certificates
from compat.packages.endpoint import NO_LEADER, Response, expect_not_before, forward_and_close, in_order
from compat.packages.harness import ENDLESS_MS, equal, for_each_http_client, read_for, read_until, until
from compat.packages.network import PORT, UNSHARE, isolated_client
from support.prerequisites import require
from support.processes import run

NAME, SECOND_NAME, THIRD_NAME = NAMES = ["one.quorate.test", "two.quorate.test", "three.quorate.test"]
# A client resolves a name again before it dials an address of this age.
ADDRESS_SECONDS_MAX = 30

pytestmark = pytest.mark.cluster(size=1, groups=1, flags=["--allowed-hosts", ",".join(NAMES)])


@pytest.fixture(scope="module", autouse=True)
def namespaces():
    require("unshare", "mount", "ip")
    probe = run(*UNSHARE, "ip", "link", "set", "lo", "up", status=None)
    assert probe.returncode == 0, f"these tests need root or unprivileged user namespaces: {probe.stderr}"


@pytest.fixture(scope="module")
def certificates(module_testbed):
    """The certificates have `NAME`, and neither the other names nor the addresses of the endpoints."""
    return Certificates(module_testbed.directory / "certs", "--host", NAME)


def addresses_of(*nodes):
    return [node.host for node in nodes]


def attempts_at(nodes):
    return [len(node.attempts) for node in nodes]


def expect_one_lookup_a_second(dns, name, start):
    elapsed = time.monotonic() - start
    assert dns.lookups[name] <= 1 + elapsed, f"{name} had {dns.lookups[name]} lookups in {elapsed:.1f} s"


async def use_first_name(s, driver, dns, nodes):
    """The first call goes to whichever name is resolved first. Later calls must follow the order of preference."""
    await read_until(driver, [s.key], lambda: nodes[0].attempts and SECOND_NAME in dns.lookups, "the first name")
    await read_for(driver, [s.key], 0.5)
    for node in nodes:
        node.attempts.clear()


# The addresses of a name


@for_each_http_client
async def test_each_address_is_an_endpoint_with_the_name_in_host_and_in_the_certificate(s, certificates):
    tls = {"tls": certificates.server_context(), "ca_file": certificates.ca_file}
    a, dns, nodes = await isolated_client(s, [NAME], hedge_delay_ms=2_000, **tls)
    dns.records[NAME] = addresses_of(*nodes[:3])
    nodes[0].pause()
    s.loads_return("value")

    start = time.monotonic()
    equal([await a.incr(s.key) for _ in range(5)], ["1", "2", "3", "4", "5"])
    equal(await a.get(s.name("loaded")), "value")
    equal(len(await a.send("kv_scan", prefix=s.key)), 1, "the number of scanned keys")
    await a.send("invalidate_prefix", prefix=s.key)
    await a.lock(s.name("job"), ttl_ms=600_000)

    # A lookup that repeats the addresses must not restore the paused one.
    await read_until(a, [s.key], lambda: dns.lookups[NAME] >= 3, "two more lookups")
    assert nodes[0].probes(), "the first address was not tried first"
    equal((nodes[0].attempts, nodes[2].requests), ([], []), "the requests to the first and the third address")
    equal({request.headers["host"] for node in nodes for request in node.requests}, {f"{NAME}:{PORT}"}, "the hosts")
    expect_one_lookup_a_second(dns, NAME, start)


@for_each_http_client
async def test_short_calls_pass_an_address_that_never_completes_the_tls_handshake(s, certificates):
    tls = {"tls": certificates.server_context(), "ca_file": certificates.ca_file}
    a, dns, nodes = await isolated_client(s, [NAME], timeout_ms=3_000, **tls)
    dns.records[NAME] = addresses_of(*nodes[:3])

    # The kernel still completes connections to the duplicate of the listener, but no process accepts them.
    s.servers.append(nodes[0].server.sockets[0].dup())
    nodes[0].close()
    equal([await a.incr(s.key) for _ in range(3)], ["1", "2", "3"])


@for_each_http_client
async def test_certificate_without_the_name_is_rejected_at_every_address(s, certificates):
    tls = {"tls": certificates.server_context(), "ca_file": certificates.ca_file}
    a, dns, nodes = await isolated_client(s, [SECOND_NAME], timeout_ms=ENDLESS_MS, **tls)
    dns.records[SECOND_NAME] = addresses_of(*nodes)

    # The timeout is longer than a step, so the call must fail at once.
    await a.incr(s.key).raises("unreachable", outcome="not_applied")
    equal([request for node in nodes for request in node.requests], [], "the requests")


@for_each_http_client
async def test_hedge_prefers_another_name(s):
    a, dns, nodes = await isolated_client(s, [NAME, SECOND_NAME], hedge_delay_ms=2_000)
    dns.records = {NAME: addresses_of(*nodes[:2]), SECOND_NAME: addresses_of(nodes[2])}
    await use_first_name(s, a, dns, nodes)

    nodes[0].pause()
    await a.send("kv_get", key=s.key)
    equal(attempts_at(nodes), [1, 0, 1, 0], "the numbers of attempts")


@for_each_http_client
async def test_call_follows_a_name_that_has_moved_from_a_silent_address(s):
    a, dns, (old, new, *_) = await isolated_client(s, [NAME], hedge_delay_ms=1_000, timeout_ms=ENDLESS_MS)
    dns.records[NAME] = addresses_of(old)
    equal(await a.incr(s.key), "1")

    # The name moves only after the failure has caused a lookup, and no other call starts meanwhile.
    old.pause()
    call = a.incr(s.key)
    await until(lambda: dns.lookups[NAME] >= 2, "a lookup after the silence")
    dns.records[NAME] = addresses_of(new)
    equal(await call, "2")

    old.resume()
    attempts = len(old.attempts)
    await read_for(a, [s.key], 2.5)
    equal(len(old.attempts), attempts, "the number of attempts at the old address")


@for_each_http_client
async def test_removed_address_loses_its_idle_connections(s):
    a, dns, (old, new, *_) = await isolated_client(s, [NAME])
    dns.records[NAME] = addresses_of(old)
    await a.send("kv_get", key=s.key, copies=5)

    dns.records[NAME] = addresses_of(new)
    old.follow(NO_LEADER)
    old.background_script = in_order(Response(503))
    await a.send("kv_get", key=s.key)
    await read_until(a, [s.key], lambda: not old.tasks, "the connections to the old address to close")


# Lookups


@for_each_http_client
async def test_name_that_works_is_looked_up_once_for_all_its_ports_and_dials(s):
    a, dns, nodes = await isolated_client(s, [NAME, f"{NAME}:{PORT + 1}"])
    dns.records[NAME] = addresses_of(nodes[0])
    nodes[0].follow(forward_and_close)
    await a.send("kv_get", key=s.key, copies=20)
    await read_for(a, [s.key], 2.5)
    equal(dns.lookups[NAME], 1, "the number of lookups")


@for_each_http_client
async def test_failed_lookup_keeps_the_known_addresses(s):
    a, dns, nodes = await isolated_client(s, [NAME])
    dns.records[NAME] = addresses_of(*nodes[:2])
    nodes[1].follow(forward_and_close)
    start = time.monotonic()
    await a.send("kv_get", key=s.key)

    del dns.records[NAME]
    nodes[0].close()
    await read_until(a, [s.key], lambda: dns.lookups[NAME] >= 4, "three failed lookups")
    equal(await a.incr(s.key), "1")
    expect_one_lookup_a_second(dns, NAME, start)


@for_each_http_client
async def test_unknown_name_is_a_transient_failure_that_is_not_applied(s):
    a, dns, nodes = await isolated_client(s, [NAME])
    start = time.monotonic()
    await a.incr(s.key, timeout_ms=1_500).raises("unreachable", outcome="not_applied")

    lookups = dns.lookups[NAME]
    call = a.incr(s.key)
    await until(lambda: dns.lookups[NAME] > lookups, "another failed lookup")
    dns.records[NAME] = addresses_of(nodes[0])
    equal(await call, "1")
    expect_one_lookup_a_second(dns, NAME, start)


@for_each_http_client
async def test_no_call_waits_for_the_slow_lookup_of_a_dead_node(s):
    a, dns, nodes = await isolated_client(s, NAMES, timeout_ms=ENDLESS_MS)
    dns.records = {name: addresses_of(node) for name, node in zip(NAMES, nodes)}
    await use_first_name(s, a, dns, nodes)

    del dns.records[NAME]
    dns.delay(NAME)
    nodes[0].close()
    await read_until(a, [s.key], lambda: dns.lookups[NAME] >= 2, "a lookup after the failure")

    # A call that waited for the lookup would continue only after the resolver's timeout, and cause another lookup.
    await a.incr(s.key, copies=50)
    await read_for(a, [s.key], 2.5)
    equal([dns.lookups[name] for name in NAMES], [2, 1, 1], "the numbers of lookups")

    # The name is reported as unknown, and the node then returns with another address.
    dns.release(NAME)
    dns.records[NAME] = addresses_of(nodes[3])
    await read_until(a, [s.key], lambda: nodes[3].attempts, "the new address to be used")


@for_each_http_client
async def test_first_call_does_not_wait_for_the_slow_lookup_of_the_first_name(s):
    a, dns, nodes = await isolated_client(s, NAMES, timeout_ms=ENDLESS_MS)
    dns.records = {name: addresses_of(node) for name, node in zip(NAMES, nodes)}
    dns.delay(NAME)

    # The resolver's timeout is longer than this one.
    equal(await a.incr(s.key, timeout_ms=20_000), "1")
    await a.incr(s.key, copies=50)
    await read_for(a, [s.key], 1.5)
    equal([dns.lookups[name] for name in NAMES], [1, 1, 1], "the numbers of lookups")

    dns.release(NAME)
    await read_until(a, [s.key], lambda: nodes[0].attempts, "the first name to be used")


@for_each_http_client
async def test_dial_of_an_old_address_waits_for_a_lookup_for_one_hedge_delay(s):
    """Two clients share the wait. The lookup of one succeeds in time, and that of the other never ends."""

    async def client_with_an_old_address(hedge_delay_ms):
        settings = {"hedge_delay_ms": hedge_delay_ms, "timeout_ms": ENDLESS_MS, "share_reads": False}
        driver, dns, nodes = await isolated_client(s, [NAME], **settings)
        dns.records[NAME] = addresses_of(*nodes[:2])
        nodes[0].follow(forward_and_close)
        await driver.send("kv_get", key=s.key)

        await asyncio.sleep(ADDRESS_SECONDS_MAX + 0.5)
        equal(dns.lookups[NAME], 1, "the number of lookups of an idle client")
        dns.delay(NAME)
        return driver, dns, nodes

    async def lookup_succeeds():
        a, dns, nodes = await client_with_an_old_address(ENDLESS_MS)
        call = a.send("kv_get", key=s.key, copies=5)
        await until(lambda: dns.lookups[NAME] >= 2, "a new lookup")

        # The old address still responds, but it may belong to another service by now.
        await asyncio.sleep(0.5)
        dns.records[NAME] = addresses_of(nodes[2])
        dns.release(NAME)
        await call
        equal((attempts_at(nodes), dns.lookups[NAME]), ([1, 0, 5, 0], 2), "the numbers of attempts and lookups")

    async def lookup_never_ends():
        a, dns, nodes = await client_with_an_old_address(2_000)
        start = time.monotonic()
        await a.send("kv_get", key=s.key, timeout_ms=20_000)
        expect_not_before(nodes[0].attempts[1], start, 2)

        # The lookup has already taken a hedge delay, so these calls do not wait. Ten waits would take 20 s.
        for _ in range(10):
            await a.send("kv_get", key=s.key)
        assert time.monotonic() - start < 15, "every dial has waited for the lookup"
        # The wait is not silence, so it causes no hedge to the second address.
        equal((attempts_at(nodes), dns.lookups[NAME]), ([12, 0, 0, 0], 2), "the numbers of attempts and lookups")

    await asyncio.gather(lookup_succeeds(), lookup_never_ends())
