//! Injects each kind of fault of the nemesis (the random fault test): picks the affected nodes (the
//! victims), applies the fault, and returns how to undo it.
//!
//! A fault that acts on a node's process adds the node to `reserved`, so that no other fault touches the
//! process until it is undone. *Free* nodes are running, not reserved and not being removed. `free_nodes`
//! and `all_nodes` return a random order, in which a leader comes first half of the time.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::plan::{Kind, PlannedFault, Profile};
use super::round::LOG_SEGMENT;
use super::scheduler::{Injected, Injector, Undo};
use super::{admin_operations, cpu_starvation};
use crate::disk::{Call, Failing, PowerLoss};
use crate::netns::conditions::{CLIENTS, Links, describe};
use crate::netns::link::{Conditions, Cut};
use crate::netns::partition::{Shape, pairs};

/// Maximum number of disk calls that succeed before the disk fails.
const GOOD_CALLS_MAX: u64 = 200;
/// Maximum free space left on a full disk, in bytes.
const FREE_BYTES_MAX: u64 = 256 << 10;
/// Longest sync of a slow disk, ms.
const SLOW_SYNC_MS_MAX: u64 = 1500;
/// The possible sizes of wall clock jumps, in seconds.
const STEPS_S: [i64; 6] = [1, 30, 600, 86_400, 30 * 86_400, 3 * 365 * 86_400];
/// The group that stores the cluster metadata.
const META_GROUP: u64 = 0;
/// How far a node's boot clock may be ahead of the machine's, in seconds.
const BOOT_AHEAD_S_MAX: u32 = 10_000_000;

impl Injector<'_> {
    /// Injects a fault, which `number` identifies in the fault log. Returns `None` if no victim is
    /// available.
    pub(super) async fn inject(
        &mut self,
        number: u64,
        planned: &PlannedFault,
        random: &mut StdRng,
    ) -> anyhow::Result<Option<Injected>> {
        match planned.kind {
            Kind::Kill | Kind::Power | Kind::Boot => self.kill(planned, random).await,
            Kind::Pause => self.pause(planned, random).await,
            Kind::Starve => self.starve(number, random).await,
            Kind::Rolling => self.terminate(planned.seed),
            Kind::Partition
            | Kind::Reset
            | Kind::Delay
            | Kind::Loss
            | Kind::Reorder
            | Kind::Narrow
            | Kind::Mtu => Ok(Some(self.network(number, planned.kind, random).await?)),
            Kind::SlowDisk | Kind::FullDisk => self.disk(planned.kind, random).await,
            Kind::FailingDisk => self.failing_disk(random).await,
            Kind::Wall => self.wall(random).await,
            Kind::Voter | Kind::Learner | Kind::Leader | Kind::Snapshot | Kind::Slots | Kind::Backup => {
                Ok(self.change(number, planned.kind, random).await)
            }
            Kind::Replace => self.leave(number, random).await,
        }
    }

    /// Kills one node, a majority or all. `Power` also cuts their disks' power, and `Boot` kills one node
    /// and changes its boot clock, as a reboot does.
    async fn kill(
        &mut self,
        planned: &PlannedFault,
        random: &mut StdRng,
    ) -> anyhow::Result<Option<Injected>> {
        let kind = planned.kind;
        let mut victims = self.free_nodes(random).await;
        let all = self.cluster.ids().len();
        let count = if kind == Kind::Boot { 1 } else { [1, 1, all / 2 + 1, all][random.random_range(0..4)] };
        victims.truncate(count.min(planned.victims_max));
        if victims.is_empty() {
            return Ok(None);
        }
        let how = if random.random() { PowerLoss::Dropped } else { PowerLoss::Torn };
        let power = (kind == Kind::Power).then_some(how);
        self.cluster.crash(&victims, power)?;
        if kind == Kind::Boot {
            for &id in &victims {
                self.cluster.set_boot_clock(id, random.random_range(0..BOOT_AHEAD_S_MAX))?;
            }
        }
        self.reserved.extend(&victims);
        let detail = power.map_or_else(String::new, |how| format!("{how:?}"));
        Ok(Some(Injected { nodes: victims.clone(), undo: Undo::Start(victims), detail }))
    }

    /// Sends SIGTERM to the node at this position of a rolling restart, unless another fault is using it.
    fn terminate(&mut self, position: u64) -> anyhow::Result<Option<Injected>> {
        let ids = self.cluster.ids();
        let id = ids[position as usize % ids.len()];
        if !self.is_free(id) {
            return Ok(None);
        }
        self.cluster.send_sigterm(id)?;
        self.reserved.insert(id);
        Ok(Some(Injected { nodes: vec![id], undo: Undo::Restart(id), detail: String::new() }))
    }

    async fn pause(
        &mut self,
        planned: &PlannedFault,
        random: &mut StdRng,
    ) -> anyhow::Result<Option<Injected>> {
        let mut victims = self.free_nodes(random).await;
        victims.truncate(random.random_range(1..=self.cluster.ids().len()).min(planned.victims_max));
        if victims.is_empty() {
            return Ok(None);
        }
        victims.iter().try_for_each(|&id| self.cluster.pause(id))?;
        self.reserved.extend(&victims);
        Ok(Some(Injected { nodes: victims.clone(), undo: Undo::Resume(victims), detail: String::new() }))
    }

    async fn starve(&mut self, number: u64, random: &mut StdRng) -> anyhow::Result<Option<Injected>> {
        let Some(&id) = self.free_nodes(random).await.first() else { return Ok(None) };
        let pause = Duration::from_millis(random.random_range(5..150));
        let tasks = self.starving.entry(number).or_default();
        tasks.spawn(cpu_starvation::starve(self.cluster.pid(id)?, pause));
        self.reserved.insert(id);
        Ok(Some(Injected {
            nodes: vec![id],
            undo: Undo::Resume(vec![id]),
            detail: format!("stopped for {pause:?} at a time"),
        }))
    }

    /// Degrades or cuts links. One partition in eight imitates a firewall, which blocks only the peer port
    /// of one node.
    async fn network(&mut self, number: u64, kind: Kind, random: &mut StdRng) -> anyhow::Result<Injected> {
        let nodes = self.all_nodes(random).await;
        let mut shape = None;
        let mut conditions = conditions(kind, random);
        let links = if let Some(&one) = nodes.first()
            && kind == Kind::Partition
            && random.random_ratio(1, 8)
        {
            conditions =
                Conditions { blocked_port: Some(self.cluster.peer(one)?.port()), ..Conditions::default() };
            Shape::Deaf.cuts(&nodes, random)
        } else if matches!(kind, Kind::Partition | Kind::Reset) {
            let drawn = *Shape::WEIGHTED.choose(random).unwrap_or(&Shape::Isolate);
            shape = Some(drawn);
            drawn.cuts(&nodes, random)
        } else {
            some_links(&nodes, random)
        };

        let shape = match shape {
            Some(shape) => format!("{shape:?}: "),
            None if conditions.blocked_port.is_some() => "Firewall: ".to_owned(),
            None => String::new(),
        };
        let detail = format!("{shape}{conditions} on {}", describe(&links));

        self.failover.degrade_links(number, conditions, &links, &nodes);
        let concerned =
            nodes.into_iter().filter(|node| links.iter().any(|(from, to)| from == node || to == node));
        let concerned = concerned.collect();
        self.cluster.network()?.update_faults(|weather| weather.add(number, links, conditions));
        Ok(Injected { nodes: concerned, undo: Undo::HealNetwork(number), detail })
    }

    async fn disk(&mut self, kind: Kind, random: &mut StdRng) -> anyhow::Result<Option<Injected>> {
        let mut victims = self.all_nodes(random).await;
        victims.truncate(if random.random_ratio(1, 3) { victims.len() } else { 1 });
        // Do not fill the disk of a new node that has no log segment yet. Without space for its first
        // segment it would exit, which is correct but would count as an unexpected exit.
        let has_log = |id: &u64| self.cluster.disk(*id).is_ok_and(|disk| disk.used_bytes() >= LOG_SEGMENT);
        victims.retain(|id| kind == Kind::SlowDisk || has_log(id));
        let sync = Duration::from_millis(random.random_range(5..SLOW_SYNC_MS_MAX));
        let free_bytes = random.random_range(0..FREE_BYTES_MAX);
        for &id in &victims {
            let disk = self.cluster.disk(id)?;
            let capacity = disk.used_bytes() + free_bytes;
            disk.fault(|faults| match kind {
                Kind::SlowDisk => faults.sync_extra = sync,
                _ => faults.capacity = Some(capacity),
            });
        }
        let detail =
            if kind == Kind::SlowDisk { format!("{sync:?}") } else { format!("{free_bytes} bytes left") };
        Ok(Some(Injected { nodes: victims.clone(), undo: Undo::Disk(victims), detail }))
    }

    async fn failing_disk(&mut self, random: &mut StdRng) -> anyhow::Result<Option<Injected>> {
        let Some(&id) = self.free_nodes(random).await.first() else { return Ok(None) };
        let (call, detail) = match random.random_range(0..5) {
            0 | 1 => (Some(Call::Write), "write"),
            2 | 3 => (Some(Call::Sync), "sync"),
            _ => (None, "read-only"),
        };
        let after = random.random_range(0..GOOD_CALLS_MAX);
        let times = random.random_bool(0.5).then(|| random.random_range(1..3));
        self.cluster.disk(id)?.fault(|faults| match call {
            Some(call) => faults.failing = Some(Failing { call, path: "", after, times }),
            None => faults.read_only = true,
        });
        self.reserved.insert(id);
        Ok(Some(Injected {
            nodes: vec![id],
            undo: Undo::FailedDisk(id),
            detail: format!("{detail} after {after}"),
        }))
    }

    async fn wall(&mut self, random: &mut StdRng) -> anyhow::Result<Option<Injected>> {
        let mut victims = self.all_nodes(random).await;
        victims.truncate(random.random_range(1..=victims.len()));
        let sign = if random.random() { 1 } else { -1 };
        let offset_s = sign * STEPS_S.choose(random).unwrap_or(&1);
        victims.iter().try_for_each(|&id| self.cluster.step_wall(id, offset_s))?;
        Ok(Some(Injected {
            nodes: victims.clone(),
            undo: Undo::Wall(victims),
            detail: format!("{offset_s:+} s"),
        }))
    }

    /// Requests an administrative change in the background.
    async fn change(&mut self, number: u64, kind: Kind, random: &mut StdRng) -> Option<Injected> {
        // Only leadership transfers and snapshots may target the meta group, because the cluster manages
        // its membership automatically.
        let meta = matches!(kind, Kind::Leader | Kind::Snapshot) && random.random_ratio(1, 4);
        let group = if meta { META_GROUP } else { *self.groups.choose(random)? };
        let nodes = self.all_nodes(random).await;
        let job = admin_operations::Job {
            number,
            kind,
            group,
            nodes: self.cluster.ids(),
            endpoints: nodes.iter().filter_map(|&id| Some((id, self.cluster.http(id).ok()?))).collect(),
            keeps_redundancy: self.profile != Profile::Stress,
            random_bits: random.random(),
            events: self.events.clone(),
        };
        self.jobs.spawn(job.run());
        Some(Injected { nodes: vec![], undo: Undo::Nothing, detail: format!("group {group}") })
    }
}

/// Picks the links that a fault affects: all links with or without those of the clients, all links of one
/// node, or one link in one direction.
fn some_links(nodes: &[u64], random: &mut StdRng) -> Links {
    let mut ends = nodes.to_vec();
    ends.push(CLIENTS);
    let one = nodes.first().copied().unwrap_or(CLIENTS);
    match random.random_range(0..4) {
        0 => pairs(&ends).collect(),
        1 => pairs(nodes).collect(),
        2 => pairs(&ends).filter(|(from, to)| *from == one || *to == one).collect(),
        _ => pairs(nodes).filter(|(from, _)| *from == one).take(1).collect(),
    }
}

fn conditions(kind: Kind, random: &mut StdRng) -> Conditions {
    let perfect = Conditions::default();
    let ms = |random: &mut StdRng, max| Duration::from_millis(random.random_range(0..max));
    match kind {
        Kind::Partition => Conditions::cut(Cut::Silent),
        Kind::Reset => Conditions::cut(Cut::Reset),
        // Half of the delays are within the longest round trip at which a cluster must work as usual, 200
        // ms.
        Kind::Delay if random.random_bool(0.5) => {
            Conditions { delay: ms(random, 80), jitter: ms(random, 20), ..perfect }
        }
        Kind::Delay => Conditions { delay: ms(random, 250), jitter: ms(random, 250), ..perfect },
        Kind::Loss => Conditions { loss: random.random_range(0.01..0.4), ..perfect },
        Kind::Reorder => Conditions {
            reorder: random.random_range(0.0..0.5),
            duplicate: random.random_range(0.0..0.5),
            ..perfect
        },
        Kind::Mtu => Conditions { packet_bytes_max: Some(random.random_range(576..=1400)), ..perfect },
        _ => Conditions {
            bytes_per_s: Some(random.random_range(2_000..200_000)),
            favours_small_packets: random.random(),
            ..perfect
        },
    }
}
