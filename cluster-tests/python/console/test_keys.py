"""Checks creating, viewing, editing and deleting keys in every format, including keys that attempt script injection.

`cells` are the texts of a table row. In the table "Keys", 1 is Type, 2 Size, 3 Value, 4 Tags, 5 "Expires in" and 6
Version. In "Namespaces", 1 is the number of the Redis database, 2 Keys and 5 Eviction.
"""

import base64

HOSTILE = [
    "<img src=x onerror=window.owned=1>",
    '"><script>window.owned=1</script>',
    "javascript:window.owned=1",
    "a/../b//c?d#e%41",
    "{{7*7}}${7*7}",
    "\u202ereversed",
]


def create(user, key, value, seconds=""):
    user.click("New key…")
    user.fill("Key", key)
    user.fill("Value", value)
    if seconds:
        user.fill("Expires after", seconds)
    user.click("Create")


def scan(user, prefix):
    user.navigate("keys")
    user.fill("Key or prefix", prefix)
    user.click("Scan")


def test_key_lifecycle(console):
    page, user = console.open(view="keys")
    console.nodes[1].request("DELETE", "/v1/kv/default/life%3A1")
    scan(user, "life:")
    user.wait_for_text("0 keys in total.")
    create(user, "life:1", '{"a":1}', "90")
    cells = user.wait_for_row("Keys", "life:1", lambda cells: cells[5].endswith(" s"), "counting seconds")
    first = cells[6]
    user.wait_for_row("Keys", "life:1", lambda now: now[5] != cells[5], "counting down")
    status, entry = console.nodes[1].request("GET", "/v1/kv/default/life%3A1")
    assert (status, entry["value"]) == (200, '{"a":1}') and 80_000 < entry["expires_in_ms"] <= 90_000, entry

    user.click("life:1")
    assert user.read_value("Value") == '{"a":1}'
    user.select("Format", "json")
    user.fill("Value", '{"big":12345678901234567890}')
    user.fill("Expires after", "")
    user.click("Save")
    page.wait("document.querySelector('dialog dd').textContent !== " + repr(first), "another version")
    assert user.read_value("Value") == '{"big":12345678901234567890}', "digits are lost"
    cells = user.wait_for_row("Keys", "life:1", lambda cells: cells[5] == "never", "never expiring")
    user.click("Close")
    assert user.focus() == "life:1", "the focus comes back to the row"
    assert cells[3] == '{"big":12345678901234567890}' and int(cells[6]) > int(first), cells
    assert "12345678901234567890" in console.nodes[2].request("GET", "/v1/raw/default/life%3A1")[1].__str__()

    user.click("life:1")
    user.click("Delete…")
    user.wait_for_text("Delete this key?")
    user.click("Delete the key")
    user.wait_for_text("0 keys in total.")
    assert user.focus() == "Keys", "the row is gone; the focus stays in the view"
    assert console.nodes[1].request("GET", "/v1/kv/default/life%3A1")[0] == 404
    user.fill("Key or prefix", "life:1")
    user.click("Open this key")
    user.wait_for_text("No such key")
    console.nodes[1].request("PUT", "/v1/kv/default/life%3A1", {"value": "back"})
    user.click("Try again")
    assert user.read_value("Value") == "back"
    console.nodes[1].request("DELETE", "/v1/kv/default/life%3A1")


def test_lock_is_shown_as_a_lock(console):
    node, fence = console.nodes[1], 2**64 - 1
    granted = node.api("PUT", "/v1/locks/default/shown:real", {"owner": HOSTILE[0] + '"', "ttl_ms": 110_000})
    # No new cluster issues so large a token, and the owner does not fit into the list's preview.
    node.api("PUT", "/v1/kv/default/lock:shown:large", {"value": {"owner": "w" * 256, "fence": fence}})
    node.api("PUT", "/v1/kv/default/lock:shown:other", {"value": "text"})
    node.api("PUT", "/v1/kv/default/shown:copy", {"value": {"owner": "w", "fence": 1}})
    page, user = console.open(view="keys")

    def facts_of(key):
        user.click(key)
        user.wait_for_text("Fencing token")
        assert not page.run("Boolean(document.querySelector('dialog :is(input, textarea, select)'))"), "it is editable"
        return dict(
            page.run("[...document.querySelectorAll('dialog dl > div')].map((row) => row.innerText.split('\\n'))")
        )

    scan(user, "lock:shown:")
    cells = user.wait_for_row("Keys", "lock:shown:real", lambda cells: cells[1] == "lock", "a lock")
    assert cells[3] == f"token {granted['fence']}, owner {granted['owner']}"
    facts = facts_of("lock:shown:real")
    assert (facts["Owner"], facts["Fencing token"]) == (granted["owner"], str(granted["fence"]))
    assert 0 < int(facts["Expires in"].removesuffix(" s")) <= 110
    user.click("Delete…")
    user.click("Delete the key")
    user.wait_for_no_text("lock:shown:real")

    assert facts_of("lock:shown:large")["Fencing token"] == str(fence)
    user.click("Close")

    # A lock needs both its name and its value.
    for key, value in (("lock:shown:other", "text"), ("shown:copy", '{"owner":"w","fence":1}')):
        scan(user, key)
        user.click(key)
        assert user.read_value("Value") == value
        user.click("Close")
    for key in ("lock:shown:large", "lock:shown:other", "shown:copy"):
        node.api("DELETE", f"/v1/kv/default/{key}")


def test_edits_keep_tags(console):
    node, path = console.nodes[1], "/v1/kv/default/tagged"
    _, user = console.open(view="keys")
    for label, text, value in (("Expires after", "900", "old"), ("Value", "new", "new")):
        node.request("PUT", path, {"value": "old", "tags": ["team:7"]})
        version = node.request("GET", path)[1]["version"]
        scan(user, "tagged")
        user.wait_for_row(
            "Keys", "tagged", lambda cells: cells[1:5] == ["string", "3 B", "old", "team:7"], "type, size and tags"
        )
        user.click("tagged")
        assert user.read_value("Value") == "old"
        user.fill(label, text)
        user.click("Save")
        user.wait_for_row("Keys", "tagged", lambda cells: int(cells[6]) > version, "a new version")
        user.click("Close")
        entry = node.request("GET", path)[1]
        assert (entry["value"], entry.get("tags")) == (value, ["team:7"]), entry
        assert (entry["expires_in_ms"] is not None) == (label == "Expires after"), entry
        node.request("POST", "/v1/invalidate", {"tags": ["team:7"]})
        assert node.request("GET", path)[0] == 404


def test_live_updates(console):
    """Writes through any node appear without another scan."""
    _, user = console.open(view="keys")
    scan(user, "live:")
    user.wait_for_text("0 keys in total.")
    console.nodes[1].request("PUT", "/v1/kv/default/live%3A1", {"value": "one"})
    user.wait_for_row("Keys", "live:1", lambda cells: cells[3] == "one", "the new key")
    console.nodes[2].request("PUT", "/v1/kv/default/live%3A1", {"value": "two"})
    user.wait_for_row("Keys", "live:1", lambda cells: cells[3] == "two", "its new value")
    console.nodes[1].request("DELETE", "/v1/kv/default/live%3A1")
    user.wait_for_text("0 keys in total.")


def test_key_conflicts(console):
    page, user = console.open(view="keys")
    console.nodes[1].request("PUT", "/v1/kv/default/busy", {"value": "old"})
    scan(user, "busy")
    user.click("busy")
    assert user.read_value("Value") == "old"
    console.nodes[1].request("PUT", "/v1/kv/default/busy", {"value": "theirs"})
    user.fill("Value", "mine")
    user.click("Save")
    user.wait_for_text("Precondition failed")
    user.wait_for_text("Nothing was changed.")
    assert console.nodes[1].request("GET", "/v1/kv/default/busy")[1]["value"] == "theirs"
    user.click("Reload")
    page.wait("document.querySelector('dialog textarea').value === 'theirs'")
    user.click("Close")
    create(user, "busy", "again")
    user.wait_for_text("Precondition failed")
    user.fill("Value", "mine")
    user.fill("Expires after", "0")
    user.click("Create")
    user.wait_for_text("must be a positive integer")
    user.click("Cancel")
    assert console.nodes[1].request("DELETE", "/v1/kv/default/busy")[1]["deleted"]


def test_bytes(console):
    page, user = console.open(view="keys")
    raw = bytes(range(256))
    console.nodes[0].request("PUT", "/v1/kv/default/bin%2F%ff%00", {"value_b64": base64.b64encode(raw).decode()})
    scan(user, "bin/")
    user.click("base64:YmluL/8A")
    assert base64.b64decode(user.read_value("Value")) == raw
    user.select("Format", "text")
    user.wait_for_text("These bytes are not valid UTF-8")
    user.select("Format", "hex")
    assert bytes.fromhex(user.read_value("Value")) == raw
    user.fill("Value", "00 ff 80")
    user.click("Save")
    page.wait("document.querySelector('dialog dl').innerText.includes('3 B')", "three bytes")
    assert console.nodes[1].request("GET", "/v1/raw/default/bin%2F%ff%00")[1] == b"\x00\xff\x80"
    console.nodes[0].request("DELETE", "/v1/kv/default/bin%2F%ff%00")


def test_untyped_text(console):
    """A value without a media type, as Redis clients write it, is edited as text and stays untyped."""
    page, user = console.open(view="keys")
    console.nodes[0].request("PUT", "/v1/kv/default/greeting", {"value_b64": base64.b64encode(b"hello").decode()})
    scan(user, "greeting")
    user.click("greeting")
    assert user.read_value("Value") == "hello"
    user.fill("Value", "123")
    user.click("Save")
    page.wait("document.querySelector('dialog dl').innerText.includes('3 B')", "three bytes")
    entry = console.nodes[1].request("GET", "/v1/kv/default/greeting")[1]
    assert (entry["value"], entry["content_type"]) == ("123", "application/octet-stream"), entry
    console.nodes[0].request("DELETE", "/v1/kv/default/greeting")


def test_line_ends(console):
    """A textarea normalises line endings, but editing only the TTL must not change the value."""
    page, user = console.open(view="keys")
    console.nodes[0].request("PUT", "/v1/kv/default/dos", {"value": "a\r\nb"})
    scan(user, "dos")
    user.click("dos")
    assert base64.b64decode(user.read_value("Value")) == b"a\r\nb"
    user.fill("Expires after", "600")
    user.click("Save")
    page.wait("!document.querySelector('dialog dl').innerText.includes('never')", "a time to live")
    status, entry = console.nodes[1].request("GET", "/v1/kv/default/dos")
    assert (status, entry["value"]) == (200, "a\r\nb") and entry["expires_in_ms"] > 500_000, entry
    console.nodes[0].request("DELETE", "/v1/kv/default/dos")


def test_pagination(console):
    page, user = console.open(view="keys")

    def each(op, **more):
        operations = [{"op": op, "key": f"many:{number}", **more} for number in range(120)]
        assert console.nodes[0].request("POST", "/v1/batch", {"operations": operations})[0] == 200

    each("set", value=1)
    scan(user, "many:")
    for expected in ("50 keys so far", "100 keys so far"):
        user.wait_for_text(expected)
        user.click("Next 50 keys")
    user.wait_for_text("120 keys in total.")
    shown = page.run("new Set([...document.querySelectorAll('.key-name')].map((node) => node.textContent)).size")
    assert shown == 120, shown
    each("delete")


def test_prefix_tree(console):
    page, user = console.open(view="keys")
    names = ["shop:cart:1", "shop:cart:2", "shop:img/a", "shop:plain"]
    console.nodes[0].request(
        "POST", "/v1/batch", {"operations": [{"op": "set", "key": name, "value": 1} for name in names]}
    )
    scan(user, "shop")
    user.wait_for_text("4 keys in total.")
    user.click(":")
    rows = page.run("[...document.querySelectorAll('.tree-row')].map((row) => row.textContent)")
    assert rows == ["shop…4", ":4", "cart:2", "img/1"], rows
    user.click("cart:")
    user.wait_for_text("2 keys in total.")
    assert user.read_value("Key or prefix") == "shop:cart:"
    console.nodes[0].request("POST", "/v1/redis", ["DEL", *names])


def test_hostile_names(console):
    """The zone of every node is hostile too; see `conftest.py`."""
    page, user = console.open()
    user.wait_for_text('"><img/src=x/onerror=document.title="owned">')
    for key in HOSTILE:
        user.navigate("keys")
        create(user, f"evil:{key}", key)
        page.wait("!document.querySelector('dialog')", f"{key!r} to be created")
    scan(user, "evil:")
    user.wait_for_text(f"{len(HOSTILE)} keys in total.")
    for key in HOSTILE:
        user.click(f"evil:{key}")
        page.wait("Boolean(document.querySelector('dialog textarea'))", f"the entry {key!r}")
        user.click("Delete…")
        user.click("Delete the key")
        page.wait("!document.querySelector('dialog')", "the dialogs to close")
    user.wait_for_text("0 keys in total.")
    assert page.run("window.owned === undefined && !document.title.includes('owned')")
    assert page.run("document.querySelectorAll('main img, main script, dialog script').length") == 0


def test_dot_keys(console):
    """Browsers normalise "." and ".." in paths, so the page reports an error instead of requesting a different URL."""
    page, user = console.open(view="keys")
    console.nodes[0].request("POST", "/v1/batch", {"operations": [{"op": "set", "key": "..", "value": "up"}]})
    scan(user, "..")
    user.click("..")
    user.wait_for_text("No browser can address the keys")
    user.click("Close")
    console.nodes[0].request("POST", "/v1/batch", {"operations": [{"op": "delete", "key": ".."}]})


def test_namespaces(console):
    _, user = console.open(view="namespaces")
    user.click("New namespace…")
    user.fill("Name", "pages")
    user.select("Eviction", "lru")
    user.fill("Key quota (whole cluster)", "0")
    user.click("Create")
    user.wait_for_text("keys_max must be a positive integer.")
    user.fill("Key quota (whole cluster)", "500")
    user.click("Create")
    user.wait_for_row(
        "Namespaces",
        "pages",
        lambda cells: (int(cells[1]) >= 1024, cells[2], cells[5]) == (True, "0 of 500", "lru"),
        "there",
    )
    console.nodes[1].request("PUT", "/v1/kv/pages/one", {"value": 1})
    user.click("pages")
    user.wait_for_text("1 key in total.")
    user.navigate("namespaces")
    user.click("Delete the namespace pages…")
    user.click("Delete pages")
    user.wait_for_text("✓ Done.")
    user.click("Close")
    assert console.nodes[1].request("GET", "/v1/namespaces/pages")[0] == 404
