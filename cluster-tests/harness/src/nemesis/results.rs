//! The results of the nemesis. A run consists of rounds, each of which tests one cluster under random
//! faults. Each round is stored as one JSON line, so that a run can be resumed, and is added to
//! human-readable totals.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, ensure};
use quorate_checker::failover::Coverage;
use serde::{Deserialize, Serialize};

use super::plan::Plan;

/// The result of a round, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Finding {
    /// The round passed.
    Ok,
    /// The linearizability search reached its step limit on some key.
    Undecided,
    /// The cluster did not recover in time, a node exited unexpectedly, or the round could not run.
    Failed,
    /// A client got a wrong result or an avoidable unknown outcome, replicas diverged, or a vote was
    /// forgotten.
    Violation,
}

/// The record of one round.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoundRecord {
    /// The seed of the whole run.
    pub seed: u64,
    /// The round's number within the run.
    pub round: u64,
    /// The round's own seed.
    pub round_seed: u64,
    /// The initial number of nodes.
    pub nodes: u64,
    /// Data groups.
    pub groups: u32,
    /// The client protocol.
    #[serde(default)]
    pub protocol: String,
    /// The number of faults injected, by kind.
    pub faults: BTreeMap<String, u64>,
    /// The number of client operations.
    pub operations: usize,
    /// The number of operations that were certainly not applied.
    pub failed: usize,
    /// The number of operations with unknown outcome.
    pub unknown: usize,
    /// How many writes the check of the failover promise applied to. The promise is that a leader change
    /// causes no errors while a majority works.
    #[serde(default)]
    pub failover: Coverage,
    /// How long the whole round took, s.
    pub seconds: f64,
    /// The time from the last fault to recovery, in seconds.
    pub healed_s: f64,
    /// The round's result.
    pub finding: Finding,
    /// Details of the failure, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The directory with the logs, disks and history of a round that did not pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir: Option<PathBuf>,
}

impl RoundRecord {
    pub(super) fn new(seed: u64, round: u64, plan: &Plan) -> Self {
        Self {
            seed,
            round,
            round_seed: plan.seed,
            nodes: plan.nodes,
            groups: plan.groups,
            protocol: plan.protocol.to_string(),
            faults: BTreeMap::new(),
            operations: 0,
            failed: 0,
            unknown: 0,
            failover: Coverage::default(),
            seconds: 0.0,
            healed_s: 0.0,
            finding: Finding::Ok,
            detail: String::new(),
            dir: None,
        }
    }

    /// Whether the round passed.
    pub fn is_ok(&self) -> bool {
        self.finding == Finding::Ok
    }
}

impl fmt::Display for RoundRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { round, round_seed, nodes, groups, protocol, operations, failed, unknown, .. } = self;
        write!(
            f,
            "round {round} ({round_seed}): {:?}; {nodes} nodes, {groups} groups, {protocol}; ",
            self.finding
        )?;
        let faults: Vec<String> = self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        write!(f, "{operations} operations, {failed} failed, {unknown} unknown; {}; ", faults.join(", "))?;
        write!(f, "{}; ", self.failover)?;
        write!(f, "healed in {:.1} s; {:.1} s", self.healed_s, self.seconds)?;
        if self.is_ok() {
            return Ok(());
        }
        write!(f, "\n  {}", self.detail.trim_end())?;
        self.dir.iter().try_for_each(|dir| write!(f, "\n  kept in {}", dir.display()))
    }
}

/// The results file of a run.
#[derive(Debug)]
pub struct ResultLog {
    earlier: Vec<RoundRecord>,
    file: Option<Mutex<File>>,
}

impl ResultLog {
    /// Reads the rounds in a file and opens it for appending. Without a path, nothing is stored.
    pub(crate) fn open(path: Option<&Path>, seed: u64) -> anyhow::Result<Self> {
        let Some(path) = path else { return Ok(Self { earlier: Vec::new(), file: None }) };
        let context = || format!("results file {}", path.display());
        let mut file =
            OpenOptions::new().create(true).read(true).append(true).open(path).with_context(context)?;
        let text = std::fs::read_to_string(path).with_context(context)?;
        if !text.is_empty() && !text.ends_with('\n') {
            // Terminate the partial last line of a run that was killed while writing.
            file.write_all(b"\n")?;
        }
        let parsed = text.lines().filter_map(|line| serde_json::from_str(line).ok());
        let earlier: Vec<RoundRecord> = parsed.collect();
        let other = earlier.iter().find(|entry| entry.seed != seed);
        ensure!(
            other.is_none(),
            "{} belongs to a run with another seed: {:?}",
            path.display(),
            other.map(|entry| entry.seed)
        );
        Ok(Self { earlier, file: Some(Mutex::new(file)) })
    }

    /// Rounds run before.
    pub fn earlier(&self) -> &[RoundRecord] {
        &self.earlier
    }

    /// The number of the first round to be run.
    pub fn next_round(&self) -> u64 {
        self.earlier.iter().map(|entry| entry.round + 1).max().unwrap_or(0)
    }

    /// Adds a round.
    pub(crate) fn append(&self, entry: &RoundRecord) -> anyhow::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut file = file.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        writeln!(file, "{}", serde_json::to_string(entry)?).context("append to the results file")
    }
}

/// Totals over all rounds.
#[derive(Debug, Default)]
pub struct Totals {
    /// The number of rounds, by finding.
    rounds: BTreeMap<String, u64>,
    faults: BTreeMap<String, u64>,
    operations: usize,
    unknown: usize,
    failover: Coverage,
    seconds: f64,
    healed_max_s: f64,
}

impl Totals {
    /// Adds a round.
    pub fn add(&mut self, entry: &RoundRecord) {
        *self.rounds.entry(format!("{:?}", entry.finding).to_lowercase()).or_default() += 1;
        for (kind, count) in &entry.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
        self.operations += entry.operations;
        self.unknown += entry.unknown;
        self.failover += entry.failover;
        self.seconds += entry.seconds;
        self.healed_max_s = self.healed_max_s.max(entry.healed_s);
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds: u64 = self.rounds.values().sum();
        let hours = self.seconds / 3600.0;
        let list = |map: &BTreeMap<String, u64>| {
            map.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ")
        };
        writeln!(
            f,
            "{rounds} rounds ({}) in {hours:.2} h: {:.1} rounds/h",
            list(&self.rounds),
            rounds as f64 / hours
        )?;
        writeln!(
            f,
            "{} operations, {} unknown; {} faults: {}",
            self.operations,
            self.unknown,
            self.faults.values().sum::<u64>(),
            list(&self.faults)
        )?;
        writeln!(f, "{}", self.failover)?;
        writeln!(f, "longest recovery after the last fault: {:.1} s", self.healed_max_s)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn run_resumes_after_a_truncated_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let plan = Plan::generate(9, Duration::from_secs(20), &[], None);
        let results = ResultLog::open(Some(file.path()), 9).unwrap();
        assert_eq!(results.next_round(), 0);
        results.append(&RoundRecord::new(9, 0, &plan)).unwrap();
        results.append(&RoundRecord::new(9, 1, &plan)).unwrap();
        std::fs::write(file.path(), format!("{}{{\"seed\":", std::fs::read_to_string(file.path()).unwrap()))
            .unwrap();
        let again = ResultLog::open(Some(file.path()), 9).unwrap();
        assert_eq!((again.earlier().len(), again.next_round()), (2, 2));
        again.append(&RoundRecord::new(9, 2, &plan)).unwrap();
        assert_eq!(ResultLog::open(Some(file.path()), 9).unwrap().next_round(), 3);
        assert!(ResultLog::open(Some(file.path()), 8).is_err());
    }

    #[test]
    fn totals_count_findings_and_faults() {
        let mut totals = Totals::default();
        let plan = Plan::generate(9, Duration::from_secs(20), &[], None);
        let good = RoundRecord {
            seconds: 60.0,
            operations: 5,
            faults: [("kill".to_owned(), 2)].into(),
            ..RoundRecord::new(1, 0, &plan)
        };
        totals.add(&good);
        totals.add(&RoundRecord { finding: Finding::Violation, ..good });
        let text = totals.to_string();
        assert!(
            text.starts_with("2 rounds (1 ok, 1 violation) in 0.03 h: 60.0 rounds/h\n10 operations"),
            "{text}"
        );
        assert!(text.contains("4 faults: 4 kill"), "{text}");
    }
}
