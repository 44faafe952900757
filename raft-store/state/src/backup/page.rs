//! Backup pages: the frames of a backup that contain the keys, as compressed sequences of records.
//!
//! A `PageWriter` produces the pages from one group's map, and a `PageReader` decodes them into records. An
//! incremental backup lists only the versions of the entries that have not changed. `Unchanged` helps to
//! find those entries in the full backup.
//!
//! A large value is a record with the key and an empty value, followed by one record for each
//! [chunk](crate::chunk). The chunks continue on the next pages, so that the size of a page does not depend
//! on the size of a value.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{BACKUP_PAGE_BYTES, BACKUP_PAGE_BYTES_MAX};
use quorate_primitives::slot::{SLOTS, Slot};

use crate::chunk::{Value, ValueAssembler, ValueWriter};
use crate::map::{CopiedKey, Position, TtlMap, copied, put_copied};

// The first byte of each record. `HOT_KEY` is a `KEY` that was read recently.
const KEY: u8 = 0;
const UNCHANGED: u8 = 1;
const HOT_KEY: u8 = 2;
const LARGE_KEY: u8 = 3;
const CHUNK: u8 = 4;

/// A key in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupKey {
    /// The key with its entry. All times are in ms since the Unix epoch.
    pub copied: CopiedKey,
    /// Whether the key was read recently, as far as is known.
    pub is_hot: bool,
}

/// A record of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRecord {
    /// A record that contains one key and its entry.
    Key(BackupKey),
    /// The entries of this slot with these versions are unchanged since the full backup.
    Unchanged(Slot, Vec<u64>),
}

/// A page of records from one map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPage {
    /// The records, compressed.
    pub records: Bytes,
    /// The number of keys that the page adds to the backup, including unchanged ones.
    pub keys: u64,
    /// The position from which to continue, or `None` at the end of the slots.
    pub next: Option<Position>,
}

/// Writes the pages of one map. The writer remembers how much of a large value it has written, so each page
/// must be requested once, in order.
#[derive(Debug)]
pub struct PageWriter {
    chunk_bytes: usize,
    /// The large values that are not written completely. The first element of each pair is the value's key,
    /// which becomes `None` once the key's record is written.
    large: VecDeque<(Option<BackupKey>, ValueWriter)>,
    /// The position in the map at which to continue once the values in `large` are written.
    next: Option<Position>,
}

impl PageWriter {
    /// Creates a writer that splits values of more than `chunk_bytes` into chunks.
    pub fn new(chunk_bytes: usize) -> Self {
        Self { chunk_bytes, large: VecDeque::new(), next: None }
    }

    /// Returns a page of the map's records from position `from`, at most up to the end of slot `last`.
    ///
    /// For an incremental backup, `known` returns the version up to which the full backup has the entries
    /// of a slot. Of those entries, only the version is stored. `is_hot` returns whether the key at a
    /// position was read recently.
    pub fn page(
        &mut self,
        map: &TtlMap,
        from: Position,
        last: Slot,
        known: impl Fn(Slot) -> u64,
        is_hot: impl Fn(Position) -> bool,
    ) -> BackupPage {
        let mut records = Vec::with_capacity(BACKUP_PAGE_BYTES + BACKUP_PAGE_BYTES / 2);
        let mut keys = 0;
        if self.large.is_empty() {
            keys = self.put_entries(&mut records, map, from, last, known, is_hot);
        }
        self.put_chunks(&mut records);

        // While chunks remain, the caller only needs some position so that it requests a next page. The
        // next call ignores `from`.
        let next = if self.large.is_empty() { self.next } else { Some(from) };
        BackupPage { records: compress(&records), keys, next }
    }

    /// Appends entries until the page is full or a large value is reached, which is queued in `self.large`.
    /// Returns the number of entries.
    fn put_entries(
        &mut self,
        records: &mut Vec<u8>,
        map: &TtlMap,
        from: Position,
        last: Slot,
        known: impl Fn(Slot) -> u64,
        is_hot: impl Fn(Position) -> bool,
    ) -> u64 {
        let mut unchanged = Vec::new();
        let mut keys = 0;
        let mut scratch = BytesMut::new();

        // The map's times are in group time, and a backup stores Unix times.
        let ahead_ms = map.wall_ms().offset_from(map.time_ms());
        let mut before = from;
        self.next = None;

        for (position, entry) in map.view().client_entries(from, last) {
            let is_full = records.len() + size_of::<u64>() * unchanged.len() >= BACKUP_PAGE_BYTES;
            // A position is a slot and a key hash, so two keys can share one. The next page could not start
            // between such keys, so this page ends only where the position changes.
            if (is_full || !self.large.is_empty()) && position != before {
                self.next = Some(position);
                break;
            }

            if position.slot() != before.slot() {
                put_unchanged(records, before.slot(), &mut unchanged);
            }
            before = position;
            keys += 1;

            let version = entry.record.stamp.version;
            if version <= known(position.slot()) {
                unchanged.push(version);
                continue;
            }

            let mut copied = CopiedKey::of(&entry, &mut scratch).shifted(ahead_ms);
            if is_full || copied.entry.as_ref().is_some_and(|entry| entry.stored_bytes() > self.chunk_bytes) {
                let chunks = ValueWriter::new(take_value(&mut copied), self.chunk_bytes);
                self.large.push_back((Some(BackupKey { copied, is_hot: is_hot(position) }), chunks));
            } else {
                records.push(if is_hot(position) { HOT_KEY } else { KEY });
                put_copied(records, &copied);
            }
        }

        put_unchanged(records, before.slot(), &mut unchanged);
        keys
    }

    fn put_chunks(&mut self, records: &mut Vec<u8>) {
        while records.len() < BACKUP_PAGE_BYTES {
            let Some((key, chunks)) = self.large.front_mut() else { return };
            if let Some(key) = key.take() {
                records.extend([LARGE_KEY, u8::from(key.is_hot)]);
                put_copied(records, &key.copied);
            }
            if let Some(chunk) = chunks.next() {
                records.push(CHUNK);
                put_bytes(records, &chunk);
            } else {
                self.large.pop_front();
            }
        }
    }
}

/// Takes the value out of a key's entry, and leaves an empty string.
pub(super) fn take_value(copied: &mut CopiedKey) -> Value {
    let Some(entry) = &mut copied.entry else { return Value::default() };
    let value = Value::of(entry);
    *entry = Value::default().into_entry(entry);
    value
}

fn put_unchanged(out: &mut Vec<u8>, slot: Slot, versions: &mut Vec<u64>) {
    if !versions.is_empty() {
        out.push(UNCHANGED);
        put_varint(out, slot.into());
        put_varint(out, versions.len() as u64);
        for version in versions.drain(..) {
            put_varint(out, version);
        }
    }
}

/// Compresses a page's records and prepends their length. The allocation is not shrunk to the compressed
/// size, so that it can be reused for the next page once it is freed.
fn compress(records: &[u8]) -> Bytes {
    let mut packed = vec![0; size_of::<u32>() + lz4_flex::block::get_maximum_output_size(records.len())];
    let (head, rest) = packed.split_at_mut(size_of::<u32>());
    head.copy_from_slice(&(records.len() as u32).to_le_bytes());
    let len = lz4_flex::block::compress_into(records, rest).expect("the buffer fits the worst case");
    Bytes::from(packed).split_to(size_of::<u32>() + len)
}

fn decompress(packed: &[u8]) -> Option<Bytes> {
    let len = u32::from_le_bytes(*packed.first_chunk()?) as usize;
    let uncompressed =
        (len <= BACKUP_PAGE_BYTES_MAX).then(|| lz4_flex::block::decompress_size_prepended(packed).ok());
    uncompressed.flatten().filter(|uncompressed| uncompressed.len() == len).map(Bytes::from)
}

/// A record as a page stores it.
enum PageRecord {
    Complete(BackupRecord),
    /// A key whose value follows in chunks.
    LargeKey(BackupKey),
    Chunk(Bytes),
}

/// Reads the pages of a backup in order, and assembles the large values.
#[derive(Debug, Default)]
pub struct PageReader {
    /// The key whose chunks are being read.
    large: Option<(BackupKey, ValueAssembler)>,
    /// Whether large values are only validated, and not kept.
    discards: bool,
}

impl PageReader {
    /// Makes the reader validate large values without keeping them in memory. The key of such a value is
    /// then returned with an empty string, and the `len` of its entry is the total size of the chunks.
    pub fn discard_large_values(&mut self) {
        self.discards = true;
    }

    /// Returns the records that end in this page.
    ///
    /// # Errors
    /// If the page is corrupt, or a large value is invalid.
    pub fn read(&mut self, page: &[u8]) -> Result<Vec<BackupRecord>, DecodeError> {
        let mut records = Vec::new();
        for record in decode(page)? {
            match record {
                PageRecord::Chunk(chunk) => records.extend(self.push(&chunk)?.map(BackupRecord::Key)),
                PageRecord::Complete(record) => {
                    self.finish()?;
                    records.push(record);
                }
                PageRecord::LargeKey(key) => {
                    self.finish()?;
                    let assembler = ValueAssembler::new();
                    self.large = Some((key, if self.discards { assembler.discarding() } else { assembler }));
                }
            }
        }
        Ok(records)
    }

    /// Returns the key of the large value whose last chunk has not been read yet. After an error, that
    /// value may be the cause.
    pub fn incomplete_key(&self) -> Option<&Key> {
        self.large.as_ref().map(|(key, _)| &key.copied.key)
    }

    /// Checks that the pages so far do not end inside a value.
    ///
    /// # Errors
    /// If they do.
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.large.is_some() {
            Err(DecodeError::Invalid("value: its last chunk is missing"))
        } else {
            Ok(())
        }
    }

    /// Adds a chunk to the large value that is being read. If this is the last chunk, returns the key with
    /// the complete value.
    fn push(&mut self, chunk: &[u8]) -> Result<Option<BackupKey>, DecodeError> {
        let (key, assembler) = self.large.as_mut().ok_or(DecodeError::Invalid("chunk: it has no key"))?;
        if let Some(entry) = key.copied.entry.as_mut().filter(|_| self.discards) {
            entry.len += chunk.len() as u64;
        }
        let is_complete = assembler.push(chunk)?;
        let Some((mut key, assembler)) = self.large.take_if(|_| is_complete) else { return Ok(None) };
        if let Some(entry) = &mut key.copied.entry
            && !self.discards
        {
            *entry = assembler.finish()?.into_entry(entry);
        }
        Ok(Some(key))
    }
}

/// Returns the number of keys that begin in a page, including unchanged ones.
///
/// # Errors
/// If the page is corrupt.
pub fn count_keys(page: &[u8]) -> Result<u64, DecodeError> {
    let keys = |record: &PageRecord| match record {
        PageRecord::Complete(BackupRecord::Key(_)) | PageRecord::LargeKey(_) => 1,
        PageRecord::Complete(BackupRecord::Unchanged(_, versions)) => versions.len() as u64,
        PageRecord::Chunk(_) => 0,
    };
    Ok(decode(page)?.iter().map(keys).sum())
}

fn decode(page: &[u8]) -> Result<Vec<PageRecord>, DecodeError> {
    let uncompressed = decompress(page).ok_or(DecodeError::Invalid("compressed page"))?;
    let mut input = Decoder::new(uncompressed);
    let mut records = Vec::new();
    while input.remaining() > 0 {
        records.push(match input.u8()? {
            tag @ (KEY | HOT_KEY) => {
                let key = BackupKey { copied: copied(&mut input)?, is_hot: tag == HOT_KEY };
                PageRecord::Complete(BackupRecord::Key(key))
            }
            LARGE_KEY => {
                PageRecord::LargeKey(BackupKey { is_hot: input.bool()?, copied: copied(&mut input)? })
            }
            CHUNK => PageRecord::Chunk(input.bytes()?),
            UNCHANGED => {
                let slot = Slot::try_from(input.varint()?).ok().filter(|slot| *slot < SLOTS);
                let slot = slot.ok_or(DecodeError::Invalid("slot"))?;
                let versions = (0..input.count()?).map(|_| input.varint()).collect::<Result<_, _>>()?;
                PageRecord::Complete(BackupRecord::Unchanged(slot, versions))
            }
            value => return Err(DecodeError::Unknown { what: "record", value: value.into() }),
        });
    }
    Ok(records)
}

impl BackupRecord {
    /// Returns the hash slot that the record belongs to.
    pub fn slot(&self) -> Slot {
        match self {
            Self::Key(key) => key.copied.key.slot(),
            Self::Unchanged(slot, _) => *slot,
        }
    }
}

/// The entries of a full backup that an incremental backup lists as unchanged, tracked while the two are
/// merged.
#[derive(Debug, Default)]
pub struct Unchanged {
    /// For each slot, the sorted versions that have not been found in the full backup yet.
    slots: BTreeMap<Slot, Vec<u64>>,
}

impl Unchanged {
    /// Adds the versions of some entries of a slot.
    pub fn add(&mut self, slot: Slot, versions: Vec<u64>) {
        let known = self.slots.entry(slot).or_default();
        known.extend(versions);
        known.sort_unstable();
    }

    /// Removes the entry with this slot and version, and returns whether it was listed as unchanged.
    pub fn take(&mut self, slot: Slot, version: u64) -> bool {
        let Some(known) = self.slots.get_mut(&slot) else { return false };
        let found = known.binary_search(&version);
        if let Ok(at) = found {
            known.remove(at);
        }
        if known.is_empty() {
            self.slots.remove(&slot);
        }
        found.is_ok()
    }

    /// Returns whether every entry listed as unchanged has been found in the full backup.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}
