"""Checks that the waiters of every client get a lock in the order of their arrival, whichever node they use.

A worker is a driver (see harness.py) that acquires one lock, keeps it for a while, releases it, and starts again.
Worker i lists node i mod 3 first, so some workers are at the leader's node and the others are not.
"""

import asyncio
import re
import time

import pytest

from compat.packages.harness import ENDLESS_MS, STEP_SECONDS_MAX, equal, perform

pytestmark = pytest.mark.cluster(size=3, groups=1)

# No worker may get the lock more than this many times as often as another.
RATIO_MAX = 1.2


def pytest_generate_tests(metafunc):
    metafunc.parametrize("client", metafunc.config.option.clients)


async def metric(s, name):
    """Returns the highest value of a metric at any node."""
    pages = [await asyncio.to_thread(node.api, "GET", "/metrics") for node in s.target.nodes]
    values = re.findall(rf"(?m)^{name}\{{.*}} (\S+)$", b"".join(pages).decode())
    return max(map(float, values), default=0)


async def until_waiters(s, count):
    deadline = time.monotonic() + STEP_SECONDS_MAX
    while (waiters := await metric(s, "quorate_lock_waiters")) != count:
        assert time.monotonic() < deadline, f"the lock has {waiters:g} waiters, and not {count}"
        await asyncio.sleep(0.02)


async def start_workers(s, count):
    ports = [s.target.port(node) for node in s.target.nodes]
    # The HTTP clients keep their default timeout and hedge delay.
    settings = {"timeout_ms": None, "hedge_delay_ms": None} if s.target.is_http else {}
    return [await s.driver(ports=ports[i % 3 :] + ports[: i % 3], **settings) for i in range(count)]


async def contend(s, workers, grants_max, hold):
    """Returns the numbers of the workers in the order of their grants. An owner keeps the lock during `hold()`."""
    grants = []

    async def work(number, worker):
        while len(grants) < grants_max:
            lock = worker.lock(s.name("job"), wait_ms=ENDLESS_MS)
            await lock
            grants.append(number)
            if len(grants) < grants_max:
                await hold()
            await worker.send("unlock", handle=lock.id)

    async with asyncio.TaskGroup() as tasks:
        for number, worker in enumerate(workers):
            tasks.create_task(work(number, worker))
    return grants[:grants_max]


async def waiters_are_served_in_order(s, hold_seconds, rounds):
    workers = await start_workers(s, 5)

    async def hold():
        await asyncio.sleep(hold_seconds)
        # On a busy machine, the previous owner may not be waiting again yet, and the next one could arrive before it.
        await until_waiters(s, len(workers) - 1)

    grants = await contend(s, workers, rounds * len(workers), hold)
    counts = [grants.count(number) for number in range(len(workers))]
    assert max(counts) <= RATIO_MAX * min(counts), f"the workers got the lock {counts} times"
    equal(grants, grants[: len(workers)] * rounds, "the order of the grants")


# With 400 ms, each wait takes more than one call of an HTTP client.
@pytest.mark.parametrize(("hold_seconds", "rounds"), [(0.1, 6), (0.4, 2)])
def test_waiters_are_served_in_order(loop, targets, client, hold_seconds, rounds):
    loop.run(perform(targets[client, "standalone"], waiters_are_served_in_order, hold_seconds, rounds))


async def log_entries(s):
    workers, grants_max = await start_workers(s, 12), 60
    before = await metric(s, "quorate_group_applied_index")
    grants = await contend(s, workers, grants_max, lambda: asyncio.sleep(0.1))
    entries = await metric(s, "quorate_group_applied_index") - before

    # The workers that are waiting at the last counted grant each get the lock once more.
    return f"{entries / (len(grants) + len(workers) - 1):.2f} log entries for each acquisition"


def test_log_entries(loop, targets, client):
    """Only reports the number, because the waits are longer on a busy machine, and so have more refusals."""
    loop.run(perform(targets[client, "standalone"], log_entries))
