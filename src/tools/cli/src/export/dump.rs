//! Writes the RDB dump of a save. The node takes a backup of its own cluster, and encodes it
//! as `quorate export --rdb` does.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorate_cli_io::progress::Counter;
use quorate_cluster::ClusterNode;
use quorate_node::storage::{DumpFuture, free_bytes};
use quorate_primitives::blocking;
use quorate_primitives::durable::NewFile;
use quorate_state::rdb::FieldTtlUnsupported;
use tokio::time::Instant;

use super::rdb::RdbServer;
use super::{Encoder, Export, ExportArgs};
use crate::limits::DUMP_UNSYNCED_BYTES_MAX;
use crate::program_name;

/// Replaces the dump at `path`, in the oldest format that can hold the data. It tries the format of Redis
/// 7.0 first, and starts again with a newer one if a hash has field TTLs.
pub(crate) fn write_dump(node: ClusterNode, path: PathBuf) -> DumpFuture {
    Box::pin(async move {
        let mut written = write(&node, &path, RdbServer::Redis70).await;
        if written.as_ref().is_err_and(anyhow::Error::is::<FieldTtlUnsupported>) {
            let server =
                if program_name::is_valkey_server() { RdbServer::Valkey9 } else { RdbServer::Redis74 };
            written = write(&node, &path, server).await;
        }
        let finish = move || {
            written
                .and_then(|(file, omitted)| node.storage().replace_dump(file).map(|()| omitted))
                .map_err(|error| anyhow!("{}: {error:#}", path.display()))
        };
        blocking::run(finish).await?
    })
}

/// Writes a new file for `path`, and returns it with the namespaces that it omits.
async fn write(node: &ClusterNode, path: &Path, server: RdbServer) -> anyhow::Result<(NewFile, Vec<String>)> {
    let args = ExportArgs { rdb: Some(path.to_owned()), rdb_for: server, ..ExportArgs::default() };
    let config = node.config();

    // A fixed temporary name is safe, because only one save runs at a time.
    let path = path.to_owned();
    let create = move || NewFile::create_via(path.with_added_extension("tmp"), &path, 0o666);
    let file = blocking::run(create).await??;
    let mut dump = UnfinishedDump {
        export: Export::new(args, Counter::default()),
        file,
        unsynced_bytes: 0,
        data_dir: config.data_dir.clone(),
        // Keep the space that the node must not use on a tmpfs, plus enough for it to accept writes and for
        // its log to grow.
        kept_free_bytes: config.host.withheld_bytes
            + config.disk_plan().resume_bytes.max(config.disk_plan().kept_free_bytes),
    };
    let mut backup = node.backups().start_copy(Instant::now() + node.request_timeout()).await?;
    loop {
        let frame = backup.next().await.context("the backup has no end")?;
        let (same, omitted) =
            blocking::run(move || dump.append(&frame).map(|omitted| (dump, omitted))).await??;
        node.storage().count_dump_progress();
        if let Some(omitted) = omitted {
            return Ok((same.file, omitted));
        }
        dump = same;
    }
}

struct UnfinishedDump {
    export: Export,
    file: NewFile,
    unsynced_bytes: usize,
    data_dir: PathBuf,
    /// The disk space that must stay free, because the node would otherwise refuse writes.
    kept_free_bytes: u64,
}

impl UnfinishedDump {
    /// Writes a frame of the backup. After the last one, the result has the omitted namespaces.
    fn append(&mut self, frame: &[u8]) -> anyhow::Result<Option<Vec<String>>> {
        let mut out = Vec::new();
        let pushed = self.export.push(frame, &mut out);
        if matches!(&self.export.encoder, Some(Encoder::Rdb(rdb)) if rdb.needs_field_ttls) {
            bail!(FieldTtlUnsupported);
        }
        let end = pushed.map_err(|failure| anyhow!(failure.message()))?;
        ensure!(
            free_bytes(&self.data_dir)? > self.kept_free_bytes + out.len() as u64,
            "it would leave less than the {} free bytes that writes need; enlarge the volume",
            self.kept_free_bytes
        );
        self.file.write_all(&out)?;

        self.unsynced_bytes += out.len();
        if self.unsynced_bytes >= DUMP_UNSYNCED_BYTES_MAX {
            self.file.as_file().sync_data()?;
            self.unsynced_bytes = 0;
        }

        let Some(end) = end else { return Ok(None) };
        for warning in end.warnings {
            tracing::warn!("{warning}");
        }
        Ok(Some(end.omitted))
    }
}
