//! Manages one `quorate` child process: start, signals, waiting, and cleanup on drop.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// The log prefix of the line that records each process's command.
pub(crate) const LAUNCHED: &str = "--- ";

/// Lines of a log shown when a test fails.
const TAIL_LINES: usize = 40;

/// The command line and environment of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Launch {
    /// Wrapper commands that finally `exec` the binary, such as one that enters a namespace.
    pub wrapper: Vec<String>,
    /// The binary to run.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Its environment variables.
    pub environment: Vec<(String, String)>,
    /// Path prefixes of files that a killed process leaves behind. The process id is appended to each.
    pub leftovers: Vec<&'static str>,
}

impl Launch {
    fn command(&self) -> Command {
        let program = self.program.display().to_string();
        let argv: Vec<&String> = self.wrapper.iter().chain([&program]).chain(&self.arguments).collect();
        let mut command = Command::new(argv[0]);
        command.args(&argv[1..]).envs(self.environment.iter().cloned());
        command
    }
}

/// A running process. Killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    leftovers: Vec<PathBuf>,
}

impl Process {
    /// Starts a process with stdout and stderr appended to `log`. Its temporary files go in the same
    /// directory.
    ///
    /// # Errors
    /// The log cannot be written, or the program cannot be started.
    pub fn start(launch: &Launch, log: &Path) -> anyhow::Result<Self> {
        let mut out: File = OpenOptions::new().create(true).append(true).open(log)?;
        let mut command = launch.command();
        writeln!(out, "{LAUNCHED}{command:?}")?;
        let child = command
            .env("NO_COLOR", "1")
            .envs(log.parent().map(|dir| ("TMPDIR", dir)))
            .stdin(Stdio::null())
            .stderr(out.try_clone()?)
            .stdout(out)
            .spawn()
            .with_context(|| format!("start {}", launch.program.display()))?;
        let leftovers =
            launch.leftovers.iter().map(|prefix| format!("{prefix}{}", child.id()).into()).collect();
        Ok(Self { child, leftovers })
    }

    /// Sends SIGKILL, and waits until the process is gone.
    ///
    /// # Errors
    /// The process cannot be signalled or waited for.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill().context("SIGKILL")?;
        self.child.wait().context("wait for the killed process")?;
        Ok(())
    }

    /// SIGSTOP.
    ///
    /// # Errors
    /// The process cannot be signalled.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    /// SIGCONT.
    ///
    /// # Errors
    /// The process cannot be signalled.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// SIGTERM; does not wait.
    pub(crate) fn send_sigterm(&self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// The process cannot be signalled, or is still running after `within`.
    pub async fn terminate(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        self.send_sigterm()?;
        self.exited(within).await
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// The process cannot be polled, or is still running after `within`.
    pub async fn exited(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        wait::until("the process exits", within, async || self.try_exited().transpose()).await?
    }

    /// The exit status, if the process has exited.
    pub(crate) fn try_exited(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        self.child.try_wait().context("poll the process")
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.context("process id out of range")?, signal).with_context(|| format!("{signal:?}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        for file in &self.leftovers {
            // A process that exited normally has already removed the file.
            let _ = std::fs::remove_file(file);
        }
    }
}

/// The result of a program that has exited.
#[derive(Debug)]
pub struct RunOutput {
    /// The exit code.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

/// Runs a binary to completion.
///
/// # Errors
/// The program cannot be started, or a signal ends it. A non-zero exit code is not an error.
pub async fn run(program: PathBuf, arguments: &[&str]) -> anyhow::Result<RunOutput> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("NO_COLOR", "1")
        .env_remove("QUORATE_ENDPOINT")
        .env_remove(crate::seed::VARIABLE)
        .stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let code = output.status.code().with_context(|| format!("{arguments:?} ended by a signal"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(RunOutput { code, stdout: text(&output.stdout), stderr: text(&output.stderr) })
}

/// The last lines of a log.
pub fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
