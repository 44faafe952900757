"""Tests the console in Chromium. Each module gets a cluster, and each test opens its own pages."""

import pytest

from console import proxy
from console.browser import Browser
from console.ui import User
from support import HOST
from support.cluster import Cluster
from support.prerequisites import require

# A zone name that attempts script injection.
HOSTILE_ZONE = '"><img/src=x/onerror=document.title="owned">'
# The visible text to include in a failure report: the open dialog, or the start of the view.
SHOWN = "((document.querySelector('dialog') || document.querySelector('main'))?.innerText || '').slice(0, 1500)"


class Console:
    """The cluster's nodes, the port of each node's console, and the pages that a test has opened."""

    def __init__(self, browser, nodes, ports):
        self.browser = browser
        self.nodes = nodes
        self.ports = ports
        self.opened = []

    def url(self, node):
        return f"http://{HOST}:{self.ports[node]}/console"

    def open(self, url=None, view="overview"):
        """Opens the first node's console, or `url`, in a new page. Returns the page and a `User` for it."""
        page = self.browser.page(f"{url or self.url(self.nodes[0])}#/{view}")
        self.opened.append(page)
        return page, User(page)

    def assert_no_page_errors(self):
        """Asserts that no page logged an error or violated its Content Security Policy."""
        for page in self.opened:
            page.request("Page.enable")  # A round trip flushes all earlier events.
            assert not page.faults

    def close_pages(self):
        while self.opened:
            self.opened.pop().request("Page.close")


@pytest.fixture(scope="session")
def browser():
    require("chromium")
    with Browser() as browser:
        yield browser


@pytest.fixture(scope="module")
def cluster(module_testbed, options):
    # Pictures get a harmless zone name. Tests get the hostile one, so that every view must escape it.
    zone = "a" if options.screenshots or options.gallery else HOSTILE_ZONE
    return Cluster(module_testbed, groups=3, flags=["--slow-log", "1ms", "--zone", zone]).start()


@pytest.fixture
def console(request, browser, cluster, options):
    # An earlier test may have killed a node.
    cluster.start()
    ports = {node: node.http for node in cluster.nodes}
    if options.source:
        ports = {node: proxy.start(node.http, files=proxy.SOURCE).server_port for node in cluster.nodes}
    console = Console(browser, cluster.nodes, ports)
    request.addfinalizer(console.close_pages)
    failures = request.session.testsfailed
    yield console
    if request.session.testsfailed > failures:
        for page in console.opened:
            print(f"--- what the page shows\n{page.run(SHOWN)}")
    console.assert_no_page_errors()
