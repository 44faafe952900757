//! Writes the lines of the log to stderr, as long as they are read.
//!
//! A write blocks if nobody reads the pipe or if the terminal was stopped. Before long this would block every
//! thread of the node. So lines that do not fit are dropped and counted. Their number is written before the
//! next line that fits.

use std::io::{self, Write};
use std::os::fd::AsFd;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The number of bytes that a pipe with any room accepts without blocking.
const AT_ONCE_BYTES: usize = 4096;
/// How long the first line that does not fit waits, in ns. Perhaps the reader was only not scheduled yet.
const PATIENCE_NS: i64 = 10_000_000;

/// Writes lines. Each call of `write` passes one line.
#[derive(Debug)]
pub(super) struct Lines<W> {
    to: W,
    left_out: Mutex<u64>,
}

impl<W: AsFd> Lines<W> {
    pub(super) fn new(to: W) -> Self {
        Self { to, left_out: Mutex::new(0) }
    }

    /// Returns whether a write would not block, now or within this time. If that is unknown, returns `true`,
    /// so that the write is tried.
    fn has_room(&self, within_ns: i64) -> bool {
        let within = Timespec { tv_sec: 0, tv_nsec: within_ns };
        !poll(&mut [PollFd::new(&self.to, PollFlags::OUT)], Some(&within)).is_ok_and(|ready| ready == 0)
    }
}

impl<W: AsFd> Write for &Lines<W>
where
    for<'a> &'a W: Write,
{
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The lock is held to the end, because the room is for one line at a time.
        let mut left_out = self.left_out.lock();
        if *left_out > 0 && self.has_room(0) {
            // This line suits both JSON and people. It begins with a line end, because the last line may have
            // been cut off.
            writeln!(&self.to, "\n{{\"log_lines_left_out\":{}}}", *left_out)?;
            *left_out = 0;
        }
        for part in line.chunks(AT_ONCE_BYTES) {
            if !self.has_room(if *left_out == 0 { PATIENCE_NS } else { 0 }) {
                *left_out += 1;
                break;
            }
            (&self.to).write_all(part)?;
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
    fn a_log_that_nobody_reads_holds_nobody_up_and_says_later_how_much_is_missing() {
        const LINES: usize = 10_000;
        let (mut reader, writer) = io::pipe().unwrap();
        let lines = Lines::new(writer);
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
        let whole = text.matches(&line).count();
        assert!(whole > 0 && whole < LINES, "{whole}");
        let end = format!("\n{{\"log_lines_left_out\":{}}}\nthe end\n", LINES - whole);
        assert!(text.ends_with(&end), "{end} {}", &text[text.len() - 100..]);
    }
}
