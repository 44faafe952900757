//! The `store complexity` benchmark: runs every data command on small and on large data, and flags those
//! whose CPU time grows faster than Redis documents.

mod cases;
mod executor;

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use quorate_commands::protocol::Value;
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;

use self::cases::CASES;
use self::executor::Executor;
use crate::result_table::{self, Table};

/// The maximum number of times that a case is repeated. Only the fastest time counts, because the first
/// write to copy-on-write data also pays for copying it.
const RUNS_MAX: usize = 12;
/// A case whose cost depends on the size is not repeated after this much CPU time.
const REPEAT_WITHIN: Duration = Duration::from_millis(100);
/// The factor by which a command's time may grow faster than its documented complexity. The margin is
/// needed because large data does not fit into the CPU's caches.
const CACHE_FACTOR: f64 = 16.0;

/// Arguments of `store complexity`.
#[derive(Debug, Args)]
pub(crate) struct ComplexityArguments {
    /// Elements in the small collections, and keys in the small keyspace.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(200..))]
    small: u32,
    /// Elements in the large collections, and keys in the large keyspace.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(200..=1_000_000))]
    large: u32,
    /// Run only the cases that contain this text, such as LREM.
    #[arg(long, default_value = "")]
    only: String,
}

/// The time complexity of a case in the size of the data, according to Redis's documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Complexity {
    Constant,
    Log,
    Linear,
    LinearLog,
}

impl Complexity {
    fn name(self) -> &'static str {
        match self {
            Self::Constant => "O(1)",
            Self::Log => "O(log N)",
            Self::Linear => "O(N)",
            Self::LinearLog => "O(N log N)",
        }
    }

    fn cost(self, size: u32) -> f64 {
        let size = f64::from(size);
        match self {
            Self::Constant => 1.0,
            Self::Log => size.log2(),
            Self::Linear => size,
            Self::LinearLog => size * size.log2(),
        }
    }
}

/// Measures the cases and prints the table. Fails if a case is flagged.
pub(crate) fn run(arguments: &ComplexityArguments, json: bool) -> anyhow::Result<()> {
    let small = Dataset::new(arguments.small)?;
    let large = Dataset::new(arguments.large)?;
    let title = format!("CPU time of commands at {} and {} elements", small.size, large.size);
    let mut table =
        Table::new(title, ["command", "redis", "small_us", "large_us", "growth", "growth_max", "flag"]);
    let mut flagged = Vec::new();
    for (complexity, case) in cases().filter(|(_, case)| case.contains(&arguments.only)) {
        let small_us = small.measure(case, complexity, RUNS_MAX)?;
        let large_us = large.measure(case, complexity, RUNS_MAX)?;
        let growth = large_us / small_us;
        let growth_max = CACHE_FACTOR * complexity.cost(large.size) / complexity.cost(small.size);
        let is_flagged = growth > growth_max;
        flagged.extend(is_flagged.then_some(case));
        let mut row = vec![json!(case), json!(complexity.name())];
        row.extend([small_us, large_us, growth, growth_max].map(serde_json::Value::from));
        row.push(json!(if is_flagged { "SLOW" } else { "" }));
        table.row(row);
    }
    result_table::print(&[table], json)?;
    anyhow::ensure!(flagged.is_empty(), "these commands grow faster than Redis documents: {flagged:?}");
    Ok(())
}

fn cases() -> impl Iterator<Item = (Complexity, &'static str)> {
    CASES.iter().flat_map(|(complexity, cases)| cases.iter().map(move |case| (*complexity, *case)))
}

/// Returns the CPU time that this thread has used.
fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}

/// The keys that [`cases`](mod@cases) describes, at one size.
struct Dataset {
    executor: Executor,
    size: u32,
}

impl Dataset {
    fn new(size: u32) -> anyhow::Result<Self> {
        let mut executor = Executor::new();
        for (line, divisor) in cases::SETUP {
            for index in 0..divisor.map_or(1, |divisor| size / divisor) {
                let arguments = cases::expand(line, size, index, &Value::Null);
                executor.call(&arguments).with_context(|| format!("setting up with {line}"))?;
            }
        }
        Ok(Self { executor, size })
    }

    /// Returns the CPU time of the fastest run of a case, in µs.
    fn measure(&self, case: &str, complexity: Complexity, runs: usize) -> anyhow::Result<f64> {
        let is_heavy = matches!(complexity, Complexity::Linear | Complexity::LinearLog);
        let mut executor = self.executor.fork();
        let mut times = Vec::new();

        // `index` replaces `{i}` in the case. It starts at a quarter of the size, away from the ends of the
        // data.
        for index in (self.size / 4..).take(runs) {
            let mut reply = Value::Null;
            let mut time = Duration::ZERO;
            for line in case.split("; ") {
                let arguments = cases::expand(line, self.size, index, &reply);
                let start = cpu_time();
                let result = executor.call(&arguments);
                time = cpu_time() - start;
                reply = result.with_context(|| format!("{case} at {} elements", self.size))?;
            }
            times.push(time);
            if is_heavy {
                if times.iter().sum::<Duration>() > REPEAT_WITHIN {
                    break;
                }
                // The command may have consumed its data.
                executor = self.executor.fork();
            }
        }
        Ok(times.into_iter().min().unwrap_or_default().as_secs_f64() * 1e6)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_primitives::limits::WORK_BYTES_MAX;
    use quorate_state::command::{Command, Rejection, Reply, Txn};

    use super::*;

    #[test]
    fn every_data_command_has_a_case() {
        // A case is a list of commands separated by semicolons, of which the last is measured.
        let measured = |case: &'static str| case.rsplit("; ").next()?.split(' ').next();
        let covered: BTreeSet<String> =
            cases().filter_map(|(_, case)| measured(case)).map(str::to_lowercase).collect();
        let all: BTreeSet<String> =
            quorate_commands::planners::commands().map(|command| command.spec.name.to_owned()).collect();
        assert_eq!(covered, all);
    }

    /// The benchmark shows that no command is slower than its documented complexity. This test shows that
    /// the work of each linear command is charged to a budget, and that a log entry cannot repeat the
    /// command beyond that budget.
    #[test]
    fn no_command_can_be_repeated_in_the_log_without_limit() {
        const SIZE: u32 = 4_000;
        /// Redis walks the list, but Quorate adds up the counts of a few pages.
        const FASTER_THAN_DOCUMENTED: [&str; 1] = ["LINDEX l {i}"];
        let dataset = Dataset::new(SIZE).unwrap();
        for (complexity, case) in cases() {
            let mut executor = dataset.executor.fork();
            let mut reply = Value::Null;
            let lines: Vec<&str> = case.split("; ").collect();
            let (last, earlier) = lines.split_last().unwrap();
            for line in earlier {
                reply = executor.call(&cases::expand(line, SIZE, SIZE / 2, &reply)).unwrap();
            }
            let commands = executor.logged_commands(&cases::expand(last, SIZE, SIZE / 2, &reply));
            let once = Command::Txn(Txn::new(Vec::new(), commands.clone()));
            let work_bytes = once.work_bytes(executor.map());

            if let Some(repeats) = WORK_BYTES_MAX.checked_div(work_bytes) {
                let repeated: Vec<_> = (0..repeats + 4).flat_map(|_| commands.clone()).collect();
                let version = executor.map().version();
                let replies = executor.apply(&[Command::Txn(Txn::new(Vec::new(), repeated))]);
                assert_eq!(replies, [Reply::Rejected(Rejection::TooCostly)], "{case}");
                assert_eq!(executor.map().version(), version, "{case}");
            }

            let bytes_before = executor.map().bytes();
            assert!(matches!(executor.apply(std::slice::from_ref(&once))[..], [Reply::Many(_)]), "{case}");
            let removed = bytes_before.saturating_sub(executor.map().bytes()) as usize;

            // The command is paid for by the bytes that it is charged, its own size and the data that it
            // removes. For a linear command, that sum must grow with the size of the collection.
            let paid = executor.map().last_entry_bytes() + once.bytes() + removed;
            let is_linear = matches!(complexity, Complexity::Linear | Complexity::LinearLog);
            if is_linear && !commands.is_empty() && !FASTER_THAN_DOCUMENTED.contains(&case) {
                assert!(paid >= SIZE as usize / 4, "{case} pays for only {paid} bytes");
            }
        }
    }

    #[test]
    fn every_case_succeeds() {
        let dataset = Dataset::new(200).unwrap();
        for (complexity, case) in cases() {
            dataset.measure(case, complexity, 2).unwrap();
        }
    }
}
