//! The owner of a lock can renew and release it, whatever other requests have done to the budget for records.

use serde_json::{Value, json};

use super::{Keyed, SHORT_VALIDITY_MS, cluster_time_ms, failures};
use crate::support::{Client, Cluster};

const LOCK: &str = "/v1/locks/default/job";
const OWNER: &str = r#"{"owner":"ann","ttl_ms":600000}"#;
/// A budget that is enough for about 300 small records.
const BUDGET_BYTES: u64 = 32 << 10;

/// Starts a node with one group and [`BUDGET_BYTES`], acquires the lock, and returns its fencing token.
async fn cluster_with_lock() -> (Cluster, Value) {
    let cluster =
        Cluster::single_with(|config| (config.groups, config.idempotency_memory) = (1, Some(BUDGET_BYTES)))
            .await;
    let fence = cluster.client(0).put(LOCK, OWNER).await.json(200)["fence"].take();
    (cluster, fence)
}

fn deletes(round: u32) -> Keyed {
    let operations = (0..1_000).map(|number| json!({"op": "delete", "key": format!("k{number}")}));
    Keyed::batch(&format!("deletes-{round}"), &operations.collect())
}

async fn assert_owner_renews_and_releases(client: &Client, fence: &Value) {
    for request in [
        Keyed::new("renew", "PUT", LOCK, OWNER),
        Keyed::new("fenced", "PUT", LOCK, json!({"owner": "ann", "ttl_ms": 600_000, "fence": fence})),
        Keyed::new("release", "DELETE", &format!("{LOCK}?owner=ann"), ""),
    ] {
        let request = request.valid_until(cluster_time_ms(client).await + SHORT_VALIDITY_MS);
        request.stored(client).await.json(200);
    }
    client.get(LOCK).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_renewed_and_released_after_deletes_have_filled_the_budget() {
    let (cluster, fence) = cluster_with_lock().await;
    let client = cluster.client(0);

    assert!(failures(&deletes(0).send(client).await) > 0);
    assert_owner_renews_and_releases(client, &fence).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_requests_of_other_clients_cannot_use_the_reserve_of_the_owner() {
    let (cluster, fence) = cluster_with_lock().await;
    let client = cluster.client(0);
    super::budget::fill_budget(client, 600_000).await;

    // Each kind of request is sent more often than the reserve would have space for.
    let stale_renewal = json!({"owner": "ann", "ttl_ms": 600_000, "fence": fence.as_u64().unwrap() + 1});
    for (kind, (method, path, body)) in [
        ("DELETE", format!("{LOCK}?owner=bob"), String::new()),
        ("DELETE", format!("{LOCK}-missing?owner=ann"), String::new()),
        ("PUT", LOCK.to_owned(), stale_renewal.to_string()),
        ("PUT", LOCK.to_owned(), OWNER.replace("ann", "bob")),
        ("POST", "/v1/txn".to_owned(), json!({"then": [{"op": "delete", "key": "k"}]}).to_string()),
    ]
    .into_iter()
    .enumerate()
    {
        for number in 0..50 {
            Keyed::new(&format!("{kind}-{number}"), method, &path, &body).send(client).await;
        }
    }

    assert_owner_renews_and_releases(client, &fence).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_result_cannot_use_the_reserve_of_a_lock() {
    let (cluster, fence) = cluster_with_lock().await;
    let client = cluster.client(0);
    client.put("/v1/raw/default/big", &"x".repeat(BUDGET_BYTES as usize * 21 / 100)).await.json(201);

    // Four of these results leave some of the budget free, and the fifth would exceed all of it.
    let body = json!({"then": [{"op": "get", "key": "big"}, {"op": "incr", "key": "n", "init": 0}]});
    for number in 0..6 {
        Keyed::new(&number.to_string(), "POST", "/v1/txn", &body).send(client).await;
    }

    assert_owner_renews_and_releases(client, &fence).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_renewed_and_released_after_the_free_memory_has_shrunk() {
    let cluster = Cluster::single_with(|config| (config.groups, config.memory_max) = (1, 512 << 10)).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    let fence = client.put(LOCK, OWNER).await.json(200)["fence"].take();

    // The deletes use the free memory beyond the budget, and a large value then takes what is left.
    for round in 0..2 {
        let batch = deletes(round).valid_until(cluster_time_ms(client).await + SHORT_VALIDITY_MS);
        batch.send(client).await.json(200);
    }
    client.put("/v1/raw/default/big", &"x".repeat(768 << 10)).await.json(201);
    super::limits::await_full(client).await;

    assert_owner_renews_and_releases(client, &fence).await;
    cluster.stop().await;
}
