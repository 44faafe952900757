//! The Sentinel protocol: replies, failover and permissions.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_config::Config;
use tokio::time::{Instant, timeout};

use crate::support::{AuthCluster, Cluster, Redis, Server, eventually};

const GET_ADDRESS: &str = "SENTINEL get-master-addr-by-name quorate";
/// A timeout that only a failing test reaches.
const LONG: Duration = Duration::from_secs(30);

/// Slow heartbeats keep a loaded machine from making a running node look down.
fn slow_heartbeats(config: &mut Config) {
    config.groups = 1;
    config.heartbeat = 250;
    config.election_min = 1_000;
    config.election_max = 2_000;
}

fn address_reply(address: SocketAddr) -> String {
    format!("[\"{}\", \"{}\"]", address.ip(), address.port())
}

async fn call(address: SocketAddr, command: &str) -> String {
    Redis::connect(address).await.call(command).await
}

/// Waits until all nodes name the same one of them as the master, and returns its index.
async fn agreed_master(servers: &[Server]) -> usize {
    eventually("all nodes name the same master", async || {
        let mut replies = Vec::new();
        for server in servers {
            replies.push(call(server.resp, GET_ADDRESS).await);
        }
        servers.iter().position(|server| replies.iter().all(|reply| *reply == address_reply(server.resp)))
    })
    .await
}

async fn subscribe(address: SocketAddr) -> Redis {
    let mut redis = Redis::connect(address).await;
    assert!(redis.call("SUBSCRIBE +switch-master").await.contains("\"subscribe\""));
    redis
}

async fn expect_switch(subscriber: &mut Redis, old: SocketAddr, new: SocketAddr) {
    let text = format!("quorate {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
    let message = timeout(LONG, subscriber.read_reply()).await.unwrap();
    assert_eq!(message, format!("[\"message\", \"+switch-master\", \"{text}\"]"));
}

/// Sends the commands that ioredis sends when it looks for a replica.
async fn expect_other_nodes_as_replicas(servers: &[Server], master: usize) {
    let mut redis = Redis::connect(servers[master].resp).await;
    assert!(redis.call("INFO").await.contains("role:master"));
    assert_eq!(redis.call("CLIENT SETINFO LIB-NAME ioredis").await, "+OK");
    let replicas = redis.call("SENTINEL SLAVES quorate").await;
    for (index, server) in servers.iter().enumerate() {
        assert_eq!(replicas.contains(&format!("\"{}\"", server.resp)), index != master, "{replicas}");
    }

    // ioredis rejects a node whose role is not the one that it has requested, so its bare `INFO` reports no
    // role.
    assert!(!redis.call("INFO").await.contains("role:"));
    assert!(redis.call("INFO replication").await.contains("role:master"));
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_replies_like_redis_sentinel() {
    let cluster = Cluster::single_with(|config| {
        config.sentinel_master_name = "cache".to_owned();
        config.advertise_resp = Some("[::1]:6379".to_owned());
    })
    .await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    let id = redis.call("SENTINEL MYID").await;
    assert_eq!(id, call(server.resp_cluster, "CLUSTER MYID").await);
    let master = format!(
        "[\"name\", \"cache\", \"ip\", \"::1\", \"port\", \"6379\", \"runid\", {id}, \"flags\", \"master\", \
         \"role-reported\", \"master\", \"config-epoch\", \"0\", \"num-slaves\", \"1\", \
         \"num-other-sentinels\", \"0\", \"quorum\", \"1\"]"
    );
    assert_eq!(redis.call("SENTINEL MASTER cache").await, master);
    assert_eq!(redis.call("SENTINEL MASTERS").await, format!("[{master}]"));
    for (command, expected) in [
        ("SENTINEL get-master-addr-by-name cache", "[\"::1\", \"6379\"]"),
        (GET_ADDRESS, "nil"),
        (
            "SENTINEL CKQUORUM cache",
            "+OK 1 usable Sentinels. Quorum and failover authorization can be reached",
        ),
        ("SENTINEL SLAVES cache", "[]"),
        ("SENTINEL SENTINELS cache", "[]"),
        ("SENTINEL MASTER other", "-ERR No such master with that name"),
        ("SENTINEL MASTER", "-ERR wrong number of arguments for 'sentinel|master' command"),
        ("SENTINEL nosuch", "-ERR unknown subcommand 'nosuch'. Try SENTINEL HELP."),
        ("ROLE", "[\"master\", :0, []]"),
    ] {
        assert_eq!(redis.call(command).await, expected, "{command}");
    }
    assert!(
        redis.call("SENTINEL FAILOVER cache").await.starts_with("-ERR SENTINEL FAILOVER is not supported")
    );
    let replicas = redis.call("SENTINEL REPLICAS cache").await;
    assert!(
        replicas.contains("\"port\", \"6379\"") && replicas.contains("\"flags\", \"slave\""),
        "{replicas}"
    );
    let info = redis.call("INFO sentinel").await;
    assert!(info.contains("master0:name=cache,status=ok,address=::1:6379,slaves=1,sentinels=1"), "{info}");
    assert!(!redis.call("INFO all").await.contains("# Sentinel"));
    assert!(redis.call("INFO replication").await.contains("connected_slaves:0"));
    assert!(call(server.resp_cluster, "SENTINEL MASTERS").await.contains("use the standalone port"));
    redis.call("HELLO 3").await;
    assert!(redis.call("SENTINEL MASTERS").await.starts_with("[{\"name\""));
    // Without a successor the node keeps the role.
    server.node.sentinel().resign(Instant::now() + LONG).await;
    assert_eq!(redis.call("SENTINEL get-master-addr-by-name cache").await, "[\"::1\", \"6379\"]");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_master_is_replaced_and_a_minority_names_no_master() {
    let mut cluster = Cluster::of_with(3, slow_heartbeats).await;
    let index = agreed_master(&cluster.servers).await;
    expect_other_nodes_as_replicas(&cluster.servers, index).await;
    let killed = cluster.servers.remove(index);
    let old = killed.resp;
    let mut subscribers =
        [subscribe(cluster.servers[0].resp).await, subscribe(cluster.servers[1].resp).await];
    killed.kill();
    let index = agreed_master(&cluster.servers).await;
    let new = cluster.servers[index].resp;
    for subscriber in &mut subscribers {
        expect_switch(subscriber, old, new).await;
    }

    // Kill the other one of the two remaining nodes, which leaves the new master alone.
    cluster.servers.remove(1 - index).kill();
    eventually("the minority names no master", async || {
        (call(new, GET_ADDRESS).await == "nil").then_some(())
    })
    .await;
    assert!(call(new, "SENTINEL MASTERS").await.contains("\"s_down,master,disconnected\""));
    eventually("the minority has no quorum", async || {
        call(new, "SENTINEL CKQUORUM quorate").await.starts_with("-NOQUORUM 1 usable").then_some(())
    })
    .await;
    assert!(call(new, "INFO sentinel").await.contains("status=sdown"));
    assert!(!call(new, "SENTINEL REPLICAS quorate").await.contains("\"flags\", \"slave\""));
    assert_eq!(call(new, "SENTINEL SENTINELS quorate").await.matches("\"runid\"").count(), 2);
    assert_eq!(call(new, "ROLE").await, "[\"master\", :0, []]");
}

#[tokio::test(flavor = "multi_thread")]
async fn resigned_master_hands_over_to_a_node_that_has_not_resigned() {
    let cluster = Cluster::of_with(3, slow_heartbeats).await;
    let index = agreed_master(&cluster.servers).await;
    let [old, resigned, new] = [0, 1, 2].map(|offset| &cluster.servers[(index + offset) % 3]);
    let mut subscriber = subscribe(old.resp).await;
    resigned.node.sentinel().resign(Instant::now() + LONG).await;
    old.node.sentinel().resign(Instant::now() + LONG).await;
    expect_switch(&mut subscriber, old.resp, new.resp).await;
    assert_eq!(agreed_master(&cluster.servers).await, (index + 2) % 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn sentinel_events_need_no_rule_and_no_client_may_publish_them() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("t", &["+sentinel +subscribe +psubscribe"]).await;
    let mut redis = secured.redis(&token).await;
    assert_eq!(redis.call(GET_ADDRESS).await, address_reply(secured.cluster.servers[0].resp));
    assert!(redis.call("PSUBSCRIBE *").await.starts_with("-NOPERM "));
    assert!(redis.call("SUBSCRIBE +switch-master +replica-reconf-done").await.contains("\"subscribe\""));

    let open = Cluster::single().await;
    let clients = [secured.redis(AuthCluster::root()).await, Redis::connect(open.servers[0].resp).await];
    for mut redis in clients {
        let script = "EVAL return(redis.call('publish','+switch-master','x')) 0";
        for command in ["PUBLISH +switch-master x", script] {
            assert!(redis.call(command).await.contains("reserved for Sentinel events"), "{command}");
        }
        redis.call("MULTI").await;
        assert!(redis.call("PUBLISH +switch-master x").await.starts_with("-NOPERM "));
        assert!(redis.call("EXEC").await.starts_with("-EXECABORT "));
    }
    open.stop().await;
    secured.stop().await;
}
