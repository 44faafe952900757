//! The order in which subscribers receive the messages of concurrent transactions.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use crate::support::{Cluster, Redis};

const WRITERS: usize = 6;
const ROUNDS: usize = 15;

#[derive(Clone, Copy)]
enum Writer {
    OneGroup,
    /// Also writes keys that spread over the groups, and differ between writers.
    CrossGroup,
    Script,
    ScriptInMulti,
}

/// Increments `counter` and publishes `name` atomically. Returns the counter, which is the commit order.
async fn increment_and_publish(redis: &mut Redis, writer: Writer, name: &str) -> usize {
    if let Writer::Script = writer {
        let script = "redis.call('PUBLISH', 'news', ARGV[1]) return redis.call('INCR', KEYS[1])";
        let reply = redis.call_args(&["EVAL", script, "1", "counter", name]).await;
        return reply[1..].parse().expect(&reply);
    }
    redis.call("MULTI").await;
    match writer {
        Writer::ScriptInMulti => {
            redis.call_args(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "counter"]).await
        }
        _ => redis.call("INCR counter").await,
    };
    redis.call(&format!("PUBLISH news {name}")).await;
    if let Writer::CrossGroup = writer {
        redis.call(&format!("MSET a{name} 1 b{name} 1 c{name} 1")).await;
    }
    let reply = redis.call("EXEC").await;
    let replies: Vec<&str> = reply.trim_matches(['[', ']']).split(", ").collect();

    // `PUBLISH` reaches the subscriber on each of the three nodes.
    assert_eq!(replies.get(1), Some(&":3"), "{reply}");
    replies[0][1..].parse().expect(&reply)
}

async fn check_order(writers: &[Writer]) {
    let cluster = Cluster::of_with(3, |config| config.groups = 3).await;
    let mut subscribers = Vec::new();
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        redis.call("SUBSCRIBE news").await;
        subscribers.push(redis);
    }
    let committed = join_all((0..WRITERS).map(|index| {
        let addr = cluster.servers[index % 3].resp;
        let writer = writers[index % writers.len()];
        async move {
            let mut redis = Redis::connect(addr).await;
            let mut committed = Vec::new();
            for round in 0..ROUNDS {
                let name = format!("{index}-{round}");
                committed.push((increment_and_publish(&mut redis, writer, &name).await, name));
            }
            committed
        }
    }));
    let committed: BTreeMap<usize, String> = committed.await.into_iter().flatten().collect();
    assert_eq!(committed.len(), WRITERS * ROUNDS);

    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    // The connection changes its own watched key, so this transaction aborts, and its message must not
    // arrive.
    for command in ["WATCH counter", "INCR counter", "MULTI", "INCR counter", "PUBLISH news aborted"] {
        redis.call(command).await;
    }
    assert_eq!(redis.call("EXEC").await, "nil");
    assert_eq!(redis.call("PUBLISH news end").await, ":3");
    for subscriber in &mut subscribers {
        for name in committed.values().map(String::as_str).chain(["end"]) {
            let message = subscriber.read_reply().await;
            assert!(message.contains(&format!("\"{name}\"")), "expected {name}, got {message}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn single_group_transactions_publish_in_commit_order() {
    check_order(&[Writer::OneGroup]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn cross_group_transactions_publish_in_commit_order() {
    check_order(&[Writer::CrossGroup, Writer::OneGroup]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn scripts_and_transactions_publish_in_commit_order() {
    check_order(&[Writer::Script, Writer::OneGroup, Writer::ScriptInMulti, Writer::Script]).await;
}
