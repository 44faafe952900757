//! Notifies the node's background tasks once of each change of a replica's vote, role or membership.
//!
//! Those tasks cannot wait on openraft's metrics instead, because the metrics change with every message and
//! would wake them constantly. For the same reason, this module replaces openraft's own task that makes a
//! removed leader step down.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::errors::Fatal;
use raft_store::types::TypeConfig;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::GroupMetrics;
use crate::limits::HEALTHY_WITHIN;
use crate::status::ReplicaStatus;

/// Signals `changes` when the replica has stored a vote, or has applied a membership or the first entry of a
/// leader. Returns when Raft stops.
pub(crate) async fn publish(status: Arc<ReplicaStatus>, changes: watch::Sender<()>) {
    let leadership = &status.leadership;
    let mut votes = leadership.raft.watch_vote_progress();
    loop {
        let vote = votes.get();
        let applied = *leadership.applied.role_entry.lock();
        let is_shown = |metrics: &GroupMetrics| metrics.last_applied >= applied && Some(metrics.vote) >= vote;
        // Wait until the metrics show the change, because the subscribers read them and they lag. If the
        // wait fails, the replica is stuck or has stopped.
        let _ = leadership.raft.wait(Some(HEALTHY_WITHIN)).metrics(is_shown, "the new role").await;
        changes.send_replace(());
        if step_down_if_removed(&status).await.is_err() {
            return;
        }
        tokio::select! {
            () = leadership.applied.role_changed.notified() => {}
            changed = votes.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Ends the leadership of a replica whose removal is committed. It first offers the leadership to the voter
/// with the longest log, and then makes openraft recompute its role, which steps it down.
#[expect(clippy::result_large_err, reason = "the error is openraft's")]
async fn step_down_if_removed(status: &ReplicaStatus) -> Result<(), Fatal<TypeConfig>> {
    let is_removed = |metrics: &GroupMetrics| {
        metrics.state == ServerState::Leader
            && metrics.membership_config.nodes().all(|(&node, _)| node != metrics.id)
            && *metrics.membership_config.log_id() <= metrics.local_committed
    };
    if !status.leadership.with_metrics(is_removed) {
        return Ok(());
    }
    let raft = &status.leadership.raft;
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    // Wait for one heartbeat before stepping down, so that the followers learn that the membership change is
    // committed.
    sleep(heartbeat).await;
    let Some(metrics) = Some(status.metrics()).filter(is_removed) else { return Ok(()) };
    if let Some(successor) =
        status.voters().into_iter().max_by_key(|&node| status.stored_index(&metrics, node))
    {
        raft.trigger().transfer_leader(successor).await?;
        sleep(heartbeat).await;
    }
    raft.trigger().refresh_server_state(Some(metrics.vote), *metrics.membership_config.log_id()).await
}
