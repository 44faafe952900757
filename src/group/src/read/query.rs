//! Queries to a replica, and their answers: parts of entries, a page of a walk, or a count.
//!
//! Everything in one answer is from the same moment. Two answers are not.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_state::command::Condition;
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{Count, FoundInPlace, KeyRef, Lookup, Page, Position, SlotSpan, TtlMap, ValuePart, Walk};

use crate::Group;
use crate::watch::{ChangesAfter, ChangesPage};
use super::{Proof, ReadIndexError};
use quorate_common::client_memory::wait_for_evictions;
use quorate_common::limits::READ_ANSWER_BYTES_MAX;

/// A question about a group's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupQuery<K = Key> {
    /// The entries of these keys, each with a part of its value. If they do not all fit into one answer, it
    /// contains only the first ones.
    Keys(Vec<(K, ValuePart)>),
    /// The next page of a walk.
    Page(Walk),
    /// The number of keys that each namespace has in these slots.
    Count(Vec<SlotSpan>),
    /// Whether all these keys meet their conditions.
    Compare(Vec<(K, Condition)>),
    /// The next changes.
    Changes(ChangesAfter),
}

/// The answer to a query, and the state it comes from: the group time in ms, the version of the last change,
/// and the version at which a transaction over several groups last took effect. None of them is smaller in a
/// later state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    pub time_ms: u64,
    pub version: u64,
    pub parted: u64,
    pub findings: Findings,
}

/// The result of a query, by its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Findings {
    /// The entries, in the order of their keys.
    Keys(Vec<Lookup>),
    /// The page of a walk.
    Page(Page),
    /// The number of keys of each namespace that has any.
    Count(BTreeMap<NamespaceId, Count>),
    /// Whether all conditions hold.
    Compared(bool),
    /// Changes, or `None` if the replica does not remember all of them.
    Changes(Option<ChangesPage>),
    /// The group does not own all of the slots of a page or a count.
    NotOwner,
}

impl Findings {
    /// Returns whether the replica that was asked does not own all of the slots in question. It may not have
    /// heard yet that it does.
    pub fn lack_slots(&self) -> bool {
        match self {
            Self::Keys(found) => found.contains(&Lookup::NotOwner),
            other => *other == Self::NotOwner,
        }
    }
}

/// How a leader's map answers a query.
enum Look {
    Answer(Reading),
    /// Only a tick shows whether one of the keys has expired.
    Due,
    /// A transaction over several groups decides what one of the keys holds.
    Undecided,
}

impl Reading {
    /// Returns the results of a query for keys.
    pub fn into_lookups(self) -> impl Iterator<Item = Lookup> {
        let found = if let Findings::Keys(found) = self.findings { found } else { Vec::new() };
        found.into_iter()
    }
}

impl Group {
    /// Answers a linearizable read by the leader. The deadline of a key may have passed on the leader's
    /// clock, but not yet in group time. Then the query is repeated after a tick, so that no later read can
    /// find the key alive. The clock is read only once: among thousands of keys there may always be one that
    /// has just become due.
    pub async fn read(
        &self,
        query: &GroupQuery<impl Borrow<Key>>,
        proof: Proof,
    ) -> Result<Reading, ReadIndexError> {
        self.confirm(proof).await?;
        // All reads of a round resume at the same time.
        wait_for_evictions().await;
        let now_ms = self.now_ms();
        loop {
            let next = self.leadership.progress.index().map_or(0, |index| index + 1);
            match self.look_for(query, now_ms) {
                Look::Answer(answer) => return Ok(answer),
                Look::Due => self.tick().await?,
                Look::Undecided => self.applied(next).await?,
            }
        }
    }

    /// Looks for the answer to a read that began at `now_ms` by the leader's clock. A transaction that was
    /// prepared later need not be waited for: it takes effect after this look.
    fn look_for(&self, query: &GroupQuery<impl Borrow<Key>>, now_ms: u64) -> Look {
        let map = self.map().read();
        let undecided_ms = undecided_since(&map, query, now_ms);
        if undecided_ms.is_some_and(|since_ms| since_ms <= now_ms) {
            return Look::Undecided;
        }
        let answer = self.answer_by(&map, query);
        self.note_reads(&map, query, &answer.findings);
        drop(map);
        let deadline = match &answer.findings {
            Findings::Keys(found) => found.iter().filter_map(deadline_of).min(),
            Findings::Page(page) => page.deadline,
            Findings::Count(_) | Findings::Compared(_) | Findings::Changes(_) | Findings::NotOwner => None,
        };
        if deadline.is_some_and(|deadline| deadline <= now_ms) {
            return Look::Due;
        }
        Look::Answer(Reading { time_ms: answer.time_ms.max(now_ms), ..answer })
    }

    /// Returns what this replica's map contains now, however old that is.
    pub fn answer(&self, query: &GroupQuery<impl Borrow<Key>>) -> Reading {
        let map = self.map().read();
        let answer = self.answer_by(&map, query);
        self.note_reads(&map, query, &answer.findings);
        answer
    }

    fn answer_by(&self, map: &TtlMap, query: &GroupQuery<impl Borrow<Key>>) -> Reading {
        let findings =
            match query {
                GroupQuery::Keys(keys) => Some(Findings::Keys(look_up(map, keys))),
                GroupQuery::Page(walk) => map.scan(walk).map(Findings::Page),
                GroupQuery::Count(slots) => map.count(slots).map(Findings::Count),
                GroupQuery::Compare(keys) => {
                    let met = keys.iter().all(|(key, condition)| map.meets(key.borrow(), *condition));
                    Some(Findings::Compared(met))
                }
                // A replica that has given up its map for a received one has applied nothing.
                GroupQuery::Changes(wanted) => self.leadership.progress.index().map(|applied| {
                    Findings::Changes(self.leadership.applied.changes.page(map, applied, wanted))
                }),
            };
        let findings = findings.unwrap_or(Findings::NotOwner);
        Reading { time_ms: map.time_ms(), version: map.version(), parted: map.parted(), findings }
    }

    /// Notes how much was read, and which keys, for when some have to make room.
    fn note_reads(&self, map: &TtlMap, query: &GroupQuery<impl Borrow<Key>>, findings: &Findings) {
        self.count_looked_up(match query {
            GroupQuery::Keys(keys) => keys.len(),
            // The node itself asks for them, again and again.
            GroupQuery::Changes(_) => 0,
            _ => 1,
        });
        let reads = self.leadership.applied.evictor.reads();
        if let (true, GroupQuery::Keys(keys), Findings::Keys(found)) = (reads.are_noted(), query, findings) {
            let there = keys.iter().zip(found).filter(|(_, found)| matches!(found, Lookup::Hit(_)));
            there.map(|((key, _), _)| key.borrow()).for_each(|key| {
                reads.note(key.namespace(), Position::of(key), map.version());
            });
        }
    }

    fn count_looked_up(&self, count: usize) {
        self.looked_up.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Returns for how long, in ms, a transaction over several groups has been about to change the answer to
    /// a query, or 0 if there is none.
    pub fn undecided_for_ms(&self, query: &GroupQuery<impl Borrow<Key>>) -> u64 {
        let now_ms = self.now_ms();
        let since_ms = undecided_since(&self.map().read(), query, now_ms);
        since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }
}

/// Returns since when (group time, ms) transactions over several groups hold what a query asks for.
fn undecided_since(map: &TtlMap, query: &GroupQuery<impl Borrow<Key>>, now_ms: u64) -> Option<u64> {
    if !map.holds_keys() {
        return None;
    }
    let since = |key: &Key| map.undecided_since(key, now_ms);
    match query {
        GroupQuery::Keys(keys) => keys.iter().filter_map(|(key, _)| since(key.borrow())).min(),
        GroupQuery::Compare(keys) => keys.iter().filter_map(|(key, _)| since(key.borrow())).min(),
        GroupQuery::Page(_) | GroupQuery::Count(_) => map.undecided_since_any(),
        GroupQuery::Changes(request) => map.undecided_since_any().filter(|_| request.waits_for_txns),
    }
}

impl Group {
    /// Returns whether this replica's lease proves that its map shows every write acknowledged before the call.
    pub fn holds_lease(&self) -> bool {
        self.batcher.early.have_ended() && self.leads_by_lease()
    }

    /// Returns whether this replica leads by a lease that surely holds.
    pub(crate) fn leads_by_lease(&self) -> bool {
        self.leadership.rest.disturb(&self.raft);
        self.held_lease.holds(&self.leadership)
    }

    /// Calls `visit` with the value of each key, in the order of the keys and without copying the values.
    /// Stops when `visit` returns `false`, or at a key for which [`Self::read`] is needed. Only for reads
    /// that began before [`Self::confirm`] or [`Self::holds_lease`] was called.
    pub fn read_in_place<'k>(
        &self,
        keys: impl IntoIterator<Item = KeyRef<'k>>,
        mut visit: impl FnMut(Option<&[u8]>) -> bool,
    ) {
        let now_ms = self.now_ms();
        let map = self.map.read();
        let (reads, mut count) = (self.leadership.applied.evictor.reads(), 0);
        let keys = keys.into_iter().inspect(|_| count += 1);
        map.read_in_place(keys, |position, found| match found {
            // The key is due, but only a tick makes it expire.
            FoundInPlace::Hit(found) if found.deadline().is_some_and(|deadline| deadline <= now_ms) => false,
            FoundInPlace::Hit(found) => {
                reads.note(found.namespace(), position, map.version());
                found.plain().is_ok_and(|value| visit(Some(&value)))
            }
            FoundInPlace::Miss => visit(None),
            FoundInPlace::Held | FoundInPlace::NotOwner => false,
        });
        self.count_looked_up(count);
    }
}

fn look_up(map: &TtlMap, keys: &[(impl Borrow<Key>, ValuePart)]) -> Vec<Lookup> {
    let (mut bytes, mut found) = (0, Vec::with_capacity(keys.len()));
    for (key, part) in keys {
        let one = map.get_part(key.borrow(), part);
        #[cfg(feature = "mutants")]
        let one = crate::mutants::by_own_clock(one);
        if let Lookup::Hit(entry) = &one {
            bytes += entry.plain_bytes();
        }
        if bytes > READ_ANSWER_BYTES_MAX && !found.is_empty() {
            break;
        }
        found.push(one);
    }
    found
}

pub(crate) fn deadline_of(found: &Lookup) -> Option<u64> {
    if let Lookup::Hit(entry) = found { entry.deadline } else { None }
}
