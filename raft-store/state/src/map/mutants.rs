//! Snapshot mutants: deliberately seeded bugs that make a snapshot differ from the map. They are compiled
//! only with the `mutants` feature, and show that the tests detect such a bug when it is switched on.

use quorate_primitives::mutant;

use super::keyspace::store;
use super::record::{Record, RecordValue, Stamp, put_head};
use super::{FrozenMap, KeyLocation, KeyRef, SlotsBuilder};
use crate::collection::{Collection, Dict};
use crate::command::Content;
use crate::key_hash::hash_of;

impl FrozenMap {
    /// Returns the altered map that a snapshot stores when a seeded snapshot bug is active.
    pub fn mutated(mut self) -> Self {
        mutant!(SnapshotMissesLast => self.forget_newest());
        mutant!(SnapshotForgetsDeadlines => self.forget_expiry_times());
        mutant!(SnapshotForgetsFieldDeadlines => self.forget_field_expiry_times());
        self
    }

    /// Removes the entry that the last write left, if it left one.
    fn forget_newest(&mut self) {
        let newest = self.slots.tables().find_map(|(slot, table)| {
            let found = table.iter().find(|found| found.record.stamp.version == self.header.version)?;
            Some((slot, found.record.key.namespace, found.record.key.user_key.to_vec()))
        });
        if let Some((slot, namespace, user_key)) = newest {
            let key = KeyRef { namespace, user_key: &user_key };
            self.slots.remove(slot, hash_of(key), key);
        }
    }

    fn forget_field_expiry_times(&mut self) {
        let before = self.slots.clone();
        for (slot, table) in before.tables() {
            for found in table.iter().filter(|found| found.record.field_expiry_time.is_some()) {
                let Content::Collection(Collection::Hash(hash)) = found.content() else { continue };
                let content = Content::Collection(Collection::Hash(Dict::clone(&hash).into()));
                let at = KeyLocation { slot, hash: hash_of(found.record.key), key: found.record.key };
                store(&mut self.slots, &mut Vec::new(), at, &found.record.stamp, &content, RecordValue::NONE);
            }
        }
    }

    fn forget_expiry_times(&mut self) {
        let mut builder = SlotsBuilder::default();
        for (slot, table) in self.slots.tables() {
            for found in table.iter() {
                let record = found.record;
                let stamp = Stamp { expiry_time: None, is_probable_lock: false, ..record.stamp };
                let mut head = Vec::new();
                put_head(&mut head, &stamp, record.key, &found.content(), record.value_len);
                let mut value = Vec::new();
                found.put_value(&mut value);
                let value = match found.collection() {
                    Some(collection) => RecordValue::Collection(collection.into_owned()),
                    None => RecordValue::Borrowed(&value),
                };
                builder.push(slot, hash_of(record.key), &Record::from_validated(&head), value);
            }
        }
        self.slots = builder.finish();
    }
}
