//! Records outlive the keys of their requests, and the namespaces of those keys.

use serde_json::json;

use super::{Keyed, assert_missing, cluster_time_ms, entry};
use crate::support::{Client, Cluster, HttpResponse, Redis};

/// Applies a write of each kind to the keys `a` and `b` of the client's namespace `ns`, and returns the
/// requests with their responses. With three groups, the two keys are in different ones.
async fn apply_writes(client: &Client, ns: &str) -> Vec<(Keyed, HttpResponse)> {
    let sets = ["a", "b"].map(|key| json!({"op": "set", "ns": ns, "key": key, "value": "old"}));
    let put = |name| Keyed::new(name, "PUT", "/v1/kv/$ns/a", r#"{"value":"old"}"#);
    let lock = Keyed::new("lock", "PUT", "/v1/locks/$ns/job", r#"{"owner":"ann","ttl_ms":600000}"#);
    let acquired = lock.stored(client).await;
    let fence = format!("job={}", acquired.json(200)["fence"]);

    let mut applied = vec![(lock, acquired)];
    for request in [
        put("put"),
        put("stated").valid_until(cluster_time_ms(client).await + 300_000),
        put("fenced").header("X-Quorate-Fence", fence),
        Keyed::new("delete", "DELETE", "/v1/kv/$ns/b", ""),
        Keyed::batch("batch", &json!(sets)),
        Keyed::new(
            "txn",
            "POST",
            "/v1/txn",
            json!({"compare": [{"ns": ns, "key": "a", "present": true}], "then": sets}),
        ),
    ] {
        let first = request.stored(client).await;
        assert!(first.status < 300, "{first:?}");
        applied.push((request, first));
    }
    applied
}

/// Writes new values to the emptied namespace, and checks that late copies leave them alone.
async fn assert_copies_change_nothing(client: &Client, applied: &[(Keyed, HttpResponse)]) {
    for key in ["a", "b"] {
        client.put(&format!("/v1/kv/$ns/{key}"), r#"{"value":"new"}"#).await.json(201);
    }

    for (request, first) in applied {
        request.assert_replays(client, first).await;
    }

    for key in ["a", "b"] {
        assert_eq!(entry(client, key).await["value"], "new");
    }
    client.get("/v1/locks/$ns/job").await.problem(404, "miss");
}

/// Deletes the client's namespace, and creates it again with these settings.
async fn recreate(client: &Client, settings: &str) {
    client.delete("/v1/namespaces/$ns").await.json(200);
    client.put("/v1/namespaces/$ns", settings).await.json(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_outlive_invalidations_and_flushes() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    for command in ["CACHE.INVALIDATE PREFIX n", "FLUSHDB", "FLUSHALL", "FLUSHALL ASYNC"] {
        let increment = Keyed::increment(command, "n");
        let first = increment.stored(client).await;
        let once = format!("CACHE.ONCE once-{} INCR n", command.replace(' ', "-"));
        assert_eq!(redis.call(&once).await, ":2");

        assert_eq!(redis.call(command).await, "+OK");
        increment.assert_replays(client, &first).await;
        assert_eq!(redis.call(&once).await, ":2", "{command}");
        assert_missing(client, "n").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_copy_of_any_write_changes_nothing_after_flushall() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let applied = apply_writes(client, "default").await;

    client.post("/v1/redis", r#"["FLUSHALL"]"#).await.json(200);
    client.post("/v1/redis", r#"["DEL", "lock:job"]"#).await.json(200);
    assert_copies_change_nothing(client, &applied).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_copy_of_any_write_changes_nothing_in_a_namespace_that_was_created_again() {
    let cluster = Cluster::single().await;
    let client = &cluster.client(0).clone().in_namespace("app");
    client.put("/v1/namespaces/$ns", "{}").await.json(200);
    let applied = apply_writes(client, "app").await;

    recreate(client, "{}").await;
    assert_copies_change_nothing(client, &applied).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_replayed_after_any_one_of_its_namespaces_was_created_again() {
    let cluster = Cluster::single().await;
    let default = cluster.client(0);
    let app = &default.clone().in_namespace("app");
    app.put("/v1/namespaces/$ns", "{}").await.json(200);

    // The record's scope has only the namespace of the first key, but its digest covers both.
    for (executions, namespaces) in [(1, ["default", "app"]), (2, ["app", "default"])] {
        let then = namespaces.map(|ns| json!({"op": "incr", "ns": ns, "key": "n", "init": 0}));
        let request = Keyed::new(namespaces[0], "POST", "/v1/txn", json!({ "then": then }));
        let first = request.stored(default).await;

        recreate(app, "{}").await;
        request.assert_replays(default, &first).await;
        assert_eq!(entry(default, "n").await["value"], executions);
        assert_missing(app, "n").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_once_is_replayed_in_a_database_that_was_created_again() {
    let cluster = Cluster::single().await;
    let client = &cluster.client(0).clone().in_namespace("app");
    client.put("/v1/namespaces/$ns", r#"{"db":5}"#).await.json(200);
    let increment_in = async |database: u32| {
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        assert_eq!(redis.call(&format!("SELECT {database}")).await, "+OK");
        redis.call("CACHE.ONCE a INCR n").await
    };
    assert_eq!(increment_in(5).await, ":1");

    recreate(client, r#"{"db":5}"#).await;
    assert_eq!(increment_in(5).await, ":1");
    assert_missing(client, "n").await;

    // Another database is another scope.
    assert_eq!(increment_in(0).await, ":1");
    assert_eq!(entry(cluster.client(0), "n").await["value"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_does_not_inherit_the_records_of_a_deleted_one_with_another_name() {
    let cluster = Cluster::single().await;
    let request = Keyed::increment("a", "n");

    for name in ["first", "second"] {
        let client = &cluster.client(0).clone().in_namespace(name);
        client.put("/v1/namespaces/$ns", r#"{"db":5}"#).await.json(200);

        request.stored(client).await.json(200);
        assert_eq!(entry(client, "n").await["value"], 1);
        client.delete("/v1/namespaces/$ns").await.json(200);
    }
    cluster.stop().await;
}
