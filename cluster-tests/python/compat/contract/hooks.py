"""Schemathesis hooks for test_contract.py, which change each generated request before it is sent.

They make the request meet constraints that OpenAPI cannot express, and keep it from damaging the test cluster.
"""

import pathlib

import schemathesis

# The ids of the test cluster's nodes (and of its groups), and an id that does not exist.
NODES, UNKNOWN_ID = {1, 2, 3}, 4_000_000_000
REMOVALS = {
    "/v1/cluster/nodes/{node}",
    "/v1/cluster/groups/{group}/voters/{node}",
    "/v1/cluster/groups/{group}/learners/{node}",
}


@schemathesis.hook
def before_call(context, case, kwargs):
    ensure_violation(case)
    drop_empty_conditions(case)
    fix_dependent_parameters(case)
    protect_cluster(case)
    stringify_headers(case)
    case.body = floats_to_integers(case.body)
    if case.meta is not None and case.meta.generation.mode.is_negative:
        case.body = exceed_unsigned_range(case.body)


def ensure_violation(case):
    """Adding groups needs no body, but Schemathesis sometimes counts that as invalid. Make such a request really invalid."""
    if (case.method, case.operation.path) != ("POST", "/v1/cluster/groups") or case.meta is None:
        return
    names_no_violation = (case.meta.phase.data.description or "").lower() == "positive test case"
    if case.meta.generation.mode.is_negative and names_no_violation and not isinstance(case.body, dict):
        case.body, case.media_type = {"count": "some"}, "application/json"


def drop_empty_conditions(case):
    """Schemathesis counts an empty header as valid, although it does not match the header's pattern."""
    if case.headers and case.meta is not None and case.meta.generation.mode.is_positive:
        for name in ("If-Match", "If-None-Match", "X-Quorate-Fence"):
            if case.headers.get(name) == "":
                del case.headers[name]


def fix_dependent_parameters(case):
    """Resolves parameters that exclude or require each other. The server's own tests cover those combinations."""
    case.query = query = case.query or {}
    headers = case.headers or {}
    if query.get("consistency") != "local":
        query.pop("max_staleness", None)
    if "If-Match" in headers:
        headers.pop("If-None-Match", None)
    if isinstance(case.body, dict) and "absent" in case.body:
        [headers.pop(name, None) for name in ("If-Match", "If-None-Match", "X-Quorate-Fence", "Idempotency-Key")]
    # A well-formed time is refused too, unless it is within the next ten minutes and has an idempotency key.
    valid_until = str(headers.get("X-Quorate-Valid-Until-Ms", ""))
    if valid_until.isascii() and valid_until.isdigit() and int(valid_until) < 2**63:
        del headers["X-Quorate-Valid-Until-Ms"]
    if {"If-Match", "If-None-Match", "X-Quorate-Fence", "Idempotency-Key"} & set(headers):
        headers.pop("X-Quorate-Fill", None)
    if case.method == "PATCH" and isinstance(case.body, dict) and case.body.get("op") != "touch":
        headers.pop("X-Quorate-Fill", None)
    operations = key_operations(case.body)
    for operation in operations:
        if operation.get("op") == "incr" and "ttl_ms" in operation and operation.get("init") is None:
            operation["init"] = 0
    if len({str(operation.get("ns", "default")) for operation in operations}) > 1:
        headers.pop("X-Quorate-Fence", None)
    if "X-Quorate-Fence" not in headers:
        drop_if_valid(case, headers, "X-Quorate-Fence-Namespace")
    has_read_options = {"values", "preview", "load"} & set(query)
    if query.get("shared") in ("", "true") and ("Idempotency-Key" in headers or has_read_options):
        del query["shared"]
    if "fill" not in query and case.operation.path.startswith(("/v1/kv/", "/v1/raw/")):
        query.pop("wait", None)
        query.pop("refresh", None)
    if case.operation.path == "/v1/watch/{ns}":
        # A watch would otherwise stream indefinitely, and a cursor must come from the server.
        query["for"] = "100ms"
        query.pop("after", None)
        headers.pop("Last-Event-ID", None)


def drop_if_valid(case, parameters, name):
    """Keeps the parameter in a request that must be refused, because it may be the only invalid part."""
    if case.meta is None or case.meta.generation.mode.is_positive:
        parameters.pop(name, None)


def key_operations(body):
    """Returns the comparisons and operations of a batch or a transaction, or the body of a single-key request."""
    if not isinstance(body, dict):
        return []
    lists = [body[name] for name in ("operations", "compare", "then", "else") if isinstance(body.get(name), list)]
    return [item for items in lists for item in items if isinstance(item, dict)] or [body]


def stringify_headers(case):
    """Converts header values to strings, including those taken from an earlier response."""
    for name, value in list((case.headers or {}).items()):
        if not isinstance(value, (str, bytes)):
            case.headers[name] = str(value)


def protect_cluster(case):
    """Prevents requests from removing the cluster's nodes. changes.py covers removal in a controlled way."""
    path = case.operation.path
    if case.method == "DELETE" and path in REMOVALS and as_number(case.path_parameters.get("node")) in NODES:
        case.path_parameters["node"] = UNKNOWN_ID
    # Likewise keep the existing groups, and add at most one per request.
    if case.method == "DELETE" and path == "/v1/cluster/groups/{group}":
        if as_number(case.path_parameters.get("group")) in NODES:
            case.path_parameters["group"] = UNKNOWN_ID
    if case.method == "POST" and path == "/v1/cluster/groups" and isinstance(case.body, dict):
        if (as_number(case.body.get("count")) or 0) > 1:
            case.body["count"] = 1
    # Keep three voters in every group.
    if path == "/v1/cluster/rebalance" and isinstance(case.body, dict):
        if as_number(case.body.get("replication_factor")) in NODES:
            case.body["replication_factor"] = len(NODES)
    # A generated loader would point at an origin that does not exist.
    if path == "/v1/namespaces/{ns}" and isinstance(case.body, dict):
        case.body.pop("loader", None)
        # A low rate limit would reject later requests before they are examined.
        if (as_number(case.body.get("operations_per_second")) or 0) > 0 and case.meta.generation.mode.is_positive:
            case.body["operations_per_second"] = 1_000_000
    # Keep backups in the temporary directory.
    if path == "/v1/backup/schedule" and isinstance(case.body, dict) and isinstance(case.body.get("location"), str):
        case.body["location"] = str(pathlib.Path.cwd() / "backups")
    # Nodes that do not exist would be reported as down.
    if case.method == "POST" and path == "/v1/cluster/nodes" and isinstance(case.body, dict):
        if as_number(case.body.get("id")) not in NODES | {None, 0}:
            case.body["id"] = 1


def floats_to_integers(value):
    """Converts 4.0 to 4. JSON Schema accepts both as integers, but ids and versions lose precision as floats."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, list):
        return [floats_to_integers(item) for item in value]
    if isinstance(value, dict):
        return {name: item if name == "value" else floats_to_integers(item) for name, item in value.items()}
    return value


def exceed_unsigned_range(value):
    """Versions and times are `int64` for generators, but the server accepts 64 unsigned bits. Make 2**63 really invalid."""
    if isinstance(value, list):
        return [exceed_unsigned_range(item) for item in value]
    if isinstance(value, dict):
        return {name: exceed_unsigned_range(item) for name, item in value.items()}
    return 2**64 if isinstance(value, int) and value >= 2**63 else value


def as_number(value):
    try:
        return int(value)
    except (TypeError, ValueError, OverflowError):
        return None
