//! Backup storage in an S3 or S3-compatible bucket.

use std::ops::Range;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart};

use super::{BackupResult, BackupStorageError};
use crate::limits::{S3_READ_TIMEOUT, S3_REQUEST_TIMEOUT};

const PARTS_IN_FLIGHT: usize = 4;

/// A bucket, and the path of the backups in it.
#[derive(Debug)]
pub struct Bucket {
    store: AmazonS3,
    path: Path,
}

/// A backup that is being written.
pub(super) struct BucketWriter(WriteMultipart);

/// A backup that is being read.
///
/// `object_store` resumes a response only ten times, and only in the first three minutes of its request. A
/// restore takes longer, so this reader then requests the remaining range.
pub(super) struct BucketReader {
    store: AmazonS3,
    object: ObjectMeta,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    /// The bytes of the object that have not been read yet.
    unread: Range<u64>,
    /// The offset at which `body` began.
    requested_from: u64,
}

impl From<object_store::Error> for BackupStorageError {
    fn from(error: object_store::Error) -> Self {
        // The error may quote AWS_ENDPOINT or a proxy URL, and it is shown in the list of operations.
        Self::Storage(quorate_primitives::redact::redact_urls_in(&error.to_string()))
    }
}

impl Bucket {
    /// Opens the bucket at `s3://BUCKET/PATH`. Region, credentials and endpoint come from the AWS
    /// environment.
    pub(super) fn new(address: &str) -> BackupResult<Self> {
        let mut builder = AmazonS3Builder::from_env().with_url(address);
        // The default timeout of 30 s includes the response's body, so it would interrupt a long restore.
        for (key, timeout) in
            [(ClientConfigKey::Timeout, S3_REQUEST_TIMEOUT), (ClientConfigKey::ReadTimeout, S3_READ_TIMEOUT)]
        {
            builder = builder.with_config(AmazonS3ConfigKey::Client(key), format!("{}s", timeout.as_secs()));
        }
        let store = builder.build()?;
        let path = address.trim_start_matches("s3://").split_once('/').map_or("", |(_, path)| path);
        Ok(Self { store, path: Path::from(path) })
    }

    /// Returns the names and sizes of the objects directly below the path. Deeper ones are other locations.
    pub(super) async fn list(&self) -> BackupResult<Vec<(String, u64)>> {
        let found = self.store.list_with_delimiter(Some(&self.path)).await?;
        let mut files = Vec::new();
        for meta in found.objects {
            files.extend(meta.location.filename().map(|name| (name.to_owned(), meta.size)));
        }
        Ok(files)
    }

    pub(super) async fn remove(&self, name: &str) -> BackupResult<()> {
        Ok(self.store.delete(&self.path.clone().join(name)).await?)
    }

    pub(super) async fn open(&self, name: &str) -> BackupResult<BucketReader> {
        let response = self.store.get(&self.path.clone().join(name)).await?;
        Ok(BucketReader {
            store: self.store.clone(),
            object: response.meta.clone(),
            unread: response.range.clone(),
            requested_from: 0,
            body: response.into_stream(),
        })
    }

    pub(super) async fn create(&self, name: &str) -> BackupResult<BucketWriter> {
        let upload = self.store.put_multipart(&self.path.clone().join(name)).await?;
        Ok(BucketWriter(WriteMultipart::new(upload)))
    }
}

impl BucketReader {
    pub(super) async fn next(&mut self) -> BackupResult<Option<Bytes>> {
        while !self.unread.is_empty() {
            match self.body.next().await {
                Some(Ok(chunk)) => {
                    self.unread.start += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                // A request that has delivered nothing, in spite of its own retries, is the last.
                Some(Err(error)) if self.unread.start == self.requested_from => return Err(error.into()),
                Some(Err(_)) => self.resume().await?,
                None => break,
            }
        }
        Ok(None)
    }

    /// Requests the unread bytes. Fails if the object has been replaced.
    async fn resume(&mut self) -> BackupResult<()> {
        let options =
            GetOptions::new().with_range(Some(self.unread.clone())).with_if_match(self.object.e_tag.clone());
        self.body = self.store.get_opts(&self.object.location, options).await?.into_stream();
        self.requested_from = self.unread.start;
        Ok(())
    }
}

impl BucketWriter {
    pub(super) async fn write(&mut self, chunk: Bytes) -> BackupResult<()> {
        self.0.wait_for_capacity(PARTS_IN_FLIGHT).await?;
        self.0.put(chunk);
        Ok(())
    }

    /// Completes the upload. The object does not exist until then.
    pub(super) async fn finish(self) -> BackupResult<()> {
        self.0.finish().await?;
        Ok(())
    }

    pub(super) async fn abort(self) {
        // Errors are ignored: an incomplete upload never becomes an object, so it cannot be taken for a
        // backup.
        let _ = self.0.abort().await;
    }
}
