//! The results of the failover test: the operations and errors of its clients, and how long each fault made
//! them wait.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::ensure;

use super::client::Kind;

/// What happens to a leader: `kill -9`, or SIGSTOP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Pause,
}

/// The acknowledged operations and the errors of one or more clients.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) operations: BTreeMap<Kind, u64>,
    /// The number of increments of each key.
    pub(super) counters: BTreeMap<String, i64>,
    /// The jobs (unique strings) that were pushed onto queues.
    pub(super) pushed: Vec<String>,
    pub(super) popped: Vec<String>,
    /// Errors and wrong replies.
    pub(super) errors: Vec<String>,
}

impl Ledger {
    /// Checks that each pushed job was popped exactly once, and no other job was popped.
    pub(super) fn check_jobs(&self) -> anyhow::Result<()> {
        let mut counts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for job in &self.pushed {
            counts.entry(job).or_default().0 += 1;
        }
        for job in &self.popped {
            counts.entry(job).or_default().1 += 1;
        }
        for (job, (pushes, pops)) in counts {
            ensure!(pushes == pops, "job {job} was pushed {pushes} times and delivered {pops} times");
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) ledger: Ledger,
    /// For each kind of fault, one duration per occurrence: the longest time that a client of a surviving
    /// node waited for a reply. Sorted.
    pauses: BTreeMap<Fault, Vec<Duration>>,
}

impl Report {
    pub(super) fn record(&mut self, fault: Fault, pause: Duration) {
        let pauses = self.pauses.entry(fault).or_default();
        pauses.push(pause);
        pauses.sort_unstable();
    }

    pub(super) fn add(&mut self, ledger: Ledger) {
        for (kind, count) in ledger.operations {
            *self.ledger.operations.entry(kind).or_default() += count;
        }
        for (key, increments) in ledger.counters {
            *self.ledger.counters.entry(key).or_default() += increments;
        }
        self.ledger.pushed.extend(ledger.pushed);
        self.ledger.popped.extend(ledger.popped);
        self.ledger.errors.extend(ledger.errors);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, pauses) in &self.pauses {
            let Some(longest) = pauses.last() else { continue };
            let name = match fault {
                Fault::Kill => "kills",
                Fault::Pause => "pauses",
            };
            writeln!(
                f,
                "{name}: {}; the slowest client waited {} ms at the median and {} ms at most",
                pauses.len(),
                pauses[pauses.len() / 2].as_millis(),
                longest.as_millis()
            )?;
        }
        let operations: Vec<String> =
            self.ledger.operations.iter().map(|(kind, count)| format!("{count} {}", kind.name())).collect();
        writeln!(f, "operations: {}", operations.join(", "))?;
        writeln!(f, "errors: {}", self.ledger.errors.len())?;
        self.ledger.errors.iter().try_for_each(|error| writeln!(f, "  {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicate_and_phantom_jobs_are_detected() {
        let jobs = |names: &str| names.chars().map(String::from).collect::<Vec<_>>();
        let is_valid = |popped| {
            Ledger { pushed: jobs("ab"), popped: jobs(popped), ..Ledger::default() }.check_jobs().is_ok()
        };
        assert!(is_valid("ba"));
        assert!(!is_valid("a") && !is_valid("abb") && !is_valid("abc"));
    }
}
