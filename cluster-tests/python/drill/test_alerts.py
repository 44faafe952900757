"""Triggers each alert in a real Prometheus, runs the commands from its runbook, and waits for it to clear.

A drill does this for the alerts of one fault; drills.py describes how. The drills share one cluster, and run in the
order of MODULES.
"""

import pytest

from drill import backups, capacity, certificates, clocks, outages, slow, traffic
from drill.drills import Drill, perform
from drill.nodes import SecureCluster
from drill.prometheus import Prometheus, alert_names
from support.prerequisites import require, require_root

pytestmark = pytest.mark.on_disk

MODULES = (certificates, outages, capacity, slow, traffic, backups, clocks)
DRILLS = [item for module in MODULES for item in vars(module).values() if isinstance(item, Drill)]
# The alerts that have no drill, and why. Only deploy/prometheus/alerts_test.yml tests them.
NOT_DRILLED = {
    "QuorateMirrorBehind": "it needs a second cluster and a mirror",
    "QuorateGroupInconsistent": "it needs a replica whose memory was changed",
    "QuorateReplicaDiverged": "it needs the restored disk image of a node",
    "QuorateWritesMayBeLost": "it needs a power loss of two nodes",
    "QuorateLittleToEvict": "src/quorate/tests/full_cache.rs tests its gauge",
    "QuorateIdempotencyBudgetHigh": "src/quorate/tests/idempotency_budget.rs tests its gauge and its remedy",
    "QuorateInvalidationsHigh": "src/quorate/tests/invalidation_table.rs tests its gauge",
}


@pytest.fixture(scope="module")
def cluster(module_testbed):
    require("prometheus", "promtool", "strace", "mount")
    require_root("to mount a small disk")
    return SecureCluster(module_testbed)


@pytest.fixture(scope="module")
def prometheus(cluster, options):
    assert options.speedup >= 1, "--speedup must be at least 1"
    return Prometheus(cluster, options.speedup)


def test_every_alert_has_a_drill():
    assert set(alert_names()) - set(NOT_DRILLED) <= {alert for drill in DRILLS for alert in drill.alerts}


@pytest.mark.parametrize("drill", DRILLS, ids=lambda drill: "-".join(drill.alerts))
def test_alerts_fire_and_clear(cluster, prometheus, options, drill):
    for row in perform(drill, cluster, prometheus, options.speedup):
        print(f"| {row.alert} | {row.fault} | {row.fired:.0f} | {row.step} | {row.cleared:.0f} |")
