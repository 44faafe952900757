//! Function libraries over real connections: replication, transactions, scopes and backups.

use crate::backup::text;
use crate::support::{AuthCluster, Cluster, Redis, eventually};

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

/// Returns the library `lib`, whose function `f` has this body and cannot write.
fn read_only_library(body: &str) -> String {
    let named = format!("function_name = 'f', flags = {{'no-writes'}}, callback = function(keys) {body} end");
    format!("#!lua name=lib\nredis.register_function{{{named}}}")
}

/// A read-only call starts with the node's cached copy of the library, which may be outdated.
#[tokio::test(flavor = "multi_thread")]
async fn read_only_call_returns_the_reply_of_the_last_acknowledged_library() {
    let cluster = Cluster::of(3).await;
    let mut clients = Vec::new();
    for server in &cluster.servers {
        clients.push(Redis::connect(server.resp).await);
    }
    for step in 0..6 {
        let code = read_only_library(&format!("return {step}"));
        assert_eq!(clients[step % 3].call_args(&["FUNCTION", "LOAD", "REPLACE", &code]).await, "\"lib\"");
        for redis in &mut clients {
            assert_eq!(redis.call("FCALL_RO f 1 key").await, format!(":{step}"));
        }
    }
    replace(&mut clients[0], "return redis.call('INCR', keys[1])").await;
    for (index, redis) in clients.iter_mut().enumerate() {
        assert_eq!(redis.call("FCALL f 1 key").await, format!(":{}", index + 1));
    }
    cluster.stop().await;
}

/// Executes a command at the leader of group 1. Returns its reply, and the group's read indexes and proposed
/// commands, each of which is one round trip. Returns `None` if an election interfered.
async fn round_trips(cluster: &Cluster, command: &str) -> Option<(String, [u64; 2])> {
    let leader = cluster.servers.iter().find(|server| server.node.storage().leads(1))?;
    let replica = leader.node.storage().replicas.get(1)?;
    let counts = || {
        let metrics = leader.node.metrics();
        let name = "quorate_group_entry_commands_sum{group=\"1\"} ";
        let commands = metrics.lines().find_map(|line| line.strip_prefix(name));
        [replica.reads().read_index_requests(), commands.map_or(0, |sum| sum.parse().unwrap())]
    };
    let mut redis = Redis::connect(leader.resp).await;
    let leadership = replica.status().leadership_seen();
    // After this write, the leader has applied the entries of earlier terms.
    redis.call("SET k 1").await;
    let before = counts();
    let reply = redis.call(command).await;
    let after = counts();
    let is_stable = replica.leads() && replica.status().leadership_seen() == leadership;
    is_stable.then_some((reply, [after[0] - before[0], after[1] - before[1]]))
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_take_one_round_trip_in_their_data_group() {
    let cluster = Cluster::of_with(3, |config| config.groups = 1).await;
    let code = read_only_library("return redis.call('GET', keys[1])")
        + " redis.register_function('add', function(keys) return redis.call('INCR', keys[1]) end)";
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call_args(&["FUNCTION", "LOAD", &code]).await, "\"lib\"");
    for (command, reply, counts) in [
        ("EVAL return(redis.call('GET',KEYS[1])) 1 k", "\"1\"", [1, 0]),
        ("EVAL return(redis.call('GET','k')..redis.call('EXISTS','j')) 0", "\"10\"", [1, 0]),
        ("EVAL_RO return(redis.call('GET',KEYS[1])) 2 k j", "\"1\"", [1, 0]),
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 k", ":2", [0, 1]),
        ("FCALL add 1 k", ":2", [0, 1]),
        ("FCALL_RO f 1 k", "\"1\"", [1, 0]),
    ] {
        let measured =
            eventually("the leader is stable", async || round_trips(&cluster, command).await).await;
        assert_eq!(measured, (reply.to_owned(), counts), "{command}");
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
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    text(&cluster, &["backup", "create", location], b"");
    assert_eq!(redis.call("FUNCTION FLUSH").await, "+OK");

    // The numbered databases share their libraries, so this stands in for the library of database 0. The
    // named namespace has its own.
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
    let mut tenant = secured.redis(&secured.token("tenant", &["~* +@all -@admin db=pages"]).await.1).await;
    let mut other = secured.redis(&secured.token("other", &["~* +@all -@admin db=default"]).await.1).await;
    assert_eq!(other.call("FCALL f 0").await, NOT_FOUND);
    tenant.call("SELECT 1024").await;
    other.call("SELECT 1024").await;
    assert_eq!(tenant.call("FCALL f 0").await, ":1");
    for command in ["FUNCTION FLUSH", "FCALL f 0", "FUNCTION LIST", "FUNCTION DUMP", "FUNCTION STATS"] {
        assert!(other.call(command).await.starts_with("-NOPERM "), "{command}");
    }
    secured.stop().await;
}
