//! Concurrent scripts on different keys, which share commits and the frames that forward them to the
//! leader, but not their failures.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate_primitives::key::Key;

use crate::support::{Cluster, Redis, ThreeNodes, eventually};

const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";

/// Starts three nodes with one group. Returns them, and the index of the group's leader.
async fn start() -> (Cluster, usize) {
    let cluster = Cluster::with_groups(3, 1).await;
    let group = cluster.servers[0].node.group_of(&Key::new(0, b"k").unwrap()).unwrap();
    let leader = eventually("the group has a leader", async || {
        cluster.servers.iter().position(|server| server.node.storage().leads(group))
    })
    .await;
    (cluster, leader)
}

/// Increments a new counter with a script until `is_done`, and checks every reply. Returns the last count.
async fn count_until(mut redis: Redis, key: String, is_done: impl Fn(usize) -> bool) -> usize {
    let mut count = 0;
    while !is_done(count) {
        count += 1;
        assert_eq!(redis.call_args(&["EVAL", INCREMENT, "1", &key]).await, format!(":{count}"), "{key}");
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn scripts_on_different_keys_execute_exactly_once_when_the_leader_is_killed() {
    let (mut cluster, leader) = start().await;

    // The first client that is halfway through its 30 calls takes the leader out of the cell and kills it.
    let leader = Cell::new(Some(cluster.servers.remove(leader)));

    let clients = (0..24).map(async |client| {
        let redis = Redis::connect(cluster.servers[client % 2].resp).await;
        let is_done = |count| {
            if count == 15
                && let Some(leader) = leader.take()
            {
                leader.kill();
            }
            count == 30
        };
        count_until(redis, format!("counter{client}"), is_done).await
    });
    assert_eq!(join_all(clients).await, [30; 24]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn slow_and_large_responses_do_not_delay_the_others_in_their_frame() {
    let (cluster, leader) = start().await;
    let follower = cluster.servers[(leader + 1) % 3].resp;
    let mut connections = join_all((0..8).map(|_| Redis::connect(follower))).await;
    let mut control = Redis::connect(follower).await;
    let large = "return {redis.call('INCR', KEYS[1]), ('x'):rep(1e5)}";

    for round in 1..=5 {
        // The slow script loops until there are eight keys: those of the seven other scripts, and `done`,
        // which is written only after they have replied.
        assert_eq!(control.call("FLUSHDB").await, "+OK");
        let slow = format!("while redis.call('DBSIZE') < 8 do end {INCREMENT}");
        let mut calls = Vec::new();
        for (number, redis) in connections.iter_mut().enumerate() {
            let script = match number {
                6 => large,
                7 => &slow,
                _ => INCREMENT,
            };
            calls.push(async move { redis.call_args(&["EVAL", script, "1", &format!("k{number}")]).await });
        }

        let slow_call = calls.pop().unwrap();
        let others = async {
            let replies = join_all(calls).await;
            control.call("SET done 1").await;
            replies
        };
        let (replies, slow_reply) = tokio::join!(biased; others, slow_call);
        assert_eq!(replies[..6], [":1"; 6], "round {round}");
        assert!(replies[6].starts_with("[:1, \"xxx") && replies[6].len() > 100_000, "{:.100}", replies[6]);
        assert_eq!(slow_reply, ":1", "round {round}");
    }
    cluster.stop().await;
}

/// Computation takes no time in the simulator, so this test runs in real time. On two cores, the endless
/// scripts occupy both threads of their user for 3 s, and the request timeout leaves the others 2 s more.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn two_endless_scripts_fail_no_quick_script_of_any_user() {
    let cluster = ThreeNodes::start(1, &["--request-timeout=5s"]).await;
    let same = cluster.token("same", &["~* +@all -@admin"]).await;
    let other = cluster.token("other", &["~* +@all -@admin"]).await;

    // One of the nodes leads the group, and the other two forward the scripts.
    for node in 0..3 {
        let counted = Cell::new(0);
        let has_ended = Cell::new(false);
        let quick = (0..16).map(async |client| {
            let redis = cluster.redis_as(node, if client < 8 { &same } else { &other }).await;
            let is_done = |count| {
                counted.set(counted.get() + usize::from(count == 1));
                has_ended.get()
            };
            count_until(redis, format!("quick{node}-{client}"), is_done).await
        });

        let endless = async {
            let mut connections = join_all([0, 1].map(|_| cluster.redis_as(node, &same))).await;
            eventually("the quick scripts are running", async || (counted.get() == 16).then_some(())).await;
            let calls = connections.iter_mut().zip(["a", "b"]).map(async |(redis, key)| {
                redis.call_args(&["EVAL", "redis.call('INCR', KEYS[1]) while true do end", "1", key]).await
            });
            let replies = join_all(calls).await;
            has_ended.set(true);
            replies
        };

        let (_, replies) = tokio::join!(join_all(quick), endless);
        for reply in replies {
            assert!(reply.contains("exceeded the time limit"), "{reply}");
        }
    }
    assert_eq!(cluster.redis(0).await.call("EXISTS a b").await, ":0");
}
