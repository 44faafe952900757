"""Programs that were written for the baseline must keep working, or CHANGELOG.md must say how to change them.

The baseline is the commit in BASELINE or in .ci/baseline, and --upgrade names its binary. Its book's examples run with
the present server, command line and clients. Its clients and its command line run against the present server. The
examples and the clients of EARLIER_RELEASES do too.
"""

import argparse
import json
import os
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from docs import test_docs
from support import ROOT
from support.cluster import Cluster, Testbed
from support.prerequisites import server_binary
from support.processes import run

pytestmark = pytest.mark.upgrade

ALLOWED_FAILURES = Path(__file__).with_name("baseline-failures.tsv")
EARLIER_RELEASES: list[str] = ["9a5cc02cda8009d109a34aa50bf4bd4eaaf8f5c6"]
# The Rust client's driver would need another build of the baseline. The command line is built on that client.
CLIENTS = "redis-py,redis-py-asyncio,ioredis,node-redis,python-http,python-http-asyncio,node-http,go"
CLIENT_TESTS = [
    "compat/packages/test_api.py",
    "compat/packages/test_scenarios.py::test_scenario",
    "compat/packages/test_scenarios.py::test_failover",
]
# CHANGELOG.md names a release by at least this many digits of its hash.
HASH_DIGITS_MIN = 8

environment = test_docs.environment


@pytest.fixture(scope="module", params=["baseline", *EARLIER_RELEASES], ids=lambda name: name[:HASH_DIGITS_MIN])
def commit(request: pytest.FixtureRequest) -> str:
    name = request.param
    if name == "baseline":
        name = os.environ.get("BASELINE") or (ROOT / ".ci/baseline").read_text().strip()

    # A shallow clone may lack the commit.
    if run("git", "cat-file", "-e", f"{name}^{{commit}}", cwd=ROOT, status=None).returncode:
        run("git", "fetch", "--quiet", "origin", name, cwd=ROOT)
    return run("git", "rev-parse", f"{name}^{{commit}}", cwd=ROOT).stdout.strip()


@pytest.fixture
def source(testbed: Testbed, commit: str) -> Path:
    """A copy of the baseline's source tree."""
    archive, tree = testbed.directory / "baseline.tar", testbed.directory / "baseline"
    run("git", "archive", "--output", archive, commit, cwd=ROOT)
    tree.mkdir()
    run("tar", "--extract", "--file", archive, "--directory", tree)
    return tree


def allowed_failures(commit: str) -> dict[str, str]:
    """Returns the title of the step for each listed example of this commit."""
    lines = [line for line in ALLOWED_FAILURES.read_text().splitlines() if line and not line.startswith("#")]
    assert all(line.count("\t") == 2 for line in lines), f"each line of {ALLOWED_FAILURES.name} needs exactly two tabs"
    rows = [line.split("\t") for line in lines]
    return {example: step for release, example, step in rows if commit.startswith(release)}


def upgrading_steps(changelog: str, commit: str) -> set[str]:
    """Returns the titles of the steps that "Upgrading" has for users of this commit, in its part and in the newer ones."""
    section = re.search(r"^## Upgrading\n(.*?)(?=^## |\Z)", changelog, re.M | re.S)
    assert section, 'CHANGELOG.md has no section "Upgrading"'

    parts = re.split(r"^### ", section[1], flags=re.M)
    own = [at for at, part in enumerate(parts) if part.startswith(f"From `{commit[:HASH_DIGITS_MIN]}")]
    applicable = parts[: own[0] + 1] if own else []
    return {title for part in applicable for title in re.findall(r"^- \*\*(.+?)\.\*\*", part, re.M)}


def objections(failures: dict[str, str], allowed: dict[str, str], steps: set[str]) -> list[str]:
    """Compares the examples that have failed, each with its message, with those that may fail."""
    found = [f"{example} fails: {message}" for example, message in failures.items() if example not in allowed]
    found += [f"{example} is listed, but does not fail" for example in allowed if example not in failures]
    found += [f'{example}: "Upgrading" has no step "{step}"' for example, step in allowed.items() if step not in steps]
    return found


def book_pages(source: Path) -> list[Path]:
    pages = [source / "README.md", *sorted((source / "docs").rglob("*.md"))]
    return [page for page in pages if test_docs.steps_of(page)]


def test_example_may_fail_only_beside_an_existing_step() -> None:
    changelog = "## Upgrading\n### From `bbbbbbbbb`\n- **New.** Text\n### From `aaaaaaaa`\n- **Old.** Text\n## 0.1.0\n"
    assert upgrading_steps(changelog, "a" * 40) == {"New", "Old"}
    steps = upgrading_steps(changelog, "b" * 40)
    failures = {"a.md:1": "wrong output"}

    assert objections(failures, {"a.md:1": "New"}, steps) == []
    assert objections(failures, {}, steps) == ["a.md:1 fails: wrong output"]
    assert objections({}, {"a.md:1": "New"}, steps) == ["a.md:1 is listed, but does not fail"]
    assert objections(failures, {"a.md:1": "Old"}, steps) == ['a.md:1: "Upgrading" has no step "Old"']


def test_examples_of_the_baseline_work(
    source: Path, commit: str, installed: Path, environment: dict[str, str], options: argparse.Namespace
) -> None:
    # Some examples take a client from the source tree, and not from the installed packages.
    shutil.rmtree(source / "src/clients")
    (source / "src/clients").symlink_to(ROOT / "src/clients")
    sandbox, binary = source / "cluster-tests/python/docs/sandbox.py", server_binary()

    def failures_of(page: Path) -> dict[str, str]:
        with Testbed() as testbed:
            command = [*test_docs.UNSHARE, sys.executable, sandbox, page, testbed.directory, binary]
            result = json.loads(run(*command, env=environment | {"QUORATE_PACKAGES": installed}).stdout)

        name = page.relative_to(source)
        print(f"the baseline's {name}: {result['examples']} examples, {len(result['failures'])} failures")
        return {f"{name}:{line}": message for line, message in result["failures"]}

    pages = book_pages(source)
    assert pages, "the baseline's book has no examples"
    failures: dict[str, str] = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        for of_page in pool.map(failures_of, pages):
            failures |= of_page

    steps = upgrading_steps((ROOT / "CHANGELOG.md").read_text(), commit)
    if found := objections(failures, allowed_failures(commit), steps):
        pytest.fail("\n".join([*found, f"{ALLOWED_FAILURES.name} explains how to list an example"]), pytrace=False)


def test_clients_of_the_baseline_pass_their_own_tests(source: Path) -> None:
    # An empty QUORATE_PACKAGES makes the baseline's suite install its own packages.
    settings = {"QUORATE_BIN": server_binary(), "QUORATE_PACKAGES": ""}
    command = [sys.executable, "-m", "pytest", "--quiet", "--clients", CLIENTS, "--modes", "standalone", *CLIENT_TESTS]
    done = run(*command, cwd=source / "cluster-tests/python", env=settings)
    print(f"the baseline's clients: {done.stdout.splitlines()[-1]}")


def test_command_line_of_the_baseline_manages_the_cluster(testbed: Testbed, options: argparse.Namespace) -> None:
    node = Cluster(testbed).start().node(1)
    backups = testbed.directory / "backups"

    def cli(*arguments: object) -> str:
        return run(options.upgrade, "--endpoint", node.url, "--timeout", "60s", *arguments).stdout

    cli("namespace", "set", "sessions", "--default-ttl", "1h")
    cli("set", "greeting", "hello", "-n", "sessions")
    cli("lock", "job", "--", "true")
    cli("backup", "create", backups)
    cli("incr", "visits")
    cli("backup", "create", backups, "--incremental")
    assert "greeting" in cli("export", "-n", "sessions")

    cli("del", "greeting", "-n", "sessions")
    cli("backup", "restore", backups)
    assert cli("--output", "raw", "get", "greeting", "-n", "sessions").strip() == "hello"

    cli("slots", "move", 0, 99, "--to", 2)
    views = ["status", "node list", "group list", "group show 1", "namespace list", "operation list", "events"]
    for view in [*views, "rebalance status", "config show", "slowlog", "scan -n sessions"]:
        assert cli(*view.split()), view
