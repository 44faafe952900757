//! The process group in which the command of `quorate lock` runs.
//!
//! The group's leader is the [watchdog](super::watchdog). It starts before the command, so the command is
//! never unguarded. It is reaped only after the last signal, so the group's id cannot be reused before that.

use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use super::watchdog;

/// A process group that is killed at its deadline, when this value is dropped, or when this process dies.
pub(super) struct ProcessGroup {
    watchdog: Child,
    deadlines: PipeWriter,
    has_got_sigterm: bool,
}

impl ProcessGroup {
    /// Creates a group with a deadline on the boot clock, and waits until its watchdog is ready.
    pub(super) fn new(deadline_ns: u64) -> io::Result<Self> {
        let failed = |error: io::Error| io::Error::other(format!("cannot start the watchdog: {error}"));

        // This path works even if an upgrade has replaced the binary during the wait for the lock. It also
        // gives the watchdog another process name, so `killall -9 quorate` does not kill both processes.
        let (input, deadlines) = io::pipe()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(watchdog::PROGRAM_NAME).process_group(0).stdin(input).stdout(Stdio::piped());
        let mut group =
            Self { watchdog: command.spawn().map_err(failed)?, deadlines, has_got_sigterm: false };

        group.set_deadline(deadline_ns)?;
        let mut ready = group.watchdog.stdout.take().expect("the watchdog's output is a pipe");
        ready.read_exact(&mut [0]).map_err(failed)?;
        Ok(group)
    }

    pub(super) fn set_deadline(&mut self, deadline_ns: u64) -> io::Result<()> {
        self.deadlines.write_all(&deadline_ns.to_le_bytes()).map_err(|error| {
            io::Error::other(format!("the command was killed because its watchdog has ended: {error}"))
        })
    }

    /// Starts a command in this group.
    pub(super) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        command.process_group(self.id().as_raw_nonzero().get()).spawn()
    }

    /// Sends a signal to the group, and resumes it, because a stopped process would not handle the signal.
    pub(super) fn signal(&mut self, signal: Signal) {
        self.has_got_sigterm |= signal == Signal::TERM;
        let _ = kill_process_group(self.id(), signal);
        let _ = kill_process_group(self.id(), Signal::CONT);
    }

    /// Sends SIGTERM unless the group has got it, because a second one makes many programs skip cleanup.
    pub(super) fn terminate(&mut self) {
        if !self.has_got_sigterm {
            self.signal(Signal::TERM);
        }
    }

    /// Returns whether any process but the watchdog is still alive in this group.
    pub(super) fn has_processes(&self) -> bool {
        let id = self.watchdog.id().to_string();
        let Ok(processes) = std::fs::read_dir("/proc") else { return false };
        processes.flatten().any(|entry| entry.file_name() != *id && is_live_member(&entry.path(), &id))
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.watchdog)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.id(), Signal::KILL);
        let _ = self.watchdog.wait();
    }
}

/// Returns whether a directory of `/proc` describes a process of this group that is not a zombie.
fn is_live_member(directory: &Path, group: &str) -> bool {
    let stat = std::fs::read(directory.join("stat")).unwrap_or_default();
    let stat = String::from_utf8_lossy(&stat);

    // The state, the parent and the group follow the name, which is in parentheses and may contain any byte.
    let Some((_, fields)) = stat.rsplit_once(") ") else { return false };
    let mut fields = fields.split(' ');
    fields.next() != Some("Z") && fields.nth(1) == Some(group)
}
