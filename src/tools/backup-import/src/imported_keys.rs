//! The *ledger* of an import from a running Redis: the record of the keys that the import has written, of
//! its replication offset, and of its cut-over.
//!
//! The import overwrites and deletes only the keys in its ledger, so the cluster's own keys are safe from a
//! `FLUSHDB`, a full resync or a key of the same name at the source. A key is recorded before it is written
//! and removed after it is deleted, so an import that is killed never forgets one of its keys.
//!
//! The ledger is stored in the cluster, in the namespace `imports`. It consists of a header (`LedgerHead`)
//! and an append-only log of chunks, each of which adds or removes key ids. Compaction writes a new
//! generation of the log, and then switches the header to it. See `docs/design/recovery.md#imports`.

use std::collections::{BTreeMap, BTreeSet};

use hyper::Method;
use quorate_cli_io::api_client::{read_failed, write_failed};
use quorate_cli_io::error::{Exit, Failure};
use quorate_client::{ApiRequest, Client, ClientError, Put};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::psync::ReplicationPosition;
use crate::limits::{IMPORT_LEDGER_CHUNK_BYTES, IMPORT_LEDGER_CHUNK_COST, IMPORT_LEDGER_SLACK};

/// The namespace of the import ledgers, which record the keys that each import wrote.
pub const IMPORTS: &str = "imports";
/// The first byte of a chunk that adds keys, and of one that removes keys. The namespace, a zero byte and the
/// ids follow.
const ADD: u8 = b'+';
const REMOVE: u8 = b'-';

/// A 64-bit hash of a key's name.
pub(crate) type KeyId = u64;

pub(crate) fn key_id(key: &[u8]) -> KeyId {
    let mut id = [0; size_of::<KeyId>()];
    id.copy_from_slice(&Sha256::digest(key)[..size_of::<KeyId>()]);
    KeyId::from_le_bytes(id)
}

/// The stored header of an import ledger, which records the keys that an import wrote.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct LedgerHead {
    /// The generation of the log that is in use. It is part of the keys of the chunks.
    generation: u64,
    /// The offset up to which all changes were imported. `None` if the next run must copy everything.
    offset: Option<ReplicationPosition>,
    /// The only database that the offset is valid for, if the URL named one.
    database: Option<u32>,
    /// The names of the function libraries that the import has written.
    libraries: BTreeSet<String>,
    /// The namespaces whose cut-over has succeeded.
    #[serde(default)]
    cut_over: BTreeSet<String>,
}

/// The record, stored in the cluster, of the keys imported from one source.
pub(crate) struct ImportLedger {
    client: Client,
    /// The start of all of the ledger's own keys in the namespace `imports`.
    prefix: String,
    head: LedgerHead,
    /// The imported keys, by namespace.
    keys: BTreeMap<String, BTreeSet<KeyId>>,
    /// The number of chunks in the current generation of the log.
    chunks: usize,
    /// The number of ids in those chunks, whether added or removed.
    logged_ids: usize,
    chunk_bytes_max: usize,
}

impl ImportLedger {
    /// Loads the ledger with this name. It is empty if there is none.
    pub(crate) async fn load(client: &Client, name: &str) -> Result<Self, Failure> {
        let mut ledger = Self {
            client: client.namespace(IMPORTS),
            prefix: format!("{name}/"),
            head: LedgerHead::default(),
            keys: BTreeMap::new(),
            chunks: 0,
            logged_ids: 0,
            chunk_bytes_max: IMPORT_LEDGER_CHUNK_BYTES,
        };
        let head = match ledger.client.get(ledger.head_key()).await {
            Err(ClientError::Rejected(problem)) if problem.kind() == "unknown-namespace" => None,
            head => head.map_err(read_failed)?,
        };
        let Some(head) = head else { return Ok(ledger) };
        ledger.head = head.value.json().map_err(|_| damaged(&ledger.head_key()))?;
        loop {
            let key = ledger.chunk_key(ledger.head.generation, ledger.chunks);
            let Some(chunk) = ledger.client.get(&key).await.map_err(read_failed)? else { return Ok(ledger) };
            ledger.replay(chunk.value.bytes()).ok_or_else(|| damaged(&key))?;
        }
    }

    /// Creates the ledger's namespace if necessary, and stores its header. Must be called before the first
    /// change.
    pub(crate) async fn open_for_writing(&mut self, value_bytes_max: usize) -> Result<(), Failure> {
        self.chunk_bytes_max = IMPORT_LEDGER_CHUNK_BYTES.min(value_bytes_max);
        // If a chunk were evicted, the import could no longer update the keys that it records.
        let settings = json!({ "eviction": "none" });
        let create =
            ApiRequest::new(Method::PUT, format!("/v1/namespaces/{IMPORTS}")).json(&settings).idempotent();
        self.client.call(&create).await.map_err(write_failed)?;
        self.store_head().await
    }

    /// Returns the offset from which an import of this database, or of all databases, can resume.
    pub(crate) fn offset(&self, database: Option<u32>) -> Option<ReplicationPosition> {
        self.head.offset.clone().filter(|_| self.head.database == database)
    }

    /// Stores the replication offset to resume from. `None` makes the next import copy everything.
    pub(crate) async fn save_offset(
        &mut self,
        offset: Option<ReplicationPosition>,
        database: Option<u32>,
    ) -> Result<(), Failure> {
        (self.head.offset, self.head.database) = (offset, database);
        self.store_head().await
    }

    pub(crate) fn libraries(&self) -> &BTreeSet<String> {
        &self.head.libraries
    }

    pub(crate) async fn save_libraries(&mut self, names: BTreeSet<String>) -> Result<(), Failure> {
        self.head.libraries = names;
        self.store_head().await
    }

    pub(crate) fn contains(&self, namespace: &str, id: KeyId) -> bool {
        self.keys.get(namespace).is_some_and(|ids| ids.contains(&id))
    }

    pub(crate) fn count(&self, namespace: &str) -> u64 {
        self.keys.get(namespace).map_or(0, |ids| ids.len() as u64)
    }

    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &String> {
        self.keys.keys()
    }

    /// Records keys that are about to be written.
    pub(crate) async fn add(&mut self, namespace: &str, ids: &[KeyId]) -> Result<(), Failure> {
        self.append(ADD, namespace, ids).await
    }

    /// Removes deleted keys from the ledger of imported keys.
    pub(crate) async fn remove(&mut self, namespace: &str, ids: &[KeyId]) -> Result<(), Failure> {
        self.append(REMOVE, namespace, ids).await
    }

    pub(crate) async fn retain(
        &mut self,
        namespace: &str,
        retained: &BTreeSet<KeyId>,
    ) -> Result<(), Failure> {
        let Some(ids) = self.keys.get(namespace) else { return Ok(()) };
        let removed: Vec<KeyId> = ids.difference(retained).copied().collect();
        self.remove(namespace, &removed).await
    }

    /// Records the cut-over of these namespaces, and stops tracking their keys and the libraries as imported.
    /// One write of the header does both.
    pub(crate) async fn record_cut_over(&mut self, namespaces: BTreeSet<String>) -> Result<(), Failure> {
        self.head.offset = None;
        self.head.libraries.clear();
        self.keys.retain(|namespace, _| !namespaces.contains(namespace));
        self.head.cut_over.extend(namespaces);
        self.compact().await
    }

    pub(crate) fn cut_over_namespaces(&self) -> &BTreeSet<String> {
        &self.head.cut_over
    }

    /// Begins another migration into these namespaces. [`Self::open_for_writing`] stores that.
    pub(crate) fn forget_cut_over(&mut self, namespaces: &BTreeSet<String>) {
        self.head.cut_over.retain(|namespace| !namespaces.contains(namespace));
    }

    /// Returns whether the ledger records neither a key nor a cut-over.
    pub(crate) fn is_unused(&self) -> bool {
        self.keys.is_empty() && self.head.cut_over.is_empty()
    }

    async fn append(&mut self, operation: u8, namespace: &str, ids: &[KeyId]) -> Result<(), Failure> {
        for chunk in encode(operation, namespace, ids, self.chunk_bytes_max) {
            self.store_chunk(self.head.generation, self.chunks, chunk.clone()).await?;
            self.replay(&chunk).ok_or_else(|| damaged(&self.prefix))?;
        }

        // Compact once loading the log costs over twice as much as loading a compacted one would, plus some
        // slack. The cost is measured in key ids.
        let live_ids: usize = self.keys.values().map(BTreeSet::len).sum();
        let live_chunks = live_ids * size_of::<KeyId>() / self.chunk_bytes_max + self.keys.len();
        let cost = |ids: usize, chunks: usize| ids + chunks * IMPORT_LEDGER_CHUNK_COST;
        if cost(self.logged_ids, self.chunks) > 2 * cost(live_ids, live_chunks) + IMPORT_LEDGER_SLACK {
            self.compact().await?;
        }
        Ok(())
    }

    /// Applies a stored chunk of added or removed key ids. Returns `None` if it is malformed.
    fn replay(&mut self, chunk: &[u8]) -> Option<()> {
        let (&operation, rest) = chunk.split_first()?;
        let (namespace, ids) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
        let namespace = std::str::from_utf8(namespace).ok()?;
        let (ids, []) = ids[1..].as_chunks() else { return None };
        let known = self.keys.entry(namespace.to_owned()).or_default();
        for id in ids {
            match operation {
                ADD => known.insert(KeyId::from_le_bytes(*id)),
                REMOVE => known.remove(&KeyId::from_le_bytes(*id)),
                _ => return None,
            };
        }
        if known.is_empty() {
            self.keys.remove(namespace);
        }
        self.chunks += 1;
        self.logged_ids += ids.len();
        Some(())
    }

    async fn compact(&mut self) -> Result<(), Failure> {
        let old = self.head.generation;
        let new = self.head.generation + 1;
        // An interrupted ledger compaction may have left chunks of the new generation.
        self.delete_generation(new).await?;
        let mut chunks = 0;
        let mut logged_ids = 0;
        for (namespace, ids) in &self.keys {
            let ids: Vec<KeyId> = ids.iter().copied().collect();
            for chunk in encode(ADD, namespace, &ids, self.chunk_bytes_max) {
                self.store_chunk(new, chunks, chunk).await?;
                chunks += 1;
            }
            logged_ids += ids.len();
        }
        (self.head.generation, self.chunks, self.logged_ids) = (new, chunks, logged_ids);
        self.store_head().await?;
        self.delete_generation(old).await
    }

    async fn delete_generation(&self, generation: u64) -> Result<(), Failure> {
        self.client.invalidate_prefix(&format!("{}{generation}/", self.prefix)).await.map_err(write_failed)
    }

    async fn store_head(&self) -> Result<(), Failure> {
        let put = Put::json(&self.head).map_err(|_| damaged(&self.head_key()))?;
        self.client.put(self.head_key(), put).await.map(drop).map_err(write_failed)
    }

    async fn store_chunk(&self, generation: u64, index: usize, chunk: Vec<u8>) -> Result<(), Failure> {
        match self.client.put(self.chunk_key(generation, index), Put::new(chunk).if_absent()).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_version_mismatch() => {
                let detail = "two imports of the same Redis must not run concurrently";
                Err(Failure::new(Exit::Conflict, "Another import is running", detail)
                    .hint("stop the other import, then run the same command again"))
            }
            Err(error) => Err(write_failed(error)),
        }
    }

    fn head_key(&self) -> String {
        format!("{}head", self.prefix)
    }

    fn chunk_key(&self, generation: u64, index: usize) -> String {
        format!("{}{generation}/{index}", self.prefix)
    }
}

/// Encodes ids as chunks of at most `bytes_max` bytes.
fn encode(operation: u8, namespace: &str, ids: &[KeyId], bytes_max: usize) -> Vec<Vec<u8>> {
    let header = [&[operation][..], namespace.as_bytes(), &[0]].concat();
    let ids_per_chunk = (bytes_max.saturating_sub(header.len()) / size_of::<KeyId>()).max(1);
    let mut chunks = Vec::new();
    for batch in ids.chunks(ids_per_chunk) {
        let mut chunk = header.clone();
        for id in batch {
            chunk.extend(id.to_le_bytes());
        }
        chunks.push(chunk);
    }
    chunks
}

fn damaged(key: &str) -> Failure {
    let detail = format!("the key {key} in the namespace {IMPORTS} is malformed");
    Failure::error("The record of an earlier import cannot be read", detail)
        .hint(format!("delete the namespace {IMPORTS}, then run the same command with --replace"))
}
