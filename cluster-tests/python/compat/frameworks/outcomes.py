"""A pytest plugin that records each test's outcome and deselects the tests listed in skipped.tsv.

SUITE is the suite's name. OUTCOMES is the output file, which gets one line of JSON per test.
"""

import json
import os
import sys
from pathlib import Path

import pytest
from compare import read_rules


def record(name, outcome, failure=""):
    with Path(os.environ["OUTCOMES"]).open("a") as file:
        print(json.dumps({"name": name, "outcome": outcome, "failure": failure}), file=file)


def pytest_collection_modifyitems(config, items):
    lines, suite = read_rules("skipped.tsv"), os.environ["SUITE"]
    deselected = [item for item in items if any(line.matches(suite, item.nodeid) for line in lines)]
    for item in deselected:
        record(item.nodeid, "left out")
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]


# A test produces several reports: for setup, the call, subtests and teardown.
failures, skipped = {}, set()


def pytest_runtest_logreport(report):
    if report.failed:
        failures.setdefault(report.nodeid, []).append(report.longreprtext)
    elif report.skipped:
        skipped.add(report.nodeid)


def pytest_runtest_logfinish(nodeid):
    if nodeid in failures:
        record(nodeid, "failed", "\n".join(failures[nodeid]))
    else:
        record(nodeid, "skipped" if nodeid in skipped else "passed")


@pytest.hookimpl(trylast=True)
def pytest_unconfigure():
    """Exits immediately, because a failed test may have left threads that block forever."""
    sys.stdout.flush()
    os._exit(0)
