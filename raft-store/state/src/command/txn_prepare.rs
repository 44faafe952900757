//! The commands of a cross-group commit that lock and unlock keys: `prepare` and `finish`.
//!
//! The coordinating node sends a `prepare` to each *participant*, which is a group that owns some of the
//! keys. The group computes the results of its commands, keeps the new values as invisible *write intents*,
//! and locks the keys. The transaction has committed once all participants have prepared. `finish` then
//! applies the write intents, or drops them after an abort, and unlocks the keys.

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value};
use quorate_primitives::limits::ENTRY_BUDGET_BYTES;
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;
use serde::{Deserialize, Serialize};

use super::guarded::AdmittedResult;
use super::{CommandCodec, Forget, Rejection, ReplicatedCommand, Reply, Txn};
use crate::map::{Intents, TtlMap};
use crate::reply_budget::ReplyBudget;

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

/// Compute the results of commands, and lock their keys. The transaction has committed once all its
/// participants have applied this command. The reply contains the results that the commands have if the
/// transaction commits. If the reply is a rejection, no key is locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The transaction ID.
    pub id: TxnId,
    /// All groups that must prepare, including this one. Without any, the transaction is only a lock, and
    /// never commits.
    pub participants: Vec<GroupId>,
    /// This group's time, read before any participant was prepared. An earlier time is safe.
    ///
    /// The command is rejected with [`Rejection::Aborted`] if this time is too far in the past. The group
    /// may have recorded an abort of the transaction, and that record may have expired since.
    pub start_ms: GroupTime,
    /// Whether the commands are independent commands from pipelines, each of which has a reply budget (a
    /// limit on the bytes that it returns) of its own. If in total they exceed the budget of a log entry,
    /// the prepare is rejected with [`Rejection::OverBudget`], and the sender splits the commands.
    pub is_pipeline: bool,
    /// The commands on this group's keys.
    pub txn: Txn,
}

impl Prepare {
    /// Creates a prepare without participants, which only locks keys. No group queries its outcome, so it
    /// needs no start time and is never rejected as too old.
    pub fn lock(id: TxnId, txn: Txn) -> Self {
        Self { id, participants: Vec::new(), start_ms: GroupTime::MAX, is_pipeline: false, txn }
    }

    /// Runs the commands as one transaction, in which they share one reply budget.
    fn run_together(
        &self,
        record: Option<AdmittedResult<'_>>,
        intents: &mut Intents<'_>,
        map: &mut TtlMap,
    ) -> Result<Reply, Rejection> {
        let (commands, _) = self.txn.split_result();
        let mut replies: Vec<Reply> = commands.iter().map(|command| intents.run(command, map)).collect();

        // A transaction has committed once all groups have prepared, so this is the last chance to refuse it.
        self.txn.check_replies(&replies, record.as_ref(), map)?;

        // If the transaction has `Notify` commands, their keyspace events replace those of its other
        // commands on the same keys.
        intents.scratch.events().replace_with_carried(0, commands);

        // A request with an idempotency key ends with a command that stores its result for retries. That
        // result includes the replies above.
        if let Some(record) = record {
            replies.push(record.store(&replies, map, Some(&mut intents.scratch)));
        }
        Ok(Reply::Many(replies))
    }

    /// Runs each command with a budget of its own, so that none fails because of another. Stops with
    /// [`Rejection::OverBudget`] once they have used up the budget of a log entry.
    fn run_separately(&self, intents: &mut Intents<'_>, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let mut replies = Vec::with_capacity(self.txn.commands.len());
        let mut charged_bytes = 0;
        let mut work_bytes = 0;
        for command in &self.txn.commands {
            map.budget = ReplyBudget::default();
            replies.push(intents.run(command, map));
            charged_bytes += map.budget.used_bytes();
            work_bytes += map.budget.work_bytes();
            if charged_bytes > ENTRY_BUDGET_BYTES {
                break;
            }
        }
        // The replicas have done the work even if the prepare is now rejected, so it still counts towards
        // the log entry's budget.
        map.budget = ReplyBudget::default();
        map.budget.record_work(work_bytes);
        map.budget.charge_growth(charged_bytes.min(ENTRY_BUDGET_BYTES))?;
        if charged_bytes > ENTRY_BUDGET_BYTES { Err(Rejection::OverBudget) } else { Ok(Reply::Many(replies)) }
    }
}

impl ReplicatedCommand for Prepare {
    const TAG: u8 = 19;
    const NAME: &str = "prepare";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let can_commit = map.txns.check_can_commit(self.id, self.start_ms, map.time_ms());

        // A seeded bug, which is active only in tests that must detect it.
        mutant!(AcceptLatePrepare => let can_commit = Ok(()));
        can_commit?;
        // A participant may have no keys in the transaction, so the check of the keys below is not enough.
        // A group without slots may be about to be removed, and could then not be queried for the outcome.
        if map.owned().1.is_empty() {
            return Err(Rejection::NotOwner);
        }
        let record = self.txn.check(map)?;
        let mut intents = Intents::new(&self.txn, map);
        let reply = if self.is_pipeline {
            self.run_separately(&mut intents, map)?
        } else {
            self.run_together(record, &mut intents, map)?
        };
        map.prepare_txn(self, intents)?;
        Ok(reply)
    }
}

impl CommandCodec for Prepare {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, &self.participants, self.start_ms, self.is_pipeline));
        self.txn.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, participants, start_ms, is_pipeline) = input.value()?;
        Ok(Self { id, participants, start_ms, is_pipeline, txn: Txn::read(input)? })
    }
}

/// Commit or abort a prepared transaction, and unlock its keys. A commit leaves a record until [`Forget`]. An
/// unknown ID is a no-op, so the command is safe to retry. Aborting the ID of a [staged value](super::Stage)
/// drops that value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// The transaction ID.
    pub id: TxnId,
    /// Whether to commit (`true`) or abort.
    pub commits: bool,
}

/// Returns whether these encoded commands begin with a [`Finish`] or a [`Forget`]. Checking the first
/// command is enough, because senders never batch those two kinds with other commands.
#[inline]
pub fn is_cleanup(commands: &Bytes) -> bool {
    matches!(commands.first(), Some(&(Finish::TAG | Forget::TAG)))
}

impl ReplicatedCommand for Finish {
    const TAG: u8 = 20;
    const NAME: &str = "finish";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.finish_txn(self.id, self.commits);
        Ok(Reply::Done)
    }
}
