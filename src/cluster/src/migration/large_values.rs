//! The large values of a slot migration. They are *staged*, which means uploaded to the destination in
//! chunks, instead of being sent with their keys.
//!
//! The source keeps a copy-on-write clone of each large collection that it has sent. If a client changes
//! the collection during the migration, only the differences from the clone are sent. A changed string is
//! sent again as a whole. The last changes are sent in the *cut-over*, once the source has stopped serving
//! the slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::storage::{Frozen, FrozenView, FrozenViews, Purpose, Storage};
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, mutant};
use quorate_state::chunk::{Value, ValueWriter};
use quorate_state::command::{Content, StageStart};
use quorate_state::map::{CopiedKey, Entry};

use crate::limits::{MIGRATION_SHORT_TTL_MS, MIGRATION_STAGED_CHUNKS_MIN};

/// The large collections that the destination has.
pub(super) struct SentCollections {
    storage: Arc<Storage>,
    source: GroupId,
    sent: Mutex<BTreeMap<Key, SentCollection>>,
}

struct SentCollection {
    /// The ID under which `storage.views`, the node's registry of copy-on-write views, keeps the clone.
    view: u64,
    /// The key's version when it was sent.
    version: u64,
    /// Whether the destination has the key without its expiry time.
    lacks_expiry_time: bool,
}

impl Drop for SentCollections {
    fn drop(&mut self) {
        for sent in self.sent.get_mut().values() {
            self.storage.views.remove(sent.view);
        }
    }
}

/// Returns whether a key's value must be staged.
pub(super) fn is_large(copied: &CopiedKey) -> bool {
    let bytes = copied.entry.as_ref().map_or(0, Entry::uncompressed_bytes);
    bytes > MIGRATION_STAGED_CHUNKS_MIN * chunk_bytes()
}

impl SentCollections {
    pub(super) fn new(storage: Arc<Storage>, source: GroupId) -> Self {
        Self { storage, source, sent: Mutex::default() }
    }

    /// Returns the chunks that give the destination this value, and assumes that they arrive.
    ///
    /// `now_ms` is the source's time, or `None` in the cut-over. Before the cut-over, an expiry time that
    /// is near is removed from a collection's entry. Otherwise a collection whose TTL is renewed all the
    /// time could expire at the destination in every pass of the copy.
    pub(super) fn send(
        &self,
        key: &Key,
        entry: &mut Entry,
        now_ms: Option<GroupTime>,
    ) -> (StageStart, ValueWriter) {
        let value = Value::of(entry);
        let base = self.sent.lock().remove(key);
        let base = base.and_then(|base| Some((self.storage.views.take(base.view)?, base.version)));
        if matches!(value.content, Content::Collection(_)) {
            let is_near = |expiry_time: &mut GroupTime| {
                now_ms.is_some_and(|now_ms| expiry_time.ms_since(now_ms) < MIGRATION_SHORT_TTL_MS)
            };
            let lacks_expiry_time = entry.expiry_time.take_if(is_near).is_some();
            let view = FrozenViews::new_id();
            let version = entry.version;
            let data = Frozen::Value { key: key.clone(), version, value: value.clone() };
            // The view only keeps the clone, so it needs no function that encodes pieces. Inserting such a
            // view never fails.
            let clone = FrozenView::new(Purpose::Migration, self.source, data, |_, _| Ok(Bytes::new()));
            let _ = self.storage.views.insert(view, clone);
            self.sent.lock().insert(key.clone(), SentCollection { view, version, lacks_expiry_time });
            if let Some((base, version)) = base {
                let value = if mutant!(ForgetCollectionChanges) { base.clone() } else { value };
                let start = StageStart::ChangesToKey { key: key.clone(), version };
                return (start, ValueWriter::changes(&base, value, chunk_bytes()));
            }
        }
        (StageStart::Value { bytes: value.stored_bytes() as u64 }, ValueWriter::new(value, chunk_bytes()))
    }

    /// Drops the clones of `keys`, which are now sent as small values or as removals.
    pub(super) fn forget(&self, keys: &[CopiedKey]) {
        let mut sent = self.sent.lock();
        for copied in keys {
            if let Some(forgotten) = sent.remove(&copied.key) {
                self.storage.views.remove(forgotten.view);
            }
        }
    }

    /// Returns the keys that were sent without their expiry times, so that the cut-over must send them
    /// again. Omits those in `changed`, which is sorted by key.
    pub(super) fn lacking_expiry_times(&self, changed: &[CopiedKey]) -> Vec<Key> {
        let is_changed = |key: &Key| changed.binary_search_by(|copied| copied.key.cmp(key)).is_ok();
        let sent = self.sent.lock();
        let keys = sent.iter().filter(|(key, sent)| sent.lacks_expiry_time && !is_changed(key));
        keys.map(|(key, _)| key.clone()).collect()
    }
}
