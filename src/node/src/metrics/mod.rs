//! The metrics of a node as Prometheus text: its groups, log, disk, connections and process.
//!
//! `docs/metrics.md` lists all of them. A test compares that list with the metrics that a node exports.

mod groups;
mod operations;
mod process;

use std::collections::BTreeMap;
use std::fmt::Write as _;

pub(crate) use groups::LeaderChanges;
pub(crate) use operations::{Lookups, OperationMetrics};
use quorate_base::NodeId;
use quorate_common::tasks;
use quorate_net::transport::{PeerState, Transport};
use quorate_wal::Histogram;

use crate::NodeInner;
use crate::version::VERSION;

impl NodeInner {
    /// Returns the metrics of the node, its groups, log and transport as Prometheus text.
    pub(crate) fn metrics_text(&self) -> String {
        let mut text = Exposition::default();
        let built = [(VERSION, 1)];
        text.each(
            "quorate_build_info",
            "gauge",
            "Always 1; the label contains the version.",
            "version",
            built,
        );
        process::metrics(&mut text);
        self.requests.lookups.metrics(&mut text);
        self.requests.operations.metrics(&mut text);
        self.loaders.metrics(&mut text);
        let slow = self.slow_log.total();
        text.one(
            "quorate_slow_operations_total",
            "counter",
            "Operations that exceeded the slow log threshold.",
            slow,
        );
        text.one("quorate_panics_total", "counter", "Panics in this process.", tasks::panics());
        groups::metrics(&self.storage.replicas.all(), &mut text);
        self.storage.leader_changes.metrics(&mut text);
        groups::followers(&self.storage.replicas.deps().appends, &mut text);
        self.storage.snapshot_metrics(&mut text);
        self.log_metrics(&mut text);
        self.disk_metrics(&mut text);
        let wire = self.cluster.transport.stats();
        text.one("quorate_peer_frames_in_total", "counter", "Frames from peers.", wire.frames_in);
        text.one("quorate_peer_frames_out_total", "counter", "Frames to peers.", wire.frames_out);
        text.one("quorate_peer_bytes_in_total", "counter", "Bytes from peers.", wire.bytes_in);
        text.one("quorate_peer_bytes_out_total", "counter", "Bytes to peers.", wire.bytes_out);
        let help = "Delay between a heartbeat's scheduled and actual send time (event-loop lag).";
        text.histogram("quorate_event_loop_lag_seconds", help, &wire.event_loop_lag, 1e-9);
        let latest = wire.event_loop_lag.max() as f64 / 1e9;
        text.one(
            "quorate_event_loop_lag_seconds_max",
            "gauge",
            "Largest event-loop lag since the node started.",
            latest,
        );
        let queued = wire.peers.iter().map(|peer| (peer.node, peer.queued_messages));
        let mut by_peer: BTreeMap<NodeId, usize> = BTreeMap::new();
        queued.for_each(|(node, queued)| *by_peer.entry(node).or_default() += queued);
        text.each("quorate_peer_queued", "gauge", "Frames queued for a peer.", "peer", by_peer);
        peer_metrics(&self.cluster.transport, &mut text);
        text.one(
            "quorate_memory_bytes",
            "gauge",
            "Memory used by the maps and the log, in bytes.",
            self.storage.memory_bytes(),
        );
        text.one(
            "quorate_memory_max_bytes",
            "gauge",
            "Memory limit of the node, in bytes.",
            self.cluster.config.memory_max,
        );
        let clients = &self.client_memory;
        text.one("quorate_client_memory_bytes", "gauge", "Bytes in client buffers.", clients.used());
        text.one(
            "quorate_client_memory_max_bytes",
            "gauge",
            "The limit for client buffers.",
            clients.limit(),
        );
        let help = "Clients disconnected because client buffers exceeded their limit.";
        text.one("quorate_evicted_clients_total", "counter", help, clients.evicted_clients());
        let evicts = u64::from(self.cluster.evicts());
        text.one("quorate_evicts", "gauge", "1 if the default namespace has eviction enabled.", evicts);
        let schedule = self.requests.metadata().and_then(|metadata| metadata.backups.clone());
        let [last, every] =
            schedule.map_or([0, 0], |schedule| [schedule.last_ms.unwrap_or(0), schedule.every_ms]);
        let help = "When the last scheduled backup was taken.";
        text.one("quorate_backup_last_timestamp_seconds", "gauge", help, last as f64 / 1e3);
        let help = "The time between two scheduled backups.";
        text.one("quorate_backup_interval_seconds", "gauge", help, every as f64 / 1e3);
        text.0 + &self.cluster.security.metrics()
    }

    fn log_metrics(&self, text: &mut Exposition) {
        let log = self.storage.replicas.deps().log.stats();
        text.one("quorate_log_segments", "gauge", "Segment files of the log.", log.segments);
        let memory = log.memory_bytes();
        text.one("quorate_log_memory_bytes", "gauge", "Memory used by the log, in bytes.", memory);
        text.one("quorate_log_disk_bytes", "gauge", "Disk space used by the log, in bytes.", log.disk_bytes);
        text.one("quorate_log_syncs_total", "counter", "Syncs of the log.", log.sync.count());
        text.one("quorate_log_operations_total", "counter", "Operations written to the log.", log.operations);
        let written = log.written_bytes;
        text.one("quorate_log_written_bytes_total", "counter", "Bytes written to the log.", written);
        let moved = log.relocated_bytes;
        text.one("quorate_log_relocated_bytes_total", "counter", "Bytes moved to free segments.", moved);
        let made = log.segments_prepared;
        text.one("quorate_log_segments_prepared_total", "counter", "Log segments preallocated.", made);
        let full = u8::from(self.storage.replicas.deps().log.full().is_some());
        text.one(
            "quorate_log_full",
            "gauge",
            "1 while there is no disk space for the next log segment.",
            full,
        );
        let longest = log.sync_ns_max as f64 / 1e9;
        text.one("quorate_log_sync_seconds_max", "gauge", "Duration of the longest log sync.", longest);
        text.histogram("quorate_log_sync_seconds", "Duration of log syncs.", &log.sync, 1e-9);
        let wait = "Time that a log operation is queued before it joins a batch.";
        text.histogram("quorate_log_wait_seconds", wait, &log.wait, 1e-9);
        text.histogram(
            "quorate_log_batch_operations",
            "Operations per log batch.",
            &log.batch_operations,
            1.0,
        );
        text.histogram("quorate_log_batch_bytes", "Bytes per log batch.", &log.batch_bytes, 1.0);
    }

    fn disk_metrics(&self, text: &mut Exposition) {
        let disk = self.storage.disk.state();
        let full = u8::from(disk.full.is_some());
        text.one(
            "quorate_disk_full",
            "gauge",
            "1 while client writes are rejected because the disk is full.",
            full,
        );
        let reserve = self.storage.disk.reserve_bytes;
        text.one(
            "quorate_disk_reserve_bytes",
            "gauge",
            "Free disk space below which client writes are rejected.",
            reserve,
        );
        if let Some(free) = disk.free_bytes {
            text.one(
                "quorate_disk_free_bytes",
                "gauge",
                "Free space on the data directory's file system.",
                free,
            );
        }
    }
}

/// Writes the health of the other nodes, as this node sees it. There is one label value for each node of the
/// cluster.
fn peer_metrics(transport: &Transport, text: &mut Exposition) {
    let all = transport.healths();
    let states = all.iter().map(|(peer, health)| (*peer, number(health.state)));
    let help = "State of a peer: 0 alive, 1 suspect, 2 down.";
    text.each("quorate_peer_state", "gauge", help, "peer", states);
    let lasts = all.iter().map(|(peer, health)| (*peer, health.time_in_state().as_secs_f64()));
    let help = "Time that a peer has been in its current state.";
    text.each("quorate_peer_state_seconds", "gauge", help, "peer", lasts);
}

fn number(state: PeerState) -> u8 {
    match state {
        PeerState::Alive => 0,
        PeerState::Suspect => 1,
        PeerState::Down => 2,
    }
}

/// A histogram with labels.
struct Labelled {
    labels: String,
    /// The upper bounds of the buckets in ascending order, each with the number of values at or below it.
    buckets: Vec<(f64, u64)>,
    count: u64,
    sum: f64,
}

/// A builder for the Prometheus text exposition format.
#[derive(Default)]
pub(crate) struct Exposition(String);

impl Exposition {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub(crate) fn one(&mut self, name: &str, kind: &str, help: &str, value: impl std::fmt::Display) {
        self.head(name, kind, help);
        let _ = writeln!(self.0, "{name} {value}");
    }

    /// Writes a histogram of the log. Its values are multiplied by `unit`.
    fn histogram<const FIRST: u32>(&mut self, name: &str, help: &str, of: &Histogram<FIRST>, unit: f64) {
        self.head(name, "histogram", help);
        for (bound, below) in of.cumulative() {
            let _ = writeln!(self.0, "{name}_bucket{{le=\"{}\"}} {below}", bound as f64 * unit);
        }
        let _ = writeln!(self.0, "{name}_bucket{{le=\"+Inf\"}} {}", of.count());
        let _ = writeln!(self.0, "{name}_sum {}\n{name}_count {}", of.sum() as f64 * unit, of.count());
    }

    /// Writes several histograms with one name.
    fn histograms(&mut self, name: &str, help: &str, all: &[Labelled]) {
        self.head(name, "histogram", help);
        for Labelled { labels, buckets, count, sum } in all {
            for (bound, below) in buckets {
                let _ = writeln!(self.0, "{name}_bucket{{{labels},le=\"{bound}\"}} {below}");
            }
            let _ = writeln!(self.0, "{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
            let _ = writeln!(self.0, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}");
        }
    }

    /// Writes samples with several labels. Each consists of the text between its braces and its value.
    fn labelled<V: std::fmt::Display>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        values: impl IntoIterator<Item = (String, V)>,
    ) {
        self.head(name, kind, help);
        for (labels, value) in values {
            let _ = writeln!(self.0, "{name}{{{labels}}} {value}");
        }
    }

    pub(crate) fn each<L: std::fmt::Display, V: std::fmt::Display>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (L, V)>,
    ) {
        self.head(name, kind, help);
        for (of, value) in values {
            let _ = writeln!(self.0, "{name}{{{label}=\"{of}\"}} {value}");
        }
    }
}
