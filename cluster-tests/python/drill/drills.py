"""Defines and runs alert drills, which test a Prometheus alert and its runbook against a real fault.

A drill is a generator that takes a cluster and its Prometheus. It injects a fault and yields `Fault`. Once the alerts fire, it
is resumed, follows the runbook, and yields the remedy that it applied for each alert. Once they have cleared, it returns.
"""

import dataclasses
import time

from support.processes import wait_until

# The wait for an alert to fire or clear, in seconds. ALERT_MAX is divided by `scale`, like the durations in
# the alert rules (--speedup). SLACK is added for the nodes, whose timers are not scaled.
ALERT_MAX, SLACK = 2400, 60


@dataclasses.dataclass
class Drill:
    """A drill function and the alerts that it triggers."""

    alerts: tuple
    function: object


@dataclasses.dataclass
class Fault:
    """A description of the injected fault, and the labels that each alert must have, if known."""

    how: str
    labels: dict = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Row:
    """The result for one alert: it `fired` so many seconds after the drill began, and `cleared` so many after the
    remedy, which `step` describes.
    """

    alert: str
    fault: str
    fired: float
    step: str
    cleared: float


def drill(*alerts):
    """A decorator that makes a function the drill of these alerts."""
    return lambda function: Drill(alerts, function)


def perform(item, cluster, prometheus, scale):
    """Runs a drill and yields a row for each of its alerts."""
    alerts = item.alerts
    timeout_s = ALERT_MAX / scale + SLACK
    for alert in alerts:
        wait_until(f"{alert} is quiet before its drill", lambda: prometheus.quiet(alert), timeout_s)
    steps = item.function(cluster, prometheus)
    try:
        started = time.monotonic()
        fault = next(steps)
        fired = _times(
            started, alerts, timeout_s, "fires", lambda alert: prometheus.firing(alert, **fault.labels.get(alert, {}))
        )
        remedies = next(steps)
        cleared = _times(time.monotonic(), alerts, timeout_s, "clears", lambda alert: not prometheus.firing(alert))
        if next(steps, None) is not None:
            raise AssertionError("the drill yielded more than twice")
    finally:
        steps.close()
    for alert in alerts:
        yield Row(alert, fault.how, fired[alert], remedies[alert], cleared[alert])


def _times(started, alerts, timeout_s, what, predicate):
    """Waits until `predicate` is true for every alert. Returns the seconds from `started` until then, per alert."""
    times = {}

    def poll():
        for alert in alerts:
            if alert not in times and predicate(alert):
                times[alert] = time.monotonic() - started
        return len(times) == len(alerts)

    try:
        wait_until("", poll, timeout_s)
    except AssertionError:
        missing = ", ".join(alert for alert in alerts if alert not in times)
        raise AssertionError(f"timed out after {timeout_s:.0f} s waiting until the alert {what}: {missing}") from None
    return times
