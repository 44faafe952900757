//! `quorate backup create`.

use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper::Method;
use quorate_api::types::ClusterView;
use quorate_cli_io::api_client::{CliRequest, read_failed};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, warn};
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_cli_io::text_format::{format_bytes, plural};
use quorate_client::{ApiRequest, Client};
use quorate_cluster::backup_repository::{
    BackupHead, BackupStorage, SavedBackup, StoredBackup, save_observed,
};
use quorate_primitives::time::GroupTime;
use quorate_state::backup::{BackupFrame, count_keys};
use serde_json::json;
use tokio::time::Instant;

use super::storage_failure;
use super::stored::warn_about_damaged;

pub(super) async fn create(
    mut session: ApiSession,
    storage: &BackupStorage,
    incremental: bool,
) -> Result<(), Failure> {
    let started = Instant::now();
    let since = if incremental {
        let cluster: ClusterView = session.client.call(CliRequest::get("/v1/cluster")).await?.read()?;
        let (all, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
        warn_about_damaged(&damaged);
        storage.base_for_increment(all, &cluster.cluster_id, GroupTime::ZERO).await.unwrap_or_else(|error| {
            warn(&format!("the last full backup cannot be used: {error}"));
            None
        })
    } else {
        None
    };
    if incremental && since.is_none() {
        warn("There is no usable full backup of this cluster, so this one is a full backup.");
    }
    let saved = take_backup(&session.client.inner(), storage, since, session.output.format).await?;
    if saved.head.refused_base.is_some() {
        warn(
            "The cluster cannot prove that it continues the last full backup, as after a rollback of its data, so \
             this one is a full backup.",
        );
    }

    let summary = json!({ "name": saved.name, "bytes": saved.bytes, "keys": saved.keys, "taken_ms": saved.head.taken_ms });
    let took = started.elapsed().as_secs_f64();
    let keys = plural(saved.keys, "key");
    let size = format_bytes(saved.bytes);
    Ok(session.output.result(&format!("{}: {keys}, {size}, in {took:.1} s", saved.name), &summary)?)
}

/// Takes a backup, which is incremental if `since` names a full backup.
pub(crate) async fn take_backup(
    client: &Client,
    storage: &BackupStorage,
    since: Option<StoredBackup>,
    format: Format,
) -> Result<SavedBackup, Failure> {
    let progress = Progress::start(format, "copying", Unit::Keys);
    let mut request = ApiRequest::new(Method::POST, "/v1/backup").idempotent();
    if let Some(since) = since {
        // The cluster does not need the libraries, and they could exceed the size limit of a request.
        request = request.json(&json!(BackupHead { libraries: Vec::new(), ..since.head }));
    }
    let response = client.open(&request).await.map_err(read_failed)?;
    let observe = |frame: &BackupFrame| count_frame(&progress.counter, frame);
    save_observed(storage, response.into_data_stream().boxed(), observe).await.map_err(storage_failure)
}

/// Counts the keys of a backup stream. A frame that cannot be decoded is not counted; `verify` reports it.
fn count_frame(counter: &Counter, frame: &BackupFrame) {
    match frame {
        BackupFrame::Head(text) => {
            counter.set_total(serde_json::from_slice::<BackupHead>(text).map_or(0, |head| head.stored_keys));
        }
        BackupFrame::Page(page) => counter.add(count_keys(page).unwrap_or_default()),
        BackupFrame::End(_) | BackupFrame::Failure(_) => {}
    }
}
