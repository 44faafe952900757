//! The metrics of the Redis protocol, in Prometheus's text format and as `INFO` shows them.
//!
//! Counting is lock-free, except for errors. Each known command has one row of atomics. All rows exist from
//! the start, so no client can make the list longer.

pub(crate) mod totals;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use crate::command_table;
use quorate_redis::protocol::Value;
use quorate_util::clock::boot_ms;
use quorate_common::limits::{RESP_ERROR_CODE_BYTES_MAX, RESP_ERROR_CODES_MAX, RESP_WARNING_INTERVAL};
use totals::Totals;

/// The upper bounds of the latency buckets, in microseconds.
const BUCKETS_US: [u64; 11] =
    [250, 500, 1_000, 2_500, 10_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 5_000_000];

/// The counters of one command.
#[derive(Debug, Default)]
struct CommandRow {
    done: AtomicU64,
    failed: AtomicU64,
    /// The commands that were refused before they were carried out.
    refused: AtomicU64,
    /// The total time of the commands that were carried out.
    total_us: AtomicU64,
}

/// The metrics of all listeners of the Redis protocol.
#[derive(Debug)]
pub(crate) struct RespMetrics {
    /// One row for each row of the command table, and one for commands that are not in it.
    rows: Vec<CommandRow>,
    /// The number of commands in each latency bucket. A command belongs to the first bucket that the time of
    /// its batch fits into. The last bucket is for times that fit into no other.
    buckets: [AtomicU64; BUCKETS_US.len() + 1],
    total_us: AtomicU64,
    /// The number of errors by their first word. Scripts choose their own, so the number of codes is limited.
    errors: Mutex<BTreeMap<String, u64>>,
    /// The values of the counters when `CONFIG RESETSTAT` was last called.
    reset: Mutex<Totals>,
    /// The number of open connections.
    pub(crate) open: AtomicU64,
    /// The number of connections accepted so far.
    pub(crate) accepted: AtomicU64,
    /// The number of connections refused because there were too many.
    pub(crate) refused: AtomicU64,
    /// The number of connections ended because the client did not read its answers.
    pub(crate) stalled: AtomicU64,
    /// The number of connections ended because the client sent something that is not a request.
    pub(crate) malformed: AtomicU64,
    /// When the log last warned that a client spoke another protocol, in ms since this machine started.
    warned_ms: AtomicU64,
    /// The number of bytes received.
    pub(crate) bytes_in: AtomicU64,
    /// The number of bytes sent.
    pub(crate) bytes_out: AtomicU64,
}

impl RespMetrics {
    /// Creates metrics that are all zero.
    pub(crate) fn new() -> Self {
        Self {
            rows: (0..=command_table::rows()).map(|_| CommandRow::default()).collect(),
            buckets: Default::default(),
            total_us: AtomicU64::new(0),
            errors: Mutex::default(),
            reset: Mutex::default(),
            open: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stalled: AtomicU64::new(0),
            malformed: AtomicU64::new(0),
            warned_ms: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
        }
    }

    /// Counts successful commands of one row of the command table.
    pub(crate) fn succeeded(&self, row: usize, commands: u64) {
        self.rows[row].done.fetch_add(commands, Relaxed);
    }

    /// Counts a command that was carried out, by its row in the command table, with its answer and the time
    /// it took.
    pub(crate) fn called(&self, row: Option<usize>, answer: &Value, took: Duration) {
        let row = self.row(row);
        if self.is_error(answer) { &row.failed } else { &row.done }.fetch_add(1, Relaxed);
        row.total_us.fetch_add(micros(took), Relaxed);
    }

    /// Counts a command that was not carried out.
    pub(crate) fn refused(&self, row: Option<usize>, answer: &Value) {
        self.is_error(answer);
        self.row(row).refused.fetch_add(1, Relaxed);
    }

    fn row(&self, row: Option<usize>) -> &CommandRow {
        &self.rows[row.unwrap_or(self.rows.len() - 1)]
    }

    /// Returns whether an answer is an error, and counts it if so.
    fn is_error(&self, answer: &Value) -> bool {
        let Value::Error(text) = answer else { return false };
        let code = text.split(' ').next().unwrap_or_default();
        let mut errors = self.errors.lock();
        let is_listed = code.len() <= RESP_ERROR_CODE_BYTES_MAX
            && (errors.len() < RESP_ERROR_CODES_MAX || errors.contains_key(code));
        *errors.entry(if is_listed { code } else { "ERR" }.to_owned()).or_default() += 1;
        true
    }

    /// Counts the time of `commands` that were carried out together. Also adds it to `row`, which is given if
    /// all of them belong to that row.
    pub(crate) fn took(&self, commands: u64, row: Option<usize>, took: Duration) {
        let took_us = micros(took);
        let total_us = took_us.saturating_mul(commands);
        self.buckets[BUCKETS_US.partition_point(|bound| *bound < took_us)].fetch_add(commands, Relaxed);
        self.total_us.fetch_add(total_us, Relaxed);
        if let Some(row) = row {
            self.rows[row].total_us.fetch_add(total_us, Relaxed);
        }
    }

    /// Returns whether the log may warn of another protocol again. The interval keeps the clients that cause
    /// the warning from filling the log.
    pub(crate) fn may_warn_of_foreign(&self) -> bool {
        let (now_ms, last_ms) = (boot_ms(), self.warned_ms.load(Relaxed));
        let due = last_ms == 0 || now_ms.saturating_sub(last_ms) >= RESP_WARNING_INTERVAL.as_millis() as u64;
        due && self.warned_ms.compare_exchange(last_ms, now_ms, Relaxed, Relaxed).is_ok()
    }

    /// Returns all metrics as text. Leaves out commands that nobody called.
    pub(crate) fn text(&self) -> String {
        let mut text = String::from("# TYPE quorate_resp_commands_total counter\n");
        for (at, row) in self.rows.iter().enumerate() {
            let name = if at < command_table::rows() { command_table::name_of(at) } else { "unknown" };
            let errors = row.failed.load(Relaxed) + row.refused.load(Relaxed);
            for (outcome, count) in [("ok", row.done.load(Relaxed)), ("error", errors)] {
                if count > 0 {
                    let labels = format_args!("{{command=\"{name}\",outcome=\"{outcome}\"}}");
                    line(&mut text, format_args!("commands_total{labels} {count}"));
                }
            }
        }
        self.histogram(&mut text);
        self.connections(&mut text);
        text
    }

    fn histogram(&self, text: &mut String) {
        text.push_str("# TYPE quorate_resp_command_seconds histogram\n");
        let mut below = 0;
        let bounds = BUCKETS_US.iter().map(|us| (*us as f64 / 1e6).to_string()).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(&self.buckets) {
            below += count.load(Relaxed);
            line(text, format_args!("command_seconds_bucket{{le=\"{bound}\"}} {below}"));
        }
        line(text, format_args!("command_seconds_sum {}", self.total_us.load(Relaxed) as f64 / 1e6));
        line(text, format_args!("command_seconds_count {below}"));
    }

    fn connections(&self, text: &mut String) {
        let figures = [
            ("connections", "gauge", &self.open),
            ("connections_accepted_total", "counter", &self.accepted),
            ("connections_refused_total", "counter", &self.refused),
            ("connections_stalled_total", "counter", &self.stalled),
            ("connections_malformed_total", "counter", &self.malformed),
            ("bytes_in_total", "counter", &self.bytes_in),
            ("bytes_out_total", "counter", &self.bytes_out),
        ];
        for (name, kind, value) in figures {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "# TYPE quorate_resp_{name} {kind}");
            line(text, format_args!("{name} {}", value.load(Relaxed)));
        }
    }
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

fn line(text: &mut String, rest: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "quorate_resp_{rest}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_counted_by_name_and_outcome_and_unknown_ones_together() {
        let metrics = RespMetrics::new();
        let row = command_table::find(b"PING").map(|known| known.row);
        let took = Duration::from_millis(2);
        metrics.called(row, &Value::OK, took);
        metrics.called(row, &Value::err("no"), took);
        metrics.refused(None, &Value::err("no"));
        metrics.took(3, None, took);
        let text = metrics.text();
        for expected in [
            "quorate_resp_commands_total{command=\"ping\",outcome=\"ok\"} 1\n",
            "quorate_resp_commands_total{command=\"ping\",outcome=\"error\"} 1\n",
            "quorate_resp_commands_total{command=\"unknown\",outcome=\"error\"} 1\n",
            "quorate_resp_command_seconds_bucket{le=\"0.001\"} 0\n",
            "quorate_resp_command_seconds_bucket{le=\"0.0025\"} 3\n",
            "quorate_resp_command_seconds_count 3\n",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        assert!(!text.contains("command=\"echo\""));
    }
}
