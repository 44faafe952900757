"""Measures throughput and latency, and pairs each throughput with that of the baseline."""

import time

from . import Failure, systems
from .workloads import THROUGHPUT, WORKLOADS

SETTLE_S_MAX, SETTLE_INTERVAL_S = 3, 0.1
# Heartbeats keep three idle nodes well below this share of a core, and a snapshot or an AOF rewrite exceeds it.
IDLE_CORES_MAX = 0.35
RATE_OF_RATIO = {"ratio": "per_second", "writes_ratio": "writes_per_second"}


class Session:
    """The baseline and some other systems, which are started once for all workloads of a repeat."""

    def __init__(self, machines, clients, others, record):
        self.baseline = systems.baseline(machines)
        self.clients, self.others, self.record = clients, others, record

    def run(self, workloads, with_baseline_latency):
        for system in (self.baseline, *self.others):
            system.start()
            self.clients.fill(system.targets()[0])
        for name in workloads:
            measured = [system for system in self.others if WORKLOADS[name].with_waitaof or not system.waitaof]
            targets = [target for system in measured for target in system.targets()]
            if name in THROUGHPUT:
                self.measure_around_baseline(name, targets)
                continue
            for target in targets + (self.baseline.targets() if with_baseline_latency else []):
                self.record.add(target.name, name, self.measure(name, target))

    def measure_around_baseline(self, name, targets):
        """Measures the baseline between the one or two targets, because the speed of a shared machine drifts."""
        order = [*targets[:1], *self.baseline.targets(), *targets[1:]]
        results = {target.name: self.measure(name, target) for target in order}
        baseline = results[systems.BASELINE]
        for system, metrics in results.items():
            for ratio, rate in RATE_OF_RATIO.items():
                if metrics is not baseline and rate in metrics and rate in baseline:
                    metrics[ratio] = metrics[rate] / baseline[rate]
            self.record.add(system, name, metrics)

    def measure(self, name, target):
        system = target.system
        try:
            self.settle()
            leadership, cpu_before_s = system.leadership(), system.cpu_seconds()
            metrics = WORKLOADS[name].run(self.clients, target)
            if requests := metrics.pop("requests", None):
                metrics["cpu_us"] = (system.cpu_seconds() - cpu_before_s) * 1e6 / requests
            if system.leadership() != leadership:
                raise Failure("the leadership changed during the measurement")
            return metrics
        except Failure as failure:
            return {"failure": str(failure)}

    def settle(self):
        """Waits until the servers are idle, so that the background work of one does not slow another."""
        deadline = time.monotonic() + SETTLE_S_MAX
        while time.monotonic() < deadline:
            before_s = self.cpu_seconds()
            time.sleep(SETTLE_INTERVAL_S)
            if self.cpu_seconds() - before_s <= IDLE_CORES_MAX * SETTLE_INTERVAL_S:
                return

    def cpu_seconds(self):
        return sum(system.cpu_seconds() for system in (self.baseline, *self.others))
