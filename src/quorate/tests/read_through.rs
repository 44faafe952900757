//! Read-through: on a miss, a namespace's *loader* fetches the value from an HTTP server, the *origin*, and
//! obeys its `Cache-Control`. A *fill lease* is the exclusive right to fetch one missing key, and is
//! identified by a token.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::get;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::{Cluster, Redis, eventually};

/// Starts an origin that sends the key as `Cache-Control` and the number of the request as the value, and
/// makes it the loader.
async fn cluster_with_origin() -> (Cluster, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let respond = move |Path(key): Path<String>| async move {
        let status = match key.split(',').next() {
            Some("missing") => StatusCode::NOT_FOUND,
            Some("failing") => StatusCode::FORBIDDEN,
            Some(name) if name.starts_with("slow") => {
                tokio::time::sleep(std::time::Duration::from_millis(500)).await;
                StatusCode::OK
            }
            _ => StatusCode::OK,
        };
        (status, [("cache-control", key)], (counter.fetch_add(1, SeqCst) + 1).to_string())
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/{{key}}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().route("/{key}", get(respond))).await });
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let settings = json!({ "loader": { "url": url, "absent_ttl_ms": 600_000 } });
    cluster.client(0).put("/v1/namespaces/default", &settings.to_string()).await.json(200);
    eventually("the loader is active", async || {
        cluster.servers[0].node.read_through().has_loader(0).then_some(())
    })
    .await;
    (cluster, requests)
}

#[tokio::test(flavor = "multi_thread")]
async fn uncacheable_responses_are_served_but_not_stored() {
    let (cluster, requests) = cluster_with_origin().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("get max-age=600").await, "\"1\"");
    for key in ["no-store", "no-cache", "max-age=0", "private,max-age=600"] {
        let next = requests.load(SeqCst) + 1;
        assert_eq!(redis.call(&format!("get {key}")).await, format!("\"{next}\""));
        assert_eq!(
            redis.call(&format!("mget max-age=600 {key}")).await,
            format!("[\"1\", \"{}\"]", next + 1)
        );
        let path = format!("/v1/raw/default/{key}");

        // A value that was not stored has the version 0, which must not match this ETag and cause a 304.
        let response = cluster.client(0).send("GET", &path, &[("If-None-Match", "\"0\"")], "").await;
        assert_eq!((response.status, response.header("cache-status")), (200, "quorate; fwd=miss"));
        assert_eq!(response.body, (next + 2).to_string());
        assert_eq!(redis.call(&format!("exists {key}")).await, ":0");
    }
    for (key, fetches) in [("missing,no-store", 2), ("missing", 1)] {
        let before = requests.load(SeqCst);
        for _ in 0..2 {
            assert_eq!(redis.call(&format!("get {key}")).await, "nil");
        }
        assert_eq!(requests.load(SeqCst) - before, fetches, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_namespace_serves_every_read_from_the_origin() {
    let (cluster, requests) = cluster_with_origin().await;
    let settings = json!({ "keys_max": 3, "eviction": "none" });
    cluster.client(0).patch("/v1/namespaces/default", &settings.to_string()).await.json(200);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for key in ["a", "b", "c"] {
        // The limit takes effect in the background.
        let number = AtomicUsize::new(0);
        eventually("the key's group is full", async || {
            let set = format!("set {{{key}}}{} v", number.fetch_add(1, SeqCst));
            Redis::connect(cluster.servers[0].resp).await.call(&set).await.starts_with("-OOM").then_some(())
        })
        .await;
    }
    for round in 1..=3 {
        let reply = redis.call("mget a b c").await;

        // Six quotation marks are three values. None was stored, so each `MGET` makes three more requests
        // to the origin.
        assert_eq!((reply.matches('"').count(), requests.load(SeqCst)), (6, 3 * round), "{reply}");
    }
    let response = cluster.client(0).get("/v1/raw/default/a").await;
    assert_eq!((response.status, &response.body[..]), (200, &b"10"[..]));

    // A lease would make the readers wait for each other, although nothing is stored.
    assert!(redis.call("cache.get a fill 60000").await.starts_with("-OOM"));
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_serves_misses_from_the_origin_and_values_that_are_due_from_the_cache() {
    let (cluster, requests) = cluster_with_origin().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("set due cached ex 600").await, "+OK");
    assert_eq!(redis.call("config set maxmemory 1 maxmemory-policy noeviction").await, "+OK");
    eventually("the node is full", async || {
        Redis::connect(cluster.servers[0].resp)
            .await
            .call("set new v")
            .await
            .starts_with("-OOM")
            .then_some(())
    })
    .await;

    for (key, reply) in [("page", r#""1""#), ("page", r#""2""#), ("missing", "nil")] {
        assert_eq!(redis.call(&format!("get {key}")).await, reply);
    }
    assert_eq!(redis.call("cache.get due fill 5000 refresh 900000").await, r#"["cached", nil]"#);
    assert_eq!(requests.load(SeqCst), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_renews_or_releases_a_fill_lease() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let token = async |redis: &mut Redis| {
        redis.call("cache.get k fill 60000").await.replace(|c: char| !c.is_ascii_digit(), "")
    };
    let revoked = token(&mut redis).await;

    // Any write to the key revokes its fill lease, even a delete of a missing key.
    redis.call("del k").await;
    let current = token(&mut redis).await;
    for (token, reply) in [(&revoked, ":0"), (&current, ":1")] {
        assert_eq!(redis.call(&format!("cache.renew k {token} 60000")).await, reply);
        assert_eq!(redis.call(&format!("cache.release k {token}")).await, reply);
    }
    let current = token(&mut redis).await;
    let http = cluster.client(0);
    let path = "/v1/kv/default/k";

    // A fill lease lasts at most 60,000 ms (`WAIT_MS_MAX`).
    for (token, ttl_ms, status) in [(&revoked, 60_000, 412), (&current, 60_001, 422), (&current, 60_000, 204)]
    {
        let body = json!({ "op": "touch", "ttl_ms": ttl_ms }).to_string();
        assert_eq!(http.send("PATCH", path, &[("X-Quorate-Fill", token)], body).await.status, status);
    }
    assert_eq!(redis.call(&format!("cache.set k v fill {current}")).await, "+OK");
    assert_eq!(http.send("DELETE", path, &[("X-Quorate-Fill", &current)], "").await.status, 412);
    assert_eq!(redis.call("get k").await, "\"v\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncacheable_value_is_invalidated_for_a_tracking_client() {
    let (cluster, _) = cluster_with_origin().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("hello 3").await;
    assert_eq!(redis.call("client tracking on").await, "+OK");
    let mut reply = redis.call("get no-store").await;
    while reply.starts_with("push") {
        reply = redis.read_reply().await;
    }
    assert_eq!(reply, "\"1\"");
    assert_eq!(redis.call("ping").await, "push [\"invalidate\", [\"no-store\"]]");
}

/// Sends a batch, and returns the status and the value of each result.
async fn batch(cluster: &Cluster, query: &str, headers: &[(&str, &str)], operations: Value) -> Value {
    let body = json!({ "operations": operations }).to_string();
    let response =
        cluster.client(0).send("POST", &format!("/v1/batch{query}"), headers, body).await.json(200);
    let results = response["results"].as_array().unwrap();
    results.iter().map(|result| json!([result["status"], result["value"]])).collect()
}

fn read(key: &str) -> Value {
    json!({"op": "get", "key": key})
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_loads_missing_keys() {
    let (cluster, requests) = cluster_with_origin().await;
    let keyed = [("Idempotency-Key", "batch")];

    for (key, query, headers) in [("a", "", &[][..]), ("b", "?consistency=local", &[]), ("c", "", &keyed)] {
        let value = (requests.load(SeqCst) + 1).to_string();
        let results = batch(&cluster, query, headers, json!([read(key), read(key)])).await;
        assert_eq!(results, json!([[200, value], [200, value]]), "{key}");
    }

    let results = batch(&cluster, "", &[], json!([read("a"), read("no-store")])).await;
    assert_eq!(results, json!([[200, "1"], [200, "4"]]));

    let results = batch(&cluster, "", &[], json!([read("missing"), read("failing"), read("a")])).await;
    assert_eq!(results, json!([[404, null], [502, null], [200, "1"]]));
}

/// The fetches take longer in total than the loader's timeout.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits 8 s for the origin"]
async fn large_batch_waits_for_a_slow_origin() {
    let (cluster, requests) = cluster_with_origin().await;
    let reads: Value = (0..1000).map(|number| read(&format!("slow{number},max-age=600"))).collect();

    let results = batch(&cluster, "?timeout=60s", &[], reads).await;
    let loaded = results.as_array().unwrap().iter().filter(|result| result[0] == 200).count();
    assert_eq!((loaded, requests.load(SeqCst)), (1000, 1000));
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_loads_keys_that_it_writes_later() {
    let (cluster, requests) = cluster_with_origin().await;
    let delete = |key| json!({"op": "delete", "key": key});

    for headers in [&[][..], &[("Idempotency-Key", "batch")]] {
        for key in ["a", "no-store"] {
            let value = (requests.load(SeqCst) + 1).to_string();
            let results = batch(&cluster, "", headers, json!([read(key), delete(key)])).await;
            assert_eq!(results, json!([[200, value], [200, null]]), "{key} {headers:?}");
        }

        let results = batch(&cluster, "", headers, json!([read("failing"), delete("failing")])).await;
        assert_eq!(results, json!([[502, null], [200, null]]), "{headers:?}");

        // A load must not precede an earlier write, whose condition it would make false.
        let create = json!({"op": "set", "key": "b", "value": "own", "if_absent": true});
        let results = batch(&cluster, "", headers, json!([create, read("b"), delete("b")])).await;
        assert_eq!(results, json!([[201, null], [200, "own"], [200, null]]), "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_that_inspects_the_cache_loads_nothing() {
    let (cluster, requests) = cluster_with_origin().await;
    for query in ["?values=false", "?preview=true", "?load=false"] {
        assert_eq!(batch(&cluster, query, &[], json!([read("a")])).await, json!([[404, null]]), "{query}");
    }
    assert_eq!(requests.load(SeqCst), 0);
}
