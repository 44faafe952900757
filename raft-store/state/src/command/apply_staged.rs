//! `apply_staged`: executes a command that is too large for one log entry.
//!
//! The sender first *stages* the command's encoding: it sends the bytes in chunks, in earlier log entries,
//! and the group collects them under an ID. This small command then names that ID, and the staged command
//! is decoded and executed in its place.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};

use super::batch::decode_commands_at;
use super::{Command, CommandCodec, Rejection, ReplicatedCommand, Reply, TxnId};
use crate::map::TtlMap;

/// Execute the command that a [staged value](super::Stage) encodes, as if it were at this position of the log
/// entry. The staged value is dropped whatever the reply is. If it is incomplete, gone or malformed, nothing
/// is changed ([`Rejection::Aborted`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyStaged {
    /// The ID of the staged value.
    pub id: TxnId,
    /// Whether the staged command is part of the commit protocol of a cross-group transaction.
    /// `quorate repair` must not skip such a command.
    pub is_txn_step: bool,
    /// The end of the encoding, if the encoding is longer than the largest string that can be staged.
    /// Otherwise it is empty.
    pub tail: Bytes,
}

impl ApplyStaged {
    /// Decodes the first of these encoded commands, if it is an `ApplyStaged`.
    pub fn first_of(commands: &Bytes) -> Option<Self> {
        if commands.first() != Some(&Self::TAG) {
            return None;
        }
        Self::read(&mut Decoder::new(commands.slice(1..))).ok()
    }

    /// Returns the encoded command, if the map has all its chunks.
    pub fn encoded(&self, map: &TtlMap) -> Option<Bytes> {
        let staged = &map.staged.get(self.id).ok()?.bytes;
        if self.tail.is_empty() {
            return Some(staged.clone());
        }
        Some([&staged[..], &self.tail[..]].concat().into())
    }

    /// Removes the staged value from the map, and returns its command.
    pub(crate) fn take(&self, map: &mut TtlMap) -> Option<Command> {
        let encoded = self.encoded(map);
        map.staged.remove(self.id);
        decode_commands_at(encoded?, 1, map.cluster_version()).ok()?.pop()
    }
}

impl ReplicatedCommand for ApplyStaged {
    const TAG: u8 = 90;
    const NAME: &str = "apply_staged";
    const KEYED: bool = false;

    fn bytes(&self) -> usize {
        self.tail.len()
    }

    /// [`TtlMap::apply`] replaces this command with the staged one before it checks the locks. This method
    /// therefore runs only if the staged command is incomplete, gone or malformed.
    fn apply(&self, _map: &mut TtlMap) -> Result<Reply, Rejection> {
        Err(Rejection::Aborted)
    }
}

impl CommandCodec for ApplyStaged {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, self.is_txn_step));
        put_bytes(out, &self.tail);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, is_txn_step) = input.value()?;
        Ok(Self { id, is_txn_step, tail: input.bytes()? })
    }
}
