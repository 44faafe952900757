"""Generates clients with openapi-generator from the OpenAPI description that a node serves, and uses them."""

import json
import shutil
from pathlib import Path

import pytest

from support.prerequisites import npm_install, require, virtual_environment
from support.processes import run

pytestmark = [pytest.mark.cluster(size=1, groups=2), pytest.mark.on_disk]

HERE = Path(__file__).parent
# Debian's packages install Go libraries here. The generated client needs golang-gopkg-validator.v2-dev.
GO_LIBRARIES = "/usr/share/gocode"


@pytest.fixture(scope="module")
def generate(module_testbed, cluster):
    require("java")
    python = virtual_environment(module_testbed.directory / "venv", "openapi-generator-cli==7.29.0")
    description = module_testbed.directory / "openapi.json"
    description.write_text(json.dumps(cluster.node(1).api("GET", "/v1/openapi.json")))

    def generate(generator, output, *options):
        program = python.with_name("openapi-generator-cli")
        run(program, "generate", "-i", description, "-g", generator, "-o", output, *options)

    return generate


def test_typescript_fetch(testbed, cluster, generate):
    generate("typescript-fetch", testbed.directory / "quorate")
    shutil.copy(HERE / "client.ts", testbed.directory)

    programs = npm_install(testbed.directory, "typescript@7.1.2") / ".bin"
    run(programs / "tsc", *"--strict --module commonjs --target es2026 client.ts".split(), cwd=testbed.directory)
    run("node", "client.js", cluster.node(1).url, cwd=testbed.directory)


def test_go(testbed, cluster, generate):
    require("go")
    generate("go", testbed.directory / "src/quorate", "-p", "packageName=quorate,enumClassPrefix=true")

    settings = {
        "GO111MODULE": "off",
        "GOPATH": f"{testbed.directory}:{GO_LIBRARIES}",
        "GOCACHE": testbed.directory / "cache",
        "GOTMPDIR": testbed.directory,
    }
    run("go", "run", HERE / "client.go", cluster.node(1).url, env=settings)
