"""A workload of increments, compare-and-swaps, cross-group transactions and shared reads from all clients at once.

It records every call in a history, and finally checks that the history is linearizable and that each acknowledged write
was applied exactly once.
"""

import asyncio
import binascii
import collections
import itertools
import json
import time

from compat.packages.harness import equal, until
from compat.packages.values import decode_value, encode_value
from support.processes import run

COUNTER, REGISTER = "counter", "register"
# A worker pauses for this long after each iteration, so that the clients leave CPU time for the nodes.
PAUSE_SECONDS = 0.05
# Go and Rust share a request only while several others are in flight.
CONCURRENT_READS = 8


# `slots` is the cluster's list of slot ranges, each with the group that owns it.
def keys_in_two_groups(prefix, slots):
    """Returns two keys in different groups, unless the cluster has only one."""
    keys = [f"{prefix}-{index}" for index in range(100)]

    def group_of(key):
        slot = binascii.crc_hqx(key.encode(), 0) % 16_384
        return next(span["group"] for span in slots if span["first"] <= slot <= span["last"])

    return keys[0], max(keys[1:], key=lambda key: group_of(key) != group_of(keys[0]))


class Workload:
    """Each driver has a worker for each kind of write, and one for shared reads. Any error of a call fails the workload.

    A transaction increments two accounts, which must therefore be equal in its result. The history has each account
    as a counter of its own. If they are linearizable and always equal, the transactions are strictly serializable.

    All clients use the same counter and register. They use the same accounts only with `shares_accounts`.
    """

    def __init__(self, drivers, slots, shares_accounts):
        self.drivers = drivers
        self.accounts = {name: keys_in_two_groups("shared" if shares_accounts else name, slots) for name in drivers}
        self.history = []
        self.writes = collections.Counter()
        self.calls = collections.Counter()
        self.longest_wait = collections.defaultdict(float)
        self.iterations = {}
        self.swap_ids = itertools.count()
        self.is_stopping = False
        self.workers = []

    async def start(self):
        driver = next(iter(self.drivers.values()))
        span, result = await self.call(None, driver, "kv_set", key=REGISTER, value=encode_value("0"))
        self.record(span, REGISTER, "set", {"value": "0", "ttl_ms": None}, written(result["version"]))
        await self.increment(None, driver)

        for client, each in self.drivers.items():
            reads = [self.read_concurrently] if each.scenario.target.has("shared reads") else []
            for work in (self.increment, self.swap, self.transact, *reads):
                self.iterations[client, work] = 0
                self.workers.append(asyncio.create_task(self.keep_working(client, work)))

    async def keep_working(self, client, work):
        while not self.is_stopping:
            try:
                await work(client, self.drivers[client])
            except Exception as error:
                error.add_note(f"with {client}")
                raise
            self.iterations[client, work] += 1
            await asyncio.sleep(PAUSE_SECONDS)

    async def progress(self, iterations):
        """Returns when every worker has completed this many further iterations."""
        before = dict(self.iterations)

        def has_progressed(count):
            for worker in self.workers:
                if worker.done():
                    worker.result()
            return all(self.iterations[worker] >= before[worker] + count for worker in before)

        # Each iteration is a step of its own, so that only the clients' timeout limits the waits.
        try:
            for count in range(1, iterations + 1):
                await until(lambda: has_progressed(count), "another iteration of every worker")
        except AssertionError as error:
            error.add_note(self.report())
            raise

    async def stop(self):
        self.is_stopping = True
        await asyncio.gather(*self.workers)

    def cancel(self):
        for worker in self.workers:
            worker.cancel()

    async def call(self, client, driver, op, **fields):
        """Returns the times of the call and of its return, and its result."""
        return await self.follow(client, op, time.monotonic_ns(), driver.send(op, **fields))

    async def follow(self, client, op, start, call):
        result = await call
        end = time.monotonic_ns()

        self.calls[client] += 1
        self.longest_wait[client, op] = max(self.longest_wait[client, op], (end - start) / 1e9)
        return {"call_ns": start, "return_ns": end}, result

    def record(self, span, key, op, request, result):
        # No call has an unknown outcome, so the checker does not need to know which worker made it.
        caller = {"client": len(self.history), "process": len(self.history), "node": 0}
        self.history.append(
            caller | span | {"key": key, "op": op, "in": request, "out": result, "outcome": "ok", "time_ms": None}
        )

    async def read(self, client, driver, key):
        return self.record_read(key, *await self.call(client, driver, "kv_get", key=key))

    async def read_concurrently(self, client, driver):
        keys = [COUNTER, REGISTER] * (CONCURRENT_READS // 2)
        start = time.monotonic_ns()
        calls = driver.send_at_once([{"op": "kv_get", "key": key} for key in keys])
        results = await asyncio.gather(*(self.follow(client, "kv_get", start, call) for call in calls))

        # The checker's search doubles with each concurrent read of one version. These reads have the same start, so
        # if the first to return a result is linearizable, the others with that result are too.
        earliest = {}
        for key, (span, entry) in sorted(zip(keys, results), key=lambda read: read[1][0]["return_ns"]):
            earliest.setdefault((key, entry["version"], str(entry["value"])), (key, span, entry))
        for read in earliest.values():
            self.record_read(*read)

    def record_read(self, key, span, entry):
        seen = {"value": str(decode_value(entry["value"])), "version": int(entry["version"])}
        self.record(span, key, "get", "linearizable", {"read": seen})
        return seen["value"], seen["version"]

    async def increment(self, client, driver):
        span, value = await self.call(client, driver, "kv_incr", key=COUNTER, by="1")
        self.record(span, COUNTER, "incr", {"by": 1}, written(value=value))
        self.writes[COUNTER] += 1

    async def swap(self, client, driver):
        """The register has the number of successful swaps, and a suffix that makes each value unique."""
        old, version = await self.read(client, driver, REGISTER)
        new = f"{count_in(old) + 1}/{next(self.swap_ids)}"
        span, result = await self.call(
            client, driver, "kv_cas", key=REGISTER, version=str(version), value=encode_value(new)
        )
        output = written(result["version"]) if result else {"mismatch": {"current": None}}
        # The records have the format of the checker, a program that tests a history for linearizability.
        self.record(span, REGISTER, "cas", {"expect": {"version": version}, "value": new}, output)
        self.writes[REGISTER] += bool(result)

    async def transact(self, client, driver):
        operations = [{"op": "incr", "key": key, "by": "1"} for key in self.accounts[client]]
        span, result = await self.call(client, driver, "kv_txn", compare=[], then=operations, **{"else": []})
        first, second = result["results"]
        assert result["succeeded"] and "ok" in first and first == second, f"a transaction is not atomic: {result}"
        for key in self.accounts[client]:
            self.record(span, key, "incr", {"by": 1}, written(value=first["ok"]))
            self.writes[key] += 1

    async def check(self, checker, directory):
        """Checks that each acknowledged write was applied exactly once, and that the history is linearizable.

        `checker` is a command that takes the file of the history as its last argument.
        """
        driver = next(iter(self.drivers.values()))
        for key, count in self.writes.items():
            value, _ = await self.read(None, driver, key)
            equal(count_in(value), count, f"the number of writes to {key}")

        file = directory / "history.log"
        operations = sorted(self.history, key=lambda operation: operation["call_ns"])
        file.write_text("".join(json.dumps(operation) + "\n" for operation in operations))
        await asyncio.to_thread(run, *checker, file)

    def report(self):
        lines = []
        for client in self.drivers:
            waits = [f"{op} {self.longest_wait[client, f'kv_{op}']:.2f} s" for op in ("get", "incr", "cas", "txn")]
            lines.append(f"  {client}: {self.calls[client]} calls, longest waits: {', '.join(waits)}")
        return "\n".join(lines)


def count_in(value):
    return int(value.split("/")[0])


def written(version=None, value=None):
    return {"written": {"version": version and int(version), "created": None, "value": value}}
