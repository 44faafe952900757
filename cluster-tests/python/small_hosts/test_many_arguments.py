"""Requests with very many small elements, which need far more memory to decode and execute than they take to send."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from small_hosts.host import Container
from support.cluster import Cluster, Node, Testbed
from support.resp import Connection, ReplyError, bulk, call, encode

pytestmark = pytest.mark.on_disk

MILLION = 1_000_000


@pytest.fixture
def node(testbed: Testbed) -> Iterator[Node]:
    """A node in 256 MiB, of which the clients get 85. It must survive the test."""
    cluster = Cluster(testbed, size=1, groups=1, flags=["--memory-max", "16MiB"])
    container = Container(cluster.node(1), 256)
    yield cluster.start().node(1)
    assert container.kills() == 0
    assert call(cluster.node(1).resp, "SET", "key", "value") == "OK"


def with_keys(name: str, count: int) -> bytes:
    return encode(name, count=count, body=bulk("k") * count)


@pytest.mark.parametrize("name", ["EXISTS", "MGET", "DEL"])
def test_million_keys_are_refused(node: Node, name: str) -> None:
    with Connection(node.resp) as connection:
        with pytest.raises(ReplyError, match="needs about .* bytes.*--client-memory-max"):
            connection.request(with_keys(name, MILLION))
        assert connection.request(with_keys("EXISTS", 50_000)) == 0

    status, reply = node.request("POST", "/v1/redis", [name] + [1] * MILLION)
    assert status == 400 and "--client-memory-max" in reply["error"]


def test_transaction_that_does_not_fit_is_discarded(node: Node) -> None:
    with Connection(node.resp) as connection:
        assert connection.pipeline([["MULTI"], ["SET", "written", 1]]) == ["OK", "QUEUED"]
        assert connection.stream([with_keys("EXISTS", 1000)] * 900) == ["QUEUED"] * 900
        assert connection.refusal("EXEC").startswith("EXECABORT Transaction discarded: executing the command needs")
        assert connection.call("GET", "written") is None


def test_clients_take_turns(node: Node) -> None:
    def exists(_: int) -> int:
        with Connection(node.resp) as connection:
            return connection.request(with_keys("EXISTS", 20_000))

    with ThreadPoolExecutor(30) as threads:
        assert list(threads.map(exists, range(30))) == [0] * 30


def test_http_pipeline_is_executed_in_sections(node: Node) -> None:
    assert node.api("POST", "/v1/redis/pipeline", [["EXISTS"] + [1] * 100] * 8000) == [{"result": 0}] * 8000


def test_binary_reply_over_http(node: Node) -> None:
    with Connection(node.resp) as connection:
        connection.stream([encode("RPUSH", "list", count=10_000, body=bulk(b"\xff") * 10_000)] * 50)
    assert node.api("POST", "/v1/redis", ["LRANGE", "list", 0, -1]) == {"result": [{"value_b64": "/w=="}] * 500_000}


# The method, the path and the body of each request.
LISTS = {
    "arguments": ("POST", "/v1/redis", ["k"] * 2 * MILLION),
    "pipeline": ("POST", "/v1/redis/pipeline", [["k"] * MILLION] * 4),
    "tags": ("PUT", "/v1/kv/default/key", {"value": 1, "tags": ["t"] * 4 * MILLION}),
    "operations": ("POST", "/v1/batch", {"operations": [1] * 4 * MILLION}),
    "comparisons": ("POST", "/v1/txn", {"compare": [{}] * 2 * MILLION}),
    "branch": ("POST", "/v1/txn", {"then": [{"op": "set", "key": "k", "value": 1, "tags": ["t"] * 4 * MILLION}]}),
    "invalidation": ("POST", "/v1/invalidate", {"tags": ["t"] * MILLION}),
    "settings": ("PUT", "/v1/namespaces/other", {"loader": [{"": 1}] * 500_000}),
}


@pytest.mark.parametrize("name", LISTS)
def test_long_json_list_is_refused(node: Node, name: str) -> None:
    status, problem = node.request(*LISTS[name])
    assert status == 413, problem
