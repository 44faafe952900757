//! OpenAPI definitions of response headers.

use serde_json::{Map, Value, json};

/// A response header.
#[derive(Debug)]
pub(super) struct HeaderSpec {
    name: &'static str,
    text: &'static str,
    /// Whether the header is present in every response that lists it.
    always: bool,
    /// The JSON type of the header's value.
    kind: &'static str,
}

const fn always(name: &'static str, kind: &'static str, text: &'static str) -> HeaderSpec {
    HeaderSpec { name, text, always: true, kind }
}

const fn sometimes(name: &'static str, kind: &'static str, text: &'static str) -> HeaderSpec {
    HeaderSpec { name, text, always: false, kind }
}

const REQUEST_ID: HeaderSpec = always(
    "X-Request-Id",
    "string",
    "The request id: the client's if it is valid, otherwise a generated one",
);
pub(super) const GROUP: HeaderSpec = always("X-Quorate-Group", "integer", "The group that owns the key");
pub(super) const TIME: HeaderSpec = always(
    "X-Quorate-Time-Ms",
    "integer",
    "Group time of the response, in milliseconds. Deadlines use this clock",
);
pub(super) const CONSISTENCY: HeaderSpec =
    always("X-Quorate-Consistency", "string", "The consistency level used: linearizable, lease or local");
pub(super) const STALENESS: HeaderSpec = sometimes(
    "X-Quorate-Staleness-Ms",
    "integer",
    "Maximum staleness of a non-linearizable read, in milliseconds. Absent if the replica's freshness has \
     not been confirmed yet",
);
pub(super) const ETAG: HeaderSpec = always("ETag", "string", "The entry's version in double quotes");
pub(super) const FILL: HeaderSpec = sometimes(
    "X-Quorate-Fill",
    "integer",
    "The fill token, if `fill=` was given and the client was granted the lease to fetch the key",
);
pub(super) const CURRENT_ETAG: HeaderSpec =
    sometimes("ETag", "string", "The key's current version in double quotes");
pub(super) const CACHE_STATUS: HeaderSpec =
    always("Cache-Status", "string", "Hit or miss, and the remaining TTL in seconds (RFC 9211)");
pub(super) const CACHE_CONTROL: HeaderSpec = sometimes(
    "Cache-Control",
    "string",
    "`max-age` with the remaining TTL in seconds. Absent if the entry never expires",
);
pub(super) const AGE: HeaderSpec = always("Age", "integer", "Seconds since the entry was written");
pub(super) const NOSNIFF: HeaderSpec = always("X-Content-Type-Options", "string", "`nosniff`");
pub(super) const TYPE: HeaderSpec = sometimes(
    "X-Quorate-Type",
    "string",
    "`hash`, `list`, `set`, `zset` or `stream`. Absent if the value is not a collection",
);
pub(super) const LOCATION: HeaderSpec = always("Location", "string", "The URL to request next");
const RETRY_AFTER: HeaderSpec = always("Retry-After", "integer", "Seconds to wait before trying again");

const ALL: [&HeaderSpec; 15] = [
    &REQUEST_ID,
    &GROUP,
    &TIME,
    &CONSISTENCY,
    &STALENESS,
    &ETAG,
    &FILL,
    &CURRENT_ETAG,
    &CACHE_STATUS,
    &CACHE_CONTROL,
    &AGE,
    &NOSNIFF,
    &TYPE,
    &LOCATION,
    &RETRY_AFTER,
];

impl HeaderSpec {
    /// Returns the header's component name. A header can have both a required and an optional variant.
    fn component(&self) -> String {
        match self.always {
            true => self.name.to_owned(),
            false => format!("{}-optional", self.name),
        }
    }
}

/// Returns all headers, keyed by component name.
pub(super) fn all() -> Map<String, Value> {
    let described = |header: &HeaderSpec| json!({ "description": header.text, "required": header.always, "schema": { "type": header.kind } });
    ALL.iter().map(|header| (header.component(), described(header))).collect()
}

/// Returns references to these headers and to `X-Request-Id`, which every response has.
pub(super) fn references(headers: &[&HeaderSpec]) -> Value {
    let reference = |header: &&HeaderSpec| {
        let reference = format!("#/components/headers/{}", header.component());
        (header.name.to_owned(), json!({ "$ref": reference }))
    };
    Value::Object(headers.iter().chain(&[&REQUEST_ID]).map(reference).collect())
}

/// Returns the headers of error responses with this HTTP status.
pub(super) fn for_error_status(status: u16) -> &'static [&'static HeaderSpec] {
    match status {
        404 => &[&FILL],
        412 => &[&CURRENT_ETAG],
        429 | 503 => &[&RETRY_AFTER],
        _ => &[],
    }
}
