"""Generates clients from the OpenAPI description that a node serves, and uses them."""

import json
import shutil
from pathlib import Path

import pytest

from support.prerequisites import npm_install, virtual_environment
from support.processes import run

pytestmark = pytest.mark.cluster(size=1, groups=2)

HERE = Path(__file__).parent


@pytest.fixture
def description(testbed, cluster):
    path = testbed.directory / "openapi.json"
    path.write_text(json.dumps(cluster.node(1).api("GET", "/v1/openapi.json")))
    return path


def test_python(testbed, cluster, description):
    python = virtual_environment(testbed.directory / "venv", "openapi-python-client==0.29.1")
    (testbed.directory / "config.yml").write_text("post_hooks: []")
    package = testbed.directory / "quorate_client"
    command = [python.with_name("openapi-python-client"), "generate", "--path", description, "--meta", "none"]
    generated = run(*command, "--config", "config.yml", "--output-path", package, cwd=testbed.directory)
    # The generator leaves out what it cannot handle, and only warns.
    assert "WARNING" not in generated.stdout + generated.stderr, generated.stdout + generated.stderr
    operations = sum(map(len, json.loads(description.read_text())["paths"].values()))
    assert len(list(package.glob("api/*/[!_]*.py"))) == operations
    run(python, HERE / "client.py", cluster.node(1).url, env={"PYTHONPATH": testbed.directory})
    print(f"openapi-python-client: all {operations} operations")


def test_typescript(testbed, cluster, description):
    # openapi-typescript calls the compiler as a library, and requires version 5 of it.
    packages = ["openapi-typescript@7.13.0", "openapi-fetch@0.17.0", "typescript@5.9.3"]
    programs = npm_install(testbed.directory, *packages) / ".bin"
    shutil.copy(HERE / "client.mts", testbed.directory)
    run(programs / "openapi-typescript", description, "--output", "schema.d.mts", cwd=testbed.directory)
    options = "--strict --module nodenext --target es2022 --skipLibCheck".split()
    run(programs / "tsc", *options, "client.mts", cwd=testbed.directory)
    run("node", "client.mjs", cluster.node(1).url, cwd=testbed.directory)
