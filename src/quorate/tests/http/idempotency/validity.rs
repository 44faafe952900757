//! Requests that state the time at which they stop being valid.

use serde_json::json;

use super::{CLUSTER_TIME, INCREMENT, Keyed, assert_missing, cluster_time_ms, entry, is_stored};
use crate::support::{Namespace, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for records to expire"]
async fn copy_after_the_stated_time_has_an_unknown_outcome_and_is_not_executed() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let until_ms = cluster_time_ms(client).await + 5_000;
    let increment = |key| json!({"op": "incr", "ns": ns, "key": key, "init": 0});
    let requests = [
        Keyed::increment("single", "a"),
        Keyed::new("txn", "POST", "/v1/txn", json!({"then": [increment("a"), increment("b")]})),
        Keyed::new("lock", "PUT", "/v1/locks/$ns/job", r#"{"owner":"ann","ttl_ms":1}"#),
    ]
    .map(|request| request.valid_until(until_ms));
    for request in &requests {
        request.stored(client).await.json(200);
    }

    for request in &requests {
        let is_over = async || Some(request.send(client).await).filter(|copy| !is_stored(copy));
        let refused = eventually("the record has expired", is_over).await;
        assert_eq!(refused.problem(410, "request-expired")["outcome"], "unknown");
        assert!(refused.header(CLUSTER_TIME).parse::<u64>().unwrap() + 1_000 > until_ms, "{refused:?}");
    }
    assert_eq!(entry(client, "a").await["value"], 2);

    // The group still accepts a request that states a later time.
    let later = Keyed::increment("later", "a").valid_until(cluster_time_ms(client).await + 60_000);
    assert_eq!(later.stored(client).await.json(200)["value"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn time_that_is_malformed_past_or_too_far_ahead_is_refused() {
    let Namespace { name: ns, client, .. } = &Namespace::new().await;
    let now_ms = cluster_time_ms(client).await;
    let send = async |time: String| Keyed::increment("a", "n").valid_until(time).unstored(client).await;

    for malformed in ["", "soon", "-1", "+1", "1.5", "18446744073709551616"] {
        send(malformed.to_owned()).await.not_applied(400, "bad-request");
    }

    // The time may be at most 600,000 ms ahead.
    for ahead_ms in [now_ms + 900_000, u64::MAX] {
        send(ahead_ms.to_string()).await.not_applied(422, "invalid-value");
    }
    for past_ms in [0, now_ms / 1_000, now_ms] {
        assert_eq!(send(past_ms.to_string()).await.problem(410, "request-expired")["outcome"], "unknown");
    }

    let operations = json!({"operations": [{"op": "incr", "ns": ns, "key": "n", "init": 0}]});
    let batch = Keyed::new("a", "POST", "/v1/batch", operations).valid_until(now_ms);
    let result = batch.unstored(client).await.json(200)["results"][0].take();
    assert_eq!([&result["status"], &result["outcome"]], [&json!(410), &json!("unknown")]);

    let without_key = [("X-Quorate-Valid-Until-Ms", &*(now_ms + 60_000).to_string())];
    client.send("PATCH", "/v1/kv/$ns/n", &without_key, INCREMENT).await.not_applied(400, "bad-request");
    assert_missing(client, "n").await;

    Keyed::increment("a", "n").valid_until(now_ms + 600_000).stored(client).await.json(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_must_state_the_same_time() {
    let client = &Namespace::new().await.client;
    let until_ms = cluster_time_ms(client).await + 300_000;
    let untimed = Keyed::increment("a", "n");
    let request = untimed.clone().valid_until(until_ms);
    let first = request.stored(client).await;

    untimed.unstored(client).await.not_applied(422, "invalid-value");
    untimed.valid_until(until_ms + 1).unstored(client).await.not_applied(422, "invalid-value");
    request.assert_replays(client, &first).await;
    assert_eq!(entry(client, "n").await["value"], 1);
}
