//! Tests of the quick rate between two transports. They run in virtual time, so all counts are exact.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::super::options::Tuning;
use super::super::wire::memory_net::MemoryNet;
use super::super::{PeerState, Transport, TransportConfig};
use super::harness::{echo, introduce};
use crate::limits::{HEARTBEAT_DEFAULT, QUICK_RATE_KEPT};

const SECOND: Duration = Duration::from_secs(1);

/// Returns nodes 1 and 2, once they have measured their link.
async fn pair() -> [Transport; 2] {
    let network = MemoryNet::default();
    let start = async |node: u8| {
        let listen = ([10, 0, 0, node], 4200).into();
        let config =
            TransportConfig { node: node.into(), listen, net: network.net(), heartbeat: HEARTBEAT_DEFAULT };
        let transport = Transport::bind_with(config, Tuning::default()).await.unwrap();
        transport.set_cluster(7);
        transport.start_liveness().await.unwrap();
        transport.serve(echo());
        transport
    };
    let (one, two) = (start(1).await, start(2).await);
    introduce(&one, 2, &two);
    introduce(&two, 1, &one);
    sleep(10 * SECOND + Duration::from_millis(10)).await;
    [one, two]
}

async fn frames_in_two_seconds(from: &Transport) -> u64 {
    let before = from.stats().frames_out;
    sleep(2 * SECOND).await;
    from.stats().frames_out - before
}

#[tokio::test(start_paused = true)]
async fn quick_rate_adds_forty_frames_a_second_and_ends_without_a_lapse() {
    let [one, two] = pair().await;
    let idle = frames_in_two_seconds(&one).await;
    let health = two.watch_health();

    one.use_quick_rate(2);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(frames_in_two_seconds(&one).await, idle + 80);

    sleep(QUICK_RATE_KEPT).await;
    assert_eq!(frames_in_two_seconds(&one).await, idle);
    assert!(!health.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn silent_peer_lapses_while_it_still_counts_as_alive() {
    let [one, two] = pair().await;
    let mut health = two.watch_health();
    one.use_quick_rate(2);
    sleep(SECOND + Duration::from_millis(1)).await;

    one.shared.peers.remove(&one.shared.context, 2);
    let silent_since = Instant::now();
    health.wait_for(|_| two.has_lapsed(1)).await.unwrap();
    assert_eq!(silent_since.elapsed(), Duration::from_millis(124));
    assert_eq!(two.health(1).unwrap().state, PeerState::Alive);
}

#[tokio::test(start_paused = true)]
async fn urgent_report_does_not_wait_for_a_heartbeat() {
    let [one, two] = pair().await;
    let published_at = Instant::now();
    one.publish_report(Bytes::from("news"));
    one.send_report_now();

    two.watch_reports().wait_for(|reports| reports[&1] == "news").await.unwrap();
    assert_eq!(published_at.elapsed(), Duration::ZERO);
}
