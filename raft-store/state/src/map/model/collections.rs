//! What the model knows of collections. Their commands are tested against plain vectors and maps, and beside Redis; here it is
//! about the key around them.

use bytes::Bytes;

use super::Model;
use crate::budget::ReplyBudget;
use crate::collection::CollectionKind;
use crate::command::{Command, Condition, Content, MovePart, OnCollection, Rejection, Reply};
use quorate_base::key::Key;
use crate::map::Entry;

pub(super) fn is_collection(entry: &Entry) -> bool {
    matches!(entry.content, Content::Collection(_))
}

pub(super) fn is_of(entry: &Entry, kind: CollectionKind) -> bool {
    matches!(&entry.content, Content::Collection(collection) if collection.kind() == kind)
}

impl Model {
    /// Returns the entry of a key for a command on a plain value.
    pub(super) fn current_plain(&self, key: &Key, on: Condition) -> Result<Option<Entry>, Rejection> {
        let entry = self.current(key, on)?;
        if entry.as_ref().is_some_and(is_collection) { Err(Rejection::WrongType) } else { Ok(entry) }
    }

    pub(super) fn move_part(&mut self, c: &MovePart) -> Result<Reply, Rejection> {
        let (from, to) = (self.current(&c.from, Condition::None)?, self.current(&c.to, Condition::None)?);
        let has_part = from.is_some_and(|from| is_of(&from, c.take.command.kind()));
        if has_part && to.is_some_and(|to| !is_of(&to, c.give.0.kind())) {
            return Err(Rejection::WrongType);
        }
        let Command::OnCollection(take) = c.taking() else { unreachable!("it is about a collection") };
        let taken = self.on_collection(&take)?;
        if let Some((_, Command::OnCollection(give))) = c.giving(&taken) {
            self.on_collection(&give)?;
        }
        Ok(taken)
    }

    pub(super) fn on_collection(&mut self, c: &OnCollection) -> Result<Reply, Rejection> {
        let old = self.current(&c.key, Condition::None)?;
        let before = match old.as_ref().map(|old| &old.content) {
            None => c.call.command.kind().empty(),
            Some(Content::Collection(held)) => held.clone(),
            Some(_) => return Err(Rejection::WrongType),
        };
        let mut after = before.clone();
        let answer = c.call.edit(&mut after, &mut ReplyBudget::default())?;
        if after.is_empty() && old.is_some() {
            self.remove(&c.key);
            self.version += 1;
        } else if !after.is_as(&before.mark()) {
            let deadline = old.as_ref().map_or_else(|| self.usual(&c.key), |old| old.deadline);
            let created_ms = old.map_or(self.time_ms, |old| old.created_ms);
            let (value, content) = (Bytes::new(), Content::Collection(after));
            let modified_ms = self.time_ms;
            let entry = Entry { value, len: 0, content, version: 0, deadline, created_ms, modified_ms };
            self.store(&c.key, entry, None)?;
        }
        Ok(Reply::Answered(answer.encode()))
    }
}
