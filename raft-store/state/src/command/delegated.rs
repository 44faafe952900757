//! `delegated`: commits a transaction on behalf of other nodes, and stores their results in the group.
//!
//! A node may forward a client's request, such as a script, to another node, which executes it and proposes
//! the commit. That commit may contain the requests of several nodes. If the proposing node fails, the
//! others do not know whether their requests took effect.
//!
//! Each forwarding node therefore tags its request with a proposal ID, as if it had proposed the request
//! itself. This command stores each result in the *session* of that node, which is where a group keeps
//! replies until their sender acknowledges them. The node can then [`Recover`](super::Recover) its own
//! result.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::time::GroupTime;
use serde::{Deserialize, Serialize};

use super::{
    Command, CommandCodec, Prepare, ProposalId, ProposalTag, Rejection, ReplicatedCommand, Reply, Txn,
    put_reply_list,
};
use crate::map::TtlMap;

/// Apply a commit, and if it succeeds, store each result as the [`Reply::Recovered`] of its proposal. The
/// reply is that of the commit.
///
/// Nothing is applied ([`Rejection::Missing`]) if the sender of one of the proposals has learned that it
/// was not applied, no longer waits for it, or has a full session. If the commit itself is rejected,
/// nothing is stored for the proposals, so the commit may be attempted again with the same tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegated {
    /// The proposal of each sender, and its result.
    pub results: Vec<(ProposalTag, DelegatedResult)>,
    /// The commit: a [`Txn`] or a [`Prepare`]. The results of a `Prepare` are stored only when its
    /// transaction commits.
    pub commit: Box<Command>,
}

/// What a group stores for the sender of a delegated proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegatedResult {
    /// A result that was known before the commit, such as a script's. The state machine does not interpret
    /// it.
    Given(Bytes),
    /// The encoded [`Replies`](super::Replies) to these commands of the commit.
    Replies(Range<usize>),
}

impl DelegatedResult {
    fn encode(&self, time_ms: GroupTime, replies: &[Reply]) -> Bytes {
        match self {
            Self::Given(result) => result.clone(),
            Self::Replies(commands) => {
                let mut encoded = Vec::new();
                put_reply_list(&mut encoded, time_ms, replies.get(commands.clone()).unwrap_or_default());
                encoded.into()
            }
        }
    }
}

impl TtlMap {
    /// Returns whether a [`Delegated`] commit would be rejected because the outcome of this proposal is
    /// already final, or because its sender's session is full.
    pub fn refuses_proposal(&self, id: ProposalId) -> bool {
        self.sessions.refuses(id)
    }
}

impl Command {
    /// Returns the commit of a [`Delegated`] command, and any other command unchanged.
    pub fn without_delegation(&self) -> &Self {
        match self {
            Self::Delegated(delegated) => &delegated.commit,
            other => other,
        }
    }
}

impl ReplicatedCommand for Delegated {
    const TAG: u8 = 76;
    const NAME: &str = "delegated";
    const KEYED: bool = false;

    fn bytes(&self) -> usize {
        let bytes = |result: &DelegatedResult| match result {
            DelegatedResult::Given(result) => result.len(),
            DelegatedResult::Replies(_) => 0,
        };
        self.results.iter().map(|(_, result)| bytes(result)).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let now_ms = map.time_ms();

        // If a prepared transaction already has a result for a proposal, that proposal's outcome is open
        // until the transaction finishes.
        if self.results.iter().any(|(tag, _)| map.txns.has_result_of(tag.id)) {
            return Err(Rejection::Locked);
        }
        if !self.results.iter().all(|(tag, _)| map.sessions.accepts(tag, now_ms)) {
            return Err(Rejection::Missing);
        }
        let reply = Command::apply(&self.commit, None, map);

        // A commit that succeeds replies with `Many`.
        if let Reply::Many(replies) = &reply {
            let results = self.results.iter().map(|(tag, result)| (tag.id, result.encode(now_ms, replies)));
            match &*self.commit {
                Command::Prepare(prepare) => map.txns.defer_results(prepare.id, results),
                _ => {
                    for (id, result) in results {
                        map.sessions.store_delegated(id, now_ms, result);
                    }
                }
            }
        }
        Ok(reply)
    }
}

impl CommandCodec for Delegated {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &self.results);
        Command::put(&self.commit, out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let results = input.value()?;
        let commit = match input.u8()? {
            Txn::TAG => Command::Txn(Txn::read(input)?),
            Prepare::TAG => Command::Prepare(Prepare::read(input)?),
            other => return Err(DecodeError::Unknown { what: "delegated command", value: other.into() }),
        };
        Ok(Self { results, commit: Box::new(commit) })
    }
}
