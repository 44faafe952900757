//! Disk fault scenarios: one fault on one or all disks, each with an expected outcome. 16 clients write
//! throughout; at the end their history is checked and the replicas are compared.

mod corruption;
mod disk_failures;
mod disk_full;
mod vote_durability;

use std::time::Duration;

use anyhow::{Context, ensure};

use crate::admin;
use crate::cluster::{Cluster, Options, Storage, with_cluster};
use crate::workload::{RunningWorkload, Workload};

/// Writes must resume within this time after a fault starts or ends.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Writes acknowledged before a fault, and after it.
const WRITES: u64 = 100;
/// Bytes of each value: a batch (one append to the log) spans several sectors, so that a power cut can tear
/// it.
const VALUE_BYTES: usize = 1024;
/// Bytes of log after which a group takes a snapshot: never while a scenario runs, unless it is about
/// snapshots.
const SNAPSHOT_LOG: u64 = 64 << 20;
const SNAPSHOT_LOG_SMALL: u64 = 128 << 10;
/// Bytes of a log segment.
const LOG_SEGMENT: u64 = 1 << 20;
/// A key that identifies the group under test.
const PROBE: &str = "probe";

/// A disk fault and its expected outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Every sync of the leader's log fails: it logs the error and stops, and the others continue.
    FailedSync,
    /// One sync of the leader's log fails: it stops even though the next would succeed.
    SyncOnceFailed,
    /// A write to the leader's log fails: it logs the error and stops, and the others continue.
    FailedWrite,
    /// The leader's disk becomes read-only: it logs the error and stops, and the others continue.
    ReadOnly,
    /// Each of the leader's syncs takes 2 s: results stay correct and writes continue.
    SlowSync,
    /// Power is lost right after a node reports a vote: the vote survives.
    VoteKept,
    /// Power is lost in the middle of a batch: the batch is truncated at the next start.
    TornTail,
    /// A bit flips in the middle of a log: the node refuses to start and reports the file and offset.
    LogFlip,
    /// Bits flip in a snapshot: the node reports it and repairs it from other nodes.
    SnapshotFlip,
    /// One disk is full: the others continue, and the node catches up once space is freed.
    FullOne,
    /// All disks are full: writes fail with `disk-full`, reads continue, and writes resume once space is
    /// freed.
    FullAll,
}

impl Scenario {
    /// Runs the scenario on a cluster of three.
    ///
    /// # Errors
    /// Writes stall, the cluster mishandles the fault, the history does not pass the check, or the replicas
    /// do not converge. The error names the scenario and the seed.
    pub async fn run(self, seed: u64) -> anyhow::Result<()> {
        let options = Options {
            groups: Some(1),
            snapshot_log: Some(if self == Self::SnapshotFlip { SNAPSHOT_LOG_SMALL } else { SNAPSHOT_LOG }),
            log_segment: Some(LOG_SEGMENT),
            storage: Storage::Faulty { seed },
            ..Options::default()
        };
        let workload = Workload { value_bytes: VALUE_BYTES, seed, ..Workload::default() };
        let keys = workload.keys;
        with_cluster(3, options, async |cluster| {
            // This also writes the probe key, so that it exists before the fault.
            let group = admin::group_of(cluster, PROBE).await?;
            let leader = admin::leader(cluster, group).await?;
            let setup = Setup { group, leader, running: workload.start(cluster.endpoints()) };
            setup.await_writes().await.context("before the fault")?;
            self.inject(cluster, &setup).await?;
            setup.await_writes().await.context("after the fault")?;
            setup.running.stop_and_check(cluster, keys).await?;
            admin::all_converged(cluster, &cluster.ids()).await
        })
        .await
        .with_context(|| format!("{self:?}, seed {seed}"))
    }

    async fn inject(self, cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
        match self {
            Self::FailedSync => disk_failures::sync(cluster, setup).await,
            Self::SyncOnceFailed => disk_failures::sync_once(cluster, setup).await,
            Self::FailedWrite => disk_failures::write(cluster, setup).await,
            Self::ReadOnly => disk_failures::read_only(cluster, setup).await,
            Self::SlowSync => disk_failures::slow_sync(cluster, setup).await,
            Self::VoteKept => vote_durability::survive_power_loss(cluster, setup).await,
            Self::TornTail => corruption::torn_tail(cluster, setup).await,
            Self::LogFlip => corruption::log_flip(cluster, setup).await,
            Self::SnapshotFlip => corruption::snapshot_flip(cluster, setup).await,
            Self::FullOne => disk_full::one(cluster, setup).await,
            Self::FullAll => disk_full::all(cluster).await,
        }
    }
}

/// The state of the cluster when the fault is injected.
struct Setup {
    /// The data group.
    group: u64,
    /// Its leader, before the fault.
    leader: u64,
    /// The clients.
    running: RunningWorkload,
}

impl Setup {
    /// Waits until more writes were acknowledged.
    async fn await_writes(&self) -> anyhow::Result<()> {
        self.running.await_writes(WRITES, RECOVERY_TIMEOUT).await?;
        Ok(())
    }

    /// A node that does not lead.
    fn follower(&self, cluster: &Cluster) -> u64 {
        cluster.ids().into_iter().find(|id| *id != self.leader).unwrap_or(self.leader)
    }
}

/// Waits until a node exits on its own, and checks that it failed and logged every fragment in `expected`.
async fn expect_failure(cluster: &mut Cluster, id: u64, expected: &[&str]) -> anyhow::Result<()> {
    let (status, log) = cluster.exited(id).await.with_context(|| format!("node {id} stops"))?;
    ensure!(!status.success(), "node {id} exited with {status}");
    for fragment in expected {
        ensure!(log.contains(fragment), "node {id} did not log {fragment:?}");
    }
    Ok(())
}
