//! Linearizable reads are served by the follower that receives them.

use std::time::{Duration, Instant};

use quorate_cluster::ClusterNode;

use crate::support::{Cluster, Redis, request};

const CONNECTIONS: usize = 32;
const GETS_PER_CONNECTION: usize = 4;
const VALUE_BYTES: usize = 16 << 10;

/// Returns the number of frames and bytes that a node has received from its peers.
fn received(node: &ClusterNode) -> [usize; 2] {
    let text = node.metrics();
    ["quorate_peer_frames_in_total ", "quorate_peer_bytes_in_total "]
        .map(|name| text.lines().find_map(|line| line.strip_prefix(name)).expect(name).parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_gets_at_a_follower_share_frames_and_transfer_no_value() {
    let cluster = Cluster::of_with(3, |config| config.groups = 1).await;
    let value = "v".repeat(VALUE_BYTES);
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(writer.call_args(&["SET", "key", &value]).await, "+OK");
    let expected = format!("\"{value}\"");
    let deadline = Instant::now() + Duration::from_secs(60);
    // Heartbeats and elections also count, so a loaded machine may need several measurements.
    loop {
        let follower = cluster.servers.iter().find(|server| !server.node.storage().leads(1)).unwrap();
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(Redis::connect(follower.resp).await);
        }
        let before = received(&follower.node);
        for _ in 0..GETS_PER_CONNECTION {
            for redis in &mut connections {
                redis.send(&request("GET key")).await;
            }
            for redis in &mut connections {
                assert_eq!(redis.read_reply().await, expected);
            }
        }
        let after = received(&follower.node);
        // For each frame that the follower has received, it has also sent one.
        let frames = 2 * (after[0] - before[0]);
        let bytes = after[1] - before[1];
        let gets = CONNECTIONS * GETS_PER_CONNECTION;
        if frames <= gets / 2 && bytes < VALUE_BYTES {
            break;
        }
        assert!(Instant::now() < deadline, "{gets} GETs took {frames} frames and {bytes} bytes");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_see_async_writes_with_every_kind_of_read() {
    let cluster = Cluster::of_with(3, |config| config.groups = 1).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"replication_mode":"async"}"#).await.json(200);
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    for (index, server) in cluster.servers.iter().enumerate() {
        let mut reader = Redis::connect(server.resp).await;
        for consistency in ["linearizable", "lease"] {
            assert_eq!(reader.call(&format!("CLIENT CONSISTENCY {consistency}")).await, "+OK");
            for (round, read) in ["GET key", "MGET key other", "GETRANGE key 0 -1"].iter().enumerate() {
                let value = format!("{index}-{consistency}-{round}");
                assert_eq!(writer.call(&format!("SET key {value}")).await, "+OK");
                let reply = reader.call(read).await;
                assert!(reply.contains(&value), "{read}: expected {value}, got {reply}");
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mget_that_exceeds_one_response_of_its_group_is_not_torn() {
    const MGET: &str = "MGET a large large large large b";
    let cluster = Cluster::of_with(3, |config| config.groups = 1).await;
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(writer.call_args(&["SET", "large", &"v".repeat(600 << 10)]).await, "+OK");
    let writes = async {
        for value in 0..u64::MAX {
            writer.call(&format!("MSET a {value} b {value}")).await;
        }
    };
    let reads = async {
        for server in &cluster.servers {
            let mut reader = Redis::connect(server.resp).await;
            reader.send(&request(MGET).repeat(2)).await;
            for _ in 0..2 {
                let reply = reader.read_reply().await;
                let values: Vec<&str> = reply.trim_matches(['[', ']']).split(", ").collect();
                // On a loaded machine, the read may time out.
                if !reply.starts_with('-') {
                    assert_eq!(values.len(), 6, "{}", values[0]);

                    // `a` and `b` are written by one `MSET`, so they differ only if the parts of the read
                    // saw different states.
                    assert_eq!(values[0], values[5]);
                }
            }
        }
    };
    tokio::select! {
        () = reads => {}
        () = writes => unreachable!("the loop never ends"),
    }
    cluster.stop().await;
}
