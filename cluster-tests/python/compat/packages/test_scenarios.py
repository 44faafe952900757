"""Runs scenarios.py and race.py for the clients of --clients, in the modes of --modes.

It also measures how long a cache hit takes through each client, compared with a plain GET.

A mode is standalone, cluster or sentinel, and a target is one client in one mode. HTTP clients have only the first.
"""

import asyncio
import functools

import pytest

from compat.packages.harness import HTTP_CLIENTS, STEP_SECONDS_MAX, finish_all, perform
from compat.packages.race import RACES, pipelined_renewals_do_not_undo_deletions
from compat.packages.scenarios import FAILOVER_SCENARIOS, SCENARIOS
from support.processes import wait_until

HIT_COST_CALLS = 1_000


def modes_of(client, options):
    return [mode for mode in options.modes if client not in HTTP_CLIENTS or mode == "standalone"]


def pytest_generate_tests(metafunc):
    options = metafunc.config.option
    if "scenario" in metafunc.fixturenames:
        used = [mode for mode in options.modes if any(mode in modes_of(client, options) for client in options.clients)]
        cases = [(mode, scenario) for mode in used for scenario, modes in SCENARIOS if mode in modes]
        metafunc.parametrize(("mode", "scenario"), cases)
    if "client" in metafunc.fixturenames:
        metafunc.parametrize("client", options.clients)


@pytest.fixture
def selected(targets, options):
    return [targets[client, mode] for client in options.clients for mode in modes_of(client, options)]


def lead_all_groups(node):
    for group in node.api("GET", "/v1/cluster")["groups"]:
        node.make_leader(group["id"])


def test_scenario(loop, selected, mode, scenario):
    feature = getattr(scenario, "feature", None)
    able = [target for target in selected if target.mode == mode and (not feature or target.has(feature))]
    if not able:
        pytest.skip(f"no selected client has {feature}")

    # The scenarios mostly wait, so the clients run concurrently. All nine at once would overload two cores.
    for is_http in (False, True):
        if group := [target for target in able if target.is_http == is_http]:
            loop.run(finish_all([perform(target, scenario) for target in group]))


def test_pipelined_renewals_do_not_undo_deletions(loop, selected):
    loop.run(perform(selected[0], pipelined_renewals_do_not_undo_deletions))


@pytest.mark.parametrize("race", RACES)
def test_race(loop, targets, client, race):
    loop.run(perform(targets[client, "standalone"], race))


async def hit_cost(s):
    a = await s.driver(ports=[s.target.port(s.target.nodes[0])])
    s.loads_return({"id": 42, "name": "Ann", "teams": [1, 2, 3]})
    await a.get(s.key)
    cost = await a.send("hit_cost", key=s.key, count=HIT_COST_CALLS)
    return f"GET {cost['get_us']:.0f} µs, hit {cost['hit_us']:.0f} µs, ratio {cost['hit_us'] / cost['get_us']:.2f}"


def test_hit_cost(loop, cluster, targets, client):
    """Only reports the times, because they depend on the machine."""
    # Hits are measured on the leader, where a GET is cheapest and the client's overhead shows most.
    lead_all_groups(cluster.node(1))
    loop.run(perform(targets[client, "standalone"], hit_cost))


def replace_leader(cluster):
    def has_new_leaders():
        return all(group["leader"] not in (None, 1) for group in cluster.node(2).api("GET", "/v1/cluster")["groups"])

    lead_all_groups(cluster.node(1))
    cluster.node(1).kill()
    wait_until("all groups have new leaders", has_new_leaders, STEP_SECONDS_MAX)


async def fail_over(cluster, targets):
    """Brings every failover scenario to the point at which it needs the kill, so that one kill serves all."""
    killed = asyncio.Event()

    async def kill_leader(ready):
        ready.set_result(None)
        await killed.wait()

    tasks = []
    for target in targets:
        await target.close()
        for function in FAILOVER_SCENARIOS:
            ready = asyncio.get_running_loop().create_future()
            tasks.append(asyncio.create_task(perform(target, function, functools.partial(kill_leader, ready))))
            await asyncio.wait([ready, tasks[-1]], return_when=asyncio.FIRST_COMPLETED)
    await asyncio.to_thread(replace_leader, cluster)
    killed.set()
    await finish_all(tasks)


def test_failover(loop, cluster, selected):
    """This test comes last, because it kills node 1."""
    lead_all_groups(cluster.node(1))
    loop.run(fail_over(cluster, selected))
