//! Checks everything that must hold of a map between two log entries. This is for tests, which call it after
//! every step: it visits every entry of the map.

use super::cost::{self, SLOT_OVERHEAD_BYTES};
use super::expiry_index::Due;
use super::leaf::FoundRecord;
use super::{SlotKeys, Tally, TtlMap, hash_of};
use quorate_base::slot::{Slot, slot_of};

impl TtlMap {
    /// Checks that tables, expiry index, sums and head agree. Returns the first rule that is broken.
    pub fn validate(&self) -> Result<(), &'static str> {
        // Looking through all slots takes longer than everything else here, so it is done once.
        let (tables, used): (Vec<_>, _) = (self.state.slots.tables().collect(), self.state.used_slots());
        tables.iter().try_for_each(|(slot, table)| self.validate_table(*slot, table))?;
        self.due.validate()?;
        let head = &self.state.head;
        let entries =
            || tables.iter().flat_map(|(slot, table)| table.iter().map(move |found| (*slot, found)));
        let stamps = || entries().map(|(_, found)| found.record.stamp);
        let bytes: u64 = tables.iter().map(|(_, table)| table.bytes() + SLOT_OVERHEAD_BYTES).sum();
        let mut tally = Tally::default();
        tables.iter().for_each(|(_, table)| tally.add_all(table.tally()));
        let mut due: Vec<Due> = entries()
            .filter(|(_, found)| self.held(found.record.key.into()).is_none())
            .filter_map(|(slot, found)| found.due(slot))
            .collect();
        due.sort_unstable();
        let rules = [
            (entries().count() as u64 == self.state.slots.items(), "items are miscounted"),
            (bytes == self.state.slots.bytes(), "bytes are off"),
            (tally == *self.state.slots.tally(), "a namespace is miscounted"),
            (stamps().all(|s| s.version <= head.version), "an entry is newer than the version counter"),
            (stamps().all(|s| s.modified_ms <= head.time_ms), "an entry is newer than group time"),
            (self.due.len() == due.len(), "the expiry index has another number of entries"),
            (self.due.iter().eq(due), "the expiry index holds other entries"),
            (
                tables.iter().all(|(slot, _)| used.contains(*slot)),
                "an entry stands in a slot of another group",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, broken)| Err(broken))
    }

    fn validate_table(&self, slot: Slot, table: &SlotKeys) -> Result<(), &'static str> {
        table.validate()?;
        let in_place = |found: FoundRecord<'_>| slot_of(found.record.key.user_key) == slot;
        let found = |found: FoundRecord<'_>| {
            let key = found.record.key;
            self.state.slots.get(slot, hash_of(key), key).is_some_and(|again| again.record.key == key)
        };
        let rules = [
            (table.items() > 0, "an empty table was kept"),
            (*table.tally() == tally_of(table), "a table's items are miscounted"),
            (table.iter().all(in_place), "an entry stands in the wrong slot"),
            (table.iter().all(found), "an entry cannot be found"),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, broken)| Err(broken))
    }
}

fn tally_of(table: &SlotKeys) -> Tally {
    let mut tally = Tally::default();
    table.iter().for_each(|found| tally.add(found.record.key.namespace, cost::gone(&found.record)));
    tally
}
