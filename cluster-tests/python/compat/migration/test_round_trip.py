"""Migrates an application from Redis to Quorate and back while it writes, with the steps of the migration guide.

The application keeps its password, and only its address changes. At the end, Redis must have the same contents as a
server that has executed all acknowledged writes and no others.
"""

import signal
import sys

from compat.migration import application
from support import HOST, ROOT
from support.cluster import Cluster, Redis
from support.processes import run

PASSWORD = "application-password"
ROOT_TOKEN = "round-trip-root-token-0123456789abcdef"
# The application makes at least so many writes between two steps.
STEP_WRITES = 1000
WAIT_SECONDS_MAX = 120


def url_of(server):
    return f"redis://:{PASSWORD}@{HOST}:{server.resp}"


def round_trip(testbed, waits_for_mirror):
    """Returns the differences between Redis and the acknowledged writes."""
    progress = testbed.directory / "progress"
    progress.mkdir()
    token = testbed.directory / "root-token"
    token.touch(0o600)
    token.write_text(ROOT_TOKEN)
    cluster = Cluster(testbed, flags=["--auth", "yes", "--root-token-file", token, "--requirepass", PASSWORD]).start()
    redis = Redis(testbed, "--requirepass", PASSWORD, "--repl-diskless-sync-delay", 0).start()
    endpoints = ",".join(node.endpoint for node in cluster.nodes)
    env = {"QUORATE_ENDPOINT": endpoints, "QUORATE_TOKEN_FILE": token}

    def acknowledged():
        return sum(file.stat().st_size for file in progress.iterdir())

    def await_writes(writer):
        goal = acknowledged() + STEP_WRITES
        writer.wait_until(f"makes {goal} writes", lambda: acknowledged() >= goal, WAIT_SECONDS_MAX)

    def start_application(server):
        print(f"{acknowledged()} acknowledged writes before the move to {server.name}")
        command = [sys.executable, "-m", application.__name__, progress, url_of(server)]
        writer = testbed.start("application", *command, cwd=ROOT / "cluster-tests/python")
        await_writes(writer)
        return writer

    def catch_up(command, *arguments):
        process = testbed.start(command, cluster.binary, command, *arguments, env=env)
        process.wait_until("catches up", lambda: "Caught up" in process.output(), WAIT_SECONDS_MAX)
        return process

    writer = start_application(redis)
    importer = catch_up("import", url_of(redis), "--follow")
    await_writes(writer)
    importer.stop()
    # The application keeps trying, and Redis refuses its writes.
    run(cluster.binary, "import", url_of(redis), "--cut-over", env=env)
    writer.stop()
    # The mirror has to find out what has changed before it starts.
    writer = start_application(cluster.node(2))

    application.accept_writes(url_of(redis))
    mirror = catch_up("mirror", "--from", endpoints, "--to", url_of(redis), "--replace")
    await_writes(writer)
    # The mirror is suspended for the last writes, so that it is certainly behind when the application stops.
    mirror.popen.send_signal(signal.SIGSTOP)
    await_writes(writer)
    writer.stop()
    if waits_for_mirror:
        # On SIGTERM, the mirror copies the remaining changes before it exits.
        mirror.popen.terminate()
        mirror.popen.send_signal(signal.SIGCONT)
        mirror.finish(WAIT_SECONDS_MAX)
    else:
        mirror.kill()
    start_application(redis).stop()

    assert PASSWORD not in importer.output() + mirror.output()
    return application.differences(progress, url_of(redis), f"redis://{HOST}:{Redis(testbed).start().resp}")


def test_no_acknowledged_write_is_lost(testbed):
    assert not round_trip(testbed, waits_for_mirror=True)


def test_a_cut_over_without_waiting_loses_writes(testbed):
    """The control: it shows that the comparison detects lost writes."""
    assert round_trip(testbed, waits_for_mirror=False)
