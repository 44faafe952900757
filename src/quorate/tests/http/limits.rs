//! Exceeding a size, time or memory limit gives a clear error.

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;

use crate::support::{Cluster, eventually};

const VALUE_MAX: usize = 64 << 10;
const JSON: &str = "/v1/kv/default/l";
const RAW: &str = "/v1/raw/default/l";

async fn small() -> Cluster {
    Cluster::single_with(|config| config.value_max = VALUE_MAX).await
}

/// Returns a chunked body without `Content-Length`.
fn chunked(chunks: usize) -> Body {
    let chunk = Bytes::from(vec![b'x'; 64 << 10]);
    Body::from_stream(stream::iter((0..chunks).map(move |_| Ok::<_, std::io::Error>(chunk.clone()))))
}

#[tokio::test(flavor = "multi_thread")]
async fn value_size_limit_is_enforced() {
    let cluster = small().await;
    let client = cluster.client(0);
    let fits = "x".repeat(VALUE_MAX);
    client.put(RAW, &fits).await.json(201);
    client.put(JSON, &format!("{{\"value\":\"{fits}\"}}")).await.json(200);
    let before = client.get(JSON).await.header("etag").to_owned();
    client.put(RAW, &format!("{fits}x")).await.not_applied(413, "too-large");
    client.put(JSON, &format!("{{\"value\":\"{fits}x\"}}")).await.not_applied(413, "too-large");
    client
        .patch(JSON, &format!("{{\"op\":\"append\",\"value\":\"{fits}x\"}}"))
        .await
        .not_applied(413, "too-large");
    client.patch(JSON, r#"{"op":"append","value":"x"}"#).await.not_applied(413, "too-large");
    assert_eq!(client.get(JSON).await.header("etag"), before);

    // The limit applies to the decoded value, although its JSON form is six times as long.
    let escaped = "\\u0001".repeat(VALUE_MAX);
    client.put(JSON, &format!("{{\"value\":\"{escaped}\"}}")).await.json(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_upload_still_receives_the_error_response() {
    let cluster = small().await;
    let client = cluster.client(0);
    for path in [RAW, JSON] {
        client.send("PUT", path, &[], vec![b'x'; 8 << 20]).await.not_applied(413, "too-large");
        client.send("PUT", path, &[], chunked(128)).await.not_applied(413, "too-large");
    }
    // The same applies to a request that is rejected for its path.
    client.send("PUT", "/v1/kv/default/%zz", &[], chunked(128)).await.not_applied(400, "bad-key");
    client.get(JSON).await.problem(404, "miss");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expect_continue_is_rejected_before_the_body_is_sent() {
    let cluster = small().await;
    let request = format!(
        "PUT {RAW} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 99999999\r\nExpect: 100-continue\r\n\r\n"
    );
    let reply = cluster.client(0).raw(request.as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 413 "), "{reply}");
    cluster.stop().await;
}

/// The request announces five bytes and sends only two, so it times out with the outcome `not_applied`.
#[tokio::test(flavor = "multi_thread")]
async fn body_timeout_is_not_applied() {
    let cluster = small().await;
    let request = format!(
        "PUT {RAW}?timeout=50ms HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 5\r\n\r\nab"
    );
    let reply = cluster.client(0).raw(request.as_bytes()).await;
    assert!(reply.starts_with("HTTP/1.1 504 ") && reply.contains("not_applied"), "{reply}");
    cluster.client(0).get(RAW).await.problem(404, "miss");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_rejects_only_writes_that_need_memory() {
    let cluster = Cluster::single_with(|config| config.memory_max = 64 << 10).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    client.put("/v1/raw/default/big", &"x".repeat(128 << 10)).await.json(201);
    let full = eventually("the node counts its memory", async || {
        let reply = client.put(JSON, r#"{"value":1,"ttl_ms":1}"#).await;
        (reply.status == 507).then_some(reply)
    })
    .await;
    full.not_applied(507, "quota-exceeded");
    client.patch(JSON, r#"{"op":"incr","init":0}"#).await.not_applied(507, "quota-exceeded");
    assert_eq!(client.get("/v1/raw/default/big").await.status, 200);
    client.patch("/v1/kv/default/big", r#"{"op":"touch","ttl_ms":60000}"#).await.json(200);
    client.delete("/v1/kv/default/big").await.json(200);
    eventually("writes succeed again", async || {
        (client.put(JSON, r#"{"value":1}"#).await.status < 300).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn large_list_evicts_nothing_while_the_node_has_room() {
    const KEYS: usize = 150;
    let cluster = Cluster::single_with(|config| (config.groups, config.memory_max) = (3, 64 << 20)).await;
    let mut redis = crate::support::Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("CONFIG SET maxmemory-policy volatile-s3-fifo").await, "+OK");
    let value = "v".repeat(100_000);
    for key in 0..KEYS {
        assert_eq!(redis.call(&format!("SET {key} {value} EX 1000")).await, "+OK");
    }
    // The list exceeds a third of the memory.
    for length in 1..=250 {
        assert_eq!(redis.call(&format!("RPUSH list {value}")).await, format!(":{length}"));
    }
    assert_eq!(redis.call("DBSIZE").await, format!(":{}", KEYS + 1));
    cluster.stop().await;
}
