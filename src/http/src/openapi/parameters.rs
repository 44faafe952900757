//! OpenAPI definitions of path, query and header parameters.

use quorate_base::limits::KEY_BYTES_MAX;
use quorate_cluster::limits::REPORTED_KEYS_MAX;
use serde_json::{Map, Value, json};

use crate::limits::SCAN_LIMIT_MAX;

/// A parameter of a request.
#[derive(Debug)]
pub(super) struct Parameter {
    name: &'static str,
    /// `path`, `query` or `header`.
    location: &'static str,
    text: &'static str,
    schema: fn() -> Value,
    is_required: bool,
}

const fn path(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, location: "path", text, schema, is_required: true }
}

const fn query(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, location: "query", text, schema, is_required: false }
}

const fn header(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, location: "header", text, schema, is_required: false }
}

/// The path parameters.
const PATH_PARAMETERS: [Parameter; 6] = [
    path("ns", "The namespace; `default` always exists", || json!({ "type": "string", "minLength": 1 })),
    path(
        "key",
        "The key, percent-encoded; at most 64 KiB once decoded. If it is empty or too long for a URL, omit it and \
         send it in base64 in the header `X-Quorate-Key`",
        || json!({ "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX }),
    ),
    path(
        "name",
        "The lock's name, percent-encoded",
        || json!({ "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX - 5 }),
    ),
    path(
        "group",
        "The group's number; 0 is the meta group",
        || json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
    ),
    path("node", "The node's id", || json!({ "type": "integer", "minimum": 1, "maximum": i64::MAX })),
    path("id", "The id of the operation or token", || json!({ "type": "string", "minLength": 1 })),
];

pub(super) const TIMEOUT: Parameter =
    query("timeout", "Request timeout, at most 60s (default: --request-timeout, 5s)", wait_duration);
pub(super) const WAIT: Parameter = query(
    "wait",
    "How long to wait, at most 60s, for the operation to finish, the lock to be released, or another \
     client to fill the key",
    wait_duration,
);
pub(super) const CONSISTENCY: Parameter = query(
    "consistency",
    "Read consistency: `linearizable` (default; confirmed by a quorum), `lease` (relies on the leader's \
     lease) or `local` (this node's replica, possibly stale)",
    || json!({ "enum": ["linearizable", "lease", "local"] }),
);
pub(super) const MAX_STALENESS: Parameter = query(
    "max_staleness",
    "With `consistency=local`: fail with `too-stale` if the data may be older than this",
    duration,
);
pub(super) const TTL: Parameter = query("ttl", "Time to live. Overrides `Cache-Control: max-age`", duration);
pub(super) const KEEP_TAGS: Parameter =
    query("keep_tags", "Keep the tags of the replaced value; 412 without `If-Match: <version>`", flag);
pub(super) const PREFIX: Parameter =
    query("prefix", "Only keys with this prefix", || json!({ "type": "string" }));
pub(super) const LIMIT: Parameter = query(
    "limit",
    "Maximum number of keys per page (default 100)",
    || json!({ "type": "integer", "minimum": 1, "maximum": SCAN_LIMIT_MAX }),
);
pub(super) const TOP: Parameter = query(
    "top",
    "Number of keys to report (default 20)",
    || json!({ "type": "integer", "minimum": 1, "maximum": REPORTED_KEYS_MAX }),
);
pub(super) const CURSOR: Parameter = query(
    "cursor",
    "The opaque `cursor` returned with the previous page",
    || json!({ "type": "string", "pattern": "^AQA[A-Za-z0-9_-]{7}[AEIMQUYcgkosw048]$" }),
);
pub(super) const VALUES: Parameter = query("values", "`false`: keys only (default true)", flag);
pub(super) const ONE_KEY: Parameter = query(
    "key",
    "Only this key. Overrides `prefix`",
    || json!({ "type": "string", "maxLength": KEY_BYTES_MAX }),
);
pub(super) const PROGRESS: Parameter = query(
    "progress",
    "Interval between `progress` events, which confirm that no change was missed: 100ms to 60s \
         (default 10s)",
    wait_duration,
);
pub(super) const AFTER: Parameter = query(
    "after",
    "Same as `Last-Event-ID`, for clients that cannot set that header",
    || json!({ "type": "string" }),
);
pub(super) const STREAM_DURATION: Parameter = query(
    "for",
    "Close the stream after this duration, at most 60s. By default it stays open",
    wait_duration,
);
pub(super) const LAST_EVENT_ID: Parameter = header(
    "Last-Event-ID",
    "Resume after this event, which may have come from any node",
    || json!({ "type": "string" }),
);
pub(super) const GONE: Parameter = query("gone", "Only return the states of keys that do not exist", flag);
pub(super) const PARTS: Parameter = query("parts", "Stream the state of a single key in parts", flag);
pub(super) const REPLACE: Parameter = query("replace", "Overwrite existing keys", flag);
pub(super) const ORIGIN: Parameter =
    query("from", "The id of the source cluster", || json!({ "type": "string" }));
pub(super) const OWNER: Parameter = Parameter {
    is_required: true,
    ..query("owner", "The owner that releases the lock", || json!({ "type": "string", "minLength": 1 }))
};
pub(super) const FENCE: Parameter = header(
    "X-Quorate-Fence",
    "Write only if the lock is still held with this fencing token: `<lock>=<fence>`",
    || {
        let forms =
            [json!({ "const": "nightly=17" }), json!({ "pattern": "^[A-Za-z0-9_.~-]{1,64}=[0-9]{1,19}$" })];
        json!({ "type": "string", "anyOf": forms })
    },
);
pub(super) const FILL_LEASE: Parameter = query(
    "fill",
    "On a miss, request a fill lease of this duration to fetch the value from the origin. See the \
     `X-Quorate-Fill` header",
    wait_duration,
);
pub(super) const REFRESH: Parameter = query(
    "refresh",
    "With `fill`: also grant a lease if the key expires within this duration. The current value stays \
     readable meanwhile",
    duration,
);
pub(super) const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    "Idempotency key. A retry with the same key within ten minutes is not executed again and gets the \
     original response",
    || json!({ "type": "string", "minLength": 1 }),
);
pub(super) const FILL_TOKEN: Parameter = header(
    "X-Quorate-Fill",
    "The fill token from a miss. A `PUT` succeeds only if the key has not changed since. A `touch` renews the \
     fill lease and a `DELETE` releases it, and neither changes the key. Cannot be combined with other conditions",
    || json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX }),
);
pub(super) const VERBOSE: Parameter = query("verbose", "Show every check", flag);
pub(super) const LOCAL: Parameter = query("local", "Show this node's replica instead of the leader's", flag);
pub(super) const DIGEST: Parameter = query("digest", "Include a checksum of the replicated state", flag);
pub(super) const HISTORY_NODE: Parameter = query(
    "node",
    "Only this node, instead of the sum of all",
    || json!({ "type": "integer", "minimum": 1, "maximum": u32::MAX }),
);
pub(super) const PREVIEW: Parameter = query(
    "preview",
    "`true`: reads return `size` and `preview_b64` instead of the value, and do not count as accesses",
    flag,
);
pub(super) const REPLICATION_FACTOR: Parameter = query(
    "replication_factor",
    "Show the plan for this replication factor, without changing it",
    || json!({ "type": "integer", "minimum": 1, "maximum": u32::MAX }),
);
pub(super) const ROUTE: Parameter = header(
    "X-Quorate-Route",
    "What to do if another node is the leader: `forward` the request (default) or `redirect` with 307",
    || json!({ "enum": ["forward", "redirect"] }),
);
pub(super) const IF_MATCH: Parameter = header(
    "If-Match",
    "`*`, or the ETag that the entry must have. Cannot be combined with If-None-Match",
    || json!({ "type": "string", "anyOf": [{ "const": "*" }, { "pattern": r#"^"[0-9]{1,19}"$"# }] }),
);
pub(super) const IF_ABSENT: Parameter =
    header("If-None-Match", "`*`: create only. Cannot be combined with If-Match", || json!({ "const": "*" }));
pub(super) const IF_NONE_MATCH: Parameter = header(
    "If-None-Match",
    "ETags that the client has cached. The response is 304 if one of them matches",
    || {
        let tags = r#"^(W/)?"[!#-~]{1,20}"(, (W/)?"[!#-~]{1,20}"){0,7}$"#;
        json!({ "type": "string", "anyOf": [{ "const": "*" }, { "pattern": tags }] })
    },
);
pub(super) const CACHE_CONTROL: Parameter = header(
    "Cache-Control",
    "`max-age=<seconds>` is the time to live; other directives are ignored",
    || json!({ "type": "string", "examples": ["max-age=30"] }),
);
const REQUEST_ID: Parameter = header(
    "X-Request-Id",
    "A request id, used if it consists of 1 to 128 letters, digits and `-_.:/+=`",
    || json!({ "type": "string" }),
);

const ALL: [&Parameter; 38] = [
    &TOP,
    &TIMEOUT,
    &WAIT,
    &CONSISTENCY,
    &MAX_STALENESS,
    &TTL,
    &KEEP_TAGS,
    &PREFIX,
    &LIMIT,
    &CURSOR,
    &VALUES,
    &ONE_KEY,
    &PROGRESS,
    &AFTER,
    &STREAM_DURATION,
    &LAST_EVENT_ID,
    &GONE,
    &PARTS,
    &REPLACE,
    &ORIGIN,
    &OWNER,
    &FENCE,
    &FILL_LEASE,
    &REFRESH,
    &FILL_TOKEN,
    &IDEMPOTENCY_KEY,
    &VERBOSE,
    &LOCAL,
    &DIGEST,
    &HISTORY_NODE,
    &PREVIEW,
    &REPLICATION_FACTOR,
    &ROUTE,
    &IF_MATCH,
    &IF_ABSENT,
    &IF_NONE_MATCH,
    &CACHE_CONTROL,
    &REQUEST_ID,
];

fn wait_duration() -> Value {
    let form = "^([1-9][0-9]{0,3}ms|[1-5]?[1-9]s|[1-6]0s|1m)$";
    json!({ "type": "string", "pattern": form, "examples": ["5s"] })
}

fn duration() -> Value {
    json!({ "type": "string", "pattern": "^[1-9][0-9]{0,4}(ms|s|m|h|d)$", "examples": ["30s"] })
}

fn flag() -> Value {
    json!({ "enum": ["", "true", "false"] })
}

impl Parameter {
    /// Returns the parameter's component name.
    fn component(&self) -> String {
        let other = matches!((self.name, (self.schema)().get("const")), ("If-None-Match", Some(_)));
        format!("{}-{}{}", self.location, self.name, if other { "-any" } else { "" })
    }

    fn describe(&self) -> Value {
        let required = self.is_required;
        let schema = (self.schema)();
        json!({ "name": self.name, "in": self.location, "description": self.text, "required": required, "schema": schema })
    }
}

/// Returns all parameters, keyed by component name.
pub(super) fn all() -> Map<String, Value> {
    let described = |parameter: &Parameter| (parameter.component(), parameter.describe());
    PATH_PARAMETERS.iter().chain(ALL).map(described).collect()
}

/// Returns references to the path's parameters, to `others`, and to `X-Request-Id`, which every request may
/// have.
///
/// # Panics
/// Panics if the path has a parameter that is not described.
pub(super) fn references(path: &str, others: &[&'static Parameter]) -> Value {
    let of_path = path.split('{').skip(1).map(|part| {
        let name = part.split('}').next().unwrap_or_default();
        let known = PATH_PARAMETERS.iter().find(|parameter| parameter.name == name);
        known.unwrap_or_else(|| panic!("{path}: {name} is not described"))
    });
    let all = of_path.chain(others.iter().copied()).chain([&REQUEST_ID]);
    let reference = |parameter: &Parameter| json!({ "$ref": format!("#/components/parameters/{}", parameter.component()) });
    all.map(reference).collect()
}
