//! The state of one connection: its protocol, its consistency and its transaction. This module knows neither
//! the socket nor the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};
use quorate_state::command::Condition;
use quorate_base::key::{DEFAULT_NAMESPACE, Key, NUMBERED_NAMESPACES, NamespaceId};

use crate::blocking::BlockedCommand;
use crate::clients::RespClient;
use quorate_redis::protocol::encode;
use quorate_redis::protocol::encode::RespVersion;
use crate::acl::channels::may_subscribe;
use crate::pubsub::{Hub, PushedMessage, Subscriptions};
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::Context;
use crate::command_table::What;
use crate::tracking::session::{Tracking, invalidation};
use quorate_redis::protocol::Value;
use quorate_net::auth::{Caller, Grant};
use quorate_common::client_memory::MemoryCharge;
use quorate_util::clock;
use quorate_common::config::{Config, Consistency};
use quorate_common::limits::{RESP_BATCH_COMMANDS_MAX, RESP_QUEUED_BYTES_MAX, RESP_QUEUED_COMMANDS_MAX};
use quorate_util::random;

/// The kind of listener that accepted a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Face {
    /// Looks like a single Redis server: any node answers for any key.
    Plain,
    /// Looks like a node of a Redis Cluster, which sends clients to the leader of a slot.
    Cluster,
}

/// Which answers a connection wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All.
    On,
    /// None.
    Off,
    /// All except the next.
    SkipNext,
}

/// The user of a client that has not authenticated. The name also fits every token, because clients send it
/// when they are configured with a password only.
pub(crate) const USER_DEFAULT: &str = "default";

/// The memory that a stored argument takes besides its bytes: its handle, and what the allocator adds.
pub(crate) const ARGUMENT_BYTES: usize = size_of::<Bytes>() + 32;

/// Keys, each with a condition that holds until somebody changes the key.
pub(crate) type Watched = Vec<(Key, Condition)>;

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct QueuedCommands {
    /// The commands, with their names.
    pub(crate) frames: Vec<Frame>,
    /// The bytes that the commands take.
    bytes: usize,
    /// Whether a command was refused, so that `EXEC` will be refused too.
    pub(crate) spoilt: bool,
    /// The namespace that a queued `SELECT` chooses for the commands behind it.
    pub(crate) namespace: Option<NamespaceId>,
}

impl QueuedCommands {
    /// Adds a command, or returns the error that answers it if there is no room. A transaction that `EXEC`
    /// will refuse keeps no more commands.
    ///
    /// The queue keeps copies: an argument may share the buffer it was read into, which can be many times as
    /// large.
    pub(crate) fn push(&mut self, frame: &[Bytes]) -> Result<(), Value> {
        if self.spoilt {
            return Ok(());
        }
        self.bytes += frame.iter().map(|argument| argument.len() + ARGUMENT_BYTES).sum::<usize>();
        if self.frames.len() >= RESP_QUEUED_COMMANDS_MAX || self.bytes > RESP_QUEUED_BYTES_MAX {
            return Err(Value::err("too many commands are queued in this transaction"));
        }
        self.frames.push(frame.iter().map(|argument| Bytes::copy_from_slice(argument)).collect());
        Ok(())
    }
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// The part of the state that other connections can see.
    pub(crate) client: Arc<RespClient>,
    /// The kind of listener that accepted the connection.
    pub(crate) face: Face,
    /// The namespace that the connection works in: a database of the Redis protocol.
    pub(crate) namespace: NamespaceId,
    /// The protocol version that the connection speaks.
    pub(crate) protocol: RespVersion,
    /// Which answers the client wants.
    pub(crate) replies: ReplyMode,
    /// The consistency of its reads.
    pub(crate) consistency: Consistency,
    /// Whether the client reads from replicas (`READONLY`).
    pub(crate) readonly: bool,
    /// The transaction, if one has begun.
    pub(crate) queue: Option<QueuedCommands>,
    /// The keys that the client watches.
    pub(crate) watched: Watched,
    /// The rights of the client's token. `None` if the client has not authenticated.
    pub(crate) grant: Option<Arc<Grant>>,
    /// The number of commands so far.
    pub(crate) commands: u64,
    /// Replies to pipelined writes that were executed before an earlier write to another group, by command number. This
    /// happens when the replies of a batch reach their limit.
    pub(crate) executed_ahead: BTreeMap<u64, Value>,
    /// Whether the connection ends once its answers are sent.
    pub(crate) closing: bool,
    /// The command that waits for something to take. No other one is carried out meanwhile.
    pub(crate) blocked: Option<BlockedCommand>,
    /// What the connection hears. `None` if it has no subscriptions.
    pub(crate) subscriptions: Option<Subscriptions>,
    /// What the client tracks. Its mailbox is that of `subscriptions`.
    pub(crate) tracking: Option<Tracking>,
    /// Whether a write was answered early (`async`) that no `WAIT` has reported.
    pub(crate) wrote_early: bool,
    /// Whether the client has used `WAIT`. It gets no early answers then.
    pub(crate) counts_replicas: bool,
    /// The most commands in the next run. It is lowered while replies are large, so that fewer reads are repeated.
    pub(crate) run_commands_max: usize,
    /// The peak size of the reply buffer since it was allocated.
    pub(crate) output_charge: MemoryCharge,
    /// The memory of the transaction, the watched keys, the subscriptions and the tracking prefixes.
    state_charge: MemoryCharge,
    /// The number of watched keys when their memory was last computed, and that memory in bytes.
    watched_size: (usize, usize),
    /// The same for `executed_ahead`.
    executed_size: (usize, usize),
    requires_token: bool,
    value_bytes_max: usize,
    consistency_default: Consistency,
}

impl Session {
    /// Creates the state of a new connection.
    pub(crate) fn new(client: Arc<RespClient>, face: Face, config: &Config) -> Self {
        *client.caller.lock() = (!config.auth).then_some(Caller::Trusted);
        Self {
            run_commands_max: RESP_BATCH_COMMANDS_MAX,
            output_charge: client.account.buffer(),
            state_charge: client.account.buffer(),
            watched_size: (0, 0),
            executed_size: (0, 0),
            requires_token: config.auth,
            client,
            face,
            namespace: DEFAULT_NAMESPACE,
            protocol: RespVersion::default(),
            replies: ReplyMode::On,
            consistency: config.resp_consistency,
            readonly: false,
            queue: None,
            watched: Vec::new(),
            grant: None,
            commands: 0,
            executed_ahead: BTreeMap::new(),
            closing: false,
            blocked: None,
            subscriptions: None,
            tracking: None,
            wrote_early: false,
            counts_replicas: false,
            value_bytes_max: config.value_max,
            consistency_default: config.resp_consistency,
        }
    }

    /// Returns the context in which commands are planned and answered now.
    pub(crate) fn context(&self) -> Context {
        let (namespace, value_bytes_max) = (self.namespace, self.value_bytes_max);
        let databases = match self.face {
            Face::Plain => NUMBERED_NAMESPACES,
            Face::Cluster => 1,
        };
        let (wall_ms, chance) = (clock::wall_ms(), random::bits64());
        Context { namespace, databases, value_bytes_max, wall_ms, chance }
    }

    /// Lets the connection work in another namespace.
    pub(crate) fn select(&mut self, namespace: NamespaceId) {
        self.namespace = namespace;
        self.client.database.store(namespace, Relaxed);
    }

    /// Returns the consistency that applies to reads now.
    pub(crate) fn read_consistency(&self) -> Consistency {
        let replica = self.readonly && self.face == Face::Cluster;
        match if replica { Consistency::Local } else { self.consistency } {
            // Another node's replica may not know a change yet of which the client was told already.
            Consistency::Local if self.tracking.is_some() => Consistency::Linearizable,
            consistency => consistency,
        }
    }

    /// Writes an answer, if the client wants it.
    pub(crate) fn answer(&mut self, value: &Value, out: &mut BytesMut) {
        match self.replies {
            // Nobody waits for these, and so nobody can do without them.
            _ if value.is_push() => encode::put(out, value, self.protocol),
            ReplyMode::On => encode::put(out, value, self.protocol),
            ReplyMode::Off => {}
            ReplyMode::SkipNext => self.replies = ReplyMode::On,
        }
    }

    /// Writes a message that came for the connection, if it is to hear that.
    pub(crate) fn hear(&mut self, message: PushedMessage, hub: &Hub, out: &mut BytesMut) {
        let value = match message {
            PushedMessage::Published(message) => Some(message.to_value()),
            PushedMessage::Redirected(keys) => Some(invalidation(keys, self.protocol)),
            PushedMessage::Changed(keys) => self
                .tracking
                .as_ref()
                .and_then(|tracking| tracking.tell(keys, &self.client, self.protocol, hub)),
        };
        if let Some(value) = value {
            encode::put(out, &value, self.protocol);
        }
    }

    /// Writes the messages that are queued for the connection now.
    pub(crate) fn write_queued_messages(&mut self, hub: &Hub, out: &mut BytesMut) {
        for _ in 0..self.subscriptions.as_ref().map_or(0, Subscriptions::queued) {
            let Some(message) = self.subscriptions.as_mut().and_then(Subscriptions::try_next) else { return };
            self.hear(message, hub, out);
            if !self.reserve_output(out.len()) {
                return;
            }
        }
    }

    /// Charges a reply buffer of this size. Returns `false` if the client is evicted: its replies will not be sent.
    pub(crate) fn reserve_output(&mut self, bytes: usize) -> bool {
        self.output_charge.grow_to(bytes);
        !self.client.account.is_evicted()
    }

    /// Charges the memory that the session keeps between commands.
    pub(crate) fn charge_state(&mut self) {
        if self.watched_size.0 != self.watched.len() {
            let bytes = self.watched.iter().map(|(key, _)| key.as_bytes().len() + ARGUMENT_BYTES).sum();
            self.watched_size = (self.watched.len(), bytes);
        }
        let executed = self.executed_ahead.len();
        // Summing after each of these replies is sent would take quadratic time.
        if executed == 0 || executed > self.executed_size.0 {
            self.executed_size.1 = self.executed_ahead.values().map(Value::bytes).sum();
        }
        self.executed_size.0 = executed;
        let queued = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        let subscribed = self.subscriptions.as_ref().map_or(0, Subscriptions::bytes);
        let prefixes = self.tracking.as_ref().map_or(0, |tracking| tracking.prefix_bytes);
        self.state_charge.set(queued + self.watched_size.1 + self.executed_size.1 + subscribed + prefixes);
    }

    /// Changes the protocol version.
    pub(crate) fn speak(&mut self, protocol: RespVersion) {
        self.protocol = protocol;
        self.client.protocol.store(protocol.number(), Relaxed);
    }

    /// Begins a transaction.
    pub(crate) fn begin(&mut self) {
        self.queue = Some(QueuedCommands::default());
        self.show_queue();
    }

    /// Ends the transaction, if there is one. Returns its commands and the keys watched for it, which the
    /// session forgets.
    pub(crate) fn end_transaction(&mut self) -> Option<(QueuedCommands, Watched)> {
        let queue = self.queue.take()?;
        self.show_queue();
        Some((queue, std::mem::take(&mut self.watched)))
    }

    /// Makes `EXEC` refuse the transaction, if there is one, because one of its commands was refused.
    pub(crate) fn spoil_transaction(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.spoilt = true;
        }
    }

    /// Notes that a command is refused, and would not be a moment later. If the commands behind it rely on it, the
    /// connection ends: otherwise they might be carried out outside of their transaction, or in another database.
    pub(crate) fn refuse_for_now(&mut self, what: Option<What>) {
        self.closing |= matches!(what, Some(What::Server(server)) if server.changes_connection());
    }

    /// Publishes the number of queued commands, which `CLIENT LIST` shows.
    pub(crate) fn show_queue(&self) {
        let queued = self.queue.as_ref().map_or(-1, |queue| queue.frames.len() as i64);
        self.client.queued.store(queued, Relaxed);
    }

    /// Returns whether the client can tell messages from answers only if it asks for nothing else: version 2 of the protocol
    /// has one form for both.
    pub(crate) fn only_hears(&self) -> bool {
        let hears = self.subscriptions.as_ref().is_some_and(|subscriptions| !subscriptions.are_none());
        hears && self.protocol == RespVersion::Resp2
    }

    /// Returns the name of the connection's user.
    pub(crate) fn user(&self) -> &str {
        self.grant.as_ref().map_or(USER_DEFAULT, |grant| &grant.user)
    }

    /// Gives the connection the rights of a token. The connection closes if the token has other rules than its previous
    /// one and it tracks keys, or has a subscription that the new rules do not allow.
    pub(crate) fn sign_in(&mut self, grant: Arc<Grant>) {
        let caller = Caller::Granted(grant.clone());
        if !self.client.may(|before| before.rules() == caller.rules()) {
            let is_allowed =
                |topics: &Subscriptions| topics.all(|kind, name| may_subscribe(&caller, kind, name));
            if self.tracking.is_some() || !self.subscriptions.as_ref().is_none_or(is_allowed) {
                (self.tracking, self.subscriptions, self.closing) = (None, None, true);
            }
        }
        *self.client.caller.lock() = Some(caller);
        *self.client.user.lock() = Bytes::from(grant.user.clone());
        self.grant = Some(grant);
    }

    /// Takes all rights from the connection, and drops its transaction, watched keys and subscriptions.
    pub(crate) fn sign_out(&mut self) {
        self.end_transaction();
        self.watched.clear();
        (self.tracking, self.subscriptions, self.grant) = (None, None, None);
        *self.client.caller.lock() = (!self.requires_token).then_some(Caller::Trusted);
        *self.client.user.lock() = Bytes::from_static(USER_DEFAULT.as_bytes());
    }

    /// Restores the state of a new connection (`RESET`).
    pub(crate) fn reset(&mut self) {
        self.sign_out();
        self.speak(RespVersion::default());
        self.select(DEFAULT_NAMESPACE);
        self.replies = ReplyMode::On;
        self.consistency = self.consistency_default;
        self.readonly = false;
        *self.client.name.lock() = Bytes::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(arguments: usize, len: usize) -> Frame {
        vec![Bytes::from(vec![b'x'; len]); arguments]
    }

    #[test]
    fn a_transaction_has_a_most_of_commands_and_of_bytes() {
        let mut commands = QueuedCommands::default();
        let pushed = (0..=RESP_QUEUED_COMMANDS_MAX).filter(|_| commands.push(&frame(1, 1)).is_ok()).count();
        assert_eq!(pushed, RESP_QUEUED_COMMANDS_MAX);
        for (arguments, len) in [(2, 1 << 20), (1 << 16, 0)] {
            let mut queue = QueuedCommands::default();
            let pushed = (0..1000).take_while(|_| queue.push(&frame(arguments, len)).is_ok()).count();
            assert_eq!(pushed, RESP_QUEUED_BYTES_MAX / (arguments * (len + ARGUMENT_BYTES)));
        }
    }

    #[test]
    fn what_is_queued_keeps_no_larger_buffer_alive() {
        let mut large = BytesMut::from(&[b'x'; 9000][..]);
        let argument = large.split_to(600).freeze();
        let mut queue = QueuedCommands::default();
        queue.push(std::slice::from_ref(&argument)).unwrap();
        assert_ne!(queue.frames[0][0].as_ptr(), argument.as_ptr());
        assert_eq!(queue.frames, [[argument]]);
    }

    #[test]
    fn a_transaction_that_comes_to_nothing_keeps_nothing_more() {
        let mut queue = QueuedCommands { spoilt: true, ..QueuedCommands::default() };
        assert_eq!((queue.push(&frame(1, 1)), queue.frames.len()), (Ok(()), 0));
    }
}
