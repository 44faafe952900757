//! Tests whether the direct link to a peer carries full packets at a useful rate, by sending a *burst* of
//! them in both directions (`docs/design/transport.md`). A link that fails the test is *narrow*: it passes
//! small probes, but not data. The route table requests the test, and then avoids a narrow link.
//!
//! The burst has a connection of its own, because a link that drops large packets blocks that connection
//! permanently. It is sent only after a fault, so a healthy cluster sends none.

use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::NodeId;
use tokio::time::timeout;

use super::routes::BurstResult;
use crate::limits::scaled;
use crate::peer::Lane;
use crate::peer::calls::dial::{FirstHop, dial, exchange};
use crate::peer::context::TransportContext;
use crate::peer::health::failure_detector::FailureDetector;
use crate::peer::identity::handshake::Hello;
use crate::peer::options::{
    BURST_BYTES, BURST_DIAL_TIMEOUT, BURST_FIRST_BYTES, BURST_ROUND_TRIPS, BURST_TIMEOUT,
};
use crate::peer::wire::frame::{FrameKind, PeerFrame};

/// Tests the direct link to `node` at `addr`, and records the result in the route table.
pub(crate) async fn test_link(
    context: Arc<TransportContext>,
    detector: Arc<FailureDetector>,
    node: NodeId,
    addr: String,
) {
    // The peer's periodic status messages, which are also the probes, show whether it has been running
    // during the test. So request them in every heartbeat interval.
    detector.monitor(&context);
    let mut result = send_burst(&context, node, &addr).await;

    let is_stalled = detector.traffic.is_either_end_stalled(&context);
    let mut routes = context.status.routes();

    // A timeout is not the link's fault if an event loop was blocked, or if the small probes got no
    // response either.
    if result == BurstResult::Failed && (is_stalled || !routes.has_fresh_probe(node)) {
        result = BurstResult::Inconclusive;
    }

    let was_narrow = routes.link(node).is_narrow;
    routes.record_burst(node, result);
    drop(routes);

    match (was_narrow, result) {
        (false, BurstResult::Failed) => tracing::warn!(
            node,
            "the link to a peer carries probes but not data; check its MTU and its bandwidth"
        ),
        (true, BurstResult::Passed) => tracing::info!(node, "the link to a peer carries data again"),
        _ => {}
    }
}

async fn send_burst(context: &TransportContext, node: NodeId, addr: &str) -> BurstResult {
    let round_trips = BURST_ROUND_TRIPS * context.status.routes().probed_round_trip(node);
    let within = |limit| scaled(limit, context.heartbeat) + round_trips;

    // The certificates of a TLS handshake fill packets too, so a handshake that hangs fails the test.
    let (hop, hello) = (FirstHop::direct(addr), Hello::new(context, Lane::Bulk, node));
    let mut connection =
        match timeout(within(BURST_DIAL_TIMEOUT), dial(context, &hop, FrameKind::Hello, hello)).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(_)) => return BurstResult::Inconclusive,
            Err(_) => return BurstResult::Failed,
        };

    // A few packets go first, because the whole burst would occupy a very narrow link for many seconds.
    for bytes in [BURST_FIRST_BYTES, BURST_BYTES] {
        // The peer's transport responds to an `Echo` with the same body, which tests the other direction.
        let echo = PeerFrame::control(FrameKind::Echo, Bytes::from(vec![0; bytes]));
        match timeout(within(BURST_TIMEOUT), exchange(&mut connection, addr, echo)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return BurstResult::Inconclusive,
            Err(_) => return BurstResult::Failed,
        }
    }
    BurstResult::Passed
}
