//! Shared test helpers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use quorate_base::slot::slot_of;
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_harness::client::Client;
use quorate_harness::workload::{Mix, Workload};
use quorate_harness::{admin, wait};

/// Maximum time until writes resume after a node dies: an election, on a machine shared with all clients.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Maximum time until every group is fully replicated again.
pub(crate) const HEALED_WITHIN: Duration = Duration::from_secs(60);

/// Sets a key and returns its version. Fails unless the write is acknowledged.
pub(crate) async fn set(node: SocketAddr, key: &str, value: &str) -> anyhow::Result<u64> {
    let result = Client::default().execute(node, key, &set_input(value)).await;
    ensure!(result.outcome == Outcome::Ok, "set {key} at {node}: {:?} {}", result.outcome, result.error);
    result.output.and_then(|output| output.version()).context("an acknowledged write without version")
}

/// Like `set`, but retries until the write is acknowledged. Each attempt is a separate write of the same
/// value.
pub(crate) async fn set_eventually(node: SocketAddr, key: &str, value: &str) -> anyhow::Result<u64> {
    wait::until("a write is acknowledged", FAILOVER_MAX, async || set(node, key, value).await.ok()).await
}

/// Waits until every data group has acknowledged a write through `node`. A count of all writes would hide a group that is stuck.
pub(crate) async fn every_group_takes_writes(node: SocketAddr) -> anyhow::Result<()> {
    let writes = admin::cluster(node).await?.slots.into_iter().map(async |range| {
        let mut keys = (0..u32::MAX).map(|number| format!("probe-{number}"));
        let key = keys.find(|key| (range.first..=range.last).contains(&slot_of(key.as_bytes())));
        let written = set_eventually(node, &key.context("no key has these slots")?, "probe").await;
        written.with_context(|| format!("group {}", range.group))
    });
    try_join_all(writes).await.map(drop)
}

/// Reads a key. Fails if the read does.
pub(crate) async fn get(
    node: SocketAddr,
    key: &str,
    consistency: Consistency,
) -> anyhow::Result<Option<Seen>> {
    let result = Client::default().execute(node, key, &Input::Get(consistency)).await;
    match result.output {
        Some(Output::Read(seen)) => Ok(seen),
        other => anyhow::bail!("get {key} at {node}: {other:?} {}", result.error),
    }
}

/// Builds a set operation without a TTL.
pub(crate) fn set_input(value: &str) -> Input {
    Input::Set { value: value.to_owned(), ttl_ms: None }
}

/// Operations per second: enough to keep many in flight, while leaving CPU for concurrent tests.
const RATE: f64 = 500.0;

/// A workload of sets, reads and deletes.
pub(crate) fn registers() -> Workload {
    Workload { rate: Some(RATE), ..Workload::default() }
}

/// A workload that mixes all operation types.
pub(crate) fn mixed_workload() -> Workload {
    Workload { mix: Mix::all(), ..registers() }
}
