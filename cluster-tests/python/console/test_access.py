"""Checks keyboard and screen reader accessibility, and that the Content Security Policy (CSP) is enforced."""

import json

import pytest

from console.test_rendering import VIEWS
from support.prerequisites import npm_install

# Interactive roles, each of which needs an accessible name.
INTERACTIVE_ROLES = {"button", "link", "textbox", "combobox", "searchbox", "spinbutton", "checkbox"}


# axe-core options: all rules for the light theme, and only the colour rules for the dark theme.
EVERYTHING = {
    "resultTypes": ["violations"],
    "runOnly": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"],
}
COLOURS = {"resultTypes": ["violations"], "runOnly": ["color-contrast", "link-in-text-block"]}
THEMES = {"light": EVERYTHING, "dark": COLOURS}


@pytest.fixture(scope="module")
def axe(module_testbed):
    return (npm_install(module_testbed.directory, "axe-core@4.14.2") / "axe-core/axe.min.js").read_text()


def audit(axe, page, where, options):
    """Runs axe-core and checks that every interactive element has an accessible name."""
    nodes = page.request("Accessibility.getFullAXTree")["nodes"]
    nameless = [
        node["role"]["value"]
        for node in nodes
        if not node.get("ignored")
        and node.get("role", {}).get("value") in INTERACTIVE_ROLES
        and not node.get("name", {}).get("value")
    ]
    assert not nameless, f"{where}: without a name: {nameless}"
    isolated = page.world()  # axe does what the page's policy forbids.
    if not page.run("Boolean(window.axe)", isolated):
        # ";0" makes the script's result a number, so that the browser does not try to return axe itself.
        page.run(axe + ";0", isolated)
    found = page.run(
        f"axe.run(document, {json.dumps(options)}).then(({{ violations }}) => JSON.stringify(violations.map("
        "({ id, nodes }) => [id, nodes.map((node) => node.html + ' ' + node.failureSummary)])))",
        isolated,
    )
    assert not json.loads(found), f"{where}: {found}"


def test_accessible_views(console, axe):
    page, user = console.open()
    console.nodes[0].request("PUT", "/v1/kv/default/seen", {"value": "x", "ttl_ms": 600000})
    user.wait_for_text("3/3")
    for theme, options in THEMES.items():
        page.media(prefers_color_scheme=theme)
        for view in VIEWS:
            user.navigate(view)
            if view == "keys":
                user.click("Scan")
                user.wait_for_text("seen")
            audit(axe, page, f"{view}, {theme}", options)


def test_accessible_dialogs(console, axe):
    page, user = console.open(view="keys")
    console.nodes[0].request("PUT", "/v1/kv/default/seen", {"value": "x", "ttl_ms": 600000})
    for theme, options in THEMES.items():
        page.media(prefers_color_scheme=theme)
        user.navigate("keys")
        user.click("Scan")
        user.click("seen")
        user.wait_for_text("Media type")
        audit(axe, page, f"an entry, {theme}", options)
        user.click("Delete…")
        audit(axe, page, f"deleting, {theme}", options)
        user.click("Cancel")
        user.click("Close")
        user.navigate("groups/1")
        user.click("Remove voter…")
        audit(axe, page, f"removing a voter, {theme}", options)
        user.click("Cancel")
    console.nodes[0].request("DELETE", "/v1/kv/default/seen")


def test_keyboard_navigation(console):
    page, user = console.open()
    user.wait_for_text("3/3")
    page.press("Tab")
    assert user.focus() == "Skip to content", user.focus()
    page.press("Enter")
    assert page.run("document.activeElement.id") == "main"
    page.run("document.activeElement.blur()")
    user.tab_to("Groups")
    page.press("Enter")
    page.wait("document.activeElement.id === 'h-groups'", "the heading to have the focus")
    console.nodes[0].make_leader(1)
    # cells[1] is the column Leader.
    user.wait_for_row("Groups", "1", lambda cells: cells[1] == "node 1", "led by node 1")
    user.tab_to("Group 1")
    page.press("Enter")
    user.tab_to("Transfer leader…")
    outline = page.run("getComputedStyle(document.activeElement).outlineStyle")
    assert outline != "none", "the focus outline must be visible"
    page.press("Enter")
    page.wait("document.activeElement.tagName === 'SELECT'", "the choice to have the focus")
    reached = set()
    for _ in range(8):
        page.press("Tab")
        reached.add(
            page.run(
                "!document.activeElement || document.activeElement === document.body"
                " || document.activeElement.closest('dialog') !== null"
            )
        )
    assert reached == {True}, "the focus left the dialog"
    page.press("Escape")
    page.wait("!document.querySelector('dialog')", "the dialog to close")
    assert user.focus() == "Transfer leader…", user.focus()
    page.press("Enter")
    user.tab_to("Transfer to node 2")
    page.press("Enter")
    user.wait_for_text("✓ Done.")
    assert user.focus() == "Close"
    page.press("Enter")
    user.wait_for_row("Groups", "1", lambda cells: cells[1] == "node 2", "led by node 2")
    page.wait(
        "document.getElementById('announcer').textContent.includes('Node 2 leads group 1 now')",
        "the screen reader announcement",
    )


def test_csp_is_enforced(console):
    """Also proves that the other checks would detect a CSP violation."""
    page, user = console.open()
    user.wait_for_text("3/3")
    for script in (
        "document.body.insertAdjacentHTML('beforeend', '<b>x</b>')",
        "document.body.setAttribute('onclick', '1')",
    ):
        try:
            page.run(script)
        except RuntimeError as refused:
            assert "Trusted" in str(refused), refused
        else:
            raise AssertionError(f"the CSP allowed HTML injection: {script}")
    page.run(
        "(() => { const image = document.createElement('img'); image.src = 'https://example.org/x.png';"
        " document.body.append(image); })()"
    )
    page.run("fetch('http://example.org/').catch(() => 0)")
    text = " ".join(page.faults)
    for directive in ("require-trusted-types-for", "img-src", "connect-src"):
        assert directive in text, f"{directive} was not reported: {page.faults}"
    page.faults.clear()
