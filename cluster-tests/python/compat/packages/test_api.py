"""Tests every operation of Quorate's HTTP clients, against a real cluster whose nodes do not fail.

The argument `s` is a `Scenario` of harness.py, and a driver is a process that executes requests with one client.
"""

import asyncio
import json

from compat.packages.harness import LONG_MS, equal, finish_all, for_each_http_client, perform, until
from compat.packages.values import b64, decode_value, encode_key, encode_value, read, write

TTL_MS = 600_000
JSON_VALUES = [
    *["Ann", "", "123", '{"a":1}', 'Zoë 😀 "\\\n\0 <&>'],
    *[0, -1.5, True, False, None, [], {}, {"name": "Zoë", "teams": [1, None, {"a": "b"}]}],
    *[2**53 + 1, -(2**63), {"id": 2**64 - 1, "ids": [2**63 - 1]}],
]
BYTE_VALUES = [b"", b"Ann", b"123", bytes(range(256))]
UNUSUAL_KEYS = [
    *[b"", b"/", b"//", b".", b"..", b"...", b"a", b"b", b"a/../b", b"a/./b", b"a/b", b"a//b", b"/a", b"a/", b"a\\b"],
    *[b"a%2Fb", b"%", b"%2e%2e", b"a b", b"a+b", b" ", b"a?b=c", b"a#b", b"a;b", b"{a}b", b"a\r\nb", b"\0", b"a\0b"],
    *["Zoë😀".encode(), b"\xff", b"\xc3(", bytes(range(256)), b"%" * 1024, b"k" * 1025, b"\xff" * 65_536],
]


def same(actual, expected, description):
    """Compares values exactly. In Python, `False` equals 0."""
    equal((type(actual), actual), (type(expected), expected), description)


async def expect_ttl(driver, key, ttl_ms):
    remaining = (await driver.send("kv_get", key=key))["expires_in_ms"]
    assert remaining and ttl_ms - LONG_MS < remaining <= ttl_ms, f"expected a TTL of about {ttl_ms} ms, got {remaining}"


@for_each_http_client
async def test_set_get_and_delete(s):
    a = await s.driver()
    equal(await a.send("kv_get", key=s.key), None)

    first, second = await write(a, s.key, "first"), await write(a, s.key, "second")
    equal([first["created"], second["created"]], [True, False])
    assert int(second["version"]) > int(first["version"])
    entry = {"key": s.key, "value": {"text": "second"}, "version": second["version"], "expires_in_ms": None}
    equal(await a.send("kv_get", key=s.key), entry)

    equal([await a.send("kv_delete", key=s.key) for _ in range(2)], [True, False])
    equal(await a.send("kv_get", key=s.key), None)


@for_each_http_client
async def test_ttl_is_set_kept_touched_and_removed(s):
    a = await s.driver()
    equal(await a.send("kv_touch", key=s.key, ttl_ms=TTL_MS), False)

    await write(a, s.key, 1, ttl_ms=TTL_MS)
    await write(a, s.key, 2, keep_ttl=True)
    await expect_ttl(a, s.key, TTL_MS)

    equal(await a.send("kv_touch", key=s.key, ttl_ms=2 * TTL_MS), True)
    await expect_ttl(a, s.key, 2 * TTL_MS)

    await write(a, s.key, 3)
    equal(await s.command("PTTL", s.key), -1)


@for_each_http_client
async def test_conditions(s):
    a = await s.driver()
    await write(a, s.key, 0, if_present=True).raises("version-mismatch", outcome="not_applied")
    old = (await write(a, s.key, 1, if_absent=True))["version"]
    await write(a, s.key, 0, if_absent=True).raises("version-mismatch", outcome="not_applied")

    await write(a, s.key, 2, if_version=old)
    await write(a, s.key, 0, if_version=old).raises("version-mismatch", outcome="not_applied")
    await a.send("kv_delete", key=s.key, if_version=old).raises("version-mismatch", outcome="not_applied")
    equal(await read(a, s.key), 2)

    new = (await write(a, s.key, 3, if_present=True))["version"]
    equal(await a.send("kv_delete", key=s.key, if_version=new), True)


@for_each_http_client
async def test_one_of_several_compare_and_swaps_succeeds(s):
    a = await s.driver()
    equal(await a.send("kv_cas", key=s.key, version="1", value=encode_value(0)), None, "the swap of a missing key")

    version = (await write(a, s.key, "old"))["version"]
    results = await a.send("kv_cas", key=s.key, version=version, value=encode_value("new"), copies=5)
    [winner] = [result for result in results if result]
    entry = await a.send("kv_get", key=s.key)
    equal((entry["value"], entry["version"]), ({"text": "new"}, winner["version"]))


@for_each_http_client
async def test_counters_have_64_bits(s):
    a = await s.driver()
    equal(await a.incr(s.key, 2**53 + 1, ttl_ms=TTL_MS), str(2**53 + 1))
    equal(await a.incr(s.key, 2**63 - 2 - 2**53), str(2**63 - 1))
    equal(await read(a, s.key), 2**63 - 1)
    await expect_ttl(a, s.key, TTL_MS)
    equal(await a.incr(s.name("negative"), -(2**63)), str(-(2**63)))

    await write(a, s.key, "Ann")
    await a.incr(s.key).raises("not-a-number", outcome="not_applied")


@for_each_http_client
async def test_batch_has_a_result_for_each_operation(s):
    a = await s.driver()
    missing, counter, binary = s.name("missing"), s.name("counter"), encode_key(s.key.encode() + b"\xff")
    operations = [
        {"op": "set", "key": binary, "value": encode_value(b"\xff")},
        {"op": "set", "key": binary, "value": encode_value(0), "if_absent": True},
        {"op": "touch", "key": binary, "ttl_ms": TTL_MS},
        {"op": "get", "key": binary},
        {"op": "incr", "key": counter, "by": str(2**53 + 1)},
        {"op": "delete", "key": counter},
        {"op": "get", "key": missing},
        {"op": "touch", "key": missing, "ttl_ms": TTL_MS},
        {"op": "delete", "key": missing},
    ]
    written, refused, touched, found, *others = await a.send("kv_batch", operations=operations)

    equal(written["ok"]["created"], True)
    equal((refused["error"], refused["outcome"]), ("version-mismatch", "not_applied"))
    equal(touched, {"ok": True})
    equal((found["ok"]["key"], decode_value(found["ok"]["value"])), (binary, b"\xff"))
    equal(others, [{"ok": result} for result in (str(2**53 + 1), True, None, False, False)])
    await expect_ttl(a, binary, TTL_MS)


@for_each_http_client
async def test_transaction_executes_one_branch(s):
    a = await s.driver()
    counters = [s.name(index) for index in range(6)]
    version = (await write(a, s.key, "old"))["version"]
    transaction = {
        "compare": [{"key": s.key, "version": version}, {"key": counters[0], "present": False}],
        "then": [{"op": "incr", "key": key, "by": "5"} for key in counters],
        "else": [{"op": "get", "key": counters[1]}, {"op": "get", "key": s.name("missing")}],
    }
    equal(await a.send("kv_txn", **transaction), {"succeeded": True, "results": [{"ok": "5"}] * len(counters)})

    second = await a.send("kv_txn", **transaction)
    found, missing = second["results"]
    equal((second["succeeded"], decode_value(found["ok"]["value"]), missing), (False, 5, {"ok": None}))


@for_each_http_client
async def test_scan_returns_each_key_once(s):
    a = await s.driver()
    prefix = s.name("a/b &%+").encode()
    keys = [encode_key(prefix + bytes([byte])) for byte in range(0, 256, 10)]
    for index, key in enumerate([*keys, s.key]):
        await write(a, key, index)

    entries = await a.send("kv_scan", prefix=encode_key(prefix), page_size=4)
    found = sorted(((decode_value(entry["value"]), entry["key"]) for entry in entries), key=lambda pair: pair[0])
    equal(found, list(enumerate(keys)))
    equal(await a.send("kv_scan", prefix=s.name("unused")), [])


@for_each_http_client
async def test_invalidation_by_tag_and_by_prefix(s):
    a = await s.driver()
    keys = tagged, prefixed, kept = s.name("tagged"), s.name("p/1"), s.name("kept")
    await write(a, tagged, 1, tags=[s.tag])
    await write(a, prefixed, 1)
    await write(a, kept, 1, tags=[s.name("other")])

    await a.send("invalidate", tags=[s.tag])
    equal([await s.command("EXISTS", key) for key in keys], [0, 1, 1])
    await a.send("invalidate_prefix", prefix=s.name("p/"))
    equal([await s.command("EXISTS", key) for key in keys], [0, 0, 1])


def test_values_read_the_same_in_every_client(loop, http_targets):
    """Each client reads what every client and plain HTTP have written."""
    values = JSON_VALUES + BYTE_VALUES
    writers = ["plain", *(target.client for target in http_targets)]

    async def write_plainly(s):
        for index, value in enumerate(values):
            body = {"value_b64": b64(value)} if isinstance(value, bytes) else {"value": value}
            await s.api("PUT", f"/v1/kv/default/values:plain:{index}", body)

    async def write_with_client(s):
        a = await s.driver()
        for index, value in enumerate(values):
            await write(a, f"values:{s.target.client}:{index}", value)
            stored, plain = [
                await s.api("GET", f"/v1/kv/default/values:{name}:{index}") for name in (s.target, "plain")
            ]
            for name in ("value", "value_b64", "content_type"):
                same(stored.get(name), plain.get(name), f"the field {name} of {value!r} in plain HTTP")

    async def read_all(s):
        a = await s.driver()
        for writer in writers:
            for index, value in enumerate(values):
                same(await read(a, f"values:{writer}:{index}"), value, f"the value that {writer} wrote")

        await s.command("SET", s.key, "123")
        same(await read(a, s.key), b"123", "the value that a Redis client wrote")

    loop.run(perform(http_targets[0], write_plainly))
    for function in (write_with_client, read_all):
        loop.run(finish_all([perform(target, function) for target in http_targets]))


@for_each_http_client
async def test_collections_read_as_json(s):
    a = await s.driver()
    cases = [
        (["RPUSH", "a"], ["a"]),
        (["RPUSH", "a", b"\xff"], {"value_b64": ["YQ==", "/w=="]}),
        (["HSET", "a", b"\xff"], {"value_b64": {"YQ==": "/w=="}}),
    ]

    for index, ([command, *elements], expected) in enumerate(cases):
        key = s.name(f"collection:{index}")
        await s.command(command, key, *elements)
        same(await read(a, key), expected, f"the value after {command} {elements}")


@for_each_http_client
async def test_keys_may_contain_any_bytes(s):
    """The keys have no unique prefix, so each client has its own namespace."""
    await s.api("PUT", f"/v1/namespaces/{s.prefix}", {})
    a = await s.driver(ports=[s.target.nodes[-1].http], namespace=s.prefix)
    for index, key in enumerate(UNUSUAL_KEYS):
        equal(await a.incr(encode_key(key), index), str(index), f"the new counter {key!r:.100}")

    operations = [{"op": "get", "ns": s.prefix, "key_b64": b64(key)} for key in UNUSUAL_KEYS]
    results = (await s.api("POST", "/v1/batch", {"operations": operations}))["results"]
    equal([result.get("value") for result in results], list(range(len(UNUSUAL_KEYS))), "the values in plain HTTP")
    scanned = {json.dumps(entry["key"]) for entry in await a.send("kv_scan", prefix="")}
    assert scanned == {json.dumps(encode_key(key)) for key in UNUSUAL_KEYS}, "the scan returned other keys"

    for index, key in enumerate(map(encode_key, UNUSUAL_KEYS)):
        entry = await a.send("kv_get", key=key)
        assert (entry["key"], decode_value(entry["value"])) == (key, index), f"read {entry!s:.200}"
        equal(await a.send("kv_delete", key=key), True)
    await write(a, "k" * 65_537, 1).raises("bad-key", "invalid")


@for_each_http_client
async def test_watch_reports_the_changes_under_its_prefix(s):
    a = await s.driver()
    key = encode_key(s.name("w/").encode() + b"\xff")
    watch = a.send("watch", prefix=s.name("w/"))
    await watch

    await write(a, s.key, "outside")
    for value in ("Ann", b"\xff", {"id": 2**63 - 1}):
        version = (await write(a, key, value))["version"]
        [event] = await a.send("watch_next", handle=watch.id, count=1)
        equal((event["type"], event["key"], event["version"]), ("put", key, version))
        same(decode_value(event["value"]), value, "the event's value")

    await a.send("kv_delete", key=key)
    [event] = await a.send("watch_next", handle=watch.id, count=1)
    equal((event["type"], event["key"]), ("delete", key))
    await a.send("watch_close", handle=watch.id)


@for_each_http_client
async def test_watch_resumes_without_a_gap(s):
    """The first node's connection breaks, and the second's becomes silent. Keys are written in each interruption."""
    proxies = [await s.proxy(node) for node in s.target.nodes]
    # None selects the client's default, instead of the harness's long delay before it tries another node.
    a = await s.client(*proxies, hedge_delay_ms=None)
    watch = a.send("watch", prefix=s.name(""))
    await watch

    for number, proxy in enumerate(proxies[:2]):
        proxy.silent = True
        keys = [s.name(f"{number}:{index}") for index in range(10)]
        for key in keys:
            await s.command("SET", key, 1)
        if number == 0:
            proxy.close()

        events = await a.send("watch_next", handle=watch.id, count=len(keys))
        equal(sorted((event["type"], event.get("key")) for event in events), [("put", key) for key in keys])

    await s.command("SET", s.key, 1)
    equal([event["key"] for event in await a.send("watch_next", handle=watch.id, count=1)], [s.key])
    await a.send("watch_close", handle=watch.id)


@for_each_http_client
async def test_closed_watch_closes_its_connection(s):
    proxy = await s.proxy(s.target.nodes[0])
    a = await s.client(proxy)
    watch = a.send("watch", prefix=s.name(""))
    await watch
    connections = set(proxy.writers)

    await a.send("watch_close", handle=watch.id)
    await until(lambda: connections - proxy.writers, "the stream to close")


@for_each_http_client
async def test_lock_excludes_others_and_fences_its_writes(s):
    a = await s.driver()
    name = s.name("jobs/nightly report")
    first = a.lock(name)
    fence = await first
    await a.lock(name, wait_ms=0).raises("lock-timeout")
    await a.send("lock_set", handle=first.id, key=s.key, value="first")

    await s.command("DEL", f"lock:{name}")
    second = a.lock(name)
    assert await second > fence, "the fencing token did not increase"
    await a.send("lock_set", handle=first.id, key=s.key, value="late").raises("lock-lost")
    assert "first" in await s.command("GET", s.key)

    await a.send("unlock", handle=second.id)
    equal(await s.command("EXISTS", f"lock:{name}"), 0, "the lock's key after the release")


@for_each_http_client
async def test_loaded_value_is_stored_with_its_tags(s):
    a = await s.driver()
    for count, value in enumerate([{"name": "Zoë"}, "Ann", "123"], 1):
        s.loads_return(value)
        equal(await asyncio.gather(*(a.get(s.key, tags=[s.tag]) for _ in range(5))), [value] * 5)
        s.expect_loads(count)
        equal(await read(a, s.key), value, "the stored value")

        await a.send("invalidate", tags=[s.tag])
        equal(await a.send("kv_get", key=s.key), None)


def test_voters_are_listed_removed_and_added(loop, http_targets):
    """A group allows one change at a time, so the clients run one after another."""

    async def change_voters(s):
        a = await s.driver()
        listed = await a.send("voters", group=1)
        equal(sorted(listed["voters"]), [1, 2, 3])
        node = max({1, 2, 3} - {listed["leader"]})

        await a.send("remove_voter", group=1, node=node)
        equal(set((await a.send("voters", group=1))["voters"]), {1, 2, 3} - {node})
        await a.send("add_voter", group=1, node=node)
        equal(sorted((await a.send("voters", group=1))["voters"]), [1, 2, 3])

        await a.send("add_voter", group=1, node=99).raises("unknown-node")
        await a.send("voters", group=99).raises("unknown-group")

    for target in http_targets:
        loop.run(perform(target, change_voters))
