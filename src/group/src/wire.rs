//! The wire format of messages between replicas: service numbers, the group id prefix, and snapshot transfer.
//!
//! ```text
//! begin   sender, sequence, chunks, bytes (varints) | snapshot metadata
//!         response: stream u32 | next chunk u32
//! chunk   stream u32 | chunk u32 | frame
//!         response: empty
//! end     stream u32 | vote
//!         response: vote
//! ```
//! The next chunk is non-zero if the receiver resumes an interrupted stream, and equals the chunk count if it
//! has them all.

use std::io;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u32, put_value};
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_snapshots::StoredSnapshot;
use quorate_transport::peer::Service;
use raft_store::types::SnapshotMeta;
use raft_store::{Leaderships, messages, snapshot_history};
use serde::{Deserialize, Serialize};

/// The service id of Raft's AppendEntries RPC.
pub const APPEND: Service = 1;
pub(crate) const VOTE: Service = 2;
pub(crate) const PRE_VOTE: Service = 3;
/// Transfers the leadership to a voter.
pub(crate) const TRANSFER: Service = 4;
/// Start or resume a snapshot transfer.
pub const SNAPSHOT_BEGIN: Service = 5;
pub(crate) const SNAPSHOT_CHUNK: Service = 6;
pub(crate) const SNAPSHOT_END: Service = 7;

/// Fast failover poll: does the voter see the leader as down, and would it vote for this node?
pub(crate) const POLL: Service = 8;

/// Recovery after a power loss: where does the voter's log end, is the voter recovering too, and, if it
/// leads, has it committed a synced entry since the request?
pub(crate) const RECOVER: Service = 9;

/// Precedes a leadership transfer: would the transferee campaign?
pub(crate) const MAY_LEAD: Service = 10;

/// Confirms reads: what are the votes of the receiver's replicas? It names several groups, so it has no
/// group id prefix.
pub const QUERY_VOTES: Service = 11;

/// Returns whether a peer RPC service belongs to a group's Raft protocol.
pub fn is_raft(service: Service) -> bool {
    matches!(service, APPEND..=MAY_LEAD)
}

/// Returns whether a service is part of a snapshot's stream.
pub fn is_snapshot(service: Service) -> bool {
    (SNAPSHOT_BEGIN..=SNAPSHOT_END).contains(&service)
}

/// The description of a snapshot that its sender offers.
///
/// Two streams with equal offers carry the same chunks, so an interrupted transfer can resume. The reason
/// is that a store never changes a snapshot, and reuses a sequence number only after it has forgotten the
/// group, which happens only once the sender has left the group. The sender can come back only through a
/// new log entry, so a snapshot with the reused number has different metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) sender: NodeId,
    /// The number under which the sender's store keeps the snapshot.
    pub(crate) sequence: u64,
    pub(crate) chunks: u32,
    pub(crate) bytes: u64,
    pub(crate) meta: SnapshotMeta,
    /// The first entry of each recent leader in the history that the snapshot covers.
    pub(crate) leaderships: Leaderships,
}

impl Offer {
    pub(crate) fn of(sender: NodeId, snapshot: &StoredSnapshot) -> io::Result<Self> {
        let (meta, leaderships) = snapshot_history(snapshot)?;
        Ok(Self {
            sender,
            sequence: snapshot.id().sequence,
            chunks: snapshot.chunks(),
            bytes: snapshot.bytes(),
            meta,
            leaderships,
        })
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.sender, self.sequence, self.chunks, self.bytes));
        messages::put_snapshot_meta(out, &self.meta);
        self.leaderships.put(out);
    }

    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (sender, sequence, chunks, bytes) = input.value()?;
        let meta = messages::snapshot_meta(input)?;
        Ok(Self { sender, sequence, chunks, bytes, meta, leaderships: Leaderships::read(input)? })
    }
}

/// The fields that precede Raft's own in an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct AppendHeader {
    /// Whether the leader requests a lease.
    pub(crate) lease: bool,
    /// Whether the leader has been unable to commit for a while, although this message gets through.
    pub(crate) lacks_quorum: bool,
    /// The leader's clock, or `None` while that clock may still lack the time for which its node was down.
    pub(crate) time_ms: Option<GroupTime>,
    /// The index of the leadership's first entry, once the leader has applied it. It shows a follower
    /// whether it has committed entries that the group has lost.
    pub(crate) first_index: Option<u64>,
}

/// Encodes a peer message body, prefixed with the id of its destination group.
pub fn body(group: GroupId, put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(256);
    put_u32(&mut out, group);
    put(&mut out);
    out.into()
}

/// Encodes a peer message body without a group id prefix.
pub fn encode(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(64);
    put(&mut out);
    out.into()
}

/// Decodes an entire peer message body.
///
/// # Errors
///
/// The error of `read`, or [`DecodeError::Trailing`] if it leaves bytes unread.
pub fn decode<T>(
    body: Bytes,
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut input = Decoder::new(body);
    let value = read(&mut input)?;
    input.finish()?;
    Ok(value)
}
