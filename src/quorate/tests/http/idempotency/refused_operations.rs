//! Batches in which a limit or a permission refuses a write, and a later operation has the same key.

use serde_json::json;

use super::limits::fill_quota;
use super::{Keyed, assert_missing, cluster_time_ms, each, entry};
use crate::support::{AuthCluster, Cluster, Namespace, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn delete_runs_at_once_after_a_set_above_the_quota_and_no_copy_executes_the_set() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    client.put("/v1/kv/$ns/k", r#"{"value":"stale"}"#).await.json(201);
    fill_quota(client).await;
    let request = Keyed::batch(
        "a",
        &json!([{"op": "set", "ns": ns, "key": "k", "value": "new"}, {"op": "delete", "ns": ns, "key": "k"}]),
    );

    let first = request.unstored(client).await.json(200);
    assert_eq!(each(&first, "status"), json!([507, 200]));
    assert_eq!(each(&first, "outcome"), json!(["not_applied", null]));
    assert_eq!(each(&first, "stored"), json!([false, true]));
    assert_missing(client, "k").await;
    assert_eq!(each(&request.send(client).await.json(200), "status"), json!([507, 200]));

    // The hash tag in `{k}other` puts that key into the group of `k`.
    client.put("/v1/namespaces/$ns", "{}").await.json(200);
    let is_admitted =
        async || (client.put("/v1/kv/$ns/%7Bk%7Dother", r#"{"value":2}"#).await.status == 201).then_some(());
    eventually("the quota is lifted", is_admitted).await;

    // The quota would now admit the set, but the set must not run after the delete.
    let late = request.stored(client).await.json(200);
    assert_eq!(each(&late, "status"), json!([409, 200]));
    assert_eq!(each(&late, "outcome"), json!(["not_applied", null]));
    assert_eq!(late["results"][1], first["results"][1]);
    assert_missing(client, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_and_delete_run_between_several_writes_above_the_quota() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    client.put("/v1/kv/$ns/k", r#"{"value":7}"#).await.json(201);
    fill_quota(client).await;
    let request = Keyed::batch(
        "a",
        &json!([
            {"op": "set", "ns": ns, "key": "k", "value": 1},
            {"op": "incr", "ns": ns, "key": "k"},
            {"op": "get", "ns": ns, "key": "k"},
            {"op": "delete", "ns": ns, "key": "k"},
            {"op": "set", "ns": ns, "key": "k", "value": 2},
        ]),
    );

    for _ in 0..2 {
        let copy = request.unstored(client).await.json(200);
        assert_eq!(each(&copy, "status"), json!([507, 507, 200, 200, 507]));
        assert_eq!(copy["results"][2]["value"], 7);
    }

    // No operation follows the last set, so a copy executes it once the quota allows that.
    client.put("/v1/namespaces/$ns", "{}").await.json(200);
    let is_admitted = async || {
        let statuses = each(&request.send(client).await.json(200), "status");
        (statuses == json!([409, 409, 200, 200, 201])).then_some(())
    };
    eventually("a copy executes only the last set", is_admitted).await;
    assert_eq!(entry(client, "k").await["value"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_runs_at_once_after_a_forbidden_set() {
    let secured = AuthCluster::single().await;
    let client = secured.cluster.client(0);
    let (_, token) = secured.token("cleaner", &["~* +del"]).await;
    secured.as_root("PUT", "/v1/kv/default/k", r#"{"value":"stale"}"#).await.json(201);
    let operations = json!([{"op": "set", "key": "k", "value": "new"}, {"op": "delete", "key": "k"}]);
    let request = Keyed::batch("a", &operations).token(&token);

    for _ in 0..2 {
        assert_eq!(each(&request.unstored(client).await.json(200), "status"), json!([403, 200]));
    }
    secured.as_root("GET", "/v1/kv/default/k", "").await.problem(404, "miss");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_higher_size_limit_does_not_execute_a_set_that_another_node_has_skipped() {
    let cluster = Cluster::of_with(3, |config| {
        config.groups = 1;
        if config.id == 1 {
            config.value_max = 1 << 10;
        }
    })
    .await;
    let (strict, lenient) = (cluster.client(0), cluster.client(1));
    let request = Keyed::batch(
        "a",
        &json!([{"op": "set", "key": "k", "value": "x".repeat(2 << 10)}, {"op": "set", "key": "k", "value": "small"}]),
    );

    assert_eq!(each(&request.unstored(strict).await.json(200), "status"), json!([413, 201]));
    assert_eq!(each(&request.stored(lenient).await.json(200), "status"), json!([409, 201]));
    assert_eq!(entry(lenient, "k").await["value"], "small");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_waits_for_a_set_that_was_refused_transiently() {
    let cluster =
        Cluster::single_with(|config| (config.groups, config.idempotency_memory) = (1, Some(16 << 10))).await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/k", r#"{"value":"old"}"#).await.json(201);
    super::budget::fill_budget(client, 600_000).await;
    let operations = json!([{"op": "set", "key": "k", "value": "new"}, {"op": "delete", "key": "k"}]);
    let request = Keyed::batch("a", &operations).valid_until(cluster_time_ms(client).await + 300_000);

    // The budget has space for the delete. But if the delete ran now, a copy would execute the set after it.
    let first = request.unstored(client).await.json(200);
    assert_eq!(each(&first, "status"), json!([429, 504]));
    assert_eq!(each(&first, "outcome"), json!(["not_applied", "not_applied"]));
    assert_eq!(entry(client, "k").await["value"], "old");

    client.patch("/v1/cluster/config", r#"{"idempotency-memory":"1MiB"}"#).await.json(200);
    assert_eq!(each(&request.stored(client).await.json(200), "status"), json!([200, 200]));
    assert_missing(client, "k").await;
    cluster.stop().await;
}
