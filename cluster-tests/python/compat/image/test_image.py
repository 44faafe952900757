"""Runs each scenario of scenarios.py in new namespaces, with which its mounts, its network and its processes end.

--reference puts Debian's redis-server into the image, to show that the services and expectations are valid for Redis.
"""

import shutil
import sys

import pytest

from compat.image.scenarios import QUORATE_ONLY, SERVICES
from support import ROOT
from support.prerequisites import require, require_root, server_binary

pytestmark = pytest.mark.on_disk

UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def pytest_generate_tests(metafunc):
    metafunc.parametrize("scenario", SERVICES if metafunc.config.option.reference else SERVICES + QUORATE_ONLY)


def test_service(testbed, options, scenario):
    require("unshare", "nsenter", "ip", "dpkg-query", "redis-cli", "redis-server")
    require_root("to create namespaces")
    binary = [shutil.which("redis-server"), "--reference"] if options.reference else [server_binary()]
    command = [*UNSHARE, sys.executable, "-m", "compat.image.scenarios", scenario.__name__, testbed.directory, *binary]
    testbed.start("scenario", *command, cwd=ROOT / "cluster-tests/python").finish(None)
