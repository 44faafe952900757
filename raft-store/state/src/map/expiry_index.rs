//! The expiry index: the entries with a deadline, in the order in which they expire. The order is by
//! deadline, slot and hash, and then by key, which only the slot's table knows.
//!
//! The index is exact: it holds one item for every stored entry with a deadline, and nothing else. So it
//! follows from the entries and need not be in a snapshot. Entries with the same deadline, slot and hash have
//! one item each, and these items are equal. So counting items counts entries.
//!
//! The items are in sorted runs of bounded length. A run's memory grows in small steps and shrinks again, so
//! that its unused part stays small. Deadlines that come in order fill up the runs, as those of a single time
//! to live do.

use std::collections::VecDeque;

use super::hash::{At, KeyHash};
use crate::command::DEADLINE_MS_MAX;
use quorate_base::slot::{SLOTS, Slot};

/// The most items in a run. An insert moves half of them on average.
const RUN_ITEMS_MAX: usize = if cfg!(test) { 8 } else { 256 };
/// The number of items by which a run's memory grows and shrinks.
const RUN_ITEMS_STEP: usize = RUN_ITEMS_MAX / 8;

/// The time when an entry expires, and its place: deadline (48 bits), slot (16) and hash (32), 12 bytes
/// together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Due(u32, u32, KeyHash);

const SLOT_BITS: u32 = Slot::BITS;
const _: () = assert!(DEADLINE_MS_MAX.leading_zeros() >= SLOT_BITS && SLOTS.is_power_of_two());

impl Due {
    pub(crate) fn new(deadline_ms: u64, slot: Slot, hash: KeyHash) -> Self {
        debug_assert!(deadline_ms <= DEADLINE_MS_MAX, "a deadline is cut down when it is set");
        let upper = deadline_ms << SLOT_BITS | u64::from(slot);
        Self((upper >> 32) as u32, upper as u32, hash)
    }

    pub(crate) fn deadline_ms(self) -> u64 {
        self.upper() >> SLOT_BITS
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

/// The index of all entries with a deadline.
#[derive(Debug, Default)]
pub(crate) struct DueIndex {
    runs: VecDeque<DueRun>,
    len: usize,
}

/// Some consecutive items, in order.
#[derive(Debug)]
struct DueRun {
    /// A copy of the first item, so that choosing a run reads no other memory.
    first: Due,
    items: Vec<Due>,
}

impl DueIndex {
    /// Creates the index from items in order of slot and hash, which is the order of the entries.
    pub(crate) fn of(items: Vec<Due>) -> Self {
        let items = by_deadline(items);
        let run = |items: &[Due]| DueRun { first: items[0], items: items.to_vec() };
        Self { runs: items.chunks(RUN_ITEMS_MAX).map(run).collect(), len: items.len() }
    }

    /// Returns the number of entries with a deadline.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the earliest deadline, ms of group time.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.runs.front().map(|run| run.first.deadline_ms())
    }

    /// Returns how many entries are expired at `now_ms`. This takes one step for each full run of them.
    pub(crate) fn count_due(&self, now_ms: u64) -> usize {
        let mut counted = 0;
        for (at, run) in self.runs.iter().enumerate() {
            let next_is_due = self.runs.get(at + 1).is_some_and(|next| next.first.deadline_ms() <= now_ms);
            if !next_is_due {
                return counted + run.items.partition_point(|due| due.deadline_ms() <= now_ms);
            }
            counted += run.items.len();
        }
        counted
    }

    pub(crate) fn insert(&mut self, due: Due) {
        self.len += 1;
        let (at, runs) = (self.run_of(due), self.runs.len());
        let Some(run) = self.runs.get_mut(at) else { return self.runs.push_back(DueRun::of(due)) };
        let place = run.items.partition_point(|other| *other <= due);
        if run.items.len() < RUN_ITEMS_MAX {
            return run.insert(place, due);
        }
        if place == RUN_ITEMS_MAX && at + 1 == runs {
            return self.runs.push_back(DueRun::of(due));
        }
        let mut upper = run.split();
        match place.checked_sub(run.items.len()) {
            Some(place) if place > 0 => upper.insert(place, due),
            _ => run.insert(place, due),
        }
        self.runs.insert(at + 1, upper);
    }

    /// Changes the deadline of the entry at a place from `before` to `after`, if they differ.
    pub(crate) fn change(&mut self, At { slot, hash, .. }: At<'_>, before: Option<u64>, after: Option<u64>) {
        if before != after {
            before.into_iter().for_each(|deadline| self.remove(Due::new(deadline, slot, hash)));
            after.into_iter().for_each(|deadline| self.insert(Due::new(deadline, slot, hash)));
        }
    }

    /// Removes one item, if it is present.
    pub(crate) fn remove(&mut self, due: Due) {
        let at = self.run_of(due);
        let Some(run) = self.runs.get_mut(at) else { return };
        let Ok(place) = run.items.binary_search(&due) else { return };
        run.items.remove(place);
        self.len -= 1;
        self.mend(at);
    }

    /// Removes and returns the earliest items that are expired at `now_ms`, at most `max`, in order.
    pub(crate) fn take_due(&mut self, now_ms: u64, max: usize) -> Vec<Due> {
        let mut taken = Vec::new();
        while let Some(run) = self.runs.front_mut() {
            let due = run.items.partition_point(|due| due.deadline_ms() <= now_ms).min(max - taken.len());
            let whole = due == run.items.len();
            taken.extend(run.items.drain(..due));
            self.mend(0);
            if !whole {
                break;
            }
        }
        self.len -= taken.len();
        taken
    }

    /// Removes every item for which `keep` returns `false`. This is one pass that builds the runs again:
    /// joining runs in place would move all later ones each time.
    pub(crate) fn retain(&mut self, keep: impl Fn(Due) -> bool) {
        for run in std::mem::take(self).runs {
            run.items.into_iter().filter(|due| keep(*due)).for_each(|due| self.push(due));
        }
    }

    /// Adds an item that comes after all others.
    fn push(&mut self, due: Due) {
        self.len += 1;
        match self.runs.back_mut().filter(|run| run.items.len() < RUN_ITEMS_MAX) {
            Some(run) => run.insert(run.items.len(), due),
            None => self.runs.push_back(DueRun::of(due)),
        }
    }

    /// Returns every item in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Due> {
        self.runs.iter().flat_map(|run| run.items.iter().copied())
    }

    /// Returns the index of the last run that starts at or before `due`, or of the first run if none does.
    fn run_of(&self, due: Due) -> usize {
        self.runs.partition_point(|run| run.first <= due).saturating_sub(1)
    }

    /// Repairs the run at `at` after items were removed, and joins it with a small neighbour.
    fn mend(&mut self, at: usize) {
        if !self.runs[at].tidy() {
            self.runs.remove(at);
        }
        self.join(at);
        if at > 0 {
            self.join(at - 1);
        }
    }

    /// Joins the run at `at` with the next one if both together fill at most half a run.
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

    /// Checks that the items are in order, that their number is right, and that no run is empty or too long.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let bounds = 1..=RUN_ITEMS_MAX;
        let rules = [
            (self.iter().is_sorted(), "the expiry index is out of order"),
            (self.iter().count() == self.len, "the expiry index is miscounted"),
            (self.runs.iter().all(|run| bounds.contains(&run.items.len())), "a run is empty or too long"),
            (self.runs.iter().all(|run| run.items.first() == Some(&run.first)), "a run hides its first item"),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, what)| Err(what))
    }
}

/// Sorts items by deadline alone, and keeps the order of equal ones. This is a radix sort from the lowest
/// digit up, with as many digits as the deadlines differ in. For millions of items a comparison sort takes
/// several times as long.
fn by_deadline(mut items: Vec<Due>) -> Vec<Due> {
    const DIGIT_BITS: u32 = 11;
    let deadlines = || items.iter().map(|due| due.deadline_ms());
    let (first, last) = (deadlines().min().unwrap_or(0), deadlines().max().unwrap_or(0));
    let mut sorted = items.clone();
    for shift in (0..u64::BITS).step_by(DIGIT_BITS as usize).take_while(|shift| (last - first) >> shift > 0) {
        let digit = |due: &Due| ((due.deadline_ms() - first) >> shift) as usize % (1 << DIGIT_BITS);
        let mut places = [0; 1 << DIGIT_BITS];
        items.iter().for_each(|due| places[digit(due)] += 1);
        let mut next = 0;
        places.iter_mut().for_each(|place| next += std::mem::replace(place, next));
        for due in &items {
            let place = &mut places[digit(due)];
            sorted[*place] = *due;
            *place += 1;
        }
        std::mem::swap(&mut items, &mut sorted);
    }
    items
}

impl DueRun {
    fn of(due: Due) -> Self {
        let mut run = Self { first: due, items: Vec::new() };
        run.insert(0, due);
        run
    }

    fn insert(&mut self, place: usize, due: Due) {
        if self.items.len() == self.items.capacity() {
            self.items.reserve_exact(RUN_ITEMS_STEP);
        }
        self.items.insert(place, due);
        self.first = self.items[0];
    }

    /// Keeps the lower half and returns the upper one.
    fn split(&mut self) -> Self {
        let items = self.items.split_off(self.items.len() / 2);
        self.items.shrink_to(self.items.len() + RUN_ITEMS_STEP);
        Self { first: items[0], items }
    }

    /// Repairs the run after items were removed. Returns `false` if it is empty.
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
