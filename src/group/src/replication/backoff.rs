//! Pauses between attempts to reach a node that is down: they grow, and end as soon as the node is back.
//!
//! openraft pauses too before it makes its next request, but for a time that is fixed when the pause begins. So requests wait
//! here before openraft learns that the node could not be reached, and openraft's own pause stays short.
//!
//! Relies on the transport's view of the node ([`Transport::health`]). That may be wrong, so no pause is longer than
//! [`RECONNECT_BACKOFF_MAX`]. Heartbeats and votes never wait here.

use quorate_base::NodeId;
use tokio::time::timeout;

use quorate_common::limits::{RECONNECT_BACKOFF, RECONNECT_BACKOFF_MAX};
use quorate_net::transport::{PeerState, Transport};

/// Waits until a node that could not be reached is back, but no longer than it has been down already: so the pauses double.
pub(crate) async fn until_back(transport: &Transport, node: NodeId) {
    let health = transport.health(node).filter(|health| health.state != PeerState::Alive);
    let Some(down_for) = health.map(|health| health.lasts()) else { return };
    let back = async {
        let mut changes = transport.watch_health();
        while transport.health(node).is_some_and(|health| health.state != PeerState::Alive) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    // The next attempt shows whether it is back.
    let _ = timeout(down_for.clamp(RECONNECT_BACKOFF, RECONNECT_BACKOFF_MAX), back).await;
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;
    use quorate_net::transport::{AnswerSender, From, Handler, Net, TransportConfig};

    const DOWN: NodeId = 2;
    const LONG: Duration = Duration::from_secs(15);

    async fn transport(node: NodeId) -> Transport {
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let pulse = quorate_common::limits::pulse(50);
        Transport::bind(TransportConfig { node, listen, net: Net::Tcp, pulse }).await.unwrap()
    }

    /// Returns a transport that finds node 2 down.
    async fn without_peer() -> Transport {
        let here = transport(1).await;
        here.serve(Arc::new(Nothing));
        here.set_peer(DOWN, "127.0.0.1:1");
        let mut changes = here.watch_health();
        while here.health(DOWN).is_none_or(|health| health.state != PeerState::Down) {
            tokio::time::timeout(LONG, changes.changed()).await.expect("it is down").unwrap();
        }
        here
    }

    #[tokio::test]
    async fn a_pause_is_as_long_as_the_node_has_been_down() {
        let here = without_peer().await;
        let mut pauses = Vec::new();
        for _ in 0..4 {
            let began = Instant::now();
            until_back(&here, DOWN).await;
            pauses.push(began.elapsed());
        }
        assert!(pauses[0] >= RECONNECT_BACKOFF && pauses[3] >= 3 * RECONNECT_BACKOFF, "{pauses:?}");
    }

    #[tokio::test]
    async fn a_pause_ends_when_the_node_is_back() {
        let here = without_peer().await;
        let there = transport(DOWN).await;
        there.set_peer(1, &here.local_addr().to_string());
        there.serve(Arc::new(Nothing));
        let back = async {
            while here.health(DOWN).is_some_and(|health| health.state != PeerState::Alive) {
                until_back(&here, DOWN).await;
            }
        };
        assert!(tokio::time::timeout(LONG, back).await.is_ok(), "{:?}", here.health(DOWN));
    }

    /// Leaves every call unanswered.
    struct Nothing;

    impl Handler for Nothing {
        fn handle(&self, _: From, _: u8, _: bytes::Bytes, _: AnswerSender) {}
    }
}
