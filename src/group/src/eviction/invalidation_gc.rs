//! Garbage collection of invalidated entries, and then of the invalidations themselves.
//!
//! An *invalidation* logically deletes all keys with a tag or prefix. Their entries are invisible at once,
//! but still use memory, so the leader scans the map incrementally and evicts those it finds. A *version*
//! counts the changes to the group's map, and so orders entries, invalidations and fill leases.
//!
//! Every entry that an invalidation covers is older than it. A complete scan thus finds all that are covered
//! by the invalidations from before its start, and these are *purged* when it ends. Two things hold the purge
//! back at a lower version:
//!
//! - A victim that is still stored, because it was locked or its eviction has failed.
//! - An older fill lease (a client's right to fetch a missing key from its origin): a value fetched before
//!   the invalidation must not be written after it. A lease can be renewed without end, so old leases are
//!   revoked before they let the table of invalidations fill up.
//!
//! A step of a slot migration voids a scan. The migration therefore waits between its steps once the tables
//! fill, and a group scans without a pause as soon as no step is running.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Evict, PurgeInvalidations, Victim};
use quorate_state::map::{InvalidatedKeys, Position, TtlMap};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::limits::{
    INVALIDATION_LOW_MEMORY_DIVISOR, INVALIDATION_NEGLIGIBLE_RATIO, INVALIDATION_PAUSE_MIN,
    INVALIDATION_PAUSE_PER_KEY, INVALIDATION_RETRY_PAUSE, INVALIDATION_SCAN_BATCH, INVALIDATION_URGENT_RATIO,
    OLD_FILL_LEASE_MS,
};

/// The garbage collection scan for invalidated entries in one group.
#[derive(Debug, Default)]
pub(super) struct Sweep(Mutex<SweepState>);

#[derive(Debug, Default)]
struct SweepState {
    /// The scan in progress, if any.
    pass: Option<SweepPass>,
    /// When the last scan ended, and the map's version at its start.
    last: Option<(Instant, u64)>,
    /// The slot epoch of the last scan that no migration has voided.
    scanned_epoch: Option<u64>,
}

/// A leader's table of invalidations, as far as a slot migration depends on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingInvalidations {
    /// How full the table is. A migration can take it beyond 100.
    pub used_percent: u64,
    /// Whether the table is worth a scan, and none has been completed since slots last moved.
    pub awaits_scan: bool,
}

impl PendingInvalidations {
    /// Returns whether the table is as good as empty.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// One full scan of the map.
#[derive(Debug)]
struct SweepPass {
    /// The map's version at the start.
    version: u64,
    /// The epoch of the group's slot ownership at the start. The purge does nothing if it has changed,
    /// because migrated slots may have brought invalidated keys.
    epoch: u64,
    /// The version up to which invalidations can be purged, by what the scan has seen so far.
    purgeable: u64,
    /// Where the next step continues, or `None` after the last key.
    from: Option<Position>,
    /// The victims that wait for the next `Evict`.
    victims: Vec<Victim>,
    /// The victims of the last `Evict`, which are not known to be gone yet.
    proposed: Vec<Victim>,
}

/// The result of one step of the scan for invalidated keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SweepStep {
    /// The caller must propose this command and await the outcome, and can then take the next step.
    Apply(Command),
    /// There is nothing to propose, and the caller can take the next step.
    Next,
    /// There is nothing to do for now.
    Idle,
}

impl Sweep {
    /// Discards the progress of the scan for invalidated keys. Called while the replica is not the leader.
    pub(super) fn reset(&self) {
        *self.0.lock() = SweepState::default();
    }

    pub(super) fn pending(&self, map: &TtlMap) -> PendingInvalidations {
        let used_percent = (map.invalidations().used_ratio() * 100.0) as u64;
        PendingInvalidations { used_percent, awaits_scan: self.0.lock().awaits_scan(map) }
    }

    /// `is_memory_low` tells whether the group is close to a quota.
    pub(super) fn step(&self, map: &TtlMap, is_memory_low: impl FnOnce() -> bool, now: Instant) -> SweepStep {
        let mut state = self.0.lock();
        if map.invalidations().is_empty() {
            state.pass = None;
            return SweepStep::Idle;
        }
        if state.pass.is_none() && !state.is_due(map, is_memory_low(), now) {
            return SweepStep::Idle;
        }

        let pass = state.pass.get_or_insert_with(|| SweepPass::new(map));
        pass.check_evicted(map);
        if let Some(from) = pass.from {
            return pass.scan(map, from);
        }

        let purge = pass.purge(map);
        let scanned_epoch = pass.is_valid(map).then_some(pass.epoch);
        *state = SweepState { last: Some((now, pass.version)), pass: None, scanned_epoch };
        purge.map_or(SweepStep::Idle, SweepStep::Apply)
    }
}

impl SweepState {
    /// Returns whether the next scan should start.
    fn is_due(&self, map: &TtlMap, is_memory_low: bool, now: Instant) -> bool {
        // An invalidation that has migrated from another group exceeds the map's version until its slots
        // arrive, which may never happen.
        let versions = map.invalidations().versions().filter(|version| *version <= map.version());
        let Some(latest) = versions.max() else { return false };

        let is_between_steps = self.awaits_scan(map) && !map.is_migrating() && !map.is_copying_slots();
        is_between_steps
            || self.last.is_none_or(|(ended, scanned)| {
                now.duration_since(ended) >= pause(map, latest > scanned, is_memory_low)
            })
    }

    fn awaits_scan(&self, map: &TtlMap) -> bool {
        // The invalidations of an aborted step start no scan if they are all above the map's version.
        self.scanned_epoch != Some(map.owned().0)
            && map.invalidations().used_ratio() >= INVALIDATION_NEGLIGIBLE_RATIO
            && map.invalidations().versions().any(|version| version <= map.version())
    }
}

/// Returns the time between two scans. A scan costs the same however many invalidations it serves, so they
/// accumulate while the table and the memory have room. `has_new` is false if the last scan has covered all.
fn pause(map: &TtlMap, has_new: bool, is_memory_low: bool) -> Duration {
    let mut pause = INVALIDATION_PAUSE_PER_KEY.mul_f64(map.key_count() as f64);
    if !has_new {
        pause = pause.max(INVALIDATION_RETRY_PAUSE);
    }
    if is_memory_low {
        pause /= INVALIDATION_LOW_MEMORY_DIVISOR;
    }

    let room = 1.0 - (map.invalidations().used_ratio() / INVALIDATION_URGENT_RATIO).min(1.0);
    pause.mul_f64(room).max(INVALIDATION_PAUSE_MIN)
}

impl SweepPass {
    fn new(map: &TtlMap) -> Self {
        Self {
            version: map.version(),
            epoch: map.owned().0,
            purgeable: map.version(),
            from: Some(Position::default()),
            victims: Vec::new(),
            proposed: Vec::new(),
        }
    }

    /// Scans the next range, and returns an eviction once there are enough victims for one.
    fn scan(&mut self, map: &TtlMap, from: Position) -> SweepStep {
        // The scan also evicts the fill leases that were granted before this time. 0 selects none.
        let leases_before_ms = if map.invalidations().used_ratio() >= 0.5 {
            map.time_ms().minus_ms(OLD_FILL_LEASE_MS)
        } else {
            GroupTime::ZERO
        };
        let InvalidatedKeys { victims, oldest_fill_token, next } =
            map.view().invalidated_keys(from, INVALIDATION_SCAN_BATCH, leases_before_ms);
        self.keep_for_lease(oldest_fill_token);
        self.from = next;
        if !mutant!(PurgeBeforeEviction) {
            self.victims.extend(victims);
        }

        let victims_min = if next.is_some() { INVALIDATION_SCAN_BATCH } else { 1 };
        if self.victims.len() < victims_min {
            return SweepStep::Next;
        }
        self.proposed = std::mem::take(&mut self.victims);
        SweepStep::Apply(Command::Evict(Evict { victims: self.proposed.clone() }))
    }

    /// Looks up the victims of the last `Evict`. A few survivors join the next one, because a transaction's
    /// locks are brief. Otherwise they are left to a later scan.
    fn check_evicted(&mut self, map: &TtlMap) {
        let survivors = map.view().surviving_victims(&std::mem::take(&mut self.proposed));
        self.keep_for_lease(survivors.oldest_fill_token);

        if self.from.is_some() && survivors.victims.len() <= INVALIDATION_SCAN_BATCH / 2 {
            self.victims.extend(survivors.victims);
        } else {
            // Only an invalidation with a higher version covers an entry.
            self.purgeable =
                survivors.victims.iter().map(|victim| victim.version).fold(self.purgeable, u64::min);
        }
    }

    /// Keeps the invalidations that can still refuse a fill. A token is the version at which its lease was
    /// granted.
    fn keep_for_lease(&mut self, token: Option<u64>) {
        if let Some(token) = token.filter(|_| !mutant!(PurgeUnderLease)) {
            self.purgeable = self.purgeable.min(token - 1);
        }
    }

    /// Returns whether no slots have moved since the scan began, and none are moving.
    fn is_valid(&self, map: &TtlMap) -> bool {
        self.epoch == map.owned().0 && !map.is_migrating()
    }

    /// Returns the purge that ends the scan, unless it would have no effect.
    fn purge(&self, map: &TtlMap) -> Option<Command> {
        let Self { purgeable: version, epoch, .. } = *self;
        let has_effect =
            self.is_valid(map) && map.invalidations().versions().any(|invalidated| invalidated <= version);
        has_effect.then_some(Command::PurgeInvalidations(PurgeInvalidations { version, epoch }))
    }
}

#[cfg(test)]
mod tests;
