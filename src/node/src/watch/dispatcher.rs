//! The watch dispatcher: one task per node follows all changes and puts them into the inboxes of the matching
//! watchers, so that many watchers cost little more than one.
//!
//! It reads the local replicas, and confirms with the leaders once a second that they are up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::mutant;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::Result;
use quorate_group::WatchedKeys;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::merger::{ChangeMerger, SourcedChange};
use super::{WatchCursor, Watches};
use crate::limits::{
    REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE, WATCH_CONFIRMED_EVERY, WATCH_CONFIRMED_WITHIN,
    WATCHER_QUEUE_KEY_BYTES, WATCHER_QUEUE_MAX,
};

const WATCH_PAUSE: Duration = Duration::from_millis(2);
/// The maximum pause between polls, which adds to delivery latency.
const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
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

/// The position up to which all inboxes are filled, and when it was last confirmed to be complete.
pub(super) type DispatchProgress = (WatchCursor, Instant);

/// A watcher's queue of undelivered changes.
#[derive(Debug)]
pub(super) struct Inbox {
    keys: WatchedKeys,
    confirmed_every: Duration,
    waiting: Mutex<PendingChanges>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct PendingChanges {
    batches: Vec<Arc<ChangeBatch>>,
    changes: usize,
    /// Whether the inbox overflowed and changes were dropped.
    is_incomplete: bool,
}

impl Inbox {
    fn put(&self, batch: &Arc<ChangeBatch>) {
        let mut waiting = self.waiting.lock();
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

    fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.is_incomplete = true;
        waiting.batches = Vec::new();
        drop(waiting);
        self.notify.notify_one();
    }

    /// Takes the queued batches. Returns `None` if changes were dropped; the watcher must then catch up with
    /// a new inbox.
    pub(super) fn take(&self) -> Option<Vec<Arc<ChangeBatch>>> {
        let mut waiting = self.waiting.lock();
        let taken = std::mem::take(&mut *waiting);
        waiting.is_incomplete = taken.is_incomplete;
        (!taken.is_incomplete).then_some(taken.batches)
    }

    pub(super) async fn filled(&self) {
        self.notify.notified().await;
    }
}

/// The inboxes of all watchers on this node, and how far they have been filled.
#[derive(Debug, Default)]
pub(crate) struct WatchDispatcher {
    state: Mutex<DispatcherState>,
    wake: Notify,
    started: Notify,
}

#[derive(Debug)]
struct DispatcherState {
    /// The position up to which the inboxes are filled. `None` while the dispatcher is not running.
    cursor: Option<WatchCursor>,
    /// When the dispatcher last confirmed with the leaders that it had missed no change.
    confirmed: Option<Instant>,
    one: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    prefixes: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    /// The lengths of the watched key prefixes.
    lengths: BTreeSet<usize>,
    confirmed_every: Duration,
}

impl Default for DispatcherState {
    fn default() -> Self {
        Self {
            cursor: None,
            confirmed: None,
            one: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            lengths: BTreeSet::new(),
            confirmed_every: WATCH_CONFIRMED_EVERY,
        }
    }
}

/// Changes and their target inboxes, grouped by watched key or prefix. Single keys sort before prefixes.
type Sorted<'a> = BTreeMap<(bool, &'a [u8]), (&'a [Weak<Inbox>], Vec<SourcedChange>)>;

impl DispatcherState {
    /// Adds a change to the batch of every matching key or prefix.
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
    /// Registers an inbox. It receives every change after the returned cursor.
    pub(super) async fn join(
        &self,
        keys: WatchedKeys,
        confirmed_every: Duration,
    ) -> (Arc<Inbox>, WatchCursor) {
        let confirmed_every = confirmed_every.clamp(WATCH_CONFIRMED_WITHIN, WATCH_CONFIRMED_EVERY);
        let waiting = Mutex::default();
        let notify = Notify::new();
        let inbox = Inbox { keys: keys.clone(), confirmed_every, waiting, notify };
        let inbox = Arc::new(inbox);
        loop {
            let started = self.started.notified();
            {
                let mut state = self.state.lock();
                if let Some(cursor) = state.cursor.clone() {
                    state.add(keys, &inbox);
                    return (inbox, cursor);
                }
            }
            self.wake.notify_one();
            started.await;
        }
    }

    pub(super) fn take(&self, inbox: &Inbox) -> (Option<Vec<Arc<ChangeBatch>>>, Option<DispatchProgress>) {
        let state = self.state.lock();
        (inbox.take(), state.cursor.clone().zip(state.confirmed))
    }

    fn begin(&self, cursor: WatchCursor, confirmed: Instant) {
        let mut state = self.state.lock();
        state.cursor = Some(cursor);
        state.confirmed = Some(confirmed);
        drop(state);
        self.started.notify_waiters();
    }

    fn fill(&self, changes: Vec<SourcedChange>, cursor: &WatchCursor, confirmed: Option<Instant>) {
        let mut state = self.state.lock();
        for some in changes.chunks(BATCH_CHANGES_MAX) {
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
        state.cursor = Some(cursor.clone());
        state.confirmed = confirmed.or(state.confirmed);
    }

    fn end(&self) {
        let state = std::mem::take(&mut *self.state.lock());
        for inbox in state.all() {
            inbox.close();
        }
    }
}

impl Watches {
    /// Fills the inboxes of the watchers. Never returns.
    pub async fn dispatch_changes(self) {
        loop {
            self.dispatcher.wake.notified().await;
            let result = self.follow_changes().await;
            self.dispatcher.end();
            if let Err(error) = result {
                tracing::debug!(%error, "watch dispatch was interrupted");
                sleep(ROUTE_PAUSE).await;
                self.dispatcher.wake.notify_one();
            }
        }
    }

    async fn follow_changes(&self) -> Result<()> {
        let mut confirmed_at = Instant::now();
        let mut merger =
            ChangeMerger::from_now(&self.requests, confirmed_at + REQUEST_TIMEOUT_DEFAULT).await?;
        self.dispatcher.begin(merger.cursor.clone(), confirmed_at);
        let mut confirms_next = None;
        loop {
            let started = Instant::now();
            let confirmed_every = self.dispatcher.state.lock().confirmed_every;
            let confirms = confirms_next.take().unwrap_or(confirmed_at + confirmed_every <= started);
            if confirms {
                confirmed_at = started;
                if !self.dispatcher.state.lock().tidy() {
                    return Ok(());
                }
            }
            let keys = &WatchedKeys::Prefix(Vec::new());
            let (consistency, within) = match confirms {
                true => {
                    (Consistency::Linearizable, self.requests.router.with_round_trips(WATCH_CONFIRMED_WITHIN))
                }
                false => (Consistency::Local, REQUEST_TIMEOUT_DEFAULT),
            };
            let changes = match merger.read(&self.requests, keys, consistency, started + within).await {
                Ok(Some(changes)) => changes,
                Ok(None) => return Ok(()),
                // A leaderless group or an undecided transaction must not block the other changes.
                Err(_) if confirms => {
                    confirms_next = Some(false);
                    continue;
                }
                Err(error) => return Err(error),
            };
            let is_quiet = changes.is_empty();
            // Only a read that reaches the end of every log proves that no earlier change is missing.
            confirms_next = (confirms && merger.has_more).then_some(true);
            let confirmed = (confirms && !merger.has_more).then_some(started);
            self.dispatcher.fill(changes, &merger.cursor, confirmed);
            // A slow poll indicates high load, so leave more time to writers.
            let pause = (started.elapsed() * WATCH_PAUSE_FACTOR).clamp(WATCH_PAUSE, WATCH_PAUSE_MAX);
            if is_quiet {
                let has_all = merger
                    .cursor
                    .groups()
                    .all(|group| self.requests.router.storage.replicas.get(group).is_some());
                let until_due = confirmed_every.saturating_sub(confirmed_at.elapsed());
                let wait = if has_all { until_due } else { until_due.min(WATCH_POLL) };
                let _ = timeout(wait, self.requests.router.storage.replicas.deps().changes.changed()).await;
            }
            sleep(pause).await;
        }
    }
}
