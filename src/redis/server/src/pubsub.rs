//! Pub/sub: this node's subscribers, by channel and pattern.
//!
//! The `Broker` maps each *topic* (a channel, a pattern or a shard channel) to the `Mailbox` of each
//! subscriber, a bounded queue of push messages. A connection owns its `Subscriptions`, through which it
//! receives from its mailbox. `MONITOR` lines and the invalidations of `CLIENT TRACKING` use the same
//! mailboxes.
//!
//! Messages are broadcast to all nodes and bypass the Raft log. A client that is subscribed when a message
//! arrives receives it once, in the publisher's order. A subscriber that would miss a message is
//! disconnected instead: because it reads too slowly, or because the message was lost on its way to this
//! node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_commands::planners::glob::Glob;
use quorate_commands::protocol::encode::RespVersion;
use quorate_commands::protocol::{Value, encode};
use quorate_node::routing::Ending;
use quorate_node::{KeyEventBatch, KeyEventPosition, KeyNotification};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_runtime::client_memory::{ClientAccount, ClientMemory, MemoryCharge};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::arguments::detach_argument;
use crate::client_registry::{ListenerKind, RespClient};
use crate::command_table::TopicKind;
use crate::limits::{
    MONITORS_MAX, PATTERN_STEPS_MAX, SUBSCRIBER_BACKLOG_BYTES, SUBSCRIBER_BYTES_MAX,
    SUBSCRIBER_MESSAGE_BYTES_MAX, SUBSCRIBER_MESSAGES_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX,
    SUBSCRIBER_STALL_TIMEOUT, SUBSCRIPTIONS_MAX,
};

/// The memory overhead of a subscription, in bytes: its entries in the connection's set and in the broker.
const SUBSCRIPTION_BYTES: usize = 256;

/// The channel on which RESP2 clients receive redirected invalidations.
pub(crate) const INVALIDATIONS: &str = "__redis__:invalidate";

/// The Sentinel event that announces a new master.
pub(crate) const SWITCH_MASTER: &str = "+switch-master";

/// The Sentinel channels to which client libraries subscribe. Only [`SWITCH_MASTER`] gets messages, but a
/// `SUBSCRIBE` fails as a whole if one of its channels is denied.
const SENTINEL_CHANNELS: &[&str] = &[
    SWITCH_MASTER,
    "+odown",
    "-odown",
    "+reboot",
    "+replica-reconf-done",
    "+reset-master",
    "+sdown",
    "-sdown",
    "+sentinel",
    "+slave",
    "+slave-reconf-done",
];

/// Returns whether a channel is reserved for Sentinel events. Any user may subscribe, and no client may
/// publish.
pub(crate) fn is_sentinel_channel(channel: &[u8]) -> bool {
    SENTINEL_CHANNELS.iter().any(|name| name.as_bytes() == channel)
}

/// What a client has subscribed to.
type Topic = (TopicKind, Bytes);

/// A push message queued for a connection.
#[derive(Debug)]
pub(crate) enum PushMessage {
    Published(PublishedMessage),
    /// An invalidation of keys that the connection tracks. `None` means all keys.
    Invalidation(Option<Vec<Bytes>>),
    /// Like `Invalidation`, for another connection that has named this one with `REDIRECT`.
    RedirectedInvalidation(Option<Vec<Bytes>>),
    /// An encoded line for a `MONITOR` connection.
    Monitored(Bytes),
}

#[derive(Debug)]
pub(crate) struct PublishedMessage {
    topic: Topic,
    payload: Arc<MessagePayload>,
}

/// The part of a published message that all its recipients share.
#[derive(Debug)]
struct MessagePayload {
    channel: Bytes,
    text: Bytes,
    /// Counts the payload once towards the node's client memory, however many recipients it has.
    charge: MemoryCharge,
}

/// A queued push message, with the memory charged to its recipient.
type QueuedMessage = (PushMessage, MemoryCharge);

impl PushMessage {
    /// Returns what the message counts towards the size of a [`Mailbox`].
    fn queued_bytes(&self) -> usize {
        self.bytes().min(SUBSCRIBER_MESSAGE_BYTES_MAX)
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Published(message) => message.payload.charge.bytes(),
            Self::Monitored(line) => line.len(),
            Self::Invalidation(keys) | Self::RedirectedInvalidation(keys) => {
                keys.iter().flatten().map(|key| size_of::<Bytes>() + key.len()).sum()
            }
        }
    }
}

impl PublishedMessage {
    pub(crate) fn to_value(&self) -> Value {
        Value::Push(self.elements())
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.payload.text.len()
    }

    /// Returns the elements of [`Self::to_value`]. The last one is the text.
    pub(crate) fn elements(&self) -> Vec<Value> {
        let [channel, text] =
            [&self.payload.channel, &self.payload.text].map(|bytes| Value::Bulk(bytes.clone()));
        match self.topic.0 {
            TopicKind::Channel => vec![Value::text("message"), channel, text],
            TopicKind::Shard => vec![Value::text("smessage"), channel, text],
            TopicKind::Pattern => {
                vec![Value::text("pmessage"), Value::Bulk(self.topic.1.clone()), channel, text]
            }
        }
    }
}

/// The connections of this node that have sent `MONITOR`.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    /// Whether `mailboxes` has any element. It changes only while they are locked.
    is_active: AtomicBool,
    mailboxes: Mutex<Vec<Arc<Mailbox>>>,
}

impl Monitors {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Adds a monitor. Returns `false` if there are too many.
    fn add(&self, mailbox: &Arc<Mailbox>) -> bool {
        let mut mailboxes = self.mailboxes.lock();
        if mailboxes.len() >= MONITORS_MAX {
            return false;
        }
        mailboxes.push(mailbox.clone());
        self.is_active.store(true, Relaxed);
        true
    }

    fn remove(&self, id: u64) {
        let mut mailboxes = self.mailboxes.lock();
        mailboxes.retain(|mailbox| mailbox.id != id);
        self.is_active.store(!mailboxes.is_empty(), Relaxed);
    }

    pub(crate) fn mailboxes(&self) -> Vec<Arc<Mailbox>> {
        self.mailboxes.lock().clone()
    }
}

/// The queue of push messages for one connection.
#[derive(Debug)]
pub(crate) struct Mailbox {
    pub(crate) id: u64,
    messages: mpsc::Sender<QueuedMessage>,
    /// The sum of the `queued_bytes` of the messages.
    bytes: AtomicUsize,
    /// The time since which messages have been queued without the connection dequeuing any.
    stalled_since: Mutex<Option<Instant>>,
    /// The time since which the socket has accepted none of the connection's output.
    socket_full_since: Mutex<Option<Instant>>,
    listener_kind: ListenerKind,
    pub(crate) client: Arc<RespClient>,
}

impl Mailbox {
    /// Queues a message, or closes the connection if its queue is full.
    pub(crate) fn put(&self, message: PushMessage) {
        let bytes = message.bytes();
        let account = &self.client.account;
        let counted = message.queued_bytes();
        let queued_bytes = self.bytes.fetch_add(counted, Relaxed) + counted;
        // A closed client gets no further messages, so that it never receives one after a dropped
        // one.
        if queued_bytes > SUBSCRIBER_BYTES_MAX
            || account.is_evicted()
            || self.client.presence.has(Ending::Killed)
        {
            return self.client.close();
        }

        // The first amount is the client's own memory. The second is a shared payload that is charged
        // elsewhere, and only affects which client is evicted first.
        let charge = match message {
            PushMessage::Published(_) => account.charge(size_of::<QueuedMessage>(), bytes),
            _ => account.charge(size_of::<QueuedMessage>() + bytes, 0),
        };
        // Hold this lock until the message is queued. Otherwise the connection could find the queue empty
        // in between, and clear `stalled_since`.
        let mut stalled_since = self.stalled_since.lock();
        stalled_since.get_or_insert_with(Instant::now);
        if self.messages.try_send((message, charge)).is_err() {
            self.client.close();
        }
    }

    pub(crate) fn may_read(&self, key: &Key) -> bool {
        self.client.is_allowed(|caller| caller.may_read(key))
    }

    /// Returns whether the client has a backlog but is still reading, so that keyspace notifications should
    /// pause for it.
    ///
    /// Only a full socket shows that the client has stopped reading. A queue that does not move proves
    /// nothing, because the connection's task may be waiting for a thread that the publisher of a burst
    /// occupies.
    fn is_catching_up(&self) -> bool {
        self.bytes.load(Relaxed) > SUBSCRIBER_BACKLOG_BYTES
            && self.socket_full_since.lock().is_none_or(|since| since.elapsed() < SUBSCRIBER_STALL_TIMEOUT)
    }

    pub(crate) fn set_socket_full_since(&self, since: Option<Instant>) {
        *self.socket_full_since.lock() = since;
    }

    pub(crate) fn stalled_for(&self) -> Duration {
        self.stalled_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// The subscribers of one topic.
#[derive(Debug)]
struct Subscribers {
    /// The parsed name, if the topic is a pattern.
    pattern: Option<Glob>,
    mailboxes: Vec<Arc<Mailbox>>,
}

/// The pub/sub broker: all subscriptions on this node.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) monitors: Monitors,
    topics: Mutex<BTreeMap<Topic, Subscribers>>,
    /// The recipients of keyspace notifications that were last seen catching up, by mailbox ID.
    backlogged: Mutex<BTreeMap<u64, Weak<Mailbox>>>,
    /// The position of each group's last keyspace notification in that group's sequence of them. It reveals
    /// duplicates and gaps.
    key_event_positions: Mutex<BTreeMap<GroupId, KeyEventPosition>>,
    next_id: AtomicU64,
    /// The memory account to which the payloads of queued messages are charged.
    account: Arc<ClientAccount>,
}

impl Broker {
    pub(crate) fn new(memory: &Arc<ClientMemory>) -> Self {
        Self {
            monitors: Monitors::default(),
            topics: Mutex::default(),
            backlogged: Mutex::default(),
            key_event_positions: Mutex::default(),
            next_id: AtomicU64::new(0),
            account: memory.shared_account(),
        }
    }

    /// Delivers a message to this node's subscribers and returns their number.
    pub(crate) fn publish(&self, is_shard: bool, channel: &Bytes, text: &Bytes) -> usize {
        self.deliver(is_shard, channel, text, |_| true)
    }

    /// Returns how many of this node's subscribers would receive a message.
    pub(crate) fn count_subscribers(&self, is_shard: bool, channel: &Bytes) -> usize {
        matching(&self.topics.lock(), is_shard, channel).map(|(_, found)| found.mailboxes.len()).sum()
    }

    /// Returns the ids of the standalone clients that would receive a message.
    pub(crate) fn subscriber_ids(&self, channel: &Bytes) -> BTreeSet<u64> {
        let topics = self.topics.lock();
        let mailboxes = matching(&topics, false, channel).flat_map(|(_, found)| &found.mailboxes);
        mailboxes
            .filter(|mailbox| mailbox.listener_kind == ListenerKind::Standalone)
            .map(|mailbox| mailbox.client.id)
            .collect()
    }

    /// Disconnects the subscribers of a message that cannot be delivered.
    pub(crate) fn disconnect_subscribers(&self, is_shard: bool, channel: &Bytes) {
        disconnect(matching(&self.topics.lock(), is_shard, channel));
    }

    /// Disconnects the clients that have a subscription for which `is_allowed` does not hold.
    pub(crate) fn disconnect_unless(&self, is_allowed: impl Fn(&RespClient, TopicKind, &[u8]) -> bool) {
        for ((kind, name), subscribers) in self.topics.lock().iter() {
            for mailbox in
                subscribers.mailboxes.iter().filter(|mailbox| !is_allowed(&mailbox.client, *kind, name))
            {
                mailbox.client.close();
            }
        }
    }

    /// Disconnects all subscribers, because this node has missed messages and does not know on which
    /// channels.
    pub(crate) fn disconnect_all(&self) {
        self.key_event_positions.lock().clear();
        disconnect(self.topics.lock().iter());
    }

    /// Delivers the keyspace notifications of a batch that are new to this node. If the node has missed
    /// earlier ones, it first disconnects every subscriber that might have received them. `leads_slots`
    /// says whether this node leads the slots of the batch's keys.
    pub(crate) fn publish_key_events(&self, batch: &KeyEventBatch, leads_slots: bool) {
        let mut positions = self.key_event_positions.lock();
        let known = positions.get(&batch.group).copied();
        if known.map_or(batch.is_after_loss, |last| last < batch.previous) {
            tracing::warn!(group = batch.group, "disconnecting subscribers that have missed keyspace events");
            disconnect(self.topics.lock().iter().filter(may_get_key_events));
        }
        let mut last = known.unwrap_or_default().max(batch.previous);
        for KeyNotification { position, key, message: (channel, text) } in &batch.events {
            if *position > last {
                last = *position;
                self.publish_key_event(key, channel, text, leads_slots);
            }
        }
        positions.insert(batch.group, last);
    }

    /// Delivers a keyspace notification to this node's subscribers that may read its key. Cluster clients
    /// subscribe at every master, so they get it only if this node leads the key's slot.
    fn publish_key_event(&self, key: &Key, channel: &Bytes, text: &Bytes, leads_slot: bool) {
        self.deliver(false, channel, text, |mailbox| {
            let is_recipient =
                (leads_slot || mailbox.listener_kind == ListenerKind::Standalone) && mailbox.may_read(key);
            if is_recipient && mailbox.is_catching_up() {
                self.backlogged.lock().insert(mailbox.id, Arc::downgrade(mailbox));
            }
            is_recipient
        });
    }

    /// Returns whether a recipient of keyspace notifications has a backlog and is still reading.
    pub(crate) fn is_catching_up(&self) -> bool {
        let mut backlogged = self.backlogged.lock();
        backlogged.retain(|_, mailbox| mailbox.upgrade().is_some_and(|mailbox| mailbox.is_catching_up()));
        !backlogged.is_empty()
    }

    fn payload(&self, channel: &Bytes, text: &Bytes) -> Arc<MessagePayload> {
        let charge = self.account.charge(size_of::<MessagePayload>() + channel.len() + text.len(), 0);
        let channel = detach_argument(channel);
        let text = detach_argument(text);
        Arc::new(MessagePayload { channel, text, charge })
    }

    fn deliver(
        &self,
        is_shard: bool,
        channel: &Bytes,
        text: &Bytes,
        is_allowed: impl Fn(&Arc<Mailbox>) -> bool,
    ) -> usize {
        let topics = self.topics.lock();
        let mut count = 0;
        let mut payload = None;
        for (topic, Subscribers { mailboxes, .. }) in matching(&topics, is_shard, channel) {
            for mailbox in mailboxes.iter().filter(|mailbox| is_allowed(mailbox)) {
                let payload = payload.get_or_insert_with(|| self.payload(channel, text)).clone();
                mailbox.put(PushMessage::Published(PublishedMessage { topic: topic.clone(), payload }));
                count += 1;
            }
        }
        count
    }

    /// Sends a redirected invalidation of `keys` (`None` for all keys) to `client`. Returns whether it is
    /// subscribed to the invalidation channel.
    pub(crate) fn redirect(&self, client: &Arc<RespClient>, keys: Option<Vec<Bytes>>) -> bool {
        let topic = (TopicKind::Channel, Bytes::from_static(INVALIDATIONS.as_bytes()));
        let topics = self.topics.lock();
        let mut mailboxes = topics.get(&topic).into_iter().flat_map(|found| &found.mailboxes);
        let found = mailboxes.find(|mailbox| Arc::ptr_eq(&mailbox.client, client));
        found.inspect(|mailbox| mailbox.put(PushMessage::RedirectedInvalidation(keys))).is_some()
    }

    /// Returns the topics of a kind, each with the number of its subscribers on this node.
    pub(crate) fn topics(&self, kind: TopicKind) -> Vec<(Bytes, u64)> {
        let topics = self.topics.lock();
        let of_kind = topics.iter().filter(|((other, _), _)| *other == kind);
        of_kind.map(|((_, name), found)| (name.clone(), found.mailboxes.len() as u64)).collect()
    }

    /// Returns the numbers of channels, patterns and shard channels that have subscribers on this node.
    pub(crate) fn topic_counts(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        for (kind, _) in self.topics.lock().keys() {
            counts[*kind as usize] += 1;
        }
        counts
    }

    fn unsubscribe(&self, topic: &Topic, id: u64) {
        let mut topics = self.topics.lock();
        if let Some(Subscribers { mailboxes, .. }) = topics.get_mut(topic) {
            mailboxes.retain(|mailbox| mailbox.id != id);
            if mailboxes.is_empty() {
                topics.remove(topic);
            }
        }
    }
}

type Subscribed<'a> = (&'a Topic, &'a Subscribers);

/// Returns the topics that receive the messages of a channel. If matching all patterns would exceed
/// `PATTERN_STEPS_MAX`, that limit is divided equally among those that need a search. Patterns that need
/// more than their part are skipped, and their subscribers are disconnected.
fn matching<'a>(
    topics: &'a BTreeMap<Topic, Subscribers>,
    is_shard: bool,
    channel: &'a Bytes,
) -> impl Iterator<Item = Subscribed<'a>> {
    let kind = if is_shard { TopicKind::Shard } else { TopicKind::Channel };
    let direct = topics.get_key_value(&(kind, channel.clone()));

    // Topics are sorted by kind, and `Pattern` directly precedes `Shard`, so this range has all patterns.
    let patterns = topics
        .range((TopicKind::Pattern, Bytes::new())..(TopicKind::Shard, Bytes::new()))
        .take_while(move |_| !is_shard)
        .filter_map(|subscribed| Some((subscribed, subscribed.1.pattern.as_ref()?)));
    let mut total_steps = 0_usize;
    let mut searches = 0;
    for (_, pattern) in patterns.clone() {
        let steps = pattern.search_steps(channel);
        total_steps = total_steps.saturating_add(steps);
        searches += usize::from(steps > 0);
    }
    let share = (total_steps > PATTERN_STEPS_MAX).then(|| PATTERN_STEPS_MAX / searches);
    let matches = patterns.filter(move |(subscribed, pattern)| {
        let is_too_slow = share.is_some_and(|share| pattern.search_steps(channel) > share);
        disconnect(is_too_slow.then_some(*subscribed).into_iter());
        !is_too_slow && pattern.matches(channel)
    });
    direct.into_iter().chain(matches.map(|(subscribed, _)| subscribed))
}

fn disconnect<'a>(topics: impl Iterator<Item = Subscribed<'a>>) {
    for mailbox in topics.flat_map(|(_, subscribers)| &subscribers.mailboxes) {
        mailbox.client.close();
    }
}

/// Returns whether a topic can match a channel of keyspace notifications (`__keyspace@…` or
/// `__keyevent@…`).
fn may_get_key_events(((kind, name), subscribers): &Subscribed<'_>) -> bool {
    const PREFIX: &[u8] = b"__key";
    match &subscribers.pattern {
        Some(pattern) => pattern.literal_prefix().iter().zip(PREFIX).all(|(one, other)| one == other),
        None => *kind == TopicKind::Channel && name.starts_with(PREFIX),
    }
}

fn subscription_bytes(kind: TopicKind, name: &[u8]) -> usize {
    SUBSCRIPTION_BYTES + name.len() + if kind == TopicKind::Pattern { Glob::bytes_max(name) } else { 0 }
}

/// The subscriptions of one connection. Dropping it unsubscribes from all of them.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    broker: Arc<Broker>,
    topics: BTreeSet<Topic>,
    mailbox: Arc<Mailbox>,
    messages: mpsc::Receiver<QueuedMessage>,
    topic_bytes: usize,
    is_monitor: bool,
}

impl Subscriptions {
    pub(crate) fn new(broker: &Arc<Broker>, client: &Arc<RespClient>, listener_kind: ListenerKind) -> Self {
        let (sender, messages) = mpsc::channel(SUBSCRIBER_MESSAGES_MAX);
        let mailbox = Mailbox {
            id: broker.next_id.fetch_add(1, Relaxed),
            messages: sender,
            bytes: AtomicUsize::new(0),
            stalled_since: Mutex::default(),
            socket_full_since: Mutex::default(),
            listener_kind,
            client: client.clone(),
        };
        Self {
            broker: broker.clone(),
            topics: BTreeSet::new(),
            mailbox: Arc::new(mailbox),
            messages,
            topic_bytes: 0,
            is_monitor: false,
        }
    }

    /// Makes the connection a monitor. Returns `false` if the node has too many.
    pub(crate) fn start_monitor(&mut self) -> bool {
        self.is_monitor = self.is_monitor || self.broker.monitors.add(&self.mailbox);
        self.is_monitor
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    /// Subscribes. Returns the new `count` for this kind, or `None` if there are too many subscriptions.
    pub(crate) fn add(&mut self, kind: TopicKind, name: &[u8]) -> Option<usize> {
        // The name is copied, because the argument would keep the whole read buffer alive.
        let topic = (kind, Bytes::copy_from_slice(name));
        if !self.topics.contains(&topic) {
            if self.topics.len() >= SUBSCRIPTIONS_MAX {
                return None;
            }
            let pattern = (kind == TopicKind::Pattern).then(|| Glob::new(name));
            let new = Subscribers { pattern, mailboxes: Vec::new() };
            self.broker
                .topics
                .lock()
                .entry(topic.clone())
                .or_insert(new)
                .mailboxes
                .push(self.mailbox.clone());
            self.topics.insert(topic);
            self.topic_bytes += subscription_bytes(kind, name);
            self.client_counter(kind).fetch_add(1, Relaxed);
        }
        Some(self.count(kind))
    }

    /// Unsubscribes. Returns the new `count` for this kind.
    pub(crate) fn remove(&mut self, kind: TopicKind, name: &[u8]) -> usize {
        let topic = (kind, Bytes::copy_from_slice(name));
        if self.topics.remove(&topic) {
            self.broker.unsubscribe(&topic, self.mailbox.id);
            self.topic_bytes -= subscription_bytes(kind, name);
            self.client_counter(kind).fetch_sub(1, Relaxed);
        }
        self.count(kind)
    }

    fn client_counter(&self, kind: TopicKind) -> &AtomicUsize {
        &self.mailbox.client.subscriptions[kind as usize]
    }

    pub(crate) fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        self.topics.iter().filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Returns the number of subscriptions. As in Redis, channels and patterns share one count.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        let shards = self.client_counter(TopicKind::Shard).load(Relaxed);
        if kind == TopicKind::Shard { shards } else { self.topics.len() - shards }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.topic_bytes
    }

    pub(crate) fn all(&self, check: impl Fn(TopicKind, &[u8]) -> bool) -> bool {
        self.topics.iter().all(|(kind, name)| check(*kind, name))
    }

    pub(crate) fn queued(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn try_next(&mut self) -> Option<PushMessage> {
        let queued = self.messages.try_recv().ok()?;
        Some(self.dequeue(queued))
    }

    fn dequeue(&self, queued: QueuedMessage) -> PushMessage {
        let (message, _charge) = queued;
        self.mailbox.bytes.fetch_sub(message.queued_bytes(), Relaxed);
        let mut stalled_since = self.mailbox.stalled_since.lock();
        *stalled_since = (!self.messages.is_empty()).then(Instant::now);
        message
    }

    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    pub(crate) fn poll(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<PushMessage> {
        match self.messages.poll_recv(cx) {
            std::task::Poll::Ready(Some(queued)) => std::task::Poll::Ready(self.dequeue(queued)),
            _ => std::task::Poll::Pending,
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        if self.is_monitor {
            self.broker.monitors.remove(self.mailbox.id);
        }
        for topic in &self.topics {
            self.broker.unsubscribe(topic, self.mailbox.id);
            self.client_counter(topic.0).fetch_sub(1, Relaxed);
        }
    }
}

/// A large message that is sent in chunks, so that its subscribers share one copy instead of buffering one
/// each. Nothing else may be appended to the reply buffer until the message is complete.
#[derive(Debug)]
pub(crate) struct StreamedMessage {
    remaining: Bytes,
    /// Keeps the shared copy charged to the node.
    _message: PublishedMessage,
    _charge: MemoryCharge,
}

impl StreamedMessage {
    /// Writes everything that precedes the text of a message.
    pub(crate) fn begin(
        message: PublishedMessage,
        client: &RespClient,
        protocol: RespVersion,
        out: &mut BytesMut,
    ) -> Self {
        let mut elements = message.elements();
        encode::push(out, elements.len(), protocol);
        let remaining = elements.pop().map(Value::into_bytes).unwrap_or_default();
        for element in &elements {
            encode::put(out, element, protocol);
        }
        encode::bulk_length(out, remaining.len());
        let _charge = client.account.charge(0, remaining.len());
        Self { remaining, _message: message, _charge }
    }

    /// Writes the next chunk of the message. Returns the remainder, or `None` once it is complete.
    pub(crate) fn write_chunk(mut self, out: &mut BytesMut) -> Option<Self> {
        if self.remaining.len() <= SUBSCRIBER_OUTPUT_BYTES_MAX {
            self.write_remaining(out);
            return None;
        }
        out.put_slice(&self.remaining.split_to(SUBSCRIBER_OUTPUT_BYTES_MAX));
        Some(self)
    }

    pub(crate) fn write_remaining(self, out: &mut BytesMut) {
        out.put_slice(&self.remaining);
        out.put_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn message_is_delivered_once_per_subscription() {
        let broker = Arc::new(Broker::new(&Arc::default()));
        let mut one = Subscriptions::new(&broker, &RespClient::for_test(), ListenerKind::Standalone);
        let mut other = Subscriptions::new(&broker, &RespClient::for_test(), ListenerKind::Standalone);
        assert_eq!(one.add(TopicKind::Channel, b"news"), Some(1));
        assert_eq!(one.add(TopicKind::Channel, b"news"), Some(1));
        assert_eq!(one.add(TopicKind::Pattern, b"n*"), Some(2));
        assert_eq!(other.add(TopicKind::Shard, b"news"), Some(1));
        let news = Bytes::from_static(b"news");
        let text = Bytes::from_static(b"x");

        // The first argument says whether the message is for a shard channel. The result is the number of
        // receivers.
        assert_eq!((broker.publish(false, &news, &text), broker.publish(true, &news, &text)), (2, 1));
        for expected in ["message", "pmessage"] {
            let PushMessage::Published(message) = poll_fn(|cx| one.poll(cx)).await else { panic!() };
            let Value::Push(elements) = message.to_value() else { panic!() };
            assert_eq!(elements[0], Value::text(expected));
        }
        assert_eq!(one.remove(TopicKind::Channel, b"news"), 1);
        drop(one);
        assert_eq!((broker.publish(false, &news, &text), broker.topics.lock().len()), (0, 1));
    }

    /// Keyspace notifications pause while a subscriber is *catching up*: it has a backlog, but is still
    /// reading.
    #[tokio::test]
    async fn backlog_pauses_notifications_until_the_socket_stays_full() {
        let broker = Arc::new(Broker::new(&Arc::default()));
        let mut subscriber = Subscriptions::new(&broker, &RespClient::for_test(), ListenerKind::Standalone);
        subscriber.add(TopicKind::Channel, b"c");
        let text = Bytes::from(vec![0; SUBSCRIBER_BACKLOG_BYTES]);
        broker.publish(false, &Bytes::from_static(b"c"), &text);
        let mailbox = subscriber.mailbox().clone();
        let long_ago = Some(Instant::now() - SUBSCRIBER_STALL_TIMEOUT);
        *mailbox.stalled_since.lock() = long_ago;
        assert!(mailbox.is_catching_up(), "a connection that was not scheduled is still reading");
        mailbox.set_socket_full_since(long_ago);
        assert!(!mailbox.is_catching_up());
        mailbox.set_socket_full_since(None);
        assert!(mailbox.is_catching_up());
        assert!(subscriber.try_next().is_some() && !mailbox.is_catching_up());
    }

    #[tokio::test]
    async fn message_above_the_queue_limit_is_delivered() {
        let broker = Arc::new(Broker::new(&Arc::default()));
        let mut subscriber = Subscriptions::new(&broker, &RespClient::for_test(), ListenerKind::Standalone);
        subscriber.add(TopicKind::Channel, b"c");
        for len in [SUBSCRIBER_BYTES_MAX + 1, 1] {
            broker.publish(false, &Bytes::from_static(b"c"), &Bytes::from(vec![0; len]));
        }
        assert_eq!(subscriber.queued(), 2);
    }

    #[tokio::test]
    async fn slow_subscriber_is_disconnected() {
        let broker = Arc::new(Broker::new(&Arc::default()));
        let client = RespClient::for_test();
        let mut slow = Subscriptions::new(&broker, &client, ListenerKind::Standalone);
        slow.add(TopicKind::Channel, b"c");
        for _ in 0..=SUBSCRIBER_MESSAGES_MAX {
            broker.publish(false, &Bytes::from_static(b"c"), &Bytes::new());
        }

        // This never returns unless the client was disconnected.
        client.presence.await_any(&[Ending::Killed]).await;
    }
}
