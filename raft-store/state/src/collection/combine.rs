//! Union, intersection and difference of sets and sorted sets, for commands such as `SUNION` and
//! `ZINTERSTORE`. Members of an ordinary set have the score 1.
//!
//! To compare two sets, an intersection or a difference iterates over the smaller one and looks its members
//! up in the larger one. Scores use only IEEE 754 addition and multiplication, which give the same result
//! on every platform, and therefore on every replica.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Collection, CollectionKind};

/// A member of a set, and its score.
pub type MemberScore<'a> = (&'a [u8], f64);

/// An iterator over members and their scores.
pub type Members<'a> = Box<dyn Iterator<Item = MemberScore<'a>> + 'a>;

/// A set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetOperation {
    /// The members that all sets have.
    Intersection,
    /// The members that any set has.
    Union,
    /// The members of the first set that no other set has.
    Difference,
}

/// The `AGGREGATE` option: how a member's scores in several sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aggregate {
    /// The sum of the scores.
    Sum,
    /// The lowest score.
    Min,
    /// The highest score.
    Max,
}

impl Aggregate {
    fn apply(self, one: f64, other: f64) -> f64 {
        match self {
            // As in Redis, the sum of `+inf` and `-inf` is 0.
            Self::Sum => nan_to_zero(one + other),
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

/// A set operation with its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Combination {
    /// The operation.
    pub operation: SetOperation,
    /// The factor for the scores of each set, from [`f64::to_bits`]. A missing weight is 1.
    pub weight_bits: Vec<u64>,
    /// How the weighted scores of a member are combined.
    pub aggregate: Aggregate,
}

impl Combination {
    /// Creates an operation without options.
    pub fn new(operation: SetOperation) -> Self {
        Self { operation, weight_bits: Vec::new(), aggregate: Aggregate::Sum }
    }

    /// Returns the members of the result, each once. No score is NaN.
    pub fn members<'a>(&self, sets: &'a [Collection]) -> Members<'a> {
        match self.operation {
            SetOperation::Intersection => intersection(self.weighted(sets), self.aggregate),
            SetOperation::Union => union(self.weighted(sets), self.aggregate),
            SetOperation::Difference => difference(sets),
        }
    }

    /// Returns the sets over which [`Self::members`] iterates, so that the caller can compute the cost in
    /// advance. There is one for each operand: the operand itself, or the smaller set whose members are
    /// looked up in it.
    pub(crate) fn visited<'a>(&self, sets: &'a [Collection]) -> Vec<&'a Collection> {
        let probes = match self.operation {
            SetOperation::Intersection => sets.iter().min_by_key(|set| set.len()),
            SetOperation::Union => None,
            SetOperation::Difference => sets.first(),
        };
        sets.iter().map(|set| probes.filter(|probes| probes.len() <= set.len()).unwrap_or(set)).collect()
    }

    /// Pairs the sets with their weights. Floating-point sums depend on the order, and Redis begins with the
    /// smallest set.
    fn weighted<'a>(&self, sets: &'a [Collection]) -> Vec<(&'a Collection, f64)> {
        let weights = self.weight_bits.iter().map(|bits| f64::from_bits(*bits)).chain(std::iter::repeat(1.0));
        let mut sets: Vec<_> = sets.iter().zip(weights).collect();
        sets.sort_by_key(|(set, _)| set.len());
        sets
    }
}

impl CollectionKind {
    /// Returns whether the set operations of this type accept a collection as an operand.
    pub fn accepts_operand(self, operand: &Collection) -> bool {
        operand.kind() == self || operand.kind() == Self::Set
    }
}

fn intersection<'a>(sets: Vec<(&'a Collection, f64)>, aggregate: Aggregate) -> Members<'a> {
    let Some(&(smallest, weight)) = sets.first() else { return Box::new(std::iter::empty()) };
    Box::new(members_of(smallest).filter_map(move |(member, score)| {
        let mut total = nan_to_zero(score * weight);
        for (set, weight) in &sets[1..] {
            // Weighting can give NaN, as in `inf * 0`. Redis replaces that with 0 only for the first set,
            // and passes it to the aggregation for the later ones.
            total = aggregate.apply(total, score_in(set, member)? * weight);
        }
        Some((member, total))
    }))
}

fn union<'a>(sets: Vec<(&'a Collection, f64)>, aggregate: Aggregate) -> Members<'a> {
    let mut all: BTreeMap<&[u8], f64> = BTreeMap::new();
    for (set, weight) in sets {
        for (member, score) in members_of(set) {
            let score = nan_to_zero(score * weight);
            all.entry(member).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
        }
    }
    Box::new(all.into_iter())
}

fn difference(sets: &[Collection]) -> Members<'_> {
    let Some((first, others)) = sets.split_first() else { return Box::new(std::iter::empty()) };
    let (smaller, larger): (Vec<&Collection>, Vec<&Collection>) =
        others.iter().partition(|set| set.len() < first.len());
    let excluded: BTreeSet<&[u8]> =
        smaller.into_iter().flat_map(members_of).map(|(member, _)| member).collect();
    Box::new(members_of(first).filter(move |(member, _)| {
        !excluded.contains(member) && larger.iter().all(|set| score_in(set, member).is_none())
    }))
}

fn members_of(set: &Collection) -> Members<'_> {
    match set {
        Collection::Set(set) => Box::new(set.iter().map(|(member, _)| (member, 1.0))),
        Collection::SortedSet(set) => Box::new(set.iter().map(|(score, member)| (member, score))),
        _ => Box::new(std::iter::empty()),
    }
}

fn score_in(set: &Collection, member: &[u8]) -> Option<f64> {
    match set {
        Collection::Set(set) => set.contains(member).then_some(1.0),
        Collection::SortedSet(set) => set.score(member),
        _ => None,
    }
}

fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::collection::SortedSet;

    fn sorted_set(members: &BTreeMap<u8, i8>) -> Collection {
        let mut set = SortedSet::default();
        for (member, score) in members {
            set.insert(&[*member], f64::from(*score));
        }
        Collection::SortedSet(set)
    }

    proptest! {
        #[test]
        fn set_operations_match_their_definitions(
            models in prop::collection::vec(prop::collection::btree_map(0..12_u8, any::<i8>(), 0..10), 1..4)
        ) {
            let sets: Vec<Collection> = models.iter().map(sorted_set).collect();
            for operation in [SetOperation::Intersection, SetOperation::Union, SetOperation::Difference] {
                let mut expected = Vec::new();
                for member in 0..12_u8 {
                    let scores: Vec<f64> =
                        models.iter().filter_map(|model| model.get(&member)).map(|score| f64::from(*score)).collect();
                    let is_included = match operation {
                        SetOperation::Intersection => scores.len() == models.len(),
                        SetOperation::Union => !scores.is_empty(),
                        SetOperation::Difference => scores.len() == 1 && models[0].contains_key(&member),
                    };
                    if is_included {
                        expected.push((member, scores.iter().sum::<f64>()));
                    }
                }
                let mut found: Vec<(u8, f64)> =
                    Combination::new(operation).members(&sets).map(|(member, score)| (member[0], score)).collect();
                found.sort_by_key(|(member, _)| *member);
                prop_assert_eq!(found, expected);
            }
        }
    }
}
