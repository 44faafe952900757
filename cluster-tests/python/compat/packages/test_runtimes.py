"""Runs Python's synchronous client where an event loop or a thread of its own would fail.

That is under gunicorn, uWSGI and gevent, at exit, in `__del__`, in signal handlers and after a fork. The applications
are in `runtimes/`. Most of them increment a counter, which shows that each call was executed exactly once.
"""

import asyncio
import json
import os
import signal
import socket
import subprocess
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from compat.packages.deployments import Certificates, secure_cluster
from compat.packages.endpoint import Endpoint, forward, in_order
from compat.packages.harness import path_of
from support import HOST
from support.cluster import Testbed
from support.prerequisites import pip
from support.processes import free_port, is_listening

pytestmark = pytest.mark.cluster(size=1)

APPLICATIONS = Path(__file__).parent / "runtimes"
# A program or a request that takes longer than this is taken to hang.
HANG_SECONDS = 30
REQUESTS = 40

VIEWS = ["count", "count_and_query", "count_with_second_client", "count_with_lock"]
GUNICORN_FLAGS = {
    "sync": [],
    "sync-preload": ["--preload"],
    "gthread": ["--threads", 4],
    "gthread-preload": ["--threads", 4, "--preload"],
    "gevent": ["--worker-class", "gevent"],
    "gevent-preload": ["--worker-class", "gevent", "--preload", "--config", APPLICATIONS / "patch_first.py"],
}
UWSGI_FLAGS = {"single-threaded": [], "threads": ["--threads", 4]}


@pytest.fixture(scope="module")
def python(installed):
    """Only this module installs the servers, because pip compiles uWSGI."""
    python = installed / "python/bin/python"
    pip(python, "install", "--requirement", APPLICATIONS / "requirements.txt")
    return python


@pytest.fixture
def node(cluster):
    return cluster.node(1)


@pytest.fixture
def host_name(node):
    """An endpoint that needs a lookup."""
    return f"localhost:{node.http}"


@pytest.fixture
def key():
    return uuid.uuid4().hex


def counter(node, key):
    return node.api("GET", path_of(key))["value"]


def finish(process, seconds=HANG_SECONDS):
    """Returns the output of a program. One that hangs is aborted, which makes Python print its stacks."""
    try:
        return process.finish(seconds)
    except subprocess.TimeoutExpired:
        os.killpg(process.popen.pid, signal.SIGABRT)
        process.wait()
    pytest.fail(f"the program hangs:\n{process.tail(60)}")


@pytest.fixture
def start(testbed, python):
    """Returns a function that starts a file of `runtimes/` with some arguments."""

    def start(file, *arguments):
        command = [python, "-X", "faulthandler", APPLICATIONS / file, *arguments]
        return testbed.start("program", *command, cwd=testbed.directory)

    return start


@pytest.fixture
def check_site(testbed, python, node, host_name, key):
    """Returns a function that starts a server with the Django site, and requests each view concurrently."""

    def check(program, flags, address_flag, views=VIEWS):
        port = free_port()
        env = {"ENDPOINT": host_name, "KEY": key, "PYTHONPATH": APPLICATIONS}
        command = [python.with_name(program), address_flag, f"{HOST}:{port}", "--workers", 2, *flags]
        server = testbed.start(program, *command, env=env, cwd=testbed.directory)
        server.wait_until("listens", lambda: is_listening(port))

        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def visit(url):
            with opener.open(url, timeout=HANG_SECONDS) as response:
                return json.load(response)

        # Workers that shared a connection would read each other's responses.
        counts = []
        with ThreadPoolExecutor(8) as pool:
            for view in views:
                counts += pool.map(visit, [f"http://{HOST}:{port}/{view}?number={n}" for n in range(REQUESTS)])

        assert sorted(counts) == list(range(1, len(views) * REQUESTS + 1))
        assert counter(node, key) == len(counts)
        assert "Traceback" not in server.output()

    return check


@pytest.mark.parametrize("mode", GUNICORN_FLAGS)
def test_gunicorn(check_site, mode):
    check_site("gunicorn", [*GUNICORN_FLAGS[mode], "site_with_database"], "--bind")


def test_gunicorn_patches_after_the_first_call(check_site):
    """Django's own database connections do not work if gevent patches this late, so that view is left out."""
    flags = ["--worker-class", "gevent", "--preload", "site_with_database"]
    check_site("gunicorn", flags, "--bind", views=[view for view in VIEWS if view != "count_and_query"])


@pytest.mark.parametrize("mode", UWSGI_FLAGS)
def test_uwsgi(check_site, python, node, key, mode):
    flags = ["--master", "--need-app", "--virtualenv", python.parents[1], "--module", "site_with_database"]
    check_site("uwsgi", flags + UWSGI_FLAGS[mode], "--http-socket")

    assert counter(node, f"{key}:imports") == 1, "the workers must have been forked after the import"


@pytest.fixture(scope="module")
def certificates(module_testbed):
    return Certificates(module_testbed.directory / "tls")


@pytest.fixture(scope="module")
def tls_cluster(module_testbed, certificates):
    # The cluster needs a directory of its own, because its nodes have the same names as those of `cluster`.
    return secure_cluster(module_testbed.enter_context(Testbed()), certificates).start()


@pytest.mark.parametrize("order", ["patch-first", "import-first"])
@pytest.mark.parametrize("program", ["one_client", "two_clients", "one_connection", "killed_call"])
def test_gevent_with_tls(start, tls_cluster, certificates, key, program, order):
    port = tls_cluster.node(1).http
    finish(start("greenlets.py", program, order, port, certificates.ca_file, tls_cluster.token, key))


@pytest.mark.parametrize(
    "program",
    [
        "exit_with_suspended_watch",
        "exit_while_daemon_thread_watches",
        "call_in_del_at_exit",
        "first_call_in_del_at_exit",
        "first_call_in_atexit",
        "first_call_after_main_thread",
        "first_call_without_threads",
    ],
)
def test_process_lifetime(start, node, host_name, key, program):
    assert finish(start("programs.py", program, host_name, key)) == ""
    assert counter(node, key) == 1


def test_del_during_collection(start, node, host_name, key):
    output = finish(start("programs.py", "call_in_del_during_collection", host_name, key))
    assert output == f"{counter(node, key)}\n"


@pytest.fixture
def endpoint(loop, node):
    """A scripted endpoint, which serves only while `loop` runs."""
    endpoint = Endpoint(node.http)
    loop.run(endpoint.start())
    yield endpoint
    endpoint.close()


@pytest.mark.parametrize("max_connections", ["default", 1])
def test_signal_while_waiting_for_a_response(start, loop, endpoint, node, key, max_connections):
    incremented = asyncio.Event()

    async def interrupt(request):
        program.popen.send_signal(signal.SIGUSR1)
        await incremented.wait()
        return await forward(request)

    async def increment(request):
        response = await forward(request)
        incremented.set()
        return response

    endpoint.script = in_order(interrupt, increment)
    program = start("programs.py", "call_in_signal_handler", endpoint.url, key, max_connections)
    assert loop.run(asyncio.to_thread(finish, program)) == ""
    assert counter(node, key) == 1


@pytest.mark.parametrize("max_connections", ["default", 1])
def test_signal_at_every_line(start, node, host_name, key, max_connections):
    program = start("programs.py", "call_in_signal_handler_at_every_line", host_name, key, max_connections)
    # The program makes thousands of calls, half of them under a trace function.
    output = finish(program, 4 * HANG_SECONDS)
    assert output == f"{counter(node, key)}\n"


def test_fork_without_hooks(start, loop, endpoint, node, key):
    program = start("programs.py", "fork_without_hooks", endpoint.url, key)
    assert loop.run(asyncio.to_thread(finish, program)) == ""
    assert counter(node, key) == 3

    before, child, after = [attempt.writer for attempt in endpoint.attempts]
    assert child is not before, "the child has used its parent's connection"
    assert after is before, "the child has ended its parent's connection"


@pytest.mark.parametrize("threads", ["allowed", "prevented"])
def test_hedge_needs_no_thread(start, node, key, threads):
    # The kernel completes the connections of this socket, and nothing reads from them.
    with socket.create_server((HOST, 0)) as silent:
        silent_endpoint = f"{HOST}:{silent.getsockname()[1]}"
        assert finish(start("programs.py", "hedge", node.endpoint, key, silent_endpoint, threads)) == ""
    assert counter(node, key) == 1
