//! The sorted set data structure: members ordered by score, then lexicographically.

pub(super) mod commands;

use std::ops::Range;

use super::dict::Dict;
use super::paged_list::PagedList;
use super::validation::are_distinct;

const SCORE_BYTES: usize = size_of::<f64>();
/// A set with more members, or with a longer member, gets a score dictionary. Redis uses the same limits.
const SMALL_COUNT_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 64;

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
        self.update(member, |_| Some(score));
    }

    /// Calls `new` with the member's current score and stores the result, unless it is `None`.
    pub(super) fn update(&mut self, member: &[u8], new: impl FnOnce(Option<f64>) -> Option<f64>) {
        let (mut current, mut score) = (None, None);
        if let Some(scores) = &mut self.scores {
            scores.update(member, |bytes| {
                current = bytes.map(|bytes| decode_item(bytes).0);
                score = new(current);
                score.map(encode_score)
            });
        } else {
            current = self.score(member);
            score = new(current);
        }
        let Some(score) = score else { return };
        if let Some(current) = current {
            let at = self.index_of(&encode_item(current, member));
            self.order.remove(at..at + 1);
        }
        let item = encode_item(score, member);
        self.order.insert(self.index_of(&item), &item);
        if self.scores.is_none() && (self.len() > SMALL_COUNT_MAX || member.len() > SMALL_BYTES_MAX) {
            self.scores = Some(self.build_score_dict());
        }
    }

    fn index_of(&self, item: &[u8]) -> usize {
        let prefix_of = |item: &[u8]| item.first_chunk().map_or(0, |score| u32::from_be_bytes(*score));
        let (Ok((at, _)) | Err(at)) =
            self.order.search((prefix_of(item), prefix_of), |other| other.cmp(item));
        at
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
        let rank = self.rank(member);
        rank.into_iter().for_each(|rank| self.remove_ranks(rank..rank + 1));
        rank.is_some()
    }

    /// Removes the members in a range of ranks.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        if let Some(scores) = &mut self.scores {
            for item in self.order.iter_from(ranks.start).take(ranks.len()) {
                scores.remove(decode_item(item).1);
            }
        }
        self.order.remove(ranks);
    }

    /// Returns the members in order.
    pub fn iter(&self) -> impl Iterator<Item = Scored<'_>> {
        self.iter_from(0)
    }

    /// Iterates over the members starting at `rank`.
    pub fn iter_from(&self, rank: usize) -> impl Iterator<Item = Scored<'_>> {
        self.order.iter_from(rank).map(decode_item)
    }

    /// Returns the number of members that satisfy `is_before`. The set must be partitioned so that they come
    /// first.
    pub fn count_before(&self, is_before: impl Fn(Scored<'_>) -> bool) -> usize {
        self.order.partition_point(|item| is_before(decode_item(item)))
    }

    /// Binary-searches by member bytes, for lexicographical ranges. If scores differ, members are not in that
    /// order and Redis leaves the result unspecified. All replicas must still agree, so this search is
    /// independent of page boundaries.
    pub(super) fn count_before_member(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let (mut start, mut end) = (0, self.len());
        while start < end {
            let middle = start.midpoint(end);
            match self.iter_from(middle).next() {
                Some((_, member)) if is_before(member) => start = middle + 1,
                _ => end = middle,
            }
        }
        start
    }

    /// Returns whether all items are well-formed and in order, no member appears twice, and the score
    /// dictionary matches.
    pub(super) fn is_valid(&self) -> bool {
        // A member is found by the bytes of its score, so each score must have only one encoding.
        let has_score = |item: &[u8]| {
            let score = decode_item(item).0;
            !score.is_nan() && item.starts_with(&encode_score(score))
        };
        if !self.order.iter().all(has_score) || !self.order.iter().is_sorted_by(|one, next| one < next) {
            return false;
        }
        let Some(scores) = &self.scores else {
            return self.len() <= SMALL_COUNT_MAX && are_distinct(self.iter().map(|(_, member)| member));
        };
        let agrees = |item: &[u8]| scores.get(decode_item(item).1) == item.get(..SCORE_BYTES);
        scores.is_valid() && scores.len() == self.len() && self.order.iter().all(agrees)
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
        fn sorted_set_matches_model(
            changes in proptest::collection::vec((any::<u8>(), proptest::option::of(-9..9_i32)), 1..400)
        ) {
            let (mut set, mut model) = (SortedSet::default(), BTreeMap::<Vec<u8>, i32>::new());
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

    #[test]
    fn score_encoding_preserves_order() {
        let scores =
            [f64::NEG_INFINITY, -1e300, -1.5, -1e-300, 0.0, 5e-324, 0.1, 1.0, 2.0, 1e300, f64::INFINITY];
        assert!(scores.map(encode_score).is_sorted_by(|one, next| one < next));
        assert_eq!(scores.map(encode_score).map(decode_score), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
    }
}
