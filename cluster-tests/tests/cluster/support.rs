//! What several tests need.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_harness::admin;
use quorate_harness::client::Client;
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_harness::wait;
use quorate_harness::workload::{Mix, Workload};
use futures_util::future::try_join_all;
use quorate_base::slot::slot_of;

/// Within this, writes must go on after a node died: election, and a machine shared with all the clients.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Within this, every group has its replicas again.
pub(crate) const HEALED_WITHIN: Duration = Duration::from_secs(60);

/// Sets a key; its version. The write must be acknowledged.
pub(crate) async fn set(node: SocketAddr, key: &str, value: &str) -> anyhow::Result<u64> {
    let judged = Client::default().operate(node, key, &plain(value)).await;
    ensure!(judged.outcome == Outcome::Ok, "set {key} at {node}: {:?} {}", judged.outcome, judged.error);
    judged.output.and_then(|output| output.version()).context("an acknowledged write without version")
}

/// The same, tried again until it is acknowledged: each try is another write of the same value.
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

/// Reads a key; the read must be answered.
pub(crate) async fn get(node: SocketAddr, key: &str, how: Consistency) -> anyhow::Result<Option<Seen>> {
    let judged = Client::default().operate(node, key, &Input::Get(how)).await;
    match judged.output {
        Some(Output::Read(seen)) => Ok(seen),
        other => anyhow::bail!("get {key} at {node}: {other:?} {}", judged.error),
    }
}

/// A set without a deadline.
pub(crate) fn plain(value: &str) -> Input {
    Input::Set { value: value.to_owned(), ttl_ms: None }
}

/// Operations in a second: enough that many are under way at any moment, and leaves processors to the tests beside.
const RATE: f64 = 500.0;

/// Clients that set, read and delete.
pub(crate) fn registers() -> Workload {
    Workload { rate: Some(RATE), ..Workload::default() }
}

/// Every kind of work at once.
pub(crate) fn everything() -> Workload {
    Workload { mix: Mix::all(), ..registers() }
}
