//! Read-through for the reads of a batch. As for a `GET`, a namespace's *loader* fetches a missing key from
//! the *origin* before the key is read.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_node::{Consistency, IdempotentBatch, LoadedKey, Read, ReadOk, RequestContext, WriteOk};
use quorate_primitives::key::Key;
use quorate_state::command::Reply;

use super::batch::BatchOperation;

/// Executes reads after their missing keys were loaded, and returns the results in order.
pub(super) async fn read(
    node: &ClusterNode,
    keyed: Option<&IdempotentBatch<'_>>,
    reads: Vec<Read>,
    context: RequestContext<'_>,
) -> Vec<Result<ReadOk>> {
    let keys: Vec<Key> = reads.iter().map(|read| read.key.clone()).collect();
    let loads = node.read_through().load(&keys, context).await;

    let mut cache_reads = Vec::with_capacity(reads.len());
    for (read, loaded) in reads.into_iter().zip(&loads) {
        match loaded {
            Ok(LoadedKey::Unchanged) => cache_reads.push(read),
            // A local replica may not have applied the loaded value yet.
            Ok(LoadedKey::Stored | LoadedKey::Uncached(..)) => {
                cache_reads.push(Read::new(read.key, Consistency::Linearizable, read.part));
            }
            Ok(LoadedKey::Bypassed(_)) | Err(_) => {}
        }
    }
    let mut cached = match keyed {
        Some(keyed) => keyed.read(cache_reads).await.into_iter(),
        None => node.read_many(cache_reads, context).await.into_iter(),
    };

    let result = |loaded: Result<LoadedKey>| {
        let loaded = loaded?;
        if let Some(found) = loaded.bypassed() {
            return Ok(found);
        }
        let mut found = cached.next().expect("invariant 39: each read gets its own result")?;
        loaded.complete(&mut found);
        Ok(found)
    };
    loads.into_iter().map(result).collect()
}

/// Loads the keys of the reads in a run whose results are stored. Returns each load by its index in the run.
///
/// The loads precede the whole run, so a key that the run writes before it reads it is left out. Its load
/// could change the result of that write.
pub(super) async fn load_stored(
    node: &ClusterNode,
    run: &[&BatchOperation],
    context: RequestContext<'_>,
) -> BTreeMap<usize, Result<LoadedKey>> {
    let mut written = BTreeSet::new();
    let (mut indexes, mut keys) = (Vec::new(), Vec::new());
    for (index, operation) in run.iter().enumerate() {
        match operation {
            BatchOperation::Write(target, _) => drop(written.insert(&target.key)),
            BatchOperation::Read(_, read) if !written.contains(&read.key) => {
                indexes.push(index);
                keys.push(read.key.clone());
            }
            BatchOperation::Read(..) => {}
        }
    }

    let loads = node.read_through().load(&keys, context).await;
    indexes.into_iter().zip(loads).collect()
}

/// If a stored read has missed, replaces its result by the error of its load, or by the value that the load
/// could not cache. Neither is stored.
pub(super) fn complete_stored(mut written: WriteOk, loaded: Option<Result<LoadedKey>>) -> Result<WriteOk> {
    let (Reply::Found(None), Some(loaded)) = (&written.reply, loaded) else { return Ok(written) };

    if let Some(entry) = loaded?.uncached_entry(written.time_ms) {
        written.reply = Reply::Found(Some(Box::new(entry)));
        written.is_stored = false;
    }
    Ok(written)
}
