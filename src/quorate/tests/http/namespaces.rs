//! Namespace settings, quotas and eviction.

use serde_json::{Value, json};

use crate::support::{Client, Cluster, data_groups, eventually};

const NAMESPACES: &str = "/v1/namespaces";

async fn get_namespace(client: &Client, name: &str) -> Value {
    client.get(&format!("{NAMESPACES}/{name}")).await.json(200)
}

/// Sets keys of one namespace, each with a value of this many bytes.
async fn fill(client: &Client, namespace: &str, keys: usize, bytes: usize) {
    let value = "x".repeat(bytes);
    for first in (0..keys).step_by(100) {
        let set =
            |key: usize| json!({ "op": "set", "ns": namespace, "key": format!("{key}"), "value": value });
        let operations: Vec<Value> = (first..keys.min(first + 100)).map(set).collect();
        let response =
            client.post("/v1/batch", &json!({ "operations": operations }).to_string()).await.json(200);
        let results = response["results"].as_array().unwrap();
        assert!(results.iter().all(|result| result["status"].as_u64() < Some(300)), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_are_created_updated_and_deleted() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    assert_eq!(
        get_namespace(client, "default").await["settings"]["eviction"],
        "none",
        "a new cluster evicts nothing"
    );
    client.get("/v1/kv/sessions/a").await.problem(404, "unknown-namespace");
    let created = client.put("/v1/namespaces/sessions", r#"{"keys_max":5}"#).await.json(200);
    assert_eq!(created, json!({ "name": "sessions", "db": 1024, "settings": { "keys_max": 5 } }));
    client.put("/v1/kv/sessions/a", r#"{"value":1}"#).await.json(201);
    let found = get_namespace(client, "sessions").await;
    assert_eq!((&found["keys"], &found["eviction"]), (&json!(1), &json!("none")));
    assert_eq!(found["settings"], json!({ "keys_max": 5 }));
    client.delete("/v1/namespaces/sessions").await.json(200);
    client.get("/v1/namespaces/sessions").await.problem(404, "unknown-namespace");
    for (name, body) in [
        ("a%2Fb", "{}"),
        ("2000", "{}"),
        ("x", r#"{"eviction":"random"}"#),
        ("x", r#"{"size":1}"#),
        ("x", r#"{"keys_max":0}"#),
    ] {
        assert_eq!(client.put(&format!("{NAMESPACES}/{name}"), body).await.status / 100, 4, "{name} {body}");
    }
    client.delete("/v1/namespaces/default").await.not_applied(422, "invalid-value");
    client.delete("/v1/namespaces/x").await.not_applied(404, "unknown-namespace");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn patch_merges_and_put_replaces() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let path = "/v1/namespaces/pages";
    let url = "http://origin/{key}";
    let first =
        json!({ "eviction": "allkeys-lru", "keys_max": 5, "loader": { "url": url, "refresh_ms": 9 } });
    client.patch(path, &first.to_string()).await.json(200);
    let second = r#"{"keys_max":null,"ttl_max_ms":7,"loader":{"timeout_ms":8,"refresh_ms":null}}"#;
    let merged = json!({ "eviction": "lru", "ttl_max_ms": 7, "loader": { "url": url, "timeout_ms": 8 } });
    assert_eq!(client.patch(path, second).await.json(200)["settings"], merged);
    client.patch(path, r#"{"misspelt":null}"#).await.not_applied(400, "bad-request");
    client.patch(path, r#"{"eviction":"lfu","keys_max":0}"#).await.not_applied(422, "invalid-value");
    client.patch(path, r#"{"memory_max_bytes":4}"#).await.not_applied(422, "invalid-value");

    // The default TTL would exceed the `ttl_max_ms` of 7.
    client.patch(path, r#"{"default_ttl_ms":8}"#).await.not_applied(422, "invalid-value");
    assert_eq!(get_namespace(client, "pages").await["settings"], merged);
    assert_eq!(client.put(path, r#"{"keys_max":1}"#).await.json(200)["settings"], json!({ "keys_max": 1 }));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_quota_is_enforced_without_writes() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    fill(client, "default", 3_000, 10).await;
    client.put("/v1/namespaces/default", r#"{"eviction":"lru","keys_max":300}"#).await.json(200);
    let left = eventually("the keys are gone", async || {
        let keys = get_namespace(client, "default").await["keys"].as_u64().unwrap();
        (keys <= 300).then_some(keys)
    })
    .await;
    assert!(left >= 290, "{left} keys are left");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn volatile_policy_refuses_writes_instead_of_evicting_keys_without_a_ttl() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    fill(client, "default", 100, 10).await;
    client
        .patch("/v1/namespaces/default", r#"{"keys_max":10,"eviction":"volatile-s3-fifo"}"#)
        .await
        .json(200);
    let refusal = eventually("the quota is enforced", async || {
        let response = client.put("/v1/kv/default/new", r#"{"value":1}"#).await;
        if response.status == 507 {
            return Some(String::from_utf8_lossy(&response.body).into_owned());
        }
        client.delete("/v1/kv/default/new").await;
        None
    })
    .await;
    let remedies = ["--keys-max", "delete keys", "allkeys-s3-fifo", "sessions, counters and SET NX locks"];
    assert!(remedies.map(|text| refusal.find(text).expect(text)).is_sorted(), "{refusal}");
    assert_eq!(get_namespace(client, "default").await["keys"], 100);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn full_cluster_evicts_and_replicas_stay_identical() {
    let cluster = Cluster::of_with(3, |config| config.memory_max = 8 << 20).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"eviction":"allkeys-s3-fifo"}"#).await.json(200);
    fill(client, "default", 1_500, 10_000).await;

    // Until the quotas are next computed, each group may borrow all the memory that was free before the
    // burst.
    let found = eventually("the keys fit into the memory", async || {
        let found = get_namespace(client, "default").await;
        (found["bytes"].as_u64().unwrap() < 8 << 20).then_some(found)
    })
    .await;

    // About 800 of these values fit into 8 MiB.
    assert!((500..900).contains(&found["keys"].as_u64().unwrap()), "{found}");
    assert_eq!(client.get("/v1/kv/default/1499").await.status, 200, "what was just written is there");
    for group in 1..=data_groups() {
        eventually("the replicas are equal", async || {
            let path = format!("/v1/cluster/groups/{group}?local=true&digest=true");
            let mut states = Vec::new();
            for node in 0..3 {
                let view = cluster.client(node).get(&path).await.json(200);
                states.push((view["applied"].clone(), view["digest"].clone()));
            }
            (states[0] == states[1] && states[1] == states[2]).then_some(())
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn idle_keys_expire_unless_read_through_any_node() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/idle", r#"{"idle_ttl_ms":1500}"#).await.json(200);
    for key in ["used", "unused"] {
        client.put(&format!("/v1/kv/idle/{key}"), r#"{"value":1}"#).await.json(201);
    }
    // A scan does not count as an access.
    let left = async || {
        let listed = client.get("/v1/kv/idle").await.json(200);
        let entries = listed["entries"].as_array().unwrap().iter();
        entries.map(|entry| entry["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    eventually("the unused key is gone", async || {
        // Each node serves the read from its own replica, and two of them are followers.
        for node in 0..3 {
            cluster.client(node).get("/v1/kv/idle/used?consistency=local").await.json(200);
        }
        (left().await == ["used"]).then_some(())
    })
    .await;
    eventually("the other one is gone, too", async || left().await.is_empty().then_some(())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn new_namespace_is_never_unknown_on_another_node() {
    let cluster = Cluster::of(3).await;
    for round in 0..30 {
        cluster.client(round % 3).put(&format!("{NAMESPACES}/new{round}"), "{}").await.json(200);
        let other = cluster.client((round + 1) % 3);
        let response = other.put(&format!("/v1/kv/new{round}/a"), r#"{"value":1}"#).await;
        if response.status != 201 {
            response.not_applied(503, "not-ready");
        }
    }
    cluster.stop().await;
}
