//! How a map changes: by one packed entry at a time, and by the few mutations that the commands are made of.
//!
//! Everything here depends only on the replicated state and the packed entry. So the result is the same on
//! every replica, whether it was restored from a snapshot or not.

use quorate_base::mutant;
use super::expiry_index::Due;
use super::leaf::{Draft, FoundRecord, Gone};
use super::record::{INLINE_VALUE_BYTES_MAX, Record, RecordValue, Stamp, put_head};
use super::prefetch::{WARMED_AT_ONCE, WARMED_MIN};
use super::{At, Entry, EventClass, RemovalCause, SlotSet, Slots, TtlMap, cost};
use crate::budget::ReplyBudget;
use quorate_base::codec::DecodeError;
use crate::collection::Collection;
use crate::command::{Command, Condition, Content, PackedEntry, Rejection, Replies, Reply, Written};
use quorate_base::limits::{ENTRY_BUDGET_BYTES, PACKED_COMMANDS_MAX, VALUE_BYTES_CEILING};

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
    /// Whether the entry is probably somebody's lock. This counts only if it has a deadline.
    pub(crate) is_lock: bool,
}

impl TtlMap {
    /// Applies one packed entry: moves group time, applies its commands in order, and removes some expired
    /// keys.
    ///
    /// If the entry does not decode, there is a bug or corruption. Nothing of it is applied then.
    pub fn apply(&mut self, entry: &PackedEntry) -> Result<Replies, DecodeError> {
        self.apply_observed(entry, |_| ())
    }

    /// Does the same as [`Self::apply`]. Calls `observe` with each command and its position before it is applied, and with `None`
    /// after the last one.
    pub fn apply_observed(
        &mut self,
        entry: &PackedEntry,
        observe: impl FnMut(Option<(usize, &Command)>),
    ) -> Result<Replies, DecodeError> {
        let mut commands = Vec::with_capacity(entry.len().min(PACKED_COMMANDS_MAX));
        for command in entry.commands() {
            commands.push(command?);
        }
        let replies = self.apply_decoded(entry, &commands, observe);
        Ok(Replies { time_ms: self.time_ms(), replies })
    }

    /// Applies a packed entry whose commands are already decoded.
    pub(super) fn apply_decoded(
        &mut self,
        entry: &PackedEntry,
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
                return Reply::Rejected(Rejection::Held);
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
        mut apply: impl FnMut(&mut Self, usize, &Command, Option<At<'_>>) -> Reply,
    ) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(commands.len());
        let mut places = Vec::with_capacity(commands.len().min(WARMED_AT_ONCE));
        for some in commands.chunks(WARMED_AT_ONCE) {
            let are_warmed = some.len() >= WARMED_MIN;
            places.clear();
            places.extend(some.iter().map(|command| command.key().filter(|_| are_warmed).map(At::of)));
            self.state.slots.warm(&places);
            for (command, at) in some.iter().zip(&places) {
                let is_held = self.blocks(command);
                replies.push(if is_held {
                    Reply::Rejected(Rejection::Held)
                } else {
                    apply(self, replies.len(), command, *at)
                });
            }
        }
        replies
    }

    /// Moves group time, which never goes back. A late entry of a deposed leader changes neither group time
    /// nor the wall clock.
    pub(super) fn advance(&mut self, time_ms: u64, wall_ms: u64) {
        let head = &mut self.state.head;
        if time_ms >= head.time_ms {
            head.time_ms = time_ms;
            head.wall_ms = wall_ms;
        }
    }

    /// Checks whether a command may work on the key `at`: the group must own the slot, and the condition must
    /// hold. Returns the entry of the key, unless it is absent or expired. Every command on a key starts
    /// here.
    pub(crate) fn admit(
        &self,
        at: At<'_>,
        condition: Condition,
    ) -> Result<Option<FoundRecord<'_>>, Rejection> {
        if !self.state.head.owned.contains(at.slot) && !mutant!(ServeUnownedSlot) {
            return Err(Rejection::NotOwner);
        }
        let current = self.visible(at);
        if condition == Condition::Plain && current.is_some_and(|found| found.record.is_collection) {
            return Err(Rejection::WrongType);
        }
        if let (Condition::RoomIn(kind, bytes), Some(found)) = (condition, &current) {
            let collection = found.collection().filter(|collection| collection.kind() == kind);
            if !collection.ok_or(Rejection::WrongType)?.has_room_for(bytes) {
                return Err(Rejection::TooLarge);
            }
        }
        condition.check(current.map(|found| found.record.stamp.version), || self.gone(at))?;
        Ok(current)
    }

    /// Does the same as [`Self::admit`] for a command on a plain value.
    pub(crate) fn admit_plain(
        &self,
        at: At<'_>,
        condition: Condition,
    ) -> Result<Option<FoundRecord<'_>>, Rejection> {
        let current = self.admit(at, condition)?;
        if current.is_some_and(|found| found.record.is_collection) {
            Err(Rejection::WrongType)
        } else {
            Ok(current)
        }
    }

    /// Returns the largest version that the absent key `at` can have had. The key may be expired and not
    /// removed yet.
    fn gone(&self, at: At<'_>) -> u64 {
        let expired = self.state.slots.get(at.slot, at.hash, at.key).map(|found| found.record.stamp.version);
        self.state.slots.removed(at.slot).max(expired.unwrap_or(0))
    }

    /// Returns the collection of a key, if it stands outside its record. Whoever changes it must then write or delete the
    /// key, since the record has its length.
    pub(crate) fn large_collection(&mut self, at: At<'_>) -> Option<&mut Collection> {
        self.state.slots.table_mut(at.slot)?.leaf_mut(at.hash, at.key)?.large_collection(at.hash, at.key)
    }

    /// Writes a key and increases the version.
    pub(crate) fn write(&mut self, at: At<'_>, change: Change<'_>) -> Result<Written, Rejection> {
        let Change { content, value, deadline, created, created_ms, modified_ms, is_lock } = change;
        content.check()?;
        let len = content.plain_len(value.as_bytes()).map_err(|_| Rejection::WrongContent)?;
        if len.max(value.as_bytes().len()) > VALUE_BYTES_CEILING {
            return Err(Rejection::TooLarge);
        }
        let deadline = self.bounded(at, deadline);
        let version = self.next_version();
        let is_lock = is_lock && deadline.is_some();
        self.end_fill_turn(at);
        if created {
            self.happened(at, EventClass::New, "new");
        }
        self.put(at, &Stamp { version, deadline, created_ms, modified_ms, is_lock }, content, value, created);
        Ok(Written { version, created, deadline, value: None, len: len as u64 })
    }

    /// Gives a key another deadline and a new version. `current` is its visible entry.
    pub(crate) fn set_deadline(
        &mut self,
        at: At<'_>,
        current: Entry,
        deadline: Option<u64>,
    ) -> Result<Written, Rejection> {
        let Entry { created_ms, modified_ms, .. } = current;
        let (content, value) = (&current.content, RecordValue::Own(current.value));
        let is_lock = self.visible(at).is_some_and(|found| found.record.stamp.is_lock);
        self.write(at, Change { content, value, deadline, created: false, created_ms, modified_ms, is_lock })
    }

    /// Removes a key that is present, and increases the version. So the key gets a larger version if it is
    /// created again.
    pub(crate) fn delete(&mut self, at: At<'_>) {
        self.next_version();
        self.remove(at);
        self.note_removal(at, RemovalCause::Delete);
    }

    /// Removes a key. Returns whether it was present.
    pub(super) fn remove(&mut self, at: At<'_>) -> bool {
        let At { slot, hash, key } = at;
        self.note_change(at);
        let gone = self.state.slots.remove(slot, hash, key);
        if let Some(deadline) = gone.as_ref().and_then(|gone| gone.deadline) {
            self.due.remove(Due::new(deadline, slot, hash));
        }
        gone.is_some()
    }

    /// Makes the group own exactly `slots`, and drops the entries of those that it loses. Their memory is kept for
    /// [`TtlMap::take_dropped`]. Keys may be written and removed elsewhere before a lost slot returns. So
    /// none of its keys counts as absent since a time before the loss.
    pub(crate) fn assign(&mut self, epoch: u64, slots: &SlotSet, lost: &SlotSet) {
        if !lost.is_empty() {
            let version = self.next_version();
            self.drop_slots(lost, version);
        }
        self.state.head.epoch = epoch;
        self.state.head.owned = slots.clone();
    }

    /// Drops the entries of these slots, none of which is newer than `version`. Their memory is kept for
    /// [`TtlMap::take_dropped`].
    pub(super) fn drop_slots(&mut self, slots: &SlotSet, version: u64) {
        slots.iter().for_each(|slot| self.state.slots.note_removed(slot, version));
        self.discard(slots);
    }

    pub(crate) fn skip_to_version(&mut self, version: u64) {
        self.state.head.version = version;
    }

    pub(super) fn next_version(&mut self) -> u64 {
        self.state.head.version += 1;
        self.state.head.version
    }

    /// Stores an entry. If the key counts as created but replaces an entry, that entry was expired and not
    /// removed yet.
    pub(super) fn put(
        &mut self,
        at: At<'_>,
        stamp: &Stamp,
        content: &Content,
        value: RecordValue<'_>,
        created: bool,
    ) {
        debug_assert!(self.state.used_slots().contains(at.slot), "a command was not admitted");
        self.note_change(at);
        let gone = store(&mut self.state.slots, &mut self.scratch, at, stamp, content, value);
        if gone.is_some() && created {
            self.state.head.expired_total += 1;
            self.note_removal(at, RemovalCause::Expire);
        }
        self.note_put(at, stamp.version);
        self.due.change(at, gone.and_then(|gone| gone.deadline), stamp.deadline);
    }
}

/// Stores an entry in its table. Returns information about the entry that it replaced, if any. `record` is
/// memory in which the record is put together.
pub(super) fn store(
    slots: &mut Slots,
    record: &mut Vec<u8>,
    at: At<'_>,
    stamp: &Stamp,
    content: &Content,
    value: RecordValue<'_>,
) -> Option<Gone> {
    let At { slot, hash, key } = at;
    let value = value.of_content(content);
    record.clear();
    put_head(record, stamp, key, content, value.len());
    let bytes = cost::of_parts(record.len(), value.len(), stamp.deadline.is_some());
    if value.len() <= INLINE_VALUE_BYTES_MAX {
        value.put(record);
    }
    debug_assert_eq!(bytes, cost::of(&Record::checked(record)), "an entry is counted as what it is");
    let draft = Draft {
        hash,
        key,
        deadline: stamp.deadline,
        is_lock: stamp.is_lock,
        record,
        large: value.into_large(),
    };
    slots.put(slot, draft, bytes)
}
