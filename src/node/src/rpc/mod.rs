//! RPC messages between nodes, other than Raft's, and their encodings.

pub(crate) mod admin;
mod read;
pub(crate) mod server;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_value};
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::NodeSpec;
use quorate_common::error::Error;
use quorate_common::trace::RequestTrace;
use quorate_group::{Batch, FrequencyChunk, ReadReport, wire};
use quorate_net::transport::Service;
use quorate_state::command::{proposals, put_proposals};
use quorate_state::map::{Position, SlotSpan};
use serde::{Deserialize, Serialize};

use crate::GroupChange;
use crate::backup::repository::SavedSlots;
use crate::membership::address_discovery::AddressReport;
pub(crate) use read::{GroupRead, GroupResponse, ToRead, put_read, put_response, read, response};

/// A fresh node queries another node's identity and cluster membership. JSON.
pub(crate) const PROBE: Service = 16;
/// Bootstrap phase one: requests a fresh node's promise to bootstrap with the sender. JSON.
pub(crate) const BOOTSTRAP_PREPARE: Service = 17;
/// Bootstrap phase two: announces the committed bootstrap plan. JSON.
pub(crate) const BOOTSTRAP_COMMIT: Service = 18;
pub(crate) const JOIN: Service = 19;
/// Queries the RESP server of a node about its subscribers.
pub(crate) const PUBSUB_QUERY: Service = 23;
/// Acquires or releases a latch at the leader of a group.
pub(crate) const LATCH: Service = 20;
/// Reports that the sender is still coordinating a large cross-group transaction.
pub(crate) const TXN_HEARTBEAT: Service = 22;
pub(crate) const WRITE: Service = 24;
pub(crate) const READ: Service = 25;
/// Requests the read indexes of groups that the receiver leads.
pub(crate) const READ_INDEX: Service = 26;
pub(crate) const ADMIN: Service = 27;
/// Takes a frozen view, reads a piece of one, or releases one.
pub(crate) const FROZEN_VIEW: Service = 36;

pub(crate) const SCRIPT: Service = 29;

/// Delivers a batch of Pub/Sub messages to the RESP server of a node.
pub(crate) const BROADCAST: Service = 30;

/// Requests a snapshot that covers a given entry.
pub(crate) const SNAPSHOT_REQUEST: Service = 28;

/// A fresh node's description of itself, sent in probes and join requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) spec: NodeSpec,
    pub(crate) store: String,
    pub(crate) bootstrap_expect: usize,
    /// Whether the node replaces the members that have its peer address (`--auto-id`).
    pub(crate) replaces: bool,
}

/// The response to `PROBE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProbeResponse {
    Fresh(Applicant),
    /// The node belongs to a cluster that would admit the sender.
    InCluster,
    /// The node belongs to a cluster that refuses the sender, for this reason.
    Refused(String),
}

/// The response to `JOIN`: the cluster id and the peers' addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) cluster_id: String,
    pub(crate) peers: Vec<(NodeId, String)>,
}

/// The response to a bootstrap message: `None` to accept, or the reason for refusing.
pub(crate) type Objection = Option<String>;

/// An infrequent control request between nodes. The response is a `Result<serde_json::Value, Error>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    Node,
    Addresses(AddressReport),
    Reads {
        group: GroupId,
        report: ReadReport,
    },
    /// Sends a chunk of a replica's access frequencies to the leader, which responds with the merged chunk if
    /// it tracks frequencies.
    Frequencies {
        group: GroupId,
        chunk: FrequencyChunk,
    },
    /// Waits at the leader, for a limited time, until one of these stored keys has an element for a blocked
    /// client. The durations are the times since the client blocked and since it last tried.
    AwaitElements {
        group: GroupId,
        keys: Vec<Vec<u8>>,
        waited_ms: u64,
        tried_ms: u64,
        /// The client's node, and its number for this wait.
        wait: (NodeId, u64),
    },
    /// Ends an `AwaitElements` whose client no longer waits.
    CancelWait {
        group: GroupId,
        keys: Vec<Vec<u8>>,
        wait: (NodeId, u64),
    },
    PauseTxns {
        ms: u64,
    },
    /// Takes a backup checkpoint at a group's leader, and returns its description.
    Checkpoint {
        group: GroupId,
        id: u64,
        base_versions: Vec<SavedSlots>,
    },
    /// Returns whether a group has no undecided cross-group transaction and has committed none since
    /// `version`.
    SettledSince {
        group: GroupId,
        version: u64,
    },
    /// Tests a backup location that contains `file`, and returns a `Result<(), String>`.
    TestBackupLocation {
        location: String,
        file: String,
    },
    /// Returns the node's `SentinelState`.
    Sentinel,
    /// Returns the `NodePeriod`s of any node that the requester does not have yet.
    History {
        known: crate::cluster::metrics_history::KnownPeriods,
    },
    /// Returns the node's latest `SlowRequest`s.
    SlowLog,
    /// Returns the keys that were accessed most often on the node.
    HotKeys,
    /// Returns the node's `KeyAccesses` of one key, if it has any.
    KeyAccesses {
        position: Position,
    },
    /// Examines some keys of the node's replica, and returns the `limit` largest of more than `bytes_min` bytes.
    BigKeys {
        group: GroupId,
        from: Position,
        limit: usize,
        bytes_min: u64,
    },
    Led,
    Group {
        group: GroupId,
        digest: bool,
    },
    /// Relays a query for the `GroupView` to the group's leader, whose address the sender may not know.
    GroupAtLeader {
        group: GroupId,
    },
    /// Returns the `GroupView` of the node's replica only if it is the leader, which alone knows the other
    /// replicas' progress.
    LedGroup {
        group: GroupId,
        digest: bool,
    },
    /// Starts a membership change of a group that the node leads, and returns the `Operation`.
    Change {
        group: GroupId,
        change: GroupChange,
        reason: Option<String>,
    },
    /// Migrates some of these slots from a group that the node leads to the group `to`, and returns how many.
    MigrateSlots {
        group: GroupId,
        to: GroupId,
        slots: Vec<SlotSpan>,
    },
    /// Returns the rebalancing plan, for another replication factor if one is given.
    Rebalance {
        replication_factor: Option<usize>,
    },
    /// Returns why the rebalancer would undo the addition or removal of this voter, if it would.
    Undoes {
        group: GroupId,
        node: NodeId,
        is_added: bool,
    },
    Transfer {
        group: GroupId,
        to: NodeId,
        timeout_ms: u64,
    },
    /// Removes a node from the cluster. The receiver coordinates the removal.
    RemoveNode {
        node: NodeId,
    },
    Snapshot {
        group: GroupId,
        timeout_ms: u64,
    },
    /// Returns whether `node` is certainly no longer a member of the group, according to its leader.
    Excludes {
        group: GroupId,
        node: NodeId,
    },
    /// Notifies the node that it was removed from a group. It verifies this before stopping its replica.
    Retire {
        group: GroupId,
    },
}

/// The response to an admin request.
pub(crate) type JsonResponse = Result<serde_json::Value, Error>;

pub(crate) fn json<T: Serialize>(value: &T) -> Bytes {
    // Plain data with string keys: serialising it cannot fail.
    serde_json::to_vec(value).expect("plain data serialises").into()
}

pub(crate) fn from_json<T: for<'de> Deserialize<'de>>(body: &Bytes) -> Result<T, DecodeError> {
    serde_json::from_slice(body).map_err(|_| DecodeError::Invalid("JSON message"))
}

/// The reason why a forwarded request has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Declined {
    /// The node does not lead the group, so it proposed nothing. Contains the leader, if the node knows it.
    NotLeader(Option<NodeId>),
    /// Any other error, as the client is to see it. Its outcome says whether the request may still be
    /// applied.
    Error(Error),
}

/// The response to a forwarded request.
pub(crate) type Forwarded<T> = Result<T, Declined>;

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

pub(crate) fn put_write(
    group: GroupId,
    timeout_ms: u64,
    batch: &Batch,
    trace: Option<&RequestTrace>,
) -> Bytes {
    forward(trace, |out| {
        put_value(out, &(group, timeout_ms, batch.count, batch.replication, batch.latch, batch.is_joined));
        put_bytes(out, &batch.commands);
        put_proposals(out, &batch.proposals);
    })
}

pub(crate) fn write(input: &mut Decoder) -> Result<(GroupId, u64, Batch), DecodeError> {
    let (group, timeout_ms, count, replication, latch, is_joined) = input.value()?;
    let mut batch = Batch::received(input.bytes()?, count).with_latch(latch);
    batch.is_joined = is_joined;
    batch.proposals = proposals(input, count as usize)?.into();
    Ok((group, timeout_ms, batch.with_replication(replication)))
}

pub(crate) fn put_forwarded<T>(response: &Forwarded<T>, put: impl FnOnce(&mut Vec<u8>, &T)) -> Bytes {
    wire::encode(|out| match response {
        Ok(value) => {
            out.push(0);
            put(out, value);
        }
        Err(Declined::NotLeader(hint)) => {
            out.push(1);
            put_option(out, *hint, put_u64);
        }
        Err(Declined::Error(error)) => {
            out.push(2);
            put_bytes(out, &json(error));
        }
    })
}

pub(crate) fn forwarded<T>(
    body: Bytes,
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<Forwarded<T>, DecodeError> {
    wire::decode(body, |input| {
        Ok(match input.u8()? {
            0 => Ok(read(input)?),
            1 => Err(Declined::NotLeader(input.option(Decoder::u64)?)),
            2 => Err(Declined::Error(from_json(&input.bytes()?)?)),
            other => return Err(DecodeError::Unknown { what: "response", value: other.into() }),
        })
    })
}
