//! A set of hash slots, as a bitmap.

use std::sync::{Arc, LazyLock};

use bytes::Buf;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::slot::{SLOTS, Slot};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::SlotSpan;

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots: one bit for each. Copies share their memory until one changes.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Arc<[u64; WORDS]>);

static NONE: LazyLock<SlotSet> = LazyLock::new(|| SlotSet(Arc::new([0; WORDS])));
static ALL: LazyLock<SlotSet> = LazyLock::new(|| SlotSet(Arc::new([u64::MAX; WORDS])));

impl SlotSet {
    /// Returns the empty set.
    pub fn none() -> Self {
        NONE.clone()
    }

    /// Returns the set of all slots.
    pub fn all() -> Self {
        ALL.clone()
    }

    /// Returns whether `slot` is in the set.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[usize::from(slot) / 64] & (1 << (slot % 64)) != 0
    }

    /// Adds `slot`.
    pub fn insert(&mut self, slot: Slot) {
        Arc::make_mut(&mut self.0)[usize::from(slot) / 64] |= 1 << (slot % 64);
    }

    /// Returns the union with another set.
    pub fn union(&self, others: &Self) -> Self {
        Self(Arc::new(std::array::from_fn(|word| self.0[word] | others.0[word])))
    }

    /// Returns the intersection with another set.
    pub fn intersection(&self, others: &Self) -> Self {
        Self(Arc::new(std::array::from_fn(|word| self.0[word] & others.0[word])))
    }

    /// Returns the slots that are not in another set.
    pub fn without(&self, others: &Self) -> Self {
        Self(Arc::new(std::array::from_fn(|word| self.0[word] & !others.0[word])))
    }

    /// Returns the number of slots in the set.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the slots in order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        (0..SLOTS).filter(|&slot| self.contains(slot))
    }

    /// Returns the slots as ranges in order.
    pub fn spans(&self) -> Vec<SlotSpan> {
        let mut spans: Vec<SlotSpan> = Vec::new();
        for slot in self.iter() {
            match spans.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => spans.push((slot, slot)),
            }
        }
        spans
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        Self::none()
    }
}

/// Encodes the words of the bitmap without trailing zeros, so that the empty set takes one byte.
impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let len = self.0.iter().rposition(|&word| word != 0).map_or(0, |last| last + 1);
        self.0[..len].serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SlotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let words = Vec::<u64>::deserialize(deserializer)?;
        if words.len() > WORDS {
            return Err(D::Error::custom("slot out of range"));
        }
        let mut bitmap = [0; WORDS];
        bitmap[..words.len()].copy_from_slice(&words);
        Ok(Self(Arc::new(bitmap)))
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut words = [0; WORDS];
        for slot in slots {
            words[usize::from(slot) / 64] |= 1 << (slot % 64);
        }
        Self(Arc::new(words))
    }
}

impl FromIterator<SlotSpan> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotSpan>>(spans: I) -> Self {
        let mut words = [0; WORDS];

        // Set the bits of a span one word at a time. `first | 63` is the last slot in the word of `first`.
        for (mut first, last) in spans {
            while first <= last {
                let end = last.min(first | 63);
                words[usize::from(first) / 64] |= u64::MAX << (first % 64) & u64::MAX >> (63 - end % 64);
                first = end + 1;
            }
        }
        Self(Arc::new(words))
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SlotSet({} slots)", self.len())
    }
}

/// Appends a slot set: its bitmap, which always takes 2 KiB.
pub fn put_slot_set(out: &mut Vec<u8>, slots: &SlotSet) {
    for word in slots.0.iter() {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

/// Reads a slot set.
pub(crate) fn slot_set(input: &mut Decoder) -> Result<SlotSet, DecodeError> {
    let mut bitmap = input.take(WORDS * size_of::<u64>())?;
    Ok(SlotSet(Arc::new(std::array::from_fn(|_| bitmap.get_u64_le()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_set_round_trips() {
        let slots = [0, 63, 64, 8191, SLOTS - 1];
        let set: SlotSet = slots.into_iter().collect();
        let mut out = Vec::new();
        put_slot_set(&mut out, &set);
        let read = slot_set(&mut Decoder::new(out.into())).unwrap();
        assert_eq!(read.iter().collect::<Vec<_>>(), slots);
        assert_eq!(read, set);
        assert_eq!(SlotSet::all().len(), usize::from(SLOTS));
        assert_eq!(SlotSet::all().without(&set).union(&set), SlotSet::all());
        assert!(set.without(&SlotSet::all()).is_empty() && SlotSet::all().intersection(&set) == set);
        assert!(SlotSet::none().is_empty());
    }

    #[test]
    fn spans_contain_exactly_their_slots() {
        let ends = [0, 1, 62, 63, 64, 65, 127, 128, 1000, SLOTS - 1];
        for (first, last) in ends.into_iter().flat_map(|first| ends.map(|last| (first, last))) {
            assert!(SlotSet::from_iter([(first, last)]) == (first..=last).collect(), "{first} to {last}");
        }
    }
}
