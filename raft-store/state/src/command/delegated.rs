//! `delegated`: commits a transaction on behalf of other nodes, and stores its results in their sessions.
//!
//! A node that forwards a script does not propose the commit, and the commit may contain the scripts of several nodes.
//! This command lets each of them [`Recover`](super::Recover) its own replies if the proposing node fails.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_value, put_varint};

use super::{Command, CommandCodec, CommandKind, Prepare, ProposalTag, Rejection, Reply, Txn};
use crate::map::TtlMap;

/// Apply a commit, and if it succeeds, store each result as the [`Reply::Recovered`] of its proposal. The reply is that of
/// the commit.
///
/// Nothing is applied if a proposal is fenced or obsolete, or if its sender's session is full ([`Rejection::Missing`]).
/// A rejected commit leaves the proposals open, so it may be attempted again with the same tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegated {
    /// The proposal of each sender, and its result. The state machine does not interpret the results.
    pub results: Vec<(ProposalTag, Bytes)>,
    /// A [`Txn`], or a [`Prepare`], whose results are stored when it finishes with a commit.
    pub commit: Box<Command>,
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

impl CommandKind for Delegated {
    const TAG: u8 = 76;
    const NAME: &str = "delegated";
    const KEYED: bool = false;

    fn bytes(&self) -> usize {
        self.results.iter().map(|(_, result)| result.len()).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let now_ms = map.time_ms();
        if self.results.iter().any(|(tag, _)| map.txns.has_result_of(tag.id)) {
            return Err(Rejection::Locked);
        }
        if !self.results.iter().all(|(tag, _)| map.sessions.accepts(tag, now_ms)) {
            return Err(Rejection::Missing);
        }
        let reply = Command::apply(&self.commit, None, map);
        if matches!(reply, Reply::Many(_)) {
            let results = self.results.iter().map(|(tag, result)| (tag.id, result));
            match &*self.commit {
                Command::Prepare(prepare) => map.txns.defer_results(prepare.id, results),
                _ => {
                    results.for_each(|(id, result)| map.sessions.store_delegated(id, now_ms, result.clone()))
                }
            }
        }
        Ok(reply)
    }
}

impl CommandCodec for Delegated {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.results.len() as u64);
        for (tag, result) in &self.results {
            put_value(out, tag);
            put_bytes(out, result);
        }
        Command::put(&self.commit, out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let mut results = Vec::new();
        for _ in 0..input.count()? {
            results.push((input.value()?, input.bytes()?));
        }
        let commit = match input.u8()? {
            Txn::TAG => Command::Txn(Txn::read(input)?),
            Prepare::TAG => Command::Prepare(Prepare::read(input)?),
            other => return Err(DecodeError::Unknown { what: "delegated command", value: other.into() }),
        };
        Ok(Self { results, commit: Box::new(commit) })
    }
}
