//! `move_part`: take a part of one collection and give it to another. One change, so that it needs no look beforehand, which others
//! who use the same queue could make void.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Access, Command, CommandKind, Condition, Growth, OnCollection, Rejection, Reply, key, put_key};
use quorate_base::codec::{DecodeError, Decoder, put_bytes};
use crate::collection::{CollectionCall, CollectionCommand, CollectionReply};
use quorate_base::key::Key;
use crate::map::{At, TtlMap};

/// Take a part of one collection and give it to another. The reply is that of the command that takes. If there is no part,
/// nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovePart {
    /// The key that the part comes from.
    pub from: Key,
    /// The command that takes it, such as `rpop`.
    pub take: CollectionCall,
    /// The key that gets it.
    pub to: Key,
    /// The command that gives it, such as `lpush`.
    pub give: GivingCommand,
}

/// A command whose argument is the part that a key gets.
#[derive(Debug, Clone, Copy)]
pub struct GivingCommand(pub &'static CollectionCommand);

impl PartialEq for GivingCommand {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Eq for GivingCommand {}

impl MovePart {
    /// Returns the command that takes the part.
    pub fn taking(&self) -> Command {
        Command::OnCollection(OnCollection { key: self.from.clone(), call: self.take.clone() })
    }

    /// Returns the command that gives away what was taken, and the condition for it: that it will succeed. Returns `None` if
    /// nothing was taken.
    pub fn giving(&self, taken: &Reply) -> Option<((Key, Condition), Command)> {
        let Reply::Answered(answer) = taken else { return None };
        let Ok(CollectionReply::Bytes(part)) = CollectionReply::decode(answer.clone()) else { return None };
        let condition = Condition::RoomIn(self.give.0.kind(), part.len() as u32);
        let call = CollectionCall { command: self.give.0, arguments: vec![Bytes::copy_from_slice(&part)] };
        let give = Command::OnCollection(OnCollection { key: self.to.clone(), call });
        Some(((self.to.clone(), condition), give))
    }

    fn carry_out(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let taken = match self.taking().apply(None, map) {
            Reply::Rejected(rejection) => return Err(rejection),
            taken => taken,
        };
        if let Some((_, give)) = self.giving(&taken)
            && let Reply::Rejected(rejection) = give.apply(None, map)
        {
            return Err(rejection);
        }
        Ok(taken)
    }
}

impl CommandKind for MovePart {
    const TAG: u8 = 29;
    const NAME: &str = "move-part";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Both)), Some((&self.to, Access::Both))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Both keys must be here, even if there is no part.
        map.admit(At::of(&self.to), Condition::None)?;
        // A command that is rejected changes nothing, so it is tried before.
        self.carry_out(&mut map.with_only(&BTreeSet::from([&self.from, &self.to])))?;
        self.carry_out(map)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.from);
        self.take.put(out);
        put_key(out, &self.to);
        put_bytes(out, self.give.0.name.as_bytes());
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (from, take, to) = (key(input)?, CollectionCall::read(input)?, key(input)?);
        let give = CollectionCommand::find(&input.bytes()?);
        let give = give.ok_or(DecodeError::Invalid("command of a collection"))?;
        Ok(Self { from, take, to, give: GivingCommand(give) })
    }
}
