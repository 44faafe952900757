//! Tells watchers what changes in the cluster's keys: each change once, and those of a key in order, at whichever node a watcher
//! goes on.
//!
//! ```text
//! each replica   group/changes.rs    remembers its latest changes
//! each node      watchers/tail.rs    follows them for all its watchers
//! each watcher   this file           first reads what it has missed, then takes what the tail puts into its inbox
//! ```

mod blocked_keys;
mod keyspace_events;
mod cursor;
mod merger;
mod dispatcher;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{Entry, ValuePart, WatchedChange, WhatChanged};
use tokio::time::{Instant, sleep, sleep_until};

use crate::routing::Requests;
use quorate_common::error::ErrorKind;
use quorate_group::{ChangesAfter, PlacedChange, WatchedKeys};
use quorate_common::limits::{CHANGES_PAGE_MAX, REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE, WATCHER_ENTRIES_AT_ONCE};
use quorate_common::config::consistency::Consistency;
use crate::{Read, ReadOk};
use merger::{ChangeFollower, KeyNews, read_page};
use dispatcher::{Inbox, NEWS_TOGETHER_MAX, NewsBatch};

pub use cursor::WatchCursor;
pub(crate) use dispatcher::ChangeTail;

/// What somebody wants to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchSpec {
    /// All keys of a namespace that begin so. `None`: all keys of all namespaces.
    pub namespace: Option<NamespaceId>,
    /// See `namespace`.
    pub prefix: Vec<u8>,
    /// A single key in place of all these.
    pub key: Option<Key>,
    /// Whether to send the entries of keys that are put.
    pub values: bool,
    /// How often to say that nothing is missing.
    pub progress_every: Duration,
}

/// A change, as a watcher is told of it.
#[derive(Debug)]
pub struct DeliveredChange {
    batch: Arc<NewsBatch>,
    /// Its place in the batch.
    place: usize,
    /// The entry that was put. `None` if the watcher wants no values. Also `None` if the key has changed again, which the
    /// watcher is told later.
    pub entry: Option<Box<Entry>>,
    /// The group time at which the entry was read, ms.
    pub time_ms: u64,
}

impl DeliveredChange {
    /// Returns what has changed.
    pub fn change(&self) -> &WatchedChange {
        &self.news().change
    }

    /// Returns the group that changed it, and the index in its log. What one request changes has the same.
    pub fn logged(&self) -> (GroupId, u64) {
        (self.news().group, self.news().place.index)
    }

    fn news(&self) -> &KeyNews {
        &self.batch.news[self.place]
    }
}

/// One page of the changes of a group.
#[derive(Debug)]
pub struct GroupChanges {
    /// The changes, in log order.
    pub changes: Vec<DeliveredChange>,
    /// Whether the page reaches the end of the group's log.
    pub is_last: bool,
}

impl WatchCursor {
    /// Moves the cursor past a change. Returns `false` if it was already past it.
    pub fn advance(&mut self, delivered: &DeliveredChange) -> bool {
        let KeyNews { group, place, .. } = *delivered.news();
        let is_new = self.place(group) < place;
        self.pass(group, place);
        is_new
    }
}

/// What a watcher is told.
#[derive(Debug)]
pub enum WatchEvent {
    /// Something has changed.
    Changed(DeliveredChange),
    /// Everything was told that had changed by then.
    Progress(Instant),
    /// Some changes are remembered nowhere. Whoever keeps something of these keys has to read them again; later changes
    /// follow.
    Reset,
}

/// Somebody who watches keys.
pub struct Watcher {
    requests: Arc<Requests>,
    keys: WatchedKeys,
    watch: WatchSpec,
    /// What the watcher was told. `None` before it has begun.
    cursor: Option<WatchCursor>,
    phase: WatchPhase,
    /// Changes whose entries have yet to be read, with the number of those in the first batch that are done.
    waiting: (VecDeque<Arc<NewsBatch>>, usize),
    ready: VecDeque<DeliveredChange>,
    /// The cursor once all that is here was told.
    next_cursor: Option<WatchCursor>,
    next_progress: Instant,
    /// A progress that is due once all that is here was told: since when everything is known.
    progress: Option<Instant>,
    /// Whether something was missed that nobody remembers.
    has_missed: bool,
    /// Whether it is told what the tail puts into its inbox, and nothing that it has read itself. Then its cursor is good for all
    /// who watch the same keys.
    is_in_step: bool,
}

enum WatchPhase {
    /// The watcher has no inbox.
    New,
    /// It reads what changed before its inbox began, which was at this cursor.
    Behind(Arc<Inbox>, WatchCursor, ChangeFollower),
    /// It takes what comes.
    Live(Arc<Inbox>),
}

impl Requests {
    /// Reads the changes of a group after `cursor` from its leader. The last page includes every write that was
    /// acknowledged before the call. Returns `None` if the leader is unavailable or has compacted some of the changes.
    pub(crate) async fn changes_after(
        &self,
        group: GroupId,
        cursor: &WatchCursor,
        deadline: Instant,
    ) -> Option<GroupChanges> {
        let (after, keys) = (Some(cursor.place(group)), WatchedKeys::Prefix(Vec::new()));
        let request = ChangesAfter { after, keys, waits_for_txns: true };
        let page = read_page(self, group, request, Consistency::Linearizable, deadline).await.ok()??;
        let news =
            page.changes.into_iter().map(|PlacedChange { place, change }| KeyNews { group, place, change });
        let batch = Arc::new(NewsBatch { news: news.collect(), text: OnceLock::new() });
        let delivered = |place| DeliveredChange { batch: batch.clone(), place, entry: None, time_ms: 0 };
        let count = batch.news.len();
        Some(GroupChanges { changes: (0..count).map(delivered).collect(), is_last: count < CHANGES_PAGE_MAX })
    }

    /// Begins to watch keys: from `cursor` on, or from now on.
    pub(crate) fn watch(self: &Arc<Self>, watch: WatchSpec, cursor: Option<WatchCursor>) -> Watcher {
        let keys = match &watch.key {
            Some(key) => WatchedKeys::One(key.as_bytes().to_vec()),
            None => {
                let namespace = watch.namespace.map(NamespaceId::to_be_bytes);
                WatchedKeys::Prefix(
                    [namespace.as_ref().map_or(&[][..], |bytes| bytes), &watch.prefix].concat(),
                )
            }
        };
        let (waiting, ready) = Default::default();
        let next_progress = Instant::now() + watch.progress_every;
        Watcher {
            requests: self.clone(),
            keys,
            watch,
            cursor,
            phase: WatchPhase::New,
            waiting,
            ready,
            next_cursor: None,
            next_progress,
            progress: None,
            has_missed: false,
            is_in_step: false,
        }
    }
}

impl Watcher {
    /// Returns how much the watcher was told, including the last event.
    pub fn cursor(&self) -> &WatchCursor {
        self.cursor.as_ref().unwrap_or(&cursor::BEGINNING)
    }

    /// Waits until changes from now on are sure to be told.
    pub async fn begin(&mut self) {
        if matches!(self.phase, WatchPhase::New) {
            self.join().await;
        }
    }

    /// Returns the next event. Waits for it, also while no group has a leader. Nothing is lost if the caller stops waiting.
    pub async fn next(&mut self) -> WatchEvent {
        loop {
            if std::mem::take(&mut self.has_missed) {
                return WatchEvent::Reset;
            }
            if let Some(event) = self.next_ready() {
                return event;
            }
            if !self.waiting.0.is_empty() {
                self.read_entries().await;
                continue;
            }
            if let Some(next) = self.next_cursor.take() {
                let cursor = self.cursor.get_or_insert_default();
                self.is_in_step = matches!(self.phase, WatchPhase::Live(_)) && !next.is_before(cursor);
                cursor.pass_all(&next);
            }
            if let Some(known) = self.progress.take() {
                return WatchEvent::Progress(known);
            }
            self.go_on().await;
        }
    }

    /// Returns the next event if no waiting is needed for it.
    pub fn next_ready(&mut self) -> Option<WatchEvent> {
        while let Some(delivered) = self.ready.pop_front() {
            // What the inbox got first may have been read from the groups too.
            if self.cursor.get_or_insert_default().advance(&delivered) {
                return Some(WatchEvent::Changed(delivered));
            }
        }
        None
    }

    /// Returns the text of the next events, and waits for them like [`Self::next`]. `write` makes the text of one event with the
    /// cursor behind it. Ten clients that watch the same keys cost little more than one: it is called once for all.
    ///
    /// # Errors
    /// Those of `write`.
    pub async fn next_text<E>(
        &mut self,
        write: impl Fn(&mut Vec<u8>, &WatchEvent, &WatchCursor) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let first = self.next().await;
        let shared = match &first {
            WatchEvent::Changed(delivered)
                if self.is_in_step && !self.watch.values && delivered.place == 0 =>
            {
                Some(delivered.batch.clone())
            }
            _ => None,
        };
        if let Some(text) = shared.as_ref().and_then(|batch| batch.text.get()) {
            while self.next_ready().is_some() {}
            return Ok(text.clone());
        }
        let (mut out, mut next) = (Vec::new(), Some(first));
        while let Some(event) = next {
            write(&mut out, &event, self.cursor())?;
            next = self.next_ready();
        }
        let text = Bytes::from(out);
        // Another watcher may have been quicker; both texts are right.
        shared.map(|batch| batch.text.set(text.clone()));
        Ok(text)
    }

    /// Reads the entries of the next changes, if the watcher wants them, and makes these changes ready.
    async fn read_entries(&mut self) {
        let (batches, done) = &self.waiting;
        let Some(batch) = batches.front() else { return };
        let at_once = if self.watch.values { WATCHER_ENTRIES_AT_ONCE } else { NEWS_TOGETHER_MAX };
        let delivered = |place| DeliveredChange { batch: batch.clone(), place, entry: None, time_ms: 0 };
        let mut some: Vec<_> = (*done..batch.news.len()).take(at_once).map(delivered).collect();
        if self.watch.values {
            // This node's replica may be behind that of the group which has the key by now.
            for consistency in [Consistency::Local, Consistency::Linearizable] {
                if self.add_entries(&mut some, consistency).await.is_err() {
                    sleep(ROUTE_PAUSE).await;
                    return;
                }
            }
        }
        let (batches, done) = &mut self.waiting;
        *done += some.len();
        if batches.front().is_none_or(|batch| *done >= batch.news.len()) {
            batches.pop_front();
            *done = 0;
        }
        self.ready.extend(some);
    }

    /// Adds the entries that are missing. Leaves out the last changes if there is no room for their entries. Fails if a group
    /// has no leader.
    async fn add_entries(&self, some: &mut Vec<DeliveredChange>, consistency: Consistency) -> Result<(), ()> {
        let is_missing = |delivered: &DeliveredChange| delivered.entry.is_none() && delivered.time_ms == 0;
        let key = |delivered: &DeliveredChange| match &delivered.change().what {
            WhatChanged::Put(key) if is_missing(delivered) => Some(key.clone()),
            _ => None,
        };
        let (places, reads): (Vec<usize>, Vec<Read>) = (0..)
            .zip(some.iter())
            .filter_map(|(place, delivered)| Some((place, key(delivered)?)))
            .map(|(place, key)| {
                (place, Read { key, consistency, max_staleness: None, part: ValuePart::Whole })
            })
            .unzip();
        if reads.is_empty() {
            return Ok(());
        }
        let found = self.requests.read_many(&reads, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
        for (place, found) in places.into_iter().zip(found) {
            match found {
                Ok(ReadOk { entry, time_ms, .. }) => {
                    let delivered = &mut some[place];
                    let (version, wanted) =
                        (entry.as_ref().map(|entry| entry.version), delivered.change().version);
                    if version >= Some(wanted) || consistency == Consistency::Linearizable {
                        delivered.entry = entry.filter(|entry| entry.version == wanted).map(Box::new);
                        delivered.time_ms = time_ms;
                    }
                }
                Err(error) if error.kind == ErrorKind::TooLarge && place > 0 => {
                    some.truncate(place);
                    return Ok(());
                }
                Err(_) => return Err(()),
            }
        }
        Ok(())
    }

    /// Gets more to tell, or moves on to the next phase.
    async fn go_on(&mut self) {
        match &mut self.phase {
            WatchPhase::New => self.join().await,
            WatchPhase::Behind(inbox, begun, follower) => {
                if let Some(doc) = self.requests.doc() {
                    // Nobody can read a group that is gone. If its changes are needed, another group's log says so.
                    begun.keep(|group| doc.groups.contains_key(&group));
                }
                if !follower.cursor.is_before(begun) {
                    self.phase = WatchPhase::Live(inbox.clone());
                    return;
                }
                let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
                match follower.read(&self.requests, &self.keys, Consistency::Linearizable, deadline).await {
                    Ok(Some(news)) => {
                        self.waiting.0.push_back(Arc::new(NewsBatch { news, text: OnceLock::new() }));
                        self.next_cursor = Some(follower.cursor.clone());
                    }
                    Ok(None) => {
                        (self.cursor, self.has_missed) = (Some(begun.clone()), true);
                        self.phase = WatchPhase::Live(inbox.clone());
                    }
                    Err(_) => sleep(ROUTE_PAUSE).await,
                }
            }
            WatchPhase::Live(inbox) => {
                let is_progress = tokio::select! {
                    () = inbox.filled() => false,
                    () = sleep_until(self.next_progress) => true,
                };
                let (news, reached) = match is_progress || !self.is_in_step {
                    true => self.requests.tail.take(inbox),
                    false => (inbox.take(), None),
                };
                let Some(news) = news else {
                    (self.phase, self.is_in_step) = (WatchPhase::New, false);
                    return;
                };
                self.waiting.0.extend(news);
                let (cursor, confirmed) = reached.unzip();
                self.next_cursor = cursor;
                if is_progress {
                    self.next_progress = Instant::now() + self.watch.progress_every;
                    self.progress = confirmed;
                }
            }
        }
    }

    async fn join(&mut self) {
        let (inbox, begun) = self.requests.tail.join(self.keys.clone(), self.watch.progress_every).await;
        let cursor = self.cursor.get_or_insert_with(|| begun.clone());
        if !cursor.is_of_cluster_of(&begun) {
            (*cursor, self.has_missed) = (begun, true);
            self.phase = WatchPhase::Live(inbox);
            return;
        }
        self.phase = WatchPhase::Behind(inbox, begun, ChangeFollower::new(cursor.clone()));
    }
}
