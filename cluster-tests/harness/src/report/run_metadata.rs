//! The metadata of a test run, for its report.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use anyhow::Context;
use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::history::Operation;
use quorate_checker::{self, Verdict};
use serde::{Deserialize, Serialize};

/// The name of the metadata file in a run's directory.
pub const FILE: &str = "run.json";

/// The metadata of a test run. The runner fills in the fields that it knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// The runner's name: `nemesis`, `run`, …
    pub name: String,
    /// The seed of the run's random choices.
    pub seed: Option<u64>,
    /// The command that replays the run with the same choices.
    pub replay: String,
    /// Whether no clock was manipulated and no group was leaderless for long, so that expiry times can also
    /// be checked against real time.
    pub steady: bool,
    /// Sentences that the report shows below the verdict.
    pub notes: Vec<String>,
    /// The error with which the run ended. A run can fail although its history is valid.
    pub failure: Option<String>,
    /// The environment and parameters: nodes, groups, clients, versions, …
    pub environment: BTreeMap<String, String>,
}

impl Run {
    /// Creates the metadata of a run on this machine. Its environment consists of `facts`, the kernel
    /// version, the number of CPUs and the version of the tests.
    pub fn here(name: &str, seed: u64, replay: String, facts: &[(&str, String)]) -> Self {
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let cpus = std::thread::available_parallelism().map_or(0, |count| count.get());
        let machine = [
            ("kernel", kernel.trim().to_owned()),
            ("cpus", cpus.to_string()),
            ("tests", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        let all = machine.iter().chain(facts).filter(|(_, value)| !value.is_empty());
        let environment = all.map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Self { name: name.to_owned(), seed: Some(seed), replay, environment, ..Self::default() }
    }

    /// Checks a history of this run.
    pub fn check(&self, history: &[Operation]) -> Verdict {
        // `NONE` sets no real-time bound on expiry times.
        let bounds = if self.steady { Tolerances::DOCUMENTED } else { Tolerances::NONE };
        quorate_checker::check_with_tolerances(history, &bounds)
    }

    /// Writes the metadata into a run's directory.
    pub(crate) fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(FILE);
        let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        serde_json::to_writer_pretty(file, self).with_context(|| format!("write {}", path.display()))
    }

    /// Reads the metadata from a run's directory. Returns the default if the file is missing.
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            read => {
                let bytes = read.with_context(|| format!("read {}", path.display()))?;
                serde_json::from_slice(&bytes).with_context(|| format!("parse {}", path.display()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_round_trips_and_may_be_missing() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Run::read(dir.path()).unwrap(), Run::default());
        let run = Run::here("run", 7, "again".into(), &[("nodes", "3".into()), ("rate", String::new())]);
        run.write(dir.path()).unwrap();
        assert_eq!(Run::read(dir.path()).unwrap(), run);
        assert_eq!(run.environment["nodes"], "3");
        assert!(!run.environment.contains_key("rate"));
    }
}
