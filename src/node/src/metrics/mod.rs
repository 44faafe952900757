//! The metrics of a node as Prometheus text: its groups, log, disk, connections and process.
//!
//! `docs/reference/metrics.md` lists all of them. A test compares that list with the metrics that a node
//! exports.

mod groups;
pub(crate) mod process;
mod requests;

use std::collections::BTreeMap;

pub(crate) use groups::LeaderChanges;
use quorate_primitives::NodeId;
use quorate_primitives::time::UnixTime;
use quorate_runtime::task_supervision;
use quorate_telemetry::metrics::Scrape;
use quorate_transport::peer::{Lane, PeerState, Transport};
use quorate_wal::WalHistograms;
pub(crate) use requests::OperationMetrics;

use crate::NodeInner;
use crate::VERSION;

impl NodeInner {
    pub(crate) fn metrics_text(&self) -> String {
        let mut scrape = Scrape::default();
        let help = "Always 1; the label contains the version.";
        scrape.gauge("quorate_build_info", help).by("version", [(VERSION, 1.0)]);
        process::metrics(&mut scrape);
        scrape.counter("quorate_panics_total", "Panics in this process.").value(task_supervision::panics());
        self.requests.operations.metrics(&mut scrape);
        self.loaders.metrics(&mut scrape);
        let help = "Operations that exceeded the slow log threshold.";
        scrape.counter("quorate_slow_operations_total", help).value(self.slow_log.total());
        groups::metrics(&self.storage.replicas.all(), &mut scrape);
        self.storage.leader_changes.metrics(&mut scrape);
        groups::followers(&self.storage.replicas.deps().appends, &mut scrape);
        self.storage.snapshot_metrics(&mut scrape);
        self.log_metrics(&mut scrape);
        self.disk_metrics(&mut scrape);
        transport_metrics(&self.storage.transport, &mut scrape);
        self.memory_metrics(&mut scrape);
        self.idempotency_metrics(&mut scrape);
        self.backup_metrics(&mut scrape);
        scrape.encode() + &self.security.metrics()
    }

    fn memory_metrics(&self, scrape: &mut Scrape) {
        let help = "Memory used by the maps and the log, in bytes.";
        scrape.gauge("quorate_memory_bytes", help).value(self.storage.memory_bytes());
        let help = "Memory limit of the node, in bytes.";
        scrape.gauge("quorate_memory_max_bytes", help).value(self.storage.memory_limit());

        let clients = &self.client_memory;
        scrape.gauge("quorate_client_memory_bytes", "Bytes in client buffers.").value(clients.used());
        let help = "Memory limit of all client buffers, in bytes.";
        scrape.gauge("quorate_client_memory_max_bytes", help).value(clients.limit());
        let help = "Clients disconnected because client buffers exceeded their limit.";
        scrape.counter("quorate_evicted_clients_total", help).value(clients.evicted_clients());
    }

    fn idempotency_metrics(&self, scrape: &mut Scrape) {
        let admission = &self.requests.writer.admission;
        let groups = self.storage.data_groups();
        let usages: Vec<_> = groups.map(|group| (group.id(), admission.idempotency_usage(&group))).collect();

        let bytes = usages.iter().map(|(group, usage)| (group, usage.bytes));
        scrape.gauge("quorate_idempotency_bytes", "Bytes used by idempotency records.").by("group", bytes);

        let budgets = usages.iter().map(|(group, usage)| (group, usage.budget_bytes));
        let help = "Bytes that the idempotency records of all users may use, including free memory.";
        scrape.gauge("quorate_idempotency_budget_bytes", help).by("group", budgets);

        let ratios = usages.iter().map(|(group, usage)| (group, usage.fullest_percent as f64 / 100.0));
        let help = "The part of its share of the fixed budget that the fullest user has taken; at 1, its new \
             requests with an idempotency key are refused unless free memory takes their records.";
        scrape.gauge("quorate_idempotency_used_ratio", help).by("group", ratios);
    }

    fn backup_metrics(&self, scrape: &mut Scrape) {
        let schedule = self.requests.router.metadata().and_then(|metadata| metadata.backups.clone());
        let last_ms = schedule.as_ref().and_then(|schedule| schedule.last_ms).map_or(0, UnixTime::as_ms);
        let help = "Time of the last scheduled backup, in seconds since the Unix epoch; 0 before the first.";
        scrape.gauge("quorate_backup_last_timestamp_seconds", help).value(last_ms as f64 / 1e3);
        let is_failing = schedule.as_ref().is_some_and(|schedule| schedule.error.is_some());
        let help = "1 if the last attempt to take a scheduled backup failed.";
        scrape.gauge("quorate_backup_failing", help).value(is_failing);
        let every_ms = schedule.map_or(0, |schedule| schedule.every_ms);
        let help = "Interval between scheduled backups; 0 without a schedule.";
        scrape.gauge("quorate_backup_interval_seconds", help).value(every_ms as f64 / 1e3);
    }

    fn log_metrics(&self, scrape: &mut Scrape) {
        let log = &self.storage.replicas.deps().log;
        let stats = log.stats();
        scrape.gauge("quorate_log_segments", "Segment files of the log.").value(stats.segments);
        scrape.gauge("quorate_log_memory_bytes", "Memory used by the log.").value(stats.memory_bytes());
        scrape.gauge("quorate_log_disk_bytes", "Disk space used by the log.").value(stats.disk_bytes);
        let help = "1 while there is no disk space for the next log segment.";
        scrape.gauge("quorate_log_full", help).value(log.full().is_some());
        let help = "Duration of the longest log sync.";
        scrape.gauge("quorate_log_sync_seconds_max", help).value(stats.sync_ns_max as f64 / 1e9);
        for (name, help, count) in [
            ("quorate_log_syncs_total", "Syncs of the log.", stats.syncs),
            ("quorate_log_operations_total", "Operations written to the log.", stats.operations),
            ("quorate_log_written_bytes_total", "Bytes written to the log.", stats.written_bytes),
            ("quorate_log_relocated_bytes_total", "Bytes copied by log compaction.", stats.relocated_bytes),
            ("quorate_log_segments_prepared_total", "Log segments preallocated.", stats.segments_prepared),
        ] {
            scrape.counter(name, help).value(count);
        }
        let WalHistograms { sync, wait, batch_operations, batch_bytes } = &log.histograms();
        scrape.histogram("quorate_log_sync_seconds", "Duration of log syncs.").value(sync);
        let help = "Time that a log operation is queued before it joins a batch.";
        scrape.histogram("quorate_log_wait_seconds", help).value(wait);
        scrape.histogram("quorate_log_batch_operations", "Operations per log batch.").value(batch_operations);
        scrape.histogram("quorate_log_batch_bytes", "Bytes per log batch.").value(batch_bytes);
    }

    fn disk_metrics(&self, scrape: &mut Scrape) {
        let disk = self.storage.disk.state();
        let help = "1 while client writes are rejected because the disk is full.";
        scrape.gauge("quorate_disk_full", help).value(disk.full.is_some());
        let help =
            "Replicas that stay closed because they have committed entries which their groups have lost.";
        scrape.gauge("quorate_replicas_diverged", help).value(self.storage.replicas.diverged().len());
        let help = "Free disk space below which client writes are rejected.";
        scrape.gauge("quorate_disk_reserve_bytes", help).value(self.storage.disk.plan.reserve_bytes);
        if let Some(free) = disk.free_bytes {
            let help = "Free space on the data directory's file system.";
            scrape.gauge("quorate_disk_free_bytes", help).value(free);
        }
    }
}

fn transport_metrics(transport: &Transport, scrape: &mut Scrape) {
    let stats = transport.stats();
    scrape.counter("quorate_peer_frames_in_total", "Frames received from peers.").value(stats.frames_in);
    scrape.counter("quorate_peer_frames_out_total", "Frames sent to peers.").value(stats.frames_out);
    scrape.counter("quorate_peer_bytes_in_total", "Bytes received from peers.").value(stats.bytes_in);
    scrape.counter("quorate_peer_bytes_out_total", "Bytes sent to peers.").value(stats.bytes_out);

    let help = "Delay between a heartbeat's scheduled and actual send time (event-loop lag).";
    scrape.histogram("quorate_event_loop_lag_seconds", help).value(&stats.event_loop_lag.histogram);
    let help = "Largest event-loop lag since the node started.";
    scrape.gauge("quorate_event_loop_lag_seconds_max", help).value(stats.event_loop_lag.max);

    let mut queued: BTreeMap<NodeId, usize> = BTreeMap::new();
    for lane in &stats.peers {
        *queued.entry(lane.node).or_default() += lane.queued_messages;
    }
    scrape.gauge("quorate_peer_queued", "Frames queued for a peer.").by("peer", queued);
    let liveness = stats.peers.iter().filter(|link| link.lane == Lane::Liveness);
    let help = "1 while the connection that notifies a peer of this node's stalls is open.";
    scrape
        .gauge("quorate_peer_liveness_connected", help)
        .by("peer", liveness.map(|link| (link.node, link.connected)));

    let healths = transport.healths();
    let states = healths.iter().map(|(peer, health)| (peer, state_number(health.state)));
    scrape.gauge("quorate_peer_state", "State of a peer: 0 alive, 1 suspect, 2 down.").by("peer", states);
    let times = healths.iter().map(|(peer, health)| (peer, health.time_in_state()));
    let help = "Time that a peer has been in its current state.";
    scrape.gauge("quorate_peer_state_seconds", help).by("peer", times);
}

fn state_number(state: PeerState) -> u64 {
    match state {
        PeerState::Alive => 0,
        PeerState::Suspect => 1,
        PeerState::Down => 2,
    }
}
