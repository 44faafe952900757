//! The nemesis: a test that injects overlapping process, network, disk, clock and membership faults at
//! random, while clients record a history of their operations.
//!
//! The test consists of rounds. Each round has its own seed and its own cluster, in a
//! [`crate::netns::Network`] and on fault-injecting disks. Faults are injected for the round's duration
//! ([`plan`]) and then healed. The cluster must then recover within a time limit, the history must pass the
//! checker, the replicas must be identical, clients that watch all keys must have a correct copy of them,
//! and no Raft vote may have gone backwards. A seed always gives the same plan, whatever its faults did;
//! only the choice of the affected nodes depends on the current leaders.

mod admin_operations;
mod cpu_starvation;
mod failover;
pub mod fault_log;
mod faults;
mod heal;
mod near_cache;
mod node_replacement;
pub mod plan;
mod readers;
pub mod readiness;
pub mod results;
mod round;
mod scheduler;
mod undo;
pub mod verify;
mod watchers;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use tokio::time::Instant;

use self::plan::{Kind, Plan, round_seed};
use self::results::{ResultLog, RoundRecord, Totals};
use crate::cluster::clocks;
use crate::{disk, netns};

/// Stop after this many failed rounds: something is broken, and the directory that is kept for each is
/// large.
const FAILED_MAX: u64 = 5;

/// When to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// After this many rounds.
    Rounds(u64),
    /// After the first round that ends this long after the start.
    Elapsed(Duration),
}

/// The parameters of a series of nemesis rounds.
#[derive(Debug, Clone)]
pub struct NemesisOptions {
    /// The random seed.
    pub seed: u64,
    /// When to stop.
    pub until: Until,
    /// How long faults are injected in each round.
    pub duration: Duration,
    /// The kinds of faults to inject.
    pub kinds: Vec<Kind>,
    /// The initial number of nodes; `None` means that the seed decides.
    pub nodes: Option<u64>,
    /// Where to keep the histories and faults of all rounds, including passing ones, if anywhere.
    pub out: Option<PathBuf>,
    /// Where to keep the directories of failed rounds; `None` means the temporary directory.
    pub keep: Option<PathBuf>,
    /// A file that lists the rounds already run. Each new round is appended to it.
    pub resume: Option<PathBuf>,
    /// Whether a write that times out despite a working majority is a violation. An overloaded machine causes
    /// such timeouts too.
    pub limits_latency: bool,
}

/// Checks whether this machine can run nemesis rounds.
///
/// # Errors
/// As for [`netns::available`] and [`disk::available`].
pub fn available() -> anyhow::Result<()> {
    netns::available()?;
    disk::available()
}

/// Every kind of fault that can be produced here. Jumps of the wall clock need libfaketime.
pub fn kinds() -> Vec<Kind> {
    let all = Kind::value_variants().iter().copied();
    all.filter(|kind| *kind != Kind::Wall || clocks::fake_time().is_some()).collect()
}

/// Runs rounds, printing one line for each and the totals at the end. Returns whether all passed.
///
/// # Errors
/// The results file is unusable or belongs to another seed, or printing fails. A failed round is not an
/// error.
pub async fn run(options: &NemesisOptions, out: &mut impl Write) -> anyhow::Result<bool> {
    let started = Instant::now();
    let results = ResultLog::open(options.resume.as_deref(), options.seed)?;
    let mut totals = Totals::default();
    for entry in results.earlier().iter() {
        totals.add(entry);
    }

    let first = results.next_round();
    let mut failed = 0;
    for round in first.. {
        let over = match options.until {
            Until::Rounds(count) => round - first >= count,
            Until::Elapsed(time) => started.elapsed() >= time,
        };
        if over || failed >= FAILED_MAX {
            break;
        }

        let plan =
            Plan::generate(round_seed(options.seed, round), options.duration, &options.kinds, options.nodes);
        let entry = round::run(&plan, options, round).await;

        writeln!(out, "{entry}").context("print a round")?;
        out.flush()?;
        if !entry.is_ok() {
            failed += 1;
            writeln!(out, "  to reproduce: {}", command(&plan, options))?;
        }

        results.append(&entry)?;
        totals.add(&entry);
    }

    write!(out, "{totals}")?;
    Ok(failed == 0)
}

/// The command that runs a round's plan again.
pub fn command(plan: &Plan, options: &NemesisOptions) -> String {
    let kinds: Vec<String> = options.kinds.iter().map(|kind| kind.name()).collect();
    let seed = plan.seed;
    let seconds = plan.duration.as_secs();
    format!(
        "cargo run --release -p cluster-tests -- nemesis --rounds 1 --seed {seed} --seconds {seconds} --nodes {} --faults {}",
        plan.nodes,
        kinds.join(",")
    )
}

/// Runs a single round, on a machine that may be busy.
///
/// # Errors
/// The round fails. The message describes the failure, and has the command that reproduces it.
pub async fn run_one(seed: u64, duration: Duration) -> anyhow::Result<RoundRecord> {
    let options = NemesisOptions {
        seed,
        until: Until::Rounds(1),
        duration,
        kinds: kinds(),
        nodes: None,
        out: None,
        keep: None,
        resume: None,
        limits_latency: false,
    };
    let plan = Plan::generate(seed, duration, &options.kinds, options.nodes);
    let entry = round::run(&plan, &options, 0).await;
    anyhow::ensure!(entry.is_ok(), "{entry}\nto reproduce: {}", command(&plan, &options));
    Ok(entry)
}
