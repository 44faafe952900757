//! Applies log entries whose replies nobody waits for. A start does this with the log after a snapshot.
//!
//! Most commands in a long log are sets without a condition. The result of such a set depends only on the
//! version that it gets, and on earlier writes of the same key. The version is known beforehand, since each
//! set increases it by one. So several threads apply a run of sets, and each thread has some of the slots:
//! only the writes of one key must keep their order. Databases redo their logs in this way, page by page
//! (Mohan et al., "ARIES", 1992).
//!
//! A run ends at any other command, and where an expired key has to be removed. There are no runs while somebody has a turn to
//! fetch a key, since every set ends such a turn.

use super::apply::store;
use super::hash::KeyHash;
use super::prefetch::WARMED_AT_ONCE;
use super::{At, Change, KeyRef, Slots, Stamp, TtlMap};
use quorate_base::blocking::{cores, side_by_side};
use quorate_base::codec::DecodeError;
use crate::command::{Command, Expiry, PackedEntry, Set};
use quorate_base::key::FILL_TURNS;
use quorate_base::slot::Slot;

/// The shortest run for which a second thread is worthwhile.
const SHARED_WRITES_MIN: usize = if cfg!(test) { 4 } else { 1024 };

/// A log entry that is to be applied together with others.
#[derive(Debug)]
pub struct Decoded {
    entry: PackedEntry,
    commands: Vec<Command>,
    /// The places of the keys, if all commands are sets that always succeed.
    places: Option<Vec<(Slot, KeyHash)>>,
    /// The shortest time to live that the sets give a key, ms.
    ttl_min_ms: u64,
}

/// A set that waits until its run is complete.
struct Write<'a> {
    at: At<'a>,
    set: &'a Set,
    version: u64,
    now_ms: u64,
}

/// The place of an entry whose deadline has changed, with the old and the new deadline.
type MovedKeys<'a> = (At<'a>, Option<u64>, Option<u64>);

impl TtlMap {
    /// Applies each log entry in turn as [`Self::apply`] does, but returns no replies. Uses all cores.
    pub fn replay(&mut self, entries: &[Decoded]) {
        self.replay_observed(entries, |_, _| ());
    }

    /// Does the same as [`Self::replay`], and calls `observe` like [`Self::apply_observed`], with the index of the entry in front.
    /// Sets that are applied in parallel are not reported.
    pub fn replay_observed(
        &mut self,
        entries: &[Decoded],
        mut observe: impl FnMut(usize, Option<(usize, &Command)>),
    ) {
        let (mut run, mut first_due) = (Vec::new(), self.first_due());
        for (index, decoded) in entries.iter().enumerate() {
            let now_ms = self.time_ms().max(decoded.entry.time_ms());
            first_due = first_due.min(now_ms.saturating_add(decoded.ttl_min_ms));
            if first_due > now_ms && self.admits_all(decoded) {
                self.add(decoded, &mut run);
            } else {
                self.carry_out_run(std::mem::take(&mut run));
                self.apply_decoded(&decoded.entry, &decoded.commands, |command| observe(index, command));
                first_due = self.first_due();
            }
        }
        self.carry_out_run(run);
    }

    /// Returns the group time from which on log entries remove keys, as things stand.
    fn first_due(&self) -> u64 {
        self.next_deadline().unwrap_or(u64::MAX)
    }

    /// Returns whether a log entry consists only of sets that will succeed.
    fn admits_all(&self, decoded: &Decoded) -> bool {
        let has_turns = self.state.slots.tally().has_from(FILL_TURNS);
        if self.holds_keys() || !self.lifetimes().is_empty() || has_turns || self.has_invalidated() {
            return false;
        }
        let owned = &self.state.head.owned;
        decoded.places.as_ref().is_some_and(|places| places.iter().all(|(slot, _)| owned.contains(*slot)))
    }

    /// Adds the sets of a log entry to a run. The head of the map changes as if they were already applied.
    fn add<'a>(&mut self, decoded: &'a Decoded, run: &mut Vec<Write<'a>>) {
        self.advance(decoded.entry.time_ms(), decoded.entry.wall_ms());
        let now_ms = self.time_ms();
        for (command, &(slot, hash)) in decoded.commands.iter().zip(decoded.places.iter().flatten()) {
            let Command::Set(set) = command else { continue };
            let at = At { slot, hash, key: KeyRef::from(&set.key) };
            run.push(Write { at, set, version: self.next_version(), now_ms });
        }
    }

    fn carry_out_run(&mut self, run: Vec<Write<'_>>) {
        let slots = &mut self.state.slots;
        let hands = if run.len() < SHARED_WRITES_MIN { 1 } else { cores() };
        let before = slots.sums().clone();
        let mut shares: Vec<_> = slots.split(hands).into_iter().map(|part| (part, Vec::new())).collect();
        run.into_iter().for_each(|write| shares[Slots::part_of(write.at.slot, hands)].1.push(write));
        let (parts, moved): (Vec<_>, Vec<_>) = side_by_side(shares, carry_out).into_iter().unzip();
        *slots = Slots::join(parts, &before);
        moved.into_iter().flatten().for_each(|(at, before, after)| self.due.change(at, before, after));
    }
}

impl Decoded {
    /// Decodes the commands of a log entry.
    ///
    /// # Errors
    /// Fails if a command cannot be decoded.
    pub fn read(entry: PackedEntry) -> Result<Self, DecodeError> {
        let commands = entry.commands().collect::<Result<Vec<_>, _>>()?;
        let sets = commands.iter().map(|command| match command {
            Command::Set(set) if set.always_succeeds() && set.key.namespace() < FILL_TURNS => Some(set),
            _ => None,
        });
        let ttl = |set: &Set| match set.expiry {
            Expiry::AfterMs(ms) | Expiry::AboutMs(ms) => ms,
            Expiry::Default | Expiry::Never | Expiry::Keep => u64::MAX,
        };
        let ttl_min_ms = sets.clone().flatten().map(ttl).min().unwrap_or(u64::MAX);
        let place = |set: &Set| {
            let At { slot, hash, .. } = At::of(&set.key);
            (slot, hash)
        };
        let places = sets.map(|set| set.map(place)).collect();
        Ok(Self { entry, commands, places, ttl_min_ms })
    }
}

/// Applies the writes to some slots. Returns the slots, and the deadlines that changed.
fn carry_out<'a>((mut slots, writes): (Slots, Vec<Write<'a>>)) -> (Slots, Vec<MovedKeys<'a>>) {
    let (mut record, mut moved) = (Vec::new(), Vec::new());
    for some in writes.chunks(WARMED_AT_ONCE) {
        slots.warm(&some.iter().map(|write| Some(write.at)).collect::<Vec<_>>());
        for &Write { at, set, version, now_ms } in some {
            let current = slots.get(at.slot, at.hash, at.key).map(|found| found.record.stamp);
            let deadline = set.expiry.deadline(now_ms, current.and_then(|stamp| stamp.deadline));
            let change = set.change(current, deadline, now_ms);
            let Change { content, value, created_ms, modified_ms, .. } = change;
            let stamp = Stamp { version, deadline, created_ms, modified_ms, is_lock: false };
            let gone = store(&mut slots, &mut record, at, &stamp, content, value);
            let before = gone.and_then(|gone| gone.deadline);
            moved.extend((before != deadline).then_some((at, before, deadline)));
        }
    }
    (slots, moved)
}

#[cfg(test)]
mod tests;
