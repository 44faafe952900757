//! Collection types (hashes, lists, sets, sorted sets and streams) and their Redis commands.
//!
//! All types are built on [`PagedList`], a sequence of byte strings: [`Dict`] for hashes and sets,
//! [`SortedSet`] and [`EntryStream`]. Each command is a function on one of these, registered in the command
//! table of its type. Replies and error texts match Redis 7.0. Commands are deterministic: they depend only
//! on the collection and their arguments.
//!
//! A small collection is serialised inline in its *record*, the bytes that the map stores for a key. A
//! large one is stored out of line, in pages that are shared with snapshots.

pub(crate) mod arguments;
mod combine;
mod dict;
mod dispatch;
mod geo;
mod hash;
mod hash_expiry;
mod hash_fields;
mod list;
pub(crate) mod paged_list;
mod parts;
mod reply;
mod selection;
mod set;
pub(crate) mod stream;
pub(crate) mod validation;
mod zset;

pub use arguments::double as parse_double;
use bytes::Bytes;
pub use combine::{Aggregate, Combination, MemberScore, Members, SetOperation};
pub use dict::{Dict, NameAndValue};
pub use dispatch::{CollectionCall, CollectionCommand, ImplicitArgument};
pub use geo::GeoPosition;
pub use hash_fields::Hash;
pub use paged_list::PagedList;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::{DRY_RUN_REPLY_BYTES_MAX, ELEMENT_WORK_BYTES, READ_WORK_BYTES_MAX};
pub use reply::CollectionReply;
pub use selection::Selection;
use serde::{Deserialize, Serialize};
pub use stream::groups::NO_GROUP;
pub use stream::{EntryStream, StreamId};
pub(crate) use zset::commands::zrange_ranks;
pub use zset::{Scored, SortedSet};

use crate::reply_budget::ReplyBudget;

/// A hash, list, set, sorted set or stream. Clones share their pages (copy-on-write).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Collection {
    /// A hash: fields with values.
    Hash(Hash),
    /// A list: a sequence of elements.
    List(PagedList),
    /// A set of unique members.
    Set(Dict),
    /// A sorted set: members ordered by score.
    SortedSet(SortedSet),
    /// A stream: entries in insertion order.
    Stream(Box<EntryStream>),
}

/// A fingerprint for detecting whether a collection was modified. Comparing with a clone would work too, but
/// would force the modification to copy the shared pages.
#[derive(Debug)]
pub(crate) struct CollectionFingerprint {
    header: Vec<u8>,
    lists: Vec<paged_list::ListFingerprint>,
}

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

/// Type tags: the first byte of a serialised collection.
const HASH: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET: u8 = 3;
const STREAM: u8 = 4;
/// Set in the type tag if a dictionary is ordered by hash, or if a sorted set has a score dictionary.
const IS_HASHED: u8 = 0x80;
/// The type tag of a hash in which some fields have an expiry time.
const HASH_WITH_EXPIRY_TIMES: u8 = 5;

impl CollectionKind {
    /// Returns the type name, as reported by Redis's `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    /// Returns an empty collection of this type.
    pub fn empty(self) -> Collection {
        match self {
            Self::Hash => Collection::Hash(Hash::default()),
            Self::List => Collection::List(PagedList::default()),
            Self::Set => Collection::Set(Dict::default()),
            Self::SortedSet => Collection::SortedSet(SortedSet::default()),
            Self::Stream => Collection::Stream(Box::new(EntryStream::absent())),
        }
    }
}

impl Collection {
    /// Returns the collection's type.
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
            Self::Hash(Hash { fields: dict, .. }) | Self::Set(dict) => dict.len(),
            Self::List(items) => items.len(),
            Self::SortedSet(set) => set.len(),
            Self::Stream(stream) => stream.len(),
        }
    }

    /// Returns whether the collection is empty, in which case its key is deleted. A stream without entries
    /// still exists and is not empty in this sense.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Stream(stream) => stream.is_absent,
            _ => self.len() == 0,
        }
    }

    /// Returns the encoding name that `OBJECT ENCODING` reports in Redis 7.0.
    pub fn encoding(&self) -> &'static str {
        match self {
            Self::Hash(dict) if dict.is_hashed() => "hashtable",
            Self::Hash(hash) if hash.expiry_times.is_some() => "listpackex",
            Self::SortedSet(set) if set.scores.is_some() => "skiplist",
            Self::Hash(_) | Self::SortedSet(_) => "listpack",
            Self::List(_) => "quicklist",
            Self::Set(dict) if set::is_intset(dict) => "intset",
            Self::Set(_) => "hashtable",
            Self::Stream(_) => "stream",
        }
    }

    /// Executes commands on a copy, as [`ValuePart::DryRun`](crate::map::ValuePart::DryRun) describes. This
    /// lets a script get a reply from a large collection on another node without fetching it. After `None`,
    /// the script must fetch the collection.
    pub(crate) fn dry_run(&self, calls: &[CollectionCall]) -> Option<Bytes> {
        let mut copy = self.clone();
        let mut budget = ReplyBudget::new(DRY_RUN_REPLY_BYTES_MAX);
        let mut last = None;
        for call in calls {
            // The script that sent the commands runs on a clock of its own, so expiry times computed here
            // would be wrong for it.
            if call.command.uses_group_time {
                return None;
            }
            if budget.work_bytes() > READ_WORK_BYTES_MAX {
                return None;
            }
            budget.begin_command(call.work_bytes(|| copy.scan_bytes()));
            last = Some(call.apply(&mut copy, &mut budget).ok()?.0);
            if copy.is_empty() {
                return None;
            }
        }
        last.map(|reply| reply.encode())
    }

    /// Returns the cost of one pass over the elements, in the unit of the work limits: bytes processed.
    pub(crate) fn scan_bytes(&self) -> usize {
        self.encoded_len() + self.len() * ELEMENT_WORK_BYTES
    }

    /// Returns the bytes of the pages that this clone does not share with `current`, the key's present value.
    pub fn retained_bytes(&self, current: Option<&Self>) -> usize {
        let current = current.map(Self::parts).unwrap_or_default();
        let lists = self.parts().into_iter().enumerate();
        lists
            .map(|(at, list)| {
                current.get(at).map_or(list.encoded_len(), |current| list.bytes_not_in(current))
            })
            .sum()
    }

    /// Returns whether this is probably a modified clone of `other`. It takes constant time.
    pub(crate) fn is_derived_from(&self, other: &Self) -> bool {
        self.elements().shares_an_end_with(other.elements())
    }

    /// Returns the list that has one item for each element, in the order of range reads.
    fn elements(&self) -> &PagedList {
        match self {
            Self::Hash(Hash { fields: dict, .. }) | Self::Set(dict) => &dict.items,
            Self::List(items) => items,
            Self::SortedSet(set) => &set.order,
            Self::Stream(stream) => &stream.entries,
        }
    }

    pub(crate) fn fingerprint(&self) -> CollectionFingerprint {
        CollectionFingerprint {
            header: self.header(),
            lists: self.lists().map(PagedList::fingerprint).collect(),
        }
    }

    pub(crate) fn is_unchanged_since(&self, fingerprint: &CollectionFingerprint) -> bool {
        let mut fingerprints = fingerprint.lists.iter();
        let are_same = self.lists().all(|items| {
            fingerprints.next().is_some_and(|fingerprint| items.is_unchanged_since(fingerprint))
        });
        are_same && fingerprints.next().is_none() && self.header() == fingerprint.header
    }

    pub(crate) fn encoded_len(&self) -> usize {
        1 + self.header().len() + self.lists().map(PagedList::encoded_len).sum::<usize>()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (tag, is_hashed) = match self {
            Self::Hash(hash) if hash.expiry_times.is_some() => (HASH_WITH_EXPIRY_TIMES, hash.is_hashed()),
            Self::Hash(hash) => (HASH, hash.is_hashed()),
            Self::List(_) => (LIST, false),
            Self::Set(dict) => (SET, dict.is_hashed()),
            Self::SortedSet(set) => (SORTED_SET, set.scores.is_some()),
            Self::Stream(_) => (STREAM, false),
        };
        out.push(tag | if is_hashed { IS_HASHED } else { 0 });
        out.extend_from_slice(&self.header());
        for items in self.lists() {
            items.encode(out);
        }
    }

    pub(crate) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let tag = input.u8()?;
        let is_hashed = tag & IS_HASHED != 0;
        let dict = |items| Dict { items, is_hashed };
        let collection = match tag & !IS_HASHED {
            HASH => Self::Hash(dict(PagedList::decode(input)?).into()),
            HASH_WITH_EXPIRY_TIMES => Self::Hash(Hash::decode_with_expiry_times(input, is_hashed)?),
            LIST if !is_hashed => Self::List(PagedList::decode(input)?),
            SET => Self::Set(dict(PagedList::decode(input)?)),
            SORTED_SET => {
                let order = PagedList::decode(input)?;
                let scores = if is_hashed { Some(dict(PagedList::decode(input)?)) } else { None };
                Self::SortedSet(SortedSet { order, scores })
            }
            STREAM if !is_hashed => Self::Stream(Box::new(EntryStream::decode(input)?)),
            _ => return Err(DecodeError::Unknown { what: "collection", value: tag.into() }),
        };
        Ok(collection)
    }

    /// Decodes exactly one collection. This checks only the framing; [`Self::check`] checks the invariants.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(Bytes::copy_from_slice(bytes));
        let collection = Self::decode(&mut input)?;
        input.finish().map(|()| collection)
    }

    /// Decodes the inline collection of a record that has already been validated.
    pub(crate) fn from_validated_bytes(bytes: &[u8]) -> Self {
        let read = Self::decode(&mut Decoder::new(Bytes::copy_from_slice(bytes)));
        read.expect("collections are validated before they are stored in a page")
    }

    /// Returns the lists in the order in which they are serialised. `parts` returns the same lists in the
    /// order in which they are sent in chunks.
    fn lists(&self) -> impl Iterator<Item = &PagedList> {
        let (lists, stream_lists) = match self {
            Self::Hash(hash) => {
                let scored = hash.expiry_times.as_ref().map(|expiry_times| &expiry_times.scored);
                let scores = scored.and_then(|set| set.scores.as_ref()).map(|scores| &scores.items);
                ([Some(&hash.fields.items), scored.map(|set| &set.order), scores], None)
            }
            Self::Set(dict) => ([Some(&dict.items), None, None], None),
            Self::List(items) => ([Some(items), None, None], None),
            Self::SortedSet(set) => {
                ([Some(&set.order), set.scores.as_ref().map(|scores| &scores.items), None], None)
            }
            Self::Stream(stream) => ([None, None, None], Some(stream.lists())),
        };
        lists.into_iter().flatten().chain(stream_lists.into_iter().flatten())
    }

    /// Returns the header that is serialised before the lists. It is empty except for streams and field
    /// expiry times.
    fn header(&self) -> Vec<u8> {
        let mut header = Vec::new();
        match self {
            Self::Stream(stream) => stream.encode_header(&mut header),
            Self::Hash(Hash { expiry_times: Some(expiry_times), .. }) => {
                expiry_times.encode_header(&mut header)
            }
            _ => {}
        }
        header
    }
}
