"""The HTTP API behind a real nginx, with the book's configuration and with a bare one.

The configuration `book` is the one in docs/operations/deployment.md. `bare` has only a `proxy_pass` to node 1.
"""

import json
import re
import time
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import pytest

from support import HOST
from support.cluster import Cluster
from support.nginx import NAME, Nginx
from support.processes import run

OPTIONS = {"groups": 1, "flags": ["--allowed-hosts", NAME]}
pytestmark = pytest.mark.cluster(**OPTIONS)

# A watch's periodic `progress` event comes only every 10 s, and is far too small to fill nginx's buffer. So
# an event that arrives within this time was not buffered.
EVENT_SECONDS_MAX = 8


@pytest.mark.parametrize("configuration", ["book", "bare"])
def test_cache_serves_no_deleted_value(testbed, cluster, configuration):
    nginx = Nginx(testbed, cluster, configuration, cache=True)
    assert nginx.request("PUT", "/v1/raw/default/s?ttl=1h", "secret").status == 201
    paths = ["/v1/raw/default/s", "/v1/kv/default/s"]
    for path in paths:
        assert b"secret" in nginx.request("GET", path).body
    assert nginx.request("DELETE", paths[0]).status == 200
    assert [nginx.request("GET", path).status for path in paths] == [404, 404]


@pytest.mark.parametrize("configuration", ["book", "bare"])
def test_conditions_and_unusual_keys_pass_through(testbed, cluster, configuration):
    nginx = Nginx(testbed, cluster, configuration)
    path = f"/v1/kv/default/{configuration}//a%2F./%25"
    written = nginx.request("PUT", path, '{"value":1}')
    assert json.loads(written.body)["key"] == f"{configuration}//a/./%"
    tag = written.getheader("ETag")
    assert nginx.request("GET", path, headers={"If-None-Match": tag}).status == 304
    swaps = [nginx.request("PUT", path, '{"value":2}', headers={"If-Match": tag}).status for _ in range(2)]
    assert swaps == [200, 412]


@pytest.mark.parametrize(("configuration", "status"), [("book", 200), ("bare", 412)])
def test_only_the_books_configuration_keeps_gzip_from_weakening_etags(testbed, cluster, configuration, status):
    nginx = Nginx(testbed, cluster, configuration, gzip=True)
    path = f"/v1/raw/default/gzip-{configuration}"
    assert nginx.request("PUT", path, "x" * 4096).status == 201

    tag = nginx.request("GET", path, headers={"Accept-Encoding": "gzip"}).getheader("ETag")
    assert nginx.request("PUT", path, "y", headers={"If-Match": tag}).status == status


@pytest.mark.parametrize("configuration", ["book", "bare"])
def test_watch_events_are_not_buffered(testbed, cluster, configuration):
    nginx = Nginx(testbed, cluster, configuration)
    with nginx.open("GET", "/v1/watch/default?prefix=watched", timeout=EVENT_SECONDS_MAX) as stream:
        assert stream.status == 200
        cluster.node(2).api("PUT", "/v1/kv/default/watched", {"value": 1})
        assert b"event: put\n" in iter(stream.readline, b"")


def test_console_works_under_a_path_prefix(testbed, cluster):
    nginx = Nginx(testbed, cluster, "book")

    def resolve(base, link):
        path = urlsplit(urljoin(f"https://{NAME}{nginx.prefix}{base}", link)).path
        assert path.startswith(f"{nginx.prefix}/"), f"{base} links to {link}"
        return path.removeprefix(nginx.prefix)

    for path in ("/", "/console/"):
        assert resolve(path, nginx.request("GET", path).getheader("Location")) == "/console"
    links = re.findall(r'(?:href|src)="([^#"][^"]*)"', nginx.request("GET", "/console").body.decode())
    assert "console/app.js" in links
    for link in links:
        assert nginx.request("GET", resolve("/console", link)).status == 200, link
    for origin, status in [(f"https://{NAME}:{nginx.port}", 201), ("https://other.example.com", 403)]:
        assert nginx.request("PUT", "/v1/raw/default/browser", "1", headers={"Origin": origin}).status == status
    started = nginx.request("POST", "/v1/cluster/verify")
    assert nginx.request("GET", resolve("/", started.getheader("Location"))).status == 200


def test_command_line_works_under_a_path_prefix_with_the_systems_cas(testbed, cluster):
    nginx = Nginx(testbed, cluster, "book")
    command = [cluster.binary, "--endpoint", f"https://{HOST}:{nginx.port}{nginx.prefix}/"]
    # Exit status 5 means that no node is reachable. Here, the CA is unknown.
    assert "--ca-file" in run(*command, "get", "a/../b", status=5).stderr

    run(*command, "--ca-file", nginx.ca_file, "set", "a/../b", "Ann")
    assert run(*command, "get", "a/../b", env={"SSL_CERT_FILE": str(nginx.ca_file)}).stdout == "Ann\n"


def test_nodes_keep_idle_connections_longer_than_nginx(testbed, cluster):
    nginx = Nginx(testbed, cluster, "book")
    ports = {f"{node.http:04X}" for node in cluster.nodes}

    def established():
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        # The columns are the local address, the remote address and the state, in which 01 is ESTABLISHED.
        return {row[1] for row in rows if row[2].split(":")[1] in ports and row[3] == "01"}

    others = established()
    assert nginx.request("GET", "/readyz").status == 200
    [connection] = established() - others
    # The passing of time is the subject here: nginx keeps the connection for 60 s.
    time.sleep(55)
    assert connection in established()


def test_dead_node_fails_no_read_and_is_then_avoided(testbed):
    cluster = Cluster(testbed, **OPTIONS).start()
    nginx = Nginx(testbed, cluster, "book")
    assert nginx.request("PUT", "/v1/raw/default/k", "1").status == 201
    cluster.node(3).kill()
    assert [nginx.request("GET", "/v1/raw/default/k").body for _ in range(6)] == [b"1"] * 6
    assert nginx.request("PUT", "/v1/raw/default/k", "2").status == 200
