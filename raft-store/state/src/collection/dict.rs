//! The dictionary behind hashes and sets: unique names with values. The values of a set are empty.
//!
//! A small dictionary keeps insertion order and is searched linearly. A large one is ordered by name hash,
//! which gives fast lookups and scan cursors that stay valid while it changes.

use quorate_primitives::codec::put_bytes;
use quorate_primitives::limits::HASHED_NAME_BYTES;

use super::paged_list::bulk::{BULK_CHANGES_MIN, SearchResult};
use super::paged_list::{PagedList, split_item};
use super::validation::are_distinct;
use crate::key_hash::{KeyRef, hash_of};

/// A dictionary with more names is converted to hash order, and never converted back. Redis has the same
/// limits.
const SMALL_COUNT_MAX: usize = 128;
/// A name or value with more bytes also converts the dictionary to hash order.
const SMALL_BYTES_MAX: usize = 64;
/// The number of names that [`Dict::contains_pairs`] sorts at a time, which bounds its memory.
const LOOKUP_BATCH_NAMES: usize = if cfg!(test) { 50 } else { 1 << 18 };

/// A map from names to values. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Dict {
    /// Each item is a length-prefixed name followed by its value.
    pub(super) items: PagedList,
    /// Whether the items are ordered by name hash and then by name, rather than by insertion.
    pub(super) is_hashed: bool,
}

/// A name and its value.
pub type NameAndValue<'a> = (&'a [u8], &'a [u8]);

/// The change that a callback requests for one name of a dictionary, or one member of a sorted set.
#[derive(Debug, Clone, Copy)]
pub(super) enum Update<V> {
    Keep,
    Set(V),
    Remove,
}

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
    pub(crate) fn is_hashed(&self) -> bool {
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

    /// Returns whether every name in `pairs` exists and has the given value. The names are sorted into hash
    /// order first, so that the lookups in one page of the list follow each other.
    pub(super) fn contains_pairs<'a>(&'a self, mut pairs: impl Iterator<Item = NameAndValue<'a>>) -> bool {
        if !self.is_hashed {
            return pairs.all(|(name, value)| self.get(name) == Some(value));
        }
        loop {
            let mut batch: Vec<(SortKey<'a>, &'a [u8])> = pairs
                .by_ref()
                .take(LOOKUP_BATCH_NAMES)
                .map(|(name, value)| (sort_key(name), value))
                .collect();
            if batch.is_empty() {
                return true;
            }
            batch.sort_unstable();
            let (targets, values): (Vec<SortKey<'a>>, Vec<&'a [u8]>) = batch.into_iter().unzip();
            let mut results = self.find_all(&targets).into_iter().zip(values);
            if !results.all(|(found, value)| found.is_ok_and(|(_, item)| decode_item(item).1 == value)) {
                return false;
            }
        }
    }

    /// Inserts or overwrites a name. Returns whether the name is new.
    pub fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let mut is_new = false;
        self.update(name, |current| {
            is_new = current.is_none();
            Update::Set(value)
        });
        is_new
    }

    /// Inserts or overwrites names, in order. Returns the number of new names.
    pub fn insert_all<T: AsRef<[u8]>>(&mut self, pairs: &[[T; 2]]) -> usize {
        let before = self.len();
        self.update_all(pairs, |[name, _]| name.as_ref(), |[_, value], _| Update::Set(value));
        self.len() - before
    }

    /// Inserts the names that are absent, with empty values. Returns their number.
    pub(crate) fn insert_names<T: AsRef<[u8]>>(&mut self, names: &[T]) -> usize {
        let before = self.len();
        self.update_all(
            names,
            |name| name.as_ref(),
            |_, current| if current.is_some() { Update::Keep } else { Update::Set(b"") },
        );
        self.len() - before
    }

    pub(super) fn insert_if_absent(&mut self, name: &[u8], value: &[u8]) -> bool {
        let before = self.len();
        self.update(name, |current| if current.is_some() { Update::Keep } else { Update::Set(value) });
        self.len() > before
    }

    /// Removes a name. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.remove_all(&[name]) > 0
    }

    /// Removes names. Returns how many existed.
    pub(super) fn remove_all<T: AsRef<[u8]>>(&mut self, names: &[T]) -> usize {
        let before = self.len();
        self.update_all(names, |name| name.as_ref(), |_, _| Update::<[u8; 0]>::Remove);
        before - self.len()
    }

    /// Calls `new` with the current value of a name and applies the result.
    pub(super) fn update<V: AsRef<[u8]>>(
        &mut self,
        name: &[u8],
        new: impl FnOnce(Option<&[u8]>) -> Update<V>,
    ) {
        let found = self.find(name);
        let update = new(found.ok().map(|(_, item)| decode_item(item).1));
        let (Ok((at, _)) | Err(at)) = found;
        let old = at..at + usize::from(found.is_ok());
        match update {
            Update::Keep => (),
            Update::Remove => self.items.remove(old),
            Update::Set(value) => {
                let is_large =
                    self.len() >= SMALL_COUNT_MAX || name.len().max(value.as_ref().len()) > SMALL_BYTES_MAX;
                self.items.splice(old, &[&encode_item(name, value.as_ref())]);
                if is_large && !self.is_hashed {
                    self.convert_to_hash_order();
                }
            }
        }
    }

    /// Has the same result as [`Self::update`] for each argument in order.
    fn update_all<'a, A, V: AsRef<[u8]>>(
        &mut self,
        mut arguments: &'a [A],
        name_of: impl Fn(&'a A) -> &'a [u8],
        mut new: impl FnMut(&'a A, Option<&[u8]>) -> Update<V>,
    ) {
        while let [argument, rest @ ..] = arguments {
            if self.should_merge(arguments.len()) {
                return self.merge(arguments, name_of, new, |_, _, _| ());
            }
            self.update(name_of(argument), |current| new(argument, current));
            arguments = rest;
        }
    }

    /// Returns whether `count` updates can and should be made by [`Self::merge`].
    pub(super) fn should_merge(&self, count: usize) -> bool {
        self.is_hashed && count >= BULK_CHANGES_MIN
    }

    /// Applies many updates in one pass. The dictionary must be in hash order.
    ///
    /// `new` computes the update for an argument from the current value of its name. If several arguments
    /// have the same name, `new` receives them in their original order. `on_change` is then called once for
    /// each name that was set or removed, with the name, its old value and its new value.
    pub(super) fn merge<'a, A, V: AsRef<[u8]>>(
        &mut self,
        arguments: &'a [A],
        name_of: impl Fn(&'a A) -> &'a [u8],
        mut new: impl FnMut(&'a A, Option<&[u8]>) -> Update<V>,
        mut on_change: impl FnMut(&[u8], Option<&[u8]>, Option<&[u8]>),
    ) {
        let mut sorted: Vec<(SortKey<'a>, usize)> =
            arguments.iter().map(name_of).map(sort_key).zip(0..).collect();
        sorted.sort_unstable();
        let groups = || sorted.chunk_by(|one, next| one.0 == next.0);
        let targets: Vec<SortKey<'a>> = groups().map(|group| group[0].0).collect();

        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (group, found) in groups().zip(self.find_all(&targets)) {
            let (Ok((at, _)) | Err(at)) = found;
            let old = found.ok().map(|(_, item)| decode_item(item).1);

            // The outer `None` means that the name keeps its old value.
            let mut latest: Option<Option<V>> = None;
            for (_, position) in group {
                let current = latest.as_ref().map_or(old, |value| value.as_ref().map(V::as_ref));
                match new(&arguments[*position], current) {
                    Update::Keep => (),
                    Update::Set(value) => latest = Some(Some(value)),
                    Update::Remove => latest = Some(None),
                }
            }

            let Some(value) = latest else { continue };
            let ((_, name), _) = group[0];
            let value: Option<&[u8]> = value.as_ref().map(V::as_ref);
            removed.extend(old.map(|_| at));
            added.extend(value.map(|value| (at, encode_item(name, value))));
            on_change(name, old, value);
        }

        self.items.edit(&removed, &added);
    }

    /// Iterates over the names and values at `indexes`.
    pub(super) fn select(&self, indexes: &[usize]) -> impl Iterator<Item = NameAndValue<'_>> {
        self.items.select(indexes).map(decode_item)
    }

    /// Returns the name at an index, and its value.
    pub fn at(&self, index: usize) -> Option<NameAndValue<'_>> {
        self.items.get(index).map(decode_item)
    }

    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = NameAndValue<'_>> {
        self.items.iter_from(index).map(decode_item)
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

        // A cursor is the hash at which to continue, so a page never ends between names with the same hash.
        let Ok(cursor) = u32::try_from(cursor) else { return (0, Vec::new()) };
        // The empty name precedes all others with the same hash.
        let (Ok((start, _)) | Err(start)) = self.find_hashed((cursor, &[]));
        let mut page = Vec::new();
        let mut last = None;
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
        self.find_hashed(sort_key(name))
    }

    fn find_hashed(&self, target: SortKey<'_>) -> SearchResult<'_> {
        let prefix_of = |item: &[u8]| hash(decode_item(item).0);
        self.items.search(target.0, prefix_of, |item| sort_key(decode_item(item).0).cmp(&target))
    }

    fn find_all<'a>(&'a self, targets: &[SortKey<'a>]) -> Vec<SearchResult<'a>> {
        self.items.search_all(
            targets,
            |item| sort_key(decode_item(item).0),
            |target| self.find_hashed(*target),
        )
    }

    fn convert_to_hash_order(&mut self) {
        let mut items: Vec<&[u8]> = self.items.iter().collect();
        items.sort_by_cached_key(|item| {
            let (name, _) = decode_item(item);
            (hash(name), name)
        });
        self.items = items.into_iter().collect();
        self.is_hashed = true;
    }

    /// Returns whether the items from index `start` on are well-formed, unique and in order.
    pub(super) fn is_valid_from(&self, start: usize) -> bool {
        if !self.items.iter_from(start).all(|item| split_item(item).is_some()) {
            return false;
        }
        let first = if self.is_hashed { start.saturating_sub(1) } else { 0 };
        let names = self.items.iter_from(first).map(|item| decode_item(item).0);
        if self.is_hashed {
            names.map(|name| (hash(name), name)).is_sorted_by(|one, next| one < next)
        } else {
            self.len() <= SMALL_COUNT_MAX && are_distinct(names)
        }
    }
}

/// The position of a name in hash order.
type SortKey<'a> = (u32, &'a [u8]);

fn sort_key(name: &[u8]) -> SortKey<'_> {
    (hash(name), name)
}

fn hash(name: &[u8]) -> u32 {
    // A search hashes each stored name that it compares with, so hashing must be fast even for a huge name.
    // Only the two ends of a long name are hashed.
    if name.len() > 2 * HASHED_NAME_BYTES {
        return hash(&name[..HASHED_NAME_BYTES])
            ^ hash(&name[name.len() - HASHED_NAME_BYTES..]).rotate_left(1);
    }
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
        #[ignore = "slow: over a second of CPU time"]
        fn dict_matches_btree_map_model(
            changes in proptest::collection::vec((any::<u8>(), proptest::option::of(0..70_usize)), 1..400)
        ) {
            let mut dict = Dict::default();
            let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();

            // A length of `None` removes the name. Lengths above `SMALL_BYTES_MAX` (64) make the dictionary
            // switch from insertion order to hash order.
            for (name, len) in changes {
                let name = vec![name; 1 + usize::from(name % 3)];
                match len {
                    Some(len) => {
                        let value = vec![7; len];
                        prop_assert_eq!(dict.insert(&name, &value), model.insert(name, value).is_none());
                    }
                    None => prop_assert_eq!(dict.remove(&name), model.remove(&name).is_some()),
                }
                prop_assert!(dict.is_valid_from(0));
            }
            let all: BTreeMap<_, _> = dict.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
            prop_assert_eq!(all.len(), dict.len());
            prop_assert_eq!(&all, &model);
            let mut seen = Vec::new();
            let mut cursor = 0;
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

    proptest! {
        #[test]
        fn bulk_updates_match_single_updates(
            steps in proptest::collection::vec((0..3_u8, proptest::collection::vec((any::<u8>(), 0..67_usize), 0..60)), 1..6)
        ) {
            let mut bulk = Dict::default();
            let mut single = Dict::default();
            for (action, pairs) in steps {
                let pairs: Vec<[Vec<u8>; 2]> = pairs.into_iter().map(|(name, len)| [vec![name], vec![7; len]]).collect();
                let names: Vec<&[u8]> = pairs.iter().map(|[name, _]| &name[..]).collect();
                let (found, expected) = match action {
                    0 => (bulk.remove_all(&names), names.iter().filter(|name| single.remove(name)).count()),
                    1 => (bulk.insert_names(&names), names.iter().filter(|name| single.insert_if_absent(name, b"")).count()),
                    _ => (bulk.insert_all(&pairs), pairs.iter().filter(|[name, value]| single.insert(name, value)).count()),
                };
                prop_assert_eq!((found, &bulk), (expected, &single));
            }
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
        assert!(dict.is_hashed() && dict.is_valid_from(0) && dict.len() == 4);
    }
}
