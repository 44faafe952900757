"""Tests Django's cache backend and session engine: with Django's own tests, with ours, and in a site during faults.

The files that run inside Django are in `django/`. They all use TLS and an application's token.
"""

import contextlib
import http.client
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from http.cookies import SimpleCookie
from pathlib import Path
from urllib.parse import urlencode

import pytest

from compat.packages.deployments import Certificates, application_token, secure_cluster
from support import HOST
from support.prerequisites import pip
from support.processes import WAIT_SECONDS_MAX, free_port, is_listening, run, wait_until

HERE = Path(__file__).parent
# Every user logs in and out this many times before, during and after a fault.
LOGINS = 10


def deploy(testbed):
    """Returns a running cluster, and the environment with which `django/quorate_settings.py` uses it."""
    certificates = Certificates(testbed.directory / "certs")
    cluster = secure_cluster(testbed, certificates).start()

    options = {"ca_file": certificates.ca_file, "token": application_token(cluster)}
    cache = {"LOCATION": [node.url for node in cluster.nodes], "OPTIONS": options}
    return cluster, {"QUORATE_CACHE": json.dumps(cache), "PYTHONPATH": HERE / "django"}


@pytest.fixture(scope="module")
def django_tests(module_testbed, installed):
    """Returns a function that runs a module of `django/` with Django's test runner, and returns its report."""
    python, work = installed / "python/bin/python", module_testbed.directory
    version = run(python, "-m", "django", "--version").stdout.strip()
    pip(python, "download", "--no-deps", "--no-binary", "django", "--dest", work, f"django=={version}")
    directories = ["--wildcards", "*/tests/cache", "*/tests/sessions_tests"]
    run("tar", "-xf", *work.glob("*.tar.gz"), "-C", work, "--strip-components", 2, *directories)

    _, env = deploy(module_testbed)

    def run_module(module):
        report = run(python, "-m", "django", "test", "--settings", "quorate_settings", module, cwd=work, env=env).stderr
        print(report)
        return report

    return run_module


def test_djangos_own_tests(django_tests):
    assert "\nOK (skipped=3)\n" in django_tests("upstream_tests")


def test_backends(django_tests):
    assert "\nOK\n" in django_tests("quorate_tests")


class Browser:
    """One user of the site. It keeps its cookie after a logout, as an attacker who has copied the cookie would."""

    def __init__(self, port, name):
        self.port = port
        self.name = name
        self.cookie = ""
        self.visits = 0
        self.ended_sessions = []

    def post(self, view, status=200, **form):
        headers = {"Cookie": self.cookie, "Content-Type": "application/x-www-form-urlencoded"}
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request("POST", f"/{view}", urlencode(form), headers)
            response = connection.getresponse()
            body = response.read()
        assert response.status == status, f"{view}: {body}"

        cookie = SimpleCookie(response.getheader("Set-Cookie", "")).get("sessionid")
        if cookie and cookie.value:
            self.cookie = f"sessionid={cookie.value}"
        return json.loads(body) if status == 200 else None

    def log_in(self):
        self.post("log_in", name=self.name)
        self.visit()

    def visit(self):
        self.visits += 1
        assert self.post("visit") == {"user": self.name, "visits": self.visits}

    def log_out(self):
        self.post("log_out")
        self.ended_sessions.append(self.cookie)
        assert self.post("visit") == {"user": None}

    def log_out_during_a_request(self):
        with ThreadPoolExecutor(1) as pool, socket.create_server((HOST, 0)) as listener:
            listener.settimeout(WAIT_SECONDS_MAX)
            # Django responds with 400 (SessionInterrupted) if its engine refuses to save a destroyed session.
            slow = pool.submit(self.post, "slow_visit", status=400, host=HOST, port=listener.getsockname()[1])
            with listener.accept()[0]:
                self.log_out()
            slow.result()
        assert self.post("visit") == {"user": None}

    def keep_logging_in_and_out(self, stopped):
        while not stopped.is_set():
            for log_out in (self.log_out, self.log_out_during_a_request):
                self.log_in()
                log_out()

    def check_ended_sessions(self):
        for cookie in self.ended_sessions:
            self.cookie = cookie
            assert self.post("visit") == {"user": None}


@contextlib.contextmanager
def killed(node):
    node.kill()
    yield
    node.restart()


@contextlib.contextmanager
def paused(node):
    node.pause()
    yield
    node.resume()
    node.await_ready()


def start_site(testbed, python, env):
    """Starts the site under gunicorn, and returns the process and its port."""
    pip(python, "install", "--constraint", HERE / "runtimes/requirements.txt", "gunicorn")
    port = free_port()
    flags = ["--bind", f"{HOST}:{port}", "--preload", "--workers", 2, "--threads", 8]
    site = testbed.start("site", python, "-m", "gunicorn", *flags, "login_site", env=env, cwd=testbed.directory)
    site.wait_until("listens", lambda: is_listening(port))
    return site, port


@pytest.mark.parametrize("fault", [killed, paused])
def test_site_logs_users_in_and_out_during_a_fault(testbed, python, fault):
    """The node that fails is the site's first endpoint, and leads every group."""
    cluster, env = deploy(testbed)
    for group in cluster.node(1).api("GET", "/v1/cluster")["groups"]:
        cluster.node(1).make_leader(group["id"])

    site, port = start_site(testbed, python, env)
    resident, *browsers = (Browser(port, name) for name in ("ann", "bob", "cy", "dee", "eve"))
    resident.log_in()

    stopped = threading.Event()
    with ThreadPoolExecutor(len(browsers)) as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(stopped.set)
        users = [pool.submit(browser.keep_logging_in_and_out, stopped) for browser in browsers]

        def progress():
            for browser, user in zip(browsers, users):
                goal = len(browser.ended_sessions) + LOGINS
                wait_until(
                    f"{browser.name} logs in and out", lambda: user.done() or len(browser.ended_sessions) >= goal
                )
                assert not user.done(), user.exception()
            resident.visit()

        progress()
        with fault(cluster.node(1)):
            progress()
        progress()

    for browser, user in zip(browsers, users):
        user.result()
        browser.check_ended_sessions()
    assert "Traceback" not in site.output()
    print(f"\n{sum(len(browser.ended_sessions) for browser in browsers)} logins and logouts")
