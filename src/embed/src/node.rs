//! The handle to an embedded node: its addresses, its readiness and its shutdown.
//!
//! The request methods here and in `keys` and `voters` are plain `async` functions. Only a crate that awaits
//! them compiles them, so they add nothing to the build of the binary.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::ClusterNode;
use quorate_config::settings::Settings;
use quorate_transport::tls::Security;
use tokio::time::{Instant, sleep};

use crate::error::NodeError;
use crate::lifecycle::{Lifecycle, Running, Started};
use crate::limits::POLL_INTERVAL;
use crate::server::StopCause;

/// A handle to a node that runs in this process. Clones are cheap and refer to the same node.
///
/// Any node serves any key. Requests have the rights of an administrator, and end within the setting
/// `request-timeout`. Dropping the future of a write leaves its outcome unknown.
///
/// When the last handle is dropped, the node shuts down in the background. Prefer [`Self::shutdown`], which
/// waits for that and reports errors.
#[derive(Clone)]
pub struct Node {
    owner: Arc<StopOnDrop>,
    started: Started,
    pub(crate) namespace: Arc<str>,
}

/// Stops the node when the last handle is dropped.
struct StopOnDrop(Arc<Lifecycle>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop(StopCause::RequestedWithoutDelay);
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).field("namespace", &self.namespace).finish()
    }
}

impl Node {
    pub(crate) async fn start(settings: Settings, security: Security) -> Result<Self, NodeError> {
        // Create the owner before the first `await`, so that cancelling the start drops it and stops the
        // node.
        let lifecycle = Lifecycle::new(&settings.node);
        let owner = Arc::new(StopOnDrop(lifecycle.clone()));

        match lifecycle.spawn(settings, security).await {
            Ok(started) => Ok(Self { owner, started, namespace: "default".into() }),
            // The start has failed, and the task's result says why.
            Err(_) => owner.0.stopped().await.and(Err(NodeError::ShutDown)),
        }
    }

    /// Returns the id of this node in its cluster.
    pub fn id(&self) -> u64 {
        self.started.id
    }

    /// Returns the address at which the node listens for other nodes, if the setting `peer` names one.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.started.peer
    }

    /// Returns the address of the HTTP API, if the setting `http` names one.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.started.http
    }

    /// Returns the first address for standalone Redis clients, if the setting `resp` names one.
    pub fn resp_addr(&self) -> Option<SocketAddr> {
        self.started.resp
    }

    /// Returns a handle to the same node whose keys are in another namespace than `default`. As over HTTP,
    /// `name` is the name of a namespace or the number of a Redis database, and each request resolves it.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Self {
        Self { namespace: name.into(), ..self.clone() }
    }

    /// Waits until the node is ready, as `/readyz` reports it. There is no timeout, because a node waits for
    /// a quorum of its cluster for as long as that takes. It logs which peers are missing.
    ///
    /// # Errors
    /// [`NodeError::Failed`] or [`NodeError::ShutDown`] if the node stops first.
    pub async fn ready(&self) -> Result<(), NodeError> {
        while let Ok(is_ready) = self.owner.0.running().map(|running| running.node.status().ready().ready) {
            if is_ready {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }

        self.stopped().await.and(Err(NodeError::ShutDown))
    }

    /// Shuts the node down gracefully, for all its handles. It refuses new requests, transfers its
    /// leaderships, lets the requests in flight finish and closes its log, within the settings
    /// `shutdown-delay` and `drain-timeout`. It remains a member of its cluster.
    ///
    /// It then waits until the node's last tasks have released the data directory, which takes at most 65 s
    /// more if a peer's request is still running. After `Ok`, the ports and the directory are free. The
    /// shutdown continues if this future is dropped, and further calls return the same result.
    ///
    /// # Errors
    /// As for [`Self::stopped`].
    pub async fn shutdown(&self) -> Result<(), NodeError> {
        self.owner.0.stop(StopCause::Requested);
        self.stopped().await
    }

    /// Waits until the node has stopped: after [`Self::shutdown`], a Redis client's `SHUTDOWN`, or a fatal
    /// error. An application should watch this, because the library never exits the process.
    ///
    /// # Errors
    /// [`NodeError::Failed`] if the disk has failed, an essential task has panicked, the node was removed
    /// from its cluster, or the shutdown did not complete in time.
    pub async fn stopped(&self) -> Result<(), NodeError> {
        self.owner.0.stopped().await
    }

    /// Executes one request with its deadline, unless the node has begun to stop.
    pub(crate) async fn request<'a, T>(
        &self,
        request: impl FnOnce(ClusterNode, Instant) -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let Running { node, mut grace_period } = self.owner.0.running()?;
        let deadline = Instant::now() + node.request_timeout();

        tokio::select! {
            biased;
            result = request(node, deadline) => result,
            // Nothing is ever sent on this channel. It closes when a shutdown stops waiting for requests.
            _ = grace_period.changed() => {
                Err(Error::unknown(ErrorKind::NotReady, "the node stopped before the request had finished"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Builder, NodeError};

    #[tokio::test]
    async fn dead_task_stops_the_node_and_reaches_the_application() {
        let dir = quorate_test_dir::tempdir().unwrap();
        let node = Builder::new(dir.path(), 256 << 20).start().await.unwrap();
        node.ready().await.unwrap();

        node.owner.0.running().unwrap().node.task_monitor().report_dead("elections");

        let error = node.stopped().await.unwrap_err();
        assert!(matches!(&error, NodeError::Failed(reason) if reason.contains("elections")), "{error}");
    }
}
