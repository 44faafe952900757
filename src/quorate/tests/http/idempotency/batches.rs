//! Tests of batches with an `Idempotency-Key`. Each write of a batch has its own idempotency record: the
//! stored result that is returned when the request is repeated.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Keyed, assert_missing, content, each, entry};
use crate::support::{Namespace, eventually};

fn batch(name: &str, operations: &Value) -> Keyed {
    Keyed::new(name, "POST", "/v1/batch", json!({ "operations": operations }))
}

#[tokio::test(flavor = "multi_thread")]
async fn repetition_replays_the_writes_and_executes_the_reads_again() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let request = batch(
        "a",
        &json!([
            {"op": "incr", "ns": ns, "key": "a", "init": 0},
            {"op": "incr", "ns": ns, "key": "a"},
            {"op": "get", "ns": ns, "key": "a"},
            {"op": "set", "ns": ns, "key": "a", "value": 0, "if_absent": true},
            {"op": "incr", "ns": ns, "key": "b", "init": 0},
        ]),
    );

    let first = request.stored(client).await.json(200);
    assert_eq!(each(&first, "status"), json!([200, 200, 200, 412, 200]));
    assert_eq!(each(&first, "value"), json!([1, 2, 2, null, 1]));
    assert_eq!(each(&first, "stored"), json!([true, true, null, true, true]));

    client.delete("/v1/kv/$ns/a").await.json(200);
    let second = request.stored(client).await.json(200);
    assert_eq!(second["results"][2]["status"], 404);
    for write in [0, 1, 3, 4] {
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
    let request = batch("a", &operations.into());

    let copies = join_all((0..6).map(|_| request.stored(client))).await;
    assert!(copies.iter().all(|copy| content(copy) == content(&copies[0])), "{copies:?}");
    for key in ["a", "b", "c"] {
        assert_eq!(entry(client, key).await["value"], "012");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_waits_until_the_earlier_write_to_its_key_has_a_record() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;

    // The hash tag in `{k}other` puts that key into the slot of `k`.
    client.put("/v1/kv/$ns/%7Bk%7Dother", r#"{"value":1}"#).await.json(201);
    super::limits::fill_quota(client).await;
    let request = batch(
        "a",
        &json!([
            {"op": "set", "ns": ns, "key": "k", "value": 1},
            {"op": "delete", "ns": ns, "key": "k"},
            {"op": "delete", "ns": ns, "key": "{k}other"},
        ]),
    );

    // The quota would admit the delete of `k`. But if the delete ran now, a retry of the batch would apply
    // the refused set after it, in the wrong order.
    let first = request.unstored(client).await.json(200);
    assert_eq!(each(&first, "status"), json!([507, 504, 200]));
    assert_eq!(each(&first, "outcome"), json!(["not_applied", "not_applied", null]));
    assert_eq!(each(&first, "stored"), json!([false, false, true]));

    client.put("/v1/namespaces/$ns", "{}").await.json(200);
    let is_admitted =
        async || (client.put("/v1/kv/$ns/%7Bk%7Dother", r#"{"value":2}"#).await.status == 201).then_some(());
    eventually("the quota is lifted", is_admitted).await;

    let second = request.stored(client).await.json(200);
    assert_eq!(each(&second, "status"), json!([201, 200, 200]));
    assert_eq!(second["results"][2], first["results"][2]);
    assert_missing(client, "k").await;
    assert_eq!(entry(client, "%7Bk%7Dother").await["value"], 2);
}
