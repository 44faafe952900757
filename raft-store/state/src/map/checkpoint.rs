//! Checkpoints: frozen views in which the prepared transactions are finished, for backups.

use super::{OverdueTxn, TtlMap};
use crate::command::TxnId;

impl TtlMap {
    /// Returns the transactions that are prepared here or have a commit record, whatever their age.
    pub fn unfinished_txns(&self) -> Vec<OverdueTxn> {
        self.txns.overdue(u64::MAX)
    }

    /// Finishes the prepared transactions in a [frozen view](Self::frozen_view): it applies those that have
    /// committed, and drops the others. Also returns a version such that every entry that becomes visible
    /// later has a higher one. The next incremental backup contains the entries above that version.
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
        // These transactions may still commit, with the versions that they have reserved.
        for intent in self.txns.locked_keys().filter_map(|(_, intent)| intent) {
            complete_up_to = complete_up_to.min(intent.version.saturating_sub(1));
        }
        for id in undecided {
            self.finish_txn(id, false);
        }
        (self, complete_up_to)
    }
}
