//! A non-blocking log writer for stderr.
//!
//! A write blocks if the pipe is not being read or the terminal is stopped, and would soon block every thread
//! of the node. Lines that cannot be written are therefore dropped and counted, and the count is written
//! before the next line that succeeds.

use std::io::{self, Write};
use std::os::fd::AsFd;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The number of bytes that a writable pipe accepts without blocking.
const PIPE_CHUNK_BYTES: usize = 4096;
/// How long to wait for a full pipe before dropping the first log line, in ns. The pipe's reader may just not
/// have been scheduled yet.
const FIRST_DROP_WAIT_NS: i64 = 10_000_000;

/// Writes log lines. Each call of `write` must pass exactly one line.
#[derive(Debug)]
pub(super) struct LogWriter<W> {
    to: W,
    dropped: Mutex<u64>,
}

impl<W: AsFd> LogWriter<W> {
    pub(super) fn new(to: W) -> Self {
        Self { to, dropped: Mutex::new(0) }
    }

    /// Returns whether a write would not block, now or within this time. If that is unknown, returns `true`,
    /// so that the write is tried.
    fn is_writable(&self, within_ns: i64) -> bool {
        let within = Timespec { tv_sec: 0, tv_nsec: within_ns };
        !poll(&mut [PollFd::new(&self.to, PollFlags::OUT)], Some(&within)).is_ok_and(|ready| ready == 0)
    }
}

impl<W: AsFd> Write for &LogWriter<W>
where
    for<'a> &'a W: Write,
{
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // Hold the lock until the end: the poll guarantees space for only one writer.
        let mut dropped = self.dropped.lock();
        if *dropped > 0 && self.is_writable(0) {
            // This line is valid in both log formats. It begins with a newline, because the previous line may
            // have been truncated.
            writeln!(&self.to, "\n{{\"log_lines_dropped\":{}}}", *dropped)?;
            *dropped = 0;
        }
        for chunk in line.chunks(PIPE_CHUNK_BYTES) {
            if !self.is_writable(if *dropped == 0 { FIRST_DROP_WAIT_NS } else { 0 }) {
                *dropped += 1;
                break;
            }
            (&self.to).write_all(chunk)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn full_pipe_drops_lines_and_reports_count() {
        const LINES: usize = 10_000;
        let (mut reader, writer) = io::pipe().unwrap();
        let lines = LogWriter::new(writer);
        let line = format!("{}\n", "x".repeat(200));
        for _ in 0..LINES {
            (&lines).write_all(line.as_bytes()).unwrap();
        }
        let mut read = vec![0; 1 << 20];
        let length = reader.read(&mut read).unwrap();
        read.truncate(length);
        (&lines).write_all(b"the end\n").unwrap();
        drop(lines);
        reader.read_to_end(&mut read).unwrap();
        let text = String::from_utf8(read).unwrap();
        let complete = text.matches(&line).count();
        assert!(complete > 0 && complete < LINES, "{complete}");
        let end = format!("\n{{\"log_lines_dropped\":{}}}\nthe end\n", LINES - complete);
        assert!(text.ends_with(&end), "{end} {}", &text[text.len() - 100..]);
    }
}
