//! A cluster whose three nodes were killed opens whole, accepts writes, and survives another restart.

use serde_json::{Value, json};

use super::all_fixtures;
use super::contents::{NAMES, root_client};
use super::fixture_cluster::{Expected, FixtureCluster, assert_replicas_are_equal};
use crate::support::Client;

/// Writes with an idempotency key, each with its method, path and body. The transaction spans two groups.
const NEW_WRITES: [(&str, &str, &str); 4] = [
    ("PATCH", "/v1/kv/requests/new:counter", r#"{"op":"incr","init":0}"#),
    ("PUT", "/v1/locks/requests/new:lock", r#"{"owner":"dave","ttl_ms":3600000}"#),
    ("POST", "/v1/batch", r#"{"operations":[{"op":"incr","ns":"requests","key":"new:batch","init":0}]}"#),
    (
        "POST",
        "/v1/txn",
        r#"{"then":[{"op":"incr","ns":"requests","key":"new{b}","init":0},
                    {"op":"incr","ns":"requests","key":"new{c}","init":0}]}"#,
    ),
];
/// The counters that [`NEW_WRITES`] increment.
const NEW_COUNTERS: [&str; 4] = ["new:counter", "new:batch", "new%7Bb%7D", "new%7Bc%7D"];

#[tokio::test(flavor = "multi_thread")]
async fn cluster_of_every_version_opens() {
    for fixtures in all_fixtures() {
        let cluster = FixtureCluster::unpack(&fixtures).await;
        let nodes = cluster.start().await;
        cluster.assert_contents(&nodes).await;
        assert_replicas_are_equal(&nodes[0]).await;

        let client = root_client(nodes[0].http);
        assert_old_requests_are_not_executed_again(&client, &cluster.expected).await;
        let responses = send_new_writes(&client).await;

        drop(nodes);
        let nodes = cluster.start().await;
        cluster.assert_contents(&nodes).await;

        let client = root_client(nodes[1].http);
        assert_new_counters_are_1(&client).await;
        assert_eq!(send_new_writes(&client).await, responses);
        assert_new_counters_are_1(&client).await;

        // These change the contents, so they come last.
        assert_fencing_tokens_rise(&client, &cluster.expected).await;
        assert_tags_still_invalidate(&client).await;
        assert_replicas_are_equal(&nodes[1]).await;
    }
}

/// A retry is replayed or refused, depending on the date and on whether its record was converted.
async fn assert_old_requests_are_not_executed_again(client: &Client, expected: &Expected) {
    for retry in &expected.retries {
        let headers: Vec<_> = retry.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let response = client.send(&retry.method, &retry.path, &headers, retry.body.to_string()).await;

        assert!(matches!(response.status, 200 | 410), "{}: {response:?}", retry.path);
        assert_eq!(client.get(&retry.path).await.json(200)["value"], 1, "{}", retry.path);
    }
}

/// Sends [`NEW_WRITES`], always with the same idempotency keys, and returns their stored results.
async fn send_new_writes(client: &Client) -> Vec<Value> {
    let mut results = Vec::new();
    for (method, path, body) in NEW_WRITES {
        let response = client.send(method, path, &[("idempotency-key", path)], body).await;
        results.push(response.json(200));
        assert_eq!(response.header("x-quorate-stored"), "true", "{path}");
    }
    results
}

async fn assert_new_counters_are_1(client: &Client) {
    for key in NEW_COUNTERS {
        assert_eq!(client.get(&format!("/v1/kv/requests/{key}")).await.json(200)["value"], 1, "{key}");
    }
}

/// Passes each lock of the fixture on to a new owner.
async fn assert_fencing_tokens_rise(client: &Client, expected: &Expected) {
    let locks = expected.reads.iter().filter(|(path, _)| path.starts_with("/v1/locks/"));
    let acquire = r#"{"owner":"dave","ttl_ms":60000}"#;

    for (path, old) in locks.filter_map(|(path, lock)| Some((path, lock.as_ref()?))) {
        client.put(path, acquire).await.problem(423, "locked");
        let released = client.delete(&format!("{path}?owner={}", old["owner"].as_str().unwrap())).await;
        assert_eq!(released.json(200)["released"], true, "{path}");

        let new = client.put(path, acquire).await.json(200);
        assert!(new["fence"].as_u64().unwrap() > old["fence"].as_u64().unwrap(), "{path}: {new}");
    }
}

async fn assert_tags_still_invalidate(client: &Client) {
    for (name, _) in NAMES {
        let invalidation = json!({ "ns": "requests", "tags": [format!("{name}:kept")] });
        client.post("/v1/invalidate", &invalidation.to_string()).await.json(200);

        assert_eq!(client.get(&format!("/v1/kv/requests/{name}:tagged")).await.status, 404, "{name}");
        assert_eq!(client.get(&format!("/v1/kv/requests/{name}:retagged")).await.status, 200, "{name}");
    }
}
