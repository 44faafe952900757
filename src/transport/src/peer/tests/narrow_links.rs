//! Tests of *narrow* links, which carry small probes but not data, in virtual time. A node suspects such a
//! link when an *echo* call is overdue, and then tests it with a *burst* of full packets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::time::{Instant, sleep};

use super::super::options::Tuning;
use super::super::wire::memory_net::MemoryNet;
use super::super::{
    Lane, Net, Route, SimulatedListener, SimulatedNet, SimulatedStream, Transport, TransportConfig,
};
use super::harness::*;
use crate::limits::HEARTBEAT_DEFAULT;

const PACKET_BYTES: usize = 1_500;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// A connection stops for good at its first full packet.
    DropsFullPackets,
    /// Each connection carries this many bytes a second.
    Rate(u32),
    /// The connections that were opened before this time stop at their first call of more than 1,000 bytes.
    ForgetsConnections(Instant),
}

/// The faulty links, each with its two nodes.
type Faults = Arc<Mutex<Vec<([NodeId; 2], Fault)>>>;

/// One node's access to a network whose links can have faults. The port of a node is its id.
#[derive(Debug)]
struct FaultyNet {
    node: NodeId,
    net: MemoryNet,
    faults: Faults,
}

impl SimulatedNet for FaultyNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        let ends = [self.node, addr.parse::<SocketAddr>().unwrap().port().into()];
        let (far, faults) = (self.net.connect(addr), self.faults.clone());

        Box::pin(async move {
            let (from_far, to_far) = split(far.await?);
            let (near, middle) = duplex(64 << 10);
            let (from_near, to_near) = split(middle);
            tokio::spawn(async move {
                tokio::select! {
                    _ = carry(from_near, to_far, ends, &faults) => {}
                    _ = carry(from_far, to_near, ends, &faults) => {}
                }
            });
            Ok(Box::new(near) as _)
        })
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        self.net.listen(addr)
    }
}

/// Copies one direction of a connection, a packet at a time.
async fn carry(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    ends: [NodeId; 2],
    faults: &Faults,
) -> io::Result<()> {
    let opened = Instant::now();
    let mut packet = [0; PACKET_BYTES];
    loop {
        let bytes = input.read(&mut packet).await?;
        if bytes == 0 {
            return Ok(());
        }

        let is_this_link = |(link, _): &&([NodeId; 2], Fault)| ends.iter().all(|end| link.contains(end));
        let fault = faults.lock().iter().find(is_this_link).map(|(_, fault)| *fault);
        match fault {
            Some(Fault::DropsFullPackets) if bytes == PACKET_BYTES => std::future::pending().await,
            Some(Fault::ForgetsConnections(at)) if opened < at && bytes > 1_000 => {
                std::future::pending().await
            }
            Some(Fault::Rate(rate)) => sleep(Duration::from_secs(bytes as u64) / rate).await,
            _ => {}
        }
        output.write_all(&packet[..bytes]).await?;
    }
}

/// Starts nodes that know each other, and lets them measure their links. Node N is at index N - 1.
async fn start_nodes(count: u16) -> (Vec<Transport>, Faults) {
    let (net, faults) = (MemoryNet::default(), Faults::default());
    let mut nodes = Vec::new();
    for port in 1..=count {
        let node = port.into();
        let net = Net::Simulated(Arc::new(FaultyNet { node, net: net.clone(), faults: faults.clone() }));
        let listen = ([10, 0, 0, 1], port).into();
        let config = TransportConfig { node, listen, net, heartbeat: HEARTBEAT_DEFAULT };
        let transport = Transport::bind_with(config, Tuning::default()).await.unwrap();
        transport.set_cluster(7);
        transport.start_liveness().await.unwrap();
        transport.serve(echo());
        nodes.push(transport);
    }

    for (from, transport) in (1..).zip(&nodes) {
        for (to, peer) in (1..).zip(&nodes).filter(|(to, _)| *to != from) {
            introduce(transport, to, peer);
        }
    }
    sleep(Duration::from_secs(2)).await;
    (nodes, faults)
}

/// Sends 2 kB to node 2 ten times a second. Returns when the last call was sent that took over a second or
/// failed, counted from the start.
async fn last_failure(from: &Transport, lane: Lane, seconds: u32) -> Option<Duration> {
    let started = Instant::now();
    let mut calls = Vec::new();
    for _ in 0..10 * seconds {
        let (from, sent) = (from.clone(), started.elapsed());
        calls.push(tokio::spawn(async move {
            let call = from.call(2, lane, 0, Bytes::from(vec![7; 2_000]), Duration::from_secs(1));
            call.await.is_err().then_some(sent)
        }));
        sleep(Duration::from_millis(100)).await;
    }

    let mut last = None;
    for call in calls {
        last = last.max(call.await.unwrap());
    }
    last
}

fn route_to_two(nodes: &[Transport]) -> Route {
    nodes[0].links()[&2].route
}

#[tokio::test(start_paused = true)]
async fn narrow_link_is_relayed_until_it_carries_a_burst() {
    for lane in [Lane::Control, Lane::Bulk] {
        for fault in [Fault::DropsFullPackets, Fault::Rate(5_000)] {
            let (nodes, faults) = start_nodes(3).await;
            faults.lock().push(([1, 2], fault));

            // Small probes keep passing, so the route would flap if they were enough for a return.
            let failed = last_failure(&nodes[0], lane, 15).await;
            assert!(failed.is_some_and(|at| at < Duration::from_secs(2)), "{lane:?}, {fault:?}: {failed:?}");
            assert_eq!([route_to_two(&nodes), nodes[1].links()[&1].route], [Route::Relay(3); 2]);

            faults.lock().clear();
            sleep(Duration::from_secs(8)).await;
            assert_eq!([route_to_two(&nodes), nodes[1].links()[&1].route], [Route::Direct; 2]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn relay_with_a_narrow_hop_is_replaced() {
    for narrow_hop in [[1, 3], [3, 2]] {
        let (nodes, faults) = start_nodes(4).await;
        faults.lock().extend([([1, 2], Fault::DropsFullPackets), (narrow_hop, Fault::DropsFullPackets)]);

        let failed = last_failure(&nodes[0], Lane::Control, 10).await;
        assert!(failed < Some(Duration::from_secs(4)), "{narrow_hop:?}: {failed:?}");
        assert_eq!(route_to_two(&nodes), Route::Relay(4));
    }
}

#[tokio::test(start_paused = true)]
async fn connection_that_drops_everything_is_reopened_on_the_same_route() {
    let (nodes, faults) = start_nodes(3).await;
    faults.lock().push(([1, 2], Fault::ForgetsConnections(Instant::now())));

    let failed = last_failure(&nodes[0], Lane::Control, 3).await;
    assert!(failed.is_some_and(|at| at < Duration::from_secs(1)), "{failed:?}");
    assert_eq!(route_to_two(&nodes), Route::Direct);
}

#[tokio::test(start_paused = true)]
async fn large_value_on_a_modest_link_keeps_its_connection() {
    let (nodes, faults) = start_nodes(3).await;
    faults.lock().push(([1, 2], Fault::Rate(500_000)));
    let connects = nodes[0].stats().connects;

    let value = Bytes::from(vec![7; 2 << 20]);
    assert!(nodes[0].call(2, Lane::Control, 0, value, Duration::from_secs(60)).await.is_ok());
    assert_eq!(nodes[0].stats().connects, connects);
}

#[tokio::test(start_paused = true)]
async fn narrow_link_is_still_used_if_no_other_route_exists() {
    let (nodes, faults) = start_nodes(2).await;
    faults.lock().push(([1, 2], Fault::Rate(20_000)));
    let send = async || nodes[0].call(2, Lane::Control, 0, Bytes::from(vec![7; 100_000]), LONG * 4).await;

    // The first overdue echo reopens the connection. Later ones must not, or no large call would complete.
    assert!(send().await.is_err());
    sleep(Duration::from_secs(1)).await;
    assert!(send().await.is_ok());
    assert!(nodes[0].has_only_a_narrow_link_to(2));
    assert_eq!(nodes[0].unreachable_for(2), Duration::ZERO);
}

/// Regression test: the idle link between two followers was never tested, so they replaced their leader.
#[tokio::test(start_paused = true)]
async fn no_node_counts_as_impaired_while_all_links_are_found_narrow() {
    let (nodes, faults) = start_nodes(3).await;
    faults.lock().extend([[1, 2], [1, 3], [2, 3]].map(|link| (link, Fault::Rate(5_000))));
    let sender = nodes[0].clone();
    tokio::spawn(async move { last_failure(&sender, Lane::Control, 2).await });

    // The election acts only on a link that has been the only route for a while.
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        for follower in nodes[1..].iter().filter(|node| node.has_only_a_narrow_link_to(1)) {
            assert!(!follower.connectivity().is_impaired(1, &[1, 2, 3].into()));
        }
    }
    assert!(nodes[1].has_only_a_narrow_link_to(3));
}

/// Regression test: a relay was chosen before its hops had been tested, and abandoned again. Each change of
/// route lost the data in flight, so followers missed their heartbeats and replaced their leader.
#[tokio::test(start_paused = true)]
async fn route_stays_direct_while_all_links_are_found_narrow() {
    let (nodes, faults) = start_nodes(3).await;

    // The hops of the relay pass the first part of a burst, so their test outlasts the delay of a reroute.
    faults.lock().push(([1, 2], Fault::Rate(5_000)));
    faults.lock().extend([[1, 3], [2, 3]].map(|link| (link, Fault::Rate(40_000))));
    let sender = nodes[0].clone();
    tokio::spawn(async move { last_failure(&sender, Lane::Control, 2).await });

    for _ in 0..200 {
        sleep(Duration::from_millis(50)).await;
        for node in &nodes {
            let links = node.links();
            assert!(links.values().all(|link| link.route == Route::Direct), "{links:?}");
        }
    }
    assert!(nodes[0].has_only_a_narrow_link_to(2));
}
