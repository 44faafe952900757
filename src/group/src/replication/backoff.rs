//! Exponential backoff for replication to an unreachable node. It ends as soon as the node is back.
//!
//! openraft's own backoff is fixed when it starts. So a failed request waits here before openraft learns of
//! the failure, and openraft's backoff stays short.
//!
//! The failure detector ([`Transport::health`]) may be wrong, so no delay exceeds [`RECONNECT_BACKOFF_MAX`].
//! Heartbeats and votes are never delayed.

use quorate_primitives::NodeId;
use quorate_transport::peer::{PeerState, Transport};
use tokio::time::timeout;

use crate::limits::{RECONNECT_BACKOFF, RECONNECT_BACKOFF_MAX};

/// Waits until an unreachable node is back, but no longer than it has already been down, so the delays
/// double.
pub(crate) async fn until_back(transport: &Transport, node: NodeId) {
    let health = transport.health(node).filter(|health| health.state != PeerState::Alive);
    let Some(down_for) = health.map(|health| health.time_in_state()) else { return };
    let back = async {
        let mut changes = transport.watch_health();
        while transport.health(node).is_some_and(|health| health.state != PeerState::Alive) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    // Ignore the timeout: the next attempt shows whether the node is reachable again.
    let _ = timeout(down_for.clamp(RECONNECT_BACKOFF, RECONNECT_BACKOFF_MAX), back).await;
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;
    use std::time::Duration;

    use quorate_transport::peer::{CallOrigin, Handler, Net, Responder, TransportConfig};
    use tokio::time::Instant;

    use super::*;

    const DOWN: NodeId = 2;
    const LONG: Duration = Duration::from_secs(15);

    async fn transport(node: NodeId, listen: SocketAddr, net: Net) -> Transport {
        let heartbeat = quorate_transport::limits::HEARTBEAT_DEFAULT;
        let transport = Transport::bind(TransportConfig { node, listen, net, heartbeat }).await.unwrap();
        transport.serve(Arc::new(Nothing));
        transport
    }

    /// Returns a transport that finds node 2 down.
    async fn without_peer(net: Net) -> Transport {
        let here = transport(1, (Ipv4Addr::LOCALHOST, 0).into(), net).await;
        here.set_peer(DOWN, "127.0.0.1:1");
        await_state(&here, PeerState::Down).await;
        here
    }

    /// Waits until the failure detector reports this state for node 2.
    async fn await_state(here: &Transport, state: PeerState) {
        let mut changes = here.watch_health();
        while here.health(DOWN).is_none_or(|health| health.state != state) {
            timeout(LONG, changes.changed()).await.expect("the state changes").unwrap();
        }
    }

    #[tokio::test]
    async fn backoff_grows_with_downtime() {
        let here = without_peer(Net::Tcp).await;
        let mut pauses = Vec::new();
        for _ in 0..4 {
            let started = Instant::now();
            until_back(&here, DOWN).await;
            pauses.push(started.elapsed());
        }
        assert!(pauses[0] >= RECONNECT_BACKOFF && pauses[3] >= 3 * RECONNECT_BACKOFF, "{pauses:?}");
    }

    #[cfg(feature = "simulation")]
    #[tokio::test(start_paused = true)]
    async fn backoff_ends_when_the_node_is_back() {
        let network = quorate_transport::peer::memory_net::MemoryNet::default();
        let here = without_peer(network.net()).await;

        // After this downtime, only the node's return can end the pause before `RECONNECT_BACKOFF_MAX`.
        tokio::time::sleep(RECONNECT_BACKOFF_MAX).await;
        let started = Instant::now();
        let pause = async {
            until_back(&here, DOWN).await;
            started.elapsed()
        };
        let comeback = async {
            tokio::time::sleep(RECONNECT_BACKOFF).await;
            let there = transport(DOWN, ([10, 0, 0, 2], 1).into(), network.net()).await;
            there.set_peer(1, &here.local_addr().to_string());
            await_state(&here, PeerState::Alive).await;
            (started.elapsed(), there)
        };

        let (paused_for, (back_after, _there)) = tokio::join!(pause, comeback);
        assert!(back_after < RECONNECT_BACKOFF_MAX, "{back_after:?}");
        assert_eq!(paused_for, back_after);
    }

    /// A handler that never responds.
    struct Nothing;

    impl Handler for Nothing {
        fn handle(&self, _: CallOrigin, _: u8, _: bytes::Bytes, _: Responder) {}
    }
}
