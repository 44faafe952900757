"""Fixtures for the tests of Quorate's client packages: the installed packages, and the drivers of --clients.

A driver is a process that executes a test's requests with one client (see harness.py). The packages' own tests run in
copies without the sources, so that they can only import what was installed.

A target is a client in one mode (standalone, cluster or sentinel). The origin is the HTTP server from which the
drivers load missing keys. `installed` is the directory in which the packages are installed.
"""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from compat.packages.harness import HTTP_CLIENTS, Origin, Target
from support import ROOT
from support.prerequisites import workspace_binary

HERE = Path(__file__).parent
SOURCES = ROOT / "src/clients"
# Each failover scenario of each target may block a thread with a command at the same time.
THREADS_MAX = 64


@pytest.fixture(scope="module")
def loop():
    with asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
        yield runner


@pytest.fixture(scope="module")
def origin(loop):
    origin = Origin()
    loop.run(origin.start())
    return origin


@pytest.fixture(scope="session")
def programs(request, options):
    """The command that starts the driver of each selected client."""

    def program_of(client):
        if client == "rust":
            return [workspace_binary("QUORATE_DRIVER", "examples/scenario_driver")]
        installed = request.getfixturevalue("installed")
        if client == "go":
            return [installed / "go/driver"]
        if client.startswith(("redis-py", "python-http")):
            return [installed / "python/bin/python", HERE / "driver.py"]
        return ["node", shutil.copy(HERE / "driver.mjs", installed / "node")]

    return {client: program_of(client) for client in options.clients}


@pytest.fixture(scope="session")
def http_programs(programs):
    if not programs.keys() & HTTP_CLIENTS:
        pytest.skip("--clients names no HTTP client")
    return {client: program for client, program in programs.items() if client in HTTP_CLIENTS}


@pytest.fixture(scope="module")
def targets(options, programs, cluster, origin, loop):
    """The targets by client and mode. A target starts its drivers when it needs them."""
    targets = {}
    for client, program in programs.items():
        for mode in {"standalone", *options.modes}:
            targets[client, mode] = Target(client, mode, program, cluster.nodes, origin)
    yield targets
    for target in targets.values():
        loop.run(target.close())


@pytest.fixture(scope="module")
def http_targets(http_programs, targets):
    return [targets[client, "standalone"] for client in http_programs]


@pytest.fixture
def python(installed):
    return installed / "python/bin/python"


@pytest.fixture
def python_tests(testbed):
    shutil.copytree(SOURCES / "python/tests", testbed.directory / "tests")
    return testbed.directory


@pytest.fixture
def node_tests(testbed, installed):
    for name in ("test", "examples"):
        shutil.copytree(SOURCES / "node" / name, testbed.directory / name)
    shutil.copy(installed / "node/package.json", testbed.directory)
    (testbed.directory / "node_modules").symlink_to(installed / "node/node_modules")
    return testbed.directory
