//! Tests of batches with an `Idempotency-Key`. Each write of a batch has its own idempotency record: the
//! stored result that is returned when the request is repeated.

use futures_util::future::join_all;
use serde_json::json;

use super::{Keyed, assert_missing, content, each, entry};
use crate::support::{Cluster, Namespace};

#[tokio::test(flavor = "multi_thread")]
async fn repetition_replays_the_writes_and_executes_the_reads_after_them_again() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let request = Keyed::batch(
        "a",
        &json!([
            {"op": "incr", "ns": ns, "key": "a", "init": 0},
            {"op": "incr", "ns": ns, "key": "a"},
            {"op": "set", "ns": ns, "key": "a", "value": 0, "if_absent": true},
            {"op": "get", "ns": ns, "key": "a"},
            {"op": "incr", "ns": ns, "key": "b", "init": 0},
        ]),
    );

    let first = request.stored(client).await.json(200);
    assert_eq!(each(&first, "status"), json!([200, 200, 412, 200, 200]));
    assert_eq!(each(&first, "value"), json!([1, 2, null, 2, 1]));
    assert_eq!(each(&first, "stored"), json!([true, true, true, null, true]));

    client.delete("/v1/kv/$ns/a").await.json(200);
    let second = request.stored(client).await.json(200);
    assert_eq!(second["results"][3]["status"], 404);
    for write in [0, 1, 2, 4] {
        assert_eq!(second["results"][write], first["results"][write]);
    }
    assert_missing(client, "a").await;
    assert_eq!(entry(client, "b").await["value"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_copies_write_each_key_once_and_in_order() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let mut operations = Vec::new();
    for key in ["a", "b", "c"] {
        operations.push(json!({"op": "set", "ns": ns, "key": key, "value": "0"}));
        operations
            .extend(["1", "2"].map(|text| json!({"op": "append", "ns": ns, "key": key, "value": text})));
    }
    let request = Keyed::batch("a", &operations.into());

    let copies = join_all((0..6).map(|_| request.stored(client))).await;
    assert!(copies.iter().all(|copy| content(copy) == content(&copies[0])), "{copies:?}");
    for key in ["a", "b", "c"] {
        assert_eq!(entry(client, key).await["value"], "012");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_copy_of_a_read_sees_a_later_write_of_its_batch() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let writes = [
        json!({"op": "delete"}),
        json!({"op": "set", "value": 8}),
        json!({"op": "incr"}),
        json!({"op": "touch", "ttl_ms": 600_000}),
    ];

    for (number, mut write) in writes.into_iter().enumerate() {
        for (variant, query) in
            ["", "?consistency=local", "?values=false", "?preview=true"].iter().enumerate()
        {
            let key = format!("k{number}-{variant}");
            let version =
                client.put(&format!("/v1/kv/$ns/{key}"), r#"{"value":7}"#).await.json(201)["version"].take();
            (write["ns"], write["key"]) = (json!(ns), json!(key));
            let body = json!({"operations": [{"op": "get", "ns": ns, "key": key}, write]});
            let request = Keyed::new(&key, "POST", &format!("/v1/batch{query}"), body);

            let first = request.stored(client).await;
            assert_eq!(first.json(200)["results"][0]["version"], version, "{request:?}");
            request.assert_replays(client, &first).await;
            assert_eq!(each(&first.json(200), "stored"), json!([true, true]), "{request:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_copies_get_the_same_miss_and_the_same_reads_between_writes() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;

    // `aw==` is the key `k` in base64, and the write to `other` separates a read from the next write to `k`.
    let request = Keyed::batch(
        "a",
        &json!([
            {"op": "get", "ns": ns, "key": "k"},
            {"op": "set", "ns": ns, "key": "k", "value": 1},
            {"op": "get", "ns": ns, "key_b64": "aw=="},
            {"op": "set", "ns": ns, "key": "other", "value": 0},
            {"op": "incr", "ns": ns, "key": "k"},
            {"op": "get", "ns": ns, "key": "k"},
            {"op": "get", "ns": ns, "key": "k"},
            {"op": "delete", "ns": ns, "key": "k"},
        ]),
    );

    let mut copies = join_all((0..6).map(|_| request.stored(client))).await;
    copies.push(request.stored(client).await);
    for copy in copies.iter().map(|copy| copy.json(200)) {
        let reads = [0, 2, 5, 6].map(|position| &copy["results"][position]);
        assert_eq!(json!(reads.map(|read| &read["value"])), json!([null, 1, 2, 2]), "{copy}");
        assert_eq!(reads[0]["status"], 404);
        assert!(reads.iter().all(|read| read["stored"] == true), "{copy}");
    }
    assert_missing(client, "k").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_that_is_too_large_to_store_stops_only_the_later_writes_of_its_key() {
    let cluster =
        Cluster::single_with(|config| (config.groups, config.idempotency_memory) = (1, Some(32 << 10))).await;
    let client = cluster.client(0);
    let value = "x".repeat(64 << 10);
    client.put("/v1/kv/default/k", &json!({ "value": value }).to_string()).await.json(201);
    let operations = json!([
        {"op": "get", "key": "k"},
        {"op": "delete", "key": "k"},
        {"op": "incr", "key": "other", "init": 0},
        {"op": "set", "key": "k", "value": "new"},
    ]);
    let request = Keyed::batch("a", &operations);

    for _copy in 0..2 {
        let response = request.send(client).await.json(200);
        assert_eq!(each(&response, "status"), json!([200, 413, 200, 413]));
        assert_eq!(each(&response, "outcome"), json!([null, "not_applied", null, "not_applied"]));
        assert_eq!(each(&response, "stored"), json!([false, true, true, true]));
        assert!(each(&response, "value") == json!([value, null, 1, null]));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_without_an_idempotency_key_stores_no_read() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/k", r#"{"value":7}"#).await.json(201);
    let body = json!({"operations": [{"op": "get", "key": "k"}, {"op": "delete", "key": "k"}]}).to_string();

    for statuses in [[200, 200], [404, 200]] {
        let response = client.post("/v1/batch", &body).await.json(200);
        assert_eq!(each(&response, "status"), json!(statuses));
        assert_eq!(each(&response, "stored"), json!([null, null]));
    }
    cluster.stop().await;
}
