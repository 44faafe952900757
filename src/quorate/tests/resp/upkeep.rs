//! The commands with which operators look after a server: saves, latency, memory, and `WAIT`.

use quorate_config::Config;

use crate::support::{Cluster, Redis, eventually, request};

/// Returns the value of a field of `INFO persistence`.
async fn persistence(redis: &mut Redis, name: &str) -> String {
    let info = redis.call("INFO persistence").await;
    let (_, rest) = info.split_once(&format!("{name}:")).unwrap_or_else(|| panic!("{name} is not in {info}"));
    rest.chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn saves_take_snapshots_of_every_replica() {
    let cluster = Cluster::single().await;
    let storage = cluster.servers[0].node.storage();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let started_ms = storage.save_status().saved_ms;

    // The keys share a group, because a commit across groups finishes after its reply, and so after the
    // saves.
    assert_eq!(redis.call("MSET {k}a 1 {k}b 2").await, "+OK");
    assert_ne!(persistence(&mut redis, "rdb_changes_since_last_save").await, "0");
    assert_eq!(redis.call("SAVE").await, "+OK");
    assert!(storage.replicas.all().iter().all(|replica| replica.status().view(false).snapshot.is_some()));
    assert!(storage.save_status().saved_ms > started_ms);
    assert_eq!(redis.call("LASTSAVE").await, format!(":{}", storage.save_status().saved_ms.as_ms() / 1000));

    assert_eq!(redis.call("SET c 3").await, "+OK");
    assert_eq!(redis.call("BGSAVE SCHEDULE").await, "+Background saving started");
    eventually("the save ends", async || storage.save_status().running_for.is_none().then_some(())).await;
    for (name, expected) in [
        ("rdb_bgsave_in_progress", "0"),
        ("rdb_changes_since_last_save", "0"),
        ("rdb_last_bgsave_status", "ok"),
        ("rdb_saves", "2"),
    ] {
        assert_eq!(persistence(&mut redis, name).await, expected, "{name}");
    }
    for (command, expected) in [
        ("BGSAVE NOW", "-ERR syntax error"),
        ("SHUTDOWN SAVE NOSAVE", "-ERR syntax error"),
        ("SHUTDOWN ABORT NOW", "-ERR syntax error"),
        ("SHUTDOWN ABORT", "-ERR No shutdown in progress."),
        ("MODULE LIST", "[]"),
    ] {
        assert_eq!(redis.call(command).await, expected, "{command}");
    }
    assert!(redis.call("MODULE LOAD x.so").await.contains("is not supported"));
    let memory = redis.call("MEMORY STATS").await;
    assert!(memory.contains("\"keys.count\", :3,") && memory.contains("\"dataset.bytes\""), "{memory}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn latency_reports_measured_commands() {
    let cluster = Cluster::single_with(|config| {
        config.resp_debug = true;
        config.slow_log = 0;
    })
    .await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("DEBUG SLEEP 0.02").await, "+OK");
    assert_eq!(redis.call("LATENCY LATEST").await, "[]");
    assert!(redis.call("LATENCY DOCTOR").await.contains("disabled"));
    assert_eq!(redis.call("CONFIG SET latency-monitor-threshold 10").await, "+OK");
    assert_eq!(redis.call("DEBUG SLEEP 0.02").await, "+OK");
    assert_eq!(redis.call("CONFIG SET latency-monitor-threshold 0").await, "+OK");
    let latest = redis.call("LATENCY LATEST").await;
    let max_ms: u64 = latest.trim_end_matches(']').rsplit(':').next().unwrap().parse().unwrap();
    assert!(latest.starts_with("[[\"command\", ") && max_ms >= 20, "{latest}");
    assert!(redis.call("LATENCY HISTORY command").await.contains(&format!(", :{max_ms}]")));
    assert!(redis.call("LATENCY GRAPH command").await.contains(&format!("high {max_ms} ms")));
    assert!(redis.call("LATENCY DOCTOR").await.contains(&format!("event {max_ms} ms")));
    assert_eq!(redis.call("LATENCY RESET fork").await, ":0");
    assert_eq!(redis.call("LATENCY RESET").await, ":1");
    assert_eq!(redis.call("LATENCY HISTORY command").await, "[]");

    let histogram = redis.call("LATENCY HISTOGRAM DEBUG nosuch").await;
    let buckets =
        histogram.strip_prefix("[\"debug\", [\"calls\", :2, \"histogram_usec\", [:").expect(&histogram);
    let first_bound_us: u64 = buckets.split(',').next().unwrap().parse().unwrap();
    assert!(first_bound_us >= 20_000 && buckets.ends_with(", :2]]]"), "{histogram}");
    assert_eq!(redis.call("CONFIG RESETSTAT").await, "+OK");
    assert_eq!(redis.call("LATENCY HISTOGRAM debug").await, "[]");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_the_followers_that_have_the_writes() {
    let mut cluster = Cluster::of_with(3, |config: &mut Config| config.groups = 1).await;
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        assert_eq!(redis.call("SET k v").await, "+OK");
        assert_eq!(redis.call("WAIT 2 0").await, ":2");
        // The count stays at the majority if the leader is too slow to respond.
        eventually("the timeout returns the count", async || {
            let mut redis = Redis::connect(server.resp).await;
            (redis.call("WAIT 3 20").await == ":2").then_some(())
        })
        .await;
    }

    let follower = cluster.servers.iter().position(|server| !server.node.storage().leads(1)).unwrap();
    cluster.servers.remove(follower).kill();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("SET k w").await, "+OK");
    assert_eq!(redis.call("WAIT 2 50").await, ":1");
    assert_eq!(redis.call("MULTI").await, "+OK");
    assert_eq!(redis.call("WAIT 2 0").await, "+QUEUED");
    assert_eq!(redis.call("EXEC").await, "[:1]");

    // Without a timeout it blocks, after the earlier replies have been sent.
    let id = redis.call("CLIENT ID").await;
    redis.send(&[request("PING"), request("WAIT 2 0")].concat()).await;
    assert_eq!(redis.read_reply().await, "+PONG");
    eventually("the client is blocked", async || {
        let mut other = Redis::connect(cluster.servers[0].resp).await;
        (other.call(&format!("CLIENT UNBLOCK {}", &id[1..])).await == ":1").then_some(())
    })
    .await;
    assert_eq!(redis.read_reply().await, ":1");
}
