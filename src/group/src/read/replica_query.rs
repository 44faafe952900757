//! Queries to a replica and their results: key lookups, scan pages, counts, conditions and changes.
//!
//! Each result is a consistent view of the map; two results are not consistent with each other.
//!
//! A linearizable read may have to wait for two things. A key is *undecided* while a cross-group transaction
//! has prepared a write to it (a write intent). A key is *due* if its expiry time has passed by the leader's
//! clock, but no log entry has advanced group time that far yet. The leader then proposes a *tick*, an entry
//! without commands.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;
use quorate_runtime::client_memory::wait_for_evictions;
use quorate_state::command::Condition;
use quorate_state::map::{
    Entry, KeyPage, KeyRead, Lookup, Revision, ScanRequest, SlotSpan, TtlMap, Usage, ValuePart,
    client_namespace,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{LeadershipProof, ReadIndexError, Reads};
use crate::eviction::ReadRecorder;
use crate::limits::READ_RESPONSE_BYTES_MAX;
use crate::watch::{ChangesAfter, ChangesPage};

/// A read-only query to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupQuery<K = Key> {
    /// The entries of these keys, each with the requested part of its value. If they exceed the size limit of
    /// one result, only the first ones are returned. Heavy reads are [deferred](TtlMap::get_or_defer).
    Keys(Vec<(K, ValuePart)>),
    /// The next page of a scan.
    Page(ScanRequest),
    /// The number of keys that each namespace has in these slots.
    Count(Vec<SlotSpan>),
    /// Whether all these keys meet their conditions.
    Compare(Vec<(K, Condition)>),
    /// A query for the next page of the group's change feed.
    Changes(ChangesAfter),
}

impl<K: Borrow<Key>> GroupQuery<K> {
    /// Visits the namespaces whose keys the query returns or compares. One may be visited several times.
    #[inline]
    pub fn for_each_namespace(&self, mut visit: impl FnMut(NamespaceId)) {
        let mut visit_stored = |stored| {
            if let Some(namespace) = client_namespace(stored) {
                visit(namespace);
            }
        };
        match self {
            Self::Keys(keys) => {
                for (key, _) in keys {
                    visit_stored(key.borrow().namespace());
                }
            }
            Self::Compare(keys) => {
                for (key, _) in keys {
                    visit_stored(key.borrow().namespace());
                }
            }
            Self::Page(scan) => visit_stored(scan.namespace),
            Self::Count(_) | Self::Changes(_) => {}
        }
    }
}

/// The namespace epochs of the state that a query has read. Each change to a namespace has an increasing
/// number, its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReadEpochs {
    /// The epoch of the last change to any namespace.
    pub latest: u64,
    /// The epoch of the last deletion of one of the query's namespaces, or 0. A reader that knows the same
    /// epoch agrees with the group on the identity of all of them.
    pub deleted_at: u64,
}

/// The result of a query, and the state it was read from. The time and both revisions are monotonic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryResult {
    /// The group time.
    pub time_ms: GroupTime,
    /// The position of the state in the group's history: the value of the counter that numbers its writes.
    pub revision: Revision,
    /// The revision of the last cross-group commit.
    pub last_commit: Revision,
    /// The namespaces as the group knew them.
    pub epochs: ReadEpochs,
    /// The data that the query read.
    pub output: QueryOutput,
}

/// The result of a query, by its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryOutput {
    /// The lookup results, in the order of the requested keys.
    Keys(Vec<Lookup>),
    /// A page of a scan.
    Page(KeyPage),
    /// The number of keys of each namespace that has any.
    Count(BTreeMap<NamespaceId, Usage>),
    /// Whether all conditions hold.
    Compared(bool),
    /// A page of the change feed, or `None` if some requested changes have been compacted.
    Changes(Option<ChangesPage>),
    /// The group does not own all the slots that a scan or count query covers.
    NotOwner,
}

impl QueryOutput {
    /// Returns whether the queried replica does not own all the requested slots. It may not have applied
    /// their migration yet.
    pub fn is_not_owner(&self) -> bool {
        match self {
            Self::Keys(found) => found.contains(&Lookup::NotOwner),
            other => *other == Self::NotOwner,
        }
    }
}

/// The outcome of one attempt to execute a query on the leader.
enum ReadAttempt {
    Ready(QueryResult),
    /// Only a tick (an empty entry that advances group time) shows whether a key has expired.
    NeedsTick,
    /// One of the keys has a write intent of an unresolved cross-group transaction.
    Undecided,
    /// A transaction that was prepared after the read began has a write intent on one of these keys.
    Overtaken(Vec<Key>),
}

impl QueryResult {
    /// Returns the results of a query for keys.
    pub fn into_lookups(self) -> impl Iterator<Item = Lookup> {
        let found = if let QueryOutput::Keys(found) = self.output { found } else { Vec::new() };
        found.into_iter()
    }
}

impl Reads {
    /// Executes a linearizable read on the leader. If a key's expiry time has passed by the leader's clock
    /// but not yet in group time, the query is repeated after a tick, so that no later read can find the key
    /// alive. The clock is read only once, since among thousands of keys there may always be one that has
    /// just expired.
    ///
    /// # Errors
    ///
    /// As for [`Self::confirm`]. The same errors can occur while the query waits for a tick or a locked key.
    pub async fn read(
        self: &Arc<Self>,
        query: &GroupQuery<impl Borrow<Key>>,
        proof: LeadershipProof,
        deadline: Instant,
    ) -> Result<QueryResult, ReadIndexError> {
        self.confirm(proof, deadline).await?;
        // If clients use too much memory, wait until the evicted clients have freed their buffers. All
        // reads that share a read round resume here at the same time, and each may build a large result.
        wait_for_evictions().await;
        let now_ms = self.leadership.now_ms();
        if let ReadAttempt::Ready(result) = self.try_read(query, now_ms) {
            return Ok(result);
        }
        Box::pin(self.within(deadline, self.read_when_ready(query, now_ms))).await
    }

    /// Executes reads of keys without waiting, and converts each entry with `to_result`, which also gets the
    /// map and the time. Returns the results of the leading reads: none if [`Self::read`] would have to wait.
    /// Without a `proof`, the reads may be stale. There are no results either unless the group's namespaces
    /// are those of `namespace_epoch`.
    #[inline]
    pub fn read_at_once<R: KeyRead, T>(
        &self,
        reads: &[R],
        proof: Option<LeadershipProof>,
        namespace_epoch: u64,
        to_result: impl Fn(Option<Entry>, &TtlMap, GroupTime) -> T,
    ) -> Vec<T> {
        if proof.is_some_and(|proof| !self.needs_no_round(proof)) {
            return Vec::new();
        }
        if proof.is_none() {
            // A replica that serves stale reads needs to learn of commits promptly.
            self.leadership.applied.commit_demand.record_read();
        }

        // A stale read uses group time alone, so it ignores the leader's clock.
        let now_ms = proof.map_or(GroupTime::ZERO, |_| self.leadership.now_ms());
        let map = self.leadership.map.read();
        if map.namespaces().epochs.latest() != namespace_epoch {
            return Vec::new();
        }
        if proof.is_some()
            && (map.txns().has_locked_keys()
                || keys_due_since(&map, reads.iter().map(R::key), now_ms).is_some())
        {
            return Vec::new();
        }

        let mut results = Vec::with_capacity(reads.len());
        let time_ms = map.time_ms().max(now_ms);
        self.look_up(&map, reads, |found| {
            match replace(found, Lookup::Miss) {
                Lookup::Hit(entry) => results.push(to_result(Some(entry), &map, time_ms)),
                Lookup::Miss => results.push(to_result(None, &map, time_ms)),
                Lookup::NotOwner => return false,
            }
            true
        });
        results
    }

    async fn read_when_ready(
        &self,
        query: &GroupQuery<impl Borrow<Key>>,
        now_ms: GroupTime,
    ) -> Result<QueryResult, ReadIndexError> {
        let mut ticket = None;
        let _expedited = self.batcher.cleanup.expedite();
        loop {
            let next = self.leadership.progress.index().map_or(0, |index| index + 1);
            match self.try_read(query, now_ms) {
                ReadAttempt::Ready(result) => return Ok(result),
                ReadAttempt::NeedsTick => self.tick().await?,
                ReadAttempt::Undecided => self.applied(next).await?,
                ReadAttempt::Overtaken(keys) => {
                    mutant!(StarveReaders => self.applied(next).await?; continue);
                    // Make new prepares for these keys wait. Otherwise a series of transactions could starve
                    // the read.
                    if ticket.is_none() {
                        ticket = self.latches.hold_back_prepares(keys);
                    }
                    self.applied(next).await?;
                }
            }
        }
    }

    /// Tries to execute a read that started at `now_ms` by the leader's clock. A read of one key ignores
    /// the transactions that were prepared later, which take effect after it. A read of several keys must
    /// await them, because another of its keys may already have a write that followed their commit.
    fn try_read(&self, query: &GroupQuery<impl Borrow<Key>>, now_ms: GroupTime) -> ReadAttempt {
        let map = self.leadership.map.read();
        let undecided_ms = undecided_since(&map, query, now_ms);
        if undecided_ms.is_some_and(|since_ms| since_ms <= now_ms) {
            return ReadAttempt::Undecided;
        }
        if undecided_ms.is_some()
            && let GroupQuery::Keys(keys) = query
            && keys.len() > 1
        {
            return ReadAttempt::Overtaken(keys.iter().map(|(key, _)| Key::clone(key.borrow())).collect());
        }
        self.read_unless_due(&map, query, now_ms).map_or(ReadAttempt::NeedsTick, ReadAttempt::Ready)
    }

    /// Executes a linearizable read on a replica that has applied a read index, with which the leader
    /// reported the time `now_ms`. Returns `None` if it needs [`Self::read`]: a key is locked or due, the map
    /// was dropped to install a snapshot, or this replica no longer has the requested changes.
    pub fn read_confirmed(
        &self,
        query: &GroupQuery<impl Borrow<Key>>,
        now_ms: GroupTime,
    ) -> Option<QueryResult> {
        let map = self.leadership.map.read();
        if self.leadership.progress.index().is_none() || undecided_since(&map, query, now_ms).is_some() {
            return None;
        }
        self.read_unless_due(&map, query, now_ms).filter(|result| result.output != QueryOutput::Changes(None))
    }

    /// Executes a query, unless its result depends on an expiry time that has passed at `now_ms` and has yet
    /// to take effect.
    fn read_unless_due(
        &self,
        map: &TtlMap,
        query: &GroupQuery<impl Borrow<Key>>,
        now_ms: GroupTime,
    ) -> Option<QueryResult> {
        if due_since(map, query, now_ms).is_some() {
            return None;
        }
        let result = self.execute_query(map, query);
        // The keys of a scan page are known only after the query, so their expiry times are checked here.
        let is_due = |at_ms: GroupTime| at_ms <= now_ms;
        if matches!(&result.output, QueryOutput::Page(page) if page.expiry_time.is_some_and(is_due)) {
            return None;
        }
        Some(QueryResult { time_ms: result.time_ms.max(now_ms), ..result })
    }

    /// Executes a query against this replica's map, which may be stale.
    pub fn read_stale(&self, query: &GroupQuery<impl Borrow<Key>>) -> QueryResult {
        self.leadership.applied.commit_demand.record_read();
        self.execute_query(&self.leadership.map.read(), query)
    }

    fn execute_query(&self, map: &TtlMap, query: &GroupQuery<impl Borrow<Key>>) -> QueryResult {
        // Change feed queries are not counted as load: the node itself issues them continuously.
        if !matches!(query, GroupQuery::Keys(_) | GroupQuery::Changes(_)) {
            self.lookups.fetch_add(1, Ordering::Relaxed);
        }

        let output = match query {
            GroupQuery::Keys(keys) => {
                let mut all = Vec::with_capacity(keys.len());
                self.look_up(map, keys, |found| {
                    all.push(replace(found, Lookup::Miss));
                    true
                });
                Some(QueryOutput::Keys(all))
            }
            GroupQuery::Page(walk) => map.view().scan(walk).map(QueryOutput::Page),
            GroupQuery::Count(slots) => map.count(slots).map(QueryOutput::Count),
            GroupQuery::Compare(keys) => {
                let met = keys.iter().all(|(key, condition)| map.meets(key.borrow(), *condition));
                Some(QueryOutput::Compared(met))
            }
            // A replica that has dropped its map to install a snapshot has no applied index.
            GroupQuery::Changes(request) => self.leadership.progress.index().map(|applied| {
                self.leadership.applied.commit_demand.record_read();
                QueryOutput::Changes(self.leadership.applied.changes.page(map, applied, request))
            }),
        };
        let output = output.unwrap_or(QueryOutput::NotOwner);

        let epochs = &map.namespaces().epochs;
        let mut deleted_at = 0;
        query.for_each_namespace(|namespace| deleted_at = deleted_at.max(epochs.deleted_at(namespace)));
        QueryResult {
            epochs: ReadEpochs { latest: epochs.latest(), deleted_at },
            time_ms: map.time_ms(),
            revision: map.revision(),
            last_commit: map.txns().last_commit(),
            output,
        }
    }

    /// Reads keys, and records the hits in the key statistics and, for eviction, in the access frequencies.
    /// Only a read that [is a use](ValuePart::is_use) is recorded.
    #[inline]
    fn look_up<R: KeyRead>(&self, map: &TtlMap, reads: &[R], mut on_result: impl FnMut(&mut Lookup) -> bool) {
        self.lookups.fetch_add(reads.len() as u64, Ordering::Relaxed);
        let recorder = self.read_recorder();
        let stats = &self.leadership.applied.key_stats;
        let now_s = stats.now_s();
        let clock = || self.leadership.now_ms();
        map.get_many(reads, READ_RESPONSE_BYTES_MAX, clock, |read, found, position| {
            if matches!(found, Lookup::Hit(_)) && read.part().is_use() {
                recorder.record(read.key().namespace(), position, map.version());
                stats.record_read(position, now_s);
            }
            #[cfg(feature = "mutants")]
            let found = &mut crate::mutants::by_own_clock(found.clone());
            on_result(found)
        });
    }

    fn read_recorder(&self) -> ReadRecorder {
        let evictor = &self.leadership.applied.evictor;
        let reads = evictor.reads();
        if reads.is_enabled() && !self.leadership.leads() { evictor.follower_reads() } else { reads }
    }

    /// Returns how long, in ms, a cross-group transaction has had a write intent that affects a query, or 0
    /// if there is none. A key or a hash field whose expiry time has passed, but has not taken effect,
    /// counts like such a write intent.
    pub fn undecided_for_ms(&self, query: &GroupQuery<impl Borrow<Key>>) -> u64 {
        let now_ms = self.leadership.now_ms();
        let map = self.leadership.map.read();
        let since_ms =
            undecided_since(&map, query, now_ms).into_iter().chain(due_since(&map, query, now_ms)).min();
        since_ms.map_or(0, |since_ms| now_ms.ms_since(since_ms))
    }

    /// Returns whether this replica's lease proves that its map contains every write acknowledged before the
    /// call.
    /// Followers may already serve the last commit that was announced to them, so that must be applied too.
    pub(crate) fn can_read_by_lease(&self) -> bool {
        self.leads_by_lease()
            && self.leadership.progress.index() >= Some(self.leader_lease.demand.announced_commit())
    }

    pub(crate) fn leads_by_lease(&self) -> bool {
        self.batcher.async_writes.is_settled() && self.leader_lease.is_valid(&self.leadership)
    }
}

/// Returns since when (group time, ms) cross-group transactions have locked the keys that a query reads.
fn undecided_since(
    map: &TtlMap,
    query: &GroupQuery<impl Borrow<Key>>,
    now_ms: GroupTime,
) -> Option<GroupTime> {
    if !map.txns().has_locked_keys() {
        return None;
    }

    let since = |key: &Key| map.view().undecided_since(key, now_ms);
    // `WATCH` reads metadata. A commit makes the missing keys of its slots count as changed, so such a read
    // waits for the earlier transactions there, which may have been acknowledged already. Each slot is
    // examined only once.
    let mut slots = BTreeSet::new();
    let mut since_for_watch = |key: &Key, part: &ValuePart| {
        let is_needed = matches!(part, ValuePart::Metadata)
            && !map.meets(key, Condition::Present)
            && slots.insert(key.slot());
        is_needed.then(|| map.txns().undecided_since_in(key.slot()))?.filter(|&since_ms| since_ms <= now_ms)
    };

    match query {
        GroupQuery::Keys(keys) => keys
            .iter()
            .filter_map(|(key, part)| since_for_watch(key.borrow(), part).or_else(|| since(key.borrow())))
            .min(),
        GroupQuery::Compare(keys) => keys.iter().filter_map(|(key, _)| since(key.borrow())).min(),
        GroupQuery::Page(_) | GroupQuery::Count(_) => map.view().key_set_undecided_since(now_ms),
        // The change feed must wait for prepared transactions too, because the client of a transaction gets
        // its reply before the participants have applied the writes.
        GroupQuery::Changes(request) => match request.key() {
            Some(key) => since(&key),
            None => map.txns().undecided_since_any(),
        },
    }
}

/// Returns the earliest expiry time that has passed at `now_ms`, and that a log entry must apply before a
/// query is executed.
fn due_since(map: &TtlMap, query: &GroupQuery<impl Borrow<Key>>, now_ms: GroupTime) -> Option<GroupTime> {
    match query {
        GroupQuery::Keys(keys) => keys_due_since(map, keys.iter().map(KeyRead::key), now_ms),
        GroupQuery::Compare(keys) => keys_due_since(map, keys.iter().map(|(key, _)| key.borrow()), now_ms),
        GroupQuery::Count(_) => {
            map.next_expiry_time().filter(|&expiry_time| expiry_time <= now_ms && map.time_ms() < now_ms)
        }
        // Neither needs a check here. A scan page reports the expiry times of its keys, which are checked
        // afterwards. An expiry becomes a change only when the leader's next tick applies it.
        GroupQuery::Page(_) | GroupQuery::Changes(_) => None,
    }
}

fn keys_due_since<'k>(
    map: &TtlMap,
    keys: impl Iterator<Item = &'k Key>,
    now_ms: GroupTime,
) -> Option<GroupTime> {
    // Skip the lookups if nothing in the whole group has reached its expiry time.
    map.next_expiry_time().filter(|&expiry_time| expiry_time <= now_ms.max(map.time_ms()))?;
    keys.filter_map(|key| map.view().due_since(key.into(), now_ms)).min()
}
