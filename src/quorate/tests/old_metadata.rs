//! Requests at nodes whose copy of the cluster metadata is old.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::backup::text;
use crate::support::{AuthCluster, Client, Cluster, Redis, Server, eventually};

/// From now on, the node learns of a change only if a request makes it fetch the metadata.
fn stop_following(server: &Server) {
    server.node.metadata_store().ignores_replica.store(true, Ordering::Relaxed);
}

/// Starts three nodes, of which the first does not follow the metadata.
async fn start() -> Cluster {
    let cluster = Cluster::of_with(3, |config| {
        config.groups = 3;
        config.rebalance = false;
    })
    .await;
    stop_following(&cluster.servers[0]);
    cluster
}

/// Makes the first node believe that `s` has the settings `old`, and then deletes and creates it with `new`.
async fn recreate(cluster: &Cluster, old: &str, new: &str) {
    cluster.client(0).delete("/v1/namespaces/s").await;
    cluster.client(0).put("/v1/namespaces/s", old).await.json(200);
    cluster.client(1).delete("/v1/namespaces/s").await.json(200);
    cluster.client(1).put("/v1/namespaces/s", new).await.json(200);
}

async fn batch(client: &Client, operations: Value) -> Vec<Value> {
    let response = client.post("/v1/batch", &json!({ "operations": operations }).to_string()).await.json(200);
    response["results"].as_array().unwrap().clone()
}

/// Creates 100 keys in the namespace.
async fn fill(client: &Client, namespace: &str) {
    let set = |key: u32| json!({ "op": "set", "ns": namespace, "key": key.to_string(), "value": 1 });
    let results = batch(client, (0..100).map(set).collect()).await;
    assert!(results.iter().all(|result| result["status"] == 201), "{results:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn requests_reach_the_namespace_that_has_their_name_now() {
    let cluster = start().await;
    let [stale, current] = [cluster.client(0), cluster.client(1)];
    let sets = ["a", "b", "c", "k"].map(|key| json!({ "op": "set", "ns": "s", "key": key, "value": 1 }));
    let writes = [
        ("PUT", "/v1/kv/s/k", r#"{"value":1}"#.to_owned(), "/v1/kv/s/k"),
        ("PUT", "/v1/raw/s/k", "x".repeat(3 << 20), "/v1/raw/s/k"),
        ("POST", "/v1/txn", json!({ "then": sets }).to_string(), "/v1/kv/s/k"),
        ("PUT", "/v1/locks/s/k", r#"{"owner":"a","ttl_ms":600000}"#.to_owned(), "/v1/locks/s/k"),
    ];
    for (old, new) in [("{}", "{}"), (r#"{"db":3}"#, r#"{"db":4}"#)] {
        for (method, path, body, written) in &writes {
            recreate(&cluster, old, new).await;
            let response =
                if *method == "PUT" { stale.put(path, body).await } else { stale.post(path, body).await };
            assert!(response.status < 300, "{path}: {response:?}");
            assert_eq!(current.get(written).await.status, 200, "{path} {old}");
        }
        for path in ["/v1/kv/s/found", "/v1/kv/s/found?consistency=lease", "/v1/kv/s"] {
            recreate(&cluster, old, new).await;
            current.put("/v1/kv/s/found", r#"{"value":1}"#).await.json(201);
            assert!(stale.get(path).await.json(200).to_string().contains("found"), "{path} {old}");
        }
        recreate(&cluster, old, new).await;
        current.put("/v1/kv/s/k", r#"{"value":1}"#).await.json(201);
        stale.post("/v1/invalidate", r#"{"ns":"s","prefix":"k"}"#).await.json(200);
        current.get("/v1/kv/s/k").await.problem(404, "miss");
    }
    current.delete("/v1/namespaces/s").await.json(200);
    stale.put("/v1/kv/s/k", r#"{"value":1}"#).await.not_applied(404, "unknown-namespace");
    let listed = current.get("/v1/namespaces").await.json(200);
    assert_eq!(listed["namespaces"].as_array().unwrap().len(), 1, "no key is left behind: {listed}");
    current.put("/v1/namespaces/new", "{}").await.json(200);
    stale.get("/v1/namespaces/new").await.json(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_repeats_only_its_refused_operations_and_keeps_their_order() {
    let cluster = start().await;
    recreate(&cluster, "{}", "{}").await;
    cluster.client(1).put("/v1/namespaces/orders", "{}").await.json(200);
    let incr = |namespace| json!({ "op": "incr", "ns": namespace, "key": "n", "init": 0 });
    let get = json!({ "op": "get", "key": "n" });
    let operations =
        json!([incr("default"), get, incr("default"), incr("s"), get, incr("orders"), incr("none")]);
    let results = batch(cluster.client(0), operations).await;
    let values: Value = results.iter().map(|result| result["value"].clone()).collect();
    assert_eq!(values, json!([1, 1, 2, 1, 2, 1, null]), "{results:?}");
    assert_eq!(results[6]["status"], 404);
    assert_eq!(cluster.client(1).get("/v1/kv/s/n").await.json(200)["value"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_is_authorised_for_the_new_namespace() {
    let auth = AuthCluster::of(3).await;
    auth.as_root("PUT", "/v1/namespaces/s", "{}").await.json(200);

    // The token's rule refers to the namespace that is called `s` now, and not to the one that replaces it
    // below.
    let (_, token) = auth.token("old", &["~* +@all -@admin db=s"]).await;
    stop_following(&auth.cluster.servers[0]);
    auth.call_at(1, Some(AuthCluster::root()), "DELETE", "/v1/namespaces/s", "").await.json(200);
    auth.call_at(1, Some(AuthCluster::root()), "PUT", "/v1/namespaces/s", "{}").await.json(200);
    auth.call_at(0, Some(&token), "PUT", "/v1/kv/s/k", r#"{"value":1}"#).await.not_applied(403, "forbidden");
    auth.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn redis_commands_are_refused_in_a_deleted_database() {
    let cluster = start().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["set k 1", "get k", "mset a 1 b 2 c 3", "scan 0", "eval redis.call('set','k',1) 0"] {
        let db = cluster.client(1).put("/v1/namespaces/s", "{}").await.json(200)["db"].clone();
        assert_eq!(redis.call(&format!("select {db}")).await, "+OK");
        cluster.client(1).delete("/v1/namespaces/s").await.json(200);
        let reply = redis.call(command).await;
        assert!(reply.starts_with(&format!("-ERR database {db} was deleted")), "{command}: {reply}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn removed_limits_apply_at_no_leader_and_to_no_script() {
    let cluster = start().await;
    stop_following(&cluster.servers[2]);

    // The first and the third node learn of the limits by setting them, and miss their removal at the
    // second.
    let remove_limits = async || {
        for index in [0, 2] {
            let limits = r#"{"keys_max":3,"eviction":"lru","ttl_max_ms":60000}"#;
            cluster.client(index).put("/v1/namespaces/default", limits).await.json(200);
        }
        cluster.client(1).put("/v1/namespaces/default", "{}").await.json(200);
    };
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for key in ["a", "b", "c"] {
        remove_limits().await;
        let script = "redis.call('append', KEYS[1], 'x') return redis.call('ttl', KEYS[1])";
        assert_eq!(redis.call_args(&["eval", script, "1", key]).await, ":-1");
        assert_eq!(redis.call(&format!("ttl {key}")).await, ":-1");
        assert_eq!(redis.call(&format!("del {key}")).await, ":1");
    }
    remove_limits().await;
    fill(cluster.client(1), "default").await;
    // Evictions are attached to later writes, so write more keys to trigger any that are pending.
    fill(cluster.client(1), "1").await;
    let found = cluster.client(1).get("/v1/namespaces/default").await.json(200);
    assert_eq!((&found["keys"], &found["expiring"]), (&json!(100), &json!(0)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_the_namespaces_that_its_node_has_missed() {
    let cluster = start().await;
    let current = cluster.client(1);
    current.put("/v1/namespaces/orders", "{}").await.json(200);
    fill(current, "orders").await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    text(&cluster, &["backup", "create", location], b"");
    current.delete("/v1/namespaces/orders").await.json(200);
    let partial = text(&cluster, &["backup", "restore", location, "-n", "default"], b"");
    assert!(partial.starts_with("0 keys written, 100 in other namespaces"), "{partial}");
    text(&cluster, &["backup", "restore", location], b"");
    assert_eq!(current.get("/v1/namespaces/orders").await.json(200)["keys"], 100);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn count_and_flush_cover_the_slots_of_removed_groups() {
    let cluster = start().await;
    let current = cluster.client(1);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    fill(current, "default").await;

    // The first node misses each removal, so its metadata still assigns slots to the removed group.
    current.delete("/v1/cluster/groups/3?wait=30s").await.json(200);
    assert_eq!(redis.call("dbsize").await, ":100");
    current.delete("/v1/cluster/groups/2?wait=30s").await.json(200);
    assert_eq!(redis.call("flushall").await, "+OK");
    assert_eq!(current.get("/v1/namespaces/default").await.json(200)["keys"], 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resets_when_its_name_gets_another_namespace() {
    let cluster = start().await;
    let [stale, current] = [cluster.client(0), cluster.client(1)];
    let watch = async |query: &str| {
        let response = stale.get(&format!("/v1/watch/s?progress=100ms&{query}")).await;
        String::from_utf8(response.body.to_vec()).unwrap()
    };
    stale.put("/v1/namespaces/s", "{}").await.json(200);
    let id = eventually("the watch reports progress", async || {
        watch("for=200ms").await.lines().find_map(|line| line.strip_prefix("id: ")).map(str::to_owned)
    })
    .await;

    let client = quorate_client::Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let request =
        quorate_client::ApiRequest::new(axum::http::Method::GET, "/v1/watch/s?progress=100ms&for=30s");
    let open = client.open(&request).await.unwrap();
    current.delete("/v1/namespaces/s").await.json(200);
    current.put("/v1/namespaces/s", "{}").await.json(200);
    let events = http_body_util::BodyExt::collect(open).await.unwrap().to_bytes();
    let last = std::str::from_utf8(&events).unwrap().split_terminator("\n\n").last();
    assert!(last.is_some_and(|event| event.starts_with("event: reset")), "{last:?}");

    let resumed = watch(&format!("for=1s&after={id}")).await;
    assert!(resumed.starts_with("event: reset"), "{resumed}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn info_lists_a_database_that_the_node_has_missed() {
    let cluster = start().await;
    cluster.client(1).put("/v1/namespaces/orders", "{}").await.json(200);
    fill(cluster.client(1), "orders").await;
    let info = eventually("INFO counts the keys within its short timeout", async || {
        Some(Redis::connect(cluster.servers[0].resp).await.call("INFO keyspace").await)
            .filter(|info| !info.contains("Unavailable"))
    })
    .await;

    // The databases 0 to 1023 always exist, so the first named namespace gets the number 1024.
    assert!(info.contains("db1024:keys=100,"), "{info}");
}
