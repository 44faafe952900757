//! Stops a node in good order and within a time limit. First the requests of clients finish. Then the node
//! hands over its leaderships and closes the log.
//!
//! Guarantees: the stop ends within `--drain-timeout` of the first signal, and says what was left undone. A
//! second signal ends the process at once. After the stop, a hanging disk or span collector can delay the end
//! of the process, but only within short limits (`BLOCKED_WORK_TIMEOUT`, `OTLP_TIMEOUT`).

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{error, info};

use super::resp::RespServing;
use crate::error::Exit;
use crate::signals::Signals;
use quorate_common::limits::NODE_STOP_RESERVE;
use quorate_node::Node;

/// How the time for a stop is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StopTimes {
    whole: Duration,
}

impl StopTimes {
    /// Creates the times for a stop that takes at most `whole`.
    pub(super) fn within(whole: Duration) -> Self {
        Self { whole }
    }

    /// Returns how long running requests of clients may take. The rest of the time is for the node.
    pub(super) fn clients(self) -> Duration {
        self.whole - NODE_STOP_RESERVE.min(self.whole / 2)
    }
}

/// The listeners that serve clients.
pub(super) struct StoppedClients {
    /// The task of the HTTP listener. It ends when the listener has ended.
    pub(super) http: JoinHandle<std::io::Result<()>>,
    /// Tells the HTTP listener to stop.
    pub(super) stop_http: oneshot::Sender<()>,
    /// The listeners of the Redis protocol.
    pub(super) resp: RespServing,
}

/// Serves until a signal arrives or the node cannot go on, and then stops.
pub(super) async fn serve_until_stopped(
    mut clients: StoppedClients,
    node: &Node,
    mut signals: Signals,
    times: StopTimes,
) -> anyhow::Result<()> {
    let mut has_resp_failed = false;
    let served = tokio::select! {
        () = signals.next() => {
            info!(within_ms = times.whole.as_millis() as u64, "stopping; a second signal ends the process at once");
            None
        }
        _ = node.failed() => {
            info!("stopping: the node cannot go on");
            None
        }
        served = &mut clients.http => Some(served),
        () = clients.resp.failed() => {
            has_resp_failed = true;
            None
        }
    };
    let ends_at = Instant::now() + times.whole;
    node.drain();
    tokio::spawn(end_at_second(signals));
    let StoppedClients { http, stop_http, resp } = clients;
    // If the listener has failed, nobody receives this.
    let _ = stop_http.send(());
    let http = async { if let Some(served) = served { served } else { http.await } };
    let (served, ()) = tokio::join!(http, resp.stop());
    info!("clients are served; handing over what this node leads");
    let stopped = node.shutdown_by(ends_at).await;
    if let Some(why) = node.failure() {
        bail!(why);
    }
    if has_resp_failed {
        bail!("a Redis protocol listener failed");
    }
    stopped.context("the node did not stop in good order")?;
    served?.context("the HTTP listener failed")
}

/// Ends the process at the next signal, whatever is still running. Acknowledged writes are on disk.
async fn end_at_second(mut signals: Signals) {
    signals.next().await;
    error!(
        "a second signal: ending at once; requests under way are cut off, leaderships are not handed over"
    );
    std::process::exit(Exit::Error as i32);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_has_its_part_of_the_time_however_short_that_is() {
        let clients = |whole| StopTimes::within(Duration::from_secs(whole)).clients().as_secs_f64();
        assert_eq!([1, 4, 8, 10, 60].map(clients), [0.5, 2.0, 4.0, 6.0, 56.0]);
    }
}
