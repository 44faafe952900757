//! A log writer for stderr that waits at most `NODE_OUTPUT_WAIT` for its reader.
//!
//! A write blocks if the pipe is not being read or the terminal is stopped, and would soon block every thread
//! of the node. Lines that cannot be written are therefore dropped and counted, and the count is written
//! before the next line that succeeds.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cli_io::bounded_write;

use crate::limits::NODE_OUTPUT_WAIT;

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
}

impl<W: AsFd> Write for &LogWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut dropped = self.dropped.lock();
        if *dropped > 0 {
            // This line is valid in both log formats. It begins with a newline, because the previous line may
            // have been truncated.
            let report = format!("\n{{\"log_lines_dropped\":{}}}\n", *dropped);
            if bounded_write::write(&self.to, report.as_bytes(), Duration::ZERO)? {
                *dropped = 0;
            }
        }

        // Once a line has been dropped, later lines are dropped without waiting for the reader,
        // until the report above has been written.
        if *dropped > 0 || !bounded_write::write(&self.to, line, NODE_OUTPUT_WAIT)? {
            *dropped += 1;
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

        // Nothing reads yet, and these 2 MB exceed the pipe's capacity.
        for _ in 0..LINES {
            (&lines).write_all(line.as_bytes()).unwrap();
        }

        // Free space in the pipe, so that the next line and the count of dropped lines fit.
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
