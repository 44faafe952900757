//! A leaf of a slot's table, which is a B⁺-tree ordered by key hash and key.
//!
//! A leaf has one *page*, which packs the encoded entries (*records*) into a single allocation. A large
//! value is not in the page but is stored *out of line*, in an allocation of its own that readers can
//! share. A lookup returns a `FoundRecord`, which borrows from the leaf, and which this file also converts
//! into the owned `Entry` that a read returns.
//!
//! ```text
//! Leaf ── page    record, record, …       in order of (hash, key); their lengths say which values are large
//!     └── large   value, value, …         the large values of these records, in the same order
//! ```

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{HEAVY_STRING_BYTES, SMALL_COLLECTION_BYTES_MAX};
use quorate_primitives::slot::Slot;
use quorate_primitives::time::GroupTime;

use super::defragment::{Path, Visit};
use super::expiry_index::ExpiryItem;
use super::page::{PAGE_BYTES_MAX, Piece, RecordPage};
use super::record::{LargeValue, Record, Stamp, field_expiry_time_of};
use super::slot_tree::NodeNumber;
use super::{Entry, ValuePart, usage};
use crate::block::visit_vector;
use crate::collection::{Collection, CollectionReply, PagedList};
use crate::command::{Content, Rejection, decompress, uncompressed_len};
use crate::key_hash::{KeyHash, KeyRef, hash_of};
use crate::reply_budget::ReplyBudget;

/// Consecutive entries of one slot, in sorted order. Clones share the data.
#[derive(Debug, Clone)]
pub(crate) struct Leaf {
    page: RecordPage,
    large: Option<Arc<Vec<LargeValue>>>,
}

/// An encoded entry that is ready to be inserted into a leaf.
#[derive(Debug)]
pub(crate) struct NewEntry<'a> {
    pub(crate) hash: KeyHash,
    pub(crate) key: KeyRef<'a>,
    pub(crate) expiry_time: Option<GroupTime>,
    /// Whether the entry is probably a client's distributed lock.
    pub(crate) is_probable_lock: bool,
    pub(crate) is_lock: bool,
    /// The record as it is stored in a page.
    pub(crate) record: &'a [u8],
    pub(crate) large: Option<LargeValue>,
}

/// A borrowed entry: its record, and its out-of-line value if it has one.
#[derive(Debug, Clone, Copy)]
pub struct FoundRecord<'a> {
    pub(crate) record: Record<'a>,
    large: Option<&'a LargeValue>,
}

/// A summary of a replaced or removed entry, for updating the usage and the expiry index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntrySummary {
    pub(crate) expiry_time: Option<GroupTime>,
    /// The earliest expiry time of a hash's fields.
    pub(crate) field_expiry_time: Option<GroupTime>,
    /// The bytes that the entry took, by the map's accounting.
    pub(crate) bytes: u64,
    pub(crate) is_probable_lock: bool,
    pub(crate) is_lock: bool,
}

impl NewEntry<'_> {
    /// Returns the summary of this entry, given its cost in bytes.
    pub(super) fn summary(&self, bytes: u64) -> EntrySummary {
        EntrySummary {
            expiry_time: self.expiry_time,
            field_expiry_time: field_expiry_time_of(self.record),
            bytes,
            is_probable_lock: self.is_probable_lock,
            is_lock: self.is_lock,
        }
    }
}

impl<'a> FoundRecord<'a> {
    pub(crate) fn expiry_item(&self, slot: Slot) -> Option<ExpiryItem> {
        let expiry_time = self.record.stamp.expiry_time?;
        Some(ExpiryItem::new(expiry_time, slot, hash_of(self.record.key)))
    }

    pub(crate) fn to_entry(self) -> Entry {
        self.to_part(&ValuePart::Full, &mut ReplyBudget::default())
    }

    /// Like [`Self::to_entry`], but copies a small value into `buffer`, which many entries share.
    pub(crate) fn to_entry_in(self, buffer: &mut BytesMut) -> Entry {
        if self.large.is_some() || self.record.is_collection {
            return self.to_entry();
        }
        buffer.extend_from_slice(self.value());
        self.record.to_entry(buffer.split().freeze(), self.uncompressed_len(), self.record.content())
    }

    /// Returns the entry with the requested part of its value. A large value is shared if it is requested in
    /// full, and so is a very long range; anything else is copied. Only a full value stays compressed.
    #[expect(clippy::wrong_self_convention, reason = "a copy of the record would cost more than the call")]
    pub(crate) fn to_part(&self, part: &ValuePart, budget: &mut ReplyBudget) -> Entry {
        let wants_value = match part {
            ValuePart::UpTo(bytes) => Some(self.uncompressed_len() <= *bytes),
            ValuePart::IfLock => Some(self.is_lock()),
            _ => None,
        };
        if let Some(wants_value) = wants_value {
            let part = if wants_value { ValuePart::Full } else { ValuePart::Metadata };
            return self.to_part(&part, budget);
        }
        if let Some(collection) = self.collection() {
            return self.collection_part(collection, part, budget);
        }

        // `UnlessLarge` and `Speculative` omit only large collections, so they read all of a string.
        let is_full = matches!(part, ValuePart::Full | ValuePart::UnlessLarge | ValuePart::Speculative);
        let shared = match self.large {
            Some(LargeValue::Bytes(bytes)) if is_full => Some(bytes.clone()),
            Some(LargeValue::Bytes(bytes)) if !self.record.is_compressed => {
                let range = part.of(bytes);
                (range.len() > HEAVY_STRING_BYTES).then(|| bytes.slice_ref(range))
            }
            _ => None,
        };

        let should_decompress = !is_full && self.record.is_compressed;
        // A metadata read needs only the length, so skip the decompression.
        let stored = match part {
            _ if !should_decompress => Ok(self.value().into()),
            ValuePart::Metadata | ValuePart::UnixTime => Ok(Cow::default()),
            ValuePart::Preview if self.uncompressed_len() > HEAVY_STRING_BYTES as u64 => Ok(Cow::default()),
            _ => self.uncompressed(),
        };
        // A corrupt value cannot be sliced. Return all of it, so that the reader detects the corruption.
        let Ok(stored) = stored else { return self.to_entry() };

        let value = match (shared, part) {
            (Some(shared), _) => shared,
            (None, ValuePart::Call(_)) => CollectionReply::Rejected(Rejection::WrongType).encode(),
            (None, ValuePart::Bits(read)) => read.value_of(&stored),
            (None, part) => Bytes::copy_from_slice(part.of(&stored)),
        };
        let content =
            if should_decompress { self.record.uncompressed_content() } else { self.record.content() };
        self.record.to_entry(value, self.uncompressed_len(), content)
    }

    /// Like [`Self::to_part`], but for an entry whose value is the given collection.
    fn collection_part(
        &self,
        collection: Cow<'_, Collection>,
        part: &ValuePart,
        budget: &mut ReplyBudget,
    ) -> Entry {
        let value = match part {
            ValuePart::Call(call) => call
                .execute_read(Some(&collection), budget)
                .unwrap_or_else(CollectionReply::Rejected)
                .encode(),
            ValuePart::DryRun(calls) => collection.dry_run(calls).unwrap_or_default(),
            _ => Bytes::new(),
        };
        let is_included = match part {
            ValuePart::UnlessLarge | ValuePart::Speculative => {
                self.record.value_len <= SMALL_COLLECTION_BYTES_MAX
            }
            part => *part == ValuePart::Full,
        };

        // A preview reports the number of elements as the length, and all other parts the stored bytes.
        let len = if matches!(part, ValuePart::Preview) { collection.len() } else { self.record.value_len };
        let included = if is_included { collection.into_owned() } else { collection.kind().empty() };
        self.record.to_entry(value, len as u64, Content::Collection(included))
    }

    pub(crate) fn collection(&self) -> Option<Cow<'_, Collection>> {
        match self.large {
            Some(LargeValue::Collection(collection)) => Some(Cow::Borrowed(collection)),
            _ if self.record.is_collection => {
                Some(Cow::Owned(Collection::from_validated_bytes(self.value())))
            }
            _ => None,
        }
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn content(&self) -> Content {
        self.collection()
            .map_or_else(|| self.record.content(), |collection| Content::Collection(collection.into_owned()))
    }

    /// Appends the value in snapshot format.
    pub(crate) fn put_value(&self, out: &mut Vec<u8>) {
        match self.large {
            Some(LargeValue::Collection(collection)) => collection.encode(out),
            _ => out.extend_from_slice(self.value()),
        }
    }

    /// Returns the namespace of the key.
    pub fn namespace(&self) -> NamespaceId {
        self.record.key.namespace
    }

    /// Returns the group time when the entry expires (ms), or `None` if it never expires.
    pub fn expiry_time(&self) -> Option<GroupTime> {
        self.record.stamp.expiry_time
    }

    /// Returns the earliest expiry time of the entry and its hash fields, if it has passed at `now_ms`.
    pub fn due_since(&self, now_ms: GroupTime) -> Option<GroupTime> {
        let earliest = self.record.stamp.expiry_time.into_iter().chain(self.record.field_expiry_time).min();
        earliest.filter(|&expiry_time| expiry_time <= now_ms)
    }

    /// Returns the uncompressed value.
    ///
    /// # Errors
    /// If the entry is a collection, or if a compressed value is corrupt.
    pub fn uncompressed(&self) -> Result<Cow<'_, [u8]>, Rejection> {
        match (self.record.is_compressed, self.record.is_collection) {
            (true, _) => decompress(self.value()).map(Cow::Owned).map_err(|_| Rejection::WrongContent),
            (false, true) => Err(Rejection::WrongType),
            (false, false) => Ok(Cow::Borrowed(self.value())),
        }
    }

    /// Returns the uncompressed length of the value in bytes.
    pub fn uncompressed_len(&self) -> u64 {
        let len = self.record.is_compressed.then(|| uncompressed_len(self.value()).ok()).flatten();
        len.unwrap_or(self.record.value_len) as u64
    }

    /// Returns the value as it is stored, unless it is a large collection.
    pub(crate) fn value(&self) -> &'a [u8] {
        match self.large {
            Some(LargeValue::Bytes(value)) => value,
            Some(LargeValue::Collection(_)) => &[],
            None => &self.record.after[..self.record.value_len],
        }
    }
}

impl Leaf {
    pub(super) fn page_address(&self) -> usize {
        self.page.address()
    }

    pub(super) fn new(page: RecordPage, large: Vec<LargeValue>) -> Self {
        Self { page, large: Some(large).filter(|large| !large.is_empty()).map(Arc::new) }
    }

    pub(super) fn of(entry: NewEntry<'_>) -> Self {
        Self::new(
            RecordPage::of(&[Piece::Single(entry.hash, entry.record)]),
            entry.large.into_iter().collect(),
        )
    }

    pub(crate) fn count(&self) -> usize {
        self.page.count()
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page.len()
    }

    pub(super) fn first(&self) -> (KeyHash, KeyRef<'_>) {
        let key = self.page.key(0);
        (hash_of(key), key)
    }

    #[inline]
    pub(super) fn get(&self, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        // The page stores 16 bits of each key's hash, called its tag. If only one record has this key's
        // tag, it is almost always the right one, so it is decoded first and its key is compared
        // afterwards.
        let tagged = self.page.tagged(hash);
        let mut found =
            Some(self.at(if tagged.len() == 1 { tagged.start } else { self.page.find(hash, key).ok()? }));
        if found.as_ref().is_some_and(|found| found.record.key != key) {
            found = None;
        }
        found
    }

    /// Returns a key's value if it is stored out of line.
    pub(super) fn large_mut(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<&mut LargeValue> {
        let at = self.page.find(hash, key).ok().filter(|at| self.page.record(*at).is_large())?;
        let rank = self.rank(at);
        Arc::make_mut(self.large.as_mut()?).get_mut(rank)
    }

    /// Returns the index of the first record with the hash fragment (tag) of `hash`, or where it would be.
    /// Reads only the page's tags.
    pub(super) fn guess(&self, hash: KeyHash) -> usize {
        self.page.first_tagged(hash)
    }

    /// Returns the page offset of the record at index `at`. Reads only the records' end offsets.
    pub(super) fn start(&self, at: usize) -> usize {
        self.page.start(at)
    }

    /// Returns the first and the last byte of the record at index `at`, if there is one. Reading them
    /// prefetches the record into the CPU's cache.
    pub(super) fn edges(&self, at: usize) -> Option<(u8, u8)> {
        let bytes = (at < self.count()).then(|| self.page.bytes_of(at))?;
        Some((*bytes.first()?, *bytes.last()?))
    }

    #[inline]
    pub(crate) fn at(&self, at: usize) -> FoundRecord<'_> {
        let record = self.page.record(at);
        let large =
            if record.is_large() { self.large.as_ref().map(|large| &large[self.rank(at)]) } else { None };
        FoundRecord { record, large }
    }

    /// Returns the encoded record at index `at`.
    #[inline]
    pub(super) fn encoded(&self, at: usize) -> &[u8] {
        self.page.bytes_of(at)
    }

    /// Returns the number of entries with a smaller hash than this one.
    pub(super) fn lower_bound(&self, hash: KeyHash) -> usize {
        self.page.lower_bound(hash, KeyRef::FIRST)
    }

    /// Returns the first entry with this hash whose stamp (its version and times) matches.
    pub(super) fn find_by_stamp(
        &self,
        hash: KeyHash,
        matches: &impl Fn(&Stamp) -> bool,
    ) -> Option<FoundRecord<'_>> {
        for at in self.page.tagged(hash) {
            let found = self.at(at);
            if matches(&found.record.stamp) && hash_of(found.record.key) == hash {
                return Some(found);
            }
        }
        None
    }

    /// A record that is longer than a page needs a leaf of its own. If the new entry or this leaf's only
    /// record is that long, and their keys differ, returns the index in this leaf at which the entry would
    /// belong. Otherwise the entry can be stored in this leaf, and the result is `None`.
    pub(super) fn separate_index(&self, entry: &NewEntry<'_>) -> Option<usize> {
        if entry.record.len().max(self.page.len()) <= PAGE_BYTES_MAX {
            return None;
        }
        self.page.find(entry.hash, entry.key).err()
    }

    /// Stores an entry for which [`Self::separate_index`] is `None`. Returns information about the entry
    /// that it replaced, if any.
    pub(super) fn put(&mut self, entry: NewEntry<'_>) -> Option<EntrySummary> {
        let found = self.page.find(entry.hash, entry.key);
        let (Ok(at) | Err(at)) = found;
        let old = found.is_ok().then(|| self.page.record(at));
        let removed = old.as_ref().map(|old| usage::removed_entry(old, || self.at(at).value()));
        let had_large = old.is_some_and(|old| old.is_large());
        self.put_large(at, had_large, entry.large);
        let one = Piece::Single(entry.hash, entry.record);
        if removed.is_none() {
            self.page = RecordPage::of(&[self.piece(0, at), one, self.piece(at, self.count())]);
        } else if !self.page.overwrite(at, entry.record) {
            let grown = entry.record.len().checked_sub(self.page.bytes_of(at).len());
            self.page = RecordPage::grown(&[self.piece(0, at), one, self.piece(at + 1, self.count())], grown);
        }
        removed
    }

    /// Removes a key. Returns the summary and the version of its entry, if it had one.
    pub(super) fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<(EntrySummary, u64)> {
        let at = self.page.find(hash, key).ok()?;
        let old = self.page.record(at);
        let removed = (usage::removed_entry(&old, || self.at(at).value()), old.stamp.version);
        let had_large = old.is_large();
        self.put_large(at, had_large, None);
        self.page = RecordPage::of(&[self.piece(0, at), self.piece(at + 1, self.count())]);
        Some(removed)
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.page.len() > PAGE_BYTES_MAX && self.count() > 1
    }

    /// Returns whether this leaf and the next would fill at most half a page when merged.
    pub(super) fn can_merge_with(&self, next: &Self) -> bool {
        self.page.len() + next.page.len() <= PAGE_BYTES_MAX / 2
    }

    /// Splits the leaf about in half by bytes and returns the upper half. Needs at least two records.
    pub(super) fn split(&mut self) -> Self {
        self.split_off(self.page.middle())
    }

    /// Removes and returns the records from index `middle` on, which must leave records on both sides.
    pub(super) fn split_off(&mut self, middle: usize) -> Self {
        let count = self.count();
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

    /// Visits the page and the large strings for defragmentation. `node` is this leaf.
    pub(super) fn visit(&mut self, slot: Slot, node: NodeNumber, visit: &mut Visit<'_>) -> Option<()> {
        self.page.visit(visit.block);
        for (value, large) in (0..).zip(visit_vector(self.large.as_mut()?, visit.block)?) {
            match large {
                LargeValue::Bytes(bytes) => (visit.block)(bytes),
                LargeValue::Collection(collection) => {
                    for part in 0..collection.parts().len() as u8 {
                        (visit.below)(Path::List { slot, node, value, part, run: None });
                    }
                }
            }
        }
        Some(())
    }

    /// Returns one list of the large value with this number, unless another leaf shares that value.
    pub(super) fn unshared_list(&mut self, value: u16, part: u8) -> Option<&mut PagedList> {
        match Arc::get_mut(self.large.as_mut()?)?.get_mut(usize::from(value))? {
            LargeValue::Collection(collection) => collection.parts_mut().into_iter().nth(part.into()),
            LargeValue::Bytes(_) => None,
        }
    }

    /// Replaces the large value of the record at index `at` with `new`. `had` says whether there was one.
    fn put_large(&mut self, at: usize, had: bool, new: Option<LargeValue>) {
        if !had && new.is_none() {
            return;
        }
        let rank = if self.large.is_some() { self.rank(at) } else { 0 };
        let large = Arc::make_mut(self.large.get_or_insert_default());
        large.reserve_exact(usize::from(!had));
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
        Piece::Range(&self.page, from..to)
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        let sort_key = |at| (hash_of(self.page.key(at)), self.page.key(at));
        let large = || self.large.iter().flat_map(|large| large.iter());
        let records = || (0..self.count()).map(|at| self.page.record(at));
        let rules = [
            (self.count() > 0, "a leaf is empty"),
            (!self.is_too_long(), "a leaf is too long"),
            ((1..self.count()).all(|at| sort_key(at - 1) < sort_key(at)), "records are out of order"),
            (
                large().map(LargeValue::len).eq(records().filter(Record::is_large).map(|r| r.value_len)),
                "large values and their records differ",
            ),
            (
                records().all(|r| r.is_large() || r.after.len() == r.value_len),
                "a record does not end with its value",
            ),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, message)| Err(message))
    }
}
