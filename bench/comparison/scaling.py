"""The scaling experiment: the throughput of clusters of several sizes, with the same CPU limit for every server.

The limit imitates separate machines, because a further server brings its own CPU time instead of taking that of the
others. It is in force only during a measurement.
"""

import json
import time
from dataclasses import replace
from functools import partial

from . import Failure, Fatal, performance
from .pauses import PauseDetector
from .workloads import CONNECTIONS, FILL_KEYS_PER_SECOND_MIN, KEY, OVERRUN_S_MAX, VALUE_BYTES, Workload

NODES = (3, 5, 6, 9)
# The fraction of a shared machine's CPU time that the servers get in total. The rest is for the clients and
# the kernel.
SERVERS_SHARE = 2 / 3
# With more than this share of a core for each server, the single thread of a client would decide the result.
CPU_PERCENT_MAX = 25
# A server that has used its quota stands still for the rest of the period, which must be far below an election timeout.
CPU_PERIOD_US = 10_000
# Linux accepts no quota below 1 ms.
CPU_PERCENT_MIN = 100 * 1000 // CPU_PERIOD_US
# The TTL of the keys that are written during a measurement.
TTL_MS = 500
# Limited servers are slow to accept their connections, and the first keys must have begun to expire.
WARMUP_S = 1
# So many that a key expires before it is written again, whatever the throughput.
WRITTEN_KEYS = 100_000_000
# How long the CPU time of the idle cluster is measured.
IDLE_S = 2
# The workload of the Go client, which has keys of its own.
DISCOVERY = "discovery"
# These workloads need neither quorate-bench nor the keys that it writes first.
WITHOUT_GENERATOR = {DISCOVERY, "set-per-node", "set-by-slot"}


def cpu_percent(cores, nodes):
    """Returns the limit at which the largest cluster fits the machine. Runs with fewer nodes get the same limit."""
    return min(CPU_PERCENT_MAX, round(100 * cores * SERVERS_SHARE / max(*NODES, *nodes)))


def check_cpu_limits(machines, percent):
    """Detects a machine that cannot limit a process before any cluster starts."""
    for machine in machines.servers:
        process = machine.start("limited", "sleep", 60)
        try:
            process.call("limit_cpu", percent * CPU_PERIOD_US // 100, CPU_PERIOD_US)
        except Failure as failure:
            raise Fatal(
                f"cannot limit a server's CPU time on {failure}; --scaling needs root and a writable /sys/fs/cgroup"
                " (in a container, --privileged), and with cgroup v2: echo +cpu > /sys/fs/cgroup/cgroup.subtree_control"
            ) from None
        process.call("remove")


def generated(clients, system, read_ratio, protocol="protocol"):
    """Runs quorate-bench with the protocol that this attribute of the system names."""
    if read_ratio == 0:
        clients = replace(clients, keys=WRITTEN_KEYS)
    options = ["--no-fill", "--connections", CONNECTIONS * len(system.hosts), "--read-ratio", read_ratio]
    row = clients.load(system, getattr(system, protocol), options, clients.duration_s, expiring=read_ratio < 1)["all"]
    return metrics(clients, row["per_second"], row["p50_us"] / 1000, row["p99_us"] / 1000)


def set_per_node(clients, system):
    """Runs a valkey-benchmark for each node. It reports no latency, because their percentiles cannot be combined."""
    options = ["-p", system.port, "-r", WRITTEN_KEYS, "-d", VALUE_BYTES, "-c", CONNECTIONS, "--warmup", WARMUP_S]
    processes = []
    for seed, host in enumerate(system.hosts, 1):
        command = ["SET", KEY, "__data__", "PX", TTL_MS]
        processes.append(clients.start_benchmark(f"benchmark-{seed}", [*options, "-h", host, "--seed", seed], command))

    per_second = sum(float(clients.finish_benchmark(process)["rps"]) for process in processes)
    return {"per_second": per_second, "requests": per_second * (clients.duration_s + WARMUP_S)}


def set_by_slot(clients, system):
    """Runs valkey-benchmark, because quorate-bench sends no TTL and Valkey has no default for it."""
    host, port = system.endpoints(system.cluster_protocol)[0].split(":")
    options = ["--cluster", "-h", host, "-p", port, "-r", WRITTEN_KEYS, "-d", VALUE_BYTES]
    options += ["-c", CONNECTIONS * len(system.hosts), "--warmup", WARMUP_S]
    # In cluster mode, valkey-benchmark replaces {tag} with a hash tag whose slot belongs to the
    # connection's node.
    row = clients.benchmark(options, ["SET", "{tag}" + KEY, "__data__", "PX", TTL_MS])
    return metrics(clients, float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]))


def run_go_client(clients, system, options, timeout_s):
    options = [*options, "-keys", clients.keys, "-value-size", VALUE_BYTES, "-calls", CONNECTIONS * len(system.hosts)]
    # The client gets one address, and discovers the others.
    return clients.machine.start("load", "go-load", *options, system.endpoints("http")[0]).finish(timeout_s)


def with_discovery(clients, system):
    options = ["-warmup", f"{WARMUP_S}s", "-duration", f"{clients.duration_s}s"]
    row = json.loads(run_go_client(clients, system, options, clients.duration_s + OVERRUN_S_MAX))
    return {**metrics(clients, row["per_second"], row["p50_ms"], row["p99_ms"]), "hedge_percent": row["hedge_percent"]}


def metrics(clients, per_second, p50_ms, p99_ms):
    requests = per_second * (clients.duration_s + WARMUP_S)
    return {"per_second": per_second, "p50_ms": p50_ms, "p99_ms": p99_ms, "requests": requests}


def at_any_node(title, **options):
    # A node of Valkey Cluster forwards no request.
    return Workload(title, partial(generated, **options), lambda system: system.protocol != "resp-cluster")


def by_slot(title, run):
    return Workload(title, run, lambda system: system.cluster_protocol)


# They run in this order, so that the reads find their keys before any has expired.
WORKLOADS = {
    "get": at_any_node("Reads", read_ratio=1),
    "get-by-slot": by_slot("Reads by slot", partial(generated, read_ratio=1, protocol="cluster_protocol")),
    "http": at_any_node("HTTP, 10 % writes", read_ratio=0.9, protocol="http_protocol"),
    DISCOVERY: Workload("Go client with discovery, 10 % writes", with_discovery, lambda system: system.has_discovery),
    "set": at_any_node("Writes", read_ratio=0),
    "set-per-node": Workload(
        "Writes from a client for each node", set_per_node, lambda system: system.protocol == "resp"
    ),
    "set-by-slot": by_slot("Writes by slot", set_by_slot),
}


def sample_name(workload, nodes):
    return f"{workload}:{nodes}"


def measure(machines, clients, system, workloads, percent):
    """Starts the system, and yields the name and the metrics of its idle time and of each workload that it supports."""
    system.start()
    if set(workloads) - WITHOUT_GENERATOR:
        clients.fill(system)
    if DISCOVERY in workloads and system.has_discovery:
        run_go_client(clients, system, ["-fill"], OVERRUN_S_MAX + clients.keys / FILL_KEYS_PER_SECOND_MIN)
    clients, nodes = replace(clients, warmup_s=WARMUP_S), len(system.hosts)
    system.set_default_ttl(TTL_MS)
    yield sample_name("idle", nodes), measure_idle(system)
    detector = PauseDetector(machines)
    limit = partial(system.cpu_limit, percent * CPU_PERIOD_US // 100, CPU_PERIOD_US)
    for name, workload in WORKLOADS.items():
        if name in workloads and workload.supports(system):
            try:
                result = performance.measure_workload(clients, system, workload, detector, limit)
                result["limit_percent"] = 100 * result["cores"] / (nodes * percent / 100)
            except Failure as failure:
                result = {"failure": str(failure)}
            yield sample_name(name, nodes), result
            # The next workload must not pay for the expiry of this one's keys.
            time.sleep(TTL_MS / 1000)


def measure_idle(system):
    """Measures without the limit, which would hide any use above it."""
    performance.settle(system)
    started, before_s = time.monotonic(), system.cpu_seconds()
    time.sleep(IDLE_S)
    ended = time.monotonic()
    return {"idle_ms": (system.cpu_seconds() - before_s) * 1000 / (ended - started), **system.layout()}
