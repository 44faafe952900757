//! `move-member`: atomically moves a member between two sets, like `SMOVE`.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes};
use quorate_primitives::key::Key;

use super::{
    Access, Command, CommandCodec, Condition, Growth, OnCollection, Rejection, ReplicatedCommand, Reply, key,
    put_key,
};
use crate::collection::{Collection, CollectionCall, CollectionCommand, CollectionKind, CollectionReply};
use crate::map::{KeyLocation, TtlMap};

/// Move a member from one set to another. The reply is a [`Reply::Collection`]: 1 if the source had the
/// member, otherwise 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveMember {
    /// The source key.
    pub from: Key,
    /// The destination key.
    pub to: Key,
    /// The member to move.
    pub member: Bytes,
}

impl MoveMember {
    /// Returns the reply of the command. It equals the reply of the `srem` with which the move begins.
    pub fn reply(is_member: bool) -> Reply {
        Reply::Collection(CollectionReply::Int(is_member.into()).encode())
    }

    /// Returns the commands that move the member, given that the source has it. There are none if both keys
    /// are the same.
    pub fn steps(&self) -> impl Iterator<Item = OnCollection> {
        let steps = [("srem", &self.from), ("sadd", &self.to)].into_iter().filter(|_| self.from != self.to);
        steps.filter_map(|(name, key)| {
            let command = CollectionCommand::find(name.as_bytes())?;
            let call = CollectionCall { command, arguments: vec![self.member.clone()] };
            Some(OnCollection { key: key.clone(), call })
        })
    }
}

impl ReplicatedCommand for MoveMember {
    const TAG: u8 = 62;
    const NAME: &str = "move-member";

    fn growth(&self) -> Growth {
        // The member only moves from one set to another, so Redis allows this command when memory is full.
        Growth::Metadata
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Both)), Some((&self.to, Access::Both))]
    }

    fn bytes(&self) -> usize {
        self.member.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let to = KeyLocation::of(&self.to);
        // The group must own both keys, even if there is no member to move.
        map.admit(to, Condition::None)?;
        let is_member = match map.admit(KeyLocation::of(&self.from), Condition::None)? {
            None => return Ok(Self::reply(false)),
            Some(found) => match found.collection().as_deref() {
                Some(Collection::Set(set)) => set.contains(&self.member),
                _ => return Err(Rejection::WrongType),
            },
        };
        // The destination must be a set even if nothing is added. After this check, neither step can fail.
        map.admit(to, Condition::CollectionOrAbsent(CollectionKind::Set))?;
        for step in self.steps().filter(|_| is_member) {
            if let Reply::Rejected(rejection) = Command::OnCollection(step).apply(None, map) {
                return Err(rejection);
            }
        }
        Ok(Self::reply(is_member))
    }
}

impl CommandCodec for MoveMember {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.from);
        put_key(out, &self.to);
        put_bytes(out, &self.member);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { from: key(input)?, to: key(input)?, member: input.bytes()? })
    }
}
