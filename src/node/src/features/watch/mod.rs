//! Watches: delivers each change exactly once, in order per key, even when a watcher resumes on another
//! node.
//!
//! - Each replica buffers its recent changes.
//! - Each node runs *dispatchers*, which follow those buffers: one for all groups, and one for each group
//!   in which single keys are watched. A dispatcher puts each change into the *inbox* (queue) of every
//!   matching watcher.
//! - Each watcher has a *cursor*, its position in every group's changes. It first reads the changes between
//!   its cursor and the start of its inbox from the groups, and then consumes the inbox.

mod cursor;
mod dispatcher;
mod feed;
mod key_history;
pub mod keyspace_events;
mod merger;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
pub use cursor::WatchCursor;
use dispatcher::{BATCH_CHANGES_MAX, ChangeBatch, Dispatchers, Inbox, WatchDispatcher};
use feed::FeedScope;
use key_history::KeyHistory;
use merger::{ChangeMerger, SourcedChange, read_page};
use quorate_api::error::ErrorKind;
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::CHANGES_PAGE_MAX;
use quorate_group::{ChangesAfter, PositionedChange, SlotOwnership, WatchedKeys};
use quorate_primitives::GroupId;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::GroupTime;
use quorate_state::map::{ChangeKind, ChangeRecord, Entry, Revision, ValuePart};
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE, WATCHER_ENTRIES_AT_ONCE};
use crate::requests::Requests;
use crate::{Read, ReadOk, RequestContext};

/// The keys to watch, and delivery options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchSpec {
    /// The namespace to watch, or `None` for all namespaces.
    pub namespace: Option<NamespaceId>,
    /// The key prefix to watch within `namespace`.
    pub prefix: Vec<u8>,
    /// A single key to watch instead of `namespace` and `prefix`.
    pub key: Option<Key>,
    /// Whether to include the entries of written keys.
    pub values: bool,
    /// The interval between progress notifications.
    pub progress_every: Duration,
}

/// A change as delivered to a watcher.
#[derive(Debug)]
pub struct DeliveredChange {
    batch: Arc<ChangeBatch>,
    index: usize,
    /// The written entry. `None` if values were not requested, if the value is large, or if the key has
    /// changed again, which a later event reports.
    pub entry: Option<Box<Entry>>,
    /// Whether the entry was left out because its value is large. The watcher must read it.
    pub is_large: bool,
    /// The group time at which the entry was read, or 0 if it was not read.
    pub time_ms: GroupTime,
}

impl DeliveredChange {
    fn without_entry(batch: &Arc<ChangeBatch>, index: usize) -> Self {
        Self { batch: batch.clone(), index, entry: None, is_large: false, time_ms: GroupTime::ZERO }
    }

    /// Returns the record that describes this change.
    pub fn change(&self) -> &ChangeRecord {
        &self.sourced().change
    }

    /// Returns the group and log index of the change. Changes made by one request share them.
    pub fn logged(&self) -> (GroupId, u64) {
        (self.sourced().group, self.sourced().position.index)
    }

    fn sourced(&self) -> &SourcedChange {
        &self.batch.changes[self.index]
    }
}

/// One page of the changes of a group.
#[derive(Debug)]
pub struct GroupChanges {
    /// The changes, in log order.
    pub changes: Vec<DeliveredChange>,
    /// Whether the page reaches the end of the group's log.
    pub is_last: bool,
    /// The slots of the group.
    pub ownership: SlotOwnership,
}

impl WatchCursor {
    /// Moves the cursor past a change. Returns `false` if it was already past it.
    pub fn advance(&mut self, delivered: &DeliveredChange) -> bool {
        let SourcedChange { group, position, .. } = *delivered.sourced();
        let is_new = self.position(group) < position;
        self.advance_to(group, position);
        is_new
    }
}

/// An event delivered to a watcher.
#[derive(Debug)]
pub enum WatchEvent {
    /// A key or a set of keys has changed.
    Changed(DeliveredChange),
    /// All changes up to this time have been delivered.
    Progress(Instant),
    /// The requested history has been compacted, so the client must read its keys again. Later changes
    /// follow.
    Reset,
}

/// A watch: a subscription to the changes of a key, a prefix or all namespaces.
pub struct Watcher {
    requests: Arc<Requests>,
    dispatchers: Arc<Dispatchers>,
    keys: WatchedKeys,
    watch: WatchSpec,
    /// The position of the last delivered event. `None` before the watch has started.
    cursor: Option<WatchCursor>,
    /// For a single key, the last group that the watcher followed, and the revision (the value of the
    /// group's change counter) that it reached there.
    reached: Option<(GroupId, Revision)>,
    phase: WatchPhase,
    /// Change batches whose values must still be read, and how many changes of the first are done.
    waiting: (VecDeque<Arc<ChangeBatch>>, usize),
    ready: VecDeque<DeliveredChange>,
    /// The cursor to adopt once the buffered changes have been delivered.
    next_cursor: Option<WatchCursor>,
    next_progress: Instant,
    /// A progress notification to send once the buffered changes have been delivered.
    progress: Option<Instant>,
    /// Whether changes were lost to compaction, so that a reset is due.
    has_missed: bool,
    /// Whether all events come from the watcher's queue of live changes. The cursor is then the same for all
    /// watchers of these keys, so they can share encoded events.
    is_in_step: bool,
}

enum WatchPhase {
    /// The watcher has no inbox: it has not started, or its inbox was closed.
    New,
    /// The watcher reads past changes up to this cursor, where its queue of live changes starts.
    CatchingUp(Subscription, WatchCursor, History),
    /// The watcher takes its changes from its inbox.
    Live(Subscription),
}

/// A watcher's inbox, and the dispatcher that fills it.
#[derive(Clone)]
struct Subscription {
    dispatcher: Arc<WatchDispatcher>,
    inbox: Arc<Inbox>,
}

/// The source of the changes that a watcher has missed.
enum History {
    AllGroups(ChangeMerger),
    Key(KeyHistory),
}

/// Waits briefly after a failure that old metadata can cause: a group that does not respond, or a slot that
/// none of the known groups owns.
async fn await_newer_metadata(requests: &Requests) {
    requests.router.await_table().await;
}

/// The watches of one node.
#[derive(Clone)]
pub struct Watches {
    requests: Arc<Requests>,
    dispatchers: Arc<Dispatchers>,
}

impl Watches {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Self { requests, dispatchers: Arc::default() }
    }

    /// Reads the changes of a group after `cursor` from its leader. The last page includes every write that
    /// was acknowledged before the call. Returns `None` if the leader is unavailable or has compacted some of
    /// the changes.
    pub async fn changes_after(
        &self,
        group: GroupId,
        cursor: &WatchCursor,
        deadline: Instant,
    ) -> Option<GroupChanges> {
        let after = Some(cursor.position(group));
        let keys = WatchedKeys::Prefix(Vec::new());
        let request = ChangesAfter::new(after, keys);
        let page =
            read_page(&self.requests, group, request, Consistency::Linearizable, deadline).await.ok()??;
        let sourced = page.changes.into_iter().map(|PositionedChange { position, change }| SourcedChange {
            group,
            position,
            change,
        });
        let batch = Arc::new(ChangeBatch { changes: sourced.collect(), text: OnceLock::new() });
        let delivered = |index| DeliveredChange::without_entry(&batch, index);
        let count = batch.changes.len();
        Some(GroupChanges {
            changes: (0..count).map(delivered).collect(),
            is_last: count < CHANGES_PAGE_MAX,
            ownership: *page.ownership,
        })
    }

    /// Starts watching keys, either from now or from a cursor obtained on any node.
    pub fn watch(&self, watch: WatchSpec, cursor: Option<WatchCursor>) -> Watcher {
        let keys = match &watch.key {
            Some(key) => WatchedKeys::One(key.as_bytes().to_vec()),
            None => {
                let namespace = watch.namespace.map(NamespaceId::to_be_bytes);
                WatchedKeys::Prefix(
                    [namespace.as_ref().map_or(&[][..], |bytes| bytes), &watch.prefix].concat(),
                )
            }
        };

        let next_progress = Instant::now() + watch.progress_every;
        Watcher {
            requests: self.requests.clone(),
            dispatchers: self.dispatchers.clone(),
            keys,
            watch,
            cursor,
            reached: None,
            phase: WatchPhase::New,
            waiting: (VecDeque::new(), 0),
            ready: VecDeque::new(),
            next_cursor: None,
            next_progress,
            progress: None,
            has_missed: false,
            is_in_step: false,
        }
    }
}

impl Watcher {
    /// Returns the position after the last delivered event.
    pub fn cursor(&self) -> &WatchCursor {
        self.cursor.as_ref().unwrap_or(&cursor::BEGINNING)
    }

    /// Waits until the watch is registered, so that no later change is missed.
    pub async fn begin(&mut self) {
        while matches!(self.phase, WatchPhase::New) {
            self.join().await;
        }
    }

    /// Waits for the next event, even across leader elections. Cancel-safe.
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
                cursor.advance_all(&next);
            }
            if let Some(known) = self.progress.take() {
                return WatchEvent::Progress(known);
            }
            self.advance().await;
        }
    }

    /// Returns the next event if no waiting is needed for it.
    pub fn next_ready(&mut self) -> Option<WatchEvent> {
        while let Some(delivered) = self.ready.pop_front() {
            // Skip duplicates: the first changes in the inbox may also have been read while catching up.
            if self.cursor.get_or_insert_default().advance(&delivered) {
                return Some(WatchEvent::Changed(delivered));
            }
        }
        None
    }

    /// Waits like [`Self::next`] and returns the next events, encoded. `write` encodes one event and the
    /// cursor after it. Watchers of the same keys share the result, so it is usually called once for all of
    /// them. A result with an invalidation is not shared, because not every watcher may see its tag.
    ///
    /// # Errors
    /// Those of `write`.
    pub async fn next_text<E>(
        &mut self,
        write: impl Fn(&mut Vec<u8>, &WatchEvent, &WatchCursor) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let first = self.next().await;
        let mut shared = match &first {
            WatchEvent::Changed(delivered)
                if self.is_in_step && !self.watch.values && delivered.index == 0 =>
            {
                Some(delivered.batch.clone())
            }
            _ => None,
        };
        if let Some(text) = shared.as_ref().and_then(|batch| batch.text.get()) {
            while self.next_ready().is_some() {}
            return Ok(text.clone());
        }

        let mut out = Vec::new();
        let mut next = Some(first);
        while let Some(event) = next {
            write(&mut out, &event, self.cursor())?;
            if let WatchEvent::Changed(delivered) = &event
                && matches!(delivered.change().kind, ChangeKind::Invalidated(..))
            {
                shared = None;
            }
            next = self.next_ready();
        }

        let text = Bytes::from(out);
        // Another watcher may have cached its encoding of the batch first; both are valid.
        shared.map(|batch| batch.text.set(text.clone()));
        Ok(text)
    }

    /// Moves the next changes to the ready queue, reading their entries if values were requested.
    async fn read_entries(&mut self) {
        let (batches, done) = &self.waiting;
        let Some(batch) = batches.front() else { return };
        let at_once = if self.watch.values { WATCHER_ENTRIES_AT_ONCE } else { BATCH_CHANGES_MAX };
        let delivered = |index| DeliveredChange::without_entry(batch, index);
        let mut chunk: Vec<_> = (*done..batch.changes.len()).take(at_once).map(delivered).collect();
        if self.watch.values {
            // The local replica may lag behind the key's current owner, so fall back to a linearizable read.
            for consistency in [Consistency::Local, Consistency::Linearizable] {
                if self.add_entries(&mut chunk, consistency).await.is_err() {
                    sleep(ROUTE_PAUSE).await;
                    return;
                }
            }
        }
        let (batches, done) = &mut self.waiting;
        *done += chunk.len();
        if batches.front().is_none_or(|batch| *done >= batch.changes.len()) {
            batches.pop_front();
            *done = 0;
        }
        self.ready.extend(chunk);
    }

    /// Reads the entries of the changed keys in a chunk of changes. Truncates the chunk if the entries exceed
    /// the size limit. Fails if a group has no leader.
    async fn add_entries(
        &self,
        chunk: &mut Vec<DeliveredChange>,
        consistency: Consistency,
    ) -> Result<(), ()> {
        let value_bytes_max = chunk_bytes() as u64;
        let is_missing =
            |delivered: &DeliveredChange| delivered.entry.is_none() && delivered.time_ms == GroupTime::ZERO;
        let key = |delivered: &DeliveredChange| match &delivered.change().kind {
            ChangeKind::Put(key) if is_missing(delivered) => Some(key.clone()),
            _ => None,
        };
        let (indexes, reads): (Vec<usize>, Vec<Read>) = (0..)
            .zip(chunk.iter())
            .filter_map(|(index, delivered)| Some((index, key(delivered)?)))
            .map(|(index, key)| (index, Read::new(key, consistency, ValuePart::UpTo(value_bytes_max))))
            .unzip();
        if reads.is_empty() {
            return Ok(());
        }

        let context = RequestContext::internal(Instant::now() + REQUEST_TIMEOUT_DEFAULT);
        let found = self.requests.reader.read_at_least(&reads, 1, context).await;
        if let Some(&unread) = indexes.get(found.len()) {
            chunk.truncate(unread);
        }

        for (index, found) in indexes.into_iter().zip(found) {
            match found {
                Ok(ReadOk { entry, time_ms, .. }) => {
                    let delivered = &mut chunk[index];
                    let version = entry.as_ref().map(|entry| entry.version);
                    let expected = delivered.change().version;
                    if version >= Some(expected) || consistency == Consistency::Linearizable {
                        let entry = entry.filter(|entry| entry.version == expected);
                        delivered.is_large = entry.as_ref().is_some_and(|entry| entry.len > value_bytes_max);
                        delivered.entry = if delivered.is_large { None } else { entry.map(Box::new) };
                        delivered.time_ms = time_ms;
                    }
                }
                Err(error) if error.kind == ErrorKind::TooLarge && index > 0 => {
                    chunk.truncate(index);
                    return Ok(());
                }
                Err(_) => return Err(()),
            }
        }
        Ok(())
    }

    /// Does the next step of the current phase. In the live phase, only the dispatcher knows the position
    /// after the batches, but reading it takes a lock that all watchers share. The watcher does so
    /// only when progress is due or it is not in step.
    async fn advance(&mut self) {
        match &self.phase {
            WatchPhase::New => self.join().await,
            WatchPhase::CatchingUp(..) => self.catch_up().await,
            WatchPhase::Live(Subscription { dispatcher, inbox }) => {
                let is_progress = tokio::select! {
                    () = inbox.filled() => false,
                    () = sleep_until(self.next_progress) => true,
                };
                let delivery =
                    if is_progress || !self.is_in_step { dispatcher.take(inbox) } else { inbox.take() };
                self.waiting.0.extend(delivery.batches);
                if let Some(end) = delivery.end {
                    self.next_cursor = Some(end.cursor);
                    self.reached = end.reached;
                }
                if delivery.is_closed {
                    self.phase = WatchPhase::New;
                    self.is_in_step = false;
                } else if is_progress {
                    self.next_progress = Instant::now() + self.watch.progress_every;
                    self.progress = delivery.confirmed;
                }
            }
        }
    }

    /// Reads the next changes that precede the inbox, or switches to the inbox if there are none.
    async fn catch_up(&mut self) {
        let WatchPhase::CatchingUp(subscription, start, history) = &mut self.phase else { return };
        let requests = &self.requests;
        let cursor = self.cursor.get_or_insert_default();
        if matches!(history, History::AllGroups(_)) {
            // A removed group cannot be read, so do not wait for it. If some of its changes are still
            // needed, the merger notices that in the changes of the group that took its slots.
            start.retain(|group| !requests.router.is_removed(group));
        }

        if !cursor.is_before(start) {
            if matches!(history, History::Key(_)) {
                // The positions in the key's earlier groups are no longer needed.
                cursor.retain(|group| start.groups().any(|owner| owner == group));
            }
            self.phase = WatchPhase::Live(subscription.clone());
            return;
        }

        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let mut next = cursor.clone();
        let read = match history {
            History::AllGroups(merger) => {
                let read = merger.read(requests, &self.keys, Consistency::Linearizable, deadline).await;
                next.advance_all(&merger.cursor);
                read
            }
            History::Key(history) => history.read(requests, &mut next, deadline).await,
        };

        match read {
            Ok(Some(changes)) => {
                self.waiting.0.push_back(Arc::new(ChangeBatch { changes, text: OnceLock::new() }));
                self.next_cursor = Some(next);
            }
            Ok(None) => {
                // Some changes have been compacted, so skip to the start of the inbox and report a reset.
                cursor.skip_to(start, |group| requests.router.is_removed(group));
                self.has_missed = true;
            }
            Err(_) => await_newer_metadata(requests).await,
        }
    }

    /// Makes one attempt to get an inbox.
    async fn join(&mut self) {
        if self.try_join().await.is_none() {
            await_newer_metadata(&self.requests).await;
        }
    }

    async fn try_join(&mut self) -> Option<()> {
        let scope = match self.keys.slot() {
            Some(slot) => FeedScope::Group(self.requests.router.group_of(slot).ok()?),
            None => FeedScope::AllGroups,
        };
        let dispatcher = self.dispatchers.of(scope);
        let (inbox, mut start) = dispatcher.join(self.keys.clone(), self.watch.progress_every).await?;
        let mut key_history = None;
        if let FeedScope::Group(owner) = scope {
            // The slot table is only a hint. If the key leaves after this check, the inbox is closed.
            let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
            let history =
                KeyHistory::until_now(&self.requests, self.keys.clone(), owner, self.reached, deadline);
            let history = history.await.ok()?;
            start.advance_to(owner, history.end);
            key_history = Some(History::Key(history));
        }

        // A cursor from another history means nothing here, so the watch starts anew with a reset.
        let is_foreign = self.has_foreign_cursor(&start).await?;
        let cursor = self.cursor.get_or_insert_with(|| start.clone());
        if is_foreign {
            cursor.clone_from(&start);
            self.has_missed = true;
        }
        let history = key_history.unwrap_or_else(|| History::AllGroups(ChangeMerger::new(cursor.clone())));
        self.phase = WatchPhase::CatchingUp(Subscription { dispatcher, inbox }, start, history);
        Some(())
    }

    /// Returns whether the cursor is from another cluster, or beyond the end of a log, as after the nodes'
    /// directories were replaced by older copies. Returns `None` if a leader does not respond.
    async fn has_foreign_cursor(&self, start: &WatchCursor) -> Option<bool> {
        let Some(cursor) = &self.cursor else { return Some(false) };
        if !cursor.is_same_cluster(start) {
            return Some(true);
        }

        // This node may only lag behind the one that has issued the cursor.
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        for group in start.groups().filter(|group| cursor.position(*group) > start.position(*group)) {
            let request = ChangesAfter::new(None, self.keys.clone());
            let page = read_page(&self.requests, group, request, Consistency::Linearizable, deadline).await;
            if cursor.position(group) > page.ok()??.end {
                return Some(true);
            }
        }
        Some(false)
    }
}
