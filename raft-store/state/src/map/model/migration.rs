//! Slot migration in the reference model, the simple reimplementation with which tests compare the map. The
//! destination *stages* the keys (stores them without serving them), the source releases the slots as a
//! prepared transaction, and the destination acquires them. `epoch` increases whenever the group's slots
//! change, and is 0 before their first assignment.

use super::*;
use crate::map::{CopiedKey, NamespaceTable};

impl Model {
    /// Returns whether slots are migrating to or from this group.
    pub(super) fn is_migrating(&self) -> bool {
        self.incoming.is_some() || self.prepared.values().any(|txn| txn.slots.is_some())
    }

    pub(super) fn copy_slots(&mut self, c: &CopySlots) -> Result<Reply, Rejection> {
        let incoming = c.start.clone().map(|slots| (c.id, slots)).or(self.incoming.clone());
        let (_, slots) = incoming.clone().filter(|(id, _)| *id == c.id).ok_or(Rejection::Aborted)?;
        check_copied(&slots, &c.keys)?;
        if c.start.is_some() {
            let released: Vec<_> = self.prepared.values().filter_map(|txn| txn.slots.as_ref()).collect();
            if self.epoch == 0
                || slots.iter().any(|slot| {
                    released.iter().any(|released| released.contains(slot)) || self.owned.contains(slot)
                })
            {
                return Err(Rejection::Aborted);
            }
            self.drop_staged(|_| true);
        }
        self.incoming = incoming;
        for copied in &c.keys {
            self.stage_key(copied);
        }
        Ok(Reply::Done)
    }

    pub(super) fn release_slots(&mut self, c: &ReleaseSlots) -> Result<Reply, Rejection> {
        if c.slots.iter().any(|slot| !self.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let unlocked: SlotSet = c.slots.iter().filter(|slot| !self.has_locks_in(*slot)).collect();
        if unlocked.is_empty() {
            return Err(Rejection::Locked);
        }
        if self.prepared.contains_key(&c.id) {
            return Err(Rejection::Aborted);
        }
        self.version += 1;
        self.epoch += 1;
        self.owned = self.owned.iter().filter(|slot| !unlocked.contains(*slot)).collect();
        self.prepared.insert(c.id, ModelTxn::of_slots(unlocked));
        Ok(Reply::Reassigned(self.epoch))
    }

    pub(super) fn finish_release(&mut self, slots: Option<SlotSet>, is_committed: bool) {
        let Some(slots) = slots else { return };
        if is_committed {
            self.entries.retain(|key, _| !slots.contains(key.slot()));
            self.records.retain(|key, _| !slots.contains(key.slot()));
        } else {
            self.epoch += 1;
            self.owned = self.owned.iter().chain(slots.iter()).collect();
        }
    }

    pub(super) fn set_namespaces(&mut self, table: &NamespaceTable) -> Result<Reply, Rejection> {
        if table.epochs.latest() > self.namespace_epoch {
            let released = self.prepared.values().filter_map(|txn| txn.slots.as_ref());
            let slots = released.fold(self.owned.clone(), |all, slots| all.union(slots));
            for deleted in table.epochs.deleted_after(self.namespace_epoch) {
                self.flush(Some(deleted), &slots, LockHandling::Remove)?;
            }
            self.namespace_epoch = table.epochs.latest();
            self.ttl_policies = table.ttl_policies.clone();
        }
        Ok(Reply::Done)
    }

    pub(super) fn acquire_slots(&mut self, c: &AcquireSlots) -> Result<Reply, Rejection> {
        self.check_can_commit(c.id, c.start_ms)?;
        let (_, copied) = self.incoming.clone().filter(|(id, _)| *id == c.id).ok_or(Rejection::Aborted)?;
        let slots = &c.slots;
        check_copied(slots, &c.keys)?;
        if slots.iter().any(|slot| !copied.contains(slot)) || c.namespace_epoch != self.namespace_epoch {
            return Err(Rejection::Aborted);
        }
        for copied in &c.keys {
            self.stage_key(copied);
        }
        self.version = self.version.max(c.version) + 1;
        for (slot, version) in c.removed.iter().filter(|(slot, _)| slots.contains(*slot)) {
            self.record_tombstone(*slot, *version);
        }
        self.incoming = None;
        self.entries.retain(|key, _| !copied.contains(key.slot()) || slots.contains(key.slot()));
        self.records.retain(|key, _| !copied.contains(key.slot()) || slots.contains(key.slot()));

        // `None` records a commit. An abort would have its time.
        self.decided.insert(c.id, None);
        self.epoch += 1;
        self.owned = self.owned.iter().chain(slots.iter()).collect();
        Ok(Reply::Reassigned(self.epoch))
    }

    /// Drops the staged keys if their transaction ID matches.
    pub(super) fn drop_staged(&mut self, is_match: impl Fn(TxnId) -> bool) {
        if let Some((_, slots)) = self.incoming.take_if(|(id, _)| is_match(*id)) {
            self.entries.retain(|key, _| !slots.contains(key.slot()));
            self.records.retain(|key, _| !slots.contains(key.slot()));
        }
    }

    fn stage_key(&mut self, copied: &CopiedKey) {
        let Some(mut entry) = copied.entry.clone() else { return self.remove(&copied.key) };
        entry.modified_ms = entry.modified_ms.min(self.time_ms);
        entry.created_ms = entry.created_ms.min(entry.modified_ms);
        entry.len = decompressed(entry.clone()).uncompressed_bytes() as u64;
        self.version = self.version.max(entry.version);
        self.entries.insert(copied.key.clone(), entry);
        self.set_probable_lock(&copied.key, copied.is_probable_lock);
    }
}

/// Rejects keys outside `slots`, and media types that are not 1 to 127 ASCII bytes.
pub(super) fn check_copied(slots: &SlotSet, keys: &[CopiedKey]) -> Result<(), Rejection> {
    let is_media_wrong = |entry: &Entry| match entry.content.base() {
        Content::Media(media) => media.is_empty() || media.len() > 127 || media.iter().any(|b| *b > 127),
        _ => false,
    };
    let is_wrong = |copied: &CopiedKey| {
        !slots.contains(copied.key.slot()) || copied.entry.as_ref().is_some_and(is_media_wrong)
    };
    if keys.iter().any(is_wrong) { Err(Rejection::WrongContent) } else { Ok(()) }
}
