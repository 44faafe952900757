"""Removes and re-adds voters, learners and nodes, validating each response. Usage: changes.py URL-OF-OPENAPI-JSON"""

import sys

import requests
import schemathesis

URL = sys.argv[1]
BASE = URL.removesuffix("/v1/openapi.json")
# The node that leaves and rejoins a group. Requests go to a different node.
NODE = 3
# Request timeout. The server's own timeout is shorter.
TIMEOUT_SECONDS = 60

schema = schemathesis.openapi.from_url(URL)


def call(method, path, *, status, at=None, **request):
    """Sends a request, validates the response against the schema of the path template `at`, and returns its body."""
    response = requests.request(method, BASE + path, timeout=TIMEOUT_SECONDS, **request)
    assert response.status_code == status, (method, path, response.status_code, response.text)
    schema[at or path][method].validate_response(response)
    return response.json()


def group(call_name, method, *, status, node=None, wait=True, body=None):
    """Sends a request to the path `call_name` below the group under test. `node`, if given, ends the path."""
    path = f"{GROUP}/{call_name}" + (f"/{node}" if node else "")
    at = f"/v1/cluster/groups/{{group}}/{call_name}" + ("/{node}" if node else "")
    return call(method, path, at=at, status=status, json=body, params={"wait": "30s"} if wait else None)


def voters():
    view = call("GET", GROUP, at="/v1/cluster/groups/{group}", status=200)
    return sorted(view["voters"]), view["learners"]


# The random requests of test_contract.py may have left rebalancing on, which would move leaders and add groups here.
call("PUT", "/v1/cluster/rebalance", status=200, json={"paused": True})
# Those requests have also added and merged groups, so no id is known to exist. Group 0 is the meta group.
data_groups = [view for view in call("GET", "/v1/cluster/groups", status=200)["groups"] if view["id"] != 0]
largest = max(data_groups, key=lambda view: view["slots"])
GROUP = f"/v1/cluster/groups/{largest['id']}"
assert voters() == ([1, 2, 3], []), voters()
group("leader", "PUT", status=200, wait=False, body={"node": 1})
group("voters", "DELETE", status=200, node=NODE)
assert voters() == ([1, 2], []), voters()
group("learners", "POST", status=200, body={"node": NODE})
assert voters() == ([1, 2], [NODE]), voters()
group("learners", "DELETE", status=200, node=NODE)
operation = group("voters", "POST", status=202, wait=False, body={"node": NODE})
call("GET", f"/v1/operations/{operation['id']}", at="/v1/operations/{id}", status=200)
while call("GET", f"/v1/operations/{operation['id']}", at="/v1/operations/{id}", status=200)["state"] == "running":
    pass
assert voters() == ([1, 2, NODE], []), voters()
group("leader", "PUT", status=200, wait=False, body={"node": NODE})
assert group("voters", "GET", status=200, wait=False)["placement"] == "manual"
group("placement", "DELETE", status=200, wait=False)
group("snapshot", "POST", status=200, wait=False)

# A node that is admitted and never starts; it leaves for good.
newcomer = {"id": 4, "http": "127.0.0.1:1", "peer": "127.0.0.1:2", "zone": "b"}
call("POST", "/v1/cluster/nodes", status=200, json=newcomer)
assert 4 in [node["id"] for node in call("GET", "/v1/cluster/nodes", status=200)["nodes"]]
call("DELETE", "/v1/cluster/nodes/4", at="/v1/cluster/nodes/{node}", status=200, params={"wait": "30s"})
call("POST", "/v1/cluster/nodes", status=409, json=newcomer)
call("PUT", "/v1/cluster/rebalance", status=200, json={"paused": False})
print("voters, learners, leader, snapshot and nodes: changed and back, every response matches the schema")
