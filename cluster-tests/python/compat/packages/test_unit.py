"""Runs the packages' own tests, and Django's cache tests against quorate.django.QuorateCache."""

from pathlib import Path

from support.prerequisites import pip
from support.processes import run

STOCK_BACKEND = 'configured_caches.get("django.core.cache.backends.redis.RedisCache")'


def test_python(cluster, python, python_tests):
    env = {"QUORATE_PORT": cluster.node(1).resp, "QUORATE_URL": cluster.node(1).url}
    run(python, "-m", "unittest", "discover", "--start-directory", "tests", cwd=python_tests, env=env)


def test_node(cluster, node_tests):
    files = sorted(node_tests.glob("test/*.test.mjs"))
    assert files
    run("node", "--test", *files, cwd=node_tests, env={"QUORATE_PORT": cluster.node(1).resp})


def test_django(testbed, cluster, python):
    """No test is excluded here. Django itself skips three tests of culling, because RedisCache has no MAX_ENTRIES."""
    work = testbed.directory
    version = run(python, "-m", "django", "--version").stdout.strip()
    pip(python, "download", "--no-deps", "--no-binary", "django", "--dest", work, f"django=={version}")
    run("tar", "-xf", *work.glob("*.tar.gz"), "-C", work, "--strip-components", 2, "--wildcards", "*/tests/cache")
    # Django chooses the settings of RedisCacheTests by the name of its backend, and skips the tests if there are none.
    tests = work / "cache/tests.py"
    assert STOCK_BACKEND in tests.read_text(), f"Django {version} selects its backend in another way"
    tests.write_text(tests.read_text().replace(STOCK_BACKEND, 'configured_caches["quorate.django.QuorateCache"]'))
    command = [
        python,
        "-m",
        "django",
        "test",
        "--settings",
        "quorate_settings",
        "cache.tests.RedisCacheTests",
        "quorate_tests",
    ]
    for nodes in (cluster.nodes[:1], cluster.nodes):
        ports = " ".join(str(node.resp) for node in nodes)
        print(
            run(*command, cwd=work, env={"QUORATE_PORTS": ports, "PYTHONPATH": Path(__file__).parent / "django"}).stderr
        )
