//! The process that runs the command of `quorate lock`, and kills the job even if `quorate lock` has been
//! killed or stopped.
//!
//! The watchdog is this binary under another name, and its standard input is the [channel]. It kills the
//! [job's processes](ProcessTree) when the latest deadline passes or the channel closes.

use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use quorate_runtime::clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, setpgid};
use serde::de::DeserializeOwned;
use tokio::signal::unix::{self, SignalKind};

use super::channel::{self, Order, Report, Start};
use super::process_tree::{ProcessTree, Scope};
use super::signals::ForwardedSignals;
use crate::limits::{LOCK_CHECK_INTERVAL, LOCK_DETACH_DELAY};

/// The program name (`argv[0]`) that makes this binary a watchdog.
pub(crate) const PROGRAM_NAME: &str = "lock-watchdog";

/// Returns the command that starts a watchdog.
pub(super) fn command() -> Command {
    // This path works even if an upgrade has replaced the binary during the wait for the lock. It also
    // gives the watchdog another process name, so `killall -9 quorate` does not kill both processes.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROGRAM_NAME);
    command
}

/// Runs the watchdog. An error also kills the job, because it must not run unguarded.
pub(crate) fn run() -> ExitCode {
    if run_job().is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_job() -> io::Result<()> {
    // A service manager signals all processes, and that must not end the watchdog. SIGCHLD interrupts its
    // waits. The command inherits none of these handlers.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    let _listeners = (ForwardedSignals::new()?, unix::signal(SignalKind::child())?);

    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let input = channel::receive_descriptor(&socket)?;
    let mut orders = BufReader::new(socket);
    let Start { program, arguments, deadline_ns } = read_message(&mut orders)?;

    let mut command = Command::new(program);
    command.args(arguments).stdin(input);
    let tree = ProcessTree::new()?;
    let mut watchdog = Watchdog {
        orders,
        tree,
        deadline_ns,
        scope: Scope::All,
        is_interrupted: false,
        has_sent_sigterm: false,
    };

    let report = watchdog.supervise(command);
    watchdog.tree.kill(watchdog.scope);

    // The channel may be closed, and the status must still show that the job is gone.
    let _ = report.and_then(|report| channel::send(watchdog.orders.get_ref(), &report));
    Ok(())
}

struct Watchdog {
    orders: BufReader<UnixStream>,
    tree: ProcessTree,
    deadline_ns: u64,
    /// The processes that must end before the lock does.
    scope: Scope,
    /// Whether a forwarded signal has requested the job to stop.
    is_interrupted: bool,
    has_sent_sigterm: bool,
}

impl Watchdog {
    /// Runs the job until it has ended or its deadline has passed.
    fn supervise(&mut self, command: Command) -> io::Result<Report> {
        if time_until(self.deadline_ns).is_zero() {
            return Ok(Report::LockLost);
        }
        if let Err(error) = self.spawn(command)? {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            return Ok(Report::NotStarted { reason: error.to_string(), is_missing });
        }
        let report = self.await_command()?;

        // Only a normal exit spares daemons. One that has just been started needs time to leave the session.
        if self.scope == Scope::WithoutDaemons {
            self.await_job(self.deadline_ns.min(clock::boot_ns() + LOCK_DETACH_DELAY.as_nanos() as u64))?;
        }

        // The other processes must not run without the lock either. The deadline no longer moves, so they
        // have until the end of the TTL. A second SIGTERM would make many programs skip their cleanup.
        if !self.has_sent_sigterm {
            self.tree.signal(self.scope, Signal::TERM);
        }
        self.await_job(self.deadline_ns)?;
        Ok(report)
    }

    /// Starts the command. The inner error is the command's own.
    ///
    /// The command gets the process group that has the watchdog's id. That id cannot be reused while the
    /// watchdog lives, and the command is no group leader, in which `setsid` would have to fork. The
    /// watchdog first leaves that group, so that a `kill -9 0` in the job does not reach it.
    fn spawn(&mut self, mut command: Command) -> io::Result<io::Result<()>> {
        let group = getpid();
        let placeholders = [placeholder(group.as_raw_pid())?, placeholder(0)?];
        setpgid(None, Some(Pid::from_child(&placeholders[1])))?;

        let started = self.tree.spawn(&mut command, group);
        for mut placeholder in placeholders {
            placeholder.wait()?;
        }
        Ok(started)
    }

    /// Executes orders until the command has ended or must be stopped.
    fn await_command(&mut self) -> io::Result<Report> {
        loop {
            match self.next_order(self.deadline_ns)? {
                Some(Order::Extend { deadline_ns }) => self.deadline_ns = deadline_ns,
                Some(Order::Forward { signal }) => self.forward(signal),
                Some(Order::Terminate) => return Ok(Report::LockLost),
                None if time_until(self.deadline_ns).is_zero() => return Ok(Report::LockLost),
                None => {}
            }

            // Read the status before the clock, so that an end after the deadline counts as a lost lock.
            if let Some(status) = self.tree.command_status()
                && !time_until(self.deadline_ns).is_zero()
            {
                if status.code().is_some() && !self.is_interrupted {
                    self.scope = Scope::WithoutDaemons;
                }
                return Ok(Report::Exited { status: status.into_raw() });
            }
        }
    }

    /// Forwards signals until no process is left, or at most until `until_ns`.
    fn await_job(&mut self, until_ns: u64) -> io::Result<()> {
        while !time_until(until_ns).is_zero() && self.tree.has_processes(self.scope) {
            if let Some(Order::Forward { signal }) = self.next_order(until_ns)? {
                self.forward(signal);
            }
        }
        Ok(())
    }

    fn forward(&mut self, signal: i32) {
        let Some(signal) = Signal::from_named_raw(signal) else { return };

        // These two do not request the job to stop, and would kill a daemon that is to outlive it.
        if signal == Signal::USR1 || signal == Signal::USR2 {
            self.tree.signal(Scope::WithoutDaemons, signal);
            return;
        }

        self.is_interrupted = true;
        self.has_sent_sigterm |= signal == Signal::TERM;
        self.tree.signal(self.scope, signal);
    }

    /// Waits briefly for an order, because the timeout of `poll` does not count a suspend of the machine.
    fn next_order(&mut self, until_ns: u64) -> io::Result<Option<Order>> {
        if self.orders.buffer().is_empty() {
            let timeout = time_until(until_ns).min(LOCK_CHECK_INTERVAL);
            let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
            match poll(&mut [PollFd::new(self.orders.get_ref(), PollFlags::IN)], Some(&timeout)) {
                Ok(0) | Err(Errno::INTR) => return Ok(None),
                Ok(_) => {}
                Err(error) => return Err(error.into()),
            }
        }
        read_message(&mut self.orders).map(Some)
    }
}

/// Starts and kills a process in a group, or in a new one for 0. Other processes can join that group until
/// this one is reaped.
fn placeholder(group: i32) -> io::Result<Child> {
    let mut child = command().process_group(group).stdin(Stdio::null()).spawn()?;
    child.kill()?;
    Ok(child)
}

/// Reads the next message. The end of the channel is an error.
fn read_message<T: DeserializeOwned>(channel: &mut impl BufRead) -> io::Result<T> {
    let mut line = String::new();
    channel.read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn time_until(boot_ns: u64) -> Duration {
    Duration::from_nanos(boot_ns.saturating_sub(clock::boot_ns()))
}
