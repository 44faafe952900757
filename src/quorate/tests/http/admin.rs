//! The admin endpoints on a single-node cluster.

use serde_json::json;

use crate::support::{Cluster, data_groups};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_status_is_reported() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let view = client.get("/v1/cluster").await.json(200);
    assert!(view["cluster_id"].is_string() && view["epoch"].is_u64());
    assert_eq!(view["nodes"][0]["id"], 1);
    assert_eq!(view["nodes"][0]["http"], cluster.servers[0].http.to_string());
    assert_eq!(view["groups"].as_array().unwrap().len(), 1 + data_groups() as usize, "with the meta group");
    assert_eq!((&view["health"]["nodes_up"], &view["health"]["slots_served"]), (&json!(1), &json!(16_384)));
    assert!(view["health"]["groups_ok"].as_u64() >= Some(data_groups().into()), "{view}");
    let slots: u64 = view["slots"].as_array().unwrap().iter().map(range_len).sum();
    assert_eq!(slots, 16_384);

    assert_eq!(client.get("/v1/cluster/nodes").await.json(200)["nodes"][0]["id"], 1);
    assert_eq!(client.get("/v1/cluster/nodes/1").await.json(200)["state"], "active");
    let groups = client.get("/v1/cluster/groups").await.json(200);
    assert_eq!(groups["groups"].as_array().unwrap().len(), 1 + data_groups() as usize);
    let group = client.get("/v1/cluster/groups/1?local=true&digest=true").await.json(200);
    assert_eq!((&group["id"], &group["leader"], &group["voters"]), (&json!(1), &json!(1), &json!([1])));
    assert!(group["digest"].is_string() && group["time_ms"].is_u64() && group["log_last"].is_u64());
    assert!(client.get("/v1/cluster/groups/1").await.json(200).get("digest").is_none());
    assert!(client.get("/v1/operations").await.json(200)["operations"].is_array());
    cluster.stop().await;
}

fn range_len(range: &serde_json::Value) -> u64 {
    range["last"].as_u64().unwrap() - range["first"].as_u64().unwrap() + 1
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_groups_nodes_and_operations_are_404() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for group in ["7", "x", "-1", "4294967296", "%zz"] {
        let base = format!("/v1/cluster/groups/{group}");
        client.get(&base).await.problem(404, "unknown-group");
        client.post(&format!("{base}/snapshot"), "").await.problem(404, "unknown-group");
        client.post(&format!("{base}/voters"), r#"{"node":1}"#).await.problem(404, "unknown-group");
    }
    client.get("/v1/operations/none").await.problem(404, "unknown-operation");
    client.get("/v1/operations/%ff").await.problem(404, "unknown-operation");
    client.get("/v1/cluster/nodes/9").await.problem(404, "unknown-node");
    client.delete("/v1/cluster/nodes/9").await.problem(404, "unknown-node");
    client.delete("/v1/cluster/nodes/x").await.problem(404, "unknown-node");
    client.post("/v1/cluster/groups/1/voters", r#"{"node":9}"#).await.problem(404, "unknown-node");
    client.post("/v1/cluster/groups/1/learners", r#"{"node":9}"#).await.problem(404, "unknown-node");
    client.delete("/v1/cluster/groups/1/voters/x").await.problem(404, "unknown-node");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_bodies_are_refused() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for body in ["", "{}", "[4]", r#"{"node":"4"}"#, r#"{"node":-1}"#, r#"{"node":4,"x":1}"#] {
        client.post("/v1/cluster/groups/1/voters", body).await.not_applied(400, "bad-request");
        client.post("/v1/cluster/groups/1/learners", body).await.not_applied(400, "bad-request");
        client.send("PUT", "/v1/cluster/groups/1/leader", &[], body).await.not_applied(400, "bad-request");
    }
    for body in ["", r#"{"id":4}"#, r#"{"id":4,"http":"a","peer":"b","x":1}"#] {
        client.post("/v1/cluster/nodes", body).await.not_applied(400, "bad-request");
    }
    client.post("/v1/cluster/groups/1/voters?wait=5", r#"{"node":1}"#).await.not_applied(400, "bad-request");
    client
        .post("/v1/cluster/groups/1/voters?wait=61s", r#"{"node":1}"#)
        .await
        .not_applied(400, "bad-request");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_succeeds_and_last_voter_cannot_be_removed() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/s", r#"{"value":1}"#).await.json(201);
    let taken = client.post("/v1/cluster/groups/1/snapshot", "").await.json(200);
    assert_eq!(taken["group"], 1);
    assert!(taken["last_index"].as_u64().unwrap() > 0);
    assert!(
        client.get("/v1/cluster/groups/1").await.json(200)["snapshot"].as_u64()
            >= taken["last_index"].as_u64()
    );
    client.delete("/v1/cluster/groups/1/voters/1?wait=10s").await.not_applied(409, "would-lose-quorum");
    cluster.stop().await;
}

/// Node 9 is added but never started, so its operation never finishes.
#[tokio::test(flavor = "multi_thread")]
async fn group_allows_one_membership_change_at_a_time() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let spec = r#"{"id":9,"http":"127.0.0.1:1","peer":"127.0.0.1:2"}"#;
    assert_eq!(client.post("/v1/cluster/nodes", spec).await.json(200)["state"], "admitted");
    let operation = client.post("/v1/cluster/groups/1/voters", r#"{"node":9}"#).await.json(202);
    assert_eq!((&operation["kind"], &operation["state"]), (&json!("add-voter"), &json!("running")));
    client.post("/v1/cluster/groups/1/learners", r#"{"node":9}"#).await.not_applied(409, "operation-running");
    let shown = client.get(&format!("/v1/operations/{}", operation["id"].as_str().unwrap())).await.json(200);
    assert_eq!(shown["state"], "running");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_needs_a_unique_id_and_addresses() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let own = client.get("/v1/cluster/nodes").await.json(200)["nodes"][0].clone();
    let spec = |id: u64, http: &str, peer: &str| json!({"id": id, "http": http, "peer": peer}).to_string();
    for bad in [spec(0, "h:1", "h:2"), spec(7, "h", "h:2"), spec(7, "h:1", "h:0"), spec(7, "h:1", "h:1")] {
        client.post("/v1/cluster/nodes", &bad).await.not_applied(422, "invalid-value");
    }
    let taken = own["peer"].as_str().unwrap();
    client.post("/v1/cluster/nodes", &spec(1, "h:1", "h:2")).await.not_applied(409, "conflict");
    client.post("/v1/cluster/nodes", &spec(7, "h:1", taken)).await.not_applied(409, "conflict");
    let after = client.get("/v1/cluster/nodes").await.json(200);
    assert_eq!(after["nodes"].as_array().unwrap().len(), 1, "{after}");
    cluster.stop().await;
}
