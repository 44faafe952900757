//! Tests that limit the number of allocations for one request, on the path from its connection to its
//! batch.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::task::Poll;

use futures_util::future::join_all;
use quorate_cluster::testing::TestCluster;
use quorate_telemetry::trace::Protocol;

use super::*;
use crate::Resp;

const CONNECTIONS: usize = 16;
const REQUESTS: usize = 8;

/// Returns the allocations for each request that concurrent connections make in their own tasks.
async fn allocations(shared: &RespShared, command: &'static str) -> usize {
    let frames: [Frame; 1] = [command.split(' ').map(Bytes::from).collect()];
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let connections = (0..CONNECTIONS).map(|_| {
        let client = shared.clients(ListenerKind::Standalone).register(addr, addr);
        let mut session = Session::new(client, ListenerKind::Standalone, &shared.config);
        let frames = &frames;
        let mut out = BytesMut::with_capacity(4096);
        trace::scope(Protocol::Resp, async move {
            for _ in 0..REQUESTS {
                assert_eq!(execute_run(shared, &mut session, frames, 0, &mut out).await, 1);
                assert_ne!(out[0], b'-', "{out:?}");
                out.clear();
            }
        })
    });
    let mut connections = Box::pin(join_all(connections));
    let mut count = 0;
    poll_fn(|cx| {
        let mut is_done = false;
        count +=
            allocation_counter::measure(|| is_done = connections.as_mut().poll(cx).is_ready()).count_total;
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    count as usize / (CONNECTIONS * REQUESTS)
}

/// An allocation and its release take about 100 instructions, which is almost 1 % of a `GET`.
#[tokio::test]
async fn request_makes_few_allocations() {
    // On a busy machine requests become slow, and their entries in the slow log would be counted.
    let mut cluster = TestCluster::of(1, |config| config.slow_log = 0).await;
    let node = cluster.at(1).clone();
    let resp = Resp::new(cluster.config(1).clone(), node.clone());
    let budgets = [
        ("SET k v", 4),
        ("SET k v EX 600", 4),
        ("GET k", 4),
        ("MSET a 1 b 2 c 3", 6),
        ("MGET a b c", 15),
        ("INCR n", 4),
        ("HSET h f v", 5),
        ("HGETALL h", 19),
    ];
    let mut counts = Vec::new();
    for (command, _) in budgets {
        // The first use of a command initialises tables and counters.
        allocations(&resp.shared, command).await;
        counts.push((command, allocations(&resp.shared, command).await));
    }
    node.shutdown().await;
    assert!(counts.iter().zip(budgets).all(|((_, count), (_, budget))| *count <= budget), "{counts:?}");
}
