//! `branch`: an atomic if-then-else. It compares keys and applies one of two command lists, like etcd's
//! `Txn`.

use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::key::Key;
use quorate_base::limits::TXN_COMMANDS_MAX;

use super::{Command, CommandKind, Condition, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Apply one of two command lists within a group. The reply is [`Reply::Branched`]: which branch was taken,
/// and one reply for each of its commands. A rejected command does not stop the others.
///
/// Nothing is changed in these cases:
/// - The group does not own the slot of some key, in either branch ([`Rejection::NotOwner`]).
/// - There are more than `TXN_COMMANDS_MAX` comparisons, or commands in a branch ([`Rejection::TooLarge`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    /// The keys to compare, and the condition for each of them. The first branch is taken if all conditions
    /// hold.
    pub compared: Vec<(Key, Condition)>,
    /// The commands to apply if all conditions hold. They must be key commands, so a branch cannot contain a
    /// transaction.
    pub then: Vec<Command>,
    /// The commands to apply if some condition does not hold.
    pub otherwise: Vec<Command>,
}

impl Branch {
    /// Returns every key: first the compared ones, then those of both branches. A key that is named twice
    /// appears twice.
    fn all_keys(&self) -> impl Iterator<Item = &Key> {
        let commands =
            self.then.iter().chain(&self.otherwise).flat_map(Command::own_keys).map(|(key, _)| key);
        self.compared.iter().map(|(key, _)| key).chain(commands)
    }

    /// Returns the number of commands in the longer branch.
    pub(super) fn max_branch_len(&self) -> usize {
        self.then.len().max(self.otherwise.len())
    }
}

impl CommandKind for Branch {
    const TAG: u8 = 17;
    const NAME: &str = "branch";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if self.max_branch_len().max(self.compared.len()) > TXN_COMMANDS_MAX {
            return Err(Rejection::TooLarge);
        }
        self.all_keys().try_for_each(|key| map.admit(KeyLocation::of(key), Condition::None).map(drop))?;
        let succeeded =
            self.compared.iter().all(|(key, condition)| map.admit(KeyLocation::of(key), *condition).is_ok());
        let chosen = if succeeded { &self.then } else { &self.otherwise };
        Ok(Reply::Branched { succeeded, replies: map.apply_nested(chosen) })
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.compared.len() as u64);
        for (key, condition) in &self.compared {
            put_key(out, key);
            condition.put(out);
        }
        for branch in [&self.then, &self.otherwise] {
            put_varint(out, branch.len() as u64);
            branch.iter().for_each(|command| command.put(out));
        }
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let compared = |input: &mut Decoder| Ok((key(input)?, Condition::read(input)?));
        let compared = (0..input.count()?).map(|_| compared(input)).collect::<Result<_, _>>()?;
        let branch = |input: &mut Decoder| -> Result<Vec<Command>, DecodeError> {
            (0..input.count()?).map(|_| Command::read_keyed(input)).collect()
        };
        Ok(Self { compared, then: branch(input)?, otherwise: branch(input)? })
    }
}
