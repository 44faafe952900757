"""Runs the packages' own tests, and checks their licences."""

import pytest

from support import ROOT
from support.processes import run


def test_python(cluster, python, python_tests):
    env = {"QUORATE_PORT": cluster.node(1).resp, "QUORATE_URL": cluster.node(1).url}
    run(python, "-m", "unittest", "discover", "--start-directory", "tests", cwd=python_tests, env=env)


def test_node(cluster, node_tests):
    files = sorted(node_tests.glob("test/*.test.mjs"))
    assert files
    run("node", "--test", *files, cwd=node_tests, env={"QUORATE_PORT": cluster.node(1).resp})


@pytest.mark.parametrize("name", ["LICENSE-APACHE", "LICENSE-MIT"])
def test_python_and_go_packages_have_the_licence(installed, name):
    """The packages have copies, because a Go module's archive omits symbolic links."""
    [metadata] = installed.glob("python/lib/*/site-packages/quorate_client-*.dist-info")
    for directory in (metadata / "licenses", ROOT / "src/clients/go"):
        assert (directory / name).read_text() == (ROOT / name).read_text()
