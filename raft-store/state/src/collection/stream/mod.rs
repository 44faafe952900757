//! Entries in the order in which they were added, and groups of consumers that share the work on them.

pub(super) mod entries;
pub(super) mod groups;
pub(super) mod info;

use std::fmt;

use bytes::Bytes;

use super::dict::Dict;
use super::paged_list::Items;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};

pub(crate) const ID_BYTES: usize = 2 * size_of::<u64>();

/// The id of an entry: a time in ms, and a number among the entries of that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId {
    /// The time, ms since 1970.
    pub ms: u64,
    /// The number.
    pub seq: u64,
}

impl StreamId {
    /// Less than every entry's id.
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
    pub fn before(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Reads `ms-seq`, or `ms` alone, which gets this number.
    pub fn parse(text: &[u8], seq: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        // Like C's `strtoull`, which Redis uses, this accepts leading blanks and a plus sign.
        let number = |text: &str| text.trim_ascii_start().parse().ok();
        match text.split_once('-') {
            Some((ms, seq)) => Some(Self { ms: number(ms)?, seq: number(seq)? }),
            None => Some(Self { ms: number(text)?, seq }),
        }
    }

    pub(crate) fn to_bytes(self) -> [u8; ID_BYTES] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    pub(crate) fn of_item(item: &[u8]) -> Self {
        let number = u128::from_be_bytes(item.first_chunk().copied().unwrap_or_default());
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// A stream. Cloning shares it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EntryStream {
    /// Each item is an id, and then the fields and values as an [`Items`] of their own would be packed.
    pub(super) entries: Items,
    /// The largest id so far.
    pub(crate) last: StreamId,
    /// The largest id that `XDEL` deleted. Trimming does not count.
    pub(crate) deleted: StreamId,
    /// The number of entries that were ever added.
    pub(crate) added: u64,
    /// The groups, in order of their names.
    pub(crate) groups: Vec<ConsumerGroup>,
    /// Whether this value stands in for a key that does not exist. Unlike the other types, a stream exists without
    /// elements, so its contents cannot show that. Never true for a stored stream.
    pub(super) is_absent: bool,
}

/// Consumers that share the entries of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ConsumerGroup {
    pub(crate) name: Bytes,
    /// The last entry that any of them got.
    pub(crate) last: StreamId,
    /// The entries that nobody has acknowledged, in order: see [`PendingEntry`].
    pub(crate) pending: Items,
    /// When each consumer was last seen, ms since 1970.
    pub(crate) consumers: Dict,
}

/// An entry that a consumer got and has not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingEntry {
    pub(crate) id: StreamId,
    pub(crate) delivered_ms: u64,
    pub(crate) times: u64,
    pub(crate) consumer: Bytes,
}

impl PendingEntry {
    fn to_item(&self) -> Vec<u8> {
        let numbers = [self.delivered_ms, self.times].map(u64::to_be_bytes);
        [&self.id.to_bytes()[..], &numbers[0], &numbers[1], &self.consumer].concat()
    }

    fn of_item(item: &[u8]) -> Self {
        let number = |at: usize| item.get(at..at + 8).and_then(|bytes| bytes.first_chunk().copied());
        let number = |at| number(at).map_or(0, u64::from_be_bytes);
        let consumer = Bytes::copy_from_slice(item.get(ID_BYTES + 16..).unwrap_or_default());
        let (delivered_ms, times) = (number(ID_BYTES), number(ID_BYTES + 8));
        Self { id: StreamId::of_item(item), delivered_ms, times, consumer }
    }
}

/// The fields and values of an entry, one after the other.
pub(super) type StreamEntry = (StreamId, Items);

impl EntryStream {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the stream that commands see when the key does not exist.
    pub(super) fn absent() -> Self {
        Self { is_absent: true, ..Self::default() }
    }

    /// Returns whether the stream has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds an entry behind all others.
    pub(super) fn add(&mut self, id: StreamId, fields: &[Bytes]) {
        self.add_items(id, &fields.iter().collect());
    }

    /// Adds an entry whose fields and values are already packed.
    pub(crate) fn add_items(&mut self, id: StreamId, fields: &Items) {
        let mut item = id.to_bytes().to_vec();
        fields.put(&mut item);
        self.entries.insert(self.entries.len(), &item);
        // RESTORE can set the counter to any value.
        (self.last, self.added, self.is_absent) = (id, self.added.saturating_add(1), false);
    }

    /// Returns the index of the first entry with this id or a larger one.
    pub(super) fn index_of(&self, id: StreamId) -> usize {
        self.entries.partition_point(|item| StreamId::of_item(item) < id)
    }

    /// Returns the entry with this id.
    pub(super) fn get(&self, id: StreamId) -> Option<StreamEntry> {
        self.from(self.index_of(id)).next().filter(|(found, _)| *found == id)
    }

    /// Returns all entries, each with its fields and values, one after the other.
    pub fn iter(&self) -> impl Iterator<Item = (StreamId, Items)> {
        self.from(0)
    }

    /// Returns the entries from an index on.
    pub(super) fn from(&self, index: usize) -> impl Iterator<Item = StreamEntry> {
        let fields = |item: &[u8]| {
            let fields = Bytes::copy_from_slice(item.get(ID_BYTES..).unwrap_or_default());
            Items::read(&mut Decoder::new(fields)).unwrap_or_default()
        };
        self.entries.from(index).map(move |item| (StreamId::of_item(item), fields(item)))
    }

    /// Removes the first entries.
    pub(super) fn trim(&mut self, count: usize) {
        self.entries.remove(0..count);
    }

    /// Removes an entry. Returns whether it was there.
    pub(super) fn delete(&mut self, id: StreamId) -> bool {
        let at = self.index_of(id);
        let is_there = self.entries.get(at).is_some_and(|item| StreamId::of_item(item) == id);
        if is_there {
            self.entries.remove(at..at + 1);
            self.deleted = self.deleted.max(id);
        }
        is_there
    }

    pub(super) fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.groups.iter().find(|group| group.name == name)
    }

    pub(super) fn group_mut(&mut self, name: &[u8]) -> Option<&mut ConsumerGroup> {
        self.groups.iter_mut().find(|group| group.name == name)
    }

    /// Returns what the stream is made of.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Items> {
        [&self.entries]
            .into_iter()
            .chain(self.groups.iter().flat_map(|group| [&group.pending, &group.consumers.items]))
    }

    /// Appends everything that is in no part.
    pub(super) fn put_head(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last.to_bytes());
        out.extend_from_slice(&self.deleted.to_bytes());
        put_varint(out, self.added);
        put_varint(out, self.groups.len() as u64);
        for group in &self.groups {
            put_bytes(out, &group.name);
            out.extend_from_slice(&group.last.to_bytes());
            out.push(u8::from(group.consumers.is_hashed));
        }
    }

    /// Reads a head and the parts behind it.
    pub(super) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let id = |input: &mut Decoder| Ok(StreamId::of_item(&input.take(ID_BYTES)?));
        let (last, deleted, added) = (id(input)?, id(input)?, input.varint()?);
        let mut groups = Vec::new();
        for _ in 0..input.count()? {
            // A shared name would keep the whole input buffer in memory.
            let (name, last) = (Bytes::copy_from_slice(&input.bytes()?), id(input)?);
            let consumers = Dict { is_hashed: input.bool()?, ..Dict::default() };
            groups.push(ConsumerGroup { name, last, pending: Items::default(), consumers });
        }
        let entries = Items::read(input)?;
        for group in &mut groups {
            group.pending = Items::read(input)?;
            group.consumers.items = Items::read(input)?;
        }
        Ok(Self { entries, last, deleted, added, groups, is_absent: false })
    }
}

impl ConsumerGroup {
    /// Returns the index of the first pending entry with this id or a larger one.
    pub(super) fn index_of(&self, id: StreamId) -> usize {
        self.pending.partition_point(|item| StreamId::of_item(item) < id)
    }

    /// Returns the pending entry with this id.
    pub(super) fn get(&self, id: StreamId) -> Option<PendingEntry> {
        self.from(id).next().filter(|entry| entry.id == id)
    }

    /// Returns the pending entries from an id on.
    pub(crate) fn from(&self, id: StreamId) -> impl Iterator<Item = PendingEntry> {
        self.pending.from(self.index_of(id)).map(PendingEntry::of_item)
    }

    /// Adds a pending entry, or replaces the one with its id.
    pub(crate) fn put(&mut self, entry: &PendingEntry) {
        let at = self.index_of(entry.id);
        let replaced = usize::from(self.get(entry.id).is_some());
        self.pending.splice(at..at + replaced, &[&entry.to_item()]);
    }

    /// Removes a pending entry. Returns whether it was there.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let (at, is_there) = (self.index_of(id), self.get(id).is_some());
        self.pending.remove(at..at + usize::from(is_there));
        is_there
    }

    /// Notes that a consumer was there. Returns whether it is a new one.
    pub(crate) fn see(&mut self, consumer: &[u8], now_ms: u64) -> bool {
        self.consumers.put(consumer, &now_ms.to_be_bytes())
    }

    /// Returns the number of pending entries of a consumer.
    pub(crate) fn count_of(&self, consumer: &[u8]) -> usize {
        self.from(StreamId::ZERO).filter(|entry| entry.consumer == consumer).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_and_written_and_have_neighbours() {
        let id = |ms, seq| StreamId { ms, seq };
        assert_eq!(StreamId::parse(b"5", 9), Some(id(5, 9)));
        assert_eq!(StreamId::parse(b"5-1", 9), Some(id(5, 1)));
        assert!(
            ["", "a", "1-", "-1", "1-2-3", "+"]
                .iter()
                .all(|wrong| StreamId::parse(wrong.as_bytes(), 0).is_none())
        );
        assert_eq!(id(5, 1).to_string(), "5-1");
        assert_eq!((id(1, u64::MAX).next(), id(2, 0).before()), (Some(id(2, 0)), Some(id(1, u64::MAX))));
        assert_eq!((StreamId::MAX.next(), StreamId::ZERO.before()), (None, None));
        assert_eq!(StreamId::of_item(&id(3, 4).to_bytes()), id(3, 4));
    }

    #[test]
    fn a_stream_survives_being_packed() {
        let (mut stream, id) = (EntryStream::default(), |seq| StreamId { ms: 7, seq });
        (1..50).for_each(|seq| stream.add(id(seq), &["field".into(), "value".into()]));
        stream.trim(3);
        assert!(stream.delete(id(10)) && !stream.delete(id(10)));
        let mut group = ConsumerGroup { name: "g".into(), last: id(5), ..ConsumerGroup::default() };
        let pending = PendingEntry { id: id(4), delivered_ms: 1, times: 2, consumer: "c".into() };
        group.put(&pending);
        group.put(&pending);
        group.see(b"c", 9);
        assert_eq!((group.count_of(b"c"), group.get(id(4)), group.pending.len()), (1, Some(pending), 1));
        stream.groups.push(group);
        assert!(stream.check().is_ok() && stream.len() == 45);
        let mut out = Vec::new();
        stream.put_head(&mut out);
        stream.parts().for_each(|items| items.put(&mut out));
        assert_eq!(EntryStream::read(&mut Decoder::new(out.into())), Ok(stream));
    }
}
