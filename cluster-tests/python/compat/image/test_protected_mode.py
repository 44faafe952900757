"""Checks which addresses a node without a password serves, with the environment of the image and all ports open."""

import json
import re
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.cluster import Testbed
from support.prerequisites import require, server_binary
from support.processes import run

PROBE = ["unshare", "--map-root-user", "--net", sys.executable, Path(__file__).with_name("probe_addresses.py")]
PORTS = {
    "QUORATE_RESP": "[::]:6379",
    "QUORATE_RESP_CLUSTER": "[::]:7370",
    "QUORATE_HTTP": "[::]:7070",
    "QUORATE_ALLOW_INSECURE": "yes",
}
PUBLIC = {"public", "public IPv6"}
REMOTE = {"private", "own subnet", "own IPv6 subnet", *PUBLIC}

Verdicts = dict[str, dict[str, str]]


def probe(testbed: Testbed, command: str) -> Verdicts:
    require("ip", "unshare")
    program, *arguments = command.split()
    link = testbed.directory / program
    link.symlink_to(server_binary())

    [defaults] = re.findall(r'ENV QUORATE_REDIS_DEFAULTS="(.*)"', (ROOT / "deploy/Containerfile").read_text())
    env = {**PORTS, "QUORATE_REDIS_DEFAULTS": defaults}
    return json.loads(run(*PROBE, link, *arguments, env=env, cwd=testbed.directory).stdout)


@pytest.mark.parametrize(
    ("command", "refused_by_redis", "refused_by_http"),
    [
        ("redis-server", PUBLIC, PUBLIC),
        ("quorate serve", PUBLIC, PUBLIC),
        ("redis-server --protected-mode yes", REMOTE, PUBLIC),
        ("redis-server --protected-mode no", set(), set()),
        ("quorate serve --protected-mode no", set(), set()),
    ],
)
def test_node_without_a_password(
    testbed: Testbed, command: str, refused_by_redis: set[str], refused_by_http: set[str]
) -> None:
    for request, verdicts in probe(testbed, command).items():
        refused = set() if request == "health" else refused_by_http if "http" in request else refused_by_redis
        assert verdicts == {client: "refused" if client in refused else "served" for client in verdicts}, request


def test_password_works_from_every_address(testbed: Testbed) -> None:
    verdicts = probe(testbed, "redis-server --requirepass secret")
    for request in ["redis with AUTH", "redis with HELLO", "http with a bearer"]:
        assert set(verdicts[request].values()) == {"served"}, request
