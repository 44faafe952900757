"""The application of the soak test, which uses Quorate's Python client with its default settings.

    load.py SECONDS VALUES_PER_SECOND SHORT_TTL_SECONDS CA_FILE ENDPOINT…

The token is in QUORATE_TOKEN. A call that fails and a reply that is wrong both end the program with an error. Otherwise
it prints its counts as JSON.
"""

import asyncio
import hashlib
import itertools
import json
import os
import random
import sys
import time
from collections import Counter

from quorate.asyncio import Client

VALUE_BYTES = 4000
BATCH_VALUES = 20
WRITERS = 4
COUNTERS = 4
# These rates are for each task.
INCREMENTS_PER_SECOND, READS_PER_SECOND, PERMANENT_KEYS_PER_SECOND = 10, 50, 10


def value_of(key):
    """Returns incompressible bytes, from which a reader can check that they belong to this key."""
    return hashlib.shake_128(key.encode()).digest(VALUE_BYTES)


class Load:
    def __init__(self, client, seconds):
        self.client = client
        self.seconds = seconds
        self.started = time.monotonic()
        self.counts = Counter()
        self.longest_call_s = 0
        # The last batch of each writer that the cluster has acknowledged.
        self.last_batches = {}

    async def paced(self, per_second):
        """Yields 0, 1, 2… at this rate until the end of the run. A task that is behind catches up."""
        for number in itertools.count():
            await asyncio.sleep(self.started + number / per_second - time.monotonic())
            if time.monotonic() >= self.started + self.seconds:
                return
            yield number

    async def timed(self, call):
        started = time.monotonic()
        result = await call
        self.longest_call_s = max(self.longest_call_s, time.monotonic() - started)
        return result

    async def write_values(self, writer, per_second, short_ttl_s):
        """Every fifth batch expires soon. The rest outlives the run, so only eviction can remove it."""
        async for batch in self.paced(per_second / BATCH_VALUES):
            keys = [f"value:{writer}:{batch}:{number}" for number in range(BATCH_VALUES)]
            ttl_s = short_ttl_s if batch % 5 == 0 else 2 * self.seconds
            await self.timed(self.client.set_many({key: value_of(key) for key in keys}, ttl=ttl_s))
            self.last_batches[writer] = batch
            self.counts["values"] += BATCH_VALUES

    async def read_values(self):
        async for _ in self.paced(READS_PER_SECOND):
            writer = random.randrange(WRITERS)
            batch = random.randint(0, self.last_batches.get(writer, 0))
            key = f"value:{writer}:{batch}:{random.randrange(BATCH_VALUES)}"

            entry = await self.timed(self.client.get(key))
            assert entry is None or entry.value == value_of(key), f"{key} has another value"
            self.counts["misses" if entry is None else "hits"] += 1

    async def count(self, key):
        """Only this task increments the key, so each reply shows whether an increment was lost or repeated."""
        async for earlier in self.paced(INCREMENTS_PER_SECOND):
            total = await self.timed(self.client.increment(key))
            assert total == earlier + 1, f"{key} is {total} after {earlier + 1} increments"
            self.counts[key] = total

    async def write_permanent_keys(self):
        async for number in self.paced(PERMANENT_KEYS_PER_SECOND):
            await self.timed(self.client.set(f"permanent:{number}", number, if_absent=True))
            self.counts["permanent"] += 1

    async def check_keys_without_ttl(self, counters):
        for key in counters:
            entry = await self.client.get(key)
            assert entry and entry.value == self.counts[key], f"{key} is {entry}, and not {self.counts[key]}"

        stored = {entry.key: entry.value async for entry in self.client.scan("permanent:", page_size=1000)}
        expected = {f"permanent:{number}": number for number in range(self.counts["permanent"])}
        assert stored == expected, f"{len(stored)} of {len(expected)} permanent keys are left, or one has changed"


async def main(seconds, values_per_second, short_ttl_s, ca_file, *endpoints):
    async with Client(endpoints, ca_file=ca_file, token=os.environ["QUORATE_TOKEN"]) as client:
        load = Load(client, float(seconds))
        counters = [f"counter:{number}" for number in range(COUNTERS)]
        async with asyncio.TaskGroup() as tasks:
            for writer in range(WRITERS):
                tasks.create_task(load.write_values(writer, float(values_per_second) / WRITERS, float(short_ttl_s)))
            for key in counters:
                tasks.create_task(load.count(key))
            tasks.create_task(load.read_values())
            tasks.create_task(load.write_permanent_keys())

        await load.check_keys_without_ttl(counters)
    print(json.dumps({**load.counts, "longest_call_s": round(load.longest_call_s, 2)}))


asyncio.run(main(*sys.argv[1:]))
