//! Code that clears a cache releases no lock.

use crate::support::{Cluster, Namespace, Redis};

/// With three groups, these names put a lock into each.
const LOCKS: [&str; 3] = ["{a}", "{b}", "{c}"];
const VALUE: &str = r#"{"owner":"ann","fence":1}"#;
/// Each way to clear a database, as a list of commands.
const CLEARS: [&[&[&str]]; 9] = [
    &[&["FLUSHDB"]],
    &[&["FLUSHALL", "ASYNC"]],
    &[&["CACHE.INVALIDATE", "PREFIX", ""]],
    &[&["CACHE.INVALIDATE", "PREFIX", "loc"]],
    &[&["MULTI"], &["FLUSHDB"], &["EXEC"]],
    &[&["MULTI"], &["GET", "lock:{a}"], &["FLUSHALL"], &["EXEC"]],
    &[&["EVAL", "return redis.call('FLUSHDB')", "0"]],
    &[&["EVAL", "return redis.call('FLUSHALL')", "0"]],
    &[&["EVAL", "redis.call('PEXPIRE', KEYS[1], 700000) return redis.call('FLUSHDB')", "1", "lock:{b}"]],
];

async fn acquire_all(redis: &mut Redis, owner: &str) -> Vec<String> {
    let mut replies = Vec::new();
    for name in LOCKS {
        replies.push(redis.call(&format!("LOCK.ACQUIRE {name} {owner} 600000")).await);
    }
    replies
}

async fn run(redis: &mut Redis, commands: &[&[&str]]) {
    for command in commands {
        let reply = redis.call_args(command).await;
        assert!(!reply.starts_with('-') && reply != "nil", "{command:?}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flushes_and_invalidations_remove_everything_except_locks() {
    let cluster = Cluster::with_groups(1, 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let fences = acquire_all(&mut redis, "ann").await;

    for clear in CLEARS {
        // These are a cached value in a lock's slot, a Redlock's lock, and a mirror's copy of a lock.
        let others: [&[&str]; 3] = [
            &["SET", "local{a}", "v"],
            &["SET", "lock:redlock", "token", "NX", "PX", "600000"],
            &["SET", "lock:copy", VALUE, "PX", "600000"],
        ];
        run(&mut redis, &others).await;
        run(&mut redis, clear).await;

        assert_eq!(redis.call("EXISTS local{a} lock:redlock lock:copy").await, ":0", "{clear:?}");
        assert_eq!(acquire_all(&mut redis, "bob").await, ["nil"; 3], "{clear:?}");
        assert_eq!(acquire_all(&mut redis, "ann").await, fences, "{clear:?}");
    }
    assert_eq!(redis.call("FLUSHDB").await, "+OK");
    assert_eq!(redis.call("DBSIZE").await, ":3");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_sees_the_locks_that_its_flush_has_spared() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    acquire_all(&mut redis, "ann").await;
    redis.call("SET page v").await;

    let script = "redis.call('SET', 'lock:new', ARGV[1], 'NX', 'PX', 600000)
        redis.call('SET', 'lock:{c}', 'overwritten', 'PX', 600000)
        redis.call('FLUSHDB')
        return {redis.call('DBSIZE'), redis.call('EXISTS', 'lock:{a}', 'lock:{b}', 'lock:new')}";
    assert_eq!(redis.call_args(&["EVAL", script, "0", VALUE]).await, "[:3, :3]");
    assert_eq!(redis.call("DBSIZE").await, ":3");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_prefix_that_names_a_lock_invalidates_it() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    acquire_all(&mut redis, "ann").await;

    for (prefix, left) in [("", ":3"), ("l", ":3"), ("lock", ":3"), ("lock:{a", ":2"), ("lock:", ":0")] {
        let body = format!(r#"{{"ns":"{}","prefix":"{prefix}"}}"#, namespace.name);
        namespace.client.post("/v1/invalidate", &body).await.json(200);
        assert_eq!(redis.call("EXISTS lock:{a} lock:{b} lock:{c}").await, left, "{prefix}");
    }
}
