//! RESP metrics, exposed in Prometheus text format and through `INFO`.
//!
//! Counting is lock-free, except for errors. The counters of all known commands are allocated up front, so
//! clients cannot increase the label cardinality.

pub(crate) mod info_counters;
pub(crate) mod latency_spikes;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use info_counters::{CommandStats, CommandTotals, RateSample, Totals};
use parking_lot::Mutex;
use quorate_commands::protocol::Value;
use quorate_primitives::time::BootTime;
use quorate_runtime::clock::boot_ms;
use quorate_telemetry::metrics::{RequestHistogram, Scrape};
use quorate_telemetry::per_thread::{PerThread, ShardedCounter};

use crate::command_table;
use crate::limits::{
    LATENCY_BUCKETS, RESP_ERROR_CODE_BYTES_MAX, RESP_ERROR_CODES_MAX, RESP_WARNING_INTERVAL,
};

/// The counters of one command.
#[derive(Debug, Default)]
struct CommandCounters {
    /// The calls by their latency, as in [`CommandStats::latencies`]. There is no other count of calls, so
    /// the histogram costs a command no additional update.
    latencies: [AtomicU64; LATENCY_BUCKETS],
    /// The calls that returned an error.
    failed: AtomicU64,
    /// How often the command was refused before its execution. These do not count as calls.
    rejected: AtomicU64,
    total_us: AtomicU64,
}

/// Counters indexed like the command table, plus a last entry for unknown commands.
#[derive(Debug)]
struct CommandRows(Vec<CommandCounters>);

impl Default for CommandRows {
    fn default() -> Self {
        Self((0..=command_table::rows()).map(|_| CommandCounters::default()).collect())
    }
}

/// The metrics of all listeners of the Redis protocol.
#[derive(Debug, Default)]
pub(crate) struct RespMetrics {
    rows: PerThread<CommandRows>,
    /// The command latency histogram. Each command is counted with the latency of its batch (the pipelined
    /// commands that were executed as one request).
    latency: RequestHistogram,
    /// Error counts by error code. Scripts can invent codes, so their number is limited.
    errors: Mutex<BTreeMap<String, u64>>,
    /// The values of the counters when `CONFIG RESETSTAT` was last called.
    reset: Mutex<(Totals, CommandTotals)>,
    rate_sample: Mutex<Option<RateSample>>,
    /// Whether a call was recorded after the last sample of the rates that `INFO` shows.
    has_new_calls: AtomicBool,
    /// The number of open connections.
    pub(crate) open: AtomicU64,
    pub(crate) accepted: AtomicU64,
    /// The number of connections rejected by the connection limit.
    pub(crate) rejected: AtomicU64,
    /// The number of connections closed because the client did not read its replies.
    pub(crate) stalled: AtomicU64,
    /// The number of connections closed after a protocol error.
    pub(crate) malformed: AtomicU64,
    /// When the last warning about a foreign protocol, such as HTTP, was logged, in ms since boot. 0 means
    /// never.
    warned_ms: AtomicU64,
    pub(crate) bytes_in: ShardedCounter,
    pub(crate) bytes_out: ShardedCounter,
}

impl RespMetrics {
    /// Records an executed command with its reply and latency. `row` is its index in the command table.
    pub(crate) fn record_call(&self, row: Option<usize>, reply: &Value, elapsed: Duration) {
        let row = self.row(row);
        let elapsed_us = micros(elapsed);

        // The smallest `bucket` for which 2^`bucket` µs is at least the latency.
        let bucket = (u64::BITS - elapsed_us.saturating_sub(1).leading_zeros()) as usize;
        row.latencies[bucket.min(LATENCY_BUCKETS - 1)].fetch_add(1, Relaxed);
        row.total_us.fetch_add(elapsed_us, Relaxed);
        // Load the flag first, because a store for each call would make the threads contend for its cache
        // line.
        if !self.has_new_calls.load(Relaxed) {
            self.has_new_calls.store(true, Relaxed);
        }
        if self.count_if_error(reply) {
            row.failed.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn record_rejection(&self, row: Option<usize>, reply: &Value) {
        self.count_if_error(reply);
        self.row(row).rejected.fetch_add(1, Relaxed);
    }

    #[inline]
    fn row(&self, row: Option<usize>) -> &CommandCounters {
        &self.rows.local().0[row.unwrap_or_else(command_table::rows)]
    }

    /// Returns the counters of a row of the command table, summed over all threads.
    fn command_stats(&self, row: usize) -> CommandStats {
        let failed = self.rows.sum(|rows| &rows.0[row].failed);
        let mut latencies = [0; LATENCY_BUCKETS];
        for rows in self.rows.copies() {
            for (sum, count) in latencies.iter_mut().zip(&rows.0[row].latencies) {
                *sum += count.load(Relaxed);
            }
        }
        CommandStats {
            // Another thread's failure may be visible before its call.
            calls: latencies.iter().sum::<u64>().max(failed),
            latencies,
            total_us: self.rows.sum(|rows| &rows.0[row].total_us),
            rejected: self.rows.sum(|rows| &rows.0[row].rejected),
            failed,
        }
    }

    fn count_if_error(&self, reply: &Value) -> bool {
        let Value::Error(text) = reply else { return false };
        let code = text.split([' ', '\r', '\n']).next().unwrap_or_default();
        let mut errors = self.errors.lock();

        // A script chooses its own code, which becomes part of a field's name in `INFO`.
        let is_listed = (1..=RESP_ERROR_CODE_BYTES_MAX).contains(&code.len())
            && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            && (errors.len() < RESP_ERROR_CODES_MAX || errors.contains_key(code));
        *errors.entry(if is_listed { code } else { "ERR" }.to_owned()).or_default() += 1;
        true
    }

    /// Records the latency of a batch of `commands`.
    #[inline]
    pub(crate) fn record_latency(&self, commands: u64, elapsed: Duration) {
        self.latency.observe(commands, elapsed);
    }

    /// Rate-limits the foreign protocol warning, so that clients cannot flood the log. Returns whether it may
    /// be logged now.
    pub(crate) fn may_warn_of_foreign(&self) -> bool {
        let now_ms = boot_ms();
        let last_ms = self.warned_ms.load(Relaxed);
        let due = last_ms == 0
            || now_ms.ms_since(BootTime::from_ms(last_ms)) >= RESP_WARNING_INTERVAL.as_millis() as u64;
        due && self.warned_ms.compare_exchange(last_ms, now_ms.as_ms(), Relaxed, Relaxed).is_ok()
    }

    /// Renders all metrics in Prometheus text format. Commands that were never called are omitted.
    pub(crate) fn text(&self) -> String {
        let mut scrape = Scrape::default();

        let mut commands =
            scrape.counter("quorate_resp_commands_total", "RESP commands, by name and outcome.");
        for at in 0..=command_table::rows() {
            let name = if at < command_table::rows() { command_table::name_of(at) } else { "unknown" };
            let CommandStats { calls, rejected, failed, .. } = self.command_stats(at);
            for (outcome, count) in [("ok", calls - failed), ("error", failed + rejected)] {
                if count > 0 {
                    commands.sample(&[("command", &name), ("outcome", &outcome)], count);
                }
            }
        }

        let help = "RESP command latency. A pipelined command has the latency of its batch.";
        scrape.histogram("quorate_resp_command_seconds", help).value(&self.latency);

        scrape.gauge("quorate_resp_connections", "Open RESP connections.").value(self.open.load(Relaxed));
        for (name, help, count) in [
            ("connections_accepted", "RESP connections accepted.", &self.accepted),
            ("connections_refused", "RESP connections rejected by the connection limit.", &self.rejected),
            ("connections_stalled", "RESP connections closed after a write timeout.", &self.stalled),
            ("connections_malformed", "RESP connections closed after a protocol error.", &self.malformed),
        ] {
            scrape.counter(&format!("quorate_resp_{name}_total"), help).value(count.load(Relaxed));
        }

        scrape
            .counter("quorate_resp_bytes_in_total", "Bytes received from RESP clients.")
            .value(self.bytes_in.total());
        scrape
            .counter("quorate_resp_bytes_out_total", "Bytes sent to RESP clients.")
            .value(self.bytes_out.total());

        scrape.encode()
    }
}

fn micros(elapsed: Duration) -> u64 {
    elapsed.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_time_between_the_last_two_samples() {
        let metrics = RespMetrics::default();
        let start = tokio::time::Instant::now();
        metrics.sample_rates(start);
        for _ in 0..100 {
            metrics.record_call(Some(0), &Value::OK, Duration::ZERO);
        }
        // The second listener samples at almost the same time as the first.
        metrics.sample_rates(start + Duration::from_millis(1));
        metrics.sample_rates(start + Duration::from_secs(2));

        // The rates are commands, received bytes and sent bytes per second.
        assert_eq!(metrics.rates(), [50, 0, 0]);
        metrics.sample_rates(start + Duration::from_secs(3));
        assert_eq!(metrics.rates(), [0; 3]);
    }

    #[test]
    fn commands_are_counted_by_name_and_outcome() {
        let metrics = RespMetrics::default();
        let row = command_table::find(b"PING").map(|known| known.row);
        let elapsed = Duration::from_millis(2);
        metrics.record_call(row, &Value::OK, elapsed);
        metrics.record_call(row, &Value::err("no"), elapsed);
        metrics.record_rejection(None, &Value::err("no"));
        metrics.record_latency(3, elapsed);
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
