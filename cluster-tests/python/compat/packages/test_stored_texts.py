"""A property test: whatever text is stored, every HTTP client and the command line deliver it, or name its key.

The texts come from stored_texts.py, and `--seed` selects others. They are written without a client, because a client's
own encoder writes only what its parser reads. The argument `s` is a `Scenario` of harness.py.
"""

import asyncio
import json
import re
import urllib.request

import pytest

from compat.packages.endpoint import stay_silent, stream
from compat.packages.harness import Scenario, equal, for_each_http_client
from compat.packages.stored_texts import CONTROLS, TOKEN, Generator, StoredText, is_same_after_parsing, tokens
from compat.packages.values import b64
from support.cluster import Cluster, Node, Testbed
from support.processes import WAIT_SECONDS_MAX

DEFAULT_SEED = 1
# These clients pass JSON on as text. Only Python's may refuse a value, and only Rust's fetches a large one for a watch.
KEEPING_TEXT = ("go", "rust")


@pytest.fixture
def seed(options: pytest.Config) -> int:
    seed = DEFAULT_SEED if options.seed is None else options.seed
    print(f"replay with: cluster-tests/pytest compat/packages/test_stored_texts.py --seed {seed}")
    return seed


def store(node: Node, texts: list[StoredText]) -> None:
    """Alternates between the two routes that store a text unchanged."""
    for index, stored in enumerate(texts):
        content_type = "application/json" if stored.is_json else "text/plain"
        headers = {"X-Quorate-Key": b64(stored.key.encode())}
        if index % 2:
            node.api("PUT", "/v1/kv/default/", {"value": stored.text, "content_type": content_type}, headers)
            continue

        headers["Content-Type"] = content_type
        request = urllib.request.Request(f"{node.url}/v1/raw/default/", stored.text.encode(), headers, method="PUT")
        urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX).close()


def check_value(s: Scenario, stored: StoredText, value: dict[str, str]) -> None:
    if not stored.is_json:
        is_same = value == {"text": stored.text}
    elif s.target.client in KEEPING_TEXT:
        is_same = tokens(value["json"]) == tokens(stored.text)
    else:
        is_same = is_same_after_parsing(stored.text, value["json"])
    assert is_same, f"{stored!r:.500} was read as {value!r:.500}"


def may_refuse(s: Scenario, stored: StoredText) -> bool:
    return stored.is_extreme and s.target.client.startswith("python")


def check_read(s: Scenario, stored: StoredText, reply: dict) -> None:
    if "ok" in reply:
        check_value(s, stored, reply["ok"]["value"])
    else:
        is_named = reply["error"] == "decode" and repr(stored.key) in reply["message"]
        assert may_refuse(s, stored) and is_named, f"{stored!r:.200} failed with {reply}"


@for_each_http_client
async def test_watch_delivers_every_change(s: Scenario, seed: int) -> None:
    texts = Generator(seed).texts(s.name(""))
    a = await s.driver()
    watch = a.send("watch", prefix=s.name(""))
    await watch
    await asyncio.to_thread(store, s.target.nodes[0], texts)

    events = {event["key"]: event for event in await a.send("watch_next", handle=watch.id, count=len(texts))}
    for stored in texts:
        event = events[stored.key]
        if "value" in event:
            check_value(s, stored, event["value"])
        else:
            # Without `large`, the application would wait for a later event instead of reading the key.
            assert event.get("large") and (stored.is_large or may_refuse(s, stored)), f"{stored!r:.200} gave {event}"
    await a.send("watch_close", handle=watch.id)


@for_each_http_client
async def test_reads_return_the_value_or_name_its_key(s: Scenario, seed: int) -> None:
    texts = Generator(seed).texts(s.name(""))
    await asyncio.to_thread(store, s.target.nodes[0], texts)
    a = await s.driver()
    gets = [{"op": "get", "key": stored.key} for stored in texts]

    # Concurrent reads share requests.
    calls = a.send_at_once([get | {"op": "kv_get"} for get in gets])
    await asyncio.gather(*(call.succeeds() for call in calls))
    single = [call.reply.result() for call in calls]
    batch = await a.send("kv_batch", operations=gets)
    transaction = (await a.send("kv_txn", then=gets))["results"]
    for replies in (single, batch, transaction):
        for stored, reply in zip(texts, replies, strict=True):
            check_read(s, stored, reply)

    if refused := [stored for stored, reply in zip(texts, single) if "error" in reply]:
        reply = await a.send("kv_scan", prefix=s.name("")).raises("decode")
        assert any(repr(stored.key) in reply["message"] for stored in refused), reply
        await a.send("kv_batch", operations=[{"op": "delete", "key": stored.key} for stored in refused])

    entries = {entry["key"]: entry for entry in await a.send("kv_scan", prefix=s.name(""))}
    for stored in texts:
        if stored not in refused:
            check_value(s, stored, entries[stored.key]["value"])


@for_each_http_client
async def test_malformed_event_ends_a_watch_with_an_error(s: Scenario) -> None:
    """An older node breaks an event into several lines if its value is indented."""

    async def send_broken_event(request) -> None:
        request.writer.write(b'event: put\nid: c2\ndata: {"key":"k","value":{\n  "a": 1\n},"version":1}\n\n')
        await stay_silent(request)

    for earlier in ([], [("progress", "c1", {"age_ms": 1, "at_ms": 0})]):
        endpoint = await s.endpoint(stream(*earlier, then=send_broken_event))
        a = await s.client(endpoint)
        watch = a.send("watch", prefix="k")
        await watch

        await a.send("watch_next", handle=watch.id, count=1).raises("decode", "invalid")
        equal(len(endpoint.attempts), 1, "the number of streams")


def lines_of(output: str) -> list[str]:
    lines = output.removesuffix("\n").split("\n")
    for line in lines:
        assert not set(line) & set(CONTROLS), f"a control character is not escaped in {line!r:.500}"
    return lines


def fields_of(document: str) -> dict[str, str]:
    """Returns the text of each field of a JSON object."""
    fields, depth, name, start = {}, 0, None, 0
    for token in TOKEN.finditer(document):
        if depth == 1 and token[0] in (",", "}"):
            fields[name], name = document[start : token.start()], None
        elif depth == 1 and name is None:
            name, start = json.loads(token[0]), token.end() + len(":")
        depth += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
    return fields


def by_key(documents: list[str]) -> dict[str, dict[str, str]]:
    return {json.loads(fields["key"]): fields for fields in map(fields_of, documents) if "key" in fields}


def check_printed(stored: StoredText, printed: str) -> None:
    expected = stored.text.strip() if stored.is_json else json.dumps(stored.text)
    assert tokens(printed) == tokens(expected), f"{stored!r:.500} was printed as {printed!r:.500}"
    if stored.is_json and expected.isprintable():
        equal(printed, expected, "JSON that fits a line")


def test_each_event_is_one_line(cluster: Cluster, seed: int) -> None:
    node, texts = cluster.node(1), Generator(seed).texts("events:")
    with urllib.request.urlopen(f"{node.url}/v1/watch/default?prefix=events:", timeout=WAIT_SECONDS_MAX) as response:
        store(node, texts)

        events = {}
        while len(events) < len(texts):
            [line] = lines_of(response.readline().decode())
            assert re.match("(event|id|data): |$", line), f"{line!r:.500} is no field of an event"
            if line.startswith("data: "):
                events |= by_key([line.removeprefix("data: ")])

    for stored in texts:
        if not stored.is_large:
            check_printed(stored, events[stored.key]["value"])


@pytest.mark.parametrize("output", ["table", "json"])
def test_command_line_watch_prints_the_stored_text(cluster: Cluster, testbed: Testbed, seed: int, output: str) -> None:
    node, prefix = cluster.node(1), f"watch-{output}:"
    texts = Generator(seed).texts(prefix)
    watch = testbed.start("watch", cluster.binary, "--endpoint", node.url, "-o", output, "watch", "--prefix", prefix)

    # The command does not report when its watch is open, so a key is written until it appears.
    watch.wait_until("is open", lambda: node.api("PUT", f"/v1/kv/default/{prefix}", {"value": 0}) and watch.output())
    store(node, texts)

    def printed_values() -> dict[str, str] | None:
        lines = lines_of(watch.log.read_bytes().rpartition(b"\n")[0].decode())
        if output == "json":
            values = {key: fields.get("value") for key, fields in by_key(lines).items()}
        else:
            changes = [re.fullmatch(r'put ("(?:[^"\\]|\\.)*") ?(.*)', line) for line in lines]
            assert all(changes), f"{lines[changes.index(None)]!r:.500} has no key"
            values = {json.loads(change[1]): change[2] for change in changes}
        return values if len(values) > len(texts) else None

    values = watch.wait_until("prints every change", printed_values)
    for stored in texts:
        check_printed(stored, values[stored.key])


def test_command_line_scan_and_export_have_a_line_for_each_key(cluster: Cluster, seed: int) -> None:
    node, texts = cluster.node(1), Generator(seed).texts("listed:")
    store(node, texts)
    keys = sorted(stored.key for stored in texts)

    lines = lines_of(node.cli("scan", "--prefix", "listed:").stdout)
    equal(sorted(json.loads(line) if line.startswith('"') else line for line in lines), keys)
    pages = map(json.loads, lines_of(node.cli("scan", "--prefix", "listed:", "-o", "json").stdout))
    equal(sorted(entry["key"] for page in pages for entry in page["entries"]), keys)

    exported = by_key(lines_of(node.cli("export", "--prefix", "listed:").stdout))
    for stored in texts:
        value = exported[stored.key]["value"]
        equal(json.loads(value) if value.startswith('"') else value, stored.text, "the exported text")


@pytest.mark.parametrize("output", ["table", "json"])
def test_command_line_escapes_control_characters_on_stderr(cluster: Cluster, output: str) -> None:
    # An argument cannot contain NUL, and a message may have several lines.
    key = "key" + CONTROLS.replace("\0", "").replace("\n", "")
    [line] = lines_of(cluster.node(1).cli("del", key, "-o", output, status=3).stderr)
    if output == "json":
        assert key in json.loads(line)["message"]
    else:
        assert r"key\r\u{b}" in line
