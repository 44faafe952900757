//! The `verify` command, with which users check linearizability on their own machine. It runs one cluster
//! under faults (a round of the nemesis) without needing privileges, shows its progress, and always keeps
//! its report.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use super::fault_log::{self, Edge, Event};
use super::plan::{Kind, Plan};
use super::results::RoundRecord;
use super::round;
use crate::binary;
use crate::cluster::with_cluster;
use crate::report::fault_intervals::{Band, name_nodes};
use crate::report::{self, Report, Run};

/// How often new lines of the fault log are printed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Explains a run with `--local-reads`.
const LOCAL_READS_NOTE: &str = "This run is expected to fail: its read-only clients request consistency=local, \
    which may be stale, and record the reads as linearizable.";
/// The checks of a round besides that of the history.
const OTHER_CHECKS_NOTE: &str = "Also passed: Redis transactions are strictly serializable, watchers are up to \
    date, all nodes recovered, and the replicas are identical.";

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Verification {
    /// The random seed.
    pub seed: u64,
    /// How long faults are injected.
    pub duration: Duration,
    /// Whether `local` reads are checked as linearizable, which must fail.
    pub local_reads: bool,
    /// Why this process cannot inject partitions; `None` if it can.
    pub partitions_unavailable: Option<String>,
    /// The directory for the report, the histories and the logs; `None` means a new temporary directory.
    pub out: Option<PathBuf>,
}

impl Verification {
    /// Runs the round, and prints its progress, its verdict and the path of its report. Returns whether it
    /// passed.
    ///
    /// # Errors
    /// If the round ended without a history, or the report could not be written.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<bool> {
        let has_partitions = self.partitions_unavailable.is_none();
        let plan = Plan::for_verify(self.seed, self.duration, has_partitions, self.local_reads);

        let dir = match &self.out {
            Some(dir) => std::path::absolute(dir)?,
            None => tempfile::TempDir::with_prefix("quorate-verify-")?.keep(),
        };
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;

        let setup = format!("{} nodes with {} data groups and default settings", plan.nodes, plan.groups);
        writeln!(out, "Starting {setup} (seed {})", self.seed)?;
        let mut run = Run::here("verify", self.seed, self.command(), &[("quorate", binary::version()?)]);
        let mut report = None;

        with_cluster(plan.nodes, round::cluster_options(&plan, None), async |cluster| {
            let log = cluster.dir().join(fault_log::FILE);
            let mut entry = RoundRecord::new(self.seed, 0, &plan);
            let round = round::run_and_check(cluster, &plan, false, &mut entry, &mut report);
            let result = self.show_progress(round, &plan, &log, out).await?;
            if report.is_none() {
                return result;
            }

            run.failure = round::failure_summary(&result);
            for id in cluster.ids() {
                std::fs::copy(cluster.log(id), dir.join(format!("node-{id}.log"))).context("copy a log")?;
            }
            round::copy_artifacts(cluster.dir(), &dir)
        })
        .await?;

        let mut report = report.context("the round recorded no history")?;
        let mut notes = self.fault_notes(&plan, &report.faults);
        if self.local_reads {
            notes.push(LOCAL_READS_NOTE.to_owned());
        } else if run.failure.is_none() {
            notes.push(OTHER_CHECKS_NOTE.to_owned());
        }
        run.notes = vec![format!("{setup}. HTTP and Redis clients read and wrote the same keys.")];
        run.notes.extend(notes.iter().cloned());

        run.write(&dir)?;
        report.set_run(run);
        report.write(&dir)?;
        print_result(&report, &notes, &dir, out)?;
        Ok(report.valid)
    }

    fn command(&self) -> String {
        let flag = if self.local_reads { " --local-reads" } else { "" };
        format!("cargo verify{flag} --seed {} --seconds {}", self.seed, self.duration.as_secs())
    }

    /// Prints the lines of the fault log as they appear, until the round ends.
    async fn show_progress<T>(
        &self,
        round: impl Future<Output = T>,
        plan: &Plan,
        log: &Path,
        out: &mut impl Write,
    ) -> anyhow::Result<T> {
        writeln!(out, "Running HTTP and Redis clients for about {} s", self.duration.as_secs())?;
        let mut round = Box::pin(round);
        let mut printed = 0;
        loop {
            let result = tokio::time::timeout(PROGRESS_INTERVAL, &mut round).await;
            // The log may not exist yet, or end in a partial line. The next iteration reads it again.
            for event in fault_log::read(log).unwrap_or_default().iter().skip(printed) {
                printed += 1;
                if let Some(text) = describe(event) {
                    writeln!(out, "{:>6.1} s  {:<10} {text}", event.t_ns as f64 / 1e9, event.kind)?;
                }
                if event.edge == Edge::End && event.fault + 1 == plan.faults.len() as u64 {
                    writeln!(out, "Reading every key at every node, and checking the history")?;
                }
            }
            if let Ok(result) = result {
                return Ok(result);
            }
        }
    }

    /// States which faults were injected and which were not. A voter change counts only if it completed.
    fn fault_notes(&self, plan: &Plan, faults: &[Band]) -> Vec<String> {
        let mut injected = Vec::new();
        let mut missing = Vec::new();
        for &kind in &plan.kinds {
            let is_voter = kind == Kind::Voter;
            let name = if is_voter { "voter change".to_owned() } else { kind.name() };
            let attempts = faults.iter().filter(|fault| fault.kind == kind.name());
            match attempts.filter(|fault| !is_voter || fault.result.ends_with("200 OK")).count() {
                0 => missing.push(format!("{name}s (none completed)")),
                1 => injected.push(format!("1 {name}")),
                count => injected.push(format!("{count} {name}s")),
            }
        }
        missing.extend(self.partitions_unavailable.iter().map(|why| format!("partitions ({why})")));
        missing
            .push("disk, clock and other faults (the nemesis command has them, and needs root)".to_owned());
        vec![format!("Injected: {}.", injected.join(", ")), format!("Not injected: {}.", missing.join("; "))]
    }
}

/// The progress line of an event. A fault is shown when it begins, and a voter change when it has a response.
fn describe(event: &Event) -> Option<String> {
    let shown = if event.kind == Kind::Voter.name() { Edge::End } else { Edge::Begin };
    let text = if event.detail.is_empty() { name_nodes(&event.nodes) } else { event.detail.clone() };
    (event.edge == shown).then_some(text)
}

fn print_result(report: &Report, notes: &[String], dir: &Path, out: &mut impl Write) -> std::io::Result<()> {
    writeln!(out, "\n{}\n{}\n", report.summary, notes.join("\n"))?;
    if let Some(stale) = &report.stale_read {
        writeln!(out, "{stale}")?;
    } else if let Some(first) = report.violations.first() {
        writeln!(out, "{} on {}: {}\n", first.kind, first.key, first.detail)?;
    }
    writeln!(out, "{}\nReport: {}", report.verdict(), dir.join(report::PAGE).display())
}
