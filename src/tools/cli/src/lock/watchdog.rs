//! The process that kills the command of `quorate lock` if `quorate lock` itself cannot, because it has been
//! killed or stopped.
//!
//! The watchdog is this binary under another name, and leads the command's process group. It reads deadlines
//! from its standard input, each as eight little-endian bytes of nanoseconds on the boot clock. It kills the
//! group, including itself, when the latest deadline passes or the input ends.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use quorate_runtime::clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, read, retry_on_intr};
use rustix::process::{Signal, getpid, kill_process_group};
use tokio::signal::unix::{self, SignalKind};

use super::signals::FORWARDED;
use crate::limits::LOCK_CHECK_INTERVAL;

/// The program name (`argv[0]`) that makes this binary a watchdog.
pub(crate) const PROGRAM_NAME: &str = "lock-watchdog";

/// Runs the watchdog. An error also kills the group, because the command must not run unguarded.
pub(crate) fn run() -> ExitCode {
    let _ = await_deadline();
    let _ = kill_process_group(getpid(), Signal::KILL);
    ExitCode::FAILURE
}

fn await_deadline() -> io::Result<()> {
    // The watchdog receives all signals for the command's group, which must neither end nor stop it.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    let mut listeners = Vec::new();
    for signal in FORWARDED.into_iter().chain([Signal::TSTP, Signal::TTIN, Signal::TTOU]) {
        listeners.push(unix::signal(SignalKind::from_raw(signal.as_raw()))?);
    }

    // The newline reports that the command may start.
    let mut deadline_ns = read_deadline()?;
    io::stdout().write_all(b"\n")?;

    // The timeout of `poll` does not count a suspend of the machine, so each wait is short.
    let stdin = io::stdin();
    loop {
        let remaining = Duration::from_nanos(deadline_ns.saturating_sub(clock::boot_ns()));
        let timeout = Timespec::try_from(remaining.min(LOCK_CHECK_INTERVAL)).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)) {
            Ok(0) if remaining.is_zero() => return Ok(()),
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => deadline_ns = read_deadline()?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads without a buffer, which would hide input from `poll`. A pipe never splits so short a write.
fn read_deadline() -> io::Result<u64> {
    let mut bytes = [0; 8];
    if retry_on_intr(|| read(io::stdin(), &mut bytes))? < bytes.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(u64::from_le_bytes(bytes))
}
