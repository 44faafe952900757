//! A page, and the large values of its records, which are stored outside it.
//!
//! ```text
//! Leaf ── page    record, record, …       in order of (hash, key); their lengths say which values are large
//!     └── large   value, value, …         the large values of these records, in the same order
//! ```

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::expiry_index::Due;
use super::hash::{KeyHash, KeyRef, hash_of};
use super::page::{PAGE_BYTES_MAX, Piece, RecordPage};
use super::record::{LargeValue, Record};
use super::{Entry, ValuePart, cost};
use crate::budget::ReplyBudget;
use crate::collection::{Collection, CollectionReply};
use crate::command::{Content, Rejection, decompress, plain_len};
use quorate_base::key::NamespaceId;
use quorate_base::slot::Slot;

/// Some entries of a slot. Cloning shares them.
#[derive(Debug, Clone)]
pub(crate) struct Leaf {
    page: RecordPage,
    /// The large values, or `None` if there are none.
    large: Option<Arc<Vec<LargeValue>>>,
}

/// An entry ready to be put into a leaf.
#[derive(Debug)]
pub(crate) struct Draft<'a> {
    pub(crate) hash: KeyHash,
    pub(crate) key: KeyRef<'a>,
    pub(crate) deadline: Option<u64>,
    pub(crate) is_lock: bool,
    /// The record as it stands in a page.
    pub(crate) record: &'a [u8],
    pub(crate) large: Option<LargeValue>,
}

/// An entry that was found.
#[derive(Debug, Clone, Copy)]
pub struct FoundRecord<'a> {
    pub(crate) record: Record<'a>,
    large: Option<&'a LargeValue>,
}

/// What the map still needs to know about an entry that was replaced or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gone {
    pub(crate) deadline: Option<u64>,
    /// The bytes that the entry took, by the map's accounting.
    pub(crate) bytes: u64,
    pub(crate) is_lock: bool,
}

impl Draft<'_> {
    /// Returns what is counted of an entry that takes this many bytes.
    pub(super) fn size(&self, bytes: u64) -> Gone {
        Gone { deadline: self.deadline, bytes, is_lock: self.is_lock }
    }
}

impl FoundRecord<'_> {
    /// Returns the entry's item in the expiry index, if it has a deadline.
    pub(crate) fn due(&self, slot: Slot) -> Option<Due> {
        let deadline = self.record.stamp.deadline?;
        Some(Due::new(deadline, slot, hash_of(self.record.key)))
    }

    /// Returns the entry in the form in which reads return it.
    pub(crate) fn to_entry(self) -> Entry {
        self.to_part(&ValuePart::Whole, &mut ReplyBudget::default())
    }

    /// Does the same as [`Self::to_entry`], but copies a small value into `room`, which many entries share.
    pub(crate) fn to_entry_in(self, room: &mut BytesMut) -> Entry {
        if self.large.is_some() || self.record.is_collection {
            return self.to_entry();
        }
        room.extend_from_slice(self.value());
        self.record.to_entry(room.split().freeze(), self.plain_len(), self.record.content())
    }

    /// Returns the entry with a part of its value. A large value is shared if all of it is requested.
    /// Everything else is copied. A compressed value stays so only as a whole.
    pub(crate) fn to_part(self, part: &ValuePart, budget: &mut ReplyBudget) -> Entry {
        if let Some(collection) = self.collection() {
            return self.to_part_of(collection, part, budget);
        }
        let is_whole = *part == ValuePart::Whole;
        let shared = match self.large {
            Some(LargeValue::Bytes(bytes)) if is_whole => Some(bytes.clone()),
            _ => None,
        };
        let is_plain = !is_whole && self.record.is_compressed;
        // Only the length is needed of a value that is left out.
        let stored =
            if is_plain && *part != ValuePart::Head { self.plain() } else { Ok(self.value().into()) };
        // Nobody can read a part of a damaged value. The reader gets all of it, and finds out.
        let Ok(stored) = stored else { return self.to_entry() };
        let value = match (shared, part) {
            (Some(shared), _) => shared,
            (None, ValuePart::Answer(_)) => CollectionReply::Rejected(Rejection::WrongType).encode(),
            (None, part) => Bytes::copy_from_slice(part.of(&stored)),
        };
        let content = if is_plain { self.record.plain_content() } else { self.record.content() };
        self.record.to_entry(value, self.plain_len(), content)
    }

    /// Does the same as [`Self::to_part`] for an entry that holds this collection.
    fn to_part_of(
        self,
        collection: Cow<'_, Collection>,
        part: &ValuePart,
        budget: &mut ReplyBudget,
    ) -> Entry {
        let value = match part {
            ValuePart::Answer(call) => {
                call.look(Some(&collection), budget).unwrap_or_else(CollectionReply::Rejected).encode()
            }
            _ => Bytes::new(),
        };
        let included =
            if *part == ValuePart::Whole { collection.into_owned() } else { collection.kind().empty() };
        self.record.to_entry(value, self.record.value_len as u64, Content::Collection(included))
    }

    /// Returns the collection that the entry holds, unless it holds another value.
    pub(crate) fn collection(&self) -> Option<Cow<'_, Collection>> {
        match self.large {
            Some(LargeValue::Parts(collection)) => Some(Cow::Borrowed(collection)),
            _ if self.record.is_collection => Some(Cow::Owned(Collection::checked(self.value()))),
            _ => None,
        }
    }

    /// Returns what the entry holds.
    #[cfg(feature = "mutants")]
    pub(crate) fn content(&self) -> Content {
        self.collection().map_or_else(|| self.record.content(), |held| Content::Collection(held.into_owned()))
    }

    /// Appends the value as a snapshot holds it.
    pub(crate) fn put_value(&self, out: &mut Vec<u8>) {
        match self.large {
            Some(LargeValue::Parts(collection)) => collection.put(out),
            _ => out.extend_from_slice(self.value()),
        }
    }

    /// Returns the namespace of the key.
    pub fn namespace(&self) -> NamespaceId {
        self.record.key.namespace
    }

    /// Returns the group time when the entry expires (ms), or `None` if it never expires.
    pub fn deadline(&self) -> Option<u64> {
        self.record.stamp.deadline
    }

    /// Returns the value as the client wrote it.
    ///
    /// # Errors
    /// If the entry holds a collection, or if a compressed value is damaged.
    pub fn plain(&self) -> Result<Cow<'_, [u8]>, Rejection> {
        match (self.record.is_compressed, self.record.is_collection) {
            (true, _) => decompress(self.value()).map(Cow::Owned).map_err(|_| Rejection::WrongContent),
            (false, true) => Err(Rejection::WrongType),
            (false, false) => Ok(Cow::Borrowed(self.value())),
        }
    }

    /// Returns the length of the plain value in bytes.
    pub(crate) fn plain_len(&self) -> u64 {
        let len = self.record.is_compressed.then(|| plain_len(self.value()).ok()).flatten();
        len.unwrap_or(self.record.value_len) as u64
    }

    /// Returns the value as it is stored, unless it is a large collection.
    pub(crate) fn value(&self) -> &[u8] {
        match self.large {
            Some(LargeValue::Bytes(value)) => value,
            Some(LargeValue::Parts(_)) => &[],
            None => &self.record.after[..self.record.value_len],
        }
    }
}

impl Leaf {
    pub(super) fn new(page: RecordPage, large: Vec<LargeValue>) -> Self {
        Self { page, large: Some(large).filter(|large| !large.is_empty()).map(Arc::new) }
    }

    /// Creates a leaf with one entry.
    pub(super) fn of(draft: Draft<'_>) -> Self {
        Self::new(RecordPage::of(&[Piece::One(draft.hash, draft.record)]), draft.large.into_iter().collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.page.count()
    }

    /// Returns the length of the page in bytes.
    pub(super) fn page_bytes(&self) -> usize {
        self.page.len()
    }

    pub(super) fn first(&self) -> (KeyHash, KeyRef<'_>) {
        let key = self.page.key(0);
        (hash_of(key), key)
    }

    pub(super) fn get(&self, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        self.page.find(hash, key).ok().map(|at| self.at(at))
    }

    /// Returns the collection of a key, if it stands outside the page.
    pub(super) fn large_collection(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<&mut Collection> {
        let at = self.page.find(hash, key).ok().filter(|at| self.page.record(*at).is_large())?;
        let rank = self.rank(at);
        match &mut Arc::make_mut(self.large.as_mut()?)[rank] {
            LargeValue::Parts(collection) => Some(collection),
            LargeValue::Bytes(_) => None,
        }
    }

    /// Returns the index of the first record with the tag of `hash`, or the index where it would be. Reads
    /// only the tags.
    pub(super) fn guess(&self, hash: KeyHash) -> usize {
        self.page.first_tagged(hash)
    }

    /// Returns where the record at index `at` starts in its page. Reads only the ends.
    pub(super) fn start(&self, at: usize) -> usize {
        self.page.start(at)
    }

    /// Returns the first and the last byte of the record at index `at`, if there is one.
    pub(super) fn edges(&self, at: usize) -> Option<(u8, u8)> {
        let bytes = (at < self.count()).then(|| self.page.bytes_of(at))?;
        Some((*bytes.first()?, *bytes.last()?))
    }

    /// Returns the entry at index `at`.
    pub(crate) fn at(&self, at: usize) -> FoundRecord<'_> {
        let record = self.page.record(at);
        let large =
            if record.is_large() { self.large.as_ref().map(|large| &large[self.rank(at)]) } else { None };
        FoundRecord { record, large }
    }

    /// Returns the number of entries with a smaller hash than this one.
    pub(super) fn lower_bound(&self, hash: KeyHash) -> usize {
        self.page.lower_bound(hash, KeyRef::FIRST)
    }

    /// Returns the first key with this hash whose entry expires exactly at `deadline`.
    pub(super) fn key_due(&self, hash: KeyHash, deadline: u64) -> Option<KeyRef<'_>> {
        (self.lower_bound(hash)..self.count())
            .map(|at| self.page.record(at))
            .take_while(|record| hash_of(record.key) == hash)
            .find(|record| record.stamp.deadline == Some(deadline))
            .map(|record| record.key)
    }

    /// Stores an entry. Returns information about the entry that it replaced, if any.
    pub(super) fn put(&mut self, draft: Draft<'_>) -> Option<Gone> {
        let found = self.page.find(draft.hash, draft.key);
        let (Ok(at) | Err(at)) = found;
        let old = found.is_ok().then(|| self.page.record(at));
        let (gone, had_large) = (old.as_ref().map(cost::gone), old.is_some_and(|old| old.is_large()));
        self.put_large(at, had_large, draft.large);
        let one = Piece::One(draft.hash, draft.record);
        if gone.is_none() {
            self.page = RecordPage::of(&[self.piece(0, at), one, self.piece(at, self.count())]);
        } else if !self.page.overwrite(at, draft.record) {
            let grown = draft.record.len().checked_sub(self.page.bytes_of(at).len());
            self.page = RecordPage::grown(&[self.piece(0, at), one, self.piece(at + 1, self.count())], grown);
        }
        gone
    }

    pub(super) fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<Gone> {
        let at = self.page.find(hash, key).ok()?;
        let old = self.page.record(at);
        let (gone, had_large) = (cost::gone(&old), old.is_large());
        self.put_large(at, had_large, None);
        self.page = RecordPage::of(&[self.piece(0, at), self.piece(at + 1, self.count())]);
        Some(gone)
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.page.len() > PAGE_BYTES_MAX && self.count() > 1
    }

    /// Returns whether this leaf and the next one together fill at most half a page.
    pub(super) fn fits_with(&self, next: &Self) -> bool {
        self.page.len() + next.page.len() <= PAGE_BYTES_MAX / 2
    }

    /// Keeps about half of the bytes and returns the rest. The leaf must have at least two records.
    pub(super) fn split(&mut self) -> Self {
        let (middle, count) = (self.page.middle(), self.count());
        let rank = if self.large.is_some() { self.rank(middle) } else { 0 };
        let mut large = self.large.as_deref().cloned().unwrap_or_default();
        let upper = Self::new(RecordPage::of(&[self.piece(middle, count)]), large.split_off(rank));
        *self = Self::new(RecordPage::of(&[self.piece(0, middle)]), large);
        upper
    }

    pub(super) fn join(&mut self, next: &Self) {
        let page = RecordPage::of(&[self.piece(0, self.count()), next.piece(0, next.count())]);
        let large = [&self.large, &next.large].into_iter().flatten().flat_map(|large| large.iter());
        *self = Self::new(page, large.cloned().collect());
    }

    /// Replaces the large value of the record at index `at` with `new`. `had` says whether there was one.
    fn put_large(&mut self, at: usize, had: bool, new: Option<LargeValue>) {
        if !had && new.is_none() {
            return;
        }
        let rank = if self.large.is_some() { self.rank(at) } else { 0 };
        let large = Arc::make_mut(self.large.get_or_insert_default());
        large.splice(rank..rank + usize::from(had), new);
        if large.is_empty() {
            self.large = None;
        }
    }

    /// Returns the number of large values before the record at index `at`.
    fn rank(&self, at: usize) -> usize {
        (0..at).filter(|&before| self.page.record(before).is_large()).count()
    }

    fn piece(&self, from: usize, to: usize) -> Piece<'_> {
        Piece::Of(&self.page, from..to)
    }

    /// Checks the rules in the drawing above, and that the records are in order.
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        let place = |at| (hash_of(self.page.key(at)), self.page.key(at));
        let large = || self.large.iter().flat_map(|large| large.iter());
        let records = || (0..self.count()).map(|at| self.page.record(at));
        let rules = [
            (self.count() > 0, "a leaf is empty"),
            (!self.is_too_long(), "a leaf is too long"),
            ((1..self.count()).all(|at| place(at - 1) < place(at)), "records are out of order"),
            (
                large().map(LargeValue::len).eq(records().filter(Record::is_large).map(|r| r.value_len)),
                "large values and their records differ",
            ),
            (
                records().all(|r| r.is_large() || r.after.len() == r.value_len),
                "a record does not end with its value",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, what)| Err(what))
    }
}
