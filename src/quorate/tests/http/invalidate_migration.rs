//! Invalidations and expiries while slots migrate.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::StreamExt as _;
use quorate_client::{ChangeEvent, WatchOptions};
use quorate_primitives::limits::{INVALIDATED_TAGS_MAX, INVALIDATIONS_MAX};
use quorate_primitives::slot::{SLOTS, slot_of};
use serde_json::json;

use crate::support::{Client, Cluster, Redis};

async fn invalidate(client: &Client, tags: Range<usize>) {
    let tags: Vec<_> = tags.map(|tag| tag.to_string()).collect();
    for tags in tags.chunks(INVALIDATED_TAGS_MAX) {
        client.post("/v1/invalidate", &json!({ "tags": tags }).to_string()).await.json(200);
    }
}

async fn move_slots(client: &Client, first: u16, last: u16, to: u32) {
    let request = json!({ "first": first, "last": last, "to": to }).to_string();
    assert_eq!(client.post("/v1/cluster/slots?wait=60s", &request).await.json(200)["state"], "done");
}

/// A fill lease keeps the source's table at 40 %, and each step copies it. Three copies overfill a table.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn migration_does_not_fill_the_destinations_table_of_invalidations() {
    let cluster = Cluster::single_with(|config| config.groups = 2).await;
    let client = cluster.client(0);
    move_slots(client, 1, SLOTS - 1, 1).await;
    move_slots(client, 0, 0, 2).await;

    assert!(slot_of(b"leased") > 100);
    client.get("/v1/kv/default/leased?fill=60s").await.problem(404, "miss");
    invalidate(client, 0..INVALIDATIONS_MAX * 2 / 5).await;

    let destination = cluster.servers[0].node.storage().replica(2).unwrap();
    for slot in 1..=8 {
        move_slots(client, slot, slot, 2).await;
        let used = destination.map().read().invalidations().used_ratio();
        assert!(used < 0.75, "{used} after slot {slot}");
        invalidate(client, 0..1).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn every_expiry_is_reported_while_slots_migrate() {
    const KEYS: usize = 4_000;
    let cluster = Cluster::single_with(|config| config.groups = 2).await;
    let client = quorate_client::Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let mut watch = client.watch(WatchOptions::default()).await.unwrap();

    let script = "for n = 1, ARGV[1] do redis.call('SET', 'k' .. n, 1, 'PX', 500 + n) end";
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call_args(&["EVAL", script, "0", &KEYS.to_string()]).await, "nil");

    // The marker follows all expiries in every group.
    let migrate = async {
        for to in [1, 2].into_iter().cycle() {
            move_slots(cluster.client(0), 0, SLOTS - 1, to).await;
            if redis.call("DBSIZE").await == ":0" {
                break;
            }
        }
        client.put("marker", "end").await.unwrap();
    };
    let expired = async {
        let mut expired = BTreeSet::new();
        loop {
            match watch.next().await.unwrap().unwrap() {
                ChangeEvent::Removed { key, .. } => assert!(expired.insert(key)),
                ChangeEvent::Put { key, .. } if key == "marker" => return expired.len(),
                ChangeEvent::Put { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    };
    assert_eq!(tokio::join!(migrate, expired).1, KEYS);
    cluster.stop().await;
}
