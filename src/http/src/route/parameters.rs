//! The path parameters, query parameters and request headers of the API. The router uses their names to
//! refuse undeclared inputs. Their texts and values only go into the OpenAPI document: the handlers
//! validate the values themselves.
#![cfg_attr(not(test), expect(dead_code, reason = "only the generator reads a description"))]

use quorate_cluster::limits::REPORTED_KEYS_MAX;
use quorate_primitives::limits::{KEY_BYTES_MAX, RAISED_VERSION_MAX};

use self::Values::{Choice, Number, Pattern, Text};
use crate::limits::SCAN_LIMIT_MAX;

/// A parameter of a request.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) location: Location,
    pub(crate) text: &'static str,
    pub(crate) values: Values,
    pub(crate) is_required: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    Path,
    Query,
    Header,
}

/// The valid values of a parameter. Each kind becomes a simple JSON schema, because client generators leave
/// out an operation if the schema of one of its headers has `const` or `anyOf`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Values {
    /// A string with this minimum and maximum length.
    Text(usize, Option<usize>),
    /// An integer in this inclusive range.
    Number(u64, u64),
    Choice(&'static [&'static str]),
    /// A regular expression and an example.
    Pattern(&'static str, &'static str),
}

const ANY_TEXT: Values = Text(0, None);
const NAME: Values = Text(1, None);
const FLAG: Values = Choice(&["", "true", "false"]);
const DURATION: Values = Pattern("^[1-9][0-9]{0,4}(ms|s|m|h|d)$", "30s");
/// A duration of at most 60 seconds.
const WAIT_DURATION: Values = Pattern("^([1-9][0-9]{0,3}ms|[1-5]?[1-9]s|[1-6]0s|1m)$", "5s");

const fn path(name: &'static str, text: &'static str, values: Values) -> Parameter {
    Parameter { name, location: Location::Path, text, values, is_required: true }
}

const fn query(name: &'static str, text: &'static str, values: Values) -> Parameter {
    Parameter { name, location: Location::Query, text, values, is_required: false }
}

const fn header(name: &'static str, text: &'static str, values: Values) -> Parameter {
    Parameter { name, location: Location::Header, text, values, is_required: false }
}

pub(crate) const PATH_PARAMETERS: &[Parameter] = &[
    path("ns", "The namespace; `default` always exists", NAME),
    path(
        "key",
        "The key, percent-encoded; at most 64 KiB once decoded. If it is empty or too long for a URL, omit it and \
         send it in base64 in the header `X-Quorate-Key`",
        Text(1, Some(KEY_BYTES_MAX)),
    ),
    // The lock's key is its name after the 5 bytes of `lock:`.
    path("name", "The lock's name, percent-encoded", Text(1, Some(KEY_BYTES_MAX - 5))),
    path("group", "The group's number; 0 is the meta group", Number(0, u32::MAX as u64)),
    path("node", "The node's id", Number(1, i64::MAX as u64)),
    path("id", "The id of the operation or token", NAME),
];

/// OpenAPI cannot express that a header replaces a path parameter, so the document leaves this one out.
pub(crate) const KEY: Parameter = header("X-Quorate-Key", "The key in base64", ANY_TEXT);
pub(crate) const TIMEOUT: Parameter =
    query("timeout", "Request timeout, at most 60s (default: --request-timeout, 5s)", WAIT_DURATION);
pub(crate) const WAIT: Parameter = query(
    "wait",
    "How long to wait, at most 60s, for the operation to finish, the lock to be released, or another \
     client to fill the key",
    WAIT_DURATION,
);
pub(crate) const CONSISTENCY: Parameter = query(
    "consistency",
    "Read consistency: `linearizable` (default; confirmed by a quorum), `lease` (relies on the leader's \
     lease) or `local` (this node's replica, possibly stale)",
    Choice(&["linearizable", "lease", "local"]),
);
pub(crate) const MAX_STALENESS: Parameter = query(
    "max_staleness",
    "With `consistency=local`: fail with `too-stale` if the data may be older than this",
    DURATION,
);
pub(crate) const TTL: Parameter = query("ttl", "Time to live. Overrides `Cache-Control: max-age`", DURATION);
pub(crate) const KEEP_TAGS: Parameter =
    query("keep_tags", "Keep the tags of the replaced value; 412 without `If-Match: <version>`", FLAG);
pub(crate) const PREFIX: Parameter = query("prefix", "Only keys with this prefix", ANY_TEXT);
pub(crate) const LIMIT: Parameter =
    query("limit", "Maximum number of keys per page (default 100)", Number(1, SCAN_LIMIT_MAX as u64));
pub(crate) const TOP: Parameter =
    query("top", "Number of keys to report (default 20)", Number(1, REPORTED_KEYS_MAX as u64));
pub(crate) const CURSOR: Parameter = query(
    "cursor",
    "The opaque `cursor` returned with the previous page",
    Pattern("^AQA[A-Za-z0-9_-]{7}[AEIMQUYcgkosw048]$", "AQAAAAAAAAE"),
);
pub(crate) const VALUES: Parameter = query("values", "`false`: keys only (default true)", FLAG);
pub(crate) const LOAD: Parameter =
    query("load", "`false`: reads do not use the namespace's loader (default true)", FLAG);
pub(crate) const SHARED: Parameter = query(
    "shared",
    "`true`: each operation is a `get` that stands for a `GET`, and is charged as one. A result with the status \
     303 means that the client must send that `GET` itself",
    FLAG,
);
pub(crate) const ONE_KEY: Parameter =
    query("key", "Only this key. Overrides `prefix`", Text(0, Some(KEY_BYTES_MAX)));
pub(crate) const PROGRESS: Parameter = query(
    "progress",
    "Interval between `progress` events, which confirm that no change was missed: 100ms to 60s \
         (default 10s)",
    WAIT_DURATION,
);
pub(crate) const AFTER: Parameter =
    query("after", "Same as `Last-Event-ID`, for clients that cannot set that header", ANY_TEXT);
pub(crate) const STREAM_DURATION: Parameter = query(
    "for",
    "Close the stream after this duration, at most 60s. By default it stays open",
    WAIT_DURATION,
);
pub(crate) const LAST_EVENT_ID: Parameter =
    header("Last-Event-ID", "Resume after this event, which may have come from any node", ANY_TEXT);
pub(crate) const GONE: Parameter = query("gone", "Only return the states of keys that do not exist", FLAG);
pub(crate) const PARTS: Parameter = query("parts", "Stream the state of a single key in parts", FLAG);
pub(crate) const REPLACE: Parameter = query("replace", "Overwrite existing keys", FLAG);
pub(crate) const ABOVE: Parameter = query(
    "above",
    "A version of the other cluster, which may be ahead of the clock",
    Number(0, RAISED_VERSION_MAX),
);
pub(crate) const ORIGIN: Parameter = query("from", "The id of the source cluster", ANY_TEXT);
pub(crate) const KEEP_PLACE: Parameter = query(
    "keep_place",
    "After a 423, keep the owner's place in the lock's queue for two seconds, for its next request",
    FLAG,
);
pub(crate) const OWNER: Parameter =
    Parameter { is_required: true, ..query("owner", "The owner that releases the lock", NAME) };
pub(crate) const FENCE: Parameter = header(
    "X-Quorate-Fence",
    "Write only if the lock is still held with this fencing token: `<lock>=<fence>`",
    Pattern("^[A-Za-z0-9_.~-]{1,64}=[0-9]{1,19}$", "nightly=17"),
);
pub(crate) const FENCE_NAMESPACE: Parameter = header(
    "X-Quorate-Fence-Namespace",
    "With `X-Quorate-Fence`: the namespace of the lock, if it is not that of the keys",
    Pattern("^[A-Za-z0-9_-]{1,64}$", "default"),
);
pub(crate) const CANCELLED_WAIT: Parameter = header(
    "Quorate-Cancelled-Wait",
    "`true`: the owner has cancelled a wait for the lock, so its attempts get 423 for the next ten seconds",
    Choice(&["true", "false"]),
);
pub(crate) const NAMESPACE_ID: Parameter = header(
    "Quorate-Namespace-Id",
    "The `namespace_id` that the namespace must still have. Otherwise the request fails with `unknown-namespace`",
    ANY_TEXT,
);
pub(crate) const FILL_LEASE: Parameter = query(
    "fill",
    "On a miss, request a fill lease of this duration to fetch the value from the origin. See the \
     `X-Quorate-Fill` header",
    WAIT_DURATION,
);
pub(crate) const REFRESH: Parameter = query(
    "refresh",
    "With `fill`: also grant a lease if the key expires within this duration. The current value stays \
     readable meanwhile",
    DURATION,
);
pub(crate) const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    "Idempotency key. All copies of the request with this key take effect at most once, and get the same \
     stored response. The key is kept for ten minutes, or until `X-Quorate-Valid-Until-Ms`",
    NAME,
);
pub(crate) const VALID_UNTIL: Parameter = header(
    "X-Quorate-Valid-Until-Ms",
    "With `Idempotency-Key`: the cluster time at which the request stops being valid, as Unix time in \
     milliseconds. It may be at most ten minutes after `X-Quorate-Cluster-Time-Ms`, and must be the same in \
     every copy",
    Number(0, i64::MAX as u64),
);
pub(crate) const FILL_TOKEN: Parameter = header(
    "X-Quorate-Fill",
    "The fill token from a miss. A `PUT` succeeds only if the key has not changed since. A `touch` renews the \
     fill lease and a `DELETE` releases it, and neither changes the key. Cannot be combined with other conditions",
    Number(0, i64::MAX as u64),
);
pub(crate) const VERBOSE: Parameter = query("verbose", "Show every check", FLAG);
pub(crate) const LOCAL: Parameter = query("local", "Show this node's replica instead of the leader's", FLAG);
pub(crate) const DIGEST: Parameter = query("digest", "Include a checksum of the replicated state", FLAG);
pub(crate) const HISTORY_NODE: Parameter =
    query("node", "Only this node, instead of the sum of all", Number(1, u32::MAX as u64));
pub(crate) const PREVIEW: Parameter = query(
    "preview",
    "`true`: reads return `size` and `preview_b64` instead of the value, and do not count as accesses",
    FLAG,
);
pub(crate) const REPLICATION_FACTOR: Parameter = query(
    "replication_factor",
    "Show the plan for this replication factor, without changing it",
    Number(1, u32::MAX as u64),
);
pub(crate) const ROUTE: Parameter = header(
    "X-Quorate-Route",
    "What to do if another node is the leader: `forward` the request (default) or `redirect` with 307",
    Choice(&["forward", "redirect"]),
);
pub(crate) const IF_MATCH: Parameter = header(
    "If-Match",
    "`*`, or the ETag that the entry must have. Cannot be combined with If-None-Match",
    Pattern(r#"^(\*|"[1-9][0-9]{0,18}")$"#, "*"),
);
pub(crate) const IF_ABSENT: Parameter =
    header("If-None-Match", "`*`: create only. Cannot be combined with If-Match", Pattern(r"^\*$", "*"));
pub(crate) const IF_NONE_MATCH: Parameter = header(
    "If-None-Match",
    "ETags that the client has cached. The response is 304 if one of them matches",
    Pattern(r#"^(\*|(W/)?"[!#-~]{1,20}"(, (W/)?"[!#-~]{1,20}"){0,7})$"#, "*"),
);
pub(crate) const CACHE_CONTROL: Parameter = header(
    "Cache-Control",
    "`max-age=<seconds>` is the time to live; other directives are ignored",
    ANY_TEXT,
);
pub(crate) const REQUEST_ID: Parameter = header(
    "X-Request-Id",
    "A request id, used if it consists of 1 to 128 letters, digits and `-_.:/+=`",
    ANY_TEXT,
);
