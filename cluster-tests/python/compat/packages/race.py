"""Scenarios that look for stale reads: writers update SQLite and then invalidate, while readers fill the cache.

A read is stale if it returns an older row than one whose invalidation had returned before the read began. Fill leases
must prevent that, whereas plain GET and SET must show it. test_scenarios.py runs these races for each client.

A fill lease is a reader's exclusive right to store the row that it loads after a miss, and an invalidation revokes
it. The argument `s` is a `Scenario` of harness.py, and a driver is a process that uses the client.
"""

import asyncio
import random
import sqlite3
from contextlib import closing

from compat.packages.harness import LONG_MS, equal, pipeline

ROWS = 2
READERS_PER_ROW = 4
WRITES_PER_ROW = 25
# The result of this share of the queries is delayed until the row has been updated and invalidated. A fixed delay
# would make the race depend on the speed of the machine.
SLOW_QUERY_SHARE = 1 / 3
# A writer lets up to this many reads finish between two updates, so that updates meet both loads and hits.
READS_BETWEEN_WRITES_MAX = 12


async def race(s, read, invalidate):
    """Returns the numbers of reads and of stale reads. Readers run in two processes, and writers in a third."""
    readers = [await s.driver(), await s.driver()]
    writer = await s.driver()
    keys = [s.name(row) for row in range(ROWS)]
    invalidated = dict.fromkeys(keys, 0)
    reads = dict.fromkeys(keys, 0)
    stale = 0
    slow_queries = {key: [] for key in keys}
    progress = {key: asyncio.Event() for key in keys}

    def query(load):
        [key] = load.keys
        [version] = database.execute("SELECT version FROM rows WHERE key = ?", (key,)).fetchone()
        if invalidated[key] < WRITES_PER_ROW and random.random() < SLOW_QUERY_SHARE:
            slow_queries[key].append((load, version))
            progress[key].set()
        else:
            load.returns(version)

    async def keep_writing(key):
        for version in range(1, WRITES_PER_ROW + 1):
            goal = reads[key] + random.randint(0, READS_BETWEEN_WRITES_MAX)
            while reads[key] < goal and not slow_queries[key]:
                progress[key].clear()
                await progress[key].wait()
            with database:
                database.execute("UPDATE rows SET version = ? WHERE key = ?", (version, key))
            await invalidate(writer, key)
            invalidated[key] = version
            while slow_queries[key]:
                load, result = slow_queries[key].pop()
                load.returns(result)

    async def keep_reading(driver, key):
        nonlocal stale
        while (oldest_allowed := invalidated[key]) < WRITES_PER_ROW:
            version = await read(driver, key)
            stale += version < oldest_allowed
            reads[key] += 1
            progress[key].set()

    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE rows (key TEXT PRIMARY KEY, version INTEGER)")
        database.executemany("INSERT INTO rows VALUES (?, 0)", [(key,) for key in keys])
        s.loader = query
        tasks = [keep_writing(key) for key in keys]
        tasks += [keep_reading(readers[index % 2], key) for key in keys for index in range(READERS_PER_ROW)]
        await asyncio.gather(*tasks)
    total = sum(reads.values())
    assert len(s.loads) < total, "no read was served from the cache"
    return total, stale


def delete(driver, key):
    return driver.send("delete", keys=[key])


def summary(s, reads, stale):
    return f"{reads} reads, {len(s.loads)} loads, {stale} stale"


async def race_with_leases_and_deletion(s):
    reads, stale = await race(s, lambda driver, key: driver.get(key), delete)
    assert stale == 0, summary(s, reads, stale)
    return summary(s, reads, stale)


async def race_with_leases_and_tags(s):
    reads, stale = await race(
        s, lambda driver, key: driver.get(key, tags=[key]), lambda driver, key: driver.send("invalidate", tags=[key])
    )
    assert stale == 0, summary(s, reads, stale)
    return summary(s, reads, stale)


async def race_with_get_and_set(s):
    """The control: without leases, the same test must find stale reads."""
    reads, stale = await race(s, lambda driver, key: driver.send("plain_get", key=key, ttl_ms=600_000), delete)
    assert stale > 0, f"the race is too weak to show the fault of GET and SET: {summary(s, reads, stale)}"
    return summary(s, reads, stale) + " (fails, as it must)"


async def pipelined_renewals_do_not_undo_deletions(s):
    """A batch renews its leases in one pipeline, which spans groups. This tests the server, and needs no client."""

    async def keep_renewing(tokens):
        while not deleted.is_set():
            await pipeline(s.target.nodes[0], [("CACHE.RENEW", key, token, LONG_MS) for key, token in tokens.items()])

    for batch in range(10):
        keys = [s.name(f"{batch}:{index}") for index in range(6)]
        tokens = {key: await s.take_lease(key) for key in keys}
        deleted = asyncio.Event()
        renewals = asyncio.create_task(keep_renewing(tokens))
        for key in keys:
            await s.command("DEL", key)
        deleted.set()
        await renewals
        for key, token in tokens.items():
            equal(await s.command("CACHE.SET", key, "old", "FILL", token), None, "the reply to a fill after DEL")


RACES = [race_with_leases_and_deletion, race_with_leases_and_tags, race_with_get_and_set]
