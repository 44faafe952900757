//! Simulation profiles: plans restricted to one area, for bugs that need a rare sequence of rare events.
//! Unrestricted random plans find those bugs too, but need many more seeds.
//!
//! Some profiles are *scripted*: they run a fixed sequence of faults that once exposed a bug. Others are
//! *scenarios*, which measure the coordinator of cross-group writes. That node commits the unconditional
//! writes of many clients in one transaction, called a *commit round*.
//!
//! The base plans in `with_profile` are `calm` (the generated plan without its optional extras), `three`
//! (one group of three voters, and one key of each kind), `quick`, `scripted`, `waiters` and `measured`. A
//! fault that is listed several times is chosen more often. `timing_ms` is the heartbeat interval and the
//! shortest and longest election timeout. `pinned_readers` are clients that only read, each at one node, to
//! detect stale reads.

use clap::ValueEnum;
use quorate_checker::history::Consistency;
use quorate_primitives::limits::CHUNK_BYTES;
use rand::RngExt;

use crate::plan::{CacheLimit, DurabilityMode, Fault, Plan, Scenario, Script};
use crate::world::clock::MS;
use crate::world::net::Link;
use crate::world::seed::Seed;

/// The area that a simulation concentrates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Profile {
    /// No restriction: the plan as generated from the seed.
    #[default]
    All,
    /// One group of three voters, with cut links, isolated leaders and paused processes (mostly for longer
    /// than an election), and kills. Many clients on few keys.
    Leases,
    /// Leadership transfers while responses to the leader are delayed. Many clients on few keys.
    Transfers,
    /// Leadership transfers whose vote requests arrive when another leader has just been elected.
    LateTransfers,
    /// Isolated leaders, with the earliest possible elections and maximum clock drift.
    Elections,
    /// Live leaders whose peers get "connection refused" from them.
    Refusals,
    /// Voters that restart immediately, while the leader is isolated and a candidate is campaigning.
    Restarts,
    /// Nodes have different timeouts, which change when they restart. Leaders are isolated.
    MixedTimeouts,
    /// Like `restarts`, but a voter may come back with other timeouts.
    ChangedTimeouts,
    /// Frequent power loss on a majority, while clients write with pauses, so that the last write before the
    /// failure is usually an acknowledged one.
    PowerLoss,
    /// Membership changes during network partitions.
    Members,
    /// Very frequent snapshots, and restarts from them.
    Snapshots,
    /// Groups that are idle between requests, with node and link failures and leader changes.
    Idle,
    /// Cross-group transactions over three groups and few keys, with leader changes and snapshots.
    Transactions,
    /// Cross-group commits whose coordinators crash or lose their replies, beside slot migrations and
    /// backups.
    Commits,
    /// Continuous slot migrations, with leader changes, slow links and pauses.
    Slots,
    /// Namespaces, their settings and the number of groups change while nodes are paused, cut off or slow.
    Namespaces,
    /// The cluster version rises while nodes restart, lose power or are replaced, and slots migrate.
    Versions,
    /// Read-through from an origin database, with leader changes and slot migrations.
    Origin,
    /// All writes are `semi-sync`: acknowledged before they are on disk. In addition to the generated
    /// faults, minorities lose power and any processes are killed.
    SemiSync,
    /// Majorities lose power, with one `semi-sync` namespace and one `sync` namespace.
    Blackout,
    /// Leaders of an `async` namespace, which acknowledges writes before they are committed, crash or are
    /// isolated. In some seeds they only transfer leadership, and slots migrate.
    Async,
    /// Mostly one failed node at a time, for longer than a request timeout, so that writes may not time out.
    Failover,
    /// Committed writes lose their replies, and are retried after a leader change, a restart from snapshots,
    /// or a slot migration.
    Retries,
    /// Delayed copies of idempotent requests reach different nodes, with paused coordinators, callers
    /// that hang up, `FLUSHALL`, slot migrations, clock jumps, and outages with wrong clocks.
    Idempotency,
    /// The waiters of locks leave, pause and send copies of their calls, during failovers and slot
    /// migrations.
    Locks,
    /// Pipelines of reads, writes and transactions on few keys, with slow links, leader changes and slot
    /// migrations.
    Pipelines,
    /// Linearizable reads at every node next to writes, with slow links, partitions, pauses and slot
    /// migrations.
    FollowerReads,
    /// Values that span many small chunks are written, copied between groups and migrated, with crashes,
    /// partitions, leader changes and snapshots.
    Chunks,
    /// Default timings, with links that stay cut or slow for good while a majority must serve.
    Liveness,
    /// A majority or all nodes are down until keys have passed their expiry times. Commands, scripts and
    /// transactions then read these keys.
    Outages,
    /// Clients of the Redis server mix all kinds of commands on few keys, beside client-side caches,
    /// backups and the generated faults.
    Redis,
    /// Scripted: a leader's log or snapshot store fails while requests wait at that node.
    FailedLeader,
    /// Scripted: a group's first candidate loses its disk after it has requested votes.
    LostCandidate,
    /// Scripted: the disk of one voter is stuck when an operator removes another voter.
    StuckVoter,
    /// Scripted: the leader's links to two of its four peers carry 5 kB/s. With odd seeds they drop large
    /// packets.
    NarrowLinks,
    /// Scripted: the leader pauses for various times under steady traffic, in a group on three of five nodes.
    PausedLeader,
    /// Scenario: cross-group writes to a thousand keys, compared with a million.
    PopularKeys,
    /// Scenario: other requests need the keys that consecutive commit rounds (batches of cross-group
    /// writes) lock.
    FairRounds,
    /// Scenario: cross-group writes of 768 clients, compared with 48.
    ManyClients,
    /// Scenario: a quota refuses one client's cross-group writes.
    FullNamespace,
    /// Scenario: single cross-group writes over links with a long delay.
    RoundTrips,
    /// Scenario: a slow script blocks a key that the commit rounds write, once and then repeatedly.
    SlowScripts,
    /// Scenario: the coordinator changes, and then pauses.
    CoordinatorChange,
    /// Scenario: the coordinator is killed during a commit round. With odd seeds it loses power.
    CoordinatorCrash,
    /// Scenario: the coordinator is killed while all kinds of transactions compete for a few keys on slow
    /// machines.
    ContendedCrash,
    /// Scenario: a group loses its quorum during a commit round. With odd seeds its leader survives.
    LostQuorum,
    /// Scenario: the disk of a leader stops responding.
    StalledDisk,
    /// Scenario: a node returns from a partition, and then receives the commands of clients that have moved
    /// on.
    LateCommands,
    /// Any faults, on five nodes with three replicas of each group. With even seeds, some groups finally lose
    /// their quorum.
    FiveNodes,
}

impl Profile {
    /// The profile's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Leases => "leases",
            Self::Transfers => "transfers",
            Self::LateTransfers => "late-transfers",
            Self::Elections => "elections",
            Self::Refusals => "refusals",
            Self::Restarts => "restarts",
            Self::MixedTimeouts => "mixed-timeouts",
            Self::ChangedTimeouts => "changed-timeouts",
            Self::PowerLoss => "power-loss",
            Self::Members => "members",
            Self::Snapshots => "snapshots",
            Self::Idle => "idle",
            Self::Transactions => "transactions",
            Self::Commits => "commits",
            Self::Slots => "slots",
            Self::Namespaces => "namespaces",
            Self::Versions => "versions",
            Self::Origin => "origin",
            Self::SemiSync => "semi-sync",
            Self::Blackout => "blackout",
            Self::Async => "async",
            Self::Failover => "failover",
            Self::Retries => "retries",
            Self::Idempotency => "idempotency",
            Self::Locks => "locks",
            Self::Pipelines => "pipelines",
            Self::FollowerReads => "follower-reads",
            Self::Chunks => "chunks",
            Self::Liveness => "liveness",
            Self::Outages => "outages",
            Self::Redis => "redis",
            Self::FailedLeader => "failed-leader",
            Self::LostCandidate => "lost-candidate",
            Self::StuckVoter => "stuck-voter",
            Self::NarrowLinks => "narrow-links",
            Self::PausedLeader => "paused-leader",
            Self::PopularKeys => "popular-keys",
            Self::FairRounds => "fair-rounds",
            Self::ManyClients => "many-clients",
            Self::FullNamespace => "full-namespace",
            Self::RoundTrips => "round-trips",
            Self::SlowScripts => "slow-scripts",
            Self::CoordinatorChange => "coordinator-change",
            Self::CoordinatorCrash => "coordinator-crash",
            Self::ContendedCrash => "contended-crash",
            Self::LostQuorum => "lost-quorum",
            Self::StalledDisk => "stalled-disk",
            Self::LateCommands => "late-commands",
            Self::FiveNodes => "five-nodes",
        }
    }

    /// For how many seconds faults are injected by default, unless the seed decides that.
    pub(crate) fn seconds(self) -> Option<u64> {
        match self {
            Self::Redis => Some(2),
            Self::FailedLeader
            | Self::LostCandidate
            | Self::StuckVoter
            | Self::NarrowLinks
            | Self::PausedLeader => Some(0),
            _ => None,
        }
    }
}

impl Plan {
    /// Restricts this plan to a profile.
    pub(crate) fn with_profile(self, profile: Profile, seed: Seed) -> Self {
        // The profiles are derived from the following base plans.
        let calm = Self {
            faults_during_bootstrap: false,
            chunk_bytes: CHUNK_BYTES,
            large_value_clients: 0,
            raises_version: false,
            changes_namespaces: false,
            checks_removals: false,
            has_idempotent_requests: false,
            has_lock_waiters: false,
            checks_majority_liveness: false,
            ..self.clone()
        };

        let three = Self {
            eviction_keys_max: 0,
            has_origin: false,
            txn_clients: 0,
            nodes: 3,
            groups: 1,
            replication_factor: 3,
            timing_ms: [100, 300, 500],
            sync_ns: (MS / 10, MS),
            snapshot_log: 64 << 20,
            clients: 8,
            keys: 1,
            pause_ns: 5 * MS,
            ..calm.clone()
        };

        // Elections can start soon after a lease expires, and a lease is long compared with a restart or a
        // reconnect.
        let link = Link { latency_ns: MS / 10, jitter_ns: 0, ..Link::default() };
        let quick = Self { timing_ms: [60, 200, 1000], clients: 24, link, ..three.clone() };

        let scripted = Self {
            faults: Vec::new(),
            clients: 0,
            link: Link { latency_ns: 5 * MS, ..link },
            ..three.clone()
        };

        let waiters = Self {
            has_lock_waiters: true,
            timing_ms: self.timing_ms,
            nodes: self.nodes,
            groups: 2,
            clients: 1,
            pause_ns: 200 * MS,
            snapshot_log: 16 << 10,
            ..three.clone()
        };

        let measured = |scenario| Self {
            scenario: Some(scenario),
            redis: Some(CacheLimit::None),
            nodes: 6,
            groups: 6,
            sync_ns: (2 * MS, 2 * MS),
            // Without jitter, all seeds would have almost the same schedule.
            link: Link { jitter_ns: 2 * MS, ..link },
            ..scripted.clone()
        };

        match profile {
            Profile::All => self,
            Profile::Redis => calm.for_redis(seed),

            Profile::FailedLeader => Self { script: Some(Script::FailedLeader), ..scripted },
            Profile::LostCandidate => Self { script: Some(Script::LostCandidate), ..scripted },
            Profile::StuckVoter => Self { script: Some(Script::StuckVoter), ..scripted },
            Profile::NarrowLinks => {
                Self { script: Some(Script::NarrowLinks), nodes: 5, replication_factor: 5, ..scripted }
            }

            Profile::PausedLeader => Self { script: Some(Script::PausedLeader), nodes: 5, link, ..scripted },

            Profile::PopularKeys => measured(Scenario::PopularKeys),
            Profile::FairRounds => measured(Scenario::FairRounds),
            Profile::ManyClients => measured(Scenario::ManyClients),
            Profile::FullNamespace => measured(Scenario::FullNamespace),
            // The sum of all disk syncs of a write is less than this link latency.
            Profile::RoundTrips => {
                Self { link: Link { latency_ns: 25 * MS, ..link }, ..measured(Scenario::RoundTrips) }
            }
            Profile::SlowScripts => measured(Scenario::SlowScripts),
            Profile::CoordinatorChange => measured(Scenario::CoordinatorChange),
            Profile::CoordinatorCrash => measured(Scenario::CoordinatorCrash),
            Profile::ContendedCrash => {
                Self { nodes: 5, groups: 5, sync_ns: (5 * MS, 25 * MS), ..measured(Scenario::ContendedCrash) }
            }
            Profile::LostQuorum => measured(Scenario::LostQuorum),
            Profile::StalledDisk => Self { nodes: 3, groups: 3, ..measured(Scenario::StalledDisk) },
            Profile::LateCommands => Self { nodes: 3, groups: 3, ..measured(Scenario::LateCommands) },

            Profile::FiveNodes => {
                let loses_groups = seed.0.is_multiple_of(2);
                let mut plan = Self {
                    nodes: 5,
                    groups: 3,
                    replication_factor: 3,
                    checks_majority_liveness: loses_groups,
                    has_idempotent_requests: false,
                    has_lock_waiters: false,
                    ..self
                };
                if loses_groups {
                    plan.faults
                        .retain(|fault| ![Fault::Members, Fault::Replace, Fault::MoveSlots].contains(fault));
                    plan.faults.push(Fault::Kill);
                }
                plan
            }

            Profile::Leases => Self {
                faults: vec![Fault::Bridge, Fault::IsolateLeader, Fault::Pause, Fault::Kill],
                fault_interval_ns: 300 * MS,
                fault_duration_ns: 2500 * MS,
                ..three
            },

            Profile::Transfers => Self {
                faults: vec![Fault::LateResponses],
                timing_ms: [100, 300, 500],
                fault_interval_ns: 500 * MS,
                ..quick
            },

            Profile::LateTransfers => Self {
                faults: vec![Fault::LateTransfer],
                timing_ms: [100, 300, 500],
                pinned_readers: 9,
                fault_interval_ns: 500 * MS,
                ..quick
            },

            Profile::Elections => Self {
                faults: vec![Fault::IsolateLeader, Fault::Drift],
                clients: 33,
                pinned_readers: 9,
                fault_interval_ns: 700 * MS,
                fault_duration_ns: 4000 * MS,
                ..quick
            },

            Profile::Refusals => Self {
                faults: vec![Fault::RefuseLeader, Fault::Drift],
                clients: 33,
                pinned_readers: 9,
                fault_interval_ns: 700 * MS,
                fault_duration_ns: 3000 * MS,
                ..quick
            },

            Profile::Restarts => Self {
                faults: vec![Fault::ForgetfulVoter],
                clients: 33,
                pinned_readers: 9,
                fault_interval_ns: 2000 * MS,
                ..quick
            },

            Profile::MixedTimeouts => Self {
                faults: vec![Fault::IsolateLeader, Fault::RefuseLeader, Fault::Kill, Fault::Transfer],
                other_timing_ms: Some([30, 100, 300]),
                clients: 33,
                pinned_readers: 9,
                fault_interval_ns: 700 * MS,
                fault_duration_ns: 2000 * MS,
                ..quick
            },

            Profile::ChangedTimeouts => Self {
                faults: vec![Fault::ForgetfulVoter],
                other_timing_ms: Some([30, 100, 200]),
                clients: 33,
                pinned_readers: 9,
                fault_interval_ns: 2000 * MS,
                ..quick
            },

            Profile::PowerLoss => Self {
                faults: vec![Fault::PowerLossMany],
                timing_ms: [20, 100, 200],
                clients: 4,
                pause_ns: 40 * MS,
                fault_interval_ns: 400 * MS,
                fault_duration_ns: 100 * MS,
                link,
                ..three
            },

            Profile::Members => {
                let faults =
                    vec![Fault::Members, Fault::Members, Fault::Halves, Fault::IsolateLeader, Fault::Kill];
                Self { faults, fault_interval_ns: 600 * MS, ..calm }
            }

            Profile::Snapshots => {
                let faults = vec![Fault::Snapshot, Fault::Kill, Fault::KillMany];
                Self {
                    faults,
                    snapshot_log: 2 << 10,
                    snapshot_interval: 1,
                    fault_interval_ns: 600 * MS,
                    eviction_keys_max: 60,
                    ..calm
                }
            }

            Profile::Slots => Self {
                checks_removals: true,
                groups: 3,
                keys: 4,
                faults: vec![
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::Transfer,
                    Fault::Snapshot,
                    Fault::Kill,
                    // These two faults prolong the final step of a migration, until the source group finds
                    // it overdue and determines the outcome itself.
                    Fault::SlowLink,
                    Fault::Pause,
                ],
                fault_interval_ns: 200 * MS,
                ..calm
            },

            Profile::Versions => Self {
                checks_removals: true,
                raises_version: true,
                groups: 3,
                faults: vec![
                    Fault::Kill,
                    Fault::Kill,
                    Fault::Kill,
                    Fault::KillMany,
                    Fault::PowerLoss,
                    Fault::Pause,
                    Fault::IsolateLeader,
                    Fault::Snapshot,
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    // A lost node holds the version back until it is removed, which may not happen.
                    if seed.0 % 4 == 3 { Fault::Replace } else { Fault::Halves },
                ],
                fault_interval_ns: 600 * MS,
                fault_duration_ns: 200 * MS,
                ..calm
            },

            Profile::Namespaces => Self {
                changes_namespaces: true,
                nodes: if seed.0.is_multiple_of(2) { 5 } else { 3 },
                groups: 2,
                replication_factor: 3,
                clients: 2,
                txn_clients: calm.txn_clients.min(1),
                eviction_keys_max: 0,
                has_origin: false,
                pause_ns: 60 * MS,
                faults: vec![
                    Fault::Pause,
                    Fault::Pause,
                    Fault::Halves,
                    Fault::IsolateLeader,
                    Fault::SlowSync,
                    Fault::Kill,
                    Fault::MoveSlots,
                    Fault::Groups,
                    Fault::Groups,
                ],
                fault_interval_ns: 900 * MS,
                fault_duration_ns: 2500 * MS,
                ..calm
            },

            Profile::Origin => Self {
                has_origin: true,
                groups: 3,
                clients: 1,
                faults: vec![Fault::Transfer, Fault::MoveSlots, Fault::Kill, Fault::Pause, Fault::Snapshot],
                fault_interval_ns: 600 * MS,
                fault_duration_ns: 600 * MS,
                ..three
            },

            // The writes of other clients sync the log, and other faults interfere with the rare
            // `LonelyLeader` fault. Some seeds therefore run with neither.
            Profile::SemiSync if self.txn_clients == 0 => Self {
                durability: DurabilityMode::SemiSync,
                faults: vec![Fault::LonelyLeader],
                timing_ms: [20, 100, 200],
                ttl_ms: 4000,
                pause_ns: 20 * MS,
                fault_interval_ns: 2000 * MS,
                link,
                ..three
            },

            Profile::SemiSync => {
                // A permanently lost disk would be one more replica that forgets entries.
                let generated = calm.faults.iter().copied().filter(|fault| *fault != Fault::Replace);
                let always = [Fault::PowerLoss, Fault::PowerLossMany, Fault::KillMany, Fault::LonelyLeader];
                Self {
                    durability: DurabilityMode::SemiSync,
                    faults: generated.chain(always).collect(),
                    // Pipelines keep their order only in `sync` namespaces.
                    pipeline_percent: 0,
                    ..calm
                }
            }

            Profile::Blackout => Self {
                durability: DurabilityMode::Blackout,
                faults: vec![
                    Fault::PowerLossMany,
                    Fault::PowerLossMany,
                    Fault::LateSurvivor,
                    Fault::Snapshot,
                ],
                nodes: self.nodes,
                replication_factor: self.replication_factor,
                // There are few clients, because each of their `sync` writes also syncs all earlier writes,
                // which can then no longer be lost.
                clients: self.txn_clients,
                pause_ns: 800 * MS,
                fault_interval_ns: 1500 * MS,
                fault_duration_ns: 600 * MS,
                // A surviving leader stays isolated for a long time.
                fault_phase_ns: 2 * self.fault_phase_ns,
                link,
                ..three
            },

            Profile::Async => Self {
                durability: DurabilityMode::Async,
                faults: match self.faults.contains(&Fault::MoveSlots) {
                    true => vec![Fault::Transfer, Fault::MoveSlots],
                    false => vec![Fault::Transfer, Fault::Kill, Fault::IsolateLeader, Fault::Pause],
                },
                groups: 2,
                clients: self.txn_clients,
                pause_ns: 400 * MS,
                fault_interval_ns: 600 * MS,
                link,
                ..three
            },

            Profile::Failover => Self {
                faults: vec![Fault::IsolateLeader, Fault::RefuseLeader, Fault::Pause, Fault::Kill],
                groups: self.groups,
                txn_clients: self.txn_clients,
                keys: 4,
                pause_ns: 20 * MS,
                fault_interval_ns: 3000 * MS,
                fault_duration_ns: 4000 * MS,
                ..three
            },

            Profile::Retries => Self {
                faults: vec![Fault::LostReplies, Fault::LostReplies, Fault::LostReplies, Fault::MoveSlots],
                timing_ms: [20, 100, 200],
                groups: 3,
                clients: 16,
                txn_clients: self.txn_clients,
                keys: 4,
                pause_ns: 30 * MS,
                fault_interval_ns: 200 * MS,
                link,
                ..three
            },

            Profile::Idempotency => {
                let flushes_all = seed.stream("flushes all").random_bool(0.4);
                let mut plan = Self {
                    has_idempotent_requests: true,
                    flushes_all,
                    faults: vec![
                        Fault::MoveSlots,
                        Fault::MoveSlots,
                        Fault::MoveSlots,
                        Fault::ClockJump,
                        Fault::ClockJump,
                        Fault::Pause,
                        Fault::Kill,
                        // This fault is needed because a wall clock moves the time of a group only after an
                        // outage.
                        Fault::KillMany,
                        Fault::WrongClockOutage,
                        Fault::IsolateLeader,
                        Fault::SlowLink,
                        Fault::Transfer,
                        Fault::Snapshot,
                    ],
                    timing_ms: [20, 100, 200],
                    nodes: self.nodes,
                    groups: 3,
                    clients: u64::from(!flushes_all),
                    pause_ns: 60 * MS,
                    snapshot_log: 16 << 10,
                    fault_interval_ns: 400 * MS,
                    fault_duration_ns: self.fault_duration_ns.min(2000 * MS),
                    link,
                    ..three
                };
                if seed.stream("boot clock jumps").random_bool(0.3) {
                    plan.faults.push(Fault::BootClockJump);
                }
                plan
            }

            // Without failed nodes and links, the progress of the waiters is checked between the faults too.
            Profile::Locks if seed.0.is_multiple_of(3) => Self {
                faults: vec![Fault::MoveSlots, Fault::MoveSlots, Fault::Transfer],
                fault_interval_ns: 1500 * MS,
                ..waiters
            },

            Profile::Locks => Self {
                faults: vec![
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::Transfer,
                    Fault::Kill,
                    Fault::Pause,
                    Fault::IsolateLeader,
                    Fault::SlowLink,
                    Fault::Reset,
                ],
                fault_interval_ns: self.fault_interval_ns.max(600 * MS),
                ..waiters
            },

            Profile::Pipelines => Self {
                faults: vec![
                    Fault::SlowLink,
                    Fault::MoveSlots,
                    Fault::Transfer,
                    Fault::Kill,
                    Fault::Pause,
                    Fault::IsolateLeader,
                ],
                groups: self.groups,
                clients: 1,
                txn_clients: 8,
                pipeline_percent: 80,
                keys: 3,
                fault_interval_ns: 600 * MS,
                fault_duration_ns: 1000 * MS,
                ..three
            },

            // A slow link delays a follower's entries and read index responses while the others commit
            // writes.
            Profile::FollowerReads => Self {
                faults: vec![
                    Fault::SlowLink,
                    Fault::SlowLink,
                    Fault::Bridge,
                    Fault::IsolateLeader,
                    Fault::Pause,
                    Fault::MoveSlots,
                    Fault::Transfer,
                ],
                nodes: self.nodes,
                groups: self.groups,
                replication_factor: self.replication_factor,
                clients: 2 * self.nodes + 6,
                pinned_readers: 2 * self.nodes,
                pinned_reads: Consistency::Linearizable,
                txn_clients: 2,
                pipeline_percent: 50,
                pause_ns: 10 * MS,
                fault_interval_ns: 400 * MS,
                fault_duration_ns: 1200 * MS,
                ..three
            },

            Profile::Chunks => Self {
                faults: vec![
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::Kill,
                    Fault::PowerLoss,
                    Fault::IsolateLeader,
                    Fault::Transfer,
                    Fault::Snapshot,
                ],
                chunk_bytes: 64,
                large_value_clients: 4,
                checks_staged_leaks: true,
                timing_ms: [20, 100, 200],
                groups: 3,
                clients: 1,
                keys: 2,
                pause_ns: 60 * MS,
                snapshot_log: 8 << 10,
                fault_interval_ns: 400 * MS,
                fault_duration_ns: 600 * MS,
                link,
                ..three
            },

            Profile::Liveness => Self {
                checks_majority_liveness: true,
                faults: vec![Fault::Transfer, Fault::Kill, Fault::Pause, Fault::OneWay, Fault::Bridge],
                nodes: self.nodes,
                groups: self.groups,
                replication_factor: self.replication_factor,
                clients: 3,
                txn_clients: self.txn_clients,
                pause_ns: 60 * MS,
                fault_interval_ns: 3000 * MS,
                ..three
            },

            Profile::Outages => Self {
                faults: vec![Fault::Outage],
                groups: self.groups,
                clients: 18,
                keys: 4,
                pause_ns: 40 * MS,
                ttl_ms: 1000,
                fault_interval_ns: 1500 * MS,
                ..three
            },

            Profile::Idle => Self {
                faults: calm.faults.iter().copied().filter(|fault| *fault != Fault::MoveSlots).collect(),
                clients: 3,
                txn_clients: 0,
                eviction_keys_max: 0,
                has_origin: false,
                pause_ns: 1500 * MS,
                ..calm
            },

            Profile::Commits => Self {
                checks_commits: true,
                groups: 3,
                clients: 0,
                txn_clients: 5,
                pipeline_percent: 20,
                keys: 3,
                pause_ns: 30 * MS,
                faults: vec![
                    Fault::Kill,
                    Fault::Kill,
                    Fault::Pause,
                    Fault::IsolateLeader,
                    Fault::SlowLink,
                    Fault::MoveSlots,
                    Fault::Transfer,
                ],
                timing_ms: [20, 100, 200],
                snapshot_log: 16 << 10,
                fault_interval_ns: 400 * MS,
                fault_duration_ns: 1200 * MS,
                link,
                ..three
            },

            Profile::Transactions => Self {
                groups: 3,
                clients: 2,
                txn_clients: 12,
                pipeline_percent: 0,
                keys: 2,
                faults: vec![Fault::Kill, Fault::Pause, Fault::IsolateLeader, Fault::Snapshot],
                snapshot_log: 2 << 10,
                fault_interval_ns: 600 * MS,
                fault_duration_ns: 1200 * MS,
                link,
                ..three
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_preserves_unrelated_settings() {
        let generated = Plan::generate(Seed(3), None);
        assert_eq!(generated.clone().with_profile(Profile::All, Seed(3)), generated);
        let narrow = [
            Profile::Leases,
            Profile::Transfers,
            Profile::LateTransfers,
            Profile::Elections,
            Profile::Refusals,
            Profile::Slots,
            Profile::Origin,
            Profile::Restarts,
            Profile::PowerLoss,
            Profile::Members,
            Profile::Snapshots,
            Profile::Idle,
            Profile::Transactions,
            Profile::Commits,
            Profile::Failover,
            Profile::Retries,
            Profile::Idempotency,
            Profile::Locks,
            Profile::Pipelines,
            Profile::FollowerReads,
            Profile::Chunks,
            Profile::Liveness,
        ];
        for profile in narrow {
            let restricted = generated.clone().with_profile(profile, Seed(3));
            assert_eq!(
                (restricted.fault_phase_ns, restricted.ttl_ms),
                (generated.fault_phase_ns, generated.ttl_ms)
            );
            assert_ne!(restricted, generated);
        }
    }
}
