//! A client's wait at the leader of a group, if the leader is another node. Blocking commands and locks wait
//! in this way.
//!
//! One RPC lasts as long as the wait, but at most `REMOTE_BLOCK_MAX`, because a deposed leader may not notice
//! that it was deposed. A second RPC tells the leader that the client has left.

use std::time::Duration;

use bytes::Bytes;
use quorate_group::wire;
use quorate_primitives::codec::put_value;
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::{Lane, Service};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::limits::{ADMIN_RPC_TIMEOUT, REMOTE_BLOCK_MAX};
use crate::routing::Router;

/// Sends a request to wait for at most `limit`. Returns the response, or `None` if the leader fails or is
/// replaced, because it cannot report what happens at its successor.
pub(super) async fn wait_at(
    router: &Router,
    group: GroupId,
    leader: NodeId,
    service: Service,
    request: &impl Serialize,
    limit: Duration,
) -> Option<Bytes> {
    // The extra second lets the response arrive when the leader ends the wait at the limit.
    let within = limit + Duration::from_secs(1);
    router.call_leader(&[group], leader, service, encode(request), within).await.ok()
}

/// Sends the request that ends a wait, in the background. If it is lost, the wait ends at its limit.
pub(super) fn end_at(router: &Router, leader: NodeId, service: Service, request: &impl Serialize) {
    let Ok(runtime) = Handle::try_current() else { return };
    let transport = router.storage.transport.clone();
    let body = encode(request);
    runtime
        .spawn(async move { transport.call(leader, Lane::Control, service, body, ADMIN_RPC_TIMEOUT).await });
}

/// Runs the wait of a client of `peer`, for at most `limit`. Returns `false` if that node fails first.
pub(super) async fn wait_for(
    router: &Router,
    peer: NodeId,
    limit: Duration,
    woken: impl Future<Output = ()>,
) -> bool {
    tokio::select! {
        biased;
        () = router.await_disconnect(peer) => false,
        () = woken => true,
        () = sleep(limit.min(REMOTE_BLOCK_MAX)) => true,
    }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    wire::encode(|out| put_value(out, message))
}
