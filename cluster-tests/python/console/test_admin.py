"""Checks the web console's views for hot keys, the slow log, tokens and backups."""

import tempfile

from support.processes import wait_until

SCHEDULE = "/v1/backup/schedule"


def test_hot_and_big_keys(console):
    node = console.nodes[0]
    node.request("PUT", "/v1/kv/default/popular", {"value": 1})
    node.request("PUT", "/v1/kv/default/large", {"value": "x" * 900_000})
    page, user = console.open(view="hot-keys")

    def listed():
        for _ in range(50):
            node.request("GET", "/v1/kv/default/popular")
        return user.row("Hot keys", "popular")

    wait_until("the hot key is listed", listed)
    user.click("Find big keys")
    # The columns are Key, Namespace, Type, Group, Elements and Size.
    user.wait_for_row(
        "Big keys", "large", lambda cells: cells[1:3] == ["default", "string"] and "iB" in cells[5], "large"
    )
    for key in ("popular", "large"):
        node.request("DELETE", f"/v1/kv/default/{key}")


def test_slow_log(console):
    script = "for i = 1, 1000000 do end return 1"
    assert console.nodes[1].request("POST", "/v1/redis", ["EVAL", script, "1", "sluggish"])[0] == 200
    page, user = console.open(view="slow-log")
    user.fill("Filter by command, key or client", "SLUGGISH")
    # cells[3:5] are the columns Key and Node. The empty name selects the first row.
    user.wait_for_row("Slow log", "", lambda cells: cells[3:5] == ["sluggish", "2"], "the script on node 2")
    user.fill("Filter by command, key or client", "no such command")
    user.wait_for_text("No slow operations.")


def test_token_management(console):
    page, user = console.open(view="tokens")
    user.click("New token…")
    user.fill("Name", "shop")
    user.fill("Permissions", "everything")
    user.click("Create")
    user.wait_for_text("Nothing was changed.")
    user.fill("Permissions", "%R~user:* +@all -@admin db=default\nmetrics\n")
    user.click("Create")
    secret = user.read_value("Secret")
    user.click("Close")
    user.wait_for_row("Tokens", "shop", lambda cells: "%R~user:*" in cells[1] and "metrics" in cells[1], "listed")
    page.wait("!document.querySelector('dialog')", "the dialog to close")
    assert secret not in page.run("document.documentElement.outerHTML + JSON.stringify([sessionStorage, localStorage])")
    user.click("Revoke the token shop…")
    user.click("Revoke shop")
    user.wait_for_text("No tokens were created.")
    assert console.nodes[0].request("GET", "/v1/tokens")[1]["tokens"] == []


def test_token_of_a_deleted_namespace(console) -> None:
    node = console.nodes[0]
    node.request("PUT", "/v1/namespaces/carts", {})
    _, token = node.request("POST", "/v1/tokens", {"name": "carts-app", "allow": ["~* +@all db=carts"]})
    node.request("DELETE", "/v1/namespaces/carts")

    _, user = console.open(view="tokens")
    user.wait_for_row(
        "Tokens", "carts-app", lambda cells: "no access to carts" in cells[1] and "db=" not in cells[1], "marked"
    )
    node.request("DELETE", f"/v1/tokens/{token['id']}")


def test_backup_schedule(console):
    page, user = console.open(view="backups")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as location:
        user.click("Schedule backups…")
        user.fill("Location", location)
        user.fill("Backup every", "2")
        user.click("Test and save")
        user.wait_for_text(f"Scheduled to {location}")
        user.wait_for_text("2 hours")
        assert console.nodes[0].request("GET", SCHEDULE)[1]["every_ms"] == 7_200_000
        user.click("Stop backups…")
        user.click("Stop backups")
        user.wait_for_text("✓ Done.")
        user.wait_for_text("No backups are scheduled")
    assert console.nodes[0].request("GET", SCHEDULE)[0] == 404


def report_backups(page, state, detail):
    """Replaces the state of the backups in the responses that the page receives."""
    page.run(f"""window.realFetch ??= fetch;
      window.fetch = async (url, options) => {{
        const response = await realFetch(url, options);
        if (url.pathname !== '/v1/cluster' || !response.ok) return response;
        return Response.json({{ ...await response.json(), backups: {{ state: {state!r}, detail: {detail!r} }} }});
      }}; 0""")


def test_backup_banner(console):
    page, user = console.open()
    report_backups(page, "failing", "the disk is full")
    user.wait_for_text("▲ Backups are failing: the disk is full")
    report_backups(page, "overdue", "none for 3h")
    user.wait_for_text("▲ A backup is overdue: none for 3h")
    report_backups(page, "ok", "taken 1s ago")
    page.wait("document.getElementById('backup-banner').hidden", "the banner to disappear")
