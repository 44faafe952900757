//! The plan of one seed: cluster size, fault kinds and rates, and client workloads.
//!
//! Uses swarm testing (Groce, Zhang, Eide, Chen and Regehr, "Swarm Testing", ISSTA 2012): each seed enables
//! only a random subset of the features, for example about 15, 40 or 70% of the faults. A feature that is
//! always on can mask bugs, and omitting some makes rare combinations more likely. A *profile*
//! (`profiles.rs`) may then override parts of the plan, to concentrate on one area.

use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::failover::ROUND_TRIP_SUPPORTED_NS;
use quorate_checker::history::Consistency;
use quorate_primitives::limits::CHUNK_BYTES;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::world::clock::{MS, SECOND};
use crate::world::net::Link;
use crate::world::seed::Seed;

/// The default of the longest election timeout, in ms.
const DEFAULT_ELECTION_MAX_MS: u64 = 500;

/// A kind of fault in the simulator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// kill -9 of one process.
    Kill,
    /// kill -9 of a majority or of all processes at once.
    KillMany,
    /// One machine loses power, and with it unsynced data.
    PowerLoss,
    /// A majority or all machines lose power at once.
    PowerLossMany,
    /// A process is paused and later resumed, as by SIGSTOP or heavy swapping.
    Pause,
    /// All packets to and from the leader of a group are lost.
    IsolateLeader,
    /// A group's leader is unreachable, and connections to it are refused.
    RefuseLeader,
    /// A partition into two sides.
    Halves,
    /// A one-way partition: a machine can receive but not send, or the reverse.
    OneWay,
    /// A partition into two sides that only one machine connects.
    Bridge,
    /// Every machine reaches only its two neighbours.
    Ring,
    /// Clients cannot reach one machine, its peers can.
    ClientLinks,
    /// A connection breaks.
    Reset,
    /// Links get high latency, jitter and loss.
    SlowLink,
    /// Links have very little bandwidth.
    ThinLink,
    /// The wall clock is set ahead or back, by milliseconds or by years.
    ClockJump,
    /// A machine's clocks run fast or slow.
    Drift,
    /// A machine is suspended: its boot clock advances but its monotonic clock does not.
    Suspend,
    /// A write or sync of the log fails.
    FailedSync,
    /// Syncs take long.
    SlowSync,
    /// A disk is temporarily full.
    FullDisk,
    /// A write or flush of the snapshot store fails.
    FailedSnapshot,
    /// A group's leadership is transferred.
    Transfer,
    /// A group takes a snapshot and purges the log before it.
    Snapshot,
    /// A group's voters and learners change.
    Members,
    /// A node permanently loses its disks and is replaced by one with a new id.
    Replace,
    /// Slots migrate to another group. Sampled separately from the other faults, so that existing seeds keep
    /// their plans.
    MoveSlots,
    /// Links drop large packets, as with a wrong MTU. It is sampled separately too.
    LargePacketLoss,
    /// A leadership transfer while messages to the leader are delayed, so that old responses arrive after
    /// another node leads. Only profiles use this fault and the ones below. Most of them consist of several
    /// steps, which ordinary plans sample as separate faults.
    LateResponses,
    /// A leadership transfer whose vote requests are delayed until about when another node is elected. Such
    /// requests override leases, including that of the new leader.
    LateTransfer,
    /// A follower is killed and restarts within a lease, just as its leader is isolated, while another voter
    /// that lost contact with the leader is campaigning.
    ForgetfulVoter,
    /// One voter falls behind. Then the leader is isolated, just as the voter it relied on loses power.
    LonelyLeader,
    /// A leader is isolated and the other nodes lose power. The leader returns only after they have stopped
    /// waiting for it.
    LateSurvivor,
    /// A node loses the replies to writes that were committed. It retries them after a leader change, a
    /// restart from snapshots, or a slot migration. The plan must also contain [`Fault::MoveSlots`].
    LostReplies,
    /// A group is added, or an added one is removed. The plan must also contain [`Fault::MoveSlots`].
    Groups,
    /// The leader and enough other processes for a majority are killed, and stay down for longer than most
    /// TTLs.
    Outage,
    /// All processes are killed, and start with wall clocks that are ahead or behind by up to a day. Soon
    /// afterwards they are killed again, and start with the clocks that they had before.
    WrongClockOutage,
    /// The boot clock of one machine jumps ahead by up to an hour.
    BootClockJump,
}

/// The faults that swarm testing samples from.
const FAULTS: [Fault; 26] = [
    Fault::Kill,
    Fault::KillMany,
    Fault::PowerLoss,
    Fault::PowerLossMany,
    Fault::Pause,
    Fault::IsolateLeader,
    Fault::RefuseLeader,
    Fault::Halves,
    Fault::OneWay,
    Fault::Bridge,
    Fault::Ring,
    Fault::ClientLinks,
    Fault::Reset,
    Fault::SlowLink,
    Fault::ThinLink,
    Fault::ClockJump,
    Fault::Drift,
    Fault::Suspend,
    Fault::FailedSync,
    Fault::SlowSync,
    Fault::FullDisk,
    Fault::FailedSnapshot,
    Fault::Transfer,
    Fault::Snapshot,
    Fault::Members,
    Fault::Replace,
];

/// What keeps the cache of the Redis clients full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheLimit {
    /// Nothing: all keys fit.
    None,
    /// The quota of their namespace.
    Namespace,
    /// The memory limit of the nodes.
    Node,
}

/// The relaxed durability mode that a simulation tests. A `sync` write is acknowledged once a majority has
/// it on disk, a `semi-sync` write before it is on disk, and an `async` write before it is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurabilityMode {
    /// All writes are `sync`.
    None,
    /// All writes are `semi-sync`, and only minorities lose power, so all the usual checks apply.
    SemiSync,
    /// One namespace is `semi-sync`, and majorities lose power.
    Blackout,
    /// One namespace is `async`.
    Async,
}

/// A sequence of faults that once exposed a bug, and that occurs with every seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// A leader's log or snapshot store fails while requests wait at that node.
    FailedLeader,
    /// A group's first candidate gets the votes of the others, and loses its disk before it has sent them an
    /// entry.
    LostCandidate,
    /// The disk of one voter is stuck when an operator removes another voter.
    StuckVoter,
    /// The leader's links to two of its four peers carry 5 kB/s. With odd seeds they drop large packets.
    NarrowLinks,
    /// The leader pauses for various times under steady traffic.
    PausedLeader,
}

/// A measurement of the coordinator of cross-group writes. That node commits the unconditional writes of
/// many clients in one transaction, called a *commit round*.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Cross-group writes to a thousand keys, compared with a million.
    PopularKeys,
    /// Other requests need the keys that consecutive commit rounds lock.
    FairRounds,
    /// Cross-group writes of 768 clients, compared with 48.
    ManyClients,
    /// A quota refuses one client's cross-group writes.
    FullNamespace,
    /// Single cross-group writes over links with a long delay.
    RoundTrips,
    /// A key that the commit rounds write is latched (reserved, as by a slow script) for a long time, first
    /// once and then repeatedly.
    SlowScripts,
    /// The coordinator changes, and then pauses.
    CoordinatorChange,
    /// The coordinator is killed during a commit round. With odd seeds it loses power.
    CoordinatorCrash,
    /// The coordinator is killed while all kinds of transactions compete for a few keys on slow machines.
    ContendedCrash,
    /// A group loses its quorum during a commit round. With odd seeds its leader survives.
    LostQuorum,
    /// The disk of a leader stops responding.
    StalledDisk,
    /// A node returns from a partition, and then receives the commands of clients that have moved on.
    LateCommands,
}

/// The parameters of one simulation, derived from its seed.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The number of nodes that bootstrap the cluster.
    pub nodes: u64,
    /// The number of data groups.
    pub groups: u32,
    /// The replication factor.
    pub replication_factor: usize,
    /// Heartbeat, shortest and longest election timeout, ms.
    pub timing_ms: [u64; 3],
    /// Alternative timeouts. Each new process uses them instead of `timing_ms` with a probability of a
    /// half, as in a rolling restart.
    pub other_timing_ms: Option<[u64; 3]>,
    /// Whether the cluster starts at the previous version. Most restarted processes no longer hold it back,
    /// so it rises at some point during the faults.
    pub raises_version: bool,
    /// Whether the nodes keep the default of `--cluster-version-max`, unless the version is to rise.
    /// Otherwise they allow the newest version.
    pub keeps_released_version: bool,
    /// Bytes of log after which a group takes a snapshot.
    pub snapshot_log: u64,
    /// The interval between snapshots, in seconds.
    pub snapshot_interval: u64,
    /// The minimum and maximum sync latency, in ns.
    pub sync_ns: (u64, u64),
    /// The conditions of a healthy link.
    pub link: Link,
    /// The maximum extra latency of a link, in ns. Each link has its own extra latency.
    pub distance_max_ns: u64,
    /// The limit of the Redis clients' cache, or `None` if the nodes run no Redis server.
    pub redis: Option<CacheLimit>,
    /// The faults that precede the random ones.
    pub script: Option<Script>,
    /// The scenario that replaces the random workloads and faults.
    pub scenario: Option<Scenario>,
    /// The number of clients.
    pub clients: u64,
    /// How many of the first clients are pinned to one node and only read. They are needed to detect stale
    /// reads: the other clients get stuck on a partitioned node, and send it no request at the moment its
    /// lease expires.
    pub pinned_readers: u64,
    /// The consistency of the pinned clients' reads.
    pub pinned_reads: Consistency,
    /// The number of additional clients that run transactions.
    pub txn_clients: u64,
    /// The percentage of those clients' requests that are pipelines.
    pub pipeline_percent: u32,
    /// Whether cross-group commits get additional tests: their log entries are counted, some are executed
    /// on behalf of a sender that recovers their outcome, backups run concurrently, and starvation is
    /// checked.
    pub checks_commits: bool,
    /// The size of the chunks in which nodes send large values, in bytes.
    pub chunk_bytes: usize,
    /// The number of additional clients whose values span several chunks.
    pub large_value_clients: u64,
    /// Whether the simulation continues until the nodes have dropped all chunks of incomplete large values
    /// (staged chunks), which may take another simulated minute.
    pub checks_staged_leaks: bool,
    /// The largest key quota of the eviction workload's namespace. 0 disables the workload.
    pub eviction_keys_max: u64,
    /// Whether the read-through workload runs, with its origin database.
    pub has_origin: bool,
    /// Whether keys in all slots expire under a watch, and others are steadily invalidated.
    pub checks_removals: bool,
    /// Whether several copies of idempotent requests are sent.
    pub has_idempotent_requests: bool,
    /// Whether `FLUSHALL` runs between those copies. It deletes the keys of all workloads, so no other one
    /// may run.
    pub flushes_all: bool,
    /// Whether clients wait in the queues of locks.
    pub has_lock_waiters: bool,
    /// Whether namespaces are deleted, created and reconfigured.
    pub changes_namespaces: bool,
    /// Which writes are acknowledged before they are on disk.
    pub durability: DurabilityMode,
    /// The number of keys of each kind, such as registers or counters, that the clients share.
    pub keys: u64,
    /// Longest pause of a client between two operations, ns.
    pub pause_ns: u64,
    /// Longest time to live, ms.
    pub ttl_ms: u64,
    /// The enabled faults.
    pub faults: Vec<Fault>,
    /// Mean time between two faults, ns.
    pub fault_interval_ns: u64,
    /// Longest a fault lasts, ns.
    pub fault_duration_ns: u64,
    /// Whether faults start before bootstrap has finished.
    pub faults_during_bootstrap: bool,
    /// How long faults are injected, in ns.
    pub fault_phase_ns: u64,
    /// Whether a majority must then make progress while all other faults remain.
    pub checks_majority_liveness: bool,
}

impl Plan {
    /// Generates the plan of a seed. `seconds` overrides the length of the fault phase.
    pub fn generate(seed: Seed, seconds: Option<u64>) -> Self {
        let random = &mut seed.stream("plan");
        let nodes = if random.random_bool(0.7) { 3 } else { 5 };
        let default_seconds = random.random_range(8..=20);
        let small_chunk_bytes = small_chunk_bytes(seed);

        Self {
            nodes,
            groups: random.random_range(1..=3),
            replication_factor: if random.random_bool(0.5) { 3 } else { nodes as usize },
            timing_ms: one_of(random, &[[100, 300, 500], [100, 300, 500], [20, 100, 200], [30, 100, 400]]),
            other_timing_ms: None,
            raises_version: seed.stream("raises version").random_bool(0.3),
            keeps_released_version: seed.stream("keeps released version").random_bool(0.2),
            snapshot_log: one_of(random, &[2 << 10, 8 << 10, 64 << 10, 64 << 20]),
            snapshot_interval: random.random_range(1..=20),
            sync_ns: one_of(random, &[(MS / 10, MS), (MS, 3 * MS), (MS / 10, 20 * MS)]),
            link: link(random),
            distance_max_ns: 0,
            redis: None,
            script: None,
            scenario: None,
            clients: random.random_range(3..=8),
            pinned_readers: 0,
            pinned_reads: Consistency::Lease,
            txn_clients: one_of(&mut seed.stream("transactions"), &[0, 2, 4]),
            pipeline_percent: one_of(&mut seed.stream("pipelines"), &[0, 25, 50]),
            checks_commits: false,
            chunk_bytes: small_chunk_bytes.unwrap_or(CHUNK_BYTES),
            large_value_clients: u64::from(small_chunk_bytes.is_some()),
            checks_staged_leaks: false,
            eviction_keys_max: one_of(&mut seed.stream("crowd"), &[0, 0, 10, 60]),
            has_origin: seed.stream("has origin").random_bool(0.3),
            checks_removals: seed.stream("checks removals").random_bool(0.2),
            has_idempotent_requests: seed.stream("has idempotent requests").random_bool(0.2),
            flushes_all: false,
            has_lock_waiters: seed.stream("has lock waiters").random_bool(0.2),
            changes_namespaces: seed.stream("changes namespaces").random_bool(0.3),
            durability: DurabilityMode::None,
            keys: random.random_range(1..=4),
            pause_ns: one_of(random, &[5 * MS, 20 * MS, 60 * MS]),
            ttl_ms: one_of(random, &[200, 1000, 4000]),
            faults: faults(random).into_iter().chain(moves(seed)).chain(large_packet_loss(seed)).collect(),
            fault_interval_ns: one_of(random, &[200 * MS, 600 * MS, 1500 * MS]),
            fault_duration_ns: one_of(random, &[200 * MS, 1000 * MS, 3000 * MS]),
            faults_during_bootstrap: random.random_bool(0.2),
            fault_phase_ns: seconds.unwrap_or(default_seconds) * SECOND,
            checks_majority_liveness: seed.stream("has lasting faults").random_bool(0.4),
        }
    }
}

fn one_of<T: Clone>(random: &mut StdRng, all: &[T]) -> T {
    all.choose(random).expect("the list of choices is not empty").clone()
}

fn link(random: &mut StdRng) -> Link {
    let latency_ns = one_of(random, &[MS / 10, MS, 5 * MS]);
    let jitter_ns = one_of(random, &[0, MS, 10 * MS]);
    Link { latency_ns, jitter_ns, loss_ppm: one_of(random, &[0, 0, 2000]), ..Link::default() }
}

/// A random subset of the faults, never empty.
fn faults(random: &mut StdRng) -> Vec<Fault> {
    let share = one_of(random, &[0.15, 0.4, 0.7]);
    let mut chosen: Vec<Fault> = FAULTS.into_iter().filter(|_| random.random_bool(share)).collect();
    // With random membership changes, a group may have a single replica, whose disk must not be lost.
    if chosen.contains(&Fault::Members) {
        chosen.retain(|fault| *fault != Fault::Replace);
    }
    if chosen.is_empty() {
        chosen.push(one_of(random, &FAULTS));
    }
    chosen
}

impl Plan {
    /// Replaces the clients with those of the Redis server. Their simulations are short, so faults are more
    /// frequent, but of the same kinds.
    pub(crate) fn for_redis(self, seed: Seed) -> Self {
        let random = &mut seed.stream("redis plan");
        let limits = [CacheLimit::None, CacheLimit::None, CacheLimit::Namespace, CacheLimit::Node];
        let nodes = one_of(random, &[3, 3, 3, 4, 5]);
        Self {
            redis: Some(one_of(random, &limits)),
            nodes,
            groups: one_of(random, &[1, 2, 3, 3, 3, 3, 3, 4]),
            replication_factor: self.replication_factor.min(nodes as usize),
            link: Link { latency_ns: MS / 10, jitter_ns: one_of(random, &[0, MS]), ..Link::default() },
            distance_max_ns: one_of(random, &[10 * MS, 20 * MS, 25 * MS]),
            sync_ns: one_of(random, &[(MS / 10, MS), (MS / 10, 3 * MS)]),
            clients: 0,
            txn_clients: 0,
            eviction_keys_max: 0,
            has_origin: false,
            keys: 1,
            fault_interval_ns: one_of(random, &[150 * MS, 400 * MS]),
            fault_duration_ns: one_of(random, &[200 * MS, 1000 * MS]),
            ..self
        }
    }

    /// How far expiry may deviate from real time under this plan's faults. Crashes and outages do not
    /// increase the tolerance. `Tolerances::NONE` sets no bound at all: expiry is then checked only against
    /// group time.
    pub(crate) fn expiry_tolerances(&self) -> Tolerances {
        let harmless = [
            Fault::MoveSlots,
            Fault::Transfer,
            Fault::Snapshot,
            Fault::Members,
            Fault::Kill,
            Fault::KillMany,
            Fault::PowerLoss,
            Fault::PowerLossMany,
            Fault::Outage,
        ];
        if self.faults.iter().any(|fault| [Fault::ClockJump, Fault::Suspend].contains(fault)) {
            Tolerances::NONE
        } else if self.faults.iter().all(|fault| harmless.contains(fault)) && !self.checks_majority_liveness {
            Tolerances::DOCUMENTED
        } else {
            Tolerances::WITH_DELAYS
        }
    }

    /// The longest round trip at which the cluster must work as usual, in ns. It scales with the lease.
    pub(crate) fn round_trip_supported_ns(&self) -> u64 {
        let [.., election_max] = self.timing_ms;
        ROUND_TRIP_SUPPORTED_NS * election_max.min(DEFAULT_ELECTION_MAX_MS) / DEFAULT_ELECTION_MAX_MS
    }
}

/// The chunk size, if this seed replaces the real one.
fn small_chunk_bytes(seed: Seed) -> Option<usize> {
    let random = &mut seed.stream("chunks");
    random.random_bool(0.25).then(|| one_of(random, &[96, 256]))
}

/// The slot migration fault, if this seed enables it.
fn moves(seed: Seed) -> Option<Fault> {
    seed.stream("slots").random_bool(0.3).then_some(Fault::MoveSlots)
}

/// The fault that drops large packets, if this seed enables it.
fn large_packet_loss(seed: Seed) -> Option<Fault> {
    seed.stream("large packets").random_bool(0.4).then_some(Fault::LargePacketLoss)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn plans_are_deterministic_and_cover_every_fault() {
        let plans: Vec<Plan> = (0..200).map(|seed| Plan::generate(Seed(seed), None)).collect();
        assert_eq!(plans[7], Plan::generate(Seed(7), None));
        assert_ne!(plans[7], plans[8]);
        let seen: BTreeSet<Fault> = plans.iter().flat_map(|plan| plan.faults.clone()).collect();
        assert_eq!(seen, FAULTS.into_iter().chain([Fault::MoveSlots, Fault::LargePacketLoss]).collect());
        assert!(plans.iter().all(|plan| plan.faults.len() < seen.len()), "every plan omits some fault");

        // Membership changes may leave a group with a single replica, whose disk `Replace` would lose.
        let lost = |plan: &Plan| [Fault::Members, Fault::Replace].iter().all(|f| plan.faults.contains(f));
        assert!(!plans.iter().any(lost));
    }
}
