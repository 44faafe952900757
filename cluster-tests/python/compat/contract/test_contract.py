"""Tests a cluster against its OpenAPI document with Schemathesis.

Every status, media type and response body must match the document, invalid requests must be rejected and valid ones
accepted, undocumented methods must be rejected, and the only 5xx statuses allowed are 503 and 504. hooks.py and
schemathesis.toml contain the exceptions, each with its reason.
"""

import shutil
from pathlib import Path

import pytest

from support.prerequisites import virtual_environment
from support.processes import run

pytestmark = pytest.mark.cluster(groups=3)

HERE = Path(__file__).parent
# An arbitrary seed, which keeps the requests the same unless --examples is given.
SEED = 6009925696672528822087195285407973540


@pytest.fixture(scope="module")
def python(module_testbed):
    return virtual_environment(module_testbed.directory / "venv", "schemathesis==4.32.5")


def test_generated_requests(module_testbed, options, python, cluster):
    """Sends every example and boundary value, and a few random requests. A failure prints a curl command."""
    # Schemathesis reads hooks from, and writes state to, its working directory.
    for name in ("hooks.py", "schemathesis.toml"):
        shutil.copy(HERE / name, module_testbed.directory)
    command = [python.with_name("schemathesis"), "run", f"{cluster.node(1).url}/v1/openapi.json"]
    command += ["--continue-on-failure", "--no-color", "--warnings", "off", "--generation-database", "none"]
    command += ["--max-examples", options.examples] if options.examples else ["--max-examples", 4, "--seed", SEED]
    output = run(*command, cwd=module_testbed.directory, timeout=7200 if options.examples else 600).stdout
    print(output.partition("= SUMMARY =")[2])


def test_membership_changes(testbed, python, cluster):
    """Random requests must not destroy the cluster, so they leave out the removal of nodes and voters."""
    run(python, HERE / "changes.py", f"{cluster.node(1).url}/v1/openapi.json", cwd=testbed.directory)
    cluster.await_ready()
