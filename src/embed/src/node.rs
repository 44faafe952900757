//! The handle to an embedded node: its client, its addresses, its readiness and its shutdown.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_client::Client;
use quorate_config::settings::Settings;
use quorate_transport::tls::Security;
use tokio::time::sleep;

use crate::error::NodeError;
use crate::in_process::{ENDPOINT, InProcess};
use crate::lifecycle::{Lifecycle, Started, StopOnDrop};
use crate::limits::POLL_INTERVAL;
use crate::server::StopCause;

/// A handle to a node that runs in this process. Clones are cheap and refer to the same node.
///
/// When the last handle and the last [client](Self::client) are dropped, the node shuts down in the
/// background. Prefer [`Self::shutdown`], which waits for that and reports errors.
#[derive(Clone)]
pub struct Node {
    owner: Arc<StopOnDrop>,
    started: Started,
    client: Client,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Node {
    pub(crate) async fn start(settings: Settings, security: Security) -> Result<Self, NodeError> {
        // Create the owner before the first `await`, so that cancelling the start drops it and stops the
        // node.
        let lifecycle = Lifecycle::new(&settings.node);
        let owner = Arc::new(StopOnDrop(lifecycle.clone()));

        match lifecycle.spawn(settings, security).await {
            Ok(started) => {
                let client =
                    Client::from_parts(vec![ENDPOINT.to_owned()], Arc::new(InProcess(owner.clone())));
                Ok(Self { owner, started, client: client.timeout(started.request_timeout) })
            }
            // The start has failed, and the task's result says why.
            Err(_) => owner.stopped().await.and(Err(NodeError::ShutDown)),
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

    /// Returns a client that reaches this node in memory, without a port or a token. Any node serves any key.
    ///
    /// The client has an administrator's rights, and its timeout is the setting `request-timeout`. It may be
    /// used on any tokio runtime, and its requests run on the node's. Dropping a call has the effect of
    /// closing its connection.
    ///
    /// The client keeps the node running, but does not delay [`Self::shutdown`]. From then on, new calls fail
    /// at once with [`Closed`](quorate_client::ClientError::Closed), writes that have not finished fail with
    /// an unknown outcome, and watches end.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Waits until the node is ready, as `/readyz` reports it. There is no timeout, because a node waits for
    /// a quorum of its cluster for as long as that takes. It logs which peers are missing.
    ///
    /// # Errors
    /// [`NodeError::Failed`] or [`NodeError::ShutDown`] if the node stops first.
    pub async fn ready(&self) -> Result<(), NodeError> {
        while let Some(is_ready) = self.owner.node().map(|node| node.status().ready().ready) {
            if is_ready {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }

        self.stopped().await.and(Err(NodeError::ShutDown))
    }

    /// Shuts the node down gracefully, for all its handles. It refuses new requests, transfers its
    /// leaderships, lets the requests of its network clients finish and closes its log, within the settings
    /// `shutdown-delay` and `drain-timeout`. It remains a member of its cluster.
    ///
    /// It then waits until the node's last tasks have released the data directory, which takes at most 65 s
    /// more if a peer's request is still running. After `Ok`, the ports and the directory are free. The
    /// shutdown continues if this future is dropped, and further calls return the same result.
    ///
    /// # Errors
    /// As for [`Self::stopped`].
    pub async fn shutdown(&self) -> Result<(), NodeError> {
        self.owner.stop(StopCause::Requested);
        self.stopped().await
    }

    /// Waits until the node has stopped: after [`Self::shutdown`], a Redis client's `SHUTDOWN`, or a fatal
    /// error. An application should watch this, because the library never exits the process.
    ///
    /// # Errors
    /// [`NodeError::Failed`] if the disk has failed, an essential task has panicked, the node was removed
    /// from its cluster, or the shutdown did not complete in time.
    pub async fn stopped(&self) -> Result<(), NodeError> {
        self.owner.stopped().await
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

        node.owner.node().unwrap().task_monitor().report_dead("elections");

        let error = node.stopped().await.unwrap_err();
        assert!(matches!(&error, NodeError::Failed(reason) if reason.contains("elections")), "{error}");
    }
}
