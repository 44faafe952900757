//! Presents any collection as a sequence of lists, called its *parts*, so that a large value can be sent in
//! [chunks](crate::chunk) by code that does not know its type. For example, the parts of a large sorted set
//! are its score dictionary and its members in score order.
//!
//! The parts are in the order of their transfer. The invariants of a list refer only to earlier lists, so
//! the receiver can check each item when it arrives.

use super::{Collection, Dict, Hash, PagedList, SortedSet};

impl Collection {
    /// Returns the lists in the order of their transfer.
    pub(crate) fn parts(&self) -> Vec<&PagedList> {
        match self {
            Self::Hash(Hash { fields, expiry_times }) => {
                let mut parts = vec![&fields.items];
                if let Some(expiry_times) = expiry_times {
                    parts.extend(expiry_times.scored.parts());
                }
                parts
            }
            Self::Set(dict) => vec![&dict.items],
            Self::List(items) => vec![items],
            Self::SortedSet(set) => set.parts(),
            Self::Stream(stream) => stream.groups.lists.iter().chain([&stream.entries]).collect(),
        }
    }

    /// Like [`Self::parts`]. The caller is responsible for the invariants.
    pub(crate) fn parts_mut(&mut self) -> Vec<&mut PagedList> {
        match self {
            Self::Hash(Hash { fields, expiry_times }) => {
                let mut parts = vec![&mut fields.items];
                if let Some(expiry_times) = expiry_times {
                    parts.extend(expiry_times.scored.parts_mut());
                }
                parts
            }
            Self::Set(dict) => vec![&mut dict.items],
            Self::List(items) => vec![items],
            Self::SortedSet(set) => set.parts_mut(),
            Self::Stream(stream) => {
                let stream = &mut **stream;
                stream.groups.lists.iter_mut().chain([&mut stream.entries]).collect()
            }
        }
    }

    /// Returns whether both collections have the same type and the same number of lists. Only then may one
    /// take pages from the other, because a page caches a search prefix whose meaning depends on the list
    /// that contains the page.
    pub(crate) fn has_same_parts(&self, other: &Self) -> bool {
        self.kind() == other.kind() && self.parts().len() == other.parts().len()
    }

    /// Returns everything about the collection except the items of its lists.
    pub(crate) fn without_items(&self) -> Self {
        let mut shape = self.clone();
        for list in shape.parts_mut() {
            *list = PagedList::default();
        }
        shape
    }

    /// Removes the items that are already validated and are not needed to validate later ones. This lets a
    /// caller check a large value without keeping it in memory. Returns the number and the size of the
    /// removed items, which all belong to the last list.
    pub(crate) fn discard_checked(&mut self) -> (usize, usize) {
        let list = match self {
            Self::Hash(Hash { fields: Dict { items, is_hashed: true }, expiry_times: None })
            | Self::Set(Dict { items, is_hashed: true })
            | Self::SortedSet(SortedSet { order: items, scores: Some(_) })
            | Self::List(items) => items,
            Self::Stream(stream) => &mut stream.entries,
            // These items must be kept. Each new element of a small collection is compared with all earlier
            // ones, and each expiry time of a hash is checked against the fields.
            Self::Hash(_) | Self::Set(_) | Self::SortedSet(_) => return (0, 0),
        };

        // The last item stays, because the order of the next one is checked against it.
        let count = list.len().saturating_sub(1);
        let before = list.item_bytes();
        list.remove(0..count);
        (count, before - list.item_bytes())
    }

    /// Returns the encoded length that the collection would have if [`Self::discard_checked`] had removed
    /// nothing. `count` and `bytes` are the totals that it has removed.
    pub(crate) fn encoded_len_with(&self, count: usize, bytes: usize) -> usize {
        let growth =
            self.parts().last().map_or(0, |list| list.encoded_len_with(count, bytes) - list.encoded_len());
        self.encoded_len() + growth
    }
}

impl SortedSet {
    fn parts(&self) -> Vec<&PagedList> {
        self.scores.iter().map(|scores| &scores.items).chain([&self.order]).collect()
    }

    fn parts_mut(&mut self) -> Vec<&mut PagedList> {
        self.scores.iter_mut().map(|scores| &mut scores.items).chain([&mut self.order]).collect()
    }
}
