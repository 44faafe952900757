//! Consumer groups, `SMOVE`, and blocked clients that leave.

use crate::support::{Cluster, Namespace, Redis, Server, eventually, request};

/// Returns the number of entries in the logs of the data groups.
async fn log_entries(server: &Server) -> u64 {
    let groups = server.node.status().groups().await.unwrap();
    groups.iter().filter(|group| group.summary.id != 0).filter_map(|group| group.committed).sum()
}

async fn await_blocked_clients(server: &Server, count: usize) {
    let has_count = async || {
        let info = Redis::connect(server.resp).await.call("INFO clients").await;
        let (_, rest) = info.split_once("blocked_clients:")?;
        (rest.split(|c: char| !c.is_ascii_digit()).next()? == count.to_string()).then_some(())
    };
    eventually("the number of blocked clients is as expected", has_count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn xreadgroup_is_one_log_entry_even_if_it_blocks() {
    const CALLS: u64 = 20;
    // The groups append a few entries of their own.
    const SLACK: u64 = CALLS / 2;
    let cluster = Cluster::single().await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    for stream in ["{s}a", "{s}b"] {
        redis.call(&format!("XGROUP CREATE {stream} g 0 MKSTREAM")).await;
        for _ in 0..CALLS {
            redis.call(&format!("XADD {stream} * f v")).await;
        }
    }
    let before = log_entries(server).await;
    for _ in 0..CALLS {
        let reply = redis.call("XREADGROUP GROUP g c COUNT 1 STREAMS {s}a {s}b > >").await;
        assert!(reply.contains("{s}a") && reply.contains("{s}b"), "{reply}");
    }
    let drained = log_entries(server).await;
    assert!(drained - before < CALLS + SLACK, "{before} to {drained}");
    for _ in 0..CALLS {
        assert!(!redis.call("XREADGROUP GROUP g c BLOCK 1 STREAMS {s}a {s}b > >").await.contains("{s}"));
        assert!(redis.call("XREAD COUNT 1 STREAMS {s}a {s}b 0 0").await.contains("{s}b"));
    }
    // Each `XREADGROUP` above resets the consumer's idle time with one log entry, and then waits without
    // writing.
    assert!(log_entries(server).await - drained < CALLS + SLACK);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_xreadgroup_and_smove_change_nothing() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("XGROUP CREATE s g 0 MKSTREAM").await;
    redis.call("XADD s 1-1 f v").await;
    // The first key is in the group of the source. The others mostly are not.
    for other in ["{s}a", "a", "b", "c"] {
        let expected =
            format!("-NOGROUP No such key '{other}' or consumer group 'g' in XREADGROUP with GROUP option");
        assert_eq!(redis.call(&format!("XREADGROUP GROUP g c STREAMS s {other} > >")).await, expected);
        redis.call("SADD {s}set m").await;
        redis.call(&format!("SET {other} x")).await;
        assert!(redis.call(&format!("SMOVE {{s}}set {other} m")).await.starts_with("-WRONGTYPE"));
        redis.call(&format!("DEL {other}")).await;
        assert_eq!(redis.call(&format!("SMOVE {{s}}set {other} m")).await, ":1");
        assert_eq!(redis.call(&format!("SISMEMBER {other} m")).await, ":1");
        assert_eq!(redis.call("EXISTS {s}set").await, ":0");
    }
    assert!(redis.call("XREADGROUP GROUP g c STREAMS s >").await.contains("1-1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn moving_the_only_element_within_a_key_keeps_the_ttl() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    for (key, add, commands) in [
        ("l", "RPUSH", &["LMOVE l l LEFT RIGHT"][..]),
        ("l", "RPUSH", &["LMOVE l l LEFT LEFT"][..]),
        ("l", "RPUSH", &["RPOPLPUSH l l"][..]),
        ("l", "RPUSH", &["BLMOVE l l RIGHT RIGHT 1"][..]),
        ("l", "RPUSH", &["BRPOPLPUSH l l 1"][..]),
        ("l", "RPUSH", &["MULTI", "RPOPLPUSH l l", "EXEC"][..]),
        ("l", "RPUSH", &["EVAL return{redis.call('RPOPLPUSH',KEYS[1],KEYS[1])} 1 l"][..]),
        ("s", "SADD", &["SMOVE s s a"][..]),
    ] {
        redis.call(&format!("DEL {key}")).await;
        redis.call(&format!("{add} {key} a")).await;
        redis.call(&format!("EXPIRE {key} 1000")).await;
        for command in commands {
            let reply = redis.call(command).await;
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }

        // `PERSIST` returns 1 only if the key still has a TTL.
        assert_eq!(redis.call(&format!("PERSIST {key}")).await, ":1", "{commands:?}");
        assert_eq!(redis.call(&format!("SORT {key} ALPHA")).await, "[\"a\"]", "{commands:?}");
    }
}

/// If the leader still knew the departed clients, it would wake them first, and the live one would time out.
#[tokio::test(flavor = "multi_thread")]
async fn departed_clients_do_not_delay_a_blocked_one() {
    const DEPARTED: usize = 12;
    let cluster = Cluster::of(3).await;
    // Two of the three nodes do not lead the key's group.
    for server in &cluster.servers {
        let mut departed = Vec::new();
        for _ in 0..DEPARTED {
            let mut redis = Redis::connect(server.resp).await;
            redis.send(&request("BLPOP queue 0")).await;
            departed.push(redis);
        }
        await_blocked_clients(server, DEPARTED).await;
        drop(departed);
        await_blocked_clients(server, 0).await;
        let mut live = Redis::connect(server.resp).await;
        live.send(&request("BLPOP queue 0")).await;
        await_blocked_clients(server, 1).await;
        Redis::connect(server.resp).await.call("RPUSH queue job").await;
        let reply = tokio::time::timeout(std::time::Duration::from_secs(3), live.read_reply()).await;
        assert_eq!(reply.expect("the live client is woken"), "[\"queue\", \"job\"]");
    }
}
