"""What is generated, made fit: for what OpenAPI cannot say, and so that the cluster under test lives on."""

import pathlib

import schemathesis

# The nodes of the cluster under test, which has as many groups, and an id that none has.
NODES, NOBODY = {1, 2, 3}, 4_000_000_000
REMOVALS = {
    "/v1/cluster/members/{node}",
    "/v1/cluster/groups/{group}/voters/{node}",
    "/v1/cluster/groups/{group}/learners/{node}",
}


@schemathesis.hook
def before_call(context, case, kwargs):
    violating(case)
    together(case)
    spare(case)
    textual(case)
    case.body = whole(case.body)


def violating(case):
    """Groups may be added without a body, which Schemathesis at times counts as a violation. Such a request gets a real one."""
    if (case.method, case.operation.path) != ("POST", "/v1/cluster/groups") or case.meta is None:
        return
    names_no_violation = (case.meta.phase.data.description or "").lower() == "positive test case"
    if case.meta.generation.mode.is_negative and names_no_violation and not isinstance(case.body, dict):
        case.body, case.media_type = {"count": "some"}, "application/json"


def together(case):
    """Parameters that exclude or need each other, which OpenAPI cannot say; the server's own tests look at them."""
    case.query = query = case.query or {}
    headers = case.headers or {}
    if query.get("consistency") != "local":
        query.pop("max_staleness", None)
    if "If-Match" in headers:
        headers.pop("If-None-Match", None)
    if isinstance(case.body, dict) and "absent" in case.body:
        [headers.pop(name, None) for name in ("If-Match", "If-None-Match", "X-Quorate-Fence", "Idempotency-Key")]
    if "Idempotency-Key" in headers:
        headers.pop("X-Quorate-Fence", None)
        if case.operation.path == "/v1/txn":
            headers.pop("Idempotency-Key")  # The keys may be in several groups.
    if {"If-Match", "If-None-Match", "X-Quorate-Fence", "Idempotency-Key"} & set(headers):
        headers.pop("X-Quorate-Fill", None)
    if "fill" not in query and case.operation.path.startswith(("/v1/kv/", "/v1/raw/")):
        query.pop("wait", None)
        query.pop("refresh", None)
    if case.operation.path == "/v1/watch/{ns}":
        # A stream that nobody ends goes on for ever, and a cursor has to be one that was sent.
        query["for"] = "100ms"
        query.pop("after", None)
        headers.pop("Last-Event-ID", None)


def textual(case):
    """Headers are text, also those whose value is taken from an earlier answer."""
    for name, value in list((case.headers or {}).items()):
        if not isinstance(value, (str, bytes)):
            case.headers[name] = str(value)


def spare(case):
    """No node of the cluster under test is taken out of it: members.sh does that, once, and puts it back."""
    path = case.operation.path
    if case.method == "DELETE" and path in REMOVALS and as_number(case.path_parameters.get("node")) in NODES:
        case.path_parameters["node"] = NOBODY
    # Its groups stay too, and do not become hundreds.
    if case.method == "DELETE" and path == "/v1/cluster/groups/{group}":
        if as_number(case.path_parameters.get("group")) in NODES:
            case.path_parameters["group"] = NOBODY
    if case.method == "POST" and path == "/v1/cluster/groups" and isinstance(case.body, dict):
        if (as_number(case.body.get("count")) or 0) > 1:
            case.body["count"] = 1
    # Keys would come from servers that do not exist.
    if path == "/v1/namespaces/{ns}" and isinstance(case.body, dict):
        case.body.pop("loader", None)
    # Backups go where they are removed again.
    if path == "/v1/backup/schedule" and isinstance(case.body, dict) and isinstance(case.body.get("place"), str):
        case.body["place"] = str(pathlib.Path.cwd() / "backups")
    # Nodes that do not exist would count as members that are down.
    if case.method == "POST" and path == "/v1/cluster/members" and isinstance(case.body, dict):
        if as_number(case.body.get("id")) not in NODES | {None, 0}:
            case.body["id"] = 1


def whole(value):
    """Integers without a fraction: to JSON Schema 4.0 is one as well, but ids and versions do not survive floats."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, list):
        return [whole(item) for item in value]
    if isinstance(value, dict):
        return {name: item if name == "value" else whole(item) for name, item in value.items()}
    return value


def as_number(value):
    try:
        return int(value)
    except (TypeError, ValueError, OverflowError):
        return None
