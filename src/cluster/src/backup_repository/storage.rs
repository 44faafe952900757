//! The storage backend of backups: a directory or a bucket.

use std::path::PathBuf;

use bytes::Bytes;
use quorate_api::error::Error;
use quorate_node::errors::invalid_value;
use quorate_node::metadata::backup_schedule::BackupSchedule;
use quorate_primitives::redact::{has_credentials, redact_url};
use quorate_state::backup::{BackupFrame, BackupReader};

use super::local::{DirReader, DirWriter};
use super::{BackupHead, BackupResult, BackupStorageError, history, local};

#[cfg(feature = "s3")]
use super::s3::{Bucket, BucketReader, BucketWriter};

const EXTENSION: &str = ".quorate";
/// The part of a file name that marks an incremental backup.
pub(super) const INCREMENTAL: &str = "incremental";
const BUCKET: &str = "s3://";

/// A location in which backups are stored.
#[derive(Debug)]
pub enum BackupStorage {
    /// A local directory.
    Dir(PathBuf),
    /// An S3 or S3-compatible bucket.
    #[cfg(feature = "s3")]
    Bucket(Bucket),
}

/// A backup that was found in storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// The backup's file name.
    pub name: String,
    /// The backup's size in bytes.
    pub bytes: u64,
    /// The backup's header.
    pub head: BackupHead,
}

/// A file that has the extension of a backup, but whose header is invalid or cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedBackup {
    /// The file name.
    pub name: String,
    /// What is wrong with the header, or why it cannot be read.
    pub reason: String,
}

/// A backup that is being written.
pub(super) enum StorageWriter {
    Dir(DirWriter),
    #[cfg(feature = "s3")]
    Bucket(Box<BucketWriter>),
}

/// A backup that is being read.
pub(super) enum StorageReader {
    Dir(DirReader),
    #[cfg(feature = "s3")]
    Bucket(Box<BucketReader>),
}

/// Whether `address` starts like a URL, also an incomplete one such as `s3:bucket`.
fn has_scheme(address: &str) -> bool {
    address.split_once(':').is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

impl BackupStorage {
    /// Opens the storage at `address`: `s3://BUCKET/PATH`, or a directory.
    ///
    /// # Errors
    /// If `address` is a URL with another scheme, this binary was built without S3 support, or the
    /// environment lacks the S3 configuration.
    pub fn new(address: &str) -> BackupResult<Self> {
        if has_credentials(address) {
            return Err(BackupStorageError::Storage(format!(
                "{}: credentials in the URL are not supported; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                redact_url(address)
            )));
        }

        if let Some(path) = address.strip_prefix("file://") {
            return Ok(Self::Dir(path.into()));
        }
        if !has_scheme(address) {
            return Ok(Self::Dir(address.into()));
        }

        // As a relative path, a mistyped URL would give a local backup that the user believes to be off-site.
        if !address.starts_with(BUCKET) {
            return Err(BackupStorageError::Storage(format!(
                "{}: unsupported URL; use s3://BUCKET/PATH or a directory. For a directory with this name, put ./ before it",
                redact_url(address)
            )));
        }

        #[cfg(feature = "s3")]
        return Bucket::new(address).map(Self::Bucket);
        #[cfg(not(feature = "s3"))]
        Err(BackupStorageError::Storage(
            "this binary has no S3 support; for s3://BUCKET/PATH, build with: cargo build --release --features s3".into(),
        ))
    }

    /// Returns all backups, oldest first. Other files are skipped.
    ///
    /// # Errors
    /// If the storage cannot be read.
    pub async fn list(&self) -> BackupResult<Vec<StoredBackup>> {
        let (backups, damaged) = self.list_with_damaged().await?;
        for DamagedBackup { name, reason } in damaged {
            tracing::warn!(name, reason, "skipping a backup that cannot be read");
        }
        Ok(backups)
    }

    /// Returns all backups, oldest first, and the files without a readable header, sorted by name.
    /// Unfinished backups and files with another extension are skipped.
    ///
    /// # Errors
    /// If the files cannot be listed.
    pub async fn list_with_damaged(&self) -> BackupResult<(Vec<StoredBackup>, Vec<DamagedBackup>)> {
        let files = self.files().await?;
        let mut backups = Vec::new();
        let mut damaged = Vec::new();
        for (name, bytes) in files.into_iter().filter(|(name, _)| name.ends_with(EXTENSION)) {
            match self.head(&name).await {
                Ok(head) => backups.push(StoredBackup { name, bytes, head }),
                Err(BackupStorageError::Damaged { name, reason }) => {
                    damaged.push(DamagedBackup { name, reason })
                }
                // The cause may concern only this file, such as its permissions or an archive storage class.
                Err(error) => damaged.push(DamagedBackup { name, reason: error.to_string() }),
            }
        }
        history::sort(&mut backups);
        damaged.sort_by(|left, right| left.name.cmp(&right.name));
        Ok((backups, damaged))
    }

    /// Returns the names and sizes of all files.
    pub(crate) async fn files(&self) -> BackupResult<Vec<(String, u64)>> {
        match self {
            Self::Dir(path) => Ok(local::list(path).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => bucket.list().await,
        }
    }

    /// Writes a small file in the same way as a backup.
    pub(crate) async fn write_test_file(&self, name: &str) -> BackupResult<()> {
        let mut writer = self.writer(name).await?;
        writer.write(Bytes::from_static(b"Quorate tests this location. This file can be deleted.\n")).await?;
        writer.finish().await
    }

    /// Reads a file to its end.
    pub(crate) async fn read_test_file(&self, name: &str) -> BackupResult<()> {
        let mut file = self.open(name).await?;
        while file.next().await?.is_some() {}
        Ok(())
    }

    async fn head(&self, name: &str) -> BackupResult<BackupHead> {
        let mut reader = BackupReader::default();
        let mut file = self.open(name).await?;
        let damaged = |reason: String| BackupStorageError::Damaged { name: name.to_owned(), reason };
        while let Some(chunk) = file.next().await? {
            reader.push(&chunk);
            match reader.next_frame().map_err(|error| damaged(error.to_string()))? {
                Some(BackupFrame::Head(head)) => {
                    return serde_json::from_slice(&head).map_err(|error| damaged(error.to_string()));
                }
                Some(_) => return Err(damaged("the file does not start with a backup header".into())),
                None => {}
            }
        }
        Err(damaged("the file is truncated".into()))
    }

    /// Deletes a backup.
    ///
    /// # Errors
    /// If no backup has that name, or if the backup cannot be deleted.
    pub async fn remove(&self, name: &str) -> BackupResult<()> {
        match self {
            Self::Dir(path) => Ok(local::remove(path, name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => bucket.remove(name).await,
        }
    }

    pub(super) async fn open(&self, name: &str) -> BackupResult<StorageReader> {
        Ok(match self {
            Self::Dir(path) => StorageReader::Dir(DirReader::open(path, name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => StorageReader::Bucket(Box::new(bucket.open(name).await?)),
        })
    }

    /// Starts writing a backup. It is not visible until [`StorageWriter::finish`].
    pub(super) async fn create(&self, head: &BackupHead) -> BackupResult<(String, StorageWriter)> {
        let name = name_of(head);
        let writer = self.writer(&name).await?;
        Ok((name, writer))
    }

    async fn writer(&self, name: &str) -> BackupResult<StorageWriter> {
        Ok(match self {
            Self::Dir(path) => StorageWriter::Dir(DirWriter::create(path, name).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(bucket) => StorageWriter::Bucket(Box::new(bucket.create(name).await?)),
        })
    }
}

fn name_of(head: &BackupHead) -> String {
    let seconds = i64::try_from(head.taken_ms.as_ms() / 1000).unwrap_or_default();
    let time = time::OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let year = time.year();
    let month = u8::from(time.month());
    let day = time.day();
    let (hour, minute, second) = time.to_hms();
    let kind = if head.based_on.is_some() { INCREMENTAL } else { "full" };
    let id = head.id.get(..4).unwrap_or_default();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}-{minute:02}-{second:02}Z-{kind}-{id}{EXTENSION}")
}

impl StorageReader {
    pub(super) async fn next(&mut self) -> BackupResult<Option<Bytes>> {
        match self {
            Self::Dir(file) => Ok(file.next().await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.next().await,
        }
    }
}

impl StorageWriter {
    pub(super) async fn write(&mut self, chunk: Bytes) -> BackupResult<()> {
        match self {
            Self::Dir(file) => Ok(file.write(chunk).await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.write(chunk).await,
        }
    }

    pub(super) async fn finish(self) -> BackupResult<()> {
        match self {
            Self::Dir(file) => Ok(file.finish().await?),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.finish().await,
        }
    }

    pub(super) async fn abort(self) {
        match self {
            Self::Dir(file) => drop(file),
            #[cfg(feature = "s3")]
            Self::Bucket(object) => object.abort().await,
        }
    }
}

/// Validates a schedule and its location.
///
/// # Errors
/// `invalid-value` if an interval is out of range, or the location is invalid or a relative path.
pub(crate) fn check_schedule(schedule: &BackupSchedule) -> Result<(), Error> {
    schedule.check_times().map_err(|error| invalid_value(error.to_string()))?;
    let storage = BackupStorage::new(&schedule.location).map_err(|error| invalid_value(error.to_string()))?;
    // Any node may take the backup, and each has its own working directory.
    if matches!(&storage, BackupStorage::Dir(path) if !path.is_absolute()) {
        let detail = format!("the backup directory must be an absolute path, got {}", schedule.location);
        return Err(invalid_value(detail));
    }
    Ok(())
}
