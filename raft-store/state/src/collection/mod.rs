//! Values with parts: hashes, lists, sets, sorted sets and streams, and what Redis's commands do with them.
//!
//! Everything stands on [`Items`], byte strings in order. A type adds what it means: [`Dict`] for hashes and sets,
//! [`SortedSet`], [`EntryStream`]. A command is a function on one of these, and a row in the table of its file. Answers and error texts are those
//! of Redis 7.0. Whatever a command does depends on the collection and on its arguments only.
//!
//! A small collection stands in its record, packed; a large one beside it, in pages that are shared with snapshots.

pub(crate) mod arguments;
mod call;
mod dict;
mod geo;
mod hash;
pub(crate) mod paged_list;
mod list;
mod reply;
mod set;
mod zset;
pub(crate) mod stream;
pub(crate) mod validation;

pub use arguments::double as parse_double;
pub use call::{CollectionCall, CollectionCommand};
pub use dict::{Dict, NameAndValue};
pub use geo::GeoPosition;
pub use paged_list::Items;
pub use reply::CollectionReply;
pub use zset::{Scored, SortedSet};
pub use stream::{EntryStream, StreamId};
pub use stream::groups::NO_GROUP;

use bytes::Bytes;

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::limits::VALUE_BYTES_CEILING;

/// A value with parts. Cloning shares them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Collection {
    /// Fields with values.
    Hash(Dict),
    /// Elements in order.
    List(Items),
    /// Members.
    Set(Dict),
    /// Members with scores.
    SortedSet(SortedSet),
    /// Entries in the order in which they were added.
    Stream(Box<EntryStream>),
}

/// Tells later whether a collection was changed. A clone would tell too, but would make the change copy what both share.
#[derive(Debug)]
pub(crate) struct CollectionMark {
    head: Vec<u8>,
    parts: Vec<paged_list::ItemsMark>,
}

/// The types of collections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionKind {
    /// See [`Collection::Hash`].
    Hash,
    /// See [`Collection::List`].
    List,
    /// See [`Collection::Set`].
    Set,
    /// See [`Collection::SortedSet`].
    SortedSet,
    /// See [`Collection::Stream`].
    Stream,
}

/// The first byte of a packed collection.
const HASH: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET: u8 = 3;
const STREAM: u8 = 4;
/// The most bytes that a part takes besides its own, such as its length and its score.
const PART_EXTRA_BYTES_MAX: usize = 32;
/// Added to that byte if names are in order of their hashes, or if a sorted set has a dictionary.
const IS_HASHED: u8 = 0x80;

impl CollectionKind {
    /// Returns the name that Redis has for the type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    /// Returns the type that `kind as u8` stands for.
    pub(crate) fn of_number(number: u8) -> Result<Self, DecodeError> {
        let all = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];
        let unknown = || DecodeError::Unknown { what: "type of a collection", value: number.into() };
        all.get(usize::from(number)).copied().ok_or_else(unknown)
    }

    /// Returns a collection of this type without parts.
    pub fn empty(self) -> Collection {
        match self {
            Self::Hash => Collection::Hash(Dict::default()),
            Self::List => Collection::List(Items::default()),
            Self::Set => Collection::Set(Dict::default()),
            Self::SortedSet => Collection::SortedSet(SortedSet::default()),
            Self::Stream => Collection::Stream(Box::new(EntryStream::absent())),
        }
    }
}

impl Collection {
    /// Returns the type.
    pub fn kind(&self) -> CollectionKind {
        match self {
            Self::Hash(_) => CollectionKind::Hash,
            Self::List(_) => CollectionKind::List,
            Self::Set(_) => CollectionKind::Set,
            Self::SortedSet(_) => CollectionKind::SortedSet,
            Self::Stream(_) => CollectionKind::Stream,
        }
    }

    /// Returns the number of fields, elements, members or entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Hash(dict) | Self::Set(dict) => dict.len(),
            Self::List(items) => items.len(),
            Self::SortedSet(set) => set.len(),
            Self::Stream(stream) => stream.len(),
        }
    }

    /// Returns whether the collection has nothing to remember. No key holds such a collection.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Stream(stream) => stream.is_absent,
            _ => self.len() == 0,
        }
    }

    /// Returns the name that Redis 7.0 has for the way in which such a collection is stored.
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Hash(dict) if dict.is_hashed() => "hashtable",
            Self::SortedSet(set) if set.scores.is_some() => "skiplist",
            Self::Hash(_) | Self::SortedSet(_) => "listpack",
            Self::List(_) => "quicklist",
            Self::Set(dict) if set::is_of_integers(dict) => "intset",
            Self::Set(_) => "hashtable",
            Self::Stream(_) => "stream",
        }
    }

    /// Returns whether a part of so many bytes can be added.
    pub(crate) fn has_room_for(&self, bytes: u32) -> bool {
        self.put_len() + bytes as usize + PART_EXTRA_BYTES_MAX <= VALUE_BYTES_CEILING
    }

    pub(crate) fn mark(&self) -> CollectionMark {
        CollectionMark { head: self.head(), parts: self.parts().map(Items::mark).collect() }
    }

    /// Returns whether nothing was changed since the mark was made.
    pub(crate) fn is_as(&self, mark: &CollectionMark) -> bool {
        let mut marks = mark.parts.iter();
        let are_same = self.parts().all(|items| marks.next().is_some_and(|mark| items.is_as(mark)));
        are_same && marks.next().is_none() && self.head() == mark.head
    }

    /// Returns the length of [`Self::put`]'s bytes.
    pub(crate) fn put_len(&self) -> usize {
        1 + self.head().len() + self.parts().map(Items::put_len).sum::<usize>()
    }

    /// Appends the packed collection.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let (tag, is_hashed) = match self {
            Self::Hash(dict) => (HASH, dict.is_hashed()),
            Self::List(_) => (LIST, false),
            Self::Set(dict) => (SET, dict.is_hashed()),
            Self::SortedSet(set) => (SORTED_SET, set.scores.is_some()),
            Self::Stream(_) => (STREAM, false),
        };
        out.push(tag | if is_hashed { IS_HASHED } else { 0 });
        out.extend_from_slice(&self.head());
        self.parts().for_each(|items| items.put(out));
    }

    /// Reads and checks what [`Self::put`] wrote.
    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let tag = input.u8()?;
        let is_hashed = tag & IS_HASHED != 0;
        let dict = |items| Dict { items, is_hashed };
        let collection = match tag & !IS_HASHED {
            HASH => Self::Hash(dict(Items::read(input)?)),
            LIST if !is_hashed => Self::List(Items::read(input)?),
            SET => Self::Set(dict(Items::read(input)?)),
            SORTED_SET => {
                let order = Items::read(input)?;
                let scores = if is_hashed { Some(dict(Items::read(input)?)) } else { None };
                Self::SortedSet(SortedSet { order, scores })
            }
            STREAM if !is_hashed => Self::Stream(Box::new(EntryStream::read(input)?)),
            _ => return Err(DecodeError::Unknown { what: "collection", value: tag.into() }),
        };
        Ok(collection)
    }

    /// Decodes exactly one collection. This checks only the framing; [`Self::check`] checks the invariants.
    pub(crate) fn of_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(Bytes::copy_from_slice(bytes));
        let collection = Self::read(&mut input)?;
        input.finish().map(|()| collection)
    }

    /// Reads a collection of a record, which was checked before.
    pub(crate) fn checked(bytes: &[u8]) -> Self {
        let read = Self::read(&mut Decoder::new(Bytes::copy_from_slice(bytes)));
        read.expect("a collection is checked before it comes into a page")
    }

    /// Returns what the collection is made of.
    fn parts(&self) -> impl Iterator<Item = &Items> {
        let (parts, of_stream) = match self {
            Self::Hash(dict) | Self::Set(dict) => ([Some(&dict.items), None], None),
            Self::List(items) => ([Some(items), None], None),
            Self::SortedSet(set) => {
                ([Some(&set.order), set.scores.as_ref().map(|scores| &scores.items)], None)
            }
            Self::Stream(stream) => ([None, None], Some(stream.parts())),
        };
        parts.into_iter().flatten().chain(of_stream.into_iter().flatten())
    }

    /// Returns what is packed before the parts. Only streams have that.
    fn head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        if let Self::Stream(stream) = self {
            stream.put_head(&mut head);
        }
        head
    }
}
