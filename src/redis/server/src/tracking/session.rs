//! The client-side caching state of one connection (`CLIENT TRACKING`), and its invalidation messages.
//!
//! The executor calls `begin_run` before each *run* (consecutive commands that it executes as one request),
//! which registers their keys with the node's `Tracker`. It then records the version that each reply
//! reflects. After the run, `written_slots` and `take_stale_keys` determine which invalidations must
//! precede and follow the replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::RespVersion;
use quorate_commands::protocol::parse::Frame;
use quorate_node::ReadOk;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_state::command::Reply;
use quorate_state::map::SlotSet;

use super::{AsOf, TrackedAccess, Tracker, WrittenSlots};
use crate::client_registry::RespClient;
use crate::command_table;
use crate::command_table::{CommandEntry, CommandKind, ServerCommand};
use crate::pubsub::{Broker, INVALIDATIONS};

/// Which reads a connection tracks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// Tracks all reads.
    Always,
    /// Tracks only reads that follow `CLIENT CACHING YES`.
    OptIn,
    /// Tracks all reads except those that follow `CLIENT CACHING NO`.
    OptOut,
    /// Tracks no reads: the client receives invalidations for all keys with given prefixes.
    Broadcast,
}

/// The tracking state of a connection. Dropping it unregisters the client.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) tracker: Arc<Tracker>,
    /// The id of the connection's mailbox.
    pub(crate) client_id: u64,
    pub(crate) mode: TrackingMode,
    /// The prefixes of the broadcast mode.
    pub(crate) prefixes: Vec<Bytes>,
    /// The memory that is charged to the client for `prefixes`.
    pub(crate) prefix_bytes: usize,
    /// `NOLOOP`: no invalidations for the client's own writes.
    pub(crate) no_loop: bool,
    /// The `REDIRECT` target, which receives the invalidations instead.
    pub(crate) redirect: Option<Arc<RespClient>>,
    /// The `CLIENT CACHING` choice for the next command.
    pub(crate) caching: Option<bool>,
    /// The keys that the current run reads or writes, each with the position in its history that its first
    /// reply reflects, once that is known.
    in_flight: BTreeMap<Bytes, Option<AsOf>>,
    /// The cached keys that the current run may change.
    written: WrittenKeys,
}

/// The keys in a client's cache that its own commands may change.
#[derive(Debug, Default)]
enum WrittenKeys {
    /// The commands do not write, or the client wants no invalidations for its own writes.
    #[default]
    None,
    /// The client's commands may change these cached keys and no others.
    Some(Vec<Key>),
    /// The commands may change keys that they do not name.
    Any,
}

impl Tracking {
    pub(crate) fn new(tracker: &Arc<Tracker>, client_id: u64, mode: TrackingMode) -> Self {
        Self {
            tracker: tracker.clone(),
            client_id,
            mode,
            prefixes: Vec::new(),
            prefix_bytes: 0,
            no_loop: false,
            redirect: None,
            caching: None,
            in_flight: BTreeMap::new(),
            written: WrittenKeys::default(),
        }
    }

    /// Records the keys of the next run, and returns how many commands of `frames` the run may execute.
    /// `queued` are the commands of an open transaction.
    pub(crate) fn begin_run(&mut self, frames: &[Frame], queued: Option<&[Frame]>) -> usize {
        let first = frames.first().and_then(|frame| command_table::find(&frame[0]));
        let (commands, count) = match (queued, first.map(|entry| entry.kind)) {
            (Some(queued), Some(CommandKind::Server(ServerCommand::Exec))) => (queued, 1),
            (Some(_), _) => return frames.len(),
            (None, None | Some(CommandKind::Server(ServerCommand::Client | ServerCommand::Multi))) => {
                return 1;
            }
            // `CLIENT CACHING` applies to one command.
            (None, _) if self.caching.is_some() => (&frames[..1], 1),
            (None, _) => {
                let joins = |frame: &&Frame| {
                    first
                        .zip(command_table::find(&frame[0]))
                        .is_some_and(|(first, next)| are_batched(first, next))
                };
                let count = 1 + frames[1..].iter().take_while(joins).count();
                (&frames[..count], count)
            }
        };

        let tracks_reads = match self.mode {
            TrackingMode::Always => true,
            TrackingMode::OptIn => self.caching == Some(true),
            TrackingMode::OptOut => self.caching != Some(false),
            // A transaction may read a key and then change it. That needs an invalidation after the reply.
            TrackingMode::Broadcast => queued.is_some() && !self.no_loop,
        };
        self.caching = None;

        let commands = commands.iter().filter_map(|frame| {
            Some((
                command_table::find(&frame[0]).filter(|entry| entry.spec.accepts_arity(frame.len()))?,
                frame,
            ))
        });
        for (entry, frame) in commands.clone() {
            self.record_keys(entry, frame, tracks_reads);
        }
        if !self.no_loop {
            for (entry, frame) in commands {
                self.record_writes(entry, frame);
            }
        }

        count
    }

    fn record_keys(&mut self, entry: &CommandEntry, frame: &Frame, tracks_reads: bool) {
        let access = match entry.kind {
            CommandKind::Server(server) if !matches!(server, ServerCommand::Eval(_)) => return,
            _ if entry.spec.writes() && self.no_loop => TrackedAccess::SilentWrite,
            _ if !entry.spec.writes() && tracks_reads => TrackedAccess::Read,
            _ => return,
        };
        for key in command_table::keys(entry.spec, frame) {
            if self.tracker.begin_access(self.client_id, key, access) {
                self.in_flight.insert(Bytes::copy_from_slice(key), None);
            }
        }
    }

    /// Records the cached keys that a command may change. Every argument counts as a key, because the key
    /// positions of a command omit destinations such as that of `SORT … STORE`.
    fn record_writes(&mut self, entry: &CommandEntry, frame: &Frame) {
        let names_its_keys = match entry.kind {
            _ if entry.spec.has(Property::WritesAnyKey) => false,
            CommandKind::Data(_) if entry.spec.writes() => entry.spec.keys.first != 0,
            _ => return,
        };
        if !names_its_keys {
            self.written = WrittenKeys::Any;
        } else if matches!(self.written, WrittenKeys::None) {
            self.written = WrittenKeys::Some(Vec::new());
        }
        if let WrittenKeys::Some(keys) = &mut self.written {
            let cached = frame[1..].iter().filter(|name| self.tracker.is_tracked(self.client_id, name));
            // The group of a key does not depend on its namespace.
            keys.extend(cached.filter_map(|name| Key::new(DEFAULT_NAMESPACE, name).ok()));
        }
    }

    /// Returns the slots in which the run may have changed cached keys, or `None` if it has no writes to
    /// report.
    pub(crate) fn written_slots(&mut self, node: &ClusterNode) -> Option<WrittenSlots> {
        match std::mem::take(&mut self.written) {
            WrittenKeys::None => None,
            WrittenKeys::Some(keys) if keys.is_empty() => Some(WrittenSlots::default()),
            WrittenKeys::Some(keys) => Some(WrittenSlots {
                slots: keys.iter().map(Key::slot).collect(),
                groups: keys.iter().filter_map(|key| node.group_of(key).ok()).collect(),
            }),
            WrittenKeys::Any => {
                Some(WrittenSlots { slots: SlotSet::all(), groups: node.data_groups().into_iter().collect() })
            }
        }
    }

    pub(crate) fn record_read(&mut self, key: &Key, found: &ReadOk) {
        self.record_reply(key, AsOf::read(found));
    }

    fn record_reply(&mut self, key: &Key, as_of: AsOf) {
        if let Some(first) = self.in_flight.get_mut(key.user_key()) {
            first.get_or_insert(as_of);
        }
    }

    pub(crate) fn record_versions<'a>(
        &mut self,
        replies: impl Iterator<Item = (Option<&'a Key>, &'a Reply)>,
    ) {
        for (key, reply) in replies {
            if let Some(key) = key {
                // Record version 0 for a read that found nothing. Otherwise the version of a later write in
                // the run would be taken for that of the first reply.
                self.record_reply(key, AsOf::version(version_of(reply).unwrap_or(0)));
            }
        }
    }

    /// Finishes the run's key accesses, and returns the keys that changed after their replies were produced.
    pub(crate) fn take_stale_keys(&mut self) -> Vec<Bytes> {
        let in_flight = std::mem::take(&mut self.in_flight).into_iter();
        // A reply without a version is treated as older than any change.
        let stale = in_flight.filter(|(key, as_of)| {
            self.tracker.finish_access(self.client_id, key, as_of.unwrap_or_default())
        });
        stale.map(|(key, _)| key).collect()
    }

    /// Returns the invalidation message for `keys` (`None` for all keys), or forwards it to the redirect
    /// target.
    pub(crate) fn route_invalidation(
        &self,
        keys: Option<Vec<Bytes>>,
        client: &RespClient,
        protocol: RespVersion,
        broker: &Broker,
    ) -> Option<Value> {
        match &self.redirect {
            None if protocol == RespVersion::Resp3 => Some(invalidation(keys, protocol)),
            // RESP2 has no push messages.
            None => None,
            Some(redirect) if redirect.has_permissions_of(client) && broker.redirect(redirect, keys) => None,
            Some(redirect) => {
                let broken =
                    Value::Push(vec![Value::text("tracking-redir-broken"), Value::count(redirect.id)]);
                (protocol == RespVersion::Resp3).then_some(broken)
            }
        }
    }
}

/// Returns whether two commands can be batched: both read data, both write data, or both call scripts.
fn are_batched(first: &CommandEntry, next: &CommandEntry) -> bool {
    match (first.kind, next.kind) {
        (CommandKind::Data(_), CommandKind::Data(_)) => first.spec.writes() == next.spec.writes(),
        (CommandKind::Server(ServerCommand::Eval(_)), CommandKind::Server(ServerCommand::Eval(_))) => true,
        _ => false,
    }
}

/// Returns the version of the key that was read or written, if the reply has it.
fn version_of(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Written(written) => Some(written.version),
        Reply::Deleted { version, .. } => Some(*version),
        Reply::Found(Some(entry)) => Some(entry.version),
        _ => None,
    }
}

pub(crate) fn invalidation(keys: Option<Vec<Bytes>>, protocol: RespVersion) -> Value {
    let array = |keys: Vec<Bytes>| Value::Array(keys.into_iter().map(Value::Bulk).collect());
    let keys = keys.map_or(Value::NullArray, array);
    Value::Push(match protocol {
        RespVersion::Resp3 => vec![Value::text("invalidate"), keys],
        RespVersion::Resp2 => vec![Value::text("message"), Value::text(INVALIDATIONS), keys],
    })
}

impl Drop for Tracking {
    fn drop(&mut self) {
        self.tracker.unregister(self.client_id);
    }
}
