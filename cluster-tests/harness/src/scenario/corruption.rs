//! Disk corruption scenarios: torn writes and bit flips. A *batch* is the unit in which a node appends to
//! its log, with one checksum. It is torn if a power cut leaves only a part of it on disk.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::{RECOVERY_TIMEOUT, Setup, expect_failure};
use crate::cluster::Cluster;
use crate::disk::PowerLoss;
use crate::{admin, wait};

/// Maximum number of power cuts to get a torn batch.
const CUTS_MAX: u32 = 20;
/// Syncs this slow leave batches unsynced for most of the time.
const SYNC_SLOW: Duration = Duration::from_millis(30);
/// The magic number at the start of a log batch.
const BATCH_MAGIC: &[u8] = b"QRBa";
/// An offset into a batch at which only the batch's checksum protects the bytes.
const INTO_BATCH: usize = 40;
/// The log and snapshot directories on a node's disk.
const LOG: &str = "data/log";
const SNAPSHOTS: &str = "data/snapshots";
/// One bit is flipped per this many snapshot bytes, so that every chunk is corrupted.
const FLIP_EVERY: usize = 64;

/// Cuts a loaded follower's power until the batch being written is torn. Every restart must succeed.
pub(super) async fn torn_tail(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let node = setup.follower(cluster);
    cluster.disk(node)?.fault(|faults| faults.sync_min = SYNC_SLOW);
    for _ in 0..CUTS_MAX {
        setup.running.await_writes(20, RECOVERY_TIMEOUT).await?;
        cluster.crash(&[node], Some(PowerLoss::Torn))?;
        cluster.restart(node).await?;
        if cluster.log_text(node)?.contains("truncating a torn batch") {
            cluster.disk(node)?.fault(|faults| faults.sync_min = Duration::ZERO);
            return Ok(());
        }
    }
    bail!("{CUTS_MAX} power cuts tore no batch")
}

/// A bit flips in the middle of a follower's log while it is down.
pub(super) async fn log_flip(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let node = setup.follower(cluster);
    cluster.kill(node)?;
    let disk = cluster.disk(node)?;
    let (path, batches) = fullest_segment(cluster, node)?;
    ensure!(batches.len() >= 3, "only {} batches in {}", batches.len(), path.display());
    let at = batches[batches.len() / 2] + INTO_BATCH;
    disk.flip(&path, at, 1)?;
    let name = path.file_name().context("a file has a name")?.to_string_lossy().into_owned();
    cluster.start(node)?;
    expect_failure(cluster, node, &[&name, "corrupt at byte"]).await?;
    setup.await_writes().await.context("without the corrupt node")?;
    cluster.disk(node)?.flip(&path, at, 1)?;
    cluster.restart(node).await
}

/// The segment of a node's log with the most batches, and where they begin.
fn fullest_segment(cluster: &Cluster, node: u64) -> anyhow::Result<(PathBuf, Vec<usize>)> {
    let disk = cluster.disk(node)?;
    let mut found = Vec::new();
    for path in disk.files().into_keys().filter(|path| path.starts_with(LOG)) {
        let bytes = disk.read(&path)?;
        let starts = bytes.windows(BATCH_MAGIC.len()).enumerate().filter(|(_, four)| *four == BATCH_MAGIC);
        found.push((path, starts.map(|(at, _)| at).collect::<Vec<_>>()));
    }
    found.into_iter().max_by_key(|(_, batches)| batches.len()).context("there is no log")
}

/// Flips bits throughout a stopped follower's snapshots after its log was purged. The follower must report
/// the corruption, serve none of it, and repair its replica automatically.
pub(super) async fn snapshot_flip(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    let node = setup.follower(cluster);
    let at = cluster.http(node)?;
    let purged = wait::until("the log is purged up to a snapshot", RECOVERY_TIMEOUT, async || {
        let replica = admin::replica(at, setup.group).await.ok()?;
        replica.log_first.filter(|first| *first > 1).and(replica.snapshot)
    });
    purged.await?;
    cluster.kill(node)?;
    flip_slabs(cluster, node)?;
    cluster.start(node)?;
    let reported = wait::until("the corruption is logged", RECOVERY_TIMEOUT, async || {
        let log = cluster.log_text(node).ok()?.to_lowercase();
        (log.contains("snapshot") && log.contains("corrupt")).then_some(())
    });
    reported.await?;
    cluster.ready().await?;
    admin::converged(cluster, setup.group, &cluster.ids()).await.context("the snapshot is repaired")
}

/// Flips bits in the slab files, in which sled stores the leaves of a snapshot's database.
fn flip_slabs(cluster: &Cluster, node: u64) -> anyhow::Result<()> {
    let disk = cluster.disk(node)?;
    let mut flipped = 0;
    for (path, (bytes, _)) in disk.files() {
        if !path.starts_with(SNAPSHOTS) || !path.to_string_lossy().contains("slab") {
            continue;
        }
        for at in (FLIP_EVERY / 2..bytes).step_by(FLIP_EVERY) {
            disk.flip(&path, at, 0x10)?;
            flipped += 1;
        }
    }
    ensure!(flipped > 0, "node {node} has no snapshots: {:?}", disk.files());
    Ok(())
}
