//! The standalone port without a quorum: only errors that client libraries recover from.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::support::{Cluster, Redis, default_request_timeout, eventually, request};

#[tokio::test(flavor = "multi_thread")]
async fn commands_without_a_quorum_get_loading_and_connections_can_be_set_up() {
    let mut cluster = Cluster::of_with(3, |config| {
        config.groups = 1;
        default_request_timeout(config);
    })
    .await;
    let addr = cluster.servers[0].resp;
    cluster.client(0).send("PUT", "/v1/cluster/groups/1/leader", &[], r#"{"node":3}"#).await.json(200);
    for server in cluster.servers.drain(1..) {
        server.kill();
    }

    let pipelines: [&[&str]; 5] = [
        &["GET a"],
        &["INCR a"],
        &["MULTI", "INCR a", "EXEC"],
        &["EVAL return(redis.pcall('incr',KEYS[1])) 1 a"],
        &["SCRIPT LOAD return(1)"],
    ];
    let failures = pipelines.map(|commands| {
        // The first attempt may still succeed, or have an unknown outcome, which closes its connection.
        eventually("the command gets an error", move || async move {
            let mut redis = Redis::connect(addr).await;
            let pipeline: Vec<u8> = commands.iter().flat_map(|command| request(command)).collect();
            redis.send(&pipeline).await;
            for _ in 1..commands.len() {
                redis.read_reply().await;
            }
            redis.try_read_reply().await.filter(|reply| reply.starts_with('-'))
        })
    });
    for (commands, reply) in pipelines.iter().zip(join_all(failures).await) {
        assert!(reply.starts_with("-LOADING "), "{commands:?}: {reply}");
    }

    let mut redis = Redis::connect(addr).await;
    for command in ["HELLO 2", "SELECT 1", "CLIENT SETNAME worker", "INFO", "SUBSCRIBE jobs", "PING"] {
        let reply = redis.call(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

/// This checks only a lower bound, which holds on any machine.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn both_protocols_wait_for_the_configured_request_timeout() {
    // The request timeout is 5 s by default, and 7 s here.
    const ABOVE_DEFAULT: Duration = Duration::from_secs(6);
    let mut cluster =
        Cluster::of_with(2, |config| (config.groups, config.request_timeout) = (1, 7_000)).await;
    cluster.servers.remove(1).stop().await;
    let started = Instant::now();
    let resp = async {
        let reply = Redis::connect(cluster.servers[0].resp).await.call("GET a").await;
        assert!(reply.starts_with("-LOADING ") && started.elapsed() > ABOVE_DEFAULT, "{reply}");
    };
    let http = async {
        let status = cluster.client(0).get("/v1/kv/default/a").await.status;
        assert!((status == 503 || status == 504) && started.elapsed() > ABOVE_DEFAULT, "{status}");
    };
    tokio::join!(resp, http);
}
