//! Collections in the reference model, the simple reimplementation with which tests compare the map. Only
//! the handling of their keys is modelled; the commands themselves are tested against vectors, maps and
//! Redis. `Model::store` fills in the length and the version of an entry, so both are 0 here.

use bytes::Bytes;
use quorate_primitives::key::Key;

use super::Model;
use crate::collection::{Collection, CollectionKind, CollectionReply};
use crate::command::{
    Command, Condition, Content, MoveElement, MoveMember, OnCollection, ReadGroup, Rejection, Reply, Store,
};
use crate::map::Entry;
use crate::reply_budget::ReplyBudget;

pub(super) fn is_collection(entry: &Entry) -> bool {
    matches!(entry.content, Content::Collection(_))
}

pub(super) fn is_of(entry: &Entry, kind: CollectionKind) -> bool {
    matches!(&entry.content, Content::Collection(collection) if collection.kind() == kind)
}

impl Model {
    /// Returns a key's entry for a string command.
    pub(super) fn current_string(&self, key: &Key, on: Condition) -> Result<Option<Entry>, Rejection> {
        let entry = self.current(key, on)?;
        if entry.as_ref().is_some_and(is_collection) { Err(Rejection::WrongType) } else { Ok(entry) }
    }

    pub(super) fn move_element(&mut self, c: &MoveElement) -> Result<Reply, Rejection> {
        let from = self.current(&c.from, Condition::None)?;
        let to = self.current(&c.to, Condition::None)?;
        let has_element = from.is_some_and(|from| is_of(&from, c.pop.command.kind()));
        if has_element && to.is_some_and(|to| !is_of(&to, c.push.0.kind())) {
            return Err(Rejection::WrongType);
        }
        let Command::OnCollection(take) = c.first_step() else {
            unreachable!("the first step is a collection command")
        };
        let taken = self.on_collection(&take)?;
        for step in c.remaining_steps(&taken) {
            let Command::OnCollection(step) = step else { unreachable!("each step is a collection command") };
            self.on_collection(&step)?;
        }
        Ok(taken)
    }

    pub(super) fn move_member(&mut self, c: &MoveMember) -> Result<Reply, Rejection> {
        let to = self.current(&c.to, Condition::None)?;
        let from = self.current(&c.from, Condition::None)?;
        let Some(from) = from else { return Ok(MoveMember::reply(false)) };
        let Content::Collection(Collection::Set(set)) = &from.content else {
            return Err(Rejection::WrongType);
        };
        if to.is_some_and(|to| !is_of(&to, CollectionKind::Set)) {
            return Err(Rejection::WrongType);
        }
        let is_member = set.contains(&c.member);
        for step in c.steps().filter(|_| is_member) {
            self.on_collection(&step)?;
        }
        Ok(MoveMember::reply(is_member))
    }

    pub(super) fn read_group(&mut self, c: &ReadGroup) -> Result<Reply, Rejection> {
        for stream in &c.streams {
            self.current(&stream.key, Condition::None)?;
        }
        let mut after = self.clone();
        let reply = c.execute(|stream| after.on_collection(stream))?;
        *self = after;
        Ok(reply)
    }

    pub(super) fn store_result(&mut self, c: &Store) -> Result<Reply, Rejection> {
        let old = self.current(&c.to, Condition::None)?;
        let mut sources = Vec::new();
        for key in &c.sources {
            sources.push(match self.current(key, Condition::None)?.map(|entry| entry.content) {
                None => c.query.kind().empty(),
                Some(Content::Collection(collection)) => collection,
                Some(_) => return Err(Rejection::WrongType),
            });
        }

        let result = c.query.evaluate(&sources, &mut ReplyBudget::default())?;
        let reply = CollectionReply::count(result.len());

        if !result.is_empty() {
            let expiry_time = self.default_expiry_time(&c.to);
            let modified_ms = self.time_ms;
            let created_ms = old.map_or(self.time_ms, |old| old.created_ms);
            let value = Bytes::new();
            let content = Content::Collection(result);
            let entry = Entry { value, len: 0, content, version: 0, expiry_time, created_ms, modified_ms };
            self.store(&c.to, entry, None)?;
        } else if old.is_some() {
            self.remove(&c.to);
            self.version += 1;
        } else {
            // Deleting an absent key is recorded too, because a prepared transaction hides the keys that it
            // deletes.
            self.deleted.entry(c.to.clone()).or_default();
        }

        Ok(Reply::Collection(reply.encode()))
    }

    pub(super) fn on_collection(&mut self, c: &OnCollection) -> Result<Reply, Rejection> {
        let old = self.current(&c.key, Condition::None)?;
        let before = match old.as_ref().map(|old| &old.content) {
            None => c.call.command.kind().empty(),
            Some(Content::Collection(collection)) => collection.clone(),
            Some(_) => return Err(Rejection::WrongType),
        };
        let mut after = before.clone();
        let reply = c.call.at(self.time_ms, self.wall_ms).execute(&mut after, &mut ReplyBudget::default())?;
        if after.is_empty() && old.is_some() {
            self.remove(&c.key);
            self.version += 1;
        } else if !after.is_empty() && !after.is_unchanged_since(&before.fingerprint()) {
            let expiry_time =
                old.as_ref().map_or_else(|| self.default_expiry_time(&c.key), |old| old.expiry_time);
            let created_ms = old.map_or(self.time_ms, |old| old.created_ms);
            let value = Bytes::new();
            let content = Content::Collection(after);
            let modified_ms = self.time_ms;
            let entry = Entry { value, len: 0, content, version: 0, expiry_time, created_ms, modified_ms };
            self.store(&c.key, entry, None)?;
        }
        Ok(Reply::Collection(reply.encode()))
    }
}
