//! Large values, and requests with many keys, with default settings.

use crate::support::{Cluster, Redis, eventually, request};

/// A value of this size does not fit into one log entry.
const VALUE_BYTES: usize = 2_500_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn large_values_are_accepted_through_any_node() {
    let cluster = Cluster::of(3).await;
    let value = "v".repeat(VALUE_BYTES);
    let mut subscriber = Redis::connect(cluster.servers[0].resp).await;
    subscriber.call("SUBSCRIBE news").await;
    let writes = [
        (format!("SET string {value}"), "+OK"),
        (format!("HSET hash f {value}"), ":1"),
        (format!("XADD stream 1-1 f {value}"), "\"1-1\""),
        (format!("MSET a {value} b 1 c 1"), "+OK"),
        (format!("EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 script {value}"), "+OK"),
        ("SETBIT bits 10000000 1".to_owned(), ":0"),
    ];
    for (server, (command, expected)) in cluster.servers.iter().cycle().zip(writes) {
        assert_eq!(Redis::connect(server.resp).await.call(&command).await, expected, "{command:.20}");
    }
    let mut redis = Redis::connect(cluster.servers[1].resp).await;
    for read in ["GETDEL string", "HGET hash f", "GET a", "GET script"] {
        assert!(redis.call(read).await == format!("\"{value}\""), "{read}");
    }
    redis.call(&format!("PUBLISH news {value}")).await;
    let message = request(&format!("message news {value}"));
    assert!(subscriber.read_exact(message.len()).await == message);
    cluster.stop().await;
}

/// Apart from `WATCH`, this is what Django's `set_many` sends.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn transactions_are_not_limited_by_their_number_of_commands() {
    const KEYS: usize = 10_001;
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let keys: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
    assert_eq!(redis.call(&format!("WATCH {}", keys.join(" "))).await, "+OK");
    let mut requests = [request("MULTI"), request(&format!("MSET {} v", keys.join(" v ")))].concat();
    for key in &keys {
        requests.extend(request(&format!("EXPIRE {key} 600")));
    }
    redis.send(&requests).await;
    assert_eq!(redis.read_reply().await, "+OK");
    for _ in 0..=KEYS {
        assert_eq!(redis.read_reply().await, "+QUEUED");
    }
    let reply = redis.call("EXEC").await;
    assert!(reply == format!("[+OK{}]", ", :1".repeat(KEYS)), "{reply:.200}");
    assert_eq!(redis.call(&format!("DEL {}", keys.join(" "))).await, format!(":{KEYS}"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn value_that_cannot_fit_into_memory_is_refused() {
    let cluster = Cluster::single_with(|config| config.memory_max = 8 << 20).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    // The memory limit applies once the group knows its eviction policy.
    eventually("the write is refused", async || {
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        let reply = redis.call(&format!("SET large {}", "v".repeat(9 << 20))).await;
        reply.starts_with("-OOM").then_some(())
    })
    .await;
    assert_eq!(redis.call("SET small 1").await, "+OK");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn evictable_value_above_the_share_of_its_group_is_refused() {
    // The value fits into the node, but not into one of its two groups.
    let cluster = Cluster::single_with(|config| (config.groups, config.memory_max) = (2, 8 << 20)).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("CONFIG SET maxmemory-policy volatile-s3-fifo").await, "+OK");
    assert_eq!(redis.call("SET {a}small 1").await, "+OK");
    let reply = redis.call(&format!("SET {{a}}large {} EX 600", "v".repeat(4 << 20))).await;
    assert!(reply.starts_with("-OOM") && reply.contains("4194304 bytes"), "{reply}");
    assert!(reply.contains("--memory-max"), "{reply}");
    assert_eq!(redis.call("EXISTS {a}small {a}large").await, ":1");
    cluster.stop().await;
}
