"""Checks the types of the installed packages, and of programs that use them."""

from support.processes import run


def test_python(python, python_tests):
    run(python, "-m", "mypy", "--strict", "--package", "quorate", cwd=python_tests)
    run(python, "-m", "mypy", "--strict", "tests/typing_usage.py", cwd=python_tests)


def test_node(node_tests):
    flags = ["--strict", "--noEmit", "--module", "nodenext", "--target", "es2026"]
    run("node_modules/.bin/tsc", *flags, "test/usage.ts", "test/usage.cts", "test/stores.ts", cwd=node_tests)
