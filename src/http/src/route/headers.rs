//! The response headers of the API, as the OpenAPI document describes them.
#![cfg_attr(not(test), expect(dead_code, reason = "only the generator reads a description"))]

/// A response header.
#[derive(Debug)]
pub(crate) struct HeaderSpec {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
    /// Whether the header is present in every response that lists it.
    pub(crate) always: bool,
    /// The JSON type of the header's value.
    pub(crate) kind: &'static str,
}

const fn always(name: &'static str, kind: &'static str, text: &'static str) -> HeaderSpec {
    HeaderSpec { name, text, always: true, kind }
}

const fn sometimes(name: &'static str, kind: &'static str, text: &'static str) -> HeaderSpec {
    HeaderSpec { name, text, always: false, kind }
}

pub(crate) const REQUEST_ID: HeaderSpec = always(
    "X-Request-Id",
    "string",
    "The request id: the client's if it is valid, otherwise a generated one",
);
pub(crate) const GROUP: HeaderSpec = always("X-Quorate-Group", "integer", "The group that owns the key");
pub(crate) const TIME: HeaderSpec = always(
    "X-Quorate-Time-Ms",
    "integer",
    "Group time of the response, in milliseconds. Expiry times use this clock",
);
pub(crate) const CLUSTER_TIME: HeaderSpec = sometimes(
    "X-Quorate-Cluster-Time-Ms",
    "integer",
    "The cluster time, as Unix time in milliseconds, from which `X-Quorate-Valid-Until-Ms` is computed. \
     Absent until the node has reached the meta group",
);
pub(crate) const CLUSTER_ID: HeaderSpec = sometimes(
    "X-Quorate-Cluster-Id",
    "string",
    "The id of the node's cluster, as in `/v1/topology`. Absent until the node has joined a cluster",
);
pub(crate) const STORED: HeaderSpec = sometimes(
    "X-Quorate-Stored",
    "boolean",
    "Whether every copy of the request gets this result. If not, the response describes only this attempt. \
     Absent if the request has no `Idempotency-Key`",
);
pub(crate) const CONSISTENCY: HeaderSpec =
    always("X-Quorate-Consistency", "string", "The consistency level used: linearizable, lease or local");
pub(crate) const STALENESS: HeaderSpec = sometimes(
    "X-Quorate-Staleness-Ms",
    "integer",
    "Maximum staleness of a non-linearizable read, in milliseconds. Absent if the replica's freshness has \
     not been confirmed yet",
);
pub(crate) const ETAG: HeaderSpec = always("ETag", "string", "The entry's version in double quotes");
pub(crate) const FILL: HeaderSpec = sometimes(
    "X-Quorate-Fill",
    "integer",
    "The fill token, if `fill=` was given and the client was granted the lease to fetch the key",
);
pub(crate) const CURRENT_ETAG: HeaderSpec =
    sometimes("ETag", "string", "The key's current version in double quotes");
pub(crate) const CACHE_STATUS: HeaderSpec =
    always("Cache-Status", "string", "Hit or miss, and the remaining TTL in seconds (RFC 9211)");
pub(crate) const NOSNIFF: HeaderSpec = always("X-Content-Type-Options", "string", "`nosniff`");
pub(crate) const TYPE: HeaderSpec = sometimes(
    "X-Quorate-Type",
    "string",
    "`hash`, `list`, `set`, `zset` or `stream`. Absent if the value is not a collection",
);
pub(crate) const LOCATION: HeaderSpec = always("Location", "string", "The URL to request next");
pub(crate) const RETRY_AFTER: HeaderSpec =
    always("Retry-After", "integer", "Seconds to wait before trying again");

/// The headers of every response that a group has served.
pub(crate) const GROUP_HEADERS: &[&HeaderSpec] = &[&GROUP, &TIME, &CONSISTENCY];
pub(crate) const WRITTEN_HEADERS: &[&HeaderSpec] = &[&GROUP, &TIME, &CONSISTENCY, &ETAG];
pub(crate) const HIT_HEADERS: &[&HeaderSpec] =
    &[&GROUP, &TIME, &CONSISTENCY, &STALENESS, &ETAG, &CACHE_STATUS, &FILL];
/// The headers that the router adds to every response to a request with an idempotency key.
pub(crate) const IDEMPOTENCY_HEADERS: &[&HeaderSpec] = &[&STORED, &CLUSTER_TIME];
