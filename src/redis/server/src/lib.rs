//! The Redis protocol (RESP) server: parses requests, calls the node and writes replies. It contains no
//! cluster logic and does not depend on openraft.
//!
//! Create one [`Resp`] for a node, and call [`Resp::serve`] for each Redis port; [`ListenerKind`] selects the
//! standalone or the Redis Cluster behaviour. `quorate-commands` plans the data commands, and this crate
//! executes the plans on the [`quorate_cluster::ClusterNode`]. It also implements the commands that depend on
//! the connection or the server: transactions, pub/sub, client tracking, Lua scripts and introspection.
//!
//! Guarantees:
//!
//! - Replies are sent in request order and match those of Redis 7.0.
//! - No client input causes a panic or lets a connection exceed its limits.
//! - An error that starts with `UNKNOWN`, or a connection that closes before the reply, means that a write
//!   may have been applied. Any other error means that it was not.

#![forbid(unsafe_code)]

mod acl;
mod arguments;
mod audit;
mod blocking;
mod classify;
mod client_registry;
#[cfg(test)]
mod command_docs;
mod command_table;
mod commands_over_http;
mod commit_order;
mod connection;
mod databases;
mod execution_memory;
mod executor;
mod keyspace;
mod large_reply;
pub mod limits;
mod listener;
mod metrics;
mod monitor;
mod pipeline_needs;
mod pop;
mod pubsub;
#[cfg(test)]
mod recording;
mod redirect;
mod reply;
mod scripting;
mod server;
mod session;
mod shares;
mod slot_maps;
mod tracking;
mod transaction;
mod waiting;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use blocking::BlockedQueues;
use client_registry::Clients;
use metrics::RespMetrics;
use metrics::latency_spikes::LatencySpikes;
use pop::PopQueues;
use pubsub::Broker;
use quorate_cluster::{ClusterNode, Starting};
use quorate_config::Config;
use quorate_node::storage::DumpFuture;
use quorate_runtime::random;
use quorate_transport::admission::ConnectionAdmission;
use quorate_transport::limits::CLIENT_GRACE_PERIOD;
use redirect::TopologyCache;
use scripting::ScriptScheduler;
use slot_maps::SlotMaps;
use tokio::time::Instant;
use tracking::Tracker;

pub use client_registry::ListenerKind;
pub use quorate_commands::command_info::changed_keys;

/// The RESP server of one node. Its listeners and clones share state and metrics.
#[derive(Debug, Clone)]
pub struct Resp {
    shared: Arc<RespShared>,
}

/// Writes a node's data to the dump file that `--dbfilename` names, or returns the reason why it could not.
pub type DumpWriter = fn(ClusterNode, PathBuf) -> DumpFuture;

/// The state that all connections share.
#[derive(Debug)]
struct RespShared {
    /// Lets a script call server commands from its worker thread.
    this: Weak<Self>,
    /// Provides the node once it has started.
    starting: Starting,
    config: Config,
    metrics: RespMetrics,
    latency_spikes: LatencySpikes,
    standalone: Clients,
    cluster: Clients,
    /// Limits the open connections of the standalone port. The next field does so for the cluster port.
    standalone_admission: Arc<ConnectionAdmission>,
    cluster_admission: Arc<ConnectionAdmission>,
    /// The slots and their leaders, by which the cluster port redirects clients.
    routes: TopologyCache,
    slot_maps: Arc<SlotMaps>,
    scripts: Arc<ScriptScheduler>,
    /// Limits how many reads of large collections each user has in progress.
    heavy_reads: shares::PermitShares<String>,
    execution_memory: execution_memory::ExecutionMemory,
    /// The clients that wait in blocking commands.
    blocked: Arc<BlockedQueues>,
    /// The pops that wait for a cross-group transaction.
    pops: Arc<PopQueues>,
    /// The Pub/Sub subscriptions on this node.
    broker: Arc<Broker>,
    /// Delays the Pub/Sub messages of transactions, to deliver them in commit order.
    reorder_buffer: parking_lot::Mutex<commit_order::ReorderBuffer>,
    /// For each transaction whose messages wait in `reorder_buffer`, a channel that completes when they are
    /// delivered or dropped.
    delayed_messages: parking_lot::Mutex<BTreeMap<u64, tokio::sync::oneshot::Receiver<()>>>,
    /// The state of `CLIENT TRACKING`.
    tracker: Arc<Tracker>,
    dump_writer: OnceLock<DumpWriter>,
    started_at: Instant,
    /// Differs after every restart, which is how clients detect one.
    run_id: String,
}

impl Resp {
    /// Creates the RESP server for `node`, which may still be starting. Until it has started, commands
    /// [wait](Starting::hold_request) or get a `LOADING` error.
    pub fn new(config: Config, node: impl Into<Starting>) -> Self {
        let starting: Starting = node.into();
        let memory = starting.client_memory().clone();
        let shared = Arc::new_cyclic(|this| RespShared {
            this: this.clone(),
            latency_spikes: LatencySpikes::new(config.slow_log),
            tracker: Arc::new(Tracker::new(&memory, Duration::from_millis(config.tracking_timeout))),
            scripts: Arc::new(ScriptScheduler::new(&config.memory_plan())),
            standalone_admission: ConnectionAdmission::new(config.resp_connections, CLIENT_GRACE_PERIOD),
            cluster_admission: ConnectionAdmission::new(config.resp_connections, CLIENT_GRACE_PERIOD),
            starting,
            config,
            metrics: RespMetrics::default(),
            standalone: Clients::new(memory.clone()),
            cluster: Clients::new(memory.clone()),
            routes: TopologyCache::default(),
            slot_maps: Arc::new(SlotMaps::new()),
            heavy_reads: shares::PermitShares::new(limits::HEAVY_READS_PER_USER_MAX),
            execution_memory: execution_memory::ExecutionMemory::default(),
            blocked: Arc::default(),
            pops: Arc::default(),
            broker: Arc::new(Broker::new(&memory)),
            reorder_buffer: parking_lot::Mutex::default(),
            delayed_messages: parking_lot::Mutex::default(),
            dump_writer: OnceLock::new(),
            started_at: Instant::now(),
            // 40 hex digits, as in Redis.
            run_id: format!("{:032x}{:08x}", random::bits128(), random::bits64() >> 32),
        });
        Self { shared }
    }

    /// Makes `SAVE` and `BGSAVE` write the file of `--dbfilename`. The writer is passed in, because the
    /// crate that implements it is in a higher layer than this one.
    pub fn with_dump_writer(self, writer: DumpWriter) -> Self {
        self.shared.dump_writer.get_or_init(|| writer);
        self
    }

    /// Registers the server with `node`, so that the node exposes its metrics and can execute Redis commands
    /// received over other protocols.
    pub fn register(&self, node: &ClusterNode) {
        let resp = self.clone();
        node.register_metrics(move || resp.metrics());
        node.resp_bridge().serve_redis(Arc::new(self.clone()));
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.shared.metrics.text()
    }
}

impl RespShared {
    fn node(&self) -> Option<&ClusterNode> {
        self.starting.node()
    }

    fn clients(&self, listener_kind: ListenerKind) -> &Clients {
        match listener_kind {
            ListenerKind::Standalone => &self.standalone,
            ListenerKind::Cluster => &self.cluster,
        }
    }
}
