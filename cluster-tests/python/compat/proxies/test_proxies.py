"""Tests the HTTP API behind a real Caddy, HAProxy, Varnish and Traefik, configured as in docs/operations/deployment.md.

A proxy can repeat a write, rewrite a key or change an ETag. Each of these hazards also has a test that provokes it,
which shows that the other tests would notice it. compat/http tests nginx.
"""

import collections
import contextlib
import http.client
import http.server
import json
import re
import threading

import pytest

from support import HOST, ROOT
from support.cluster import Cluster
from support.prerequisites import require
from support.processes import free_port

NAME = "cache.example.com"
OPTIONS = {"groups": 1, "flags": ["--allowed-hosts", NAME]}
# Varnish compiles its configuration and loads the result, which /dev/shm may forbid.
pytestmark = [pytest.mark.cluster(**OPTIONS), pytest.mark.on_disk]

every_proxy = pytest.mark.parametrize("name", ["Caddy", "HAProxy", "Varnish", "Traefik"])
compressing_proxies = pytest.mark.parametrize("name", ["Caddy", "HAProxy"])

GZIP = {"Accept-Encoding": "gzip"}
# Proxies do not compress short responses.
LONG_BODY = json.dumps({"value": "x" * 4096})
# How long to wait for the event of a watch. Heartbeats, which are rarer than this and far too small to fill
# a proxy's buffer, cannot push the event out.
EVENT_SECONDS_MAX = 8


def caddy(directory, caddyfile):
    (directory / "Caddyfile").write_text(f"{{\nadmin off\npersist_config off\ndefault_bind {HOST}\n}}\n{caddyfile}")
    return ["caddy", "run", "--config", directory / "Caddyfile"]


def haproxy(directory, configuration):
    (directory / "haproxy.cfg").write_text("global\nmaxconn 100\n" + configuration.replace("bind :", f"bind {HOST}:"))
    return ["haproxy", "-db", "-f", directory / "haproxy.cfg"]


def varnish(directory, port, vcl):
    (directory / "default.vcl").write_text(vcl)
    options = f"-F -j none -T none -a {HOST}:{port} -s malloc,16m".split()
    return ["varnishd", *options, "-n", directory / "state", "-f", directory / "default.vcl"]


def traefik(directory, static, dynamic):
    static = static.replace("/etc/traefik", str(directory)).replace('address: ":', f'address: "{HOST}:')
    (directory / "traefik.yml").write_text(static + "global: {checkNewVersion: false}\n")
    (directory / "quorate.yml").write_text(dynamic)
    return ["traefik", "--configFile", directory / "traefik.yml"]


class Proxy:
    """Runs the book's configuration in front of three servers. `without` is a line to remove from it."""

    def __init__(self, testbed, name, servers, without=""):
        self.port = free_port()
        directory = testbed.directory / f"{name}-{self.port}"
        directory.mkdir()

        page = (ROOT / "docs/operations/deployment.md").read_text()
        section = page.split(f"\n### {name}\n")[1].split("\n##")[0]
        assert without in section
        section = section.replace(without, "").replace(":8080", f":{self.port}")
        for number, server in enumerate(servers, 1):
            section = section.replace(f"10.0.0.{number}:7070", server.endpoint)
        files = re.findall(r"```\w+\n(.*?)```", section, re.S)

        if name == "Varnish":
            command = varnish(directory, self.port, *files)
        else:
            command = {"Caddy": caddy, "HAProxy": haproxy, "Traefik": traefik}[name](directory, *files)
        require(command[0])

        # Caddy would otherwise keep its state in the user's home directory.
        home = {"XDG_DATA_HOME": directory, "XDG_CONFIG_HOME": directory}
        self.process = testbed.start(directory.name, *command, env=home)
        self.process.wait_until("forwards requests", lambda: self.request("GET", "/readyz").status == 200)

    @contextlib.contextmanager
    def open(self, method, path, body=None, headers=(), timeout=60):
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=timeout)) as connection:
            connection.request(method, path, body, {"Host": f"{NAME}:{self.port}", **dict(headers)})
            yield connection.getresponse()

    def request(self, *arguments, **options):
        with self.open(*arguments, **options) as response:
            response.body = response.read()
        return response


class FaultyRelay(http.server.ThreadingHTTPServer):
    """Stands between a proxy and a node. It removes `no-transform`, and loses the replies to keys that start with `lost`."""

    def __init__(self, testbed, node):
        super().__init__((HOST, free_port()), RelayHandler)
        self.node = node
        self.endpoint = f"{HOST}:{self.server_port}"
        self.lost_replies = collections.Counter()

        threading.Thread(target=self.serve_forever, daemon=True).start()
        testbed.callback(self.server_close)
        testbed.callback(self.shutdown)


class RelayHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        # A proxy resets the connections of its health checks, and those that it has open when it is killed.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with contextlib.closing(http.client.HTTPConnection(self.server.node.endpoint, timeout=60)) as connection:
            connection.request(self.command, self.path, body or None, dict(self.headers))
            response = connection.getresponse()
            reply = response.read()

        if "/lost" in self.path:
            self.server.lost_replies[self.path] += 1
            self.close_connection = True
            return

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value.replace(", no-transform", ""))
        self.end_headers()
        self.wfile.write(reply)

    do_GET = do_PUT = do_PATCH = do_POST = do_DELETE = relay


def copies_of_writes_with_lost_replies(testbed, cluster, name, **options):
    """Returns the responses' statuses, and how often each write has reached the node."""
    relay = FaultyRelay(testbed, cluster.node(1))
    proxy = Proxy(testbed, name, [relay] * 3, **options)
    writes = [("DELETE", None), ("PUT", '{"value":1}'), ("PATCH", '{"op":"incr"}'), ("POST", None)]

    statuses, copies = set(), []
    for number, (method, body) in enumerate(writes * 3):
        # Proxies repeat a request only on a reused connection, so these reads leave some open.
        assert [proxy.request("GET", "/readyz").status for _ in range(6)] == [200] * 6

        path = f"/v1/kv/default/lost-{number}"
        statuses.add(proxy.request(method, path, body).status)
        copies.append(relay.lost_replies[path])
    return statuses, copies


@every_proxy
def test_write_with_a_lost_reply_is_not_repeated(testbed, cluster, name):
    statuses, copies = copies_of_writes_with_lost_replies(testbed, cluster, name)
    assert set(copies) == {1}
    assert statuses <= {502, 503}


def test_varnish_repeats_writes_by_default(testbed, cluster):
    line = 'set bereq.http.Connection = "close";'
    _, copies = copies_of_writes_with_lost_replies(testbed, cluster, "Varnish", without=line)
    assert max(copies) > 1


@every_proxy
def test_unusual_keys_pass_through(testbed, cluster, name):
    proxy = Proxy(testbed, name, cluster.nodes)
    keys = {path: path for path in ["x//y", "x/./y", "x/../y", "x/", "x;y+z"]}
    keys |= {"x%2F%2Fy": "x//y", "%2E%2E/y": "../y", "%252F": "%2F", "%3F%23%5C%3B%00%20%C3%A9": "?#\\;\0 é"}

    for path, key in keys.items():
        written = proxy.request("PUT", f"/v1/kv/default/{name}/{path}", '{"value":1}')
        assert written.status in (200, 201), path
        assert json.loads(written.body)["key"] == f"{name}/{key}"


def test_traefik_rewrites_keys_by_default(testbed, cluster):
    proxy = Proxy(testbed, "Traefik", cluster.nodes, without="sanitizePath: false")
    assert json.loads(proxy.request("PUT", "/v1/kv/default/x//y", '{"value":1}').body)["key"] == "x/y"


@every_proxy
@pytest.mark.parametrize("api", ["kv", "raw"])
def test_compare_and_swap_works_for_a_client_that_accepts_gzip(testbed, cluster, name, api):
    proxy = Proxy(testbed, name, cluster.nodes)
    path = f"/v1/{api}/default/swap-{name}-{api}"
    headers = GZIP | {"Content-Type": "application/json"}
    written = proxy.request("PUT", path, LONG_BODY, headers)

    tag = proxy.request("GET", path, headers=GZIP).getheader("ETag")
    assert proxy.request("GET", path, headers=GZIP | {"If-None-Match": tag}).status == 304
    swaps = [proxy.request("PUT", path, LONG_BODY, headers | {"If-Match": tag}).status for _ in range(2)]
    assert swaps == [200, 412], tag
    assert written.getheader("ETag") == tag


@compressing_proxies
def test_response_without_an_etag_is_compressed(testbed, cluster, name):
    proxy = Proxy(testbed, name, cluster.nodes)
    assert proxy.request("PUT", f"/v1/kv/default/scanned-{name}", LONG_BODY).status == 201

    page = proxy.request("GET", "/v1/kv/default?prefix=scanned&values=true", headers=GZIP)
    assert (page.status, page.getheader("Content-Encoding")) == (200, "gzip")


@compressing_proxies
def test_refusal_of_a_rewritten_etag_says_so(testbed, cluster, name):
    proxy = Proxy(testbed, name, [FaultyRelay(testbed, cluster.node(1))] * 3)
    path = f"/v1/kv/default/rewritten-{name}"
    assert proxy.request("PUT", path, LONG_BODY).status == 201

    tag = proxy.request("GET", path, headers=GZIP).getheader("ETag")
    refused = proxy.request("PUT", path, LONG_BODY, {"If-Match": tag})
    assert refused.status == 412
    assert "a proxy may have rewritten" in json.loads(refused.body)["detail"]


@every_proxy
def test_no_deleted_value_is_served(testbed, cluster, name):
    proxy = Proxy(testbed, name, cluster.nodes)
    path = f"/v1/raw/default/deleted-{name}"
    assert proxy.request("PUT", path, "secret").status == 201
    assert proxy.request("GET", path).body == b"secret"

    assert proxy.request("DELETE", path).status == 200
    assert proxy.request("GET", path).status == 404


@every_proxy
def test_watch_events_are_not_buffered(testbed, cluster, name):
    proxy = Proxy(testbed, name, cluster.nodes)
    with proxy.open("GET", "/v1/watch/default?prefix=watched", headers=GZIP, timeout=EVENT_SECONDS_MAX) as stream:
        assert stream.status == 200
        cluster.node(2).api("PUT", "/v1/kv/default/watched", {"value": 1})
        assert b"event: put\n" in iter(stream.readline, b"")


@every_proxy
def test_host_is_passed_on_with_its_port(testbed, cluster, name):
    proxy = Proxy(testbed, name, cluster.nodes)
    for origin, status in [(f"http://{NAME}:{proxy.port}", 201), ("http://other.example.com", 403)]:
        assert proxy.request("PUT", f"/v1/raw/default/browser-{name}", "1", {"Origin": origin}).status == status


@every_proxy
def test_dead_node_is_avoided(testbed, name):
    cluster = Cluster(testbed, **OPTIONS).start()
    proxy = Proxy(testbed, name, cluster.nodes)
    cluster.node(3).kill()

    def six_writes_succeed():
        return all(proxy.request("PUT", "/v1/raw/default/k", "1").status in (200, 201) for _ in range(6))

    proxy.process.wait_until("avoids the dead node", six_writes_succeed)
