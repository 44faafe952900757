//! The records in the pages of a backup.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::limits::{BACKUP_PAGE_BYTES, BACKUP_PAGE_BYTES_MAX};
use crate::map::{CopiedKey, Position, TtlMap, copied, put_copied};
use quorate_base::slot::{SLOTS, Slot};

const KEY: u8 = 0;
const UNCHANGED: u8 = 1;
const HOT_KEY: u8 = 2;

/// A key in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupKey {
    /// The key with its entry. All times are in ms since 1970.
    pub copied: CopiedKey,
    /// Whether somebody had read it lately, as far as that was known.
    pub is_hot: bool,
}

/// A record of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRecord {
    /// A key.
    Key(BackupKey),
    /// The whole backup before this one has the entries of this slot with these versions, and they are still there.
    Unchanged(Slot, Vec<u64>),
}

/// Some records of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPage {
    /// The records, compressed.
    pub records: Bytes,
    /// The number of keys among them, with the unchanged ones.
    pub keys: u64,
    /// The position from which to continue, or `None` at the end of the slots.
    pub next: Option<Position>,
}

impl BackupPage {
    /// Returns the records of a map from a position on, up to the end of the slot `last`. For entries whose version is at most that of
    /// `known` for their slot, it holds only the version.
    pub fn of(
        map: &TtlMap,
        from: Position,
        last: Slot,
        known: impl Fn(Slot) -> u64,
        is_hot: impl Fn(Position) -> bool,
    ) -> Self {
        let mut records = Vec::with_capacity(BACKUP_PAGE_BYTES + BACKUP_PAGE_BYTES / 8);
        let (mut unchanged, mut keys, mut room) = (Vec::new(), 0, BytesMut::new());
        let ahead_ms = map.wall_ms().wrapping_sub(map.time_ms()) as i64;
        let (mut before, mut next) = (from, None);
        for (position, found) in map.client_entries(from, last) {
            // Keys with the same position come together.
            if records.len() >= BACKUP_PAGE_BYTES && position != before {
                next = Some(position);
                break;
            }
            if position.slot() != before.slot() {
                put_unchanged(&mut records, before.slot(), &mut unchanged);
            }
            (before, keys) = (position, keys + 1);
            let version = found.record.stamp.version;
            if version <= known(position.slot()) {
                unchanged.push(version);
            } else {
                records.push(if is_hot(position) { HOT_KEY } else { KEY });
                put_copied(&mut records, &CopiedKey::of(&found, &mut room).shifted(ahead_ms));
            }
        }
        put_unchanged(&mut records, before.slot(), &mut unchanged);
        Self { records: pack(&records), keys, next }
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

/// Compresses records, with their length in front. The buffer keeps its size, so that the next page can use it again.
fn pack(records: &[u8]) -> Bytes {
    let mut packed = vec![0; size_of::<u32>() + lz4_flex::block::get_maximum_output_size(records.len())];
    let (head, rest) = packed.split_at_mut(size_of::<u32>());
    head.copy_from_slice(&(records.len() as u32).to_le_bytes());
    let len = lz4_flex::block::compress_into(records, rest).expect("there is room for the worst case");
    Bytes::from(packed).split_to(size_of::<u32>() + len)
}

/// Returns the plain records of a page, unless it is damaged.
fn unpack(packed: &[u8]) -> Option<Bytes> {
    let len = u32::from_le_bytes(*packed.first_chunk()?) as usize;
    let plain =
        (len <= BACKUP_PAGE_BYTES_MAX).then(|| lz4_flex::block::decompress_size_prepended(packed).ok());
    plain.flatten().filter(|plain| plain.len() == len).map(Bytes::from)
}

/// Reads the records of a page.
///
/// # Errors
/// If they are something else.
pub fn records(page: &[u8]) -> Result<Vec<BackupRecord>, DecodeError> {
    let plain = unpack(page).ok_or(DecodeError::Invalid("compressed page"))?;
    let (mut input, mut records) = (Decoder::new(plain), Vec::new());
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
    /// Returns the slot.
    pub fn slot(&self) -> Slot {
        match self {
            Self::Key(key) => key.copied.key.slot(),
            Self::Unchanged(slot, _) => *slot,
        }
    }
}

/// The entries of a whole backup that a later one still has, while both are read side by side.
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

    /// Takes an entry out, and returns whether it was there.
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

    /// Returns whether every entry was found.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}
