"""Executes the examples in README.md and the book, and checks their links."""

import json
import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from docs import pages
from support import NEWEST_VERSION, ROOT
from support.cluster import Testbed
from support.prerequisites import require, server_binary
from support.processes import DIE_WITH_PARENT, run

HERE = Path(__file__).parent
BOOK = ROOT / "docs"
CHAPTERS = sorted(BOOK.rglob("*.md"))
PAGES = [ROOT / "README.md", *CHAPTERS]
UNSHARE = DIE_WITH_PARENT + ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
UNSHARE += ["--map-root-user"] if os.geteuid() else []


def name_of(page):
    return str(page.relative_to(ROOT))


def steps_of(page):
    return list(pages.steps(page.read_text()))


@pytest.fixture(scope="module")
def environment(module_testbed):
    require("setpriv", "unshare", "ip")
    probe = run(*UNSHARE, "ip", "link", "set", "lo", "up", status=None)
    assert probe.returncode == 0, f"the examples need root or unprivileged user namespaces: {probe.stderr}"
    # Only Debian's interpreters load Debian's client libraries, and a version manager puts its own before them.
    for name in ("python3", "ruby", "php"):
        if shutil.which("apt-get") and Path("/usr/bin", name).exists():
            (module_testbed.directory / name).symlink_to(Path("/usr/bin", name))
    return {"PATH": f"{module_testbed.directory}:{os.environ['PATH']}", "NEWEST_VERSION": str(NEWEST_VERSION)}


def execute(page, binary, environment):
    with Testbed() as testbed:
        command = [*UNSHARE, sys.executable, HERE / "sandbox.py", page, testbed.directory, binary]
        return json.loads(run(*command, env=environment).stdout)


@pytest.fixture(scope="module")
def results(request, options, environment):
    """The future result of each selected page. Pages mostly wait, so several run at a time."""
    selected = [item.callspec.params["page"] for item in request.session.items if item.function is test_examples]
    # A page has no network, so it cannot install the packages.
    if any(step.kind == "packages" for page in selected for step in steps_of(page)):
        environment = environment | {"QUORATE_PACKAGES": request.getfixturevalue("installed")}
    pool = ThreadPoolExecutor(options.jobs)
    yield {page: pool.submit(execute, page, server_binary(), environment) for page in selected}
    pool.shutdown(cancel_futures=True)


def test_seeded_mistakes_are_caught(environment):
    # This page has deliberate mistakes, and the word CAUGHT marks each line for which a failure must be
    # reported.
    page = HERE / "fixture.md"
    expected = [number for number, line in enumerate(page.read_text().splitlines(), 1) if "CAUGHT" in line]
    failures = [*execute(page, server_binary(), environment)["failures"], *pages.broken_links(page)]
    assert sorted(line for line, _ in failures) == expected, failures


def test_links():
    documents = [*PAGES, ROOT / "ARCHITECTURE.md", ROOT / "CONTRIBUTING.md"]
    broken = [f"{name_of(page)}:{line}: {message}" for page in documents for line, message in pages.broken_links(page)]
    assert not broken, "\n".join(broken)


def test_summary_lists_every_page():
    summary = BOOK / "SUMMARY.md"
    assert not [
        page for page in CHAPTERS if page != summary and f"({page.relative_to(BOOK)})" not in summary.read_text()
    ]


def test_recommended_tokens_cannot_flush():
    # The page on security shows what these rules refuse. A token with `replicate` is for a mirror.
    sources = [*PAGES, *(ROOT / "src/tools/cli/src").glob("*.rs"), *(ROOT / "src/http/console").glob("*.js")]
    assert not [
        f"{name_of(source)}: {line}"
        for source in sources
        for line in source.read_text().splitlines()
        if "+@all -@admin" in line and "-flushdb -flushall" not in line and "`replicate ~*" not in line
    ]


@pytest.mark.parametrize("page", [page for page in PAGES if steps_of(page)], ids=name_of)
def test_examples(results, page):
    result = results[page].result()
    print(f"{name_of(page)}: {result['examples']} examples")
    for line, reason in result["skipped"]:
        print(f"{name_of(page)}:{line}: marked `skip`: {reason}")
    if result["failures"]:
        pytest.fail(
            "\n".join(f"{name_of(page)}:{line}: {message}" for line, message in result["failures"]), pytrace=False
        )
