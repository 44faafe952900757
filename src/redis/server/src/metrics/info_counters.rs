//! The counters shown by `INFO`, relative to the last `CONFIG RESETSTAT`. The underlying counters are never
//! reset, because Prometheus requires them to be monotonic.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorate_cluster::ClusterNode;
use tokio::time::Instant;

use super::RespMetrics;
use crate::command_table;
use crate::limits::{LATENCY_BUCKETS, RESP_RATE_INTERVAL};

/// The statistics of the commands that were called, by name.
pub(crate) type CommandTotals = BTreeMap<&'static str, CommandStats>;

/// The values of the counters at one moment, apart from those of each command, which take far longer to sum.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Counters by their names in `INFO`.
    pub(crate) stats: BTreeMap<&'static str, u64>,
    pub(crate) errors: BTreeMap<String, u64>,
}

/// The counters of one command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CommandStats {
    pub(crate) calls: u64,
    /// The total latency of the command's calls, from start to reply. In a batch (pipelined commands that
    /// are executed as one request), every command counts the latency of the whole batch.
    pub(crate) total_us: u64,
    /// The calls by their latency. Bucket `i` has those of up to 2^`i` µs that are in no earlier one.
    pub(crate) latencies: [u64; LATENCY_BUCKETS],
    /// How often the command was refused before its execution. These are not among the `calls`.
    pub(crate) rejected: u64,
    /// How many of the `calls` returned an error.
    pub(crate) failed: u64,
}

impl CommandStats {
    fn since(self, before: Self) -> Self {
        Self {
            calls: self.calls.saturating_sub(before.calls),
            total_us: self.total_us.saturating_sub(before.total_us),
            latencies: std::array::from_fn(|at| self.latencies[at].saturating_sub(before.latencies[at])),
            rejected: self.rejected.saturating_sub(before.rejected),
            failed: self.failed.saturating_sub(before.failed),
        }
    }
}

impl Totals {
    fn since(mut self, before: &Self) -> Self {
        let earlier = |name: &str| before.stats.get(name).copied().unwrap_or(0);
        for (name, count) in &mut self.stats {
            *count = count.saturating_sub(earlier(name));
        }
        let earlier = |code: &str| before.errors.get(code).copied().unwrap_or(0);
        for (code, count) in &mut self.errors {
            *count = count.saturating_sub(earlier(code));
        }
        self.errors.retain(|_, count| *count > 0);
        self
    }
}

/// The numbers of commands, received bytes and sent bytes at one moment, and their rates since the previous
/// sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct RateSample {
    at: Instant,
    counts: [u64; 3],
    per_second: [u64; 3],
}

impl RespMetrics {
    /// Updates the rates. Every listener calls this periodically, so a call soon after another is ignored.
    pub(crate) fn sample_rates(&self, at: Instant) {
        let mut sample = self.rate_sample.lock();
        if sample.is_some_and(|last| at.duration_since(last.at) < RESP_RATE_INTERVAL / 2) {
            return;
        }

        // Summing all counters is skipped while the node is idle.
        let commands = if self.has_new_calls.swap(false, Relaxed) {
            self.calls()
        } else {
            sample.map_or(0, |last| last.counts[0])
        };
        let counts = [commands, self.bytes_in.total(), self.bytes_out.total()];
        let per_second = sample.map_or([0; 3], |last| {
            let seconds = at.duration_since(last.at).as_secs_f64();
            std::array::from_fn(|index| {
                (counts[index].saturating_sub(last.counts[index]) as f64 / seconds).round() as u64
            })
        });
        *sample = Some(RateSample { at, counts, per_second });
    }

    /// Returns the recent commands, received bytes and sent bytes per second.
    pub(crate) fn rates(&self) -> [u64; 3] {
        self.rate_sample.lock().map_or([0; 3], |sample| sample.per_second)
    }

    pub(crate) fn since_reset(&self, node: &ClusterNode) -> Totals {
        self.totals(node).since(&self.reset.lock().0)
    }

    pub(crate) fn commands_since_reset(&self) -> CommandTotals {
        let mut commands = self.command_totals();
        let (_, before) = &*self.reset.lock();
        for (name, calls) in &mut commands {
            *calls = calls.since(before.get(name).copied().unwrap_or_default());
        }
        commands.retain(|_, calls| *calls != CommandStats::default());
        commands
    }

    pub(crate) fn reset(&self, node: &ClusterNode) {
        *self.reset.lock() = (self.totals(node), self.command_totals());
    }

    /// Returns the number of calls of all commands, including unknown ones.
    fn calls(&self) -> u64 {
        let mut calls = 0;
        for row in self.rows.copies().flat_map(|rows| &rows.0) {
            for count in &row.latencies {
                calls += count.load(Relaxed);
            }
        }
        calls
    }

    fn command_totals(&self) -> CommandTotals {
        let rows = (0..command_table::rows()).map(|row| (row, self.command_stats(row)));
        let called = rows.filter(|(_, calls)| *calls != CommandStats::default());
        called.map(|(row, calls)| (command_table::name_of(row), calls)).collect()
    }

    fn totals(&self, node: &ClusterNode) -> Totals {
        let errors = self.errors.lock().clone();

        let count = |counter: &AtomicU64| counter.load(Relaxed);
        let [hits, misses] = node.hits_and_misses();
        let stats = BTreeMap::from([
            ("total_connections_received", count(&self.accepted)),
            ("total_commands_processed", self.calls()),
            ("total_net_input_bytes", self.bytes_in.total()),
            ("total_net_output_bytes", self.bytes_out.total()),
            ("rejected_connections", count(&self.rejected)),
            ("expired_keys", node.storage().expired_keys()),
            ("evicted_keys", node.storage().evicted_keys()),
            ("evicted_clients", node.client_memory().evicted_clients()),
            ("keyspace_hits", hits),
            ("keyspace_misses", misses),
            ("total_error_replies", errors.values().sum()),
        ]);

        Totals { stats, errors }
    }
}
