//! The parameters of requests, in paths, queries and headers.

use serde_json::{Map, Value, json};

use quorate_common::limits::SCAN_LIMIT_MAX;
use quorate_base::limits::KEY_BYTES_MAX;

/// A parameter of a request.
#[derive(Debug)]
pub(super) struct Parameter {
    name: &'static str,
    /// `path`, `query` or `header`.
    place: &'static str,
    text: &'static str,
    schema: fn() -> Value,
    is_required: bool,
}

const fn path(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, place: "path", text, schema, is_required: true }
}

const fn query(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, place: "query", text, schema, is_required: false }
}

const fn header(name: &'static str, text: &'static str, schema: fn() -> Value) -> Parameter {
    Parameter { name, place: "header", text, schema, is_required: false }
}

/// The parameters of paths, by the names in their braces.
const OF_PATHS: [Parameter; 6] = [
    path("ns", "The namespace; `default` always exists", || json!({ "type": "string", "minLength": 1 })),
    path(
        "key",
        "The key, percent-encoded; at most 1 KiB once decoded",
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

pub(super) const TIMEOUT: Parameter = query("timeout", "When to give up, at most 60s (default 5s)", waiting);
pub(super) const WAIT: Parameter = query(
    "wait",
    "How long to wait, up to 60s: for the operation, the lock, or who fetches the key",
    waiting,
);
pub(super) const CONSISTENCY: Parameter = query(
    "consistency",
    "How fresh the answer is: proven by a quorum (default), by a lease, or whatever this node has",
    || json!({ "enum": ["linearizable", "lease", "local"] }),
);
pub(super) const MAX_STALENESS: Parameter =
    query("max_staleness", "With `consistency=local`: refuse (`too-stale`) to show anything older", duration);
pub(super) const TTL: Parameter = query("ttl", "Time to live; beats `Cache-Control: max-age`", duration);
pub(super) const KEEP_TAGS: Parameter =
    query("keep_tags", "Keep the tags of the replaced value; 412 without `If-Match: <version>`", flag);
pub(super) const PREFIX: Parameter =
    query("prefix", "Only keys that begin so", || json!({ "type": "string" }));
pub(super) const LIMIT: Parameter = query(
    "limit",
    "Most keys of the page (default 100)",
    || json!({ "type": "integer", "minimum": 1, "maximum": SCAN_LIMIT_MAX }),
);
pub(super) const CURSOR: Parameter = query(
    "cursor",
    "Where to go on: the `cursor` of the page before; opaque",
    || json!({ "type": "string", "pattern": "^AQA[A-Za-z0-9_-]{7}[AEIMQUYcgkosw048]$" }),
);
pub(super) const VALUES: Parameter = query("values", "`false`: keys only (default true)", flag);
pub(super) const ONE_KEY: Parameter = query(
    "key",
    "Only this key, whatever `prefix` says",
    || json!({ "type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX }),
);
pub(super) const PROGRESS: Parameter =
    query("progress", "How often to say that nothing is missing, 100ms to 60s (default 10s)", waiting);
pub(super) const AFTER: Parameter =
    query("after", "As `Last-Event-ID`, for clients that cannot set it", || json!({ "type": "string" }));
pub(super) const ENDS: Parameter =
    query("for", "End the stream after this long, at most 60s; without it, it goes on", waiting);
pub(super) const LAST_EVENT_ID: Parameter = header(
    "Last-Event-ID",
    "Go on after this event, which any node may have sent",
    || json!({ "type": "string" }),
);
pub(super) const GONE: Parameter = query("gone", "Only of keys that are not there", flag);
pub(super) const REPLACE: Parameter = query("replace", "Replace keys that are there already", flag);
pub(super) const ORIGIN: Parameter =
    query("from", "The id of the cluster they are from", || json!({ "type": "string" }));
pub(super) const OWNER: Parameter = Parameter {
    is_required: true,
    ..query("owner", "Who gives the lock back", || json!({ "type": "string", "minLength": 1 }))
};
pub(super) const FENCE: Parameter =
    header("X-Quorate-Fence", "Write only while this lock is held with this fence: `<lock>=<fence>`", || {
        let forms =
            [json!({ "const": "nightly=17" }), json!({ "pattern": "^[A-Za-z0-9_.~-]{1,64}=[0-9]{1,19}$" })];
        json!({ "type": "string", "anyOf": forms })
    });
pub(super) const FILLING: Parameter = query(
    "fill",
    "If the key is missing, get the turn to fetch it, for so long: see the header `X-Quorate-Fill`",
    waiting,
);
pub(super) const REFRESH: Parameter = query(
    "refresh",
    "With `fill`: also if the key will expire within so long; everybody reads it meanwhile",
    duration,
);
pub(super) const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    "A name for this request: if it comes again within ten minutes, it is not carried out again, and has the same answer",
    || json!({ "type": "string" }),
);
pub(super) const FILL_TOKEN: Parameter = header(
    "X-Quorate-Fill",
    "The token of a miss: write only if the key has not changed since; excludes other conditions",
    || json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX }),
);
pub(super) const VERBOSE: Parameter = query("verbose", "Show every check", flag);
pub(super) const LOCAL: Parameter = query("local", "As the asked node's own replica is", flag);
pub(super) const DIGEST: Parameter = query("digest", "With a checksum of the whole replicated state", flag);
pub(super) const ROUTE: Parameter = header(
    "X-Quorate-Route",
    "`redirect`: answer 307 when another node leads, instead of forwarding (the default)",
    || json!({ "enum": ["forward", "redirect"] }),
);
pub(super) const IF_MATCH: Parameter = header(
    "If-Match",
    "`*`, or the ETag the entry must have; excludes If-None-Match",
    || json!({ "type": "string", "anyOf": [{ "const": "*" }, { "pattern": r#"^"[0-9]{1,19}"$"# }] }),
);
pub(super) const IF_ABSENT: Parameter =
    header("If-None-Match", "`*`: create only; excludes If-Match", || json!({ "const": "*" }));
pub(super) const IF_NONE_MATCH: Parameter =
    header("If-None-Match", "ETags the client has: 304 when the entry has one of them", || {
        let tags = r#"^(W/)?"[!#-~]{1,20}"(, (W/)?"[!#-~]{1,20}"){0,7}$"#;
        json!({ "type": "string", "anyOf": [{ "const": "*" }, { "pattern": tags }] })
    });
pub(super) const CACHE_CONTROL: Parameter = header(
    "Cache-Control",
    "`max-age=<seconds>` is the time to live; other directives are ignored",
    || json!({ "type": "string", "examples": ["max-age=30"] }),
);
const REQUEST_ID: Parameter = header(
    "X-Request-Id",
    "An id for this request, kept when it is 1 to 128 letters, digits and `-_.:/+=`",
    || json!({ "type": "string" }),
);

const ALL: [&Parameter; 33] = [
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
    &ENDS,
    &LAST_EVENT_ID,
    &GONE,
    &REPLACE,
    &ORIGIN,
    &OWNER,
    &FENCE,
    &FILLING,
    &REFRESH,
    &FILL_TOKEN,
    &IDEMPOTENCY_KEY,
    &VERBOSE,
    &LOCAL,
    &DIGEST,
    &ROUTE,
    &IF_MATCH,
    &IF_ABSENT,
    &IF_NONE_MATCH,
    &CACHE_CONTROL,
    &REQUEST_ID,
];

fn waiting() -> Value {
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
    /// Returns the parameter's name among the components.
    fn component(&self) -> String {
        let other = matches!((self.name, (self.schema)().get("const")), ("If-None-Match", Some(_)));
        format!("{}-{}{}", self.place, self.name, if other { "-any" } else { "" })
    }

    fn describe(&self) -> Value {
        let (required, schema) = (self.is_required, (self.schema)());
        json!({ "name": self.name, "in": self.place, "description": self.text, "required": required, "schema": schema })
    }
}

/// Returns every parameter, by its name among the components.
pub(super) fn all() -> Map<String, Value> {
    let described = |parameter: &Parameter| (parameter.component(), parameter.describe());
    OF_PATHS.iter().chain(ALL).map(described).collect()
}

/// Returns references to the parameters in a path's braces, to the given ones, and to the one that every
/// request may have.
///
/// # Panics
/// Panics if the path has a parameter that is not described.
pub(super) fn references(path: &str, others: &[&'static Parameter]) -> Value {
    let of_path = path.split('{').skip(1).map(|part| {
        let name = part.split('}').next().unwrap_or_default();
        let known = OF_PATHS.iter().find(|parameter| parameter.name == name);
        known.unwrap_or_else(|| panic!("{path}: {name} is not described"))
    });
    let all = of_path.chain(others.iter().copied()).chain([&REQUEST_ID]);
    let reference = |parameter: &Parameter| json!({ "$ref": format!("#/components/parameters/{}", parameter.component()) });
    all.map(reference).collect()
}
