//! A node without a quorum reports that, states the outcome of every write, and serves local reads with their
//! staleness.

use std::time::Duration;

use hyper::Method;
use quorate_checker::history::Consistency;
use quorate_harness::cluster::Options;
use quorate_harness::{admin, wait};
use serde_json::{Value, json};

use crate::support::{FAILOVER_MAX, HEALED_WITHIN, get, recover, set, set_eventually, with_cluster};

/// Maximum time for a node to detect that it has lost the quorum.
const NOTICE_MAX: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_quorum_serves_only_local_reads() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let last = cluster.http(3)?;
        set(cluster.http(1)?, "probe", "before").await?;
        // The replica can bound its staleness only after a leader has confirmed that it is up to date.
        wait::until("a local read with max_staleness succeeds", FAILOVER_MAX, async || {
            let path = "/v1/kv/default/probe?consistency=local&max_staleness=24h";
            let read = admin::call(last, Method::GET, path, Value::Null).await.ok()?;
            (read.status.as_u16() == 200).then_some(())
        })
        .await?;
        cluster.kill(1)?;
        cluster.kill(2)?;

        let path = "/v1/kv/default/probe?timeout=1s";
        let write = admin::call(last, Method::PUT, path, json!({"value": "alone"})).await?;
        assert!([503, 504].contains(&write.status.as_u16()), "{write:?}");
        let outcome = write.outcome();
        assert!(matches!(outcome.as_deref(), Some("not_applied" | "unknown")), "{outcome:?}");

        let read = admin::call(last, Method::GET, path, Value::Null).await?;
        assert!([503, 504].contains(&read.status.as_u16()), "{read:?}");
        assert_eq!(read.outcome(), None, "a read has no outcome");

        let local =
            admin::call(last, Method::GET, "/v1/kv/default/probe?consistency=local", Value::Null).await?;
        assert_eq!(local.status.as_u16(), 200, "{local:?}");
        assert!(local.number("x-quorate-staleness-ms").is_some(), "{local:?}");

        assert_eq!(admin::call(last, Method::GET, "/livez", Value::Null).await?.status.as_u16(), 200);
        wait::until("/readyz returns 503", NOTICE_MAX, async || {
            let ready = admin::call(last, Method::GET, "/readyz", Value::Null).await.ok()?;
            (ready.status.as_u16() == 503).then_some(())
        })
        .await?;

        cluster.start(1)?;
        cluster.start(2)?;
        cluster.ready().await?;
        let seen = get(cluster.http(1)?, "probe", Consistency::Linearizable).await?.map(|seen| seen.value);
        let possible: &[&str] = match outcome.as_deref() {
            Some("not_applied") => &["before"],
            _ => &["before", "alone"],
        };
        assert!(seen.as_deref().is_some_and(|seen| possible.contains(&seen)), "{outcome:?}, then {seen:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_reads_respect_max_staleness() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let last = cluster.http(3)?;
        set_eventually(last, "probe", "before").await?;
        cluster.kill(1)?;
        cluster.kill(2)?;
        let path = "/v1/kv/default/probe?consistency=local&max_staleness=100ms";
        // Without a quorum, the replica's staleness grows until it exceeds `max_staleness`.
        wait::until("a bounded local read is refused", FAILOVER_MAX, async || {
            let read = admin::call(last, Method::GET, path, Value::Null).await.ok()?;
            (read.status.as_u16() == 503 && read.problem() == "too-stale").then_some(())
        })
        .await
    })
    .await
}

/// Two of three nodes are lost permanently. The survivor continues with its own data, and the lost nodes
/// cannot rejoin.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn surviving_node_forms_a_new_cluster() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let keys: Vec<String> = (0..30).map(|number| format!("key:{number}")).collect();
        for key in &keys {
            set(cluster.http(1)?, key, "kept").await?;
        }
        let last = cluster.http(3)?;
        for key in &keys {
            wait::until("the last node has it", FAILOVER_MAX, async || {
                let seen = get(last, key, Consistency::Local).await.ok()??;
                (seen.value == "kept").then_some(())
            })
            .await?;
        }
        cluster.kill(3)?;
        let lost_version = set_eventually(cluster.http(1)?, "key:0", "lost").await?;
        recover(cluster, &[3]).await?;
        for key in &keys {
            let seen = get(last, key, Consistency::Linearizable).await?;
            assert_eq!(seen.map(|seen| seen.value).as_deref(), Some("kept"), "{key}");
        }
        let version = set(last, "key:0", "changed").await?;
        assert!(version > lost_version, "version {version} was already used by a lost write");
        // The other two form a majority of the old cluster and are unaware of the new one.
        cluster.start(1)?;
        cluster.start(2)?;
        let old = cluster.http(1)?;
        wait::until("the old cluster works", FAILOVER_MAX, async || {
            let seen = get(old, "key:0", Consistency::Linearizable).await.ok()??;
            (seen.value == "lost").then_some(())
        })
        .await?;
        let nodes = admin::call(last, Method::GET, "/v1/cluster/nodes", Value::Null).await?;
        assert_eq!(nodes.json()["nodes"].as_array().map(Vec::len), Some(1), "{nodes:?}");
        Ok(())
    })
    .await
}

/// Runs the runbook's full recovery procedure. Each of the four nodes lacks a replica of one group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn lost_group_restarts_empty_and_new_nodes_restore_replication() -> anyhow::Result<()> {
    with_cluster(4, Options { replace_after: Some(60_000), ..Options::default() }, async |cluster| {
        let keys: Vec<String> = (0..30).map(|number| format!("key:{number}")).collect();
        let mut newest = 0;
        for key in &keys {
            newest = newest.max(set_eventually(cluster.http(1)?, key, "before").await?);
        }
        let report = recover(cluster, &[3]).await?;
        let lost: Vec<&str> = report.lines().filter(|line| line.contains("restarts empty")).collect();
        assert!(lost.len() == 1 && lost[0].starts_with("Group 4 "), "{report}");
        let last = cluster.http(3)?;
        for key in &keys {
            assert!(set_eventually(last, key, "after").await? > newest, "{key} reused an old version");
        }
        let voters = [3, cluster.add_node().await?, cluster.add_node().await?];
        wait::until("every group has three voters", HEALED_WITHIN, async || {
            let groups = admin::cluster(last).await.ok()?.groups;
            let ids = groups.iter().map(|group| group.id);
            (ids.eq(0..=4) && groups.iter().all(|group| group.voters == voters)).then_some(())
        })
        .await?;
        admin::all_converged(cluster, &voters).await
    })
    .await
}
