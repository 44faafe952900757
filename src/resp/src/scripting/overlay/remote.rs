//! Large collections that stay at another node.
//!
//! The overlay has only the metadata of such a key. Each command on it is a dry run at the leader, after the earlier
//! commands on that key, and the commit contains the commands. The elements are loaded if this node's replica has
//! them, or if a command needs them all.
//!
//! No read here returns an older version than the one in the read set. If it returns a newer one, the attempt
//! continues, and fails validation.

use quorate_base::key::Key;
use quorate_common::config::Consistency;
use quorate_node::Read;
use quorate_redis::protocol::Value;
use quorate_state::collection::CollectionCall;
use quorate_state::command::{Command, Condition, Reply};
use quorate_state::map::{Entry, ValuePart};
use tokio::time::{Instant, sleep};

use super::Overlay;
use crate::limits::{SCRIPT_REMOTE_CALLS_MAX, SCRIPT_REPLICA_POLL, SCRIPT_REPLICA_WAIT_MAX};

impl Overlay {
    /// Returns the part of a key to load. A read from this node's own map shares the value, whatever its size.
    pub(super) fn part_to_load(&self, key: &Key) -> ValuePart {
        let is_stale = self.consistency == Consistency::Local;
        let is_here = |group| if is_stale { self.node.has_replica(group) } else { self.node.leads(group) };
        if self.node.group_of(key).is_ok_and(is_here) { ValuePart::Full } else { ValuePart::UnlessLarge }
    }

    /// Reads a part of a loaded key.
    pub(super) fn read_part(&mut self, key: &Key, part: &ValuePart) -> Result<Option<Entry>, Value> {
        if self.scratch.is_omitted(key) {
            match part {
                ValuePart::Metadata => {}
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

    /// Executes a command on an omitted collection. Returns `None` if the command can now run on the copies.
    pub(super) fn apply_remotely(&mut self, command: &Command) -> Result<Option<Reply>, Value> {
        for key in command.keys() {
            if !self.scratch.is_omitted(key) {
                continue;
            }
            match command {
                Command::Delete(_) | Command::Expire(_) | Command::Persist(_) | Command::Touch(_) => {}
                Command::OnCollection(on) => {
                    if let Some(entry) = self.need(key, Some(&on.call))? {
                        self.scratch.run(command);
                        return Ok(Some(Reply::Collection(entry.value)));
                    }
                }
                _ => drop(self.need(key, None)?),
            }
        }
        Ok(None)
    }

    /// Returns an entry with the reply to `call`, or else loads the elements. Blocks the worker thread.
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
            if self.fill_from_replica(key).await? {
                return Ok(None);
            }
            self.remote_calls += 1;
            let mut calls = self.scratch.calls_on(key);
            calls.push(call.clone());
            let entry = self.read_current(key, ValuePart::DryRun(calls)).await?;
            if let Some(entry) = entry.filter(|entry| !entry.value.is_empty()) {
                return Ok(Some(entry));
            }
        }
        self.fetch(key).await?;
        Ok(None)
    }

    /// Loads the elements of an omitted collection, from this node's replica if it catches up soon.
    pub(super) async fn fetch(&mut self, key: &Key) -> Result<(), Value> {
        let until = Instant::now() + SCRIPT_REPLICA_WAIT_MAX;
        while self.has_replica_of(key) && Instant::now() < until {
            if self.fill_from_replica(key).await? {
                return Ok(());
            }
            sleep(SCRIPT_REPLICA_POLL).await;
        }
        let entry = self.read_current(key, ValuePart::Full).await?;
        self.scratch.fill(key, entry);
        Ok(())
    }

    /// Loads the elements from this node's replica. Returns `false` if there is none, or it is behind.
    async fn fill_from_replica(&mut self, key: &Key) -> Result<bool, Value> {
        if !self.has_replica_of(key) {
            return Ok(false);
        }
        let entry = self.read_entry(key, Consistency::Local, ValuePart::Full).await?;
        let Some(entry) = entry.filter(|entry| Some(entry.version) >= self.version_read(key)) else {
            return Ok(false);
        };
        self.note_version(key, Some(&entry));
        self.scratch.fill(key, Some(entry));
        Ok(true)
    }

    async fn read_current(&mut self, key: &Key, part: ValuePart) -> Result<Option<Entry>, Value> {
        let entry = self.read_entry(key, Consistency::Linearizable, part).await?;
        self.note_version(key, entry.as_ref());
        Ok(entry)
    }

    async fn read_entry(
        &self,
        key: &Key,
        consistency: Consistency,
        part: ValuePart,
    ) -> Result<Option<Entry>, Value> {
        let read = Read { key: key.clone(), consistency, max_staleness: None, part };
        Ok(self.node.read(read, self.deadline).await?.entry)
    }

    /// If a key has changed since it was loaded, the reads are no longer one snapshot and must be validated.
    fn note_version(&mut self, key: &Key, entry: Option<&Entry>) {
        if entry.map(|entry| entry.version) != self.version_read(key) {
            self.read_requests += 1;
        }
    }

    fn version_read(&self, key: &Key) -> Option<u64> {
        self.read_set.iter().find_map(|(read, condition)| match condition {
            Condition::Version(version) if read == key => Some(*version),
            _ => None,
        })
    }

    fn has_replica_of(&self, key: &Key) -> bool {
        self.node.group_of(key).is_ok_and(|group| self.node.has_replica(group))
    }
}
