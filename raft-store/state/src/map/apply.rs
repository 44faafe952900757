//! Applies command batches to the map, and provides the primitive mutations that commands are built from.
//!
//! Everything here depends only on the replicated state and the batch, so the result is the same on every
//! replica, whether or not it was restored from a snapshot.

use quorate_base::codec::DecodeError;
use quorate_base::limits::{BATCH_COMMANDS_MAX, ENTRY_BUDGET_BYTES, VALUE_BYTES_CEILING};
use quorate_base::mutant;

use super::expiry_index::ExpiryItem;
use super::leaf::{EntrySummary, FoundRecord, NewEntry};
use super::prefetch::{PREFETCH_BATCH, PREFETCH_MIN};
use super::record::{INLINE_VALUE_BYTES_MAX, Record, RecordValue, Stamp, put_head};
use super::{Entry, EventClass, KeyLocation, RemovalCause, SlotSet, Slots, TtlMap, cost};
use crate::budget::ReplyBudget;
use crate::collection::Collection;
use crate::command::{Command, CommandBatch, Condition, Content, Rejection, Replies, Reply, Written};

/// The new state that a write gives a key.
pub(crate) struct Change<'a> {
    pub(crate) content: &'a Content,
    pub(crate) value: RecordValue<'a>,
    pub(crate) deadline: Option<u64>,
    /// Whether the key was absent or expired before.
    pub(crate) created: bool,
    /// The creation time that the key gets, in group time (ms).
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    /// Whether the entry is probably a client's distributed lock. Ignored unless it has a deadline.
    pub(crate) is_lock: bool,
}

impl TtlMap {
    /// Applies one command batch: advances group time, applies the commands in order, and removes some
    /// expired keys.
    ///
    /// A batch that does not decode indicates a bug or corruption. None of it is applied.
    pub fn apply(&mut self, entry: &CommandBatch) -> Result<Replies, DecodeError> {
        self.apply_observed(entry, |_| ())
    }

    /// Does the same as [`Self::apply`]. Calls `observe` with each command and its position before it is applied, and with `None`
    /// after the last one.
    pub fn apply_observed(
        &mut self,
        entry: &CommandBatch,
        observe: impl FnMut(Option<(usize, &Command)>),
    ) -> Result<Replies, DecodeError> {
        let mut commands = Vec::with_capacity(entry.len().min(BATCH_COMMANDS_MAX));
        for command in entry.commands() {
            commands.push(command?);
        }
        let replies = self.apply_decoded(entry, &commands, observe);
        Ok(Replies { time_ms: self.time_ms(), replies })
    }

    /// Applies a batch whose commands are already decoded.
    pub(super) fn apply_decoded(
        &mut self,
        entry: &CommandBatch,
        commands: &[Command],
        mut observe: impl FnMut(Option<(usize, &Command)>),
    ) -> Vec<Reply> {
        self.advance(entry.time_ms(), entry.wall_ms());
        // Each command has a budget of its own, so that one client cannot make the command of another fail. To limit the
        // sum, all key commands after the one that fills the entry's budget are retried in a later entry, in order.
        let mut charged_bytes = 0;
        let replies = self.apply_each(commands, |map, position, command, at| {
            observe(Some((position, command)));
            if charged_bytes >= ENTRY_BUDGET_BYTES && command.key().is_some() {
                return Reply::Rejected(Rejection::Locked);
            }
            map.budget = ReplyBudget::default();
            let reply = command.apply(at, map);
            charged_bytes += map.budget.used_bytes();
            reply
        });
        observe(None);
        self.remove_expired(commands.iter().map(Command::weight).sum());
        replies
    }

    /// Applies the commands of a transaction in order, all on the current budget.
    pub(crate) fn apply_nested(&mut self, commands: &[Command]) -> Vec<Reply> {
        self.apply_each(commands, |map, _, command, at| command.apply(at, map))
    }

    /// Returns the budget of the command that is being applied.
    pub(crate) fn budget(&mut self) -> &mut ReplyBudget {
        &mut self.budget
    }

    /// Calls `apply` for each command whose keys are not locked, and prefetches the keys.
    fn apply_each(
        &mut self,
        commands: &[Command],
        mut apply: impl FnMut(&mut Self, usize, &Command, Option<KeyLocation<'_>>) -> Reply,
    ) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(commands.len());
        let mut locations = Vec::with_capacity(commands.len().min(PREFETCH_BATCH));
        for chunk in commands.chunks(PREFETCH_BATCH) {
            let should_prefetch = chunk.len() >= PREFETCH_MIN;
            locations.clear();
            locations.extend(
                chunk.iter().map(|command| command.key().filter(|_| should_prefetch).map(KeyLocation::of)),
            );
            self.state.slots.prefetch(&locations);
            for (command, at) in chunk.iter().zip(&locations) {
                let is_locked = self.is_blocked_by_lock(command);
                replies.push(if is_locked {
                    Reply::Rejected(Rejection::Locked)
                } else {
                    apply(self, replies.len(), command, *at)
                });
            }
        }
        replies
    }

    /// Advances group time, which never goes back. A late entry from a deposed leader changes neither group
    /// time nor the wall clock.
    pub(super) fn advance(&mut self, time_ms: u64, wall_ms: u64) {
        let head = &mut self.state.header;
        if time_ms >= head.time_ms {
            head.time_ms = time_ms;
            head.wall_ms = wall_ms;
        }
    }

    /// Checks that the group owns the key's slot and that the condition is met. Returns the key's entry,
    /// unless it is absent or expired. Every key command starts here.
    pub(crate) fn admit(
        &self,
        at: KeyLocation<'_>,
        condition: Condition,
    ) -> Result<Option<FoundRecord<'_>>, Rejection> {
        if !self.state.header.owned.contains(at.slot) && !mutant!(ServeUnownedSlot) {
            return Err(Rejection::NotOwner);
        }
        let current = self.visible(at);
        if condition == Condition::StringOrAbsent && current.is_some_and(|found| found.record.is_collection) {
            return Err(Rejection::WrongType);
        }
        if let (Condition::HasCapacity(kind, bytes), Some(found)) = (condition, &current) {
            let collection = found.collection().filter(|collection| collection.kind() == kind);
            if !collection.ok_or(Rejection::WrongType)?.has_capacity_for(bytes) {
                return Err(Rejection::TooLarge);
            }
        }
        condition.check(current.map(|found| found.record.stamp.version), || self.tombstone_version(at))?;
        Ok(current)
    }

    /// Like [`Self::admit`], but rejects collections.
    pub(crate) fn admit_string(
        &self,
        at: KeyLocation<'_>,
        condition: Condition,
    ) -> Result<Option<FoundRecord<'_>>, Rejection> {
        let current = self.admit(at, condition)?;
        if current.is_some_and(|found| found.record.is_collection) {
            Err(Rejection::WrongType)
        } else {
            Ok(current)
        }
    }

    /// Returns the highest version that the absent key `at` may have had. The key may be expired but not yet
    /// removed.
    fn tombstone_version(&self, at: KeyLocation<'_>) -> u64 {
        let expired = self.state.slots.get(at.slot, at.hash, at.key).map(|found| found.record.stamp.version);
        self.state.slots.tombstone_version(at.slot).max(expired.unwrap_or(0))
    }

    /// Returns a key's collection if it is stored out of line. After modifying it, the caller must write or
    /// delete the key, because the record stores its length.
    pub(crate) fn large_collection(&mut self, at: KeyLocation<'_>) -> Option<&mut Collection> {
        self.state.slots.table_mut(at.slot)?.leaf_mut(at.hash, at.key)?.large_collection(at.hash, at.key)
    }

    /// Writes a key and increases the version.
    pub(crate) fn write(&mut self, at: KeyLocation<'_>, change: Change<'_>) -> Result<Written, Rejection> {
        let Change { content, value, deadline, created, created_ms, modified_ms, is_lock } = change;
        content.check()?;
        let len = content.uncompressed_len(value.as_bytes()).map_err(|_| Rejection::WrongContent)?;
        if len.max(value.as_bytes().len()) > VALUE_BYTES_CEILING {
            return Err(Rejection::TooLarge);
        }
        let deadline = self.cap_deadline(at, deadline);
        let version = self.next_version();
        let is_lock = is_lock && deadline.is_some();
        self.revoke_fill_lease(at);
        if created {
            self.emit_event(at, EventClass::New, "new");
        }
        self.put(at, &Stamp { version, deadline, created_ms, modified_ms, is_lock }, content, value, created);
        Ok(Written { version, created, deadline, value: None, len: len as u64 })
    }

    /// Gives a key another deadline and a new version. `current` is its visible entry.
    pub(crate) fn set_deadline(
        &mut self,
        at: KeyLocation<'_>,
        current: Entry,
        deadline: Option<u64>,
    ) -> Result<Written, Rejection> {
        let Entry { created_ms, modified_ms, .. } = current;
        let (content, value) = (&current.content, RecordValue::Owned(current.value));
        let is_lock = self.visible(at).is_some_and(|found| found.record.stamp.is_lock);
        self.write(at, Change { content, value, deadline, created: false, created_ms, modified_ms, is_lock })
    }

    /// Removes an existing key and increments the version, so the key gets a higher version if it is
    /// recreated.
    pub(crate) fn delete(&mut self, at: KeyLocation<'_>) {
        self.next_version();
        self.remove(at);
        self.record_removal(at, RemovalCause::Delete);
    }

    /// Removes a key. Returns whether it was present.
    pub(super) fn remove(&mut self, at: KeyLocation<'_>) -> bool {
        let KeyLocation { slot, hash, key } = at;
        self.mark_dirty(at);
        let old = self.state.slots.remove(slot, hash, key);
        if let Some(deadline) = old.as_ref().and_then(|old| old.deadline) {
            self.expiry_index.remove(ExpiryItem::new(deadline, slot, hash));
        }
        old.is_some()
    }

    /// Makes the group own exactly `slots`, and drops the entries of the `lost` slots (see
    /// [`TtlMap::take_dropped`]). Keys may be written and removed in another group before a lost slot
    /// returns, so none of its keys counts as absent since before the loss.
    pub(crate) fn assign(&mut self, epoch: u64, slots: &SlotSet, lost: &SlotSet) {
        if !lost.is_empty() {
            let version = self.next_version();
            self.drop_slots(lost, version);
        }
        self.state.header.epoch = epoch;
        self.state.header.owned = slots.clone();
    }

    /// Drops the entries of these slots, none of which is newer than `version`. Their memory is kept for
    /// [`TtlMap::take_dropped`].
    pub(super) fn drop_slots(&mut self, slots: &SlotSet, version: u64) {
        slots.iter().for_each(|slot| self.state.slots.record_tombstone(slot, version));
        self.discard(slots);
    }

    pub(crate) fn skip_to_version(&mut self, version: u64) {
        self.state.header.version = version;
    }

    pub(super) fn next_version(&mut self) -> u64 {
        self.state.header.version += 1;
        self.state.header.version
    }

    /// Stores an entry. If the key counts as created but replaces an entry, that entry was expired and not
    /// removed yet.
    pub(super) fn put(
        &mut self,
        at: KeyLocation<'_>,
        stamp: &Stamp,
        content: &Content,
        value: RecordValue<'_>,
        created: bool,
    ) {
        debug_assert!(self.state.used_slots().contains(at.slot), "a command was not admitted");
        self.mark_dirty(at);
        let old = store(&mut self.state.slots, &mut self.scratch, at, stamp, content, value);
        if old.is_some() && created {
            self.state.header.expired_total += 1;
            self.record_removal(at, RemovalCause::Expire);
        }
        self.record_put(at, stamp.version);
        self.expiry_index.change(at, old.and_then(|old| old.deadline), stamp.deadline);
    }
}

/// Stores an entry in its table. Returns a summary of the entry that it replaced, if any. `record` is a
/// scratch buffer.
pub(super) fn store(
    slots: &mut Slots,
    record: &mut Vec<u8>,
    at: KeyLocation<'_>,
    stamp: &Stamp,
    content: &Content,
    value: RecordValue<'_>,
) -> Option<EntrySummary> {
    let KeyLocation { slot, hash, key } = at;
    let value = value.of_content(content);
    record.clear();
    put_head(record, stamp, key, content, value.len());
    let bytes = cost::of_parts(record.len(), value.len(), stamp.deadline.is_some());
    if value.len() <= INLINE_VALUE_BYTES_MAX {
        value.put(record);
    }
    debug_assert_eq!(
        bytes,
        cost::of(&Record::from_validated(record)),
        "the computed cost must match the stored record"
    );
    let draft = NewEntry {
        hash,
        key,
        deadline: stamp.deadline,
        is_lock: stamp.is_lock,
        record,
        large: value.into_large(),
    };
    slots.put(slot, draft, bytes)
}
