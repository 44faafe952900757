//! Executes transactions without writes on a linearizable snapshot of their keys, so that they need no log
//! entry. The snapshot also has the watched, compared and fenced keys, and the keys of both branches.
//!
//! The replies are those that the state machine would give. If the keys keep changing, or the replies or
//! their work exceed what one transaction may have, the transactions go through the log like any other.

use futures_util::future::BoxFuture;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_primitives::blocking;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{HEAVY_READ_BYTES, LOCK_VALUE_BYTES_MAX, WORK_BYTES_MAX};
use quorate_state::command::{
    Branch, Command, Condition, Content, Fence, Get, Guarded, LockValue, Rejection, Reply, ReplyShape, Txn,
};
use quorate_state::map::{Entry, ValuePart};
use quorate_state::reply_budget::ReplyBudget;
use tokio::time::timeout_at;

use super::Requests;
use crate::errors::nothing_written;
use crate::limits::READ_ATTEMPT_MAX;
use crate::{RangeReader, Read, ReadOk, RequestContext, WriteOk};

/// Returns whether the commands are transactions without writes, apart from reads between them.
#[inline]
pub(crate) fn are_read_only(commands: &[Command]) -> bool {
    // A plain write, also one with an idempotency key, takes only this first check.
    matches!(
        commands,
        [
            Command::Get(_)
                | Command::Txn(_)
                | Command::Branch(_)
                | Command::Guarded(Guarded { request: None, .. }),
            ..
        ]
    ) && commands.iter().all(|command| ReadOnlyTxn::of(command).is_some())
        && commands.iter().any(|command| !matches!(command, Command::Get(_)))
}

/// A command that only reads, in the form of a branch.
struct ReadOnlyTxn<'a> {
    shape: ReplyShape,
    fence: Option<&'a Fence>,
    conditions: &'a [(Key, Condition)],
    then: &'a [Command],
    otherwise: &'a [Command],
}

impl<'a> ReadOnlyTxn<'a> {
    /// Returns `None` if the command needs the log.
    fn of(command: &'a Command) -> Option<Self> {
        let of_list = |shape, conditions, then| Self { shape, fence: None, conditions, then, otherwise: &[] };
        let of_branch = |branch: &'a Branch, fence| Self {
            fence,
            otherwise: &branch.otherwise,
            ..of_list(ReplyShape::Branch, &branch.compared[..], &branch.then[..])
        };
        let txn = match command {
            Command::Get(_) => of_list(ReplyShape::Single, &[], std::slice::from_ref(command)),
            Command::Txn(Txn { watched, commands, dry_run_epoch: None, unlocks: None, .. }) => {
                of_list(ReplyShape::Txn, &watched[..], &commands[..])
            }
            Command::Branch(branch) => of_branch(branch, None),
            Command::Guarded(Guarded { request: None, fence, branch, .. }) => {
                of_branch(branch, fence.as_deref())
            }
            _ => return None,
        };

        let is_decidable = |(_, condition): &(Key, Condition)| match condition {
            Condition::None | Condition::Absent | Condition::Present | Condition::Version(_) => true,
            // It may be found false only after the snapshot, which is too late to choose another branch.
            Condition::AbsentSince(_) => txn.shape == ReplyShape::Txn,
            Condition::StringOrAbsent | Condition::CollectionOrAbsent(_) | Condition::TagsSince(_) => false,
        };
        let is_read_only =
            txn.then.iter().chain(txn.otherwise).all(|nested| matches!(nested, Command::Get(_)))
                && txn.conditions.iter().all(is_decidable)
                && txn.read_count() > 0;
        is_read_only.then_some(txn)
    }

    /// Returns the reads of the fence, the conditions and both branches, in this order.
    fn reads(&self) -> impl Iterator<Item = Read> {
        let fence = self.fence.map(|fence| (&fence.lock, ValuePart::UpTo(LOCK_VALUE_BYTES_MAX as u64)));
        let conditions = self.conditions.iter().map(|(key, _)| (key, ValuePart::Metadata));
        let gets = self.then.iter().chain(self.otherwise).filter_map(|nested| match nested {
            Command::Get(Get { key, part }) => Some((key, part.clone())),
            _ => None,
        });
        let all = fence.into_iter().chain(conditions).chain(gets);
        all.map(|(key, part)| Read::new(key.clone(), Consistency::Linearizable, part))
    }

    fn read_count(&self) -> usize {
        usize::from(self.fence.is_some()) + self.conditions.len() + self.then.len() + self.otherwise.len()
    }
}

impl Requests {
    /// Executes commands that [are read-only](are_read_only), all at one point in time. Returns `None` if
    /// they must go through the log. The future is boxed, which keeps it out of the future of every write.
    pub(crate) fn execute_read_only<'a>(
        &'a self,
        commands: &'a [Command],
        context: RequestContext<'a>,
    ) -> BoxFuture<'a, Option<Vec<Result<WriteOk>>>> {
        Box::pin(async move {
            let txns: Vec<_> = commands.iter().map(ReadOnlyTxn::of).collect::<Option<_>>()?;

            // Reads that never wait do not notice the deadline. Those that wait get the time to report why.
            let found =
                timeout_at(context.deadline + READ_ATTEMPT_MAX, self.read_keys_of(&txns, context)).await;
            let results = match found.unwrap_or_else(|_| Err(timed_out())) {
                Ok(found) => {
                    let mut found = found?.into_iter();
                    let mut results = Vec::with_capacity(txns.len());
                    for txn in &txns {
                        let own = found.by_ref().take(txn.read_count()).collect();
                        results.push(self.evaluate(txn, own, context).await.map_err(nothing_written));
                    }
                    results
                }
                // The commands of a pipeline fail individually, and the log limits each group separately.
                Err(error) if txns.len() > 1 || error.kind == ErrorKind::TooLarge => return None,
                Err(error) => vec![Err(nothing_written(error))],
            };

            self.operations.written(commands, &results);
            Some(results)
        })
    }

    /// Returns the complete results of all reads, or `None` if the transactions must go through the log.
    async fn read_keys_of(
        &self,
        txns: &[ReadOnlyTxn<'_>],
        context: RequestContext<'_>,
    ) -> Result<Option<Vec<ReadOk>>> {
        let reads: Vec<Read> = txns.iter().flat_map(ReadOnlyTxn::reads).collect();
        let Some(results) = self.read_snapshot(&reads, context).await else { return Ok(None) };

        // The entry of a range that another node keeps is set aside until its elements have arrived.
        let remote: Vec<(usize, RangeReader)> = (results.iter().enumerate())
            .filter_map(|(at, result)| Some((at, self.views.remote_range_reader(result)?)))
            .collect();
        let mut found = results.into_iter().collect::<Result<Vec<ReadOk>>>()?;
        let remote: Vec<_> =
            remote.into_iter().map(|(at, range)| (at, range, found[at].entry.take())).collect();

        let mut entries = found.iter().filter_map(|found| found.entry.as_ref());
        let is_heavy = entries.clone().map(Entry::work_bytes).sum::<usize>() > HEAVY_READ_BYTES;
        let has_deferred_calls = is_heavy && entries.any(|entry| entry.deferred().is_some());
        let complete = move || complete_all(&reads, found);
        let completed = if has_deferred_calls {
            blocking::compute_sliced(complete).await
        } else {
            blocking::compute_if(is_heavy, complete).await
        };
        let Some((mut found, mut budget)) = completed else { return Ok(None) };

        for (at, range, entry) in remote {
            let Some(value) = range.read_to_end(&mut budget).await? else { return Ok(None) };
            found[at].entry = entry.map(|entry| Entry { value, ..entry });
        }
        Ok(Some(found))
    }

    /// Returns the result of a transaction, given the results of its [reads](ReadOnlyTxn::reads).
    async fn evaluate(
        &self,
        txn: &ReadOnlyTxn<'_>,
        found: Vec<ReadOk>,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        // Each group has its own clock. As in a commit, all times are converted to that of the last group.
        let last = found.iter().map(|found| (found.group, found.time_ms)).max();
        let (group, time_ms) = last.expect("a read-only transaction has a key");
        let result = |reply| Ok(WriteOk::new(group, time_ms, reply));

        let (lock, rest) = found.split_at(usize::from(txn.fence.is_some()));
        if let Some((fence, lock)) = txn.fence.zip(lock.first())
            && let Err(rejection) = check_fence(fence, lock.entry.as_ref())
        {
            return result(Reply::Rejected(rejection));
        }

        let mismatch = self.find_mismatch(txn.conditions, rest, context).await?;
        let succeeded = mismatch.is_none();
        let then_at = lock.len() + txn.conditions.len();
        let (skipped, count) = if succeeded {
            (then_at, txn.then.len())
        } else {
            (then_at + txn.then.len(), txn.otherwise.len())
        };

        let reply_of = |found: ReadOk| match time_ms.ms_ahead_of(found.time_ms) {
            0 => Reply::Found(found.entry.map(Box::new)),
            by_ms => Reply::Found(found.entry.map(Box::new)).shifted(by_ms),
        };
        let replies = found.into_iter().skip(skipped).take(count).map(reply_of).collect();
        result(match mismatch {
            Some(rejection) if txn.shape == ReplyShape::Txn => Reply::Rejected(rejection),
            _ => txn.shape.reply(Reply::Branched { succeeded, replies }),
        })
    }

    /// Returns the rejection for a condition that is not met, given the reads of the conditions' keys.
    async fn find_mismatch(
        &self,
        conditions: &[(Key, Condition)],
        found: &[ReadOk],
        context: RequestContext<'_>,
    ) -> Result<Option<Rejection>> {
        let mut unproven = Vec::new();
        for ((key, condition), found) in conditions.iter().zip(found) {
            let current = found.entry.as_ref().map(|entry| entry.version);
            match (*condition, current) {
                (Condition::None, _) | (Condition::Absent, None) | (Condition::Present, Some(_)) => {}
                (Condition::Version(version), Some(current)) if version == current => {}
                (Condition::AbsentSince(since), None) => {
                    if !self.reader.was_absent_since(since, key, found) {
                        unproven.push((key.clone(), *condition));
                    }
                }
                _ => return Ok(Some(Rejection::VersionMismatch { current })),
            }
        }

        // A snapshot does not show whether an absent key has existed in between, so its group is queried.
        // Such a condition never becomes true again. If it holds now, it held in the snapshot, and
        // otherwise the transaction is rejected as of now.
        let is_met = unproven.is_empty() || self.reader.are_unchanged(&unproven, context).await?;
        Ok((!is_met).then_some(Rejection::VersionMismatch { current: None }))
    }
}

/// Executes the deferred reads, and returns the results with the budget that is left. Returns `None` if they
/// exceed the limits of a transaction on its work or its replies.
fn complete_all(reads: &[Read], mut found: Vec<ReadOk>) -> Option<(Vec<ReadOk>, ReplyBudget)> {
    let entries = reads.iter().zip(&found).filter_map(|(read, found)| Some((read, found.entry.as_ref()?)));
    let work = entries.map(|(read, entry)| entry.deferred_work_bytes(&read.part));
    if work.clone().sum::<usize>() > WORK_BYTES_MAX + 2 * work.max().unwrap_or(0) {
        return None;
    }

    let mut budget = ReplyBudget::default();
    for (read, found) in reads.iter().zip(&mut found) {
        if let Some(entry) = &mut found.entry {
            entry.complete_within(&read.part, &mut budget).ok()?;
        }
    }
    Some((found, budget))
}

fn check_fence(fence: &Fence, lock: Option<&Entry>) -> Result<(), Rejection> {
    let token = |lock: &Entry| match lock.content {
        Content::Collection(_) => Err(Rejection::WrongType),
        _ => LockValue::parse(&lock.value).map(|lock| lock.fence),
    };
    fence.check(lock.map(token).transpose()?)
}

fn timed_out() -> Error {
    let detail = "the reads of the transaction did not finish before the deadline; split it";
    Error::not_applied(ErrorKind::Timeout, detail)
}
