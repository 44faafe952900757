//! `CLIENT TRACKING`: which clients of this node keep which keys, and who has to hear of a change.
//!
//! A client that keeps what it has read hears of a change within `TRACKING_WITHIN`, or its connection ends. Writes never wait for
//! that. While anybody tracks, one task follows the changes of all groups ([`Node::watch`]).
//!
//! Versions tell which changes a client has seen. While it reads a key, changes of it are only noted. The answer says which version
//! it has, and what is newer is told behind it. So no client keeps a value that an earlier invalidation was about, and none hears
//! of a change that its value has already.
//!
//! A client receives invalidations only for keys that its token may read.

pub(crate) mod session;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_base::key::NamespaceId;
use quorate_base::limits::KEY_BYTES_MAX;
use quorate_state::map::{RemovalCause, SlotSet, WatchedChange, WhatChanged};
use quorate_base::slot::slot_of;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::clients::RespClient;
use crate::pubsub::{Mailbox, PushedMessage};
use quorate_net::auth::Verb;
use quorate_common::client_memory::ClientMemory;
use quorate_common::limits::{TRACKED_KEYS_MAX, TRACKING_CONFIRMED_EVERY, TRACKING_LOOKS_EVERY, TRACKING_MEMORY_DIVISOR, TRACKING_WITHIN};
use quorate_node::{DeliveredChange, Node, WatchCursor, WatchEvent, WatchSpec, Watcher};
use table::{Knowing, KnownKey, TrackedKeys};

/// How a command of a tracking client uses a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackedAccess {
    /// The client may cache the reply.
    Read,
    /// The client writes the key and wants no invalidation for that (`NOLOOP`).
    SilentWrite,
}

/// A client that tracks keys.
#[derive(Debug)]
pub(crate) struct TrackingClient {
    pub(crate) mailbox: Arc<Mailbox>,
    /// Who hears in its place.
    pub(crate) redirect: Option<Arc<RespClient>>,
    /// The beginnings of keys whose changes are all told. `None`: only those of keys that the client has read.
    /// They are sorted and do not overlap.
    pub(crate) prefixes: Option<Vec<Bytes>>,
}

impl TrackingClient {
    /// Returns the place of the prefix for which all changes of this key are told.
    fn prefix_of(&self, key: &[u8]) -> Option<usize> {
        let prefixes = self.prefixes.as_ref()?;
        let index = prefixes.partition_point(|prefix| &prefix[..] <= key).checked_sub(1)?;
        key.starts_with(&prefixes[index]).then_some(index)
    }

    /// Returns whether the client may read any key of a namespace. `None` stands for all namespaces.
    fn may_read_in(&self, namespace: Option<NamespaceId>) -> bool {
        let Some(namespace) = namespace else { return true };
        self.mailbox.client.may(|caller| caller.has_rule(|rule| rule.covers_some(Verb::Read, namespace)))
    }
}

/// The group that changed a key, and the index in its log.
type Logged = (GroupId, u64);

/// Changed keys in order, by the entry of the log, the client, and the prefix. As in Redis, a client is told together what one request
/// changed, and apart what others did.
type InvalidatedKeys = Vec<((Logged, u64, usize), Vec<Bytes>)>;

/// All clients of this node that track keys. Keys of the same name in several databases count as one, as in Redis.
#[derive(Debug)]
pub(crate) struct Tracker {
    state: Mutex<TrackerState>,
    /// When it was last confirmed that everything was told. `None` while nobody follows the changes.
    confirmed: watch::Sender<Option<Instant>>,
}

#[derive(Debug)]
struct TrackerState {
    memory: Arc<ClientMemory>,
    /// The changes up to here have been processed, by the background task or by [`Tracker::catch_up`].
    cursor: WatchCursor,
    is_followed: bool,
    keys_max: usize,
    clients: BTreeMap<u64, TrackingClient>,
    /// Those of them who want to hear of all keys with some prefixes.
    with_prefixes: BTreeSet<u64>,
    keys: TrackedKeys,
}

impl Tracker {
    /// Creates a tracker without clients, whose table is charged to `memory`.
    pub(crate) fn new(memory: &Arc<ClientMemory>) -> Self {
        let state = TrackerState {
            memory: memory.clone(),
            cursor: WatchCursor::default(),
            is_followed: false,
            keys_max: TRACKED_KEYS_MAX,
            clients: BTreeMap::new(),
            with_prefixes: BTreeSet::new(),
            keys: TrackedKeys::new(memory.shared_account().buffer()),
        };
        Self { state: Mutex::new(state), confirmed: watch::Sender::new(None) }
    }

    /// Tells a client from now on what changes. Waits until that is sure.
    pub(crate) async fn join(self: &Arc<Self>, node: &Node, client: TrackingClient) {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            if !std::mem::replace(&mut self.state.lock().is_followed, true) {
                let (namespace, prefix, key, values) = Default::default();
                let watch =
                    WatchSpec { namespace, prefix, key, values, progress_every: TRACKING_CONFIRMED_EVERY };
                let follow = self.clone().follow(node.watch(watch, None));
                tokio::spawn(node.task_monitor().essential("client tracking", follow));
            }
            // A client that comes while nothing is confirmed would be ended at once.
            let is_fresh = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < TRACKING_WITHIN / 2);
            let is_followed = confirmed.wait_for(is_fresh).await.is_ok();
            let mut state = self.state.lock();
            if is_followed && state.is_followed {
                state.add(client);
                return;
            }
        }
    }

    /// Forgets a client.
    pub(crate) fn leave(&self, number: u64) {
        let mut state = self.state.lock();
        state.clients.remove(&number);
        state.with_prefixes.remove(&number);
        if state.clients.is_empty() {
            state.keys.update_all(|_, knowing| *knowing = Knowing::default());
        }
    }

    /// Records that a command of a client begins to use a key. Returns whether [`Self::answer`] must follow.
    pub(crate) fn ask(&self, number: u64, key: &[u8], access: TrackedAccess) -> bool {
        let mut state = self.state.lock();
        let Some(client) = state.clients.get(&number).filter(|_| key.len() <= KEY_BYTES_MAX) else {
            return false;
        };
        let is_broadcast = client.prefixes.is_some();
        if is_broadcast && client.prefix_of(key).is_none() {
            return false;
        }
        let cached = match (access, state.keys.get(key, number)) {
            (_, Some(KnownKey::Asks { .. })) => return true,
            (TrackedAccess::SilentWrite, None) if !is_broadcast => return false,
            (TrackedAccess::SilentWrite, _) => None,
            (TrackedAccess::Read, Some(KnownKey::AsOf(version))) => Some(version),
            // In broadcast mode the client may have any version.
            (TrackedAccess::Read, None) => is_broadcast.then_some(0),
        };
        state.keys.update(key, |knowing| knowing.set(number, KnownKey::Asks { newest: 0, cached }));
        state.make_room(Some(key));
        true
    }

    /// Records that a client has its reply about a key, with this version. Returns whether an invalidation must follow it.
    pub(crate) fn answer(&self, number: u64, key: &[u8], as_of: u64) -> bool {
        let mut state = self.state.lock();
        // The key was evicted from the table, so later changes would go unnoticed.
        let Some(KnownKey::Asks { newest, cached }) = state.keys.get(key, number) else { return true };
        let oldest = cached.map_or(as_of, |cached| cached.min(as_of));
        state.keys.update(key, |knowing| {
            if newest > as_of { knowing.remove(number) } else { knowing.set(number, KnownKey::AsOf(oldest)) }
        });
        newest > as_of
    }

    /// Returns whether a client gets an invalidation when this key changes.
    pub(crate) fn is_tracked(&self, number: u64, key: &[u8]) -> bool {
        let state = self.state.lock();
        let has_prefix = state.clients.get(&number).is_some_and(|client| client.prefix_of(key).is_some());
        key.len() <= KEY_BYTES_MAX && (has_prefix || state.keys.get(key, number).is_some())
    }

    /// Queues the invalidations for every write that a group has acknowledged so far. Returns `false` if that failed.
    pub(crate) async fn catch_up(&self, node: &Node, group: GroupId, deadline: Instant) -> bool {
        let mut groups = vec![group];
        while let Some(group) = groups.pop() {
            let cursor = self.state.lock().cursor.clone();
            let Some(page) = node.changes_after(group, &cursor, deadline).await else { return false };
            for delivered in &page.changes {
                // The write may have been applied before its slot migrated.
                if let WhatChanged::TookSlots(from) = delivered.change().what {
                    groups.push(from);
                }
            }
            self.state.lock().process(page.changes);
            groups.extend((!page.is_last).then_some(group));
            if !groups.is_empty() && Instant::now() >= deadline {
                return false;
            }
        }
        true
    }

    /// Returns how many keys are remembered at the most.
    pub(crate) fn keys_max(&self) -> usize {
        self.state.lock().keys_max
    }

    /// Changes how many keys are remembered at the most.
    pub(crate) fn set_keys_max(&self, keys_max: usize) {
        let mut state = self.state.lock();
        state.keys_max = keys_max;
        state.make_room(None);
    }

    /// Returns the number of clients, of keys they keep, of pairs of these, and of prefixes.
    pub(crate) fn counts(&self) -> [usize; 4] {
        let state = self.state.lock();
        let prefixes =
            state.clients.values().filter_map(|client| client.prefixes.as_ref()).map(Vec::len).sum();
        [state.clients.len(), state.keys.count(), state.keys.pairs(), prefixes]
    }

    /// Tells clients what changes while there are any.
    async fn follow(self: Arc<Self>, mut watcher: Watcher) {
        let mut looked = Instant::now();
        loop {
            match timeout(TRACKING_LOOKS_EVERY, watcher.next()).await {
                Ok(WatchEvent::Changed(first)) => {
                    let more = std::iter::from_fn(|| match watcher.next_ready() {
                        Some(WatchEvent::Changed(next)) => Some(next),
                        _ => None,
                    });
                    self.state.lock().process([first].into_iter().chain(more));
                }
                Ok(WatchEvent::Reset) => {
                    let mut state = self.state.lock();
                    state.flush(None, &SlotSet::all(), u64::MAX);
                    state.cursor = watcher.cursor().clone();
                }
                Ok(WatchEvent::Progress(at)) => {
                    self.state.lock().cursor.pass_all(watcher.cursor());
                    self.confirmed.send_replace(Some(at));
                }
                Err(_) => {}
            }
            if looked.elapsed() >= TRACKING_LOOKS_EVERY {
                looked = Instant::now();
                let mut state = self.state.lock();
                if state.clients.is_empty() && self.confirmed.receiver_count() == 0 {
                    state.is_followed = false;
                    self.confirmed.send_replace(None);
                    return;
                }
                state.end_late(*self.confirmed.borrow());
            }
        }
    }
}

impl TrackerState {
    fn add(&mut self, client: TrackingClient) {
        let number = client.mailbox.number;
        if client.prefixes.is_some() {
            self.with_prefixes.insert(number);
        }
        self.clients.insert(number, client);
    }

    /// Queues the invalidations for those of these changes that have not been processed yet.
    fn process(&mut self, changes: impl IntoIterator<Item = DeliveredChange>) {
        let mut invalidated = InvalidatedKeys::new();
        for delivered in changes {
            if self.cursor.advance(&delivered) {
                self.change(delivered.change(), delivered.logged(), &mut invalidated);
            }
        }
        invalidated.into_iter().for_each(|((_, number, _), keys)| notify(&self.clients, number, keys));
    }

    /// Evicts keys other than `but` from the table while it is too large, and invalidates them. The victim is the next
    /// key in order, so that it is not always the same one.
    fn make_room(&mut self, but: Option<&[u8]>) {
        let bytes_max = self.memory.limit() / TRACKING_MEMORY_DIVISOR;
        while self.keys.count() > self.keys_max || self.keys.bytes() > bytes_max {
            let Some(key) = self.keys.next_after(but).filter(|key| Some(&key[..]) != but) else { return };
            self.keys.update(&key, |knowing| {
                knowing.invalidate(
                    u64::MAX,
                    |_| true,
                    |number| notify(&self.clients, number, vec![key.clone()]),
                );
                *knowing = Knowing::default();
            });
        }
    }

    /// Finds those who know the key, or want to hear of all such keys.
    fn change(&mut self, change: &WatchedChange, logged: Logged, invalidated: &mut InvalidatedKeys) {
        let changed = match &change.what {
            WhatChanged::Put(key) | WhatChanged::Removed(key, _) => key,
            WhatChanged::Flushed(namespace, slots) => return self.flush(*namespace, slots, change.version),
            WhatChanged::Invalidated(invalidation, slots) => {
                return self.flush(Some(invalidation.namespace()), slots, change.version);
            }
            // Its keys are as they were.
            WhatChanged::TookSlots(_) => return,
        };
        let key = Bytes::copy_from_slice(changed.user_key());
        // A key that leaves by itself leaves the version as it is.
        let leaves =
            matches!(change.what, WhatChanged::Removed(_, RemovalCause::Expire | RemovalCause::Evict));
        let version = change.version + u64::from(leaves);
        // Clients that have disconnected count as affected, which removes their entries.
        let may_read =
            |number| self.clients.get(&number).is_none_or(|client| client.mailbox.may_read(changed));
        for number in &self.with_prefixes {
            if let Some(prefix) = self.clients.get(number).and_then(|client| client.prefix_of(&key))
                && self.keys.get(&key, *number).is_none()
                && may_read(*number)
            {
                let to = (logged, *number, prefix);
                // What one entry changed comes together.
                let mut of_entry =
                    invalidated.iter_mut().rev().take_while(|((entry, ..), _)| *entry == logged);
                match of_entry.find(|(other, _)| *other == to) {
                    Some((_, keys)) => keys.push(key.clone()),
                    None => invalidated.push((to, vec![key.clone()])),
                }
            }
        }
        self.keys.update(&key, |knowing| {
            knowing.invalidate(version, may_read, |number| notify(&self.clients, number, vec![key.clone()]));
        });
    }

    /// Invalidates the whole cache of the clients that have an older version of a key in these slots, or use broadcast
    /// mode. Clients that may read nothing in `namespace` are not affected.
    fn flush(&mut self, namespace: Option<NamespaceId>, slots: &SlotSet, version: u64) {
        let mut notified: BTreeSet<u64> = BTreeSet::new();
        let may_read = |number| self.clients.get(&number).is_none_or(|client| client.may_read_in(namespace));
        self.keys.update_all(|key, knowing| {
            if slots.contains(slot_of(key)) {
                knowing.invalidate(version, may_read, |number| {
                    notified.insert(number);
                });
            }
        });
        for (number, client) in &self.clients {
            if client.prefixes.is_some() && may_read(*number) || notified.contains(number) {
                client.mailbox.put(PushedMessage::Changed(None));
            }
        }
    }

    /// Ends the connections that were not told in time what has changed, and all of them if nobody knows that.
    fn end_late(&mut self, confirmed: Option<Instant>) {
        let is_unsure = confirmed.is_none_or(|at| at.elapsed() > TRACKING_WITHIN);
        for client in self.clients.values() {
            if is_unsure || client.mailbox.waits_for() > TRACKING_WITHIN {
                client.mailbox.end();
                client.redirect.iter().for_each(|redirect| redirect.end());
            }
        }
    }
}

/// Queues an invalidation for a client, unless it has disconnected.
fn notify(clients: &BTreeMap<u64, TrackingClient>, number: u64, keys: Vec<Bytes>) {
    if let Some(client) = clients.get(&number) {
        client.mailbox.put(PushedMessage::Changed(Some(keys)));
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use quorate_base::key::Key;

    use super::*;
    use crate::pubsub::{Hub, Subscriptions};

    /// Each is in a log entry of its own.
    fn put(key: &str, version: u64) -> (WatchedChange, Logged) {
        changed(WhatChanged::Put(Key::new(0, key.as_bytes()).unwrap()), version)
    }

    fn changed(what: WhatChanged, version: u64) -> (WatchedChange, Logged) {
        (WatchedChange { what, version, time_ms: 0 }, (1, version))
    }

    /// A client and what it is told.
    struct Told(Tracker, Subscriptions);

    impl Told {
        fn new(prefixes: Option<Vec<Bytes>>) -> Self {
            let subscriptions =
                Subscriptions::new(&Arc::new(Hub::new(&Arc::default())), &RespClient::for_test());
            let (tracker, mailbox) = (Tracker::new(&Arc::default()), subscriptions.mailbox().clone());
            let client = TrackingClient { mailbox, redirect: None, prefixes };
            tracker.state.lock().add(client);
            Self(tracker, subscriptions)
        }

        fn ask(&self, key: &'static str) {
            assert!(self.0.ask(self.1.mailbox().number, key.as_bytes(), TrackedAccess::Read));
        }

        /// Returns whether the client has to forget what it was just answered.
        fn answer(&self, key: &'static str, as_of: u64) -> bool {
            self.0.answer(self.1.mailbox().number, key.as_bytes(), as_of)
        }

        /// Returns the keys of each message about these changes. `*` stands for all keys.
        fn hears(&mut self, changes: &[(WatchedChange, Logged)]) -> Vec<String> {
            let (mut state, mut invalidated) = (self.0.state.lock(), InvalidatedKeys::new());
            changes.iter().for_each(|(change, logged)| state.change(change, *logged, &mut invalidated));
            invalidated.into_iter().for_each(|((_, number, _), keys)| notify(&state.clients, number, keys));
            drop(state);
            let mut heard = Vec::new();
            while let Some(message) = poll_fn(|cx| self.1.poll(cx)).now_or_never() {
                let PushedMessage::Changed(keys) = message else { panic!("{message:?}") };
                let text = |keys: Vec<Bytes>| String::from_utf8(keys.join(&b' ')).unwrap();
                heard.push(keys.map_or("*".to_owned(), text));
            }
            heard
        }
    }

    #[test]
    fn a_client_hears_once_of_what_is_newer_than_what_it_has() {
        let mut client = Told::new(None);
        client.ask("a");
        assert!(!client.answer("a", 5));
        assert!(client.hears(&[put("a", 5), put("b", 9)]).is_empty());
        assert_eq!(client.hears(&[put("a", 6), put("a", 7)]), ["a"]);
    }

    #[test]
    fn a_change_that_overtakes_an_answer_is_told_behind_it() {
        let mut client = Told::new(None);
        client.ask("a");
        assert!(client.hears(&[put("a", 6)]).is_empty());
        assert!(client.answer("a", 5));
        client.ask("a");
        assert!(client.hears(&[put("a", 6)]).is_empty());
        assert!(!client.answer("a", 6));
    }

    #[test]
    fn a_key_that_leaves_by_itself_is_told_although_the_version_stays() {
        let mut client = Told::new(None);
        client.ask("a");
        assert!(!client.answer("a", 5));
        let what = WhatChanged::Removed(Key::new(0, b"a").unwrap(), RemovalCause::Expire);
        assert_eq!(client.hears(&[changed(what, 5)]), ["a"]);
    }

    #[test]
    fn a_flush_is_told_to_those_who_know_an_earlier_version() {
        let mut client = Told::new(None);
        let flush = |version| changed(WhatChanged::Flushed(None, SlotSet::all()), version);
        client.ask("a");
        assert!(!client.answer("a", 5));
        assert!(client.hears(&[flush(5)]).is_empty());
        assert_eq!(client.hears(&[flush(6)]), ["*"]);
    }

    #[test]
    fn what_one_request_changed_is_told_together_by_prefix() {
        let mut client = Told::new(Some(vec!["a:".into(), "b:".into()]));
        let mut changes = [put("a:1", 1), put("c", 2), put("b:1", 3), put("a:2", 4), put("a:3", 5)];
        changes[..4].iter_mut().for_each(|(_, logged)| *logged = (1, 1));
        assert_eq!(client.hears(&changes), ["a:1 a:2", "b:1", "a:3"]);
    }

    #[test]
    fn keys_make_room_for_others() {
        let mut client = Told::new(None);
        client.ask("a");
        assert!(!client.answer("a", 1));
        client.ask("b");
        client.ask("c");
        client.0.set_keys_max(1);
        assert_eq!(client.hears(&[]), ["a"]);
        assert_eq!((client.answer("b", 1), client.answer("c", 1)), (true, false));
    }

    #[test]
    fn second_read_does_not_suppress_the_invalidation_of_the_first() {
        let mut client = Told::new(None);
        for version in [5, 6] {
            client.ask("a");
            assert!(!client.answer("a", version));
        }
        assert_eq!(client.hears(&[put("a", 6)]), ["a"]);
    }

    #[test]
    fn table_is_limited_in_bytes() {
        let client = Told::new(None);
        let memory = client.0.state.lock().memory.clone();
        memory.set_limit(1 << 20);
        for key in 0..1000 {
            client.0.ask(client.1.mailbox().number, format!("{key:1000}").as_bytes(), TrackedAccess::Read);
        }
        assert!((200_000..=1 << 18).contains(&memory.used()), "{}", memory.used());
    }
}
