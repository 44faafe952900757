//! A tour of Quorate, on three real nodes and through the HTTP API. Read this test first.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::{Method, StatusCode};
use quorate_harness::cluster::Options;
use quorate_harness::{admin, wait};
use serde_json::{Value, json};

use crate::support::{with_cluster, without_timeouts};

/// The only data group of this test's cluster.
const GROUP: u64 = 1;

#[tokio::test]
async fn three_nodes_store_keys_restart_and_change_voters() -> anyhow::Result<()> {
    let options = without_timeouts(Options { groups: Some(1), ..Options::default() });
    with_cluster(3, options, async |cluster| {
        let [one, two, three] = [cluster.http(1)?, cluster.http(2)?, cluster.http(3)?];

        // Every node serves every key, and a read sees the latest write at once.
        put(one, "user:42", json!({"value": {"name": "Ann"}})).await?;
        assert_eq!(get(two, "user:42").await?, Some(json!({"name": "Ann"})));
        delete(three, "user:42").await?;
        assert_eq!(get(one, "user:42").await?, None);

        // Once one node has reported that a key has expired, no node returns it.
        put(one, "session", json!({"value": "abc", "ttl_ms": 100})).await?;
        let has_expired = async || matches!(get(two, "session").await, Ok(None)).then_some(());
        wait::until("the key expires", Duration::from_secs(30), has_expired).await?;
        assert_eq!(get(three, "session").await?, None);

        // The leader stores a snapshot in sled. The second order is only in the log.
        put(one, "order:1", json!({"value": "paid"})).await?;
        let leader = cluster.http(admin::leader(cluster, GROUP).await?)?;
        let snapshot = admin::snapshot(leader, GROUP).await?;
        put(one, "order:2", json!({"value": "open"})).await?;

        // After `kill -9` of all nodes, the former leader loads its snapshot and replays the rest of its log.
        cluster.kill_all()?;
        for id in [1, 2, 3] {
            cluster.start(id)?;
        }
        cluster.ready().await?;
        assert!(snapshot.is_some());
        assert_eq!(admin::replica(leader, GROUP).await?.snapshot, snapshot);
        assert_eq!(get(leader, "order:1").await?, Some(json!("paid")));
        assert_eq!(get(leader, "order:2").await?, Some(json!("open")));

        // The group continues with two voters.
        admin::remove_voter(one, GROUP, 3).await?;
        assert_eq!(admin::group(one, GROUP).await?.summary.voters, [1, 2]);
        put(two, "order:2", json!({"value": "shipped"})).await?;

        // A new voter receives everything that it has missed.
        admin::add_voter(one, GROUP, 3).await?;
        assert_eq!(admin::group(one, GROUP).await?.summary.voters, [1, 2, 3]);
        admin::converged(cluster, GROUP, &[1, 2, 3]).await?;
        assert_eq!(get(three, "order:2").await?, Some(json!("shipped")));
        Ok(())
    })
    .await
}

async fn put(node: SocketAddr, key: &str, body: Value) -> anyhow::Result<()> {
    let response = admin::call(node, Method::PUT, &format!("/v1/kv/default/{key}"), body).await?;
    response.parse::<Value>().map(drop)
}

async fn get(node: SocketAddr, key: &str) -> anyhow::Result<Option<Value>> {
    let response = admin::call(node, Method::GET, &format!("/v1/kv/default/{key}"), Value::Null).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    Ok(Some(response.parse::<Value>()?["value"].take()))
}

async fn delete(node: SocketAddr, key: &str) -> anyhow::Result<()> {
    let response = admin::call(node, Method::DELETE, &format!("/v1/kv/default/{key}"), Value::Null).await?;
    response.parse::<Value>().map(drop)
}
