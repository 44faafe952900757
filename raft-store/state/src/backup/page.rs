//! Backup pages: compressed sequences of key records.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::limits::{BACKUP_PAGE_BYTES, BACKUP_PAGE_BYTES_MAX};
use quorate_base::slot::{SLOTS, Slot};

use crate::map::{CopiedKey, Position, TtlMap, copied, put_copied};

const KEY: u8 = 0;
const UNCHANGED: u8 = 1;
const HOT_KEY: u8 = 2;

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
    /// The number of keys in the page, including unchanged ones.
    pub keys: u64,
    /// The position from which to continue, or `None` at the end of the slots.
    pub next: Option<Position>,
}

impl BackupPage {
    /// Returns a page of the map's records from position `from`, at most up to the end of slot `last`. For an
    /// entry whose version is at most `known` for its slot, only the version is stored.
    pub fn of(
        map: &TtlMap,
        from: Position,
        last: Slot,
        known: impl Fn(Slot) -> u64,
        is_hot: impl Fn(Position) -> bool,
    ) -> Self {
        let mut records = Vec::with_capacity(BACKUP_PAGE_BYTES + BACKUP_PAGE_BYTES / 8);
        let (mut unchanged, mut keys, mut scratch) = (Vec::new(), 0, BytesMut::new());
        let ahead_ms = map.wall_ms().wrapping_sub(map.time_ms()) as i64;
        let (mut before, mut next) = (from, None);
        for (position, entry) in map.view().client_entries(from, last) {
            // Never split keys with the same position across pages.
            if records.len() >= BACKUP_PAGE_BYTES && position != before {
                next = Some(position);
                break;
            }
            if position.slot() != before.slot() {
                put_unchanged(&mut records, before.slot(), &mut unchanged);
            }
            (before, keys) = (position, keys + 1);
            let version = entry.record.stamp.version;
            if version <= known(position.slot()) {
                unchanged.push(version);
            } else {
                records.push(if is_hot(position) { HOT_KEY } else { KEY });
                put_copied(&mut records, &CopiedKey::of(&entry, &mut scratch).shifted(ahead_ms));
            }
        }
        put_unchanged(&mut records, before.slot(), &mut unchanged);
        Self { records: compress(&records), keys, next }
    }
}

fn put_unchanged(out: &mut Vec<u8>, slot: Slot, versions: &mut Vec<u64>) {
    if !versions.is_empty() {
        out.push(UNCHANGED);
        put_varint(out, slot.into());
        put_varint(out, versions.len() as u64);
        versions.drain(..).for_each(|version| put_varint(out, version));
    }
}

/// Compresses a page's records and prepends their length. The buffer is not shrunk, so that the next page can
/// reuse it.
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

/// If the page is corrupt.
pub fn records(page: &[u8]) -> Result<Vec<BackupRecord>, DecodeError> {
    let uncompressed = decompress(page).ok_or(DecodeError::Invalid("compressed page"))?;
    let (mut input, mut records) = (Decoder::new(uncompressed), Vec::new());
    while input.remaining() > 0 {
        records.push(match input.u8()? {
            tag @ (KEY | HOT_KEY) => {
                BackupRecord::Key(BackupKey { copied: copied(&mut input)?, is_hot: tag == HOT_KEY })
            }
            UNCHANGED => {
                let slot = Slot::try_from(input.varint()?).ok().filter(|slot| *slot < SLOTS);
                let slot = slot.ok_or(DecodeError::Invalid("slot"))?;
                let versions = (0..input.count()?).map(|_| input.varint()).collect::<Result<_, _>>()?;
                BackupRecord::Unchanged(slot, versions)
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
