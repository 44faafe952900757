"""The packages' own tests run in copies without the sources, so that they can only import what was installed."""

import shutil

import pytest

from support import ROOT

SOURCES = ROOT / "src/clients"


@pytest.fixture
def python(installed):
    return installed / "python/bin/python"


@pytest.fixture
def python_tests(testbed):
    shutil.copytree(SOURCES / "python/tests", testbed.directory / "tests")
    return testbed.directory


@pytest.fixture
def node_tests(testbed, installed):
    for name in ("test", "examples"):
        shutil.copytree(SOURCES / "node" / name, testbed.directory / name)
    shutil.copy(installed / "node/package.json", testbed.directory)
    (testbed.directory / "node_modules").symlink_to(installed / "node/node_modules")
    return testbed.directory
