//! Delegated commits, which make forwarded scripts exactly-once (`docs/decisions/exactly-once.md`).
//!
//! The client's node begins a proposal and sends its tag with the script. The node that runs the script commits the
//! replies and the writes atomically. If no response arrives, the client's node recovers the replies or fences the commit.

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_group::{Batch, LatchId};
use quorate_state::command::{Command, Delegated, ProposalTag, Rejection, Replies, Reply, Txn};
use tokio::time::Instant;

use super::{Attempt, GroupReplies, Locking};
use crate::routing::Requests;
use crate::routing::proposal::PendingProposal;
use crate::{Latches, Node, WriteOk};

/// A proposal of this node that another node may commit. The group keeps its result until this is dropped.
#[derive(Debug)]
pub struct DelegatedProposal<'a> {
    node: &'a Node,
    group: GroupId,
    pending: PendingProposal<'a>,
}

/// The results that a commit stores for other nodes.
#[derive(Debug)]
pub struct Delegation {
    /// The group in which those nodes began their proposals.
    pub group: GroupId,
    /// The tag of each proposal, and the result that [`DelegatedProposal::recover`] returns.
    pub results: Vec<(ProposalTag, Bytes)>,
}

impl DelegatedProposal<'_> {
    /// Returns the tag for the other node's [`Delegation`].
    pub fn tag(&self) -> ProposalTag {
        self.pending.tag()
    }

    /// Returns the result that the other node committed, or `None` if it has not committed and now never will.
    ///
    /// # Errors
    /// With an unknown outcome, if the group does not respond before the deadline.
    pub async fn recover(&self, deadline: Instant) -> Result<Option<Bytes>> {
        let recovered = self.node.inner.requests.recover(self.group, self.pending.id(), deadline).await?;
        let Some(Replies { mut replies, .. }) = recovered else { return Ok(None) };
        match replies.pop() {
            Some(Reply::Recovered(result)) => Ok(Some(result)),
            _ => Err(Error::unknown(
                ErrorKind::Internal,
                "internal error: a delegated commit stored no result",
            )),
        }
    }
}

impl Node {
    /// Begins a proposal in a group, for another node to commit.
    pub fn delegate(&self, group: GroupId) -> DelegatedProposal<'_> {
        DelegatedProposal { node: self, group, pending: self.inner.requests.proposals.begin(group) }
    }

    /// Makes one attempt to commit a transaction on behalf of other nodes, and releases the latches. After
    /// `Rejection::Locked` the caller should latch the keys and try again. After `Rejection::Missing` or
    /// `Rejection::NotOwner`, each node must execute its own part.
    pub async fn commit_delegated(
        &self,
        txn: Txn,
        delegation: Delegation,
        latches: Option<Latches>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let requests = &self.inner.requests;
        let namespace = txn.commands.iter().find_map(Command::key).map(Key::namespace);
        requests.check_rate_limits(namespace.into_iter())?;
        let latch = latches.as_ref().map(|latches| latches.id);
        let result = requests.commit_delegated(&txn, delegation, latch, deadline).await;
        requests.operations.written(&[Command::Txn(txn)], std::slice::from_ref(&result));
        result
    }
}

impl Requests {
    async fn commit_delegated(
        &self,
        txn: &Txn,
        Delegation { group, results }: Delegation,
        latch: Option<LatchId>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let mut shares = self.shares(txn)?;
        let own = shares.remove(&group).unwrap_or_default();
        if shares.is_empty() {
            let command =
                Command::Delegated(Delegated { results, commit: Box::new(Command::Txn(own.txn())) });
            let modes = self.metadata().and_then(|metadata| {
                command.keys().map(|key| metadata.replication_of(key.namespace())).min()
            });
            let replication = modes.unwrap_or_default().min(ReplicationMode::SemiSync);
            let batch = Batch::new(&[command]).with_latch(latch).with_replication(replication);
            let Replies { time_ms, mut replies } = self.write_group(group, batch, deadline).await?;
            return Ok(WriteOk { group, time_ms, reply: replies.pop().unwrap_or(Reply::Done) });
        }
        // The senders' group must decide, so that it stores the results at the commit point. It need not be the highest
        // group, so waiting for a lock could deadlock.
        let locking = Locking { in_order: false, latch, pipeline: None };
        let decider = (group, |_: &GroupReplies| Ok(own));
        let rejection = match self.attempt(shares, decider, results, locking, &mut None, deadline).await {
            Attempt::Finished(result) => return result,
            Attempt::Retry => Rejection::Locked,
            Attempt::Moving(_) => Rejection::NotOwner,
        };
        Ok(WriteOk { group, time_ms: 0, reply: Reply::Rejected(rejection) })
    }
}
