//! TTLs: omitted, null, valid and invalid.

use serde_json::{Value, json};

use crate::support::{Namespace, eventually};

const PATH: &str = "/v1/kv/$ns/t";
const RAW: &str = "/v1/raw/$ns/t";

#[tokio::test(flavor = "multi_thread")]
async fn omitted_and_null_ttl_never_expire() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for body in [r#"{"value":1}"#, r#"{"value":1,"ttl_ms":null}"#] {
        client.put(PATH, r#"{"value":1,"ttl_ms":60000}"#).await;
        assert_eq!(client.put(PATH, body).await.json(200)["expires_in_ms"], Value::Null);
        let read = client.get(PATH).await;
        assert_eq!(read.json(200)["expires_in_ms"], Value::Null);
        assert_eq!(read.header("cache-status"), "quorate; hit");
        assert_eq!(client.get(RAW).await.header("cache-status"), "quorate; hit");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_ttls_are_rejected_and_change_nothing() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let before = client.put(PATH, r#"{"value":"kept"}"#).await.json(201)["version"].clone();

    // The longest TTL is 36,500 days, which is 3,153,600,000,000 ms.
    for ttl in ["0", "-1", "1.5", "3153600000001", "99999999999999999999999", "\"30s\"", "true"] {
        let body = format!("{{\"value\":1,\"ttl_ms\":{ttl}}}");
        client.put(PATH, &body).await.not_applied(422, "invalid-value");
        let body = format!("{{\"op\":\"touch\",\"ttl_ms\":{ttl}}}");
        client.patch(PATH, &body).await.not_applied(422, "invalid-value");
    }
    for ttl in ["0s", "-5s", "1.5s", "36501d"] {
        client.put(&format!("{RAW}?ttl={ttl}"), "x").await.not_applied(422, "invalid-value");
    }
    client.put(&format!("{RAW}?ttl=30"), "x").await.not_applied(400, "bad-request");
    for directive in ["max-age=0", "max-age=-1", "max-age=x"] {
        client.send("PUT", RAW, &[("Cache-Control", directive)], "x").await.not_applied(422, "invalid-value");
    }
    let after = client.get(PATH).await.json(200);
    assert_eq!((&after["value"], &after["version"]), (&json!("kept"), &before));
}

#[tokio::test(flavor = "multi_thread")]
async fn maximum_ttl_is_accepted() {
    let namespace = Namespace::new().await;
    let reply = namespace.client.put(PATH, r#"{"value":1,"ttl_ms":3153600000000}"#).await.json(201);
    assert_eq!(reply["expires_in_ms"], 3_153_600_000_000_u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_put_takes_its_ttl_from_the_query_or_cache_control() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let header = [("Cache-Control", "no-cache, max-age=30")];
    assert_eq!(client.send("PUT", RAW, &header, "x").await.json(201)["expires_in_ms"], 30_000);
    let both = client.send("PUT", &format!("{RAW}?ttl=2h"), &header, "x").await.json(200);
    assert_eq!(both["expires_in_ms"], 7_200_000, "the query beats the header");
}

#[tokio::test(flavor = "multi_thread")]
async fn touch_and_persist_move_the_expiry_time() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    client.patch(PATH, r#"{"op":"touch","ttl_ms":1000}"#).await.not_applied(404, "miss");
    client.patch(PATH, r#"{"op":"persist"}"#).await.not_applied(404, "miss");
    let first = client.put(PATH, r#"{"value":1}"#).await.json(201);
    let touched = client.patch(PATH, r#"{"op":"touch","ttl_ms":60000}"#).await.json(200);
    assert_eq!((&touched["expires_in_ms"], &touched["created"]), (&json!(60_000), &json!(false)));
    assert!(touched["version"].as_u64() > first["version"].as_u64());
    let kept = client.patch(PATH, r#"{"op":"persist"}"#).await.json(200);
    assert_eq!(kept["expires_in_ms"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_key_is_a_miss_and_stays_one() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    client.put(PATH, r#"{"value":1,"ttl_ms":50}"#).await.json(201);
    eventually("the key expires", async || (client.get(PATH).await.status == 404).then_some(())).await;
    client.get(RAW).await.problem(404, "miss");
    client.patch(PATH, r#"{"op":"persist"}"#).await.not_applied(404, "miss");
    assert_eq!(client.delete(PATH).await.json(200)["deleted"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn incr_sets_the_ttl_only_of_a_key_that_it_creates() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let incr = async |key: &str, ttl_ms: u64| {
        let body = format!(r#"{{"op":"incr","init":0,"ttl_ms":{ttl_ms}}}"#);
        client.patch(&format!("/v1/kv/$ns/{key}"), &body).await
    };
    assert_eq!(incr("new", 600_000).await.json(200)["expires_in_ms"], 600_000);
    let second = incr("new", 900_000).await.json(200);
    assert_eq!(second["value"], 2);
    assert!(second["expires_in_ms"].as_u64().unwrap() <= 600_000, "{second}");
    client.put("/v1/kv/$ns/old", r#"{"value":1}"#).await.json(201);
    assert!(incr("old", 600_000).await.json(200)["expires_in_ms"].is_null());
    incr("new", 0).await.not_applied(422, "invalid-value");
}
