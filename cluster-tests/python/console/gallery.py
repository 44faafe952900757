"""Saves a screenshot of every view for review: light and dark, at desktop and phone width, healthy and with a node down.

Each of these eight combinations also gets a contact sheet, `sheet-*.png`, that shows the top of every view.
"""

import base64
import html
import tempfile
import time

from support.processes import wait_until

# Name: width, height of the window, height on the contact sheet, and columns of the sheet.
SCREENS = {"desktop": (1280, 800, 800, 3), "phone": (390, 844, 1300, 6)}
SHEET_WIDTH = 2400
# How long to generate traffic. The charts have one point for every ten seconds, and need a few points.
TRAFFIC_SECONDS = 25
# What to press in a view, and the text that shows that it has loaded.
BUTTONS = {"hot-keys": "Find big keys"}
LOADED = {
    "hot-keys": "report:2026",
    "slow-log": " ms",
    "tokens": "checkout",
    "backups": "Scheduled to",
    "namespaces": "sessions",
}


def populate(node, backups):
    def redis(*command):
        assert node.request("POST", "/v1/redis", [str(argument) for argument in command])[0] == 200, command[:2]

    node.request("PUT", "/v1/namespaces/sessions", {"default_ttl_ms": 1_800_000, "keys_max": 100_000})
    users = [
        {"op": "set", "key": f"user:{number}", "value": {"name": "Ann", "visits": number}, "ttl_ms": 3_600_000}
        for number in range(400)
    ]
    node.request("POST", "/v1/batch", {"operations": users})
    redis("HSET", "report:2026", *(part for number in range(3000) for part in (f"day:{number}", number)))
    redis("RPUSH", "jobs:mail", *range(200))
    redis("SADD", "tags:popular", "rust", "raft", "cache")
    redis("ZADD", "scores:weekly", 12, "ann", 9, "bob")
    redis("XADD", "orders:log", "*", "item", "book")
    redis("EVAL", "for i = 1, 1000000 do end return 1", 1, "report:2026")
    node.request(
        "POST",
        "/v1/tokens",
        {
            "name": "checkout",
            "allow": ["~user:* +@all -@admin db=default", "(%R~* +@read db=sessions)"],
            "expires_in_ms": 86_400_000,
            "operations_per_second": 5000,
        },
    )
    node.request("POST", "/v1/tokens", {"name": "prometheus", "allow": ["metrics"]})
    node.request("PUT", "/v1/backup/schedule", {"location": backups, "every_ms": 3_600_000, "keep_ms": 604_800_000})
    node.request("POST", "/v1/cluster/slots", {"first": 0, "last": 99, "to": 2})
    ends_at = time.monotonic() + TRAFFIC_SECONDS
    while time.monotonic() < ends_at:
        for number in range(1, 12):
            # Low numbers are read much more often, so that there are hot keys. Key 420 does not exist, and
            # is a miss.
            node.request("GET", f"/v1/kv/default/user:{420 // number**2}")
        redis("INCR", "visits:today")
        time.sleep(0.1)


def open_view(page, user, view):
    user.navigate(view)
    if view in BUTTONS:
        user.click(BUTTONS[view])
    if view == "command-line":
        page.run("document.querySelector('#view-command-line input.code').focus()")
        page.type("ZRANGE scores:weekly 0 -1 WITHSCORES")
        page.press("Enter")
    page.wait(f"document.querySelector('main > section:not([hidden])').textContent.includes({LOADED.get(view, '')!r})")
    page.run("new Promise((wake) => setTimeout(wake, 700))")


def capture(page, user, directory, condition):
    """Saves the screenshots, and returns their paths by sheet."""
    views = page.run("[...document.querySelectorAll('nav a')].map((link) => link.hash.slice(2))")
    sheets = {}
    for view in [*views, "groups/1"]:
        open_view(page, user, view)
        for screen, (width, height, _, _) in SCREENS.items():
            page.size(width, height)
            for theme in ("light", "dark"):
                page.media(prefers_color_scheme=theme)
                page.run("scrollTo(0, 0)")
                path = directory / f"{condition}-{screen}-{theme}-{view.replace('/', '-')}.png"
                path.write_bytes(base64.b64decode(page.screenshot(full=True)))
                sheets.setdefault((condition, screen, theme), []).append(path)
    return sheets


def save_sheet(browser, directory, name, paths):
    width, _, height, columns = SCREENS[name[1]]
    images = "".join(f'<div>{path.stem}<img src="{html.escape(path.as_uri())}"></div>' for path in paths)
    style = (
        f"body {{ display: grid; grid-template-columns: repeat({columns}, 1fr); gap: 8px; background: #888; font: 16px sans-serif }}"
        f"img {{ display: block; width: 100%; aspect-ratio: {width} / {height}; object-fit: contain; object-position: top;"
        f" object-view-box: xywh(0 0 100% min(100%, {height}px)) }}"
    )
    with tempfile.NamedTemporaryFile("w", suffix=".html") as source:
        source.write(f"<!doctype html><style>{style}</style>{images}")
        source.flush()
        page = browser.page(f"file://{source.name}")
        page.size(SHEET_WIDTH, 600)
        (directory / f"sheet-{'-'.join(name)}.png").write_bytes(base64.b64decode(page.screenshot(full=True)))
        page.request("Page.close")


def save(console, directory):
    directory.mkdir(parents=True, exist_ok=True)
    first, _, last = console.nodes
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as backups:
        populate(first, backups)
        page, user = console.open()
        user.wait_for_text("3/3")
        page.wait("document.querySelector('.chart .line').getAttribute('d')", "the charts")
        sheets = capture(page, user, directory, "healthy")
        last.kill()
        user.wait_for_text("◆ degraded")
        wait_until(
            "all slots are served",
            lambda: first.request("GET", "/v1/cluster")[1].get("health", {}).get("slots_served") == 16384,
        )
        user.wait_for_no_text("no leader")
        sheets |= capture(page, user, directory, "node-down")
    console.assert_no_page_errors()
    console.close_pages()
    for name, paths in sheets.items():
        save_sheet(console.browser, directory, name, paths)
