//! Describes keys without their values, for the reports of hot and big keys.

use std::cmp::Reverse;

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::limits::SCAN_VISIT_KEY_BYTES;
use quorate_primitives::slot::SLOTS;

use super::usage::entry_cost;
use super::{FoundRecord, KeyView, Position};

/// The name, type and size of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySummary {
    /// The key.
    pub key: Key,
    /// The type, as `TYPE` names it.
    pub kind: &'static str,
    /// The bytes that the entry takes, by the map's own accounting.
    pub bytes: u64,
    /// The number of elements, if the value is a collection.
    pub elements: Option<u64>,
}

impl KeySummary {
    fn of(found: &FoundRecord<'_>) -> Self {
        let collection = found.collection();
        Self {
            key: found.record.key.to_key(),
            kind: collection.as_ref().map_or("string", |collection| collection.kind().name()),
            bytes: entry_cost(&found.record),
            elements: collection.map(|collection| collection.len() as u64),
        }
    }
}

impl KeyView<'_> {
    /// Describes the client key at a position (a slot and a key hash), if there is one.
    pub fn summary_at(&self, position: Position) -> Option<KeySummary> {
        let found = self.entries_at(position).find(|found| self.is_client_key(found))?;
        Some(KeySummary::of(&found))
    }

    /// Examines about `visits` entries from a position on, and returns the `count` largest client keys among
    /// those of more than `bytes_min` bytes. Also returns the position from which to continue, or `None` at
    /// the end.
    pub fn largest_keys(
        &self,
        from: Position,
        mut visits: usize,
        count: usize,
        bytes_min: u64,
    ) -> (Vec<KeySummary>, Option<Position>) {
        let slots = (from.slot..SLOTS).filter(|slot| self.keyspace.owns(*slot));
        let mut largest = Vec::new();
        let mut next = None;
        for (position, found) in self.keyspace.slots().entries(slots, from) {
            if visits == 0 && position > from {
                next = Some(position);
                break;
            }
            // Finding the position hashes the key, so a long key counts as several.
            visits = visits.saturating_sub(1 + found.record.key.user_key.len() / SCAN_VISIT_KEY_BYTES);
            let bytes = entry_cost(&found.record);
            if bytes > bytes_min && self.is_client_key(&found) {
                largest.push((bytes, found));
            }
        }
        largest.sort_by_key(|(bytes, _)| Reverse(*bytes));
        (largest.iter().take(count).map(|(_, found)| KeySummary::of(found)).collect(), next)
    }

    /// Returns whether clients see this entry as a key: it is neither expired nor invalidated, nor in one
    /// of the server's internal namespaces, whose IDs begin at `IDEMPOTENCY_RECORDS`.
    fn is_client_key(&self, found: &FoundRecord<'_>) -> bool {
        found.namespace() < IDEMPOTENCY_RECORDS && self.is_alive(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Expiry, Set};
    use crate::map::TtlMap;

    #[test]
    fn search_in_steps_finds_every_large_key() {
        let key = |number: usize| Key::new(0, format!("{number}").as_bytes()).unwrap();
        let set = |number: usize| {
            let value = vec![b'v'; if number < 5 { 2_000 } else { 1 }].into();
            let content = Content::Octets;
            let expiry = Expiry::Never;
            let condition = Condition::None;
            Command::Set(Set { key: key(number), value, content, expiry, condition })
        };
        let mut map = TtlMap::owning_all();
        map.apply(&packed(1, 0, &(0..100).map(set).collect::<Vec<_>>())).unwrap();
        let mut found = Vec::new();
        let mut steps = 0;
        let mut next = Some(Position::default());
        while let Some(from) = next {
            // Each step visits 10 of the 100 keys, and returns up to 5 of those that have more than 1,000
            // bytes.
            let (some, after) = map.view().largest_keys(from, 10, 5, 1_000);
            found.extend(some.into_iter().map(|summary| summary.key));
            next = after;
            steps += 1;
        }
        found.sort();
        assert_eq!((found, steps), ((0..5).map(key).collect::<Vec<_>>(), 10));
        let summary = map.view().summary_at(Position::of(&key(7))).unwrap();
        assert_eq!((summary.key, summary.kind, summary.elements), (key(7), "string", None));
    }
}
