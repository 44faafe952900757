"""Runs Dramatiq and Sidekiq with real worker processes. Every case must pass on Redis and on Quorate.

Each program uses the server at REDIS_URL, and prints `ok CASE` for each case until one fails.
"""

import re
from pathlib import Path

from support import HOST
from support.cluster import Redis
from support.prerequisites import require, virtual_environment
from support.resp import call

HERE = Path(__file__).parent
PROGRAM_SECONDS_MAX = 120


def run_cases(testbed, cluster, *command):
    processes = []
    for server, port in {"redis": Redis(testbed).start().resp, "quorate": cluster.node(1).resp}.items():
        # The programs use some of the same key names.
        call(port, "FLUSHALL")
        processes.append(testbed.start(server, *command, env={"REDIS_URL": f"redis://{HOST}:{port}"}))
    for process in processes:
        passed = re.findall("(?m)^ok ", process.finish(PROGRAM_SECONDS_MAX))
        assert passed
        print(f"{process.name}: {len(passed)} ok")


def test_dramatiq(testbed, cluster):
    constraints = ["--constraint", HERE.parent / "requirements.txt"]
    python = virtual_environment(testbed.directory / "venv", *constraints, "dramatiq==2.2.1", "redis")
    run_cases(testbed, cluster, python, HERE / "dramatiq_cases.py")


def test_sidekiq(testbed, cluster):
    require("sidekiq")
    run_cases(testbed, cluster, "ruby", HERE / "sidekiq_cases.rb")
