//! Lets a script use a large collection that is stored on another node, without copying it.
//!
//! The overlay (the script's private copies of its keys) has only the metadata of such a key, which is
//! called *omitted*. Each command on it is sent to the key's leader as a *dry run*: the leader executes the
//! script's earlier commands on that key and then this one, returns the reply, and changes nothing. The
//! script's commit later contains the commands themselves. The elements are loaded only if this node's
//! replica has them, if a command needs them all, or if a dry run is not possible.
//!
//! No read here returns an older version than the one that the script first read. If it returns a newer
//! one, the attempt continues, and fails validation at the commit.

use quorate_commands::planners::keys::type_of;
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::{Read, RequestContext};
use quorate_primitives::key::Key;
use quorate_state::collection::CollectionCall;
use quorate_state::command::{Command, Condition, MoveElement, MoveMember, Rejection, Reply};
use quorate_state::map::{Entry, ValuePart};

use super::Overlay;
use crate::limits::SCRIPT_REMOTE_CALLS_MAX;

impl Overlay {
    /// Reads a part of a loaded key.
    pub(super) fn read_part(&mut self, key: &Key, part: &ValuePart) -> Result<Option<Entry>, Value> {
        if *part == ValuePart::UnixTime
            && let Some(shift_ms) = self.scratch.expiry_time_shift_ms(key)
        {
            return self.read_unix_time(key, shift_ms);
        }
        if self.scratch.is_omitted(key) {
            match part {
                // These parts need only the metadata.
                ValuePart::Metadata | ValuePart::UnixTime | ValuePart::UpTo(0) => {}
                // These parts read strings, so their command fails because of the type.
                ValuePart::Range(_) | ValuePart::Bits(_) => {}
                ValuePart::Call(call) => {
                    if let Some(entry) = self.need(key, Some(call))? {
                        return Ok(Some(entry));
                    }
                }
                _ => drop(self.need(key, None)?),
            }
        }
        Ok(self.scratch.entry(key, part))
    }

    /// Reads the [`ValuePart::UnixTime`] of a key. Loading the key moved its expiry times by `shift_ms` to
    /// the overlay's clock. That preserved its TTLs but not its exact Unix times, which must be read from
    /// its group.
    fn read_unix_time(&mut self, key: &Key, shift_ms: i64) -> Result<Option<Entry>, Value> {
        let stored = self.runtime.clone().block_on(self.read_current(key, ValuePart::UnixTime));
        let stored = stored.map_err(|failed| self.fail(failed))?;
        let offset_ms =
            stored.and_then(|entry| entry.unix_offset_ms()).map_or(0, |offset_ms| offset_ms - shift_ms);
        Ok(self.scratch.entry(key, &ValuePart::Metadata).map(|entry| entry.with_unix_offset(offset_ms)))
    }

    /// Executes a command on an omitted collection. Returns `None` if the command can now run on the copies.
    pub(super) fn apply_remotely(&mut self, command: &Command) -> Result<Option<Reply>, Value> {
        for key in command.keys() {
            if !self.scratch.is_omitted(key) || command.overwritten_key() == Some(key) {
                continue;
            }
            match command {
                Command::Delete(_)
                // These commands need no elements.
                | Command::Expire(_)
                | Command::ExpireAt(_)
                | Command::Persist(_)
                | Command::Touch(_) => {}
                Command::OnCollection(on) => {
                    if let Some(entry) = self.need(key, Some(&on.call))? {
                        self.scratch.run(command);

                        // The dry run has produced the reply. This records the command for the commit.
                        return Ok(Some(Reply::Collection(entry.value)));
                    }
                }
                Command::MoveElement(moved) => return self.move_element(moved).map(Some),
                Command::MoveMember(moved) if moved.from != moved.to => {
                    return self.move_member(moved).map(Some);
                }
                _ => drop(self.need(key, None)?),
            }
        }
        Ok(None)
    }

    /// Executes a move as its separate steps, which need no elements.
    fn move_element(&mut self, moved: &MoveElement) -> Result<Reply, Value> {
        let savepoint = self.savepoint();
        let element = self.apply(&moved.first_step(), 0)?.reply;
        for step in moved.remaining_steps(&element) {
            let reply = self.apply(&step, 0)?.reply;
            if matches!(reply, Reply::Rejected(_)) {
                self.rollback(savepoint);
                return Ok(reply);
            }
        }
        Ok(element)
    }

    fn move_member(&mut self, moved: &MoveMember) -> Result<Reply, Value> {
        let kinds = [&moved.from, &moved.to]
            .map(|key| type_of(self.scratch.entry(key, &ValuePart::Metadata).as_ref()));
        match kinds {
            ["none", _] => return Ok(MoveMember::reply(false)),
            ["set", "set" | "none"] => {}
            _ => return Ok(Reply::Rejected(Rejection::WrongType)),
        }
        let mut steps = moved.steps().map(Command::OnCollection);
        let (Some(remove), Some(add)) = (steps.next(), steps.next()) else {
            return Err(Value::err("internal error: unknown command step"));
        };
        let removed = self.apply(&remove, 0)?.reply;
        if removed == MoveMember::reply(true) {
            self.apply(&add, 0)?;
        }
        Ok(removed)
    }

    /// Provides what a command needs from an omitted collection. Returns an entry with the reply to `call`
    /// if a dry run has produced one. Otherwise loads the elements and returns `None`. Blocks the worker
    /// thread.
    fn need(&mut self, key: &Key, call: Option<&CollectionCall>) -> Result<Option<Entry>, Value> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let result = self.runtime.clone().block_on(self.dry_run_or_fetch(key, call));
        result.map_err(|failed| self.fail(failed))
    }

    async fn dry_run_or_fetch(
        &mut self,
        key: &Key,
        call: Option<&CollectionCall>,
    ) -> Result<Option<Entry>, Value> {
        if let Some(call) = call
            && self.remote_calls < SCRIPT_REMOTE_CALLS_MAX
        {
            if let Some(entry) = self.node.local_collection(key, self.version_read(key).unwrap_or(0)) {
                self.fill(key, Some(entry));
                return Ok(None);
            }
            self.remote_calls += 1;
            let mut calls = self.scratch.calls_on(key);
            calls.push(call.at_unix_time(self.context.wall_ms).into_owned());
            let entry = self.read_current(key, ValuePart::DryRun(calls)).await?;

            // An empty reply means that the dry run was not possible: a command was rejected, the replies
            // were too large, or the collection became empty.
            if let Some(entry) = entry.filter(|entry| !entry.value.is_empty()) {
                return Ok(Some(entry));
            }
        }
        self.fetch(key).await?;
        Ok(None)
    }

    /// Loads the elements of an omitted collection.
    pub(super) async fn fetch(&mut self, key: &Key) -> Result<(), Value> {
        let version = self.version_read(key).unwrap_or(0);
        let (entry, charge) = self.node.fetch_collection(key, version, self.deadline).await?;
        self.fetch_charges.push(charge);
        self.fill(key, entry);
        Ok(())
    }

    /// Puts the elements of an omitted collection into `scratch`, which has the copies. They count as
    /// `shared_bytes`, which the limit on copied data exempts.
    fn fill(&mut self, key: &Key, entry: Option<Entry>) {
        self.note_version(key, entry.as_ref());
        let bytes_before = self.scratch.bytes();
        self.scratch.fill(key, entry);
        self.shared_bytes += self.scratch.bytes().saturating_sub(bytes_before);
    }

    async fn read_current(&mut self, key: &Key, part: ValuePart) -> Result<Option<Entry>, Value> {
        let read =
            Read { key: key.clone(), consistency: Consistency::Linearizable, max_staleness: None, part };
        let entry = self.node.read(read, RequestContext::internal(self.deadline)).await?.entry;
        self.note_version(key, entry.as_ref());
        Ok(entry)
    }

    /// If a key has changed since it was loaded, the reads are no longer one snapshot and must be validated.
    fn note_version(&mut self, key: &Key, entry: Option<&Entry>) {
        self.is_outdated |= entry.map(|entry| entry.version) != self.version_read(key);
    }

    fn version_read(&self, key: &Key) -> Option<u64> {
        self.read_set.iter().find_map(|(read, condition)| match condition {
            Condition::Version(version) if read == key => Some(*version),
            _ => None,
        })
    }
}
