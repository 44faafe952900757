//! Addresses of a command or a key that stops every replica, and the skipping of such a command. The node's
//! error message prints the address, and an operator passes it to `quorate repair`.
//!
//! All replicas apply the same log, so a command that panics stops them all, and does so again at each
//! restart. After `--skip-command`, the command is replaced with a no-op whenever its log entry is read.
//!
//! A bug can likewise give a key an invalid value on all replicas. A snapshot that contains this value does
//! not load, so no replica can start from it. After `--remove-key`, the snapshot loads despite that key, and
//! the next leader deletes the key, unless a later command has given it a valid value.

use std::str::FromStr;
use std::{fmt, io};

use quorate_primitives::GroupId;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_snapshots::SnapshotStore;
use quorate_state::command::{Command, Txn};
use quorate_wal::SharedLog;

use crate::log_store::from_stored;
use crate::state_machine::META_GROUP;
use crate::types::{LogId, Payload, RaftEntry};

/// One command in a group's log. The text form is `GROUP:TERM:INDEX:POSITION`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandAddress {
    /// The group.
    pub group: GroupId,
    /// The term of the log entry.
    pub term: u64,
    /// The index of the log entry.
    pub index: u64,
    /// The position of the command in the entry, from 0.
    pub position: usize,
}

/// One key of a group. The text form is `GROUP:NAMESPACE:KEY`, with the namespace's number and the key
/// percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyAddress {
    /// The group.
    pub group: GroupId,
    /// The addressed key, including its namespace.
    pub key: Key,
}

/// The error for text that is not a valid command or key address. Contains the expected form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}, as printed in the node's error message")]
pub struct AddressError(&'static str);

/// The reason why a command must not be skipped on this replica.
#[derive(Debug, thiserror::Error)]
pub enum SkipError {
    /// The replica has already applied the command.
    #[error(
        "this replica has applied the command: its snapshot ends at entry {0}. Skipping the command on other replicas would make them diverge"
    )]
    Applied(u64),
    /// The address does not identify a command.
    #[error(
        "the entry has no command at this position; membership changes and empty entries cannot be skipped"
    )]
    NoCommand,
    /// Other groups or the cluster metadata depend on the command.
    #[error(
        "this {0} command is a step of a cross-group transaction or a slot migration, or changes the cluster metadata; it cannot be skipped"
    )]
    Protected(&'static str),
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] io::Error),
}

/// Returns whether the cluster stays consistent if this command is skipped. That is so if only a client's
/// request to this group is lost, and no other group or metadata depends on it.
pub(crate) fn is_skippable(group: GroupId, command: &Command) -> bool {
    let is_bulk = matches!(
        command,
        Command::Import(_)
            | Command::Flush(_)
            | Command::FlushExceptLocks(_)
            | Command::Invalidate(_)
            | Command::Evict(_)
            | Command::ApplyStaged(_)
    );
    // The cluster metadata, which includes the members, is stored as ordinary keys in the meta group.
    group != META_GROUP && !command.is_txn_step() && (is_bulk || command.key().is_some())
}

impl CommandAddress {
    pub(crate) fn new(group: GroupId, entry: LogId, position: usize) -> Self {
        Self { group, term: entry.leader_id.term, index: entry.index, position }
    }

    /// Checks whether this replica, which must not be running, may skip the command. Returns the command if
    /// so, or `None` if the replica's log does not have the entry.
    ///
    /// # Errors
    /// If the command must not be skipped.
    pub async fn check(
        &self,
        log: &SharedLog,
        snapshots: &SnapshotStore,
    ) -> Result<Option<Command>, SkipError> {
        let covered = snapshots.current(self.group).and_then(|snapshot| snapshot.metadata().last);
        if let Some(last) = covered.filter(|last| last.index >= self.index) {
            return Err(SkipError::Applied(last.index));
        }
        let stored = log.fetch(self.group, self.index, self.index.saturating_add(1), u64::MAX).await?;
        let entry = stored.into_iter().next().map(from_stored).transpose().map_err(io::Error::from)?;
        let Some(entry) = entry.filter(|entry| self.is_in(entry)) else { return Ok(None) };
        let Payload::Normal(packed) = entry.payload else { return Err(SkipError::NoCommand) };
        let command =
            packed.commands().nth(self.position).ok_or(SkipError::NoCommand)?.map_err(io::Error::from)?;
        // A repaired leader may already have replicated the no-op that replaces the command.
        if command == no_op() || is_skippable(self.group, &command) {
            Ok(Some(command))
        } else {
            Err(SkipError::Protected(Command::NAMES[command.kind_index()]))
        }
    }

    fn is_in(&self, entry: &RaftEntry) -> bool {
        (entry.log_id.leader_id.term, entry.log_id.index) == (self.term, self.index)
    }

    /// Replaces the command with a no-op, if `entry` contains it. The other commands keep their positions, so
    /// a second replacement changes nothing.
    pub(crate) fn skip_in(&self, entry: &mut RaftEntry) -> Result<(), DecodeError> {
        let is_target = self.is_in(entry);
        let (true, Payload::Normal(packed)) = (is_target, &mut entry.payload) else { return Ok(()) };
        let command = packed.commands().nth(self.position).transpose()?;
        if command.is_some_and(|command| is_skippable(self.group, &command)) {
            *packed = packed.with_command(self.position, &no_op())?;
        }
        Ok(())
    }
}

/// Returns an empty transaction, which changes nothing.
fn no_op() -> Command {
    Command::Txn(Txn::new(Vec::new(), Vec::new()))
}

impl fmt::Display for CommandAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.group, self.term, self.index, self.position)
    }
}

impl FromStr for CommandAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let parse = || {
            let [group, term, index, position] = text.split(':').collect::<Vec<_>>()[..] else { return None };
            let group = group.parse().ok()?;
            let term = term.parse().ok()?;
            Some(Self { group, term, index: index.parse().ok()?, position: position.parse().ok()? })
        };
        parse().ok_or(AddressError("GROUP:TERM:INDEX:POSITION"))
    }
}

impl fmt::Display for KeyAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:", self.group, self.key.namespace())?;
        for &byte in self.key.user_key() {
            // Percent-encode other bytes, so that the printed address needs no quotes in a shell.
            if byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte) {
                write!(f, "{}", char::from(byte))?;
            } else {
                write!(f, "%{byte:02X}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for KeyAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let parse = || {
            let [group, namespace, key] = text.splitn(3, ':').collect::<Vec<_>>()[..] else { return None };
            let mut pieces = key.split('%');
            let mut bytes = pieces.next()?.as_bytes().to_vec();
            for piece in pieces {
                let (hex, literal) = piece.split_at_checked(2)?;
                bytes.push(u8::from_str_radix(hex, 16).ok()?);
                bytes.extend_from_slice(literal.as_bytes());
            }
            Some(Self { group: group.parse().ok()?, key: Key::new(namespace.parse().ok()?, &bytes).ok()? })
        };
        parse().ok_or(AddressError("GROUP:NAMESPACE:KEY"))
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::{AssignSlots, Condition, Delete, Finish, Prepare, SkipVersions, TxnId};
    use quorate_state::map::SlotSet;

    use super::*;
    use crate::LeaderId;

    fn delete(name: &[u8]) -> Command {
        Command::Delete(Delete { key: Key::new(0, name).unwrap(), condition: Condition::None })
    }

    /// Returns the commands of the entry with term 2 and index 7, after the command at `address` was
    /// skipped twice. An address is `GROUP:TERM:INDEX:POSITION`.
    fn skipped(address: &str, commands: &[Command]) -> Vec<Command> {
        let log_id = LogId { leader_id: LeaderId::new(2, 1), index: 7 };
        let mut packer = quorate_state::command::BatchBuilder::new();
        for command in commands {
            packer.push(command);
        }
        let mut entry = RaftEntry {
            log_id,
            payload: Payload::Normal(packer.finish(GroupTime::from_ms(10), UnixTime::from_ms(20))),
        };
        for _ in 0..2 {
            address.parse::<CommandAddress>().unwrap().skip_in(&mut entry).unwrap();
        }
        let Payload::Normal(packed) = entry.payload else { panic!("{entry:?}") };
        assert_eq!((packed.time_ms(), packed.wall_ms()), (GroupTime::from_ms(10), UnixTime::from_ms(20)));
        packed.commands().map(Result::unwrap).collect()
    }

    #[test]
    fn only_the_addressed_command_is_skipped() {
        let commands = [delete(b"a"), delete(b"b"), delete(b"c")];
        assert_eq!(skipped("1:2:7:1", &commands), [delete(b"a"), no_op(), delete(b"c")]);
        for other in ["1:3:7:1", "1:2:8:1", "1:2:7:3"] {
            assert_eq!(skipped(other, &commands), commands);
        }
    }

    #[test]
    fn transaction_steps_and_metadata_changes_are_never_skipped() {
        let id = TxnId(1);
        let txn = Txn::new(Vec::new(), vec![delete(b"a")]);
        for command in [
            Command::Prepare(Prepare::lock(id, txn)),
            Command::Finish(Finish { id, commits: true }),
            Command::AssignSlots(AssignSlots { epoch: 1, slots: SlotSet::all() }),
            Command::SkipVersions(SkipVersions),
        ] {
            assert_eq!(skipped("1:2:7:0", std::slice::from_ref(&command)), [command]);
        }

        // Group 0 is the meta group.
        assert_eq!(skipped("0:2:7:0", &[delete(b"cluster")]), [delete(b"cluster")]);
    }

    #[test]
    fn a_binary_key_address_round_trips() {
        let address = KeyAddress { group: 3, key: Key::new(7, b"{a}:b %\xff").unwrap() };
        assert_eq!(address.to_string(), "3:7:%7Ba%7D:b%20%25%FF");
        assert_eq!(address.to_string().parse(), Ok(address));
        assert!(["3:7", "3:7:%f", "x:7:k"].iter().all(|text| text.parse::<KeyAddress>().is_err()));
    }
}
