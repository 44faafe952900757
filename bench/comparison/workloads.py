"""The throughput and latency workloads. Each runs clients against a target, and returns its metrics."""

import csv
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from . import Failure

CONNECTIONS, VALUE_BYTES = 64, 100
# valkey-benchmark substitutes 12 digits, which gives the same 16-byte keys as those of quorate-bench.
KEY = "0000__rand_int__"
GET, SET = ["GET", KEY], ["SET", KEY, "__data__"]
MGET, MSET = ["MGET", *[KEY] * 10], ["MSET", *[KEY, "__data__"] * 10]
# A client fails if it exceeds its duration by this much.
OVERRUN_S_MAX = 15
LOAD_WARMUP_S = 0.1


class Clients:
    """Runs clients on the client machine. The metric `requests` includes a warm-up, as the servers' CPU time does."""

    def __init__(self, machine, keys, duration_s, rate):
        self.machine, self.keys, self.duration_s, self.rate = machine, keys, duration_s, rate

    def benchmark_command(self, target):
        return ["valkey-benchmark", "-h", target.host, "-p", target.port, "-r", self.keys, "-d", VALUE_BYTES]

    def fill(self, target):
        """Writes every key, so that no read misses."""
        # valkey-benchmark ends after the given number of replies, whichever requests are then still in flight. With
        # one connection, those cannot be requests for keys that have not been written.
        options = ["-c", 1, "-P", 1000, "-n", self.keys, "--sequential", "-q"]
        self.machine.start("fill", *self.benchmark_command(target), *options, *SET).finish(60 + self.keys / 1000)

    def start_benchmark(self, name, target, command, connections, pipeline=1):
        """Starts valkey-benchmark, and returns a function that waits for its metrics."""
        waitaof = target.system.waitaof and command in (SET, MSET)
        options = ["-c", connections, "-P", pipeline, "--duration", self.duration_s, "--csv", "--"]
        suffix = [";", "WAITAOF", 1, 1, 0] if waitaof else []
        process = self.machine.start(name, *self.benchmark_command(target), *options, *command, *suffix)

        def finish():
            row = next(csv.DictReader(process.finish(self.duration_s + OVERRUN_S_MAX).splitlines()), {})
            # valkey-benchmark counts WAITAOF as a request.
            per_second = float(row.get("rps", 0)) / (2 if waitaof else 1)
            if not per_second > 0:
                raise Failure("valkey-benchmark completed no request")
            return {"per_second": per_second, "p99_ms": float(row["p99_latency_ms"])}

        return finish

    def benchmark(self, target, command, pipeline=1):
        per_second = self.start_benchmark("benchmark", target, command, CONNECTIONS, pipeline)()["per_second"]
        return {"per_second": per_second, "requests": per_second * self.duration_s}

    def readers_beside_writers(self, target):
        finish_writers = self.start_benchmark("writers", target, SET, CONNECTIONS // 2)
        finish_readers = self.start_benchmark("readers", target, GET, CONNECTIONS // 2)
        try:
            readers = finish_readers()
        except Failure:
            self.machine.call("remove", "writers")
            raise
        return {**readers, "writes_per_second": finish_writers()["per_second"]}

    def ioredis(self, target, write_percent):
        arguments = (target.host, target.port, self.duration_s, CONNECTIONS, write_percent, self.keys, VALUE_BYTES)
        process = self.machine.start("ioredis", "node", "../ioredis-load.js", *arguments)
        return json.loads(process.finish(self.duration_s + OVERRUN_S_MAX))

    def load(self, target, duration_s, *options):
        """Runs quorate-bench, and returns the results of its only kind of operation."""
        command = (
            f"quorate-bench load resp --endpoint {target.host}:{target.port} --no-fill --keys {self.keys}"
            f" --value-size {VALUE_BYTES} --warmup {LOAD_WARMUP_S * 1000:.0f}ms --duration {duration_s * 1000:.0f}ms"
        )
        process = self.machine.start("load", *command.split(), "--json", "-", *options)
        run = json.loads(process.finish(duration_s + OVERRUN_S_MAX))["runs"][0]
        if run["errors"] or run["unsent"] or not run["operations"]:
            raise Failure(f"{run['errors']} requests failed and {run['unsent']} were not sent: {run['error_samples']}")
        return run["operations"][0]

    def lease_reads(self, target):
        consistency = ("--consistency", "lease") if target.system.lease_reads else ()
        row = self.load(target, self.duration_s, "--connections", CONNECTIONS, "--read-ratio", 1, *consistency)
        return {"per_second": row["per_second"], "requests": row["per_second"] * (self.duration_s + LOAD_WARMUP_S)}

    def latency_at_rate(self, target, read_ratio):
        # The percentiles of the tail need more requests than a throughput does.
        options = ("--connections", CONNECTIONS, "--rate", self.rate, "--read-ratio", read_ratio)
        return percentiles(self.load(target, 2 * self.duration_s, *options))

    def single_client(self, target, read_ratio):
        return percentiles(self.load(target, self.duration_s / 2, "--connections", 1, "--read-ratio", read_ratio))


def percentiles(row):
    latencies = {f"{percentile}_ms": row[f"{percentile}_us"] / 1000 for percentile in ("p50", "p99", "p999")}
    return {"per_second": row["per_second"], **latencies}


@dataclass(frozen=True)
class Workload:
    # A title may refer to the settings of the run.
    title: str
    run: Callable
    # Only valkey-benchmark can send WAITAOF, and only writes need it.
    with_waitaof: bool = False


THROUGHPUT = {
    "ioredis-50": Workload("ioredis, 50 % writes", partial(Clients.ioredis, write_percent=50)),
    "ioredis-10": Workload("ioredis, 10 % writes", partial(Clients.ioredis, write_percent=10)),
    "set": Workload("`SET`", partial(Clients.benchmark, command=SET), True),
    "set-pipeline-16": Workload("`SET`, pipeline 16", partial(Clients.benchmark, command=SET, pipeline=16), True),
    "mset-10": Workload("`MSET` of 10 keys", partial(Clients.benchmark, command=MSET), True),
    "get": Workload("`GET`", partial(Clients.benchmark, command=GET)),
    "get-lease": Workload("`GET`, `lease` reads", Clients.lease_reads),
    "get-pipeline-16": Workload("`GET`, pipeline 16", partial(Clients.benchmark, command=GET, pipeline=16)),
    "mget-10": Workload("`MGET` of 10 keys", partial(Clients.benchmark, command=MGET)),
    "get-beside-set": Workload("`GET` beside writers", Clients.readers_beside_writers, True),
}
LATENCY = {
    "set-rate": Workload("`SET` at {rate:,}/s", partial(Clients.latency_at_rate, read_ratio=0)),
    "get-rate": Workload("`GET` at {rate:,}/s", partial(Clients.latency_at_rate, read_ratio=1)),
    "set-single": Workload("`SET`, one client", partial(Clients.single_client, read_ratio=0)),
    "get-single": Workload("`GET`, one client", partial(Clients.single_client, read_ratio=1)),
}
WORKLOADS = {**THROUGHPUT, **LATENCY}
