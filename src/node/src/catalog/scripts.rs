//! The Lua script cache. Scripts are stored in the meta group, so every node can run them even if the node
//! that loaded them fails.
//!
//! Each user may fill only a share of the cache. A user's *ledger* records its usage: a hash in the meta
//! group with the size of each script that the user has loaded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::collection::{Collection, CollectionCall, CollectionCommand};
use quorate_state::command::{Command, Condition, Content, Expiry, Flush, OnCollection, Reply, Set, Txn};

use crate::Requesters;
use crate::catalog::store::MetadataStore;
use crate::limits::{
    SCRIPT_LOAD_ATTEMPTS_MAX, SCRIPTS_BYTES_PER_USER_MAX, SCRIPTS_LOADED_BYTES_MAX, SCRIPTS_LOADED_FOR,
    SCRIPTS_PER_USER_MAX,
};
use crate::metadata::META_GROUP;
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
    /// Lets this node update one ledger at a time, so that its own updates do not conflict with each other.
    loading: tokio::sync::Mutex<()>,
}

impl Scripts {
    pub(crate) fn new(storage: Arc<Storage>, metadata: Arc<MetadataStore>) -> Self {
        Self { storage, metadata, loading: tokio::sync::Mutex::default() }
    }

    /// Returns a script that was loaded on any node.
    ///
    /// # Errors
    /// `bad-request` if `sha` is too long for a key, or `no-leader` if the meta group is unavailable.
    pub async fn get(&self, sha: &str) -> Result<Option<Bytes>> {
        Ok(self.metadata.read_entry(key(sha)?).await?.map(|entry| entry.value))
    }

    /// Stores a script for `SCRIPTS_LOADED_FOR`. It counts towards the share of `user`, unless that ID is
    /// empty, as it is for the user `default`.
    ///
    /// # Errors
    /// `too-large` if the script cache or the user's share is full, or `timeout` if other nodes keep loading
    /// scripts for this user. Neither is applied. Otherwise as for [`MetadataStore::write`].
    pub async fn load(&self, requesters: &Requesters, sha: &str, code: Bytes, user: &str) -> Result<()> {
        let key = key(sha)?;

        // This is the size of the whole meta group in the local replica, so it includes the metadata and
        // may be stale.
        let used = self.storage.replicas.get(META_GROUP).map_or(0, |meta| meta.map().read().stats().bytes);
        if used + code.len() as u64 > SCRIPTS_LOADED_BYTES_MAX {
            let detail = format!(
                "the script cache is full: the limit is {SCRIPTS_LOADED_BYTES_MAX} bytes; free it with SCRIPT FLUSH"
            );
            return Err(Error::not_applied(ErrorKind::TooLarge, detail));
        }

        let content = Content::Octets;
        let condition = Condition::None;
        let expiry = Expiry::AfterMs(Duration::as_millis(&SCRIPTS_LOADED_FOR) as u64);
        let bytes = code.len();
        let set = Command::Set(Set { key, value: code, content, expiry, condition });
        if user.is_empty() {
            return self.metadata.execute(requesters, set).await.map(drop);
        }

        // The transaction is rejected if another node has changed the user's ledger since it was read.
        let _loading = self.loading.lock().await;
        for _ in 0..SCRIPT_LOAD_ATTEMPTS_MAX {
            let mut txn = self.charge(user, sha, bytes).await?;
            txn.commands.push(set.clone());
            if matches!(self.metadata.execute(requesters, Command::Txn(txn)).await?, Reply::Many(_)) {
                return Ok(());
            }
        }

        Err(Error::not_applied(
            ErrorKind::Timeout,
            "other nodes kept loading scripts with this user; try again",
        ))
    }

    /// Returns the transaction that adds a script to a user's ledger, or fails if the user's share is full.
    /// The ledger's field for the script expires when the script does.
    async fn charge(&self, user: &str, sha: &str, bytes: usize) -> Result<Txn> {
        let ledger = key(&format!("user:{user}"))?;
        let entry = self.metadata.read_entry(ledger.clone()).await?;

        // The totals include the script that is being loaded.
        let mut count = 1;
        let mut total = bytes as u64;
        let mut is_new = true;
        if let Some(Content::Collection(Collection::Hash(sizes))) = entry.as_ref().map(|entry| &entry.content)
        {
            is_new = !sizes.contains(sha.as_bytes());
            count += sizes.len();
            total += sizes
                .iter()
                .filter_map(|(_, size)| Some(u64::from_le_bytes(*size.first_chunk()?)))
                .sum::<u64>();
        }

        if is_new && (count > SCRIPTS_PER_USER_MAX || total > SCRIPTS_BYTES_PER_USER_MAX) {
            let detail = format!(
                "this user's share of the script cache is full: the limits are {SCRIPTS_PER_USER_MAX} scripts and \
                 {SCRIPTS_BYTES_PER_USER_MAX} bytes; use EVAL, or free it with SCRIPT FLUSH"
            );
            return Err(Error::not_applied(ErrorKind::TooLarge, detail));
        }

        let unchanged = entry.map_or(Condition::Absent, |entry| Condition::Version(entry.version));
        let watched = if is_new { vec![(ledger.clone(), unchanged)] } else { Vec::new() };
        let ttl_ms = SCRIPTS_LOADED_FOR.as_millis().to_string();
        let size = (bytes as u64).to_le_bytes();

        // These are the arguments of the state machine's `hsetex`: the TTL, a condition, a field, its value.
        let arguments =
            [ttl_ms.as_bytes(), b"always", sha.as_bytes(), &size].map(Bytes::copy_from_slice).to_vec();
        let command = CollectionCommand::find(b"hsetex").expect("the table has this command");
        let add = OnCollection { key: ledger, call: CollectionCall { command, arguments } };
        Ok(Txn::new(watched, vec![Command::OnCollection(add)]))
    }

    /// Deletes all scripts.
    ///
    /// # Errors
    /// As for [`MetadataStore::write`]: after an unknown outcome, the scripts may have been deleted.
    pub async fn flush(&self, requesters: &Requesters) -> Result<()> {
        match self.metadata.execute(requesters, Command::Flush(Flush::all_slots(Some(SCRIPTS)))).await? {
            Reply::Rejected(rejection) => Err(Error::not_applied(ErrorKind::Internal, rejection.to_string())),
            _ => Ok(()),
        }
    }
}
