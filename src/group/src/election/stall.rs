//! Stalls and elections: a short stall causes none, and a leader without progress steps down
//! (`docs/decisions/liveness.md`).
//!
//! Both parts only delay or start elections, which is always safe. Leases and reads never depend on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use quorate_net::limits::STALL_MAX;
use quorate_net::transport::Transport;
use raft_store::types::TypeConfig;

use crate::Group;
use crate::limits::{CHECKS_WITHOUT_PROGRESS_MAX, PROGRESS_CHECK_INTERVAL};
use crate::replication::inbound::LastAppend;

/// Suppresses the pre-votes that a follower sends or receives, while a stall explains its leader's silence.
/// openraft's election timer starts with a pre-vote, and repeats it after each election timeout.
#[derive(Debug, Clone)]
pub(crate) struct PreVoteFilter {
    node: NodeId,
    transport: Transport,
    pub(crate) last_append: Arc<Mutex<Option<LastAppend>>>,
}

impl PreVoteFilter {
    pub(crate) fn new(node: NodeId, transport: Transport) -> Self {
        Self { node, transport, last_append: Arc::default() }
    }

    pub(crate) fn suppresses(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let Some(LastAppend { leader, at, .. }) = *self.last_append.lock() else { return false };
        let candidate = request.vote.leader_id;
        // A later term, or a campaign by the leader itself, shows that the leadership has already ended.
        let would_depose = candidate.term == leader.term + 1 && candidate.node_id != leader.node_id;
        // A stall notice is about a node, whose replica may no longer lead or even exist. So only this
        // group's own messages extend the wait.
        would_depose
            && at.elapsed() < STALL_MAX
            && self.transport.health(leader.node_id).is_some_and(|health| !health.is_gone())
            // After a stall of this node, the leader's messages may still be unread.
            && (self.transport.is_stalled(leader.node_id) || self.transport.is_stalled(self.node))
    }
}

/// Makes leaders step down whose disk or state machine is stuck while their heartbeats continue. Never
/// returns. `groups` returns the groups that are open on this node.
pub async fn watch_leader_progress(groups: impl Fn() -> Vec<Arc<Group>>) {
    let mut monitor = ProgressMonitor::default();
    loop {
        tokio::time::sleep(PROGRESS_CHECK_INTERVAL).await;
        for group in groups() {
            monitor.check(&group).await;
        }
    }
}

/// Counts the checks without progress of each leader, separately for each stage. Checks are counted instead
/// of time, so that a process pause counts as one.
#[derive(Debug, Default)]
pub(crate) struct ProgressMonitor(BTreeMap<(GroupId, Stage), Waiting>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Disk,
    Apply,
}

#[derive(Debug)]
struct Waiting {
    /// The index of the entry that the stage has yet to complete.
    index: u64,
    checks: u32,
}

impl ProgressMonitor {
    /// Checks one replica. Returns whether it has started a leadership transfer.
    pub(crate) async fn check(&mut self, group: &Group) -> bool {
        let disk_is_stuck = self.is_stuck(group.id, Stage::Disk, first_unwritten(group));
        let apply_is_stuck = self.is_stuck(group.id, Stage::Apply, first_unapplied(group));
        if !disk_is_stuck && !apply_is_stuck {
            return false;
        }
        // Without a healthy voter, no other replica could take over anyway.
        let Some(transferee) = group.best_transferee(&group.voters()) else { return false };
        tracing::warn!(
            group = group.id,
            transferee,
            disk_is_stuck,
            apply_is_stuck,
            "the leader makes no progress; transferring leadership"
        );
        self.0.retain(|(id, _), _| *id != group.id);
        // `Group::transfer_to` would first wait for the writes that are stuck. Even if this transfer fails,
        // heartbeats stop, so the followers elect another leader.
        let trigger = group.raft.trigger();
        matches!(
            tokio::time::timeout(PROGRESS_CHECK_INTERVAL, trigger.transfer_leader(transferee)).await,
            Ok(Ok(()))
        )
    }

    /// Records the entry that a stage has yet to complete, if any. Returns whether it has taken too long.
    fn is_stuck(&mut self, group: GroupId, stage: Stage, index: Option<u64>) -> bool {
        let before = self.0.remove(&(group, stage));
        let Some(index) = index else { return false };
        let checks = match before {
            Some(before) if before.index == index => before.checks.saturating_add(1),
            _ => 0,
        };
        self.0.insert((group, stage), Waiting { index, checks });
        checks >= CHECKS_WITHOUT_PROGRESS_MAX
    }
}

/// Returns the index of the first entry that a leader has appended but not written. A full disk does not
/// count: the node handles it, and knows whether another voter has free space.
fn first_unwritten(group: &Group) -> Option<u64> {
    if !group.leads() || group.log.full().is_some() {
        return None;
    }
    let appended = group.leadership.with_metrics(|metrics| metrics.last_log_index)?;
    let written = group.raft.watch_log_progress().get().and_then(|point| point.last_log_id);
    let next = written.map_or(0, |id| id.index + 1);
    (next <= appended).then_some(next)
}

/// Returns the index of the first entry that a leader has committed but not applied.
fn first_unapplied(group: &Group) -> Option<u64> {
    if !group.leads() {
        return None;
    }
    let committed = group.leadership.with_metrics(|metrics| metrics.local_committed)?;
    let next = group.leadership.progress.index().map_or(0, |index| index + 1);
    (next <= committed.index).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_is_stuck_only_after_consecutive_checks_at_one_entry() {
        let mut monitor = ProgressMonitor::default();
        for index in [Some(7), Some(8), None, Some(8)] {
            for _ in 0..CHECKS_WITHOUT_PROGRESS_MAX {
                assert!(!monitor.is_stuck(1, Stage::Disk, index));
            }
        }
        assert!(!monitor.is_stuck(1, Stage::Apply, Some(8)) && !monitor.is_stuck(2, Stage::Disk, Some(8)));
        assert!(monitor.is_stuck(1, Stage::Disk, Some(8)));
    }
}
