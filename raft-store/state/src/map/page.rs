//! A page: the storage of one leaf in a slot's B⁺-tree. It packs sorted *records* (encoded entries) into a
//! single allocation, so that a key needs no allocation of its own.
//!
//! ```text
//! count u16 │ tags u16 × count │ ends u16 × count │ records │ spare
//! ```
//!
//! A *tag* is the upper half of a key's hash, and an *end* is the offset at which a record ends. Records
//! are sorted by (hash, key), so the tags are sorted too. A lookup binary-searches the tags, which touches
//! only one or two cache lines, and then compares the few records with an equal tag.
//!
//! A record that is longer than [`PAGE_BYTES_MAX`] has a page to itself. With a very long key, its end does
//! not fit into 16 bits, so it is stored modulo 2¹⁶ and the upper bits follow from the length of the page.
//!
//! Inserting or removing a key builds a new page. Replacing a record happens in place if the page is not
//! shared, and spare bytes let the record grow slightly:
//! - Every page uses the bytes to which the allocator would round its size up anyway.
//! - A page that was reallocated because a record grew slightly has [`SPARE_BYTES`] more.
//! - A bulk-loaded page has one more byte per record, up to [`SPARE_BYTES`].

use std::iter::repeat_n;
use std::ops::Range;
use std::sync::Arc;

use super::record::{BESIDES_KEY_BYTES_MAX, Record, key_of};
use crate::block::VisitBlock;
use crate::key_hash::{KeyHash, KeyRef, hash_of};

/// A page longer than this is split, so a write copies at most this much. A larger limit lowers the page
/// overhead per entry.
pub(super) const PAGE_BYTES_MAX: usize = if cfg!(test) { 160 } else { 4096 };

/// The spare bytes given to a page that is rebuilt because a record grew by at most this much. Its other
/// records are likely to grow too, especially when they are first modified.
const SPARE_BYTES: usize = 24;
/// The most spare bytes that may be left when a record shrinks. If there would be more, a new page is made.
const SPARE_BYTES_MAX: usize = 48;
/// The allocator's size granularity.
const ALLOCATED_BYTES_STEP: usize = 16;
/// The part of an allocation that the page cannot use: the allocator's own word, and the two reference
/// counts.
const ALLOCATION_HEAD_BYTES: usize = 3 * size_of::<usize>();

const COUNT_BYTES: usize = size_of::<u16>();
/// The size of a record's directory entry in a page: its hash fragment (tag) and end offset.
const DIRECTORY_ENTRY_BYTES: usize = 2 * size_of::<u16>();
// The end offsets of a page with several records must fit into 16 bits. The largest such page is a full one
// that a write has made longer, just before it is split.
const _: () =
    assert!(2 * PAGE_BYTES_MAX + BESIDES_KEY_BYTES_MAX + LOADED_EXTRA_BYTES_MAX <= u16::MAX as usize);
const _: () = assert!(SPARE_BYTES + ALLOCATED_BYTES_STEP <= SPARE_BYTES_MAX);
/// The most bytes that a loaded page may have beyond those counted when its last record was added: the tag
/// and end of that record, and the spare bytes.
pub(super) const LOADED_EXTRA_BYTES_MAX: usize = DIRECTORY_ENTRY_BYTES + SPARE_BYTES + ALLOCATED_BYTES_STEP;

/// A page of encoded records in one allocation, which clones share.
#[derive(Debug, Clone)]
pub(super) struct RecordPage(Arc<[u8]>);

/// A source of records for a new page.
pub(super) enum Piece<'a> {
    /// Records of an existing page.
    Range(&'a RecordPage, Range<usize>),
    /// One record, and the hash of its key.
    Single(KeyHash, &'a [u8]),
}

impl RecordPage {
    /// Returns a number that is equal exactly for pages that share their allocation.
    pub(super) fn address(&self) -> usize {
        self.0.as_ptr().addr()
    }

    pub(super) fn visit(&mut self, visit: VisitBlock<'_>) {
        visit(&mut self.0);
    }

    pub(super) fn of<const N: usize>(pieces: &[Piece<'_>; N]) -> Self {
        Self::with_spare(pieces, 0)
    }

    /// Builds a page in which one record was replaced. `by` is the record's growth in bytes, or `None` if it
    /// shrank. After a small growth, the page gets spare bytes.
    pub(super) fn grown<const N: usize>(pieces: &[Piece<'_>; N], by: Option<usize>) -> Self {
        let little = by.is_some_and(|by| by <= SPARE_BYTES);
        Self::with_spare(pieces, if little { SPARE_BYTES } else { 0 })
    }

    /// Makes a page from pieces, with `spare` spare bytes or a few more. Every new or removed key
    /// runs this, and the constant number of pieces lets the compiler unroll its loops.
    fn with_spare<const N: usize>(pieces: &[Piece<'_>; N], spare: usize) -> Self {
        let sources = pieces.each_ref().map(Piece::records);
        let count: usize = pieces.iter().map(Piece::count).sum();
        let records: usize = sources.iter().map(|records| records.len()).sum();

        let mut page: Arc<[u8]> = repeat_n(0, page_bytes(count, records, spare)).collect();
        let bytes = Arc::get_mut(&mut page).expect("a new page is not shared yet");
        let (head, bytes) = bytes.split_at_mut(COUNT_BYTES);
        let (mut tags, bytes) = bytes.split_at_mut(count * 2);
        let (mut ends, mut records) = bytes.split_at_mut(count * 2);
        head.copy_from_slice(&(count as u16).to_le_bytes());

        let mut end = 0;
        for (piece, from) in pieces.iter().zip(sources) {
            piece.put_tags(tags.split_off_mut(..piece.count() * 2).expect("counted above"));
            piece.put_ends(ends.split_off_mut(..piece.count() * 2).expect("counted above"), end);
            records.split_off_mut(..from.len()).expect("summed above").copy_from_slice(from);
            end += from.len() as u16;
        }
        Self(page)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn count(&self) -> usize {
        usize::from(self.u16_at(0))
    }

    #[inline]
    pub(super) fn bytes_of(&self, at: usize) -> &[u8] {
        let (directory, bytes) = self.0.split_at(COUNT_BYTES + self.count() * DIRECTORY_ENTRY_BYTES);
        let ends = &directory[COUNT_BYTES + self.count() * 2..].as_chunks().0[..=at];
        let start = if let [.., before, _] = ends { u16::from_le_bytes(*before) } else { 0 };
        &bytes[start.into()..full_end(u16::from_le_bytes(ends[at]), bytes.len())]
    }

    pub(super) fn record(&self, at: usize) -> Record<'_> {
        Record::from_validated(self.bytes_of(at))
    }

    #[inline]
    pub(super) fn key(&self, at: usize) -> KeyRef<'_> {
        key_of(self.bytes_of(at))
    }

    /// Returns the number of records before (`hash`, `key`).
    pub(super) fn lower_bound(&self, hash: KeyHash, key: KeyRef<'_>) -> usize {
        self.lower_bound_in(self.tagged(hash), hash, key)
    }

    fn lower_bound_in(&self, tagged: Range<usize>, hash: KeyHash, key: KeyRef<'_>) -> usize {
        let Range { start: mut from, end: mut to } = tagged;
        while from < to {
            let middle = from.midpoint(to);
            let other = self.key(middle);
            // `other` is usually the searched key, and hashing it would dominate the cost of the search.
            let is_before = other != key && (hash_of(other), other) < (hash, key);
            if is_before { from = middle + 1 } else { to = middle }
        }
        from
    }

    /// Returns the range of records with the hash fragment (tag) of `hash`. If there are none, the range is
    /// empty and begins where they would be.
    #[inline]
    pub(super) fn tagged(&self, hash: KeyHash) -> Range<usize> {
        let from = self.first_tagged(hash);
        let same = self.tags()[from..].iter().take_while(|tag| **tag == tag_of(hash).to_le_bytes());
        from..from + same.count()
    }

    /// Returns the index of the first record with the hash fragment of `hash`, or where it would be.
    pub(super) fn first_tagged(&self, hash: KeyHash) -> usize {
        self.tags().partition_point(|tag| u16::from_le_bytes(*tag) < tag_of(hash))
    }

    fn tags(&self) -> &[[u8; 2]] {
        self.0[COUNT_BYTES..][..self.count() * 2].as_chunks().0
    }

    /// Returns the index of a key's record, or as an error the index where it would be.
    pub(super) fn find(&self, hash: KeyHash, key: KeyRef<'_>) -> Result<usize, usize> {
        let tagged = self.tagged(hash);
        // Usually no other record in the page has the same hash fragment (tag).
        if tagged.len() == 1 && self.key(tagged.start) == key {
            return Ok(tagged.start);
        }
        let at = self.lower_bound_in(tagged, hash, key);
        if at < self.count() && self.key(at) == key { Ok(at) } else { Err(at) }
    }

    /// Replaces a record in place with another for the same key. Returns `false` and changes nothing if the
    /// page is shared, if the record does not fit, or if too many bytes would be left spare.
    pub(super) fn overwrite(&mut self, at: usize, record: &[u8]) -> bool {
        let range = self.start(at)..self.start(at + 1);
        let end = self.start(self.count());
        let new_end = end - range.len() + record.len();
        let fits = new_end <= self.0.len() && self.0.len() <= new_end + SPARE_BYTES_MAX;
        // A record of the same length always fits.
        if range.len() != record.len() && !fits {
            return false;
        }
        let count = self.count();
        let Some(bytes) = Arc::get_mut(&mut self.0) else { return false };
        if end != new_end {
            bytes.copy_within(range.end..end, range.start + record.len());
            let moved = (record.len() as u16).wrapping_sub(range.len() as u16);
            let ends = &mut bytes[COUNT_BYTES + 2 * (count + at)..COUNT_BYTES + 2 * (count + count)];
            for end in ends.as_chunks_mut().0 {
                *end = u16::from_le_bytes(*end).wrapping_add(moved).to_le_bytes();
            }
        }
        bytes[range.start..][..record.len()].copy_from_slice(record);
        true
    }

    /// Returns the index at which to split the page: that of the record with the middle byte. Each side gets
    /// at least one record.
    pub(super) fn middle(&self) -> usize {
        let half = (self.start(self.count()) + self.start(0)) / 2;
        let smaller = (1..self.count()).take_while(|&at| self.start(at) <= half).count();
        smaller.clamp(1, self.count() - 1)
    }

    /// Returns where the record at index `at` starts. If `at` is the number of records, returns where the
    /// last one ends.
    #[inline]
    pub(super) fn start(&self, at: usize) -> usize {
        let count = self.count();
        let records = COUNT_BYTES + count * DIRECTORY_ENTRY_BYTES;
        if at == 0 {
            records
        // In units of `u16`: skip the count and the tags, and take the end of the previous record.
        } else {
            records + full_end(self.u16_at(1 + count + at - 1), self.len() - records)
        }
    }

    fn u16_at(&self, index: usize) -> u16 {
        u16::from_le_bytes([self.0[2 * index], self.0[2 * index + 1]])
    }
}

impl Piece<'_> {
    fn count(&self) -> usize {
        match self {
            Self::Range(_, range) => range.len(),
            Self::Single(..) => 1,
        }
    }

    fn records(&self) -> &[u8] {
        match self {
            Self::Range(page, range) => &page.0[page.start(range.start)..page.start(range.end)],
            Self::Single(_, record) => record,
        }
    }

    fn put_tags(&self, out: &mut [u8]) {
        match self {
            Self::Range(page, range) => {
                out.copy_from_slice(&page.0[COUNT_BYTES..][2 * range.start..2 * range.end])
            }
            Self::Single(hash, _) => out.copy_from_slice(&tag_of(*hash).to_le_bytes()),
        }
    }

    /// Writes the end offset of each record, given that the first record starts at `start`.
    fn put_ends(&self, out: &mut [u8], start: u16) {
        match self {
            Self::Range(page, range) => {
                let ends = &page.0[COUNT_BYTES + 2 * page.count()..][2 * range.start..2 * range.end];
                let first = page.start(range.start) - page.start(0);
                let moved = start.wrapping_sub(first as u16);
                for (to, from) in out.as_chunks_mut().0.iter_mut().zip(ends.as_chunks().0) {
                    *to = u16::from_le_bytes(*from).wrapping_add(moved).to_le_bytes();
                }
            }
            Self::Single(_, record) => out.copy_from_slice(&(start + record.len() as u16).to_le_bytes()),
        }
    }
}

/// Restores the end offset of a record from the low 16 bits that the page stores. `available` is the size
/// of the page's records and spare bytes. If that exceeds 16 bits, the page has one record, which ends just
/// before the spare bytes.
fn full_end(end: u16, available: usize) -> usize {
    if available <= usize::from(u16::MAX) {
        return end.into();
    }
    let spare = (available as u16).wrapping_sub(end);
    available - usize::from(spare)
}

fn tag_of(hash: KeyHash) -> u16 {
    (hash >> 16) as u16
}

/// Returns the length of a page of `count` records that take `records` bytes, with `spare` spare bytes or a
/// few more.
fn page_bytes(count: usize, records: usize, spare: usize) -> usize {
    let bytes = COUNT_BYTES + count * DIRECTORY_ENTRY_BYTES + records + spare;
    (bytes + ALLOCATION_HEAD_BYTES).next_multiple_of(ALLOCATED_BYTES_STEP) - ALLOCATION_HEAD_BYTES
}

/// The bytes that are kept free for the head of a page that is being built: everything before its records.
const HEAD_BYTES_MAX: usize = 4096;
const _: () = assert!(PAGE_BYTES_MAX <= HEAD_BYTES_MAX);

/// Builds a page from records that are added in order.
#[derive(Debug)]
pub(super) struct PageBuilder {
    /// The hash fragment (tag) and the end offset of each record.
    directory: Vec<([u8; 2], [u8; 2])>,
    /// The hash of the first record's key.
    first: KeyHash,
    /// The page being built: [`HEAD_BYTES_MAX`] reserved bytes, then the records. The page's head is written
    /// at the end of the reserved bytes.
    bytes: Vec<u8>,
}

impl Default for PageBuilder {
    fn default() -> Self {
        Self { directory: Vec::new(), first: 0, bytes: vec![0; HEAD_BYTES_MAX] }
    }
}

impl PageBuilder {
    pub(super) fn len(&self) -> usize {
        COUNT_BYTES + self.directory.len() * DIRECTORY_ENTRY_BYTES + self.bytes.len() - HEAD_BYTES_MAX
    }

    /// Adds a record, given as slices to concatenate.
    pub(super) fn push(&mut self, hash: KeyHash, parts: &[&[u8]]) {
        if self.directory.is_empty() {
            self.first = hash;
        }
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        let end = (self.bytes.len() - HEAD_BYTES_MAX) as u16;
        self.directory.push((tag_of(hash).to_le_bytes(), end.to_le_bytes()));
    }

    /// Returns the page of all records added since the last page, with the hash of its first key. Returns
    /// `None` if there are none.
    pub(super) fn finish(&mut self) -> Option<(KeyHash, RecordPage)> {
        let count = self.directory.len();
        if count == 0 {
            return None;
        }
        // There is one spare byte for each record, because most records grow by one byte when they are first
        // modified. Without it, the first writes to a loaded map would replace nearly every page with a
        // slightly larger one, and each old page would leave a hole in memory.
        let bytes = page_bytes(count, self.bytes.len() - HEAD_BYTES_MAX, count.min(SPARE_BYTES));
        let start = HEAD_BYTES_MAX - COUNT_BYTES - count * DIRECTORY_ENTRY_BYTES;
        self.bytes.resize(start + bytes, 0);
        let (number, directory) = self.bytes[start..HEAD_BYTES_MAX].split_at_mut(COUNT_BYTES);
        number.copy_from_slice(&(count as u16).to_le_bytes());
        let (tags, ends) = directory.as_chunks_mut().0.split_at_mut(count);
        for ((entry, tag), end) in self.directory.drain(..).zip(tags).zip(ends) {
            (*tag, *end) = entry;
        }
        let page = RecordPage(Arc::from(&self.bytes[start..]));
        self.bytes.truncate(HEAD_BYTES_MAX);
        Some((self.first, page))
    }
}

#[cfg(test)]
mod tests;
