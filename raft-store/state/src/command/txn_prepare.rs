//! A participant's steps of two-phase commit: `prepare` and `finish`.

use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_u64, put_value};
use serde::{Deserialize, Serialize};

use super::{CommandCodec, CommandKind, Rejection, Reply, Txn};
use crate::map::TtlMap;

/// The random ID of a cross-group transaction. Each attempt gets a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TxnId(pub u128);

/// Appends an id in the fixed-width layout of snapshots.
pub(crate) fn put_txn_id(out: &mut Vec<u8>, TxnId(id): TxnId) {
    put_u64(out, (id >> u64::BITS) as u64);
    put_u64(out, id as u64);
}

pub(crate) fn txn_id(input: &mut Decoder) -> Result<TxnId, DecodeError> {
    Ok(TxnId(u128::from(input.u64()?) << u64::BITS | u128::from(input.u64()?)))
}

/// Dry-run commands and lock their keys until the transaction is decided. The reply is what the commands
/// return if the transaction commits. If [`Txn`] rejects them, no key is locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The transaction ID.
    pub id: TxnId,
    /// The coordinator group, which records the commit decision.
    pub coordinator: GroupId,
    /// Whether the groups are prepared one at a time, in ascending order. Only then may a leader make the
    /// command wait for locked keys, because the fixed order prevents deadlock.
    pub in_order: bool,
    /// Whether the commands are independent commands of pipelines, which have a reply budget each. If in total they
    /// exceed the budget of a log entry, the step is rejected with [`Rejection::OverBudget`], and the sender splits them.
    pub is_pipeline: bool,
    /// The commands on this group's keys.
    pub txn: Txn,
}

impl CommandKind for Prepare {
    const TAG: u8 = 19;
    const NAME: &str = "prepare";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Run on a scratch copy of the keys, so that nothing is visible before the commit. The locks keep the
        // result valid until then.
        let mut scratch = map.scratch_copy(&self.txn.all_keys().collect());
        scratch.events().enable(map.events().is_enabled());
        let reply = if self.is_pipeline {
            self.txn.apply_pipeline(&mut scratch)
        } else {
            self.txn.apply(&mut scratch)
        };
        map.budget = scratch.budget.clone();
        let reply = reply?;
        map.txns.prepare(
            self.id,
            self.coordinator,
            &self.txn,
            &scratch.keyspace,
            &mut map.keyspace,
            &map.invalidations,
        )?;
        map.staged.mark_prepared(self.id, &self.txn);
        map.txns.defer_events(self.id, scratch.events().take());
        Ok(reply)
    }
}

impl CommandCodec for Prepare {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, self.coordinator, self.in_order, self.is_pipeline));
        self.txn.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, coordinator, in_order, is_pipeline) = input.value()?;
        Ok(Self { id, coordinator, in_order, is_pipeline, txn: Txn::read(input)? })
    }
}

/// Commit or abort a prepared transaction, and unlock its keys. An unknown ID is a no-op, so the command is
/// safe to retry. Aborting the ID of a [staged value](super::Stage) drops that value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// The transaction ID.
    pub id: TxnId,
    /// Whether to commit (`true`) or abort.
    pub commits: bool,
}

impl CommandKind for Finish {
    const TAG: u8 = 20;
    const NAME: &str = "finish";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.finish_txn(self.id, self.commits);
        Ok(Reply::Done)
    }
}
