//! The dictionary behind hashes and sets: unique names with values. The values of a set are empty.
//!
//! A small dictionary keeps insertion order and is searched linearly. A large one is ordered by name hash,
//! which gives fast lookups and scan cursors that stay valid while it changes.

use quorate_base::codec::put_bytes;

use super::paged_list::{PagedList, split_item};
use super::validation::are_distinct;
use crate::map::{KeyRef, hash_of};

/// A dictionary with more names, or with a longer name or value, is converted to hash order. Redis uses the
/// same limits.
const SMALL_COUNT_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 64;

/// A map from names to values. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Dict {
    /// Each item is a length-prefixed name followed by its value.
    pub(super) items: PagedList,
    pub(super) is_hashed: bool,
}

/// A name and its value.
pub type NameAndValue<'a> = (&'a [u8], &'a [u8]);

impl Dict {
    /// Returns the number of names.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether there are no names.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns whether the names are ordered by hash rather than by insertion.
    pub fn is_hashed(&self) -> bool {
        self.is_hashed
    }

    /// Returns the value of a name.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.find(name).ok().map(|(_, item)| decode_item(item).1)
    }

    /// Returns whether the name exists.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_ok()
    }

    /// Inserts or overwrites a name. Returns whether the name is new.
    pub fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let mut is_new = false;
        self.update(name, |current| {
            is_new = current.is_none();
            Some(value)
        });
        is_new
    }

    /// Calls `new` with the current value of a name and stores the result, unless it is `None`. Returns
    /// whether a value was stored.
    pub(super) fn update<V: AsRef<[u8]>>(
        &mut self,
        name: &[u8],
        new: impl FnOnce(Option<&[u8]>) -> Option<V>,
    ) -> bool {
        let found = self.find(name);
        let Some(value) = new(found.ok().map(|(_, item)| decode_item(item).1)) else { return false };
        let is_large =
            self.len() >= SMALL_COUNT_MAX || name.len().max(value.as_ref().len()) > SMALL_BYTES_MAX;
        match found {
            Ok((at, _)) => self.items.replace(at, &encode_item(name, value.as_ref())),
            Err(at) => self.items.insert(at, &encode_item(name, value.as_ref())),
        }
        if is_large && !self.is_hashed {
            self.convert_to_hash_order();
        }
        true
    }

    pub(super) fn insert_if_absent(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.update(name, |current| current.is_none().then_some(value))
    }

    /// Removes a name. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let found = self.find(name).map(|(at, _)| at);
        found.into_iter().for_each(|at| self.items.remove(at..at + 1));
        found.is_ok()
    }

    /// Returns the name at an index, and its value.
    pub fn at(&self, index: usize) -> Option<NameAndValue<'_>> {
        self.items.get(index).map(decode_item)
    }

    /// Returns the names and values.
    pub fn iter(&self) -> impl Iterator<Item = NameAndValue<'_>> {
        self.items.iter().map(decode_item)
    }

    /// Returns about `count` names and values starting at `cursor`, and the next cursor (0 at the end). A
    /// name that exists throughout the scan appears in exactly one page.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<NameAndValue<'_>>) {
        if !self.is_hashed {
            return (0, self.iter().collect());
        }
        let is_before = |item: &[u8]| u64::from(hash(decode_item(item).0)) < cursor;
        let start = self.items.partition_point(is_before);
        let (mut page, mut last) = (Vec::new(), None);
        for (name, value) in self.items.iter_from(start).map(decode_item) {
            let hash = hash(name);
            if page.len() >= count && last != Some(hash) {
                return (hash.into(), page);
            }
            page.push((name, value));
            last = Some(hash);
        }
        (0, page)
    }

    /// Returns the index and item of a name, or else its insertion index.
    fn find(&self, name: &[u8]) -> Result<(usize, &[u8]), usize> {
        if !self.is_hashed {
            return self
                .items
                .iter()
                .enumerate()
                .find(|(_, item)| decode_item(item).0 == name)
                .ok_or(self.len());
        }
        let target = (hash(name), name);
        self.items.search((target.0, |item| hash(decode_item(item).0)), |item| {
            let (other, _) = decode_item(item);
            (hash(other), other).cmp(&target)
        })
    }

    fn convert_to_hash_order(&mut self) {
        let mut items: Vec<&[u8]> = self.items.iter().collect();
        items.sort_by_cached_key(|item| {
            let (name, _) = decode_item(item);
            (hash(name), name)
        });
        (self.items, self.is_hashed) = (items.into_iter().collect(), true);
    }

    pub(super) fn is_valid(&self) -> bool {
        if !self.items.iter().all(|item| split_item(item).is_some()) {
            return false;
        }
        let names = self.iter().map(|(name, _)| name);
        if self.is_hashed {
            names.map(|name| (hash(name), name)).is_sorted_by(|one, next| one < next)
        } else {
            self.len() <= SMALL_COUNT_MAX && are_distinct(names)
        }
    }
}

fn hash(name: &[u8]) -> u32 {
    hash_of(KeyRef::of_name(name))
}

fn encode_item(name: &[u8], value: &[u8]) -> Vec<u8> {
    let mut item = Vec::with_capacity(name.len() + value.len() + 2);
    put_bytes(&mut item, name);
    item.extend_from_slice(value);
    item
}

fn decode_item(item: &[u8]) -> NameAndValue<'_> {
    split_item(item).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn dict_matches_btree_map_model(
            changes in proptest::collection::vec((any::<u8>(), proptest::option::of(0..70_usize)), 1..400)
        ) {
            let (mut dict, mut model) = (Dict::default(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
            for (name, len) in changes {
                let name = vec![name; 1 + usize::from(name % 3)];
                match len {
                    Some(len) => {
                        let value = vec![7; len];
                        prop_assert_eq!(dict.insert(&name, &value), model.insert(name, value).is_none());
                    }
                    None => prop_assert_eq!(dict.remove(&name), model.remove(&name).is_some()),
                }
                prop_assert!(dict.is_valid());
            }
            let all: BTreeMap<_, _> = dict.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
            prop_assert_eq!(all.len(), dict.len());
            prop_assert_eq!(&all, &model);
            let (mut seen, mut cursor) = (Vec::new(), 0);
            loop {
                let (next, page) = dict.scan(cursor, 10);
                seen.extend(page.into_iter().map(|(name, _)| name.to_vec()));
                cursor = next;
                if cursor == 0 { break }
            }
            seen.sort_unstable();
            prop_assert!(seen.iter().eq(model.keys()));
        }
    }

    #[test]
    fn small_dict_keeps_insertion_order() {
        let mut dict = Dict::default();
        for name in ["zero", "one", "two", "one"] {
            dict.insert(name.as_bytes(), b"");
        }
        assert!(dict.iter().map(|(name, _)| name).eq([&b"zero"[..], b"one", b"two"]));
        dict.insert(&[b'x'; SMALL_BYTES_MAX + 1], b"");
        assert!(dict.is_hashed() && dict.is_valid() && dict.len() == 4);
    }
}
