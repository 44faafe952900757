//! Runs a simulation in a subprocess.
//!
//! A simulation is only fully deterministic in its own process: tokio numbers the runtimes in a process and
//! derives from that number which `select!` branch it polls first. A subprocess can also be killed when a
//! task never yields.

use std::io::{self, Seek as _};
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
    let output = output_within(&mut command, REAL_TIME_MAX);
    let Some(output) = output.with_context(|| format!("running {}", binary.display()))? else {
        let detail = format!("not finished after {} s: a task never yields", REAL_TIME_MAX.as_secs());
        return Ok(Outcome::from_violation(seed, Violation::new("stuck", detail)));
    };
    match serde_json::from_str(&output) {
        Ok(outcome) => Ok(outcome),
        Err(error) => {
            Ok(Outcome::from_violation(seed, Violation::new("panic", format!("{error}: {output}"))))
        }
    }
}

/// Runs `command` and returns its standard output, or kills it after `timeout` and returns `None`.
fn output_within(command: &mut Command, timeout: Duration) -> io::Result<Option<String>> {
    // Collect the output in a file. A violation can list more operations than a pipe holds, which would
    // block the subprocess.
    let mut output = tempfile::tempfile()?;
    let mut child = command.stdin(Stdio::null()).stdout(output.try_clone()?).spawn()?;
    let started = Instant::now();
    while child.try_wait()?.is_none() {
        if started.elapsed() >= timeout {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        std::thread::sleep(POLL);
    }
    output.rewind()?;
    io::read_to_string(output).map(Some)
}

/// The path of a failed simulation's history.
pub fn history_path(seed: u64, keep: &Path) -> PathBuf {
    keep.join(format!("sim-{seed}.jsonl"))
}

/// The path of a failed simulation's transaction history.
pub fn transactions_path(seed: u64, keep: &Path) -> PathBuf {
    keep.join(format!("sim-{seed}.edn"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_may_be_larger_than_a_pipe() {
        let mut command = Command::new("head");
        command.args(["-c", "2000000", "/dev/zero"]);
        let output = output_within(&mut command, Duration::from_secs(30)).unwrap();
        assert_eq!(output.map(|output| output.len()), Some(2_000_000));
    }

    #[test]
    fn subprocess_is_killed_after_the_timeout() {
        assert_eq!(output_within(Command::new("sleep").arg("600"), Duration::ZERO).unwrap(), None);
    }
}
