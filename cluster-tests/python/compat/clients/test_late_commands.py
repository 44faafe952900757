"""A node that returns from a pause or a partition does not execute the commands of clients that have moved on.

Each real client has three connections to the Sentinel master. During the fault they send `SET v old` with five `INCR`s,
an `MSET` of several groups, and a script. The client sends them again to the new master, and then sets the keys to `new`.
"""

import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.peer_network import PeerNetwork
from support.prerequisites import npm_install
from support.resp import Connection, encode

HERE = Path(__file__).parent
# The commands must still wait at the old master when the fault ends, also on a slow machine.
FLAGS = ["--request-timeout", "30s"]


@pytest.fixture(scope="module")
def nodejs(module_testbed):
    return ["env", f"NODE_PATH={npm_install(module_testbed.directory, 'ioredis@6.2.0')}", "node"]


def call(node, *command):
    with Connection(node.resp, text=True) as connection:
        return connection.call(*command)


def master_named_by(node):
    address = call(node, "SENTINEL", "get-master-addr-by-name", "quorate")
    return address and next(master for master in node.cluster.nodes if master.resp == int(address[1]))


def master_and_others(cluster):
    master = master_named_by(cluster.node(1))
    return master, [node for node in cluster.nodes if node is not master]


def await_end_of_clients(node):
    """Waits until the connections named `app` have executed or dropped their commands."""
    node.wait_until("closes the old connections", lambda: "name=app" not in call(node, "CLIENT", "LIST"))


def named_connection(node):
    connection = Connection(node.resp, text=True)
    connection.call("CLIENT", "SETNAME", "app")
    return connection


@pytest.mark.parametrize("fault", ["pause", "partition"])
@pytest.mark.parametrize("name", ["ioredis", "redis-py"])
def test_resent_commands_are_executed_once(request, testbed, name, fault):
    cluster = Cluster(testbed, flags=FLAGS)
    network = PeerNetwork(cluster)
    master, others = master_and_others(cluster.start())

    # The master leads one group, and forwards the writes of the others.
    for group, leader in enumerate([master, *others], start=1):
        leader.make_leader(group)

    if name == "ioredis":
        program = [*request.getfixturevalue("nodejs"), HERE / "ioredis-resend.js"]
    else:
        program = [sys.executable, HERE / "redis-py-resend.py"]
    client = testbed.start(name, *program, *(node.resp for node in others), stdin=subprocess.PIPE)
    client.wait_until("connects", lambda: "connected" in client.output())
    if name == "ioredis":
        client.wait_until("subscribes", lambda: call(others[0], "PUBSUB", "NUMSUB", "+switch-master")[1] >= 3)

    begin, end = (master.pause, master.resume) if fault == "pause" else (lambda: network.isolate(master), network.heal)
    begin()
    client.popen.stdin.write(b"\n")
    client.popen.stdin.close()
    client.finish()

    end()
    await_end_of_clients(master)
    assert call(master, "MGET", *"vabc", "counter", "runs") == ["new"] * 4 + ["5", "1"]


def test_replaced_master_closes_the_connections_that_are_still_open(testbed):
    master, others = master_and_others(Cluster(testbed, flags=FLAGS).start())
    with named_connection(master) as busy, named_connection(master) as idle, Connection(master.resp) as subscriber:
        subscriber.call("SUBSCRIBE", "+switch-master")

        master.pause()
        busy.send(encode("INCR", "counter"))
        others[0].wait_until("names a new master", lambda: master_named_by(others[0]) in others)
        master.resume()

        assert (busy.input.read(), idle.input.read()) == (b"", b"")
        assert subscriber.read_exact()[1:3] == [b"message", b"+switch-master"]
    assert call(master, "GET", "counter") is None


@pytest.mark.parametrize("fault", ["pause", "partition"])
def test_other_node_drops_only_the_commands_of_closed_connections(testbed, fault):
    cluster = Cluster(testbed, flags=FLAGS)
    network = PeerNetwork(cluster)
    master, [node, _] = master_and_others(cluster.start())
    for group in range(4):
        master.make_leader(group)

    writer, reader, patient = named_connection(node), named_connection(node), Connection(node.resp)
    loader, web = named_connection(node), HTTPConnection("127.0.0.1", node.http)
    with writer, reader, patient, loader, closing(web):
        patient.call("PING")
        begin, end = (node.pause, node.resume) if fault == "pause" else (lambda: network.isolate(node), network.heal)
        begin()

        # The reader's write waits behind a read, so it is not in flight when the fault ends.
        writer.send(encode("INCR", "dropped"))
        reader.send(encode("DBSIZE") + encode("INCR", "dropped"))
        patient.send(encode("INCR", "served"))
        web.request("POST", "/v1/redis", '["INCR", "dropped"]', {"Content-Type": "application/json"})

        # This pipeline exceeds the node's receive buffer, so the close waits behind it in the client's kernel.
        loader.send(encode("INCR", "dropped") + 50 * encode("SET", "padding", "x" * 10_000))
        master.wait_until(
            "declares the node down", lambda: "s_down" in str(call(master, "SENTINEL", "SENTINELS", "quorate"))
        )
        for connection in writer, reader, loader, web:
            connection.close()

        end()
        assert patient.read_exact() == ":1"
    await_end_of_clients(node)
    assert call(node, "MGET", "dropped", "served") == [None, "1"]

    # The node is healthy again, so a client that half-closes is served.
    with Connection(node.resp) as connection:
        connection.send(encode("INCR", "served"))
        connection.socket.shutdown(socket.SHUT_WR)
        assert connection.input.read() == b":2\r\n"


@pytest.mark.parametrize("fault", ["pause", "partition"])
def test_input_that_is_retransmitted_after_the_return_is_dropped(testbed, fault):
    """A client's kernel retransmits the command and the close, some time after the node has returned."""
    cluster = Cluster(testbed, flags=FLAGS)
    network = PeerNetwork(cluster)
    master, [node, _] = master_and_others(cluster.start())
    for group in range(4):
        master.make_leader(group)

    commands = [
        encode("SET", "v", "old"),
        encode("MSET", "a", "old", "b", "old", "c", "old"),
        encode("EVAL", "redis.call('SET', KEYS[1], 'old')", 1, "v"),
        encode("MULTI") + encode("SET", "a", "old") + encode("SET", "b", "old") + encode("EXEC"),
        encode("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"),
    ]
    policy = call(master, "CONFIG", "GET", "maxmemory-policy")
    late = [testbed.enter_context(named_connection(node)) for _ in commands]
    patient = testbed.enter_context(Connection(node.resp))
    web, pipelined = (testbed.enter_context(closing(HTTPConnection("127.0.0.1", node.http))) for _ in range(2))
    patient.call("PING")
    for connection in web, pipelined:
        connection.request("GET", "/livez")
        connection.getresponse().read()

    begin, end = (node.pause, node.resume) if fault == "pause" else (lambda: network.isolate(node), network.heal)
    begin()
    master.wait_until(
        "declares the node down", lambda: "s_down" in str(call(master, "SENTINEL", "SENTINELS", "quorate"))
    )
    end()

    # A write waits until the node has returned.
    assert call(node, "MSET", "v", "new", "a", "new", "b", "new", "c", "new") == "OK"
    web.request("POST", "/v1/redis", '["SET", "c", "old"]', {"Content-Type": "application/json"})
    web.close()

    # The HTTP server does not read the close while it has buffered another request.
    pipelined.send(2 * b'PUT /v1/kv/default/c HTTP/1.1\r\nHost: localhost\r\nContent-Length: 15\r\n\r\n{"value":"old"}')
    pipelined.close()
    for connection, command in zip(late, commands, strict=True):
        connection.send(command)
        connection.close()

    patient.send(encode("INCR", "served"))
    assert patient.read_exact() == ":1"
    await_end_of_clients(node)
    assert call(node, "MGET", *"vabc") == ["new"] * 4
    assert call(master, "CONFIG", "GET", "maxmemory-policy") == policy
