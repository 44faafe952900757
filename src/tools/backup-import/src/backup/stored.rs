//! Reads the backups in a location, for `quorate backup list` and `verify`, and for restores and imports.

use std::collections::BTreeMap;

use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::types::ClusterView;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, warn};
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_cli_io::text_format::{Table, format_bytes, plural};
use quorate_cluster::backup_repository::{
    BackupHead, BackupKeys, BackupStorage, DamagedBackup, SavedLibrary, StoredBackup, check_order,
    has_doubtful_time,
};
use quorate_primitives::key::NamespaceId;
use quorate_runtime::clock::wall_ms;
use quorate_state::map::CopiedKey;
use serde_json::json;

use super::census::Census;
use super::namespaces::namespace_names;
use super::selection::BackupSelection;
use super::{selection, storage_failure};

pub(super) fn warn_about_damaged(damaged: &[DamagedBackup]) {
    for DamagedBackup { name, reason } in damaged {
        warn(&format!("skipping {name}, which cannot be read: {reason}"));
    }
}

/// Warns if the order of the backups is unknown, or else about those that a node took while its clock was
/// wrong. `all` is sorted, oldest first.
fn warn_about_doubtful_times(all: &[StoredBackup]) {
    for cluster_id in selection::cluster_ids(all) {
        if let Err(error) = check_order(all, cluster_id) {
            warn(&format!("The order of the backups is unknown: {error}"));
            return;
        }
    }

    let now_ms = wall_ms();
    let mut doubtful = Vec::new();
    for (index, backup) in all.iter().enumerate() {
        if has_doubtful_time(all, index, now_ms) {
            doubtful.push(backup.name.as_str());
        }
    }

    let (Some(first), Some(last)) = (doubtful.first(), doubtful.last()) else { return };
    let names = match doubtful.len() {
        1 => format!("{first} is"),
        count => format!("{count} backups from {first} to {last} are"),
    };
    warn(&format!(
        "{names} dated in the future or out of order, so a clock was wrong. Backups are listed and selected \
         in the order in which they were really taken"
    ));
}

pub(super) async fn list(mut session: ApiSession, storage: &BackupStorage) -> Result<(), Failure> {
    let (backups, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
    warn_about_damaged(&damaged);
    warn_about_doubtful_times(&backups);
    let row = |backup: &StoredBackup| {
        json!({ "name": backup.name, "bytes": backup.bytes, "taken_ms": backup.head.taken_ms,
                    "id": backup.head.id, "based_on": backup.head.based_on, "cluster_id": backup.head.cluster_id,
                    "is_manual": backup.head.is_manual })
    };

    let mut table = Table::new(&["NAME", "SIZE", "CLUSTER", "MANUAL", "NEEDS"]);
    let mut rows = Vec::new();
    // The unreadable files come first, so that the last row is the newest usable backup.
    for DamagedBackup { name, reason } in &damaged {
        table.row(vec![name.clone(), String::new(), "(unreadable)".to_owned(), String::new(), String::new()]);
        rows.push(json!({ "name": name, "error": reason }));
    }
    for backup in &backups {
        let base = backup.head.based_on.as_ref().map_or("-".to_owned(), |id| {
            let base = backups.iter().find(|other| other.head.id == *id);
            base.map_or_else(|| format!("{id} (missing)"), |base| base.name.clone())
        });
        table.row(vec![
            backup.name.clone(),
            format_bytes(backup.bytes),
            backup.head.cluster_id.clone(),
            if backup.head.is_manual { "yes" } else { "-" }.to_owned(),
            base,
        ]);
        rows.push(row(backup));
    }
    Ok(session.output.result(&table.render(), &json!(rows))?)
}

pub(super) struct OpenBackup {
    pub(super) name: String,
    pub(super) head: BackupHead,
    pub(super) keys: BackupKeys,
}

/// Opens the selected backup. `target` is the cluster that a restore writes to.
pub(super) async fn open(
    storage: &BackupStorage,
    selection: BackupSelection,
    target: Option<&ApiSession>,
) -> Result<OpenBackup, Failure> {
    let (all, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
    selection.reject_damaged(&all, &damaged)?;
    warn_about_damaged(&damaged);
    warn_about_doubtful_times(&all);
    let target_id = match target {
        Some(session) if selection.is_ambiguous(&all) => {
            let cluster: ClusterView = session.client.call(CliRequest::get("/v1/cluster")).await?.read()?;
            Some(cluster.cluster_id)
        }
        _ => None,
    };
    let name = selection.select(&all, target_id.as_deref())?;
    let (head, keys) = BackupKeys::open(storage, &all, &name).await.map_err(storage_failure)?;
    Ok(OpenBackup { name, head, keys })
}

pub(super) async fn verify(
    mut session: ApiSession,
    storage: &BackupStorage,
    selection: BackupSelection,
) -> Result<(), Failure> {
    let OpenBackup { name, head, keys } = open(storage, selection, None).await?;
    let mut census = Census::default();
    let count = check(keys, session.output.format, |copied| census.add(copied)).await?;
    census.check_described(&namespace_names(&head, None)?)?;
    let json = json!({ "name": name, "intact": true, "keys": count });
    Ok(session.output.result(&format!("{name} is intact: {}", plural(count, "key")), &json)?)
}

/// Verifies a backup, and calls `observe` with each key. Returns the number of keys.
pub(super) async fn check(
    keys: BackupKeys,
    format: Format,
    mut observe: impl FnMut(&CopiedKey),
) -> Result<u64, Failure> {
    let progress = Progress::start(format, "verifying", Unit::Bytes).with_total(keys.bytes_total());
    let checked = keys.check(|batch, bytes_read| {
        progress.counter.set_done(bytes_read);
        for key in batch {
            observe(&key.copied);
        }
    });
    checked.await.map_err(storage_failure)
}

pub(super) fn library_code(library: &SavedLibrary) -> Result<Vec<u8>, Failure> {
    BASE64.decode(&library.code).map_err(|error| {
        Failure::error("The backup cannot be used", format!("invalid function library: {error}"))
    })
}

/// Calls `take` with each key of a backup that is in one of these namespaces. `is_hot` selects only the
/// recently read keys, or only the others. `read` counts all keys of the backup.
pub(crate) async fn each_key(
    storage: &BackupStorage,
    name: &str,
    names: &BTreeMap<NamespaceId, String>,
    is_hot: Option<bool>,
    read: &Counter,
    mut take: impl AsyncFnMut(&str, CopiedKey) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let all = storage.list().await.map_err(storage_failure)?;
    let (_, mut keys) = BackupKeys::open(storage, &all, name).await.map_err(storage_failure)?;
    while let Some(batch) = keys.next().await.map_err(storage_failure)? {
        read.add(batch.len() as u64);
        for key in batch {
            if let Some(namespace) = names.get(&key.copied.key.namespace())
                && is_hot.is_none_or(|is_hot| is_hot == key.is_hot)
            {
                take(namespace, key.copied).await?;
            }
        }
    }
    Ok(())
}
