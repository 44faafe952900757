//! The work of a cluster without clients, counted in simulated time.

use std::time::Duration;

use quorate_config::Config;
use quorate_config::read_consistency::Consistency;
use quorate_group::Batch;
use quorate_primitives::NodeId;
use quorate_primitives::simulation::TestRng;
use quorate_state::command::{Command, Expiry, Set};
use tokio::time::{Instant, sleep};

use super::fakes::key;
use super::harness::{read, set, write};
use super::simulated::{Cluster, Simulated};
use crate::limits::{IDLE_AFTER, REPORT_INTERVAL};

/// Long enough for the leaders to spread, and for the nodes to stop monitoring those that they have called.
const SETTLING: Duration = Duration::from_secs(12);
/// The longest period of a background task that sends to every peer.
const MEASURED: Duration = Duration::from_secs(10);

fn defaults(config: &mut Config) {
    config.groups = Config::default().groups;
    config.rebalance = true;
}

fn group_for_each_node(config: &mut Config) {
    config.groups = config.bootstrap_expect as u32;
    config.rebalance = true;
}

/// Returns the frames that all nodes together send in a second, once they have settled.
fn frames_per_second(cluster: &mut Cluster) -> u64 {
    let sent = |nodes: &[Simulated]| -> u64 {
        nodes.iter().map(|node| node.node.storage().transport.stats().frames_out).sum()
    };
    cluster.drive(SETTLING);
    let before = sent(&cluster.nodes);
    cluster.drive(MEASURED);
    let rate = (sent(&cluster.nodes) - before) / MEASURED.as_secs();
    eprintln!("{} nodes send {rate} frames a second", cluster.nodes.len());
    rate
}

pub(super) fn expiring(name: &str, ttl_ms: u64) -> Command {
    let Command::Set(set) = set(name, "value") else { unreachable!() };
    Command::Set(Set { expiry: Expiry::AfterMs(ttl_ms), ..set })
}

/// Returns the index of the leader of the key that [`Cluster::write`] writes, and of a node that shares no
/// group with it.
fn leader_and_remote(cluster: &Cluster) -> (usize, usize) {
    let group = cluster.nodes[0].node.group_of(&key("key")).unwrap();
    let leader = cluster.nodes.iter().position(|node| node.node.storage().leads(group)).unwrap();
    let replicas = cluster.nodes[leader].node.storage().replicas.all();
    let is_remote = |id: NodeId| replicas.iter().all(|replica| !replica.status().voters().contains(&id));
    (leader, cluster.nodes.iter().position(|node| is_remote(node.node.storage().id)).unwrap())
}

#[test]
fn three_idle_nodes_send_at_most_250_frames_a_second() {
    assert!(frames_per_second(&mut Cluster::start_with(1, 3, defaults)) <= 250);
}

#[test]
#[ignore = "long: simulates 18 nodes"]
fn eighteen_idle_nodes_send_at_most_5000_frames_a_second_and_notice_a_pause() {
    let mut cluster = Cluster::start_with(1, 18, group_for_each_node);
    assert!(frames_per_second(&mut cluster) <= 5000);
    let (leader, remote) = leader_and_remote(&cluster);

    // A node that is not in `nodes` is not driven, which pauses it. The later nodes' indexes shift by one.
    let paused = cluster.nodes.remove(leader);
    let waited = cluster.at(remote - usize::from(remote > leader), |node| async move {
        let started = Instant::now();
        write(&node, set("key", "value")).await.unwrap();
        started.elapsed()
    });
    // This is simulated time. The node must not wait for the end of the silence that the leader has
    // announced.
    assert!(waited < Duration::from_millis(600), "{waited:?}");
    paused.crash(&mut TestRng(1));
}

#[test]
#[ignore = "long: simulates 48 nodes"]
fn node_of_48_sends_at_most_twice_as_much_as_a_node_of_12() {
    let of_12 = frames_per_second(&mut Cluster::start_with(1, 12, group_for_each_node)) / 12;
    let mut cluster = Cluster::start_with(1, 48, group_for_each_node);
    let of_48 = frames_per_second(&mut cluster) / 48;
    assert!(of_48 <= 2 * of_12, "{of_48} and {of_12}");
    let (leader, remote) = leader_and_remote(&cluster);
    cluster.write(remote, "before").unwrap();
    cluster.nodes.remove(leader).crash(&mut TestRng(1));
    assert_eq!(cluster.read(remote - usize::from(remote > leader)).unwrap(), "before");
    for at in 0..cluster.nodes.len() {
        cluster.write(at, "after").unwrap();
    }
}

#[test]
fn steady_expiry_takes_at_most_12_entries_a_second() {
    const SECONDS: u64 = 3;
    let mut cluster = Cluster::start_with(1, 3, defaults);
    let (entries, left) = cluster.at(cluster.leader(), |node| async move {
        let replica = node.storage().replica(1).unwrap();

        // One key expires every 2 ms. The leader must remove them with one log entry in each 100 ms
        // (`EXPIRY_INTERVAL`), not with one for each key.
        let keys: Vec<_> = (1..=500 * SECONDS).map(|n| expiring(&n.to_string(), 2 * n)).collect();
        replica.propose(Batch::new(&keys)).await.unwrap();
        let before = replica.status().view(false);
        sleep(Duration::from_millis(1000 * SECONDS + 150)).await;
        let after = replica.status().view(false);
        (after.log_last.unwrap() - before.log_last.unwrap(), after.keys)
    });
    eprintln!("{entries} entries in {SECONDS} s");
    assert!(entries <= 12 * SECONDS);
    assert_eq!(left, Some(0));
}

#[test]
fn key_expires_for_readers_before_it_is_removed() {
    let mut cluster = Cluster::start_with(1, 3, defaults);
    for at in 0..3 {
        let leader = cluster.leader();
        let leader = cluster.nodes[leader].node.clone();
        cluster.at(at, |node| async move {
            write(&node, expiring("key", 10)).await.unwrap();
            sleep(Duration::from_millis(15)).await;
            assert_eq!(leader.storage().replica(1).unwrap().status().view(false).keys, Some(1));
            assert_eq!(read(&node, "key", Consistency::Linearizable).await.unwrap(), None);
        });
    }
}

#[test]
fn appends_and_heartbeats_publish_no_role_change() {
    let mut cluster = Cluster::start(1);
    cluster.drive(Duration::from_secs(1));
    let leader = cluster.leader();
    let follower = usize::from(leader == 0);
    let roles = cluster.nodes[follower].node.storage().replicas.deps().roles.subscribe();
    cluster.write(0, "value").unwrap();
    cluster.drive(Duration::from_secs(1));
    assert!(!roles.has_changed().unwrap());
    cluster.nodes.remove(leader).crash(&mut TestRng(1));
    cluster.until(|_| roles.has_changed().unwrap());
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn background_tasks_are_suspended_until_a_request_or_a_failure() {
    let is_idle = |node: &Simulated| node.node.storage().activity.is_idle();
    let mut cluster = Cluster::start_with(1, 3, defaults);
    cluster.until(|nodes| nodes.iter().all(is_idle));
    cluster.write(0, "value").unwrap();
    cluster.drive(2 * REPORT_INTERVAL);
    assert!(!cluster.nodes.iter().any(is_idle));
    cluster.until(|nodes| nodes.iter().all(is_idle));
    cluster.nodes.remove(0).crash(&mut TestRng(1));
    cluster.drive(2 * REPORT_INTERVAL);
    assert!(!cluster.nodes.iter().any(is_idle));
    cluster.drive(IDLE_AFTER);
    assert!(!cluster.nodes.iter().any(is_idle), "the failed node may have to be replaced");
}

/// A refused connection shows that the leader is gone, so no interval of failure detection is involved.
#[test]
fn failover_after_a_kill_is_as_quick_as_with_faster_heartbeats() {
    let faster: fn(&mut Config) = |config| {
        config.heartbeat = 50;
        config.election_min = 250;
    };
    let [default, faster] = [|_: &mut Config| {}, faster].map(|configure| {
        let mut cluster = Cluster::start_with(1, 3, configure);
        cluster.drive(Duration::from_secs(1));
        let group = cluster.nodes[0].node.group_of(&key("key")).unwrap();
        let leader = cluster.nodes.iter().position(|node| node.node.storage().leads(group)).unwrap();
        cluster.nodes.remove(leader).crash(&mut TestRng(1));
        cluster.at(0, |node| async move {
            let started = Instant::now();
            write(&node, set("key", "value")).await.unwrap();
            started.elapsed()
        })
    });
    // This is simulated time.
    eprintln!("a write waits {default:?}, and {faster:?} with faster heartbeats");
    assert!(default <= faster, "{default:?} and {faster:?}");
}
