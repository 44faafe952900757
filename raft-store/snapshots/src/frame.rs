//! The format of snapshot chunks and records, on disk and on the network, and their database keys.
//!
//! A key is a kind byte followed by big-endian numbers. The few small records sort before the chunks, so
//! startup reads no chunks.
//!
//! Every chunk and record is *sealed*: it begins with a magic number, the format version and a CRC32 of
//! everything. A chunk's frame includes its group, snapshot and index, so a chunk stored under the wrong key
//! or sent out of order is detected just like a bit flip. A missing piece of a long frame is detected too,
//! because the checksum covers all pieces.

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{Decoder, put_u32, put_u64};
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES_MAX;

use crate::error::{CorruptReason, SnapshotError};
use crate::snapshot::SnapshotMetadata;
use crate::{SnapshotId, SnapshotRecord};

type FrameResult<T> = Result<T, CorruptReason>;

/// The prefix of the keys of records. A record says which snapshot of a group is current.
pub(crate) const CHANGES: &[u8] = b"c";
/// The prefix of the keys of chunks.
const CHUNKS: &[u8] = b"e";

const VERSION: u8 = 1;
/// The magic number of a chunk.
const CHUNK: [u8; 4] = *b"QSch";
/// The magic number of a record.
const RECORD: [u8; 4] = *b"QSre";

/// The size of the magic number, the version and the checksum.
const SEAL_BYTES: usize = 4 + 1 + 4;

fn checksum(magic: [u8; 4], version: u8, body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&magic);
    crc.update(&[version]);
    crc.update(body);
    crc.finalize()
}

fn seal(magic: [u8; 4], body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(SEAL_BYTES + body.len());
    out.extend_from_slice(&magic);
    out.push(VERSION);
    put_u32(&mut out, checksum(magic, VERSION, body));
    out.extend_from_slice(body);
    out
}

fn unseal(magic: [u8; 4], sealed: &Bytes) -> FrameResult<Decoder> {
    let mut input = Decoder::new(sealed.clone());
    if input.take(magic.len())? != magic[..] {
        return Err(CorruptReason::Magic);
    }
    let version = input.u8()?;
    if version != VERSION {
        return Err(CorruptReason::Version(version));
    }
    if input.u32()? != checksum(magic, version, &sealed[SEAL_BYTES..]) {
        return Err(CorruptReason::Checksum);
    }
    Ok(input)
}

fn put_id(out: &mut Vec<u8>, id: SnapshotId) {
    put_u32(out, id.group);
    put_u64(out, id.sequence);
}

fn read_id(input: &mut Decoder) -> FrameResult<SnapshotId> {
    Ok(SnapshotId { group: input.u32()?, sequence: input.u64()? })
}

/// A chunk as it is stored and sent: verified, and still compressed.
#[derive(Debug)]
pub(crate) struct StoreFrame {
    pub(crate) id: SnapshotId,
    pub(crate) index: u32,
    uncompressed_len: u32,
    compressed: Bytes,
}

impl StoreFrame {
    pub(crate) fn compress(id: SnapshotId, index: u32, chunk: &[u8]) -> Self {
        const { assert!(SNAPSHOT_CHUNK_BYTES_MAX <= u32::MAX as usize) };
        let compressed = lz4_flex::block::compress(chunk).into();
        Self { id, index, uncompressed_len: chunk.len() as u32, compressed }
    }

    /// Gives a received frame the snapshot id and index under which this node stores it.
    pub(crate) fn readdress(self, id: SnapshotId, index: u32) -> Self {
        Self { id, index, ..self }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        // The id, the index and the length take 20 bytes.
        let mut body = Vec::with_capacity(20 + self.compressed.len());
        put_id(&mut body, self.id);
        put_u32(&mut body, self.index);
        put_u32(&mut body, self.uncompressed_len);
        body.extend_from_slice(&self.compressed);
        seal(CHUNK, &body)
    }

    /// Decodes a frame and verifies its checksum. The caller must check `id` and `index`.
    pub(crate) fn decode(sealed: &Bytes) -> FrameResult<Self> {
        let mut input = unseal(CHUNK, sealed)?;
        let id = read_id(&mut input)?;
        let index = input.u32()?;
        let uncompressed_len = input.u32()?;
        let compressed = input.take(input.remaining())?;
        Ok(Self { id, index, uncompressed_len, compressed })
    }

    pub(crate) fn decompress(&self, chunk: &mut Vec<u8>) -> FrameResult<()> {
        let len = self.uncompressed_len as usize;
        if len > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(CorruptReason::Compression);
        }
        chunk.resize(len, 0);
        match lz4_flex::block::decompress_into(&self.compressed, chunk) {
            Ok(written) if written == len => Ok(()),
            _ => Err(CorruptReason::Compression),
        }
    }
}

/// Returns the key of a piece of a chunk. Most chunks have only piece 0, whose key has no number.
pub(crate) fn piece_key(id: SnapshotId, index: u32, piece: u32) -> Vec<u8> {
    let piece: &[u8] = if piece == 0 { &[] } else { &piece.to_be_bytes() };
    [CHUNKS, &id.group.to_be_bytes(), &id.sequence.to_be_bytes(), &index.to_be_bytes(), piece].concat()
}

/// A change of a group's current snapshot: to another one, or to none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoreChange {
    /// The sequence number of the change. Within a group, a later change has a greater number.
    pub(crate) order: u64,
    pub(crate) group: GroupId,
    pub(crate) record: Option<SnapshotRecord>,
}

impl StoreChange {
    fn key(group: GroupId) -> Vec<u8> {
        [CHANGES, &group.to_be_bytes()].concat()
    }

    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut body = Vec::new();
        put_u64(&mut body, self.order);
        put_u32(&mut body, self.group);
        if let Some(record) = &self.record {
            put_u64(&mut body, record.id.sequence);
            put_u32(&mut body, record.chunks);
            put_u64(&mut body, record.bytes);
            record.meta.put(&mut body);
        }
        (Self::key(self.group), seal(RECORD, &body))
    }

    pub(crate) fn decode(key: &[u8], sealed: &Bytes) -> Result<Self, SnapshotError> {
        let change = Self::read(sealed);
        let change = change.and_then(|change| match Self::key(change.group) == key {
            true => Ok(change),
            false => Err(CorruptReason::Misplaced),
        });
        change.map_err(|reason| SnapshotError::CorruptRecord { key: key.to_vec(), reason })
    }

    fn read(sealed: &Bytes) -> FrameResult<Self> {
        let mut input = unseal(RECORD, sealed)?;
        let order = input.u64()?;
        let group = input.u32()?;
        if input.remaining() == 0 {
            return Ok(Self { order, group, record: None });
        }
        let id = SnapshotId { group, sequence: input.u64()? };
        let chunks = input.u32()?;
        let bytes = input.u64()?;
        let record = SnapshotRecord { id, chunks, bytes, meta: SnapshotMetadata::read(&mut input)? };
        Ok(Self { order, group, record: Some(record) })
    }
}
