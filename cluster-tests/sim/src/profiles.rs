//! Plans narrowed to one part of what can happen, for faults that need a rare order of rare events: a swarm finds them too,
//! in many more seeds.

use clap::ValueEnum;

use crate::clock::MS;
use crate::net::Link;
use crate::plan::{Fault, Plan, Risk};

/// What a simulation is narrowed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Focus {
    /// Nothing: the plan stays as it was drawn.
    #[default]
    All,
    /// Three voters of one group. Cables are cut pair by pair, leaders are isolated and processes stopped, mostly for longer
    /// than an election takes, and processes are killed; many clients at few keys.
    Leases,
    /// Leaders that hand over while answers reach them late; many clients at few keys.
    Handovers,
    /// Leaders that are cut off while the others elect as soon as they may, on clocks that drift as far as they may.
    Gaps,
    /// Leaders that live, and of which the others are told that nobody listens there any more.
    Refusals,
    /// Voters that are back at once, with a leader cut off and a candidate waiting.
    Restarts,
    /// Members that come and go, on cables that break.
    Members,
    /// Snapshots as often as can be, and restarts from them.
    Snapshots,
    /// Groups that rest between requests, while nodes and cables fail and leaders move.
    Rest,
    /// Transactions over three groups at few keys, while their leaders come and go and take snapshots.
    Transactions,
    /// Slots that go from group to group all the time, while leaders come and go.
    Slots,
    /// A database behind the cache, while leaders come and go and slots move.
    Origin,
    /// Everything is `semi-sync`. Beside the faults that were drawn, minorities lose power and any processes are killed.
    SemiSync,
    /// Majorities lose power under a `semi-sync` namespace, beside one that is `sync`.
    Blackout,
    /// Leaders of an `async` namespace die or are cut off; in some seeds they only hand over.
    Async,
}

impl Focus {
    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Leases => "leases",
            Self::Handovers => "handovers",
            Self::Gaps => "gaps",
            Self::Refusals => "refusals",
            Self::Restarts => "restarts",
            Self::Members => "members",
            Self::Snapshots => "snapshots",
            Self::Rest => "rest",
            Self::Transactions => "transactions",
            Self::Slots => "slots",
            Self::Origin => "origin",
            Self::SemiSync => "semi-sync",
            Self::Blackout => "blackout",
            Self::Async => "async",
        }
    }
}

impl Plan {
    /// This plan, narrowed.
    pub(crate) fn focused(self, focus: Focus) -> Self {
        let calm = Self { rough_start: false, ..self.clone() };
        let three = Self {
            crowd_keys_max: 0,
            has_origin: false,
            txn_clients: 0,
            nodes: 3,
            groups: 1,
            replication: 3,
            timing_ms: [50, 250, 500],
            sync_ns: (MS / 10, MS),
            snapshot_log: 64 << 20,
            clients: 8,
            keys: 1,
            pause_ns: 5 * MS,
            ..calm.clone()
        };
        // Elections may come soon after a lease is over, and a lease is long beside a restart or a connection.
        let link = Link { latency_ns: MS / 10, jitter_ns: 0, ..Link::default() };
        let quick = Self { timing_ms: [60, 200, 1000], clients: 24, link, ..three.clone() };
        match focus {
            Focus::All => self,
            Focus::Leases => Self {
                faults: vec![Fault::Bridge, Fault::IsolateLeader, Fault::Pause, Fault::Kill],
                gap_ns: 300 * MS,
                lasts_ns: 2500 * MS,
                ..three
            },
            Focus::Handovers => Self {
                faults: vec![Fault::LateAnswers],
                timing_ms: [50, 250, 500],
                gap_ns: 500 * MS,
                ..quick
            },
            Focus::Gaps => Self {
                faults: vec![Fault::IsolateLeader, Fault::Drift],
                clients: 33,
                lease_readers: 9,
                gap_ns: 700 * MS,
                lasts_ns: 4000 * MS,
                ..quick
            },
            Focus::Refusals => Self {
                faults: vec![Fault::RefuseLeader, Fault::Drift],
                clients: 33,
                lease_readers: 9,
                gap_ns: 700 * MS,
                lasts_ns: 3000 * MS,
                ..quick
            },
            Focus::Restarts => Self { faults: vec![Fault::ForgetfulVoter], gap_ns: 2000 * MS, ..quick },
            Focus::Members => {
                let faults =
                    vec![Fault::Members, Fault::Members, Fault::Halves, Fault::IsolateLeader, Fault::Kill];
                Self { faults, gap_ns: 600 * MS, ..calm }
            }
            Focus::Snapshots => {
                let faults = vec![Fault::Snapshot, Fault::Kill, Fault::KillMany];
                Self {
                    faults,
                    snapshot_log: 2 << 10,
                    snapshot_interval: 1,
                    gap_ns: 600 * MS,
                    crowd_keys_max: 60,
                    ..calm
                }
            }
            Focus::Slots => Self {
                groups: 3,
                keys: 4,
                faults: vec![
                    Fault::MoveSlots,
                    Fault::MoveSlots,
                    Fault::Transfer,
                    Fault::Snapshot,
                    Fault::Kill,
                ],
                gap_ns: 200 * MS,
                ..calm
            },
            Focus::Origin => Self {
                has_origin: true,
                groups: 3,
                clients: 1,
                faults: vec![Fault::Transfer, Fault::MoveSlots, Fault::Kill, Fault::Pause, Fault::Snapshot],
                gap_ns: 600 * MS,
                lasts_ns: 600 * MS,
                ..three
            },
            // Other writes sync the log, and other faults disturb this rare one. So some seeds do without.
            Focus::SemiSync if self.txn_clients == 0 => Self {
                risk: Risk::SemiSync,
                faults: vec![Fault::LonelyLeader],
                timing_ms: [20, 100, 200],
                ttl_ms: 4000,
                pause_ns: 20 * MS,
                gap_ns: 2000 * MS,
                link,
                ..three
            },
            Focus::SemiSync => {
                // A disk that is lost for good would be one more that forgets.
                let drawn = calm.faults.iter().copied().filter(|fault| *fault != Fault::Replace);
                let always = [Fault::PowerLoss, Fault::PowerLossMany, Fault::KillMany, Fault::LonelyLeader];
                Self { risk: Risk::SemiSync, faults: drawn.chain(always).collect(), ..calm }
            }
            Focus::Blackout => Self {
                risk: Risk::Blackout,
                faults: vec![
                    Fault::PowerLossMany,
                    Fault::PowerLossMany,
                    Fault::LateSurvivor,
                    Fault::Snapshot,
                ],
                nodes: self.nodes,
                replication: self.replication,
                // Each of their writes syncs what came before it.
                clients: self.txn_clients,
                pause_ns: 800 * MS,
                gap_ns: 1500 * MS,
                lasts_ns: 600 * MS,
                // A survivor is away for long.
                faults_ns: 2 * self.faults_ns,
                link,
                ..three
            },
            Focus::Async => Self {
                risk: Risk::Async,
                faults: match self.faults.contains(&Fault::MoveSlots) {
                    true => vec![Fault::Transfer, Fault::MoveSlots],
                    false => vec![Fault::Transfer, Fault::Kill, Fault::IsolateLeader, Fault::Pause],
                },
                groups: 2,
                clients: self.txn_clients,
                pause_ns: 400 * MS,
                gap_ns: 600 * MS,
                link,
                ..three
            },
            Focus::Rest => Self {
                faults: calm.faults.iter().copied().filter(|fault| *fault != Fault::MoveSlots).collect(),
                rest_after_ms: 20,
                clients: 3,
                txn_clients: 0,
                crowd_keys_max: 0,
                has_origin: false,
                pause_ns: 1500 * MS,
                ..calm
            },
            Focus::Transactions => Self {
                groups: 3,
                clients: 2,
                txn_clients: 12,
                keys: 2,
                faults: vec![Fault::Kill, Fault::Pause, Fault::IsolateLeader, Fault::Snapshot],
                snapshot_log: 2 << 10,
                gap_ns: 600 * MS,
                lasts_ns: 1200 * MS,
                link,
                ..three
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::seed::Seed;
    use super::*;

    #[test]
    fn a_focus_keeps_what_it_does_not_narrow() {
        let drawn = Plan::draw(Seed(3), None);
        assert_eq!(drawn.clone().focused(Focus::All), drawn);
        let narrow = [
            Focus::Leases,
            Focus::Handovers,
            Focus::Gaps,
            Focus::Refusals,
            Focus::Slots,
            Focus::Origin,
            Focus::Restarts,
            Focus::Members,
            Focus::Snapshots,
            Focus::Rest,
            Focus::Transactions,
        ];
        for focus in narrow {
            let focused = drawn.clone().focused(focus);
            assert_eq!((focused.faults_ns, focused.ttl_ms), (drawn.faults_ns, drawn.ttl_ms));
            assert_ne!(focused, drawn);
        }
    }
}
