//! Behaviour without a quorum: clear errors, accurate write outcomes, and only local reads.

use quorate_primitives::key::Key;
use serde_json::{Value, json};

use crate::support::{Cluster, HttpResponse, data_groups, default_request_timeout, eventually};

/// Starts three nodes, writes a key, and kills all but the first node, which is a follower in every data
/// group.
async fn without_quorum() -> (Cluster, &'static str) {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    let path = "/v1/kv/default/f";
    cluster.client(0).put(path, r#"{"value":"before"}"#).await.json(201);
    eventually("the replica has the key", async || {
        // Once a read with `max_staleness` succeeds, the replica can report its staleness.
        let reply = cluster.client(0).get(&format!("{path}?consistency=local&max_staleness=24h")).await;
        (reply.status == 200).then_some(())
    })
    .await;
    for group in 1..=data_groups() {
        let leader = format!("/v1/cluster/groups/{group}/leader");
        cluster.client(0).send("PUT", &leader, &[], r#"{"node":3}"#).await.json(200);
    }
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
    (cluster, path)
}

/// Asserts that the response is a 503 `no-leader` or a 504 `timeout`, and returns its body.
#[track_caller]
fn unavailable(reply: &HttpResponse) -> Value {
    match reply.status {
        503 => {
            reply.header("retry-after").parse::<u64>().unwrap();
            reply.problem(503, "no-leader")
        }
        _ => reply.problem(504, "timeout"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_without_quorum_reports_its_outcome() {
    let (cluster, path) = without_quorum().await;
    let client = cluster.client(0);
    let problem = unavailable(&client.put(&format!("{path}?timeout=500ms"), r#"{"value":"after"}"#).await);
    assert!(["not_applied", "unknown"].contains(&problem["outcome"].as_str().unwrap()), "{problem}");

    // Once the node knows that there is no leader, it fails immediately with `not_applied`.
    let certain = eventually("the node knows there is no leader", async || {
        let reply = client.put(&format!("{path}?timeout=500ms"), r#"{"value":"after"}"#).await;
        (reply.status == 503).then_some(reply)
    })
    .await;
    certain.not_applied(503, "no-leader");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_local_reads_are_served_without_a_quorum() {
    let (cluster, path) = without_quorum().await;
    let client = cluster.client(0);
    let problem = unavailable(&client.get(&format!("{path}?timeout=500ms")).await);
    assert!(problem.get("outcome").is_none(), "a read has no outcome: {problem}");

    let local = client.get(&format!("{path}?consistency=local")).await;
    assert_eq!(local.json(200)["value"], "before");
    local.header("x-quorate-staleness-ms").parse::<u64>().unwrap();
    let stale = eventually("the copy is too old", async || {
        let reply = client.get(&format!("{path}?consistency=local&max_staleness=100ms")).await;
        (reply.status == 503).then_some(reply)
    })
    .await;
    stale.problem(503, "too-stale");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_quorum_is_live_but_not_ready() {
    let (cluster, _) = without_quorum().await;
    let client = cluster.client(0);
    assert_eq!(client.get("/livez").await.status, 200);
    let unready = eventually("the node is not ready", async || {
        let reply = client.get("/readyz").await;
        (reply.status == 503).then_some(reply)
    })
    .await;
    unready.problem(503, "not-ready");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_without_quorum_fails_each_operation() {
    let (cluster, _) = without_quorum().await;
    let body = r#"{"operations":[{"op":"set","key":"f","value":1},{"op":"get","key":"f"}]}"#;
    let reply = cluster.client(0).post("/v1/batch?timeout=500ms", body).await.json(200);
    for (result, is_write) in reply["results"].as_array().unwrap().iter().zip([true, false]) {
        assert!([503, 504].contains(&result["status"].as_u64().unwrap()), "{result}");
        assert_eq!(result["outcome"].is_string(), is_write, "{result}");
    }
    cluster.stop().await;
}

/// Group 1 has the voters 1, 2 and 3, and group 2 has 2, 3 and 4.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn mixed_batch_fails_only_its_operations_for_the_lost_group() {
    let mut cluster = Cluster::with_groups(5, 2).await;
    let [lost, healthy] = [1, 2].map(|group| {
        let is_in_group = |name: &String| {
            cluster.servers[4].node.group_of(&Key::new(0, name.as_bytes()).unwrap()) == Ok(group)
        };
        (0..1000).map(|number| format!("k{number}")).find(is_in_group).unwrap()
    });

    // Kill nodes 3 and 1, so that only group 1 loses its quorum. Client 0 then belongs to node 2.
    cluster.servers.remove(2).kill();
    cluster.servers.remove(0).kill();
    let client = cluster.client(0);
    eventually("group 2 has a leader", async || {
        (client.put(&format!("/v1/kv/default/{healthy}"), r#"{"value":1}"#).await.status < 300).then_some(())
    })
    .await;
    let operations = [("get", &lost), ("incr", &healthy), ("get", &healthy), ("incr", &lost)];
    let body = json!({ "operations": operations.map(|(op, key)| json!({ "op": op, "key": key })) });
    let reply = client.post("/v1/batch?timeout=3s", &body.to_string()).await.json(200);
    let succeeded: Vec<bool> =
        reply["results"].as_array().unwrap().iter().map(|result| result["status"] == 200).collect();
    assert_eq!(succeeded, [false, true, true, false], "{reply}");
    assert_eq!(reply["results"][2]["value"], reply["results"][1]["value"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_removal_that_would_lose_quorum_is_rejected() {
    let mut cluster = Cluster::of(3).await;
    cluster.servers.remove(2).kill();
    let client = cluster.client(0);
    eventually("the leader reports node 3 as unhealthy", async || {
        let group = client.get("/v1/cluster/groups/1").await.json(200);
        let missed = |replica: &Value| replica["node"] == 3 && replica["healthy"] == false;
        group["replicas"].as_array().unwrap().iter().any(missed).then_some(())
    })
    .await;
    client.delete("/v1/cluster/groups/1/voters/2").await.not_applied(409, "would-lose-quorum");
    let group = client.get("/v1/cluster/groups/1").await.json(200);
    assert_eq!(group["voters"].as_array().unwrap().len(), 3, "{group}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_loses_its_quorum_with_writes_in_flight_refuses_later_writes() {
    let mut cluster = Cluster::with_groups(3, 1).await;
    let find_leader = async || cluster.servers.iter().position(|server| server.node.storage().leads(1));
    let index = eventually("the group has a leader", find_leader).await;
    let leader = cluster.servers.swap_remove(index);

    // This kills the two followers.
    drop(cluster);
    // The first few writes are accepted while the lease is still valid, until the limit on log entries in
    // flight is reached.
    let refusal = eventually("a write is refused", async || {
        let response = leader.client.put("/v1/kv/default/k?timeout=100ms", r#"{"value":1}"#).await;
        (response.status == 503 && unavailable(&response)["outcome"] == "not_applied").then_some(response)
    })
    .await;
    refusal.not_applied(503, "no-leader");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for the request timeout"]
async fn watch_ends_with_a_reason_and_redis_commands_get_503_without_a_quorum() {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    let watcher = quorate_client::Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let request = quorate_client::ApiRequest::new(axum::http::Method::GET, "/v1/watch/default?for=60s");
    let stream = watcher.open(&request).await.unwrap();
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
    let events = http_body_util::BodyExt::collect(stream).await.unwrap().to_bytes();
    let last = std::str::from_utf8(&events).unwrap().split_terminator("\n\n").last().unwrap();
    let reason: Value = serde_json::from_str(last.strip_prefix("event: end\ndata: ").expect(last)).unwrap();
    assert_eq!(reason["type"], "/problems/no-leader");

    let client = cluster.client(0);
    client.get("/v1/watch/default").await.problem(503, "no-leader");
    client.get("/v1/kv/default/k").await.problem(503, "no-leader");
    for (path, body) in
        [("", r#"["GET","k"]"#), ("", r#"["SET","k",1]"#), ("/multi-exec", r#"[["SET","k",1]]"#)]
    {
        let reply = client.post(&format!("/v1/redis{path}"), body).await;
        assert_eq!(reply.json(503)["type"], "/problems/no-leader", "{body}");
        reply.header("retry-after").parse::<u64>().unwrap();
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for the request timeout"]
async fn watch_of_a_namespace_ends_if_one_group_is_lost() {
    let mut cluster = Cluster::of_with(3, |config| {
        default_request_timeout(config);
        (config.groups, config.replication_factor) = (3, 1);
    })
    .await;
    let watcher = quorate_client::Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let request = quorate_client::ApiRequest::new(axum::http::Method::GET, "/v1/watch/default?for=60s");
    let stream = watcher.open(&request).await.unwrap();
    cluster.servers.pop().unwrap().kill();
    let events = http_body_util::BodyExt::collect(stream).await.unwrap().to_bytes();
    let events = String::from_utf8_lossy(&events);
    assert!(events.contains("event: end\ndata: {\"type\":\"/problems/no-leader\""), "{events}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_a_quorum_leads_no_group_in_the_status() {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    cluster.client(0).put("/v1/cluster/groups/1/leader", r#"{"node":1}"#).await.json(200);
    for server in cluster.servers.drain(1..) {
        server.kill();
    }

    let client = cluster.client(0);
    eventually("no group has a leader", async || {
        (client.get("/v1/cluster").await.json(200)["health"]["groups_ok"] == 0).then_some(())
    })
    .await;
    for path in ["/v1/cluster", "/v1/cluster/nodes"] {
        assert_eq!(client.get(path).await.json(200)["nodes"][0]["leads"], 0, "{path}");
    }
    cluster.stop().await;
}
