//! Reports of test runs, as HTML and as JSON: the workload, the injected faults, and the verdict (whether
//! the run passed its checks).
//!
//! A run's directory contains `history.jsonl` ([`quorate_checker::history`]) and, optionally,
//! `faults.jsonl` ([`FaultEvent`]s on the history's clock) and `run.json` ([`Run`]). The only I/O is
//! reading and writing that directory.

pub mod chart;
pub mod fault_intervals;
pub mod fault_log;
mod page;
pub mod run_metadata;
pub mod series;
pub mod stale_read;
pub mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use quorate_checker::history::{Operation, Outcome};
use quorate_checker::{Verdict, history};
use serde::Serialize;

use self::fault_intervals::Band;
pub use self::fault_log::{FaultEdge, FaultEvent};
pub use self::run_metadata::Run;
use self::series::Point;
use self::stale_read::StaleRead;
use self::summary::Summary;

/// The name of the history file in a run's directory.
pub const HISTORY: &str = "history.jsonl";
/// The name of the fault log in a run's directory.
pub const FAULTS: &str = "faults.jsonl";
/// The name of the HTML report.
pub const PAGE: &str = "report.html";
/// The name of the JSON report.
pub const JSON: &str = "report.json";
/// The maximum number of failure reasons in a report.
const FAILURES_MAX: usize = 12;

/// The contents of a report.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// The run's metadata.
    pub run: Run,
    /// Whether the run passed all checks.
    pub valid: bool,
    /// The results by workload.
    pub summary: Summary,
    /// All consistency violations that were found.
    pub violations: Vec<Violation>,
    /// The clearest stale read among the violations.
    pub stale_read: Option<StaleRead>,
    /// Keys on which the linearizability search hit its limit.
    pub undecided: Vec<String>,
    /// The injected faults.
    pub faults: Vec<Band>,
    /// The time series of throughput and latency.
    pub points: Vec<Point>,
    /// Why operations did not succeed, the most frequent first.
    pub failures: Vec<Failure>,
}

/// One consistency violation.
#[derive(Debug, Clone, Serialize)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// The key's workload.
    pub workload: String,
    /// The kind of violation.
    pub kind: String,
    /// The operations that show it.
    pub detail: String,
}

/// Operations that did not succeed for one reason.
#[derive(Debug, Clone, Serialize)]
pub struct Failure {
    /// The operations' outcome.
    pub outcome: Outcome,
    /// The number of operations.
    pub count: usize,
    /// The error message of one of them.
    pub reason: String,
}

impl Report {
    /// Builds the report from a history, the checker's verdict, and the injected faults.
    pub fn of(run: Run, history: &[Operation], verdict: &Verdict, faults: &[FaultEvent]) -> Self {
        let violations = verdict.violations.iter().map(|v| Violation {
            key: v.key.clone(),
            workload: summary::workload_of(&v.key),
            kind: format!("{:?}", v.kind),
            detail: v.detail.clone(),
        });
        Self {
            valid: verdict.is_ok() && run.failure.is_none(),
            run,
            stale_read: StaleRead::find(history, verdict),
            summary: Summary::of(history, verdict),
            violations: violations.collect(),
            undecided: verdict.undecided.clone(),
            faults: fault_intervals::bands(faults),
            points: series::over_time(history),
            failures: failures(history),
        }
    }

    /// Sets the run's metadata after the report was built. Other checks follow that of the history, so the
    /// run may have failed since then.
    pub fn set_run(&mut self, run: Run) {
        self.valid &= run.failure.is_none();
        self.run = run;
    }

    /// The verdict, for the terminal and the page.
    pub fn verdict(&self) -> String {
        let (operations, keys) = self.summary.0.last().map_or((0, 0), |total| (total.operations, total.keys));
        let checked = format!("{operations} operations on {keys} keys");
        match (self.violations.len(), self.undecided.len(), &self.run.failure) {
            (0, 0, None) => format!("PASSED: linearizable. No violation in {checked}."),
            (0, 0, Some(failure)) => {
                format!("FAILED: {checked} are linearizable, but another check failed: {failure}")
            }
            (0, undecided, _) => {
                format!("UNDECIDED: the search reached its limit on {undecided} of {keys} keys.")
            }
            (violations, ..) => format!("FAILED: not linearizable. {violations} violations in {checked}."),
        }
    }

    /// Writes the HTML and JSON reports into a directory.
    pub(crate) fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let json = serde_json::to_vec_pretty(self)?;
        for (name, content) in [(PAGE, page::html(self).into_bytes()), (JSON, json)] {
            let path = dir.join(name);
            std::fs::write(&path, content).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

/// Checks the history in a directory again, and writes the report next to it.
///
/// # Errors
/// The history, the fault log or the run metadata cannot be read, or the report cannot be written. A
/// violation in the history is not an error.
pub fn write(dir: &Path) -> anyhow::Result<Report> {
    let history = history::read(&dir.join(HISTORY))?;
    let faults = fault_log::read(&dir.join(FAULTS))?;
    let run = Run::read(dir)?;
    let verdict = run.check(&history);
    let report = Report::of(run, &history, &verdict, &faults);
    report.write(dir)?;
    Ok(report)
}

/// Groups failed operations by error message, ignoring digits (groups, ports, times).
fn failures(history: &[Operation]) -> Vec<Failure> {
    let mut reasons: BTreeMap<(&str, String), Failure> = BTreeMap::new();
    for op in history.iter().filter(|op| op.outcome != Outcome::Ok) {
        let without_numbers: String = op.error.chars().filter(|c| !c.is_ascii_digit()).collect();
        let outcome = if op.outcome == Outcome::Fail { "fail" } else { "unknown" };
        let new = || Failure { outcome: op.outcome, count: 0, reason: op.error.clone() };
        reasons.entry((outcome, without_numbers)).or_insert_with(new).count += 1;
    }
    let mut failures: Vec<Failure> = reasons.into_values().collect();
    failures.sort_by_key(|failure| std::cmp::Reverse(failure.count));
    failures.truncate(FAILURES_MAX);
    failures
}
