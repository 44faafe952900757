//! The WAL file format: segment headers and batch framing.
//!
//! ```text
//! segment  magic 8 | version 4 | crc 4 | number 8 | salt 8 | batch | batch | … | anything
//! batch    magic 4 | header crc 4 | salt 8 | segment 8 | number 8 | length 4 | records crc 4
//!          | records | padding to 8
//! ```
//! The numbers are sizes in bytes, and integers are little-endian. The first line of a batch is its header.
//! Batches are numbered consecutively across segments.
//!
//! The salt is a secret random number of the log. A batch header contains it and the segment number, and
//! its checksum covers both, so a header is valid only in its own segment of its own log. Recovery
//! therefore ignores batches left over in a recycled file, which have a different segment number. Client
//! data cannot imitate a header, because clients never see the salt.

use std::io;

use crate::error::WalError;

pub(crate) const HEADER_BYTES: usize = 32;
pub(crate) const BATCH_HEADER_BYTES: usize = 40;
/// Each batch begins at a multiple of this many bytes.
pub(crate) const ALIGN: usize = 8;

const SEGMENT_MAGIC: [u8; 8] = *b"QRWAL\r\n\0";
const BATCH_MAGIC: [u8; 4] = *b"QRBa";
/// The magic number of a batch written before the previous batch was synced. A crash may thus have kept
/// this batch and lost an earlier one. It differs from `BATCH_MAGIC` in more than one byte, because no
/// checksum covers the magic number.
const UNSYNCED_MAGIC: [u8; 4] = *b"QRud";
const VERSION: u32 = 1;
const SUFFIX: &str = ".wal";

/// Identifies a segment of a particular log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentId {
    pub(crate) salt: u64,
    pub(crate) segment: u64,
}

pub(crate) fn segment_name(segment: u64) -> String {
    format!("{segment:020}{SUFFIX}")
}

pub(crate) fn parse_segment_name(name: &str) -> Option<u64> {
    let number = name.strip_suffix(SUFFIX)?.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

pub(crate) fn header(segment_id: SegmentId) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    bytes[16..24].copy_from_slice(&segment_id.segment.to_le_bytes());
    bytes[24..32].copy_from_slice(&segment_id.salt.to_le_bytes());
    let crc = crc32fast::hash(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

pub(crate) fn check_header(segment: u64, bytes: &[u8]) -> Result<SegmentId, WalError> {
    let file = segment_name(segment);
    let Some(actual) = bytes.get(..HEADER_BYTES).filter(|actual| actual[..8] == SEGMENT_MAGIC) else {
        return Err(WalError::Corrupt {
            file,
            offset: 0,
            what: "not a log segment (bad magic number)".into(),
        });
    };
    let version = u32_at(actual, 8);
    if version != VERSION {
        return Err(WalError::UnknownVersion { file, version, supported: VERSION });
    }
    let segment_id = SegmentId { salt: u64_at(actual, 24), segment };
    if actual != header(segment_id) {
        return Err(WalError::Corrupt { file, offset: 0, what: "invalid segment header".into() });
    }
    Ok(segment_id)
}

/// Clears `buffer` and reserves space for a batch header.
pub(crate) fn begin(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(BATCH_HEADER_BYTES, 0);
}

/// Fills in the header of the batch in `buffer`, and pads the batch.
pub(crate) fn seal(buffer: &mut Vec<u8>, segment_id: SegmentId, batch: u64) -> io::Result<()> {
    let length = u32::try_from(buffer.len() - BATCH_HEADER_BYTES)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "log batch exceeds 4 GiB"))?;
    buffer[..4].copy_from_slice(&BATCH_MAGIC);
    buffer[8..16].copy_from_slice(&segment_id.salt.to_le_bytes());
    buffer[16..24].copy_from_slice(&segment_id.segment.to_le_bytes());
    buffer[24..32].copy_from_slice(&batch.to_le_bytes());
    buffer[32..36].copy_from_slice(&length.to_le_bytes());
    write_checksums(buffer);
    buffer.resize(buffer.len().next_multiple_of(ALIGN), 0);
    Ok(())
}

/// Computes both checksums of a batch without padding, whose header is otherwise complete.
pub(crate) fn write_checksums(batch: &mut [u8]) {
    let records = crc32fast::hash(&batch[BATCH_HEADER_BYTES..]);
    batch[36..40].copy_from_slice(&records.to_le_bytes());
    let head = crc32fast::hash(&batch[8..BATCH_HEADER_BYTES]);
    batch[4..8].copy_from_slice(&head.to_le_bytes());
}

/// Marks a batch as written before the previous batch was synced. Call it after `seal`, which sets the
/// normal magic number.
pub(crate) fn mark_previous_unsynced(batch: &mut [u8]) {
    batch[..4].copy_from_slice(&UNSYNCED_MAGIC);
}

fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(&BATCH_MAGIC) || bytes.starts_with(&UNSYNCED_MAGIC)
}

/// A valid batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    /// The number of the batch.
    pub(crate) batch: u64,
    /// Whether all earlier batches were durable when this one was written.
    pub(crate) follows_sync: bool,
    /// The size of the records in bytes.
    length: u32,
    /// The CRC-32 of the records.
    records: u32,
}

impl BatchHeader {
    /// Returns the size of the whole batch in bytes, without padding.
    pub(crate) fn batch_bytes(&self) -> usize {
        (self.length as usize).saturating_add(BATCH_HEADER_BYTES)
    }
}

/// A valid batch. All offsets count from its own start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogFrame {
    /// The number of the batch.
    pub(crate) batch: u64,
    /// The offset at which the records begin.
    pub(crate) records: usize,
    pub(crate) records_end: usize,
    /// The offset at which the next batch starts.
    pub(crate) end: usize,
}

/// Returns the batch header at `at`, if it is valid and belongs to `segment_id`.
pub(crate) fn batch_header(segment_id: SegmentId, bytes: &[u8], at: usize) -> Option<BatchHeader> {
    let header_bytes = bytes.get(at..at + BATCH_HEADER_BYTES)?;
    if !has_magic(header_bytes)
        || u64_at(header_bytes, 8) != segment_id.salt
        || u64_at(header_bytes, 16) != segment_id.segment
    {
        return None;
    }
    let intact = crc32fast::hash(&header_bytes[8..]) == u32_at(header_bytes, 4);
    intact.then(|| BatchHeader {
        batch: u64_at(header_bytes, 24),
        follows_sync: header_bytes.starts_with(&BATCH_MAGIC),
        length: u32_at(header_bytes, 32),
        records: u32_at(header_bytes, 36),
    })
}

/// Returns the batch at the start of `bytes`, if it belongs to `segment_id` and its checksums match.
pub(crate) fn parse(segment_id: SegmentId, bytes: &[u8]) -> Option<LogFrame> {
    let head = batch_header(segment_id, bytes, 0)?;
    let records = BATCH_HEADER_BYTES;
    let records_end = head.batch_bytes();
    if crc32fast::hash(bytes.get(records..records_end)?) != head.records {
        return None;
    }
    Some(LogFrame { batch: head.batch, records, records_end, end: records_end.next_multiple_of(ALIGN) })
}

/// Returns the first valid batch header of `segment_id` at or after `from`, and its offset. Runs in linear
/// time on any input.
pub(crate) fn next_batch_header(
    segment_id: SegmentId,
    bytes: &[u8],
    from: usize,
) -> Option<(usize, BatchHeader)> {
    // Skip zero blocks quickly: a partly filled segment ends with megabytes of zeros, and recovery scans them
    // all.
    const ZEROS: [u8; 4 << 10] = [0; _];
    let blocks = bytes.get(from..)?.chunks(ZEROS.len()).zip((from..).step_by(ZEROS.len()));
    let candidates = blocks
        .filter(|(block, _)| **block != ZEROS)
        .flat_map(|(block, at)| block.as_chunks::<ALIGN>().0.iter().zip((at..).step_by(ALIGN)));
    let mut marked = candidates.filter(|(candidate, _)| has_magic(*candidate));
    marked.find_map(|(_, at)| batch_header(segment_id, bytes, at).map(|head| (at, head)))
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

    const SEGMENT_ID: SegmentId = SegmentId { salt: 77, segment: 3 };

    fn batch(segment_id: SegmentId, number: u64, records: &[u8]) -> Vec<u8> {
        let mut buffer = Vec::new();
        begin(&mut buffer);
        buffer.extend_from_slice(records);
        seal(&mut buffer, segment_id, number).unwrap();
        buffer
    }

    #[test]
    fn batch_is_valid_only_in_its_own_segment_and_log() {
        let bytes = batch(SEGMENT_ID, 9, b"hello");
        let frame = parse(SEGMENT_ID, &bytes).unwrap();
        assert_eq!((frame.batch, &bytes[frame.records..frame.records_end]), (9, &b"hello"[..]));
        assert_eq!(frame.end, bytes.len());
        assert_eq!(parse(SegmentId { segment: 4, ..SEGMENT_ID }, &bytes), None);
        assert_eq!(parse(SegmentId { salt: 78, ..SEGMENT_ID }, &bytes), None);
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let bytes = batch(SEGMENT_ID, 9, b"hello");

        // The 5 bytes are those of "hello". The padding after them has no checksum.
        for bit in 0..(BATCH_HEADER_BYTES + 5) * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(SEGMENT_ID, &corrupt), None, "bit {bit}");
            assert_eq!(
                batch_header(SEGMENT_ID, &corrupt, 0).is_some(),
                bit >= BATCH_HEADER_BYTES * 8,
                "bit {bit}"
            );
        }
    }

    #[test]
    fn header_scan_skips_garbage_and_forged_headers() {
        let mut bytes = vec![0xa5; 16];

        // A client does not know the log's salt, so a forged header has a wrong one.
        bytes.extend(batch(SegmentId { salt: 0, ..SEGMENT_ID }, 9, b"made by a client"));
        let at = bytes.len();
        bytes.extend(batch(SEGMENT_ID, 9, b"hello"));
        assert_eq!(
            next_batch_header(SEGMENT_ID, &bytes, 0).map(|(at, head)| (at, head.batch)),
            Some((at, 9))
        );
        assert_eq!(next_batch_header(SEGMENT_ID, &bytes, at + ALIGN), None);
    }

    #[test]
    fn header_scan_skips_any_number_of_zeros() {
        for at in (ALIGN..10_000).step_by(ALIGN) {
            let bytes = [vec![0; at], batch(SEGMENT_ID, 9, b"hello"), vec![0; 5_000]].concat();
            assert_eq!(next_batch_header(SEGMENT_ID, &bytes, ALIGN).map(|(at, _)| at), Some(at));
        }
    }

    #[test]
    fn unsupported_version_error_names_the_file() {
        for version in [0, 2] {
            let mut bytes = header(SegmentId { segment: 7, salt: 1 });

            // The version follows the 8 bytes of the magic number. Only version 1 is supported.
            bytes[8] = version;
            let error = check_header(7, &bytes).unwrap_err().to_string();
            let expected = format!("00000000000000000007.wal: unsupported log format {version}");
            assert!(error.starts_with(&expected), "{error}");
        }
    }

    #[test]
    fn only_canonical_names_are_segments() {
        assert_eq!(parse_segment_name(&segment_name(12)), Some(12));
        assert_eq!(parse_segment_name("12.wal"), None);
        assert_eq!(parse_segment_name("00000000000000000012.tmp"), None);
    }
}
