//! Converts a data directory whose cluster version is too old for this build to run at
//! (`docs/design/storage.md#conversion`). It goes straight to [`TARGET`] without the consent of the other
//! members, so the whole cluster must have stopped.
//!
//! 1. A copy of the directory is converted and read whole. If that fails, the original is refused unchanged.
//! 2. For version 1, the format in `node.json` rises, so that its build refuses the directory.
//! 3. For version 1, the log and the snapshots are converted in place, one file at a time.
//! 4. The cluster version in `node.json` rises.
//!
//! After a crash, the next start begins again at step 1 or at step 3.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::join_all;
use quorate_config::Config;
use quorate_node::catalog::store::check_readable;
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::file_modes::DIRECTORY_MODE;
use quorate_node::storage::{IdentityFile, NodeIdentity};
use quorate_primitives::blocking;
use quorate_primitives::time::ClusterTime;
use quorate_primitives::version::ClusterVersion;
use quorate_runtime::clock;
use quorate_snapshots::SnapshotStore;
use quorate_state::command::BatchBuilder;
use quorate_transport::peer::{Net, Transport, TransportConfig};
use quorate_wal::{Disk, FsDisk, SharedLog};
use raft_store::version_1;
use tokio::runtime::Handle;

use crate::limits::{CONVERSION_WAIT_MAX, PROBE_TIMEOUT};
use crate::recovery::OfflineNode;
use crate::recovery::lost_wal::boot_id;
use crate::start::{log_options, snapshot_limits};

/// The version at which a conversion ends. It is always a released one, and the cluster rises from it as
/// usual.
const TARGET: ClusterVersion = ClusterVersion::PREVIOUS;
/// The subdirectory that has the copy during step 1.
const TRIAL: &str = "conversion-trial";

/// Converts the locked data directory of `file`, which [needs that](NodeIdentity::needs_conversion).
pub(crate) async fn convert(
    config: &Config,
    net: Net,
    mut file: IdentityFile,
) -> anyhow::Result<IdentityFile> {
    // Such a directory has no data.
    if file.identity.cluster.is_none() {
        file.raise_cluster_version(TARGET)?;
        return Ok(file);
    }

    // At version 3, a higher format is the first step of a rise, and the cluster may still be running.
    let NodeIdentity { format_version, cluster_version, .. } = file.identity;
    let has_begun = cluster_version == ClusterVersion::V1 && format_version != ClusterVersion::V1;
    if !has_begun && config.accepts_peers {
        refuse_older_peers(config, net, &file.identity).await?;
    }

    let config = config.clone();
    let runtime = Handle::current();
    let converted = blocking::run(move || {
        let (dir, from) = (&config.data_dir, file.identity.cluster_version);
        tracing::info!(%from, to = %TARGET, "converting the data directory");

        // Version 1 locks only its log, so this is what excludes a process of that build.
        ensure!(SharedLog::exists(&dir.join("log"))?, "the log of {} is missing", dir.display());
        let log = FsDisk::lock(&dir.join("log"))?;

        let mut remembered = ClusterTime::ZERO;
        if !has_begun {
            let tried = try_on_copy(&config, &runtime);
            remove_copy(dir)?;
            remembered = tried.map_err(|error| {
                let cause = format!("{error:#}").replace(&format!("{TRIAL}/"), "");
                anyhow!(
                    "the data directory {} has format {from}, and was left unchanged, because a copy of it could \
                     not be converted and read whole: {cause}. If the disk is full, free twice as much space as the \
                     directory takes. If a file is damaged, run the build that wrote it, or replace the node with \
                     an empty one",
                    dir.display()
                )
            })?;
            step_done("checked a copy");
        }

        convert_in_place(&config, dir, &log, &mut file)
            .with_context(|| format!("converting {}; the next start continues", dir.display()))?;
        tracing::info!("converted the data directory");
        anyhow::Ok((file, remembered))
    });

    let (file, remembered) = converted.await??;
    outlast_old_requests(remembered).await;
    Ok(file)
}

/// Waits until the requests from before the conversion are no longer valid, if that is soon. Until then, the
/// groups would also refuse a new request that states an earlier time.
async fn outlast_old_requests(remembered: ClusterTime) {
    let remaining = Duration::from_millis(remembered.as_ms().saturating_sub(clock::wall_ms().as_ms()));
    if !remaining.is_zero() && remaining <= CONVERSION_WAIT_MAX {
        tracing::info!(?remaining, "waiting until the requests from before the conversion have expired");
        tokio::time::sleep(remaining).await;
    }
}

/// Fails if a peer or a seed still runs an older build, even one that knows [`TARGET`]. Its cluster may have
/// members that could not read what a converted node writes.
async fn refuse_older_peers(config: &Config, net: Net, identity: &NodeIdentity) -> anyhow::Result<()> {
    let listen = (config.peer.ip(), 0).into();
    let heartbeat = Duration::from_millis(config.heartbeat);
    let transport = Transport::bind(TransportConfig { node: config.id, listen, net, heartbeat }).await?;
    transport.refuse_peers();
    transport.refuse_builds_before(ClusterVersion::NEWEST);

    let peers = identity.cluster.iter().flat_map(|cluster| &cluster.peers);
    let mut addresses: BTreeSet<String> =
        peers.filter(|(node, _)| **node != config.id).map(|(_, address)| address.clone()).collect();
    for seed in join_all(config.seeds.iter().map(|name| transport.resolve(name, PROBE_TIMEOUT))).await {
        addresses.extend(seed.unwrap_or_default());
    }

    let probes = addresses.iter().map(|address| transport.incompatible_version_at(address, PROBE_TIMEOUT));
    let versions = join_all(probes).await;
    transport.shutdown().await;

    for (address, version) in addresses.iter().zip(versions) {
        if let Some(version) = version.filter(|version| *version < ClusterVersion::NEWEST.0) {
            bail!(
                "the data directory has format {}, and is not converted while the peer at {address} runs \
                 version {version}; stop all nodes first, and then start them with the new build \
                 (docs/operations/availability.md#upgrading-with-a-full-stop)",
                identity.cluster_version
            );
        }
    }
    Ok(())
}

/// Converts a copy, and replays each of its groups. Opening the original would already change its files.
/// Returns the latest time that a group will remember.
fn try_on_copy(config: &Config, runtime: &Handle) -> anyhow::Result<ClusterTime> {
    let copy = config.data_dir.join(TRIAL);
    remove_copy(&config.data_dir)?;
    fs::DirBuilder::new().mode(DIRECTORY_MODE).create(&copy)?;
    for name in ["node.json", "log", "snapshots"] {
        let original = config.data_dir.join(name);
        if original.try_exists()? {
            copy_recursively(&original, &copy.join(name)).with_context(|| format!("copying {name}"))?;
        }
    }
    step_done("made a copy");

    let mut file = IdentityFile::open(&copy, config.id)?;
    convert_in_place(config, &copy, &FsDisk::lock(&copy.join("log"))?, &mut file)?;

    runtime.block_on(async {
        let node = OfflineNode::open_with(&copy, log_options(config, boot_id())).await?;
        let replayed = replay_all(&node).await;
        node.log.close()?;
        replayed
    })
}

async fn replay_all(node: &OfflineNode) -> anyhow::Result<ClusterTime> {
    if let Some((group, why)) = node.unloadable_groups()?.first() {
        bail!("group {group}: {why}");
    }

    let mut remembered = ClusterTime::ZERO;
    for group in node.groups() {
        let mut map = node.replay(group, |_, _| ()).await.with_context(|| format!("group {group}"))?;
        if group == META_GROUP {
            check_readable(&map)?;
        }

        // The group's first new entry expires the old idempotency records.
        let mut first = BatchBuilder::new();
        first.set_cluster_version(TARGET);
        map.apply(&first.finish(map.time_ms(), map.wall_ms()))?;
        remembered = remembered.max(map.expired_requests_until_ms());
    }
    Ok(remembered)
}

fn convert_in_place(
    config: &Config,
    dir: &Path,
    log: &dyn Disk,
    file: &mut IdentityFile,
) -> anyhow::Result<()> {
    if file.identity.cluster_version == ClusterVersion::V1 {
        file.raise_format(TARGET)?;
        step_done("raised the format");

        version_1::mark_log(log, || step_done("converted a log segment"))?;
        let snapshots = SnapshotStore::open_with(dir.join("snapshots"), snapshot_limits(config))?;
        version_1::mark_snapshots(&snapshots, || step_done("converted a snapshot"))?;
    }

    file.raise_cluster_version(TARGET)?;
    step_done("raised the cluster version");
    Ok(())
}

fn copy_recursively(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }

    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();

        // The log may have a file system of its own, whose `lost+found` only root can read.
        if name != "lost+found" {
            copy_recursively(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

fn remove_copy(data_dir: &Path) -> anyhow::Result<()> {
    let copy = data_dir.join(TRIAL);
    if copy.try_exists()? {
        fs::remove_dir_all(&copy).with_context(|| format!("removing {}", copy.display()))?;
    }
    Ok(())
}

/// Logs a step. In a test build, `KILL_CONVERSION_AT_STEP=N` kills the process after its Nth step.
fn step_done(what: &str) {
    static STEPS: AtomicU32 = AtomicU32::new(0);
    let step = STEPS.fetch_add(1, Ordering::Relaxed) + 1;
    tracing::debug!(step, what, "a step of the conversion is done");

    #[cfg(feature = "testing")]
    if std::env::var("KILL_CONVERSION_AT_STEP").is_ok_and(|fatal| fatal == step.to_string()) {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn converted_node_waits_only_for_requests_that_expire_soon() {
        for (ahead_seconds, waited_seconds) in [(0, 0..=0), (30, 20..=30), (3600, 0..=0)] {
            let began = Instant::now();
            outlast_old_requests(ClusterTime::from_ms(clock::wall_ms().as_ms() + ahead_seconds * 1000)).await;
            assert!(waited_seconds.contains(&began.elapsed().as_secs()), "{ahead_seconds}");
        }
    }
}
