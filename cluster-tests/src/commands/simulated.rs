//! The subcommands that run simulated clusters. A seed determines a *plan*: the cluster, its clients and
//! its faults. A *profile* restricts the plan to the conditions that provoke one class of bugs. A *mutant*
//! is a deliberate bug, which the simulator must detect.

use std::io::Write;
use std::path::PathBuf;

use anyhow::anyhow;
use quorate_checker::{edn, history};
use quorate_sim::profiles::Profile;
use quorate_sim::seed_sweep::Sweep;
use quorate_sim::{self, seed_sweep};

/// Simulations.
#[derive(Debug, clap::Args)]
pub(crate) struct Sim {
    /// Run this one seed.
    #[arg(long, required_unless_present = "seeds", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run a half-open range of seeds, such as 0..100.
    #[arg(long, value_parser = range)]
    seeds: Option<std::ops::Range<u64>>,
    /// How long faults are injected per run, in simulated seconds. Default: derived from the seed.
    #[arg(long)]
    seconds: Option<u64>,
    /// Restrict the generated plans to one profile.
    #[arg(long, value_enum, default_value_t)]
    profile: Profile,
    /// Print a trace of all events.
    #[arg(long, conflicts_with = "seeds")]
    trace: bool,
    /// Print the result as one line of JSON.
    #[arg(long, conflicts_with_all = ["seeds", "trace"])]
    json: bool,
    /// Number of simulations to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Record progress in this file, and resume from it.
    #[arg(long)]
    resume: Option<PathBuf>,
    /// Directory for the histories of failed seeds. Default: the temporary directory.
    #[arg(long)]
    keep: Option<PathBuf>,
}

impl Sim {
    /// Runs the simulations and returns whether all passed.
    pub(crate) fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        let options =
            quorate_sim::Options { seconds: self.seconds, profile: self.profile, print: self.trace };
        let keep = self.keep.unwrap_or_else(std::env::temp_dir);

        if let Some(seed) = self.seed {
            let outcome = quorate_sim::run(seed, &options);
            let passed = outcome.violation.is_none();
            if !passed {
                std::fs::create_dir_all(&keep)?;
                history::write(&quorate_sim::history_path(seed, &keep), &outcome.history)?;
                let transactions = edn::transactions_to_text(&outcome.transactions);
                std::fs::write(quorate_sim::transactions_path(seed, &keep), transactions)?;
            }

            if self.json {
                writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
                return Ok(passed);
            }

            let quorate_sim::Outcome { trace_hash, simulated_s, failover, ref history, .. } = outcome;
            let operations = history.len();
            writeln!(
                out,
                "seed {seed}: {simulated_s:.3} simulated s, {operations} operations, {failover}, trace {trace_hash:016x}"
            )?;
            seed_sweep::report(&outcome, &options, &keep, out)?;
            return Ok(passed);
        }

        let seeds = self.seeds.unwrap_or_default();
        let binary = std::env::current_exe()?;
        let sweep = Sweep { binary, seeds, jobs: self.jobs, resume: self.resume, keep, options };
        let summary = sweep.run(out)?;
        writeln!(out, "{summary}")?;
        Ok(summary.failed.is_empty())
    }
}

/// Mutation testing: checks that the simulator detects seeded bugs.
#[cfg(feature = "mutants")]
#[derive(Debug, clap::Args)]
pub(crate) struct Mutants {
    /// The mutants to run, by name or number. Default: all.
    mutants: Vec<quorate_primitives::mutants::Mutant>,
    /// Maximum number of seeds per mutant. Default: the mutant's own limit.
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// How long faults are injected per run, in simulated seconds. Default: derived from the seed.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of simulations to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

#[cfg(feature = "mutants")]
impl Mutants {
    /// Runs the mutants and returns whether each was caught within its seed limit.
    pub(crate) fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        let Self { mutants, seeds, first, seconds, jobs } = self;
        let binary = std::env::current_exe()?;
        let histories = tempfile::tempdir()?;
        let keep = histories.path().to_owned();
        quorate_sim::mutants::MutationTest { binary, keep, mutants, seeds, first, seconds, jobs }.run(out)
    }
}

fn range(text: &str) -> anyhow::Result<std::ops::Range<u64>> {
    let bounds =
        text.split_once("..").and_then(|(first, end)| Some((first.parse().ok()?, end.parse().ok()?)));
    let (first, end) = bounds.ok_or_else(|| anyhow!("`{text}` is not a range like 0..100"))?;
    Ok(first..end)
}
