//! Writes to a single key, and the scope and lifetime of their records.

use futures_util::future::join_all;

use super::{Keyed, assert_missing, content, entry};
use crate::support::{AuthCluster, Cluster, Namespace};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_copies_at_all_nodes_get_one_result() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    let increment = Keyed::increment("a", "hits");

    let copies = join_all((0..9).map(|copy| increment.stored(cluster.client(copy % 3)))).await;
    assert_eq!(copies[0].json(200)["value"], 1);
    assert!(copies.iter().all(|copy| content(copy) == content(&copies[0])), "{copies:?}");

    // The IETF draft of the `Idempotency-Key` header quotes the value, but most clients do not.
    Keyed::increment("\"a\"", "hits").assert_replays(client, &copies[0]).await;
    assert_eq!(entry(client, "hits").await["value"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_that_depends_on_the_data_is_replayed_after_the_data_has_changed() {
    let client = &Namespace::new().await.client;
    let path = "/v1/kv/$ns/k";
    let create = Keyed::new("create", "PUT", path, r#"{"value":"late"}"#).header("If-None-Match", "*");
    let increment = Keyed::increment("increment", "k");
    let touch = Keyed::new("touch", "PATCH", path, r#"{"op":"touch","ttl_ms":60000}"#);
    let delete = Keyed::new("delete", "DELETE", path, "");

    let missed = touch.stored(client).await;
    missed.not_applied(404, "miss");
    let not_deleted = delete.stored(client).await;
    client.put(path, r#"{"value":"text"}"#).await.json(201);
    touch.assert_replays(client, &missed).await;
    delete.assert_replays(client, &not_deleted).await;
    assert!(entry(client, "k").await["expires_in_ms"].is_null());

    let exists = create.stored(client).await;
    exists.not_applied(412, "version-mismatch");
    let no_number = increment.stored(client).await;
    no_number.not_applied(422, "not-a-number");

    client.delete(path).await.json(200);
    create.assert_replays(client, &exists).await;
    increment.assert_replays(client, &no_number).await;
    assert_missing(client, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_of_the_header_is_refused_and_not_stored() {
    let client = &Namespace::new().await.client;
    Keyed::increment("a", "hits").stored(client).await.json(200);

    let other = Keyed::new("a", "PATCH", "/v1/kv/$ns/hits", r#"{"op":"incr","by":2}"#);
    other.unstored(client).await.not_applied(422, "invalid-value");

    // An idempotency key may have 255 bytes.
    Keyed::increment(&"x".repeat(256), "hits").unstored(client).await.not_applied(400, "bad-request");
    let redis = Keyed::new("b", "POST", "/v1/redis", r#"["INCR","hits"]"#);
    redis.send(client).await.not_applied(400, "bad-request");

    let plain = client.patch("/v1/kv/$ns/hits", r#"{"op":"incr"}"#).await;
    assert_eq!(plain.json(200)["value"], 2);
    assert!(!plain.headers.contains_key("x-quorate-stored"));
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_is_scoped_by_user_namespace_and_slot() {
    let secured = AuthCluster::single().await;
    let client = secured.cluster.client(0);
    let (_, token) = secured.token("app", &["~* +@all -@admin"]).await;
    secured.as_root("PUT", "/v1/namespaces/other", "{}").await.json(200);
    let send = async |token: &str, path: &str| {
        let request = Keyed::new("a", "PATCH", path, super::INCREMENT);
        request.header("Authorization", format!("Bearer {token}")).send(client).await
    };

    assert_eq!(send(AuthCluster::root(), "/v1/kv/default/n").await.json(200)["value"], 1);
    assert_eq!(send(&token, "/v1/kv/default/n").await.json(200)["value"], 2);
    assert_eq!(send(&token, "/v1/kv/other/n").await.json(200)["value"], 1);
    assert_eq!(send(&token, "/v1/kv/default/m").await.json(200)["value"], 1);
    send(&token, "/v1/kv/default/%7Bn%7Dsame-slot").await.not_applied(422, "invalid-value");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_put_that_keeps_tags_is_replayed_whatever_the_tags_are_now() {
    let client = &Namespace::new().await.client;
    let created = client.put("/v1/kv/$ns/k", r#"{"value":"old","tags":["red"]}"#).await;
    let put = |query| {
        Keyed::new("a", "PUT", &format!("/v1/raw/$ns/k{query}"), "new")
            .header("If-Match", created.header("etag"))
    };
    let request = put("?keep_tags=true");

    let first = request.stored(client).await;
    first.json(200);
    request.assert_replays(client, &first).await;

    client.put("/v1/kv/$ns/k", r#"{"value":"newer","tags":["blue"]}"#).await.json(200);
    request.assert_replays(client, &first).await;
    client.delete("/v1/kv/$ns/k").await.json(200);
    request.assert_replays(client, &first).await;

    // The parameter is part of what the client has sent, so a request without it is a different one.
    put("").unstored(client).await.not_applied(422, "invalid-value");
    assert_missing(client, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_is_replayed_after_the_ttl_policy_of_its_namespace_has_changed() {
    let client = &Namespace::new().await.client;
    let mut applied = Vec::new();
    for request in [
        Keyed::new("default", "PUT", "/v1/kv/$ns/k", r#"{"value":1}"#),
        Keyed::new("ttl", "PUT", "/v1/raw/$ns/k?ttl=1h", "1"),
        Keyed::new("touch", "PATCH", "/v1/kv/$ns/k", r#"{"op":"touch","ttl_ms":3600000}"#),
    ] {
        applied.push((request.stored(client).await, request));
    }

    let policy = r#"{"default_ttl_ms":60000,"ttl_max_ms":120000,"ttl_jitter_percent":50}"#;
    client.patch("/v1/namespaces/$ns", policy).await.json(200);
    for (first, request) in &applied {
        request.assert_replays(client, first).await;
    }
}
