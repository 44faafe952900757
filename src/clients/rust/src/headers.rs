//! The names of the HTTP API's own headers.

use std::str::FromStr;

use hyper::header::{HeaderMap, HeaderName};

/// The header that says whether the response came from the cache (RFC 9211).
pub(crate) const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The header of a release that follows a cancelled wait, and may overtake its attempt. It is not named
/// `X-Quorate-*`, because a node refuses such a header if it does not know it.
pub(crate) const CANCELLED_WAIT: HeaderName = HeaderName::from_static("quorate-cancelled-wait");
/// The header with the id of the node's cluster. In a request, it makes a node of another cluster refuse.
pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-quorate-cluster-id");
/// The response header with the cluster time.
pub(crate) const CLUSTER_TIME: HeaderName = HeaderName::from_static("x-quorate-cluster-time-ms");
/// The header with a lock's name and fencing token. The write succeeds only while the lock has that token.
pub(crate) const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");
/// The header with the namespace of the lock in [`FENCE`], if the write is in another one.
pub(crate) const FENCE_NAMESPACE: HeaderName = HeaderName::from_static("x-quorate-fence-namespace");
/// The header with the token of a fill lease, the exclusive right to load a missing key.
pub(crate) const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The header with a key that cannot travel in the path, in base64.
pub(crate) const KEY: HeaderName = HeaderName::from_static("x-quorate-key");
/// The header that carries the cursor of a watch (HTML standard, "server-sent events").
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The response header that says whether every request with this idempotency key gets this result.
pub(crate) const STORED: HeaderName = HeaderName::from_static("x-quorate-stored");
/// The header with the cluster time after which the cluster refuses a write with an idempotency key.
pub(crate) const VALID_UNTIL: HeaderName = HeaderName::from_static("x-quorate-valid-until-ms");

/// Returns the value of a header, or `None` if it is missing or malformed.
pub(crate) fn parse<T: FromStr>(headers: &HeaderMap, name: &HeaderName) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
