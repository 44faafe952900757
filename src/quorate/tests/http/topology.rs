//! Discovery: the topology, and the header that names a cluster.

use serde_json::json;

use crate::support::{Cluster, Namespace, eventually};

const CLUSTER_ID: &str = "x-quorate-cluster-id";

#[tokio::test(flavor = "multi_thread")]
async fn topology_has_the_addresses_slots_and_leaders_of_the_cluster() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(1);

    let agrees = async || {
        let admin_view = client.get("/v1/cluster").await.json(200);
        let topology = client.get("/v1/topology").await.json(200);

        // Only the admin view begins with the meta group, so both indexes refer to data group 1.
        let is_same = topology["groups"][0]["leader"] == admin_view["groups"][1]["leader"];
        is_same.then_some((admin_view, topology))
    };
    let (admin_view, topology) = eventually("both views have the same leader", agrees).await;

    assert_eq!(topology["cluster_id"], admin_view["cluster_id"]);
    assert_eq!(topology["slots"], admin_view["slots"]);
    assert_eq!(topology["groups"][0]["replicas"], json!([1, 2, 3]));
    for (index, server) in cluster.servers.iter().enumerate() {
        assert_eq!(topology["nodes"][index]["url"], format!("http://{}", server.http));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_names_another_cluster_is_refused() {
    let Namespace { client, .. } = &Namespace::new().await;
    let id = client.get("/readyz").await.header(CLUSTER_ID).to_owned();
    assert_eq!(client.get("/v1/topology").await.json(200)["cluster_id"], id);

    let refused = client.send("PUT", "/v1/kv/$ns/k", &[(CLUSTER_ID, "other")], r#"{"value":1}"#).await;
    refused.not_applied(421, "misdirected");
    client.get("/v1/kv/$ns/k").await.problem(404, "miss");

    client.send("PUT", "/v1/kv/$ns/k", &[(CLUSTER_ID, &id)], r#"{"value":1}"#).await.json(201);
}
