//! Token lifecycle: expiry, revocation, persistence across restarts, and propagation to all nodes.

use std::time::{Duration, Instant};

use quorate_node::limits::USERS_CONFIRM_INTERVAL;
use serde_json::json;

use super::{is_refused, report};
use crate::support::{AuthCluster, AuthProcess, Redis, eventually};

/// Extra time allowed on a slow machine.
const SLACK: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread")]
async fn token_expires_on_time() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured
        .create_token(&json!({"name": "t", "allow": ["%R~* +@all -@admin"], "expires_in_ms": 1500}))
        .await;
    let mut redis = secured.redis(&token).await;
    assert_eq!(redis.call("GET a").await, "nil");
    secured.call(Some(&token), "GET", "/v1/kv/default/a", "").await.problem(404, "miss");
    eventually("the token expires for HTTP", async || {
        let reply = secured.call(Some(&token), "GET", "/v1/kv/default/a", "").await;
        (reply.status == 401).then(|| reply.problem(401, "unauthenticated"))
    })
    .await;
    assert_eq!(redis.call("GET a").await, "-NOAUTH Authentication required.", "also on an open connection");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_applies_to_open_connections_and_transactions() {
    let secured = AuthCluster::single().await;
    let (id, token) = secured.token("t", &["~* +@all -@admin"]).await;
    let mut redis = secured.redis(&token).await;
    let mut queueing = secured.redis(&token).await;
    queueing.call("MULTI").await;
    assert_eq!(queueing.call("SET a 1").await, "+QUEUED");
    secured.as_root("DELETE", &format!("/v1/tokens/{id}"), "").await.json(200);
    // The node that deleted the token rejects it immediately.
    assert!(is_refused(&mut redis, "SET b 1").await && is_refused(&mut queueing, "EXEC").await);
    secured.call(Some(&token), "GET", "/v1/kv/default/a", "").await.problem(401, "unauthenticated");
    assert_eq!(secured.redis(AuthCluster::root()).await.call("EXISTS a b").await, ":0");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_survive_a_crash_with_and_without_a_snapshot() {
    let mut node = AuthProcess::start("info").await;
    let token = async |node: &AuthProcess, name: &str| {
        let body = json!({"name": name, "allow": ["%R~* +@all -@admin"]}).to_string();
        let created = node.call(Some(AuthProcess::ROOT), "POST", "/v1/tokens", &body).await.json(201);
        (created["id"].as_str().unwrap().to_owned(), created["token"].as_str().unwrap().to_owned())
    };
    let (kept, (gone, deleted)) = (token(&node, "kept").await.1, token(&node, "gone").await);
    node.call(Some(AuthProcess::ROOT), "DELETE", &format!("/v1/tokens/{gone}"), "").await.json(200);
    for snapshot in [false, true] {
        if snapshot {
            // Group 0 is the meta group, which stores the tokens.
            node.call(Some(AuthProcess::ROOT), "POST", "/v1/cluster/groups/0/snapshot", "").await.json(200);
        }
        node.kill_and_start().await;
        eventually("the node knows the tokens", async || {
            let status = node.call(Some(&kept), "GET", "/v1/kv/default/a", "").await.status;
            // Until the tokens are loaded, the node must report 503, never 401.
            assert!(matches!(status, 404 | 503), "{status}");
            (status == 404).then_some(())
        })
        .await;
        node.call(Some(&deleted), "GET", "/v1/kv/default/a", "").await.problem(401, "unauthenticated");
    }
    let shown = node.call(Some(AuthProcess::ROOT), "GET", "/v1/tokens", "").await.json(200);
    assert_eq!((shown["tokens"].as_array().unwrap().len(), &shown["tokens"][0]["name"]), (1, &json!("kept")));
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_reaches_every_node_in_time() {
    let secured = AuthCluster::of(3).await;
    let read = |index: usize, token: String| {
        let secured = &secured;
        async move { secured.call_at(index, Some(&token), "GET", "/v1/kv/default/a", "").await.status }
    };
    let mut slowest = Duration::ZERO;
    for round in 0..5 {
        let (id, token) = secured.token(&format!("t{round}"), &["%R~* +@all -@admin"]).await;
        let mut connections = Vec::new();
        for (index, server) in secured.cluster.servers.iter().enumerate() {
            eventually("the token is known", async || {
                (read(index, token.clone()).await == 404).then_some(())
            })
            .await;
            let mut redis = Redis::connect(server.resp).await;
            assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
            connections.push(redis);
        }
        secured.as_root("DELETE", &format!("/v1/tokens/{id}"), "").await.json(200);
        let deleted = Instant::now();
        for (index, redis) in connections.iter_mut().enumerate() {
            eventually("the token is refused", async || {
                (read(index, token.clone()).await == 401).then_some(())
            })
            .await;
            assert!(is_refused(redis, "GET a").await, "node {index}");
        }
        slowest = slowest.max(deleted.elapsed());
    }
    report(&format!("a deleted token was refused by all three nodes after {slowest:?} at most"));
    assert!(slowest < USERS_CONFIRM_INTERVAL + SLACK, "{slowest:?}");
    secured.stop().await;
}
