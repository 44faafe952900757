//! `quorate-check`: checks histories from Quorate or other systems and shows their violations.
//!
//! Exit codes: 0 if every history is valid, 1 if one is invalid, 2 if one could not be read or the search was
//! inconclusive.

mod check_file;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use clap::Parser;
use quorate_checker::corpus;
use quorate_checker::edn::Subject;
use quorate_checker::generate::{HistoryOptions, Mix, generate};

/// Checks histories for consistency violations and prints a verdict for each key.
#[derive(Debug, Parser)]
struct Arguments {
    /// History files: JSON lines, or Jepsen's EDN if the name ends in `.edn`.
    #[arg(required_unless_present_any = ["agree", "generate"])]
    files: Vec<PathBuf>,
    /// The data model of an EDN history.
    #[arg(long, value_enum, default_value_t)]
    model: Subject,
    /// Also check expiry against real time. Only for runs without clock jumps.
    #[arg(long)]
    clocks: bool,
    /// Write the history as EDN, for other checkers.
    #[arg(long, value_name = "FILE")]
    edn: Option<PathBuf>,
    /// Write a minimal set of contradicting operations for each failing key, as JSON lines.
    #[arg(long, value_name = "FILE")]
    minimal: Option<PathBuf>,
    /// Write an HTML timeline of the minimised failures.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Compare the checker's verdicts with the known ones in DIR/verdicts.tsv.
    #[arg(long, value_name = "DIR")]
    agree: Option<PathBuf>,
    /// Generate a valid history of this many operations on 100 keys, 5% with unknown outcome, to test a
    /// checker.
    #[arg(long, value_name = "OPERATIONS", requires = "out")]
    generate: Option<usize>,
    /// Output file for --generate: JSON lines, or EDN if the name ends in `.edn`.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The operation mix for --generate.
    #[arg(long, value_enum, default_value_t)]
    mix: Mix,
    /// The random seed for --generate.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The overall result, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CheckStatus {
    Valid,
    Inconclusive,
    Invalid,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let status = run(&arguments).unwrap_or_else(|error| {
        let _ = writeln!(std::io::stderr(), "quorate-check: {error:#}");
        CheckStatus::Inconclusive
    });
    ExitCode::from(match status {
        CheckStatus::Valid => 0,
        CheckStatus::Invalid => 1,
        CheckStatus::Inconclusive => 2,
    })
}

fn run(arguments: &Arguments) -> anyhow::Result<CheckStatus> {
    if let (Some(operations), Some(out)) = (arguments.generate, &arguments.out) {
        let Arguments { mix, seed, .. } = *arguments;
        let shape = HistoryOptions { operations, keys: 100, clients: 32, unknown: 0.05, mix, seed };
        check_file::save(out, &generate(&shape))?;
        return Ok(CheckStatus::Valid);
    }
    if let Some(dir) = &arguments.agree {
        return compare_with_known_verdicts(dir);
    }
    let mut status = CheckStatus::Valid;
    for file in &arguments.files {
        status =
            status.max(check_file::check_file(arguments, file).with_context(|| file.display().to_string())?);
    }
    Ok(status)
}

fn compare_with_known_verdicts(dir: &Path) -> anyhow::Result<CheckStatus> {
    let started = Instant::now();
    let all = corpus::check_all(dir)?;
    let mut out = std::io::stdout().lock();
    let wrong: Vec<_> = all.iter().filter(|known| !known.agrees()).collect();
    for known in &wrong {
        writeln!(out, "{}: known {}, got {}", known.file, known.linearizable, known.verdict)?;
    }
    let agreed = all.len() - wrong.len();
    writeln!(out, "{agreed} of {} verdicts agree, {:.3} s", all.len(), started.elapsed().as_secs_f64())?;
    Ok(if wrong.is_empty() { CheckStatus::Valid } else { CheckStatus::Invalid })
}
