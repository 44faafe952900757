//! `txn`: a single-group transaction with optimistic locking, like Redis's `WATCH`, `MULTI` and `EXEC`.
//!
//! If a watch fails, nothing runs. There is no rollback: a rejected command neither stops nor undoes the
//! others. The commands share one [`crate::reply_budget::ReplyBudget`].

use quorate_base::codec::{DecodeError, Decoder, put_value};
use quorate_base::key::Key;
use quorate_base::limits::TXN_COMMANDS_MAX;

use super::{Command, CommandCodec, CommandKind, Condition, Rejection, Reply};
use crate::map::{KeyLocation, TtlMap};

/// Commands of one group, applied atomically. The reply is [`Reply::Many`], with one reply per command, in
/// order.
///
/// Nothing is changed in these cases:
/// - The group does not own the slot of some key ([`Rejection::NotOwner`]).
/// - A watched key does not meet its condition ([`Rejection::VersionMismatch`] with the version of the first
///   such key).
/// - There are more than `TXN_COMMANDS_MAX` commands or watched keys ([`Rejection::TooLarge`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Txn {
    /// The watched keys, and the condition for each of them.
    pub watched: Vec<(Key, Condition)>,
    /// The commands to apply. They may only access keys, so transactions cannot be nested.
    pub commands: Vec<Command>,
}

impl Txn {
    /// Returns every key, the watched ones first. A key that is named twice appears twice.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = &Key> {
        let commands = self.commands.iter().flat_map(Command::own_keys).map(|(key, _)| key);
        self.watched.iter().map(|(key, _)| key).chain(commands)
    }
}

impl CommandKind for Txn {
    const TAG: u8 = 18;
    const NAME: &str = "txn";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if self.commands.len().max(self.watched.len()) > TXN_COMMANDS_MAX {
            return Err(Rejection::TooLarge);
        }
        self.all_keys().try_for_each(|key| map.admit(KeyLocation::of(key), Condition::None).map(drop))?;
        self.watched
            .iter()
            .try_for_each(|(key, condition)| map.admit(KeyLocation::of(key), *condition).map(drop))?;
        Ok(Reply::Many(map.apply_nested(&self.commands)))
    }
}

impl CommandCodec for Txn {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &self.watched);
        Command::put_nested(out, &self.commands);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { watched: input.value()?, commands: Command::read_nested(input)? })
    }
}
