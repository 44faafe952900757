//! Writes a cluster's backup stream to storage.

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use quorate_api::error::Error;
use quorate_state::backup::{BackupFrame, BackupReader};

use super::storage::StorageWriter;
use super::{BackupEnd, BackupHead, BackupResult, BackupStorage, BackupStorageError};

/// A backup that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedBackup {
    /// The backup's file name.
    pub name: String,
    /// The backup's size in bytes.
    pub bytes: u64,
    /// The total number of keys, including the unchanged ones in the base backup.
    pub keys: u64,
    /// The backup's header.
    pub head: BackupHead,
}

/// Writes a backup stream to storage. An incomplete backup is discarded.
///
/// # Errors
/// If the stream is interrupted, or writing to the storage fails.
pub async fn save(
    storage: &BackupStorage,
    stream: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
) -> BackupResult<SavedBackup> {
    save_observed(storage, stream, |_| ()).await
}

/// Like [`save`], and calls `observe` with each frame as it arrives.
///
/// # Errors
/// If the stream is interrupted, or writing to the storage fails.
pub async fn save_observed(
    storage: &BackupStorage,
    mut stream: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
    observe: impl FnMut(&BackupFrame),
) -> BackupResult<SavedBackup> {
    let mut reader = BackupReader::default();
    let mut writing = None;
    let saved = copy(storage, &mut stream, &mut reader, &mut writing, observe).await;
    let Some((name, writer)) = writing else { return Err(saved.err().unwrap_or_else(interrupted)) };
    match saved {
        Ok(CompleteStream { head, end, bytes }) => {
            writer.finish().await?;
            Ok(SavedBackup { name, bytes, keys: end.keys, head })
        }
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    }
}

/// A backup stream that was read to its end.
struct CompleteStream {
    head: BackupHead,
    end: BackupEnd,
    bytes: u64,
}

async fn copy(
    storage: &BackupStorage,
    stream: &mut (impl Stream<Item = std::io::Result<Bytes>> + Unpin),
    reader: &mut BackupReader,
    writing: &mut Option<(String, StorageWriter)>,
    mut observe: impl FnMut(&BackupFrame),
) -> BackupResult<CompleteStream> {
    let damaged =
        |error: &dyn std::fmt::Display| BackupStorageError::Cluster(format!("invalid response: {error}"));
    let mut head = None;
    let mut end = None;
    let mut bytes = 0;
    let mut before = Vec::new();

    while let Some(chunk) = stream.next().await {
        let chunk = chunk.map_err(|error| BackupStorageError::Cluster(error.to_string()))?;
        reader.push(&chunk);
        while let Some(frame) = reader.next_frame().map_err(|error| damaged(&error))? {
            observe(&frame);
            match frame {
                BackupFrame::Head(text) => {
                    let known: BackupHead = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
                    *writing = Some(storage.create(&known).await?);
                    head = Some(known);
                }
                BackupFrame::Page(_) => {}
                BackupFrame::End(text) => {
                    end = Some(serde_json::from_slice(&text).map_err(|error| damaged(&error))?);
                }
                BackupFrame::Failure(text) => {
                    let error: Error = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
                    return Err(BackupStorageError::Cluster(error.detail));
                }
            }
        }

        // The file is created only when the header has arrived, so earlier chunks are buffered until then.
        bytes += chunk.len() as u64;
        before.push(chunk);
        if let Some((_, writer)) = writing {
            for chunk in before.drain(..) {
                writer.write(chunk).await?;
            }
        }
    }

    head.zip(end).map(|(head, end)| CompleteStream { head, end, bytes }).ok_or_else(interrupted)
}

fn interrupted() -> BackupStorageError {
    BackupStorageError::Cluster("the backup stream was interrupted".into())
}
