//! The Lua script cache. Scripts are stored in the meta group, so every node can run them even if the node
//! that loaded them fails.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_state::command::{Command, Condition, Content, Expiry, Flush, Reply, Set};

use crate::Cluster;
use crate::cluster::META_GROUP;
use crate::limits::{SCRIPTS_LOADED_BYTES_MAX, SCRIPTS_LOADED_FOR};

/// The namespace of the scripts in the meta group. Clients cannot reach it.
const SCRIPTS: NamespaceId = NamespaceId::MAX - 1;

fn key(sha: &str) -> Result<Key> {
    Key::new(SCRIPTS, sha.as_bytes())
        .map_err(|error| Error::not_applied(ErrorKind::BadRequest, error.to_string()))
}

impl Cluster {
    /// Returns a script that was loaded on any node.
    pub(crate) async fn script(&self, sha: &str) -> Result<Option<Bytes>> {
        Ok(self.read_meta_entry(key(sha)?).await?.map(|entry| entry.value))
    }

    /// Stores a script for `SCRIPTS_LOADED_FOR`.
    pub(crate) async fn load_script(&self, sha: &str, code: Bytes) -> Result<()> {
        let key = key(sha)?;
        let used = self.storage.replicas.get(META_GROUP).map_or(0, |meta| meta.map().read().stats().bytes);
        if used + code.len() as u64 > SCRIPTS_LOADED_BYTES_MAX {
            let detail = "the script cache is full; free it with SCRIPT FLUSH";
            return Err(Error::not_applied(ErrorKind::TooLarge, detail));
        }
        let (content, condition) = (Content::Octets, Condition::None);
        let expiry = Expiry::AfterMs(Duration::as_millis(&SCRIPTS_LOADED_FOR) as u64);
        self.write_meta(Command::Set(Set { key, value: code, content, expiry, condition })).await.map(drop)
    }

    /// Deletes all scripts.
    pub(crate) async fn flush_scripts(&self) -> Result<()> {
        match self.write_meta(Command::Flush(Flush::all_slots(Some(SCRIPTS)))).await? {
            Reply::Rejected(rejection) => Err(Error::not_applied(ErrorKind::Internal, rejection.to_string())),
            _ => Ok(()),
        }
    }
}
