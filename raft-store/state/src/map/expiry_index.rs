//! The expiry index: all entries with an expiry time, ordered by expiry time, slot and hash. The map uses
//! it to find the expired keys to remove, and the next time at which a key expires.
//!
//! To save memory, an item does not contain its key, which is looked up in the slot's table by hash and
//! expiry time. Entries with the same expiry time, slot and hash have equal items, one each. The index has
//! exactly one item per stored entry with an expiry time, but none for a key that a transaction has locked,
//! because such a key must not expire. The index can therefore be rebuilt, and is not part of a snapshot.
//!
//! Items are stored in *runs*, which are sorted vectors of limited length. A run grows and shrinks in small
//! steps to keep unused capacity low. Expiry times that arrive in order, as with a uniform TTL, fill the
//! runs completely.
//!
//! An expired item whose key must stay for now is *parked*: it leaves the runs, so that it neither delays the
//! items behind it nor makes the leader propose ticks. Replicas may have parked different items.

use std::collections::VecDeque;

use quorate_primitives::limits::EXPIRY_TIME_MS_MAX;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;

use super::defragment::{Path, Visit};
use crate::key_hash::{KeyHash, KeyLocation};

/// The most items in one sorted run of the expiry index. An insert moves half of them on average.
const RUN_ITEMS_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// The number of items by which a run's memory grows and shrinks.
const RUN_ITEMS_STEP: usize = RUN_ITEMS_MAX / 8;

/// An item of the expiry index, packed into 12 bytes: expiry time (48 bits), slot (16) and key hash (32).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiryItem(u32, u32, KeyHash);

const SLOT_BITS: u32 = Slot::BITS;
const _: () = assert!(EXPIRY_TIME_MS_MAX.as_ms().leading_zeros() >= SLOT_BITS && SLOTS.is_power_of_two());

impl ExpiryItem {
    pub(crate) fn new(expiry_time_ms: GroupTime, slot: Slot, hash: KeyHash) -> Self {
        debug_assert!(expiry_time_ms <= EXPIRY_TIME_MS_MAX, "expiry times are capped when they are set");
        let upper = expiry_time_ms.as_ms() << SLOT_BITS | u64::from(slot);
        Self((upper >> 32) as u32, upper as u32, hash)
    }

    pub(crate) fn expiry_time_ms(self) -> GroupTime {
        GroupTime::from_ms(self.upper() >> SLOT_BITS)
    }

    pub(crate) fn slot(self) -> Slot {
        self.upper() as Slot
    }

    pub(crate) fn hash(self) -> KeyHash {
        self.2
    }

    fn upper(self) -> u64 {
        u64::from(self.0) << 32 | u64::from(self.1)
    }
}

/// The index of all entries with an expiry time.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    runs: VecDeque<ExpiryRun>,
    /// The number of items in `runs`.
    len: usize,
    parked: Option<Box<Self>>,
}

/// A sorted run of consecutive items.
#[derive(Debug)]
struct ExpiryRun {
    /// A copy of the first item, so that choosing a run reads no other memory.
    first: ExpiryItem,
    items: Vec<ExpiryItem>,
}

impl ExpiryIndex {
    /// Creates the index from items in order of slot and hash, which is the order of the entries.
    pub(crate) fn from_items(items: Vec<ExpiryItem>) -> Self {
        let items = sort_by_expiry_time(items);
        let run = |items: &[ExpiryItem]| ExpiryRun { first: items[0], items: items.to_vec() };
        Self { runs: items.chunks(RUN_ITEMS_MAX).map(run).collect(), len: items.len(), parked: None }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of parked items. The methods that count or find expired items omit them.
    pub(crate) fn parked(&self) -> usize {
        self.parked.as_ref().map_or(0, |parked| parked.len)
    }

    /// Returns the earliest expiry time.
    pub(crate) fn next_expiry_time(&self) -> Option<GroupTime> {
        self.runs.front().map(|run| run.first.expiry_time_ms())
    }

    /// Returns how many entries are expired at `now_ms`. A run that has expired completely is counted
    /// without reading its items.
    pub(crate) fn count_expired(&self, now_ms: GroupTime) -> usize {
        let mut counted = 0;
        for (at, run) in self.runs.iter().enumerate() {
            let next_is_expired =
                self.runs.get(at + 1).is_some_and(|next| next.first.expiry_time_ms() <= now_ms);
            if !next_is_expired {
                return counted + run.items.partition_point(|item| item.expiry_time_ms() <= now_ms);
            }
            counted += run.items.len();
        }
        counted
    }

    pub(crate) fn insert(&mut self, item: ExpiryItem) {
        self.len += 1;
        let at = self.run_of(item);
        let runs = self.runs.len();
        let Some(run) = self.runs.get_mut(at) else { return self.runs.push_back(ExpiryRun::of(item)) };
        let index = run.items.partition_point(|other| *other <= item);
        if run.items.len() < RUN_ITEMS_MAX {
            return run.insert(index, item);
        }
        if index == RUN_ITEMS_MAX && at + 1 == runs {
            // An item after the end starts a new run instead of splitting the last one, which thus stays
            // full.
            return self.runs.push_back(ExpiryRun::of(item));
        }
        let mut upper = run.split();
        match index.checked_sub(run.items.len()) {
            Some(index) if index > 0 => upper.insert(index, item),
            _ => run.insert(index, item),
        }
        self.runs.insert(at + 1, upper);
    }

    /// Changes an entry's expiry time from `before` to `after`, if they differ.
    pub(crate) fn change(
        &mut self,
        KeyLocation { slot, hash, .. }: KeyLocation<'_>,
        before: Option<GroupTime>,
        after: Option<GroupTime>,
    ) {
        if before != after {
            if let Some(expiry_time) = before {
                self.remove(ExpiryItem::new(expiry_time, slot, hash));
            }
            if let Some(expiry_time) = after {
                self.insert(ExpiryItem::new(expiry_time, slot, hash));
            }
        }
    }

    pub(crate) fn remove(&mut self, item: ExpiryItem) {
        let at = self.run_of(item);
        let Some(Ok(index)) = self.runs.get(at).map(|run| run.items.binary_search(&item)) else {
            if let Some(parked) = &mut self.parked {
                parked.remove(item);
            }
            return;
        };

        self.runs[at].items.remove(index);
        self.len -= 1;
        self.rebalance(at);
    }

    /// Removes and returns the earliest items that are expired at `now_ms`, at most `max`, in order.
    pub(crate) fn take_expired(&mut self, now_ms: GroupTime, max: usize) -> Vec<ExpiryItem> {
        let mut taken = Vec::new();
        while let Some(run) = self.runs.front_mut() {
            let expired = run
                .items
                .partition_point(|expired| expired.expiry_time_ms() <= now_ms)
                .min(max - taken.len());
            let is_drained = expired == run.items.len();
            taken.extend(run.items.drain(..expired));
            self.rebalance(0);
            if !is_drained {
                break;
            }
        }
        self.len -= taken.len();
        taken
    }

    /// Like [`Self::take_expired`], but parks the items that fail `may_take`, which do not count towards
    /// `max`.
    pub(crate) fn take_expired_or_park(
        &mut self,
        now_ms: GroupTime,
        max: usize,
        may_take: impl Fn(ExpiryItem) -> bool,
    ) -> Vec<ExpiryItem> {
        let mut taken = Vec::new();
        loop {
            let next = self.take_expired(now_ms, max - taken.len());
            if next.is_empty() {
                return taken;
            }

            for item in next {
                if may_take(item) {
                    taken.push(item);
                } else {
                    self.parked.get_or_insert_default().insert(item);
                }
            }
        }
    }

    /// Returns the parked items to the runs.
    pub(crate) fn unpark(&mut self) {
        for item in self.parked.take().iter().flat_map(|parked| parked.iter()) {
            self.insert(item);
        }
    }

    /// Keeps only the items that satisfy `keep`. Rebuilds the runs in one pass, because merging them in place
    /// would move all later runs each time.
    pub(crate) fn retain(&mut self, keep: impl Fn(ExpiryItem) -> bool) {
        self.unpark();
        for run in std::mem::take(self).runs {
            for item in run.items.into_iter().filter(|item| keep(*item)) {
                self.push(item);
            }
        }
    }

    fn push(&mut self, item: ExpiryItem) {
        self.len += 1;
        match self.runs.back_mut().filter(|run| run.items.len() < RUN_ITEMS_MAX) {
            Some(run) => run.insert(run.items.len(), item),
            None => self.runs.push_back(ExpiryRun::of(item)),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ExpiryItem> {
        self.runs.iter().flat_map(|run| run.items.iter().copied())
    }

    /// Returns all items in order, including the parked ones.
    pub(crate) fn all(&self) -> Vec<ExpiryItem> {
        let mut all: Vec<_> =
            self.iter().chain(self.parked.iter().flat_map(|parked| parked.iter())).collect();
        all.sort_unstable();
        all
    }

    /// Returns the item that these random bits select. Items of short runs are selected more often.
    pub(crate) fn pick(&self, bits: u64) -> Option<ExpiryItem> {
        let run = &self.runs[((bits >> 32) as usize).checked_rem(self.runs.len())?];
        Some(run.items[(bits as u32 as usize).checked_rem(run.items.len())?])
    }

    pub(super) fn list_runs(&self, visit: &mut Visit<'_>) {
        for run in &self.runs {
            (visit.below)(Path::ExpiryRun(run.first));
        }
    }

    pub(super) fn visit_run(&mut self, item: ExpiryItem, visit: &mut Visit<'_>) {
        let at = self.run_of(item);
        if let Some(run) = self.runs.get_mut(at) {
            (visit.block)(&mut run.items);
        }
    }

    /// Returns the index of the last run that starts at or before `item`, or 0 if none does.
    fn run_of(&self, item: ExpiryItem) -> usize {
        self.runs.partition_point(|run| run.first <= item).saturating_sub(1)
    }

    /// Updates the run at `at` after a removal, and merges it with a small neighbour.
    fn rebalance(&mut self, at: usize) {
        if !self.runs[at].tidy() {
            self.runs.remove(at);
        }
        self.join(at);
        if at > 0 {
            self.join(at - 1);
        }
    }

    /// Merges the run at `at` with the next one if the result is at most half full.
    fn join(&mut self, at: usize) {
        let len = |at: usize| self.runs.get(at).map(|run| run.items.len());
        if let (Some(left), Some(right)) = (len(at), len(at + 1))
            && left + right <= RUN_ITEMS_MAX / 2
            && let Some(right) = self.runs.remove(at + 1)
        {
            self.runs[at].items.extend_from_slice(&right.items);
            self.runs[at].items.shrink_to_fit();
        }
    }

    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let valid_len = 1..=RUN_ITEMS_MAX;
        let rules = [
            (self.iter().is_sorted(), "the expiry index is out of order"),
            (self.iter().count() == self.len, "the expiry index is miscounted"),
            (self.runs.iter().all(|run| valid_len.contains(&run.items.len())), "a run is empty or too long"),
            (
                self.runs.iter().all(|run| run.items.first() == Some(&run.first)),
                "a run's cached first item is stale",
            ),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, message)| Err(message))
    }
}

/// Sorts items by expiry time alone, and keeps the order of equal ones. This is a radix sort from the lowest
/// digit up, with as many digits as the expiry times differ in. For millions of items a comparison sort takes
/// several times as long.
fn sort_by_expiry_time(mut items: Vec<ExpiryItem>) -> Vec<ExpiryItem> {
    const DIGIT_BITS: u32 = 11;
    let expiry_times = || items.iter().map(|item| item.expiry_time_ms());
    let first = expiry_times().min().unwrap_or(GroupTime::ZERO);
    let last = expiry_times().max().unwrap_or(GroupTime::ZERO);
    let mut sorted = items.clone();
    for shift in
        (0..u64::BITS).step_by(DIGIT_BITS as usize).take_while(|shift| (last.ms_since(first)) >> shift > 0)
    {
        let digit = |item: &ExpiryItem| {
            ((item.expiry_time_ms().ms_since(first)) >> shift) as usize % (1 << DIGIT_BITS)
        };
        let mut offsets = [0; 1 << DIGIT_BITS];
        for item in items.iter() {
            offsets[digit(item)] += 1;
        }
        let mut next = 0;
        for offset in offsets.iter_mut() {
            next += std::mem::replace(offset, next);
        }
        for item in &items {
            let offset = &mut offsets[digit(item)];
            sorted[*offset] = *item;
            *offset += 1;
        }
        std::mem::swap(&mut items, &mut sorted);
    }
    items
}

impl ExpiryRun {
    fn of(item: ExpiryItem) -> Self {
        let mut run = Self { first: item, items: Vec::new() };
        run.insert(0, item);
        run
    }

    fn insert(&mut self, index: usize, item: ExpiryItem) {
        if self.items.len() == self.items.capacity() {
            self.items.reserve_exact(RUN_ITEMS_STEP);
        }
        self.items.insert(index, item);
        self.first = self.items[0];
    }

    /// Splits the run in two: keeps the lower half of the items and returns the upper half.
    fn split(&mut self) -> Self {
        let items = self.items.split_off(self.items.len() / 2);
        self.items.shrink_to(self.items.len() + RUN_ITEMS_STEP);
        Self { first: items[0], items }
    }

    /// Trims the run's capacity and updates `first` after removals. Returns `false` if it is empty.
    fn tidy(&mut self) -> bool {
        if self.items.capacity() > self.items.len() + 2 * RUN_ITEMS_STEP {
            self.items.shrink_to(self.items.len() + RUN_ITEMS_STEP);
        }
        self.first = *self.items.first().unwrap_or(&self.first);
        !self.items.is_empty()
    }
}

#[cfg(test)]
mod tests;
