//! Graceful shutdown with a timeout, after a signal or Redis's `SHUTDOWN`. The node first fails `/readyz`,
//! transfers its roles to other nodes, and keeps serving for `--shutdown-delay`. Then in-flight client
//! requests finish, and the node closes the log.
//!
//! Shutdown ends within `--drain-timeout` after the delay, and reports any step that it did not complete.
//! A second signal exits immediately. Afterwards, a hanging disk or span collector can delay the exit, but
//! only briefly (`BLOCKED_WORK_TIMEOUT`, `OTLP_TIMEOUT`).

use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_cli_io::error::Exit;
use quorate_cli_io::signals::Signals;
use quorate_cluster::ClusterNode;
use quorate_node::storage::StopRequest;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use super::resp_listeners::RespServing;
use crate::limits::{NODE_STOP_RESERVE, ROLE_TRANSFER_TIMEOUT};

/// Divides the shutdown timeout between client requests and the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShutdownBudget {
    /// How long the node keeps serving before the timeout begins.
    pub(super) delay: Duration,
    pub(super) total: Duration,
}

impl ShutdownBudget {
    /// Returns the grace period for in-flight client requests. The remaining time is reserved for the node.
    pub(super) fn clients(self) -> Duration {
        self.total - NODE_STOP_RESERVE.min(self.total / 2)
    }
}

/// The listeners that serve clients.
pub(super) struct ClientListeners {
    pub(super) http: JoinHandle<std::io::Result<()>>,
    pub(super) stop_http: oneshot::Sender<()>,
    pub(super) resp: RespServing,
}

pub(super) async fn serve_until_stopped(
    mut clients: ClientListeners,
    node: &ClusterNode,
    mut signals: Signals,
    budget: ShutdownBudget,
) -> anyhow::Result<()> {
    let mut has_resp_failed = false;
    let mut delay = budget.delay;
    let served = tokio::select! {
        () = signals.next() => {
            info!(within_ms = budget.total.as_millis() as u64, "stopping; a second signal ends the process at once");
            None
        }
        request = node.storage().stop_requested() => {
            info!(within_ms = budget.total.as_millis() as u64, "stopping: a client has sent SHUTDOWN");
            if request == StopRequest::WithoutDelay {
                delay = Duration::ZERO;
            }
            None
        }
        _ = node.storage().failed() => {
            info!("stopping: the node has failed");
            None
        }
        served = &mut clients.http => Some(served),
        () = clients.resp.failed() => {
            has_resp_failed = true;
            None
        }
    };
    node.storage().drain();
    tokio::spawn(exit_on_second_signal(signals));
    // A node that has failed cannot serve, so its clients should leave at once.
    if node.storage().failure().is_none() && served.is_none() && !has_resp_failed {
        redirect_clients(node, delay).await;
    }
    let deadline = Instant::now() + budget.total;
    let ClientListeners { http, stop_http, resp } = clients;
    // Sending the stop signal fails only if the HTTP listener has already failed.
    let _ = stop_http.send(());
    let http = async { if let Some(served) = served { served } else { http.await } };
    let (served, ()) = tokio::join!(http, resp.stop());
    info!("client requests have finished; stopping the groups");
    let stopped = node.shutdown_by(deadline).await;
    if let Some(reason) = node.storage().failure() {
        bail!(reason);
    }
    if has_resp_failed {
        bail!("a Redis protocol listener failed");
    }
    stopped.context("the node did not shut down cleanly")?;
    served?.context("the HTTP listener failed")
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

/// Exits at the next signal, whatever is still running. Acknowledged writes are on disk.
async fn exit_on_second_signal(mut signals: Signals) {
    signals.next().await;
    error!(
        "a second signal: exiting immediately; in-flight requests are aborted and leaderships are not \
         transferred"
    );
    std::process::exit(Exit::Error as i32);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_timeouts_still_reserve_time_for_node() {
        let budget = |total| ShutdownBudget { delay: Duration::ZERO, total: Duration::from_secs(total) };
        let clients = |total| budget(total).clients().as_secs_f64();
        assert_eq!([1, 4, 8, 10, 60].map(clients), [0.5, 2.0, 4.0, 6.0, 56.0]);
    }
}
