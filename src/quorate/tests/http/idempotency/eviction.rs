//! Records are never evicted, and they do not keep a group from finding the keys that it may evict.

use serde_json::json;

use super::Keyed;
use crate::support::{Cluster, Redis};

/// The number of keys that the policies of this test must not evict.
const PERSISTENT_KEYS: usize = 2_000;
/// The number of keys with a TTL for which the quota has space.
const VOLATILE_KEYS: usize = 2;
/// The number of batches, each of which stores 1,000 records.
const BATCHES: usize = 12;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: stores 12,000 records"]
async fn records_of_another_namespace_do_not_hide_the_few_keys_with_a_ttl() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let pairs: String = (0..PERSISTENT_KEYS).map(|number| format!(" persistent{number} 1")).collect();
    assert_eq!(redis.call(&format!("MSET{pairs}")).await, "+OK");

    client.put("/v1/namespaces/other", "{}").await.json(200);
    let sets = json!(vec![json!({"op": "set", "ns": "other", "key": "k", "value": 1}); 1_000]);
    for number in 0..BATCHES {
        Keyed::batch(&number.to_string(), &sets).stored(client).await.json(200);
    }

    // Every write beyond the quota has a TTL, so there always is a key to evict.
    for policy in ["volatile-s3-fifo", "volatile-lru", "volatile-ttl"] {
        let settings = json!({"eviction": policy, "keys_max": PERSISTENT_KEYS + VOLATILE_KEYS});
        client.patch("/v1/namespaces/default", &settings.to_string()).await.json(200);

        for number in 0..100 {
            assert_eq!(redis.call(&format!("SET {policy}{number} 1 EX 3600")).await, "+OK", "{policy}");
        }
    }
    cluster.stop().await;
}
