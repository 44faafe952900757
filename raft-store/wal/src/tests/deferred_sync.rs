//! Tests of deferred sync under process kills, power loss and failed syncs.
//!
//! A *deferred* append is acknowledged before its sync, which follows within `SYNC_WITHIN`. Before the
//! first such append, the log syncs a *marker* with the machine's boot id. If recovery finds the marker of
//! an earlier boot, it flags the group as one that may have lost entries.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_primitives::power_loss::TestRng;
use tokio::sync::oneshot;

use super::harness::{OPTIONS, entry};
use crate::frame::segment_name;
use crate::testing::{Fault, FaultyDisk};
use crate::{LogSteps, SharedLog, WalError, WalOptions};

const SYNC_WITHIN: Duration = Duration::from_millis(100);

thread_local! {
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
}

/// A process with a log, on a machine with the given boot id.
struct Machine {
    disk: FaultyDisk,
    boot_id: u64,
    log: SharedLog,
    steps: LogSteps,
}

impl Machine {
    fn open(disk: FaultyDisk, boot_id: u64) -> Result<Self, WalError> {
        let options = WalOptions { sync_within: SYNC_WITHIN, boot_id, clock: || NOW_NS.get(), ..OPTIONS };
        let (log, steps) = SharedLog::open_stepped(Arc::new(disk.clone()), options)?;
        Ok(Self { disk, boot_id, log, steps })
    }

    /// Returns a machine whose log has this many deferred entries.
    fn with(entries: u64) -> Self {
        let mut machine = Self::open(FaultyDisk::default(), 1).unwrap();
        for _ in 0..entries {
            machine.append(true);
        }
        machine
    }

    fn killed(&self) -> Self {
        Self::open(self.disk.after_kill(), self.boot_id).unwrap()
    }

    fn rebooted(&self, rng: &mut TestRng) -> Self {
        // The log adds its number of failed syncs to the boot id, so a step of 1 might not look like a new
        // boot.
        Self::open(self.disk.crash(rng), self.boot_id + 1000).unwrap()
    }

    fn entries(&self) -> u64 {
        self.log.read(1, 0, u64::MAX, u64::MAX).unwrap().len() as u64
    }

    /// Appends an entry. All entries have the same size, so a later batch exactly overwrites a lost one.
    fn append(&mut self, deferred: bool) {
        let (sender, mut receiver) = oneshot::channel();
        let entries = vec![entry(self.entries(), 50)];
        let done = Box::new(|result| drop(sender.send(result)));
        let taken = match deferred {
            true => self.log.append_deferred(1, entries, done).now_or_never(),
            false => self.log.append(1, entries, done).now_or_never(),
        };
        taken.unwrap().unwrap();
        self.steps.step();
        receiver.try_recv().unwrap().unwrap();
    }

    /// Advances the clock until the deferred sync is due, and executes it.
    fn wait_for_sync(&mut self) {
        NOW_NS.set(NOW_NS.get() + SYNC_WITHIN.as_nanos() as u64);
        self.steps.step();
    }

    /// Clears the flag that group 1 may have lost entries.
    fn recover(&mut self) {
        assert!(self.log.mark_recovered(1).now_or_never().is_none());
        self.steps.step();
    }
}

#[test]
fn only_the_marker_is_synced_before_the_deadline() {
    let mut machine = Machine::with(10);

    // The deadline counts from the first unsynced append, so a later one does not postpone it.
    NOW_NS.set(NOW_NS.get() + SYNC_WITHIN.as_nanos() as u64 - 1);
    machine.append(true);
    machine.steps.step();
    assert_eq!(machine.log.stats().syncs, 1);

    NOW_NS.set(NOW_NS.get() + 1);
    machine.steps.step();
    assert_eq!(machine.log.stats().syncs, 2);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn lost_entries_are_always_flagged_and_never_reappear() {
    let mut losses = 0;
    for seed in 1..=150 {
        let rng = &mut TestRng(seed);
        let mut machine = Machine::with(0);
        let mut synced = 0;
        for _ in 0..80 {
            let before = machine.entries();
            let step = rng.below(20);
            match step {
                0 => machine.append(false),
                1 => machine.wait_for_sync(),
                2 => machine.steps.seal(),
                3 => {
                    machine = machine.killed();
                    assert_eq!(
                        (machine.entries(), machine.log.may_have_lost_entries(1)),
                        (before, false),
                        "seed {seed}"
                    );
                }
                4 | 5 => {
                    machine = machine.rebooted(rng);
                    assert!((synced..=before).contains(&machine.entries()), "seed {seed}");
                    assert!(
                        machine.entries() == before || machine.log.may_have_lost_entries(1),
                        "seed {seed}"
                    );
                    losses += u64::from(machine.entries() < before);
                    machine.recover();
                }
                _ => machine.append(true),
            }

            // Each of these steps leaves all entries durable: a regular append, a sync, or a recovery.
            if step <= 5 && step != 2 {
                synced = machine.entries();
            }
        }
    }
    assert!(losses > 100, "only {losses} reboots lost anything");
}

#[test]
fn batch_after_a_lost_one_is_never_recovered_later() {
    for seed in 1..=50 {
        let mut machine = Machine::with(10).rebooted(&mut TestRng(seed));

        // The new batch overwrites the first lost one. Batches that survived behind that gap must not
        // appear to continue the log.
        machine.append(false);
        assert_eq!(machine.killed().entries(), machine.entries(), "seed {seed}");
    }
}

#[test]
fn loss_flag_survives_restarts_and_segment_removal_until_cleared() {
    let mut machine = Machine::with(3).rebooted(&mut TestRng(1));
    for _ in 0..200 {
        machine.append(true);
    }
    assert!(machine.log.stats().syncs >= 200, "nothing is deferred meanwhile");

    // Clearing the group makes its entries dead, so the idle log removes all segments but the active one.
    machine.log.clear(1).now_or_never();
    machine.steps.step();
    machine.steps.seal();
    assert_eq!(machine.log.stats().segments, 1);
    machine = machine.killed();
    assert!(machine.log.may_have_lost_entries(1) && !machine.log.may_have_lost_entries(2));
    machine.recover();
    assert!(!machine.rebooted(&mut TestRng(1)).log.may_have_lost_entries(1));
}

#[test]
fn idle_log_loses_nothing_on_power_loss() {
    let mut machine = Machine::with(5);
    machine.steps.seal();
    let after = machine.rebooted(&mut TestRng(1));
    assert_eq!((after.entries(), after.log.may_have_lost_entries(1)), (5, false));
}

#[test]
fn a_failed_sync_counts_as_lost_power() {
    let mut machine = Machine::with(5);
    machine.disk.fault_at(0, Fault::Fail(io::ErrorKind::Other));
    machine.wait_for_sync();
    assert!(machine.log.health().is_err());
    let again = machine.killed();
    assert!(again.log.may_have_lost_entries(1));
    assert_eq!(
        again.rebooted(&mut TestRng(1)).entries(),
        5,
        "entries in the page cache are rewritten during recovery"
    );
}

#[test]
fn corruption_before_the_last_sync_is_still_refused() {
    let mut machine = Machine::with(5);
    machine.wait_for_sync();
    machine.append(true);

    // Byte 400 is in one of the batches of the first five entries, which have been synced.
    machine.disk.flip(&segment_name(1), 8 * 400);
    assert!(matches!(Machine::open(machine.disk.after_kill(), 1), Err(WalError::Corrupt { .. })));
}
