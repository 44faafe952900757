"""Measures the throughput and the latency of one system."""

import time
from contextlib import nullcontext

from . import Failure
from .pauses import PauseDetector
from .workloads import CACHE, WORKLOADS

SETTLE_S_MAX, SETTLE_INTERVAL_S = 3, 0.1
# Heartbeats keep an idle server well below this share of a core, and a snapshot or an AOF rewrite exceeds it.
IDLE_CORES_MAX = 0.12


def measure(machines, clients, system, workloads):
    """Starts the system, and yields the name and the metrics of each workload that it supports."""
    system.start()
    # The CACHE workloads write new keys. All others need the keys to exist.
    if set(workloads) - CACHE.keys():
        clients.fill(system)
    detector = PauseDetector(machines)
    for name, workload in WORKLOADS.items():
        if name in workloads and workload.supports(system):
            try:
                workload.prepare(clients, system)
                yield name, measure_workload(clients, system, workload, detector)
            except Failure as failure:
                yield name, {"failure": str(failure)}


def measure_workload(clients, system, workload, detector, cpu_limit=nullcontext):
    settle(system)
    leadership = system.leadership()
    counted_before = system.counters()
    with cpu_limit():
        started, cpu_before_s = time.monotonic(), system.cpu_seconds()
        # The detector reports the fraction of the time in which a machine stood still, as under a busy
        # hypervisor.
        paused_share = detector.begin()
        metrics = workload.run(clients, system)
        cpu_s = system.cpu_seconds() - cpu_before_s
        metrics["cores"] = cpu_s / (time.monotonic() - started)
    if detector.available:
        metrics["paused"] = paused_share()
    if requests := metrics.pop("requests", None):
        metrics["cpu_us"] = cpu_s * 1e6 / requests
        metrics.update({name: (count - counted_before[name]) / requests for name, count in system.counters().items()})
    if system.leadership() != leadership:
        raise Failure("the leadership changed during the measurement")
    return metrics


def settle(system):
    """Waits until the servers are idle, so that the background work of one workload does not slow the next."""
    deadline = time.monotonic() + SETTLE_S_MAX
    while time.monotonic() < deadline:
        before_s = system.cpu_seconds()
        time.sleep(SETTLE_INTERVAL_S)
        if system.cpu_seconds() - before_s <= IDLE_CORES_MAX * max(3, len(system.servers)) * SETTLE_INTERVAL_S:
            return
