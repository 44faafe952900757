//! Startup progress, which operators and load balancers can query before the node is running.
//!
//! The HTTP listener is bound before the stores are opened, so it gets a [`Starting`], and later the node
//! from [`Starting::node`]. Progress is also logged at the end of each phase and every
//! [`START_REPORT_INTERVAL`].

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_common::api_types::{ReadyCheck, ReadyView};
use quorate_common::client_memory::ClientMemory;
use quorate_common::config::Config;
use quorate_net::tls::Security;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Node;
use crate::limits::{START_HOLD_POLL, START_REPORT_INTERVAL};

/// The phase of a starting node, and the progress in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartPhase {
    Begin,
    /// The node is reading its log. Contains the bytes read so far and the total.
    Log(u64, u64),
    Snapshots,
    /// The groups are loading their snapshots. Contains the number loaded so far and the total.
    Groups(usize, usize),
}

impl fmt::Display for StartPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin => write!(f, "beginning"),
            Self::Log(result, all) => write!(f, "log: {} of {} MiB", result >> 20, all.div_ceil(1 << 20)),
            Self::Snapshots => write!(f, "snapshots: opening the store"),
            Self::Groups(result, all) => write!(f, "groups: {result} of {all} loaded"),
        }
    }
}

/// The progress of a starting node, written by its components and read by the HTTP API.
#[derive(Debug)]
pub(crate) struct StartProgress {
    state: Mutex<(StartPhase, Instant)>,
}

impl Default for StartProgress {
    fn default() -> Self {
        Self { state: Mutex::new((StartPhase::Begin, Instant::now())) }
    }
}

impl StartProgress {
    /// Records the current phase and its progress. A new phase ends the previous one.
    pub(crate) fn at(&self, phase: StartPhase) {
        let mut state = self.state.lock();
        if std::mem::discriminant(&state.0) != std::mem::discriminant(&phase) {
            report_end(state.0, state.1.elapsed());
            state.1 = Instant::now();
        }
        state.0 = phase;
    }

    fn end(&self) {
        let (phase, since) = *self.state.lock();
        report_end(phase, since.elapsed());
    }

    fn phase(&self) -> StartPhase {
        self.state.lock().0
    }

    async fn report(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(START_REPORT_INTERVAL).await;
            tracing::info!(phase = %self.phase(), "still starting");
        }
    }
}

fn report_end(phase: StartPhase, took: Duration) {
    if phase != StartPhase::Begin {
        tracing::info!(%phase, took_ms = took.as_millis() as u64, "startup phase finished");
    }
}

/// A handle to a node that may still be starting. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Starting {
    progress: Arc<StartProgress>,
    node: Arc<OnceLock<Node>>,
    security: Option<Security>,
    client_memory: Arc<ClientMemory>,
    /// When the node stops holding requests, even if it cannot serve them yet.
    hold_deadline: Option<Instant>,
    /// Set once the node holds no more requests.
    released: Arc<OnceCell<()>>,
}

impl From<Node> for Starting {
    fn from(node: Node) -> Self {
        let client_memory = node.inner.client_memory.clone();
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

    /// Makes [`Self::hold_request`] wait for the node during the next `duration`.
    pub fn holding_requests(self, duration: Duration) -> Self {
        Self { hold_deadline: Some(Instant::now() + duration), ..self }
    }

    /// Waits until the node can route requests, so that a quick restart causes a pause instead of errors. After
    /// the time given to [`Self::holding_requests`] it returns at once, because an error then serves clients better:
    /// they can try another node.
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
        let storage = &node.inner.storage;
        if storage.cluster_id().is_none() {
            // Forming a cluster can take long, and the error tells the operator which nodes are missing.
            return storage.bootstrap_wait.lock().is_none();
        }
        node.inner.requests.metadata().is_none() || node.inner.authenticator.awaits_first_confirmation()
    }

    /// Starts the node as [`Node::start`] does. From then on, [`Self::node`] returns it.
    ///
    /// # Errors
    /// If the node cannot start: see [`Node::start`].
    pub async fn start(&self, config: Config, http: SocketAddr) -> anyhow::Result<Node> {
        let security = match &self.security {
            Some(security) => security.clone(),
            None => Security::load(&config)?,
        };
        let client_memory = self.client_memory.clone();
        let node = tokio::select! {
            node = Node::start_reporting(config, http, security, client_memory, self.progress.clone()) => node?,
            never = self.progress.report() => match never {},
        };
        self.progress.end();
        Ok(self.node.get_or_init(|| node).clone())
    }

    /// Returns the accounting of client memory. It also covers connections that are accepted while the node starts.
    pub fn client_memory(&self) -> &Arc<ClientMemory> {
        &self.client_memory
    }

    /// Returns the node, once it has started.
    pub fn node(&self) -> Option<&Node> {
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

impl Node {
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

    #[test]
    fn progress_is_human_readable() {
        assert_eq!(StartPhase::Log(120 << 20, 512 << 20).to_string(), "log: 120 of 512 MiB");
        assert_eq!(StartPhase::Groups(3, 8).to_string(), "groups: 3 of 8 loaded");
    }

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
        let (limit, began) = (Duration::from_secs(1), Instant::now());
        let starting = Starting::new().holding_requests(limit);
        starting.hold_request().await;
        let waited = began.elapsed();
        assert!(waited >= limit && waited < 2 * limit, "{waited:?}");
        starting.hold_request().await;
        assert_eq!(began.elapsed(), waited);
    }
}
