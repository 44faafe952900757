"""Tests `quorate mirror --to kafka://…` with a real broker.

The broker is tansu (`cargo install tansu --features dynostore`), from TANSU_BIN or the PATH. It takes minutes to build,
so this test runs only weekly. The server needs the feature `kafka`.
"""

import os
from pathlib import Path

from support import HOST
from support.cluster import Cluster
from support.prerequisites import require, server_binary, virtual_environment
from support.processes import free_port, is_listening, run
from support.resp import Connection


def test_last_records_match_after_kills(testbed):
    tansu = os.environ.get("TANSU_BIN", "tansu")
    require(tansu)
    python = virtual_environment(testbed.directory / "venv", "kafka-python==3.0.13")
    port = free_port()
    address = f"{HOST}:{port}"
    listeners = ["--listener-url", f"tcp://{address}", "--advertised-listener-url", f"tcp://{address}"]
    broker = testbed.start("broker", tansu, "broker", *listeners, "--storage-engine", "memory://tansu/", "--silent")
    broker.wait_until("listens", lambda: is_listening(port))
    run(tansu, "topic", "create", "--broker", f"tcp://{address}", "--partitions", 3, "keys")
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
    print(run(python, Path(__file__).with_name("compare.py"), address, "keys", cluster.node(1).http).stdout)
