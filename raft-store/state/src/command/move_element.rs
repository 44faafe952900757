//! `move-element`: atomically moves an element between two collections, like `LMOVE`. It needs no prior read,
//! so it cannot conflict with other consumers of the same queue.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes};
use quorate_primitives::key::Key;

use super::{
    Access, Command, CommandCodec, Condition, Growth, OnCollection, Rejection, ReplicatedCommand, Reply, key,
    put_key,
};
use crate::collection::{CollectionCall, CollectionCommand, CollectionReply};
use crate::map::{KeyLocation, TtlMap};

/// Move an element from one collection to another. The reply is that of the pop command. If there is no
/// element, nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveElement {
    /// The source key.
    pub from: Key,
    /// The command that removes the element, such as `rpop`.
    pub pop: CollectionCall,
    /// The destination key.
    pub to: Key,
    /// The command that adds the element, such as `lpush`.
    pub push: PushCommand,
}

/// A command whose only argument is the element to add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PushCommand(pub &'static CollectionCommand);

impl MoveElement {
    /// Returns the command that pops the element.
    pub fn pop_command(&self) -> Command {
        Command::OnCollection(OnCollection { key: self.from.clone(), call: self.pop.clone() })
    }

    /// Returns the command that pushes the popped element, and the condition under which it succeeds. Returns
    /// `None` if nothing was popped.
    pub fn push_command(&self, popped: &Reply) -> Option<((Key, Condition), Command)> {
        let Reply::Collection(reply) = popped else { return None };
        let Ok(CollectionReply::Bytes(element)) = CollectionReply::decode(reply.clone()) else { return None };
        let condition = Condition::CollectionOrAbsent(self.push.0.kind());
        let call = CollectionCall { command: self.push.0, arguments: vec![Bytes::copy_from_slice(&element)] };
        let push = Command::OnCollection(OnCollection { key: self.to.clone(), call });
        Some(((self.to.clone(), condition), push))
    }

    /// If both keys are the same, the move rotates a list. Returns the command that reads the element to
    /// rotate without removing it, or `None` for any other move.
    fn peek_command(&self) -> Option<Command> {
        if self.from != self.to {
            return None;
        }
        let index = match self.pop.command.name {
            "lpop" => "0",
            "rpop" => "-1",
            _ => return None,
        };
        let command = CollectionCommand::find(b"lindex")?;
        let call = CollectionCall { command, arguments: vec![Bytes::from(index)] };
        Some(Command::OnCollection(OnCollection { key: self.from.clone(), call }))
    }

    /// Returns the first of the commands that make up the move: the pop, or the read if the move rotates a
    /// list. Its reply is the reply of the move.
    pub fn first_step(&self) -> Command {
        self.peek_command().unwrap_or_else(|| self.pop_command())
    }

    /// Returns the steps that follow the first one, given its reply.
    ///
    /// A rotation pushes before it pops, as in Redis. Otherwise a list of one element would be deleted and
    /// created again, and would lose its expiry time.
    pub fn remaining_steps(&self, reply: &Reply) -> Vec<Command> {
        let Some((_, push)) = self.push_command(reply) else { return Vec::new() };
        if self.peek_command().is_some() { vec![push, self.pop_command()] } else { vec![push] }
    }

    fn execute(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let budget = map.budget.clone();
        let reply = match self.first_step().apply(None, map) {
            Reply::Rejected(rejection) => return Err(rejection),
            reply => reply,
        };
        let steps = self.remaining_steps(&reply);
        if steps.len() > 1 {
            // A rotation charges the reply budget (the bytes that the reply may use) for the element twice,
            // in the read and in the pop, but the reply contains it only once. The charge of the read is
            // therefore undone.
            map.budget = budget;
        }
        for step in steps {
            if let Reply::Rejected(rejection) = step.apply(None, map) {
                return Err(rejection);
            }
        }
        Ok(reply)
    }
}

impl ReplicatedCommand for MoveElement {
    const TAG: u8 = 29;
    const NAME: &str = "move-element";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.from, Access::Both)), Some((&self.to, Access::Both))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // The group must own both keys, even if there is no element to move.
        let to = KeyLocation::of(&self.to);
        map.admit(to, Condition::None)?;

        // A rejected command must change nothing. If a later step may fail, all steps are therefore tried on
        // a temporary copy of the two keys, which costs more than the move. A list accepts any element.
        let is_pushed = matches!(self.push.0.name, "lpush" | "rpush")
            && map.admit(to, Condition::CollectionOrAbsent(self.push.0.kind())).is_ok();
        if !is_pushed {
            map.dry_run(&BTreeSet::from([&self.from, &self.to]), |scratch| self.execute(scratch))?;
        }
        self.execute(map)
    }
}

impl CommandCodec for MoveElement {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.from);
        self.pop.encode(out);
        put_key(out, &self.to);
        put_bytes(out, self.push.0.name.as_bytes());
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let from = key(input)?;
        let pop = CollectionCall::decode(input)?;
        let to = key(input)?;
        let push = CollectionCommand::find(&input.bytes()?);
        let push = push.ok_or(DecodeError::Invalid("collection command"))?;
        Ok(Self { from, pop, to, push: PushCommand(push) })
    }
}
