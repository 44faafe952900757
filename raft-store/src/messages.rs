//! Binary encodings of Raft types and RPC messages, used in the log and on the network.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EmptyNode;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId as _;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_state::command::CommandBatch;

use crate::types::*;

/// The maximum size of an entry's header: log id, kind and length.
const ENTRY_HEADER_BYTES_MAX: usize = 30;

type Out = Vec<u8>;
type MessageResult<T> = Result<T, DecodeError>;

/// Appends a log id.
pub fn put_log_id(out: &mut Out, id: &LogId) {
    put_u64(out, id.leader_id.term);
    put_u64(out, id.leader_id.node_id);
    put_u64(out, id.index);
}

/// Reads a log id.
///
/// # Errors
///
/// [`DecodeError::UnexpectedEnd`] if the input is truncated.
pub fn log_id(input: &mut Decoder) -> MessageResult<LogId> {
    let leader = LeaderId::new(input.u64()?, input.u64()?);
    Ok(LogId { leader_id: leader, index: input.u64()? })
}

/// Appends a vote.
pub fn put_vote(out: &mut Out, vote: &Vote) {
    put_u64(out, vote.leader_id.term);
    put_u64(out, vote.leader_id.node_id);

    // In openraft, a vote is `committed` once a quorum has granted it, so that its node is the leader.
    out.push(u8::from(vote.committed));
}

/// Reads a vote.
///
/// # Errors
///
/// If the input is truncated, or the `committed` flag is neither 0 nor 1.
pub fn vote(input: &mut Decoder) -> MessageResult<Vote> {
    let leader_id = LeaderId::new(input.u64()?, input.u64()?);
    Ok(Vote { leader_id, committed: input.bool()? })
}

/// Appends a membership: its configurations, then every node it names.
pub(crate) fn put_membership(out: &mut Out, membership: &Membership) {
    put_varint(out, membership.get_joint_config().len() as u64);
    for config in membership.get_joint_config() {
        put_nodes(out, config.iter().copied());
    }
    put_nodes(out, membership.nodes().map(|(id, _)| *id));
}

fn put_nodes(out: &mut Out, nodes: impl Iterator<Item = u64>) {
    let nodes: Vec<u64> = nodes.collect();
    put_varint(out, nodes.len() as u64);
    for node in nodes {
        put_u64(out, node);
    }
}

/// Reads a membership.
pub(crate) fn membership(input: &mut Decoder) -> MessageResult<Membership> {
    let configs = (0..input.count()?).map(|_| nodes(input)).collect::<MessageResult<Vec<BTreeSet<u64>>>>()?;
    let nodes: BTreeMap<u64, EmptyNode> = nodes(input)?.into_iter().map(|id| (id, EmptyNode {})).collect();
    Membership::new(configs, nodes).map_err(|_| DecodeError::Invalid("membership"))
}

fn nodes(input: &mut Decoder) -> MessageResult<BTreeSet<u64>> {
    (0..input.count()?).map(|_| input.u64()).collect()
}

/// Appends an entry: log id, kind, payload.
pub fn put_entry(out: &mut Out, entry: &RaftEntry) {
    put_log_id(out, &entry.log_id);
    match &entry.payload {
        Payload::Blank => out.push(0),
        Payload::Normal(packed) => {
            out.push(1);
            put_bytes(out, packed.as_bytes());
        }
        Payload::Membership(m) => {
            out.push(2);
            put_membership(out, m);
        }
    }
}

/// Reads an entry; the payload shares the input's buffer.
pub(crate) fn entry(input: &mut Decoder) -> MessageResult<RaftEntry> {
    let log_id = log_id(input)?;
    let payload = match input.u8()? {
        0 => Payload::Blank,
        1 => Payload::Normal(CommandBatch::from_bytes(input.bytes()?)?),
        2 => Payload::Membership(membership(input)?),
        kind => return Err(DecodeError::Unknown { what: "entry kind", value: kind.into() }),
    };
    Ok(RaftEntry { log_id, payload })
}

/// Appends snapshot metadata.
pub fn put_snapshot_meta(out: &mut Out, meta: &SnapshotMeta) {
    put_option(out, meta.last_log_id.as_ref(), put_log_id);
    put_option(out, meta.last_membership.log_id().as_ref(), put_log_id);
    put_membership(out, meta.last_membership.membership());
}

/// Reads snapshot metadata.
///
/// # Errors
///
/// If the input is truncated, has an invalid flag, or contains a membership that openraft rejects.
pub fn snapshot_meta(input: &mut Decoder) -> MessageResult<SnapshotMeta> {
    let last_log_id = input.option(log_id)?;
    let membership_id = input.option(log_id)?;
    let last_membership = StoredMembership::new(membership_id, membership(input)?);
    Ok(SnapshotMeta { last_log_id, last_membership })
}

/// Appends an append-entries request.
pub fn put_append(out: &mut Out, request: &AppendEntriesRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_option(out, request.prev_log_id.as_ref(), put_log_id);
    put_option(out, request.leader_commit.as_ref(), put_log_id);
    put_varint(out, request.entries.len() as u64);
    out.reserve(payload_bytes(request) + request.entries.len() * ENTRY_HEADER_BYTES_MAX);
    for entry in &request.entries {
        put_entry(out, entry);
    }
}

/// Returns the total size in bytes of the command batches in an append-entries request.
pub fn payload_bytes(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    let bytes = request.entries.iter().map(|entry| match &entry.payload {
        Payload::Normal(packed) => packed.as_bytes().len(),
        Payload::Blank | Payload::Membership(_) => 0,
    });
    bytes.sum()
}

/// Reads an append-entries request.
///
/// # Errors
///
/// If the input is truncated, or has an invalid flag, entry kind, membership or command batch header. The
/// commands themselves are not decoded.
pub fn append(input: &mut Decoder) -> MessageResult<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: vote(input)?,
        prev_log_id: input.option(log_id)?,
        leader_commit: input.option(log_id)?,
        entries: (0..input.count()?).map(|_| entry(input)).collect::<MessageResult<_>>()?,
    })
}

/// Appends an append-entries response.
pub fn put_append_response(out: &mut Out, response: &AppendResult<TypeConfig>) {
    match response {
        Ok(matched) => {
            out.push(0);
            put_option(out, matched.as_ref(), put_log_id);
        }
        Err(AppendError::Conflict { log_id, hint }) => {
            out.push(1);
            put_log_id(out, log_id);
            put_option(out, hint.as_ref(), put_conflict_hint);
        }
        Err(AppendError::HigherVote(vote)) => {
            out.push(2);
            put_vote(out, vote);
        }
    }
}

/// Reads an append-entries response.
///
/// # Errors
///
/// If the input is truncated, or has an invalid flag or response kind. A rejection by the follower is the
/// inner error.
pub fn append_response(input: &mut Decoder) -> MessageResult<AppendResult<TypeConfig>> {
    Ok(match input.u8()? {
        0 => Ok(input.option(log_id)?),
        1 => Err(AppendError::Conflict { log_id: log_id(input)?, hint: input.option(conflict_hint)? }),
        2 => Err(AppendError::HigherVote(vote(input)?)),
        kind => return Err(DecodeError::Unknown { what: "append response", value: kind.into() }),
    })
}

fn put_conflict_hint(out: &mut Out, hint: &ConflictHint<TypeConfig>) {
    put_varint(out, hint.log_ids.len() as u64);
    for id in &hint.log_ids {
        put_log_id(out, id);
    }
}

fn conflict_hint(input: &mut Decoder) -> MessageResult<ConflictHint<TypeConfig>> {
    Ok(ConflictHint::new((0..input.count()?).map(|_| log_id(input)).collect::<MessageResult<_>>()?))
}

/// Appends a vote request.
pub fn put_vote_request(out: &mut Out, request: &VoteRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_option(out, request.last_log_id.as_ref(), put_log_id);
    put_option(out, request.leadership_transfer_from.as_ref(), put_vote);
}

/// Reads a vote request.
///
/// # Errors
///
/// If the input is truncated, or a flag is neither 0 nor 1.
pub fn vote_request(input: &mut Decoder) -> MessageResult<VoteRequest<TypeConfig>> {
    let mut request = VoteRequest::new(vote(input)?, input.option(log_id)?);
    request.leadership_transfer_from = input.option(vote)?;
    Ok(request)
}

/// Appends a vote response.
pub fn put_vote_response(out: &mut Out, response: &VoteResponse<TypeConfig>) {
    put_vote(out, &response.vote);
    out.push(u8::from(response.vote_granted));
    put_option(out, response.last_log_id.as_ref(), put_log_id);
}

/// Reads a vote response.
///
/// # Errors
///
/// If the input is truncated, or a flag is neither 0 nor 1.
pub fn vote_response(input: &mut Decoder) -> MessageResult<VoteResponse<TypeConfig>> {
    let vote = vote(input)?;
    let granted = input.bool()?;
    Ok(VoteResponse::new(vote, input.option(log_id)?, granted))
}
