//! Writing and reading one stored snapshot. It is written chunk by chunk, from this node's map or from
//! another node's frames. A *frame* is a compressed chunk with its snapshot id, index and checksum. A long
//! frame is stored as several *pieces*, each one value in the database.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_option, put_u64};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    SNAPSHOT_CHUNK_BYTES_MAX, SNAPSHOT_PIECE_BYTES, SNAPSHOT_READ_BUFFER_BYTES_MIN,
    SNAPSHOT_READ_BUFFER_DIVISOR,
};
use quorate_state::snapshot::SnapshotValidator;

use crate::frame::StoreFrame;
use crate::snapshot_database::SnapshotDatabase;
use crate::{CorruptReason, Result, SnapshotError, SnapshotId, SnapshotRecord, SnapshotStore, frame};

/// A snapshot that is being written. If it is dropped before [`SnapshotWriter::finish`], its data is removed
/// again.
pub struct SnapshotWriter {
    store: SnapshotStore,
    id: SnapshotId,
    chunks: u32,
    bytes: u64,
    database: Arc<SnapshotDatabase>,
    /// The id that the received snapshot has at the node that sends it.
    source: Option<SnapshotId>,
}

impl fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotWriter({}, {} chunks)", self.id, self.chunks)
    }
}

impl SnapshotWriter {
    pub(crate) fn new(store: SnapshotStore, id: SnapshotId, database: Arc<SnapshotDatabase>) -> Self {
        Self { store, id, chunks: 0, bytes: 0, database, source: None }
    }

    /// Returns the id that the snapshot will have.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns the number of chunks written so far, which is the index of the next one.
    pub fn chunks(&self) -> u32 {
        self.chunks
    }

    /// Appends a chunk of at most `SNAPSHOT_CHUNK_BYTES_MAX` bytes. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// - [`SnapshotError::TooLarge`] if the chunk exceeds that limit, or the snapshot has too many chunks.
    /// - [`SnapshotError::Lost`] if the database that contains the snapshot has failed.
    /// - [`SnapshotError::Full`] if disk space is insufficient, and [`SnapshotError::Failed`] or
    ///   [`SnapshotError::Closed`] if the store fails or has failed.
    pub fn put(&mut self, chunk: &[u8]) -> Result<()> {
        if chunk.len() > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(SnapshotError::TooLarge(chunk.len()));
        }
        self.append(&StoreFrame::compress(self.id, self.chunks, chunk))
    }

    /// Verifies and appends a frame that [`StoredSnapshot::read_raw`] returned at another node. All frames
    /// must belong to one snapshot of this group, and come in order. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// As for [`Self::put`], and [`SnapshotError::BadFrame`] if the frame is corrupt, out of order, or from
    /// another snapshot.
    pub fn put_raw(&mut self, frame: &Bytes) -> Result<()> {
        if frame.len() > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(SnapshotError::TooLarge(frame.len()));
        }
        let group = self.id.group;
        let chunk = self.chunks;
        let bad = |reason| SnapshotError::BadFrame { group, chunk, reason };
        let frame = StoreFrame::decode(frame).map_err(bad)?;
        let source = *self.source.get_or_insert(frame.id);
        if frame.id != source || source.group != group || frame.index != chunk {
            return Err(bad(CorruptReason::Misplaced));
        }
        self.append(&frame.readdress(self.id, chunk))
    }

    fn append(&mut self, frame: &StoreFrame) -> Result<()> {
        let sealed = frame.encode();
        let id = self.id;
        let index = self.chunks;
        self.chunks = index.checked_add(1).ok_or(SnapshotError::TooLarge(sealed.len()))?;
        self.bytes += sealed.len() as u64;
        for (piece, bytes) in (0..).zip(sealed.chunks(SNAPSHOT_PIECE_BYTES)) {
            let written = self.database.put(id, &frame::piece_key(id, index, piece), bytes);
            written.map_err(|error| error.with_context(format_args!("chunk {index} of {id}")))?;
        }
        Ok(())
    }

    /// Makes the snapshot durable and complete, with the metadata `meta`. [`super::SnapshotStore::commit`]
    /// makes it current. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// As for [`Self::put`], if the chunks cannot be flushed to the disk. The snapshot must then be written
    /// again.
    pub fn finish(self, meta: impl Into<SnapshotMetadata>) -> Result<StoredSnapshot> {
        let flushed = self.database.flush(self.id);
        flushed.map_err(|error| error.with_context(format_args!("finishing {}", self.id)))?;
        let record =
            SnapshotRecord { id: self.id, chunks: self.chunks, bytes: self.bytes, meta: meta.into() };
        Ok(StoredSnapshot::new(self.store, Arc::new(record), Some(self.database)))
    }
}

/// A complete, durable snapshot, current or not. Its chunks stay on disk while any clone of this handle
/// exists.
#[derive(Clone)]
pub struct StoredSnapshot {
    pub(crate) store: SnapshotStore,
    pub(crate) record: Arc<SnapshotRecord>,
    /// The sled database with the chunks; `None` if there are no chunks.
    pub(crate) database: Option<Arc<SnapshotDatabase>>,
}

impl fmt::Debug for StoredSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StoredSnapshot").field(&self.record).finish()
    }
}

impl StoredSnapshot {
    pub(crate) fn new(
        store: SnapshotStore,
        record: Arc<SnapshotRecord>,
        database: Option<Arc<SnapshotDatabase>>,
    ) -> Self {
        Self { store, record, database }
    }

    /// Returns the id of the snapshot.
    pub fn id(&self) -> SnapshotId {
        self.record.id
    }

    /// Returns the group of the snapshot.
    pub fn group(&self) -> GroupId {
        self.record.id.group
    }

    /// Returns the snapshot's metadata.
    pub fn metadata(&self) -> &SnapshotMetadata {
        &self.record.meta
    }

    /// Returns the number of chunks.
    pub fn chunks(&self) -> u32 {
        self.record.chunks
    }

    /// Returns the stored bytes of all chunks, compressed and with their frames.
    pub fn bytes(&self) -> u64 {
        self.record.bytes
    }

    /// Returns the chunk `index`, counted from 0, as it was written. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::CorruptChunk`] if the chunk is missing, fails its checksum or does not decompress,
    /// and [`SnapshotError::Failed`] if the database cannot be read.
    pub fn read_chunk(&self, index: u32) -> Result<Vec<u8>> {
        let mut chunk = Vec::new();
        self.read_chunk_into(index, &mut chunk)?;
        Ok(chunk)
    }

    /// Reads a chunk like [`Self::read_chunk`], and replaces the content of `chunk` with it. A caller that
    /// reads many chunks saves much by reusing the memory.
    ///
    /// # Errors
    ///
    /// As for [`Self::read_chunk`].
    pub fn read_chunk_into(&self, index: u32, chunk: &mut Vec<u8>) -> Result<()> {
        let (_, frame) = self.read(index)?;
        frame.decompress(chunk).map_err(|reason| self.corrupt(index, reason))
    }

    /// Returns the frame of chunk `index`, verified and still compressed, for [`SnapshotWriter::put_raw`] at
    /// another node. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// As for [`Self::read_chunk`], except that decompression is not attempted.
    pub fn read_raw(&self, index: u32) -> Result<Bytes> {
        Ok(self.read(index)?.0)
    }

    /// Reads all chunks and checks that the snapshot loads, apart from the values of the `exempt` keys,
    /// which an operator has marked for removal. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// As for [`Self::read_chunk`], and [`SnapshotError::Invalid`] if the chunks are intact but the snapshot
    /// does not load.
    pub fn validate(&self, exempt: &[Key]) -> Result<()> {
        let mut validator = SnapshotValidator::new(exempt);
        let mut chunk = Vec::new();
        for index in 0..self.chunks() {
            self.read_chunk_into(index, &mut chunk)?;
            validator.push(&chunk)?;
        }
        Ok(validator.finish()?)
    }

    /// Records that the snapshot must be replaced; see [`SnapshotStore::is_corrupt`].
    pub fn mark_corrupt(&self) {
        self.store.0.state.lock().corrupt.insert(self.id());
    }

    /// Signals that the caller has finished reading for now. Closes the sled database if no other handle uses
    /// it, which blocks on the disk.
    pub fn close_if_unused(&self) {
        // The two references are the store's and this handle's.
        let Some(database) = self.database.as_ref().filter(|database| Arc::strong_count(database) == 2)
        else {
            return;
        };
        if let Err(error) = database.close_if_flushed() {
            tracing::warn!(snapshot = %self.id(), %error, "failed to close the snapshot's database");
        }
    }

    /// Reads and checks one chunk. Records the snapshot as corrupt if the chunk is.
    fn read(&self, index: u32) -> Result<(Bytes, StoreFrame)> {
        let read = self.try_read(index);
        read.inspect_err(|error| {
            if error.is_corruption() {
                self.mark_corrupt();
            }
        })
    }

    fn try_read(&self, index: u32) -> Result<(Bytes, StoreFrame)> {
        let id = self.id();
        let missing = || self.corrupt(index, CorruptReason::Missing);
        let database = self.database.as_ref().ok_or_else(missing)?;
        let sealed = self.read_pieces(database, index);
        let sealed = sealed.map_err(|error| error.with_context(format_args!("chunk {index} of {id}")))?;
        let sealed = sealed.ok_or_else(missing)?;
        let frame = StoreFrame::decode(&sealed).map_err(|reason| self.corrupt(index, reason))?;
        if (frame.id, frame.index) != (id, index) {
            return Err(self.corrupt(index, CorruptReason::Misplaced));
        }
        Ok((sealed, frame))
    }

    /// Returns the concatenated pieces of a chunk's frame. Only a full-sized piece can be followed by
    /// another.
    fn read_pieces(&self, database: &SnapshotDatabase, index: u32) -> Result<Option<Bytes>> {
        let cache_bytes_max =
            (self.record.bytes as usize / SNAPSHOT_READ_BUFFER_DIVISOR).max(SNAPSHOT_READ_BUFFER_BYTES_MIN);
        let mut pieces: Vec<Bytes> = Vec::new();
        while pieces.last().is_none_or(|last| last.len() == SNAPSHOT_PIECE_BYTES)
            && let Some(piece) =
                database.get(&frame::piece_key(self.id(), index, pieces.len() as u32), cache_bytes_max)?
        {
            pieces.push(piece);
        }
        Ok(if pieces.len() > 1 { Some(pieces.concat().into()) } else { pieces.pop() })
    }

    fn corrupt(&self, chunk: u32, reason: CorruptReason) -> SnapshotError {
        SnapshotError::CorruptChunk { id: self.id(), chunk, reason }
    }
}

/// The position of an entry in a group's log: the term and node of its leader, then its index. Positions are
/// ordered by these fields, as in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastIncluded {
    /// The term of the leader.
    pub term: u64,
    /// The node id of the leader.
    pub node: u64,
    /// The index in the group's log.
    pub index: u64,
}

/// A snapshot's metadata: the last log entry that it includes, and opaque data of its owner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotMetadata {
    /// The last log entry that the snapshot includes, or `None` if it includes none.
    pub last: Option<LastIncluded>,
    /// Opaque data from the snapshot's creator. The snapshot store does not interpret it.
    pub extra: Bytes,
}

impl SnapshotMetadata {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_option(out, self.last.as_ref(), |out, last| {
            put_u64(out, last.term);
            put_u64(out, last.node);
            put_u64(out, last.index);
        });
        out.extend_from_slice(&self.extra);
    }

    /// Decodes snapshot metadata, consuming all remaining bytes of `input`.
    pub(crate) fn read(input: &mut Decoder) -> std::result::Result<Self, DecodeError> {
        let last = input.option(|input| {
            Ok(LastIncluded { term: input.u64()?, node: input.u64()?, index: input.u64()? })
        })?;
        Ok(Self { last, extra: input.take(input.remaining())? })
    }
}
