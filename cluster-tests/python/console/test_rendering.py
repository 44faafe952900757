"""Checks how the web console renders a healthy cluster in every view, theme and window size.

`cells` are the texts of a table row. In the table "Nodes", 1 is State, 2 Address, 4 "Leads groups" and 5 Roles. In
"Groups", 1 is Leader, 2 Term, 3 Voters and 8 Health. In "Replicas", 2 is Health. The cluster has three nodes, three
data groups, and group 0 for its metadata.
"""

import pathlib
import time

VIEWS = [
    "overview",
    "groups",
    "groups/1",
    "slots",
    "namespaces",
    "keys",
    "command-line",
    "operations",
    "hot-keys",
    "slow-log",
    "tokens",
    "backups",
]
# How long to generate traffic before taking screenshots.
SCREENSHOT_SECONDS = 110
MODULES = (pathlib.Path(__file__).parent / "modules.js").read_text()


# How long charts may take to show traffic, s.
CHARTS_WITHIN_S = 30


def test_modules(console):
    page, _ = console.open()
    page.run(f"(async () => {{\n{MODULES}\n}})()")


def test_topology(console):
    page, user = console.open()
    user.wait_for_text("3/3")
    user.wait_for_text("all available")
    user.wait_for_text("16,384")
    user.wait_for_text("cluster: ✓ available (via node 1)")
    nodes = console.nodes[0].request("GET", "/v1/cluster/nodes")[1]["nodes"]
    addresses = {node["id"]: node["http"] for node in nodes}
    for node in console.nodes:
        cells = user.wait_for_row("Nodes", str(node.id), lambda cells: "active" in cells[1], "active")
        assert cells[2] == addresses[node.id] and cells[5] == "voter in 4 groups", cells
    led = [cell for node in console.nodes for cell in user.row("Nodes", str(node.id))[4].split(", ")]
    assert sorted(led) == ["0", "1", "2", "3"], led
    user.navigate("groups")
    cells = user.wait_for_row("Groups", "2", lambda cells: cells[3] == "1, 2, 3", "three voters")
    assert "node" in cells[1] and cells[2].isdigit() and cells[8] == "✓ available", cells
    user.navigate("groups/2")
    for node in console.nodes:
        user.wait_for_row("Replicas", str(node.id), lambda cells: "✓ caught up" in cells[2], "healthy")


def test_root_redirects(console):
    page, user = console.open(f"http://127.0.0.1:{console.nodes[0].http}/")
    user.wait_for_text("3/3")
    assert page.run("location.pathname") == "/console"


def test_slots(console):
    page, user = console.open(view="slots")
    page.wait("document.querySelectorAll('.slot-map rect').length > 3")
    user.click("Show as a table")
    page.wait("document.querySelectorAll('#view-slots tbody tr').length === 3")
    drawn = "[...document.querySelectorAll('.slot-map rect:not(.other)')].reduce((sum, slot) => sum + slot.width.baseVal.value, 0)"
    listed = (
        "[...document.querySelectorAll('#view-slots tbody tr')]"
        ".reduce((sum, row) => sum + Number(row.cells[2].textContent.replace(',', '')), 0)"
    )
    assert (page.run(drawn), page.run(listed)) == (16384, 16384)
    page.run("document.querySelector('.chip').click()")
    chosen = page.run(drawn)
    assert 0 < chosen < 16384 and page.run(listed) == chosen, chosen
    assert page.run("Boolean(document.querySelector('.slot.other'))"), "the others are still to be seen"
    assert page.run("document.querySelector('.chip').getAttribute('aria-pressed')") == "true"


def test_charts(console):
    page, user = console.open()
    node = console.nodes[0]
    node.request("PUT", "/v1/kv/default/charted", {"value": 1})

    def drawn():
        node.request("GET", "/v1/kv/default/charted")
        readings = page.run("[...document.querySelectorAll('.chart output')].map((node) => node.textContent)")
        # The charts 0, 2, 3 and 4 are Operations, Hit rate, Errors and Keys. A dash means that there is no
        # value.
        return readings[0] != "0/s" and "–" not in (readings[0], readings[2], readings[3], readings[4])

    # The page needs two samples, a few seconds apart, to compute a rate.
    ends_at = time.monotonic() + CHARTS_WITHIN_S
    while not drawn():
        assert time.monotonic() < ends_at, "the charts show no traffic"
        time.sleep(0.05)
    page.wait("document.querySelector('.chart .line').getAttribute('d').includes('L')", "a line")
    node.request("DELETE", "/v1/kv/default/charted")


def test_narrow_and_zoomed(console):
    page, user = console.open()
    user.wait_for_text("3/3")
    # 320 CSS pixels, and 1,280 at 200 % zoom.
    for width, scale in [(320, 1), (640, 2)]:
        page.size(width, 800, scale)
        for view in VIEWS:
            user.navigate(view)
            found = page.run("document.documentElement.scrollWidth")
            assert found <= width, f"{view} is {found} wide at {width}"


def test_themes(console):
    page, user = console.open()
    colour = "getComputedStyle(document.body).backgroundColor"
    page.media(prefers_color_scheme="light")
    light = page.run(colour)
    page.media(prefers_color_scheme="dark")
    dark = page.run(colour)
    assert light != dark, light
    user.click("Theme: System")
    user.wait_for_text("Theme: Light")
    assert page.run(colour) == light
    page.go(console.url(console.nodes[0]))
    user.wait_for_text("Theme: Light")
    assert page.run(colour) == light, "the theme is kept"
    user.click("Theme: Light")
    page.media(prefers_color_scheme="light")
    assert page.run(colour) == dark
    user.click("Theme: Dark")
    moves = "getComputedStyle(document.querySelector('.bar > span')).transitionDuration"
    assert page.run(moves) != "0s"
    page.media(prefers_reduced_motion="reduce")
    assert page.run(moves) == "0s", "animations must respect prefers-reduced-motion"


def screenshots(console):
    """Yields (file name, PNG) for the screenshots in the docs."""
    page, user = console.open()
    page.size(1280, 860)
    node = console.nodes[0]
    operations = [
        {"op": "set", "key": f"user:{number}", "value": {"name": "Ann", "visits": number}, "ttl_ms": 3_600_000}
        for number in range(40)
    ]
    began = time.monotonic()
    while (passed := time.monotonic() - began) < SCREENSHOT_SECONDS:
        # Bursts of writes, and reads of a varying share of missing keys, give the charts some shape.
        if int(passed) % 15 < 5:
            node.request("POST", "/v1/batch", {"operations": operations})
        for number in range(20):
            node.request("GET", f"/v1/kv/default/user:{number * 7 % (40 + int(passed) % 13)}")
    page.media(prefers_color_scheme="light")
    user.wait_for_text("3/3")
    yield "console-light.png", page.screenshot()
    page.media(prefers_color_scheme="dark")
    user.navigate("groups/1")
    user.click("Transfer leader…")
    user.wait_for_text("Plan")
    yield "console-dark.png", page.screenshot()
