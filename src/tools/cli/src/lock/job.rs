//! The job of `quorate lock`, as seen from the process that holds the lock.
//!
//! The [watchdog] runs the job, and kills it if this process dies. If the watchdog dies instead, its orphans
//! become children of this process, which then kills them.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::signal::unix::{self, SignalKind};

use super::channel::{self, Order, Report, Start};
use super::process_tree::{ProcessTree, Scope};
use super::watchdog;

/// The environment variable in which the command receives the fencing token.
const FENCE_VARIABLE: &str = "QUORATE_FENCE";

/// A job that is killed at its deadline, when this value is dropped, or when this process dies.
pub(super) struct Job {
    watchdog: Child,
    orders: UnixStream,
    reports: Lines<BufReader<tokio::net::UnixStream>>,
    orphans: ProcessTree,
}

impl Job {
    pub(super) fn start(start: &Start, fence: u64) -> io::Result<Self> {
        // If the parent has left SIGCHLD ignored, the kernel discards exit statuses. A handler ends that.
        drop(unix::signal(SignalKind::child())?);
        let orphans = ProcessTree::new()?;

        let (orders, of_watchdog) = UnixStream::pair()?;
        orders.set_nonblocking(true)?;
        let reports = BufReader::new(tokio::net::UnixStream::from_std(orders.try_clone()?)?).lines();

        // In a group of its own, the watchdog survives a SIGKILL for the group of this process.
        let watchdog = watchdog::command()
            .process_group(0)
            .env(FENCE_VARIABLE, fence.to_string())
            .stdin(OwnedFd::from(of_watchdog))
            .spawn()?;
        let job = Self { watchdog, orders, reports, orphans };

        // Only this write may block, because a command can be longer than the socket's buffer.
        job.orders.set_nonblocking(false)?;
        channel::send_descriptor(&job.orders, command_input()?.as_fd())?;
        channel::send(&job.orders, start)?;
        job.orders.set_nonblocking(true)?;
        Ok(job)
    }

    /// Sends an order. If that fails, the watchdog has ended, or the job is killed at its last deadline.
    pub(super) fn send(&self, order: &Order) {
        let _ = channel::send(&self.orders, order);
        self.resume_watchdog();
    }

    /// Waits until the job has ended. The future may be dropped without losing the report.
    pub(super) async fn report(&mut self) -> io::Result<Report> {
        match self.reports.next_line().await {
            Ok(Some(line)) => Ok(serde_json::from_str(&line)?),
            _ => Err(io::Error::other("the command was killed because its watchdog has ended")),
        }
    }

    /// Resumes the watchdog, in case another process has stopped it.
    fn resume_watchdog(&self) {
        let _ = kill_process(Pid::from_child(&self.watchdog), Signal::CONT);
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // The command's group has the watchdog's id, which cannot be reused before the watchdog is reaped.
        let _ = kill_process_group(Pid::from_child(&self.watchdog), Signal::KILL);
        let _ = self.orders.shutdown(Shutdown::Write);
        self.resume_watchdog();

        if !self.watchdog.wait().is_ok_and(|status| status.success()) {
            self.orphans.kill(Scope::All);
        }
    }
}

fn command_input() -> io::Result<OwnedFd> {
    // The command is not in the terminal's foreground group, so a read would stop it while it has the lock.
    if io::stdin().is_terminal() {
        return Ok(File::open("/dev/null")?.into());
    }
    io::stdin().as_fd().try_clone_to_owned()
}
