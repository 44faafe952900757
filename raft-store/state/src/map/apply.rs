//! Applies command batches to the map. `TtlMap::apply` is the entry point for each committed log entry.
//!
//! This file also has the building blocks that commands share. A typical command calls `admit`, which
//! checks the slot's ownership and the precondition and returns the key's current entry, and then `write`,
//! which stores the new entry with a new version.
//!
//! Everything here depends only on the replicated state and the batch, so the result is the same on every
//! replica, whether or not it was restored from a snapshot.

use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{BATCH_COMMANDS_MAX, VALUE_BYTES_CEILING};
use quorate_primitives::mutant;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::GroupTime;

use super::active_expiry::remove_expired;
use super::entry_commands::AppliedCommands;
use super::keyspace::KeyWrite;
use super::leaf::FoundRecord;
use super::lookup::PREFETCH_BATCH;
use super::migration::source::finish_release;
use super::record::{RecordValue, Stamp};
use super::{Entry, EventClass, KeyLocation, KeyView, TtlMap, used_slots};
use crate::command::{
    Command, CommandBatch, Condition, Content, Expiry, Rejection, Replies, Reply, TaggedProposal, TxnId,
    Written,
};

/// The new state that a write gives a key.
pub(crate) struct Change<'a> {
    pub(crate) content: &'a Content,
    pub(crate) value: RecordValue<'a>,
    pub(crate) expiry_time: Option<GroupTime>,
    /// Whether the key was absent or expired before.
    pub(crate) created: bool,
    /// The creation time that the key gets.
    pub(crate) created_ms: GroupTime,
    pub(crate) modified_ms: GroupTime,
    /// Whether the entry is probably a client's distributed lock. Ignored unless it has an expiry time.
    pub(crate) is_probable_lock: bool,
}

impl<'a> Change<'a> {
    /// Creates the change that writes a value at group time `now_ms`. `current` is the stamp (the version
    /// and the times) of the key's visible entry, whose creation time is kept.
    pub(crate) fn new(
        content: &'a Content,
        value: RecordValue<'a>,
        current: Option<Stamp>,
        expiry_time: Option<GroupTime>,
        now_ms: GroupTime,
    ) -> Self {
        let created = current.is_none();
        let created_ms = current.map_or(now_ms, |stamp| stamp.created_ms);
        Self {
            content,
            value,
            expiry_time,
            created,
            created_ms,
            modified_ms: now_ms,
            is_probable_lock: false,
        }
    }
}

impl TtlMap {
    /// Applies one command batch: advances group time, applies the commands in order, and removes some
    /// expired keys.
    ///
    /// # Errors
    ///
    /// If the batch does not decode, which indicates a bug or corruption. Then none of it is applied. A
    /// rejected command is not an error: the rejection is its reply.
    pub fn apply(&mut self, entry: &CommandBatch) -> Result<Replies, DecodeError> {
        self.apply_observed(entry, |_| ())
    }

    /// Does the same as [`Self::apply`]. Calls `observe` with each command and its position before it is
    /// applied, and with `None` after the last one.
    ///
    /// # Errors
    ///
    /// As for [`Self::apply`]. Then `observe` is not called.
    pub fn apply_observed(
        &mut self,
        entry: &CommandBatch,
        observe: impl FnMut(Option<(usize, &Command)>),
    ) -> Result<Replies, DecodeError> {
        let mut commands = Vec::with_capacity(entry.len().min(BATCH_COMMANDS_MAX));
        for command in entry.commands() {
            commands.push(command?);
        }
        let replies = self.apply_decoded(entry, &commands, &entry.proposals()?, observe);
        Ok(Replies { time_ms: self.keyspace.time_ms(), replies })
    }

    /// Applies a batch whose commands are already decoded.
    fn apply_decoded(
        &mut self,
        entry: &CommandBatch,
        commands: &[Command],
        proposals: &[TaggedProposal],
        observe: impl FnMut(Option<(usize, &Command)>),
    ) -> Vec<Reply> {
        self.follow_cluster_version(entry.cluster_version());

        // The time comes from the entry, and not from a clock, so the same keys expire on every replica.
        self.advance_time(entry);

        // The weight is the most keys that the commands may have created. Expired keys are removed in
        // proportion to it.
        let AppliedCommands { replies, weight } = self.apply_commands(commands, proposals, observe);

        // Expired keys are already invisible. Removing them only frees their memory, so it can be spread over
        // many entries.
        remove_expired(weight, self.is_migrating(), &mut self.keyspace, &self.txns, &mut self.events);
        self.remove_expired_fields(weight);

        replies
    }

    /// Advances group time to that of a log entry. From then on, no command or read sees a key that has
    /// expired by that time.
    fn advance_time(&mut self, entry: &CommandBatch) {
        self.keyspace.advance(entry.time_ms(), entry.wall_ms());

        let now_ms = self.keyspace.time_ms();
        self.sessions.expire(now_ms);
        self.txns.purge_aborts(now_ms);
    }

    /// Returns a measure of how long the last log entry took to apply: the stored bytes that its commands
    /// processed, plus those that they copied.
    pub fn last_entry_bytes(&self) -> usize {
        self.last_entry_bytes
    }

    /// Applies the commands of a transaction in order. They share the current budget, which limits the
    /// bytes of their replies.
    pub(crate) fn apply_nested(&mut self, commands: &[Command]) -> Vec<Reply> {
        self.apply_each(commands, |map, _, command, at| {
            if map.view().is_blocked_by_lock(command) {
                Reply::Rejected(Rejection::Locked)
            } else {
                command.apply(at, map)
            }
        })
    }

    /// Calls `apply` for each command, with its position and, if it was computed for prefetching, the
    /// location of its first key.
    pub(super) fn apply_each(
        &mut self,
        commands: &[Command],
        mut apply: impl FnMut(&mut Self, usize, &Command, Option<KeyLocation<'_>>) -> Reply,
    ) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(commands.len());
        let mut locations = Vec::new();
        for chunk in commands.chunks(PREFETCH_BATCH) {
            self.locate(chunk.iter().map(Command::key), &mut locations);
            for (index, command) in chunk.iter().enumerate() {
                replies.push(apply(self, replies.len(), command, locations.get(index).copied().flatten()));
            }
        }
        replies
    }

    /// Returns whether a key meets a condition now. Returns `false` if the group does not own the slot, or
    /// if the key is a hash with expired fields, whose removal is about to change its version.
    pub fn meets(&self, key: &Key, condition: Condition) -> bool {
        self.admit(KeyLocation::of(key), condition).is_ok()
            && self.view().fields_due_since(key.into(), GroupTime::ZERO).is_none()
    }

    /// Checks that the group owns the key's slot and that the condition is met. Returns the key's entry,
    /// unless it is absent or expired. Every key command starts here.
    pub(crate) fn admit(
        &self,
        at: KeyLocation<'_>,
        condition: Condition,
    ) -> Result<Option<FoundRecord<'_>>, Rejection> {
        self.check_owner(at.slot)?;
        let current = self.view().visible(at);
        if condition == Condition::StringOrAbsent && current.is_some_and(|found| found.record.is_collection) {
            return Err(Rejection::WrongType);
        }
        if let (Condition::CollectionOrAbsent(kind), Some(found)) = (condition, &current)
            && found.collection().is_none_or(|collection| collection.kind() != kind)
        {
            return Err(Rejection::WrongType);
        }
        condition
            .check(current.map(|found| found.record.stamp.version), || self.keyspace.tombstone_version(at))?;
        Ok(current)
    }

    pub(crate) fn check_owner(&self, slot: Slot) -> Result<(), Rejection> {
        if self.keyspace.owns(slot) || mutant!(ServeUnownedSlot) { Ok(()) } else { Err(Rejection::NotOwner) }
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

    /// Stores an entry with a new version, after checking its content type and size. The caller must have
    /// called `admit`. The numbered invariants are in `docs/design/invariants.md`, and `mutant!` marks a
    /// seeded bug that only tests switch on.
    pub(crate) fn write(&mut self, at: KeyLocation<'_>, change: Change<'_>) -> Result<Written, Rejection> {
        let Change { content, value, expiry_time, created, created_ms, modified_ms, is_probable_lock } =
            change;
        debug_assert!(
            used_slots(self.keyspace.owned(), &self.txns, &self.incoming).contains(at.slot)
                || mutant!(ServeUnownedSlot),
            "invariant 8: a command writes only to the slots of its group"
        );
        debug_assert!(
            self.txns.key_lock(at).is_none(),
            "invariant 30: no command writes a key that a transaction has locked"
        );

        content.check()?;
        let len = content.uncompressed_len(value.as_bytes()).map_err(|_| Rejection::WrongContent)?;
        if len.max(value.as_bytes().len()) > VALUE_BYTES_CEILING && !matches!(content, Content::Collection(_))
        {
            return Err(Rejection::TooLarge);
        }

        let expiry_time = self.keyspace.cap_expiry_time(at, value.as_bytes(), expiry_time);
        let version = self.keyspace.next_version();
        let is_probable_lock = is_probable_lock && expiry_time.is_some();
        if created {
            self.events.emit(at.key, EventClass::New, "new");
        }

        let stamp = Stamp { version, expiry_time, created_ms, modified_ms, is_probable_lock };
        self.keyspace.install(at, KeyWrite::Put { stamp: &stamp, content, value, created });
        Ok(Written { version, created, expiry_time, value: None, len: len as u64 })
    }

    /// Writes a key's value and keeps its expiry time. `current` is the stamp of its visible entry.
    pub(crate) fn write_value(
        &mut self,
        at: KeyLocation<'_>,
        current: Option<Stamp>,
        content: &Content,
        value: RecordValue<'_>,
    ) -> Result<Written, Rejection> {
        let expiry_time = self.keyspace.expiry_time(at, Expiry::Keep, current);
        self.write(at, Change::new(content, value, current, expiry_time, self.time_ms()))
    }

    /// Gives a key another expiry time and a new version. `current` is its visible entry.
    pub(crate) fn set_expiry_time(
        &mut self,
        at: KeyLocation<'_>,
        current: Entry,
        expiry_time: Option<GroupTime>,
    ) -> Result<Written, Rejection> {
        let Entry { created_ms, modified_ms, .. } = current;
        let content = &current.content;
        let value = RecordValue::Owned(current.value);
        let is_probable_lock =
            self.view().visible(at).is_some_and(|found| found.record.stamp.is_probable_lock);
        self.write(
            at,
            Change { content, value, expiry_time, created: false, created_ms, modified_ms, is_probable_lock },
        )
    }

    /// Commits or aborts a prepared transaction, and unlocks its keys and slots. If `id` is that of an
    /// incoming slot migration or of a large value's transfer, an abort drops the data that has arrived so
    /// far.
    pub(crate) fn finish_txn(&mut self, id: TxnId, commits: bool) {
        self.staged.finish(id, commits, &mut self.keyspace);
        if commits {
            for (proposal, result) in self.txns.results_of(id) {
                self.sessions.store_delegated(*proposal, self.keyspace.time_ms(), result.clone());
            }
        } else {
            self.incoming.drop_staged(Some(id), &mut self.keyspace);
        }
        let released = self.txns.finish(id, commits, &mut self.keyspace, &mut self.events);
        if let Some(slots) = released {
            finish_release(&slots, commits, &mut self.keyspace);
        }
    }

    /// Records the keyspace events of a command that was applied when the map had version `before`.
    pub(crate) fn emit_command_events(&mut self, command: &Command, before: u64) {
        if self.events.is_enabled() && self.version() != before {
            let keys = KeyView::new(&self.keyspace, &self.txns, &self.invalidations);
            self.events.emit_command(command, keys);
        }
    }
}
