"""Checks cluster changes made in the web console: each shows its plan and its progress.

`cells` are the texts of a table row. In the table "Groups", 1 is Leader, 3 Voters and the last Placement, which says
whether the rebalancer or an operator chooses the voters. In "Operations", 1 is Target and 2 State.
"""


def test_voter_leaves_and_returns(console):
    page, user = console.open(view="groups/3")
    console.nodes[2].make_leader(3)
    user.wait_for_row("Groups", "3", lambda cells: cells[1] == "node 3", "led by node 3")
    user.click("Remove voter…")
    user.select("Node", "3")
    user.wait_for_text("It is the current leader, so another voter will become leader.")
    user.wait_for_text("A quorum is 2 of 2 voters afterwards (now 2 of 3); no voter may fail")
    user.click("Remove node 3")
    user.wait_for_text("✓ remove-voter")
    user.click("Close")
    user.wait_for_row("Groups", "3", lambda cells: cells[3] == "1, 2" and cells[1] != "node 3", "voters 1 and 2")

    user.click("Add voter…")
    user.wait_for_text("Node 3 becomes a learner of group 3")
    user.click("Add node 3")
    user.wait_for_text("✓ add-voter")
    user.click("Close")
    user.wait_for_row("Groups", "3", lambda cells: cells[3] == "1, 2, 3", "three voters again")
    user.click("Add voter…")
    user.wait_for_text("Every node is a voter already.")
    user.click("Close")

    user.navigate("operations")
    cells = user.wait_for_row("Operations", "add-voter", lambda cells: "done" in cells[2], "done")
    assert cells[1] == "group 3, node 3", cells
    user.navigate("overview")
    user.wait_for_text("Group 3 has the voters 1,2,3 now")
    user.wait_for_text("Placed manually: group 3.")

    page, user = console.open(view="groups/3")
    user.wait_for_row("Groups", "3", lambda cells: cells[-1] == "manual", "placed manually")
    user.click("Place automatically…")
    user.click("Return to automatic placement")
    user.click("Close")
    user.wait_for_row("Groups", "3", lambda cells: cells[-1] == "automatic", "placed automatically")


def test_add_and_remove_groups(console):
    page, user = console.open(view="groups")
    user.click("Add groups…")
    user.select("Number of groups", "2")
    user.wait_for_text("Slots are redistributed evenly across all groups: 3,276 each.")
    user.click("Add 2 groups")
    user.wait_for_text("✓ add-groups")
    user.click("Close")
    for group in ("5", "4"):
        user.wait_for_row("Groups", group, lambda cells: cells[1].startswith("node"), "led")
        user.navigate(f"groups/{group}")
        user.click("Remove group…")
        user.wait_for_text("The group is then removed permanently.")
        user.click("Remove the group")
        user.wait_for_text("✓ remove-group")
        user.click("Close")
    user.navigate("operations")
    user.wait_for_row("Operations", "remove-group", lambda cells: "done" in cells[2], "done")
    user.wait_for_text("Rebalancing is paused.")


def test_slots_move(console):
    page, user = console.open(view="groups/2")

    def owner():
        return console.nodes[0].request("GET", "/v1/cluster")[1]["slots"][0]["group"]

    # Move the slots to the next of the three groups and back. Both values are computed before the first
    # move.
    for group in (owner() % 3 + 1, owner()):
        user.navigate(f"groups/{group}")
        user.click("Move slots here…")
        user.fill("Slots, first-last", "0-9")
        user.wait_for_text(f"The slots are migrated to group {group} with their keys.")
        user.click("Move the slots")
        user.wait_for_text("✓ move-slots")
        user.click("Close")
        assert owner() == group


def test_moves_are_paused(console):
    page, user = console.open(view="operations")
    for button, done, then in [
        ("Resume…", "Resume", "slots spread over the nodes."),
        ("Pause…", "Pause", "Rebalancing is paused."),
    ]:
        user.click(button)
        user.click(done)
        user.wait_for_text("✓ Done.")
        user.click("Close")
        user.wait_for_text(then)


def test_snapshot(console):
    page, user = console.open(view="groups/1")
    console.nodes[0].request("PUT", "/v1/kv/default/snapped", {"value": 1})
    user.click("Take snapshot…")
    user.wait_for_text("writes its state to disk now")
    user.click("Take the snapshot")
    user.wait_for_text("✓ Done.")
    user.click("Close")
    console.nodes[0].request("DELETE", "/v1/kv/default/snapped")


def test_errors_are_shown(console):
    """Removing an unknown node fails. The page shows the server's error and that nothing was changed."""
    page, user = console.open()
    user.click("Remove node 3 from the cluster…")
    user.wait_for_text("is removed from")
    user.wait_for_text("Its ID cannot be reused")
    page.run(
        "window.fetch = ((real) => (url, options) => real(url.href.replace('nodes/3', 'nodes/99'), options))(window.fetch)"
    )
    user.click("Remove node 3")
    user.wait_for_text("No such node")
    user.wait_for_text("Nothing was changed. It is safe to try again.")
    user.click("Close")
    assert len(console.nodes[0].request("GET", "/v1/cluster/nodes")[1]["nodes"]) == 3
