"""Runs the tests of Symfony's tag-aware cache. Every test that passes on Redis must pass on Quorate.

Both have default settings. The adapter stores nothing unless the eviction policy is `noeviction` or starts with
`volatile-`. SYMFONY_SOURCE is an unpacked source tree of the installed version of Symfony (default: Debian's).
"""

import os
import platform
from pathlib import Path

from compat.frameworks import compare
from support import HOST, ROOT
from support.cluster import Redis
from support.prerequisites import debian_source, require
from support.processes import run

HERE = Path(__file__).parent
TESTS = "src/Symfony/Component/Cache/Tests/Adapter/RedisTagAwareAdapterTest.php"
SUITE_SECONDS_MAX = 300


def test_tag_aware_adapter(testbed, cluster):
    require("php", "phpunit")
    if os.environ.get("SYMFONY_SOURCE"):
        source = ROOT / os.environ["SYMFONY_SOURCE"]
    else:
        release = platform.freedesktop_os_release()["VERSION_CODENAME"]
        source = debian_source(release, "symfony", testbed.directory / "symfony")
    command = ["phpunit", "--no-configuration", "--do-not-cache-result", "--bootstrap", HERE / "bootstrap.php"]
    for server, port in {"redis": Redis(testbed).start().resp, "quorate": cluster.node(1).resp}.items():
        report = testbed.directory / server / "report.xml"
        report.parent.mkdir()
        env = {"REDIS_HOST": f"{HOST}:{port}", "SYMFONY_SOURCE": source}
        testbed.start(server, *command, "--log-junit", report, source / TESTS, env=env).wait(SUITE_SECONDS_MAX)
        assert report.exists() and report.stat().st_size, f"PHPUnit did not finish on {server}"
        report.with_name("symfony.outcomes").write_text(run("php", HERE / "outcomes.php", report).stdout)
    compare.check(testbed.directory, "symfony")
