//! Runs a simulation in a subprocess.
//!
//! A simulation is only fully deterministic in its own process: tokio numbers the runtimes in a process and
//! derives from that number which `select!` branch it polls first. A subprocess can also be killed when a
//! task never yields.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context as _;
#[cfg(feature = "mutants")]
use quorate_primitives::mutants;

use crate::outcome::{Options, Outcome, Violation};

/// The real-time limit for one simulation. Some take a second, but a busy loop never ends.
const REAL_TIME_MAX: Duration = Duration::from_secs(600);
/// How often the subprocess is polled.
const POLL: Duration = Duration::from_millis(10);

/// Simulates one seed by running `binary`, the `cluster-tests` executable. If it fails, its history is saved
/// in `keep`. The subprocess has the seeded bug that is active on this thread.
///
/// # Errors
/// If the binary could not be run or its output could not be read.
pub fn run_in_subprocess(
    binary: &Path,
    seed: u64,
    options: &Options,
    keep: &Path,
) -> anyhow::Result<Outcome> {
    let mut command = Command::new(binary);
    command.args(["sim", "--json", "--seed", &seed.to_string()]).arg("--keep").arg(keep);
    command.args(["--profile", options.profile.name()]);
    if let Some(seconds) = options.seconds {
        command.args(["--seconds", &seconds.to_string()]);
    }
    #[cfg(feature = "mutants")]
    command.env(mutants::ENV_VAR, mutants::current().map_or("", mutants::Mutant::name));
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("running {}", binary.display()))?;
    let started = Instant::now();
    // The output is one short line, so it cannot fill the pipe.
    while child.try_wait()?.is_none() {
        if started.elapsed() >= REAL_TIME_MAX {
            child.kill()?;
            child.wait()?;
            let detail = format!("not finished after {} s: a task never yields", REAL_TIME_MAX.as_secs());
            return Ok(Outcome::from_violation(seed, Violation::new("stuck", detail)));
        }
        std::thread::sleep(POLL);
    }
    let mut output = String::new();
    if let Some(mut out) = child.stdout.take() {
        out.read_to_string(&mut output)?;
    }
    match serde_json::from_str(&output) {
        Ok(outcome) => Ok(outcome),
        Err(error) => {
            Ok(Outcome::from_violation(seed, Violation::new("panic", format!("{error}: {output}"))))
        }
    }
}

/// The path of a failed simulation's history.
pub fn history_path(seed: u64, keep: &Path) -> PathBuf {
    keep.join(format!("sim-{seed}.jsonl"))
}

/// The path of a failed simulation's transaction history.
pub fn transactions_path(seed: u64, keep: &Path) -> PathBuf {
    keep.join(format!("sim-{seed}.edn"))
}
