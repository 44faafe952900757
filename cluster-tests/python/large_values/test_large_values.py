"""Tests large values and heavy commands at full size, on real processes.

Each case starts three nodes with three groups and default settings. Rebalancing is paused, so that leaders and slots stay
where the case puts them. A case fails if a result is wrong, a node exits, or a node exceeds the memory that
docs/reference/limits.md allows. Except in `survival`, which kills nodes, it also fails if a term changes or if the probe
gets an error. The probe is a separate process that writes and reads small keys of every group, through the same node.

QUORATE_BIN is the server binary, which should be a release build. Needs redis-server.
"""

import contextlib
import http.client
import itertools
import json
import random

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from large_values.case import (
    MB,
    MIB,
    REPLICATION_SECONDS,
    SLOWDOWN_MAX,
    Elements,
    MeasuredCluster,
    MeasuredRedis,
    expect,
    require,
    slot_of,
)
from large_values.survival import Survival
from support.processes import Process, wait_until
from support.resp import REPLY_SECONDS_MAX, Connection, bulk, encode

pytestmark = pytest.mark.on_disk


def test_values(case):
    """Strings, fields, stream entries, messages and script arguments of up to 64 MiB."""
    with case.probed_cluster() as cluster:
        # The client's node does not lead this group, so requests are forwarded.
        key = cluster.key_in(2, "value")
        script = "redis.call('SET', KEYS[1], ARGV[1]) return #ARGV[1]"
        for label, size in [("5 MB", case.scaled(5 * MB)), ("64 MiB", case.scaled(64 * MIB))]:
            value = random.randbytes(size)
            for write, reply, read, stored in [
                (("SET", key), "OK", ("GET", key), value),
                (("HSET", key, "field"), 1, ("HGET", key, "field"), value),
                (("XADD", key, "1-1", "field"), b"1-1", ("XRANGE", key, "-", "+"), [[b"1-1", [b"field", value]]]),
                (("EVAL", script, 1, key), size, ("GET", key), value),
            ]:
                with cluster.step(f"{write[0]} {label}") as connection, Connection(cluster.nodes[2].resp) as reader:
                    connection.call("DEL", key)
                    request = encode(*write, value)
                    with cluster.measured():
                        expect(connection.request(request), reply)
                    require(reader.call(*read) == stored, "another node returns a different value")
            with cluster.step(f"PUBLISH {label}") as connection, Connection(cluster.nodes[2].resp) as subscriber:
                subscriber.call("SUBSCRIBE", label)
                with cluster.measured():
                    connection.call("PUBLISH", label, value)
                    require(subscriber.read() == [b"message", label.encode(), value], "the message differs")
        with cluster.step("SETBIT") as connection:
            offset = case.scaled(10_000_000)
            expect(connection.call("SETBIT", "bits", offset, 1), 0)
            expect(connection.call("GET", "bits"), bytes(offset // 8) + bytes([0x80 >> offset % 8]))
        with cluster.step("SET above the limit") as connection:
            error = connection.refusal("SET", key, bytes(64 * MIB + 1))
            require("value-max" in error, f"the error does not name the setting: {error}")
        case.tabulate(cluster)


def test_keys(case):
    """Keys of 0 to 64 KiB, also in MGET, DEL and an import."""
    names = [b"", b"a" * 1025, b"b" * 65536, b"short"]
    contents = [b"%d" % len(name) for name in names]
    with case.probed_cluster() as cluster:
        with cluster.step("SET, MGET and DEL") as connection:
            for name, value in zip(names, contents):
                expect(connection.call("SET", name, value), "OK")
                expect(connection.call("GET", name), value)
            expect(connection.call("MGET", *names), contents)
            expect(connection.call("DEL", *names), len(names))
        with cluster.step("import") as connection:
            source = MeasuredRedis(case)
            with source.connect() as writer:
                writer.call("MSET", *itertools.chain(*zip(names, contents)))
            cluster.cli("import", source.save())
            expect(connection.call("MGET", *names), contents)
        with cluster.step("SET above the limit") as connection:
            error = connection.refusal("SET", b"c" * 65537, "value")
            require("65536" in error, f"the error does not name the limit: {error}")


def test_collections(case):
    """A list, a hash and a stream past 64 MiB, and a sorted set of 1.8 million members."""
    elements = Elements(case.scaled(72_000), 1000)
    with case.probed_cluster() as cluster:
        with cluster.step("list") as connection:
            elements.write(connection, "RPUSH", "list")
            elements.verify_list(connection, "list")
        with cluster.step("hash") as connection:
            elements.write(connection, "HSET", "hash")
            elements.verify_hash(connection, "hash")
        with cluster.step("stream") as connection:

            def ids(block):
                return [b"%d-%d" % (block + 1, number) for number in range(elements.per_block)]

            for block in elements.blocks:
                entries = zip(ids(block), elements.values(block))
                connection.send(b"".join(encode("XADD", "stream", id, "field", value) for id, value in entries))
                expect([connection.read() for _ in range(elements.per_block)], ids(block))
            connection.call("XGROUP", "CREATE", "stream", "group", 0)
            for block in elements.blocks:
                reply = connection.call(
                    "XREADGROUP", "GROUP", "group", "one", "COUNT", elements.per_block, "STREAMS", "stream", ">"
                )
                expect(reply[0][1], [[id, [b"field", value]] for id, value in zip(ids(block), elements.values(block))])
                expect(connection.call("XACK", "stream", "group", *ids(block)), elements.per_block)
            expect(connection.call("XLEN", "stream"), elements.count)
            expect(connection.call("XPENDING", "stream", "group")[0], 0)
        with cluster.step("sorted set") as connection:
            members = Elements(case.scaled(1_800_000), 20)
            members.write(connection, "ZADD", "zset")
            expect(connection.call("ZCARD", "zset"), members.count)
            # Every block has the same scores.
            scores = connection.call("ZMSCORE", "zset", *members.values(0))
            require(None not in scores, "members are missing")
            for block in members.blocks[::10]:
                expect(connection.call("ZMSCORE", "zset", *members.values(block)), scores)
            expect(connection.call("ZRANGE", "zset", -1, -1, "WITHSCORES")[1], max(scores, key=int))


def test_batches(case):
    """Django's set_many of 10,000 keys, a redis-py pipeline of 10,001 commands, and MSET of 100,000 keys."""

    def mapping(prefix, count):
        return {f"{prefix}:{number}": b"value %d" % number for number in range(case.scaled(count))}

    with (
        case.probed_cluster() as cluster,
        contextlib.closing(
            redis.Redis(port=cluster.port, socket_timeout=REPLY_SECONDS_MAX, protocol=2, retry=Retry(NoBackoff(), 0))
        ) as client,
    ):
        with cluster.step("set_many of 10,000 keys") as connection:
            # The commands that Django's Redis backend sends.
            data = mapping("django", 10_000)
            pipeline = client.pipeline().mset(data)
            for key in data:
                pipeline.expire(key, 3600)
            with cluster.measured():
                expect(pipeline.execute(), [True] * (len(data) + 1))
            expect(connection.call("MGET", *data), list(data.values()))
            require(all(connection.call("TTL", key) > 0 for key in list(data)[::100]), "a key has no TTL")
        with cluster.step("pipeline of 10,001 commands") as connection:
            data = mapping("counter", 10_001)
            pipeline = client.pipeline()
            for key in data:
                pipeline.incr(key)
            with cluster.measured():
                expect(pipeline.execute(), [1] * len(data))
            expect(connection.call("MGET", *data), [b"1"] * len(data))
        with cluster.step("MSET of 100,000 keys") as connection:
            data = mapping("mset", 100_000)
            request = encode("MSET", *itertools.chain(*data.items()))
            with cluster.measured():
                expect(connection.request(request), "OK")
            expect(connection.call("MGET", *data), list(data.values()))
            expect(connection.call("DEL", *data), len(data))
        case.tabulate(cluster)


def test_dump(case):
    """RESTORE of Quorate's own DUMP of a 2 MB list."""
    elements = Elements(case.scaled(20_000), 100)
    with case.probed_cluster() as cluster, cluster.step("DUMP and RESTORE") as connection:
        source = cluster.key_in(1, "source")
        copy = cluster.key_in(2, "copy")
        elements.write(connection, "RPUSH", source)
        expect(connection.call("RESTORE", copy, 0, connection.call("DUMP", source)), "OK")
        elements.verify_list(connection, copy)


def test_transfers(case):
    """A 55 MB hash is restored from a backup, migrated, and renamed and copied to other groups."""
    elements = Elements(case.scaled(500_000), 100)
    backups = case.directory / "backups"
    with case.probed_cluster() as cluster:
        key = cluster.key_in(1, "hash")
        with cluster.step("backup") as connection:
            # A restore into this database leaves the probe's keys alone.
            connection.call("SELECT", 1)
            elements.write(connection, "HSET", key)
            with cluster.measured():
                cluster.cli("backup", "create", backups)
        with cluster.step("restore") as connection:
            connection.call("SELECT", 1)
            expect(connection.call("DEL", key), 1)
            with cluster.measured():
                cluster.cli("backup", "restore", backups, "-n", 1)
            elements.verify_hash(connection, key)
        with cluster.step("slot migration") as connection:
            connection.call("SELECT", 1)
            with cluster.measured():
                cluster.cli("slots", "move", slot_of(key), slot_of(key), "--to", 2)
            expect(cluster.owner_of(key), 2)
            elements.verify_hash(connection, key)
        for command, target, reply, remaining in [
            ("COPY", cluster.key_in(1, "copy"), 1, 1),
            ("RENAME", cluster.key_in(3, "renamed"), "OK", 0),
        ]:
            with cluster.step(f"{command} to another group") as connection:
                connection.call("SELECT", 1)
                with cluster.measured():
                    expect(connection.call(command, key, target), reply)
                expect(connection.call("EXISTS", key), remaining)
                elements.verify_hash(connection, target)
        case.tabulate(cluster)


def test_mirror(case):
    """A 7 MB list is mirrored, and a key that the destination refuses is reported and does not stop the others."""
    elements = Elements(case.scaled(7000), 1000)
    # The destination has memory for the three lists, but not for the refused key.
    destination = MeasuredCluster(case, "destination", size=1, flags=["--memory-max", "56MiB"])
    destination.cli("namespace", "set", "default", "--eviction", "noeviction")
    with case.probed_cluster() as cluster, destination.connect() as reader:
        addresses = ["--from", cluster.nodes[0].endpoint, "--to", destination.nodes[0].endpoint]
        process = Process(case.testbed, "mirror", cluster.binary, "mirror", *addresses, "--prefix", "mirrored:")

        def await_mirror(what, condition):
            wait_until(what, lambda: not process.is_running() or condition(), seconds=REPLY_SECONDS_MAX)
            require(process.is_running(), f"the mirror exited: {process.output()[-300:]}")

        def await_list(key):
            await_mirror(key, lambda: reader.call("LLEN", key) == elements.count)
            elements.verify_list(reader, key)

        with cluster.step("initial copy") as connection:
            elements.write(connection, "RPUSH", "mirrored:existing")
            process.start()
            await_list("mirrored:existing")
        with cluster.step("change") as connection:
            elements.write(connection, "RPUSH", "mirrored:new")
            await_list("mirrored:new")
        with cluster.step("refused key") as connection:
            connection.call("SET", "mirrored:refused", random.randbytes(60 * MB))
            connection.call("SET", "mirrored:later", "value")
            await_mirror("a later key", lambda: reader.call("GET", "mirrored:later"))
            await_mirror("the report of the refused key", lambda: "mirrored:refused" in process.output())
        with cluster.step("restart") as connection:
            process.kill()
            elements.write(connection, "RPUSH", "mirrored:missed")
            process.start()
            await_list("mirrored:missed")


def test_watch(case):
    """The event of a 2 MB hash carries the key and the version, and the consumer fetches the value."""
    # Not scaled, because the event of a smaller hash carries its value.
    fields = {f"field {number}": "x" * 1000 for number in range(2000)}
    with case.probed_cluster() as cluster, cluster.step("event") as connection:
        node = cluster.nodes[0]
        connection.call("HSET", "watched", *itertools.chain(*fields.items()))
        with contextlib.closing(http.client.HTTPConnection(node.endpoint, timeout=REPLY_SECONDS_MAX)) as watcher:
            watcher.request("GET", "/v1/watch/default?key=watched&for=30s")
            events = watcher.getresponse()
            expect(events.status, 200)
            connection.call("HSET", "watched", "field 7", "changed")
            fetched = node.api("GET", "/v1/kv/default/watched")
            require(fetched["value"] == {**fields, "field 7": "changed"}, "the fetched value differs")
            # The response is a stream of server-sent events. `line[5:]` is the JSON after "data:".
            data = (line for line in events if line.startswith(b"data:"))
            line = next((line for line in data if json.loads(line[5:]).get("version") == fetched["version"]), None)
        require(line, "no event has the new version")
        require(len(line) < 1000, f"the event has {len(line)} bytes")
        expect(json.loads(line[5:])["key"], "watched")


def test_complexity(case):
    """LREM at the head, XINFO CONSUMERS and the import of a sorted set take about as long as on Redis."""
    source = MeasuredRedis(case)
    members = Elements(case.scaled(300_000), 20)
    with source.connect() as connection:
        members.write(connection, "ZADD", "imported")
        payload = connection.call("DUMP", "imported")
        lowest = connection.call("ZRANGE", "imported", 0, 9999, "WITHSCORES")
    file = source.save()

    def steps(server, key):
        with server.step("200 × LREM") as connection:
            elements = Elements(max(200, case.scaled(1_000_000)), 12)
            elements.write(connection, "RPUSH", key)
            heads = elements.values(0)[:200]
            with server.measured():
                # Pipelined, so that the time of the disk's syncs does not hide that of the commands.
                expect(
                    connection.stream((encode("LREM", key, 1, head) for head in heads), depth=len(heads)),
                    [1] * len(heads),
                )
            expect(connection.call("LLEN", key), elements.count - len(heads))
        with server.step("10 × XINFO CONSUMERS") as connection:
            consumers = case.scaled(2000)
            connection.call("DEL", key)
            connection.call("XGROUP", "CREATE", key, "group", 0, "MKSTREAM")
            connection.stream([encode("XADD", key, "*", "field", "value")] * (10 * consumers), depth=1000)
            reads = (
                encode("XREADGROUP", "GROUP", "group", name, "COUNT", 10, "STREAMS", key, ">")
                for name in range(consumers)
            )
            connection.stream(reads, depth=100)
            with server.measured():
                replies = [connection.call("XINFO", "CONSUMERS", key, "group") for _ in range(10)]
            expect([consumer[2:4] for consumer in replies[-1]], [[b"pending", 10]] * consumers)
        with server.step("import of a sorted set") as connection:
            with server.measured():
                if isinstance(server, MeasuredCluster):
                    server.cli("import", file)
                else:
                    connection.call("RESTORE", "imported", 0, payload)
            expect(connection.call("ZCARD", "imported"), members.count)
            expect(connection.call("ZRANGE", "imported", 0, 9999, "WITHSCORES"), lowest)

    ours, theirs = case.compare(steps)
    for name in ours.keys() & theirs.keys():
        if ours[name].seconds > SLOWDOWN_MAX * theirs[name].seconds + REPLICATION_SECONDS:
            case.fail(f"{name} took {ours[name].seconds:.2f} s, and {theirs[name].seconds:.2f} s on Redis")


def test_heavy(case):
    """Commands on a million elements, an expensive pattern, and 5,000 blocked clients."""
    elements = Elements(case.scaled(1_000_000), 12)
    members = set(elements.all())

    def steps(server, key):
        def read_members(connection, expected, *command):
            with server.measured():
                body = connection.request_array(
                    encode(*command), len(expected), len(expected) * len(bulk(bytes(elements.size)))
                )
            require(set(elements.split(body)) == expected, "the reply has other members")

        with server.step("SMEMBERS") as connection:
            elements.write(connection, "SADD", key)
            read_members(connection, members, "SMEMBERS", key)
        for name, other in [("SUNION", f"{{{key}}}:other"), ("SUNION across groups", "other")]:
            with server.step(name) as connection:
                if name != "SUNION" and isinstance(server, MeasuredCluster):
                    other = server.key_in(2, other)
                extra = b"x" * elements.size
                connection.call("SADD", other, extra, *elements.values(0))
                read_members(connection, members | {extra}, "SUNION", key, other)
        with server.step("SPOP") as connection:
            # One member stays, so that the server cannot just hand over the whole set.
            count = elements.count - 1
            with server.measured():
                body = connection.request_array(
                    encode("SPOP", key, count), count, count * len(bulk(bytes(elements.size)))
                )
            expect(connection.call("SCARD", key), 1)
            require({*elements.split(body), *connection.call("SMEMBERS", key)} == members, "members are missing")
        with server.step("ZREMRANGEBYRANK") as connection:
            connection.call("DEL", key)
            elements.write(connection, "ZADD", key)
            ends = connection.call("ZRANGE", key, 0, 0) + connection.call("ZRANGE", key, -1, -1)
            with server.measured():
                expect(connection.call("ZREMRANGEBYRANK", key, 1, -2), elements.count - 2)
            expect(connection.call("ZRANGE", key, 0, -1), ends)
        with server.step("SSCAN MATCH *aaa…b") as connection:
            connection.call("DEL", key)
            matching = b"a" * 1000 + b"b"
            connection.call("SADD", key, b"a" * case.scaled(MB), matching)
            with server.measured():
                cursor, found = connection.call("SSCAN", key, 0, "MATCH", b"*" + matching)
                while cursor != b"0":
                    cursor, more = connection.call("SSCAN", key, cursor, "MATCH", b"*" + matching)
                    found += more
            expect(found, [matching])
        with server.step("5,000 blocked clients") as connection, contextlib.ExitStack() as stack:
            connection.call("DEL", key)
            jobs = [b"%05d" % number for number in range(case.scaled(5000))]
            clients = [stack.enter_context(server.connect()) for _ in jobs]
            with server.measured():
                for client in clients:
                    client.send(encode("BLPOP", key, 0))
                all_blocked = b"blocked_clients:%d\r" % len(jobs)
                wait_until(
                    "the clients to block",
                    lambda: all_blocked in connection.call("INFO", "clients"),
                    seconds=REPLY_SECONDS_MAX,
                )
                # Single pushes must not wake every client.
                for job in jobs[:100]:
                    connection.call("RPUSH", key, job)
                if jobs[100:]:
                    connection.call("RPUSH", key, *jobs[100:])
                received = [client.read()[1] for client in clients]
            expect(sorted(received), jobs)
            expect(connection.call("LLEN", key), 0)

    case.compare(steps)


def test_survival(case):
    """A list of 500 MB and 10 million elements survives each operation, with a node killed in the middle of each."""
    Survival(case).run()
