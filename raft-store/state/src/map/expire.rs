//! Removal of expired entries: how many are removed with one applied log entry, and which ones.
//!
//! Expired entries are invisible at once, but they are removed little by little, so that no log entry takes
//! long to apply. The number and the choice both follow from the replicated state alone. The entries with the
//! earliest deadlines go first, in the order (deadline, slot, hash, key). It does not matter when a replica
//! gets round to it.
//!
//! While `p` keys are expired, a log entry of `c` commands removes this many of them:
//!
//! ```text
//! EXPIRED_REMOVED_PER_ENTRY + c × EXPIRED_REMOVED_PER_COMMAND
//!     + min(p / EXPIRED_PENDING_SHARE, EXPIRED_PENDING_REMOVED_MAX)
//! ```
//!
//! So commands can never create keys faster than expired ones are removed. The number of pending keys also
//! shrinks by a fixed share with each log entry: 500,000 keys that expire at once are gone after some 320 log
//! entries, including ticks.

use super::expiry_index::Due;
use super::prefetch::WARMED_AT_ONCE;
use super::{At, EventClass, KeyRef, Record, RemovalCause, TtlMap, hash_of};
use quorate_base::limits::{EXPIRED_PENDING_REMOVED_MAX, EXPIRED_PENDING_SHARE, EXPIRED_REMOVED_PER_COMMAND, EXPIRED_REMOVED_PER_ENTRY};

impl TtlMap {
    /// Removes expired entries after `commands` commands were applied.
    pub(super) fn remove_expired(&mut self, commands: usize) {
        let pending = self.due.count_due(self.time_ms());
        if pending > 0 {
            let due = self.due.take_due(self.time_ms(), removed_by_one_entry(pending, commands));
            self.state.head.expired_total += due.len() as u64;
            due.chunks(WARMED_AT_ONCE).for_each(|some| self.remove_some(some));
        }
    }

    /// Removes the entries of some items that were taken out of the expiry index, at most [`WARMED_AT_ONCE`].
    fn remove_some(&mut self, some: &[Due]) {
        // The leaf of an entry can be found without its key.
        let place = |due: &Due| Some(At { slot: due.slot(), hash: due.hash(), key: KeyRef::FIRST });
        self.state.slots.warm(&some.iter().map(place).collect::<Vec<_>>());
        some.iter().for_each(|due| self.remove_due(*due));
    }

    /// Removes the entry of an item that was taken out of the expiry index.
    fn remove_due(&mut self, due: Due) {
        let (slot, hash) = (due.slot(), due.hash());
        let key = self.state.slots.table(slot).and_then(|table| {
            let is_free = |key: &KeyRef<'_>| self.held(At { slot, hash, key: *key }).is_none();
            table.key_due(hash, due.deadline_ms()).filter(is_free).or_else(|| {
                // A held key has the same hash and deadline.
                let same = table.iter_from(hash).map(|found| found.record);
                let mut same = same.take_while(|record| hash_of(record.key) == hash);
                let is_due = |record: &Record<'_>| record.stamp.deadline == Some(due.deadline_ms());
                same.find(|record| is_due(record) && is_free(&record.key)).map(|record| record.key)
            })
        });
        let KeyRef { namespace, user_key } = key.expect("the expiry index holds nothing but entries");
        let user_key = &user_key.to_vec()[..];
        let key = KeyRef { namespace, user_key };
        self.note_change(At { slot, hash, key });
        self.state.slots.remove(slot, hash, key);
        self.note_removal(At { slot, hash, key }, RemovalCause::Expire);
        if self.state.head.owned.contains(slot) {
            self.happened(At { slot, hash, key }, EventClass::Expired, "expired");
        }
    }
}

/// Returns how many expired entries one applied log entry of `commands` commands removes while `pending` are
/// expired.
pub(super) fn removed_by_one_entry(pending: usize, commands: usize) -> usize {
    let share = (pending / EXPIRED_PENDING_SHARE).min(EXPIRED_PENDING_REMOVED_MAX);
    EXPIRED_REMOVED_PER_ENTRY + commands * EXPIRED_REMOVED_PER_COMMAND + share
}
