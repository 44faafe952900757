//! Writes the stream of a cluster to a place, and removes backups that are too old.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use quorate_state::backup::{BackupFrame, BackupReader};

use super::storage::PlaceWriter;
use super::{BackupEnd, BackupFailure, BackupHead, BackupPlace, BackupResult, StoredBackup};
use quorate_common::error::Error;

/// A backup that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedBackup {
    /// Its name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// The number of all keys, with those that the backup before it has.
    pub keys: u64,
    /// What it says of itself.
    pub head: BackupHead,
}

/// Writes a backup as it comes from a cluster. Nothing stays of one that does not come to its end.
///
/// # Errors
/// If the stream breaks off, or if the place takes no more.
pub async fn save(
    place: &BackupPlace,
    mut stream: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
) -> BackupResult<SavedBackup> {
    let (mut reader, mut writing) = (BackupReader::default(), None);
    let saved = copy(place, &mut stream, &mut reader, &mut writing).await;
    let Some((name, writer)) = writing else { return Err(saved.err().unwrap_or_else(broken_off)) };
    match saved {
        Ok((head, end, bytes)) => {
            writer.finish().await?;
            Ok(SavedBackup { name, bytes, keys: end.keys, head })
        }
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    }
}

async fn copy(
    place: &BackupPlace,
    stream: &mut (impl Stream<Item = std::io::Result<Bytes>> + Unpin),
    reader: &mut BackupReader,
    writing: &mut Option<(String, PlaceWriter)>,
) -> BackupResult<(BackupHead, BackupEnd, u64)> {
    let damaged =
        |error: &dyn std::fmt::Display| BackupFailure::Cluster(format!("the answer makes no sense: {error}"));
    let (mut head, mut end, mut bytes, mut before) = (None, None, 0, Vec::new());
    while let Some(piece) = stream.next().await {
        let piece = piece.map_err(|error| BackupFailure::Cluster(error.to_string()))?;
        reader.push(&piece);
        while let Some(frame) = reader.next_frame().map_err(|error| damaged(&error))? {
            match frame {
                BackupFrame::Head(text) => {
                    let known: BackupHead = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
                    *writing = Some(place.create(&known).await?);
                    head = Some(known);
                }
                BackupFrame::Page(_) => {}
                BackupFrame::End(text) => {
                    end = Some(serde_json::from_slice(&text).map_err(|error| damaged(&error))?);
                }
                BackupFrame::Failure(text) => {
                    let error: Error = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
                    return Err(BackupFailure::Cluster(error.detail));
                }
            }
        }
        bytes += piece.len() as u64;
        before.push(piece);
        if let Some((_, writer)) = writing {
            for piece in before.drain(..) {
                writer.write(piece).await?;
            }
        }
    }
    head.zip(end).map(|(head, end)| (head, end, bytes)).ok_or_else(broken_off)
}

fn broken_off() -> BackupFailure {
    BackupFailure::Cluster("the backup broke off".into())
}

/// Returns the backups that are no longer needed at `now_ms`: a whole one goes with those that are based on it, once all of them are
/// older than `keep`. The last whole one stays, and so do backups of other clusters.
pub fn expired<'a>(
    backups: &'a [StoredBackup],
    cluster_id: &str,
    keep: Duration,
    now_ms: u64,
) -> Vec<&'a StoredBackup> {
    let own = || backups.iter().filter(|backup| backup.head.cluster_id == cluster_id);
    let whole_of = |backup: &StoredBackup| backup.head.based_on.clone().unwrap_or(backup.head.id.clone());
    let newest = own().rfind(|backup| backup.head.based_on.is_none()).map(|backup| &backup.head.id);
    let is_recent =
        |backup: &StoredBackup| u128::from(now_ms.saturating_sub(backup.head.taken_ms)) < keep.as_millis();
    let is_needed = |whole: &String| {
        Some(whole) == newest || own().any(|backup| whole_of(backup) == *whole && is_recent(backup))
    };
    own().filter(|backup| !is_needed(&whole_of(backup))).collect()
}
