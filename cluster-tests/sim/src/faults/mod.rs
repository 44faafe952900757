//! The simulator's fault injector, the `Nemesis`.
//!
//! The `Plan` sets the kinds and rate of faults. This module samples each fault's time, target and
//! duration, injects it, and schedules an `Undo` that ends it. Faults may overlap.

mod admin;
mod lasting;
mod lost_replies;
mod partition;
mod scripted;
mod wrong_clocks;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) use admin::cancel_operations;
use quorate_wal::testing::Fault as DiskFault;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::cluster::Cluster;
use crate::plan::Fault;
use crate::world::clock::{MS, SECOND};
use crate::world::net::Link;
use crate::world::seed::Seed;

/// Maximum clock drift in parts per million: far worse than quartz, but well within what leases tolerate.
const DRIFT_PPM_MAX: i64 = 20_000;
/// Longest a slow sync takes, ns.
const SLOW_SYNC_NS: u64 = 300 * MS;
/// Milliseconds in ten years.
const TEN_YEARS_MS: i64 = 315_360_000_000;
/// The longest jump of a boot clock, in ns.
const BOOT_CLOCK_JUMP_NS_MAX: u64 = 3600 * SECOND;
/// Maximum free space left on a full disk, in bytes.
const LEFT_ON_FULL_DISK: usize = 2 << 20;

/// How to end a fault. A single number is the id of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Undo {
    Start(u64),
    Resume(u64),
    /// Restores the usual conditions of these links, each given as `(from, to)`.
    HealLinks(Vec<(u64, u64)>),
    /// Lets clients reach the node again.
    Reach(u64),
    NoDrift(u64),
    FreeSpace(u64),
    FastSync(u64),
    /// Not an undo, but the second step of [`Fault::ForgetfulVoter`] and [`Fault::LonelyLeader`].
    CrashVoter {
        leader: u64,
        voter: u64,
        power_lost: bool,
    },
    /// Not an undo, but a later step of [`Fault::LostReplies`].
    LoseReplies(lost_replies::Step),
    /// Restarts all machines, and takes this error in ms out of their wall clocks.
    CorrectClocks {
        error_ms: i64,
    },
}

/// Injects faults according to a plan and a seed.
pub(crate) struct Nemesis {
    random: StdRng,
    /// When the next fault starts, in ns.
    next_ns: u64,
    /// The scheduled ends of faults, by their time in ns and their `sequence` number.
    undo: BTreeMap<(u64, u64), Undo>,
    /// The ends of the faults that remain until [`Self::heal`].
    postponed: Vec<Undo>,
    /// Counts the scheduled ends, so that those with the same time have different keys.
    sequence: u64,
    /// The directory for the identity files of replacement nodes.
    dir: PathBuf,
    /// Machines that permanently lost their disks. They stay off.
    pub(crate) lost: Vec<u64>,
}

impl Nemesis {
    pub(crate) fn new(seed: Seed, dir: &Path) -> Self {
        let random = seed.stream("faults");
        let dir = dir.to_owned();
        Self {
            random,
            next_ns: 0,
            undo: BTreeMap::new(),
            postponed: Vec::new(),
            sequence: 0,
            dir,
            lost: Vec::new(),
        }
    }

    /// Starts and ends the faults that are due.
    pub(crate) fn tick(&mut self, cluster: &mut Cluster) {
        self.end_due(cluster);
        if cluster.now_ns >= self.next_ns {
            let interval_ns = self.random.random_range(0..=2 * cluster.plan.fault_interval_ns);
            self.next_ns = cluster.now_ns + interval_ns;
            let faults = cluster.plan.faults.clone();
            if let Some(&fault) = faults.choose(&mut self.random) {
                self.begin(fault, cluster);
            }
        }
    }

    /// Ends the faults that are due, and schedules restarts for processes that exited.
    pub(crate) fn end_due(&mut self, cluster: &mut Cluster) {
        for (number, _) in std::mem::take(&mut cluster.exited) {
            let duration_ns = self.random.random_range(0..=cluster.plan.fault_duration_ns);
            self.schedule(cluster, duration_ns, Undo::Start(number));
        }
        while let Some(entry) = self.undo.first_entry()
            && entry.key().0 <= cluster.now_ns
        {
            let undo = entry.remove();
            self.end(undo, cluster);
        }
    }

    /// Heals all faults, except permanently lost machines.
    pub(crate) fn heal(&mut self, cluster: &mut Cluster) {
        self.end_due(cluster);
        let is_undo = |undo: &Undo| !matches!(undo, Undo::CrashVoter { .. } | Undo::LoseReplies(_));
        let pending = std::mem::take(&mut self.undo).into_values();
        for undo in pending.chain(std::mem::take(&mut self.postponed)).filter(is_undo) {
            self.end(undo, cluster);
        }
        cluster.network.heal(cluster.plan.link);
        cluster.unreachable.clear();
        for number in cluster.numbers(|machine| !machine.is_up()) {
            self.end(Undo::Start(number), cluster);
        }
    }

    fn schedule(&mut self, cluster: &Cluster, after_ns: u64, undo: Undo) {
        self.sequence += 1;
        self.undo.insert((cluster.now_ns + after_ns, self.sequence), undo);
    }

    fn end(&mut self, undo: Undo, cluster: &mut Cluster) {
        cluster.trace.event(format!("{undo:?}"));

        if let Undo::CrashVoter { leader, voter, power_lost } = undo {
            return self.crash_voter(cluster, leader, voter, power_lost);
        }
        if let Undo::LoseReplies(step) = undo {
            return self.continue_losing_replies(cluster, step);
        }
        if let Undo::CorrectClocks { error_ms } = undo {
            return self.restart_all_with_clock_step(cluster, -error_ms);
        }
        if let Undo::HealLinks(links) = undo {
            let usual = cluster.plan.link;
            for (from, to) in links {
                cluster.network.set_link(from, to, usual);
            }
            return;
        }

        // The remaining cases each concern one node.
        let (Undo::Start(number)
        | Undo::Resume(number)
        | Undo::Reach(number)
        | Undo::NoDrift(number)
        | Undo::FreeSpace(number)
        | Undo::FastSync(number)) = undo
        else {
            return;
        };
        if matches!(undo, Undo::Reach(_)) {
            return cluster.unreachable.retain(|other| *other != number);
        }

        let usual_sync_ns = cluster.plan.sync_ns;
        let Some(machine) = cluster.machines.get_mut(&number) else { return };
        match undo {
            Undo::Start(_) if self.lost.contains(&number) => {}
            Undo::Start(_) => machine.start(),
            Undo::Resume(_) => machine.resume(),
            Undo::NoDrift(_) => machine.clock.drift(0),
            Undo::FreeSpace(_) => machine.set_free_space(None),
            Undo::FastSync(_) => machine.sync_ns = usual_sync_ns,
            Undo::HealLinks(_)
            | Undo::Reach(_)
            | Undo::CrashVoter { .. }
            | Undo::LoseReplies(_)
            | Undo::CorrectClocks { .. } => {}
        }
    }

    fn begin(&mut self, fault: Fault, cluster: &mut Cluster) {
        let up = cluster.numbers(|machine| machine.is_up());
        let Some(&number) = up.choose(&mut self.random) else { return };
        let duration_ns = self.random.random_range(0..=cluster.plan.fault_duration_ns);

        cluster.trace.event(format!("{fault:?} (node {number}, {} ms)", duration_ns / MS));
        cluster.failover.begin_fault(fault, cluster.now_ns, duration_ns);

        match fault {
            Fault::Kill => self.crash(cluster, &[number], false, duration_ns),
            Fault::PowerLoss => self.crash(cluster, &[number], true, duration_ns),
            Fault::KillMany => self.crash_many(cluster, up, false, duration_ns),
            Fault::PowerLossMany => self.crash_many(cluster, up, true, duration_ns),
            Fault::IsolateLeader
            | Fault::RefuseLeader
            | Fault::Halves
            | Fault::OneWay
            | Fault::Bridge
            | Fault::Ring
            | Fault::SlowLink
            | Fault::ThinLink
            | Fault::LargePacketLoss => self.cut(fault, cluster, number, duration_ns),
            Fault::ClientLinks => {
                cluster.unreachable.push(number);
                self.schedule(cluster, duration_ns, Undo::Reach(number));
            }
            Fault::Reset => drop(cluster.network.reset_one(&mut self.random)),
            Fault::Transfer | Fault::Snapshot | Fault::Members => self.change(fault, cluster, number),
            Fault::Replace => self.replace(cluster, number),
            Fault::Groups => self.change_groups(cluster, number),
            Fault::MoveSlots => self.move_slots(cluster, number),
            Fault::LateResponses => self.transfer_with_late_responses(cluster),
            Fault::LateTransfer => self.transfer_with_late_vote_requests(cluster),
            Fault::ForgetfulVoter => self.cut_one_voter_off(cluster, false),
            Fault::LonelyLeader => self.cut_one_voter_off(cluster, true),
            Fault::LateSurvivor => self.outlive_majority(cluster),
            Fault::LostReplies => self.lose_replies(cluster, number),
            Fault::Outage => self.kill_majority(cluster),
            Fault::WrongClockOutage => self.restart_with_wrong_clocks(cluster),
            Fault::Pause
            | Fault::ClockJump
            | Fault::BootClockJump
            | Fault::Drift
            | Fault::Suspend
            | Fault::FailedSync
            | Fault::SlowSync
            | Fault::FullDisk
            | Fault::FailedSnapshot => self.machine_fault(fault, cluster, number, duration_ns),
        }
    }

    /// Injects a fault into one machine's clocks, disk or process.
    fn machine_fault(&mut self, fault: Fault, cluster: &mut Cluster, number: u64, duration_ns: u64) {
        let Some(machine) = cluster.machines.get_mut(&number) else { return };
        let random = &mut self.random;
        let undo = match fault {
            Fault::Pause => {
                machine.pause();
                Undo::Resume(number)
            }
            Fault::ClockJump => {
                let small = random.random_range(-5000..=5000);
                let large = random.random_range(-TEN_YEARS_MS..=TEN_YEARS_MS);
                return machine.clock.jump(if random.random_bool(0.7) { small } else { large });
            }
            Fault::Suspend => return machine.clock.suspend(random.random_range(0..=5 * SECOND)),
            // A process cannot distinguish a jump of its boot clock from a suspend.
            Fault::BootClockJump => {
                return machine.clock.suspend(random.random_range(0..=BOOT_CLOCK_JUMP_NS_MAX));
            }
            Fault::FailedSync => {
                let fault = DiskFault::Fail(std::io::ErrorKind::Other);
                return machine.disk.fault_at(random.random_range(0..=20), fault);
            }
            Fault::FailedSnapshot => return machine.fail_snapshot(random),
            Fault::Drift => {
                machine.clock.drift(random.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX));
                Undo::NoDrift(number)
            }
            Fault::SlowSync => {
                machine.sync_ns = (0, SLOW_SYNC_NS);
                Undo::FastSync(number)
            }
            _ => {
                machine.set_free_space(Some(random.random_range(0..=LEFT_ON_FULL_DISK)));
                Undo::FreeSpace(number)
            }
        };

        self.schedule(cluster, duration_ns, undo);
    }

    /// Crashes these machines, and restarts each within `duration_ns`. A power loss becomes a kill if it
    /// could lose writes that the plan requires to survive.
    fn crash(&mut self, cluster: &mut Cluster, numbers: &[u64], power_lost: bool, duration_ns: u64) {
        for &number in numbers {
            let power_lost = power_lost && cluster.may_lose_power(number);
            if let Some(machine) = cluster.machines.get_mut(&number) {
                machine.crash(power_lost);
            }
            let duration_ns = self.random.random_range(0..=duration_ns);
            self.schedule(cluster, duration_ns, Undo::Start(number));
        }
    }

    /// Crashes at least a majority of the running machines.
    fn crash_many(&mut self, cluster: &mut Cluster, mut up: Vec<u64>, power_lost: bool, duration_ns: u64) {
        up.shuffle(&mut self.random);
        let count = self.random.random_range(up.len() / 2 + 1..=up.len());
        self.crash(cluster, &up[..count], power_lost, duration_ns);
    }

    /// Changes the conditions of these links temporarily.
    fn degrade_links(&mut self, cluster: &Cluster, links: Vec<(u64, u64)>, link: Link, duration_ns: u64) {
        for &(from, to) in &links {
            cluster.network.set_link(from, to, link);
        }
        self.schedule(cluster, duration_ns, Undo::HealLinks(links));
    }
}
