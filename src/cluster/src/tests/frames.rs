//! Counts the network frames that a request causes, depending on whether it arrives at a leader, a follower
//! or a node without a replica. The tests run in simulated time.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_config::Config;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::simulation::TestRng;
use tokio::time::Instant;

use super::fakes::key;
use super::harness::{read, write};
use super::simulated::Cluster;

/// Longer than any delay of a message that a request causes, and far shorter than a heartbeat.
const AFTERMATH: Duration = Duration::from_millis(20);

fn one_group(config: &mut Config) {
    config.groups = 1;
    config.heartbeat = 1000;
    config.election_min = 4000;
    config.election_max = 5000;
}

/// Returns a cluster of four nodes with one group, and the indexes of its leader, of a follower, and of the
/// node without a replica.
fn start(configure: fn(&mut Config)) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::start_with(1, 4, configure);
    let leader = cluster.leader();
    let has_replica = |at: &usize| cluster.nodes[*at].node.storage().replicas.get(1).is_some();
    let follower = (0..4).filter(has_replica).find(|&at| at != leader).unwrap();
    let outsider = (0..4).find(|at| !has_replica(at)).unwrap();
    for at in [leader, follower, outsider] {
        cluster.write(at, "value").unwrap();
        cluster.read(at);
    }
    cluster.until(|nodes| nodes[outsider].node.control.requests.router.cached_leader(1).is_some());
    (cluster, [leader, follower, outsider])
}

/// Returns the frames that all nodes send for a request. The median leaves out heartbeats and statuses.
fn frames(cluster: &mut Cluster, mut request: impl FnMut(&mut Cluster)) -> u64 {
    let sent = |cluster: &Cluster| -> u64 {
        cluster.nodes.iter().map(|node| node.node.storage().transport.stats().frames_out).sum()
    };
    let mut counts = [0; 9];
    for count in &mut counts {
        let before = sent(cluster);
        request(cluster);
        cluster.drive(AFTERMATH);
        *count = sent(cluster) - before;
    }
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[test]
fn lone_read_and_lone_write_take_the_fewest_frames_at_each_kind_of_node() {
    let (mut cluster, nodes) = start(one_group);
    let reads = nodes.map(|at| frames(&mut cluster, |cluster| drop(cluster.read(at))));
    let writes = nodes.map(|at| frames(&mut cluster, |cluster| drop(cluster.write(at, "value").unwrap())));

    // The counts are for the leader, a follower, and the node without a replica. A read takes one round
    // trip between the leader and a follower, which are a majority. A write takes one to each follower.
    // Forwarding the request to the leader adds another.
    assert_eq!((reads, writes), ([2, 2, 4], [4, 6, 6]));
}

#[test]
fn concurrent_reads_take_as_many_frames_as_one() {
    let (mut cluster, nodes) = start(one_group);
    let read_many = |cluster: &mut Cluster, at| {
        cluster.at(at, |node| async move {
            let names = ["key", "missing"].repeat(25);
            let reads = names.iter().map(|name| read(&node, name, Consistency::Linearizable));
            for (name, found) in names.iter().zip(join_all(reads).await) {
                assert_eq!(found.unwrap().is_some(), *name == "key");
            }
        });
    };
    assert_eq!(nodes.map(|at| frames(&mut cluster, |cluster| read_many(cluster, at))), [2, 2, 4]);
}

#[test]
fn groups_with_the_same_leader_share_a_confirmation() {
    let mut cluster = Cluster::start_with(1, 3, |config| {
        one_group(config);
        config.groups = 6;
    });
    let leader = cluster.leader();
    let node = cluster.nodes[leader].node.clone();
    let name_in =
        |group| (0..).map(|n| format!("key:{n}")).find(|name| node.group_of(&key(name)) == Ok(group));
    let names: Vec<String> =
        (1..=6).filter(|&group| node.storage().leads(group)).filter_map(name_in).collect();
    assert_eq!(names.len(), 2);
    let read_both = |cluster: &mut Cluster| {
        let names = names.clone();
        cluster.at(leader, |node| async move {
            for found in join_all(names.iter().map(|name| read(&node, name, Consistency::Linearizable))).await
            {
                assert_eq!(found, Ok(None));
            }
        });
    };
    assert_eq!(frames(&mut cluster, read_both), 2);
}

#[test]
fn only_a_follower_with_local_reads_learns_of_each_commit() {
    let (mut cluster, [leader, follower, _]) = start(one_group);
    let read_locally = |cluster: &mut Cluster| {
        cluster.at(follower, |node| async move { read(&node, "key", Consistency::Local).await }).unwrap()
    };

    // After a local read, a write takes 6 frames instead of 4, because that follower is notified of the
    // commit.
    read_locally(&mut cluster);
    assert_eq!(frames(&mut cluster, |cluster| drop(cluster.write(leader, "value").unwrap())), 6);
    cluster.write(leader, "new").unwrap();
    cluster.drive(AFTERMATH);
    assert_eq!(read_locally(&mut cluster).unwrap(), "new");
}

#[test]
fn read_that_must_wait_is_sent_again_alone() {
    let (mut cluster, [_, _, outsider]) = start(one_group);
    cluster.at(outsider, |node| async move {
        // The read of an expired key must wait until a log entry has advanced the group's time. It is
        // batched with the other read at first.
        write(&node, super::idle::expiring("due", 10)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(15)).await;
        let timed_read = async |name| (read(&node, name, Consistency::Linearizable).await, Instant::now());
        let ((due, due_at), (other, other_at)) = tokio::join!(timed_read("due"), timed_read("key"));

        assert_eq!((due, other), (Ok(None), Ok(Some("value".into()))));
        assert!(other_at < due_at, "the other read has waited too");
    });
}

/// A paused node keeps its connections, so only the delay shows that it will not respond.
#[test]
fn paused_follower_delays_only_one_read() {
    // Try both followers, because a read needs the confirmation of only one.
    for nth in 0..2 {
        let (mut cluster, [leader, _, outsider]) = start(|config| config.groups = 1);
        let follower = (0..4).filter(|&at| at != leader && at != outsider).nth(nth).unwrap();

        // A node that is not in `nodes` is not driven. Removing it also shifts the indexes of the later
        // nodes.
        let paused = cluster.nodes.remove(follower);
        let waits = [(); 3].map(|()| {
            cluster.at(outsider - usize::from(outsider > follower), |node| async move {
                let started = Instant::now();
                read(&node, "key", Consistency::Linearizable).await.unwrap().unwrap();
                started.elapsed().as_millis()
            })
        });
        // This is simulated time, in which a hop takes up to 1 ms.
        assert!(waits[0] <= 15 && waits[1] <= 5 && waits[2] <= 5, "{waits:?}");
        paused.crash(&mut TestRng(1));
    }
}
