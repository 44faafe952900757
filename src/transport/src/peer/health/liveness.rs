//! Node liveness: a thread that sends the periodic status messages to the peers
//! (`docs/design/consensus.md#failover`). It also does so while this node's event loop is stalled, so that
//! peers do not mistake one slow command for a failure or for a slow network.
//!
//! The thread drives the connections of [`Lane::Liveness`], both those that this node has opened and those
//! that it has accepted. So an established connection needs the event loop of neither node. A dead or
//! paused process sends nothing. In a simulation, the thread is a task of the node's only runtime.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::clock;
use tokio::runtime::{Builder, Handle, RuntimeMetrics};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::limits::STALL_MAX;
use crate::peer::Lane;
use crate::peer::context::{LastContact, TransportContext};
use crate::peer::options::{SUSPECT_HEARTBEATS, stall_threshold};
use crate::peer::shared_state::TransportShared;

/// The progress of this node's event loop.
#[derive(Debug, Default)]
pub(crate) struct EventLoop {
    /// When the event loop last ran the heartbeat task, which is due once per heartbeat interval.
    last_heartbeat: LastContact,
    last_stall: LastContact,
    /// Wakes `send_statuses` after each such heartbeat.
    heartbeat: Notify,
}

impl EventLoop {
    /// Records that the event loop has run the heartbeat task.
    pub(crate) fn record_heartbeat(&self, context: &TransportContext) {
        // Record a stall here too. After a process pause, this task may run before the liveness thread has
        // noticed the delay.
        if self.is_late(context) {
            self.last_stall.record(context);
        }
        self.last_heartbeat.record(context);
        self.heartbeat.notify_one();
    }

    /// Returns whether the event loop is stalled or has only just resumed.
    pub(crate) fn is_stalled(&self, context: &TransportContext) -> bool {
        self.is_late(context) || is_recent(&self.last_stall, context)
    }

    fn is_late(&self, context: &TransportContext) -> bool {
        self.last_heartbeat.ago(context) >= Some(stall_threshold(context.heartbeat))
    }
}

/// Returns whether a stall still explains a silence. After the stall, messages get as long to arrive as the
/// failure detector always allows.
pub(crate) fn is_recent(stall: &LastContact, context: &TransportContext) -> bool {
    stall.ago(context).is_some_and(|ago| ago < context.heartbeat * SUSPECT_HEARTBEATS)
}

/// Starts liveness for the current runtime.
pub(crate) async fn start(context: &TransportContext) -> io::Result<()> {
    let runtime = if context.net.is_simulated() { Handle::current() } else { start_thread(context).await? };
    context.liveness_runtime.get_or_init(|| runtime);
    Ok(())
}

/// Starts a thread with a runtime of its own. It ends when the transport stops or its runtime is dropped.
async fn start_thread(context: &TransportContext) -> io::Result<Handle> {
    let (started_tx, started) = oneshot::channel();
    let (running, stopped) = oneshot::channel::<()>();
    std::thread::Builder::new().name("liveness".into()).spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        // Sending fails only if the start was cancelled, and then `running` is dropped too.
        match runtime {
            Ok(runtime) => {
                let _ = started_tx.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started_tx.send(Err(error))),
        }
    })?;
    let runtime = started.await.map_err(io::Error::other)??;
    context.spawn(async move {
        let _running = running;
        pending::<()>().await;
    });
    Ok(runtime)
}

/// Sends the statuses after each heartbeat of `event_loop`, and at the same rate while that is stalled.
pub(crate) async fn send_statuses(shared: Arc<TransportShared>, event_loop: RuntimeMetrics) {
    let context = &shared.context;
    let mut workers = Workers { metrics: event_loop, last_sample: Vec::new() };
    let mut is_late = false;
    loop {
        let wait = if is_late { context.heartbeat } else { stall_threshold(context.heartbeat) };
        is_late = timeout(wait, context.event_loop.heartbeat.notified()).await.is_err();
        let is_stalled = workers.any_blocked() || is_late;
        if is_stalled {
            context.event_loop.last_stall.record(context);
        }

        // The peers ignore the notices of a longer stall.
        if context.event_loop.last_heartbeat.ago(context) < Some(STALL_MAX) {
            context.absences.record_statuses(clock::boot_ns(), context.heartbeat);
        }

        for (node, status) in shared.peers.send_statuses(context, is_stalled) {
            // The direct link to this peer is in doubt, so also send the status on the connections that the
            // peer has opened. The liveness lane is never relayed through a third node, so the peer's
            // control connection (for its calls) may be the only one.
            for lane in [Lane::Liveness, Lane::Control] {
                for outbox in shared.outboxes(node, lane) {
                    outbox.send_status(status.clone());
                }
            }
        }
    }
}

/// Detects a blocked worker thread of the event loop. If one of several workers is blocked, the heartbeat
/// task may continue on another and show no stall. But the task that the blocked worker woke last, such as
/// a Raft core, is stuck: it waits in that worker's LIFO slot, from which tokio's other workers do not
/// steal.
struct Workers {
    metrics: RuntimeMetrics,
    /// Each worker's count of parks and unparks, which is even while it runs, and its busy time. tokio
    /// publishes both when a worker parks, and every few dozen polls.
    last_sample: Vec<(u64, Duration)>,
}

impl Workers {
    /// Returns whether one of several workers has been running without progress since the last call.
    fn any_blocked(&mut self) -> bool {
        let metrics = &self.metrics;
        if metrics.num_workers() == 1 {
            return false;
        }
        let sample: Vec<(u64, Duration)> = (0..metrics.num_workers())
            .map(|worker| {
                (metrics.worker_park_unpark_count(worker), metrics.worker_total_busy_duration(worker))
            })
            .collect();
        let is_blocked = sample
            .iter()
            .zip(&self.last_sample)
            .any(|(now, before)| now == before && now.0.is_multiple_of(2));
        self.last_sample = sample;
        is_blocked
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Instant;

    use super::*;

    #[test]
    fn blocked_worker_is_detected_and_idle_workers_are_not() {
        let runtime = Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let mut workers = Workers { metrics: runtime.metrics(), last_sample: Vec::new() };
        let mut await_blocked = |expected: bool| {
            let deadline = Instant::now() + Duration::from_secs(30);

            // Each call compares with the previous one, so first take a fresh sample.
            workers.any_blocked();
            while workers.any_blocked() != expected {
                assert!(Instant::now() < deadline, "never saw blocked = {expected}");
                std::thread::yield_now();
            }
        };
        let (release, released) = mpsc::channel::<()>();
        let (blocking, blocked) = mpsc::channel();

        // This task blocks its worker until `release` is dropped.
        runtime.spawn(async move {
            blocking.send(()).unwrap();
            released.recv().unwrap_err()
        });
        blocked.recv().unwrap();
        await_blocked(true);
        drop(release);
        await_blocked(false);
    }
}
