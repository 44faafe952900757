"""Checks the permanent removal of a node through the web console."""


def test_node_leaves(console):
    page, user = console.open()
    console.nodes[2].make_leader(3)
    # cells[4] is the column "Leads groups".
    user.wait_for_row("Nodes", "3", lambda cells: "3" in cells[4].split(", "), "leading group 3")
    user.click("Remove node 3 from the cluster…")
    user.wait_for_text("Node 3 is removed from the meta group (0), group 1, group 2 and group 3, one after the other.")
    user.wait_for_text("Its ID cannot be reused")
    user.click("Remove node 3")
    user.wait_for_text("✓ remove-node")
    user.click("Close")
    user.wait_for_text("2/2")
    user.wait_for_text("groups 0,1,2,3: 2 of 3 voters caught up")
    page.wait(
        "document.querySelector('.history').textContent.includes('Node 3 left the cluster.')", "it in the history"
    )
    assert user.row("Nodes", "3") is None
    user.navigate("operations")
    # cells[1] is the column Target, and cells[2] is State.
    user.wait_for_row("Operations", "remove-node", lambda cells: cells[1] == "node 3" and "done" in cells[2], "done")
