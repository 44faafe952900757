//! One task of a node follows what changes now, for all watchers at this node, and puts it into the inboxes of those whom it
//! concerns. So ten thousand watchers cost little more than one.
//!
//! It reads the node's own replicas, and asks the leaders once a second whether these are up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::mutant;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::WatchCursor;
use super::merger::{ChangeFollower, KeyNews};
use quorate_common::error::Result;
use quorate_group::WatchedKeys;
use quorate_common::limits::{REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE, WATCH_CONFIRMED_EVERY, WATCH_CONFIRMED_WITHIN, WATCHER_NEWS_MAX};
use quorate_common::config::consistency::Consistency;
use crate::routing::Requests;

/// Pause between two looks at what has changed. What changes meanwhile is told together.
const WATCH_PAUSE: Duration = Duration::from_millis(2);
/// The longest such pause. Watchers hear of changes that much later.
const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
/// Most changes that watchers are told together.
pub(super) const NEWS_TOGETHER_MAX: usize = 64;
/// How many times as long as a look the pause after it is at least.
const WATCH_PAUSE_FACTOR: u32 = 20;
/// How often groups are asked for changes of which this node has no replica.
const WATCH_POLL: Duration = Duration::from_millis(50);

/// Changes that came together, for all who watch the same keys.
#[derive(Debug, Default)]
pub(super) struct NewsBatch {
    pub(super) news: Vec<KeyNews>,
    /// What clients of watchers without values get. The first watcher makes it for those who are in step with it.
    pub(super) text: OnceLock<Bytes>,
}

/// Up to where all inboxes were filled, and since when that is known to be everything.
pub(super) type TailReach = (WatchCursor, Instant);

/// What waits for a watcher.
#[derive(Debug)]
pub(super) struct Inbox {
    keys: WatchedKeys,
    /// How often the watcher wants to hear that nothing is missing.
    confirmed_every: Duration,
    waiting: Mutex<WaitingNews>,
    come: Notify,
}

#[derive(Debug, Default)]
struct WaitingNews {
    batches: Vec<Arc<NewsBatch>>,
    /// The number of changes in them.
    changes: usize,
    /// Whether there was too much, and some is missing.
    is_incomplete: bool,
}

impl Inbox {
    fn put(&self, batch: &Arc<NewsBatch>) {
        let mut waiting = self.waiting.lock();
        waiting.changes += batch.news.len();
        if waiting.changes > WATCHER_NEWS_MAX {
            waiting.is_incomplete = true;
        }
        match waiting.is_incomplete {
            true => waiting.batches = Vec::new(),
            false => waiting.batches.push(batch.clone()),
        }
        drop(waiting);
        self.come.notify_one();
    }

    fn give_up(&self) {
        let mut waiting = self.waiting.lock();
        (waiting.is_incomplete, waiting.batches) = (true, Vec::new());
        drop(waiting);
        self.come.notify_one();
    }

    /// Takes what waits. Returns `None` if some is missing: the watcher has to read it itself, and needs another inbox.
    pub(super) fn take(&self) -> Option<Vec<Arc<NewsBatch>>> {
        let mut waiting = self.waiting.lock();
        let taken = std::mem::take(&mut *waiting);
        waiting.is_incomplete = taken.is_incomplete;
        (!taken.is_incomplete).then_some(taken.batches)
    }

    /// Resolves once something waits.
    pub(super) async fn filled(&self) {
        self.come.notified().await;
    }
}

/// The inboxes of all watchers at a node, and how far they were filled.
#[derive(Debug, Default)]
pub(crate) struct ChangeTail {
    state: Mutex<TailState>,
    /// Wakes the task that fills the inboxes.
    wanted: Notify,
    /// Wakes watchers that came before it began.
    begun: Notify,
}

#[derive(Debug)]
struct TailState {
    /// Up to where the inboxes were filled. `None` if nobody fills them.
    cursor: Option<WatchCursor>,
    /// When it was last confirmed that nothing was missing.
    confirmed: Option<Instant>,
    one: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    prefixes: BTreeMap<Vec<u8>, Vec<Weak<Inbox>>>,
    /// The lengths of the prefixes.
    lengths: BTreeSet<usize>,
    /// How often it is confirmed that nothing is missing.
    confirmed_every: Duration,
}

impl Default for TailState {
    fn default() -> Self {
        let (cursor, confirmed, one, prefixes, lengths) = Default::default();
        Self { cursor, confirmed, one, prefixes, lengths, confirmed_every: WATCH_CONFIRMED_EVERY }
    }
}

/// Changes for the inboxes of those who watch the same keys, by these keys. Prefixes come behind single keys.
type Sorted<'a> = BTreeMap<(bool, &'a [u8]), (&'a [Weak<Inbox>], Vec<KeyNews>)>;

impl TailState {
    /// Adds a change for those whom it concerns.
    fn sort<'a>(&'a self, news: &KeyNews, sorted: &mut Sorted<'a>) {
        let mut add = |is_prefix, (keys, inboxes): (&'a Vec<u8>, &'a Vec<Weak<Inbox>>)| {
            sorted.entry((is_prefix, keys)).or_insert((inboxes, Vec::new())).1.push(news.clone());
        };
        let Some(key) = news.change.key().map(|key| key.as_bytes()) else {
            let wants = |inboxes: &[Weak<Inbox>]| {
                inboxes.iter().find_map(Weak::upgrade).is_some_and(|inbox| inbox.keys.include(&news.change))
            };
            self.one.iter().filter(|(_, some)| wants(some)).for_each(|some| add(false, some));
            self.prefixes.iter().filter(|(_, some)| wants(some)).for_each(|some| add(true, some));
            return;
        };
        self.one.get_key_value(key).into_iter().for_each(|some| add(false, some));
        let lengths = self.lengths.iter().take_while(|&&length| length <= key.len());
        let by_prefix = lengths.filter_map(|&length| self.prefixes.get_key_value(&key[..length]));
        by_prefix.for_each(|some| add(true, some));
    }

    fn all(&self) -> impl Iterator<Item = Arc<Inbox>> {
        self.one.values().chain(self.prefixes.values()).flatten().filter_map(Weak::upgrade)
    }

    /// Forgets watchers that have gone. Returns whether any are left.
    fn tidy(&mut self) -> bool {
        for inboxes in [&mut self.one, &mut self.prefixes] {
            inboxes.retain(|_, some| {
                some.retain(|inbox| inbox.strong_count() > 0);
                !some.is_empty()
            });
        }
        self.lengths = self.prefixes.keys().map(Vec::len).collect();
        let wanted = self.all().map(|inbox| inbox.confirmed_every).min();
        self.confirmed_every = wanted.unwrap_or(WATCH_CONFIRMED_EVERY);
        !(self.one.is_empty() && self.prefixes.is_empty())
    }
}

impl ChangeTail {
    /// Returns an inbox that gets everything after the cursor that comes with it.
    pub(super) async fn join(
        &self,
        keys: WatchedKeys,
        confirmed_every: Duration,
    ) -> (Arc<Inbox>, WatchCursor) {
        let confirmed_every = confirmed_every.clamp(WATCH_CONFIRMED_WITHIN, WATCH_CONFIRMED_EVERY);
        let (waiting, come) = (Mutex::default(), Notify::new());
        let inbox = Inbox { keys: keys.clone(), confirmed_every, waiting, come };
        let inbox = Arc::new(inbox);
        loop {
            let begun = self.begun.notified();
            {
                let mut state = self.state.lock();
                if let Some(cursor) = state.cursor.clone() {
                    state.add(keys, &inbox);
                    return (inbox, cursor);
                }
            }
            self.wanted.notify_one();
            begun.await;
        }
    }

    /// Takes what waits in an inbox, and tells how far that goes.
    pub(super) fn take(&self, inbox: &Inbox) -> (Option<Vec<Arc<NewsBatch>>>, Option<TailReach>) {
        let state = self.state.lock();
        (inbox.take(), state.cursor.clone().zip(state.confirmed))
    }

    fn begin(&self, cursor: WatchCursor, confirmed: Instant) {
        let mut state = self.state.lock();
        (state.cursor, state.confirmed) = (Some(cursor), Some(confirmed));
        drop(state);
        self.begun.notify_waiters();
    }

    fn fill(&self, news: Vec<KeyNews>, cursor: &WatchCursor, confirmed: Option<Instant>) {
        let mut state = self.state.lock();
        for some in news.chunks(NEWS_TOGETHER_MAX) {
            let mut sorted = Sorted::new();
            for news in some {
                if mutant!(LoseNews) && news.change.key().is_some_and(|key| key.slot().is_multiple_of(2)) {
                    continue;
                }
                state.sort(news, &mut sorted);
            }
            for (inboxes, news) in sorted.into_values() {
                let batch = Arc::new(NewsBatch { news, text: OnceLock::new() });
                inboxes.iter().filter_map(Weak::upgrade).for_each(|inbox| inbox.put(&batch));
            }
        }
        state.cursor = Some(cursor.clone());
        state.confirmed = confirmed.or(state.confirmed);
    }

    /// Notes that nobody fills the inboxes any more.
    fn end(&self) {
        let state = std::mem::take(&mut *self.state.lock());
        state.all().for_each(|inbox| inbox.give_up());
    }
}

impl TailState {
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

impl Requests {
    /// Fills the inboxes of watchers while there are any, for ever.
    pub(crate) async fn tell_watchers(self: Arc<Self>) {
        loop {
            self.tail.wanted.notified().await;
            let ended = self.follow_changes().await;
            self.tail.end();
            if let Err(error) = ended {
                tracing::debug!(%error, "watchers are not told of changes now");
                sleep(ROUTE_PAUSE).await;
                self.tail.wanted.notify_one();
            }
        }
    }

    async fn follow_changes(&self) -> Result<()> {
        let mut asked = Instant::now();
        let mut follower = ChangeFollower::from_now(self, asked + REQUEST_TIMEOUT_DEFAULT).await?;
        self.tail.begin(follower.cursor.clone(), asked);
        loop {
            let began = Instant::now();
            let confirmed_every = self.tail.state.lock().confirmed_every;
            let confirms = asked + confirmed_every <= began;
            if confirms {
                asked = began;
                if !self.tail.state.lock().tidy() {
                    return Ok(());
                }
            }
            let keys = &WatchedKeys::Prefix(Vec::new());
            let (consistency, within) = match confirms {
                true => (Consistency::Linearizable, WATCH_CONFIRMED_WITHIN),
                false => (Consistency::Local, REQUEST_TIMEOUT_DEFAULT),
            };
            let news = match follower.read(self, keys, consistency, began + within).await {
                Ok(Some(news)) => news,
                Ok(None) => return Ok(()),
                // A group without a leader does not keep the others from being followed.
                Err(_) if confirms => continue,
                Err(error) => return Err(error),
            };
            let is_quiet = news.is_empty();
            self.tail.fill(news, &follower.cursor, confirms.then_some(began));
            // Slow looks are a sign of much load, so writers get the time.
            let pause = (began.elapsed() * WATCH_PAUSE_FACTOR).clamp(WATCH_PAUSE, WATCH_PAUSE_MAX);
            if is_quiet {
                let has_all =
                    follower.cursor.groups().all(|group| self.storage.replicas.get(group).is_some());
                let wait = if has_all { confirmed_every } else { WATCH_POLL };
                let _ = timeout(wait, self.storage.replicas.deps().changes.come()).await;
            }
            sleep(pause).await;
        }
    }
}
