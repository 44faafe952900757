"""Checks that Redis, or the server that REDIS_SERVER names, loads a dump with tags and content types."""

from compat.migration import dataset
from support.cluster import Cluster, Redis, Testbed

# The body of each write, and the string that Redis must have.
VALUES = {
    "json": ({"value": [1], "tags": ["red", "grün"]}, b"[1]"),
    "text": ({"value": "Ann"}, b"Ann"),
    "image": ({"value_b64": "iVBORw==", "content_type": "image/png"}, b"\x89PNG"),
    "most-tags": ({"value": 1, "tags": [f"{number:0255}" for number in range(32)]}, b"1"),
}


def test_the_server_skips_tags_and_content_types(testbed: Testbed) -> None:
    node = Cluster(testbed, size=1).start().node(1)
    for database in (0, 1):
        for key, (body, _) in VALUES.items():
            node.api("PUT", f"/v1/kv/{database}/{key}", body)
        dataset.connect(node.resp, database).execute_command("PEXPIREAT", "json", dataset.EXPIRY_TIME_MS)

    server = Redis(testbed).start()
    call = dataset.connect(server.resp).execute_command
    formats = ["redis-7.0"]
    if dataset.has(dataset.connect(server.resp), "hpexpireat"):
        formats.append("valkey-9" if b"valkey_version" in call("INFO", "server") else "redis-7.4")

    for rdb_for in formats:
        server.kill()
        node.cli("export", "--rdb", server.dump, "--rdb-for", rdb_for)
        assert server.dump.read_bytes().count(b"quorate-content") == 2 * len(VALUES)
        server.start()

        for database in (0, 1):
            call = dataset.connect(server.resp, database).execute_command
            assert call("DBSIZE") == len(VALUES)
            assert call("MGET", *VALUES) == [stored for _, stored in VALUES.values()]
            assert abs(call("PEXPIRETIME", "json") - dataset.EXPIRY_TIME_MS) <= dataset.TTL_TOLERANCE_MS
            assert [key for key in VALUES if call("TTL", key) != -1] == ["json"]
