//! Function libraries over real connections: replication, transactions, scopes and backups.

use crate::backup::text;
use crate::support::{AuthCluster, Cluster, Redis};

const NOT_FOUND: &str = "-ERR Function not found";

/// Returns the library `lib`, whose function `f` has this body.
fn library(body: &str) -> String {
    format!("#!lua name=lib\nredis.register_function('f', function(keys, args) {body} end)")
}

async fn replace(redis: &mut Redis, body: &str) {
    assert_eq!(redis.call_args(&["FUNCTION", "LOAD", "REPLACE", &library(body)]).await, "\"lib\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_calls_the_last_acknowledged_library() {
    let cluster = Cluster::of(3).await;
    let mut clients = Vec::new();
    for server in &cluster.servers {
        clients.push(Redis::connect(server.resp).await);
    }
    let mut sum = 0;
    for step in 1..=6_usize {
        replace(&mut clients[step % 3], &format!("return redis.call('INCRBY', keys[1], {step})")).await;
        // Two of the nodes forward the call to the leader of the key.
        for redis in &mut clients {
            sum += step;
            assert_eq!(redis.call("FCALL F 1 counter").await, format!(":{sum}"));
        }
    }
    assert_eq!(clients[0].call("FUNCTION DELETE lib").await, "+OK");
    for redis in &mut clients {
        assert_eq!(redis.call("FCALL f 1 counter").await, NOT_FOUND);
    }
    // A client of Redis Cluster sends each change to every master.
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp_cluster).await;
        assert_eq!(redis.call_args(&["FUNCTION", "LOAD", &library("return 1")]).await, "\"lib\"");
        let other = redis.call_args(&["FUNCTION", "LOAD", &library("return 2")]).await;
        assert_eq!(other, "-ERR Library 'lib' already exists");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn functions_work_in_transactions_and_survive_a_restore() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("MULTI").await;
    redis.call("FCALL f 0").await;
    redis.call_args(&["FUNCTION", "LOAD", &library("return 1")]).await;
    redis.call("FCALL f 0").await;
    assert_eq!(redis.call("EXEC").await, format!("[{NOT_FOUND}, \"lib\", :1]"));
    assert_eq!(
        redis.call("FCALL_RO f 0").await,
        "-ERR Can not execute a script with write flag using *_ro command."
    );
    let colliding = library("return 2").replace("name=lib", "name=other");
    assert_eq!(redis.call_args(&["FUNCTION", "LOAD", &colliding]).await, "-ERR Function f already exists");

    assert_eq!(cluster.client(0).patch("/v1/namespaces/pages", "{}").await.json(200)["db"], 1024);
    redis.call("SELECT 1024").await;
    replace(&mut redis, "return 2").await;
    let dir = tempfile::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    text(&cluster, &["backup", "create", location], b"");
    assert_eq!(redis.call("FUNCTION FLUSH").await, "+OK");
    redis.call("SELECT 5").await;
    replace(&mut redis, "return 3").await;
    text(&cluster, &["backup", "restore", location], b"");
    assert_eq!(redis.call("FCALL f 0").await, ":3");
    text(&cluster, &["backup", "restore", "--replace", location], b"");
    assert_eq!(redis.call("FCALL f 0").await, ":1");
    redis.call("SELECT 1024").await;
    assert_eq!(redis.call("FCALL f 0").await, ":2");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn libraries_of_a_namespace_are_hidden_from_other_tenants() {
    let secured = AuthCluster::single().await;
    assert_eq!(secured.as_root("PATCH", "/v1/namespaces/pages", "{}").await.json(200)["db"], 1024);
    let mut root = secured.redis(AuthCluster::root()).await;
    root.call("SELECT 1024").await;
    replace(&mut root, "return 1").await;
    let mut tenant = secured.redis(&secured.token("tenant", &["read,write on pages"]).await.1).await;
    let mut other = secured.redis(&secured.token("other", &["read,write on default"]).await.1).await;
    assert_eq!(other.call("FCALL f 0").await, NOT_FOUND);
    tenant.call("SELECT 1024").await;
    other.call("SELECT 1024").await;
    assert_eq!(tenant.call("FCALL f 0").await, ":1");
    assert!(tenant.call("FUNCTION FLUSH").await.starts_with("-NOPERM "));
    for command in ["FCALL f 0", "FUNCTION LIST", "FUNCTION DUMP", "FUNCTION STATS"] {
        assert!(other.call(command).await.starts_with("-NOPERM "), "{command}");
    }
    secured.stop().await;
}
