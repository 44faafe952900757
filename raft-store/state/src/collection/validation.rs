//! The invariants of collections. [`Collection::check`] is the only validation: `RESTORE`, imports, mirrors, backups and
//! snapshots all call it, so a value that one of them accepts is accepted by all.
//!
//! The invariants are inductive: every command preserves them, and relies on nothing else. The backup
//! round-trip tests check this property.

use quorate_base::codec::DecodeError;
use quorate_base::limits::VALUE_BYTES_CEILING;

use super::Collection;
use super::paged_list::PagedList;
use super::stream::{ConsumerGroup, EntryStream, ID_BYTES, StreamId};

/// The bytes of a pending entry in front of its consumer's name: the ID, the delivery time and the delivery count.
pub(crate) const PENDING_HEAD_BYTES: usize = ID_BYTES + 2 * size_of::<u64>();

impl Collection {
    /// Checks the collection's invariants, in linear time apart from dictionary lookups.
    pub(crate) fn check(&self) -> Result<(), DecodeError> {
        if self.encoded_len() > VALUE_BYTES_CEILING {
            return Err(DecodeError::TooLarge(VALUE_BYTES_CEILING));
        }
        require(!self.is_empty(), "collection: it is empty")?;
        match self {
            Self::Hash(fields) => {
                require(fields.is_valid(), "hash: a field is malformed, duplicate or out of order")
            }
            Self::Set(members) => require(
                members.is_valid() && members.iter().all(|(_, value)| value.is_empty()),
                "set: a member is malformed, duplicate or out of order",
            ),
            Self::List(_) => Ok(()),
            Self::SortedSet(set) => require(
                set.is_valid(),
                "sorted set: a member or score is malformed, duplicate or out of order",
            ),
            Self::Stream(stream) => stream.check(),
        }
    }
}

impl EntryStream {
    /// Checks the stream's invariants. Deleted, delivered and pending IDs may exceed the last ID, because
    /// `XSETID` can lower it.
    pub(super) fn check(&self) -> Result<(), DecodeError> {
        let mut top = StreamId::ZERO;
        for item in self.entries.iter() {
            require(
                item.get(ID_BYTES..).is_some_and(are_field_pairs),
                "stream: an entry has malformed fields",
            )?;
            let id = StreamId::from_item(item);
            require(id > top, "stream: its entry IDs do not increase")?;
            top = id;
        }
        require(top <= self.last_id, "stream: its last ID is below its top entry")?;
        require(
            self.entries_added >= self.len() as u64,
            "stream: its entries-added counter is below its length",
        )?;
        require(
            self.groups.iter().is_sorted_by(|one, next| one.name < next.name),
            "stream: a consumer group is duplicate or out of order",
        )?;
        self.groups.iter().try_for_each(ConsumerGroup::check)
    }
}

impl ConsumerGroup {
    fn check(&self) -> Result<(), DecodeError> {
        require(self.consumers.is_valid(), "stream: a consumer is malformed, duplicate or out of order")?;
        for item in self.pending.iter() {
            let has_consumer =
                item.get(PENDING_HEAD_BYTES..).is_some_and(|name| self.consumers.contains(name));
            require(has_consumer, "stream: a pending entry has no consumer")?;
        }
        require(
            self.pending.iter().map(StreamId::from_item).is_sorted_by(|one, next| one < next),
            "stream: a pending entry is duplicate or out of order",
        )
    }
}

/// Returns whether the bytes are exactly one packed [`PagedList`] with at least one field, and a value for each field.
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

    use super::*;
    use crate::collection::stream::PendingEntry;
    use crate::collection::{Dict, SortedSet};

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    fn stream(change: impl FnOnce(&mut EntryStream)) -> Collection {
        let mut stream = EntryStream::default();
        stream.add(id(5), &["f".into(), "v".into()]);
        let mut group = ConsumerGroup { name: "g".into(), ..ConsumerGroup::default() };
        group.touch_consumer(b"c", 1);
        group.insert(&PendingEntry { id: id(5), delivered_ms: 1, delivery_count: 1, consumer: "c".into() });
        stream.groups.push(group);
        change(&mut stream);
        Collection::Stream(Box::new(stream))
    }

    fn sorted_set(items: &[(u64, &[u8])]) -> Collection {
        let order = items.iter().map(|(score, member)| [&score.to_be_bytes()[..], member].concat()).collect();
        Collection::SortedSet(SortedSet { order, scores: None })
    }

    #[test]
    fn each_broken_invariant_is_rejected() {
        const ZERO: u64 = 1 << 63;
        assert_eq!(stream(|_| ()).check(), Ok(()));
        assert_eq!(sorted_set(&[(ZERO, b"a"), (ZERO + 1, b"b")]).check(), Ok(()));
        let dict = |items: PagedList| Dict { items, ..Dict::default() };
        let many: PagedList = (0..2000_u16).map(|name| [&[2][..], &name.to_be_bytes()].concat()).collect();
        for (invalid, reason) in [
            (stream(|stream| stream.last_id = id(1)), "last ID"),
            (stream(|stream| stream.entries_added = 0), "entries-added"),
            (stream(|stream| stream.add(id(5), &["f".into(), "v".into()])), "do not increase"),
            (stream(|stream| stream.add(id(6), &["f".into()])), "malformed fields"),
            (stream(|stream| stream.add(id(6), &[] as &[Bytes])), "malformed fields"),
            (stream(|stream| stream.entries.insert(1, b"short")), "malformed fields"),
            (stream(|stream| stream.groups.push(stream.groups[0].clone())), "consumer group"),
            (stream(|stream| stream.groups[0].consumers = Dict::default()), "no consumer"),
            (Collection::Hash(dict([b"\x01ax", b"\x01ay"].into_iter().collect())), "hash"),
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
