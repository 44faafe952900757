//! Checkpoints: the frozen views (point-in-time copies of the map) from which a backup reads.
//!
//! A backup must contain all writes of a cross-group transaction or none. A transaction may have committed
//! while it is still only prepared in this group, so its writes are not in the map yet. The backup
//! therefore finishes each prepared transaction in its own copy of the map, with the outcome that it has
//! determined from all groups.

use quorate_primitives::time::GroupTime;

use super::{OverdueTxn, TtlMap};
use crate::command::{HistoryMark, TxnId};

impl TtlMap {
    /// Returns the marks of the latest full backups, oldest first. This state continues what each of them
    /// saw.
    pub fn history_marks(&self) -> &[HistoryMark] {
        &self.keyspace.header().history_marks
    }

    /// Returns the transactions that are prepared here or have a commit record, whatever their age.
    pub fn unfinished_txns(&self) -> Vec<OverdueTxn> {
        self.txns.overdue(GroupTime::MAX)
    }

    /// Converts a [frozen view](Self::frozen_view) into a checkpoint: applies the prepared transactions for
    /// which `has_committed` is true, and drops the others.
    ///
    /// Also returns the version up to which the checkpoint is complete: every entry that becomes visible
    /// later has a higher version. The next incremental backup contains the entries above that version.
    pub fn into_checkpoint(mut self, has_committed: impl Fn(TxnId) -> bool) -> (Self, u64) {
        let mut complete_up_to = self.keyspace.version();
        let mut undecided = Vec::new();
        for txn in self.unfinished_txns() {
            match txn {
                // A slot migration is a prepared transaction too. This group has released those slots to
                // another, so the backup reads them there, and the migration need not be finished here.
                OverdueTxn::Prepared(id, _) if self.txns.released_slots(id).is_some() => {}
                OverdueTxn::Prepared(id, _) if has_committed(id) => self.finish_txn(id, true),
                OverdueTxn::Prepared(id, _) => undecided.push(id),
                _ => {}
            }
        }
        // The remaining transactions may still commit, with the versions that they have reserved for their
        // pending writes (*intents*). The checkpoint is therefore complete only below the lowest of those
        // versions.
        for intent in self.txns.locked_keys().filter_map(|(_, intent)| intent) {
            complete_up_to = complete_up_to.min(intent.version.saturating_sub(1));
        }
        for id in undecided {
            self.finish_txn(id, false);
        }
        (self, complete_up_to)
    }
}
