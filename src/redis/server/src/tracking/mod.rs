//! The server side of client-side caching (`CLIENT TRACKING`): records which clients of this node cache
//! which keys, and sends them invalidations.
//!
//! A tracking client receives an invalidation within [`Tracker::timeout`] of a change, or is disconnected.
//! Writes never wait for this. While any client tracks keys, one task consumes the *change feed*, the
//! stream of changes in all groups ([`quorate_node::Watches::watch`]).
//!
//! A change can arrive before or after the reply to a concurrent read, so both have a position in the key's
//! history, an [`AsOf`]. Changes that arrive while a client's read is in flight are only recorded. Once the
//! reply is known, an invalidation follows the reply if a change was newer. A client therefore never caches
//! a value after its invalidation, and gets no invalidation for a change that its value already includes.
//!
//! A client receives invalidations only for keys that its user may read.

mod as_of;
pub(crate) mod session;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use as_of::AsOf;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_auth::{KeyAccess, Selector};
use quorate_cluster::ClusterNode;
use quorate_node::{DeliveredChange, SlotOwnership, WatchCursor, WatchEvent, WatchSpec, Watcher};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_primitives::slot::slot_of;
use quorate_primitives::{GroupId, task};
use quorate_runtime::client_memory::ClientMemory;
use quorate_state::map::{ChangeKind, ChangeRecord, SlotSet};
use table::{CachedKeyState, CachingClients, TrackedKeys};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::client_registry::RespClient;
use crate::limits::{
    TRACKED_KEYS_MAX, TRACKING_CHECK_INTERVAL, TRACKING_CONFIRMED_EVERY, TRACKING_MEMORY_DIVISOR,
};
use crate::pubsub::{Mailbox, PushMessage};

/// How a command of a tracking client uses a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackedAccess {
    /// The client may cache the reply.
    Read,
    /// The client writes the key and wants no invalidation for that (`NOLOOP`).
    SilentWrite,
}

/// The slots in which a client may have changed cached keys, and their probable groups.
#[derive(Debug, Default)]
pub(crate) struct WrittenSlots {
    slots: SlotSet,
    groups: BTreeSet<GroupId>,
}

/// A client that tracks keys.
#[derive(Debug)]
pub(crate) struct TrackingClient {
    /// The connection's queue of push messages. Its id is the `client_id` in this module.
    pub(crate) mailbox: Arc<Mailbox>,
    /// The `REDIRECT` target, which receives the invalidations instead.
    pub(crate) redirect: Option<Arc<RespClient>>,
    /// The prefixes in broadcast mode, sorted and non-overlapping. `None` if only the keys that the client
    /// has read are tracked.
    pub(crate) prefixes: Option<Vec<Bytes>>,
}

impl TrackingClient {
    /// Returns the index of the broadcast prefix that matches `key`.
    fn prefix_of(&self, key: &[u8]) -> Option<usize> {
        let prefixes = self.prefixes.as_ref()?;
        let index = prefixes.partition_point(|prefix| &prefix[..] <= key).checked_sub(1)?;
        key.starts_with(&prefixes[index]).then_some(index)
    }

    /// Returns whether the client may read any key of a namespace. `None` stands for all namespaces.
    fn may_read_in(&self, namespace: Option<NamespaceId>) -> bool {
        let Some(namespace) = namespace else { return true };
        let may_read =
            |selector: &Selector| selector.allows_namespace(namespace) && selector.has_keys(KeyAccess::READ);
        self.mailbox.client.is_allowed(|caller| caller.any_selector(may_read))
    }
}

/// The group that changed a key, and the index of the change in its log.
type LogPosition = (GroupId, u64);

/// Broadcast invalidations in order, grouped by log entry, client and prefix. As in Redis, the keys changed
/// by one request share a message, and those of different requests do not.
type InvalidatedKeys = Vec<(BroadcastTarget, Vec<Bytes>)>;

/// Identifies one broadcast invalidation message.
#[derive(PartialEq)]
struct BroadcastTarget {
    position: LogPosition,
    client_id: u64,
    /// Identifies the client's matching prefix.
    prefix: usize,
}

/// The tracking state of all clients of this node. As in Redis, keys with the same name in different
/// databases are not distinguished.
#[derive(Debug)]
pub(crate) struct Tracker {
    /// The time after a write within which a client receives the invalidation or is disconnected.
    pub(crate) timeout: Duration,
    state: Mutex<TrackerState>,
    /// When the change feed last confirmed that all changes had been delivered. `None` while the feed task is
    /// not running.
    confirmed: watch::Sender<Option<Instant>>,
}

#[derive(Debug)]
struct TrackerState {
    memory: Arc<ClientMemory>,
    /// The feed position up to which the background task or [`Tracker::catch_up`] has processed changes.
    cursor: WatchCursor,
    is_feed_running: bool,
    /// The maximum number of keys in `keys` (`tracking-table-max-keys`).
    keys_max: usize,
    clients: BTreeMap<u64, TrackingClient>,
    broadcast_clients: BTreeSet<u64>,
    keys: TrackedKeys,
    /// The log entry and the version of the last invalidation by tag or prefix.
    last_invalidation: Option<(LogPosition, u64)>,
}

impl Tracker {
    pub(crate) fn new(memory: &Arc<ClientMemory>, timeout: Duration) -> Self {
        let state = TrackerState {
            memory: memory.clone(),
            cursor: WatchCursor::default(),
            is_feed_running: false,
            keys_max: TRACKED_KEYS_MAX,
            clients: BTreeMap::new(),
            broadcast_clients: BTreeSet::new(),
            keys: TrackedKeys::new(memory.shared_account().buffer()),
            last_invalidation: None,
        };
        Self { timeout, state: Mutex::new(state), confirmed: watch::Sender::new(None) }
    }

    /// Registers a client, starting the change feed task if needed. Waits until the feed is current, so that
    /// no later change is missed.
    pub(crate) async fn register(self: &Arc<Self>, node: &ClusterNode, client: TrackingClient) {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            if !std::mem::replace(&mut self.state.lock().is_feed_running, true) {
                let watch = WatchSpec {
                    namespace: None,
                    prefix: Vec::new(),
                    key: None,
                    values: false,
                    progress_every: TRACKING_CONFIRMED_EVERY,
                };
                let follow = self.clone().run_change_feed(node.watches().watch(watch, None));
                task::spawn(node.task_monitor().essential("client tracking", follow));
            }
            // A client registered before the feed is confirmed would be disconnected immediately.
            let is_fresh = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < self.timeout / 2);
            let is_confirmed = confirmed.wait_for(is_fresh).await.is_ok();
            let mut state = self.state.lock();
            if is_confirmed && state.is_feed_running {
                state.add(client);
                return;
            }
        }
    }

    pub(crate) fn unregister(&self, client_id: u64) {
        let mut state = self.state.lock();
        state.clients.remove(&client_id);
        state.broadcast_clients.remove(&client_id);
        if state.clients.is_empty() {
            state.keys.update_all(|_, clients| *clients = CachingClients::default());
        }
    }

    /// Records that a client's command starts to access a key. Returns whether the caller must then call
    /// `finish_access`.
    pub(crate) fn begin_access(&self, client_id: u64, key: &[u8], access: TrackedAccess) -> bool {
        if key.len() > KEY_BYTES_MAX {
            return false;
        }
        let mut state = self.state.lock();
        let Some(client) = state.clients.get(&client_id) else { return false };
        let is_broadcast = client.prefixes.is_some();
        if is_broadcast && client.prefix_of(key).is_none() {
            return false;
        }
        let cached = match (access, state.keys.get(key, client_id)) {
            (_, Some(CachedKeyState::InFlight { .. })) => return true,
            (TrackedAccess::SilentWrite, None) if !is_broadcast => return false,
            (TrackedAccess::SilentWrite, _) => None,
            (TrackedAccess::Read, Some(CachedKeyState::AsOf(as_of))) => Some(as_of),
            // In broadcast mode the client may have any version.
            (TrackedAccess::Read, None) => is_broadcast.then(AsOf::default),
        };
        state.keys.update(key, |clients| {
            clients.set(client_id, CachedKeyState::InFlight { newest: AsOf::default(), cached })
        });
        state.evict_excess(Some(key));
        true
    }

    /// Records that the client's reply reflects the state `as_of` of the key. Returns whether an invalidation
    /// must follow the reply.
    pub(crate) fn finish_access(&self, client_id: u64, key: &[u8], as_of: AsOf) -> bool {
        let mut state = self.state.lock();
        // The key was evicted from the table, so later changes would go unnoticed.
        let Some(CachedKeyState::InFlight { newest, cached }) = state.keys.get(key, client_id) else {
            return true;
        };
        let oldest = cached.map_or(as_of, |cached| cached.oldest(as_of));
        let is_stale = !as_of.includes(newest);
        state.keys.update(key, |clients| {
            if is_stale {
                clients.remove(client_id)
            } else {
                clients.set(client_id, CachedKeyState::AsOf(oldest))
            }
        });
        is_stale
    }

    pub(crate) fn is_tracked(&self, client_id: u64, key: &[u8]) -> bool {
        let state = self.state.lock();
        let has_prefix = state.clients.get(&client_id).is_some_and(|client| client.prefix_of(key).is_some());
        key.len() <= KEY_BYTES_MAX && (has_prefix || state.keys.get(key, client_id).is_some())
    }

    /// Queues the invalidations for every write to these slots that has been acknowledged so far. Returns
    /// `false` if that failed, or if `written.groups` do not own all the slots, because they came from an
    /// outdated slot table.
    pub(crate) async fn catch_up(
        &self,
        node: &ClusterNode,
        written: &WrittenSlots,
        deadline: Instant,
    ) -> bool {
        let fetched = written.groups.iter().map(|&group| self.catch_up_with(node, group, deadline));
        let ownership: Option<Vec<_>> = join_all(fetched).await.into_iter().collect();
        ownership.is_some_and(|ownership| SlotOwnership::covers(&ownership, &written.slots))
    }

    /// Queues the invalidations for every write that a group has acknowledged so far, and returns its slots.
    async fn catch_up_with(
        &self,
        node: &ClusterNode,
        group: GroupId,
        deadline: Instant,
    ) -> Option<SlotOwnership> {
        let mut groups = vec![group];
        let mut ownership = None;
        while let Some(group) = groups.pop() {
            let cursor = self.state.lock().cursor.clone();
            let page = node.watches().changes_after(group, &cursor, deadline).await?;
            ownership.get_or_insert(page.ownership);
            for delivered in &page.changes {
                // The write may have been applied before its slot migrated.
                if let ChangeKind::AcquiredSlots(from, ..) = delivered.change().kind {
                    groups.push(from);
                }
            }
            self.state.lock().process(page.changes);
            groups.extend((!page.is_last).then_some(group));
            if !groups.is_empty() && Instant::now() >= deadline {
                return None;
            }
        }
        ownership
    }

    pub(crate) fn keys_max(&self) -> usize {
        self.state.lock().keys_max
    }

    pub(crate) fn set_keys_max(&self, keys_max: usize) {
        let mut state = self.state.lock();
        state.keys_max = keys_max;
        state.evict_excess(None);
    }

    /// Returns the number of clients, tracked keys, key-client pairs and prefixes.
    pub(crate) fn counts(&self) -> [usize; 4] {
        let state = self.state.lock();
        let prefixes =
            state.clients.values().filter_map(|client| client.prefixes.as_ref()).map(Vec::len).sum();
        [state.clients.len(), state.keys.count(), state.keys.pairs(), prefixes]
    }

    /// Consumes the change feed and queues invalidations, until no tracking client is left.
    async fn run_change_feed(self: Arc<Self>, mut watcher: Watcher) {
        let mut last_check = Instant::now();
        loop {
            match timeout(TRACKING_CHECK_INTERVAL, watcher.next()).await {
                Ok(WatchEvent::Changed(first)) => {
                    let more = std::iter::from_fn(|| match watcher.next_ready() {
                        Some(WatchEvent::Changed(next)) => Some(next),
                        _ => None,
                    });
                    self.state.lock().process([first].into_iter().chain(more));
                }
                Ok(WatchEvent::Reset) => {
                    // The feed lost changes, so any cached key may be stale.
                    let mut state = self.state.lock();
                    state.flush(None, &SlotSet::all(), AsOf::LATEST);
                    state.cursor = watcher.cursor().clone();
                }
                Ok(WatchEvent::Progress(at)) => {
                    self.state.lock().cursor.advance_all(watcher.cursor());
                    self.confirmed.send_replace(Some(at));
                }
                Err(_) => {}
            }

            if last_check.elapsed() >= TRACKING_CHECK_INTERVAL {
                last_check = Instant::now();
                let mut state = self.state.lock();
                if state.clients.is_empty() && self.confirmed.receiver_count() == 0 {
                    state.is_feed_running = false;
                    self.confirmed.send_replace(None);
                    return;
                }
                state.disconnect_late_clients(*self.confirmed.borrow(), self.timeout);
            }
        }
    }
}

impl TrackerState {
    fn add(&mut self, client: TrackingClient) {
        let client_id = client.mailbox.id;
        if client.prefixes.is_some() {
            self.broadcast_clients.insert(client_id);
        }
        self.clients.insert(client_id, client);
    }

    /// Queues the invalidations for `changes`, skipping those that were already processed.
    fn process(&mut self, changes: impl IntoIterator<Item = DeliveredChange>) {
        let mut invalidated = InvalidatedKeys::new();
        for delivered in changes {
            if self.cursor.advance(&delivered) {
                self.apply_change(delivered.change(), delivered.logged(), &mut invalidated);
            }
        }
        for (BroadcastTarget { client_id, .. }, keys) in invalidated {
            notify(&self.clients, client_id, keys);
        }
    }

    /// Evicts and invalidates keys other than `except` until the table is within its limits. The victim is
    /// the next key in sort order, so that it is not always the same one.
    fn evict_excess(&mut self, except: Option<&[u8]>) {
        let bytes_max = self.memory.limit() / TRACKING_MEMORY_DIVISOR;
        while self.keys.count() > self.keys_max || self.keys.bytes() > bytes_max {
            let Some(key) = self.keys.next_after(except).filter(|key| Some(&key[..]) != except) else {
                return;
            };
            self.keys.update(&key, |clients| {
                clients.invalidate(
                    AsOf::LATEST,
                    |_| true,
                    |client_id| notify(&self.clients, client_id, vec![key.clone()]),
                );
                *clients = CachingClients::default();
            });
        }
    }

    /// Invalidates a changed key for the clients that cache it or have a matching broadcast prefix.
    fn apply_change(
        &mut self,
        change: &ChangeRecord,
        position: LogPosition,
        invalidated: &mut InvalidatedKeys,
    ) {
        let as_of = AsOf::change(change);
        let changed = match &change.kind {
            ChangeKind::Put(key) | ChangeKind::Removed(key, _) => key,
            ChangeKind::Flushed(namespace, slots) => return self.flush(*namespace, slots, as_of),
            ChangeKind::Invalidated(invalidation, slots) => {
                // Each tag of a request is a change of its own, and the first has flushed the caches.
                let request = (position, change.version);
                if self.last_invalidation.replace(request) == Some(request) {
                    return;
                }
                return self.flush(Some(invalidation.namespace()), slots, as_of);
            }
            // A slot migration does not change any key.
            ChangeKind::AcquiredSlots(..) => return,
        };
        let key = Bytes::copy_from_slice(changed.user_key());

        // Clients that have disconnected count as affected, which removes their entries.
        let may_read =
            |client_id| self.clients.get(&client_id).is_none_or(|client| client.mailbox.may_read(changed));
        for client_id in &self.broadcast_clients {
            if let Some(prefix) = self.clients.get(client_id).and_then(|client| client.prefix_of(&key))
                && self.keys.get(&key, *client_id).is_none()
                && may_read(*client_id)
            {
                let to = BroadcastTarget { position, client_id: *client_id, prefix };
                // The changes of one log entry are adjacent.
                let mut of_entry =
                    invalidated.iter_mut().rev().take_while(|(other, _)| other.position == position);
                match of_entry.find(|(other, _)| *other == to) {
                    Some((_, keys)) => keys.push(key.clone()),
                    None => invalidated.push((to, vec![key.clone()])),
                }
            }
        }

        self.keys.update(&key, |clients| {
            clients
                .invalidate(as_of, may_read, |client_id| notify(&self.clients, client_id, vec![key.clone()]));
        });
    }

    /// Invalidates the whole cache of the clients that have an older version of a key in these slots, or use
    /// broadcast mode. Clients that may read nothing in `namespace` are not affected.
    fn flush(&mut self, namespace: Option<NamespaceId>, slots: &SlotSet, as_of: AsOf) {
        let mut notified: BTreeSet<u64> = BTreeSet::new();
        let may_read =
            |client_id| self.clients.get(&client_id).is_none_or(|client| client.may_read_in(namespace));
        self.keys.update_all(|key, clients| {
            if slots.contains(slot_of(key)) {
                clients.invalidate(as_of, may_read, |client_id| {
                    notified.insert(client_id);
                });
            }
        });
        for (client_id, client) in &self.clients {
            if client.prefixes.is_some() && may_read(*client_id) || notified.contains(client_id) {
                client.mailbox.put(PushMessage::Invalidation(None));
            }
        }
    }

    /// Disconnects the clients whose invalidations are overdue, or all clients if the change feed is not
    /// confirmed to be current.
    fn disconnect_late_clients(&mut self, confirmed: Option<Instant>, timeout: Duration) {
        let is_unsure = confirmed.is_none_or(|at| at.elapsed() > timeout);
        for client in self.clients.values() {
            if is_unsure || client.mailbox.stalled_for() > timeout {
                client.mailbox.client.close();
                if let Some(redirect) = &client.redirect {
                    redirect.close();
                }
            }
        }
    }
}

fn notify(clients: &BTreeMap<u64, TrackingClient>, client_id: u64, keys: Vec<Bytes>) {
    if let Some(client) = clients.get(&client_id) {
        client.mailbox.put(PushMessage::Invalidation(Some(keys)));
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use quorate_node::{Consistency, ReadOk};
    use quorate_primitives::key::Key;
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::{
        BatchBuilder, Command, Condition, Content, Expiry, Finish, Prepare, Set, Txn, TxnId,
    };
    use quorate_state::map::{RemovalCause, Revision, TtlMap};

    use super::*;
    use crate::pubsub::{Broker, Subscriptions};

    /// Returns a write of `key` in its own log entry.
    fn put(key: &str, version: u64) -> (ChangeRecord, LogPosition) {
        changed(ChangeKind::Put(Key::new(0, key.as_bytes()).unwrap()), version)
    }

    fn changed(what: ChangeKind, version: u64) -> (ChangeRecord, LogPosition) {
        (
            ChangeRecord { kind: what, version, revision: Revision(version), time_ms: GroupTime::ZERO },
            (1, version),
        )
    }

    /// A tracker with one client and its mailbox.
    struct TestClient(Tracker, Subscriptions);

    impl TestClient {
        fn new(prefixes: Option<Vec<Bytes>>) -> Self {
            let subscriptions = Subscriptions::new(
                &Arc::new(Broker::new(&Arc::default())),
                &RespClient::for_test(),
                crate::session::ListenerKind::Standalone,
            );
            let tracker = Tracker::new(&Arc::default(), Duration::from_secs(1));
            let mailbox = subscriptions.mailbox().clone();
            let client = TrackingClient { mailbox, redirect: None, prefixes };
            tracker.state.lock().add(client);
            Self(tracker, subscriptions)
        }

        fn begin_read(&self, key: &'static str) {
            assert!(self.0.begin_access(self.1.mailbox().id, key.as_bytes(), TrackedAccess::Read));
        }

        /// Finishes a read that returned the version `as_of`. Returns whether the reply must be followed by
        /// an invalidation.
        fn finish_read(&self, key: &'static str, as_of: u64) -> bool {
            self.0.finish_access(self.1.mailbox().id, key.as_bytes(), AsOf::version(as_of))
        }

        /// Applies changes and returns the keys of each resulting invalidation. `*` means all keys.
        fn invalidations(&mut self, changes: &[(ChangeRecord, LogPosition)]) -> Vec<String> {
            let mut state = self.0.state.lock();
            let mut invalidated = InvalidatedKeys::new();
            for (change, position) in changes {
                state.apply_change(change, *position, &mut invalidated);
            }
            for (BroadcastTarget { client_id, .. }, keys) in invalidated {
                notify(&state.clients, client_id, keys);
            }
            drop(state);
            let mut received = Vec::new();
            while let Some(message) = poll_fn(|cx| self.1.poll(cx)).now_or_never() {
                let PushMessage::Invalidation(keys) = message else { panic!("{message:?}") };
                let text = |keys: Vec<Bytes>| String::from_utf8(keys.join(&b' ')).unwrap();
                received.push(keys.map_or("*".to_owned(), text));
            }
            received
        }
    }

    #[test]
    fn only_newer_changes_invalidate_and_only_once() {
        let mut client = TestClient::new(None);
        client.begin_read("a");
        assert!(!client.finish_read("a", 5));
        assert!(client.invalidations(&[put("a", 5), put("b", 9)]).is_empty());
        assert_eq!(client.invalidations(&[put("a", 6), put("a", 7)]), ["a"]);
    }

    #[test]
    fn change_during_read_is_invalidated_after_reply() {
        let mut client = TestClient::new(None);
        client.begin_read("a");
        assert!(client.invalidations(&[put("a", 6)]).is_empty());
        assert!(client.finish_read("a", 5));
        client.begin_read("a");
        assert!(client.invalidations(&[put("a", 6)]).is_empty());
        assert!(!client.finish_read("a", 6));
    }

    #[test]
    fn commit_invalidates_a_read_after_its_prepare_but_not_its_own_reply() {
        let mut map = TtlMap::owning_all();
        let id = TxnId(1);
        map.change_feed().enable(true);
        let mut apply_and_read = |command| {
            let mut batch = BatchBuilder::new();
            batch.push(&command);
            map.apply(&batch.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))).unwrap();
            AsOf::read(&ReadOk {
                group: 1,
                entry: None,
                revision: map.revision(),
                last_cross_group_commit: map.txns().last_commit(),
                time_ms: GroupTime::from_ms(1),
                consistency: Consistency::Linearizable,
                staleness_ms: None,
            })
        };
        let key = Key::new(0, b"a").unwrap();
        let value = "new".into();
        let content = Content::Octets;
        let set =
            Command::Set(Set { key, value, content, expiry: Expiry::Never, condition: Condition::None });

        // A cross-group transaction has two log entries. A read between them still sees the old value,
        // whereas the transaction's own reply already has the new version.
        let between = apply_and_read(Command::Prepare(Prepare::lock(id, Txn::new(Vec::new(), vec![set]))));
        let after = apply_and_read(Command::Finish(Finish { id, commits: true }));
        let commit = [(map.change_feed().take().remove(0), (1, 2))];
        let own_write = AsOf::version(1);
        for (as_of, is_stale) in [(between, true), (after, false), (own_write, false)] {
            for is_reply_first in [true, false] {
                let mut client = TestClient::new(None);
                client.begin_read("a");
                let reply = |client: &TestClient| client.0.finish_access(client.1.mailbox().id, b"a", as_of);
                if is_reply_first {
                    assert!(!reply(&client));
                    assert_eq!(client.invalidations(&commit).len(), usize::from(is_stale), "{as_of:?}");
                } else {
                    assert!(client.invalidations(&commit).is_empty());
                    assert_eq!(reply(&client), is_stale, "{as_of:?}");
                }
            }
        }
    }

    #[test]
    fn expiry_invalidates_despite_unchanged_version() {
        let mut client = TestClient::new(None);
        client.begin_read("a");
        assert!(!client.finish_read("a", 5));
        let what = ChangeKind::Removed(Key::new(0, b"a").unwrap(), RemovalCause::Expire);
        assert_eq!(client.invalidations(&[changed(what, 5)]), ["a"]);
    }

    #[test]
    fn tags_of_one_request_flush_once() {
        let mut client = TestClient::new(Some(vec![Bytes::new()]));
        let tag = |name: &'static str, version| {
            let invalidation = quorate_state::command::Invalidation::Tag(0, name.into());
            changed(ChangeKind::Invalidated(invalidation, SlotSet::all()), version)
        };
        assert_eq!(client.invalidations(&[tag("a", 5), tag("b", 5), tag("c", 5), tag("a", 6)]), ["*", "*"]);
    }

    #[test]
    fn flush_invalidates_only_older_versions() {
        let mut client = TestClient::new(None);
        let flush = |version| changed(ChangeKind::Flushed(None, SlotSet::all()), version);
        client.begin_read("a");
        assert!(!client.finish_read("a", 5));
        assert!(client.invalidations(&[flush(5)]).is_empty());
        assert_eq!(client.invalidations(&[flush(6)]), ["*"]);
    }

    #[test]
    fn broadcast_groups_keys_by_request_and_prefix() {
        let mut client = TestClient::new(Some(vec!["a:".into(), "b:".into()]));
        let mut changes = [put("a:1", 1), put("c", 2), put("b:1", 3), put("a:2", 4), put("a:3", 5)];

        // The first four changes come from one log entry, and thus from one request.
        for (_, position) in &mut changes[..4] {
            *position = (1, 1);
        }
        assert_eq!(client.invalidations(&changes), ["a:1 a:2", "b:1", "a:3"]);
    }

    #[test]
    fn keys_evicted_from_table_are_invalidated() {
        let mut client = TestClient::new(None);
        client.begin_read("a");
        assert!(!client.finish_read("a", 1));
        client.begin_read("b");
        client.begin_read("c");

        // This evicts `a` and `b`. The read of `b` is in flight, so its invalidation must follow its reply.
        client.0.set_keys_max(1);
        assert_eq!(client.invalidations(&[]), ["a"]);
        assert_eq!((client.finish_read("b", 1), client.finish_read("c", 1)), (true, false));
    }

    #[test]
    fn second_read_does_not_suppress_the_invalidation_of_the_first() {
        let mut client = TestClient::new(None);
        for version in [5, 6] {
            client.begin_read("a");
            assert!(!client.finish_read("a", version));
        }
        assert_eq!(client.invalidations(&[put("a", 6)]), ["a"]);
    }

    #[test]
    fn table_is_limited_in_bytes() {
        let client = TestClient::new(None);
        let memory = client.0.state.lock().memory.clone();
        memory.set_limit(1 << 20);
        for key in 0..1000 {
            client.0.begin_access(
                client.1.mailbox().id,
                format!("{key:1000}").as_bytes(),
                TrackedAccess::Read,
            );
        }

        // The table may use a quarter of the client memory (`TRACKING_MEMORY_DIVISOR`), and should be
        // nearly full.
        assert!((200_000..=1 << 18).contains(&memory.used()), "{}", memory.used());
    }
}
