//! What one connection tracks, and how it hears of changes (`CLIENT TRACKING`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_state::command::Reply;
use quorate_base::key::{DEFAULT_NAMESPACE, Key};

use crate::clients::RespClient;
use quorate_redis::protocol::encode::RespVersion;
use crate::pubsub::Hub;
use quorate_redis::protocol::parse::Frame;
use crate::scripting::commands as script;
use crate::server::Server;
use crate::command_table;
use crate::command_table::{Known, What};
use super::{TrackedAccess, Tracker};
use quorate_redis::protocol::Value;
use quorate_node::Node;

/// The channel on which clients hear of changes that track them on another connection.
pub(crate) const INVALIDATIONS: &str = "__redis__:invalidate";

/// Which reads a connection tracks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// All.
    Always,
    /// Those behind `CLIENT CACHING YES`.
    OptIn,
    /// All but those behind `CLIENT CACHING NO`.
    OptOut,
    /// None: it hears of all keys that begin in some way.
    Broadcast,
}

/// What a connection tracks. Dropping it ends that.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) tracker: Arc<Tracker>,
    /// The number of the connection's mailbox.
    pub(crate) number: u64,
    pub(crate) mode: TrackingMode,
    /// The beginnings of keys, for [`TrackingMode::Broadcast`].
    pub(crate) prefixes: Vec<Bytes>,
    /// The memory of the prefixes, in bytes.
    pub(crate) prefix_bytes: usize,
    /// Whether the client does not want to hear of its own changes.
    pub(crate) no_loop: bool,
    /// Who is told in place of this connection.
    pub(crate) redirect: Option<Arc<RespClient>>,
    /// What `CLIENT CACHING` said about the next command.
    pub(crate) caching: Option<bool>,
    /// The keys that the current run reads or writes, each with the version in its first reply.
    asked: BTreeMap<Bytes, Option<u64>>,
    /// The cached keys that the current run may change.
    written: WrittenKeys,
}

/// The keys in a client's cache that its own commands may change.
#[derive(Debug, Default)]
enum WrittenKeys {
    /// The commands do not write, or the client wants no invalidations for its own writes.
    #[default]
    None,
    /// At most these keys.
    Some(Vec<Key>),
    /// Any key.
    Any,
}

impl Tracking {
    pub(crate) fn new(tracker: &Arc<Tracker>, number: u64, mode: TrackingMode) -> Self {
        let (prefixes, prefix_bytes, no_loop, redirect, caching, asked, written) = Default::default();
        Self {
            tracker: tracker.clone(),
            number,
            mode,
            prefixes,
            prefix_bytes,
            no_loop,
            redirect,
            caching,
            asked,
            written,
        }
    }

    /// Records the keys of the next run, and returns the most commands of `frames` that the run may execute. `queued`
    /// are the commands of an open transaction.
    pub(crate) fn begin_run(&mut self, frames: &[Frame], queued: Option<&[Frame]>) -> usize {
        let first = frames.first().and_then(|frame| command_table::find(&frame[0]));
        let (commands, count) = match (queued, first.map(|known| known.what)) {
            (Some(queued), Some(What::Server(Server::Exec))) => (queued, 1),
            (Some(_), _) => return frames.len(),
            (None, None | Some(What::Server(Server::Client | Server::Multi))) => return 1,
            // `CLIENT CACHING` applies to one command.
            (None, _) if self.caching.is_some() => (&frames[..1], 1),
            (None, _) => {
                let joins = |frame: &&Frame| first.zip(command_table::find(&frame[0])).is_some_and(share_a_run);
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
            Some((command_table::find(&frame[0]).filter(|known| known.spec.takes(frame.len()))?, frame))
        });
        for (known, frame) in commands.clone() {
            self.record_keys(known, frame, tracks_reads);
        }
        if !self.no_loop {
            commands.for_each(|(known, frame)| self.record_writes(known, frame));
        }
        count
    }

    fn record_keys(&mut self, known: &Known, frame: &Frame, tracks_reads: bool) {
        let access = match known.what {
            What::Server(server) if !script::is_call(server) => return,
            _ if known.spec.writes() && self.no_loop => TrackedAccess::SilentWrite,
            _ if !known.spec.writes() && tracks_reads => TrackedAccess::Read,
            _ => return,
        };
        for key in command_table::keys(known.spec, frame) {
            if self.tracker.ask(self.number, key, access) {
                self.asked.insert(Bytes::copy_from_slice(key), None);
            }
        }
    }

    /// Records the cached keys that a command may change. Every argument counts as a key, because the key positions of a
    /// command omit destinations such as that of `SORT … STORE`.
    fn record_writes(&mut self, known: &Known, frame: &Frame) {
        let names_its_keys = match known.what {
            What::Data(_) if known.spec.writes() => known.spec.keys.first != 0,
            What::Server(Server::CacheAbsent | Server::CacheOnce | Server::CacheSet) => true,
            What::Server(
                Server::CacheInvalidate
                | Server::Eval
                | Server::Evalsha
                | Server::LockAcquire
                | Server::LockRelease,
            ) => false,
            What::Data(_) | What::Server(_) => return,
        };
        if !names_its_keys {
            self.written = WrittenKeys::Any;
        } else if matches!(self.written, WrittenKeys::None) {
            self.written = WrittenKeys::Some(Vec::new());
        }
        if let WrittenKeys::Some(keys) = &mut self.written {
            let cached = frame[1..].iter().filter(|name| self.tracker.is_tracked(self.number, name));
            // The group of a key does not depend on its namespace.
            keys.extend(cached.filter_map(|name| Key::new(DEFAULT_NAMESPACE, name).ok()));
        }
    }

    /// Returns the groups in which the run may have changed cached keys, or `None` if it has no writes to report.
    pub(crate) fn written_groups(&mut self, node: &Node) -> Option<BTreeSet<GroupId>> {
        match std::mem::take(&mut self.written) {
            WrittenKeys::None => None,
            WrittenKeys::Some(keys) => Some(keys.iter().filter_map(|key| node.group_of(key).ok()).collect()),
            WrittenKeys::Any => Some(node.data_groups().into_iter().collect()),
        }
    }

    /// Notes the version that an answer has of a key.
    pub(crate) fn answer(&mut self, key: &[u8], as_of: u64) {
        if let Some(version) = self.asked.get_mut(key) {
            version.get_or_insert(as_of);
        }
    }

    /// Notes the versions in the replies to commands, each with its key.
    pub(crate) fn answered<'a>(&mut self, replies: impl Iterator<Item = (Option<&'a Key>, &'a Reply)>) {
        for (key, reply) in replies {
            if let Some(key) = key {
                // Otherwise the version of a later write would count for a read that found nothing.
                self.answer(key.user_key(), version_of(reply).unwrap_or(0));
            }
        }
    }

    /// Returns the keys that the client has to forget again, now that all answers are there.
    pub(crate) fn overtaken(&mut self) -> Vec<Bytes> {
        let asked = std::mem::take(&mut self.asked).into_iter();
        // A reply without a version is treated as older than any change.
        let stale =
            asked.filter(|(key, version)| self.tracker.answer(self.number, key, version.unwrap_or(0)));
        stale.map(|(key, _)| key).collect()
    }

    /// Returns what the connection hears of changed keys, or of all. Tells another connection if it is to hear that.
    pub(crate) fn tell(
        &self,
        keys: Option<Vec<Bytes>>,
        client: &RespClient,
        protocol: RespVersion,
        hub: &Hub,
    ) -> Option<Value> {
        match &self.redirect {
            None if protocol == RespVersion::Resp3 => Some(invalidation(keys, protocol)),
            // There is no form for it.
            None => None,
            Some(redirect) if redirect.has_permissions_of(client) && hub.redirect(redirect, keys) => None,
            Some(redirect) => {
                let id = i64::try_from(redirect.id).unwrap_or(i64::MAX);
                let broken = Value::Push(vec![Value::text("tracking-redir-broken"), Value::Int(id)]);
                (protocol == RespVersion::Resp3).then_some(broken)
            }
        }
    }
}

/// Returns whether two commands can be in one run: both read data, both write data, or both call scripts.
fn share_a_run((first, next): (&Known, &Known)) -> bool {
    match (first.what, next.what) {
        (What::Data(_), What::Data(_)) => first.spec.writes() == next.spec.writes(),
        (What::Server(first), What::Server(next)) => script::is_call(first) && script::is_call(next),
        _ => false,
    }
}

/// Returns the version of the key that was read or written, if the reply says it.
pub(crate) fn version_of(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Written(written) => Some(written.version),
        Reply::Deleted { version, .. } => Some(*version),
        Reply::Found(Some(entry)) => Some(entry.version),
        _ => None,
    }
}

/// Returns the message that these keys have changed, or all.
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
        self.tracker.leave(self.number);
    }
}
