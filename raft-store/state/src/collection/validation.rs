//! Validates the invariants of collections that are decoded from bytes, such as the order and uniqueness of
//! their elements.
//!
//! [`Collection::check`] is the only validation: `RESTORE`, imports, mirrors, backups and snapshots all
//! call it, so a value that one of them accepts is accepted by all. A value that arrives in chunks goes
//! through the same checks, a few items at a time.
//!
//! Every command preserves these invariants, and relies on no others. A command therefore cannot produce a
//! value that a later snapshot or restore would reject. The backup round-trip tests check this property.

use quorate_primitives::codec::DecodeError;

use super::Collection;
use super::paged_list::{PagedList, split_item};
use super::stream::group_tables::Table;
use super::stream::{EntryStream, ID_BYTES, StreamId};

impl Collection {
    /// Checks the collection's invariants, in linear time apart from dictionary lookups.
    pub(crate) fn check(&self) -> Result<(), DecodeError> {
        (0..self.parts().len()).try_for_each(|list| self.check_items(list, 0))?;
        self.check_counts(0)
    }

    /// Checks the items of one of [`Self::parts`] from index `start` on. All earlier items and lists must be
    /// valid.
    pub(crate) fn check_items(&self, list: usize, start: usize) -> Result<(), DecodeError> {
        match self {
            // The first list of a hash is its fields, and any further ones store expiry times.
            Self::Hash(hash) if list > 0 => require(
                hash.are_expiry_times_valid_from(list, start),
                "hash: an expiry time is malformed, duplicate, out of order or without a field",
            ),
            Self::Hash(fields) => {
                require(fields.is_valid_from(start), "hash: a field is malformed, duplicate or out of order")
            }

            Self::Set(members) => {
                let has_no_value = |item: &[u8]| split_item(item).is_some_and(|(_, value)| value.is_empty());
                require(
                    members.is_valid_from(start) && members.items.iter_from(start).all(has_no_value),
                    "set: a member is malformed, duplicate or out of order",
                )
            }
            Self::List(_) => Ok(()),

            Self::SortedSet(set) => {
                let is_valid = match &set.scores {
                    Some(scores) if list == 0 => scores.is_valid_from(start),
                    _ => set.is_valid_from(start),
                };
                require(is_valid, "sorted set: a member or score is malformed, duplicate or out of order")
            }

            // The lists of a stream are the four tables of its consumer groups, followed by its entries.
            Self::Stream(stream) => match Table::ALL.get(list) {
                Some(table) => stream.groups.check_rows(*table, start).map_err(DecodeError::Invalid),
                None => stream.check_entries(start),
            },
        }
    }

    /// Checks the invariants that need all items, in constant time. `discarded` is the number of items that
    /// [`Self::discard_checked`] has removed.
    pub(crate) fn check_counts(&self, discarded: usize) -> Result<(), DecodeError> {
        require(!self.is_empty(), "collection: it is empty")?;
        let len = self.len() + discarded;
        match self {
            Self::Hash(hash) => {
                let Some(expiry_times) = &hash.expiry_times else { return Ok(()) };
                let set = &expiry_times.scored;
                require(
                    !set.is_empty() && set.scores.as_ref().is_none_or(|scores| scores.len() == set.len()),
                    "hash: an expiry time is missing",
                )
            }
            Self::Set(_) | Self::List(_) => Ok(()),
            Self::SortedSet(set) => require(
                set.scores.as_ref().is_none_or(|scores| scores.len() == len),
                "sorted set: a member is missing from the order",
            ),
            Self::Stream(stream) => {
                require(
                    stream.entries_added >= len as u64,
                    "stream: its entries-added counter is below its length",
                )?;
                stream.groups.check_counts().map_err(DecodeError::Invalid)
            }
        }
    }
}

impl EntryStream {
    /// Checks the entries from index `start` on. Deleted, delivered and pending IDs may exceed the last ID,
    /// because `XSETID` can lower it.
    fn check_entries(&self, start: usize) -> Result<(), DecodeError> {
        let mut top = start.checked_sub(1).and_then(|index| self.id_at(index)).unwrap_or(StreamId::ZERO);
        for item in self.entries.iter_from(start) {
            require(
                item.get(ID_BYTES..).is_some_and(are_field_pairs),
                "stream: an entry has malformed fields",
            )?;
            let id = StreamId::from_item(item);
            require(id > top, "stream: its entry IDs do not increase")?;
            top = id;
        }
        require(top <= self.last_id, "stream: its last ID is below its top entry")
    }
}

/// Returns whether the bytes are exactly one packed [`PagedList`] with at least one field, and a value for
/// each field.
fn are_field_pairs(packed: &[u8]) -> bool {
    PagedList::count_packed(packed).is_some_and(|count| count > 0 && count.is_multiple_of(2))
}

pub(super) fn are_distinct<'a>(names: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut names: Vec<&[u8]> = names.collect();
    names.sort_unstable();
    names.windows(2).all(|pair| pair[0] != pair[1])
}

fn require(condition: bool, violation: &'static str) -> Result<(), DecodeError> {
    if condition { Ok(()) } else { Err(DecodeError::Invalid(violation)) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::time::UnixTime;

    use super::*;
    use crate::collection::stream::group_tables::PendingEntry;
    use crate::collection::{Dict, SortedSet};

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    fn stream(change: impl FnOnce(&mut EntryStream)) -> Collection {
        let mut stream = EntryStream::default();
        stream.add(id(5), &["f".into(), "v".into()]);
        let group = stream.groups.create(b"g", StreamId::ZERO).unwrap();
        stream.groups.touch_consumer(
            group,
            b"c",
            crate::collection::stream::group_tables::ConsumerTimes::at(UnixTime::from_ms(1), true),
        );
        let pending =
            PendingEntry { id: id(5), delivered_ms: UnixTime::from_ms(1), delivery_count: 1, consumer: b"c" };
        stream.groups.change_pending(group, &[(id(5), Some(pending))].into());
        change(&mut stream);
        Collection::Stream(Box::new(stream))
    }

    fn sorted_set(items: &[(u64, &[u8])]) -> Collection {
        let order = items.iter().map(|(score, member)| [&score.to_be_bytes()[..], member].concat()).collect();
        Collection::SortedSet(SortedSet { order, scores: None })
    }

    #[test]
    fn each_broken_invariant_is_rejected() {
        // The stored form of the score 0.0. The stored form `u64::MAX` is a NaN.
        const ZERO: u64 = 1 << 63;
        assert_eq!(stream(|_| ()).check(), Ok(()));
        assert_eq!(sorted_set(&[(ZERO, b"a"), (ZERO + 1, b"b")]).check(), Ok(()));
        let dict = |items: PagedList| Dict { items, ..Dict::default() };

        // An item of a dictionary is the name's length, the name and the value. 2,000 names are too many
        // for a dictionary that is not in hash order.
        let many: PagedList = (0..2000_u16).map(|name| [&[2][..], &name.to_be_bytes()].concat()).collect();

        // `groups.lists` are the tables of consumer groups, consumers, pending entries and their owners, in
        // this order.
        for (invalid, reason) in [
            (stream(|stream| stream.last_id = id(1)), "last ID"),
            (stream(|stream| stream.entries_added = 0), "entries-added"),
            (stream(|stream| stream.add(id(5), &["f".into(), "v".into()])), "do not increase"),
            (stream(|stream| stream.add(id(6), &["f".into()])), "malformed fields"),
            (stream(|stream| stream.add(id(6), &[] as &[Bytes])), "malformed fields"),
            (stream(|stream| stream.entries.insert(1, b"short")), "malformed fields"),
            (stream(|stream| stream.groups.lists[0].insert(0, b"short")), "consumer group"),
            (stream(|stream| stream.groups.lists[0].remove(0..1)), "no consumer group"),
            (stream(|stream| stream.groups.lists[1].remove(0..1)), "no consumer"),
            (stream(|stream| stream.groups.lists[2].remove(0..1)), "not pending"),
            (stream(|stream| stream.groups.lists[3].remove(0..1)), "no consumer"),
            (Collection::Hash(dict([b"\x01ax", b"\x01ay"].into_iter().collect()).into()), "hash"),
            (Collection::Set(dict([b"\x01a", b"\x01a"].into_iter().collect())), "set"),
            (Collection::Set(dict(many)), "set"),
            (Collection::List(PagedList::default()), "empty"),
            (sorted_set(&[(ZERO, b"a"), (ZERO + 1, b"a")]), "sorted set"),
            (sorted_set(&[(u64::MAX, b"nan")]), "sorted set"),
        ] {
            let error = invalid.check().unwrap_err().to_string();
            assert!(error.contains(reason), "{reason}: {error}");
        }
    }
}
