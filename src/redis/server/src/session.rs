//! Per-connection state: protocol version, database, consistency level, transaction, subscriptions and
//! credentials. It is independent of the socket and the cluster.
//!
//! Several fields refer to a *run*: consecutive commands that the executor sends to the node as one
//! request. The `*_charge` fields count memory towards the node's limit for all clients. If that is
//! exceeded, the clients that use the most are *evicted*, which disconnects them.

mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_auth::Caller;
use quorate_commands::errors;
use quorate_commands::plan::Context;
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::encode::RespVersion;
use quorate_commands::protocol::parse::Frame;
use quorate_commands::protocol::{Value, encode};
use quorate_config::{Config, Consistency};
use quorate_node::routing::Ending;
use quorate_node::{Node, RequestContext, Requesters};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key, NamespaceId};
use quorate_runtime::client_memory::MemoryCharge;
use quorate_runtime::{clock, random};
use quorate_state::command::Condition;
use quorate_telemetry::trace::SlowRequest;
use quorate_transport::admission::Ticket;
use tokio::time::Instant;

use self::writes::Writes;
use crate::arguments::{ARGUMENT_BYTES, detach_argument};
use crate::blocking::BlockedCommand;
use crate::client_registry::RespClient;
use crate::command_table::CommandEntry;
use crate::large_reply::LargeReply;
use crate::limits::{RESP_BATCH_COMMANDS_MAX, RESP_QUEUED_BYTES_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX};
use crate::pubsub::{Broker, PublishedMessage, PushMessage, Subscriptions};
use crate::slot_maps::ClientMap;
use crate::tracking::session::{Tracking, invalidation};

pub(crate) use crate::client_registry::ListenerKind;

/// The `CLIENT REPLY` mode of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    SkipNext,
}

/// How a connection's replies are written, and what remains of the last one.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    mode: ReplyMode,
    /// Whether the errors of unavailable groups are translated for clients that do not know Redis Cluster.
    pub(crate) translates_errors: bool,
    /// Whether a large reply may be left in `rest`, for the connection to send after the run. A session for
    /// an HTTP request needs all replies at once.
    pub(crate) may_stream: bool,
    /// The rest of the run's last reply.
    pub(crate) rest: Option<Box<LargeReply>>,
    /// The slow log entry of the run that left `rest`, and its duration so far. It is not logged yet,
    /// because the time for encoding the rest counts too.
    pub(crate) streamed_request: Option<Box<(SlowRequest, Duration)>>,
}

impl Replies {
    /// Returns whether `CLIENT REPLY` allows the next reply.
    pub(crate) fn are_on(&self) -> bool {
        self.mode == ReplyMode::On
    }

    pub(crate) fn set_mode(&mut self, mode: ReplyMode) {
        // As in Redis, `SKIP` has no effect while replies are off.
        if (self.mode, mode) != (ReplyMode::Off, ReplyMode::SkipNext) {
            self.mode = mode;
        }
    }
}

/// What a connection's earlier runs have shown about the commands that may share its next one.
#[derive(Debug)]
pub(crate) struct RunLimits {
    /// The maximum number of commands in the next run. It is lowered while replies are large, so that fewer
    /// reads are repeated, and while memory or disk is full, so that a refused write does not fail other
    /// commands.
    pub(crate) commands_max: usize,
    /// Whether this client's reads are kept out of the Raft log, where every replica would store their
    /// replies. It is set when a read among writes has had a large reply, and cleared after a run whose
    /// reads are all small.
    pub(crate) has_large_reads: bool,
}

impl RunLimits {
    /// Doubles `commands_max` again after each run that reaches it.
    #[inline]
    pub(crate) fn record_run(&mut self, commands: usize) {
        if commands == self.commands_max {
            self.commands_max = (2 * commands).min(RESP_BATCH_COMMANDS_MAX);
        }
    }
}

/// Watched keys, each with a condition that fails once the key changes.
pub(crate) type Watched = Vec<(Key, Condition)>;

/// The keys that a connection watches.
#[derive(Debug, Default)]
pub(crate) struct WatchedKeys {
    conditions: BTreeMap<Key, Condition>,
    bytes: usize,
}

impl WatchedKeys {
    /// Returns the memory that a watched key uses.
    pub(crate) fn bytes_of(key: &Key) -> usize {
        key.as_bytes().len() + ARGUMENT_BYTES
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.conditions.contains_key(key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.conditions.keys()
    }

    /// Adds a key that is not watched yet.
    pub(crate) fn insert(&mut self, key: Key, unchanged: Condition) {
        self.bytes += Self::bytes_of(&key);
        self.conditions.insert(key, unchanged);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct QueuedCommands {
    /// Whether a `CACHE.INVALIDATE` is queued.
    pub(crate) has_invalidation: bool,
    /// Whether a script is queued, or a command that may be audited.
    pub(crate) may_be_audited: bool,
    /// The queued commands, each as its name and arguments.
    pub(crate) frames: Vec<Frame>,
    bytes: usize,
    /// Whether a command was rejected, so that `EXEC` will abort.
    pub(crate) is_aborted: bool,
    /// Whether the rules of the client's user have changed since a command was queued.
    pub(crate) has_new_rules: bool,
    /// The namespace chosen by a queued `SELECT`, for the commands after it.
    pub(crate) namespace: Option<NamespaceId>,
}

impl QueuedCommands {
    /// Queues a command, or returns an error if the queue is full. An aborted transaction discards further
    /// commands.
    pub(crate) fn push(&mut self, frame: &[Bytes]) -> Result<(), Value> {
        if self.is_aborted {
            return Ok(());
        }
        self.bytes += frame.iter().map(|argument| argument.len() + ARGUMENT_BYTES).sum::<usize>();
        if self.bytes > RESP_QUEUED_BYTES_MAX {
            return Err(Value::err(format_args!(
                "the transaction is too large: its commands have {} bytes, and the limit is {RESP_QUEUED_BYTES_MAX}; \
                 split it",
                self.bytes
            )));
        }
        self.frames.push(frame.iter().map(detach_argument).collect());
        Ok(())
    }
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// The part of the session state that other connections can see, as in `CLIENT LIST`.
    pub(crate) client: Arc<RespClient>,
    /// For whom the commands are executed: that client, or the HTTP request that the session serves.
    pub(crate) requesters: Requesters,
    pub(crate) listener_kind: ListenerKind,
    /// The selected namespace, which Redis clients see as a database.
    pub(crate) namespace: NamespaceId,
    pub(crate) protocol: RespVersion,
    pub(crate) consistency: Consistency,
    /// Whether the client reads from replicas (`READONLY`).
    pub(crate) readonly: bool,
    /// The age of the client's slot map, for a connection to the cluster port.
    pub(crate) slot_map: Option<Arc<ClientMap>>,
    pub(crate) queue: Option<QueuedCommands>,
    pub(crate) watched: WatchedKeys,
    /// The client's user, or `None` if the client has not authenticated.
    pub(crate) caller: Option<Caller>,
    /// The connection's claim on its listener's limit. A session for an HTTP request has none.
    pub(crate) ticket: Option<Ticket>,
    /// The number of commands that the connection has processed.
    pub(crate) commands: u64,
    /// Set if the current pipeline is refused because it needs a group without a quorum: the error that its
    /// data commands get.
    pub(crate) batch_refusal: Option<Box<Value>>,
    /// The blocked command, if any. No other command is executed meanwhile.
    pub(crate) blocked: Option<BlockedCommand>,
    pub(crate) replies: Replies,
    pub(crate) subscriptions: Option<Subscriptions>,
    /// The state of `CLIENT TRACKING`. It uses the mailbox of `subscriptions`.
    pub(crate) tracking: Option<Tracking>,
    pub(crate) writes: Writes,
    pub(crate) run_limits: RunLimits,
    /// The peak size of the reply buffer since it was allocated.
    pub(crate) output_charge: MemoryCharge,
    /// The values that the commands of the current run have decoded from their arguments.
    pub(crate) decoded_charge: MemoryCharge,
    /// The memory of the transaction, the watched keys, the subscriptions and the tracking prefixes.
    state_charge: MemoryCharge,
    /// The random seed of the last command.
    seed: u64,
    /// The largest value that a command may write (`--value-max`).
    value_bytes_max: usize,
}

impl Session {
    pub(crate) fn new(client: Arc<RespClient>, listener_kind: ListenerKind, config: &Config) -> Self {
        Self {
            output_charge: client.account.buffer(),
            decoded_charge: client.account.buffer(),
            state_charge: client.account.buffer(),
            seed: random::bits64(),
            requesters: Requesters::of(client.presence.clone()),
            client,
            listener_kind,
            namespace: DEFAULT_NAMESPACE,
            protocol: RespVersion::default(),
            replies: Replies {
                translates_errors: listener_kind == ListenerKind::Standalone,
                ..Replies::default()
            },
            consistency: config.resp_consistency,
            readonly: false,
            slot_map: None,
            queue: None,
            watched: WatchedKeys::default(),
            caller: None,
            ticket: None,
            commands: 0,
            batch_refusal: None,
            blocked: None,
            subscriptions: None,
            tracking: None,
            writes: Writes::default(),
            run_limits: RunLimits { commands_max: RESP_BATCH_COMMANDS_MAX, has_large_reads: false },
            value_bytes_max: config.value_max,
        }
    }

    /// Returns the context of a request to the node that begins now.
    pub(crate) fn request(&self, node: &Node) -> RequestContext<'_> {
        self.requesters.until(Instant::now() + node.request_timeout())
    }

    /// Returns the context of the next commands. `databases` is the number of databases in the cluster.
    pub(crate) fn context(&self, databases: NamespaceId) -> Context {
        let namespace = self.namespace;
        let value_bytes_max = self.value_bytes_max;
        let databases = match self.listener_kind {
            ListenerKind::Standalone => databases,
            ListenerKind::Cluster => 1,
        };
        let wall_ms = clock::wall_ms();
        let seed = self.seed;
        let caller = self.caller.as_ref().map_or(0, |caller| caller.id());
        Context { namespace, databases, value_bytes_max, wall_ms, seed, caller }
    }

    /// Returns the random seed of the next command. Seeds only select random elements, as in `SPOP`, so a
    /// linear congruential generator (Knuth's MMIX) suffices.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.seed
    }

    /// Closes the connection after the current command's reply.
    pub(crate) fn quit(&self) {
        self.client.presence.record(Ending::Quit);
    }

    pub(crate) fn has_quit(&self) -> bool {
        self.client.presence.has(Ending::Quit)
    }

    pub(crate) fn select(&mut self, namespace: NamespaceId) {
        if namespace != self.namespace {
            self.writes.leave_namespace();
        }
        self.namespace = namespace;
        self.client.database.store(namespace, Relaxed);
    }

    /// Returns the consistency level of the next read. After `READONLY` on the cluster port, reads are
    /// local, as on a Redis replica.
    pub(crate) fn read_consistency(&self) -> Consistency {
        let replica = self.readonly && self.listener_kind == ListenerKind::Cluster;
        match if replica { Consistency::Local } else { self.consistency } {
            // A stale read could return a value for which the client has already received an invalidation.
            Consistency::Local if self.tracking.is_some() => Consistency::Linearizable,
            consistency => consistency,
        }
    }

    pub(crate) fn write_reply(&mut self, value: &Value, out: &mut BytesMut) {
        match self.replies.mode {
            // Push messages are not replies, so `CLIENT REPLY` does not suppress them.
            _ if value.is_push() => encode::put(out, value, self.protocol),
            ReplyMode::On => match value {
                Value::Error(error) if self.replies.translates_errors => self.write_error(error, value, out),
                _ => encode::put(out, value, self.protocol),
            },
            ReplyMode::Off => {}
            ReplyMode::SkipNext => self.replies.mode = ReplyMode::On,
        }
    }

    /// Writes an error reply in a form that standalone clients recover from. An error inside the reply to
    /// `EXEC` must not be translated: the transaction has committed, and a client would repeat it.
    fn write_error(&mut self, error: &str, reply: &Value, out: &mut BytesMut) {
        if errors::is_unconfirmed(error) {
            // Clients know only one way to learn that an outcome is unknown: the connection closes. They
            // match replies to commands by position, so the rest of the run gets no replies either.
            tracing::debug!(addr = %self.client.addr, error, "closing a Redis connection: unknown outcome");
            self.replies.mode = ReplyMode::Off;
            self.quit();
        } else {
            encode::put(out, errors::as_loading(error).as_ref().unwrap_or(reply), self.protocol);
        }
    }

    /// Writes a push message, unless it is redirected or no longer applies.
    pub(crate) fn write_push(&mut self, message: PushMessage, broker: &Broker, out: &mut BytesMut) {
        let value = match message {
            PushMessage::Published(message) => Some(message.to_value()),
            PushMessage::Monitored(line) => Some(Value::Encoded(line)),
            PushMessage::RedirectedInvalidation(keys) => Some(invalidation(keys, self.protocol)),
            PushMessage::Invalidation(keys) => self
                .tracking
                .as_ref()
                .and_then(|tracking| tracking.route_invalidation(keys, &self.client, self.protocol, broker)),
        };
        if let Some(value) = value {
            encode::put(out, &value, self.protocol);
        }
    }

    /// Writes a message and those that are queued behind it, so that one system call sends them all. It
    /// stops when `out` is full, and at a message that must be sent in chunks, which it returns.
    pub(crate) fn write_burst(
        &mut self,
        first: PushMessage,
        broker: &Broker,
        out: &mut BytesMut,
    ) -> Option<PublishedMessage> {
        // A redirected invalidation does not fill `out`, so the number of messages is limited too.
        let mut queued = self.subscriptions.as_ref().map_or(0, Subscriptions::queued);
        let mut message = first;
        loop {
            match message {
                PushMessage::Published(large) if large.text_bytes() > SUBSCRIBER_OUTPUT_BYTES_MAX => {
                    return Some(large);
                }
                small => self.write_push(small, broker, out),
            }

            if queued == 0 || out.len() >= SUBSCRIBER_OUTPUT_BYTES_MAX {
                return None;
            }
            queued -= 1;
            message = self.subscriptions.as_mut()?.try_next()?;
        }
    }

    pub(crate) fn write_queued_messages(&mut self, broker: &Broker, out: &mut BytesMut) {
        for _ in 0..self.subscriptions.as_ref().map_or(0, Subscriptions::queued) {
            let Some(message) = self.subscriptions.as_mut().and_then(Subscriptions::try_next) else { return };
            self.write_push(message, broker, out);
            if !self.reserve_output(out.len()) {
                return;
            }
        }
    }

    /// Charges a reply buffer of this size. Returns `false` if the client is evicted: its replies will not be
    /// sent.
    pub(crate) fn reserve_output(&mut self, bytes: usize) -> bool {
        self.output_charge.grow_to(bytes);
        !self.client.account.is_evicted()
    }

    /// Charges the memory that the session keeps between commands, and publishes whether it watches keys.
    pub(crate) fn charge_state(&mut self) {
        self.client.is_watching.store(!self.watched.is_empty(), Relaxed);
        let queued = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        let subscribed = self.subscriptions.as_ref().map_or(0, Subscriptions::bytes);
        let prefixes = self.tracking.as_ref().map_or(0, |tracking| tracking.prefix_bytes);
        self.state_charge.set(queued + self.watched.bytes() + subscribed + prefixes);
    }

    /// Returns the memory that [`Self::charge_state`] has charged, in bytes.
    pub(crate) fn state_bytes(&self) -> usize {
        self.state_charge.bytes()
    }

    pub(crate) fn set_protocol(&mut self, protocol: RespVersion) {
        self.protocol = protocol;
        self.client.protocol.store(protocol.number(), Relaxed);
    }

    pub(crate) fn begin_transaction(&mut self) {
        self.queue = Some(QueuedCommands::default());
        self.publish_queue_len();
    }

    pub(crate) fn end_transaction(&mut self) -> Option<(QueuedCommands, Watched)> {
        let queue = self.queue.take()?;
        self.publish_queue_len();
        Some((queue, std::mem::take(&mut self.watched).conditions.into_iter().collect()))
    }

    /// Forgets the open transaction, if any, because the pipeline resumes before its `MULTI`.
    pub(crate) fn rewind_transaction(&mut self) {
        self.queue = None;
        self.publish_queue_len();
    }

    pub(crate) fn mark_transaction_aborted(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_aborted = true;
        }
    }

    /// Returns the name under which the client's share of a resource is counted.
    pub(crate) fn share(&self) -> String {
        self.caller.as_ref().map(|caller| caller.share()).unwrap_or_default()
    }

    /// Handles a command that was rejected for a transient reason. If later commands depend on it, closes the
    /// connection: otherwise they might run outside their transaction or in the wrong database.
    pub(crate) fn on_transient_rejection(&mut self, entry: Option<&CommandEntry>) {
        if entry.is_some_and(|entry| entry.spec.has(Property::Stateful)) {
            self.quit();
        }
    }

    /// Publishes the number of queued commands, which `CLIENT LIST` shows.
    pub(crate) fn publish_queue_len(&self) {
        let queued = self.queue.as_ref().map_or(-1, |queue| queue.frames.len() as i64);
        self.client.queued.store(queued, Relaxed);
    }

    /// Returns whether this is a RESP2 connection with subscriptions. RESP2 cannot distinguish messages from
    /// replies, so such a client may send only a few commands.
    pub(crate) fn is_resp2_subscriber(&self) -> bool {
        self.is_subscribed() && self.protocol == RespVersion::Resp2
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| !subscriptions.is_empty())
    }

    /// Revokes the connection's permissions, and drops its transaction, watched keys and subscriptions.
    pub(crate) fn sign_out(&mut self) {
        self.end_transaction();
        self.watched.clear();
        self.tracking = None;
        self.subscriptions = None;
        self.caller = None;
        *self.client.caller.lock() = None;
    }

    pub(crate) fn reset(&mut self, config: &Config) {
        self.sign_out();
        self.set_protocol(RespVersion::default());
        self.select(DEFAULT_NAMESPACE);
        self.replies.mode = ReplyMode::On;
        self.consistency = config.resp_consistency;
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
    fn transaction_queue_is_limited_by_bytes_only() {
        let mut commands = QueuedCommands::default();
        assert!((0..100_000).all(|_| commands.push(&frame(1, 1)).is_ok()));
        for (arguments, len) in [(2, 1 << 20), (1 << 16, 0)] {
            let mut queue = QueuedCommands::default();
            let pushed = (0..1000).take_while(|_| queue.push(&frame(arguments, len)).is_ok()).count();
            assert_eq!(pushed, RESP_QUEUED_BYTES_MAX / (arguments * (len + ARGUMENT_BYTES)));
        }
    }

    #[test]
    fn queued_arguments_do_not_retain_read_buffer() {
        let mut large = BytesMut::from(&[b'x'; 9000][..]);
        let argument = large.split_to(600).freeze();
        let mut queue = QueuedCommands::default();
        queue.push(std::slice::from_ref(&argument)).unwrap();
        assert_ne!(queue.frames[0][0].as_ptr(), argument.as_ptr());
        assert_eq!(queue.frames, [[argument]]);
    }

    #[test]
    fn aborted_transaction_queues_nothing() {
        let mut queue = QueuedCommands { is_aborted: true, ..QueuedCommands::default() };
        assert_eq!((queue.push(&frame(1, 1)), queue.frames.len()), (Ok(()), 0));
    }
}
