//! Writes the RDB dump for `SAVE` and `BGSAVE`. The node takes a backup of its own cluster, and encodes it
//! as `quorate export --rdb` does.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorate_cli_io::progress::Counter;
use quorate_cluster::ClusterNode;
use quorate_node::storage::{DumpFuture, free_bytes};
use quorate_primitives::blocking;
use quorate_state::rdb::FieldTtlUnsupported;
use tokio::time::Instant;

use super::rdb::RdbServer;
use super::{Encoder, Export, ExportArgs};
use crate::program_name;

/// Replaces the dump at `path`, in the oldest format that can hold the data. It tries the format of Redis
/// 7.0 first, and starts again with a newer one if a hash has field TTLs.
pub(crate) fn write_dump(node: ClusterNode, path: PathBuf) -> DumpFuture {
    Box::pin(async move {
        // A fixed temporary name is safe, because only one save runs at a time. It also overwrites any file
        // that a crash has left.
        let unfinished = path.with_added_extension("tmp");
        let mut written = write(&node, &unfinished, RdbServer::Redis70).await;
        if written.as_ref().is_err_and(anyhow::Error::is::<FieldTtlUnsupported>) {
            let server =
                if program_name::is_valkey_server() { RdbServer::Valkey9 } else { RdbServer::Redis74 };
            written = write(&node, &unfinished, server).await;
        }
        let finish = move || {
            let replaced = written.and_then(|()| node.storage().replace_dump(&unfinished, &path));
            replaced.map_err(|error| {
                // The file does not exist if creating it has failed.
                let _ = fs::remove_file(&unfinished);
                anyhow!("{}: {error:#}", path.display())
            })
        };
        blocking::run(finish).await?
    })
}

async fn write(node: &ClusterNode, path: &Path, server: RdbServer) -> anyhow::Result<()> {
    let args = ExportArgs { rdb: Some(path.to_owned()), rdb_for: server, ..ExportArgs::default() };
    let config = node.config();
    let path = path.to_owned();
    let file = blocking::run(move || File::create(path)).await??;
    let mut dump = UnfinishedDump {
        export: Export::new(args, Counter::default()),
        file,
        data_dir: config.data_dir.clone(),
        // Keep the space that the node must not use on a tmpfs, plus enough for it to accept writes and for
        // its log to grow.
        kept_free_bytes: config.host.withheld_bytes
            + config.disk_plan().resume_bytes.max(config.disk_plan().kept_free_bytes),
    };
    let mut backup = node.backups().start(None, Instant::now() + node.request_timeout()).await?;
    loop {
        let frame = backup.next().await.context("the backup has no end")?;
        let (same, is_complete) =
            blocking::run(move || dump.append(&frame).map(|done| (dump, done))).await??;
        if is_complete {
            return Ok(());
        }
        dump = same;
    }
}

struct UnfinishedDump {
    export: Export,
    file: File,
    data_dir: PathBuf,
    /// The disk space that must stay free, because the node would otherwise refuse writes.
    kept_free_bytes: u64,
}

impl UnfinishedDump {
    /// Writes a frame of the backup. Returns whether that was the last one, in which case the file is
    /// durable.
    fn append(&mut self, frame: &[u8]) -> anyhow::Result<bool> {
        let mut out = Vec::new();
        let pushed = self.export.push(frame, &mut out);
        if matches!(&self.export.encoder, Some(Encoder::Rdb(rdb)) if rdb.needs_field_ttls) {
            bail!(FieldTtlUnsupported);
        }
        let warnings = pushed.map_err(|failure| anyhow!(failure.message()))?;
        ensure!(
            free_bytes(&self.data_dir)? > self.kept_free_bytes + out.len() as u64,
            "it would leave less than the {} free bytes that writes need; enlarge the volume",
            self.kept_free_bytes
        );
        self.file.write_all(&out)?;
        let Some(warnings) = warnings else { return Ok(false) };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        self.file.sync_all()?;
        Ok(true)
    }
}
