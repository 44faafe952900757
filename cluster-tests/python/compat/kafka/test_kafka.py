"""Tests `quorate mirror --to kafka://…` with a real broker.

The broker is tansu (`cargo install tansu --features dynostore`), from TANSU_BIN or the PATH. It takes minutes to build,
so these tests run only weekly. The server needs the feature `kafka`.
"""

import os
from pathlib import Path

from support import HOST
from support.cluster import Cluster
from support.prerequisites import require, server_binary, virtual_environment
from support.processes import free_port, is_listening, run
from support.resp import Connection


def start_broker(testbed):
    """Starts a broker with the topic `keys`, and returns its address."""
    tansu = os.environ.get("TANSU_BIN", "tansu")
    require(tansu)
    port = free_port()
    address = f"{HOST}:{port}"
    listeners = ["--listener-url", f"tcp://{address}", "--advertised-listener-url", f"tcp://{address}"]
    broker = testbed.start("broker", tansu, "broker", *listeners, "--storage-engine", "memory://tansu/", "--silent")
    broker.wait_until("listens", lambda: is_listening(port))
    run(tansu, "topic", "create", "--broker", f"tcp://{address}", "--partitions", 3, "keys")
    return address


def assert_topic_matches(testbed, address, node, *namespaces):
    """Waits until the last record of each key in the topic is what these namespaces have."""
    python = virtual_environment(testbed.directory / "venv", "kafka-python==3.0.13")
    print(run(python, Path(__file__).with_name("compare.py"), address, "keys", node.http, *namespaces).stdout)


def test_last_records_match_after_kills(testbed):
    address = start_broker(testbed)
    cluster = Cluster(testbed, binary=server_binary("kafka")).start()

    # The mirror is killed during the writes and during its initial sync.
    mirror = testbed.start(
        "mirror", cluster.binary, "mirror", "--from", cluster.node(1).endpoint, "--to", f"kafka://{address}/keys"
    )
    with Connection(cluster.node(2).resp) as connection:
        for iteration in (1, 2, 3):
            for number in range(1, 2001):
                if (number + iteration) % 5:
                    connection.call("SET", f"key:{number}", f"{iteration}:{number}")
                else:
                    connection.call("DEL", f"key:{number}")
            mirror.kill()
            mirror.start()
    assert_topic_matches(testbed, address, cluster.node(1), "default")


def test_mirrors_of_two_namespaces_keep_separate_cursors(testbed):
    address = start_broker(testbed)
    cluster = Cluster(testbed, size=1, binary=server_binary("kafka")).start()
    node = cluster.node(1)
    node.api("PUT", "/v1/namespaces/other", {})
    namespaces = ("default", "other")
    for namespace in namespaces:
        node.api("PUT", f"/v1/kv/{namespace}/{namespace}:old", {"value": "1"})

    def count_cursors(namespace):
        # A mirror saves its cursor only after it has received an event.
        node.api("PUT", f"/v1/kv/{namespace}/{namespace}:new", {"value": "1"})
        return len(node.api("GET", "/v1/kv/mirrors")["entries"])

    # The second mirror starts after the first has saved a cursor. If it resumed from that cursor, it would
    # skip its full copy, and the topic would lack its old key.
    arguments = ["--from", node.endpoint, "--to", f"kafka://{address}/keys"]
    for count, namespace in enumerate(namespaces, 1):
        mirror = testbed.start(f"mirror-{namespace}", cluster.binary, "mirror", *arguments, "--namespace", namespace)
        mirror.wait_until("saves its own cursor", lambda name=namespace, count=count: count_cursors(name) == count)
    assert_topic_matches(testbed, address, node, *namespaces)
