//! Records that expire within 15 s may use up to half of the free memory, beyond their budget.

use std::ops::Range;

use serde_json::{Value, json};

use super::{Keyed, SHORT_VALIDITY_MS, cluster_time_ms, failures, gauges};
use crate::support::{AuthCluster, Client, Cluster};

/// With this memory limit, the budget is 256 KiB, which is enough for about 2,000 records.
const MEMORY_BYTES: u64 = 4 << 20;
/// The number of keys of a bulk load. Its records take about twice the budget.
const KEYS: usize = 4_000;
/// The number of operations of one batch.
const BATCH_OPERATIONS: usize = 500;

/// Applies `operation` to each of the numbered keys, in batches that are valid for `validity_ms`. Returns the
/// number of operations that have failed.
async fn load(
    client: &Client,
    token: Option<&str>,
    operation: &Value,
    keys: Range<usize>,
    validity_ms: Option<u64>,
) -> usize {
    let mut failed = 0;
    for start in keys.clone().step_by(BATCH_OPERATIONS) {
        let mut operations = Vec::new();
        for number in start..keys.end.min(start + BATCH_OPERATIONS) {
            let mut operation = operation.clone();
            operation["key"] = json!(format!("k{number}"));
            operations.push(operation);
        }

        let mut batch =
            Keyed::batch(&format!("{}-{start}", operation["op"].as_str().unwrap()), &operations.into());
        if let Some(validity_ms) = validity_ms {
            batch = batch.valid_until(cluster_time_ms(client).await + validity_ms);
        }
        if let Some(token) = token {
            batch = batch.token(token);
        }
        failed += failures(&batch.send(client).await);
    }
    failed
}

fn set() -> Value {
    json!({"op": "set", "value": 1})
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_load_and_bulk_delete_of_an_empty_cache_do_not_fail() {
    let cluster = Cluster::single_with(|config| config.memory_max = MEMORY_BYTES).await;
    let client = cluster.client(0);

    for operation in [set(), json!({"op": "delete"})] {
        assert_eq!(load(client, None, &operation, 0..KEYS, Some(SHORT_VALIDITY_MS)).await, 0, "{operation}");
    }

    // The gauge of the budget includes the surplus.
    let metrics = client.get("/metrics").await;
    let budgets = gauges(&metrics, "quorate_idempotency_budget_bytes");
    for (bytes, budget) in gauges(&metrics, "quorate_idempotency_bytes").into_iter().zip(budgets) {
        assert!(2 * bytes <= 3 * budget, "{bytes} of {budget}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_load_with_a_token_does_not_fail() {
    let secured = AuthCluster::single_with(|config| config.memory_max = MEMORY_BYTES).await;
    let (_, token) = secured.token("app", &["~* +@all -@admin"]).await;

    // A token's share is half as large as that of the clients without credentials.
    let client = secured.cluster.client(0);
    assert_eq!(load(client, Some(&token), &set(), 0..KEYS / 2, Some(SHORT_VALIDITY_MS)).await, 0);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_last_longer_than_15_seconds_stay_within_the_budget() {
    let cluster = Cluster::single_with(|config| config.memory_max = MEMORY_BYTES).await;
    let client = cluster.client(0);

    assert!(load(client, None, &set(), 0..KEYS, Some(300_000)).await > 0);
    assert_eq!(load(client, None, &set(), KEYS..KEYS + 100, None).await, 100);

    // These records have filled the budget, but they do not keep short ones from using the free memory.
    assert_eq!(load(client, None, &set(), 2 * KEYS..2 * KEYS + 100, Some(SHORT_VALIDITY_MS)).await, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_budget_has_no_surplus() {
    let cluster = Cluster::single_with(|config| {
        config.memory_max = MEMORY_BYTES;
        config.idempotency_memory = Some(16 << 10);
    })
    .await;

    assert!(load(cluster.client(0), None, &set(), 0..BATCH_OPERATIONS, Some(SHORT_VALIDITY_MS)).await > 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cache_that_can_evict_keeps_the_whole_budget() {
    let cluster = Cluster::single_with(|config| (config.groups, config.memory_max) = (1, MEMORY_BYTES)).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"eviction":"lru"}"#).await.json(200);
    let value = "x".repeat(64 << 10);
    for number in 0..80 {
        client.put(&format!("/v1/raw/default/big{number}"), &value).await.json(201);
    }

    // These records take about two thirds of the budget.
    assert_eq!(load(client, None, &set(), 0..KEYS / 3, Some(SHORT_VALIDITY_MS)).await, 0);
    cluster.stop().await;
}
