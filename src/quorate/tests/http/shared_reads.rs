//! `/v1/batch?shared=true`: reads that stand for `GET`s.

use quorate_http::limits::SHARED_VALUE_BYTES_MAX;
use serde_json::{Value, json};

use crate::support::{AuthCluster, Client, Cluster, eventually};

const SHARED: &str = "/v1/batch?shared=true";

fn gets(keys: &[&str]) -> String {
    let operations: Vec<_> = keys.iter().map(|key| json!({"op": "get", "key": key})).collect();
    json!({ "operations": operations }).to_string()
}

async fn statuses(client: &Client, path: &str, body: String) -> Value {
    let response = client.send("POST", path, &[], body).await.json(200);
    response["results"].as_array().unwrap().iter().map(|result| result["status"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_value_and_miss_of_a_loader_are_sent_alone() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for (key, bytes) in [("small", SHARED_VALUE_BYTES_MAX / 2), ("large", SHARED_VALUE_BYTES_MAX + 1)] {
        client.put(&format!("/v1/raw/default/{key}"), &"v".repeat(bytes)).await.json(201);
    }
    let keys = gets(&["small", "large", "missing"]);
    assert_eq!(statuses(client, SHARED, keys.clone()).await, json!([200, 303, 404]));

    // The origin's listener never accepts, so a read that used the loader would fail.
    let origin = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = json!({"loader": {"url": format!("http://{}/{{key}}", origin.local_addr().unwrap())}});
    client.put("/v1/namespaces/default", &settings.to_string()).await.json(200);
    let has_loader = async || cluster.servers[0].node.read_through().has_loader(0).then_some(());
    eventually("the loader is active", has_loader).await;

    assert_eq!(statuses(client, SHARED, keys.clone()).await, json!([200, 303, 303]));
    assert_eq!(statuses(client, "/v1/batch?load=false", keys).await, json!([200, 200, 404]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_request_writes_nothing() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let body = json!({"operations": [{"op": "set", "key": "a", "value": 1}, {"op": "get", "key": "a"}]});
    assert_eq!(statuses(client, SHARED, body.to_string()).await, json!([400, 404]));

    client
        .send("POST", SHARED, &[("Idempotency-Key", "k")], gets(&["a"]))
        .await
        .not_applied(400, "bad-request");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_reaches_no_leader_refuses_the_whole_request() {
    let mut cluster = Cluster::with_groups(3, 1).await;
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
    let router = &cluster.servers[0].node.requests().router;
    eventually("the node knows of the outage", async || {
        router.groups_without_quorum().contains(&1).then_some(())
    })
    .await;

    cluster.client(0).send("POST", SHARED, &[], gets(&["a", "b"])).await.problem(503, "no-leader");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_is_charged_to_the_rate_limit_of_a_token() {
    let secured = AuthCluster::single().await;
    for (path, status_after) in [("/v1/batch", 200), (SHARED, 429)] {
        let body = json!({"name": status_after.to_string(), "allow": ["~* +@all -@admin"], "operations_per_second": 10});
        let (_, token) = secured.create_token(&body).await;

        // A rate limit applies from the start, so a token may have to wait for its first request.
        let many = async || {
            (secured.call(Some(&token), "POST", path, &gets(&["a"; 1000])).await.status == 200).then_some(())
        };
        eventually("the rate limit admits the batch", many).await;
        let next = secured.call(Some(&token), "POST", path, &gets(&["a"])).await;
        let wait_s =
            next.headers.get("retry-after").map_or(0, |wait| wait.to_str().unwrap().parse().unwrap());
        assert_eq!(wait_s > 10, status_after == 429, "{path}: {}", next.status);
    }
    secured.stop().await;
}
