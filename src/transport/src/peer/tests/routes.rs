//! Calls over a relay and over reverse connections. A link is broken by giving a node a wrong address for its
//! peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::super::options::Tuning;
use super::super::{CallError, Handler, Net, Route, Transport, TransportConfig};
use super::harness::*;

async fn start_probing(node: u64, handler: Arc<dyn Handler>) -> Transport {
    start_probing_on(Net::Tcp, node, handler).await
}

pub(super) async fn start_probing_on(net: Net, node: u64, handler: Arc<dyn Handler>) -> Transport {
    let heartbeat = crate::limits::HEARTBEAT_DEFAULT;
    let config = TransportConfig { node, listen: any_port(), net, heartbeat };
    let transport = Transport::bind_with(config, Tuning::default()).await.unwrap();
    transport.set_cluster(7);
    transport.start_liveness().await.unwrap();
    transport.serve(handler);
    transport
}

/// Returns a listener that never accepts, as the address of a peer behind a firewall.
pub(super) async fn break_link(from: &Transport, to: u64) -> TcpListener {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    from.set_peer(to, &listener.local_addr().unwrap().to_string());
    listener
}

pub(super) async fn await_route(from: &Transport, to: u64, route: Route) {
    let deadline = Instant::now() + LONG;
    while from.links()[&to].route != route || !from.reaches(to) {
        assert!(Instant::now() < deadline, "{route:?} was not chosen: {:?}", from.connectivity());
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn relayed_call_names_its_sender_and_only_its_receiver_responds() {
    let ((at_two, mut calls), (at_relay, mut relay_calls)) = (collect(), collect());
    let one = start_probing(1, echo()).await;
    let two = start_probing(2, at_two).await;
    let relay = start_probing(3, at_relay).await;
    let _firewalls = (break_link(&one, 2).await, break_link(&two, 1).await);
    for (id, node) in [(1, &one), (2, &two)] {
        introduce(node, 3, &relay);
        introduce(&relay, id, node);
    }
    await_route(&one, 2, Route::Relay(3)).await;

    let respond = async {
        let (from, body, responder) = calls.recv().await.unwrap();
        assert!(from.node == 1 && from.in_cluster);
        responder.send(body);
    };
    assert_eq!(tokio::join!(call(&one, 2, "hello"), respond).0, Ok(Bytes::from("hello")));
    assert!(relay_calls.try_recv().is_err());

    let stop_relay = async {
        let pending = calls.recv().await;
        relay.shutdown().await;
        pending
    };
    let (in_flight, _) = tokio::join!(call(&one, 2, "arrives"), stop_relay);
    assert!(matches!(in_flight, Err(CallError::Lost(_))), "{in_flight:?}");
    let later = call(&one, 2, "later").await;
    assert!(matches!(later, Err(CallError::NotSent(_))), "{later:?}");
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn node_that_accepts_no_connections_serves_calls_over_its_own() {
    let one = start_probing(1, echo()).await;
    let two = start_probing(2, membership()).await;
    let _firewall = break_link(&one, 2).await;
    introduce(&two, 1, &one);
    await_route(&one, 2, Route::Reverse).await;
    assert_eq!(call(&one, 2, "").await, Ok(Bytes::from("true")));
    introduce(&one, 2, &two);
    await_route(&one, 2, Route::Direct).await;
}

/// Regression test for the simulator's seed 1798986960010 of the profile `liveness`. The request for a
/// reverse connection can only travel on the relayed one that the other node has opened.
#[tokio::test]
#[ignore = "slow: waits for two changes of route"]
async fn node_that_accepts_no_connections_serves_calls_through_a_relay() {
    let one = start_probing(1, echo()).await;
    let two = start_probing(2, echo()).await;
    let relay = start_probing(3, echo()).await;
    let _firewalls = (break_link(&one, 2).await, break_link(&two, 1).await, break_link(&relay, 1).await);
    introduce(&one, 3, &relay);
    introduce(&two, 3, &relay);
    introduce(&relay, 2, &two);
    await_route(&one, 2, Route::Relay(3)).await;
    await_route(&two, 1, Route::Reverse).await;
    assert_eq!(call(&two, 1, "hello").await, Ok(Bytes::from("hello")));
}
