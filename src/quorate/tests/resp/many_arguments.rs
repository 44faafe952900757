//! Server commands with many arguments. The lists of 1,500 exceed `RESP_SERVER_ARGUMENTS_MAX`, which must
//! not apply to these commands.

use crate::support::{Cluster, Redis, request};

fn names(count: usize, before: &str) -> String {
    (0..count).map(|number| format!(" {before}{number}:")).collect()
}

/// With quadratic cost, 100,000 channels take minutes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn one_command_subscribes_to_many_channels() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for (kind, count) in [("", 1_500), ("p", 1_500), ("s", 1_500), ("", 100_000)] {
        redis.send(&request(&format!("{kind}subscribe{}", names(count, "")))).await;
        for number in 0..count {
            assert_eq!(
                redis.read_reply().await,
                format!("[\"{kind}subscribe\", \"{number}:\", :{}]", number + 1)
            );
        }
        redis.send(&request(&format!("{kind}unsubscribe{}", names(count, "")))).await;
        for left in (0..count).rev() {
            assert!(redis.read_reply().await.ends_with(&format!(", :{left}]")));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_commands_take_long_lists() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for (command, before) in [
        ("PUBSUB NUMSUB", ""),
        ("COMMAND GETKEYS DEL", ""),
        ("SCRIPT EXISTS", ""),
        ("CACHE.ONCE name RPUSH list", ""),
        ("CLIENT TRACKING ON BCAST", "PREFIX "),
    ] {
        let reply = redis.call(&format!("{command}{}", names(1_500, before))).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    let refused = "-ERR Prefix '77:a' overlaps with an existing prefix '77:'.";
    assert!(redis.call("CLIENT TRACKING ON BCAST PREFIX x PREFIX 77:a").await.starts_with(refused));
    cluster.stop().await;
}
