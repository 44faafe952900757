//! `/v1/fills`: the fill leases of many keys in one request.

use serde_json::{Value, json};

use crate::support::{Client, Cluster};

async fn fills(client: &Client, operations: Vec<Value>) -> Vec<Value> {
    let response =
        client.send("POST", "/v1/fills", &[], json!({ "operations": operations }).to_string()).await;
    response.json(200)["results"].as_array().unwrap().clone()
}

fn acquire(key: &str) -> Value {
    json!({"op": "acquire", "key": key, "ttl_ms": 60_000})
}

fn column(results: &[Value], field: &str) -> Value {
    results.iter().map(|result| result[field].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_lease_ends_as_its_own_operation_says() {
    const KEYS: [&str; 5] = ["stored", "missing", "renewed", "released", "overwritten"];
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let client = cluster.client(0);
    let granted = fills(client, KEYS.map(acquire).into()).await;
    assert_eq!(column(&granted, "lease"), json!(vec!["granted"; 5]));
    client.put("/v1/kv/default/overwritten", r#"{"value":"new"}"#).await.json(201);

    let mut operations = vec![
        json!({"op": "set", "value": "Ann", "ttl_ms": 600_000, "tags": ["t"]}),
        json!({"op": "absent", "ttl_ms": 600_000}),
        json!({"op": "renew", "ttl_ms": 60_000}),
        json!({"op": "release"}),
        json!({"op": "set", "value": "old"}),
    ];
    for ((operation, key), granted) in operations.iter_mut().zip(KEYS).zip(&granted) {
        operation["key"] = key.into();
        operation["fill"] = granted["fill"].clone();
    }
    assert_eq!(column(&fills(client, operations).await, "status"), json!([200, 200, 200, 200, 412]));

    let again = fills(client, KEYS.map(acquire).into()).await;
    assert_eq!(column(&again, "lease"), json!(["fresh", "absent", "busy", "granted", "fresh"]));
    assert_eq!(client.get("/v1/kv/default/stored").await.json(200)["tags"], json!(["t"]));
    assert_eq!(client.get("/v1/kv/default/overwritten").await.json(200)["value"], "new");

    let mut refresh = acquire("stored");
    refresh["refresh_ms"] = 700_000.into();
    assert_eq!(fills(client, vec![refresh]).await[0]["lease"], "granted");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_operation_fails_alone() {
    let cluster = Cluster::single().await;
    let operations = vec![
        json!({"op": "get", "key": "a"}),
        json!({"op": "set", "key": "a", "value": 1}),
        json!({"op": "acquire", "key": "a"}),
        json!({"op": "acquire", "key": "a", "ttl_ms": 1000, "fill": 1}),
        json!({"op": "acquire", "key": "a", "ttl_ms": 60_001}),
        json!({"op": "acquire", "ns": "none", "key": "a", "ttl_ms": 1000}),
        json!({"op": "acquire", "key": "a", "ttl_ms": 1000, "refresh_ms": u64::MAX}),
    ];
    let results = fills(cluster.client(0), operations).await;
    assert_eq!(column(&results, "status"), json!([400, 400, 400, 400, 422, 404, 200]));
    cluster.stop().await;
}
