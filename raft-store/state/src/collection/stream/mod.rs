//! The stream data structure: entries in ID order, and consumer groups.

pub(super) mod delete;
pub(super) mod entries;
pub(crate) mod group_tables;
pub(super) mod groups;
pub(super) mod info;
mod trim;

use std::fmt;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_varint};

use self::entries::state_error;
use self::group_tables::{ConsumerGroup, GroupTables};
use self::groups::NO_GROUP;
use super::paged_list::PagedList;
use crate::rejection::Rejection;

pub(crate) const ID_BYTES: usize = 2 * size_of::<u64>();

/// The ID of a stream entry: a timestamp and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId {
    /// The timestamp, in Unix milliseconds.
    pub ms: u64,
    /// The sequence number within that millisecond.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`, which is less than every entry's ID.
    pub const ZERO: Self = Self { ms: 0, seq: 0 };
    /// The largest id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Returns the next larger id, if there is one.
    pub fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// Returns the next smaller id, if there is one.
    pub fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Parses `ms-seq`, or `ms` alone, in which case the sequence number is `seq`.
    pub fn parse(text: &[u8], seq: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        // Like C's `strtoull`, which Redis uses, this accepts leading blanks and a plus sign.
        let number = |text: &str| text.trim_ascii_start().parse().ok();
        match text.split_once('-') {
            Some((ms, seq)) => Some(Self { ms: number(ms)?, seq: number(seq)? }),
            None => Some(Self { ms: number(text)?, seq }),
        }
    }

    /// Encodes the ID in big-endian order, so that the bytes sort like the IDs.
    pub(crate) fn to_bytes(self) -> [u8; ID_BYTES] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// Decodes the ID with which a stored item begins.
    pub(crate) fn from_item(item: &[u8]) -> Self {
        let number = u128::from_be_bytes(item.first_chunk().copied().unwrap_or_default());
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// A Redis stream. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EntryStream {
    /// Each item is an ID followed by the fields and values, serialised as a nested [`PagedList`].
    pub(super) entries: PagedList,
    /// The ID that a new entry must exceed: the last one added, unless `XSETID` has changed it.
    pub(crate) last_id: StreamId,
    /// The largest ID that `XDEL`, `XDELEX` or `XACKDEL` has deleted. Trimming does not count.
    pub(crate) max_deleted_id: StreamId,
    /// The number of entries ever added, including those that were removed since.
    pub(crate) entries_added: u64,
    pub(crate) groups: GroupTables,
    /// Whether this value stands in for a key that does not exist. Unlike the other types, a stream exists
    /// without elements, so its contents cannot show that. Never true for a stored stream.
    pub(super) is_absent: bool,
}

/// An entry's ID, and its alternating fields and values.
pub(super) type StreamEntry = (StreamId, PagedList);

impl EntryStream {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn absent() -> Self {
        Self { is_absent: true, ..Self::default() }
    }

    /// Returns whether the stream has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn add(&mut self, id: StreamId, fields: &[Bytes]) {
        self.add_items(id, &fields.iter().collect());
    }

    pub(crate) fn add_items(&mut self, id: StreamId, fields: &PagedList) {
        let mut item = id.to_bytes().to_vec();
        fields.encode(&mut item);
        self.entries.insert(self.entries.len(), &item);
        self.last_id = id;
        // `RESTORE` can set `entries_added` to any value, so the increment must not overflow.
        self.entries_added = self.entries_added.saturating_add(1);
        self.is_absent = false;
    }

    /// Returns the index of the first entry with this id or a larger one.
    pub(super) fn index_of(&self, id: StreamId) -> usize {
        self.entries.partition_point(|item| StreamId::from_item(item) < id)
    }

    /// Returns the index of the entry with this ID.
    pub(super) fn find(&self, id: StreamId) -> Option<usize> {
        self.entries.search_by(|item| StreamId::from_item(item).cmp(&id)).ok().map(|(index, _)| index)
    }

    pub(super) fn get(&self, id: StreamId) -> Option<StreamEntry> {
        self.iter_from(self.find(id)?).next()
    }

    /// Returns the ID of an entry without copying its fields.
    pub(super) fn id_at(&self, index: usize) -> Option<StreamId> {
        self.entries.get(index).map(StreamId::from_item)
    }

    /// Iterates over all entries: each ID with its alternating fields and values.
    pub fn iter(&self) -> impl Iterator<Item = (StreamId, PagedList)> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = StreamEntry> {
        let fields = |item: &[u8]| {
            let fields = Bytes::copy_from_slice(item.get(ID_BYTES..).unwrap_or_default());
            PagedList::decode(&mut Decoder::new(fields)).unwrap_or_default()
        };
        self.entries.iter_from(index).map(move |item| (StreamId::from_item(item), fields(item)))
    }

    pub(super) fn trim(&mut self, count: usize) {
        self.entries.remove(0..count);
    }

    /// Deletes the entries with these IDs. Returns how many existed.
    pub(super) fn delete(&mut self, ids: &[StreamId]) -> usize {
        let mut indexes: Vec<usize> = ids.iter().filter_map(|id| self.find(*id)).collect();
        indexes.sort_unstable();
        indexes.dedup();
        if let Some(highest) = indexes.last().and_then(|index| self.id_at(*index)) {
            self.max_deleted_id = self.max_deleted_id.max(highest);
        }
        self.entries.edit(&indexes, &[]);
        indexes.len()
    }

    pub(super) fn group(&self, name: &[u8]) -> Result<ConsumerGroup<'_>, Rejection> {
        self.groups.get(name).ok_or_else(|| state_error(NO_GROUP))
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = &PagedList> {
        std::iter::once(&self.entries).chain(&self.groups.lists)
    }

    /// Appends the header: all state that is not stored in the lists.
    pub(super) fn encode_header(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_id.to_bytes());
        out.extend_from_slice(&self.max_deleted_id.to_bytes());
        put_varint(out, self.entries_added);
    }

    pub(super) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let last_id = StreamId::from_item(&input.take(ID_BYTES)?);
        let max_deleted_id = StreamId::from_item(&input.take(ID_BYTES)?);
        let entries_added = input.varint()?;
        let entries = PagedList::decode(input)?;
        let mut groups = GroupTables::default();
        for list in &mut groups.lists {
            *list = PagedList::decode(input)?;
        }
        Ok(Self { entries, last_id, max_deleted_id, entries_added, groups, is_absent: false })
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::time::UnixTime;

    use super::group_tables::PendingEntry;
    use super::*;

    #[test]
    fn ids_parse_format_and_increment() {
        let id = |ms, seq| StreamId { ms, seq };
        assert_eq!(StreamId::parse(b"5", 9), Some(id(5, 9)));
        assert_eq!(StreamId::parse(b"5-1", 9), Some(id(5, 1)));
        assert!(
            ["", "a", "1-", "-1", "1-2-3", "+"]
                .iter()
                .all(|invalid| StreamId::parse(invalid.as_bytes(), 0).is_none())
        );
        assert_eq!(id(5, 1).to_string(), "5-1");
        assert_eq!((id(1, u64::MAX).next(), id(2, 0).previous()), (Some(id(2, 0)), Some(id(1, u64::MAX))));
        assert_eq!((StreamId::MAX.next(), StreamId::ZERO.previous()), (None, None));
        assert_eq!(StreamId::from_item(&id(3, 4).to_bytes()), id(3, 4));
    }

    #[test]
    fn stream_encoding_round_trips() {
        let mut stream = EntryStream::default();
        let id = |seq| StreamId { ms: 7, seq };
        for seq in 1..50 {
            stream.add(id(seq), &["field".into(), "value".into()]);
        }
        stream.trim(3);
        assert_eq!((stream.delete(&[id(10), id(10)]), stream.delete(&[id(10)])), (1, 0));
        let group = stream.groups.create(b"g", id(5)).unwrap();
        let pending =
            PendingEntry { id: id(4), delivered_ms: UnixTime::from_ms(1), delivery_count: 2, consumer: b"c" };
        stream.groups.change_pending(group, &[(id(4), Some(pending))].into());
        stream.groups.touch_consumer(
            group,
            b"c",
            group_tables::ConsumerTimes::at(UnixTime::from_ms(9), true),
        );
        assert_eq!(stream.group(b"g").unwrap().pending(id(4)), Some(pending));
        assert!(
            crate::collection::Collection::Stream(Box::new(stream.clone())).check().is_ok()
                && stream.len() == 45
        );
        let mut out = Vec::new();
        stream.encode_header(&mut out);
        for items in stream.lists() {
            items.encode(&mut out);
        }
        assert_eq!(EntryStream::decode(&mut Decoder::new(out.into())), Ok(stream));
    }
}
