//! The crash test's plan. The test consists of rounds, each of which crashes some nodes (the victims) and
//! restarts them. Each round is derived from the seed, so a test can be reproduced.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::cluster::Storage;
use crate::disk::{Call, PowerLoss};

/// Multiplier that derives a seed for each round.
pub(super) const SEED_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
/// Maximum number of acknowledged writes before a round's fault.
const WRITES_MAX: u64 = 150;
/// Maximum pause between those writes and the fault, in ms.
const PAUSE_MS_MAX: u64 = 60;
/// One round in this many kills all nodes again during the restart.
const AGAIN_ONE_IN: u32 = 3;
/// Maximum delay of that second crash after the restart, in ms. It hits recovery, the elections or the first
/// writes.
const AGAIN_MS_MAX: u64 = 2000;
/// Maximum number of disk calls that succeed before the disk fails.
const GOOD_CALLS_MAX: u64 = 200;

/// What happens to a round's victims, as named on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FaultKind {
    /// kill -9.
    Kill,
    /// kill -9 and power loss: all unsynced data is lost.
    Power,
    /// kill -9 and power loss: a random part of the unsynced data survives.
    Torn,
    /// Writes or syncs on one node's disk fail with EIO until the node stops, followed by power loss.
    Eio,
}

impl FaultKind {
    /// The faults possible with ordinary directories.
    pub const PLAIN: [Self; 1] = [Self::Kill];
    /// The faults possible with fault-injecting disks.
    pub const FAULTY: [Self; 4] = [Self::Kill, Self::Power, Self::Torn, Self::Eio];
}

/// The parameters of a crash test.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Number of rounds.
    pub rounds: u64,
    /// The random seed.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// The faults to choose from.
    pub faults: Vec<FaultKind>,
    /// Whether the namespace uses `semi-sync` replication, which may lose writes if a majority loses power.
    /// The rounds then cut the power only to a minority, and a final phase cuts it to all nodes.
    pub semi_sync: bool,
    /// The storage that nodes use.
    pub storage: Storage,
    /// Where to keep the cluster's directory on failure.
    pub keep: Option<PathBuf>,
}

/// What happens to the victims. With `Error`, the disk fails every call of the kind `call` with EIO, once
/// `after` of them have succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Power(PowerLoss),
    Error { call: Call, after: u64 },
}

impl Fault {
    pub(super) fn power(self) -> Option<PowerLoss> {
        match self {
            Self::Kill => None,
            Self::Power(how) => Some(how),
            Self::Error { .. } => Some(PowerLoss::Dropped),
        }
    }
}

/// One round.
#[derive(Debug)]
pub(super) struct CrashRound {
    pub(super) fault: Fault,
    pub(super) victims: Vec<u64>,
    /// The number of acknowledged writes to wait for before the fault.
    pub(super) after_writes: u64,
    /// The pause between those writes and the fault.
    pub(super) after: Duration,
    /// If set, all nodes crash again this long after the victims restart.
    pub(super) again: Option<Duration>,
}

impl fmt::Display for CrashRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fault = match self.fault {
            Fault::Kill => "kill",
            Fault::Power(PowerLoss::Dropped) => "power",
            Fault::Power(PowerLoss::Torn) => "torn",
            Fault::Error { .. } => "eio",
        };
        write!(f, "{fault} {:?}{}", self.victims, if self.again.is_some() { " + all" } else { "" })
    }
}

impl Plan {
    /// The command that runs the same plan.
    pub fn command(&self) -> String {
        let faults: Vec<String> = self.faults.iter().map(|kind| format!("{kind:?}").to_lowercase()).collect();
        let disk = if self.storage == Storage::Plain { "plain" } else { "faulty" };
        let semi_sync = if self.semi_sync { " --semi-sync" } else { "" };
        format!(
            "cargo run -p cluster-tests -- crash --rounds {} --seed {} --nodes {} --faults {} --disk {disk}{semi_sync}",
            self.rounds,
            self.seed,
            self.nodes,
            faults.join(",")
        )
    }

    /// Samples a round.
    pub(super) fn sample_round(&self, ids: &[u64], random: &mut StdRng) -> CrashRound {
        let kind = *self.faults.choose(random).unwrap_or(&FaultKind::Kill);
        let fault = match kind {
            FaultKind::Kill => Fault::Kill,
            FaultKind::Power => Fault::Power(PowerLoss::Dropped),
            FaultKind::Torn => Fault::Power(PowerLoss::Torn),
            FaultKind::Eio => {
                let call = if random.random() { Call::Write } else { Call::Sync };
                Fault::Error { call, after: random.random_range(0..GOOD_CALLS_MAX) }
            }
        };

        let majority = ids.len() / 2 + 1;
        let count = match (kind, random.random_range(0..3)) {
            // Only one disk may fail. Without a majority nothing is written, so a second disk might never
            // receive the call that should fail.
            (FaultKind::Eio, _) | (_, 0) => 1,
            (FaultKind::Power | FaultKind::Torn, _) if self.semi_sync => ids.len() - majority,
            (_, 1) => majority,
            _ => ids.len(),
        };
        let mut victims = ids.to_vec();
        victims.shuffle(random);
        victims.truncate(count);

        let millis = |random: &mut StdRng, max| Duration::from_millis(random.random_range(0..max));
        CrashRound {
            fault,
            victims,
            after_writes: random.random_range(1..WRITES_MAX),
            after: millis(random, PAUSE_MS_MAX),
            again: random.random_ratio(1, AGAIN_ONE_IN).then(|| millis(random, AGAIN_MS_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn rounds_are_deterministic_and_cover_all_faults() {
        let plan = Plan {
            rounds: 1,
            seed: 1,
            nodes: 3,
            faults: FaultKind::FAULTY.to_vec(),
            storage: Storage::Faulty { seed: 1 },
            semi_sync: false,
            keep: None,
        };
        let sample = |seed| plan.sample_round(&[1, 2, 3], &mut StdRng::seed_from_u64(seed)).to_string();
        assert_eq!(sample(5), sample(5));
        let all: Vec<String> = (0..200).map(sample).collect();
        for fragment in ["kill [", "power [", "torn [", "eio [", "[1]", "[2, 3]", "[3, 2, 1]", " + all"] {
            assert!(all.iter().any(|round| round.contains(fragment)), "no {fragment}");
        }
        assert!(plan.command().ends_with("--seed 1 --nodes 3 --faults kill,power,torn,eio --disk faulty"));
    }
}
