//! Writes to stdout or stderr that wait only for a limited time.
//!
//! An ordinary write blocks while a pipe is not being read or a terminal is stopped. A process that handles
//! SIGTERM itself could then neither work nor stop. The descriptor cannot be made non-blocking, because other
//! processes share that flag, so it is polled before each write.
//!
//! A terminal is writable as soon as it can accept one character, so a poll is not enough. It is opened a
//! second time, which gives this process a non-blocking flag of its own.

use std::io::{self, IsTerminal as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

/// The number of bytes that a writable pipe accepts without blocking.
const PIPE_CHUNK_BYTES: usize = 4096;

/// Serializes writes, because a successful poll guarantees space for only one writer. All descriptors share
/// this lock, because stdout and stderr are often the same pipe.
static WRITING: Mutex<()> = Mutex::new(());

/// Writes `bytes`, and returns whether all of them were written. The rest is dropped once the reader has
/// accepted nothing for `wait`.
///
/// # Errors
/// The write has failed, for example because the pipe is closed.
pub fn write(to: impl AsFd, bytes: &[u8], wait: Duration) -> io::Result<bool> {
    let _writing = WRITING.lock();
    let to = to.as_fd();
    if !to.is_terminal() {
        return write_chunks(to, bytes, PIPE_CHUNK_BYTES, wait);
    }

    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    match rustix::fs::open(format!("/proc/self/fd/{}", to.as_raw_fd()), flags, Mode::empty()) {
        Ok(own) => write_chunks(own.as_fd(), bytes, usize::MAX, wait),
        // The terminal may belong to another user, or the system may have no `/proc`.
        Err(_) => write_chunks(to, bytes, 1, wait),
    }
}

/// Writes at most `chunk_bytes` after each poll. Returns what [`write()`] does.
fn write_chunks(
    to: BorrowedFd<'_>,
    mut bytes: &[u8],
    chunk_bytes: usize,
    wait: Duration,
) -> io::Result<bool> {
    let mut accepted_at = Instant::now();
    while !bytes.is_empty() {
        if !is_writable(to, wait)? {
            return Ok(false);
        }
        match rustix::io::write(to, &bytes[..bytes.len().min(chunk_bytes)]) {
            // A writable terminal refuses a write while another process is writing to it.
            Err(Errno::AGAIN) if accepted_at.elapsed() < wait => std::thread::yield_now(),
            Ok(0) | Err(Errno::AGAIN) => return Ok(false),
            Ok(written) => {
                bytes = &bytes[written..];
                accepted_at = Instant::now();
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

/// Returns whether a write would not block, now or within `wait`.
fn is_writable(to: BorrowedFd<'_>, wait: Duration) -> io::Result<bool> {
    let started = Instant::now();
    loop {
        let left = Timespec::try_from(wait.saturating_sub(started.elapsed())).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&to, PollFlags::OUT)], Some(&left)) {
            Ok(ready) => return Ok(ready > 0),
            // A signal such as SIGTERM interrupts the poll, but the pipe is still full.
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
