//! Appends whose sync is deferred, over killed processes, lost power and failed syncs.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use super::harness::{OPTIONS, entry};
use crate::frame::segment_name;
use quorate_base::power_loss::Chance;
use crate::testing::{Fault, FaultyDisk};
use crate::{LogSteps, SharedLog, WalError, WalOptions};

const SYNC_WITHIN: Duration = Duration::from_millis(100);

thread_local! {
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
}

/// A process with a log, on a machine that has booted so often.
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

    /// Returns a machine whose log has so many deferred entries.
    fn with(entries: u64) -> Self {
        let mut machine = Self::open(FaultyDisk::default(), 1).unwrap();
        (0..entries).for_each(|_| machine.append(true));
        machine
    }

    fn killed(&self) -> Self {
        Self::open(self.disk.after_kill(), self.boot_id).unwrap()
    }

    fn rebooted(&self, chance: &mut Chance) -> Self {
        Self::open(self.disk.crash(chance), self.boot_id + 1000).unwrap()
    }

    fn entries(&self) -> u64 {
        self.log.read(1, 0, u64::MAX, u64::MAX).unwrap().len() as u64
    }

    /// Appends an entry. All have one size, so that a later batch takes the very place of a lost one.
    fn append(&mut self, deferred: bool) {
        let (tell, mut told) = oneshot::channel();
        let (entries, done) = (vec![entry(self.entries(), 50)], Box::new(|result| drop(tell.send(result))));
        let taken = match deferred {
            true => self.log.append_deferred(1, entries, done).now_or_never(),
            false => self.log.append(1, entries, done).now_or_never(),
        };
        taken.unwrap().unwrap();
        self.steps.step();
        told.try_recv().unwrap().unwrap();
    }

    fn wait_for_sync(&mut self) {
        NOW_NS.set(NOW_NS.get() + SYNC_WITHIN.as_nanos() as u64);
        self.steps.step();
    }

    fn recover(&mut self) {
        assert!(self.log.recovered(1).now_or_never().is_none());
        self.steps.step();
    }
}

#[test]
fn only_the_mark_is_synced_until_the_time_is_over() {
    let mut machine = Machine::with(10);
    assert_eq!(machine.log.stats().sync.count(), 1);
    machine.wait_for_sync();
    assert_eq!(machine.log.stats().sync.count(), 2);
}

#[test]
fn a_log_that_has_lost_anything_says_so_and_never_gets_it_back() {
    let mut losses = 0;
    for seed in 1..=150 {
        let (chance, mut machine, mut synced) = (&mut Chance(seed), Machine::with(0), 0);
        for _ in 0..80 {
            let (before, step) = (machine.entries(), chance.below(20));
            match step {
                0 => machine.append(false),
                1 => machine.wait_for_sync(),
                2 => machine.steps.seal(),
                3 => {
                    machine = machine.killed();
                    assert_eq!(
                        (machine.entries(), machine.log.may_have_forgotten(1)),
                        (before, false),
                        "seed {seed}"
                    );
                }
                4 | 5 => {
                    machine = machine.rebooted(chance);
                    assert!((synced..=before).contains(&machine.entries()), "seed {seed}");
                    assert!(machine.entries() == before || machine.log.may_have_forgotten(1), "seed {seed}");
                    losses += u64::from(machine.entries() < before);
                    machine.recover();
                }
                _ => machine.append(true),
            }
            if step <= 5 && step != 2 {
                synced = machine.entries();
            }
        }
    }
    assert!(losses > 100, "only {losses} reboots lost anything");
}

#[test]
fn a_batch_behind_a_lost_one_does_not_continue_the_log_later() {
    for seed in 1..=50 {
        let mut machine = Machine::with(10).rebooted(&mut Chance(seed));
        machine.append(false);
        assert_eq!(machine.killed().entries(), machine.entries(), "seed {seed}");
    }
}

#[test]
fn the_doubt_outlives_restarts_and_segments_until_it_is_ended() {
    let mut machine = Machine::with(3).rebooted(&mut Chance(1));
    (0..200).for_each(|_| machine.append(true));
    assert!(machine.log.stats().sync.count() >= 200, "nothing is deferred meanwhile");
    machine.log.clear(1).now_or_never();
    machine.steps.step();
    machine.steps.seal();
    assert_eq!(machine.log.stats().segments, 1);
    machine = machine.killed();
    assert!(machine.log.may_have_forgotten(1) && !machine.log.may_have_forgotten(2));
    machine.recover();
    assert!(!machine.rebooted(&mut Chance(1)).log.may_have_forgotten(1));
}

#[test]
fn an_idle_log_has_nothing_to_forget() {
    let mut machine = Machine::with(5);
    machine.steps.seal();
    let after = machine.rebooted(&mut Chance(1));
    assert_eq!((after.entries(), after.log.may_have_forgotten(1)), (5, false));
}

#[test]
fn a_failed_sync_counts_as_lost_power() {
    let mut machine = Machine::with(5);
    machine.disk.fault_at(0, Fault::Fail(io::ErrorKind::Other));
    machine.wait_for_sync();
    assert!(machine.log.health().is_err());
    let again = machine.killed();
    assert!(again.log.may_have_forgotten(1));
    assert_eq!(again.rebooted(&mut Chance(1)).entries(), 5, "what the kernel still had is written again");
}

#[test]
fn damage_before_the_last_sync_is_still_refused() {
    let mut machine = Machine::with(5);
    machine.wait_for_sync();
    machine.append(true);
    machine.disk.flip(&segment_name(1), 8 * 400);
    assert!(matches!(Machine::open(machine.disk.after_kill(), 1), Err(WalError::Corrupt { .. })));
}
