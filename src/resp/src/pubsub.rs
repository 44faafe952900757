//! Publish and subscribe: who on this node hears which channel.
//!
//! Messages go to all nodes at once, and not through any log. Who is subscribed when a message comes gets it, once and in the
//! order of its publisher; who is not, never does. A subscriber that takes its messages too slowly is disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::key::Key;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::clients::RespClient;
use quorate_redis::commands::glob::Glob;
use crate::tracking::session::INVALIDATIONS;
use quorate_redis::protocol::Value;
use quorate_net::auth::Verb;
use quorate_common::client_memory::{ClientAccount, ClientMemory, MemoryCharge};
use quorate_common::limits::{SUBSCRIBER_BYTES_MAX, SUBSCRIBER_MESSAGES_MAX, SUBSCRIPTIONS_MAX};

/// The memory of a subscription besides its name, in bytes: its entries in the connection's set and in the hub.
const SUBSCRIPTION_BYTES: usize = 256;

/// How a client names what it wants to hear.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    /// A channel.
    Channel,
    /// All channels that match a pattern.
    Pattern,
    /// A channel of `SPUBLISH`. Those of `PUBLISH` are others, even if they have the same name.
    Shard,
}

/// What a client has subscribed to.
type Topic = (TopicKind, Bytes);

/// A message on its way to a connection.
#[derive(Debug)]
pub(crate) enum PushedMessage {
    /// Somebody published it.
    Published(PublishedMessage),
    /// These keys that the connection tracks have changed, or all.
    Changed(Option<Vec<Bytes>>),
    /// The same for another connection, which redirects it.
    Redirected(Option<Vec<Bytes>>),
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
    charge: MemoryCharge,
}

/// A message in a mailbox, with the charge to its recipient.
type QueuedMessage = (PushedMessage, MemoryCharge);

impl PushedMessage {
    fn bytes(&self) -> usize {
        match self {
            Self::Published(message) => message.payload.charge.bytes(),
            Self::Changed(keys) | Self::Redirected(keys) => {
                keys.iter().flatten().map(|key| size_of::<Bytes>() + key.len()).sum()
            }
        }
    }
}

impl PublishedMessage {
    /// Returns the message as clients get it.
    pub(crate) fn to_value(&self) -> Value {
        Value::Push(self.elements())
    }

    /// Returns the length of the text, in bytes.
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

/// Where the messages of one connection wait.
#[derive(Debug)]
pub(crate) struct Mailbox {
    pub(crate) number: u64,
    messages: mpsc::Sender<QueuedMessage>,
    /// The bytes of the waiting messages.
    bytes: AtomicUsize,
    /// Since when the connection has taken none of those that wait.
    waits_since: Mutex<Option<Instant>>,
    pub(crate) client: Arc<RespClient>,
}

impl Mailbox {
    /// Adds a message, or ends the connection if too many wait.
    pub(crate) fn put(&self, message: PushedMessage) {
        let (bytes, account) = (message.bytes(), &self.client.account);
        let waiting = self.bytes.fetch_add(bytes, Relaxed) + bytes;
        self.waits_since.lock().get_or_insert_with(Instant::now);
        if waiting > SUBSCRIBER_BYTES_MAX || account.is_evicted() {
            return self.client.end();
        }
        let charge = match message {
            PushedMessage::Published(_) => account.charge(size_of::<QueuedMessage>(), bytes),
            _ => account.charge(size_of::<QueuedMessage>() + bytes, 0),
        };
        if self.messages.try_send((message, charge)).is_err() {
            self.client.end();
        }
    }

    /// Returns whether the connection's token allows it to read a key.
    pub(crate) fn may_read(&self, key: &Key) -> bool {
        self.client.may(|caller| caller.key(Verb::Read, key).is_ok())
    }

    /// Returns how long the connection has taken no message although some wait.
    pub(crate) fn waits_for(&self) -> Duration {
        self.waits_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Ends the connection.
    pub(crate) fn end(&self) {
        self.client.end();
    }
}

/// All subscribers of this node.
#[derive(Debug)]
pub(crate) struct Hub {
    topics: Mutex<BTreeMap<Topic, Vec<Arc<Mailbox>>>>,
    last: AtomicU64,
    /// The account for the payloads of queued messages.
    account: Arc<ClientAccount>,
}

impl Hub {
    /// Creates a hub without subscribers, whose messages are charged to `memory`.
    pub(crate) fn new(memory: &Arc<ClientMemory>) -> Self {
        Self { topics: Mutex::default(), last: AtomicU64::new(0), account: memory.shared_account() }
    }

    /// Gives a message to the subscribers of this node. Returns how many there were.
    pub(crate) fn publish(&self, is_shard: bool, channel: &Bytes, text: &Bytes) -> usize {
        self.deliver(is_shard, channel, text, |_| true)
    }

    /// Gives a keyspace notification to the subscribers of this node that may read its key.
    pub(crate) fn publish_key_event(&self, key: &Key, channel: &Bytes, text: &Bytes) {
        self.deliver(false, channel, text, |mailbox| mailbox.may_read(key));
    }

    /// Copies a message, because a short argument would keep the whole buffer of its sender alive.
    fn payload(&self, channel: &[u8], text: &[u8]) -> Arc<MessagePayload> {
        let charge = self.account.charge(size_of::<MessagePayload>() + channel.len() + text.len(), 0);
        let (channel, text) = (Bytes::copy_from_slice(channel), Bytes::copy_from_slice(text));
        Arc::new(MessagePayload { channel, text, charge })
    }

    fn deliver(
        &self,
        is_shard: bool,
        channel: &Bytes,
        text: &Bytes,
        is_allowed: impl Fn(&Mailbox) -> bool,
    ) -> usize {
        let topics = self.topics.lock();
        let kind = if is_shard { TopicKind::Shard } else { TopicKind::Channel };
        let direct = topics.get_key_value(&(kind, channel.clone()));
        let patterns = topics.range((TopicKind::Pattern, Bytes::new())..(TopicKind::Shard, Bytes::new()));
        let matching = patterns.filter(|((_, pattern), _)| !is_shard && Glob::new(pattern).matches(channel));
        let (mut count, mut payload) = (0, None);
        for (topic, mailboxes) in direct.into_iter().chain(matching) {
            for mailbox in mailboxes.iter().filter(|mailbox| is_allowed(mailbox)) {
                let payload = payload.get_or_insert_with(|| self.payload(channel, text)).clone();
                mailbox.put(PushedMessage::Published(PublishedMessage { topic: topic.clone(), payload }));
                count += 1;
            }
        }
        count
    }

    /// Tells a client that hears invalidations that these keys have changed, or all. Returns whether it hears them.
    pub(crate) fn redirect(&self, client: &Arc<RespClient>, keys: Option<Vec<Bytes>>) -> bool {
        let topic = (TopicKind::Channel, Bytes::from_static(INVALIDATIONS.as_bytes()));
        let topics = self.topics.lock();
        let mut mailboxes = topics.get(&topic).into_iter().flatten();
        let found = mailboxes.find(|mailbox| Arc::ptr_eq(&mailbox.client, client));
        found.inspect(|mailbox| mailbox.put(PushedMessage::Redirected(keys))).is_some()
    }

    /// Returns the topics of a kind, each with the number of its subscribers on this node.
    pub(crate) fn topics(&self, kind: TopicKind) -> Vec<(Bytes, u64)> {
        let topics = self.topics.lock();
        let of_kind = topics.iter().filter(|((other, _), _)| *other == kind);
        of_kind.map(|((_, name), mailboxes)| (name.clone(), mailboxes.len() as u64)).collect()
    }

    fn leave(&self, topic: &Topic, number: u64) {
        let mut topics = self.topics.lock();
        if let Some(mailboxes) = topics.get_mut(topic) {
            mailboxes.retain(|mailbox| mailbox.number != number);
            if mailboxes.is_empty() {
                topics.remove(topic);
            }
        }
    }
}

/// What one connection hears. Dropping it ends all its subscriptions.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    hub: Arc<Hub>,
    topics: BTreeSet<Topic>,
    mailbox: Arc<Mailbox>,
    messages: mpsc::Receiver<QueuedMessage>,
    /// The memory of `topics`, in bytes.
    topic_bytes: usize,
}

impl Subscriptions {
    /// Creates the state of a connection that hears nothing yet.
    pub(crate) fn new(hub: &Arc<Hub>, client: &Arc<RespClient>) -> Self {
        let (sender, messages) = mpsc::channel(SUBSCRIBER_MESSAGES_MAX);
        let number = hub.last.fetch_add(1, Relaxed);
        let (bytes, waits_since, client) = (AtomicUsize::new(0), Mutex::default(), client.clone());
        let mailbox = Mailbox { number, messages: sender, bytes, waits_since, client };
        Self {
            hub: hub.clone(),
            topics: BTreeSet::new(),
            mailbox: Arc::new(mailbox),
            messages,
            topic_bytes: 0,
        }
    }

    /// Subscribes. Returns the number of subscriptions of this kind, or `None` if there are too many.
    pub(crate) fn add(&mut self, kind: TopicKind, name: &[u8]) -> Option<usize> {
        // Copied, because the argument shares the buffer it was read into.
        let topic = (kind, Bytes::copy_from_slice(name));
        if !self.topics.contains(&topic) {
            if self.topics.len() >= SUBSCRIPTIONS_MAX {
                return None;
            }
            self.hub.topics.lock().entry(topic.clone()).or_default().push(self.mailbox.clone());
            self.topics.insert(topic);
            self.topic_bytes += SUBSCRIPTION_BYTES + name.len();
            self.of_client(kind).fetch_add(1, Relaxed);
        }
        Some(self.count(kind))
    }

    /// Ends a subscription. Returns the number of those of this kind that are left.
    pub(crate) fn remove(&mut self, kind: TopicKind, name: &[u8]) -> usize {
        let topic = (kind, Bytes::copy_from_slice(name));
        if self.topics.remove(&topic) {
            self.hub.leave(&topic, self.mailbox.number);
            self.topic_bytes -= SUBSCRIPTION_BYTES + name.len();
            self.of_client(kind).fetch_sub(1, Relaxed);
        }
        self.count(kind)
    }

    fn of_client(&self, kind: TopicKind) -> &AtomicUsize {
        &self.mailbox.client.subscriptions[kind as usize]
    }

    /// Returns the names of the subscriptions of a kind.
    pub(crate) fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        self.topics.iter().filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()).collect()
    }

    /// Returns whether there are no subscriptions.
    pub(crate) fn are_none(&self) -> bool {
        self.topics.is_empty()
    }

    /// Returns the number of subscriptions. As in Redis, those to channels and to patterns are counted together.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        let shards = self.of_client(TopicKind::Shard).load(Relaxed);
        if kind == TopicKind::Shard { shards } else { self.topics.len() - shards }
    }

    /// Returns the memory of the subscriptions, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.topic_bytes
    }

    /// Returns whether every subscription passes a check.
    pub(crate) fn all(&self, check: impl Fn(TopicKind, &[u8]) -> bool) -> bool {
        self.topics.iter().all(|(kind, name)| check(*kind, name))
    }

    /// Returns the number of queued messages.
    pub(crate) fn queued(&self) -> usize {
        self.messages.len()
    }

    /// Returns the next message, if one is queued.
    pub(crate) fn try_next(&mut self) -> Option<PushedMessage> {
        let queued = self.messages.try_recv().ok()?;
        Some(self.dequeue(queued))
    }

    fn dequeue(&self, (message, _charge): QueuedMessage) -> PushedMessage {
        self.mailbox.bytes.fetch_sub(message.bytes(), Relaxed);
        *self.mailbox.waits_since.lock() = (!self.messages.is_empty()).then(Instant::now);
        message
    }

    /// Returns where messages for the connection are put.
    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    /// Returns the next message, or waits for one.
    pub(crate) fn poll(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<PushedMessage> {
        match self.messages.poll_recv(cx) {
            std::task::Poll::Ready(Some(queued)) => std::task::Poll::Ready(self.dequeue(queued)),
            _ => std::task::Poll::Pending,
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for topic in &self.topics {
            self.hub.leave(topic, self.mailbox.number);
            self.of_client(topic.0).fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn who_is_subscribed_hears_each_message_once_for_each_subscription() {
        let hub = Arc::new(Hub::new(&Arc::default()));
        let (mut one, mut other) = (
            Subscriptions::new(&hub, &RespClient::for_test()),
            Subscriptions::new(&hub, &RespClient::for_test()),
        );
        assert_eq!(one.add(TopicKind::Channel, b"news"), Some(1));
        assert_eq!(one.add(TopicKind::Channel, b"news"), Some(1));
        assert_eq!(one.add(TopicKind::Pattern, b"n*"), Some(2));
        assert_eq!(other.add(TopicKind::Shard, b"news"), Some(1));
        let (news, text) = (Bytes::from_static(b"news"), Bytes::from_static(b"x"));
        assert_eq!((hub.publish(false, &news, &text), hub.publish(true, &news, &text)), (2, 1));
        for expected in ["message", "pmessage"] {
            let PushedMessage::Published(message) = poll_fn(|cx| one.poll(cx)).await else { panic!() };
            let Value::Push(parts) = message.to_value() else { panic!() };
            assert_eq!(parts[0], Value::text(expected));
        }
        assert_eq!(one.remove(TopicKind::Channel, b"news"), 1);
        drop(one);
        assert_eq!((hub.publish(false, &news, &text), hub.topics.lock().len()), (0, 1));
    }

    #[tokio::test]
    async fn a_subscriber_that_does_not_listen_is_ended() {
        let (hub, client) = (Arc::new(Hub::new(&Arc::default())), RespClient::for_test());
        let mut slow = Subscriptions::new(&hub, &client);
        slow.add(TopicKind::Channel, b"c");
        for _ in 0..=SUBSCRIBER_MESSAGES_MAX {
            hub.publish(false, &Bytes::from_static(b"c"), &Bytes::new());
        }
        client.killed().await;
    }
}
