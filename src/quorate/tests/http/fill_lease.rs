//! Fill leases: only one of several readers fetches a missing key.

use serde_json::json;

use crate::support::{Cluster, Namespace};

const PATH: &str = "/v1/kv/$ns/user:42";
const FILL: &str = "X-Quorate-Fill";

#[tokio::test(flavor = "multi_thread")]
async fn one_reader_gets_the_lease_and_others_wait() {
    let cluster = Cluster::of(3).await;
    let [client, other] = [cluster.client(0), cluster.client(1)];
    let missed = client.get(&format!("{PATH}?fill=30s")).await;
    missed.problem(404, "miss");
    let token = missed.header(FILL).to_owned();
    let second = other.get(&format!("{PATH}?fill=30s")).await;
    second.problem(404, "miss");
    assert!(!second.headers.contains_key(FILL), "only one lease is granted");
    let wait = format!("{PATH}?fill=30s&wait=30s");
    let filled = [(FILL, token.as_str())];
    let (waited, written) =
        tokio::join!(other.get(&wait), client.send("PUT", PATH, &filled, r#"{"value":"Ann"}"#));
    written.json(201);
    assert_eq!(waited.json(200)["value"], "Ann");
    // A fill token can be used only once.
    client
        .send("PUT", PATH, &[(FILL, &token)], r#"{"value":"old"}"#)
        .await
        .not_applied(412, "version-mismatch");
    assert_eq!(client.get(PATH).await.json(200)["value"], json!("Ann"));
    // A value fetched before a delete is rejected, even if there was nothing to delete.
    client.delete(PATH).await.json(200);
    let token = client.get(&format!("{PATH}?fill=30s")).await.header(FILL).to_owned();
    assert_eq!(other.delete(PATH).await.json(200)["deleted"], false);
    client
        .send("PUT", PATH, &[(FILL, &token)], r#"{"value":"old"}"#)
        .await
        .not_applied(412, "version-mismatch");
    // The raw endpoint supports fill leases too.
    let raw = "/v1/raw/$ns/user:42";
    let token = client.get(&format!("{raw}?fill=30s")).await.header(FILL).to_owned();
    client.send("PUT", raw, &[(FILL, &token)], "bytes").await.json(201);
    // Fill leases are not visible as keys or as a namespace.
    assert_eq!(client.get("/v1/namespaces").await.json(200)["namespaces"].as_array().map(Vec::len), Some(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_fill_requests_are_rejected() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for query in ["fill=0s", "fill=5", "fill=61s", "fill=1s&wait=0s"] {
        client.get(&format!("{PATH}?{query}")).await.problem(400, "bad-request");
    }
    for headers in [vec![(FILL, "x")], vec![(FILL, "1"), ("If-None-Match", "*")]] {
        client.send("PUT", PATH, &headers, r#"{"value":1}"#).await.not_applied(400, "bad-request");
    }
    client.send("PATCH", PATH, &[(FILL, "1")], r#"{"op":"incr"}"#).await.not_applied(400, "bad-request");
    client
        .send("DELETE", PATH, &[(FILL, "1"), ("If-Match", "\"1\"")], "")
        .await
        .not_applied(400, "bad-request");
    client.send("DELETE", PATH, &[(FILL, "1")], "").await.not_applied(412, "version-mismatch");
    client.send("PUT", PATH, &[(FILL, "1")], r#"{"value":1}"#).await.not_applied(412, "version-mismatch");
}
