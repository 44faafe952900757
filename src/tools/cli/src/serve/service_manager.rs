//! Notifies systemd when the start of a unit with `Type=notify` has finished.
//!
//! A configuration manager restarts the next node as soon as `systemctl restart` returns, so the
//! notification normally waits until the node is ready. But the manager also starts the nodes of a new or
//! stopped cluster one after another, and the first of them cannot become ready alone. A node that needs
//! stopped peers therefore reports its start as finished without being ready.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use quorate_cluster::ClusterNode;
use tokio::time::sleep;

use crate::limits::READY_POLL_INTERVAL;

/// Sends `READY=1` when the start has finished, and keeps the unit's status text up to date until the node
/// is ready. Does nothing without a service manager.
pub(super) async fn notify_when_started(node: ClusterNode) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    let mut has_started = false;
    let mut reported = String::new();
    loop {
        let readiness = node.status().ready();
        let Some(failed) = readiness.checks.iter().find(|check| !check.ok) else {
            return notify(&socket, "READY=1\nSTATUS=ready\n");
        };
        let wait = node.status().waiting_for_peers();
        let wait = wait.unwrap_or_else(|| format!("not ready; {}: {}", failed.name, failed.detail));
        if !has_started && node.status().needs_stopped_peers() {
            has_started = true;
            notify(&socket, "READY=1\n");
        }
        if wait != reported {
            notify(&socket, &format!("STATUS={wait}\n"));
            reported = wait;
        }
        sleep(READY_POLL_INTERVAL).await;
    }
}

/// Sends one datagram, as `sd_notify(3)` describes. The crate `sd-notify` cannot reach an abstract socket.
fn notify(socket: &OsStr, state: &str) {
    let send = || UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address(socket)?);
    if let Err(error) = send() {
        tracing::warn!(%error, socket = %socket.display(), "cannot notify the service manager");
    }
}

/// Parses a path, or `@` and a name in Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
