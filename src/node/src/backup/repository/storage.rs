//! Where backups are kept: a folder or a bucket.

use std::path::PathBuf;

use bytes::Bytes;
use quorate_state::backup::{BackupFrame, BackupReader};

#[cfg(feature = "s3")]
use super::s3::{Bucket, BucketReader, BucketWriter};
use super::local;
use super::local::{FolderReader, FolderWriter};
use super::{BackupFailure, BackupHead, BackupResult};
use quorate_util::redact::{has_credentials, redact_url};

/// The ending of a backup's name.
const ENDING: &str = ".quorate";
/// The scheme of a bucket's address.
const BUCKET: &str = "s3://";

/// A place for backups.
#[derive(Debug)]
pub enum BackupPlace {
    /// A folder.
    Folder(PathBuf),
    /// A bucket.
    #[cfg(feature = "s3")]
    Bucket(Bucket),
}

/// A backup in a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// Its name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// What it says of itself.
    pub head: BackupHead,
}

/// A backup that is being written.
pub(super) enum PlaceWriter {
    Folder(FolderWriter),
    #[cfg(feature = "s3")]
    Bucket(Box<BucketWriter>),
}

/// A backup that is being read.
pub(super) enum PlaceReader {
    Folder(FolderReader),
    #[cfg(feature = "s3")]
    Bucket(BucketReader),
}

impl BackupPlace {
    /// Finds a place by its address: `s3://BUCKET/PATH`, or a folder.
    ///
    /// # Errors
    /// If this program cannot use buckets, or if the environment does not say how.
    pub fn new(address: &str) -> BackupResult<Self> {
        if has_credentials(address) {
            return Err(BackupFailure::Place(format!(
                "{}: credentials in the URL are not supported; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                redact_url(address)
            )));
        }
        if !address.starts_with(BUCKET) {
            return Ok(Self::Folder(address.strip_prefix("file://").unwrap_or(address).into()));
        }
        #[cfg(feature = "s3")]
        return Bucket::new(address).map(Self::Bucket);
        #[cfg(not(feature = "s3"))]
        Err(BackupFailure::Place(
            "for s3://BUCKET/PATH, build with: cargo build --release --features s3".into(),
        ))
    }

    /// Returns all backups, the oldest first. Files that are none are left out.
    ///
    /// # Errors
    /// If the place cannot be read.
    pub async fn list(&self) -> BackupResult<Vec<StoredBackup>> {
        let files = match self {
            Self::Folder(path) => local::list(path).await?,
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => bucket.list().await?,
        };
        let mut backups = Vec::new();
        for (name, bytes) in files.into_iter().filter(|(name, _)| name.ends_with(ENDING)) {
            match self.head(&name).await {
                Ok(head) => backups.push(StoredBackup { name, bytes, head }),
                Err(BackupFailure::Damaged { name, why }) => tracing::warn!(name, why, "this is no backup"),
                Err(error) => return Err(error),
            }
        }
        backups.sort_by_key(|backup| backup.head.taken_ms);
        Ok(backups)
    }

    async fn head(&self, name: &str) -> BackupResult<BackupHead> {
        let (mut reader, mut file) = (BackupReader::default(), self.open(name).await?);
        let damaged = |why: String| BackupFailure::Damaged { name: name.to_owned(), why };
        while let Some(piece) = file.next().await? {
            reader.push(&piece);
            match reader.next_frame().map_err(|error| damaged(error.to_string()))? {
                Some(BackupFrame::Head(head)) => {
                    return serde_json::from_slice(&head).map_err(|error| damaged(error.to_string()));
                }
                Some(_) => return Err(damaged("it does not begin as a backup".into())),
                None => {}
            }
        }
        Err(damaged("it ends too early".into()))
    }

    /// Deletes a backup.
    ///
    /// # Errors
    /// If there is none of that name, or if it cannot be deleted.
    pub async fn remove(&self, name: &str) -> BackupResult<()> {
        match self {
            Self::Folder(path) => Ok(local::remove(path, name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => bucket.remove(name).await,
        }
    }

    pub(super) async fn open(&self, name: &str) -> BackupResult<PlaceReader> {
        Ok(match self {
            Self::Folder(path) => PlaceReader::Folder(FolderReader::open(path, name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => PlaceReader::Bucket(bucket.open(name).await?),
        })
    }

    /// Begins a backup. Nobody sees it before [`PlaceWriter::finish`].
    pub(super) async fn create(&self, head: &BackupHead) -> BackupResult<(String, PlaceWriter)> {
        let name = name_of(head);
        let writer = match self {
            Self::Folder(path) => PlaceWriter::Folder(FolderWriter::create(path, &name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => PlaceWriter::Bucket(Box::new(bucket.create(&name).await?)),
        };
        Ok((name, writer))
    }
}

/// Returns a name that says when the backup was taken, and whether it is whole.
fn name_of(head: &BackupHead) -> String {
    let seconds = i64::try_from(head.taken_ms / 1000).unwrap_or_default();
    let time = time::OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.to_hms();
    let (kind, id) =
        (if head.based_on.is_some() { "part" } else { "whole" }, head.id.get(..4).unwrap_or_default());
    format!("{year:04}-{month:02}-{day:02}T{hour:02}-{minute:02}-{second:02}Z-{kind}-{id}{ENDING}")
}

impl PlaceReader {
    /// Returns the next piece, or `None` at the end.
    pub(super) async fn next(&mut self) -> BackupResult<Option<Bytes>> {
        match self {
            Self::Folder(file) => Ok(file.next().await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.next().await,
        }
    }
}

impl PlaceWriter {
    pub(super) async fn write(&mut self, piece: Bytes) -> BackupResult<()> {
        match self {
            Self::Folder(file) => Ok(file.write(piece).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.write(piece).await,
        }
    }

    pub(super) async fn finish(self) -> BackupResult<()> {
        match self {
            Self::Folder(file) => Ok(file.finish().await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.finish().await,
        }
    }

    /// Gives the backup up. Nothing of it stays.
    pub(super) async fn abort(self) {
        match self {
            Self::Folder(file) => drop(file),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.abort().await,
        }
    }
}
