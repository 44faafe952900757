"""Runs the test suites of popular Python packages. Every test that passes on Redis must pass on Quorate.

expected-failures.tsv lists the tests that may fail on Quorate, and skipped.tsv those that are not run, each with a
reason. An unused entry is a failure too. The tests come from the packages' source distributions.
"""

import re
from dataclasses import dataclass
from pathlib import Path

import pytest

from compat.frameworks import compare
from support.cluster import Redis
from support.prerequisites import pip, virtual_environment
from support.processes import run
from support.resp import call

pytestmark = pytest.mark.cluster(size=1)

HERE = Path(__file__).parent
REQUIREMENTS = HERE / "requirements.txt"


@dataclass
class Suite:
    package: str
    # pytest's arguments, which select the tests. A comment in `SUITES` says why the others are left out.
    arguments: list
    # The directories to extract from the source distribution.
    directories: tuple = ("tests",)


def files(names, directory="tests"):
    return [f"{directory}/test_{name}.py" for name in names.split()]


SUITES = {
    "django": Suite("django", ["tests/cache/tests.py", "-k", "RedisCacheTests"]),
    # The other settings compress, encode or distribute in the client, or need a Sentinel or a socket.
    "django-redis": Suite("django-redis", ["tests", "-k", "sqlite]"]),
    # The connection tests do not use a server.
    "dogpile": Suite("dogpile.cache", ["tests/cache/test_redis_backend.py", "-k", "not RedisConnectionTest"]),
    "redis-py": Suite("redis", files("lock pipeline scripting commands monitor")),
    "pottery": Suite("pottery", files("redlock aioredlock nextid aionextid")),
    # The tests marked as flaky depend on timing to hundredths of a second.
    "limits": Suite(
        "limits",
        files("storage strategy")
        + ["tests/storage", "tests/integration", "-m", "redis and not flaky", "-k", "not Async"],
    ),
    "throttled": Suite("throttled-py", ["tests/store", "tests/rate_limiter", "-k", "[redis"]),
    # The others are about the command line, time limits, and ways to start processes.
    "rq": Suite(
        "rq",
        files("callbacks commands dependencies executions group intermediate_queue job job_dependency")
        + files("queue queue_unique rate_limit registry repeat results retry scheduler worker"),
    ),
    # arq requires an older redis-py than the other suites, but its tests pass with the newer one. So it is run from its
    # source distribution instead of being installed, and its version is pinned here.
    "arq": Suite("arq==0.28.0", ["tests"], ("arq", "tests")),
    # Each test is duplicated with a key prefix. The other excluded tests cover broken connections or sleep for seconds.
    "kombu": Suite(
        "kombu",
        [
            "t/integration/test_redis.py",
            "-o",
            "python_classes=test_*",
            "-k",
            "not (connection1 or Sentinel or HealthCheck or check_hostname or ConnectTimeout or binding_table_kept)",
        ],
        ("t",),
    ),
    # The other tests of its canvas are more of the same kind and take minutes.
    "celery": Suite(
        "celery",
        files("redis_backend tasks", "t/integration")
        + ["t/integration/test_canvas.py::test_chain", "-o", "python_classes=test_*"],
        ("t",),
    ),
}


@pytest.fixture(scope="module")
def python(module_testbed):
    return virtual_environment(module_testbed.directory / "venv", "--no-compile", "--requirement", REQUIREMENTS)


@pytest.fixture(scope="module")
def ports(module_testbed, cluster):
    # redis-py expects an empty latency history. Redis records none by default, but Quorate records every slow command.
    call(cluster.node(1).resp, "CONFIG", "SET", "latency-monitor-threshold", 0)
    return {"redis": Redis(module_testbed).start().resp, "quorate": cluster.node(1).resp}


@pytest.fixture(scope="module")
def outcomes(module_testbed):
    """The directory of the outcomes. Rules for all suites can only be checked if every suite has run."""
    directory = module_testbed.directory
    yield directory
    if all((directory / "redis" / name).exists() for name in SUITES):
        compare.check(directory, *SUITES, "*")


@pytest.mark.parametrize("name", SUITES)
def test_suite(testbed, python, ports, outcomes, name):
    suite = SUITES[name]
    flags = ["--no-deps", "--no-binary", ":all:", "--no-build-isolation", "--constraint", REQUIREMENTS]
    pip(python, "download", *flags, "--dest", testbed.directory, suite.package)
    [archive] = testbed.directory.glob("*.tar.gz")
    command = [python, "-m", "pytest", "-c", HERE / "third-party.ini", "--rootdir", ".", "-p", "outcomes"]
    if (HERE / f"suites/{name}.py").exists():
        command += ["-p", f"suites.{name}"]
    for server, port in ports.items():
        copy = outcomes / server / name
        copy.mkdir(parents=True)
        members = ["--wildcards", "--no-wildcards-match-slash", *(f"*/{directory}" for directory in suite.directories)]
        run("tar", "-xf", archive, "-C", copy, "--strip-components", 1, *members)
        # The tests hard-code the port 6379 or 7379, which becomes that of the server under test.
        for file in copy.rglob("*.py"):
            file.write_bytes(re.sub(rb"\b[67]379\b", b"%d" % port, file.read_bytes()))
        env = {"SUITE": name, "OUTCOMES": f"{copy}.outcomes", "REDIS_PORT": port, "PYTHONPATH": HERE}
        env |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": outcomes / "pycache"}
        testbed.start(server, *command, *suite.arguments, cwd=copy, env=env)
    for process in testbed.processes:
        process.wait(None)
    compare.check(outcomes, name)
