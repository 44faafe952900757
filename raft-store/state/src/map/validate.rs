//! Checks all invariants of a map between two log entries. It visits every entry, so only tests and debug
//! assertions call it.

use quorate_primitives::slot::{Slot, slot_of};

use super::expiry_index::ExpiryItem;
use super::field_expiry::FieldIndex;
use super::leaf::FoundRecord;
use super::usage::SLOT_OVERHEAD_BYTES;
use super::{KeyLocation, SlotTable, TtlMap, UsageByNamespace, usage, used_slots};
use crate::key_hash::hash_of;

impl TtlMap {
    /// Checks that the tables, expiry index, usage totals and header are consistent.
    ///
    /// # Errors
    ///
    /// A description of the first violated invariant.
    pub fn validate(&self) -> Result<(), &'static str> {
        // Scanning all slots is the slowest part of validation, so collect the tables once.
        let tables: Vec<_> = self.keyspace.slots().tables().collect();

        // The slots that may have entries: the owned ones, and those that are migrating in or out.
        let used = used_slots(self.keyspace.owned(), &self.txns, &self.incoming);
        tables.iter().try_for_each(|(slot, table)| self.validate_table(*slot, table))?;
        self.keyspace.expiry_index().validate()?;

        self.keyspace.records().validate()?;
        for (slot, table) in self.keyspace.records().tables().tables() {
            self.validate_table(slot, table)?;
            if !used.contains(slot) {
                return Err("an idempotency record is in a slot of another group");
            }
        }

        // Compute the totals and the indexes again from the entries, to compare them with the stored ones.
        let head = self.keyspace.header();
        let entries =
            || tables.iter().flat_map(|(slot, table)| table.iter().map(move |found| (*slot, found)));
        let stamps = || entries().map(|(_, found)| found.record.stamp);
        let bytes: u64 = tables.iter().map(|(_, table)| table.bytes() + SLOT_OVERHEAD_BYTES).sum();
        let mut usage = UsageByNamespace::default();
        for (_, table) in &tables {
            usage.add_all(table.usage());
        }

        // A key that a transaction has locked must not expire, so it is in neither the expiry index nor the
        // field index, which lists the hashes with expiring fields.
        let mut expiry_items: Vec<ExpiryItem> = entries()
            .filter(|(_, found)| self.txns.key_lock(found.record.key.into()).is_none())
            .filter_map(|(slot, found)| found.expiry_item(slot))
            .collect();
        expiry_items.sort_unstable();

        let mut field_index = FieldIndex::default();
        for (slot, found) in entries().filter(|(_, found)| found.record.field_expiry_time.is_some()) {
            if self.txns.key_lock(found.record.key.into()).is_none() {
                let expiry_time = found.collection().and_then(|collection| collection.field_expiry_time());
                field_index.change(found.record.key, self.keyspace.owns(slot), None, expiry_time);
            }
        }

        let rules = [
            (field_index == *self.keyspace.field_index(), "the field index has the wrong items"),
            (entries().count() as u64 == self.keyspace.slots().key_count(), "keys are miscounted"),
            (bytes == self.keyspace.slots().bytes(), "bytes are miscounted"),
            (usage == *self.keyspace.slots().usage(), "a namespace is miscounted"),
            (stamps().all(|s| s.version <= head.version), "an entry is newer than the version counter"),
            (stamps().all(|s| s.modified_ms <= head.time_ms), "an entry is newer than group time"),
            (self.keyspace.expiry_index().all() == expiry_items, "the expiry index has the wrong items"),
            (tables.iter().all(|(slot, _)| used.contains(*slot)), "an entry is in a slot of another group"),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, broken)| Err(broken))
    }

    fn validate_table(&self, slot: Slot, table: &SlotTable) -> Result<(), &'static str> {
        table.validate()?;
        let in_place = |found: FoundRecord<'_>| slot_of(found.record.key.user_key) == slot;
        let found = |found: FoundRecord<'_>| {
            let key = found.record.key;
            self.keyspace
                .find(KeyLocation { slot, hash: hash_of(key), key })
                .is_some_and(|again| again.record.key == key)
        };
        let rules = [
            (table.key_count() > 0, "an empty table was kept"),
            (*table.usage() == usage_of(table), "a table's keys are miscounted"),
            (table.iter().all(in_place), "an entry is in the wrong slot"),
            (table.iter().all(found), "an entry cannot be found"),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, broken)| Err(broken))
    }
}

fn usage_of(table: &SlotTable) -> UsageByNamespace {
    let mut usage = UsageByNamespace::default();
    for found in table.iter() {
        usage.add(found.record.key.namespace, usage::removed_entry(&found.record, || found.value()));
    }
    usage
}
