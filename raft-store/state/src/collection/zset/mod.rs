//! Members in order of their scores, and of their bytes where scores are equal.

pub(super) mod commands;

use std::ops::Range;

use super::dict::Dict;
use super::paged_list::Items;
use super::validation::are_distinct;

const SCORE_BYTES: usize = size_of::<f64>();
/// With more members, or a longer one, members are found through a dictionary. Redis has the same bounds.
const SMALL_COUNT_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 64;

/// Members with scores. Cloning shares them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SortedSet {
    /// Each item is a score, so that its bytes are in order, and a member.
    pub(super) order: Items,
    /// The score of each member. Small sets do without.
    pub(super) scores: Option<Dict>,
}

/// A member and its score.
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
                scores.get(member).and_then(|bytes| bytes.first_chunk()).map(|bytes| number_of(*bytes))
            }
            None => self.iter().find(|(_, other)| *other == member).map(|(score, _)| score),
        }
    }

    /// Returns the index of a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.place_of(&joined(self.score(member)?, member)))
    }

    /// Gives a member a score.
    pub fn put(&mut self, member: &[u8], score: f64) {
        self.update(member, |_| Some(score));
    }

    /// Gives a member the score that `new` makes of its current one, if it makes one.
    pub(super) fn update(&mut self, member: &[u8], new: impl FnOnce(Option<f64>) -> Option<f64>) {
        let (mut current, mut score) = (None, None);
        if let Some(scores) = &mut self.scores {
            scores.update(member, |bytes| {
                current = bytes.map(|bytes| taken_apart(bytes).0);
                score = new(current);
                score.map(bytes_of)
            });
        } else {
            current = self.score(member);
            score = new(current);
        }
        let Some(score) = score else { return };
        if let Some(current) = current {
            let at = self.place_of(&joined(current, member));
            self.order.remove(at..at + 1);
        }
        let item = joined(score, member);
        self.order.insert(self.place_of(&item), &item);
        if self.scores.is_none() && (self.len() > SMALL_COUNT_MAX || member.len() > SMALL_BYTES_MAX) {
            self.scores = Some(self.dictionary());
        }
    }

    /// Returns the index that an item has, or would have.
    fn place_of(&self, item: &[u8]) -> usize {
        let prefix_of = |item: &[u8]| item.first_chunk().map_or(0, |score| u32::from_be_bytes(*score));
        let (Ok((at, _)) | Err(at)) =
            self.order.search((prefix_of(item), prefix_of), |other| other.cmp(item));
        at
    }

    /// Returns the scores of all members.
    fn dictionary(&self) -> Dict {
        let mut scores = Dict::default();
        for (score, member) in self.iter() {
            scores.put(member, &bytes_of(score));
        }
        scores
    }

    /// Removes a member. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let rank = self.rank(member);
        rank.into_iter().for_each(|rank| self.remove_ranks(rank..rank + 1));
        rank.is_some()
    }

    /// Removes the members in a range of indexes.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        if let Some(scores) = &mut self.scores {
            for item in self.order.from(ranks.start).take(ranks.len()) {
                scores.remove(taken_apart(item).1);
            }
        }
        self.order.remove(ranks);
    }

    /// Returns the members in order.
    pub fn iter(&self) -> impl Iterator<Item = Scored<'_>> {
        self.from(0)
    }

    /// Returns the members from an index on.
    pub fn from(&self, rank: usize) -> impl Iterator<Item = Scored<'_>> {
        self.order.from(rank).map(taken_apart)
    }

    /// Returns the number of members for which `is_before` holds. These must be the first ones.
    pub fn count_before(&self, is_before: impl Fn(Scored<'_>) -> bool) -> usize {
        self.order.partition_point(|item| is_before(taken_apart(item)))
    }

    /// Returns the number of members whose bytes come first. Among different scores they have no order, and Redis promises no result.
    /// But all replicas need the same one, so this search does not depend on where pages end.
    pub(super) fn count_before_member(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let (mut start, mut end) = (0, self.len());
        while start < end {
            let middle = start.midpoint(end);
            match self.from(middle).next() {
                Some((_, member)) if is_before(member) => start = middle + 1,
                _ => end = middle,
            }
        }
        start
    }

    /// Returns whether all items are well-formed and in order, no member appears twice, and both parts agree.
    pub(super) fn is_valid(&self) -> bool {
        // A member is found by the bytes of its score, so each score must have only one encoding.
        let has_score = |item: &[u8]| {
            let score = taken_apart(item).0;
            !score.is_nan() && item.starts_with(&bytes_of(score))
        };
        if !self.order.iter().all(has_score) || !self.order.iter().is_sorted_by(|one, next| one < next) {
            return false;
        }
        let Some(scores) = &self.scores else {
            return self.len() <= SMALL_COUNT_MAX && are_distinct(self.iter().map(|(_, member)| member));
        };
        let agrees = |item: &[u8]| scores.get(taken_apart(item).1) == item.get(..SCORE_BYTES);
        scores.is_valid() && scores.len() == self.len() && self.order.iter().all(agrees)
    }
}

fn joined(score: f64, member: &[u8]) -> Vec<u8> {
    [&bytes_of(score)[..], member].concat()
}

fn taken_apart(item: &[u8]) -> Scored<'_> {
    item.split_first_chunk().map_or((0.0, &[]), |(score, member)| (number_of(*score), member))
}

/// Returns bytes that are in the same order as the numbers. Zero has no sign.
fn bytes_of(score: f64) -> [u8; SCORE_BYTES] {
    let bits = (score + 0.0).to_bits();
    let ordered = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    ordered.to_be_bytes()
}

fn number_of(bytes: [u8; SCORE_BYTES]) -> f64 {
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
        fn members_are_in_order_and_found(
            changes in proptest::collection::vec((any::<u8>(), proptest::option::of(-9..9_i32)), 1..400)
        ) {
            let (mut set, mut model) = (SortedSet::default(), BTreeMap::<Vec<u8>, i32>::new());
            for (member, score) in changes {
                let member = vec![member; 2];
                match score {
                    Some(score) => {
                        set.put(&member, score.into());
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
            prop_assert_eq!(first(&set), first(&loaded), "a replica that has loaded a snapshot differs");
            prop_assert_eq!(set.count_before(|(score, _)| score < 3.0), model.values().filter(|score| **score < 3).count());
        }
    }

    #[test]
    fn scores_are_in_order_as_bytes() {
        let scores =
            [f64::NEG_INFINITY, -1e300, -1.5, -1e-300, 0.0, 5e-324, 0.1, 1.0, 2.0, 1e300, f64::INFINITY];
        assert!(scores.map(bytes_of).is_sorted_by(|one, next| one < next));
        assert_eq!(scores.map(bytes_of).map(number_of), scores);
        assert_eq!(bytes_of(-0.0), bytes_of(0.0));
    }
}
