//! Commands that store the result of a set operation, in the log and outside it.

use quorate_primitives::limits::{COMMAND_WORK_BYTES_MAX, MEMBER_WORK_BYTES};

use crate::support::{Cluster, Redis, request};

/// The keys share a group if they have a hash tag, and mostly do not otherwise.
#[tokio::test(flavor = "multi_thread")]
async fn stores_of_any_cost_keep_their_place_in_a_pipeline() {
    // An operation on a set with this many members is too expensive for the log, and runs on a worker
    // thread.
    const LARGE: usize = COMMAND_WORK_BYTES_MAX / MEMBER_WORK_BYTES + 1;
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let members: Vec<String> = (0..LARGE).map(|member| member.to_string()).collect();
    for tag in ["{t}", ""] {
        let steps = [
            (format!("SADD {tag}a {}", members.join(" ")), LARGE),
            (format!("SADD {tag}b 1 x"), 2),
            (format!("SUNIONSTORE {tag}c {tag}a {tag}b"), LARGE + 1),
            (format!("SADD {tag}b 2"), 1),
            (format!("SADD {tag}c y"), 1),
            (format!("SCARD {tag}c"), LARGE + 2),
            (format!("ZINTERSTORE {tag}c 2 {tag}c {tag}b"), 3),
            (format!("ZRANGESTORE {tag}a {tag}c 0 1"), 2),
            (format!("SDIFFSTORE {tag}c {tag}b {tag}b"), 0),
            (format!("EXISTS {tag}c"), 0),
        ];
        redis.send(&steps.iter().flat_map(|(command, _)| request(command)).collect::<Vec<u8>>()).await;
        for (at, (_, count)) in steps.iter().enumerate() {
            assert_eq!(redis.read_reply().await, format!(":{count}"), "step {at} with tag {tag:?}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_that_repeats_a_large_source_too_often_is_rejected() {
    let cluster = Cluster::of(1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    // Repeated sources may add up to 130 MiB (`SCRIPT_REPEATED_SOURCE_BYTES_MAX`), which 200 times 1 MB
    // exceeds.
    let bitop = |sources: usize| format!("BITOP OR {{t}}to{}", " {t}from".repeat(sources));
    let steps = [
        ("SETRANGE {t}from 999999 x".to_owned(), ":1000000"),
        (bitop(200), "-ERR "),
        ("EXISTS {t}to".to_owned(), ":0"),
        (bitop(3), ":1000000"),
    ];
    for (command, expected) in steps {
        redis.send(&request(&command)).await;
        let reply = redis.read_reply().await;
        assert!(reply.starts_with(expected), "expected {expected}, got {reply}");
    }
    cluster.stop().await;
}

/// Two of the three nodes take the large operand from their follower replicas.
#[tokio::test(flavor = "multi_thread")]
async fn intersection_with_a_large_set_is_current_on_every_node() {
    let cluster = Cluster::of(3).await;
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    let members: Vec<String> = (0..100).map(|member| format!("{member:01000}")).collect();
    assert_eq!(writer.call(&format!("SADD large {}", members.join(" "))).await, ":100");
    assert_eq!(writer.call("SADD small 0 1 2").await, ":3");
    for (index, server) in cluster.servers.iter().enumerate() {
        let mut redis = Redis::connect(server.resp).await;
        assert_eq!(writer.call(&format!("SADD large {index}")).await, ":1");
        assert_eq!(redis.call("SINTERCARD 2 large small").await, format!(":{}", index + 1));
        assert_eq!(redis.call("ZINTERCARD 2 large large").await, format!(":{}", index + 101));
    }
    cluster.stop().await;
}
