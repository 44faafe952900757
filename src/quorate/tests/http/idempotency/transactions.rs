//! Transactions whose keys are in several groups.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Keyed, assert_missing, content, each, entry};
use crate::support::{Client, Cluster, Redis};

/// With three groups, these keys are in three different ones.
const KEYS: [&str; 3] = ["a", "b", "c"];

fn txn(name: &str, body: &Value) -> Keyed {
    Keyed::new(name, "POST", "/v1/txn", body)
}

fn increments(keys: &[&str]) -> Value {
    keys.iter().map(|key| json!({"op": "incr", "key": key, "init": 0, "ttl_ms": 600_000})).collect()
}

async fn group_of(client: &Client, key: &str) -> String {
    client.get(&format!("/v1/kv/default/{key}")).await.header("x-quorate-group").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_at_all_nodes_get_the_versions_that_the_keys_really_have() {
    let cluster = Cluster::with_groups(3, 3).await;
    let client = cluster.client(0);
    let groups = join_all(KEYS.map(|key| group_of(client, key))).await;
    assert_eq!(BTreeSet::from_iter(groups).len(), 3);

    // The versions of the groups must differ, or a version from the wrong group would pass.
    for key in ["b", "c", "c", "c", "c"] {
        client.delete(&format!("/v1/kv/default/{key}")).await.json(200);
        client.put(&format!("/v1/kv/default/{key}"), r#"{"value":0,"ttl_ms":600000}"#).await.json(201);
    }

    // The first key determines which group stores the idempotency record. Rotating the keys gives the
    // record to each group once.
    let mut keys = KEYS;
    for round in 1..=3 {
        let request = txn(&format!("round-{round}"), &json!({ "then": increments(&keys) }));
        let copies = join_all((0..6).map(|copy| request.stored(cluster.client(copy % 3)))).await;
        assert!(copies.iter().all(|copy| content(copy) == content(&copies[0])), "{copies:?}");

        let response = copies[0].json(200);
        for (key, result) in keys.iter().zip(response["results"].as_array().unwrap()) {
            let found = entry(client, key).await;
            assert_eq!([&result["key"], &result["value"]], [&json!(key), &json!(round)]);
            assert_eq!([&found["version"], &found["value"]], [&result["version"], &result["value"]]);
            assert!((300_000..=600_000).contains(&result["expires_in_ms"].as_u64().unwrap()), "{result}");
        }

        request.assert_replays(cluster.client(1), &copies[0]).await;
        keys.rotate_left(1);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_of_an_operation_is_replayed_after_its_cause_has_gone() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let client = cluster.client(0);

    for (name, key) in [("one-group", "{b}n"), ("two-groups", "a")] {
        client.put("/v1/kv/default/b", r#"{"value":"text"}"#).await.json(201);
        let request = txn(name, &json!({ "then": increments(&[key, "b"]) }));
        let first = request.stored(client).await;
        first.not_applied(422, "not-a-number");

        client.delete("/v1/kv/default/b").await.json(200);
        request.assert_replays(client, &first).await;
        assert_missing(client, "b").await;
    }
    assert_missing(client, "a").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_gets_the_branch_and_the_reads_of_the_first_execution() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/b", r#"{"value":"old"}"#).await.json(201);
    let compare = json!([{"key": "a", "present": true}]);
    let otherwise = json!([
        {"op": "get", "key": "b"},
        {"op": "incr", "key": "c", "init": 0},
        {"op": "get", "key": "a"},
        {"op": "touch", "key": "a", "ttl_ms": 1000},
    ]);
    let with_else = txn("else", &json!({"compare": compare, "then": increments(&KEYS), "else": otherwise}));
    let without_else = txn("no-else", &json!({"compare": compare, "then": increments(&KEYS)}));
    let only_reads = txn("reads", &json!({"then": KEYS.map(|key| json!({"op": "get", "key": key}))}));

    let taken = with_else.stored(client).await;
    assert_eq!(taken.json(200)["succeeded"], false);
    assert_eq!(each(&taken.json(200), "status"), json!([200, 200, 404, 404]));
    assert_eq!(each(&taken.json(200), "value"), json!(["old", 1, null, null]));
    let skipped = without_else.stored(client).await;
    assert_eq!(skipped.json(200)["results"], json!([]));
    assert_eq!(each(&only_reads.unstored(client).await.json(200), "value"), json!([null, "old", 1]));

    // A second execution would now take the other branch.
    client.put("/v1/kv/default/a", r#"{"value":7}"#).await.json(201);
    client.delete("/v1/kv/default/b").await.json(200);
    with_else.assert_replays(client, &taken).await;
    without_else.assert_replays(client, &skipped).await;

    // A transaction without a write has no record, so its copy reads again.
    assert_eq!(each(&only_reads.unstored(client).await.json(200), "value"), json!([7, null, 1]));

    let other = txn("else", &json!({ "then": increments(&KEYS) }));
    other.unstored(client).await.not_applied(422, "invalid-value");
    assert_eq!(entry(client, "c").await["value"], 1);
    assert_missing(client, "b").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn transactions_are_replayed_after_their_slots_have_moved() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = cluster.client(0);
    let mut applied = Vec::new();
    for number in 0..40 {
        let keys = [format!("from:{number}"), format!("to:{number}")];
        let request = txn(&number.to_string(), &json!({ "then": increments(&[&keys[0], &keys[1]]) }));
        applied.push((request.stored(client).await, request, keys));
    }

    client.post("/v1/cluster/groups?wait=60s", r#"{"count":1}"#).await.json(200);

    let mut placements = BTreeSet::new();
    for (first, request, keys) in &applied {
        request.assert_replays(client, first).await;
        for key in keys {
            assert_eq!(entry(client, key).await["value"], 1);
        }
        placements.insert([group_of(client, &keys[0]).await, group_of(client, &keys[1]).await]);
    }

    // At least one transaction now spans both groups, with its first key and thus its record in the new
    // one.
    assert!(placements.iter().any(|[from, to]| from != to && from != "1"), "{placements:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_once_replays_results_and_refusals_within_and_across_groups() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET b text").await;
    redis.call("SADD {a}from 1").await;
    let commands = [
        ("CACHE.ONCE 1 SETNX b late", ":0"),
        ("CACHE.ONCE 2 INCR b", "-ERR value is not an integer or out of range"),
        ("CACHE.ONCE 3 SMOVE {a}from {b}to 1", ":1"),
        ("CACHE.ONCE 4 SMOVE {a}from {b}to 2", ":0"),
        ("CACHE.ONCE 5 MSET a 1 b 1 c 1", "+OK"),
    ];
    for (command, reply) in commands {
        assert_eq!(redis.call(command).await, reply, "{command}");
    }

    // A second execution of any of the commands would now write, or have another reply.
    redis.call("DEL a b c").await;
    redis.call("SADD {a}from 2").await;
    for (command, reply) in commands {
        assert_eq!(redis.call(command).await, reply, "{command}");
    }
    assert_eq!(redis.call("EXISTS a b c").await, ":0");
    assert_eq!(redis.call("SMEMBERS {b}to").await, "[\"1\"]");
    cluster.stop().await;
}
