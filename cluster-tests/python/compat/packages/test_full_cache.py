"""In a full cache, every client still serves the hits, and returns a loaded value without storing it."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from compat.packages.harness import LONG_MS, Scenario, Target, equal, perform
from support.cluster import Cluster, Node
from support.processes import run, wait_until
from support.resp import call

pytestmark = pytest.mark.cluster(size=1, groups=1)

GET_OR_SET = """
import sys
from django.conf import settings
settings.configure(CACHES={"default": {"BACKEND": "quorate.django.QuorateCache", "LOCATION": sys.argv[1]}})
from django.core.cache import cache
print(cache.get_or_set("page", lambda: "rendered"), cache.get("page"))
"""


@contextlib.contextmanager
def full_node(node: Node) -> Iterator[None]:
    call(node.resp, "CONFIG", "SET", "maxmemory", 1)
    try:
        wait_until("the node is full", lambda: node.request("PUT", "/v1/kv/default/probe", {"value": 1})[0] == 507)
        yield
    finally:
        call(node.resp, "CONFIG", "SET", "maxmemory", 0)


@contextlib.contextmanager
def full_namespace(node: Node) -> Iterator[None]:
    node.api("PATCH", "/v1/namespaces/default", {"keys_max": 1})
    try:
        yield
    finally:
        node.api("PATCH", "/v1/namespaces/default", {"keys_max": None})


async def loads_are_returned_unstored(s: Scenario, is_node_full: bool) -> None:
    a = await s.driver()
    hit, early, miss, other = map(s.name, ("hit", "early", "miss", "other"))
    await s.store(hit, "cached", ttl_ms=LONG_MS)
    leased = a.get(early)
    load = await s.next_load()

    with (full_node if is_node_full else full_namespace)(s.target.nodes[0]):
        load.returns("too late")
        equal(await leased, "too late", "a value whose lease was granted before")

        # Nothing will be stored, so the second caller must not wait for the first.
        calls = [a.get(miss), a.get(miss)]
        for load in [await s.next_load(), await s.next_load()]:
            load.returns("loaded")
        equal([await pending for pending in calls], ["loaded"] * 2)

        s.loads_return("loaded")
        equal(await a.get_many([hit, miss, other]), {hit: "cached", miss: "loaded", other: "loaded"})

        # The refusals must not open the circuit breaker, which would bypass the hits too.
        for _ in range(4):
            equal(await a.get(miss, fail_open=True), "loaded")
        equal(await a.get(hit, fail_open=True), "cached")

        if is_node_full:
            equal(await a.get(hit, refresh_ms=2 * LONG_MS), "cached", "a value that is due for a refresh")
        equal(await s.command("EXISTS", early, miss, other), 0, "the number of stored values")


@pytest.mark.parametrize("is_node_full", [True, False], ids=["node", "namespace"])
def test_loads(loop: asyncio.Runner, targets: dict[tuple[str, str], Target], is_node_full: bool) -> None:
    for (_, mode), target in targets.items():
        if mode == "standalone" or not target.is_http:
            loop.run(perform(target, loads_are_returned_unstored, is_node_full))


def test_get_or_set(cluster: Cluster, python: Path) -> None:
    with full_node(cluster.node(1)):
        assert run(python, "-c", GET_OR_SET, cluster.node(1).url).stdout == "rendered None\n"
