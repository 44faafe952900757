//! Redis Cluster compatibility: `MOVED` redirects and topology commands.

use std::net::SocketAddr;

use crate::support::{Cluster, Redis, default_request_timeout, eventually};

/// Returns the index of the leader of `key`'s slot, and that of another node.
async fn leader_and_other(cluster: &Cluster, key: &str) -> (usize, usize) {
    eventually("the key's leader is known everywhere", || async {
        let mut leads = Vec::new();
        for server in &cluster.servers {
            let reply = Redis::connect(server.resp_cluster).await.call(&format!("GET {key}")).await;
            leads.push(!reply.starts_with('-'));
        }
        let leader = leads.iter().position(|leads| *leads)?;
        let other = leads.iter().position(|leads| !leads)?;
        (leads.iter().filter(|leads| **leads).count() == 1).then_some((leader, other))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn client_is_redirected_to_the_leader() {
    let cluster = Cluster::of(3).await;
    let (leader, other) = leader_and_other(&cluster, "user").await;
    let mut redis = Redis::connect(cluster.servers[other].resp_cluster).await;
    let moved = redis.call("SET user Ann").await;
    let leads = cluster.servers[leader].resp_cluster;

    // 5474 is the slot of `user`.
    assert_eq!(moved, format!("-MOVED 5474 {leads}"));
    let mut there = Redis::connect(moved.rsplit(' ').next().unwrap().parse::<SocketAddr>().unwrap()).await;
    assert_eq!(there.call("SET user Ann").await, "+OK");
    // The standalone port serves the key on any node.
    let mut standalone = Redis::connect(cluster.servers[other].resp).await;
    assert_eq!(standalone.call("GET user").await, "\"Ann\"");
    // After `READONLY`, a replica serves reads but still redirects writes.
    assert_eq!(redis.call("READONLY").await, "+OK");
    eventually("the replica has it", || async {
        let mut redis = Redis::connect(cluster.servers[other].resp_cluster).await;
        redis.call("READONLY").await;
        (redis.call("GET user").await == "\"Ann\"").then_some(())
    })
    .await;
    assert!(redis.call("SET user Bob").await.starts_with("-MOVED "));
    assert_eq!(redis.call("READWRITE").await, "+OK");
    assert!(redis.call("GET user").await.starts_with("-MOVED "));
    cluster.stop().await;
}

/// A client whose slot map is outdated sends these commands to a former leader.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_leads_nothing_flushes_all_keys_and_reports_no_empty_keyspace() {
    let cluster = Cluster::with_groups(3, 1).await;
    let (_, other) = leader_and_other(&cluster, "user").await;
    let mut redis = Redis::connect(cluster.servers[other].resp_cluster).await;
    let mut standalone = Redis::connect(cluster.servers[other].resp).await;

    for command in ["SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY"] {
        let reply = redis.call(command).await;
        assert!(reply.starts_with("-CLUSTERDOWN ") && reply.contains("leads no slots"), "{command}: {reply}");
    }
    assert!(!redis.call("INFO keyspace").await.contains("Unavailable"));

    let script = |flush| format!("return redis.call('{flush}')");
    for flush in ["FLUSHDB", "FLUSHALL"] {
        for command in [&[flush][..], &["EVAL", &script(flush), "0"]] {
            assert_eq!(standalone.call("SET user Ann").await, "+OK");
            assert_eq!(redis.call_args(command).await, "+OK", "{command:?}");
            assert_eq!(standalone.call("EXISTS user").await, ":0", "{command:?}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cross_slot_commands_are_rejected() {
    let cluster = Cluster::single().await;
    let crossed = "-CROSSSLOT Keys in request don't hash to the same slot";
    let mut redis = Redis::connect(cluster.servers[0].resp_cluster).await;
    for command in ["MGET a b", "DEL a b", "MSET a 1 b 2", "RENAME a b", "WATCH a b"] {
        assert_eq!(redis.call(command).await, crossed, "{command}");
    }
    assert_eq!(redis.call("MSET {t}a 1 {t}b 2").await, "+OK");
    assert_eq!(redis.call("MGET {t}a {t}b").await, "[\"1\", \"2\"]");
    redis.call("MULTI").await;
    redis.call("SET a 1").await;
    redis.call("SET b 1").await;
    assert_eq!(redis.call("EXEC").await, crossed);
    assert_eq!(redis.call("EXISTS a").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn slot_without_a_leader_is_clusterdown() {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
    let addr = cluster.servers[0].resp_cluster;
    eventually("the node detects that there is no leader", || async {
        let reply = Redis::connect(addr).await.call("SET user Ann").await;
        reply.starts_with("-CLUSTERDOWN ").then_some(())
    })
    .await;
    // `CLUSTER SLOTS` must still cover all slots, or some clients fail to connect.
    let slots = Redis::connect(addr).await.call("CLUSTER SLOTS").await;
    let ranges = slots.split("[:").skip(1).filter_map(|range| {
        let (first, rest) = range.split_once(", :")?;
        let (last, node) = rest.split_once(", [")?;
        node.contains(&format!(":{}", addr.port())).then_some(())?;
        Some(last.parse::<u32>().ok()? + 1 - first.parse::<u32>().ok()?)
    });
    assert_eq!(ranges.sum::<u32>(), 16384, "{slots}");
    for server in cluster.servers.drain(..) {
        server.kill();
    }
}

/// Other nodes take over the killed node's groups, so it is reported as a failed replica.
#[tokio::test(flavor = "multi_thread")]
async fn killed_node_is_reported_as_failed_and_loses_its_slots() {
    let mut cluster = Cluster::of(3).await;
    leader_and_other(&cluster, "user").await;
    let killed = cluster.servers.pop().unwrap();
    let port = killed.resp_cluster.port();
    let addr = cluster.servers[0].resp_cluster;
    let line = || async move {
        let nodes = Redis::connect(addr).await.call("CLUSTER NODES").await;
        nodes.split("\\n").find(|line| line.contains(&format!(":{port}@"))).unwrap().to_owned()
    };
    eventually("the node is reported as connected", || async {
        line().await.contains(" connected").then_some(())
    })
    .await;
    killed.kill();
    eventually("the node is reported as failed", || async {
        let line = line().await;
        let fields: Vec<&str> = line.split(' ').collect();

        // These fields are the flags, the id of the node's master, and the state of the link.
        (fields[2] == "slave,fail" && fields[3] != "-" && fields[7] == "disconnected").then_some(())
    })
    .await;
    let mut redis = Redis::connect(addr).await;
    let shards = redis.call("CLUSTER SHARDS").await;
    assert!(shards.contains("\"role\", \"replica\", \"health\", \"fail\""), "{shards}");
    assert!(!redis.call("CLUSTER SLOTS").await.contains(&port.to_string()), "clients are not sent there");
    eventually("other nodes take over its groups", || async {
        let info = Redis::connect(addr).await.call("CLUSTER INFO").await;
        info.contains("cluster_state:ok").then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_report_the_same_topology() {
    let cluster = Cluster::of(3).await;
    leader_and_other(&cluster, "user").await;
    let mut all = Vec::new();
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp_cluster).await;
        eventually("every slot is led", || async {
            let info = Redis::connect(server.resp_cluster).await.call("CLUSTER INFO").await;
            (info.contains("cluster_state:ok") && info.contains("cluster_slots_ok:16384")).then_some(())
        })
        .await;
        let id = redis.call("CLUSTER MYID").await;

        // An id has 40 characters, and the test client adds quotation marks.
        assert_eq!(id.len(), 42);
        let nodes = redis.call("CLUSTER NODES").await;
        let mine = format!("{} {}@", id.trim_matches('"'), server.resp_cluster);
        assert!(nodes.contains(&mine) && nodes.contains(" myself,"), "{nodes}");
        all.push(redis.call("CLUSTER SLOTS").await);
        assert!(redis.call("CLUSTER SHARDS").await.contains("\"master\""));
        assert_eq!(redis.call("CLUSTER KEYSLOT user").await, ":5474");
        assert!(redis.call("CLUSTER MEET a 1").await.starts_with("-ERR "));
        let mut standalone = Redis::connect(server.resp).await;
        assert_eq!(standalone.call("CLUSTER INFO").await, "-ERR This instance has cluster support disabled");
    }
    assert!(all[0].contains(&cluster.servers[2].resp_cluster.port().to_string()));
    assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), 1, "{all:?}");
    cluster.stop().await;
}
