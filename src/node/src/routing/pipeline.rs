//! Executes the commands of a pipeline in program order (`docs/decisions/pipeline-order.md`).
//!
//! The pipeline is divided into segments, and each begins after the previous one has taken effect. A segment is one
//! proposal if its keys are in one group, and otherwise one cross-group transaction.

use std::ops::Range;
use std::slice;
use std::sync::Arc;

use quorate_base::key::Key;
use quorate_base::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX};
use quorate_base::{GroupId, mutant};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_state::command::{Command, Encode, Growth, Reply};
use quorate_util::outcome::Outcome;
use tokio::time::Instant;

use super::Requests;
use super::router::should_reroute;
use super::write::{WriteResults, after_unknown_outcome, common_group};
use crate::limits::{PIPELINE_TIME_SLICE, PIPELINE_UNORDERED_TXNS_MAX, WRITE_BATCH_REPLY_BYTES_MAX};
use crate::metadata::ClusterMetadata;
use crate::{Few, WriteOk};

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
    pub(crate) async fn write_pipeline<W: Encode + Sync>(
        self: &Arc<Self>,
        writes: &[W],
        weakest: ReplicationMode,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        // A single command has no order to relax, and may still share a transaction with other clients.
        let is_single = writes.len() == 1;
        if (!is_single && self.may_reorder(writes)) || mutant!(ReorderPipeline) {
            return self.write_many(writes, weakest, deadline).await;
        }
        // A group holds back the commands after a retried one only within a proposal, which `async` writes do not have.
        let weakest = if is_single { weakest } else { weakest.min(ReplicationMode::SemiSync) };
        let started_at = Instant::now();
        let mut results: WriteResults = writes.iter().map(|_| None).collect();
        let mut first = 0;
        let mut reply_bytes = 0;
        let mut commands_max = BATCH_COMMANDS_MAX;
        while first < writes.len() {
            let pending = (first..writes.len()).filter(|&index| results[index].is_none());
            let segment = self
                .require_metadata()
                .and_then(|metadata| next_segment(&metadata, writes, pending.take(commands_max)));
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
                match result {
                    Ok(done) => reply_bytes += done.reply.data_bytes(),
                    // The caller resubmits this command, so no later one may take effect.
                    Err(error) if error.kind == ErrorKind::TooLarge && first > 0 => {
                        return cut(results, first);
                    }
                    Err(_) => {}
                }
                first += 1;
            }
            let is_slow = first > 0 && first < writes.len() && started_at.elapsed() >= PIPELINE_TIME_SLICE;
            if reply_bytes >= WRITE_BATCH_REPLY_BYTES_MAX || is_slow {
                return cut(results, first);
            }
        }
        results.into_iter().flatten().collect()
    }

    /// Returns whether the writes may go to their groups concurrently. Commands that return stored data always keep
    /// their position. Otherwise two clients that each write one key and then read the other's could both miss, and
    /// large replies could interrupt the pipeline at a different command in each group.
    fn may_reorder<W: Encode>(&self, writes: &[W]) -> bool {
        let is_exempt = |metadata: Arc<ClusterMetadata>| {
            let mut keys = writes.iter().flat_map(|write| write.keys());
            keys.all(|key| metadata.replication_of(key.namespace()) != ReplicationMode::Sync)
        };
        let spans_groups = |command: &&Command| {
            command.keys().nth(1).is_some()
                && matches!(self.group_of_keys(command.keys().map(Key::slot)), Ok(None))
        };
        let commands = || writes.iter().filter_map(|write| write.command());
        (!self.config.ordered_pipelines || self.metadata().is_some_and(is_exempt))
            && !commands().any(Command::may_return_data)
            && commands().filter(spans_groups).count() <= PIPELINE_UNORDERED_TXNS_MAX
    }

    /// Executes a segment that spans groups, and records the results that are final. Returns `false` if it must be split.
    async fn write_to_groups<W: Encode + Sync>(
        self: &Arc<Self>,
        Segment { indexes, groups, bytes }: Segment,
        writes: &[W],
        results: &mut WriteResults,
        deadline: Instant,
    ) -> bool {
        if !groups.is_empty() {
            let mut commands = Vec::with_capacity(indexes.len());
            for &index in &indexes {
                match writes[index].command() {
                    Some(Command::Txn(txn)) => commands.extend_from_slice(&txn.commands),
                    _ => commands.push(writes[index].to_command()),
                }
            }
            match self.commit_segment(groups.into_vec(), commands, bytes, deadline).await {
                Ok(WriteOk { group, time_ms, reply: Reply::Many(replies) }) => {
                    let mut replies = replies.into_iter();
                    for index in indexes {
                        let reply = match writes[index].command() {
                            Some(Command::Txn(txn)) => {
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
                    self.await_table().await;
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
        results[index] = Some(self.write_cross_group(&writes[index].to_command(), deadline).await);
        true
    }

    /// Decides which commands fail after a segment has failed as a whole with `error`.
    fn limit_failure<W: Encode>(
        &self,
        error: Error,
        writes: &[W],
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
                    let mut groups = writes[index].keys().map(|key| self.group_of(key.slot()).ok());
                    let is_in_group = groups.any(|group| group == error.group);
                    is_in_group.then(|| writes[index].command().map_or(Growth::Data, Command::growth))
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
fn next_segment<W: Encode>(
    metadata: &ClusterMetadata,
    writes: &[W],
    pending: impl Iterator<Item = usize>,
) -> Result<Segment> {
    let mut segment = Segment::default();
    // Whether the commands so far could be part of a cross-group transaction.
    let mut is_joinable = true;
    // Each run of consecutive commands in one group, with its start. A command that spans groups has no group.
    let mut runs: Few<(Option<GroupId>, usize)> = Few::new();
    for index in pending {
        let write = &writes[index];
        let is_first = segment.indexes.is_empty();
        let group = match common_group(metadata, write.keys().map(|key| key.slot())) {
            Ok(group) => group,
            Err(error) if is_first => return Err(error),
            Err(_) => break,
        };
        let groups = match group {
            Some(group) => Some(Few::from_buf([group])),
            None => write.command().and_then(|command| groups_of_nested(metadata, command)),
        };
        is_joinable &= groups.is_some() && can_join_txn(write.command());
        let stays_in_group = group.is_some() && (is_first || groups.as_ref() == Some(&segment.groups));
        let bytes = segment.bytes + write.bytes();
        let fits = bytes <= BATCH_BYTES_TARGET;
        let is_included = if stays_in_group { fits || is_first } else { fits && is_joinable };
        if !is_included {
            if is_first {
                segment.indexes.push(index);
            }
            break;
        }
        if group.is_none() || runs.last().is_none_or(|run| run.0 != group) {
            runs.push((group, segment.indexes.len()));
        }
        for group in groups.into_iter().flatten() {
            if let Err(at) = segment.groups.binary_search(&group) {
                segment.groups.insert(at, group);
            }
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
    let group_of = |nested: &Command| common_group(metadata, nested.keys().map(Key::slot)).ok().flatten();
    txn.commands.iter().map(group_of).collect()
}

/// Returns whether a command behaves the same as part of a larger transaction. `None` stands for a simple `SET`. The
/// conditions of a transaction would reject all other commands too.
fn can_join_txn(command: Option<&Command>) -> bool {
    let commands = match command {
        None => return true,
        Some(Command::Txn(txn)) if txn.watched.is_empty() => &txn.commands[..],
        Some(other) => slice::from_ref(other),
    };
    commands.iter().all(|command| command.can_be_nested() && !command.may_be_too_costly())
}

/// Fails the commands from `first` on, none of which has taken effect, so that the caller resubmits them.
fn cut(mut results: WriteResults, first: usize) -> Vec<Result<WriteOk>> {
    let detail = "the earlier commands of this batch reached its size or time limit; send this command in another batch";
    results[first..].fill(Some(Err(Error::not_applied(ErrorKind::TooLarge, detail))));
    results.into_iter().flatten().collect()
}
