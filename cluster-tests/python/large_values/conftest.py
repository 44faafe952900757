"""Gives each test a `Case`, and fails the test if the case has recorded a failure.

A `Case` holds the processes and measurements of one test. It collects failures, so that the test can continue after
one.
"""

import resource
import signal

import pytest

from large_values.case import CASE_SECONDS_MAX, OPEN_FILES_MIN, Case, CaseTimeout


def time_out(*_):
    raise CaseTimeout(f"the case took more than {CASE_SECONDS_MAX} s")


@pytest.fixture
def case(testbed, options):
    assert 0 < options.scale <= 1, "--scale must be above 0 and at most 1"
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    assert files_max >= OPEN_FILES_MIN, "raise the hard limit of open files"
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return Case(testbed, options.scale)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    case = item.funcargs["case"]
    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(CASE_SECONDS_MAX)
    try:
        yield
    finally:
        signal.alarm(0)
        case.check_nodes()
        print("", *case.report, *case.failures, sep="\n")
    assert not case.failures
