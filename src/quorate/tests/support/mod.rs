//! Shared test support: in-process and subprocess nodes, and HTTP and RESP clients.

mod auth;
mod auth_subprocess;
mod certs;
mod cluster;
mod entry_counter;
mod http_client;
pub(crate) mod machine;
mod namespace;
mod process;
mod resp_client;
mod settings;
mod three_nodes;

use std::time::Duration;

pub(crate) use auth::AuthCluster;
pub(crate) use auth_subprocess::AuthProcess;
pub(crate) use certs::{Certs, today, yesterday};
pub(crate) use cluster::{Cluster, Server, fresh_config};
pub(crate) use entry_counter::EntryCounter;
pub(crate) use http_client::{Client, HttpResponse};
pub(crate) use namespace::Namespace;
pub(crate) use process::Process;
pub(crate) use resp_client::{Redis, request};
pub(crate) use settings::{GROUP_COUNTS, configure_process, data_groups, default_request_timeout};
pub(crate) use three_nodes::{ThreeNodes, own_loopback};
use tokio::time::Instant;

/// The root of the workspace.
pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Maximum time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls until `poll` returns `Some`. Panics with `what` on timeout.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut poll: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?} waiting for: {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
