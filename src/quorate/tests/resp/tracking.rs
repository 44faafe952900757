//! Client-side caching with `CLIENT TRACKING`.

use std::time::Duration;

use quorate_primitives::key::Key;
use tokio::time::timeout;

use crate::support::{Cluster, Redis, eventually, request};

/// A generous timeout for an invalidation message.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Opens a RESP3 connection with tracking enabled.
async fn tracking(cluster: &Cluster, node: usize, options: &str) -> Redis {
    let mut redis = Redis::connect(cluster.servers[node].resp).await;
    redis.call("hello 3").await;
    assert_eq!(redis.call(&format!("client tracking on{options}")).await, "+OK");
    redis
}

async fn receive(redis: &mut Redis) -> String {
    timeout(TIMEOUT, redis.read_reply()).await.expect("a message comes")
}

#[tokio::test(flavor = "multi_thread")]
async fn client_receives_invalidations_for_keys_it_has_read() {
    let cluster = Cluster::of(3).await;
    let mut reader = tracking(&cluster, 0, "").await;
    let mut writer = Redis::connect(cluster.servers[1].resp).await;
    for key in ["a", "b", "c"] {
        writer.call(&format!("set {key} 1")).await;
    }
    assert_eq!(reader.call("get a").await, "\"1\"");
    assert_eq!(reader.call("mget b nosuch").await, "[\"1\", nil]");

    // The reader has not read `c`, so this write must cause no message before those below.
    writer.call("set c 2").await;
    for (change, key) in [("set a 2", "a"), ("del b", "b"), ("lpush nosuch x", "nosuch")] {
        writer.call(change).await;
        assert_eq!(receive(&mut reader).await, format!("push [\"invalidate\", [\"{key}\"]]"));
    }
    // After one invalidation the key is no longer tracked.
    writer.call("set a 3").await;
    assert_eq!(reader.call("get a").await, "\"3\"");
    writer.call("pexpire a 1").await;
    assert_eq!(receive(&mut reader).await, "push [\"invalidate\", [\"a\"]]");
    reader.call("get c").await;
    writer.call("flushall").await;
    assert_eq!(receive(&mut reader).await, "push [\"invalidate\", nil]");
    assert_eq!(reader.call("ping").await, "+PONG");
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_client_receives_invalidations() {
    let cluster = Cluster::of(1).await;
    let mut reader = tracking(&cluster, 0, "").await;
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    reader.call("get a").await;
    reader.send(&request("blpop queue 0")).await;
    let blocked = async || writer_sees_blocked(&cluster).await.then_some(());
    eventually("the command waits", blocked).await;
    writer.call("set a 1").await;
    assert_eq!(receive(&mut reader).await, "push [\"invalidate\", [\"a\"]]");
    writer.call("rpush queue x").await;
    assert_eq!(receive(&mut reader).await, "[\"queue\", \"x\"]");
}

async fn writer_sees_blocked(cluster: &Cluster) -> bool {
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("info clients").await.contains("blocked_clients:1")
}

#[tokio::test(flavor = "multi_thread")]
async fn own_writes_invalidate_unless_noloop() {
    let cluster = Cluster::of(3).await;
    let mut writer = Redis::connect(cluster.servers[1].resp).await;
    for options in ["", " noloop", " bcast noloop"] {
        let mut reader = tracking(&cluster, 0, options).await;
        reader.call("get own").await;
        reader.call("get other").await;
        reader.send(&request("set own 1")).await;
        if options.is_empty() {
            assert_eq!(receive(&mut reader).await, "push [\"invalidate\", [\"own\"]]");
        }
        assert_eq!(reader.read_reply().await, "+OK");
        writer.call("set other 1").await;
        assert_eq!(receive(&mut reader).await, "push [\"invalidate\", [\"other\"]]", "{options}");
        assert_eq!(reader.call("client tracking off").await, "+OK");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn tracking_clients_are_disconnected_when_quorum_is_lost() {
    let mut cluster = Cluster::of_with(3, |config| config.tracking_timeout = 5000).await;
    let mut reader = tracking(&cluster, 0, "").await;
    reader.call("get a").await;
    for server in cluster.servers.drain(1..) {
        server.stop().await;
    }
    let ended = timeout(TIMEOUT, reader.try_read_reply()).await.expect("the connection ends");
    assert_eq!(ended, None);
}

/// Sends commands as one pipeline. Returns the invalidations that arrive before the last reply.
async fn invalidations_before_reply(redis: &mut Redis, commands: &[&str]) -> Vec<String> {
    redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<u8>>()).await;
    let mut invalidations = Vec::new();
    let mut replies = 0;
    while replies < commands.len() {
        let received = receive(redis).await;
        assert!(!received.starts_with('-'), "{commands:?}: {received}");
        if received.starts_with("push") {
            invalidations.push(received);
        } else {
            replies += 1;
        }
    }
    invalidations
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn invalidation_for_own_write_arrives_before_the_reply() {
    let cluster = Cluster::of(3).await;
    // The keys `a`, `b` and `c` are in different groups.
    let writes: [&[&str]; 13] = [
        &["set KEY new"],
        &["append KEY new"],
        &["del KEY"],
        &["pexpire KEY 100000"],
        &["mset a new b new c new"],
        &["rpush list 1", "sort list store KEY"],
        &["get KEY", "ping", "set other 1", "set KEY new"],
        &["multi", "ping", "set a new", "set b new", "set c new", "exec"],
        &["multi", "append KEY new", "strlen KEY", "exec"],
        &["eval redis.call('set',KEYS[1],'new') 1 KEY"],
        &["eval redis.call('set','a',1);redis.call('set','b',1);redis.call('set','c',1) 1 other"],
        &["cache.invalidate prefix KEY"],
        &["flushall"],
    ];
    for (node, options) in [(0, ""), (1, " bcast"), (2, " optout")] {
        let mut redis = tracking(&cluster, node, options).await;
        for (write, key) in writes.iter().zip(["a", "b", "c"].iter().cycle().skip(node)) {
            // `PING` comes after any invalidation that follows the previous reply.
            invalidations_before_reply(
                &mut redis,
                &[&format!("set {key} old"), &format!("get {key}"), "ping"],
            )
            .await;
            let write: Vec<String> =
                write.iter().map(|command| command.replace(" KEY", &format!(" {key}"))).collect();
            let write: Vec<&str> = write.iter().map(String::as_str).collect();
            let received = invalidations_before_reply(&mut redis, &write).await;
            let covers_key = |push: &String| push.contains(&format!("\"{key}\"")) || push.ends_with("nil]");
            assert!(received.iter().any(covers_key), "{write:?} with{options}, key {key}: {received:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_value_in_a_transaction_reply_is_invalidated_after_it() {
    let cluster = Cluster::single().await;
    for options in ["", " bcast"] {
        let mut redis = tracking(&cluster, 0, options).await;
        invalidations_before_reply(&mut redis, &["multi", "ping", "get a", "set a new", "exec"]).await;
        assert_eq!(redis.call("ping").await, "push [\"invalidate\", [\"a\"]]", "{options}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn optout_tracks_every_read_of_a_pipeline() {
    let cluster = Cluster::single().await;
    let mut redis = tracking(&cluster, 0, " optout").await;
    invalidations_before_reply(&mut redis, &["client caching no", "get a", "get b", "get c"]).await;
    let received = invalidations_before_reply(&mut redis, &["set a 1", "set c 1"]).await;
    assert_eq!(received, ["push [\"invalidate\", [\"c\"]]"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_node_that_misses_a_group_does_not_keep_a_stale_key() {
    let cluster = Cluster::single_with(|config| {
        config.groups = 2;
        config.tracking_timeout = 2_000;
    })
    .await;
    let node = &cluster.servers[0].node;
    let mut reader = tracking(&cluster, 0, "").await;
    assert_eq!(reader.call("get a").await, "nil");

    // Give the node a copy of the cluster metadata that lacks the group of `a`, as if it had not learned of
    // that group yet.
    let mut older = (*node.requests().router.metadata().unwrap()).clone();
    older.groups.remove(&node.group_of(&Key::new(0, b"a").unwrap()).unwrap());
    node.requests().router.replace_metadata(&older);
    assert_eq!(Redis::connect(cluster.servers[0].resp).await.call("set a 1").await, "+OK");
    let message = timeout(TIMEOUT, reader.try_read_reply()).await.expect("an invalidation or a disconnect");
    assert!(message.as_ref().is_none_or(|message| message.contains("invalidate")), "{message:?}");
}
