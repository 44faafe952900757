//! The large values of a slot migration, which are staged in chunks instead of being sent with their keys.
//!
//! The source keeps a copy-on-write clone of each collection that it has sent, and sends only the changes when the key is
//! dirty. A string is sent again as a whole.

use std::collections::BTreeMap;
use std::sync::Weak;

use parking_lot::Mutex;
use quorate_base::chunk_size::chunk_bytes;
use quorate_base::key::Key;
use quorate_base::{blocking, mutant};
use quorate_group::Group;
use quorate_state::chunk::{Value, ValueWriter};
use quorate_state::command::{Content, StageStart};
use quorate_state::map::{CopiedKey, Entry};
use tokio::time::sleep;

use crate::limits::{MIGRATION_MEASURE_INTERVAL, MIGRATION_SHORT_TTL_MS, MIGRATION_STAGED_CHUNKS_MIN};
use crate::storage::MemoryCharge;

/// The large collections that the destination has.
#[derive(Debug, Default)]
pub(super) struct SentCollections(Mutex<BTreeMap<Key, SentCollection>>);

#[derive(Debug)]
struct SentCollection {
    value: Value,
    version: u64,
    /// Whether the destination has the key without its deadline.
    lacks_deadline: bool,
}

impl Drop for SentCollection {
    fn drop(&mut self) {
        // This is the last clone if the key was deleted.
        blocking::free(std::mem::take(&mut self.value));
    }
}

/// Counts what the clones no longer share with the source replica towards the node's memory, until the migration ends.
pub(super) async fn charge_clones(
    sent: Weak<SentCollections>,
    source: Weak<Group>,
    mut charge: MemoryCharge,
) {
    loop {
        sleep(MIGRATION_MEASURE_INTERVAL).await;
        let (Some(sent), Some(source)) = (sent.upgrade(), source.upgrade()) else { return };
        let Ok(bytes) = blocking::run(move || sent.retained_bytes(&source)).await else { return };
        charge.set(bytes);
    }
}

/// Returns whether a key's value must be staged.
pub(super) fn is_large(copied: &CopiedKey) -> bool {
    let bytes = copied.entry.as_ref().map_or(0, Entry::uncompressed_bytes);
    bytes > MIGRATION_STAGED_CHUNKS_MIN * chunk_bytes()
}

impl SentCollections {
    /// Returns the chunks that give the destination this value, and assumes that they arrive.
    ///
    /// `now_ms` is the source's time, or `None` in the cut-over. Before that, a near deadline is removed from the entry.
    /// Otherwise a collection whose TTL is renewed all the time could expire at the destination in every round.
    pub(super) fn send(
        &self,
        key: &Key,
        entry: &mut Entry,
        now_ms: Option<u64>,
    ) -> (StageStart, ValueWriter) {
        let value = Value::of(entry);
        let base = self.0.lock().remove(key);
        if matches!(value.content, Content::Collection(_)) {
            let is_near = |deadline: &mut u64| {
                now_ms.is_some_and(|now_ms| deadline.saturating_sub(now_ms) < MIGRATION_SHORT_TTL_MS)
            };
            let lacks_deadline = entry.deadline.take_if(is_near).is_some();
            let sent = SentCollection { value: value.clone(), version: entry.version, lacks_deadline };
            self.0.lock().insert(key.clone(), sent);
            if let Some(base) = base {
                let value = if mutant!(ForgetCollectionChanges) { base.value.clone() } else { value };
                let start = StageStart::ChangesToKey { key: key.clone(), version: base.version };
                return (start, ValueWriter::changes(&base.value, value, chunk_bytes()));
            }
        }
        (StageStart::Value { bytes: value.stored_bytes() as u64 }, ValueWriter::new(value, chunk_bytes()))
    }

    fn retained_bytes(&self, source: &Group) -> u64 {
        let (keys, values): (Vec<Key>, Vec<Value>) =
            self.0.lock().iter().map(|(key, sent)| (key.clone(), sent.value.clone())).unzip();
        let current = source.map().read().migration_source().copy_keys(keys);
        let mut bytes = 0;
        for (value, copied) in values.iter().zip(&current) {
            let Content::Collection(clone) = &value.content else { continue };
            bytes += match copied.entry.as_ref().map(|entry| &entry.content) {
                Some(Content::Collection(collection)) => clone.retained_bytes(Some(collection)),
                _ => clone.retained_bytes(None),
            };
        }
        bytes as u64
    }

    /// Forgets the keys that are replaced with these small values or removals.
    pub(super) fn forget(&self, keys: &[CopiedKey]) {
        let mut sent = self.0.lock();
        for copied in keys {
            sent.remove(&copied.key);
        }
    }

    /// Returns the keys that the cut-over must send in addition to `changed`, which is sorted by key.
    pub(super) fn lacking_deadlines(&self, changed: &[CopiedKey]) -> Vec<Key> {
        let is_changed = |key: &Key| changed.binary_search_by(|copied| copied.key.cmp(key)).is_ok();
        let sent = self.0.lock();
        let keys = sent.iter().filter(|(key, sent)| sent.lacks_deadline && !is_changed(key));
        keys.map(|(key, _)| key.clone()).collect()
    }
}
