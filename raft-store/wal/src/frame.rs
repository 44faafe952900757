//! The outer format: a segment's header and the frames of its batches.
//!
//! ```text
//! segment  magic 8 | version 4 | crc 4 | number 8 | salt 8 | batch | batch | … | anything
//! batch    magic 4 | crc of the head 4 | salt 8 | segment 8 | number 8 | length 4 | crc of the records 4
//!          | records | padding to 8
//! ```
//! Integers are little-endian. The first line of a batch is its head. The checksum of a head covers all of
//! the head after it, so a head is valid only in its own segment of its own log. Batches that remain from an
//! earlier use of the file have the number of another segment. Data that a client stores cannot contain the
//! salt, because no client ever sees it. Batches are numbered without gaps across segments.

use std::io;

use crate::error::WalError;

/// The size of a segment's header in bytes.
pub(crate) const HEADER_BYTES: usize = 32;
/// The size of a batch's head in bytes. The records follow it.
pub(crate) const FRAME_BYTES: usize = 40;
/// The alignment of batches: they start at multiples of this.
pub(crate) const ALIGN: usize = 8;

const SEGMENT_MAGIC: [u8; 8] = *b"QRWAL\r\n\0";
const BATCH_MAGIC: [u8; 4] = *b"QRBa";
/// The magic of a batch that was written while the one before it was not synced. No single byte makes it the other one.
const UNSYNCED_MAGIC: [u8; 4] = *b"QRud";
const VERSION: u32 = 2;
const SUFFIX: &str = ".wal";

/// The segment and the log that a batch belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Home {
    /// The salt of the log.
    pub(crate) salt: u64,
    /// The number of the segment.
    pub(crate) segment: u64,
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(segment: u64) -> String {
    format!("{segment:020}{SUFFIX}")
}

/// Returns the segment that a file name stands for.
pub(crate) fn segment_of(name: &str) -> Option<u64> {
    let number = name.strip_suffix(SUFFIX)?.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

/// Returns the header of a segment.
pub(crate) fn header(home: Home) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    bytes[16..24].copy_from_slice(&home.segment.to_le_bytes());
    bytes[24..32].copy_from_slice(&home.salt.to_le_bytes());
    let crc = crc32fast::hash(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Checks that `bytes` start with the header of `segment`, and returns the log it belongs to.
pub(crate) fn check_header(segment: u64, bytes: &[u8]) -> Result<Home, WalError> {
    let file = segment_name(segment);
    let Some(found) = bytes.get(..HEADER_BYTES).filter(|found| found[..8] == SEGMENT_MAGIC) else {
        return Err(WalError::Corrupt { file, offset: 0, what: "this is no log segment".into() });
    };
    let version = u32_at(found, 8);
    if version != VERSION {
        return Err(WalError::UnknownVersion { file, version, known: VERSION });
    }
    let home = Home { salt: u64_at(found, 24), segment };
    if found != header(home) {
        return Err(WalError::Corrupt {
            file,
            offset: 0,
            what: "the segment's header does not check".into(),
        });
    }
    Ok(home)
}

/// Empties `buffer` and reserves space for the head of a batch. The records follow.
pub(crate) fn begin(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(FRAME_BYTES, 0);
}

/// Fills in the head of a batch whose records are all in `buffer`, and pads the batch.
pub(crate) fn seal(buffer: &mut Vec<u8>, home: Home, batch: u64) -> io::Result<()> {
    let length = u32::try_from(buffer.len() - FRAME_BYTES)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "a batch of more than 4 GiB"))?;
    let records = crc32fast::hash(&buffer[FRAME_BYTES..]);
    buffer[..4].copy_from_slice(&BATCH_MAGIC);
    buffer[8..16].copy_from_slice(&home.salt.to_le_bytes());
    buffer[16..24].copy_from_slice(&home.segment.to_le_bytes());
    buffer[24..32].copy_from_slice(&batch.to_le_bytes());
    buffer[32..36].copy_from_slice(&length.to_le_bytes());
    buffer[36..40].copy_from_slice(&records.to_le_bytes());
    let head = crc32fast::hash(&buffer[8..FRAME_BYTES]);
    buffer[4..8].copy_from_slice(&head.to_le_bytes());
    buffer.resize(buffer.len().next_multiple_of(ALIGN), 0);
    Ok(())
}

/// Notes in a sealed batch that the one before it is not synced yet.
pub(crate) fn follow_unsynced(batch: &mut [u8]) {
    batch[..4].copy_from_slice(&UNSYNCED_MAGIC);
}

fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(&BATCH_MAGIC) || bytes.starts_with(&UNSYNCED_MAGIC)
}

/// The intact head of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHead {
    /// The number of the batch.
    pub(crate) batch: u64,
    /// Whether every earlier batch was whole on disk when this one was written.
    pub(crate) follows_sync: bool,
    length: u32,
    records: u32,
}

impl FrameHead {
    /// Returns the size of the whole batch in bytes, without padding.
    pub(crate) fn batch_bytes(&self) -> usize {
        (self.length as usize).saturating_add(FRAME_BYTES)
    }
}

/// A valid batch. All offsets count from its own start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogFrame {
    /// The number of the batch.
    pub(crate) batch: u64,
    /// The offset at which its records start.
    pub(crate) records: usize,
    /// The offset at which its records end.
    pub(crate) records_end: usize,
    /// The offset at which the next batch starts.
    pub(crate) end: usize,
}

/// Returns the head at `at`, if there is an intact one that belongs to `home`.
pub(crate) fn head(home: Home, bytes: &[u8], at: usize) -> Option<FrameHead> {
    let head = bytes.get(at..at + FRAME_BYTES)?;
    if !has_magic(head) || u64_at(head, 8) != home.salt || u64_at(head, 16) != home.segment {
        return None;
    }
    let intact = crc32fast::hash(&head[8..]) == u32_at(head, 4);
    intact.then(|| FrameHead {
        batch: u64_at(head, 24),
        follows_sync: head.starts_with(&BATCH_MAGIC),
        length: u32_at(head, 32),
        records: u32_at(head, 36),
    })
}

/// Returns the batch at the start of `bytes`, if there is one that belongs to `home` and its checksums are
/// right.
pub(crate) fn parse(home: Home, bytes: &[u8]) -> Option<LogFrame> {
    let head = head(home, bytes, 0)?;
    let (records, records_end) = (FRAME_BYTES, head.batch_bytes());
    if crc32fast::hash(bytes.get(records..records_end)?) != head.records {
        return None;
    }
    Some(LogFrame { batch: head.batch, records, records_end, end: records_end.next_multiple_of(ALIGN) })
}

/// Returns the first intact head of `home` at or after `from`, and its offset. Needs one pass, whatever the
/// bytes are.
pub(crate) fn next_head(home: Home, bytes: &[u8], from: usize) -> Option<(usize, FrameHead)> {
    // A segment that is not full ends with megabytes of zeros, and a start reads them all.
    const ZEROS: [u8; 4 << 10] = [0; _];
    let blocks = bytes.get(from..)?.chunks(ZEROS.len()).zip((from..).step_by(ZEROS.len()));
    let places = blocks
        .filter(|(block, _)| **block != ZEROS)
        .flat_map(|(block, at)| block.as_chunks::<ALIGN>().0.iter().zip((at..).step_by(ALIGN)));
    let mut marked = places.filter(|(place, _)| has_magic(*place));
    marked.find_map(|(_, at)| head(home, bytes, at).map(|head| (at, head)))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: Home = Home { salt: 77, segment: 3 };

    fn batch(home: Home, number: u64, records: &[u8]) -> Vec<u8> {
        let mut buffer = Vec::new();
        begin(&mut buffer);
        buffer.extend_from_slice(records);
        seal(&mut buffer, home, number).unwrap();
        buffer
    }

    #[test]
    fn a_batch_is_valid_in_its_own_segment_of_its_own_log_only() {
        let bytes = batch(HOME, 9, b"hello");
        let frame = parse(HOME, &bytes).unwrap();
        assert_eq!((frame.batch, &bytes[frame.records..frame.records_end]), (9, &b"hello"[..]));
        assert_eq!(frame.end, bytes.len());
        assert_eq!(parse(Home { segment: 4, ..HOME }, &bytes), None);
        assert_eq!(parse(Home { salt: 78, ..HOME }, &bytes), None);
    }

    #[test]
    fn every_flipped_bit_is_seen() {
        let bytes = batch(HOME, 9, b"hello");
        for bit in 0..(FRAME_BYTES + 5) * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(HOME, &damaged), None, "bit {bit}");
            assert_eq!(head(HOME, &damaged, 0).is_some(), bit >= FRAME_BYTES * 8, "bit {bit}");
        }
    }

    #[test]
    fn a_head_is_found_behind_anything_but_a_copy_of_it_is_none() {
        let mut bytes = vec![0xa5; 16];
        bytes.extend(batch(Home { salt: 0, ..HOME }, 9, b"made by a client"));
        let at = bytes.len();
        bytes.extend(batch(HOME, 9, b"hello"));
        assert_eq!(next_head(HOME, &bytes, 0).map(|(at, head)| (at, head.batch)), Some((at, 9)));
        assert_eq!(next_head(HOME, &bytes, at + ALIGN), None);
    }

    #[test]
    fn a_head_is_found_behind_any_number_of_zeros() {
        for at in (ALIGN..10_000).step_by(ALIGN) {
            let bytes = [vec![0; at], batch(HOME, 9, b"hello"), vec![0; 5_000]].concat();
            assert_eq!(next_head(HOME, &bytes, ALIGN).map(|(at, _)| at), Some(at));
        }
    }

    #[test]
    fn another_version_is_named_with_its_file() {
        for version in [1, 3] {
            let mut bytes = header(Home { segment: 7, salt: 1 });
            bytes[8] = version;
            let error = check_header(7, &bytes).unwrap_err().to_string();
            let wanted =
                format!("00000000000000000007.wal: log format {version} is not known to this program");
            assert!(error.starts_with(&wanted), "{error}");
        }
    }

    #[test]
    fn only_canonical_names_are_segments() {
        assert_eq!(segment_of(&segment_name(12)), Some(12));
        assert_eq!(segment_of("12.wal"), None);
        assert_eq!(segment_of("00000000000000000012.tmp"), None);
    }
}
