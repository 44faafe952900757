//! Lets the reply of a range read, such as `HGETALL` or `ZRANGE`, be built in pieces.
//!
//! A `Selection` identifies the elements of the reply by their indexes, without copying them. Their number
//! is thus known in advance, and a reply of any size can be produced piece by piece from a copy-on-write
//! clone of the collection, while the map keeps changing.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::limits::{HEAVY_READ_BYTES, RANGE_PIECE_ELEMENTS_MAX};
use serde::{Deserialize, Serialize};

use super::stream::entries::entry_replies;
use super::{Collection, CollectionReply};
use crate::reply_budget::ReplyBudget;

/// Finds the elements of a range read from its arguments. Returns `None` if the reply is an error or null.
pub(super) type Selector = fn(&Collection, &[Bytes]) -> Option<Selection>;

/// Consecutive elements of one version of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// The indexes of the elements, in the collection's own order.
    pub(super) indexes: Range<usize>,
    /// Whether the reply lists them from the last to the first.
    pub(super) is_reversed: bool,
    pub(super) projection: Projection,
}

/// The data of each element that a reply contains. Only hashes and sorted sets have a choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Projection {
    /// The fields of a hash, or the members of a sorted set.
    Names,
    /// The values of a hash.
    Values,
    /// Fields with their values, or members with their scores.
    Pairs,
}

impl Selection {
    pub(super) fn all(collection: &Collection, projection: Projection) -> Self {
        Self { indexes: 0..collection.len(), is_reversed: false, projection }
    }

    /// Returns the number of elements.
    pub fn count(&self) -> usize {
        self.indexes.len()
    }

    /// Returns the next piece of the reply, after the first `skipped` elements. The result is the number of
    /// elements in the piece, and an encoded [`CollectionReply`] of the same type as the whole reply. A
    /// piece ends with the element that makes it reach [`HEAVY_READ_BYTES`], or after
    /// `RANGE_PIECE_ELEMENTS_MAX` elements.
    pub fn piece(&self, collection: &Collection, skipped: usize) -> (usize, Bytes) {
        let skipped = skipped.min(self.count());
        let count_max = (self.count() - skipped).min(RANGE_PIECE_ELEMENTS_MAX);
        let start_of = |count: usize| {
            if self.is_reversed { self.indexes.end - skipped - count } else { self.indexes.start + skipped }
        };
        let items = collection.elements().iter_from(start_of(count_max)).take(count_max);
        let mut sizes: Vec<usize> = items.map(<[u8]>::len).collect();
        if self.is_reversed {
            sizes.reverse();
        }
        let mut bytes = 0;
        let is_last = |size: &usize| {
            bytes += size;
            bytes >= HEAVY_READ_BYTES
        };
        let count = sizes.iter().position(is_last).map_or(sizes.len(), |last| last + 1);
        (count, self.reply(collection, start_of(count), count).encode())
    }

    fn reply(&self, collection: &Collection, start: usize, count: usize) -> CollectionReply {
        match (collection, self.projection) {
            (Collection::Hash(hash), Projection::Pairs) => {
                let pairs = hash.iter_from(start).map(|(field, value)| (copy(field), copy(value)));
                CollectionReply::Map(self.ordered(pairs, count))
            }
            (Collection::Hash(hash), Projection::Names) => CollectionReply::List(
                self.ordered(hash.iter_from(start).map(|(field, _)| copy(field)), count),
            ),
            (Collection::Hash(hash), Projection::Values) => CollectionReply::List(
                self.ordered(hash.iter_from(start).map(|(_, value)| copy(value)), count),
            ),

            (Collection::Set(set), _) => CollectionReply::Set(
                self.ordered(set.iter_from(start).map(|(member, _)| copy(member)), count),
            ),
            (Collection::List(list), _) => {
                CollectionReply::List(self.ordered(list.iter_from(start).map(copy), count))
            }

            (Collection::SortedSet(set), Projection::Pairs) => {
                let pairs = set
                    .iter_from(start)
                    .map(|(score, member)| (copy(member), CollectionReply::Double(score)));
                CollectionReply::Pairs(self.ordered(pairs, count))
            }
            (Collection::SortedSet(set), _) => CollectionReply::List(
                self.ordered(set.iter_from(start).map(|(_, member)| copy(member)), count),
            ),

            (Collection::Stream(stream), _) => {
                match entry_replies(stream.iter_from(start).take(count), &mut ReplyBudget::new(usize::MAX)) {
                    Ok(entries) => CollectionReply::List(self.ordered(entries.into_iter(), count)),
                    Err(rejection) => CollectionReply::Rejected(rejection),
                }
            }
        }
    }

    fn ordered<T>(&self, elements: impl Iterator<Item = T>, count: usize) -> Vec<T> {
        let mut elements: Vec<T> = elements.take(count).collect();
        if self.is_reversed {
            elements.reverse();
        }
        elements
    }
}

fn copy(bytes: &[u8]) -> CollectionReply {
    CollectionReply::Bytes(Bytes::copy_from_slice(bytes))
}
