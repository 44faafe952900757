//! Proposal ids, and `recover`, which finds out whether a proposal was applied.
//!
//! A *proposal* is one attempt of a node to execute some commands in a group. The node, called the
//! *sender*, tags the commands with a proposal id. The group keeps their replies until the sender
//! acknowledges them in the tag of a later proposal. A sender that loses a reply, for example in a leader
//! change, can therefore request it with `recover` instead of executing the commands twice.

use std::ops::Range;

use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value, put_varint};
use quorate_primitives::{NodeId, mutant};
use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply};
use crate::map::TtlMap;

/// The process that has sent a proposal. A node that restarts is a new sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender {
    /// The node that accepted the commands from a client.
    pub node: NodeId,
    /// A random number that the node chooses when it starts.
    pub incarnation: u64,
}

/// Identifies one attempt to execute commands in a group. At most one log entry contains it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalId {
    /// The process that waits for the replies.
    pub sender: Sender,
    /// Counts the sender's proposals to this group.
    pub sequence: u64,
}

/// The id of a proposal, and the earlier proposals whose replies its sender no longer needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalTag {
    /// The id of the proposal.
    pub id: ProposalId,
    /// Acknowledges all lower sequence numbers. It is at most the proposal's own.
    pub acknowledged_below: u64,
    /// Acknowledges single proposals from `acknowledged_below` on. They have finished while an earlier one
    /// is still waiting, for example for a lock.
    pub acknowledged: Vec<u64>,
}

/// A tag, and the commands of a batch that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaggedProposal {
    /// The tag that the sender gave the commands.
    pub tag: ProposalTag,
    /// The positions of the commands in their batch. There is at least one.
    pub commands: Range<usize>,
    /// A proposal may combine several independent requests. These are the positions at which the second and
    /// each later request begin, counted from the proposal's first command, in ascending order.
    pub request_starts: Vec<u32>,
}

impl TaggedProposal {
    /// Returns the proposal of a single request.
    pub fn new(tag: ProposalTag, commands: Range<usize>) -> Self {
        Self { tag, commands, request_starts: Vec::new() }
    }

    /// Returns the position after the request that contains the command at `position`.
    pub(crate) fn request_end(&self, position: usize) -> usize {
        let Range { start, end } = self.commands;
        let next = self.request_starts.partition_point(|&offset| start + offset as usize <= position);
        self.request_starts.get(next).map_or(end, |&offset| end.min(start + offset as usize))
    }
}

/// A flag of an encoded proposal: its sender differs from that of the previous proposal, and is encoded
/// after the flags.
const HAS_SENDER: u8 = 1;
/// A flag of an encoded proposal: it ends with the starts of its requests.
const HAS_REQUESTS: u8 = 2;

/// Appends the proposals of a batch, which must be in the order of their commands. A repeated sender is
/// omitted and numbers are stored as differences.
pub(super) fn put_proposals(out: &mut Vec<u8>, proposals: &[TaggedProposal]) {
    put_varint(out, proposals.len() as u64);

    let mut last_sender = None;
    let mut end = 0;
    for TaggedProposal { tag, commands, request_starts } in proposals {
        let ProposalId { sender, sequence } = tag.id;
        let is_new_sender = last_sender.replace(sender) != Some(sender);
        let is_joined = !request_starts.is_empty();
        out.push((u8::from(is_new_sender) * HAS_SENDER) | (u8::from(is_joined) * HAS_REQUESTS));
        if is_new_sender {
            put_varint(out, sender.node);
            put_u64(out, sender.incarnation);
        }

        put_varint(out, sequence);
        put_varint(out, sequence.saturating_sub(tag.acknowledged_below));
        put_varint(out, tag.acknowledged.len() as u64);
        for &acknowledged in &tag.acknowledged {
            put_varint(out, acknowledged);
        }

        put_varint(out, (commands.start - end) as u64);
        put_varint(out, commands.len() as u64);
        if is_joined {
            put_value(out, request_starts);
        }
        end = commands.end;
    }
}

/// Reads what [`put_proposals`] wrote for a batch of `command_count` commands.
pub(super) fn proposals(
    input: &mut Decoder,
    command_count: usize,
) -> Result<Vec<TaggedProposal>, DecodeError> {
    let invalid = || DecodeError::Invalid("proposal tag");
    let advance = |position: usize, by: u64| {
        let moved = usize::try_from(by).ok().and_then(|by| position.checked_add(by));
        moved.filter(|&moved| moved <= command_count).ok_or_else(invalid)
    };

    let count = input.count()?;
    let mut proposals = Vec::with_capacity(count.min(command_count));
    let mut sender = None;
    let mut end = 0;
    for _ in 0..count {
        let flags = input.u8()?;
        if flags & !(HAS_SENDER | HAS_REQUESTS) != 0 {
            return Err(invalid());
        }
        if flags & HAS_SENDER != 0 {
            sender = Some(Sender { node: input.varint()?, incarnation: input.u64()? });
        }

        let id = ProposalId { sender: sender.ok_or_else(invalid)?, sequence: input.varint()? };
        let acknowledged_below = id.sequence.checked_sub(input.varint()?).ok_or_else(invalid)?;
        let acknowledged = (0..input.count()?).map(|_| input.varint()).collect::<Result<_, _>>()?;

        let start = advance(end, input.varint()?)?;
        end = advance(start, input.varint()?)?;
        if start == end {
            return Err(invalid());
        }

        let tag = ProposalTag { id, acknowledged_below, acknowledged };
        let request_starts = if flags & HAS_REQUESTS == 0 { Vec::new() } else { input.value()? };
        proposals.push(TaggedProposal { tag, commands: start..end, request_starts });
    }

    Ok(proposals)
}

/// Settle the outcome of a proposal whose reply was lost.
///
/// - [`Reply::Recovered`]: the proposal was applied, with these replies.
/// - `Reply::Decided(false)`: it was not applied, and from now on it never will be.
/// - [`Rejection::Locked`]: it is in the same log entry as this command, or in a transaction that has not
///   finished. Query again.
/// - [`Rejection::Missing`]: its record has expired, so the outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// The proposal whose outcome is unknown.
    pub id: ProposalId,
}

impl ReplicatedCommand for Recover {
    const TAG: u8 = 75;
    const NAME: &str = "recover";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let now_ms = map.time_ms();
        mutant!(RecoverIgnoresPrepared => return map.sessions.recover(self.id, now_ms));
        if map.txns.has_result_of(self.id) {
            return Err(Rejection::Locked);
        }
        map.sessions.recover(self.id, now_ms)
    }
}
