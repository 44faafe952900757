//! Makes a leader transfer its leadership if it makes no progress (`docs/design/consensus.md#failover`) or
//! has slow links (`docs/design/transport.md`). Such a leader, for example one with a stuck disk, still sends
//! heartbeats, so its followers would never replace it.
//!
//! This only starts elections, which is always safe. Leases and reads never depend on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_primitives::{GroupId, NodeId, mutant, task};
use quorate_transport::peer::{Connectivity, Transport};
use tokio::time::Instant;

use crate::Group;
use crate::limits::{
    CHECKS_WITH_SLOW_LINKS_MAX, CHECKS_WITHOUT_PROGRESS_MAX, CHECKS_WITHOUT_QUORUM_MAX,
    LEADERSHIP_TRANSFER_TIMEOUT, PROGRESS_CHECK_INTERVAL,
};

/// Makes leaders step down that are stuck or badly connected while their heartbeats continue. Never returns.
/// `groups` returns the groups that are open on this node.
pub async fn watch_leader_progress(transport: Transport, groups: impl Fn() -> Vec<Arc<Group>>) {
    let mut monitor = ProgressMonitor::default();
    loop {
        tokio::time::sleep(PROGRESS_CHECK_INTERVAL).await;
        let connectivity = transport.connectivity();
        for group in groups() {
            monitor.check(&group, &connectivity).await;
            if let Some(transferee) = monitor.faster_voter(&group, &connectivity) {
                task::spawn(transfer_to_faster_voter(group, transferee));
            }
        }
    }
}

async fn transfer_to_faster_voter(group: Arc<Group>, transferee: NodeId) {
    tracing::warn!(
        group = group.id,
        transferee,
        "another voter reaches a quorum far faster; transferring leadership"
    );
    if let Err(error) =
        group.members().transfer_to(transferee, Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT).await
    {
        tracing::info!(group = group.id, %error, "leadership transfer failed");
    }
}

/// Counts the consecutive checks in which each leader has had the same problem. Checks are counted instead of
/// time, so that a process pause counts as one.
#[derive(Debug, Default)]
pub(crate) struct ProgressMonitor(BTreeMap<(GroupId, Problem), Waiting>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    /// An entry is appended but not written.
    Disk,
    /// An entry is committed but not applied.
    Apply,
    /// The lease has lapsed, so openraft refuses proposals.
    Quorum,
    /// Another voter reaches a quorum far faster.
    SlowLinks,
}

#[derive(Debug)]
struct Waiting {
    /// The index of the entry, or the term, that has the problem.
    position: u64,
    checks: u32,
}

impl ProgressMonitor {
    /// Checks one replica. Returns whether it has started a leadership transfer.
    pub(crate) async fn check(&mut self, group: &Group, connectivity: &Connectivity) -> bool {
        let disk_checks = self.count(group.id, Problem::Disk, first_unwritten(group));
        let apply_checks = self.count(group.id, Problem::Apply, first_unapplied(group));
        let lapsed_term = term_without_lease(group);
        let quorum_checks = self.count(group.id, Problem::Quorum, lapsed_term);
        let reported_term = lapsed_term.filter(|_| quorum_checks >= CHECKS_WITHOUT_QUORUM_MAX);

        // The leader's appends report this term, so that its followers know that it cannot commit.
        group.status.quorum_loss.set(reported_term);

        let (problem, transferee) = if disk_checks >= CHECKS_WITHOUT_PROGRESS_MAX {
            (Problem::Disk, group.members().best_transferee(&group.status().voters()))
        } else if apply_checks >= CHECKS_WITHOUT_PROGRESS_MAX {
            (Problem::Apply, group.members().best_transferee(&group.status().voters()))
        } else if quorum_checks >= CHECKS_WITHOUT_PROGRESS_MAX
            || lapsed_term.is_some() && is_too_slow_for_a_lease(group, connectivity)
        {
            (Problem::Quorum, voter_that_could_commit(group, connectivity))
        } else {
            return false;
        };
        // If no other voter would do better, a transfer would only make the leadership flap.
        let Some(transferee) = transferee else { return false };
        tracing::warn!(
            group = group.id,
            transferee,
            ?problem,
            "the leader makes no progress; transferring leadership"
        );
        self.0.retain(|(id, _), _| *id != group.id);
        // Call openraft directly, because `Members::transfer_to` would first wait for the writes that are
        // stuck. Even if this transfer fails, heartbeats stop, so the followers elect another leader.
        let trigger = group.leadership.raft.trigger();
        matches!(
            tokio::time::timeout(PROGRESS_CHECK_INTERVAL, trigger.transfer_leader(transferee)).await,
            Ok(Ok(()))
        )
    }

    /// Returns the voter that should lead instead of this replica, because it has been reaching a quorum far
    /// faster.
    fn faster_voter(&mut self, group: &Group, connectivity: &Connectivity) -> Option<NodeId> {
        let leader = group.leadership.current().ok();
        mutant!(KeepSlowLeader => let leader = None);
        let faster = leader
            .map(|_| connectivity.far_faster_than(group.node, &group.status().voters()))
            .unwrap_or_default();
        let term = leader.filter(|_| !faster.is_empty()).map(|leader| leader.term);
        if self.count(group.id, Problem::SlowLinks, term) < CHECKS_WITH_SLOW_LINKS_MAX {
            return None;
        }
        let transferee = group.members().best_transferee(&faster)?;
        self.0.remove(&(group.id, Problem::SlowLinks));
        Some(transferee)
    }

    /// Records the entry or term that has a problem, if any. Returns in how many consecutive earlier checks
    /// the same entry or term had that problem.
    fn count(&mut self, group: GroupId, problem: Problem, position: Option<u64>) -> u32 {
        let before = self.0.remove(&(group, problem));
        let Some(position) = position else { return 0 };
        let checks = match before {
            Some(before) if before.position == position => before.checks.saturating_add(1),
            _ => 0,
        };
        self.0.insert((group, problem), Waiting { position, checks });
        checks
    }
}

/// Returns the term of a leader that no quorum has acknowledged within one lease.
fn term_without_lease(group: &Group) -> Option<u64> {
    let leader = group.leadership.current().ok()?;
    let age = group.leadership.with_metrics(|metrics| group.status().quorum_ack_age(metrics));
    age.is_none_or(|age| age >= group.leadership.lease()).then_some(leader.term)
}

/// Returns whether a quorum's acknowledgements take longer than the lease, so that waiting cannot renew it.
fn is_too_slow_for_a_lease(group: &Group, connectivity: &Connectivity) -> bool {
    let voters = group.status().voters();
    match connectivity.quorum_round_trip_ms(group.node, &voters) {
        Some(ms) => u128::from(ms) >= group.leadership.lease().as_millis(),
        // A narrow link passes only small messages, such as heartbeats.
        None => connectivity.has_narrow_link(group.node, &voters),
    }
}

/// Returns another voter whose links are fast enough to keep a lease valid.
fn voter_that_could_commit(group: &Group, connectivity: &Connectivity) -> Option<NodeId> {
    let voters = group.status().voters();
    let lease_ms = group.leadership.lease().as_millis();
    let others = voters.iter().copied().filter(|&voter| voter != group.node);
    let (round_trip_ms, voter) = others
        .filter_map(|voter| Some((connectivity.tested_quorum_round_trip_ms(voter, &voters)?, voter)))
        .min()?;
    (2 * u128::from(round_trip_ms) < lease_ms).then_some(voter)
}

/// Returns the index of the first entry that a leader has appended but not written. A full disk does not
/// count: the node handles it, and knows whether another voter has free space.
fn first_unwritten(group: &Group) -> Option<u64> {
    if !group.leads() || group.log.full().is_some() {
        return None;
    }
    let appended = group.leadership.with_metrics(|metrics| metrics.last_log_index)?;
    let written = group.leadership.raft.watch_log_progress().get().and_then(|point| point.last_log_id);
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
    fn only_consecutive_checks_at_one_entry_count() {
        let mut monitor = ProgressMonitor::default();

        // `count` returns how many consecutive earlier checks found the problem at the same log index.
        // `None` means that there is no problem.
        for index in [Some(7), Some(8), None, Some(8)] {
            for earlier in 0..CHECKS_WITHOUT_PROGRESS_MAX {
                assert_eq!(monitor.count(1, Problem::Disk, index), index.map_or(0, |_| earlier));
            }
        }

        // Each problem and each group has its own count.
        assert_eq!(
            [monitor.count(1, Problem::Apply, Some(8)), monitor.count(2, Problem::Disk, Some(8))],
            [0, 0]
        );
        assert_eq!(monitor.count(1, Problem::Disk, Some(8)), CHECKS_WITHOUT_PROGRESS_MAX);
    }
}
