//! Scenarios with failing, read-only and slow disks. A node whose disk fails must exit and log the error:
//! `os error 5` is EIO, and `os error 30` is EROFS.

use std::time::Duration;

use anyhow::Context;

use super::{Setup, expect_failure};
use crate::cluster::Cluster;
use crate::disk::{Call, Failing, Faults, PowerLoss};

/// Files of the log.
const LOG: &str = "data/log/";
/// How long a slow sync takes.
const SLOW: Duration = Duration::from_secs(2);

/// Every sync of the leader's log fails.
pub(super) async fn sync(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let failing = Failing { call: Call::Sync, path: LOG, after: 0, times: None };
    leader_stops(cluster, setup, |faults| faults.failing = Some(failing), "os error 5").await
}

/// One sync of the leader's log fails. The leader restarts while its disk still returns the data of that
/// sync and reports later syncs as successful. Then all nodes lose power, which loses that data unless the
/// restarted leader has rewritten it.
pub(super) async fn sync_once(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let failing = Failing { call: Call::Sync, path: LOG, after: 0, times: Some(1) };
    cluster.disk(setup.leader)?.fault(|faults| faults.failing = Some(failing));
    expect_failure(cluster, setup.leader, &["os error 5"]).await?;
    cluster.restart(setup.leader).await?;
    setup.await_writes().await.context("with the leader back")?;
    let all_ids = cluster.ids();
    cluster.crash(&all_ids, Some(PowerLoss::Dropped))?;
    all_ids.iter().try_for_each(|&id| cluster.start(id))?;
    cluster.ready().await
}

/// One write of the leader's log fails, after three more have succeeded.
pub(super) async fn write(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let failing = Failing { call: Call::Write, path: LOG, after: 3, times: Some(1) };
    leader_stops(cluster, setup, |faults| faults.failing = Some(failing), "os error 5").await
}

/// The leader's disk becomes read-only.
pub(super) async fn read_only(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    leader_stops(cluster, setup, |faults| faults.read_only = true, "os error 30").await
}

/// Checks that the fault stops the leader while the others continue, then clears it with a power cut and
/// restarts the leader.
async fn leader_stops(
    cluster: &mut Cluster,
    setup: &Setup,
    fault: impl FnOnce(&mut Faults),
    expected: &str,
) -> anyhow::Result<()> {
    cluster.disk(setup.leader)?.fault(fault);
    expect_failure(cluster, setup.leader, &[expected]).await?;
    setup.await_writes().await.context("without the leader")?;
    cluster.disk(setup.leader)?.fault(|faults| *faults = Faults::default());
    cluster.lose_power(setup.leader, PowerLoss::Dropped)?;
    cluster.restart(setup.leader).await
}

/// The leader's syncs are slow for a while.
pub(super) async fn slow_sync(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    cluster.disk(setup.leader)?.fault(|faults| faults.sync_min = SLOW);
    setup.await_writes().await.context("while the leader's disk is slow")?;
    cluster.disk(setup.leader)?.fault(|faults| faults.sync_min = Duration::ZERO);
    Ok(())
}
