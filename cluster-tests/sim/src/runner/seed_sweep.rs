//! Runs a range of simulation seeds in parallel and summarises the results.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_checker::failover::Coverage;

use super::subprocess::{history_path, run_in_subprocess, transactions_path};
use crate::outcome::{Options, Outcome};

/// How often progress is printed.
const PROGRESS: Duration = Duration::from_secs(30);

/// The parameters of a seed sweep.
#[derive(Debug, Clone)]
pub struct Sweep {
    /// The `cluster-tests` binary, which is run once per seed.
    pub binary: PathBuf,
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// The number of seeds to run in parallel.
    pub jobs: usize,
    /// A file that records finished seeds, so that an interrupted sweep can resume.
    pub resume: Option<PathBuf>,
    /// Where histories of failed seeds go.
    pub keep: PathBuf,
    /// The options for every simulation.
    pub options: Options,
}

/// The results of a sweep.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Summary {
    /// The number of seeds run in this invocation.
    pub seeds: u64,
    /// Their total simulated time, in seconds.
    pub simulated_s: f64,
    /// The elapsed real time, in seconds.
    pub real_s: f64,
    /// The seeds that failed, including those recorded in the resume file.
    pub failed: Vec<u64>,
    /// How many writes were covered by the check that a leader change causes no errors while a majority
    /// works.
    pub failover: Coverage,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let real_s = self.real_s.max(0.001);
        write!(
            f,
            "{} seeds in {:.0} s: {:.0} seeds/hour, {:.1} simulated seconds per second; {}; {} failed",
            self.seeds,
            self.real_s,
            self.seeds as f64 * 3600.0 / real_s,
            self.simulated_s / real_s,
            self.failover,
            self.failed.len()
        )
    }
}

impl Sweep {
    /// Runs all unfinished seeds and reports each failure to `out`.
    ///
    /// # Errors
    /// If a file could not be read or written. A failing seed is not an error; it is listed in the summary.
    pub fn run(&self, out: &mut impl Write) -> anyhow::Result<Summary> {
        let (done, failed) = self.done()?;
        let mut summary = Summary { failed, ..Summary::default() };
        let left: Vec<u64> = self.seeds.clone().filter(|seed| !done.contains(seed)).collect();
        let started = Instant::now();
        let mut last_progress = Instant::now();

        let queue = Mutex::new(left.into_iter());
        let (sender, outcomes) = mpsc::channel();
        std::thread::scope(|scope| -> anyhow::Result<()> {
            for _ in 0..self.jobs.max(1) {
                let sender = sender.clone();
                let queue = &queue;
                scope.spawn(move || {
                    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
                    while let Some(seed) = next() {
                        // After an error the receiver is gone, which stops this worker.
                        let outcome = run_in_subprocess(&self.binary, seed, &self.options, &self.keep);
                        if sender.send(outcome).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);

            for outcome in outcomes {
                let outcome = outcome?;
                summary.real_s = started.elapsed().as_secs_f64();
                self.record(&outcome, &mut summary, out)?;
                if last_progress.elapsed() >= PROGRESS {
                    last_progress = Instant::now();
                    writeln!(out, "{summary}")?;
                }
            }
            Ok(())
        })?;

        summary.failed.sort_unstable();
        Ok(summary)
    }

    fn record(&self, outcome: &Outcome, summary: &mut Summary, out: &mut impl Write) -> anyhow::Result<()> {
        summary.seeds += 1;
        summary.simulated_s += outcome.simulated_s;
        summary.failover += outcome.failover;
        if outcome.violation.is_some() {
            summary.failed.push(outcome.seed);
            report(outcome, &self.options, &self.keep, out)?;
        }
        if let Some(path) = &self.resume {
            let file = OpenOptions::new().create(true).append(true).open(path);
            let mut file = file.with_context(|| format!("opening {}", path.display()))?;
            let verdict = outcome.violation.as_ref().map_or("ok", |violation| &violation.kind);
            writeln!(file, "{} {:016x} {verdict}", outcome.seed, outcome.trace_hash)?;
        }
        Ok(())
    }

    /// Seeds that are done, and which of them failed. Each line of the resume file has a seed, its trace
    /// hash, and `ok` or the kind of violation.
    fn done(&self) -> anyhow::Result<(BTreeSet<u64>, Vec<u64>)> {
        let mut done = BTreeSet::new();
        let mut failed = Vec::new();
        let Some(path) = self.resume.as_ref().filter(|path| path.exists()) else { return Ok((done, failed)) };
        let file = std::fs::File::open(path).with_context(|| format!("opening {}", path.display()))?;
        for line in BufReader::new(file).lines() {
            let line = line?;
            let mut fields = line.split(' ');
            // The last line may be torn: its seed runs again.
            let (Some(seed), Some(verdict)) =
                (fields.next().and_then(|field| field.parse().ok()), fields.nth(1))
            else {
                continue;
            };
            if self.seeds.contains(&seed) && done.insert(seed) && verdict != "ok" {
                failed.push(seed);
            }
        }
        Ok((done, failed))
    }
}

/// Reports a failed seed: the violation, the command to reproduce it, and the paths of its histories.
///
/// # Errors
/// If `out` could not be written to.
pub fn report(outcome: &Outcome, options: &Options, keep: &Path, out: &mut impl Write) -> anyhow::Result<()> {
    let Some(violation) = &outcome.violation else { return Ok(()) };
    let seconds = options.seconds.map_or(String::new(), |seconds| format!(" --seconds {seconds}"));
    writeln!(out, "seed {} after {:.3} simulated s: {}", outcome.seed, outcome.simulated_s, violation.kind)?;
    writeln!(out, "  {}", violation.detail)?;
    let profile = options.profile.name();
    writeln!(
        out,
        "  to reproduce: cluster-tests sim --seed {}{seconds} --profile {profile} --trace",
        outcome.seed
    )?;
    writeln!(out, "  history: {}", history_path(outcome.seed, keep).display())?;
    writeln!(out, "  transactions: {}", transactions_path(outcome.seed, keep).display())?;
    Ok(())
}
