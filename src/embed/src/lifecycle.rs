//! The task that starts an embedded node, serves until it must stop, and then releases what it has used.
//!
//! The work is a task of its own, so that it completes even if the application drops a future or the last
//! handle. The task reports a successful shutdown only after the ports and the data directory are free.

use std::fs::{File, TryLockError};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_config::settings::Settings;
use quorate_http::ServedRoutes;
use quorate_transport::tls::Security;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::error::NodeError;
use crate::limits::{POLL_INTERVAL, RELEASE_AFTER_FAILURE_TIMEOUT, RELEASE_TIMEOUT, TASK_CHECK_INTERVAL};
use crate::server::{self, Hooks, Listeners, Server, StopCause};

/// The files that the log and the snapshot store lock while they are open.
const LOCK_FILES: [&str; 2] = ["log/LOCK", "snapshots/LOCK"];

/// The embedded nodes of this process, so that a new node can wait for one that is still stopping.
static NODES: Mutex<Vec<Weak<Lifecycle>>> = Mutex::new(Vec::new());

/// The state that the handles of a node share with its task.
pub(crate) struct Lifecycle {
    data_dir: PathBuf,
    /// The ports that the settings name. They exclude those that the system chooses.
    ports: Vec<u16>,
    /// The node while it accepts requests, or else the reason why it does not.
    running: Mutex<Result<(ClusterNode, Running), String>>,
    /// The first reason for which the node must stop, if any.
    stop: watch::Sender<Option<StopCause>>,
    /// The result of the node's task, once it has ended.
    result: watch::Sender<Option<Result<(), NodeError>>>,
}

/// A request's access to a node.
#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) routes: Arc<ServedRoutes>,
    pub(crate) runtime: Handle,
    /// Nothing is sent on this channel. It closes when the node has stopped, and the request must then end.
    pub(crate) stopped: watch::Receiver<()>,
}

/// The owner of a node, which its handles and clients share. The node stops when the last one is dropped.
pub(crate) struct StopOnDrop(pub(crate) Arc<Lifecycle>);

impl Deref for StopOnDrop {
    type Target = Lifecycle;

    fn deref(&self) -> &Lifecycle {
        &self.0
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop(StopCause::RequestedWithoutDelay);
    }
}

/// The id and the request timeout of a started node, and the addresses at which it listens.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Started {
    pub(crate) id: u64,
    pub(crate) request_timeout: Duration,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) resp: Option<SocketAddr>,
}

impl Lifecycle {
    /// Registers a node that is about to start.
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let lifecycle = Arc::new(Self {
            data_dir: config.data_dir.clone(),
            ports: fixed_ports(config),
            running: Mutex::new(Err("the node has not started".to_owned())),
            stop: watch::Sender::new(None),
            result: watch::Sender::new(None),
        });

        let mut nodes = NODES.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(&lifecycle));
        lifecycle
    }

    /// Spawns the node's task. The returned channel closes without a value if the start fails.
    pub(crate) fn spawn(
        self: Arc<Self>,
        settings: Settings,
        security: Security,
    ) -> oneshot::Receiver<Started> {
        let (started, receiver) = oneshot::channel();
        let task = Task(self);

        quorate_primitives::task::spawn(async move {
            let result = task.0.run(settings, security, started).await;
            task.0.result.send_replace(Some(result));
        });
        receiver
    }

    /// Returns the access for one request, or else the reason why the node accepts no more.
    pub(crate) fn running(&self) -> Result<Running, String> {
        match &*self.running.lock() {
            Ok((_, running)) => Ok(running.clone()),
            Err(reason) => Err(reason.clone()),
        }
    }

    /// Returns the node, unless it has begun to stop.
    pub(crate) fn node(&self) -> Option<ClusterNode> {
        self.running.lock().as_ref().ok().map(|(node, _)| node.clone())
    }

    /// Refuses further requests, and makes the task shut the node down. Only the first cause counts.
    pub(crate) fn stop(&self, cause: StopCause) {
        self.stop.send_modify(|first| *first = first.or(Some(cause)));

        let mut running = self.running.lock();
        if let Ok((node, _)) = &*running {
            *running = Err(match node.storage().failure() {
                Some(failure) => format!("the node has stopped: {failure}"),
                None => "the node has been shut down".to_owned(),
            });
        }
    }

    /// Waits until the task has ended, and returns its result.
    pub(crate) async fn stopped(&self) -> Result<(), NodeError> {
        first_value(&self.result).await
    }

    /// Starts the node, serves until it must stop, and then waits until its last tasks have ended.
    async fn run(
        &self,
        mut settings: Settings,
        security: Security,
        started: oneshot::Sender<Started>,
    ) -> Result<(), NodeError> {
        let listeners = Listeners::bind(&mut settings.node).map_err(NodeError::start)?;
        let http = listeners.http();
        let server = Server::listen(listeners, &settings, security, Hooks::default());
        let (server, node) = self.open(server, settings.node).await.map_err(NodeError::start)?;

        // The node and each of its replicas have a handle to the log, so none is left once all are freed.
        let is_log_used = node.storage().replicas.deps().log.handle_check();
        let served = self.serve(server, ReleaseOnDrop(node), http, started).await;

        let within = if served.is_ok() { RELEASE_TIMEOUT } else { RELEASE_AFTER_FAILURE_TIMEOUT };
        let is_released = await_release(within, || is_log_used() || is_locked(&self.data_dir)).await;
        if served.is_ok() && !is_released {
            let dir = self.data_dir.display();
            return Err(NodeError::Failed(format!("{dir} was still in use {within:?} after the shutdown")));
        }
        served
    }

    /// Opens the node. If that fails, this closes the ports and waits until the stores are unlocked.
    async fn open(&self, server: Server, config: Config) -> anyhow::Result<(Server, ClusterNode)> {
        let was_locked = is_locked(&self.data_dir);
        let error = match server.open(config).await {
            Ok(node) => return Ok((server, node)),
            Err(error) => error,
        };
        server.close().await;

        // If the directory was locked before, another node uses it and will keep its locks, so do not wait.
        if !was_locked {
            await_release(RELEASE_AFTER_FAILURE_TIMEOUT, || is_locked(&self.data_dir)).await;
        }
        Err(error)
    }

    async fn serve(
        &self,
        mut server: Server,
        node: ReleaseOnDrop,
        http: SocketAddr,
        started: oneshot::Sender<Started>,
    ) -> Result<(), NodeError> {
        let node = &node.0;

        // The application's requests may run until this function returns, but the shutdown does not wait for
        // them.
        let (_serving, stopped) = watch::channel(());
        let running = Running { routes: server.routes(), runtime: Handle::current(), stopped };
        *self.running.lock() = Ok((node.clone(), running));

        // Sending fails if the start was cancelled, and then the stop has been requested already.
        let _ = started.send(Started::of(node, http));

        // The report only logs. Its end must not stop the node, so a future that never completes follows
        // it.
        let report = server::report_until_ready(node).then(|()| std::future::pending());
        let cause = tokio::select! {
            cause = first_value(&self.stop) => cause,
            cause = server.stop_cause(node) => cause,
            cause = fail_after_dead_task(node) => cause,
            never = report => never,
        };
        self.stop(cause);

        server.shutdown(node, cause).await.map_err(|error| NodeError::Failed(format!("{error:#}")))
    }

    /// Returns whether this node is stopping, and has a directory or a port that `config` names too.
    fn precedes(&self, config: &Config) -> bool {
        let resolve = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let shares_port = || fixed_ports(config).iter().any(|port| self.ports.contains(port));

        let is_stopping = self.stop.borrow().is_some();
        is_stopping && (resolve(&self.data_dir) == resolve(&config.data_dir) || shares_port())
    }
}

impl Started {
    fn of(node: &ClusterNode, http: SocketAddr) -> Self {
        let config = node.config();
        Self {
            id: config.id,
            request_timeout: node.request_timeout(),
            peer: config.accepts_peers.then(|| node.storage().transport.local_addr()),
            http: config.serves_http.then_some(http),
            resp: config.resp,
        }
    }
}

/// The guard of the node's task. It reports a failure if the task is dropped before it has a result, so
/// that no handle waits forever.
struct Task(Arc<Lifecycle>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.stop(StopCause::Failed);
        self.0.result.send_modify(|result| {
            let reason = "its runtime was shut down, or its task panicked";
            result.get_or_insert_with(|| Err(NodeError::Failed(reason.to_owned())));
        });
    }
}

/// Lets a node be freed even if its shutdown times out, or if its runtime ends first.
struct ReleaseOnDrop(ClusterNode);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// Waits until an essential task of the node has died, and then marks the node as failed.
///
/// In that case `quorate serve` only fails its readiness probe, so that its supervisor restarts it. An
/// embedded node may have no probe, so its application must learn of the failure from the handle.
async fn fail_after_dead_task(node: &ClusterNode) -> StopCause {
    let mut previous = None;
    loop {
        sleep(TASK_CHECK_INTERVAL).await;
        let dead = node.status().dead_tasks();

        // Fail only if two checks in a row agree, because the tasks of a replica that is being closed look
        // dead for a moment.
        if let Some(dead) = &dead
            && previous.as_ref() == Some(dead)
        {
            node.storage().fail(dead.clone());
            return StopCause::Failed;
        }
        previous = dead;
    }
}

/// Waits for the nodes of this process that are still releasing the directory or a port of `config`.
pub(crate) async fn await_predecessors(config: &Config) {
    let nodes: Vec<Arc<Lifecycle>> = NODES.lock().iter().filter_map(Weak::upgrade).collect();

    for node in nodes.iter().filter(|node| node.precedes(config)) {
        // If the node does not stop in time, the start reports what is still in use.
        let _ = timeout(RELEASE_TIMEOUT, node.stopped()).await;
    }
}

fn fixed_ports(config: &Config) -> Vec<u16> {
    let addresses = [Some(config.http), Some(config.peer), config.resp, config.resp_cluster];
    let further = config.resp_others.iter().map(|(address, _)| *address);
    let ports = addresses.into_iter().flatten().chain(further).map(|address| address.port());
    ports.filter(|&port| port != 0).collect()
}

/// Waits until the channel has a value, and returns it.
async fn first_value<T: Clone>(channel: &watch::Sender<Option<T>>) -> T {
    let mut receiver = channel.subscribe();
    let value = receiver.wait_for(Option::is_some).await.ok().and_then(|value| value.clone());
    value.expect("the channel stays open while its sender is borrowed")
}

/// Waits until `is_used` returns `false`. Returns whether that happened in time.
async fn await_release(within: Duration, is_used: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + within;
    while is_used() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns whether any node, in this process or another, holds a lock file of the data directory.
fn is_locked(data_dir: &Path) -> bool {
    let mut files = LOCK_FILES.iter().filter_map(|name| File::open(data_dir.join(name)).ok());
    files.any(|file| match file.try_lock_shared() {
        // Unlock explicitly. Closing the file would not release the lock if a child process has just
        // inherited the descriptor.
        Ok(()) => file.unlock().is_err(),
        Err(error) => matches!(error, TryLockError::WouldBlock),
    })
}
