//! The dumps that a single node writes automatically, as Redis does: at its save points, and when it stops.
//! Jobs copy that file as their backup, so it must not age unnoticed. The log has every write, so a failed
//! dump stops neither the writes nor the shutdown.
//!
//! A node of a larger cluster writes no automatic dumps, because each node would copy the whole cluster.

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_node::storage::{SaveContent, SaveError};
use quorate_primitives::{blocking, durable};
use quorate_redis_server::DumpWriter;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use crate::limits::{DUMP_RETRY_FACTOR, DUMP_RETRY_PAUSE_MIN, SAVE_POINT_CHECK_INTERVAL};

/// The extension that the last dump gets when its node is no longer alone.
const LAST_DUMP: &str = "before-cluster";

/// A node's dump file, and the function that writes it.
pub(super) struct Dumps {
    path: PathBuf,
    writer: DumpWriter,
}

impl Dumps {
    /// Returns `None` if the node has no dump.
    pub(super) fn of(config: &Config, writer: Option<DumpWriter>) -> Option<Self> {
        Some(Self { path: config.data_dir.join(config.dbfilename.as_ref()?), writer: writer? })
    }

    /// Writes the dump whenever a save point is due.
    pub(super) async fn follow_save_points(&self, node: &ClusterNode) -> Infallible {
        let storage = node.storage();
        let started_at = Instant::now();

        // After a crash or an import, the dump lacks changes that this process has not counted.
        let has_keys = storage.data_groups().any(|group| group.snapshots().key_count() > 0);
        let may_be_outdated = has_keys || self.exists().await;

        let mut was_single = is_single(node) == Some(true);
        loop {
            storage.activity.next_iteration(SAVE_POINT_CHECK_INTERVAL).await;
            let points = storage.save_points();
            let Some(is_single) = is_single(node) else { continue };
            if std::mem::replace(&mut was_single, is_single) && !is_single && !points.is_empty() {
                self.set_aside().await;
            }
            if !is_single {
                continue;
            }

            let status = storage.save_status();
            let changes =
                if may_be_outdated && status.dumped_at.is_none() { u64::MAX } else { status.changes };
            if points.are_due(status.dumped_at.unwrap_or(started_at).elapsed(), changes) {
                self.write_or_pause(node).await;
            }
        }
    }

    /// Writes the dump, unless a client's save is running. After a failure, which the save has logged, it
    /// pauses, so that a dump that always fails near its end does not keep the disk busy.
    async fn write_or_pause(&self, node: &ClusterNode) {
        let started_at = Instant::now();
        let Ok(save) = node.storage().start_save(self.content(node)) else { return };

        if let Err(SaveError::Dump(_)) = save.await {
            sleep(DUMP_RETRY_PAUSE_MIN.max(started_at.elapsed() * DUMP_RETRY_FACTOR)).await;
        }
    }

    /// Writes the last dump of a node whose clients are gone, if it is to have one. A large dump may take any
    /// time, but is abandoned once it has made no progress for `stall_max`.
    pub(super) async fn write_final(&self, node: &ClusterNode, stall_max: Duration) {
        let storage = node.storage();
        if is_single(node) != Some(true) || !storage.begin_final_dump() {
            return;
        }

        let mut save = std::pin::pin!(self.write_unless_current(node));
        loop {
            let progress = storage.save_status().dump_progress;
            if timeout(stall_max, &mut save).await.is_ok() {
                return;
            }
            if storage.save_status().dump_progress == progress {
                error!(
                    stalled_ms = stall_max.as_millis() as u64,
                    "the dump was not written: it makes no progress"
                );
                return;
            }
        }
    }

    async fn write_unless_current(&self, node: &ClusterNode) {
        let storage = node.storage();

        // An asynchronous write is acknowledged before it is applied, and a tick is applied after it. If the
        // tick fails, as on a full disk, the dump still has everything else.
        if node.metadata_store().get().is_some_and(|metadata| metadata.defers_syncs()) {
            for group in storage.data_groups().collect::<Vec<_>>() {
                let _ = group.reads().tick().await;
            }
        }

        let status = storage.save_status();
        if status.dumped_at.is_none() || status.changes > 0 || !self.exists().await {
            info!("writing the dump before stopping");
            // The save logs its failure.
            let _ = storage.save_after_others(|| self.content(node)).await;
        }
    }

    /// Renames the dump, which nothing keeps current any more, so that a job that only copies it fails.
    async fn set_aside(&self) {
        let (path, kept) = (self.path.clone(), self.path.with_added_extension(LAST_DUMP));
        let renamed = blocking::run(move || durable::rename(&path, &kept))
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));

        let file = self.path.display();
        warn!(%file, "the node is no longer alone, so only SAVE and BGSAVE write its dump; use `quorate backup schedule`");
        match renamed {
            Ok(()) => info!(%file, "added the extension .{LAST_DUMP} to the last dump"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => error!(%file, %error, "cannot rename the last dump; it is outdated from now on"),
        }
    }

    fn content(&self, node: &ClusterNode) -> SaveContent {
        SaveContent::Dump((self.writer)(node.clone(), self.path.clone()))
    }

    async fn exists(&self) -> bool {
        let path = self.path.clone();
        blocking::run(move || path.exists()).await.unwrap_or(false)
    }
}

/// Returns whether the node is its cluster's only member, or `None` if it has no cluster metadata yet.
fn is_single(node: &ClusterNode) -> Option<bool> {
    node.metadata_store().get().map(|metadata| metadata.nodes.len() == 1)
}
