//! Quorate's extension commands: fill leases, invalidation, idempotency keys and fenced locks.

use crate::support::{Cluster, Redis};

async fn clients() -> (Cluster, Redis, Redis) {
    let cluster = Cluster::of(3).await;
    let [one, other] = [0, 1].map(|node| Redis::connect(cluster.servers[node].resp));
    let (one, other) = (one.await, other.await);
    (cluster, one, other)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_fetches_a_missing_key() {
    let (_cluster, mut one, mut other) = clients().await;
    assert_eq!(one.call("CACHE.GET k").await, "nil");
    let lease = one.call("CACHE.GET k FILL 30000").await;
    let token =
        lease.strip_prefix("[nil, :").and_then(|rest| rest.strip_suffix(']')).expect(&lease).to_owned();
    assert_eq!(other.call("CACHE.GET k FILL 30000").await, "[nil, nil]");
    let set = format!("CACHE.SET k Ann PX 60000 FILL {token}");
    let (waited, set) = tokio::join!(other.call("CACHE.GET k FILL 30000 WAIT 30000"), one.call(&set));
    assert_eq!((waited.as_str(), set.as_str()), ("[\"Ann\", :0]", "+OK"));
    assert_eq!(one.call(&format!("CACHE.SET k old FILL {token}")).await, "nil");
    assert_eq!(one.call("CACHE.GET k").await, other.call("GET k").await);
    for wrong in ["CACHE.GET k WAIT 1", "CACHE.GET k FILL", "CACHE.SET k v PX", "CACHE.SET k v EX 1"] {
        assert_eq!(one.call(wrong).await, "-ERR syntax error", "{wrong}");
    }
    for wrong in ["CACHE.GET k FILL 0", "CACHE.GET k FILL 1 WAIT x", "CACHE.SET k v PX 0"] {
        assert_eq!(one.call(wrong).await, "-ERR value is not an integer or out of range", "{wrong}");
    }
    one.call("RPUSH l a").await;
    assert!(one.call("CACHE.GET l").await.starts_with("-WRONGTYPE "));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidation_negative_caching_and_idempotent_writes() {
    let (_cluster, mut one, mut other) = clients().await;
    assert_eq!(one.call("CACHE.SET user:1 Ann TAGS 2 red blue").await, "+OK");
    assert_eq!(one.call("CACHE.SET user:2 Bob TAGS 1 blue PX 60000").await, "+OK");
    assert_eq!(other.call("CACHE.INVALIDATE TAG red green").await, "+OK");
    assert_eq!(one.call("MGET user:1 user:2").await, "[nil, \"Bob\"]");
    assert_eq!(one.call("SETNX user:1 Eve").await, ":1");
    assert_eq!(other.call("CACHE.INVALIDATE PREFIX user:").await, "+OK");
    assert_eq!(one.call("EXISTS user:1 user:2").await, ":0");
    assert_eq!(one.call("CACHE.ABSENT user:3 PX 60000").await, "+OK");
    assert_eq!(other.call("CACHE.GET user:3 FILL 1000").await, "[nil, :0]");
    for _ in 0..2 {
        assert_eq!(one.call("CACHE.ONCE a INCR hits").await, ":1");
        assert_eq!(other.call("CACHE.ONCE b RPUSH queue x y").await, ":2");
    }
    assert!(one.call("CACHE.ONCE a INCRBY hits 5").await.contains("already used for a different request"));
    for wrong in ["CACHE.ONCE c GET hits", "CACHE.ONCE c EVAL return(1) 0", "CACHE.ONCE c MSET a 1 b 2 c 3"] {
        assert!(one.call(wrong).await.starts_with('-'), "{wrong}");
    }
    for wrong in
        ["CACHE.SET k v TAGS 2 a", "CACHE.INVALIDATE TAG", "CACHE.INVALIDATE ALL x", "CACHE.ABSENT k FILL 1"]
    {
        assert!(one.call(wrong).await.starts_with("-ERR "), "{wrong}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_owner_at_a_time() {
    let (_cluster, mut one, mut other) = clients().await;
    let fence = one.call("LOCK.ACQUIRE job a 60000").await;
    assert!(fence.starts_with(':'), "{fence}");
    assert_eq!(one.call("LOCK.ACQUIRE job a 60000").await, fence);
    assert_eq!(other.call("LOCK.ACQUIRE job b 60000").await, "nil");
    assert_eq!(other.call("LOCK.RELEASE job b").await, ":0");
    let (next, released) =
        tokio::join!(other.call("LOCK.ACQUIRE job b 60000 WAIT 30000"), one.call("LOCK.RELEASE job a"));
    assert_eq!(released, ":1");
    assert!(next[1..].parse::<u64>().unwrap() > fence[1..].parse().unwrap(), "{next} after {fence}");
    assert_eq!(one.call("LOCK.ACQUIRE job a 0").await, "-ERR value is not an integer or out of range");
    one.call("MULTI").await;
    assert_eq!(one.call("LOCK.RELEASE job a").await, "-ERR Command not allowed inside a transaction");
}
