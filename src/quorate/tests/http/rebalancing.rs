//! Changing the replication factor online, and manual changes while the rebalancer is on.

use serde_json::json;

use crate::support::{Client, Cluster, eventually};

const REBALANCE: &str = "/v1/cluster/rebalance";

#[track_caller]
fn assert_detail(problem: &serde_json::Value, expected: &str) {
    assert!(problem["detail"].as_str().unwrap().contains(expected), "{problem}");
}

async fn await_voters_per_group(client: &Client, count: usize) {
    eventually("every data group has the new number of voters", || async {
        let view = client.get("/v1/cluster").await.json(200);
        let mut groups = view["groups"].as_array().unwrap().iter().filter(|group| group["id"] != 0);
        groups.all(|group| group["voters"].as_array().unwrap().len() == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn replication_factor_is_lowered_and_raised_online() {
    let cluster = Cluster::of_with(3, |config| config.groups = 2).await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/k", r#"{"value":1}"#).await.json(201);
    for factor in [1, 3] {
        let settings = json!({ "paused": false, "replication_factor": factor });
        let stored = client.put(REBALANCE, &settings.to_string()).await.json(200);
        assert_eq!(stored, json!({ "paused": false, "replication_factor": factor, "adds_groups": false }));
        await_voters_per_group(client, factor).await;
        assert_eq!(client.get("/v1/cluster").await.json(200)["replication_factor"], factor);
        assert_eq!(client.get("/v1/kv/default/k").await.json(200)["value"], 1);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn dry_run_and_invalid_factors_change_nothing() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    for (factor, remedy) in [(0, "at least 1"), (4, "add nodes first")] {
        let body = json!({ "paused": false, "replication_factor": factor }).to_string();
        let problem = client.put(REBALANCE, &body).await.not_applied(422, "invalid-value");
        assert!(problem["detail"].as_str().unwrap().contains(remedy), "{problem}");
    }
    eventually("the plan for a lower factor removes replicas", || async {
        let plan = client.get(&format!("{REBALANCE}?replication_factor=1")).await.json(200);
        (plan["next"][0]["kind"] == "remove-replica").then_some(())
    })
    .await;

    // Test clusters start with rebalancing paused.
    let view = client.get(REBALANCE).await.json(200);
    assert_eq!((&view["paused"], &view["replication_factor"]), (&json!(true), &json!(3)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slot_move_that_would_be_undone_is_refused_until_rebalancing_is_paused() {
    let cluster = Cluster::of_with(3, |config| config.groups = 3).await;
    let client = cluster.client(0);
    let slots = "/v1/cluster/slots?wait=30s";
    let all_slots = r#"{"first":0,"last":16383,"to":1}"#;
    client.put(REBALANCE, r#"{"paused":false}"#).await.json(200);
    let problem = client.post(slots, all_slots).await.not_applied(409, "conflict");
    assert_detail(&problem, "PUT /v1/cluster/rebalance");

    // A single slot does not unbalance the groups, so the rebalancer would not move it back.
    client.post(slots, r#"{"first":0,"last":0,"to":2}"#).await.json(200);

    client.put(REBALANCE, r#"{"paused":true}"#).await.json(200);
    client.post(slots, all_slots).await.json(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_of_the_meta_group_change_but_every_node_keeps_its_replica() {
    let cluster = Cluster::of_with(3, |config| config.rebalance = true).await;
    let client = cluster.client(0);
    let meta = "/v1/cluster/groups/0";
    assert_eq!(client.get("/v1/cluster/groups").await.json(200)["groups"][0]["slots"], 0);
    for role in ["voters", "learners"] {
        client.delete(&format!("{meta}/{role}/9")).await.not_applied(404, "unknown-node");
    }
    let leader = client.get(meta).await.json(200)["leader"].take();
    client.delete(&format!("{meta}/voters/{leader}?wait=30s")).await.json(200);
    let problem = client.delete(&format!("{meta}/learners/{leader}")).await.not_applied(409, "conflict");
    assert_detail(&problem, &format!("DELETE /v1/cluster/nodes/{leader}"));
    let plan = client.get(REBALANCE).await.json(200);
    assert!(plan["next"].as_array().unwrap().iter().all(|next| next["group"] != 0), "{plan}");
    let members = client.get(&format!("{meta}/voters")).await.json(200);
    assert!(members["learners"] == json!([leader]) && members["placement"] == "manual", "{members}");

    client.delete(&format!("{meta}/placement")).await.json(200);
    let is_restored = async || (client.get(meta).await.json(200)["voters"] == json!([1, 2, 3])).then_some(());
    eventually("the third voter is back", is_restored).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_changes_leave_the_placement_automatic() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let refused = client.post("/v1/cluster/groups/1/learners?wait=30s", r#"{"node":1}"#).await;
    assert_detail(&refused.not_applied(409, "conflict"), "DELETE /v1/cluster/groups/1/voters/1");
    client.delete("/v1/cluster/groups/1/voters/1").await.not_applied(409, "would-lose-quorum");
    client.delete("/v1/cluster/groups/9/placement").await.not_applied(404, "unknown-group");
    let expected =
        json!({ "group": 1, "leader": 1, "voters": [1], "learners": [], "placement": "automatic" });
    assert_eq!(client.get("/v1/cluster/groups/1/voters").await.json(200), expected);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn groups_are_merged_and_can_grow_again() {
    let mut cluster = Cluster::single_with(|config| {
        (config.groups, config.replication_factor, config.replace_after) = (3, 1, 2_000);
    })
    .await;
    let client = cluster.client(0);
    for key in 0..20 {
        client.put(&format!("/v1/kv/default/{key}"), r#"{"value":1}"#).await.json(201);
    }
    client.post("/v1/cluster/merge?wait=30s", "").await.json(200);
    let groups = client.get("/v1/cluster/groups").await.json(200)["groups"].take();
    assert!(groups[1]["slots"] == 16_384 && groups[1]["keys"] == 20 && groups[2].is_null(), "{groups}");

    assert_eq!(client.put(REBALANCE, r#"{"paused":false}"#).await.json(200)["adds_groups"], false);
    assert_eq!(client.put(REBALANCE, r#"{"adds_groups":true}"#).await.json(200)["adds_groups"], true);
    cluster.join().await;
    let client = cluster.client(0);
    client.post("/v1/cluster/merge", "").await.not_applied(409, "conflict");
    let added = async || client.get("/v1/cluster").await.json(200)["groups"][2]["id"].as_u64();

    // The merge has removed groups 2 and 3, and their ids are not used again.
    assert_eq!(eventually("a group is added", added).await, 4);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_change_no_voter_keep_the_automatic_placement() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let client = cluster.client(0);
    let path = "/v1/cluster/groups/1/voters";
    let voter = client.get(path).await.json(200)["voters"][0].as_u64().unwrap();

    client.post(&format!("{path}?wait=30s"), &json!({ "node": voter }).to_string()).await.json(200);
    client.delete(&format!("{path}/{}?wait=30s", 3 - voter)).await.not_applied(404, "unknown-node");

    let members = client.get(path).await.json(200);
    assert!(members["voters"] == json!([voter]) && members["placement"] == "automatic", "{members}");
    cluster.stop().await;
}
