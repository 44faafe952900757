"""The options and fixtures of all Python suites.

A testbed is a temporary directory with the processes that use it, all of which end with the test or module. The marker
`on_disk` keeps that directory out of memory.
"""

import os
import shutil
import signal

import pytest

from support import ROOT
from support.cluster import Cluster, Testbed
from support.processes import run


def pytest_addoption(parser):
    def names(text):
        return text.split(",")

    add = parser.getgroup("quorate", "Quorate's suites (paths are relative to the repository)").addoption
    path = ROOT.joinpath
    add("--logs", type=path, metavar="DIR", help="keep the logs of all processes in this directory")
    add("--commands", type=int, default=100_000, help="differential: commands to compare")
    add(
        "--seed", type=int, help="differential: seed of the first case (default: random); packages: of the stored texts"
    )
    add("--nodes", type=int, default=1, help="differential: size of the cluster; 3 also tests forwarding")
    add("--max-differences", type=int, default=10, help="differential: stop after this many")
    add("--no-shrink", action="store_true", help="differential: print only the command whose replies differ")
    add("--reference", action="store_true", help="differential, image, failover: put Redis in Quorate's place")
    add(
        "--clients",
        type=names,
        default="redis-py,redis-py-asyncio,ioredis,node-redis,python-http,python-http-asyncio,node-http,go,rust",
        help="packages: %(default)s",
    )
    add("--modes", type=names, default="standalone,cluster,sentinel", help="packages: %(default)s")
    add("--grow", action="store_true", help="clients: grow and shrink the cluster instead of killing a node")
    add("--upgrade", type=path, metavar="BINARY", help="clients: upgrade from this binary instead")
    add("--examples", type=int, help="contract: random requests for each operation, from a random seed")
    add("--source", action="store_true", help="console: use the files in src/http/console")
    add("--screenshots", type=path, metavar="DIR", help="console/pictures.py: save the book's screenshots")
    add("--gallery", type=path, metavar="DIR", help="console/pictures.py: save every view, theme and width")
    add("--image", default="localhost/quorate:0.1.0", help="deployment: the image to test: %(default)s")
    add("--client-image", default="docker.io/library/python:3.13", help="deployment: has Python and curl: %(default)s")
    add("--redis-image", default="docker.io/library/redis:7.0", help="deployment: the Redis to replace: %(default)s")
    add("--package", type=path, metavar="DEB", help="deployment: the Debian package to test")
    add(
        "--hosts",
        type=names,
        metavar="IP=COMMAND,…",
        help="deployment: three machines, and how to run a command as root",
    )
    add("--jobs", type=int, default=2, help="docs: pages to run concurrently")
    add("--minutes", type=float, default=10, help="soak: the duration: %(default)s")
    add("--memory-max", default="256MiB", metavar="SIZE", help="soak: each node's limit, or `default`: %(default)s")
    add("--speedup", type=int, default=10, help="drill: divides the durations in the alert rules")
    add(
        "--scale",
        type=float,
        default=1.0,
        help="large_values, snapshot latency: multiplies sizes and counts, such as 0.1",
    )


def pytest_configure():
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    # Fixtures are torn down after an interrupt, but not after the default action of these signals.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each process's log to a failure."""
    report = yield
    if report.failed and call.when != "teardown":
        for testbed in item.funcargs.values():
            if isinstance(testbed, Testbed):
                report.sections += [(f"end of {process.log.name}", process.tail()) for process in testbed.processes]
    return report


def provide_testbed(request):
    with Testbed(on_disk=bool(request.node.get_closest_marker("on_disk"))) as testbed:
        yield testbed
        if logs := request.config.option.logs:
            (logs / request.node.name).mkdir(parents=True, exist_ok=True)
            for log in testbed.directory.glob("*.log"):
                shutil.copy(log, logs / request.node.name)


@pytest.fixture
def testbed(request):
    yield from provide_testbed(request)


@pytest.fixture(scope="module")
def module_testbed(request):
    yield from provide_testbed(request)


@pytest.fixture(scope="module")
def cluster(request, module_testbed):
    """A running cluster that the tests of a module share. The module's marker `cluster` configures it."""
    marker = request.node.get_closest_marker("cluster")
    return Cluster(module_testbed, **(marker.kwargs if marker else {})).start()


@pytest.fixture(scope="session")
def options(pytestconfig):
    return pytestconfig.option


@pytest.fixture(scope="session")
def installed():
    """A directory that compat/packages/install has filled with the client packages: QUORATE_PACKAGES, or a new one."""
    if directory := os.environ.get("QUORATE_PACKAGES"):
        yield (ROOT / directory).resolve(strict=True)
        return
    with Testbed() as testbed:
        run(ROOT / "cluster-tests/python/compat/packages/install", testbed.directory)
        yield testbed.directory
