//! The headers of answers.

use serde_json::{Map, Value, json};

/// A header of an answer.
#[derive(Debug)]
pub(super) struct DescribedHeader {
    name: &'static str,
    text: &'static str,
    /// Whether the header is in every answer that lists it.
    always: bool,
    /// The JSON type of the header's value.
    kind: &'static str,
}

const fn always(name: &'static str, kind: &'static str, text: &'static str) -> DescribedHeader {
    DescribedHeader { name, text, always: true, kind }
}

const fn sometimes(name: &'static str, kind: &'static str, text: &'static str) -> DescribedHeader {
    DescribedHeader { name, text, always: false, kind }
}

const REQUEST_ID: DescribedHeader =
    always("X-Request-Id", "string", "The request's id: the client's, when it is sane, or a new one");
pub(super) const GROUP: DescribedHeader = always("X-Quorate-Group", "integer", "The group that owns the key");
pub(super) const TIME: DescribedHeader =
    always("X-Quorate-Time-Ms", "integer", "Group time of the answer, ms; deadlines are of this clock");
pub(super) const CONSISTENCY: DescribedHeader =
    always("X-Quorate-Consistency", "string", "How the answer was read: linearizable, lease or local");
pub(super) const STALENESS: DescribedHeader = sometimes(
    "X-Quorate-Staleness-Ms",
    "integer",
    "How old a read that is not linearizable may be, ms; absent while nothing has confirmed the replica",
);
pub(super) const ETAG: DescribedHeader = always("ETag", "string", "The entry's version in double quotes");
pub(super) const FILL: DescribedHeader =
    sometimes("X-Quorate-Fill", "integer", "The token of the turn to fetch the key, with `fill=`");
pub(super) const CURRENT_ETAG: DescribedHeader =
    sometimes("ETag", "string", "The version the key has, in double quotes");
pub(super) const CACHE_STATUS: DescribedHeader =
    always("Cache-Status", "string", "Hit or miss, and the seconds left (RFC 9211)");
pub(super) const CACHE_CONTROL: DescribedHeader = sometimes(
    "Cache-Control",
    "string",
    "`max-age` with the seconds left; absent when the entry never expires",
);
pub(super) const AGE: DescribedHeader = always("Age", "integer", "Seconds since the entry was written");
pub(super) const NOSNIFF: DescribedHeader = always("X-Content-Type-Options", "string", "`nosniff`");
pub(super) const TYPE: DescribedHeader = sometimes(
    "X-Quorate-Type",
    "string",
    "`hash`, `list`, `set`, `zset` or `stream`; absent when the key holds none of these",
);
pub(super) const LOCATION: DescribedHeader = always("Location", "string", "Where to go on");
const RETRY_AFTER: DescribedHeader = always("Retry-After", "integer", "Seconds to wait before trying again");

const ALL: [&DescribedHeader; 15] = [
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

impl DescribedHeader {
    /// Returns the header's name among the components. A header may have two forms.
    fn component(&self) -> String {
        match self.always {
            true => self.name.to_owned(),
            false => format!("{}-optional", self.name),
        }
    }
}

/// Returns every header, by its name among the components.
pub(super) fn all() -> Map<String, Value> {
    let described = |header: &DescribedHeader| json!({ "description": header.text, "required": header.always, "schema": { "type": header.kind } });
    ALL.iter().map(|header| (header.component(), described(header))).collect()
}

/// Returns references to these headers, and to the one that every answer has.
pub(super) fn references(headers: &[&DescribedHeader]) -> Value {
    let reference = |header: &&DescribedHeader| {
        let reference = format!("#/components/headers/{}", header.component());
        (header.name.to_owned(), json!({ "$ref": reference }))
    };
    Value::Object(headers.iter().chain(&[&REQUEST_ID]).map(reference).collect())
}

/// Returns the headers of problems with this status.
pub(super) fn of_problem(status: u16) -> &'static [&'static DescribedHeader] {
    match status {
        404 => &[&FILL],
        412 => &[&CURRENT_ETAG],
        429 | 503 => &[&RETRY_AFTER],
        _ => &[],
    }
}
