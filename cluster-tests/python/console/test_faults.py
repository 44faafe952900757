"""Checks the console during node failures and restarts, and with authentication required, all without reloading the page.

`cells` are the texts of a table row. In the table "Nodes", 1 is State, 2 Address, 4 "Leads groups" and 5 Roles. In
"Groups", 1 is Leader. The text "3/3" shows that the page has loaded and that all nodes are up.
"""

import time

from console import proxy
from support.cluster import Cluster
from support.processes import wait_until

# A reload would remove this variable from the page.
MARK = "window.marked = true"
TOKEN = "qrt_test_secret"


def test_leader_dies(console):
    page, user = console.open()
    victim = console.nodes[1]
    victim.make_leader(2)
    user.wait_for_row("Nodes", "2", lambda cells: "2" in cells[4].split(", "), "leading group 2")
    page.run(MARK)
    victim.kill()
    user.wait_for_row("Nodes", "2", lambda cells: "down" in cells[1], "down")
    user.wait_for_text("1 unreachable")
    user.wait_for_text("◆ degraded")
    page.wait("document.querySelector('.history').textContent.includes('Node 2 is unreachable.')", "it in the history")
    user.navigate("groups")
    cells = user.wait_for_row("Groups", "2", lambda cells: cells[1] in ("node 1", "node 3"), "led by another")
    user.navigate("overview")
    page.wait(
        f"document.querySelector('.history').textContent.includes('{cells[1].capitalize()} leads group 2 now')",
        "the new leader in the history",
    )
    user.wait_for_text("groups 0,1,2,3: 2 of 3 voters caught up; one more failure stops writes")
    victim.restart()
    user.wait_for_row("Nodes", "2", lambda cells: "active" in cells[1], "active again")
    user.wait_for_text("all reachable")
    assert page.run("window.marked"), "the page was reloaded"


def test_serving_node_dies(console):
    page, user = console.open()
    first, second, _ = console.nodes
    user.wait_for_text("3/3")
    page.run(MARK)
    first.kill()
    user.wait_for_text("This node (1) is unreachable")
    user.wait_for_text("node 1: ▲ unreachable")
    links = page.run("[...document.querySelectorAll('#banner a')].map((link) => link.href)")
    nodes = second.request("GET", "/v1/cluster/nodes")[1]["nodes"]
    assert links == [f"http://{node['http']}/console" for node in nodes if node["id"] != 1], links
    page.wait(
        "document.getElementById('announcer').textContent.includes('This node is unreachable.')",
        "the screen reader announcement",
    )
    user.navigate("keys")
    user.click("Scan")
    user.wait_for_text("The connection to the node failed")
    first.restart()
    page.wait("document.getElementById('banner').hidden", "the banner to disappear")
    user.click("Scan")
    user.wait_for_text(" in total.")
    user.navigate("overview")
    user.wait_for_text("This node is reachable again.")
    assert page.run("window.marked"), "the page was reloaded"
    second_page, second_person = console.open(console.url(second))
    second_person.wait_for_text("node 2")


def test_outage_is_attributed_to_the_cluster_and_lost_slots_are_marked(console, testbed, options):
    # Each group has one voter, so the loss of a node takes some slots with it, and leaves the others.
    cluster = Cluster(testbed, groups=3, name="outage", flags=["--replication-factor", 1]).start()
    first = cluster.node(1)
    # A data group whose voter is not node 1, which serves the page. Group 0 is the meta group, and has no
    # slots.
    lost = next(group for group in first.api("GET", "/v1/cluster")["groups"] if group["id"] and group["voters"] != [1])
    port = proxy.start(first.http, files=proxy.SOURCE).server_port if options.source else first.http
    page, user = console.open(f"http://127.0.0.1:{port}/console", view="slots")
    hatched = (
        "[...document.querySelectorAll('.slot.unserved')].reduce((sum, slot) => sum + slot.width.baseVal.value, 0)"
    )
    user.wait_for_text(f"Group {lost['id']}: {lost['slots']:,} slots, node")
    assert page.run(hatched) == 0

    victim = cluster.node(lost["voters"][0])
    victim.kill()
    user.wait_for_text("cluster: ▲ unavailable (via node 1)")
    user.wait_for_text(f"Group {lost['id']}: {lost['slots']:,} slots, ▲ not served")
    user.wait_for_text("The hatched slots are not served")
    page.wait(f"{hatched} === {lost['slots']}", "only the lost slots to be hatched")

    user.navigate("overview")
    cells = user.wait_for_row("Nodes", "1", lambda cells: "active" in cells[1], "active")
    assert cells[5] == "voter in 2 groups", cells

    victim.restart()
    user.navigate("slots")
    user.wait_for_no_text("not served")
    assert page.run(hatched) == 0


def test_events_are_shown_in_a_new_tab(console):
    console.nodes[0].make_leader(3)
    console.nodes[2].make_leader(3)
    _, user = console.open(console.url(console.nodes[1]))
    user.wait_for_text("Node 3 leads group 3 now")


def test_history_with_a_node_down(console):
    first, _, victim = console.nodes

    # The history behind the charts consists of periods, each with the cluster's statistics for ten seconds.
    def periods():
        return first.request("GET", "/v1/cluster/history")[1]["periods"]

    victim.make_leader(1)
    first.request(
        "POST", "/v1/batch", {"operations": [{"op": "set", "key": f"past:{n}", "value": n} for n in range(60)]}
    )
    written_ms = time.time() * 1000
    wait_until("the history has a new period", lambda: any(period["at_ms"] > written_ms + 1000 for period in periods()))
    before = periods()
    victim.kill()
    wait_until("the history has a new period", lambda: periods()[-1]["at_ms"] > before[-1]["at_ms"])
    after = periods()
    assert before[-1] in after, f"the past changed: {before[-1]} is not in {after}"
    assert after[-1]["keys"] == before[-1]["keys"] >= 60, after
    first.request("POST", "/v1/batch", {"operations": [{"op": "delete", "key": f"past:{n}"} for n in range(60)]})


def test_token(console):
    server = proxy.start(console.ports[console.nodes[0]], token=TOKEN)
    url = f"http://127.0.0.1:{server.server_port}/console"
    page, user = console.open(url)
    user.wait_for_text("Authentication required. Enter a token.")
    # Polling must stop while the token prompt is open, because a node may rate-limit failed logins.
    page.run("new Promise((wake) => setTimeout(wake, 4000))")
    assert server.refused <= 8, f"{server.refused} requests without a token"
    user.fill("Bearer token", "wrong")
    user.click("Use this token")
    user.wait_for_text("The node rejected that token.")
    user.fill("Bearer token", TOKEN)
    user.click("Use this token")
    user.wait_for_text("3/3")
    page.wait("document.getElementById('banner').hidden", "the banner to disappear")
    page.go(url)
    user.wait_for_text("3/3")
    stored = page.run("JSON.stringify([location.href, document.cookie, Object.values(localStorage)])")
    assert TOKEN not in stored and TOKEN not in page.run("document.documentElement.outerHTML"), stored
    user.click("Token…")
    user.click("Clear token")
    user.wait_for_text("Authentication required. Enter a token.")
    user.click("Cancel")
    user.click("Enter a token")
    server.shutdown()
