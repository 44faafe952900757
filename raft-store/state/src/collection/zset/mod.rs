//! The sorted set data structure: members ordered by score, then lexicographically.

pub(super) mod commands;

use std::ops::Range;

use super::dict::{Dict, Update};
use super::paged_list::PagedList;
use super::paged_list::bulk::{BULK_CHANGES_MIN, SearchResult};
use super::validation::are_distinct;

const SCORE_BYTES: usize = size_of::<f64>();
/// A set with more members gets a score dictionary. Redis has the same limits.
const SMALL_COUNT_MAX: usize = 128;
/// A member with more bytes also gives its set a score dictionary.
const SMALL_BYTES_MAX: usize = 64;

/// If more than 1/N of the members are removed, the score dictionary is scanned once instead of being
/// searched for each member.
const SCAN_DIVISOR: usize = if cfg!(test) { 4 } else { 32 };

/// A sorted set. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SortedSet {
    /// Each item is an order-preserving encoding of the score, followed by the member.
    pub(super) order: PagedList,
    /// Maps each member to its score. `None` for small sets, which are searched linearly.
    pub(super) scores: Option<Dict>,
}

/// A score and the sorted set member that has it.
pub type Scored<'a> = (f64, &'a [u8]);

impl SortedSet {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.scores {
            Some(scores) => {
                scores.get(member).and_then(|bytes| bytes.first_chunk()).map(|bytes| decode_score(*bytes))
            }
            None => self.iter().find(|(_, other)| *other == member).map(|(score, _)| score),
        }
    }

    /// Returns the rank of a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.index_of(&encode_item(self.score(member)?, member)))
    }

    /// Inserts a member or updates its score.
    pub fn insert(&mut self, member: &[u8], score: f64) {
        self.update(member, |_| Update::Set(score));
    }

    /// Inserts members or updates their scores, in order. Returns the number of new members.
    pub fn insert_all<T: AsRef<[u8]>>(&mut self, members: &[(T, f64)]) -> usize {
        let before = self.len();
        self.update_all(members, |(member, _)| member.as_ref(), |(_, score), _| Update::Set(*score));
        self.len() - before
    }

    /// Calls `new` with the member's current score and applies the result.
    fn update(&mut self, member: &[u8], new: impl FnOnce(Option<f64>) -> Update<f64>) {
        let mut current = None;
        let mut update = Update::Keep;
        if let Some(scores) = &mut self.scores {
            scores.update(member, |bytes| {
                current = bytes.map(|bytes| decode_item(bytes).0);
                update = new(current);
                encode_update(update)
            });
        } else {
            current = self.score(member);
            update = new(current);
        }
        if let (Some(current), Update::Set(_) | Update::Remove) = (current, update) {
            let at = self.index_of(&encode_item(current, member));
            self.order.remove(at..at + 1);
        }
        let Update::Set(score) = update else { return };
        let item = encode_item(score, member);
        self.order.insert(self.index_of(&item), &item);
        if self.scores.is_none() && (self.len() > SMALL_COUNT_MAX || member.len() > SMALL_BYTES_MAX) {
            self.scores = Some(self.build_score_dict());
        }
    }

    /// Has the same result as [`Self::update`] for each argument in order. `new` receives the arguments for
    /// the same member in their order.
    pub(super) fn update_all<'a, A>(
        &mut self,
        mut arguments: &'a [A],
        member_of: impl Fn(&'a A) -> &'a [u8],
        mut new: impl FnMut(&'a A, Option<f64>) -> Update<f64>,
    ) {
        while let [argument, rest @ ..] = arguments {
            if let Some(scores) = self.scores.as_mut().filter(|scores| scores.should_merge(arguments.len())) {
                let mut removed = Vec::new();
                let mut added = Vec::new();
                scores.merge(
                    arguments,
                    member_of,
                    |argument, bytes| encode_update(new(argument, bytes.map(|bytes| decode_item(bytes).0))),
                    |member, before, after| {
                        removed.extend(before.map(|score| [score, member].concat()));
                        added.extend(after.map(|score| [score, member].concat()));
                    },
                );
                return self.edit_order(removed, added);
            }
            self.update(member_of(argument), |current| new(argument, current));
            arguments = rest;
        }
    }

    fn edit_order(&mut self, mut removed: Vec<Vec<u8>>, mut added: Vec<Vec<u8>>) {
        removed.sort_unstable();
        added.sort_unstable();
        let removed = self.indexes_of(&removed);
        let added: Vec<(usize, Vec<u8>)> = self.indexes_of(&added).into_iter().zip(added).collect();
        self.order.edit(&removed, &added);
    }

    /// Returns [`Self::index_of`] for each of the sorted items.
    fn indexes_of<'a>(&'a self, items: &'a [Vec<u8>]) -> Vec<usize> {
        let targets: Vec<&'a [u8]> = items.iter().map(Vec::as_slice).collect();
        let found = self.order.search_all(&targets, |item| item, |item| self.find(item));
        found.into_iter().map(|(Ok((at, _)) | Err(at))| at).collect()
    }

    fn index_of(&self, item: &[u8]) -> usize {
        let (Ok((at, _)) | Err(at)) = self.find(item);
        at
    }

    fn find(&self, item: &[u8]) -> SearchResult<'_> {
        // The first four bytes of the encoded score. Each page caches them for its first item, which speeds
        // up the search.
        let prefix_of = |item: &[u8]| item.first_chunk().map_or(0, |score| u32::from_be_bytes(*score));
        self.order.search(prefix_of(item), prefix_of, |other| other.cmp(item))
    }

    fn build_score_dict(&self) -> Dict {
        let mut scores = Dict::default();
        for (score, member) in self.iter() {
            scores.insert(member, &encode_score(score));
        }
        scores
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.remove_all(&[member]) > 0
    }

    /// Removes members. Returns how many existed.
    pub(super) fn remove_all<T: AsRef<[u8]>>(&mut self, members: &[T]) -> usize {
        let before = self.len();
        self.update_all(members, |member| member.as_ref(), |_, _| Update::Remove);
        before - self.len()
    }

    /// Removes the members in a range of ranks.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        if let Some(scores) = &mut self.scores {
            if ranks.len() == self.order.len() {
                scores.items.remove(ranks.clone());
            } else if ranks.len() >= BULK_CHANGES_MIN.max(self.order.len() / SCAN_DIVISOR) {
                let indexes = score_indexes(&self.order, scores, &ranks);
                scores.items.edit(&indexes, &[]);
            } else {
                let items = self.order.iter_from(ranks.start).take(ranks.len());
                let members: Vec<&[u8]> = items.map(|item| decode_item(item).1).collect();
                scores.remove_all(&members);
            }
        }
        self.order.remove(ranks);
    }

    /// Returns the members in order.
    pub fn iter(&self) -> impl Iterator<Item = Scored<'_>> {
        self.iter_from(0)
    }

    /// Iterates over the members starting at `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> impl Iterator<Item = Scored<'_>> {
        self.order.iter_from(rank).map(decode_item)
    }

    /// Returns the number of members that satisfy `is_before`. The set must be partitioned so that they come
    /// first.
    pub(crate) fn count_before(&self, is_before: impl Fn(Scored<'_>) -> bool) -> usize {
        self.order.partition_point(|item| is_before(decode_item(item)))
    }

    /// Binary-searches by member bytes, for lexicographical ranges. If scores differ, members are not in that
    /// order and Redis leaves the result unspecified. All replicas must still agree, so this search is
    /// independent of page boundaries.
    pub(super) fn count_before_member(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut start = 0;
        let mut end = self.len();
        while start < end {
            let middle = start.midpoint(end);
            match self.iter_from(middle).next() {
                Some((_, member)) if is_before(member) => start = middle + 1,
                _ => end = middle,
            }
        }
        start
    }

    #[cfg(test)]
    fn is_valid(&self) -> bool {
        self.is_empty() && self.scores.as_ref().is_none_or(Dict::is_empty)
            || super::Collection::SortedSet(self.clone()).check().is_ok()
    }

    /// Returns whether the members from rank `start` on are well-formed, unique, in order, and in the score
    /// dictionary, which must be valid.
    pub(super) fn is_valid_from(&self, start: usize) -> bool {
        // A member is found by the bytes of its score, so each score must have only one encoding.
        let has_score = |item: &[u8]| {
            let score = decode_item(item).0;
            !score.is_nan() && item.starts_with(&encode_score(score))
        };
        let is_sorted = self.order.iter_from(start.saturating_sub(1)).is_sorted_by(|one, next| one < next);
        if !is_sorted || !self.order.iter_from(start).all(has_score) {
            return false;
        }
        let Some(scores) = &self.scores else {
            return self.len() <= SMALL_COUNT_MAX && are_distinct(self.iter().map(|(_, member)| member));
        };
        // Every item starts with a score, as checked above.
        let items = self.order.iter_from(start).filter_map(|item| item.split_at_checked(SCORE_BYTES));
        scores.contains_pairs(items.map(|(score, member)| (member, score)))
    }
}

/// Returns the indexes in `scores` of the members with these ranks. The range must not be empty. This is
/// one pass over the dictionary, which compares each member with the two ends of the range and hashes
/// nothing.
fn score_indexes(order: &PagedList, scores: &Dict, ranks: &Range<usize>) -> Vec<usize> {
    let at = |rank| order.get(rank).map(decode_item).unwrap_or_default();
    let removed = at(ranks.start)..=at(ranks.end - 1);
    let members = scores.iter().map(|(member, score)| (decode_item(score).0, member));
    members.enumerate().filter(|(_, scored)| removed.contains(scored)).map(|(index, _)| index).collect()
}

fn encode_update(update: Update<f64>) -> Update<[u8; SCORE_BYTES]> {
    match update {
        Update::Keep => Update::Keep,
        Update::Set(score) => Update::Set(encode_score(score)),
        Update::Remove => Update::Remove,
    }
}

fn encode_item(score: f64, member: &[u8]) -> Vec<u8> {
    [&encode_score(score)[..], member].concat()
}

fn decode_item(item: &[u8]) -> Scored<'_> {
    item.split_first_chunk().map_or((0.0, &[]), |(score, member)| (decode_score(*score), member))
}

/// Encodes a score so that byte order equals numeric order. Negative zero becomes zero.
fn encode_score(score: f64) -> [u8; SCORE_BYTES] {
    let bits = (score + 0.0).to_bits();
    let ordered = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    ordered.to_be_bytes()
}

fn decode_score(bytes: [u8; SCORE_BYTES]) -> f64 {
    let ordered = u64::from_be_bytes(bytes);
    f64::from_bits(if ordered >> 63 == 1 { ordered & !(1 << 63) } else { !ordered })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        #[ignore = "slow: over a second of CPU time"]
        fn sorted_set_matches_model(
            changes in proptest::collection::vec((any::<u8>(), proptest::option::of(-9..9_i32)), 1..400)
        ) {
            let mut set = SortedSet::default();
            let mut model = BTreeMap::<Vec<u8>, i32>::new();
            for (member, score) in changes {
                let member = vec![member; 2];
                match score {
                    Some(score) => {
                        set.insert(&member, score.into());
                        model.insert(member, score);
                    }
                    None => prop_assert_eq!(set.remove(&member), model.remove(&member).is_some()),
                }
                prop_assert!(set.is_valid());
            }
            let mut expected: Vec<_> = model.iter().map(|(member, score)| (*score, member)).collect();
            expected.sort_unstable();
            let found: Vec<_> = set.iter().map(|(score, member)| (score as i32, member.to_vec())).collect();
            prop_assert!(found.iter().map(|(score, member)| (*score, member)).eq(expected.iter().copied()));
            for (rank, (score, member)) in expected.into_iter().enumerate() {
                prop_assert_eq!((set.score(member), set.rank(member)), (Some(score.into()), Some(rank)));
            }
            let first = |set: &SortedSet| set.count_before_member(|member| member[0] < 128);
            let loaded = SortedSet { order: set.order.iter().collect(), scores: None };
            prop_assert_eq!(first(&set), first(&loaded), "the result differs on a replica that loaded a snapshot");
            prop_assert_eq!(set.count_before(|(score, _)| score < 3.0), model.values().filter(|score| **score < 3).count());
        }
    }

    proptest! {
        #[test]
        fn bulk_changes_match_single_changes(
            steps in proptest::collection::vec((0..4_u8, proptest::collection::vec((any::<u8>(), -9..9_i32), 0..80)), 1..6)
        ) {
            let mut bulk = SortedSet::default();

            // A long member makes the set use its large form, which has a dictionary of scores.
            bulk.insert(&[0; SMALL_BYTES_MAX + 1], 0.0);
            let mut single = bulk.clone();
            for (action, pairs) in steps {
                let pairs: Vec<([u8; 1], f64)> = pairs.into_iter().map(|(member, score)| ([member], score.into())).collect();
                let mut removed: Vec<Vec<u8>> = Vec::new();
                if action == 0 {
                    removed.extend(pairs.iter().map(|(member, _)| member.to_vec()));
                    bulk.remove_all(&removed);
                } else if action == 1 {
                    let start = pairs.len().min(bulk.len()) % 3;
                    let ranks = start..pairs.len().min(bulk.len());
                    removed.extend(bulk.iter_from(start).take(ranks.len()).map(|(_, member)| member.to_vec()));
                    bulk.remove_ranks(ranks);
                } else {
                    bulk.insert_all(&pairs);
                    for (member, score) in &pairs {
                        single.insert(member, *score);
                    }
                }
                for member in &removed {
                    single.remove(member);
                }
                prop_assert_eq!(&bulk, &single);
                prop_assert!(bulk.is_valid());
            }
        }
    }

    #[test]
    fn score_encoding_preserves_order() {
        let scores =
            [f64::NEG_INFINITY, -1e300, -1.5, -1e-300, 0.0, 5e-324, 0.1, 1.0, 2.0, 1e300, f64::INFINITY];
        assert!(scores.map(encode_score).is_sorted_by(|one, next| one < next));
        assert_eq!(scores.map(encode_score).map(decode_score), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
    }
}
