//! Garbage collection of invalidated entries, and then of the invalidations themselves.
//!
//! An *invalidation* logically deletes all keys with a tag or prefix. Their entries are invisible at once,
//! but still use memory, so the leader scans the map incrementally and evicts those it finds.
//!
//! An invalidation is dropped once a full scan finds nothing, but not while an older fill lease exists (a
//! client's right to fetch a missing key from its origin): a value fetched before the invalidation must not
//! be written after it. A lease can be renewed without end, so old leases are revoked before they let the
//! table of invalidations fill up.
//! A *version* counts the changes to the group's map, and so orders invalidations and fill leases.

use parking_lot::Mutex;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Evict, PurgeInvalidations};
use quorate_state::map::{InvalidatedKeys, Position, TtlMap};
use tokio::time::Instant;

use crate::limits::{INVALIDATION_PURGE_DELAY, INVALIDATION_SCAN_BATCH, OLD_FILL_LEASE_MS};

/// The garbage collection scan for invalidated entries in one group.
#[derive(Debug, Default)]
pub(super) struct Sweep(Mutex<SweepState>);

#[derive(Debug, Default)]
struct SweepState {
    /// The scan in progress, if any.
    pass: Option<SweepPass>,
    /// The start of a scan that found nothing. Invalidations from before it can be dropped. They are purged
    /// `INVALIDATION_PURGE_DELAY` after that start.
    clean: Option<SweepStart>,
    /// The version of the last invalidation covered by a scan that found no invalidated keys. No new scan
    /// starts until there is a later invalidation, or a purge resets this to 0.
    swept: u64,
}

/// One full scan of the map.
#[derive(Debug)]
struct SweepPass {
    begin: SweepStart,
    /// The lowest token of the fill leases seen so far, or `u64::MAX`. A token is the version at which its
    /// lease was granted, and invalidations from that version on must be kept.
    oldest_fill_token: u64,
    /// The version of the last invalidation when the scan started. An invalidation migrated from another
    /// group exceeds the map's own version until its slots arrive, which may never happen.
    last_invalidated: u64,
    /// Where the next step continues.
    from: Position,
    /// Whether the scan has found anything to evict.
    has_found: bool,
}

/// The map's version and epoch, and the time, at the start of a scan.
#[derive(Debug, Clone, Copy)]
struct SweepStart {
    version: u64,
    /// The epoch of the group's slot ownership. The purge does nothing if it has changed, because migrated
    /// slots may have brought invalidated keys.
    epoch: u64,
    at: Instant,
}

/// The result of one step of the scan for invalidated keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SweepStep {
    /// The caller must propose this command, and can then take the next step.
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

    pub(super) fn step(&self, map: &TtlMap, now: Instant) -> SweepStep {
        let mut state = self.0.lock();
        if map.invalidations().is_empty() {
            *state = SweepState::default();
            return SweepStep::Idle;
        }

        // The delay is not needed for correctness. It only throttles the scans, which would otherwise run
        // back to back while an old fill lease keeps an invalidation in the table.
        if let Some(SweepStart { version, epoch, .. }) =
            state.clean.take_if(|clean| now.duration_since(clean.at) >= INVALIDATION_PURGE_DELAY)
        {
            // The purge may keep invalidations because of a fill lease or a slot migration. Reset `swept`,
            // so that another scan follows then.
            state.swept = 0;
            return SweepStep::Apply(Command::PurgeInvalidations(PurgeInvalidations { version, epoch }));
        }

        if state.pass.is_none() && map.invalidations().last_version() <= state.swept {
            return SweepStep::Idle;
        }

        let begin = SweepStart { version: map.version(), epoch: map.owned().0, at: now };
        let pass = state.pass.get_or_insert_with(|| SweepPass {
            begin,
            oldest_fill_token: u64::MAX,
            last_invalidated: map.invalidations().last_version(),
            from: Position::default(),
            has_found: false,
        });

        // The scan also evicts the fill leases that were granted before this time. 0 selects none.
        let leases_before_ms = if map.invalidations().is_half_full() {
            map.time_ms().minus_ms(OLD_FILL_LEASE_MS)
        } else {
            GroupTime::ZERO
        };
        let InvalidatedKeys { victims, oldest_fill_token, next } =
            map.view().invalidated_keys(pass.from, INVALIDATION_SCAN_BATCH, leases_before_ms);

        pass.oldest_fill_token = pass.oldest_fill_token.min(oldest_fill_token.unwrap_or(u64::MAX));
        pass.has_found |= !victims.is_empty();
        match next {
            Some(next) => pass.from = next,
            None => state.end(),
        }

        if victims.is_empty() { SweepStep::Next } else { SweepStep::Apply(Command::Evict(Evict { victims })) }
    }
}

impl SweepState {
    fn end(&mut self) {
        if let Some(SweepPass { begin, oldest_fill_token, last_invalidated, .. }) =
            self.pass.take().filter(|pass| !pass.has_found)
        {
            self.swept = begin.version.max(last_invalidated);
            self.clean
                .get_or_insert(SweepStart { version: begin.version.min(oldest_fill_token - 1), ..begin });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_primitives::key::Key;
    use quorate_primitives::limits::INVALIDATIONS_MAX;
    use quorate_primitives::time::UnixTime;
    use quorate_state::command::{
        AcquireLock, BatchBuilder, CommandBatch, Condition, Content, Expiry, ImportInvalidations, Invalidate,
        Invalidation, Set,
    };
    use quorate_state::map::SlotSet;

    use super::*;

    fn packed(commands: &[Command]) -> CommandBatch {
        packed_at(1, commands)
    }

    fn packed_at(time_ms: u64, commands: &[Command]) -> CommandBatch {
        let mut packer = BatchBuilder::new();
        for command in commands {
            packer.push(command);
        }
        packer.finish(GroupTime::from_ms(time_ms), UnixTime::from_ms(1))
    }

    #[test]
    fn frees_entries_before_dropping_the_invalidation() {
        let mut map = TtlMap::owning_all();
        let set = |number: usize| {
            let key = Key::new(0, format!("k{number}").as_bytes()).unwrap();
            let value = Bytes::from_static(b"v");
            let content = Content::Octets;
            Command::Set(Set { key, value, content, expiry: Expiry::Never, condition: Condition::None })
        };
        let all = vec![Invalidation::Prefix(0, Bytes::from_static(b"k1"))];
        let invalidate = Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: all });
        map.apply(&packed(&(0..3_000).map(set).chain([invalidate]).collect::<Vec<_>>())).unwrap();
        let sweep = Sweep::default();
        let started = Instant::now();
        let mut run = |now| {
            loop {
                match sweep.step(&map, now) {
                    SweepStep::Apply(command) => drop(map.apply(&packed(&[command])).unwrap()),
                    SweepStep::Next => {}
                    SweepStep::Idle => return (map.key_count(), !map.invalidations().is_empty()),
                }
            }
        };

        // The prefix matches 1,111 keys: k1, k10 to k19, k100 to k199, and k1000 to k1999.
        assert_eq!(run(started), (3_000 - 1_111, true));
        assert_eq!(run(started + INVALIDATION_PURGE_DELAY - Duration::from_millis(1)), (3_000 - 1_111, true));
        assert_eq!(run(started + INVALIDATION_PURGE_DELAY), (3_000 - 1_111, false));
    }

    #[test]
    fn older_fill_lease_keeps_invalidations_until_they_fill_half_of_the_table() {
        let mut map = TtlMap::owning_all();
        let sweep = Sweep::default();
        let mut now = Instant::now();
        let invalidate = |tags: std::ops::Range<usize>| {
            let invalidations = tags.map(|tag| Invalidation::Tag(0, tag.to_string().into())).collect();
            Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations })
        };
        // Returns the numbers of leases and invalidations that remain.
        let mut collect = |map: &mut TtlMap| {
            for _ in 0..20 {
                now += INVALIDATION_PURGE_DELAY;
                if let SweepStep::Apply(command) = sweep.step(map, now) {
                    map.apply(&packed(&[command])).unwrap();
                }
            }
            let kept = map.invalidations().in_slots(&SlotSet::all());
            (map.key_count(), kept.iter().map(|scope| scope.invalidations.len()).sum::<usize>())
        };

        // A fill lease is a client's right to fetch a missing key from its origin. It is stored as a key.
        let key = Key::new(0, b"k").unwrap().fill_lease();
        let lease = Command::AcquireLock(AcquireLock::new(key, String::new(), 3_600_000));
        map.apply(&packed(&[invalidate(0..5), lease, invalidate(5..7)])).unwrap();
        map.apply(&packed_at(10 * OLD_FILL_LEASE_MS, &[invalidate(7..8)])).unwrap();

        // Only the five invalidations from before the lease are dropped.
        assert_eq!(collect(&mut map), (1, 3));

        // Once the table is half full, the old lease is revoked and holds nothing back.
        map.apply(&packed(&[invalidate(0..INVALIDATIONS_MAX / 2)])).unwrap();
        assert_eq!(collect(&mut map), (0, 0));
    }

    #[test]
    fn invalidation_of_unmigrated_slots_is_scanned_once() {
        let mut map = TtlMap::owning_all();

        // An invalidation that migrates from another group may have a higher version than this map.
        let all = vec![(Invalidation::Tag(0, Bytes::from_static(b"red")), map.version() + 1_000)];
        map.apply(&packed(&[Command::ImportInvalidations(ImportInvalidations {
            slots: SlotSet::all(),
            invalidations: all,
        })]))
        .unwrap();
        let sweep = Sweep::default();
        let now = Instant::now();
        assert_eq!([sweep.step(&map, now), sweep.step(&map, now)], [SweepStep::Next, SweepStep::Idle]);
    }
}
