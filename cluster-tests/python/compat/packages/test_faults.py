"""Checks that the HTTP clients hide the failure of a node from the application, and apply each write exactly once.

All clients run the workload of workload.py at once, while node 1, which is their first endpoint, is killed, paused,
partitioned or restarted. A call is hedged if the client sends another attempt because the first is silent. No call may
exceed the default timeout. The longest waits and the share of hedged calls depend on the machine, so they are only
printed. test_protocol.py asserts when a hedge is sent.
"""

import asyncio
import collections
import contextlib
import re
import time

import pytest

from compat.packages.deployments import Certificates, PeerLinks, application_token, secure_cluster
from compat.packages.endpoint import forward
from compat.packages.harness import STEP_SECONDS_MAX, Scenario, Target, step, until
from compat.packages.workload import Workload
from support import HOST
from support.cluster import Cluster
from support.nginx import Nginx
from support.prerequisites import workspace_binary
from support.processes import wait_until

# Transactions on the same keys wait for each other, which can take longer than the default timeout on a busy machine.
CONTENDED_TIMEOUT_MS = 30_000
# Every worker completes this many iterations before, during and after a fault.
ITERATIONS = 10


@pytest.fixture(scope="session")
def checker():
    return [workspace_binary("QUORATE_CHECKER", "cluster-tests"), "check"]


class Run(contextlib.AsyncExitStack):
    """A cluster in one deployment, and a scenario for each client. Blocking work runs in threads."""

    def __init__(self, testbed, programs, origin, checker):
        super().__init__()
        self.testbed = testbed
        self.programs = programs
        self.origin = origin
        self.checker = checker

    async def deploy(self, deployment="plain", can_partition=False):
        if deployment == "tls":
            certificates = Certificates(self.testbed.directory / "certs")
            self.cluster = secure_cluster(self.testbed, certificates)
        else:
            self.cluster = Cluster(self.testbed)
        self.victim = self.cluster.node(1)

        if can_partition:
            self.links = PeerLinks(self.cluster, self.victim)
            await self.links.start()
            self.callback(self.links.close)
        await asyncio.to_thread(self.cluster.start)

        self.settings = {"endpoints": [node.url for node in self.cluster.nodes]}
        if deployment == "tls":
            token = await asyncio.to_thread(application_token, self.cluster)
            self.settings |= {"ca_file": certificates.ca_file, "token": token}
        elif deployment == "nginx":
            nginx = await asyncio.to_thread(Nginx, self.testbed, self.cluster, "book")
            self.settings = {"endpoints": [f"https://{HOST}:{nginx.port}{nginx.prefix}"], "ca_file": str(nginx.ca_file)}

        self.scenarios = {}
        for client, program in self.programs.items():
            self.scenarios[client] = Scenario(Target(client, "standalone", program, self.cluster.nodes, self.origin))
        self.push_async_exit(self.close_scenarios)

    async def close_scenarios(self, kind, error, traceback):
        for scenario in self.scenarios.values():
            await scenario.close(passed=error is None)

    async def groups(self):
        return (await asyncio.to_thread(self.cluster.node(2).api, "GET", "/v1/cluster"))["groups"]

    async def lead_all_groups(self, node):
        for group in await self.groups():
            await asyncio.to_thread(node.make_leader, group["id"])

    async def start_drivers(self, endpoints=None, timeout_ms=None):
        """`endpoints` replaces the deployment's with a list for each client. The hedge delay is the default."""
        drivers = {}
        for client, scenario in self.scenarios.items():
            settings = self.settings | ({"endpoints": endpoints[client]} if endpoints else {})
            drivers[client] = await scenario.driver(**settings, timeout_ms=timeout_ms, hedge_delay_ms=None)
        return drivers

    async def start_workload(self, drivers, shares_accounts=False):
        slots = (await asyncio.to_thread(self.victim.api, "GET", "/v1/cluster"))["slots"]
        workload = Workload(drivers, slots, shares_accounts)
        self.callback(workload.cancel)
        await workload.start()
        await workload.progress(ITERATIONS)
        return workload

    async def finish(self, workload, title):
        await workload.stop()
        await workload.check(self.checker, self.testbed.directory)
        print(f"\n{title}\n{workload.report()}")


@pytest.fixture
def execute(loop, testbed, http_programs, origin, checker):
    """Returns a function that executes a coroutine function with a new `Run`."""

    async def with_run(function):
        async with Run(testbed, http_programs, origin, checker) as run:
            await function(run)

    return lambda function: loop.run(with_run(function))


# Each fault lasts until the function `meanwhile` has returned.


async def kill(run, meanwhile):
    run.victim.kill()
    await meanwhile()
    await asyncio.to_thread(run.victim.restart)


async def pause(run, meanwhile):
    run.victim.pause()
    await meanwhile()
    run.victim.resume()


async def partition(run, meanwhile):
    run.links.healed.clear()
    await meanwhile()
    status, _ = await asyncio.to_thread(run.victim.request, "GET", "/v1/kv/default/counter?timeout=500ms")
    assert status in (503, 504), f"the node is not partitioned: it responded to a read with status {status}"
    run.links.healed.set()


async def restart(run, meanwhile):
    """The node shuts down cleanly and starts at once, so the clients also meet it while it is not ready."""
    await asyncio.to_thread(run.victim.stop)
    await asyncio.to_thread(run.victim.restart)
    await meanwhile()


async def work_through(run, fault, role, deployment="plain", shares_accounts=False):
    await run.deploy(deployment, can_partition=fault is partition)
    drivers = await run.start_drivers(timeout_ms=CONTENDED_TIMEOUT_MS if shares_accounts else None)
    await run.lead_all_groups(run.cluster.node(1 if role == "leader" else 2))
    workload = await run.start_workload(drivers, shares_accounts)

    workload.longest_wait.clear()
    await fault(run, lambda: workload.progress(ITERATIONS))
    await asyncio.to_thread(run.victim.await_ready)
    await workload.progress(ITERATIONS)
    await run.finish(workload, f"{fault.__name__} of a {role} ({deployment}{', contended' if shares_accounts else ''})")


@pytest.mark.parametrize("fault", [kill, pause, partition, restart])
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("deployment", ["plain", "tls", "nginx"])
def test_fault_is_invisible(execute, deployment, role, fault):
    execute(lambda run: work_through(run, fault, role, deployment))


@pytest.mark.parametrize("fault", [kill, pause])
def test_fault_is_invisible_to_transactions_on_the_same_keys(execute, fault):
    """Transactions that wait for each other are silent, so their hedges and cancelled attempts join the contention."""
    execute(lambda run: work_through(run, fault, "leader", shares_accounts=True))


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_node_that_resumes_after_its_requests_have_expired_applies_nothing_again(execute, role):
    """A client closes the connection of a losing attempt, and the node might then skip it. A proxy keeps it open."""
    statuses = collections.Counter()

    async def forward_and_count(request):
        response = await forward(request)
        statuses[response.status] += 1
        return response

    async def scenario(run):
        await run.deploy()
        proxies = {client: await s.endpoint(forward_and_count) for client, s in run.scenarios.items()}
        others = [node.url for node in run.cluster.nodes[1:]]
        drivers = await run.start_drivers({client: [proxies[client].url, *others] for client in proxies}, 10_000)
        await run.lead_all_groups(run.cluster.node(1 if role == "leader" else 2))
        workload = await run.start_workload(drivers)

        run.victim.pause()
        await workload.progress(ITERATIONS)
        await workload.stop()
        delayed = []
        for client, proxy in proxies.items():
            writes = [attempt for attempt in proxy.open_attempts() if attempt.idempotency_key]
            assert writes, f"the paused node has no write of {client}"
            delayed += writes

        # A write states until when it is valid. The write with the latest such time is repeated at another
        # node until it is refused as expired (410). All have then expired, so the cluster may forget that
        # it applied them.
        latest = max(delayed, key=lambda attempt: int(attempt.headers["x-quorate-valid-until-ms"]))
        latest.endpoint.node_port = run.cluster.node(2).http

        async def expire():
            while (await forward(latest)).status != 410:
                await asyncio.sleep(0.2)

        await step(expire(), "the requests to expire")
        statuses.clear()
        run.victim.resume()
        await until(lambda: not any(attempt.is_open for attempt in delayed), "the node to respond to the requests")
        await asyncio.to_thread(run.victim.await_ready)
        await run.finish(workload, f"a resumed {role} responded to expired requests with {dict(statuses)}")

    execute(scenario)


def test_calls_without_a_quorum_fail_by_their_deadline_with_a_true_outcome(execute):
    timeout_ms, writes = 3_000, 5
    # This allows for a busy machine. A call that ignored its deadline would not end before the quorum returns.
    lateness_seconds_max = 5

    async def fail(client, driver):
        """Returns the outcome of the increment of each key."""
        start = time.monotonic()
        calls = {f"{client}-{index}": driver.incr(f"{client}-{index}") for index in range(writes)}
        errors = ("timeout", "no-leader", "not-ready", "unreachable")
        await driver.send("kv_get", key="missing").raises(*errors)
        outcomes = {key: (await call.raises(*errors)).get("outcome") for key, call in calls.items()}

        elapsed = time.monotonic() - start
        assert elapsed < timeout_ms / 1000 + lateness_seconds_max, f"{client} failed after {elapsed:.1f} s"
        print(f"{client}: failed after {elapsed:.2f} s with {dict(collections.Counter(outcomes.values()))}")
        return outcomes

    async def scenario(run):
        await run.deploy()
        drivers = await run.start_drivers(timeout_ms=timeout_ms)
        await run.lead_all_groups(run.victim)
        for driver in drivers.values():
            await driver.incr("first")

        for node in run.cluster.nodes[1:]:
            node.kill()
        results = await asyncio.gather(*(fail(client, driver) for client, driver in drivers.items()))

        # With only one other node, the old leader's log wins the election, so its pending writes take effect.
        await asyncio.to_thread(run.cluster.node(2).restart)
        for key, outcome in (pair for outcomes in results for pair in outcomes.items()):
            value = await asyncio.to_thread(counter_at, run.victim, key)
            allowed = {"not_applied": [0], "unknown": [0, 1]}.get(outcome, [])
            assert value in allowed, f"{key} is {value} after an increment with the outcome {outcome}"

    execute(scenario)


def counter_at(node, key):
    def read():
        status, body = node.request("GET", f"/v1/kv/default/{key}")
        return status in (200, 404) and body

    return wait_until(f"{key} can be read", read, STEP_SECONDS_MAX).get("value", 0)


def test_share_of_hedged_calls_without_faults(execute):
    async def scenario(run):
        await run.deploy()
        proxies = {client: [await s.proxy(node) for node in run.cluster.nodes] for client, s in run.scenarios.items()}
        drivers = await run.start_drivers({client: [proxy.url for proxy in proxies[client]] for client in proxies})
        workload = await run.start_workload(drivers)
        for _ in range(10):
            await workload.progress(ITERATIONS)
        await run.finish(workload, "no fault")

        # The workload's own first writes and last reads use the first driver, and are counted under None.
        workload.calls[next(iter(drivers))] += workload.calls.pop(None)
        for client, calls in workload.calls.items():
            sent = b"".join(proxy.sent for proxy in proxies[client])
            shared = sent.count(b"shared=true")
            can_share = run.scenarios[client].target.has("shared reads")
            assert bool(shared) == can_share, f"{client} sent {shared} shared requests"

            # A shared request counts as an attempt of each of its reads. No other request has a `get` operation.
            attempts = sent.count(b" /v1/") - shared + len(re.findall(rb'"op": ?"get"', sent))
            hedges = attempts - calls
            assert hedges >= 0, f"{client} bypassed its endpoints"
            print(f"  {client}: {hedges} further attempts for {calls} calls, or {hedges / calls:.2%}")

    execute(scenario)
