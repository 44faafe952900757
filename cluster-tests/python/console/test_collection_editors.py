"""Checks the web console's paged editors for hashes, lists, sets, sorted sets and streams."""

import base64

import pytest

from console.conftest import Console
from console.test_keys import HOSTILE, scan

# The first cell of each row in the editor, such as a field's name or an entry's ID.
CELLS = "[...document.querySelectorAll('dialog tbody th')].map((cell) => cell.textContent)"


def redis(console, *command):
    encoded = [{"value_b64": base64.b64encode(part).decode()} if isinstance(part, bytes) else part for part in command]
    status, reply = console.nodes[0].request("POST", "/v1/redis", encoded)
    assert status == 200, reply
    return reply["result"]


def open_key(console, key):
    page, user = console.open(view="keys")
    scan(user, key)
    user.click(key)
    user.wait_for_text("Page 1")
    return page, user


def submit(page, user, *buttons):
    """Presses the buttons, and waits until only the key's dialog is open."""
    for button in buttons:
        user.click(button)
    page.wait("document.querySelectorAll('dialog').length === 1", "the element's dialog to close")


def test_hash_editor(console):
    redis(console, "HSET", "hash", "name", "Ann", *(part for text in HOSTILE for part in (text, text)))
    redis(console, "HEXPIRE", "hash", 900, "FIELDS", 1, "name")
    page, user = open_key(console, "hash")
    user.click("name")
    redis(console, "HSETEX", "hash", "KEEPTTL", "FIELDS", 1, "name", "theirs")
    user.fill("Value", "mine")
    user.click("Save")
    user.wait_for_text("Another client has changed")
    user.click("Cancel")
    user.click("Go")
    user.wait_for_row("Elements", "name", lambda cells: cells[1] == "theirs", "reloaded")
    user.click("name")
    user.fill("Value", "mine")
    submit(page, user, "Save")
    assert redis(console, "HGET", "hash", "name") == "mine"
    assert redis(console, "HTTL", "hash", "FIELDS", 1, "name")[0] > 0, "the field's TTL is lost"
    user.click("Add field…")
    user.fill("Field", "name")
    user.click("Add")
    user.wait_for_text("exists already")
    user.fill("Field", "new")
    submit(page, user, "Add")
    submit(page, user, HOSTILE[0], "Remove…", "Remove the field")
    assert redis(console, "HMGET", "hash", "new", HOSTILE[0]) == ["", None]
    assert page.run("window.owned === undefined && !document.querySelector('dialog img, dialog script')")
    user.wait_for_text(f"Version\n{console.nodes[0].api('GET', '/v1/kv/default/hash')['version']}")
    user.click("Delete…")
    user.click("Delete the key")
    user.wait_for_text("0 keys in total.")


def test_binary_elements(console):
    """The field that is not UTF-8 must not be confused with one whose name is what a lossy decoder makes of it."""
    redis(console, "HSET", "binary", b"\xff\x00", bytes(range(256)), "\ufffd\x00", "twin")
    page, user = open_key(console, "binary")
    user.click("\\xff\\x00")
    assert base64.b64decode(user.read_value("Value")) == bytes(range(256))
    user.select("Format", "hex")
    user.fill("Value", "80 0d 0a")
    submit(page, user, "Save")
    assert redis(console, "HMGET", "binary", b"\xff\x00", "\ufffd\x00") == [{"value_b64": "gA0K"}, "twin"]
    redis(console, "DEL", "binary")


def test_large_hash_is_paged(console):
    for start in range(0, 20_000, 5000):
        redis(
            console,
            "HSET",
            "large",
            *(part for number in range(start, start + 5000) for part in (f"f{number}", number)),
        )
    page, user = open_key(console, "large")
    user.wait_for_text("20,000 fields")
    first = page.run(CELLS)
    user.click("Next")
    user.wait_for_text("Page 2")
    assert 0 < len(first) < 500 and not set(first) & set(page.run(CELLS)), first
    user.click("Previous")
    user.wait_for_text("Page 1")
    assert page.run(CELLS) == first
    user.fill("Pattern", "f19999")
    user.click("Go")
    user.wait_for_text("Page 1: 1 field")
    user.click("f19999")
    user.fill("Value", "found")
    submit(page, user, "Save")
    assert redis(console, "HGET", "large", "f19999") == "found"
    redis(console, "DEL", "large")


def test_list_editor(console):
    redis(console, "RPUSH", "list", *(["same", "other"] * 30))
    page, user = open_key(console, "list")
    user.click("Next")
    user.click("51")
    user.fill("Value", "edited")
    submit(page, user, "Save")
    submit(page, user, "52", "Remove…", "Remove the element")
    assert (
        redis(console, "LRANGE", "list", 0, -1)
        == ["same", "other"] * 25 + ["same", "edited", "other"] + ["same", "other"] * 3
    )
    redis(console, "DEL", "list")


def test_set_editors(console):
    redis(console, "SADD", "set", "a", "b")
    page, user = open_key(console, "set")
    user.click("Add member…")
    user.fill("Member", "c")
    submit(page, user, "Add")
    submit(page, user, "a", "Remove…", "Remove the member")
    assert sorted(redis(console, "SMEMBERS", "set")) == ["b", "c"]

    redis(console, "ZADD", "ranks", 0.1, "a", "inf", "b")
    page, user = open_key(console, "ranks")
    user.click("a")
    user.fill("Score", "2.5")
    submit(page, user, "Save")
    submit(page, user, "b", "Remove…", "Remove the member")
    user.click("Add member…")
    user.fill("Member", "c")
    submit(page, user, "Add")
    assert redis(console, "ZRANGE", "ranks", 0, -1, "WITHSCORES") == ["c", "0", "a", "2.5"]
    redis(console, "DEL", "set", "ranks")


def test_stream_editor(console):
    console.nodes[0].request("POST", "/v1/redis/pipeline", [["XADD", "stream", f"{n}-0", "n", n] for n in range(1, 53)])
    page, user = open_key(console, "stream")
    user.click("Next")
    user.wait_for_text("Page 2")
    assert page.run(CELLS) == ["2-0", "1-0"]
    submit(page, user, "1-0", "Remove…", "Remove the entry")
    user.click("Add entry…")
    user.click("Another field")
    for label, text in (("Field", "a"), ("Value", "1"), ("Field 2", "b"), ("Value 2", "2")):
        user.fill(label, text)
    submit(page, user, "Add")
    entries = redis(console, "XRANGE", "stream", "-", "+")
    assert (entries[0][0], entries[-1][1]) == ("2-0", ["a", "1", "b", "2"]), entries
    redis(console, "DEL", "stream")


def test_new_collection_in_another_database(console):
    _, user = console.open(view="keys/3")
    user.click("New key…")
    user.fill("Key", "made")
    user.select("Type", "list")
    user.fill("Value", "first")
    user.fill("Expires after", "900")
    user.click("Create")
    # cells[1:3] are the columns Type and Size, and cells[5] is "Expires in".
    user.wait_for_row(
        "Keys", "made", lambda cells: cells[1:3] == ["list", "1 element"] and cells[5] != "never", "created"
    )
    assert redis(console, "EXISTS", "made") == 0
    assert console.nodes[0].request("DELETE", "/v1/kv/3/made")[1]["deleted"]


# For each type: the command that creates the key, the first cell of its element, and the element's name.
COLLECTIONS = {
    "hash": (["HSET", "old", "v"], "old", "field"),
    "list": (["RPUSH", "old"], "0", "element"),
    "set": (["SADD", "old"], "old", "member"),
    "zset": (["ZADD", 1, "old"], "old", "member"),
    "stream": (["XADD", "1-0", "old", "v"], "1-0", "entry"),
}
# Deletes the key just before the page sends its next write, and so after every check that is a separate request.
DELETE_BEFORE_WRITE = """(() => {
  const send = window.fetch;
  window.fetch = async (url, options) => {
    if (/"(EVAL|RPUSHX?|XADD|XDEL)"/.test(options?.body)) await send('/v1/kv/default/gone', { method: 'DELETE' });
    return send(url, options);
  };
})()"""


@pytest.mark.parametrize("fate", ["expired", "recreated", "deleted at the last moment"])
@pytest.mark.parametrize("kind", COLLECTIONS)
def test_edits_of_a_key_that_is_gone_are_refused(console: Console, kind: str, fate: str) -> None:
    (command, *arguments), cell, unit = COLLECTIONS[kind]
    edits = [([f"Add {unit}…"], "Add"), ([cell, "Remove…"], f"Remove the {unit}")]
    if kind in ("hash", "list", "zset"):
        edits.append(([cell], "Save"))

    for openers, button in edits:
        redis(console, command, "gone", *arguments)
        page, user = open_key(console, "gone")
        for opener in openers:
            user.click(opener)

        if fate == "deleted at the last moment":
            page.run(DELETE_BEFORE_WRITE)
        else:
            redis(console, "PEXPIREAT", "gone", 1)
        if fate == "recreated":
            redis(console, command, "gone", *arguments)
        before = redis(console, "DUMP", "gone") if fate == "recreated" else None

        user.click(button)
        refusal = "replaced this key" if fate == "recreated" else "has expired"
        page.wait(f"[...document.querySelectorAll('dialog')].slice(1).at(-1)?.innerText.includes('{refusal}')", refusal)
        assert redis(console, "DUMP", "gone") == before, button
        redis(console, "DEL", "gone")
