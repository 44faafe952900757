//! `CLIENT TRACKING`: which clients of this node keep which keys, and who has to hear of a change.
//!
//! A client that keeps what it has read hears of a change within `TRACKING_WITHIN`, or its connection ends. Writes never wait for
//! that. While anybody tracks, one task follows the changes of all groups ([`Node::watch`]).
//!
//! Versions tell which changes a client has seen. While it reads a key, changes of it are only noted. The answer says which version
//! it has, and what is newer is told behind it. So no client keeps a value that an earlier invalidation was about, and none hears
//! of a change that its value has already.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_store::GroupId;
use raft_store::map::{RemovalCause, SlotSet, WatchedChange, WhatChanged};
use raft_store::slot::slot_of;
use smallvec::SmallVec;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::clients::RespClient;
use super::hub::{Mailbox, PushedMessage};
use crate::limits::{TRACKED_KEYS_MAX, TRACKING_CONFIRMED_EVERY, TRACKING_LOOKS_EVERY, TRACKING_WITHIN};
use crate::node::{Node, WatchEvent, WatchSpec, Watcher};

/// What a client knows of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KnownKey {
    /// It reads or writes the key just now. This is the newest version that the key got meanwhile.
    Asks(u64),
    /// It knows the key as of this version of the key's group.
    AsOf(u64),
}

/// Those who know a key, by the numbers of their mailboxes, in order.
#[derive(Debug, Default)]
struct Knowing(SmallVec<[(u64, KnownKey); 1]>);

impl Knowing {
    fn get(&mut self, number: u64) -> Option<&mut KnownKey> {
        let place = self.0.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(&mut self.0[place].1)
    }

    fn set(&mut self, number: u64, known: KnownKey) {
        match self.0.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(place) => self.0[place].1 = known,
            Err(place) => self.0.insert(place, (number, known)),
        }
    }

    fn remove(&mut self, number: u64) {
        self.0.retain(|(other, _)| *other != number);
    }
}

/// A client that tracks keys.
#[derive(Debug)]
pub(super) struct TrackingClient {
    pub(super) mailbox: Arc<Mailbox>,
    /// Who hears in its place.
    pub(super) redirect: Option<Arc<RespClient>>,
    /// The beginnings of keys whose changes are all told. `None`: only those of keys that the client has read.
    pub(super) prefixes: Option<Vec<Bytes>>,
}

impl TrackingClient {
    /// Returns the place of the prefix for which all changes of this key are told.
    fn prefix_of(&self, key: &[u8]) -> Option<usize> {
        self.prefixes.as_ref()?.iter().position(|prefix| key.starts_with(prefix))
    }
}

/// The group that changed a key, and the index in its log.
type Logged = (GroupId, u64);

/// Changed keys in order, by the entry of the log, the client, and the prefix. As in Redis, a client is told together what one request
/// changed, and apart what others did.
type InvalidatedKeys = Vec<((Logged, u64, usize), Vec<Bytes>)>;

/// All clients of this node that track keys. Keys of the same name in several databases count as one, as in Redis.
#[derive(Debug)]
pub(super) struct Tracker {
    state: Mutex<TrackerState>,
    /// When it was last confirmed that everything was told. `None` while nobody follows the changes.
    confirmed: watch::Sender<Option<Instant>>,
}

#[derive(Debug, Default)]
struct TrackerState {
    is_followed: bool,
    keys_max: usize,
    clients: BTreeMap<u64, TrackingClient>,
    /// Those of them who want to hear of all keys with some prefixes.
    with_prefixes: BTreeSet<u64>,
    keys: BTreeMap<Bytes, Knowing>,
}

impl Default for Tracker {
    fn default() -> Self {
        let state = TrackerState { keys_max: TRACKED_KEYS_MAX, ..TrackerState::default() };
        Self { state: Mutex::new(state), confirmed: watch::Sender::new(None) }
    }
}

impl Tracker {
    /// Tells a client from now on what changes. Waits until that is sure.
    pub(super) async fn join(self: &Arc<Self>, node: &Node, client: TrackingClient) {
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
    pub(super) fn leave(&self, number: u64) {
        let mut state = self.state.lock();
        state.clients.remove(&number);
        state.with_prefixes.remove(&number);
        if state.clients.is_empty() {
            state.keys.clear();
        }
    }

    /// Notes that a client begins to read or write a key. With `if_known`, only if it has read the key before. Returns whether it
    /// was noted.
    pub(super) fn ask(&self, number: u64, key: &Bytes, if_known: bool) -> bool {
        let mut state = self.state.lock();
        if !state.keys.contains_key(key) {
            if if_known {
                return false;
            }
            // Copied, because the argument shares the buffer it was read into.
            state.keys.insert(Bytes::copy_from_slice(key), Knowing::default());
            state.make_room(Some(key));
        }
        let Some(knowing) = state.keys.get_mut(key) else { return false };
        if if_known && knowing.get(number).is_none() {
            return false;
        }
        knowing.set(number, KnownKey::Asks(0));
        true
    }

    /// Notes that a client has its answer about a key, which is as of this version. Returns whether the key has changed again.
    pub(super) fn answer(&self, number: u64, key: &Bytes, as_of: u64) -> bool {
        let mut state = self.state.lock();
        // Whoever is not there any more was told to forget the key, behind this answer.
        let Some(knowing) = state.keys.get_mut(key) else { return false };
        let Some(KnownKey::Asks(newest)) = knowing.get(number).copied() else { return false };
        match newest > as_of {
            true => knowing.remove(number),
            false => knowing.set(number, KnownKey::AsOf(as_of)),
        }
        newest > as_of
    }

    /// Returns how many keys are remembered at the most.
    pub(super) fn keys_max(&self) -> usize {
        self.state.lock().keys_max
    }

    /// Changes how many keys are remembered at the most.
    pub(super) fn set_keys_max(&self, keys_max: usize) {
        let mut state = self.state.lock();
        state.keys_max = keys_max;
        state.make_room(None);
    }

    /// Returns the number of clients, of keys they keep, of pairs of these, and of prefixes.
    pub(super) fn counts(&self) -> [usize; 4] {
        let state = self.state.lock();
        let pairs = state.keys.values().map(|knowing| knowing.0.len()).sum();
        let prefixes =
            state.clients.values().filter_map(|client| client.prefixes.as_ref()).map(Vec::len).sum();
        [state.clients.len(), state.keys.len(), pairs, prefixes]
    }

    /// Tells clients what changes while there are any.
    async fn follow(self: Arc<Self>, mut watcher: Watcher) {
        let mut looked = Instant::now();
        loop {
            match timeout(TRACKING_LOOKS_EVERY, watcher.next()).await {
                Ok(WatchEvent::Changed(first)) => {
                    let (mut state, mut invalidated) = (self.state.lock(), InvalidatedKeys::new());
                    state.change(first.change(), first.logged(), &mut invalidated);
                    while let Some(WatchEvent::Changed(next)) = watcher.next_ready() {
                        state.change(next.change(), next.logged(), &mut invalidated);
                    }
                    invalidated.into_iter().for_each(|((_, number, _), keys)| state.tell(number, keys));
                }
                Ok(WatchEvent::Reset) => self.state.lock().flush(&SlotSet::all(), u64::MAX),
                Ok(WatchEvent::Progress(at)) => drop(self.confirmed.send_replace(Some(at))),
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

    fn tell(&self, number: u64, keys: Vec<Bytes>) {
        if let Some(client) = self.clients.get(&number) {
            client.mailbox.put(PushedMessage::Changed(Some(keys)));
        }
    }

    /// Lets clients forget some keys, but not this one, while they keep too many. The key behind it in order goes, so that it is
    /// not always the same ones.
    fn make_room(&mut self, but: Option<&Bytes>) {
        while self.keys.len() > self.keys_max {
            let after = but.and_then(|but| self.keys.range((Excluded(but.clone()), Unbounded)).next());
            let next = after.or_else(|| self.keys.first_key_value()).map(|(key, _)| key.clone());
            let Some(key) = next.filter(|key| Some(key) != but) else { return };
            let knowing = self.keys.remove(&key).unwrap_or_default();
            knowing.0.iter().for_each(|(number, _)| self.tell(*number, vec![key.clone()]));
        }
    }

    /// Finds those who know the key, or want to hear of all such keys.
    fn change(&mut self, change: &WatchedChange, logged: Logged, invalidated: &mut InvalidatedKeys) {
        let key = match &change.what {
            WhatChanged::Put(key) | WhatChanged::Removed(key, _) => Bytes::copy_from_slice(key.user_key()),
            WhatChanged::Flushed(_, slots) | WhatChanged::Invalidated(_, slots) => {
                return self.flush(slots, change.version);
            }
            // Its keys are as they were.
            WhatChanged::TookSlots(_) => return,
        };
        // A key that leaves by itself leaves the version as it is.
        let leaves =
            matches!(change.what, WhatChanged::Removed(_, RemovalCause::Expire | RemovalCause::Evict));
        let version = change.version + u64::from(leaves);
        let mut knowing = self.keys.remove(&key).unwrap_or_default();
        for number in &self.with_prefixes {
            if let Some(prefix) = self.clients.get(number).and_then(|client| client.prefix_of(&key))
                && knowing.get(*number).is_none()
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
        knowing.0.retain(|(number, known)| match known {
            KnownKey::Asks(newest) => {
                *newest = version.max(*newest);
                true
            }
            KnownKey::AsOf(as_of) if *as_of >= version => true,
            KnownKey::AsOf(_) => {
                // One that read the key is told of it alone.
                self.tell(*number, vec![key.clone()]);
                false
            }
        });
        if !knowing.0.is_empty() {
            self.keys.insert(key, knowing);
        }
    }

    /// Tells those who know a key in these slots as of an earlier version, or want to hear of all, to forget everything.
    fn flush(&mut self, slots: &SlotSet, version: u64) {
        let mut hearing: BTreeSet<u64> = BTreeSet::new();
        self.keys.retain(|key, knowing| {
            if slots.contains(slot_of(key)) {
                knowing.0.retain(|(number, known)| match known {
                    KnownKey::AsOf(as_of) if *as_of >= version => true,
                    KnownKey::AsOf(_) => {
                        hearing.insert(*number);
                        false
                    }
                    KnownKey::Asks(newest) => {
                        *newest = version.max(*newest);
                        true
                    }
                });
            }
            !knowing.0.is_empty()
        });
        for (number, client) in &self.clients {
            if client.prefixes.is_some() || hearing.contains(number) {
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use raft_store::key::Key;

    use super::*;
    use crate::resp::clients::Clients;
    use crate::resp::hub::{Hub, Subscriptions};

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
            let addr = "127.0.0.1:1".parse().unwrap();
            let subscriptions =
                Subscriptions::new(&Arc::new(Hub::default()), &Clients::default().enter(addr, addr));
            let (tracker, mailbox) = (Tracker::default(), subscriptions.mailbox().clone());
            let client = TrackingClient { mailbox, redirect: None, prefixes };
            tracker.state.lock().add(client);
            Self(tracker, subscriptions)
        }

        fn ask(&self, key: &'static str) {
            assert!(self.0.ask(self.1.mailbox().number, &Bytes::from_static(key.as_bytes()), false));
        }

        /// Returns whether the client has to forget what it was just answered.
        fn answer(&self, key: &'static str, as_of: u64) -> bool {
            self.0.answer(self.1.mailbox().number, &Bytes::from_static(key.as_bytes()), as_of)
        }

        /// Returns the keys of each message about these changes. `*` stands for all keys.
        fn hears(&mut self, changes: &[(WatchedChange, Logged)]) -> Vec<String> {
            let (mut state, mut invalidated) = (self.0.state.lock(), InvalidatedKeys::new());
            changes.iter().for_each(|(change, logged)| state.change(change, *logged, &mut invalidated));
            invalidated.into_iter().for_each(|((_, number, _), keys)| state.tell(number, keys));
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
        client.ask("b");
        client.0.set_keys_max(1);
        assert_eq!(client.hears(&[]), ["a"]);
    }
}
