//! Large collections that move between groups: slot migration, `RENAME`, `COPY`, stores, `DUMP` and
//! `RESTORE`.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::types::OperationState;
use quorate_cluster::ClusterNode;
use quorate_primitives::key::Key;
use quorate_state::collection::Collection;
use quorate_state::command::Content;
use quorate_state::rdb::RdbValue;
use quorate_test_resp::push_command;
use tokio::time::Instant;

use crate::support::{Cluster, Redis};

/// A collection with this many elements of 1,000 bytes is transferred in several chunks.
const ELEMENTS: usize = 2_500;

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

/// Returns a name in another group than `name`.
fn in_other_group(node: &ClusterNode, name: &str) -> String {
    let group = node.group_of(&key(name)).unwrap();
    let mut names = (0..1_000).map(|number| format!("other{number}"));
    names.find(|other| node.group_of(&key(other)).unwrap() != group).unwrap()
}

async fn fill(redis: &mut Redis, command: &str, name: &str) {
    let elements: Vec<String> = (0..ELEMENTS).map(|number| format!("{number:01000}")).collect();
    assert_eq!(redis.call(&format!("{command} {name} {}", elements.join(" "))).await, format!(":{ELEMENTS}"));
}

/// Pushes to an existing list until it is gone or `stop` is set. Returns the number of pushes.
async fn keep_pushing(address: SocketAddr, name: &str, stop: &AtomicBool) -> usize {
    let mut redis = Redis::connect(address).await;
    let mut pushes = 0;
    while !stop.load(Ordering::Relaxed) {
        let reply = redis.call(&format!("RPUSHX {name} x")).await;
        if reply == ":0" {
            break;
        }
        pushes += 1;
        assert_eq!(reply, format!(":{}", ELEMENTS + pushes));
    }
    pushes
}

/// Each group has one replica, so one of the nodes has none of any given key.
async fn two_nodes() -> Cluster {
    Cluster::of_with(2, |config| {
        config.groups = 2;
        config.replication_factor = 1;
    })
    .await
}

fn address_without_replica(cluster: &Cluster, name: &str) -> SocketAddr {
    let group = cluster.servers[0].node.group_of(&key(name)).unwrap();
    cluster.servers.iter().find(|server| !server.node.storage().has_replica(group)).unwrap().resp
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn large_list_migrates_while_it_is_written() {
    let cluster = Cluster::single_with(|config| config.groups = 2).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    for name in ["{t}busy", "{t}idle"] {
        fill(&mut redis, "RPUSH", name).await;
        assert_eq!(redis.call(&format!("EXPIRE {name} 500")).await, ":1");
    }
    let to = server.node.group_of(&key(&in_other_group(&server.node, "t"))).unwrap();
    let stop = AtomicBool::new(false);
    let migrate = async {
        let slot = key("t").slot();
        let started = server.node.migration().move_slots((slot, slot), to).await.unwrap();
        let deadline = Instant::now() + Duration::from_secs(120);
        let finished = server.node.operations().wait(&started.id, deadline).await.unwrap();
        assert_eq!(finished.state, OperationState::Done, "{finished:?}");
        stop.store(true, Ordering::Relaxed);
    };
    let (pushes, ()) = tokio::join!(keep_pushing(server.resp, "{t}busy", &stop), migrate);
    for (name, len) in [("{t}busy", ELEMENTS + pushes), ("{t}idle", ELEMENTS)] {
        assert_eq!(redis.call(&format!("LLEN {name}")).await, format!(":{len}"));
        let ttl: i64 = redis.call(&format!("TTL {name}")).await[1..].parse().unwrap();
        assert!((1..=500).contains(&ttl), "{name}: {ttl}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn large_list_is_renamed_across_groups_while_it_is_written() {
    let cluster = two_nodes().await;
    let address = address_without_replica(&cluster, "from");
    let to = in_other_group(&cluster.servers[0].node, "from");
    let mut redis = Redis::connect(address).await;
    fill(&mut redis, "RPUSH", "from").await;
    let stop = AtomicBool::new(false);
    let rename = async { assert_eq!(redis.call(&format!("RENAME from {to}")).await, "+OK") };
    let (pushes, ()) = tokio::join!(keep_pushing(address, "from", &stop), rename);
    assert_eq!(redis.call(&format!("COPY {to} from")).await, ":1");
    for name in ["from", to.as_str()] {
        assert_eq!(redis.call(&format!("LLEN {name}")).await, format!(":{}", ELEMENTS + pushes));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_expiring_string_is_renamed_across_groups() {
    let cluster = two_nodes().await;
    let to = in_other_group(&cluster.servers[0].node, "from");
    let mut redis = Redis::connect(address_without_replica(&cluster, "from")).await;
    let value = "x".repeat(5 << 20);
    assert_eq!(redis.call(&format!("SET from {value} EX 1000")).await, "+OK");
    assert_eq!(redis.call(&format!("RENAME from {to}")).await, "+OK");
    assert_eq!(redis.call(&format!("STRLEN {to}")).await, format!(":{}", value.len()));
    let ttl: i64 = redis.call(&format!("TTL {to}")).await[1..].parse().unwrap();
    assert!((1..=1000).contains(&ttl), "{ttl}");
    assert_eq!(redis.call("EXISTS from").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn large_set_is_stored_and_moved_from_across_groups() {
    let cluster = two_nodes().await;
    let to = in_other_group(&cluster.servers[0].node, "from");
    let mut redis = Redis::connect(address_without_replica(&cluster, "from")).await;
    fill(&mut redis, "SADD", "from").await;
    assert_eq!(redis.call(&format!("SUNIONSTORE {to} from")).await, format!(":{ELEMENTS}"));
    assert_eq!(redis.call("SADD from x").await, ":1");
    for reply in [":1", ":0"] {
        assert_eq!(redis.call(&format!("SMOVE from {to} x")).await, reply);
    }
    assert_eq!(redis.call(&format!("SCARD {to}")).await, format!(":{}", ELEMENTS + 1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn dump_of_a_large_list_is_restored() {
    let cluster = Cluster::single().await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    fill(&mut redis, "RPUSH", "list").await;
    let content = |name: &str| server.node.local_collection(&key(name), 0).unwrap().content;
    let Content::Collection(list @ Collection::List(_)) = content("list") else { panic!("not a list") };
    let dump = RdbValue::Collection(list).dump();
    let expected = [format!("${}\r\n", dump.len()).as_bytes(), &dump[..], &b"\r\n"[..]].concat();
    let mut dumper = Redis::connect(server.resp).await;
    dumper.send(b"DUMP list\r\n").await;
    assert!(dumper.read_exact(expected.len()).await == expected);

    let args: &[&[u8]] = &[b"RESTORE", b"copy", b"0", &dump];
    let mut restore = Vec::new();
    push_command(args, &mut restore);
    for reply in ["+OK", "-BUSYKEY Target key name already exists."] {
        redis.send(&restore).await;
        assert_eq!(redis.read_reply().await, reply);
    }
    assert!(content("copy") == content("list"));
    cluster.stop().await;
}
