//! Executes the commands of a pipeline in program order (`docs/decisions/pipeline-order.md`).
//!
//! The pipeline is divided into segments, and each begins after the previous one has taken effect. A segment is one
//! proposal if its keys are in one group, and otherwise one cross-group transaction.

use std::collections::BTreeMap;
use std::convert::identity;
use std::ops::Range;
use std::slice;

use futures_util::future::join_all;
use quorate_base::key::Key;
use quorate_base::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX};
use quorate_base::{GroupId, mutant};
use quorate_common::client_memory::current_client_buffer;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_state::command::{Access, Command, Growth, Reply};
use quorate_util::outcome::Outcome;
use tokio::time::Instant;

use super::Requests;
use super::write::{WriteResults, after_unknown_outcome, group_of_command};
use crate::deadline::after_progress;
use crate::limits::{PIPELINE_TIME_SLICE, PIPELINE_UNORDERED_TXNS_MAX, WRITE_BATCH_REPLY_BYTES_MAX};
use crate::metadata::ClusterMetadata;
use crate::routing::should_reroute;
use crate::{Completed, Few, Order, Stop, WriteOk};

/// Consecutive pending commands that take effect in one step.
#[derive(Debug, Default)]
struct Segment {
    indexes: Few<usize>,
    /// The groups of the keys, sorted. Empty for a single command that spans groups and must commit separately.
    groups: Few<GroupId>,
    /// The estimated size of the commands.
    bytes: usize,
}

impl Requests {
    /// See [`crate::Node::write_pipeline`].
    pub(crate) async fn write_pipeline(
        &self,
        writes: &[Command],
        (order, weakest): (Order, ReplicationMode),
        deadline: Instant,
    ) -> Completed<WriteOk> {
        // A single command has no order to relax, and may still share a transaction with other clients.
        let is_single = writes.len() == 1;
        let is_unordered = order == Order::PerGroup || !is_single && self.may_reorder(writes);
        let mut results = if is_unordered || mutant!(ReorderPipeline) {
            self.write_many(writes, weakest, deadline).await
        } else if !is_single && let Some(shares) = self.independent_shares(writes) {
            let results = Box::pin(self.write_shares(writes, shares, deadline)).await;
            return Completed { results, stop: None };
        } else {
            // A group holds back the commands after a retried one only within a proposal, which `async` writes lack.
            let weakest = if is_single { weakest } else { weakest.min(ReplicationMode::SemiSync) };
            self.write_segments(writes, weakest, deadline).await
        };
        if !is_single && let Some(refused) = first_refused_for_others(writes, &results) {
            results.truncate(refused);
            return Completed { results, stop: Some(Stop::OutOfSpace) };
        }
        Completed::prefix(results, writes.len())
    }

    /// Executes one segment after the other, until the replies or the time reach their limit.
    async fn write_segments(
        &self,
        writes: &[Command],
        weakest: ReplicationMode,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let started_at = Instant::now();
        let mut results: WriteResults = writes.iter().map(|_| None).collect();
        let mut first = 0;
        let mut reply_bytes = 0;
        let mut commands_max = BATCH_COMMANDS_MAX;
        while first < writes.len() {
            let pending = (first..writes.len()).filter(|&index| results[index].is_none());
            let segment = self
                .router
                .with_metadata(|metadata| next_segment(metadata, writes, pending.take(commands_max)));
            let end = segment.as_ref().ok().and_then(|segment| segment.indexes.last()).unwrap_or(&first) + 1;
            commands_max = BATCH_COMMANDS_MAX.min(2 * commands_max);
            match segment {
                Err(error) => results[first] = Some(Err(error)),
                Ok(Segment { indexes, groups, .. }) if groups.len() == 1 => {
                    self.write_to_group((groups[0], indexes), writes, &mut results, weakest, deadline).await;
                }
                // Boxing keeps the state of transactions out of the future of a write to one group.
                Ok(segment) => {
                    let count = segment.indexes.len();
                    if !Box::pin(self.write_to_groups(segment, writes, &mut results, deadline)).await {
                        commands_max = count / 2;
                    }
                }
            }
            if let Some(Err(error)) = &results[first] {
                let error = error.clone();
                self.limit_failure(error, writes, first..end, &mut results);
            }
            while let Some(Some(result)) = results.get(first) {
                reply_bytes += result.as_ref().map_or(0, |done| done.reply.data_bytes());
                first += 1;
            }
            let is_slow = first > 0 && first < writes.len() && started_at.elapsed() >= PIPELINE_TIME_SLICE;
            if reply_bytes >= WRITE_BATCH_REPLY_BYTES_MAX || is_slow {
                break;
            }
        }
        results.into_iter().map_while(identity).collect()
    }

    /// Returns the indexes of each group's commands, if `ordered-pipelines` is off and no command spans groups.
    fn independent_shares(&self, writes: &[Command]) -> Option<Vec<Vec<usize>>> {
        if self.router.storage.config().ordered_pipelines {
            return None;
        }
        let metadata = self.router.metadata()?;
        let mut shares: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (index, write) in writes.iter().enumerate() {
            shares.entry(group_of_command(&metadata, write).ok()??).or_default().push(index);
        }
        (shares.len() > 1).then(|| shares.into_values().collect())
    }

    /// Executes each share as a pipeline of its own, all concurrently.
    async fn write_shares(
        &self,
        writes: &[Command],
        shares: Vec<Vec<usize>>,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let pipelines = shares.iter().map(|share| {
            self.write_to_end(share.iter().map(|&index| writes[index].clone()).collect(), deadline)
        });
        let results = join_all(pipelines).await.into_iter().flatten();
        let mut results: Vec<_> = shares.into_iter().flatten().zip(results).collect();
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Executes all commands in order. The client cannot resume after a limit, because later commands of its pipeline have
    /// taken effect in other groups. The replies therefore count towards its memory, like the output buffer in Redis.
    async fn write_to_end(&self, writes: Vec<Command>, mut deadline: Instant) -> Vec<Result<WriteOk>> {
        let (mut results, mut count) = (Vec::with_capacity(writes.len()), writes.len());
        let mut charge = current_client_buffer();
        while results.len() < writes.len() {
            let next = &writes[results.len()..writes.len().min(results.len() + count)];
            let mut done = self.write_segments(next, ReplicationMode::SemiSync, deadline).await;
            let refused = first_refused_for_others(next, &done).filter(|_| next.len() > 1);
            done.truncate(refused.unwrap_or(done.len()));
            count = if refused.is_some() { 1 } else { writes.len().min(2 * count) };
            if let Some(charge) = &mut charge {
                charge.set(
                    charge.bytes() + done.iter().flatten().map(|ok| ok.reply.data_bytes()).sum::<usize>(),
                );
            }
            if done.iter().any(Result::is_ok) {
                deadline = after_progress(deadline);
            }
            let is_unknown = |error: &Error| error.outcome == Some(Outcome::Unknown);
            let must_stop = done.iter().any(|result| result.as_ref().is_err_and(is_unknown));
            results.append(&mut done);
            if must_stop {
                results.resize(writes.len(), Err(after_unknown_outcome()));
            }
        }
        results
    }

    /// Returns whether the writes may go to their groups as one unordered batch. Commands that return stored data cannot,
    /// because large replies would interrupt it at a different command in each group.
    fn may_reorder(&self, writes: &[Command]) -> bool {
        let is_exempt = |metadata: &ClusterMetadata| {
            let mut keys = writes.iter().flat_map(Command::keys);
            keys.all(|key| metadata.replication_of(key.namespace()) != ReplicationMode::Sync)
        };
        let spans_groups =
            |command: &&Command| matches!(self.router.group_of_keys(command.keys().map(Key::slot)), Ok(None));
        (!self.router.storage.config().ordered_pipelines
            || self.router.metadata.with(is_exempt) == Some(true))
            && !writes.iter().any(Command::may_return_data)
            && writes.iter().filter(spans_groups).count() <= PIPELINE_UNORDERED_TXNS_MAX
    }

    /// Executes a segment that spans groups, and records the results that are final. Returns `false` if it must be split.
    async fn write_to_groups(
        &self,
        Segment { indexes, groups, bytes }: Segment,
        writes: &[Command],
        results: &mut WriteResults,
        deadline: Instant,
    ) -> bool {
        if !groups.is_empty() {
            let mut commands = Vec::with_capacity(indexes.len());
            for &index in &indexes {
                match &writes[index] {
                    Command::Txn(txn) => commands.extend_from_slice(&txn.commands),
                    other => commands.push(other.clone()),
                }
            }
            match self.coordinator.commit_segment(groups.into_vec(), commands, bytes, deadline).await {
                Ok(WriteOk { group, time_ms, reply: Reply::Many(replies) }) => {
                    let mut replies = replies.into_iter();
                    for index in indexes {
                        let reply = match &writes[index] {
                            Command::Txn(txn) => {
                                Reply::Many(replies.by_ref().take(txn.commands.len()).collect())
                            }
                            _ => replies.next().unwrap_or(Reply::Done),
                        };
                        results[index] = Some(Ok(WriteOk { group, time_ms, reply }));
                    }
                    return true;
                }
                Ok(_) if indexes.len() > 1 => return false,
                // On its own, a transaction has a larger budget.
                Ok(_) => {}
                Err(error) if should_reroute(&error, deadline) => {
                    self.router.await_table().await;
                    return true;
                }
                Err(error) => {
                    for index in indexes {
                        results[index] = Some(Err(error.clone()));
                    }
                    return true;
                }
            }
        }
        let index = indexes[0];
        results[index] = Some(self.write_cross_group(&writes[index], deadline).await);
        true
    }

    /// Decides which commands fail after a segment has failed as a whole with `error`.
    fn limit_failure(
        &self,
        error: Error,
        writes: &[Command],
        segment: Range<usize>,
        results: &mut WriteResults,
    ) {
        let rest = segment.end;
        let has_failed = |index: &usize| matches!(&results[*index], Some(Err(own)) if *own == error);
        let failed: Vec<usize> = segment.filter(has_failed).collect();
        match error.kind {
            _ if error.outcome == Some(Outcome::Unknown) => {
                results[rest..].fill(Some(Err(after_unknown_outcome())))
            }
            // The deadline is near, so later commands would only get an unknown outcome. After a full disk, the caller
            // may repeat the reads, which it could not if later writes had taken effect.
            ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Moving | ErrorKind::DiskFull => {
                results[rest..].fill(Some(Err(error)))
            }
            // Only the commands that need the most memory in the full group fail. The others are sent again.
            ErrorKind::QuotaExceeded => {
                let growth_in_group = |index: usize| {
                    let mut groups = writes[index].keys().map(|key| self.router.group_of(key.slot()).ok());
                    let is_in_group = groups.any(|group| group == error.group);
                    is_in_group.then(|| writes[index].growth())
                };
                let growths: Vec<_> = failed.iter().map(|&index| growth_in_group(index)).collect();
                let most = growths.iter().max().copied().flatten();
                for (index, growth) in failed.into_iter().zip(growths) {
                    if growth < most {
                        results[index] = None;
                    }
                }
            }
            _ => {}
        }
    }
}

/// Returns the longest prefix of the `pending` commands that can take effect in one step. It has at least one command.
///
/// # Errors
/// If the first command cannot be routed.
fn next_segment(
    metadata: &ClusterMetadata,
    writes: &[Command],
    pending: impl Iterator<Item = usize>,
) -> Result<Segment> {
    let mut segment = Segment::default();
    // The number of leading commands that are known to fit into a cross-group transaction.
    let mut joinable = 0;
    // Each run of consecutive commands in one group, with its start. A command that spans groups has no group.
    let mut runs: Few<(Option<GroupId>, usize)> = Few::new();
    for index in pending {
        let write = &writes[index];
        let is_first = segment.indexes.is_empty();
        let group = match group_of_command(metadata, write) {
            Ok(group) => group,
            Err(error) if is_first => return Err(error),
            Err(_) => break,
        };
        let bytes = segment.bytes + write.total_bytes();
        let fits = bytes <= BATCH_BYTES_TARGET;
        match group {
            Some(group) if is_first => segment.groups.push(group),
            Some(group) if fits && segment.groups[..] == [group] => {}
            _ => {
                let can_join = fits
                    && can_join_txn(write)
                    && segment.indexes[joinable..].iter().all(|&earlier| can_join_txn(&writes[earlier]));
                let groups =
                    group.map(|group| Few::from_buf([group])).or_else(|| groups_of_nested(metadata, write));
                let Some(groups) = groups.filter(|_| can_join) else {
                    segment.indexes.extend(is_first.then_some(index));
                    break;
                };
                joinable = segment.indexes.len() + 1;
                for group in groups {
                    if let Err(at) = segment.groups.binary_search(&group) {
                        segment.groups.insert(at, group);
                    }
                }
            }
        }
        if group.is_none() || runs.last().is_none_or(|run| run.0 != group) {
            runs.push((group, segment.indexes.len()));
        }
        segment.indexes.push(index);
        segment.bytes = bytes;
    }
    // Two proposals in a row take no longer than a transaction, and lock nothing.
    if let [(Some(group), _), (Some(_), second)] = runs[..] {
        segment.indexes.truncate(second);
        segment.groups = Few::from_buf([group]);
    }
    Ok(segment)
}

/// Returns the groups of a transaction's commands, or `None` if one of them spans groups or this is another command.
fn groups_of_nested(metadata: &ClusterMetadata, command: &Command) -> Option<Few<GroupId>> {
    let Command::Txn(txn) = command else { return None };
    let group_of = |nested: &Command| group_of_command(metadata, nested).ok().flatten();
    txn.commands.iter().map(group_of).collect()
}

/// Returns whether a command behaves the same as part of a larger transaction. The conditions of a transaction would
/// reject all other commands too.
fn can_join_txn(command: &Command) -> bool {
    let commands = match command {
        Command::Txn(txn) if txn.watched.is_empty() => &txn.commands[..],
        other => slice::from_ref(other),
    };
    commands.iter().all(|command| command.can_be_nested() && !command.may_be_too_costly())
}

/// Finds the first command that was refused for lack of space although it needs none. It is never one that precedes a
/// write that may have taken effect, because its repetition would then observe or overwrite that write.
fn first_refused_for_others(writes: &[Command], results: &[Result<WriteOk>]) -> Option<usize> {
    let may_have_written = |(command, result): (&Command, &Result<WriteOk>)| {
        !result.as_ref().is_err_and(|error| error.outcome == Some(Outcome::NotApplied))
            && command.uses().any(|(_, access)| access != Access::Reads)
    };
    let first = writes.iter().zip(results).rposition(may_have_written).map_or(0, |last| last + 1);
    (first..results.len()).find(|&index| {
        matches!(results[index], Err(Error { kind: ErrorKind::QuotaExceeded | ErrorKind::DiskFull, .. }))
            && writes[index].growth() != Growth::Data
    })
}
