//! A lock gets the TTL that its owner has requested, or is refused. No TTL policy shortens it.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::{MirroredState, RequestContext, StateRank};
use quorate_primitives::time::GroupTime;
use tokio::time::Instant;

use crate::support::{Cluster, Namespace, Redis, request};

const REASON: &str = "the lock's TTL of 600000 ms exceeds the namespace's maximum TTL of 60000 ms; request a \
                      shorter TTL, or raise the namespace's --ttl-max";
const MAXIMUM: &str = r#"{"ttl_max_ms":60000}"#;

async fn configure(namespace: &Namespace, settings: &str) {
    namespace.client.patch("/v1/namespaces/$ns", settings).await.json(200);
}

async fn ttl_ms(redis: &mut Redis, key: &str) -> i64 {
    redis.call(&format!("PTTL {key}")).await[1..].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_above_the_maximum_ttl_is_refused() {
    let namespace = Namespace::new().await;
    configure(&namespace, MAXIMUM).await;
    let mut redis = namespace.redis().await;
    let refusal = format!("-ERR {REASON}");

    assert_eq!(redis.call("LOCK.ACQUIRE job a 600000").await, refusal);
    assert_eq!(redis.call("LOCK.ACQUIRE job a 600000 WAIT 60000").await, refusal);
    let response =
        namespace.client.put("/v1/locks/$ns/job?wait=60s", r#"{"owner":"a","ttl_ms":600000}"#).await;
    assert_eq!(response.not_applied(422, "invalid-value")["detail"], REASON);

    // Most of these keys are in other groups than the lock.
    for other in ["{job}x", "a", "b", "c"] {
        for command in ["MULTI", &format!("SET {other} 1"), "LOCK.ACQUIRE job a 600000"] {
            redis.call(command).await;
        }
        assert_eq!(redis.call("EXEC").await, format!("[+OK, {refusal}]"));
    }
    assert!(
        redis.call("EVAL return(redis.call('LOCK.ACQUIRE','job','a',600000)) 0").await.starts_with("-ERR")
    );
    assert_eq!(redis.call("EXISTS lock:job").await, ":0");

    // The maximum itself is allowed, and a rival is refused instead of waiting in vain.
    assert!(redis.call("LOCK.ACQUIRE job a 60000").await.starts_with(':'));
    assert_eq!(redis.call("LOCK.ACQUIRE job b 600000 WAIT 60000").await, refusal);

    // The maximum still shortens `SET NX`, and does not apply to fill leases.
    assert_eq!(redis.call("SET lock:plain a NX PX 600000").await, "+OK");
    assert!(ttl_ms(&mut redis, "lock:plain").await <= 60_000);
    configure(&namespace, r#"{"ttl_max_ms":1}"#).await;
    assert!(redis.call("CACHE.GET k FILL 60000").await.starts_with("[nil, :"));
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_maximum_ttl_does_not_shorten_a_lock() {
    let namespace = Namespace::new().await;
    configure(&namespace, r#"{"default_ttl_ms":1000,"ttl_jitter_percent":50}"#).await;
    let mut redis = namespace.redis().await;
    let fence = redis.call("LOCK.ACQUIRE job a 600000").await;
    configure(&namespace, MAXIMUM).await;

    assert_eq!(redis.call("LOCK.ACQUIRE job a 600000").await, format!("-ERR {REASON}"));
    for command in [
        "PEXPIRE lock:job 900000",
        "PERSIST lock:job",
        "GETEX lock:job PX 900000",
        "EVAL return(redis.call('PEXPIRE',KEYS[1],900000)) 1 lock:job",
        "EVAL return(redis.call('SET',KEYS[1],redis.call('GET',KEYS[1]),'KEEPTTL')) 1 lock:job",
    ] {
        assert!(!redis.call(command).await.starts_with('-'), "{command}");
        let left_ms = ttl_ms(&mut redis, "lock:job").await;
        assert!((540_000..=600_000).contains(&left_ms), "{command}: {left_ms}");
    }

    // The owner can continue with a TTL that is allowed.
    assert_eq!(redis.call("LOCK.ACQUIRE job a 60000").await, fence);
    assert!(ttl_ms(&mut redis, "lock:job").await <= 60_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_refuses_a_waiter_after_the_maximum_ttl_is_lowered() {
    let cluster = Cluster::of(3).await;
    let mut owner = Redis::connect(cluster.servers[0].resp).await;
    owner.call("LOCK.ACQUIRE job a 600000").await;
    let mut waiters = Vec::new();
    for server in &cluster.servers {
        let mut waiter = Redis::connect(server.resp).await;
        waiter.send(&request("LOCK.ACQUIRE job b 600000 WAIT 60000")).await;
        waiters.push(waiter);
    }

    cluster.client(0).patch("/v1/namespaces/default", MAXIMUM).await.json(200);
    assert_eq!(owner.call("LOCK.RELEASE job a").await, ":1");

    for waiter in &mut waiters {
        assert_eq!(waiter.read_reply().await, format!("-ERR {REASON}"));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_outlives_its_copy_in_a_mirrored_cluster() {
    let cluster = Cluster::single().await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    redis.call("LOCK.ACQUIRE job a 600000").await;
    redis.call("SET plain v PX 600000").await;

    // The other cluster reports this state for a copy that has expired there.
    let other = Bytes::from_static(b"other");
    let rank = StateRank { time_ms: GroupTime::from_ms(u64::MAX / 2), cluster: other.clone(), version: 0 };
    let absent = |key: &'static str| (Bytes::from(key), MirroredState::Absent(Some(rank.clone()), 0));
    let states = vec![absent("lock:job"), absent("plain")];
    let deadline = Instant::now() + Duration::from_secs(60);
    server.node.mirror().merge("default", &other, states, RequestContext::internal(deadline)).await.unwrap();

    assert_eq!(redis.call("EXISTS plain").await, ":0");
    assert_eq!(redis.call("LOCK.ACQUIRE job b 1000").await, "nil");
    cluster.stop().await;
}
