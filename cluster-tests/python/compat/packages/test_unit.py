"""Runs the packages' own tests."""

from support.processes import run


def test_python(cluster, python, python_tests):
    env = {"QUORATE_PORT": cluster.node(1).resp, "QUORATE_URL": cluster.node(1).url}
    run(python, "-m", "unittest", "discover", "--start-directory", "tests", cwd=python_tests, env=env)


def test_node(cluster, node_tests):
    files = sorted(node_tests.glob("test/*.test.mjs"))
    assert files
    run("node", "--test", *files, cwd=node_tests, env={"QUORATE_PORT": cluster.node(1).resp})
