//! Active expiry: how many expired keys each applied log entry removes, and which.
//!
//! Expired keys are invisible immediately but are removed incrementally, so that no log entry is slow to
//! apply. Both the number and the choice depend only on the replicated state, not on when a replica applies
//! the log entry. Keys are removed in the order (expiry time, slot, hash, key).
//!
//! A command that can create several keys, such as a transaction, counts as that many commands here. With a
//! backlog of `p` expired keys, a log entry of `c` commands removes up to:
//!
//! ```text
//! EXPIRED_REMOVED_PER_ENTRY + c × EXPIRED_REMOVED_PER_COMMAND
//!     + min(p / EXPIRED_PENDING_SHARE, EXPIRED_PENDING_REMOVED_MAX)
//! ```
//!
//! Commands therefore cannot create keys faster than expired ones are removed. The backlog also shrinks with
//! each log entry: 500,000 keys that expire simultaneously are gone after about 320 log entries. That
//! includes *ticks*, the log entries without commands with which the leader advances group time.
//!
//! The keys of a migrating slot are stored in two groups, and for a moment neither owns it. Only an owner
//! announces an expiry, so the other group keeps such a key until it gains the slot or drops it.

use quorate_primitives::limits::{
    EXPIRED_PENDING_REMOVED_MAX, EXPIRED_PENDING_SHARE, EXPIRED_REMOVED_PER_COMMAND,
    EXPIRED_REMOVED_PER_ENTRY,
};

use super::expiry_index::ExpiryItem;
use super::lookup::PREFETCH_BATCH;
use super::{EventClass, KeyEvents, KeyLocation, KeyRef, Keyspace, Record, Transactions};
use crate::key_hash::hash_of;

/// Removes expired entries after `commands` commands were applied. `is_migrating` says whether the group
/// stores slots that it does not own.
pub(super) fn remove_expired(
    commands: usize,
    is_migrating: bool,
    keyspace: &mut Keyspace,
    txns: &Transactions,
    events: &mut KeyEvents,
) {
    // The idempotency records have the same allowance as the keys, so neither can delay the other.
    let records = keyspace.records().count_expired(keyspace.time_ms());
    if records > 0 {
        keyspace.remove_expired_records(expiry_budget(records, commands));
    }

    let pending = keyspace.expiry_index().count_expired(keyspace.time_ms());
    if pending == 0 {
        return;
    }

    let expired = if is_migrating && keyspace.keeps_unowned_keys() {
        // The backlog depends on what this replica has parked, so it must not select the budget.
        keyspace.take_owned_expired(expiry_budget(usize::MAX, commands))
    } else {
        keyspace.take_expired(expiry_budget(pending, commands))
    };

    // Slot and hash are enough to locate an entry's page for prefetching; the key is not needed.
    let locate =
        |item: &ExpiryItem| Some(KeyLocation { slot: item.slot(), hash: item.hash(), key: KeyRef::FIRST });
    for chunk in expired.chunks(PREFETCH_BATCH) {
        keyspace.slots().prefetch(&chunk.iter().map(locate).collect::<Vec<_>>());
        for item in chunk {
            remove_expired_item(*item, keyspace, txns, events);
        }
    }
}

/// Removes the entry of an item that was taken out of the expiry index.
fn remove_expired_item(
    item: ExpiryItem,
    keyspace: &mut Keyspace,
    txns: &Transactions,
    events: &mut KeyEvents,
) {
    let slot = item.slot();
    let hash = item.hash();
    let key = keyspace.slots().table(slot).and_then(|table| {
        let is_unlocked = |key: &KeyRef<'_>| txns.key_lock(KeyLocation { slot, hash, key: *key }).is_none();
        table.key_expiring_at(hash, item.expiry_time_ms()).filter(is_unlocked).or_else(|| {
            // An item of the index contains no key, only a hash and an expiry time. The first key that
            // matches them is locked by a transaction, so the item belongs to another, unlocked key with
            // the same two values.
            let same = table.iter_from(hash).map(|found| found.record);
            let mut same = same.take_while(|record| hash_of(record.key) == hash);
            let has_same_expiry_time =
                |record: &Record<'_>| record.stamp.expiry_time == Some(item.expiry_time_ms());
            same.find(|record| has_same_expiry_time(record) && is_unlocked(&record.key))
                .map(|record| record.key)
        })
    });
    let KeyRef { namespace, user_key } = key.expect("every item in the expiry index has an entry");

    // The key is copied, because it borrows from the entry that is about to be removed.
    let user_key = &user_key.to_vec()[..];
    let key = KeyRef { namespace, user_key };
    keyspace.remove_expired(KeyLocation { slot, hash, key });

    // Before `Gate::OWNER_EXPIRES_KEYS`, the other group of a migration removes its copy too.
    if keyspace.owns(slot) {
        events.emit(key, EventClass::Expired, "expired");
    }
}

/// Returns how many of the `pending` expired keys a log entry with `commands` commands removes.
pub(super) fn expiry_budget(pending: usize, commands: usize) -> usize {
    let share = (pending / EXPIRED_PENDING_SHARE).min(EXPIRED_PENDING_REMOVED_MAX);
    EXPIRED_REMOVED_PER_ENTRY + commands * EXPIRED_REMOVED_PER_COMMAND + share
}
