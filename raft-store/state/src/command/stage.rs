//! `stage`: adds one chunk to a staged value, which a later command writes to a key.
//!
//! A value that is too large for one log entry is sent as a sequence of these commands. The group collects
//! the chunks under the ID of the transfer, where clients cannot see them. One small command then writes
//! the complete value atomically.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::{Key, NamespaceId};
use serde::{Deserialize, Serialize};

use super::{CommandCodec, Growth, Rejection, ReplicatedCommand, Reply, TxnId};
use crate::map::TtlMap;

/// Add a [chunk](crate::chunk) to a staged value. The value is invisible until a [`Set`](super::Set), or an
/// entry of an [`Import`](super::Import) or of a slot migration, names it with
/// [`Content::Staged`](super::Content::Staged). A [`Finish`](super::Finish) that aborts the ID drops it.
///
/// The reply is [`Reply::Length`] with the number of chunks that the group has. A chunk with any other
/// sequence number is ignored, so chunks may be repeated or reordered. An invalid chunk is rejected with
/// [`Rejection::InvalidArgument`], and drops the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// The random ID of the transfer.
    pub id: TxnId,
    /// The number of chunks before this one.
    pub sequence: u64,
    /// Describes the value that the chunks carry. Only the first chunk has this field.
    pub start: Option<StageStart>,
    /// The chunk to add.
    pub chunk: Bytes,
}

/// What the chunks of a staged value carry: a whole value, or the changes to a value that the group already
/// has. If the group does not have that value, the first chunk is rejected with [`Rejection::Aborted`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StageStart {
    /// A whole value, which is validated and may therefore come from outside the cluster.
    Value {
        /// The size of the value. The leader refuses the first chunk if that many bytes do not fit into its
        /// memory.
        bytes: u64,
    },
    /// A whole value of an import, or of a mirror (a process that copies another cluster's changes). Such a
    /// sender may stop at any chunk, so the chunks already count towards the quota of the key's namespace.
    /// A chunk that exceeds the quota is rejected with [`Rejection::OverBudget`], and drops the value.
    Imported {
        /// As for [`Self::Value`].
        bytes: u64,
        /// The namespace of the value's key.
        namespace: NamespaceId,
        /// The most bytes that the staged values of the namespace may have.
        quota_bytes: u64,
    },
    /// Changes to the complete staged value with this ID, which the new one replaces.
    ChangesToStaged(TxnId),
    /// Changes to the value of a key, which may be in a slot that is migrating to the group. The key is not
    /// modified.
    ChangesToKey {
        /// The key whose value is the base.
        key: Key,
        /// The version that the key must have.
        version: u64,
    },
}

impl Stage {
    /// Returns the size of the value that the first of these encoded commands begins to stage, if it does.
    pub fn declared_bytes(commands: &Bytes) -> Option<u64> {
        if commands.first() != Some(&Self::TAG) {
            return None;
        }
        match Self::read(&mut Decoder::new(commands.slice(1..))).ok()?.start? {
            StageStart::Value { bytes } | StageStart::Imported { bytes, .. } => Some(bytes),
            StageStart::ChangesToStaged(_) | StageStart::ChangesToKey { .. } => None,
        }
    }
}

impl ReplicatedCommand for Stage {
    const TAG: u8 = 60;
    const NAME: &str = "stage";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn bytes(&self) -> usize {
        self.chunk.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.staged.append(self, &map.keyspace).map(Reply::Length)
    }
}

impl CommandCodec for Stage {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, self.sequence, &self.start));
        put_bytes(out, &self.chunk);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, sequence, start) = input.value()?;
        Ok(Self { id, sequence, start, chunk: input.bytes()? })
    }
}
