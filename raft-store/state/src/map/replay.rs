//! Parallel log replay, used at startup for the entries after the snapshot. It produces no replies.
//!
//! Most commands in a long log are unconditional `Set` commands. The result of one depends only on its
//! version and on earlier writes to the same key. The version is known in advance, because each `Set`
//! increments the counter by one. Consecutive `Set` commands are therefore collected into a *run*, which is
//! partitioned by slot across threads. Only writes to the same key must stay in order. Databases redo their
//! logs in the same way, page by page (Mohan et al., "ARIES", 1992).
//!
//! A run ends at any other command, and wherever an expired key must be removed. There are no runs while
//! the map has state that a `Set` must check or change, such as a fill lease (a client's exclusive right to
//! fetch a missing key) that it would revoke. The last entries of the log are applied one by one, because
//! their senders have not acknowledged the replies yet, so those must be computed and stored.

use std::collections::BTreeMap;

use quorate_primitives::blocking::{cores, parallel_map};
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::FILL_LEASES;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::GroupTime;

use super::fill_lease::has_fill_leases;
use super::keyspace::{ExpiryTimeChange, store};
use super::lookup::PREFETCH_BATCH;
use super::{Change, KeyLocation, KeyRef, Keyspace, Slots, Stamp, TtlMap};
use crate::command::{Command, CommandBatch, Expiry, Set, TaggedProposal};
use crate::key_hash::KeyHash;

/// The fewest consecutive replayed writes for which a second thread is worthwhile.
const PARALLEL_WRITES_MIN: usize = if cfg!(test) { 4 } else { 1024 };

/// A log entry that is decoded for replay.
#[derive(Debug)]
pub struct ReplayEntry {
    entry: CommandBatch,
    commands: Vec<Command>,
    /// The proposals in the entry. A proposal is one attempt of a node, its sender, to execute some
    /// commands.
    proposals: Vec<TaggedProposal>,
    /// The slot and hash of each key, if all commands are `Set` commands that always succeed.
    locations: Option<Vec<(Slot, KeyHash)>>,
    /// The shortest TTL that the log entry's `Set` commands give a key, in ms.
    ttl_min_ms: u64,
}

/// A replayed `Set` command, buffered until its run of consecutive writes is applied.
struct Write<'a> {
    at: KeyLocation<'a>,
    set: &'a Set,
    version: u64,
    now_ms: GroupTime,
}

impl TtlMap {
    /// Applies the log entries in order with the same result as [`Self::apply`], but returns no replies. Uses
    /// all cores.
    pub fn replay(&mut self, entries: &[ReplayEntry]) {
        self.replay_observed(entries, |_, _| ());
    }

    /// Does the same as [`Self::replay`], and calls `observe` like [`Self::apply_observed`], with the entry's
    /// index as the first argument. `Set` commands applied in parallel are not reported.
    pub fn replay_observed(
        &mut self,
        entries: &[ReplayEntry],
        mut observe: impl FnMut(usize, Option<(usize, &Command)>),
    ) {
        let mut run = Vec::new();
        let mut first_expiry = self.first_expiry();
        let is_acknowledged = acknowledged_entries(entries);
        for (index, decoded) in entries.iter().enumerate() {
            let now_ms = self.keyspace.time_ms().max(decoded.entry.time_ms());
            first_expiry = first_expiry.min(now_ms.plus_ms(decoded.ttl_min_ms));
            if first_expiry > now_ms && is_acknowledged[index] && self.can_parallelise(decoded) {
                self.add_to_run(decoded, &mut run);
            } else {
                apply_run(&mut self.keyspace, std::mem::take(&mut run));
                let ReplayEntry { entry, commands, proposals, .. } = decoded;
                self.apply_decoded(entry, commands, proposals, |command| observe(index, command));
                first_expiry = self.first_expiry();
            }
        }
        apply_run(&mut self.keyspace, run);
    }

    /// Returns the earliest group time at which a log entry would remove an expired key.
    fn first_expiry(&self) -> GroupTime {
        self.next_removal_time().unwrap_or(GroupTime::MAX)
    }

    /// Returns whether a log entry consists only of `Set` commands that will succeed, and the map has no
    /// state that they must check or change.
    fn can_parallelise(&self, decoded: &ReplayEntry) -> bool {
        let has_leases = has_fill_leases(&self.keyspace);
        if decoded.entry.cluster_version() != self.cluster_version()
            || self.txns.has_locked_keys()
            || !self.keyspace.ttl_policies().is_empty()
            || has_leases
            || self.keyspace.slots().usage().has_field_expiry_times()
            || !self.invalidations.is_empty()
        {
            return false;
        }
        let owned = self.keyspace.owned();
        decoded
            .locations
            .as_ref()
            .is_some_and(|locations| locations.iter().all(|(slot, _)| owned.contains(*slot)))
    }

    /// Adds a log entry's `Set` commands to a run of buffered writes, and updates the map's header as if they
    /// were already applied.
    fn add_to_run<'a>(&mut self, decoded: &'a ReplayEntry, run: &mut Vec<Write<'a>>) {
        self.advance_time(&decoded.entry);
        let refused = self.admit_proposals(&decoded.proposals);

        let now_ms = self.keyspace.time_ms();
        for (position, &(slot, hash)) in decoded.locations.iter().flatten().enumerate() {
            let Command::Set(set) = &decoded.commands[position] else { continue };
            if refused.contains(&position) {
                continue;
            }
            let at = KeyLocation { slot, hash, key: KeyRef::from(&set.key) };
            run.push(Write { at, set, version: self.keyspace.next_version(), now_ms });
        }
    }
}

/// Returns for each entry whether later entries acknowledge all its proposals. No sender can then request
/// its replies, so they need not be computed.
fn acknowledged_entries(entries: &[ReplayEntry]) -> Vec<bool> {
    // For each sender, the sequence number below which the later entries acknowledge all its proposals.
    let mut acknowledged_below = BTreeMap::new();
    let mut is_acknowledged = vec![false; entries.len()];
    for (index, entry) in entries.iter().enumerate().rev() {
        let tags = entry.proposals.iter().map(|proposal| &proposal.tag);
        is_acknowledged[index] = tags
            .clone()
            .all(|tag| acknowledged_below.get(&tag.id.sender).is_some_and(|&below| tag.id.sequence < below));
        for tag in tags {
            let below = acknowledged_below.entry(tag.id.sender).or_insert(0);
            *below = tag.acknowledged_below.max(*below);
        }
    }
    is_acknowledged
}

fn apply_run(keyspace: &mut Keyspace, run: Vec<Write<'_>>) {
    let threads = if run.len() < PARALLEL_WRITES_MIN { 1 } else { cores() };
    keyspace.write_slots(|slots| {
        let before = slots.totals().clone();
        let mut partitions: Vec<_> =
            slots.split(threads).into_iter().map(|shard| (shard, Vec::new())).collect();
        for write in run {
            partitions[Slots::partition_of(write.at.slot, threads)].1.push(write);
        }
        let (shards, expiry_time_changes) = parallel_map(partitions, apply_writes).into_iter().unzip();
        *slots = Slots::join(shards, &before);
        expiry_time_changes
    });
}

impl ReplayEntry {
    /// Decodes the commands of a log entry.
    ///
    /// # Errors
    /// Fails if a command cannot be decoded.
    pub fn read(entry: CommandBatch) -> Result<Self, DecodeError> {
        let commands = entry.commands().collect::<Result<Vec<_>, _>>()?;
        let sets = commands.iter().map(|command| match command {
            // A Unix time needs the wall clock of the map, which the parallel writes do not have.
            Command::Set(Set { expiry: Expiry::AtMs(_), .. }) => None,
            Command::Set(set) if set.always_succeeds() && set.key.namespace() < FILL_LEASES => Some(set),
            _ => None,
        });
        let ttl = |set: &Set| match set.expiry {
            Expiry::AfterMs(ms) | Expiry::JitteredMs(ms) => ms,
            Expiry::Default | Expiry::Never | Expiry::Keep | Expiry::AtMs(_) => u64::MAX,
        };
        let ttl_min_ms = sets.clone().flatten().map(ttl).min().unwrap_or(u64::MAX);
        let locate = |set: &Set| {
            let KeyLocation { slot, hash, .. } = KeyLocation::of(&set.key);
            (slot, hash)
        };
        let locations = sets.map(|set| set.map(locate)).collect();
        Ok(Self { proposals: entry.proposals()?, entry, commands, locations, ttl_min_ms })
    }
}

fn apply_writes<'a>((mut slots, writes): (Slots, Vec<Write<'a>>)) -> (Slots, Vec<ExpiryTimeChange<'a>>) {
    let mut record = Vec::new();
    let mut expiry_time_changes = Vec::new();
    for chunk in writes.chunks(PREFETCH_BATCH) {
        slots.prefetch(&chunk.iter().map(|write| Some(write.at)).collect::<Vec<_>>());
        for &Write { at, set, version, now_ms } in chunk {
            let current = slots.get(at.slot, at.hash, at.key).map(|found| found.record.stamp);
            let expiry_time = set.expiry.expiry_time(now_ms, current.and_then(|stamp| stamp.expiry_time));
            let change = set.change(current, expiry_time, now_ms);
            let Change { content, value, created_ms, modified_ms, .. } = change;
            let stamp = Stamp { version, expiry_time, created_ms, modified_ms, is_probable_lock: false };
            let old = store(&mut slots, &mut record, at, &stamp, content, value);
            let before = old.and_then(|old| old.expiry_time);
            if before != expiry_time {
                expiry_time_changes.push(ExpiryTimeChange { at, before, after: expiry_time });
            }
        }
    }
    (slots, expiry_time_changes)
}

#[cfg(test)]
mod tests;
