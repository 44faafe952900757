//! Measures the memory that a frozen view of a map keeps allocated after the map has changed.
//!
//! A frozen view is a copy-on-write clone, such as the one that a backup reads. At first it shares all
//! pages with the map, but every later write leaves an old page that only the view refers to. The node
//! measures those pages to count them towards its memory, and to limit them.

use std::collections::BTreeSet;

use super::leaf::{FoundRecord, Leaf};
use super::slot_tree::SlotTable;
use super::{Slots, TtlMap};
use crate::key_hash::hash_of;

impl TtlMap {
    /// Estimates the bytes that this frozen view does not share with `current`, a later view of the same
    /// map. Without `current`, all entries count. The time is proportional to the number of pages in the
    /// slots that have changed.
    pub fn retained_bytes(&self, current: Option<&Self>) -> u64 {
        let records = |map| Self::keyspace(map).records().tables();
        retained_by_tables(self.keyspace.slots(), current.map(|current| current.keyspace.slots()))
            + retained_by_tables(records(self), current.map(records))
    }
}

fn retained_by_tables(tables: &Slots, current: Option<&Slots>) -> u64 {
    let mut bytes = 0;
    for (slot, table) in tables.tables() {
        bytes += match current.and_then(|current| current.table(slot)) {
            None => table.bytes(),
            Some(current) if std::ptr::eq(table, current) => 0,
            Some(current) => retained_by_table(table, current) as u64,
        };
    }
    bytes
}

fn retained_by_table(table: &SlotTable, current: &SlotTable) -> usize {
    let shared: BTreeSet<usize> = current.leaves().map(Leaf::page_address).collect();
    let mut bytes = 0;
    // Every write changes the version in its record, so the values of a shared page are shared too.
    for leaf in table.leaves().filter(|leaf| !shared.contains(&leaf.page_address())) {
        bytes += leaf.page_bytes();
        for found in (0..leaf.count()).map(|at| leaf.at(at)).filter(|found| found.record.is_large()) {
            bytes += retained_by_value(found, current.get(hash_of(found.record.key), found.record.key));
        }
    }
    bytes
}

fn retained_by_value(old: FoundRecord<'_>, current: Option<FoundRecord<'_>>) -> usize {
    if let Some(collection) = old.collection() {
        let current = current.as_ref().and_then(|current| current.collection());
        return collection.retained_bytes(current.as_deref());
    }
    let is_shared = current.is_some_and(|current| std::ptr::eq(current.value(), old.value()));
    if is_shared { 0 } else { old.value().len() }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::key::Key;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Expiry, Set};

    const BYTES: u64 = 100_000;

    fn set(map: &mut TtlMap, name: &str, bytes: u64) {
        let set = Set {
            key: Key::new(0, name.as_bytes()).unwrap(),
            value: vec![7; bytes as usize].into(),
            content: Content::Octets,
            expiry: Expiry::Never,
            condition: Condition::None,
        };
        map.apply(&packed(1, 1, &[Command::Set(set)])).unwrap();
    }

    #[test]
    fn a_view_retains_only_the_values_that_have_changed() {
        let mut map = TtlMap::owning_all();
        set(&mut map, "{a}1", BYTES);
        set(&mut map, "{a}2", BYTES);
        let view = map.frozen_view();
        assert_eq!(view.retained_bytes(Some(&map)), 0);
        set(&mut map, "{a}1", 1);
        assert_eq!(view.retained_bytes(Some(&map)) / BYTES, 1);
        assert_eq!(view.retained_bytes(None) / BYTES, 2);
    }
}
