//! Slots that change hands in the model.

use super::*;
use crate::map::CopiedKey;

impl Model {
    /// Returns whether slots are on their way to this group or from it.
    pub(super) fn moves_slots(&self) -> bool {
        self.coming.is_some() || self.prepared.values().any(|txn| txn.slots.is_some())
    }

    pub(super) fn copy_slots(&mut self, c: &CopySlots) -> Result<Reply, Rejection> {
        let coming = c.begins.clone().map(|slots| (c.id, slots)).or(self.coming.clone());
        let (_, slots) = coming.clone().filter(|(id, _)| *id == c.id).ok_or(Rejection::Aborted)?;
        check_copied(&slots, &c.keys)?;
        if c.begins.is_some() {
            let own: Vec<_> = self.prepared.values().filter_map(|txn| txn.slots.as_ref()).collect();
            if self.epoch == 0
                || slots
                    .iter()
                    .any(|slot| own.iter().any(|own| own.contains(slot)) || self.owned.contains(slot))
            {
                return Err(Rejection::Aborted);
            }
            self.drop_copy(|_| true);
        }
        self.coming = coming;
        c.keys.iter().for_each(|copied| self.keep_copied(copied));
        Ok(Reply::Done)
    }

    pub(super) fn give_slots(&mut self, c: &GiveSlots) -> Result<Reply, Rejection> {
        if c.slots.iter().any(|slot| !self.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let free: SlotSet = c.slots.iter().filter(|slot| !self.holds_in(*slot)).collect();
        if free.is_empty() {
            return Err(Rejection::Held);
        }
        if self.prepared.contains_key(&c.id) {
            return Err(Rejection::Aborted);
        }
        self.epoch += 1;
        self.owned = self.owned.iter().filter(|slot| !free.contains(*slot)).collect();
        self.prepared.insert(c.id, ModelTxn::of_slots(free));
        Ok(Reply::Reassigned(self.epoch))
    }

    pub(super) fn end_giving(&mut self, slots: Option<SlotSet>, are_taken: bool) {
        let Some(slots) = slots else { return };
        if are_taken {
            self.entries.retain(|key, _| !slots.contains(key.slot()));
        } else {
            self.epoch += 1;
            self.owned = self.owned.iter().chain(slots.iter()).collect();
        }
    }

    pub(super) fn take_slots(&mut self, c: &TakeSlots) -> Result<Reply, Rejection> {
        self.may_decide(c.id, c.begun_ms)?;
        let (_, copied) = self.coming.clone().filter(|(id, _)| *id == c.id).ok_or(Rejection::Aborted)?;
        let slots = &c.slots;
        check_copied(slots, &c.keys)?;
        if slots.iter().any(|slot| !copied.contains(slot)) {
            return Err(Rejection::Aborted);
        }
        c.keys.iter().for_each(|copied| self.keep_copied(copied));
        self.version = self.version.max(c.version) + 1;
        for (slot, version) in c.removed.iter().filter(|(slot, _)| slots.contains(*slot)) {
            self.note_removed(*slot, *version);
        }
        self.coming = None;
        self.entries.retain(|key, _| !copied.contains(key.slot()) || slots.contains(key.slot()));
        self.decided.insert(c.id, None);
        self.epoch += 1;
        self.owned = self.owned.iter().chain(slots.iter()).collect();
        Ok(Reply::Reassigned(self.epoch))
    }

    /// Drops the copy if its number is meant.
    pub(super) fn drop_copy(&mut self, is_meant: impl Fn(TxnId) -> bool) {
        if let Some((_, slots)) = self.coming.take_if(|(id, _)| is_meant(*id)) {
            self.entries.retain(|key, _| !slots.contains(key.slot()));
        }
    }

    fn keep_copied(&mut self, copied: &CopiedKey) {
        let Some(mut entry) = copied.entry.clone() else { return self.remove(&copied.key) };
        entry.modified_ms = entry.modified_ms.min(self.time_ms);
        entry.created_ms = entry.created_ms.min(entry.modified_ms);
        entry.len = plain(entry.clone()).plain_bytes() as u64;
        self.version = self.version.max(entry.version);
        self.entries.insert(copied.key.clone(), entry);
    }
}

pub(super) fn check_copied(slots: &SlotSet, keys: &[CopiedKey]) -> Result<(), Rejection> {
    let is_media_wrong = |entry: &Entry| match entry.content.of_plain() {
        Content::Media(media) => media.is_empty() || media.len() > 127 || media.iter().any(|b| *b > 127),
        _ => false,
    };
    let is_wrong = |copied: &CopiedKey| {
        !slots.contains(copied.key.slot()) || copied.entry.as_ref().is_some_and(is_media_wrong)
    };
    if keys.iter().any(is_wrong) { Err(Rejection::WrongContent) } else { Ok(()) }
}
