"""Detects pauses of the machines, such as those in which a hypervisor runs another guest.

A pause delays requests through no fault of the system under test, so the tables and charts mark the latency percentiles
that pauses have affected. `probe.py pauses` does the measuring on each machine.
"""

import time

from .machines import wait_until

QUANTILES = {"p50": 0.5, "p99": 0.99}


class PauseDetector:
    """Watches the machines until they are reset. It needs the privilege of real-time scheduling."""

    def __init__(self, machines):
        self.probes = [machine.start("pauses", "python3", "../probe.py", "pauses") for machine in machines.distinct]
        states = [wait_until("the pause detector", lambda probe=probe: lines(probe), [probe]) for probe in self.probes]
        self.available = all(state[0] == "watching" for state in states)

    def begin(self):
        """Returns a function that returns the share of the time from now on in which a machine was paused."""
        started, known = time.monotonic(), [len(lines(probe)) for probe in self.probes]

        def paused_share():
            elapsed_s = time.monotonic() - started
            return max(paused_seconds(lines(probe)[count:]) for probe, count in zip(self.probes, known)) / elapsed_s

        return paused_share


def lines(probe):
    return probe.call("output").splitlines()


def paused_seconds(reports):
    """Returns the time in which at least one CPU was paused. Each report has the start and the length of a pause."""
    total_s = counted_until = 0
    for start, length_s in sorted(tuple(map(float, report.split())) for report in reports):
        total_s += max(0, start + length_s - max(start, counted_until))
        counted_until = max(counted_until, start + length_s)
    return total_s


def affects(paused_share, metric):
    """Returns whether the requests that arrived during pauses are enough to decide a percentile, such as `set_p99_ms`."""
    return any(name in metric and paused_share >= 1 - quantile for name, quantile in QUANTILES.items())
