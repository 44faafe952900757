//! Enumerates the states of a group, and compares the health that its leader reports with what one more
//! failure really does.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use quorate_api::health::{GroupHealth, HealthState};
use quorate_primitives::NodeId;
use quorate_state::command::Command;

use super::harness::*;
use super::helpers::*;
use crate::limits::CAUGHT_UP_INTERVALS;
use crate::wire;

const REPLICATION_FACTOR: usize = 3;
/// Heartbeats are smaller than this, and the writes of these tests are larger.
const HEARTBEAT_BYTES_MAX: usize = 1000;

/// The members of a group. Node 1 is always up.
#[derive(Debug, Clone, Copy)]
struct Shape {
    /// One set of voters, or the two of a joint configuration.
    sets: &'static [&'static [NodeId]],
    nodes: NodeId,
}

#[derive(Debug, Clone, Copy)]
struct State {
    shape: Shape,
    down: &'static [NodeId],
    /// Replicas that respond to heartbeats, but receive no entries.
    lagging: &'static [NodeId],
}

impl State {
    fn up(&self) -> Vec<NodeId> {
        (1..=self.shape.nodes)
            .filter(|node| !self.down.contains(node) && !self.lagging.contains(node))
            .collect()
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.shape.sets.concat().into_iter().collect()
    }
}

/// Returns a write that is larger than a heartbeat, so that `impair` can distinguish them by size.
fn large_write() -> Command {
    let digits = (0..HEARTBEAT_BYTES_MAX).map(|number| format!("{:x}", number.wrapping_mul(2_654_435_761)));
    set("key", digits.collect::<String>())
}

async fn start(shape: Shape) -> TestGroup {
    let rig = TestGroup::start(shape.nodes, with_lease(500)).await;
    let voters: BTreeSet<NodeId> = shape.sets[shape.sets.len() - 1].iter().copied().collect();
    let sets =
        |node| rig.at(node).status().metrics().membership_config.membership().get_joint_config().clone();
    let wanted: Vec<BTreeSet<NodeId>> = shape.sets.iter().map(|set| set.iter().copied().collect()).collect();
    let nodes = rig.others(&[]);
    // A change fails if the leader changes meanwhile.
    soon(async {
        while nodes.iter().any(|&node| sets(node) != wanted) {
            let leader = rig.leader().await;
            let group = rig.at(leader);
            let is_unchanged = sets(leader) != wanted;
            let learners = nodes.iter().map(|&node| (node, openraft::EmptyNode {})).collect();
            if sets(leader).len() == 1
                && group.members().change(ChangeMembers::AddNodes(learners), true).await.is_ok()
                && is_unchanged
            {
                let change = group.members().leadership.raft.change_membership(voters.clone(), true);
                if wanted.len() == 1 {
                    let _ = change.await;
                } else {
                    // The change takes two log entries, and the second is sent only if the call is awaited.
                    // Polling it once therefore leaves the joint configuration in place.
                    let _ = change.now_or_never();
                }
            }
            pass(rig.lease() / 5).await;
        }
    })
    .await;
    rig
}

/// Puts the group into `state`. A lagging node gets no large append, and cannot campaign or lead.
fn impair(rig: &TestGroup, state: State) {
    for node in rig.others(&[]) {
        rig.filter(node).drop_if(move |seen| match seen.service {
            wire::APPEND => {
                state.lagging.contains(&seen.from)
                    || state.lagging.contains(&node) && seen.bytes > HEARTBEAT_BYTES_MAX
            }
            wire::VOTE | wire::PRE_VOTE => state.lagging.contains(&seen.from),
            _ => false,
        });
    }
    rig.heal();
    for &node in state.down {
        rig.isolate(node);
    }
}

/// Asserts whether the group commits a write through one of `nodes`.
async fn assert_writable(rig: &TestGroup, nodes: &[NodeId], is_writable: bool, case: &str) {
    let wait = if is_writable { LONG - rig.lease() } else { rig.lease() * 4 };
    let written = tokio::time::timeout(wait, rig.write(nodes, large_write())).await;
    assert_eq!(written.is_ok(), is_writable, "{case}");
}

/// Asserts that the reported health matches `state`, and that the loss of one more node stops writes
/// exactly if the report calls that node essential.
async fn compare(state: State) {
    let rig = start(state.shape).await;
    let up = state.up();
    let voters = state.voters();
    impair(&rig, state);
    let has_quorum = state
        .shape
        .sets
        .iter()
        .all(|set| 2 * set.iter().filter(|node| up.contains(node)).count() > set.len());
    assert_writable(&rig, &up, has_quorum, &format!("{state:?}")).await;

    // As on a node, the leader judges the health, after it has measured a few intervals.
    let mut health = GroupHealth::default();
    until(&format!("the verdict has settled: {state:?}"), || {
        let group = rig.at(up.iter().copied().find(|&node| rig.at(node).leads()).unwrap_or(1));
        for _ in 0..CAUGHT_UP_INTERVALS {
            group.pace_catch_ups(u64::MAX);
        }
        health = GroupHealth::of(&group.status().view(false), REPLICATION_FACTOR, |_| "");
        !has_quorum || up.iter().all(|node| health.caught_up.contains(node) || !voters.contains(node))
    })
    .await;
    let is_whole = voters.iter().all(|voter| up.contains(voter)) && voters.len() >= REPLICATION_FACTOR;
    let expected = match (has_quorum, is_whole && state.shape.sets.len() == 1) {
        (false, _) => HealthState::Unavailable,
        (true, false) => HealthState::Degraded,
        (true, true) => HealthState::Available,
    };
    assert_eq!(health.state, expected, "{state:?}: {health:?}");

    for &failed in up.iter().filter(|_| has_quorum) {
        rig.isolate(failed);
        let others: Vec<NodeId> = up.iter().copied().filter(|&node| node != failed).collect();
        let case = format!("{state:?} without node {failed}: {health:?}");
        assert_writable(&rig, &others, !health.essential.contains(&failed), &case).await;
        impair(&rig, state);
        rig.write(&up, large_write()).await;
    }
}

/// Compares the whole group, and each way in which the nodes of one set in `failing` can be down or lagging.
async fn compare_all(shape: Shape, failing: &'static [&'static [NodeId]]) {
    let mut states = vec![State { shape, down: &[], lagging: &[] }];
    for nodes in failing {
        for split in 0..=nodes.len() {
            states.push(State { shape, down: &nodes[..split], lagging: &nodes[split..] });
        }
    }
    // With more groups at once, a busy machine misses their leases, and they never get a stable leader.
    for states in states.chunks(4) {
        join_all(states.iter().copied().map(compare)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs more than 1,024 open files: starts many groups at once"]
async fn verdict_is_true_of_three_voters_and_a_learner() {
    compare_all(Shape { sets: &[&[1, 2, 3]], nodes: 4 }, &[&[3], &[4], &[2, 3], &[3, 4]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs more than 1,024 open files: starts many groups at once"]
async fn verdict_is_true_of_two_and_of_four_voters() {
    tokio::join!(
        compare_all(Shape { sets: &[&[1, 2]], nodes: 3 }, &[&[2], &[3]]),
        compare_all(Shape { sets: &[&[1, 2, 3, 4]], nodes: 4 }, &[&[4], &[3, 4]]),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs more than 1,024 open files: starts many groups at once"]
async fn verdict_is_true_of_five_voters() {
    compare_all(Shape { sets: &[&[1, 2, 3, 4, 5]], nodes: 5 }, &[&[5], &[4, 5], &[3, 4, 5]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs more than 1,024 open files: starts many groups at once"]
async fn verdict_is_true_of_a_joint_configuration() {
    compare_all(Shape { sets: &[&[1, 2, 3], &[1, 2, 4]], nodes: 4 }, &[&[2], &[4], &[3, 4], &[2, 3]]).await;
}
