//! RPC messages between nodes, other than Raft's, and their encodings. Each `Service` constant is the
//! number by which the transport identifies a kind of request.

mod read;
#[cfg(test)]
mod recording;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_api::error::Error;
use quorate_group::{Batch, UsedNamespaces, wire};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_value};
use quorate_primitives::{GroupId, NodeId};
use quorate_telemetry::trace::RequestTrace;
use quorate_transport::peer::Service;
use serde::{Deserialize, Serialize};

pub use read::{GroupRead, GroupResponse, ToRead, put_read, put_response};
pub(crate) use read::{put_query, query, read, response};

/// A fresh node queries another node's identity and cluster membership. JSON.
pub const PROBE: Service = 16;
/// Bootstrap phase one: requests a fresh node's promise to bootstrap with the sender. JSON.
pub const BOOTSTRAP_PREPARE: Service = 17;
/// Bootstrap phase two: announces the committed bootstrap plan. JSON.
pub const BOOTSTRAP_COMMIT: Service = 18;
/// A fresh node requests to join an existing cluster. JSON.
pub const JOIN: Service = 19;
/// Queries the RESP server of a node about its subscribers.
pub(crate) const PUBSUB_QUERY: Service = 23;
/// Acquires or releases a latch at the leader of a group. A latch makes other writes to its keys wait.
pub(crate) const LATCH: Service = 20;
/// Queries whether the receiver is coordinating a cross-group transaction.
pub(crate) const TXN_IS_ACTIVE: Service = 22;
/// Adds a cross-group write to the receiver's next commit round, a transaction that many such writes share.
pub(crate) const JOIN_ROUND: Service = 39;
/// Queries the leader of a group for the requests that would make a commit round fail.
pub(crate) const PRECHECK: Service = 40;
/// Requests the receiver's copy of the cluster metadata, if it is newer than a version.
pub(crate) const METADATA: Service = 45;
/// Proposes a batch at the leader of its group.
pub const WRITE: Service = 24;
/// Executes a [`GroupRead`].
pub const READ: Service = 25;
/// Requests the read indexes of groups that the receiver leads, and executes those queries at them whose
/// results are small.
pub(crate) const SHARED_READS: Service = 26;
/// An infrequent request to the control plane. JSON.
pub const ADMIN: Service = 27;
/// Takes a frozen view (a copy-on-write clone of a large value), reads a piece of one, or releases one.
pub(crate) const FROZEN_VIEW: Service = 36;

/// Takes a frozen view of a value at the leader of its group, for a mirror (a process that copies changes
/// to another system).
pub(crate) const MIRROR_VIEW: Service = 37;
/// Starts or cancels a wait for the elements of keys, at the leader of their group.
pub(crate) const BLOCKED_KEYS: Service = 38;
/// Waits in a lock's queue at the leader of its group, or leaves that queue.
pub(crate) const LOCK_QUEUE: Service = 48;
/// Runs a script at the leader of its first key.
pub(crate) const SCRIPT: Service = 29;
/// Runs several independent scripts, each like [`SCRIPT`].
pub(crate) const SCRIPTS: Service = 46;
/// Requests the response to a script that the response to [`SCRIPTS`] has left out.
pub(crate) const DEFERRED_SCRIPT: Service = 47;

/// Delivers a batch of Pub/Sub messages to the RESP server of a node.
pub(crate) const BROADCAST: Service = 30;

/// Requests a snapshot that covers a given entry.
pub(crate) const SNAPSHOT_REQUEST: Service = 28;

/// Encodes a message as JSON.
pub fn json<T: Serialize>(value: &T) -> Bytes {
    // The messages contain only data, and their maps have string keys, so serialising cannot fail.
    serde_json::to_vec(value).expect("plain data serialises").into()
}

/// Decodes a JSON message.
///
/// # Errors
/// [`DecodeError::Invalid`] if the body is not the JSON of a `T`.
pub fn from_json<T: for<'de> Deserialize<'de>>(body: &Bytes) -> Result<T, DecodeError> {
    serde_json::from_slice(body).map_err(|_| DecodeError::Invalid("JSON message"))
}

/// The reason why a forwarded request has no result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Declined {
    /// The node does not lead the group, so it proposed nothing. Contains the leader, if the node knows it.
    NotLeader(Option<NodeId>),
    /// Any other error, as the client is to see it. Its outcome says whether the request may still be
    /// applied.
    Error(Error),
}

/// The response to a forwarded request.
pub type Forwarded<T> = Result<T, Declined>;

/// Encodes a client's request for another node. If the request is traced, its trace comes first.
fn forward(trace: Option<&RequestTrace>, put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    wire::encode(|out| {
        put_option(out, trace.map(RequestTrace::message), |out, trace| put_bytes(out, &trace));
        put(out);
    })
}

/// Decodes what [`forward`] encoded: the trace, if there is one, and the request.
pub(crate) fn traced<T>(
    body: Bytes,
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<(Option<Bytes>, T), DecodeError> {
    wire::decode(body, |input| Ok((input.option(Decoder::bytes)?, read(input)?)))
}

/// Encodes a `WRITE` request. `timeout_ms` is how long the sender waits for the response.
pub(crate) fn put_write(
    group: GroupId,
    timeout_ms: u64,
    batch: &Batch,
    trace: Option<&RequestTrace>,
) -> Bytes {
    forward(trace, |out| {
        put_value(out, &(group, timeout_ms, batch.count, batch.replication, batch.latch));
        put_value(out, &(&batch.request_starts, &batch.tag, batch.lock_timeout, batch.is_round));
        put_value(out, &batch.namespaces.as_slice());
        put_bytes(out, &batch.commands);
    })
}

/// A batch that another node has forwarded to the leader of a group.
#[derive(Debug, PartialEq)]
pub(crate) struct GroupWrite {
    pub(crate) group: GroupId,
    pub(crate) timeout_ms: u64,
    pub(crate) batch: Batch,
}

/// Decodes the request that `put_write` encoded, after its trace.
pub(crate) fn write(input: &mut Decoder) -> Result<GroupWrite, DecodeError> {
    let (group, timeout_ms, count, replication, latch) = input.value()?;
    let (request_starts, tag, lock_timeout, is_round) = input.value()?;
    let mut namespaces = UsedNamespaces::default();
    for _ in 0..input.count()? {
        let (namespace, changed_at) = input.value()?;
        namespaces.insert(namespace, changed_at);
    }
    let mut batch = Batch::received(input.bytes()?, count).with_latch(latch).with_lock_timeout(lock_timeout);
    batch.request_starts = request_starts;
    batch.namespaces = namespaces;
    batch.tag = tag;
    batch.is_round = is_round;
    Ok(GroupWrite { group, timeout_ms, batch: batch.with_replication(replication) })
}

/// Encodes a `SNAPSHOT_REQUEST` for a snapshot that covers the entry at the index `at_least`.
pub(crate) fn put_snapshot_request(group: GroupId, at_least: u64) -> Bytes {
    wire::body(group, |out| put_u64(out, at_least))
}

/// Encodes the response to a forwarded request. `put` encodes a successful result.
pub fn put_forwarded<T>(response: &Forwarded<T>, put: impl FnOnce(&mut Vec<u8>, &T)) -> Bytes {
    wire::encode(|out| {
        put_value(out, &response.as_ref().err());
        if let Ok(value) = response {
            put(out, value);
        }
    })
}

/// Decodes what `put_forwarded` encoded. `read` decodes a successful result.
pub(crate) fn forwarded<T>(
    body: Bytes,
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<Forwarded<T>, DecodeError> {
    wire::decode(body, |input| match input.value()? {
        Some(declined) => Ok(Err(declined)),
        None => read(input).map(Ok),
    })
}
