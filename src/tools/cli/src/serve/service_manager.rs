//! Notifies systemd when the start of a unit with `Type=notify` has finished.
//!
//! A configuration manager restarts the next node as soon as `systemctl restart` returns, so the
//! notification normally waits until the node is ready. But the manager also starts the nodes of a new or
//! stopped cluster one after another, and the first of them cannot become ready alone. A node that needs
//! stopped peers therefore reports its start as finished without being ready.

use quorate_cluster::ClusterNode;
use sd_notify::NotifyState;
use tokio::time::sleep;

use crate::limits::READY_POLL_INTERVAL;

/// Sends `READY=1` when the start has finished, and keeps the unit's status text up to date until the node
/// is ready. Does nothing without a service manager.
pub(super) async fn notify_when_started(node: ClusterNode) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut has_started = false;
    let mut reported = String::new();
    loop {
        let readiness = node.status().ready();
        let Some(failed) = readiness.checks.iter().find(|check| !check.ok) else {
            return notify(&[NotifyState::Ready, NotifyState::Status("ready")]);
        };
        let wait = node.status().waiting_for_peers();
        let wait = wait.unwrap_or_else(|| format!("not ready; {}: {}", failed.name, failed.detail));
        if !has_started && node.status().needs_stopped_peers() {
            has_started = true;
            notify(&[NotifyState::Ready]);
        }
        if wait != reported {
            notify(&[NotifyState::Status(&wait)]);
            reported = wait;
        }
        sleep(READY_POLL_INTERVAL).await;
    }
}

fn notify(states: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
