//! Transport tests on a simulated network.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::super::identity::handshake::Hello;
use super::super::options::{CHALLENGE_TIMEOUT, HELLO_BYTES_MAX};
use super::super::wire::connection::FrameReader;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::wire::memory_net::MemoryNet;
use super::super::wire::network_backend::PeerStream;
use super::super::{CallError, Lane, Transport, TransportConfig};
use super::harness::{HELLO, call, echo};

const TIMEOUT: Duration = Duration::from_secs(5);

async fn bind(node: u64, network: &MemoryNet) -> std::io::Result<Transport> {
    let listen = SocketAddr::from(([10, 0, 0, node as u8], 4200));
    let transport = Transport::bind(TransportConfig {
        node,
        listen,
        net: network.net(),
        heartbeat: crate::limits::HEARTBEAT_DEFAULT,
    })
    .await?;
    transport.serve(echo());
    Ok(transport)
}

#[tokio::test]
async fn calls_travel_over_any_network() {
    let network = MemoryNet::default();
    let one = bind(1, &network).await.unwrap();
    let two = bind(2, &network).await.unwrap();
    one.set_peer(2, &two.local_addr().to_string());
    assert_eq!(call(&one, 2, "over").await.unwrap(), "over");
    let large = Bytes::from(vec![7; 3 << 20]);
    let response = one.call(2, Lane::Bulk, 0, large.clone(), TIMEOUT).await.unwrap();
    assert_eq!(response, large, "more than the pipe holds");
    let addr = two.local_addr().to_string();
    assert_eq!(one.call_addr(&addr, 0, "seed".into(), TIMEOUT).await.unwrap(), "seed");

    assert!(bind(2, &network).await.is_err(), "the address is taken");
    two.shutdown().await;
    let gone = one.call_addr(&addr, 0, "seed".into(), TIMEOUT).await;
    assert!(matches!(gone, Err(CallError::NotSent(_))), "{gone:?}");
    let again = bind(2, &network).await.unwrap();

    // Calls fail until node 1 has reconnected.
    while call(&one, 2, "again").await.is_err() {
        tokio::task::yield_now().await;
    }
    again.shutdown().await;
}

/// Connects to `member` as a process of node 9, which never responds to a challenge. Returns the connection
/// and how long its welcome has taken.
async fn admit(network: &MemoryNet, member: &Transport, process: u64) -> (PeerStream, Duration) {
    let started = Instant::now();
    let mut stream = network.net().connect(&member.local_addr().to_string()).await.unwrap();
    let hello = PeerFrame::control(FrameKind::Hello, Hello { process, ..HELLO }.to_bytes());
    stream.write_all(&hello.to_bytes()).await.unwrap();

    let response = FrameReader::default().read(&mut stream, HELLO_BYTES_MAX).await.unwrap();
    assert_eq!(response.kind, FrameKind::Welcome);
    (stream, started.elapsed())
}

#[tokio::test(start_paused = true)]
async fn restart_waits_only_while_its_predecessor_is_connected_and_for_at_most_a_second() {
    let network = MemoryNet::default();
    let member = bind(2, &network).await.unwrap();
    member.set_cluster(HELLO.cluster);
    let (first, waited) = admit(&network, &member, 1).await;
    assert_eq!(waited, Duration::ZERO);

    let (second, waited) = admit(&network, &member, 2).await;
    assert_eq!((waited, CHALLENGE_TIMEOUT), (Duration::from_secs(1), Duration::from_secs(1)));
    assert_eq!(admit(&network, &member, 2).await.1, Duration::ZERO, "its other lanes do not wait again");

    let closed_after = Duration::from_millis(300);
    let close = async {
        tokio::time::sleep(closed_after).await;
        drop((first, second));
    };
    assert_eq!(tokio::join!(admit(&network, &member, 3), close).0.1, closed_after);
}

#[tokio::test]
async fn name_stands_for_its_addresses_of_one_family() {
    let network = MemoryNet::default();
    let node = bind(1, &network).await.unwrap();
    let resolve = async |added: &[&str]| {
        for addr in added {
            network.add_to_name("nodes:4200", addr.parse().unwrap());
        }
        node.resolve("nodes:4200", TIMEOUT).await.unwrap()
    };

    let of_other_family = resolve(&["[fd00::1]:4200", "[fd00::2]:4200"]).await;
    assert_eq!(of_other_family, ["nodes:4200 at [fd00::1]:4200", "nodes:4200 at [fd00::2]:4200"]);
    assert_eq!(resolve(&["10.0.0.1:4200"]).await, ["nodes:4200"]);
    assert_eq!(
        resolve(&["10.0.0.2:4200"]).await,
        ["nodes:4200 at 10.0.0.1:4200", "nodes:4200 at 10.0.0.2:4200"]
    );
}
