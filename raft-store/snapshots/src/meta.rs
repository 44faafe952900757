//! Snapshot metadata, as far as the store needs to understand it.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_option, put_u64};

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
    /// The last entry that is covered; `None` if the snapshot covers no entry.
    pub last: Option<LastIncluded>,
    /// The owner's data. The store does not interpret it.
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

    /// Reads all the remaining bytes of `input`.
    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let last = input.option(|input| {
            Ok(LastIncluded { term: input.u64()?, node: input.u64()?, index: input.u64()? })
        })?;
        Ok(Self { last, extra: input.take(input.remaining())? })
    }
}
