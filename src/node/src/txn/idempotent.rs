//! Commits the idempotency record of a cross-group transaction atomically with its writes
//! (`docs/design/retries.md#idempotent-writes`). The record stores the result, for every later *copy* of the
//! request with the same idempotency key.
//!
//! The record must contain the replies of all groups. Its group is therefore prepared last, and adds its
//! own replies to those of the others. If another copy of the request has stored a record meanwhile, that
//! prepare is rejected, and the whole attempt aborts.

use std::collections::BTreeMap;

use quorate_primitives::GroupId;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Rejection, Replies, Reply, StoreResult, Txn, TxnId};

use super::Coordinator;
use super::prepares::{Locking, Prepares};
use super::shares::{Failure, GroupShare, Shares, merge_replies};
use crate::errors::missing_reply;
use crate::{RequestContext, WriteOk};

/// A transaction, and the record that commits with it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdempotentTxn<'a> {
    /// A transaction of which each command has its keys in one group.
    pub(super) txn: &'a Txn,
    /// The command that stores the record.
    pub(super) store: &'a StoreResult,
    /// Whether the replies to the commands must be added to the result in `store`. Otherwise that is
    /// complete, because it is a refusal or comes from a dry run (an execution on a scratch copy of the
    /// keys).
    pub(super) needs_replies: bool,
}

impl Coordinator {
    /// Makes one attempt to commit. Its reply is [`Reply::Stored`], or the replies to the commands if the
    /// result is too large for a record.
    pub(super) async fn try_idempotent(
        &self,
        id: TxnId,
        work: IdempotentTxn<'_>,
        locking: Locking,
        context: RequestContext<'_>,
    ) -> Result<WriteOk, Failure> {
        let record_group = self.router.group_of(work.store.request.record_key.slot())?;

        // A *share* is the part of the transaction that concerns one group. The record's group always has
        // one.
        let mut shares = self.shares(work.txn)?;
        shares.entry(record_group).or_default();
        let last_share =
            |prepared: &BTreeMap<GroupId, Replies>| work.last_share(&shares, record_group, prepared);

        let mut responses = if shares.len() == 1 {
            let share = last_share(&BTreeMap::new());
            let written = self.commit_in_group(record_group, &share, locking.latch, context).await?;
            let Reply::Many(replies) = written.reply else { return Ok(written) };
            BTreeMap::from([(record_group, Replies { time_ms: written.time_ms, replies })])
        } else {
            let prepares = Prepares::begin(self, id, &shares, locking, context).await?;
            prepares.commit_with_last(&shares, record_group, last_share).await?
        };

        let last = responses.get_mut(&record_group).ok_or_else(|| missing_reply(record_group))?;
        match last.replies.pop() {
            Some(reply @ Reply::Stored(_)) => Ok(WriteOk::new(record_group, last.time_ms, reply)),
            _ => Ok(merge_replies(responses, &shares)?),
        }
    }
}

impl IdempotentTxn<'_> {
    /// Returns the part of the transaction that the record's group prepares, given the replies of the other
    /// groups.
    fn last_share(
        &self,
        shares: &Shares,
        group: GroupId,
        prepared: &BTreeMap<GroupId, Replies>,
    ) -> GroupShare {
        let mut share = shares.get(&group).cloned().unwrap_or_default();
        let mut store = self.store.clone();

        if self.needs_replies
            && let Reply::Branched { replies, .. } = &mut *store.result
        {
            // Each group has its own clock, so all times are converted to that of one group.
            store.time_ms = prepared.values().next().map(|response| response.time_ms);
            let mut by_index = BTreeMap::new();
            for (other, response) in prepared {
                let by_ms = store.time_ms.unwrap_or(GroupTime::ZERO).ms_ahead_of(response.time_ms);
                for (&index, reply) in shares[other].indexes.iter().zip(&response.replies) {
                    by_index.insert(index, reply.clone().shifted(by_ms));
                }
            }
            *replies = by_index.into_values().collect();

            // The record's group inserts its own replies at these positions.
            store.positions.clone_from(&share.indexes);
        }

        // A result that the group would not store need not be sent to it.
        if let Some(refusal) = store.request.refusal_of_size(store.result.data_bytes()) {
            let is_refused = self.txn.required.stored_result;
            *store.result = Reply::Rejected(if is_refused { refusal } else { Rejection::ResultNotStored });
        }

        // The group may have no other command of the transaction, and thus no share yet.
        share.required = self.txn.required;
        share.commands.push(Command::StoreResult(store));
        share
    }
}
