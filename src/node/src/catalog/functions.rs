//! The Redis function libraries of the cluster. They are one key of the meta group, so every change is
//! atomic.
//!
//! A node keeps a decoded copy, and uses it only after a linearizable read has confirmed its version. That
//! read transfers no code, and concurrent readers share its read index.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::functions::Libraries;
use quorate_primitives::codec::{Decoder, put_value};
use quorate_state::command::{Condition, Content};
use quorate_state::map::ValuePart;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Requesters;
use crate::catalog::store::{MetadataStore, functions_key};
use crate::errors::nothing_written;
use crate::limits::{LIBRARIES_BYTES_MAX, LIBRARIES_MAX, META_CONFLICTS_MAX, META_TIMEOUT};

/// The libraries with the version of their key, which is `None` until the first one is loaded.
#[derive(Clone, Default)]
struct Versioned {
    version: Option<u64>,
    libraries: Arc<Libraries>,
}

/// The function libraries that clients have loaded.
pub struct Functions {
    metadata: Arc<MetadataStore>,
    copy: Mutex<Versioned>,
    /// Lets one caller at a time fetch the libraries, because all callers notice a change at once.
    fetching: Semaphore,
}

impl Functions {
    pub(crate) fn new(metadata: Arc<MetadataStore>) -> Self {
        Self { metadata, copy: Mutex::default(), fetching: Semaphore::new(1) }
    }

    /// Returns the libraries, including every change that any node acknowledged before this call.
    ///
    /// # Errors
    /// If the meta group is unavailable.
    pub async fn read(&self) -> Result<Arc<Libraries>> {
        Ok(self.read_versioned().await.map_err(nothing_written)?.libraries)
    }

    /// Returns this node's copy of the libraries. It is current if [`Self::read`] returns the same `Arc`.
    pub fn unconfirmed(&self) -> Arc<Libraries> {
        self.copy.lock().libraries.clone()
    }

    /// Applies `change` by compare-and-set, and again after a conflict. Nothing is written if `change` fails,
    /// which the inner result reports, or if it leaves the libraries as they are.
    ///
    /// # Errors
    /// If the libraries would exceed their limits, or the write fails.
    pub async fn update<E>(
        &self,
        requesters: &Requesters,
        change: impl Fn(&mut Libraries) -> std::result::Result<(), E>,
    ) -> Result<std::result::Result<(), E>> {
        for _ in 0..META_CONFLICTS_MAX {
            let current = self.read_versioned().await.map_err(nothing_written)?;
            let mut changed = Libraries::clone(&current.libraries);
            if let Err(error) = change(&mut changed) {
                return Ok(Err(error));
            }
            if changed == *current.libraries {
                return Ok(Ok(()));
            }
            let condition = current.version.map_or(Condition::Absent, Condition::Version);
            let encoded = encode(&changed)?;
            if self
                .metadata
                .write_value(requesters, functions_key(), encoded, Content::Octets, condition)
                .await?
            {
                self.metadata.storage.count_library_change();
                return Ok(Ok(()));
            }
        }
        let detail = "too many concurrent changes to the function libraries; try again";
        Err(Error::not_applied(ErrorKind::OperationRunning, detail))
    }

    async fn read_versioned(&self) -> Result<Versioned> {
        let found = self.metadata.read_part(functions_key(), ValuePart::Metadata).await?;
        let Some(version) = found.map(|entry| entry.version) else { return Ok(Versioned::default()) };
        if let Some(copy) = self.copy_since(version) {
            return Ok(copy);
        }
        let timed_out =
            |_| Error::not_applied(ErrorKind::Timeout, "timed out reading the function libraries");
        timeout(META_TIMEOUT, self.fetch(version)).await.map_err(timed_out)?
    }

    /// Returns this node's copy, unless it is older than `version`.
    fn copy_since(&self, version: u64) -> Option<Versioned> {
        let copy = self.copy.lock();
        (copy.version >= Some(version)).then(|| copy.clone())
    }

    async fn fetch(&self, version: u64) -> Result<Versioned> {
        // The semaphore is never closed.
        let _permit = self.fetching.acquire().await;
        if let Some(copy) = self.copy_since(version) {
            return Ok(copy);
        }
        let Some(entry) = self.metadata.read_entry(functions_key()).await? else {
            return Ok(Versioned::default());
        };
        let fetched = Versioned { version: Some(entry.version), libraries: Arc::new(decode(entry.value)?) };
        *self.copy.lock() = fetched.clone();
        Ok(fetched)
    }
}

pub(super) fn decode(encoded: Bytes) -> Result<Libraries> {
    Decoder::new(encoded).value().map_err(|error| {
        Error::not_applied(ErrorKind::Internal, format!("failed to decode the function libraries: {error}"))
    })
}

fn encode(libraries: &Libraries) -> Result<Vec<u8>> {
    let mut encoded = Vec::new();
    put_value(&mut encoded, libraries);
    let count = libraries.all().count();
    let bytes = encoded.len();
    if count > LIBRARIES_MAX || bytes > LIBRARIES_BYTES_MAX {
        let detail = format!(
            "the cluster would have {count} function libraries of {bytes} bytes in total: the limits are \
             {LIBRARIES_MAX} libraries and {LIBRARIES_BYTES_MAX} bytes; remove some with FUNCTION DELETE"
        );
        return Err(Error::not_applied(ErrorKind::TooLarge, detail));
    }
    Ok(encoded)
}
