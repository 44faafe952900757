//! Invalidation by tag and prefix, and negative caching.

use serde_json::json;

use crate::support::{Cluster, Redis, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn invalidation_by_tag_or_prefix_is_immediate() {
    let cluster = Cluster::of(3).await;
    let [client, other] = [cluster.client(0), cluster.client(1)];
    for (key, tags) in [("user:1", json!(["a", "b"])), ("user:2", json!(["b"])), ("team:1", json!([]))] {
        client
            .put(&format!("/v1/kv/default/{key}"), &json!({ "value": key, "tags": tags }).to_string())
            .await
            .json(201);
    }
    let shown = client.get("/v1/kv/default/user:1").await.json(200);
    assert_eq!((&shown["value"], &shown["tags"]), (&json!("user:1"), &json!(["a", "b"])));
    client.post("/v1/invalidate", &json!({ "tags": ["a"] }).to_string()).await.json(200);
    other.get("/v1/kv/default/user:1").await.problem(404, "miss");
    other.get("/v1/kv/default/user:2").await.json(200);
    // An invalidated key can be written again.
    client.put("/v1/kv/default/user:1", &json!({ "value": 1 }).to_string()).await.json(201);
    client.post("/v1/invalidate", &json!({ "prefix": "user:" }).to_string()).await.json(200);
    other.get("/v1/kv/default/user:1").await.problem(404, "miss");
    other.get("/v1/kv/default/user:2").await.problem(404, "miss");
    other.get("/v1/kv/default/team:1").await.json(200);
    let freed = async || {
        let namespaces = client.get("/v1/namespaces").await.json(200);
        (namespaces["namespaces"][0]["keys"] == 1).then_some(())
    };
    eventually("the memory is freed", freed).await;
    for wrong in
        [json!({}), json!({ "tags": [] }), json!({ "tag": "a" }), json!({ "prefix": null, "tags": 1 })]
    {
        client.post("/v1/invalidate", &wrong.to_string()).await.not_applied(400, "bad-request");
    }
    client
        .post("/v1/invalidate", &json!({ "tags": [""] }).to_string())
        .await
        .not_applied(422, "invalid-value");
    client
        .post("/v1/invalidate", &json!({ "ns": "x", "tags": ["a"] }).to_string())
        .await
        .not_applied(404, "unknown-namespace");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn absent_key_is_negatively_cached() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    let path = "/v1/kv/default/user:9";
    let fill = "/v1/kv/default/user:9?fill=30s";
    let token = client.get(fill).await.header("X-Quorate-Fill").to_owned();
    let absent = r#"{"absent":true,"ttl_ms":60000}"#;
    let marked_absent = client.send("PUT", path, &[("X-Quorate-Fill", &token)], absent).await;
    assert_eq!(marked_absent.status, 204);
    let missed = cluster.client(1).get(fill).await;
    missed.problem(404, "miss");
    assert_eq!(missed.header("cache-status"), "quorate; hit; detail=absent");
    assert!(!missed.headers.contains_key("x-quorate-fill"));
    client.put(path, &json!({ "value": 1, "ttl_ms": 20_000 }).to_string()).await.json(201);
    let fresh = client.get(fill).await;
    assert!(fresh.json(200)["value"] == 1 && !fresh.headers.contains_key("x-quorate-fill"));

    // The key expires within the 30 seconds of `refresh`, so this reader gets the value and a fill lease.
    let due = client.get(&format!("{fill}&refresh=30s")).await;
    assert!(due.json(200)["value"] == 1 && due.headers.contains_key("x-quorate-fill"));
    for wrong in [r#"{"absent":true}"#, r#"{"absent":false}"#, r#"{"absent":true,"value":1,"ttl_ms":1}"#] {
        client.put(path, wrong).await.not_applied(400, "bad-request");
    }
    assert_eq!(client.get(path).await.json(200)["value"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_of_a_value_or_its_expiry_keep_its_tags() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let path = "/v1/kv/default/k";
    let write = async || client.put(path, r#"{"value":"1","tags":["t"]}"#).await.header("etag").to_owned();
    let tags = async || client.get(path).await.json(200)["tags"].clone();
    for command in [
        "expire k 100",
        "getex k ex 100",
        "getex k persist",
        "incr k",
        "incrbyfloat k 1.5",
        "append k 0",
        "setrange k 0 2",
        "setbit k 1 1",
        "bitfield k incrby u8 0 1",
        "eval redis.call('expire',KEYS[1],100) 1 k",
        "eval redis.call('append',KEYS[1],0)redis.call('expire',KEYS[1],100) 1 k",
    ] {
        write().await;
        let reply = redis.call(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        assert_eq!(tags().await, json!(["t"]), "{command}");
    }
    for patch in [r#"{"op":"touch","ttl_ms":90000}"#, r#"{"op":"persist"}"#, r#"{"op":"append","value":"0"}"#]
    {
        write().await;
        client.patch(path, patch).await.json(200);
        assert_eq!(tags().await, json!(["t"]), "{patch}");
    }
    // This is the request that the console sends for an edited value.
    let version = write().await;
    let raw = "/v1/raw/default/k?ttl=90s&keep_tags=true";
    client.send("PUT", raw, &[], "2").await.not_applied(412, "version-mismatch");
    client.send("PUT", raw, &[("If-Match", &version)], "2").await.json(200);
    assert_eq!(tags().await, json!(["t"]));
    client.send("PUT", raw, &[("If-Match", &version)], "3").await.not_applied(412, "version-mismatch");
    client.post("/v1/invalidate", r#"{"tags":["t"]}"#).await.json(200);
    client.get(path).await.problem(404, "miss");
}

/// Returns distinct tags of 44 bytes, like `product:UUID`.
fn product_tags(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("product:{number:036}")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn values_and_invalidations_take_many_tags() {
    let cluster = Cluster::with_groups(1, 2).await;
    let (client, mut redis) = (cluster.client(0), Redis::connect(cluster.servers[0].resp).await);
    let page = |count| json!({ "value": 1, "tags": product_tags(count) }).to_string();
    let invalidation = |tags: Vec<String>| json!({ "tags": tags }).to_string();

    // With its length, a tag takes 45 bytes, so 182 fit into 8 KiB.
    client.put("/v1/kv/default/page", &page(182)).await.json(201);
    assert_eq!(client.get("/v1/kv/default/page").await.json(200)["tags"], json!(product_tags(182)));
    client.put("/v1/kv/default/page", &page(183)).await.not_applied(422, "invalid-value");

    let mut longest: Vec<_> = (1..1_024).map(|number| format!("{number:0255}")).collect();
    longest.extend(product_tags(1));
    client.post("/v1/invalidate", &invalidation(longest)).await.json(200);
    client.get("/v1/kv/default/page").await.problem(404, "miss");
    client.post("/v1/invalidate", &invalidation(product_tags(1_025))).await.not_applied(422, "invalid-value");

    let tags = |count| product_tags(count).join(" ");
    assert_eq!(redis.call(&format!("CACHE.SET page v PX 60000 TAGS 182 {}", tags(182))).await, "+OK");
    assert_eq!(redis.call(&format!("CACHE.INVALIDATE TAG {}", tags(1_024))).await, "+OK");
    assert_eq!(redis.call("EXISTS page").await, ":0");
    let refused = redis.call(&format!("CACHE.INVALIDATE TAG {}", tags(1_025))).await;
    assert!(refused.contains("this invalidation has 1025, and the limit is 1024"), "{refused}");
    cluster.stop().await;
}
