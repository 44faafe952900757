//! The requests between nodes that are not part of Raft, and their encodings.

pub(crate) mod admin;
pub(crate) mod server;
mod read;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64};
use quorate_state::map::SlotSpan;
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::GroupChange;
use crate::cluster::Whereabouts;
use crate::backup::repository::SavedSlots;
use quorate_common::error::Error;
use quorate_group::{Batch, HeatPart, ReadNews};
use quorate_group::replication::wire;
use quorate_common::namespace::Replication;
use quorate_common::trace::Traced;
use quorate_net::transport::Service;
use quorate_common::api_types::MemberSpec;

pub(crate) use read::{GroupAnswer, GroupRead, ToRead, answer, put_answer, put_read, read};

/// A fresh node asks another node who it is, and whether it belongs to a cluster. JSON.
pub(crate) const PROBE: Service = 16;
/// A fresh node asks another one to promise that they will found a cluster together. JSON.
pub(crate) const PREPARE: Service = 17;
/// A founder tells another one that the cluster is founded. JSON.
pub(crate) const FOUND: Service = 18;
/// A fresh node asks a member to admit it to the cluster. JSON.
pub(crate) const JOIN: Service = 19;
/// Proposes commands at the leader of a group.
pub(crate) const WRITE: Service = 24;
/// Reads, scans or counts entries of a group.
pub(crate) const READ: Service = 25;
/// Asks the leader of a group for a read index.
pub(crate) const READ_INDEX: Service = 26;
/// Sends a rare question ([`Ask`]). JSON.
pub(crate) const ASK: Service = 27;

/// Runs a script of the Redis protocol.
pub(crate) const SCRIPT: Service = 29;

/// Tells the Redis protocol of all nodes something.
pub(crate) const BROADCAST: Service = 30;

/// Reads a page of a group as it was when a backup began.
pub(crate) const CUT_PAGE: Service = 31;

/// Asks for a snapshot that covers a given entry.
pub(crate) const SNAPSHOT_WANTED: Service = 28;

/// A fresh node, as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) spec: MemberSpec,
    pub(crate) store: String,
    pub(crate) bootstrap_expect: usize,
}

/// The answer to `PROBE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Probed {
    /// The node is fresh too.
    Fresh(Applicant),
    /// The node belongs to a cluster that would admit the sender.
    Member,
    /// The node belongs to a cluster that refuses the sender, for this reason.
    Refused(String),
}

/// The data that a node needs to take part in its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined {
    pub(crate) cluster_id: String,
    pub(crate) peers: Vec<(NodeId, String)>,
}

/// The answer to `PREPARE` and `FOUND`: `None` for yes, or else the reason for a no.
pub(crate) type Objection = Option<String>;

/// A rare question. Each one is answered with `Result<serde_json::Value, Error>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// Asks for the node's own `NodeView`.
    Node,
    /// Asks for the node's own `Whereabouts`. The member that asks sends its own along.
    Whereabouts(Whereabouts),
    /// Tells the leader of a group what was read at another replica.
    Reads { group: GroupId, news: ReadNews },
    /// Tells the leader of a group how keys were used, as far as a replica knows. The answer is the same `HeatPart` as the
    /// leader knows it then, if it remembers that at all.
    Heat { group: GroupId, part: HeatPart },
    /// Waits at the leader of a group until one of these stored keys has a part for a client that began to wait and last tried to
    /// take one so long ago. The answer comes after a while in any case.
    Parts { group: GroupId, keys: Vec<Vec<u8>>, waited_ms: u64, tried_ms: u64 },
    /// Lets new transactions over several groups that this node coordinates wait for so long.
    PauseTxns { ms: u64 },
    /// Lets the leader of a group keep its map as it is, for a backup. The answer is a `CutView`.
    Cut { group: GroupId, id: u64, known: Vec<SavedSlots> },
    /// Asks the leader of a group whether nothing that other groups have a part in took effect since this version, or is about to. The
    /// answer is a `bool`.
    AloneSince { group: GroupId, version: u64 },
    /// Lets the node forget the maps that it keeps for a backup.
    ForgetCut { id: u64 },
    /// Asks for the node's own `PeriodView`s of the last hour.
    History,
    /// Asks which groups the node leads.
    Led,
    /// Asks for the `GroupView` of the node's replica.
    Group { group: GroupId, digest: bool },
    /// Asks for the `GroupView` of the group's leader, which may be a third node. The node that asks may not
    /// know the leader's address.
    GroupAtLeader { group: GroupId },
    /// Asks for the `GroupView` of the node's replica if that leads. Only the leader knows the state of the
    /// other replicas.
    LedGroup { group: GroupId, digest: bool },
    /// Starts a change of a group that the node leads. The answer is the `Operation`.
    Change { group: GroupId, change: GroupChange, reason: Option<String> },
    /// Gives some of these slots of a group that the node leads to the group `to`. The answer is their number.
    GiveSlots { group: GroupId, to: GroupId, slots: Vec<SlotSpan> },
    /// Asks the leader of the meta group for the `RebalanceView`.
    Rebalance,
    /// Transfers the leadership of a group to the node `to`.
    Transfer { group: GroupId, to: NodeId, timeout_ms: u64 },
    /// Removes a node from the cluster. The node that gets this request carries the removal out.
    RemoveMember { node: NodeId },
    /// Takes a snapshot of the node's replica.
    Snapshot { group: GroupId, timeout_ms: u64 },
    /// Asks the leader of a group whether the group certainly does not include `node` any more. The answer is
    /// a `bool`.
    Excludes { group: GroupId, node: NodeId },
    /// Tells the node that it was removed from a group. It checks this, and stops its replica if it is true.
    Retire { group: GroupId },
}

/// The answer to a rare question.
pub(crate) type JsonAnswer = Result<serde_json::Value, Error>;

/// Encodes a JSON question or answer.
pub(crate) fn json<T: Serialize>(value: &T) -> Bytes {
    // Plain data with string keys: serialising it cannot fail.
    serde_json::to_vec(value).expect("plain data serialises").into()
}

/// Decodes a JSON question or answer.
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

/// The answer to a forwarded request.
pub(crate) type Forwarded<T> = Result<T, Declined>;

/// Encodes a client's request for another node. If the request is traced, its trace comes first.
fn forward(trace: Option<&Traced>, put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    wire::encode(|out| {
        put_option(out, trace.map(Traced::message), |out, trace| put_bytes(out, &trace));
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

/// Encodes the request of `WRITE`.
pub(crate) fn put_write(group: GroupId, timeout_ms: u64, batch: &Batch, trace: Option<&Traced>) -> Bytes {
    forward(trace, |out| {
        put_u32(out, group);
        put_u64(out, timeout_ms);
        put_u32(out, batch.count);
        put_bytes(out, &batch.commands);
        // `sync` has no byte, so that nodes of the version before understand it.
        if batch.replication != Replication::Sync {
            out.push(u8::from(batch.replication == Replication::Async));
        }
    })
}

pub(crate) fn write(input: &mut Decoder) -> Result<(GroupId, u64, Batch), DecodeError> {
    let (group, timeout_ms, count) = (input.u32()?, input.u64()?, input.u32()?);
    let batch = Batch::received(input.bytes()?, count);
    let replication = match input.remaining() {
        0 => Replication::Sync,
        _ if input.bool()? => Replication::Async,
        _ => Replication::SemiSync,
    };
    Ok((group, timeout_ms, batch.replicated(replication)))
}

pub(crate) fn put_forwarded<T>(answer: &Forwarded<T>, put: impl FnOnce(&mut Vec<u8>, &T)) -> Bytes {
    wire::encode(|out| match answer {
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
            other => return Err(DecodeError::Unknown { what: "answer", value: other.into() }),
        })
    })
}
