//! The plan of a nemesis round (one cluster under random faults): which faults happen and when. It is
//! derived from the seed, so a round can be reproduced. The affected nodes are chosen only when a fault
//! starts, because the leader is not known in advance.
//!
//! The plan uses swarm testing (Groce et al., 2012): each round enables only some fault kinds and picks its
//! own fault rate, which makes rounds more diverse than a little of everything would. The `verify` command
//! has a fixed schedule instead.

use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::workload::Protocol;

/// Multiplier that derives the seeds of rounds and clients from one seed. It is 2^64 divided by the golden
/// ratio, which spreads consecutive numbers far apart.
pub(super) const SEED_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
/// Shortest fault, ms.
const DURATION_MS_MIN: f64 = 80.0;
/// Longest fault, in ms: longer than leases, elections and the idle timeout of peer connections.
const DURATION_MS_MAX: f64 = 10_000.0;
/// Mean interval between fault starts, in ms. Each round picks one.
const MEAN_INTERVALS_MS: [f64; 3] = [400.0, 1000.0, 2500.0];
/// Maximum number of concurrent faults. Each round picks one. With many, the cluster is mostly unavailable
/// and little new happens; with few, part of the cluster makes progress without the rest knowing.
const CONCURRENT_FAULTS: [usize; 6] = [1, 1, 2, 2, 3, 5];
/// Longest time between two nodes of a rolling restart.
const STEP_MAX: Duration = Duration::from_secs(2);
/// Clients write without faults for this long at the start.
const WARM_UP: Duration = Duration::from_secs(1);
/// The possible numbers of nodes.
const NODES: [u64; 3] = [3, 4, 5];
/// The possible numbers of data groups.
const GROUPS: [u32; 3] = [1, 2, 3];
/// The possible client protocols. Half the rounds use HTTP, whose responses carry the most information.
const PROTOCOLS: [Protocol; 4] = [Protocol::Http, Protocol::Http, Protocol::Resp, Protocol::RespCluster];
/// Fewest kinds of fault in a round.
const KINDS_MIN: usize = 4;
/// The faults of `verify`, which repeat in this order, so that even a short run has every kind.
const VERIFY_CYCLE: [Kind; 5] = [Kind::Voter, Kind::Pause, Kind::Partition, Kind::Voter, Kind::Kill];
/// How long a fault of `verify` lasts: long enough for an election and for writes at the new leader.
const VERIFY_FAULT: Duration = Duration::from_millis(2500);
/// The pause after a fault of `verify`. A voter change ends on its own, so its pause counts from its start.
const VERIFY_GAP: Duration = Duration::from_millis(1500);

/// The configuration of a round's nodes and clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Fault-injecting disks, and settings that make snapshots and replacements frequent.
    Stress,
    /// Ordinary directories, default settings, and Redis clients on the keys of the HTTP clients.
    Verify {
        /// Whether the read-only clients request `local` reads and record them as linearizable. Local reads
        /// may be stale, so the round should then fail, which shows that the checker detects stale reads.
        local_reads: bool,
    },
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// kill -9 of one node, a majority or all nodes, with a later restart.
    Kill,
    /// kill -9 and power loss: all or a random part of the unsynced data is lost.
    Power,
    /// A rolling restart with SIGTERM.
    Rolling,
    /// SIGSTOP and SIGCONT of one node or several.
    Pause,
    /// CPU starvation: a node runs for only a few ms at a time.
    Starve,
    /// Links are cut, in one of the shapes of [`crate::netns::partition::Shape`].
    Partition,
    /// Links reply to every TCP segment with a reset, in one or both directions.
    Reset,
    /// Links add latency and jitter.
    Delay,
    /// Links lose packets.
    Loss,
    /// Links deliver packets twice and out of order.
    Reorder,
    /// Links have limited bandwidth.
    Narrow,
    /// Links drop large packets, as with a wrong MTU.
    Mtu,
    /// A disk's syncs are slow.
    SlowDisk,
    /// A disk is full.
    FullDisk,
    /// Writes or syncs of a disk fail; the node stops, loses power and starts again.
    FailingDisk,
    /// Wall clocks jump forward or back, by seconds to years.
    Wall,
    /// A node is killed and starts again with another boot clock, as after a reboot.
    Boot,
    /// A voter is added to a group or removed.
    Voter,
    /// A learner is added to a group or removed.
    Learner,
    /// A group's leadership is transferred.
    Leader,
    /// A snapshot is taken.
    Snapshot,
    /// A node is removed permanently, and a new one with an empty disk joins.
    Replace,
    /// Slots migrate to another group.
    Slots,
    /// A backup is taken, which pauses cross-group transactions.
    Backup,
}

impl Kind {
    /// The relative sampling weight. Kinds whose combinations found the most bugs in other systems are more
    /// frequent.
    fn weight(self) -> u32 {
        match self {
            Self::Partition => 4,
            Self::Pause | Self::Voter => 3,
            Self::Kill | Self::Power | Self::Replace => 2,
            _ => 1,
        }
    }

    /// The name used on the command line and in reports.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// A scheduled fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedFault {
    /// The start time, relative to the start of the clients.
    pub at: Duration,
    /// How long it lasts.
    pub duration: Duration,
    /// The kind of fault.
    pub kind: Kind,
    /// The most nodes that a kill or a pause may affect.
    pub victims_max: usize,
    /// The seed for the fault's other parameters.
    pub seed: u64,
}

/// The plan of one round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The random seed.
    pub seed: u64,
    /// The configuration of the nodes and the clients.
    pub profile: Profile,
    /// The initial number of nodes.
    pub nodes: u64,
    /// Data groups.
    pub groups: u32,
    /// The protocol of all clients except the read-only ones.
    pub protocol: Protocol,
    /// The enabled fault kinds.
    pub kinds: Vec<Kind>,
    /// The period in which faults start.
    pub duration: Duration,
    /// The faults, by time.
    pub faults: Vec<PlannedFault>,
}

impl Plan {
    /// Generates a round from some or all of the allowed fault kinds.
    pub fn generate(seed: u64, duration: Duration, allowed: &[Kind], nodes: Option<u64>) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(KINDS_MIN.min(allowed.len())..=allowed.len());
        let mut kinds: Vec<Kind> = allowed.sample(&mut random, count).copied().collect();
        kinds.sort_unstable();

        let pick = |from: &[u64], random: &mut StdRng| *from.choose(random).unwrap_or(&3);
        // The node count is sampled even if the caller gives one, so that the later random choices stay the
        // same.
        let nodes = nodes.unwrap_or(pick(&NODES, &mut random));
        let groups = *GROUPS.choose(&mut random).unwrap_or(&1);
        let mean_interval = *MEAN_INTERVALS_MS.choose(&mut random).unwrap_or(&1000.0);
        let concurrent_max = *CONCURRENT_FAULTS.choose(&mut random).unwrap_or(&1);

        let mut faults: Vec<PlannedFault> = Vec::new();
        let mut at = WARM_UP;
        while at < duration && !kinds.is_empty() {
            let kind = *kinds.choose_weighted(&mut random, |kind| kind.weight()).unwrap_or(&Kind::Kill);
            let fault = PlannedFault {
                at,
                duration: random_duration(&mut random),
                kind,
                victims_max: usize::MAX,
                seed: random.random(),
            };
            if faults.iter().filter(|other| other.at + other.duration > at).count() < concurrent_max {
                match kind {
                    Kind::Rolling => faults.extend(rolling_restart(fault, nodes)),
                    _ => faults.push(fault),
                }
            }

            // The intervals between faults are exponentially distributed.
            at += Duration::from_secs_f64(-random.random::<f64>().max(1e-9).ln() * mean_interval / 1000.0);
        }

        faults.retain(|fault| fault.at < duration);
        faults.sort_by_key(|fault| fault.at);

        // The protocol is sampled last, so that existing seeds keep their faults.
        let protocol = *PROTOCOLS.choose(&mut random).unwrap_or(&Protocol::Http);
        Self { seed, profile: Profile::Stress, nodes, groups, protocol, kinds, duration, faults }
    }

    /// The round of `verify`. Its schedule is fixed, and the seed selects the victims.
    pub(super) fn for_verify(seed: u64, duration: Duration, has_partitions: bool, local_reads: bool) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut kinds = VERIFY_CYCLE.to_vec();
        kinds.retain(|kind| has_partitions || *kind != Kind::Partition);

        let mut faults = Vec::new();
        let mut at = WARM_UP;
        for &kind in kinds.iter().cycle() {
            if at + VERIFY_FAULT > duration {
                break;
            }

            // Most faults affect one node, so that the others keep writing and it returns with stale data.
            // Only the third cycle may affect a majority or all nodes.
            let victims_max = if faults.len() / kinds.len() == 2 { usize::MAX } else { 1 };
            faults.push(PlannedFault {
                at,
                duration: VERIFY_FAULT,
                kind,
                victims_max,
                seed: random.random(),
            });
            at += if kind == Kind::Voter { VERIFY_GAP } else { VERIFY_FAULT + VERIFY_GAP };
        }

        kinds.sort_unstable();
        kinds.dedup();
        let profile = Profile::Verify { local_reads };
        Self { seed, profile, nodes: 5, groups: 3, protocol: Protocol::Http, kinds, duration, faults }
    }
}

/// The longer of two log-uniform samples. Three in four faults outlast an election.
fn random_duration(random: &mut StdRng) -> Duration {
    let range = DURATION_MS_MIN.ln()..DURATION_MS_MAX.ln();
    let exponent = random.random_range(range.clone()).max(random.random_range(range));
    Duration::from_secs_f64(exponent.exp() / 1000.0)
}

/// Expands a rolling restart into one fault per node. Each fault's seed is its position in the sequence,
/// which selects the node. A fault lasts three quarters of a step, so that its node is started again before
/// the next one stops.
fn rolling_restart(first: PlannedFault, nodes: u64) -> impl Iterator<Item = PlannedFault> {
    let step = first.duration.min(STEP_MAX);
    (0..nodes).map(move |index| PlannedFault {
        at: first.at + step * index as u32,
        duration: step * 3 / 4,
        seed: index,
        ..first
    })
}

/// The seed of a round. Round 0 uses the run's seed, so any round can be reproduced alone.
pub fn round_seed(seed: u64, round: u64) -> u64 {
    seed.wrapping_add(round.wrapping_mul(SEED_STEP))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn plans_are_deterministic_and_cover_every_fault_kind() {
        let all = Kind::value_variants();
        assert_eq!(Plan::generate(5, MINUTE, all, None), Plan::generate(5, MINUTE, all, None));
        let mut seen = BTreeSet::new();
        let mut counts = BTreeSet::new();
        let mut protocols = BTreeSet::new();
        for seed in 0..50 {
            let plan = Plan::generate(seed, MINUTE, all, None);
            assert!(plan.faults.iter().all(|fault| plan.kinds.contains(&fault.kind) && fault.at < MINUTE));
            assert!(plan.faults.len() > 3, "{}", plan.faults.len());
            seen.extend(plan.faults.iter().map(|fault| fault.kind));
            counts.insert(plan.kinds.len());
            protocols.insert(plan.protocol.to_string());
        }
        assert_eq!(seen.len(), all.len());
        assert_eq!(protocols.len(), 3);
        assert!(counts.len() > 8, "rounds must differ: {counts:?}");
    }

    #[test]
    fn plan_uses_only_allowed_fault_kinds() {
        let plan = Plan::generate(1, MINUTE, &[Kind::Pause], None);
        assert!(plan.faults.iter().all(|fault| fault.kind == Kind::Pause));
        assert_eq!(Plan::generate(1, MINUTE, &[], None).faults, []);
    }

    #[test]
    fn round_seed_reproduces_the_round() {
        assert_eq!(round_seed(7, 0), 7);
        assert_eq!(round_seed(round_seed(7, 3), 0), round_seed(7, 3));
        assert_ne!(round_seed(7, 1), round_seed(7, 2));
    }
}
