//! Cursor-based scans over a map's keys. The order is by slot and then by the fixed key hash, so it is stable
//! under modification.
//!
//! A scan keeps no state between pages and can resume from a position on any replica. A key that exists from
//! the first page to the last is returned exactly once, whatever is written, deleted or expires meanwhile. A
//! key that is added or removed meanwhile is returned at most once. A key that never existed is not returned.
//!
//! This relies on two rules: a key's position never changes, and keys that share a position are returned in
//! the same page, even if that exceeds the requested size.

use std::collections::BTreeMap;

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key, NamespaceId};
use quorate_primitives::limits::{SCAN_BYTES_MAX, SCAN_KEYS_MAX, SCAN_VISIT_KEY_BYTES, SCAN_VISITED_MAX};
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::leaf::FoundRecord;
use super::{Entry, KeyHash, KeyRef, KeyView, SlotSet, Slots, TtlMap, Usage, used_slots};
use crate::key_hash::hash_of;

/// A range of slots: the first and the last one.
pub type SlotSpan = (Slot, Slot);

/// Decodes spans: `#[serde(deserialize_with = "slot_spans")]`.
///
/// # Errors
///
/// If the input is not a list of spans, or a slot is not below [`SLOTS`].
pub fn slot_spans<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SlotSpan>, D::Error> {
    let spans = Vec::<SlotSpan>::deserialize(deserializer)?;
    if spans.iter().any(|&(first, last)| first >= SLOTS || last >= SLOTS) {
        return Err(D::Error::custom("slot out of range"));
    }
    Ok(spans)
}

/// A scan position: before the keys of `slot` with this hash, and after all keys with smaller hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    pub(super) slot: Slot,
    pub(super) hash: KeyHash,
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.to_number())
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_number(u64::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("slot out of range"))
    }
}

/// The request for one page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The namespace whose keys are returned.
    pub namespace: NamespaceId,
    /// The slots to scan, in order and without overlap. The group must own them all.
    #[serde(deserialize_with = "slot_spans")]
    pub slots: Vec<SlotSpan>,
    /// The position to continue from. Everything before it is left out.
    pub from: Position,
    /// The prefix that the returned keys must have.
    pub prefix: Vec<u8>,
    /// The number of keys to return, up to [`SCAN_KEYS_MAX`]. There may be more if keys share a position.
    pub limit: usize,
    /// The bytes of keys and values to return, up to [`SCAN_BYTES_MAX`]. The first value is returned whatever
    /// its size.
    pub bytes: usize,
    /// Whether the scan returns each key's entry, including its value, as well as the key.
    pub values: bool,
}

/// One page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPage {
    /// The keys that are present and not expired, in order of position. A key has no entry if values were
    /// not requested. It also has none if its value would make the page too large, but the key must be in
    /// this page because it shares a position with an earlier one.
    pub found: Vec<(Key, Option<Entry>)>,
    /// The position to resume from, or `None` at the end of the slots. A page may be empty before the scan
    /// has ended.
    pub next: Option<Position>,
    /// The earliest expiry time of the returned keys.
    pub expiry_time: Option<GroupTime>,
}

impl Position {
    /// Returns the position before the first key of a slot.
    pub fn start_of(slot: Slot) -> Self {
        Self::within(slot, 0)
    }

    /// Returns the position before the keys of a slot with this hash, whether there are any or not.
    pub fn within(slot: Slot, hash: u32) -> Self {
        Self { slot, hash }
    }

    /// Returns the scan position that directly follows this one. The last position wraps around to the
    /// first.
    pub fn after(self) -> Self {
        match self.hash.checked_add(1) {
            Some(hash) => Self { hash, ..self },
            None => Self::start_of((self.slot + 1) % SLOTS),
        }
    }

    /// Returns the position of a key.
    pub fn of(key: &Key) -> Self {
        Self { slot: key.slot(), hash: hash_of(key.into()) }
    }

    /// Returns the hash slot of this scan position.
    pub fn slot(self) -> Slot {
        self.slot
    }

    /// Returns the position as a number of 46 bits, which grows with the position. 0 is before every key.
    pub fn to_number(self) -> u64 {
        u64::from(self.slot) << 32 | u64::from(self.hash)
    }

    /// Reads a number that [`Self::to_number`] returned. Returns `None` if the number is not a position.
    pub fn from_number(number: u64) -> Option<Self> {
        let slot = Slot::try_from(number >> 32).ok().filter(|&slot| slot < SLOTS)?;
        Some(Self { slot, hash: number as u32 })
    }
}

impl<'a> KeyView<'a> {
    /// Returns the next page of a scan, without the keys that have expired in group time. Returns `None` if
    /// the group does not own all of its slots.
    pub fn scan(&self, request: &ScanRequest) -> Option<KeyPage> {
        if !self.owns(&request.slots) {
            return None;
        }
        let mut builder = ScanPageBuilder::default();
        let stored = self.keyspace.slots();
        if stored.usage().of(request.namespace).keys == 0 {
            return Some(builder.page);
        }

        let from = request.from;
        let slots = request.slots.iter().flat_map(|&(first, last)| first.max(from.slot)..=last);
        let tables = slots.filter_map(|slot| Some((slot, stored.table(slot)?)));
        for (slot, table) in tables.filter(|(_, table)| table.usage().of(request.namespace).keys > 0) {
            for found in table.iter_from(if slot == from.slot { from.hash } else { 0 }) {
                builder.page.next = builder.end_before(slot, request, &found);
                if builder.page.next.is_some() {
                    return Some(builder.page);
                }
                builder.visit(slot, found.record.key);
                if request.matches(&found) && self.is_alive(&found) {
                    builder.push(request, found);
                }
            }
        }
        Some(builder.page)
    }

    /// Iterates over the live client entries from a position through slot `last`, in order, with their
    /// positions. Slots that the group does not own are skipped.
    pub(crate) fn client_entries(
        self,
        from: Position,
        last: Slot,
    ) -> impl Iterator<Item = (Position, FoundRecord<'a>)> {
        // The namespaces from `IDEMPOTENCY_RECORDS` up are internal to the server.
        let is_clients = move |found: &FoundRecord<'_>| {
            found.record.key.namespace < IDEMPOTENCY_RECORDS && self.is_alive(found)
        };
        let slots = (from.slot..=last).filter(move |slot| self.keyspace.owns(*slot));
        self.keyspace.slots().entries(slots, from).filter(move |(_, found)| is_clients(found))
    }

    fn owns(&self, slots: &[SlotSpan]) -> bool {
        slots.iter().all(|&(_, last)| last < SLOTS)
            && slots.iter().copied().collect::<SlotSet>().without(self.keyspace.owned()).is_empty()
    }
}

impl TtlMap {
    /// Counts the entries of each namespace in these slots. Returns `None` if the group does not own all of
    /// them.
    ///
    /// This subtracts the other slots from the map's totals. Unless slots are migrating, a count of the
    /// whole group has no others.
    pub fn count(&self, slots: &[SlotSpan]) -> Option<BTreeMap<NamespaceId, Usage>> {
        if !self.view().owns(slots) {
            return None;
        }

        let stored = self.keyspace.slots();
        let mut usage = stored.usage().clone();
        let others = self.used_slots_besides(slots);
        if !others.is_empty() {
            for table in others.iter().filter_map(|slot| stored.table(slot)) {
                usage.subtract_all(table.usage());
            }
        }
        Some(usage.iter().collect())
    }

    fn used_slots_besides(&self, slots: &[SlotSpan]) -> SlotSet {
        used_slots(self.keyspace.owned(), &self.txns, &self.incoming)
            .without(&slots.iter().copied().collect())
    }
}

impl Slots {
    /// Returns the entries in these slots from a position on, each with its own position. No slot may come
    /// before that of `from`.
    pub(super) fn entries(
        &self,
        slots: impl Iterator<Item = Slot>,
        from: Position,
    ) -> impl Iterator<Item = (Position, FoundRecord<'_>)> {
        let tables = slots.filter_map(move |slot| Some((slot, self.table(slot)?)));
        tables.flat_map(move |(slot, table)| {
            let hash = if slot == from.slot { from.hash } else { 0 };
            table
                .iter_from(hash)
                .map(move |found| (Position { slot, hash: hash_of(found.record.key) }, found))
        })
    }
}

impl ScanRequest {
    fn matches(&self, found: &FoundRecord<'_>) -> bool {
        let key = found.record.key;
        key.namespace == self.namespace && key.user_key.starts_with(&self.prefix)
    }
}

/// A page of scan results that is being filled.
#[derive(Debug, Default)]
struct ScanPageBuilder<'a> {
    page: KeyPage,
    /// The last entry that was visited. Keys are hashed only once the page is full, because that would take
    /// most of the time of a scan that matches few.
    last: Option<(Slot, KeyRef<'a>)>,
    /// The entries visited so far, whether or not they match. A long key counts as several, because it is
    /// compared with the prefix.
    visited: usize,
    /// The size of the keys and uncompressed values in the page.
    bytes: usize,
}

impl<'a> ScanPageBuilder<'a> {
    /// Returns the position of this entry if the scan page ends before it: the page is full, and the last
    /// visited entry has a different position.
    fn end_before(&self, slot: Slot, request: &ScanRequest, next: &FoundRecord<'_>) -> Option<Position> {
        let is_full = self.page.found.len() >= request.limit.clamp(1, SCAN_KEYS_MAX)
            || self.visited >= SCAN_VISITED_MAX
            || !self.has_capacity(request, next);
        let (last_slot, last_key) = self.last.filter(|_| is_full)?;
        let position = Position { slot, hash: hash_of(next.record.key) };
        (position != Position { slot: last_slot, hash: hash_of(last_key) }).then_some(position)
    }

    fn has_capacity(&self, request: &ScanRequest, found: &FoundRecord<'_>) -> bool {
        let value = if request.values { found.uncompressed_len() as usize } else { 0 };
        let bytes = found.record.key.user_key.len() + value;
        self.bytes == 0 || self.bytes + bytes <= request.bytes.min(SCAN_BYTES_MAX)
    }

    fn visit(&mut self, slot: Slot, key: KeyRef<'a>) {
        self.last = Some((slot, key));
        self.visited += 1 + key.user_key.len() / SCAN_VISIT_KEY_BYTES;
    }

    fn push(&mut self, request: &ScanRequest, found: FoundRecord<'_>) {
        let entry = (request.values && self.has_capacity(request, &found)).then(|| found.to_entry());
        let key = found.record.key;
        self.bytes += key.user_key.len() + entry.as_ref().map_or(0, Entry::uncompressed_bytes);
        let expiry_times =
            [self.page.expiry_time, found.record.stamp.expiry_time, found.record.field_expiry_time];
        self.page.expiry_time = expiry_times.into_iter().flatten().min();
        self.page.found.push((key.to_key(), entry));
    }
}

#[cfg(test)]
mod tests;
