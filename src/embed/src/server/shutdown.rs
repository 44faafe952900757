//! Graceful shutdown with a timeout. The node first fails `/readyz`, transfers its roles (its leaderships,
//! and that of the Sentinel master) to other nodes, and keeps serving for `--shutdown-delay`. Then
//! in-flight client requests finish, and the node closes the log.
//!
//! Shutdown ends within `--drain-timeout` after the delay, and reports any step that it did not complete.
//! The time in which a single node writes its dump does not count.

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::future::BoxFuture;
use quorate_cluster::ClusterNode;
use quorate_config::settings::Settings;
use quorate_node::storage::StopRequest;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::Server;
use super::resp_listeners::RespServing;
use crate::limits::{NODE_STOP_RESERVE, ROLE_TRANSFER_TIMEOUT};

/// The reason for a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    /// The owner of the node or a Redis client has requested it.
    Requested,
    /// Like `Requested`, but the node skips `--shutdown-delay`.
    RequestedWithoutDelay,
    /// The node or one of its listeners has failed.
    Failed,
}

/// Divides the shutdown timeout between client requests and the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShutdownBudget {
    /// How long the node keeps serving before the timeout begins.
    delay: Duration,
    /// The shutdown timeout, `--drain-timeout`.
    total: Duration,
}

impl ShutdownBudget {
    pub(super) fn of(settings: &Settings) -> Self {
        Self {
            delay: Duration::from_millis(settings.shutdown_delay),
            total: Duration::from_millis(settings.drain_timeout),
        }
    }

    /// Returns the grace period for in-flight client requests. The remaining time is reserved for the node.
    pub(super) fn clients(self) -> Duration {
        self.total - NODE_STOP_RESERVE.min(self.total / 2)
    }
}

/// The listeners that serve clients.
pub(super) struct ClientListeners {
    http: JoinHandle<std::io::Result<()>>,
    /// The result of the HTTP listener, if it has ended before it was stopped.
    http_result: Option<Result<std::io::Result<()>, JoinError>>,
    stop_http: oneshot::Sender<()>,
    pub(super) resp: RespServing,
    has_resp_failed: bool,
}

impl ClientListeners {
    pub(super) fn new(
        http: JoinHandle<std::io::Result<()>>,
        stop_http: oneshot::Sender<()>,
        resp: RespServing,
    ) -> Self {
        Self { http, http_result: None, stop_http, resp, has_resp_failed: false }
    }

    /// Resolves if a listener ends before [`Self::stop`], which then reports it.
    async fn failed(&mut self) {
        tokio::select! {
            result = &mut self.http => self.http_result = Some(result),
            () = self.resp.failed() => self.has_resp_failed = true,
        }
    }

    /// Closes the ports, and lets the requests in flight finish. Returns the result of the HTTP listener.
    async fn stop(self) -> anyhow::Result<()> {
        let Self { http, http_result, stop_http, resp, .. } = self;

        // Sending the stop signal fails only if the HTTP listener has already failed.
        let _ = stop_http.send(());
        let http = async { if let Some(result) = http_result { result } else { http.await } };
        let (served, ()) = tokio::join!(http, resp.stop());

        served?.context("the HTTP listener failed")
    }
}

impl Server {
    /// Waits until a Redis client sends `SHUTDOWN`, or the node or a listener fails. Meanwhile, it writes
    /// the dump at its save points. Once this has returned, the caller must call [`Self::shutdown`].
    pub async fn stop_cause(&mut self, node: &ClusterNode) -> StopCause {
        let dumps = self.dumps.as_ref();
        let save_points = async {
            match dumps {
                Some(dumps) => dumps.follow_save_points(node).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            never = save_points => match never {},
            request = node.storage().stop_requested() => {
                info!(within_ms = self.budget.total.as_millis() as u64, "stopping: a client has sent SHUTDOWN");
                match request {
                    StopRequest::Graceful => StopCause::Requested,
                    StopRequest::WithoutDelay => StopCause::RequestedWithoutDelay,
                }
            }
            reason = node.storage().failed() => {
                info!("stopping: {reason}");
                StopCause::Failed
            }
            () = self.clients.failed() => StopCause::Failed,
        }
    }

    /// Stops the listeners and the node gracefully.
    ///
    /// # Errors
    /// If the node or a listener has failed, or if a step did not complete in time.
    pub fn shutdown(self, node: &ClusterNode, cause: StopCause) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            // Keep the certificate watcher alive until the end, because the node still accepts connections.
            let Self { clients, budget, dumps, _certificates, .. } = self;

            // From now on, `/readyz` fails.
            node.storage().drain();

            // A node that has failed cannot serve, so its clients should leave at once.
            if node.storage().failure().is_none() && cause != StopCause::Failed {
                let delay = if cause == StopCause::Requested { budget.delay } else { Duration::ZERO };
                redirect_clients(node, delay).await;
            }

            let mut deadline = Instant::now() + budget.total;
            let has_resp_failed = clients.has_resp_failed;
            let served = clients.stop().await;

            // No client can write any more, so this dump has every acknowledged write.
            if let Some(dumps) = dumps.filter(|_| node.storage().failure().is_none()) {
                let started_at = Instant::now();
                dumps.write_final(node, budget.total).await;
                deadline += started_at.elapsed();
            }

            info!("client requests have finished; stopping the groups");
            let stopped = node.shutdown_by(deadline).await;

            if let Some(reason) = node.storage().failure() {
                bail!(reason);
            }
            if has_resp_failed {
                bail!("a Redis protocol listener failed");
            }
            stopped.context("the node did not shut down cleanly")?;
            served
        })
    }

    /// Stops the listeners of a node that could not start.
    pub(crate) async fn close(self) {
        // The caller reports why the start has failed, which matters more than an error of a listener.
        let _ = self.clients.stop().await;
    }
}

/// Gives clients and load balancers time to move to other nodes, if there are any.
async fn redirect_clients(node: &ClusterNode, delay: Duration) {
    let delay_elapsed = sleep(delay);
    if node.transfer_roles(Instant::now() + ROLE_TRANSFER_TIMEOUT).await {
        info!(delay_ms = delay.as_millis() as u64, "serving until the shutdown delay has passed");
        tokio::select! {
            () = delay_elapsed => {}
            _ = node.storage().failed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_timeouts_still_reserve_time_for_node() {
        let budget = |total| ShutdownBudget { delay: Duration::ZERO, total: Duration::from_secs(total) };
        let clients = |total| budget(total).clients().as_secs_f64();

        // Clients get the total less the node's reserve, which is 4 s but at most half of the total.
        assert_eq!([1, 4, 8, 10, 60].map(clients), [0.5, 2.0, 4.0, 6.0, 56.0]);
    }
}
