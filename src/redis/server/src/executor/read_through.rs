//! Read-through for `GET` and `MGET`. If a namespace has a *loader*, missing keys are fetched from the
//! *origin* (the database or service behind the cache) and stored, before the executor reads them as usual.

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_node::limits::CONCURRENT_LOADS_MAX;
use quorate_node::{LoadedKey, Read, ReadOk};
use quorate_primitives::key::Key;

use super::Executor;
use crate::pubsub::PushMessage;
use crate::{acl, command_table};

impl Executor<'_> {
    /// Loads the keys that the leading reads of `frames` would miss. Returns how many commands can then be
    /// executed. If `frames` begins with other commands, loads nothing and returns the number of those.
    ///
    /// # Errors
    /// The error reply for the first command, if one of its keys could not be loaded.
    pub(super) async fn load_missing(&mut self, frames: &[Frame]) -> Result<usize, Value> {
        let others = frames.iter().take_while(|frame| !reads_through(frame)).count();
        if others > 0 {
            return Ok(others);
        }

        let mut keys = Vec::new();

        // For each command, the index in `keys` after its last key.
        let mut ends = Vec::new();
        for frame in frames.iter().take_while(|frame| reads_through(frame)) {
            // A command that will be refused must not cause requests to the origin.
            if self.caller.as_ref().is_ok_and(|caller| acl::dry_run(caller, &self.context, frame).is_ok()) {
                keys.extend(frame[1..].iter().filter_map(|key| Key::new(self.context.namespace, key).ok()));
            }
            ends.push(keys.len());
            if keys.len() >= CONCURRENT_LOADS_MAX {
                break;
            }
        }

        let loaded = self.node.read_through().load(&keys, self.request()).await;
        for (key, loaded) in keys.into_iter().zip(&loaded) {
            if let Ok(uncached @ (LoadedKey::Uncached(..) | LoadedKey::Bypassed(_))) = loaded {
                self.uncached.get_or_insert_default().insert(key, uncached.clone());
            }
        }

        // Only the commands before the first one with a failed load can be executed.
        let failed = loaded.iter().position(Result::is_err);
        match failed.map(|failed| ends.partition_point(|end| *end <= failed)) {
            Some(0) => Err(loaded.into_iter().find_map(Result::err).map_or(Value::Null, Value::from)),
            Some(before) => Ok(before),
            None => Ok(ends.len()),
        }
    }

    /// Returns whether a key of the current commands was fetched directly from the origin, because its
    /// group is unavailable.
    pub(super) fn has_bypassed(&self) -> bool {
        self.uncached
            .as_ref()
            .is_some_and(|all| all.values().any(|loaded| matches!(loaded, LoadedKey::Bypassed(_))))
    }

    /// Reads only those keys from the cache that the origin has not served.
    pub(super) async fn read_with_bypassed(&self, reads: &[Read]) -> Vec<quorate_api::error::Result<ReadOk>> {
        let read =
            async |read: &Read| match self.uncached.as_ref().and_then(|all| all.get(&read.key)?.bypassed()) {
                Some(found) => Ok(found),
                None => self.node.read(read.clone(), self.request()).await,
            };
        join_all(reads.iter().map(read)).await
    }

    /// Fills in the values that the origin forbids caching, as the results of the reads that missed.
    pub(super) fn complete_uncached(&self, reads: &[Read], found: &mut [quorate_api::error::Result<ReadOk>]) {
        let Some(uncached) = &self.uncached else { return };
        for (read, found) in reads.iter().zip(found) {
            if let (Some(value), Ok(found)) = (uncached.get(&read.key), found) {
                value.clone().complete(found);
            }
        }
    }

    /// Sends a tracking client invalidations for the uncached values. They are not stored, so no write would
    /// ever invalidate them.
    pub(super) fn invalidate_uncached(&mut self, out: &mut BytesMut) {
        if let Some(uncached) = self.uncached.as_ref().filter(|_| self.session.tracking.is_some()) {
            let keys = uncached.keys().map(|key| Bytes::copy_from_slice(key.user_key())).collect();
            self.session.write_push(PushMessage::Invalidation(Some(keys)), &self.shared.broker, out);
        }
    }
}

fn reads_through(frame: &Frame) -> bool {
    command_table::find(&frame[0]).is_some_and(|entry| entry.spec.has(Property::ReadThrough))
}
