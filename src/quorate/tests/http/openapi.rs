//! Checks against a live node that the OpenAPI document lists exactly the methods that are served.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::{Client, Cluster, Server, fresh_config};

/// A method that no path supports, so that the `Allow` header lists the supported ones.
const NO_METHOD: &str = "NONE";
/// A placeholder for every path parameter. It identifies no existing resource.
const NOTHING: &str = "4294967295";

async fn served(client: &Client, path: &str) -> BTreeSet<String> {
    let reply = client.send(NO_METHOD, path, &[], "").await;
    reply.problem(405, "method-not-allowed");
    reply.header("allow").split(',').map(|method| method.trim().to_lowercase()).collect()
}

fn filled(path: &str) -> String {
    let parts = path.split('/').map(|part| if part.starts_with('{') { NOTHING } else { part });
    parts.collect::<Vec<_>>().join("/")
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_methods_match_served_methods() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let described = client.get("/v1/openapi.json").await.json(200);
    let paths = described["paths"].as_object().unwrap();
    assert!(paths.len() > 20);
    for (path, calls) in paths {
        let mut methods: BTreeSet<String> = calls.as_object().unwrap().keys().cloned().collect();
        if methods.contains("get") {
            methods.insert("head".to_owned());
        }
        assert_eq!(methods, served(client, &filled(path)).await, "left: described, right: served at {path}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn openapi_is_served_before_bootstrap() {
    let server = Server::start(fresh_config(1)).await.unwrap();
    let described: Value = server.client.get("/v1/openapi.json").await.json(200);
    assert_eq!(described["openapi"], "3.1.0");
    server.stop().await;
}
