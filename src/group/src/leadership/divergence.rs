//! Detects that a replica has committed entries which its leader lacks (`docs/design/recovery.md`).
//!
//! Raft rules this out only while no majority forgets what it has acknowledged. A majority may forget after a
//! power loss in a weaker replication mode, or when an old disk image is restored. openraft would then
//! overwrite the entries, although this replica may have their last copy. So no message of such a leader
//! reaches openraft, and the node closes the replica.

use std::sync::OnceLock;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use raft_store::types::{LeaderId, LogId, TypeConfig};
use serde::{Deserialize, Serialize};

use crate::leadership::{Leadership, own_leadership};
use crate::wire::Offer;

/// The committed entries of a replica that its group has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The index of the first entry that is known to be lost. Earlier ones may be lost too.
    pub first_index: u64,
    /// The index of the last entry that the replica knows to be committed.
    pub last_index: u64,
    /// The version of the replica's map, which counts the changes to its data.
    pub version: u64,
    /// Whether one of the entries was synced before it was acknowledged. A power loss cannot explain its
    /// loss.
    pub has_synced_entry: bool,
}

/// The state of one replica's check.
#[derive(Debug, Default)]
pub(crate) struct DivergenceCheck {
    /// The latest leadership whose first entry has passed the check.
    checked: Mutex<Option<LeaderId>>,
    /// The first and last index of the lost entries.
    lost: OnceLock<(u64, u64)>,
}

impl DivergenceCheck {
    pub(crate) fn lost(&self) -> Option<(u64, u64)> {
        self.lost.get().copied()
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.lost.get().is_some()
    }

    /// Compares what the replica has committed with entries of a leader. `own_entry` returns the replica's
    /// entry at an index, unless it is purged. Returns whether the replica has diverged.
    pub(crate) fn compare(
        &self,
        committed: Option<LogId>,
        own_entry: impl Fn(u64) -> Option<LogId>,
        entries: impl IntoIterator<Item = LogId>,
    ) -> bool {
        if let Some(committed) = committed {
            let differs = |entry: &LogId| {
                let own = own_entry(entry.index).filter(|own| own.index <= committed.index);
                contradicts(*entry, committed) || own.is_some_and(|own| own != *entry)
            };
            if let Some(index) = entries.into_iter().filter(differs).map(|entry| entry.index).min() {
                self.lost.get_or_init(|| (index.min(committed.index), committed.index));
            }
        }
        self.has_diverged()
    }
}

/// Returns whether a log that contains `entry` cannot contain `committed`, given that leader ids never
/// decrease along a log.
fn contradicts(entry: LogId, committed: LogId) -> bool {
    (entry.index <= committed.index && entry.leader_id > committed.leader_id)
        || (entry.index >= committed.index && entry.leader_id < committed.leader_id)
}

impl Leadership {
    /// Returns whether the history of an offered snapshot contradicts this replica's applied entries. That is
    /// a divergence only if this replica follows the sender, which may otherwise be the one that has
    /// diverged.
    pub(crate) fn rejects(&self, offer: &Offer) -> bool {
        let Some(applied) = self.progress.last() else { return false };
        let mut entries = offer.leaderships.first_entries().chain(offer.meta.last_log_id);
        if self.with_metrics(|metrics| metrics.vote.leader_id.node_id) != offer.sender {
            return entries.any(|entry| contradicts(entry, applied));
        }
        self.divergence.compare(Some(applied), |_| None, entries)
    }

    /// Returns whether an append contradicts this replica's committed entries. `first_index` is where its
    /// sender's leadership begins, which shows a divergence even if the leader has purged the entries that
    /// differ.
    pub(crate) async fn diverges_from(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
        first_index: Option<u64>,
    ) -> bool {
        let vote = append.vote;
        let applied = self.progress.last();
        let check = &self.divergence;
        let follows = applied.is_some_and(|applied| applied.leader_id >= vote.leader_id);
        if check.has_diverged() || (follows && *check.checked.lock() >= Some(vote.leader_id)) {
            return check.has_diverged();
        }

        if self.with_metrics(own_leadership).is_ok() {
            // If this replica leads, it steps down first, so that it commits nothing after the check.
            let only_vote =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            let _ = self.raft.append_entries(only_vote).await;
        }

        let state = self.raft.with_raft_state(|state| {
            (state.vote_ref().leader_id, state.local_committed().copied(), state.log_ids.clone())
        });
        // openraft rejects a deposed leader anyway, and a stopping replica does not respond.
        let Some((_, committed, log_ids)) = state.await.ok().filter(|(voted, ..)| *voted <= vote.leader_id)
        else {
            return false;
        };

        let mut entries: Vec<LogId> = append.entries.iter().map(|entry| entry.log_id).collect();
        entries.extend(append.prev_log_id.into_iter().chain(append.leader_commit));
        entries.extend(first_index.map(|index| LogId { leader_id: vote.leader_id, index }));
        // A voter with a restored disk can win a term for the second time, and then begins it at another
        // index. If this replica has an entry of that term before that index, the leader's entry there must
        // differ. Add a log id that matches no real one, so that the comparison reports it.
        if let Some(before) = first_index.and_then(|index| log_ids.get(index.checked_sub(1)?))
            && before.leader_id == vote.leader_id
        {
            entries.push(LogId { leader_id: LeaderId { term: 0, node_id: 0 }, index: before.index });
        }

        if first_index.is_some() {
            *check.checked.lock() = Some(vote.leader_id);
        }
        check.compare(committed.max(applied), |index| log_ids.get(index), entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// Compares a leader's `entries` with a replica that has purged entries 0 to 4, and has entries 5 to 7
    /// of term 2 and 8 to 12 of term 4, of which entry 10 is committed. Returns the first index that the
    /// replica finds lost.
    fn first_lost(entries: &[LogId]) -> Option<u64> {
        let check = DivergenceCheck::default();
        let own_entry = |index| (5..=12).contains(&index).then(|| id(if index < 8 { 2 } else { 4 }, index));
        check.compare(Some(id(4, 10)), own_entry, entries.iter().copied());
        check.lost.get().map(|(first, _)| *first)
    }

    #[test]
    fn replica_diverges_only_if_the_leader_lacks_a_committed_entry() {
        assert_eq!(first_lost(&[id(1, 3), id(2, 7), id(4, 10), id(5, 11)]), None);
        assert_eq!(first_lost(&[id(5, 10), id(5, 3)]), Some(3), "a later leader has replaced them");
        assert_eq!(first_lost(&[id(2, 20)]), Some(10), "the leader has only entries of an earlier term");
        assert_eq!(first_lost(&[id(4, 6)]), Some(6), "the term was won twice");
    }
}
