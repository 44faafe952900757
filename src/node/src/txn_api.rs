//! The part of the node API with which a protocol adapter runs transactions of its own, such as scripts.
//!
//! These transactions are *optimistic*: they read without locks, and commit on the condition that the keys
//! are unchanged. After a conflict they *latch* the keys, which makes other writes to them wait. A
//! transaction that another node has forwarded commits with a *delegation*, which stores its result for
//! that node in case the response is lost.

use quorate_api::error::Result;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, mutant};
use quorate_state::command::{Command, Txn};
use tokio::time::Instant;

use crate::deadline::Deadline;
use crate::routing::should_reroute;
use crate::txn::{CommitOptions, Work};
use crate::{
    DelegatedProposal, Delegation, Latches, Node, OptimisticTxn, Read, ReadOk, RequestContext, Requesters,
    WriteOk,
};

impl Node {
    /// Begins an optimistic transaction, whose attempts end with [`Self::commit`].
    pub fn begin_optimistic<'a>(
        &'a self,
        deadline: Deadline,
        requesters: &'a Requesters,
    ) -> OptimisticTxn<'a> {
        OptimisticTxn::new(&self.inner.requests.coordinator, deadline, requesters)
    }

    /// Executes reads that may be arbitrarily stale, because a commit validates them. They send no message
    /// if this node has replicas of the keys and the values are small. A `local` read would also query the
    /// leader for a read index, to keep the staleness low.
    pub async fn read_optimistically(
        &self,
        reads: Vec<Read>,
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        let Some(found) = self.inner.requests.reader.read_own_replicas(&reads, context.requesters).await
        else {
            return self.read_many(reads, context).await;
        };
        match self.admit_reads(&reads) {
            Ok(()) => self.count_reads(&reads, found),
            Err(error) => vec![Err(error); reads.len()],
        }
    }

    /// Latches keys, so that they stay unchanged between a read and [`Self::commit`]. The caller must hold no
    /// other latches.
    ///
    /// # Errors
    /// `timeout` if others keep the keys latched until the deadline, `queue-full` if too many are waiting, or
    /// `no-leader`, `moving` or `not-ready` if a group is unavailable. The latches that were already acquired
    /// are released.
    pub async fn latch(&self, keys: &[Key], deadline: Instant) -> Result<Latches> {
        self.inner.requests.coordinator.latch(keys, deadline).await
    }

    /// Commits a transaction, and releases its latches.
    ///
    /// With latches, the commit does not wait for keys that others have latched or locked, because that
    /// could deadlock. With a delegation, it makes only one attempt. In both cases a conflict is reported
    /// as `Rejection::Locked`, and the caller should latch the keys and try again. If a delegated commit is
    /// rejected with `Rejection::Missing` or `Rejection::NotOwner`, each node that has delegated must
    /// execute its own request.
    ///
    /// # Errors
    /// As for [`Self::write`]. After an unknown outcome, the transaction is applied either completely or
    /// not at all.
    pub async fn commit(
        &self,
        mut txn: Txn,
        latches: Option<Latches>,
        delegation: Option<Delegation>,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        let requests = &self.inner.requests;
        let is_delegated = delegation.is_some();
        if mutant!(TrustLatches) && latches.is_some() && !is_delegated {
            txn.watched.clear();
        }
        if is_delegated || latches.is_some() && requests.coordinator.is_divisible(&txn) {
            let namespace = txn.commands.iter().find_map(Command::key).map(Key::namespace);
            requests.writer.admission.check_rate_limits(namespace.into_iter())?;
            let options = CommitOptions { latch: latches.as_ref().map(|latches| latches.id), delegation };
            let result = requests.coordinator.commit(Work::Txn(&txn), options, context).await;
            if is_delegated || !result.as_ref().is_err_and(|error| should_reroute(error, context.deadline)) {
                requests.operations.written(&[Command::Txn(txn)], std::slice::from_ref(&result));
                return result;
            }
        }

        // Otherwise the transaction takes the ordinary write path, which would wait for these latches.
        drop(latches);
        self.write(Command::Txn(txn), context).await
    }

    /// Begins a proposal in a group, for another node to commit. This reserves the id under which the group
    /// stores the result of a delegation.
    pub fn delegate(&self, group: GroupId) -> DelegatedProposal<'_> {
        self.inner.requests.coordinator.delegate(group)
    }
}
