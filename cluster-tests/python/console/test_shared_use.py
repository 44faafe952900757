"""Checks the console beside other operators and clients, with limited tokens, and with wrong input.

One node with authentication serves all tests. In the table "Namespaces", `cells[2]` is the column Keys.
"""

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from console.browser import Page
from console.conftest import Console
from console.test_keys import create, scan
from console.ui import User
from support.cluster import Cluster, Node, Testbed
from support.processes import wait_until

KEY_QUOTA = "Key quota (whole cluster)"
READER = "%R~* +@read"


@pytest.fixture(scope="module")
def cluster(module_testbed: Testbed) -> Cluster:
    token, file = secrets.token_urlsafe(32), module_testbed.directory / "root-token"
    file.touch(0o600)
    file.write_text(token)
    return Cluster(module_testbed, size=1, groups=2, token=token, flags=["--auth", "--root-token-file", file]).start()


@pytest.fixture
def node(console: Console) -> Node:
    return console.nodes[0]


def use_token(user: User, token: str) -> None:
    user.fill("Bearer token", token)
    user.click("Use this token")


def sign_in(console: Console, view: str, token: str | None = None) -> tuple[Page, User]:
    page, user = console.open(view=view)
    use_token(user, token or console.nodes[0].cluster.token)
    page.wait("/cluster|permission/i.test(document.getElementById('pill').textContent)", "the sign-in")
    return page, user


def new_token(node: Node, *allow: str) -> dict[str, str]:
    return node.api("POST", "/v1/tokens", {"name": f"user-{secrets.token_hex(4)}", "allow": allow})


def redis(node: Node, *command: str | int) -> object:
    return node.api("POST", "/v1/redis", command)["result"]


def open_key(user: User, key: str) -> None:
    scan(user, key)
    user.click(key)
    user.wait_for_text("Delete…")


@contextmanager
def renewing(node: Node, path: str, body: dict[str, object]) -> Iterator[None]:
    """Renews a lock without pause."""
    stop = threading.Event()

    def renew() -> None:
        while not stop.is_set():
            node.request("PUT", path, body)

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_new_namespace_with_an_existing_name(console: Console, node: Node) -> None:
    settings = node.api("PUT", "/v1/namespaces/taken", {"keys_max": 7, "eviction": "lru"})["settings"]
    _, user = sign_in(console, "overview")
    user.navigate("namespaces")
    user.click("New namespace…")
    user.fill("Name", "taken")
    user.click("Create")
    user.wait_for_text("The namespace taken exists already.")
    assert node.api("GET", "/v1/namespaces/taken")["settings"] == settings


def test_namespace_save_sends_only_changes_and_never_creates(console: Console, node: Node) -> None:
    path = "/v1/namespaces/shared"
    node.api("PUT", path, {"keys_max": 7, "ttl_max_ms": 9000})
    page, user = sign_in(console, "overview")
    user.navigate("namespaces")
    user.click("Change the namespace shared…")
    theirs = node.api("PATCH", path, {"eviction": "lru", "default_ttl_ms": 5000})["settings"]
    user.fill(KEY_QUOTA, "8")
    user.fill("Maximum TTL, ms", "")
    user.click("Save")
    page.wait("!document.querySelector('dialog')", "the dialog to close")
    del theirs["ttl_max_ms"]
    assert node.api("GET", path)["settings"] == {**theirs, "keys_max": 8}

    user.click("Change the namespace shared…")
    node.api("DELETE", path)
    user.fill(KEY_QUOTA, "9")
    user.click("Save")
    user.wait_for_text("has been deleted meanwhile")
    assert node.request("GET", path)[0] == 404


def test_namespace_numbers_are_current_and_a_successor_is_spared(console: Console, node: Node) -> None:
    path = "/v1/namespaces/counted"
    node.api("PUT", path, {})
    _, user = sign_in(console, "overview")
    user.navigate("namespaces")
    user.wait_for_row("Namespaces", "counted", lambda cells: cells[2] == "0", "empty")
    for key in "ab":
        node.api("PUT", f"/v1/kv/counted/{key}", {"value": 1})
    user.wait_for_row("Namespaces", "counted", lambda cells: cells[2] == "2", "refreshed")
    user.click("Delete the namespace counted…")
    node.api("PUT", "/v1/kv/counted/c", {"value": 1})
    user.wait_for_text("Its 3 keys are deleted.")

    node.api("DELETE", path)
    node.api("PUT", path, {})
    user.click("Delete counted")
    user.wait_for_text("Nothing was changed.")
    assert node.request("GET", path)[0] == 200


def test_backup_schedule_save_keeps_the_changes_of_others(console: Console, node: Node, tmp_path: Path) -> None:
    path = "/v1/backup/schedule"
    schedule = {"location": str(tmp_path), "every_ms": 3_600_000, "full_every_ms": 86_400_000, "keep_ms": 604_800_000}
    node.api("PUT", path, schedule)
    page, user = sign_in(console, "backups")
    user.click("Change schedule…")
    node.api("PUT", path, {**schedule, "keep_ms": 2_592_000_000})
    user.fill("Backup every", "2")
    user.click("Test and save")
    page.wait("!document.querySelector('dialog')", "the dialog to close")
    saved = node.api("GET", path)
    node.api("DELETE", path)
    assert (saved["every_ms"], saved["keep_ms"]) == (7_200_000, 2_592_000_000)


def test_edit_keeps_the_expiry(console: Console, node: Node) -> None:
    node.api("PUT", "/v1/namespaces/expiring", {"default_ttl_ms": 600_000})
    _, user = sign_in(console, "keys/expiring")

    def edit(key: str, ttl_ms: int | None, *, clears_expiry: bool = False) -> int | None:
        path = f"/v1/kv/expiring/{key}"
        node.api("PUT", path, {"value": "old", "ttl_ms": ttl_ms})
        open_key(user, key)
        user.fill("Value", "new")
        if clears_expiry:
            user.fill("Expires after", "")
            user.wait_for_text("The key will not expire.")
        elif ttl_ms:
            node.api("PATCH", path, {"op": "touch", "ttl_ms": 10 * ttl_ms})
        user.click("Save")
        wait_until("the value is saved", lambda: node.api("GET", path)["value"] == "new")
        user.click("Close")
        return node.api("GET", path)["expires_in_ms"]

    assert edit("lasting", None) is None
    assert edit("cleared", 900_000, clears_expiry=True) is None
    assert edit("renewed", 900_000) > 8_000_000
    user.click("New key…")
    user.wait_for_text("The key gets the namespace’s default TTL of 10 min.")


def test_renewed_lock_is_followed_and_deleted(console: Console, node: Node) -> None:
    path, request = "/v1/locks/default/job%2Fa=%C3%A9", {"owner": "ann", "ttl_ms": 100_000}
    fence = node.api("PUT", path, request)["fence"]
    _, user = sign_in(console, "keys")
    open_key(user, "lock:job/a=é")
    with renewing(node, path, {"owner": "ann", "ttl_ms": 36_000_000, "fence": fence}):
        user.wait_for_text("Expires in\n9 h")
        user.click("Delete…")
        user.click("Delete the key")
        user.wait_for_text("0 keys in total.")
    assert node.request("GET", path)[0] == 404


@pytest.mark.parametrize(
    ("key", "create_key"),
    [
        ("lock:again", ["LOCK.ACQUIRE", "again", "ann", 600_000]),
        ("again:hash", ["HSET", "again:hash", "name", "Ann"]),
        ("again:string", ["SET", "again:string", "same"]),
    ],
    ids=["lock", "hash", "string"],
)
def test_deletion_spares_a_successor(console: Console, node: Node, key: str, create_key: list[str | int]) -> None:
    redis(node, *create_key)
    _, user = sign_in(console, "keys")
    open_key(user, key)
    redis(node, "DEL", key)
    redis(node, *create_key)
    user.click("Delete…")
    user.click("Delete the key")
    user.wait_for_text("Nothing was changed.")
    assert redis(node, "EXISTS", key) == 1
    user.wait_for_no_text("It is safe to try again")
    user.click("Cancel")
    user.wait_for_text("Out of date. Another client has replaced this key")


def test_overwritten_collection_is_deleted_only_after_a_second_confirmation(console: Console, node: Node) -> None:
    redis(node, "SADD", "{stored}old", "a")
    redis(node, "SADD", "{stored}new", "b", "c")
    _, user = sign_in(console, "keys")
    open_key(user, "{stored}old")
    user.click("Delete…")
    redis(node, "SUNIONSTORE", "{stored}old", "{stored}new")
    user.click("Delete the key")
    user.wait_for_text("changed or replaced this key, which now has 2 members")
    assert redis(node, "SADD", "{stored}old", "b", "d") == 1

    user.click("Delete the key")
    user.wait_for_text("0 keys in total.")


def test_reader_can_read(console: Console, node: Node) -> None:
    db = node.api("PUT", "/v1/namespaces/named", {})["db"]
    redis(node, "HSET", "profile", "name", "Ann")
    node.api("POST", "/v1/redis/pipeline", [["SELECT", db], ["HSET", "profile", "name", "Bob"]])
    page, user = sign_in(console, "keys", new_token(node, READER)["token"])
    open_key(user, "profile")
    user.wait_for_row("Elements", "name", lambda cells: cells[1] == "Ann", "read")
    user.click("Close")
    assert page.run("document.getElementById('banner').hidden")

    user.fill("Namespace", "named")
    user.click("Open this key")
    assert '"name": "Bob"' in user.read_value("Elements")
    user.click("Close")
    for view in ("overview", "groups", "slots", "operations", "namespaces", "tokens"):
        user.navigate(view)
        user.wait_for_text("Your token may not read this view")


def test_old_health_is_marked(console: Console, node: Node) -> None:
    token = new_token(node, READER, "admin")
    _, user = sign_in(console, "overview", token["token"])
    user.wait_for_text("all reachable")
    node.api("PATCH", f"/v1/tokens/{token['id']}", {"allow": [READER]})
    user.wait_for_text("Out of date: this view shows data as of")


@pytest.mark.parametrize("change", ["clear", "replace"])
def test_nothing_of_the_previous_user_remains(console: Console, node: Node, change: str) -> None:
    redis(node, "SET", "private", "classified")
    page, user = sign_in(console, "keys")
    scan(user, "private")
    user.wait_for_text("classified")
    user.navigate("command-line")
    user.fill("Command", "GET private")
    page.press("Enter")
    user.wait_for_text('"classified"')

    user.click("Token…")
    if change == "clear":
        user.click("Clear token")
        user.wait_for_text("Authentication required.")
    else:
        use_token(user, new_token(node, "%R~public:* +@read")["token"])
    page.wait("!/classified|private|all reachable/.test(document.body.textContent)", "empty views")


def test_key_list_is_complete_after_a_restart(console: Console, node: Node) -> None:
    page, user = sign_in(console, "keys")
    # The page reconnects only once the key is written, and its watch has had no event to resume from.
    page.run("""window.fetch = ((real) => async (url, options) => {
      if (window.isCutOff) throw new TypeError('cut off');
      return real(url, options);
    })(window.fetch); 0""")
    scan(user, "missed:")
    user.wait_for_text("0 keys in total.")
    page.run("window.isCutOff = true")
    node.kill()
    user.wait_for_text("The list may be out of date")
    node.restart()
    node.await_success("PUT", "/v1/kv/default/missed:1", {"value": 1})
    page.run("window.isCutOff = false")
    user.wait_for_text("1 key in total.")


def test_wrong_slots(console: Console, node: Node) -> None:
    before = node.api("GET", "/v1/cluster")["slots"]
    _, user = sign_in(console, "groups/2")
    user.click("Move slots here…")
    for text, cause in (
        ("", "“” is not a range of slots"),
        ("10-20-30", "“10-20-30” is not a range of slots"),
        ("20-10", "is after the last"),
        ("16384", "There is no slot 16384"),
    ):
        user.fill("Slots, first-last", text)
        user.click("Move the slots")
        user.wait_for_text(cause)
    assert node.api("GET", "/v1/cluster")["slots"] == before


def test_blank_names(console: Console, node: Node) -> None:
    _, user = sign_in(console, "keys/7")
    for blank in ("", " ", "\u200b"):
        create(user, blank, "value")
        user.wait_for_text("The field “Key” is blank.")
        user.click("Cancel")
    node.api("PUT", "/v1/kv/7/%20", {"value": 1})
    user.wait_for_row("Keys", '" "', bool, "visible")
    user.fill("Namespace", " ")
    user.click("Scan")
    user.wait_for_text("The name of the namespace is blank.")

    for view, button in (("namespaces", "New namespace…"), ("tokens", "New token…")):
        user.navigate(view)
        user.click(button)
        user.click("Create")
        user.wait_for_text("The field “Name” is blank.")
        user.click("Cancel")


def test_token_in_curly_quotes(console: Console, node: Node) -> None:
    _, user = console.open()
    use_token(user, f"“{node.cluster.token}”")
    user.wait_for_text("The token contains the character “ (U+201C)")


def test_last_voter(console: Console) -> None:
    _, user = sign_in(console, "groups/1")
    user.click("Remove voter…")
    user.wait_for_text("The last voter of a group cannot be removed.")
    user.click("Close")
    user.navigate("overview")
    user.click("Remove node 1 from the cluster…")
    user.wait_for_text("The last voter of a group cannot be removed.")
