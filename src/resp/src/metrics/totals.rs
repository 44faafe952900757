//! The counters that `INFO` shows, counted since the last `CONFIG RESETSTAT`. The counters themselves only
//! grow, because users of `/metrics` rely on that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{CommandRow, RespMetrics};
use quorate_node::Node;
use crate::command_table;

/// The values of all counters at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Counters by their names in `INFO`.
    pub(crate) stats: BTreeMap<&'static str, u64>,
    /// The calls of each command, by its name. Commands that nobody called are left out.
    pub(crate) commands: BTreeMap<&'static str, Calls>,
    /// The number of error answers, by their first word.
    pub(crate) errors: BTreeMap<String, u64>,
}

/// The counters of one command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Calls {
    /// How often the command was carried out.
    pub(crate) calls: u64,
    /// The total time of these calls, from the start of a command until its answer. If commands are carried
    /// out together, each of them counts the time of all.
    pub(crate) total_us: u64,
    /// How often the command was refused before it was carried out.
    pub(crate) refused: u64,
    /// How many of the `calls` were answered with an error.
    pub(crate) failed: u64,
}

impl Calls {
    fn of(row: &CommandRow) -> Self {
        let failed = row.failed.load(Relaxed);
        Self {
            calls: row.done.load(Relaxed) + failed,
            total_us: row.total_us.load(Relaxed),
            refused: row.refused.load(Relaxed),
            failed,
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            calls: self.calls.saturating_sub(before.calls),
            total_us: self.total_us.saturating_sub(before.total_us),
            refused: self.refused.saturating_sub(before.refused),
            failed: self.failed.saturating_sub(before.failed),
        }
    }
}

impl Totals {
    /// Returns how much the counters have grown since `before`.
    fn since(mut self, before: &Self) -> Self {
        let earlier = |name: &str| before.stats.get(name).copied().unwrap_or(0);
        self.stats.iter_mut().for_each(|(name, count)| *count = count.saturating_sub(earlier(name)));
        let earlier = |code: &str| before.errors.get(code).copied().unwrap_or(0);
        self.errors.iter_mut().for_each(|(code, count)| *count = count.saturating_sub(earlier(code)));
        let earlier = |name: &str| before.commands.get(name).copied().unwrap_or_default();
        self.commands.iter_mut().for_each(|(name, calls)| *calls = calls.since(earlier(name)));
        self.errors.retain(|_, count| *count > 0);
        self.commands.retain(|_, calls| *calls != Calls::default());
        self
    }
}

impl RespMetrics {
    /// Returns how much the counters have grown since `CONFIG RESETSTAT` was last called.
    pub(crate) fn since_reset(&self, node: &Node) -> Totals {
        self.totals(node).since(&self.reset.lock())
    }

    /// Makes [`Self::since_reset`] count from zero again.
    pub(crate) fn reset(&self, node: &Node) {
        *self.reset.lock() = self.totals(node);
    }

    fn totals(&self, node: &Node) -> Totals {
        let errors = self.errors.lock().clone();
        let rows = self.rows.iter().map(Calls::of).enumerate();
        let processed = rows.clone().map(|(_, calls)| calls.calls).sum();
        let named = rows.filter(|(row, calls)| *row < command_table::rows() && *calls != Calls::default());
        let count = |counter: &AtomicU64| counter.load(Relaxed);
        let [hits, misses] = node.looked_up();
        let stats = BTreeMap::from([
            ("total_connections_received", count(&self.accepted)),
            ("total_commands_processed", processed),
            ("total_net_input_bytes", count(&self.bytes_in)),
            ("total_net_output_bytes", count(&self.bytes_out)),
            ("rejected_connections", count(&self.refused)),
            ("expired_keys", node.expired_keys()),
            ("evicted_keys", node.evicted_keys()),
            ("evicted_clients", node.evicted_clients()),
            ("keyspace_hits", hits),
            ("keyspace_misses", misses),
            ("total_error_replies", errors.values().sum()),
        ]);
        Totals { stats, commands: named.map(|(row, calls)| (command_table::name_of(row), calls)).collect(), errors }
    }
}
