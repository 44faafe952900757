//! A node that may still be starting.
//!
//! The HTTP listener is bound before the stores are opened, so it gets a [`Starting`], and later the node
//! from [`Starting::node`]. Meanwhile the listener can report the progress, and can *hold* requests: they
//! wait for the node instead of failing.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_api::types::{ReadyCheck, ReadyView};
use quorate_config::Config;
use quorate_runtime::client_memory::ClientMemory;
use quorate_snapshots::SnapshotStore;
use quorate_transport::tls::Security;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::cluster_node::ClusterNode;
use crate::limits::START_HOLD_POLL;
use crate::start_progress::StartProgress;

/// A handle to a node that may still be starting. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Starting {
    progress: Arc<StartProgress>,
    node: Arc<OnceLock<ClusterNode>>,
    security: Option<Security>,
    snapshots: Option<SnapshotStore>,
    client_memory: Arc<ClientMemory>,
    /// When the node stops holding requests, even if it cannot serve them yet.
    hold_deadline: Option<Instant>,
    /// Set once the node holds no more requests.
    released: Arc<OnceCell<()>>,
}

impl From<ClusterNode> for Starting {
    fn from(node: ClusterNode) -> Self {
        let client_memory = node.client_memory().clone();
        Self { node: Arc::new(OnceLock::from(node)), client_memory, ..Self::new() }
    }
}

impl Starting {
    /// Returns a handle to a node that has not started yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Self::new`], but with the certificates that the listeners already use. Otherwise the node loads
    /// the configured ones at startup.
    pub fn secured(security: Security) -> Self {
        Self { security: Some(security), ..Self::new() }
    }

    /// Makes the node use this snapshot store instead of the one in its data directory. Tests pass one in
    /// memory, because sled syncs the whole machine whenever it opens a database.
    pub fn with_snapshots(self, snapshots: SnapshotStore) -> Self {
        Self { snapshots: Some(snapshots), ..self }
    }

    /// Makes [`Self::hold_request`] wait for the node during the next `duration`.
    pub fn holding_requests(self, duration: Duration) -> Self {
        Self { hold_deadline: Some(Instant::now() + duration), ..self }
    }

    /// Waits until the node can route requests, so that a quick restart causes a pause instead of errors.
    /// After the time given to [`Self::holding_requests`] it returns at once, because an error then serves
    /// clients better: they can try another node.
    pub async fn hold_request(&self) {
        let Some(deadline) = self.hold_deadline else { return };
        // Only one of the waiting requests polls.
        let poll = || async {
            while Instant::now() < deadline && self.is_about_to_serve() {
                tokio::time::sleep(START_HOLD_POLL).await;
            }
        };
        self.released.get_or_init(poll).await;
    }

    /// Returns whether the node cannot route requests yet, but probably soon will.
    fn is_about_to_serve(&self) -> bool {
        let Some(node) = self.node() else { return true };
        let storage = node.storage();
        if storage.cluster_id().is_none() {
            // Forming a cluster can take long, and the error tells the operator which nodes are missing.
            return storage.bootstrap_wait.lock().is_none();
        }
        node.requests().router.metadata().is_none() || node.authenticator().awaits_first_confirmation()
    }

    /// Starts the node as [`ClusterNode::start`] does. From then on, [`Self::node`] returns it.
    ///
    /// # Errors
    /// If the node cannot start: see [`ClusterNode::start`].
    pub fn start(&self, config: Config, http: SocketAddr) -> BoxFuture<'_, anyhow::Result<ClusterNode>> {
        Box::pin(async move {
            let security = match &self.security {
                Some(security) => security.clone(),
                None => Security::load(&config)?,
            };
            let client_memory = self.client_memory.clone();
            let snapshots = self.snapshots.clone();
            let start = ClusterNode::start_reporting(
                config,
                http,
                security,
                snapshots,
                client_memory,
                self.progress.clone(),
            );
            let node = tokio::select! {
                node = start => node?,
                never = self.progress.report() => match never {},
            };
            self.progress.end();
            Ok(self.node.get_or_init(|| node).clone())
        })
    }

    /// Returns the accounting of client memory. It also covers connections that are accepted while the node
    /// starts.
    pub fn client_memory(&self) -> &Arc<ClientMemory> {
        &self.client_memory
    }

    /// Returns the node, once it has started.
    pub fn node(&self) -> Option<&ClusterNode> {
        self.node.get()
    }

    /// Returns whether the node can serve. Before it has started it cannot, and the only check, `start`,
    /// shows the progress.
    pub fn ready(&self) -> ReadyView {
        if let Some(node) = self.node() {
            return node.status().ready();
        }
        let detail = self.progress.phase().to_string();
        ReadyView { ready: false, checks: vec![ReadyCheck { name: "start".into(), ok: false, detail }] }
    }
}

impl ClusterNode {
    /// Opens the data directory, binds the peer listener and recovers every group. Then bootstraps, joins or
    /// rejoins the cluster in the background. `http` is the HTTP listener's bound address.
    ///
    /// # Errors
    /// If the directory belongs to another node, is in use or is corrupt, or if the peer address cannot be
    /// bound.
    pub async fn start(config: Config, http: SocketAddr) -> anyhow::Result<Self> {
        Starting::new().start(config, http).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start_progress::StartPhase;

    #[tokio::test]
    async fn starting_node_is_not_ready_and_reports_progress() {
        let starting = Starting::new();
        starting.progress.at(StartPhase::Groups(3, 8));
        let view = starting.ready();
        assert!(!view.ready && starting.node().is_none());
        let shown = view.checks.iter().map(|check| (check.name.as_str(), check.ok, check.detail.as_str()));
        assert_eq!(shown.collect::<Vec<_>>(), [("start", false, "groups: 3 of 8 loaded")]);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_only_at_the_beginning_of_a_slow_start() {
        let limit = Duration::from_secs(1);
        let began = Instant::now();
        let starting = Starting::new().holding_requests(limit);
        starting.hold_request().await;
        let waited = began.elapsed();
        assert!(waited >= limit && waited < 2 * limit, "{waited:?}");
        starting.hold_request().await;
        assert_eq!(began.elapsed(), waited);
    }
}
