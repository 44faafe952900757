"""Tests the stores for Keyv and express-session, with TLS and an application's token.

The programs are in `node_stores/`.
"""

import contextlib
import http.client
import itertools
import json
import shutil
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from compat.packages.deployments import Certificates, application_token, secure_cluster
from support import HOST, ROOT
from support.prerequisites import npm_install
from support.processes import WAIT_SECONDS_MAX, free_port, is_listening, run, wait_until

# The suite requires Keyv 5 and Vitest 4.
KEYV_SUITE = ["@keyv/test-suite@2.1.2", "vitest@4.1.12", "keyv@5.6.0"]
KEYV_SUITE_TESTS = 42
# These replace the installed packages, which are for Keyv 6.
KEYV_5 = ["keyv@5.6.0", "cache-manager@7.2.12"]

# These are the options of express-session and the slow requests in express_app.mjs, and the two ways to log out.
SITES = ["plain", "resave", "rolling"]
ACTIONS = ["read", "change", "save", "reload-before", "reload-after", "regenerate"]
LOGOUTS = ["destroy", "regenerate"]
RACES = list(itertools.product(SITES, ACTIONS, LOGOUTS))
# Each user completes this many visits before, during and after a fault.
VISITS = 3


@pytest.fixture(scope="module")
def certificates(module_testbed):
    return Certificates(module_testbed.directory / "certs")


@pytest.fixture(scope="module")
def cluster(module_testbed, certificates):
    return secure_cluster(module_testbed, certificates).start()


@pytest.fixture(scope="module")
def env(cluster, certificates):
    endpoints = ",".join(node.url for node in cluster.nodes)
    return {"ENDPOINTS": endpoints, "TOKEN": application_token(cluster), "CA_FILE": certificates.ca_file}


@pytest.fixture
def programs(testbed, installed):
    """A copy of the programs. They find the installed packages in its parent, so it can have packages of its own."""
    (testbed.directory / "node_modules").symlink_to(installed / "node/node_modules")
    return shutil.copytree(Path(__file__).parent / "node_stores", testbed.directory / "programs")


def test_package_has_its_licences():
    """This packs the source directory, as the package's README does. npm omits symbolic links, so they are copies."""
    package = ROOT / "src/clients/node"
    [tarball] = json.loads(run("npm", "pack", "--dry-run", "--json", "--ignore-scripts", cwd=package).stdout)

    for name in ("LICENSE-APACHE", "LICENSE-MIT"):
        assert name in [file["path"] for file in tarball["files"]]
        assert (package / name).read_text() == (ROOT / name).read_text()


def test_client_needs_no_framework(testbed, installed):
    shutil.copytree(installed / "node/node_modules/quorate", testbed.directory / "node_modules/quorate")
    run("node", "--eval", "new (require('quorate').Client)()", cwd=testbed.directory)


@pytest.mark.parametrize(
    "others",
    [["keyv@4.5.4", "redis@4.7.1", "ioredis@4.28.5"], ["keyv@5.6.0"], ["keyv@6.3.0"]],
    ids=lambda others: others[0],
)
def test_package_installs_beside_other_versions(testbed, installed, others):
    """npm refuses a project that has an optional peer outside of its range, even if that peer is unused."""
    npm_install(testbed.directory, "--ignore-scripts", *others, *installed.glob("quorate-*.tgz"))
    run("node", "--eval", "new (require('quorate').Client)()", cwd=testbed.directory)


def test_keyv_suite(programs, env):
    # The suite depends on sqlite3, which it does not use here, and whose install script downloads a binary.
    modules = npm_install(programs, "--ignore-scripts", *KEYV_SUITE)
    flags = ["--reporter", "default", "--reporter", "json", "--outputFile", "report.json", "--testTimeout", 60_000]
    run(modules / ".bin/vitest", "run", "keyv-suite", *flags, cwd=programs, env=env)

    report = json.loads((programs / "report.json").read_text())
    assert report["numPassedTests"] == report["numTotalTests"] == KEYV_SUITE_TESTS


@pytest.mark.parametrize("keyv", [5, 6])
def test_stores_and_cache_manager(programs, env, keyv):
    if keyv == 5:
        npm_install(programs, *KEYV_5)
    env = env | {"KEYV_VERSION": keyv}
    print(run("node", "--test", "--test-reporter", "spec", "stores.test.mjs", cwd=programs, env=env).stdout)


class Browser:
    """Sends requests with the latest cookie that it has received. Each request must succeed."""

    def __init__(self, port, cookie=None):
        self.port = port
        self.cookie = cookie

    def get(self, path):
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request("GET", path, headers={"Cookie": self.cookie} if self.cookie else {})
            response = connection.getresponse()
            body = response.read()
        assert response.status == 200, f"{path}: {response.status} {body}"

        if cookie := response.getheader("Set-Cookie"):
            self.cookie = cookie.split(";")[0]
        return json.loads(body)


@pytest.fixture
def port(testbed, programs, env):
    """The port of a running Express application."""
    port = free_port()
    application = testbed.start("express", "node", "express_app.mjs", cwd=programs, env=env | {"PORT": port})
    application.wait_until("listens", lambda: is_listening(port))
    return port


def visit(port, site, action, logout):
    """Logs a user in, and then out while another request of that session is running."""
    user = uuid.uuid4().hex
    browser = Browser(port)
    assert browser.get(f"/{site}/count") == 1
    browser.get(f"/{site}/login/{user}")
    assert browser.get(f"/{site}/count") == 2
    assert browser.get(f"/{site}/count") == 3
    assert browser.get(f"/{site}/user") == user

    cookie = browser.cookie
    other_tab = Browser(port, cookie)
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(other_tab.get, f"/{site}/slow/{action}/{user}")
        browser.get(f"/reached/{user}")
        browser.get(f"/{site}/logout/{logout}")
        browser.get(f"/open/{user}")
        assert slow.result() == user

    for visitor in (Browser(port, cookie), other_tab, browser):
        assert visitor.get(f"/{site}/user") is None, f"the logout was undone: {site}, {action}, {logout}"
    return cookie


def test_running_request_does_not_undo_a_logout(port):
    for race in RACES:
        visit(port, *race)
    assert Browser(port).get("/errors") == []


class Users:
    """One thread for each action, which repeats `visit` with all options and ways to log out."""

    def __init__(self, pool, port):
        self.stopped = threading.Event()
        self.ended_sessions = {action: [] for action in ACTIONS}
        self.threads = [pool.submit(self.repeat, port, action) for action in ACTIONS]

    def repeat(self, port, action):
        for site, logout in itertools.cycle(itertools.product(SITES, LOGOUTS)):
            if self.stopped.is_set():
                return
            self.ended_sessions[action].append(visit(port, site, action, logout))

    def await_progress(self):
        goals = {action: len(cookies) + VISITS for action, cookies in self.ended_sessions.items()}

        def has_progressed():
            for thread in self.threads:
                if thread.done():
                    raise AssertionError("a user has failed") from thread.exception()
            return all(len(self.ended_sessions[action]) >= goal for action, goal in goals.items())

        wait_until("every user makes progress", has_progressed)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_express_hides_the_failure_of_its_node(cluster, port, fault):
    """The node that fails is the application's first endpoint, and leads every group."""
    node = cluster.node(1)
    for group in node.api("GET", "/v1/cluster")["groups"]:
        node.make_leader(group["id"])
    begin, end = (node.kill, node.restart) if fault == "kill" else (node.pause, node.resume)

    resident = Browser(port)
    resident.get("/plain/login/resident")

    with ThreadPoolExecutor(len(ACTIONS)) as pool:
        users = Users(pool, port)
        try:
            users.await_progress()
            begin()
            try:
                users.await_progress()
            finally:
                end()
            users.await_progress()
        finally:
            users.stopped.set()
    for thread in users.threads:
        thread.result()

    # The node that was paused has meanwhile received the attempts that waited in its sockets.
    cookies = list(itertools.chain(*users.ended_sessions.values()))
    assert all(Browser(port, cookie).get("/plain/user") is None for cookie in cookies)
    assert resident.get("/plain/user") == "resident"
    assert resident.get("/errors") == []
    print(f"{fault}: {len(cookies)} logins and logouts without an error")
