//! Executes the commands of a pipeline in program order (`docs/design/request-path.md#pipelines`).
//!
//! The pipeline is divided into *segments* of consecutive commands, and each segment begins after the
//! previous one has taken effect. If a segment's keys are in one group, it is one *proposal*, a batch for
//! that group's log. Otherwise it is one cross-group transaction, which usually joins a *commit round*, a
//! transaction that is shared with the writes of other clients.
//!
//! If the commands need no order across groups, those of each group form a separate pipeline, and these
//! pipelines run concurrently.

use std::collections::BTreeMap;
use std::convert::identity;
use std::ops::Range;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_api::batch_fault::{BatchFault, retry_size};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::ReplicationMode;
use quorate_primitives::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, mutant};
use quorate_runtime::client_memory::current_client_buffer;
use quorate_state::command::{Access, Command, Growth, Rejection, Reply, Txn};
use tokio::time::Instant;

use super::Requests;
use super::write::{WriteResults, fail, group_of_command};
use crate::deadline::Deadline;
use crate::errors::missing_reply;
use crate::limits::{PIPELINE_TIME_SLICE, WRITE_BATCH_REPLY_BYTES_MAX};
use crate::metadata::ClusterMetadata;
use crate::routing::should_reroute;
use crate::txn::staged_writes::has_staged_value;
use crate::txn::{CommitOptions, Moves, Work};
use crate::{Acknowledge, Completed, Few, Order, RequestContext, Stop, WriteOk};

/// Consecutive pending commands that take effect in one step.
#[derive(Debug, Default)]
struct Segment {
    /// The positions of the commands in the pipeline.
    indexes: Few<usize>,
    /// The groups of the keys, sorted. Empty for a command that spans groups and must commit separately from
    /// all but its own repetitions.
    groups: Few<GroupId>,
    /// The estimated size of the commands.
    bytes: usize,
}

/// How a pipeline limits the memory that its replies use.
#[derive(Debug, Clone, Copy)]
enum ReplyLimit<'a> {
    /// The pipeline stops when its replies reach the size limit or its time slice ends. The caller then
    /// submits the remaining commands again.
    Stop,
    /// When the replies reach the size limit, the remaining commands fail. The counter sums the bytes of the
    /// replies from all groups.
    Refuse(&'a AtomicUsize),
    /// The replies count towards the client's memory, like the output buffer in Redis. The pipeline cannot
    /// stop and resume instead, because later commands may already have taken effect in other groups.
    ChargeClient,
}

impl Requests {
    /// Executes writes that have been admitted. See [`crate::Node::write_pipeline`].
    pub(crate) async fn write_pipeline(
        &self,
        writes: &[Command],
        order: Order,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) -> Completed<WriteOk> {
        let reply_bytes = AtomicUsize::new(0);
        let is_unordered = order == Order::PerGroup || self.may_reorder(writes);

        // Without `ordered_pipelines`, a pipeline that returns stored data is divided too. It does not
        // count as unordered, so its replies are charged to the client instead of being refused.
        let may_divide = is_unordered || !self.router.storage.config().ordered_pipelines;
        let by_group = if may_divide { self.divide_by_group(writes) } else { None };
        let limit = match (is_unordered, &by_group) {
            (true, _) => ReplyLimit::Refuse(&reply_bytes),
            (false, Some(_)) => ReplyLimit::ChargeClient,
            (false, None) => ReplyLimit::Stop,
        };

        // If a command must be retried, its group also rejects the later commands of the same request,
        // which keeps their order. That does not work for writes with asynchronous acknowledgement, which
        // have no proposal id, and so could overtake the retried command. An ordered pipeline therefore
        // always waits for the commit.
        let acknowledge = if is_unordered { acknowledge } else { Acknowledge::AfterCommit };

        let mut results = if let Some(by_group) = by_group {
            let pipelines = by_group.iter().map(|indexes| {
                let own: Vec<Command> = indexes.iter().map(|&index| writes[index].clone()).collect();
                async move { self.write_in_order(&own, limit, acknowledge, context).await }
            });
            let results = join_all(pipelines).await.into_iter().flatten();
            let mut results: Vec<_> = by_group.into_iter().flatten().zip(results).collect();
            results.sort_by_key(|(index, _)| *index);
            results.into_iter().map(|(_, result)| result).collect()
        } else {
            self.write_in_order(writes, limit, acknowledge, context).await
        };

        let mut stop = (results.len() < writes.len()).then_some(Stop::Limit);
        if order == Order::Pipeline
            && let Some(refused) = first_refused_for_others(writes, &results)
        {
            results.truncate(refused);
            stop = Some(Stop::OutOfSpace);
        }

        self.operations.written(writes, &results);
        Completed { results, stop }
    }

    /// Executes a command whose keys are in several groups, as a pipeline of one segment.
    pub(super) async fn write_across_groups(
        &self,
        command: &Command,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        // Every limit lets the first command run to its end, so there is a result.
        let writes = slice::from_ref(command);
        self.write_in_order(writes, ReplyLimit::Stop, acknowledge, context).await.swap_remove(0)
    }

    /// Executes one segment after the other.
    async fn write_in_order(
        &self,
        writes: &[Command],
        limit: ReplyLimit<'_>,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) -> Vec<Result<WriteOk>> {
        let started_at = Instant::now();
        let mut segment_started_at = started_at;
        let mut deadline = Deadline::new(context.deadline, self.router.request_timeout());
        let mut results: Vec<Option<Result<WriteOk>>> = writes.iter().map(|_| None).collect();

        // The index of the first command without a result.
        let mut first = 0;
        let mut reply_bytes = 0;

        // The most commands in the next segment. It shrinks after a segment has failed as a whole, and then
        // doubles again.
        let mut commands_max = BATCH_COMMANDS_MAX;
        let mut charge =
            if matches!(limit, ReplyLimit::ChargeClient) { current_client_buffer() } else { None };

        while first < writes.len() {
            let pending = (first..writes.len()).filter(|&index| results[index].is_none()).take(commands_max);
            let segment = self.router.with_metadata(|metadata| next_segment(metadata, writes, pending));
            let end = segment.as_ref().ok().and_then(|segment| segment.indexes.last()).unwrap_or(&first) + 1;

            let context = context.until(deadline.at());
            let mut smaller = None;
            match segment {
                Err(error) => results[first] = Some(Err(error)),
                Ok(Segment { indexes, groups, .. }) if groups.len() == 1 => {
                    self.write_to_group(groups[0], &indexes, writes, &mut results, acknowledge, context)
                        .await;
                }
                // Boxing keeps the state of transactions out of the future of a write to one group.
                Ok(segment) => {
                    smaller = self.write_to_groups(segment, writes, &mut results, context).boxed().await;
                }
            }

            let mut has_progressed = matches!(results[first], Some(Ok(_)));
            if let Some(Err(error)) = &results[first] {
                // Extend the deadline, so that one unavailable group does not time out the commands for other
                // groups.
                has_progressed = self.is_outage(error);
                smaller = self.limit_failure(error.clone(), writes, first..end, &mut results);
            }
            commands_max = smaller.unwrap_or(BATCH_COMMANDS_MAX.min(2 * commands_max));

            let mut new_bytes = 0;
            while let Some(Some(result)) = results.get(first) {
                new_bytes += result.as_ref().map_or(0, |done| done.reply.data_bytes());
                first += 1;
            }
            reply_bytes = match limit {
                ReplyLimit::Refuse(total) => total.fetch_add(new_bytes, Ordering::Relaxed) + new_bytes,
                _ => reply_bytes + new_bytes,
            };
            if let Some(charge) = &mut charge {
                charge.set(reply_bytes);
            }

            if first == writes.len() {
                break;
            }
            // The first command is always executed, so that a caller that submits the rest again makes
            // progress.
            let is_full = first > 0 && reply_bytes >= WRITE_BATCH_REPLY_BYTES_MAX;
            match limit {
                ReplyLimit::Stop if is_full || first > 0 && started_at.elapsed() >= PIPELINE_TIME_SLICE => {
                    break;
                }
                ReplyLimit::Refuse(_) if is_full => {
                    fail_pending(&mut results, &too_many_reply_bytes(reply_bytes));
                    break;
                }
                // A log entry takes only a few expensive commands, so a long pipeline needs many entries. The
                // time of a segment that made progress therefore does not count against the deadline.
                _ if has_progressed => deadline.exclude(segment_started_at.elapsed()),
                _ => {}
            }
            segment_started_at = Instant::now();
        }

        results.into_iter().map_while(identity).collect()
    }

    /// Returns the indexes of each group's commands, if there are several groups and no command spans them.
    fn divide_by_group(&self, writes: &[Command]) -> Option<Vec<Vec<usize>>> {
        // All commands are routed with one version of the slot table. With two versions, two writes to one
        // key could go to different groups at the same time.
        let metadata = self.router.metadata()?;
        let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (index, write) in writes.iter().enumerate() {
            by_group.entry(group_of_command(&metadata, write).ok()??).or_default().push(index);
        }
        (by_group.len() > 1).then(|| by_group.into_values().collect())
    }

    /// Returns whether the settings allow these writes to take effect in any order across groups:
    /// `ordered_pipelines` is off, or none of their namespaces has the replication mode `sync`. That is
    /// never the case if a write returns stored data, because the limit on the size of replies would then
    /// stop each group at a different command.
    fn may_reorder(&self, writes: &[Command]) -> bool {
        mutant!(ReorderPipeline => return true);
        let is_exempt = |metadata: &ClusterMetadata| {
            let mut keys = writes.iter().flat_map(Command::keys);
            keys.all(|key| metadata.replication_of(key.namespace()) != ReplicationMode::Sync)
        };
        (!self.router.storage.config().ordered_pipelines
            || self.router.metadata.with(is_exempt) == Some(true))
            && !writes.iter().any(Command::may_return_data)
    }

    /// Executes a segment that spans groups, and records the results that are final. If it is too large,
    /// returns the number of commands for the next segment.
    async fn write_to_groups(
        &self,
        Segment { indexes, groups, .. }: Segment,
        writes: &[Command],
        results: &mut WriteResults,
        context: RequestContext<'_>,
    ) -> Option<usize> {
        let alone = || self.coordinator.write_cross_group(&writes[indexes[0]], context);
        let result = if let (Command::MoveElement(moved), []) = (&writes[indexes[0]], &groups[..]) {
            match self.coordinator.move_elements(Moves { moved, count: indexes.len() }, context).await {
                Ok(WriteOk { reply: Reply::Rejected(Rejection::OverBudget), .. })
                    if let Some(smaller) = retry_size(indexes.len(), BatchFault::OverBudget) =>
                {
                    return Some(smaller);
                }
                Ok(written) => {
                    distribute(written, &indexes, writes, results);
                    return None;
                }
                Err(error) => Err(error),
            }
        } else if groups.is_empty() {
            alone().await
        } else {
            let mut commands = Vec::with_capacity(indexes.len());
            for &index in &indexes {
                match &writes[index] {
                    Command::Txn(txn) => commands.extend_from_slice(&txn.commands),
                    other => commands.push(other.clone()),
                }
            }
            let txn = Txn::new(Vec::new(), commands);

            // Another task sends a shared commit round, and that task cannot check whether the namespace
            // names that this request has resolved are still valid. A request that uses names therefore gets
            // its own transaction.
            let work = if context.requesters.names.is_some() { Work::Txn(&txn) } else { Work::Shared(&txn) };
            match self.coordinator.commit(work, CommitOptions::default(), context).await {
                Ok(written @ WriteOk { reply: Reply::Many(_), .. }) => {
                    distribute(written, &indexes, writes, results);
                    return None;
                }

                // The transaction was rejected, because its commands in total exceed the limit on replies
                // or work.
                Ok(_) => match retry_size(indexes.len(), BatchFault::OverBudget) {
                    Some(smaller) => return Some(smaller),
                    // The segment has only one command. In a transaction of its own, it has a larger budget
                    // than in a shared commit round.
                    None => alone().await,
                },
                Err(error) => Err(error),
            }
        };

        match result {
            Ok(written) => results[indexes[0]] = Some(Ok(written)),
            Err(error) if should_reroute(&error, context.deadline) => self.router.await_table().await,
            Err(error) => fail(&indexes, &error, results),
        }
        None
    }

    /// Returns whether a segment has failed because one group is known to lack a quorum.
    fn is_outage(&self, error: &Error) -> bool {
        error.kind == ErrorKind::NoLeader
            && error.group.is_some_and(|group| self.router.outage_of(group).is_some())
    }

    /// Decides which commands fail after a segment has failed as a whole with `error`. Returns the number of
    /// commands for the next segment, if that must be smaller.
    fn limit_failure(
        &self,
        error: Error,
        writes: &[Command],
        segment: Range<usize>,
        results: &mut WriteResults,
    ) -> Option<usize> {
        let needs_group =
            |write: &Command| write.keys().any(|key| self.router.group_of(key.slot()).ok() == error.group);

        match error.kind {
            _ if error.outcome == Some(Outcome::Unknown) => fail_pending(results, &after_unknown_outcome()),
            // Only the commands for the unavailable group fail, and the others are sent again, because a
            // multiplexing client puts unrelated commands into one pipeline.
            _ if self.is_outage(&error) => {
                let mut resent = 0;
                for (index, result) in results.iter_mut().enumerate().skip(segment.start) {
                    if needs_group(&writes[index]) {
                        result.get_or_insert_with(|| Err(error.clone()));
                    } else if segment.len() > 1 && matches!(result, Some(Err(own)) if *own == error) {
                        *result = None;
                        resent += 1;
                    }
                }
                // A command without a key in that group may still cause the failure, if its key is locked by
                // a transaction that waits for the group. Halving the segment isolates that command.
                return (resent > 0).then(|| usize::div_ceil(resent, 2));
            }
            // All remaining commands fail. After `NoLeader`, `Timeout` or `Moving` the deadline is near, so
            // they would only get an unknown outcome. After `DiskFull`, the caller may repeat the refused
            // reads, which would be wrong if later writes had taken effect.
            ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Moving | ErrorKind::DiskFull => {
                fail_pending(results, &error);
            }
            // Only the commands that store data in the full group fail. The others are sent again.
            ErrorKind::QuotaExceeded => {
                let has_failed = |index: &usize| matches!(&results[*index], Some(Err(own)) if *own == error);
                let needs_memory =
                    |&index: &usize| writes[index].growth() == Growth::Data && needs_group(&writes[index]);
                let (causes, others): (Vec<usize>, Vec<usize>) =
                    segment.filter(has_failed).partition(needs_memory);

                let smaller = if causes.is_empty() {
                    Some(retry_size(others.len(), BatchFault::Refused)?)
                } else {
                    None
                };
                for index in others {
                    results[index] = None;
                }
                return smaller;
            }
            _ => {}
        }
        None
    }
}

/// Gives each command of a transaction its own reply, or the rejection of the whole.
fn distribute(written: WriteOk, indexes: &[usize], writes: &[Command], results: &mut WriteResults) {
    let WriteOk { group, time_ms, reply, .. } = written;
    let mut replies = match reply {
        Reply::Many(replies) => replies.into_iter(),
        rejected => vec![rejected; indexes.len()].into_iter(),
    };

    for &index in indexes {
        let reply = match &writes[index] {
            Command::Txn(txn) => {
                let own: Vec<_> = replies.by_ref().take(txn.commands.len()).collect();
                (own.len() == txn.commands.len()).then_some(Reply::Many(own))
            }
            _ => replies.next(),
        };
        let reply = reply.ok_or_else(|| missing_reply(group));
        results[index] = Some(reply.map(|reply| WriteOk::new(group, time_ms, reply)));
    }
}

fn fail_pending(results: &mut WriteResults, error: &Error) {
    for result in results {
        result.get_or_insert_with(|| Err(error.clone()));
    }
}

fn too_many_reply_bytes(reply_bytes: usize) -> Error {
    let detail = format!(
        "the other replies of this batch contain {reply_bytes} bytes, and the limit is {WRITE_BATCH_REPLY_BYTES_MAX}; \
         send this write in another batch"
    );
    Error::not_applied(ErrorKind::TooLarge, detail)
}

/// Returns the error for writes that would overtake an earlier one, which may still be applied.
fn after_unknown_outcome() -> Error {
    let detail = "not executed, because an earlier write of the batch has an unknown outcome; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}

/// Returns the longest prefix of the `pending` commands that can take effect in one step. It has at least one
/// command.
///
/// # Errors
/// If the first command cannot be routed.
fn next_segment(
    metadata: &ClusterMetadata,
    writes: &[Command],
    mut pending: impl Iterator<Item = usize>,
) -> Result<Segment> {
    let mut segment = Segment::default();
    // The number of leading commands that are known to fit into a cross-group transaction.
    let mut joinable = 0;
    // Each run of consecutive commands in one group: the group, and the offset in the segment at which the
    // run begins. The group is `None` for a command that spans groups.
    let mut runs: Few<(Option<GroupId>, usize)> = Few::new();

    while let Some(index) = pending.next() {
        let write = &writes[index];
        let is_first = segment.indexes.is_empty();
        let group = match group_of_command(metadata, write) {
            Ok(group) => group,
            Err(error) if is_first => return Err(error),
            Err(_) => break,
        };

        let bytes = segment.bytes + write.total_bytes();
        let fits = bytes <= BATCH_BYTES_TARGET;
        // A command in the segment's only group simply joins it. Any other command makes the segment a
        // cross-group transaction, which all of its commands must allow.
        match group {
            Some(group) if is_first => segment.groups.push(group),
            Some(group) if fits && segment.groups[..] == [group] => {}
            _ => {
                let can_join = fits
                    && can_join_txn(write)
                    && segment.indexes[joinable..].iter().all(|&earlier| can_join_txn(&writes[earlier]));
                let groups =
                    group.map(|group| Few::from([group])).or_else(|| groups_of_nested(metadata, write));
                let Some(groups) = groups.filter(|_| can_join) else {
                    segment.indexes.extend(is_first.then_some(index));
                    if is_first && matches!(write, Command::MoveElement(_)) {
                        segment.indexes.extend(pending.take_while(|&next| writes[next] == *write));
                    }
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

    // If the segment has just two runs, keep only the first. Two proposals in a row take no longer than a
    // transaction, and they lock nothing.
    if let [(Some(group), _), (Some(_), second)] = runs[..] {
        segment.indexes.truncate(second);
        segment.groups = Few::from([group]);
    }
    Ok(segment)
}

/// Returns the groups of a transaction's commands. Returns `None` if one of them spans groups, or if
/// `command` is not a transaction.
fn groups_of_nested(metadata: &ClusterMetadata, command: &Command) -> Option<Few<GroupId>> {
    let Command::Txn(txn) = command else { return None };
    let group_of = |nested: &Command| group_of_command(metadata, nested).ok().flatten();
    txn.commands.iter().map(group_of).collect()
}

/// Returns whether a command behaves the same as part of a larger transaction. A transaction with
/// conditions does not, because a failed condition would reject all other commands too. Neither does one
/// that commits the result of a script or a similar trial execution (`dry_run_epoch`), or names a large
/// value that was sent in advance (staged).
fn can_join_txn(command: &Command) -> bool {
    let commands = match command {
        Command::Txn(txn)
            if txn.watched.is_empty() && txn.dry_run_epoch.is_none() && !has_staged_value(txn) =>
        {
            &txn.commands[..]
        }
        other => slice::from_ref(other),
    };
    commands.iter().all(|command| command.can_be_nested() && !command.may_be_too_costly())
}

/// Finds the first command that was refused for lack of memory or disk space although it stores no data, so
/// that the caller can repeat it. Only commands after the last write that may have taken effect qualify,
/// because the repetition of an earlier one would observe or overwrite that write.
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
