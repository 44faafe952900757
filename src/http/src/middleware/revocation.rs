//! Ends the requests that last long, once their user has been deleted or disabled. Other requests are only
//! checked when they arrive.

use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::Caller;
use quorate_cluster::ClusterNode;

use crate::problem::ApiResult;

/// Runs the handler of a request that waits, such as for a lock. A revocation drops it, as a client's
/// disconnection does.
pub(crate) async fn until_revoked(
    node: &ClusterNode,
    caller: &Caller,
    handler: impl Future<Output = ApiResult>,
) -> ApiResult {
    tokio::select! {
        biased;
        () = node.authenticator().revocation_of(caller) => Err(revoked().into()),
        response = handler => response,
    }
}

/// Returns a body that fails instead of sending a chunk after a revocation.
pub(crate) fn revocable_body(
    node: &ClusterNode,
    caller: Caller,
    chunks: impl Stream<Item = Result<Bytes>> + Send + 'static,
) -> Body {
    let authenticator = node.authenticator().clone();
    Body::from_stream(
        chunks.map(move |chunk| authenticator.refresh(&caller).map_err(|_| revoked()).and(chunk)),
    )
}

fn revoked() -> Error {
    Error::unknown(ErrorKind::Unauthenticated, "the user was deleted or disabled during this request")
}
