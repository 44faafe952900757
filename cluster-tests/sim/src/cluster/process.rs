//! One simulated process of a node: its runtime, its open log, and the node once it has started.
//!
//! The log has no writer thread here. `Machine` does that thread's work in steps, and so decides how long a
//! sync takes. A machine's `World` supplies its clocks and random numbers to the code that runs while it is
//! entered.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use quorate_api::types::ReadyView;
use quorate_cluster::ClusterNode;
use quorate_cluster::simulation::{Parts, wal_options};
use quorate_http::NodeInProcess;
use quorate_snapshots::SnapshotStore;
use quorate_wal::{LogSteps, SharedLog};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::near_cache::NodeNearCache;
use crate::cluster::machine::Machine;
use crate::cluster::redis_server::Server;

/// After a pause longer than this, all of a process's timers fire late at once instead of in order.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(20);

/// One run of a node, from start to exit.
pub(crate) struct Process {
    node: Option<ClusterNode>,
    /// Receives the result of the node's start.
    starting: oneshot::Receiver<anyhow::Result<(ClusterNode, Option<Server>)>>,
    /// The Redis server, if the node has started and has a Redis port.
    pub(crate) redis: Option<Server>,
    /// Runs the work of the log's writer thread.
    steps: LogSteps,
    log: SharedLog,
    /// Why the node could not start.
    failed: Option<String>,
    /// The near cache (a cache inside a client's process) of the application next to this node.
    pub(crate) near: NodeNearCache,
    /// The HTTP API, which is built at its first use.
    pub(crate) http: OnceLock<Arc<NodeInProcess>>,
    // Declared last, so that the other fields can still use it while they are dropped.
    runtime: Runtime,
}

impl Process {
    /// Opens the log and begins starting the node. The machine's `World` must be entered.
    pub(crate) fn start(machine: &Machine) -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(async { machine.clock.start(Instant::now()) });

        let config = machine.config.clone();
        let (log, steps) = SharedLog::open_stepped(machine.log_disk(), wal_options(&config, machine.boot_id))
            .context("opening the log")?;
        let snapshots = SnapshotStore::open_simulated(&machine.snapshots).context("opening the snapshots")?;
        let parts =
            Parts { net: machine.net(), log: log.clone(), snapshots, free_bytes: machine.free_bytes() };

        let (sender, starting) = oneshot::channel();
        let http = config.http;
        runtime.spawn(async move {
            let started = ClusterNode::start_simulated(config.clone(), http, parts).await.map(|node| {
                let redis = config.resp.is_some().then(|| Server::start(config, &node));
                (node, redis)
            });
            // The receiver is gone if the process was killed in the meantime.
            let _ = sender.send(started);
        });

        Ok(Self {
            node: None,
            redis: None,
            starting,
            steps,
            log,
            failed: None,
            near: NodeNearCache::default(),
            http: OnceLock::new(),
            runtime,
        })
    }

    /// The node, once it has started.
    pub(crate) fn node(&self) -> Option<&ClusterNode> {
        self.node.as_ref()
    }

    /// The node's readiness report, once it has started. The machine's `World` must be entered.
    pub(crate) fn ready(&self) -> Option<ReadyView> {
        let _inside = self.runtime.enter();
        Some(self.node()?.status().ready())
    }

    /// The node's write-ahead log.
    pub(crate) fn log(&self) -> &SharedLog {
        &self.log
    }

    /// Lets the process run until its clock shows `until`.
    pub(crate) fn run_until(&mut self, until: Instant) {
        self.runtime.block_on(async {
            let left = until.saturating_duration_since(Instant::now());
            if left > PAUSE_THRESHOLD {
                tokio::time::advance(left).await;
            }
            tokio::time::sleep_until(until).await;
        });
        if self.node.is_none()
            && let Ok(started) = self.starting.try_recv()
        {
            match started {
                Ok((node, redis)) => (self.node, self.redis) = (Some(node), redis),
                Err(error) => self.failed = Some(format!("not started: {error:#}")),
            }
        }
    }

    /// The reason why the process exited, if it has.
    pub(crate) fn exit_reason(&self) -> Option<String> {
        self.failed.clone().or_else(|| self.node.as_ref()?.storage().failure())
    }

    /// Completes the sync in progress.
    pub(crate) fn step(&mut self) {
        let _inside = self.runtime.enter();
        self.steps.step();
    }

    /// Whether the log has nothing to write.
    pub(crate) fn is_idle(&self) -> bool {
        self.steps.is_idle()
    }

    /// Runs the idle log's periodic work: it seals the last batch (appends an empty batch, which proves
    /// that the last one was durable), and retries after a full disk.
    pub(crate) fn run_idle_work(&mut self) {
        let _inside = self.runtime.enter();
        self.steps.seal();
        self.steps.retry();
    }

    /// Spawns a task on the process's runtime.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }
}
