//! The Lua script cache. Scripts are stored in the meta group, so every node can run them even if the node
//! that loaded them fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_state::command::{Command, Condition, Content, Expiry, Flush, Reply, Set};

use crate::limits::{SCRIPTS_LOADED_BYTES_MAX, SCRIPTS_LOADED_FOR};
use crate::metadata::META_GROUP;
use crate::metadata::store::MetadataStore;
use crate::storage::Storage;

/// The namespace of the scripts in the meta group. Clients cannot reach it.
const SCRIPTS: NamespaceId = NamespaceId::MAX - 1;

fn key(sha: &str) -> Result<Key> {
    Key::new(SCRIPTS, sha.as_bytes())
        .map_err(|error| Error::not_applied(ErrorKind::BadRequest, error.to_string()))
}

/// The Lua scripts that clients have loaded.
pub struct Scripts {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
}

impl Scripts {
    pub(crate) fn new(storage: Arc<Storage>, metadata: Arc<MetadataStore>) -> Self {
        Self { storage, metadata }
    }

    /// Returns a script that was loaded on any node.
    pub async fn get(&self, sha: &str) -> Result<Option<Bytes>> {
        Ok(self.metadata.read_entry(key(sha)?).await?.map(|entry| entry.value))
    }

    /// Stores a script for `SCRIPTS_LOADED_FOR`.
    pub async fn load(&self, sha: &str, code: Bytes) -> Result<()> {
        let key = key(sha)?;
        let used = self.storage.replicas.get(META_GROUP).map_or(0, |meta| meta.map().read().stats().bytes);
        if used + code.len() as u64 > SCRIPTS_LOADED_BYTES_MAX {
            let detail = format!(
                "the script cache is full: the limit is {SCRIPTS_LOADED_BYTES_MAX} bytes; free it with SCRIPT FLUSH"
            );
            return Err(Error::not_applied(ErrorKind::TooLarge, detail));
        }
        let (content, condition) = (Content::Octets, Condition::None);
        let expiry = Expiry::AfterMs(Duration::as_millis(&SCRIPTS_LOADED_FOR) as u64);
        self.metadata
            .execute(Command::Set(Set { key, value: code, content, expiry, condition }))
            .await
            .map(drop)
    }

    /// Deletes all scripts.
    pub async fn flush(&self) -> Result<()> {
        match self.metadata.execute(Command::Flush(Flush::all_slots(Some(SCRIPTS)))).await? {
            Reply::Rejected(rejection) => Err(Error::not_applied(ErrorKind::Internal, rejection.to_string())),
            _ => Ok(()),
        }
    }
}
