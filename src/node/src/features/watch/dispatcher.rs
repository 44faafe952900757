//! Watch dispatchers. Each follows one *feed*, the stream of the changes of one group or of all groups. It
//! puts each change into the *inboxes* (queues) of the matching watchers, so that many watchers cost little
//! more than one.
//!
//! A dispatcher reads the local replicas, which may lag. At least once a second it reads linearizably
//! instead. That *confirms* that no change before that moment is missing, which watchers report in their
//! progress events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_group::WatchedKeys;
use quorate_primitives::mutant;
use quorate_state::map::SlotSet;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::feed::{Feed, FeedPage, FeedPosition, FeedScope};
use super::merger::SourcedChange;
use super::{WatchCursor, Watches, await_newer_metadata};
use crate::limits::{
    REQUEST_TIMEOUT_DEFAULT, WATCH_CONFIRMED_EVERY, WATCH_CONFIRMED_WITHIN, WATCHER_QUEUE_KEY_BYTES,
    WATCHER_QUEUE_MAX,
};

/// The minimum pause between polls.
const WATCH_PAUSE: Duration = Duration::from_millis(2);
/// The maximum pause between polls, which adds to delivery latency.
const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
/// The maximum number of changes in a batch that a dispatcher puts into the inboxes.
pub(super) const BATCH_CHANGES_MAX: usize = 64;
/// The pause after a poll, as a multiple of the poll's duration.
const WATCH_PAUSE_FACTOR: u32 = 20;
/// The poll interval for groups without a local replica.
const WATCH_POLL: Duration = Duration::from_millis(50);

/// A batch of changes, shared by all watchers of the same keys.
#[derive(Debug, Default)]
pub(super) struct ChangeBatch {
    pub(super) changes: Vec<SourcedChange>,
    /// The encoded events without values, cached by the first watcher for others at the same cursor.
    pub(super) text: OnceLock<Bytes>,
}

/// The contents of an inbox.
pub(super) struct Delivery {
    pub(super) batches: Vec<Arc<ChangeBatch>>,
    /// The position up to which the inbox was filled, if that was requested or the inbox is closed.
    pub(super) end: Option<FeedPosition>,
    /// When `end` was last confirmed to be complete.
    pub(super) confirmed: Option<Instant>,
    /// Whether the inbox gets no more changes. The watcher must then catch up with a new one.
    pub(super) is_closed: bool,
}

/// A watcher's queue of undelivered changes.
#[derive(Debug)]
pub(super) struct Inbox {
    keys: WatchedKeys,
    /// How often this watcher needs a confirmation.
    confirmed_every: Duration,
    waiting: Mutex<PendingChanges>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct PendingChanges {
    batches: Vec<Arc<ChangeBatch>>,
    /// The number of queued changes, in which a change with a long key counts several times.
    changes: usize,
    /// Whether the inbox overflowed and changes were dropped.
    is_incomplete: bool,
    /// The position after which the inbox gets no more changes.
    closed_at: Option<FeedPosition>,
}

impl Inbox {
    fn put(&self, batch: &Arc<ChangeBatch>) {
        let mut waiting = self.waiting.lock();
        if waiting.closed_at.is_some() {
            return;
        }
        let keys = batch.changes.iter().filter_map(|sourced| sourced.change.key());
        let key_bytes: usize = keys.map(|key| key.user_key().len()).sum();
        waiting.changes += batch.changes.len() + key_bytes / WATCHER_QUEUE_KEY_BYTES;
        if waiting.changes > WATCHER_QUEUE_MAX {
            waiting.is_incomplete = true;
        }
        match waiting.is_incomplete {
            true => waiting.batches = Vec::new(),
            false => waiting.batches.push(batch.clone()),
        }
        drop(waiting);
        self.notify.notify_one();
    }

    fn close(&self, position: &FeedPosition) {
        self.waiting.lock().closed_at.get_or_insert_with(|| position.clone());
        self.notify.notify_one();
    }

    /// Takes the queued batches.
    pub(super) fn take(&self) -> Delivery {
        let mut waiting = self.waiting.lock();
        waiting.changes = 0;
        Delivery {
            batches: std::mem::take(&mut waiting.batches),
            end: waiting.closed_at.clone().filter(|_| !waiting.is_incomplete),
            confirmed: None,
            is_closed: waiting.is_incomplete || waiting.closed_at.is_some(),
        }
    }

    pub(super) async fn filled(&self) {
        self.notify.notified().await;
    }
}

/// The dispatchers of a node. A dispatcher without watchers is idle.
#[derive(Debug, Default)]
pub(super) struct Dispatchers {
    all: Mutex<BTreeMap<FeedScope, Arc<WatchDispatcher>>>,
    added: Notify,
}

impl Dispatchers {
    pub(super) fn of(&self, scope: FeedScope) -> Arc<WatchDispatcher> {
        let create = || {
            self.added.notify_one();
            Arc::default()
        };
        self.all.lock().entry(scope).or_insert_with(create).clone()
    }
}

/// The inboxes of all watchers of a feed, and how far they have been filled.
#[derive(Debug, Default)]
pub(crate) struct WatchDispatcher {
    state: Mutex<DispatcherState>,
    /// Notified when a watcher needs the idle dispatcher to start.
    wake: Notify,
    /// Notified when an attempt to start has succeeded or failed.
    started: Notify,
}

#[derive(Debug)]
struct DispatcherState {
    /// The position up to which the inboxes are filled. `None` while the dispatcher is not running.
    position: Option<FeedPosition>,
    /// When the dispatcher last confirmed with the leaders that it had missed no change.
    confirmed: Option<Instant>,
    /// The inboxes of the watchers of single keys, by key.
    one: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    /// The inboxes of the watchers of prefixes, by prefix.
    prefixes: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    /// The lengths of the watched key prefixes.
    lengths: BTreeSet<usize>,
    /// The shortest interval between confirmations that any inbox needs.
    confirmed_every: Duration,
}

impl Default for DispatcherState {
    fn default() -> Self {
        Self {
            position: None,
            confirmed: None,
            one: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            lengths: BTreeSet::new(),
            confirmed_every: WATCH_CONFIRMED_EVERY,
        }
    }
}

/// Changes and their target inboxes, grouped by watched key or prefix. The flag is true for a prefix, so
/// single keys sort before prefixes.
type Sorted<'a> = BTreeMap<(bool, &'a [u8]), (&'a [Weak<Inbox>], Vec<SourcedChange>)>;

impl DispatcherState {
    /// Adds a change to the batch of every matching key or prefix. For a change that is not about one key,
    /// such as an invalidation, every watched key and prefix is tested.
    fn sort<'a>(&'a self, sourced: &SourcedChange, sorted: &mut Sorted<'a>) {
        let mut add = |is_prefix, (keys, inboxes): (&'a Vec<u8>, &'a Vec<Weak<Inbox>>)| {
            sorted.entry((is_prefix, keys)).or_insert((inboxes, Vec::new())).1.push(sourced.clone());
        };

        let Some(key) = sourced.change.key().map(|key| key.as_bytes()) else {
            let wants = |inboxes: &[Weak<Inbox>]| {
                inboxes
                    .iter()
                    .find_map(Weak::upgrade)
                    .is_some_and(|inbox| inbox.keys.include(&sourced.change))
            };
            for some in self.one.iter().filter(|(_, some)| wants(some)) {
                add(false, some);
            }
            for some in self.prefixes.iter().filter(|(_, some)| wants(some)) {
                add(true, some);
            }
            return;
        };

        if let Some(some) = self.one.get_key_value(key) {
            add(false, some);
        }

        let lengths = self.lengths.iter().take_while(|&&length| length <= key.len());
        let by_prefix = lengths.filter_map(|&length| self.prefixes.get_key_value(&key[..length]));
        for some in by_prefix {
            add(true, some);
        }
    }

    fn all(&self) -> impl Iterator<Item = Arc<Inbox>> {
        self.one.values().chain(self.prefixes.values()).flatten().filter_map(Weak::upgrade)
    }

    /// Closes the inboxes of watchers whose single key is in these slots. The slots have migrated, so the
    /// watchers must catch up from the feeds of other groups.
    fn close_slots(&self, slots: Option<&SlotSet>) {
        let Some((slots, position)) = slots.zip(self.position.as_ref()) else { return };
        for inbox in self.all().filter(|inbox| inbox.keys.slot().is_some_and(|slot| slots.contains(slot))) {
            inbox.close(position);
        }
    }

    /// Removes dropped watchers. Returns whether any are left.
    fn tidy(&mut self) -> bool {
        for inboxes in [&mut self.one, &mut self.prefixes] {
            inboxes.retain(|_, some| {
                some.retain(|inbox| inbox.strong_count() > 0);
                !some.is_empty()
            });
        }
        self.lengths = self.prefixes.keys().map(Vec::len).collect();
        let shortest = self.all().map(|inbox| inbox.confirmed_every).min();
        self.confirmed_every = shortest.unwrap_or(WATCH_CONFIRMED_EVERY);
        !(self.one.is_empty() && self.prefixes.is_empty())
    }

    fn add(&mut self, keys: WatchedKeys, inbox: &Arc<Inbox>) {
        self.confirmed_every = self.confirmed_every.min(inbox.confirmed_every);
        let (all, bytes) = match keys {
            WatchedKeys::One(key) => (&mut self.one, key),
            WatchedKeys::Prefix(prefix) => {
                self.lengths.insert(prefix.len());
                (&mut self.prefixes, prefix)
            }
        };
        all.entry(bytes).or_default().push(Arc::downgrade(inbox));
    }
}

impl WatchDispatcher {
    /// Registers an inbox. It receives every change after the returned cursor. Returns `None` if the feed is
    /// unavailable.
    pub(super) async fn join(
        &self,
        keys: WatchedKeys,
        confirmed_every: Duration,
    ) -> Option<(Arc<Inbox>, WatchCursor)> {
        let confirmed_every = confirmed_every.clamp(WATCH_CONFIRMED_WITHIN, WATCH_CONFIRMED_EVERY);
        let waiting = Mutex::default();
        let notify = Notify::new();
        let inbox = Inbox { keys: keys.clone(), confirmed_every, waiting, notify };
        let inbox = Arc::new(inbox);
        let started = self.started.notified();
        if self.state.lock().position.is_none() {
            self.wake.notify_one();
            started.await;
        }
        let mut state = self.state.lock();
        let cursor = state.position.as_ref()?.cursor.clone();
        state.add(keys, &inbox);
        Some((inbox, cursor))
    }

    /// Takes the queued batches of an inbox, with the position after them.
    pub(super) fn take(&self, inbox: &Inbox) -> Delivery {
        let state = self.state.lock();
        let delivery = inbox.take();
        if delivery.is_closed {
            return delivery;
        }
        Delivery { end: state.position.clone(), confirmed: state.confirmed, ..delivery }
    }

    fn begin(&self, position: FeedPosition, confirmed: Instant) {
        let mut state = self.state.lock();
        state.position = Some(position);
        state.confirmed = Some(confirmed);
        drop(state);
        self.started.notify_waiters();
    }

    /// Puts the changes of a page into the inboxes. The watchers of slots that have arrived in the group
    /// are closed before the page, because the feed lacks their earlier changes. Those of slots that have
    /// left are closed after it.
    fn fill(&self, page: FeedPage, confirmed: Option<Instant>) {
        let mut state = self.state.lock();
        state.close_slots(page.arrived.as_ref());
        for some in page.changes.chunks(BATCH_CHANGES_MAX) {
            let mut sorted = Sorted::new();
            for sourced in some {
                if mutant!(DropWatchEvents)
                    && sourced.change.key().is_some_and(|key| key.slot().is_multiple_of(2))
                {
                    continue;
                }
                state.sort(sourced, &mut sorted);
            }
            for (inboxes, changes) in sorted.into_values() {
                let batch = Arc::new(ChangeBatch { changes, text: OnceLock::new() });
                for inbox in inboxes.iter().filter_map(Weak::upgrade) {
                    inbox.put(&batch);
                }
            }
        }
        state.position = Some(page.end);
        state.close_slots(page.absent.as_ref());
        state.confirmed = confirmed.or(state.confirmed);
    }

    fn end(&self) {
        let mut state = self.state.lock();
        if let Some(position) = &state.position {
            for inbox in state.all() {
                inbox.close(position);
            }
        }
        *state = DispatcherState::default();
    }
}

impl Watches {
    /// Fills the inboxes of the watchers. Never returns.
    pub async fn dispatch_changes(self) {
        let mut scopes = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            for (&scope, dispatcher) in self.dispatchers.all.lock().iter() {
                if scopes.insert(scope) {
                    running.push(self.run_dispatcher(scope, dispatcher.clone()));
                }
            }
            tokio::select! {
                biased;
                () = self.dispatchers.added.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    async fn run_dispatcher(&self, scope: FeedScope, dispatcher: Arc<WatchDispatcher>) {
        loop {
            dispatcher.wake.notified().await;
            let result = self.follow_changes(scope, &dispatcher).await;
            dispatcher.end();
            if let Err(error) = result {
                tracing::debug!(?scope, %error, "watch dispatch was interrupted");
                await_newer_metadata(&self.requests).await;
                dispatcher.started.notify_waiters();
            }
        }
    }

    /// Polls the feed and fills the inboxes. Returns `Ok` once no watcher is left, or the feed has lost
    /// changes to compaction.
    async fn follow_changes(&self, scope: FeedScope, dispatcher: &WatchDispatcher) -> Result<()> {
        let replicas = &self.requests.router.storage.replicas;
        let mut confirmed_at = Instant::now();
        let mut feed = Feed::open(&self.requests, scope, confirmed_at + REQUEST_TIMEOUT_DEFAULT).await?;
        // The feed of one group may start at a position before `confirmed_at`. That is harmless, because
        // each of its watchers first catches up to a later moment.
        dispatcher.begin(feed.position(), confirmed_at);

        // If set, decides whether the next read confirms, regardless of the interval.
        let mut confirms_next = None;
        loop {
            let started = Instant::now();
            let confirmed_every = dispatcher.state.lock().confirmed_every;
            let confirms = confirms_next.take().unwrap_or(confirmed_at + confirmed_every <= started);
            if confirms {
                confirmed_at = started;
                if !dispatcher.state.lock().tidy() {
                    return Ok(());
                }
            }

            let changed = replicas.deps().changes.changed();
            let (consistency, within) = match confirms {
                true => {
                    (Consistency::Linearizable, self.requests.router.with_round_trips(WATCH_CONFIRMED_WITHIN))
                }
                false => (Consistency::Local, REQUEST_TIMEOUT_DEFAULT),
            };
            let page = match feed.read(&self.requests, consistency, started + within).await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(()),
                // A leaderless group or an undecided transaction must not block the other changes.
                Err(_) if confirms => {
                    confirms_next = Some(false);
                    await_newer_metadata(&self.requests).await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let is_quiet = page.changes.is_empty();
            let has_all = page.end.cursor.groups().all(|group| replicas.get(group).is_some());
            // Only a read that reaches the end of every log proves that no earlier change is missing.
            confirms_next = (confirms && page.has_more).then_some(true);
            let lacks_groups = confirms && feed.lacks_groups();
            let confirmed = (confirms && !page.has_more && !lacks_groups).then_some(started);
            dispatcher.fill(page, confirmed);
            if lacks_groups {
                await_newer_metadata(&self.requests).await;
            }

            // A slow poll indicates high load, so leave more time to writers.
            let pause = (started.elapsed() * WATCH_PAUSE_FACTOR).clamp(WATCH_PAUSE, WATCH_PAUSE_MAX);
            if is_quiet {
                let until_due = confirmed_every.saturating_sub(confirmed_at.elapsed());
                let wait = if has_all { until_due } else { until_due.min(WATCH_POLL) };
                let _ = timeout(wait, changed).await;
            }
            sleep(pause).await;
        }
    }
}
