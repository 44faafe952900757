"""The throughput and latency workloads. Each runs clients against a system, and returns its metrics."""

import csv
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from . import Failure
from .machines import Machine

CONNECTIONS, VALUE_BYTES, PIPELINE = 64, 100, 16
# valkey-benchmark substitutes 12 digits, which gives the same 16-byte keys as those of quorate-bench.
KEY = "0000__rand_int__"
# valkey-benchmark replaces __data__ with a value.
MGET, MSET = ["MGET", *[KEY] * 10], ["MSET", *[KEY, "__data__"] * 10]
# A rate limiter with a fixed window.
LIMITER = "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n"
SCRIPT = ["EVAL", LIMITER, 1, "rate__rand_int__"]
# This command waits without a timeout until one replica has received the writes.
WAIT = ["WAIT", 1, 0]
# Keys are chosen from so many that almost every one is new. None expires during a run.
NEW_KEYS, NEW_KEY = 1_000_000_000, ["SET", KEY, "__data__", "EX", 3600]
# The memory limit in the workload full-cache.
FULL_CACHE_BYTES = 32 << 20
# A cache counts as full if it evicts this many keys for each new one.
FULL_CACHE_EVICTED_MIN = 0.8
# A client fails if it exceeds its duration by this much.
OVERRUN_S_MAX = 15
WARMUP_S = 0.25
# The timeout for writing all keys assumes at least this rate.
FILL_KEYS_PER_SECOND_MIN = 500
# quorate-bench counts a miss as an error, and lists each distinct message once.
MISS = "a key that was written is missing"


@dataclass(frozen=True)
class Clients:
    """Runs clients on the client machine. The metric `requests` includes a warm-up, as the servers' CPU time does."""

    machine: Machine
    keys: int
    duration_s: int
    # The requests per second of the workload latency.
    rate: int
    warmup_s: float = WARMUP_S

    def load(self, system, protocol, options, duration_s, timeout_s=OVERRUN_S_MAX, expiring=False, endpoints=None):
        """Runs quorate-bench, and returns its results by operation: `get`, `set` and `all`.

        The connections are spread over the `endpoints`, by default all of the system's.
        If keys are `expiring`, a miss counts towards the throughput of `all`, but has no latency.
        """
        command = ["quorate-bench", "load", protocol, "--json", "-", "--keys", self.keys, "--value-size", VALUE_BYTES]
        command += ["--warmup", f"{self.warmup_s * 1000:.0f}ms", "--duration", f"{duration_s * 1000:.0f}ms", *options]
        command += [f"--endpoint={endpoint}" for endpoint in endpoints or system.endpoints(protocol)]
        command += ["--wait"] if system.wait else []
        run = json.loads(self.machine.start("load", *command).finish(duration_s + timeout_s))["runs"][0]
        misses = run["errors"] if expiring and run["error_samples"] == [MISS] else 0
        if run["errors"] > misses or run["unsent"]:
            raise Failure(f"{run['errors']} requests failed and {run['unsent']} were not sent: {run['error_samples']}")
        if not run["operations"]:
            raise Failure(f"no request completed in {duration_s} s")
        total = {**run["operations"][-1], "per_second": run["operations"][-1]["per_second"] + misses / duration_s}
        return {**{row["operation"]: row for row in run["operations"]}, "all": total}

    def fill(self, system):
        """Writes every key, which quorate-bench does before it reads."""
        timeout_s = OVERRUN_S_MAX + self.keys / FILL_KEYS_PER_SECOND_MIN
        self.load(system, system.protocol, ["--read-ratio", 1], WARMUP_S, timeout_s)

    def throughput(self, system, read_ratio, pipeline=1, distribution="uniform", http=False):
        options = ["--no-fill", "--connections", CONNECTIONS, "--pipeline", pipeline]
        options += ["--read-ratio", read_ratio, "--distribution", distribution]
        protocol = system.http_protocol if http else system.protocol
        per_second = self.load(system, protocol, options, self.duration_s)["all"]["per_second"]
        return {"per_second": per_second, "requests": per_second * (self.duration_s + self.warmup_s)}

    def latency(self, system):
        options = ["--no-fill", "--connections", CONNECTIONS, "--rate", self.rate, "--read-ratio", 0.5]
        # The percentiles of the tail need more requests than a throughput does.
        return percentiles(self.load(system, system.protocol, options, 2 * self.duration_s))

    def one_client(self, system):
        options = ["--no-fill", "--connections", 1, "--read-ratio", 0.5]
        leader = f"{system.leader_host()}:{system.port}"
        return percentiles(self.load(system, system.protocol, options, self.duration_s, endpoints=[leader]))

    def benchmark(self, options, command):
        """Runs valkey-benchmark, and returns its results by the names of its CSV columns."""
        return self.finish_benchmark(self.start_benchmark("benchmark", options, command))

    def start_benchmark(self, name, options, command):
        options = [*options, "--duration", self.duration_s, "--csv", "--"]
        return self.machine.start(name, "valkey-benchmark", *options, *command)

    def finish_benchmark(self, process):
        # In cluster mode, a list of the nodes precedes the table.
        lines = [line for line in process.finish(self.duration_s + OVERRUN_S_MAX).splitlines() if line.startswith('"')]
        row = next(csv.DictReader(lines), {})
        if not float(row.get("rps", 0)) > 0:
            raise Failure("valkey-benchmark completed no request")
        return row

    def valkey_benchmark(self, system, command):
        waits = system.wait and command is not MGET
        options = ["-h", system.leader_host(), "-p", system.port, "-r", self.keys, "-d", VALUE_BYTES]
        suffix = [";", *WAIT] if waits else []
        row = self.benchmark([*options, "-c", CONNECTIONS], [*command, *suffix])
        # valkey-benchmark counts WAIT as a request.
        per_second = float(row["rps"]) / (2 if waits else 1)
        return {"per_second": per_second, "requests": per_second * self.duration_s}

    def new_keys(self, system):
        """Writes new keys in pipelines. The metric `evicted` is the number of evicted keys for each write."""
        options = ["-h", system.leader_host(), "-p", system.port, "-r", NEW_KEYS, "-d", VALUE_BYTES, "-c", CONNECTIONS]
        evicted_before = system.evicted_keys()

        if system.wait:
            # The leading number repeats the SET, so that one WAIT follows a whole pipeline.
            row = self.benchmark(options, [PIPELINE, *NEW_KEY, ";", *WAIT])
            # valkey-benchmark counts WAIT as a request.
            per_second = float(row["rps"]) * PIPELINE / (PIPELINE + 1)
        else:
            per_second = float(self.benchmark([*options, "-P", PIPELINE], NEW_KEY)["rps"])

        requests = per_second * self.duration_s
        evicted = system.evicted_keys() - evicted_before
        return {"per_second": per_second, "requests": requests, "evicted": evicted / requests}

    def empty_cache(self, system):
        system.flush()

    def fill_cache(self, system):
        """Sets a small memory limit, and writes until the cache evicts a key for almost every new one."""
        system.flush()
        system.limit_memory(FULL_CACHE_BYTES)

        written_bytes = 0
        while (result := self.new_keys(system))["evicted"] < FULL_CACHE_EVICTED_MIN:
            if written_bytes > 2 * FULL_CACHE_BYTES:
                raise Failure(f"the cache should be full, but evicted only {result['evicted']:.2f} keys for each write")
            written_bytes += result["requests"] * VALUE_BYTES

    def ioredis(self, system):
        # 50 is the percentage of writes.
        arguments = (system.leader_host(), system.port, self.duration_s, CONNECTIONS, 50, self.keys, VALUE_BYTES)
        process = self.machine.start("ioredis", "node", "../ioredis-load.js", *arguments)
        return json.loads(process.finish(self.duration_s + OVERRUN_S_MAX))


def percentiles(rows):
    if "set" not in rows or "get" not in rows:
        raise Failure("too few requests for a latency; raise --rate or --duration")
    return {f"{kind}_{p}_ms": rows[kind][f"{p}_us"] / 1000 for kind in ("set", "get") for p in ("p50", "p99")}


@dataclass(frozen=True)
class Workload:
    title: str
    run: Callable
    supports: Callable = lambda system: True
    # This function runs before the measurement, with the same arguments as `run`.
    prepare: Callable = lambda clients, system: None


def generated(title, **options):
    """Returns a workload of quorate-bench."""
    return Workload(title, partial(Clients.throughput, **options))


def over_http(title, read_ratio):
    run = partial(Clients.throughput, read_ratio=read_ratio, http=True)
    return Workload(title, run, lambda system: system.http_protocol)


def repeated(title, command):
    return Workload(title, partial(Clients.valkey_benchmark, command=command), lambda system: system.protocol == "resp")


def of_new_keys(title, prepare):
    return Workload(title, Clients.new_keys, lambda system: system.protocol == "resp", prepare)


THROUGHPUT = {
    "set": generated("Writes", read_ratio=0),
    "get": generated("Reads", read_ratio=1),
    "http": over_http("HTTP, half writes", read_ratio=0.5),
    "zipf": generated("Popular keys, half writes", read_ratio=0.5, distribution="zipfian"),
    "set-pipeline": generated("Pipelined writes", read_ratio=0, pipeline=PIPELINE),
    "get-pipeline": generated("Pipelined reads", read_ratio=1, pipeline=PIPELINE),
    "zipf-set-pipeline": generated(
        "Popular keys, pipelined writes", read_ratio=0, pipeline=PIPELINE, distribution="zipfian"
    ),
    "zipf-pipeline": generated(
        "Popular keys, pipelined, half writes", read_ratio=0.5, pipeline=PIPELINE, distribution="zipfian"
    ),
    "mset": repeated("`MSET` of 10 keys", MSET),
    "mget": repeated("`MGET` of 10 keys", MGET),
    "script": repeated("Rate-limit script", SCRIPT),
    # WAIT would block the only connection of ioredis.
    "ioredis": Workload(
        "ioredis, half writes", Clients.ioredis, lambda system: system.protocol == "resp" and not system.wait
    ),
}
LATENCY = {
    "latency": Workload("Latency", Clients.latency),
    "one-client": Workload("Latency of one client", Clients.one_client),
}
CACHE = {
    "new-keys": of_new_keys("Free memory", Clients.empty_cache),
    "full-cache": of_new_keys("Full cache", Clients.fill_cache),
}
# The `CACHE` workloads run last, because they delete the keys that the others read, and lower the memory limit.
WORKLOADS = {**THROUGHPUT, **LATENCY, **CACHE}
