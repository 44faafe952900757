//! Heavy reads, which are expensive reads that run on a copy-on-write view of the map and stream their
//! reply. Also many clients that are blocked on one key.

use std::collections::BTreeSet;

use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_redis_server::limits::BLOCKED_CLIENTS_ACTIVE_MAX;

use crate::support::{Cluster, Namespace, Redis, request};

/// Returns sorted elements that fill several pieces of a reply.
fn elements() -> Vec<String> {
    (0..20).map(|number| format!("{number:02}{}", "x".repeat(HEAVY_READ_BYTES / 2))).collect()
}

fn array<'a>(elements: impl Iterator<Item = &'a String>) -> String {
    format!("[{}]", elements.map(|element| format!("\"{element}\"")).collect::<Vec<_>>().join(", "))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn heavy_reads_keep_their_pipeline_order_with_and_without_a_local_replica() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let elements = elements();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for (score, element) in elements.iter().enumerate() {
        assert_eq!(redis.call(&format!("RPUSH list {element}")).await, format!(":{}", score + 1));
        assert_eq!(redis.call(&format!("ZADD zset {score} {element}")).await, ":1");
    }
    let last = &elements[19];
    let script = [
        ("SET a 1".to_owned(), "+OK".to_owned()),
        ("LRANGE list 0 -1".to_owned(), array(elements.iter())),
        ("LLEN list".to_owned(), ":20".to_owned()),
        ("RPOP list".to_owned(), format!("\"{last}\"")),
        ("LRANGE list 1 -1".to_owned(), array(elements[1..19].iter())),
        (format!("RPUSH list {last}"), ":20".to_owned()),
        (format!("LPOS list {last}"), ":19".to_owned()),
        ("ZREVRANGE zset 0 -1".to_owned(), array(elements.iter().rev())),
        ("ZUNION 1 zset".to_owned(), array(elements.iter())),
        ("ZSCAN zset 0 COUNT 100 MATCH *x?xxxy*".to_owned(), "[\"0\", []]".to_owned()),
        ("GET a".to_owned(), "\"1\"".to_owned()),
    ];
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        redis.send(&script.iter().flat_map(|(command, _)| request(command)).collect::<Vec<_>>()).await;
        for (at, (_, expected)) in script.iter().enumerate() {
            let reply = redis.read_reply().await;
            assert!(reply == *expected, "command {at}: {reply:.100}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streamed_reply_is_unaffected_by_later_writes() {
    let namespace = Namespace::new().await;
    let elements = elements();
    let mut writer = namespace.redis().await;
    for element in &elements {
        writer.call(&format!("RPUSH list {element}")).await;
    }
    let mut reader = namespace.redis().await;
    reader.send(&request("LRANGE list 0 -1")).await;
    let expected = request(&elements.join(" "));

    // Once the array header has arrived, the reply has begun.
    assert_eq!(reader.read_exact(5).await, b"*20\r\n");
    assert_eq!(writer.call("LSET list 19 x").await, "+OK");
    assert_eq!(writer.call("DEL list").await, ":1");
    assert!(reader.read_exact(expected.len() - 5).await == expected[5..]);
    assert_eq!(reader.call("EXISTS list").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_in_a_long_queue_of_blocked_clients_gets_one_element() {
    let namespace = Namespace::new().await;

    // Only `BLOCKED_CLIENTS_ACTIVE_MAX` clients of a node wait at the leader. The others queue on their own
    // node.
    let count = 3 * BLOCKED_CLIENTS_ACTIVE_MAX;
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut client = namespace.redis().await;
        client.send(&request("BLPOP jobs 0")).await;
        clients.push(client);
    }
    let mut producer = namespace.redis().await;
    assert_eq!(producer.call("BLPOP jobs 0.05").await, "nil", "a queued client still times out");
    let jobs: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    assert_eq!(producer.call(&format!("RPUSH jobs {}", jobs.join(" "))).await, format!(":{count}"));
    let mut replies = BTreeSet::new();
    for client in &mut clients {
        replies.insert(client.read_reply().await);
    }
    assert_eq!(replies.len(), count);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_consumer_in_a_long_queue_learns_that_its_stream_was_deleted() {
    let namespace = Namespace::new().await;
    let mut admin = namespace.redis().await;
    assert_eq!(admin.call("XGROUP CREATE s g $ MKSTREAM").await, "+OK");
    let mut clients = Vec::new();
    for _ in 0..2 * BLOCKED_CLIENTS_ACTIVE_MAX {
        let mut client = namespace.redis().await;
        client.send(&request("XREADGROUP GROUP g c BLOCK 0 STREAMS s >")).await;
        clients.push(client);
    }
    assert_eq!(admin.call("XREADGROUP GROUP g c BLOCK 200 STREAMS s >").await, "nil");
    assert_eq!(admin.call("DEL s").await, ":1");
    for client in &mut clients {
        let reply = client.read_reply().await;
        assert!(reply.starts_with('-'), "{reply}");
    }
}
