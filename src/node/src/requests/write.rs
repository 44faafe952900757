//! Batched writes: grouped by Raft group, sent concurrently, and returned in request order. Writes to the
//! same key keep their order.

use std::collections::BTreeSet;
use std::convert::identity;

use futures_util::future::{join, join_all};
use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_base::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX, ENTRY_BUDGET_BYTES};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_group::Batch;
use quorate_state::command::{Command, Rejection, Replies, Reply};
use quorate_util::outcome::Outcome;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Requests;
use crate::deadline::after_progress;
use crate::errors::contention_timeout;
use crate::limits::{CONCURRENT_TXNS_MAX, WRITE_BATCH_REPLY_BYTES_MAX};
use crate::metadata::ClusterMetadata;
use crate::routing::{common_group, moving, should_reroute};
use crate::writes::large_command::unstaged_bytes_max;
use crate::{Few, WriteOk};

/// The results in request order. `None` means that the write must still be sent or retried.
pub(super) type WriteResults = Vec<Option<Result<WriteOk>>>;

/// The writes of a request that go to one group.
struct GroupWrites {
    group: GroupId,
    indexes: Few<usize>,
    /// For each message sent, its number of writes and its response.
    responses: Few<(usize, Result<Replies>)>,
    /// Whether a write was misrouted because the group did not own its slot.
    is_moving: bool,
}

impl Requests {
    /// Executes writes, in order within each group. A write that was misrouted or hit a locked key is retried
    /// until the deadline. A round that completes some writes does not count towards it, because a log entry takes only
    /// a few expensive ones. `weakest` is the weakest replication mode allowed.
    pub(crate) async fn write_many(
        &self,
        writes: &[Command],
        weakest: ReplicationMode,
        mut deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let mut results: WriteResults = writes.iter().map(|_| None).collect();
        let (mut completed_before, mut round_started_at) = (0, None::<Instant>);
        loop {
            let (mut groups, cross_group) = self.sort_writes(writes, &mut results);
            if let ([only], []) = (&mut groups[..], &cross_group[..]) {
                self.write_in_order(only, writes, weakest, deadline).await;
            } else {
                let within = groups.iter_mut().map(|of| self.write_in_order(of, writes, weakest, deadline));
                let across =
                    cross_group.iter().map(|&index| self.write_cross_group(&writes[index], deadline));
                let (_, crossed) = join(join_all(within), join_all(across)).await;
                for (index, result) in cross_group.into_iter().zip(crossed) {
                    results[index] = Some(result);
                }
            }
            let is_moving = groups.iter().any(|of| of.is_moving);
            for of in groups {
                of.settle(&mut results, deadline);
            }
            refuse_if_full(&mut results);
            if results.iter().all(Option::is_some) {
                return results.into_iter().map_while(identity).collect();
            }
            let completed = results.iter().flatten().flatten().count();
            if let Some(started_at) = round_started_at.filter(|_| completed > completed_before) {
                deadline += started_at.elapsed();
            }
            (completed_before, round_started_at) = (completed, Some(Instant::now()));
            if is_moving {
                Box::pin(self.router.await_table()).await;
            }
        }
    }

    /// Groups the pending writes by Raft group, and returns the indexes of cross-group writes separately. To
    /// keep per-key order, a cross-group write is deferred while earlier writes to its keys are pending, and
    /// later writes to its keys are deferred behind it. Writes whose slot has no group get an error.
    fn sort_writes(&self, writes: &[Command], results: &mut WriteResults) -> (Few<GroupWrites>, Vec<usize>) {
        let mut groups = Few::new();
        // The keys of single-group writes are collected only once a cross-group write appears.
        let (mut cross_group, mut within, mut blocked) =
            (Vec::new(), None::<BTreeSet<&Key>>, BTreeSet::new());
        // With two versions of the slot table, two writes to one key could go to different groups at the same time.
        let metadata = self.router.require_metadata();
        for (index, write) in writes.iter().enumerate() {
            if results[index].is_some() {
                continue;
            }
            let metadata = metadata.as_ref().map_err(Error::clone);
            let group = match metadata.and_then(|metadata| group_of_command(metadata, write)) {
                Ok(group) => group,
                Err(error) => {
                    results[index] = Some(Err(error));
                    continue;
                }
            };
            if !blocked.is_empty() && write.keys().any(|key| blocked.contains(&key)) {
                blocked.extend(write.keys());
            } else if let Some(group) = group {
                GroupWrites::among(&mut groups, group).indexes.push(index);
                within.iter_mut().for_each(|within| within.extend(write.keys()));
            } else {
                let indexes = groups.iter().flat_map(|of| &of.indexes);
                let sent = || indexes.flat_map(|&index| writes[index].keys()).collect();
                let within = within.get_or_insert_with(sent);
                let waits =
                    cross_group.len() >= CONCURRENT_TXNS_MAX || write.keys().any(|key| within.contains(&key));
                blocked.extend(write.keys());
                cross_group.extend((!waits).then_some(index));
            }
        }
        (groups, cross_group)
    }

    /// Sends some writes to their group, and records the results that are final.
    pub(super) async fn write_to_group(
        &self,
        (group, indexes): (GroupId, Few<usize>),
        writes: &[Command],
        results: &mut WriteResults,
        weakest: ReplicationMode,
        deadline: Instant,
    ) {
        let mut of = GroupWrites { group, indexes, responses: Few::new(), is_moving: false };
        self.write_in_order(&mut of, writes, weakest, deadline).await;
        let is_moving = of.is_moving;
        of.settle(results, deadline);
        if is_moving {
            Box::pin(self.router.await_table()).await;
        }
    }

    /// Sends the writes of one group, as many at a time as fit into one entry. Stops early if the replies are large, so
    /// that the caller can check their total size.
    async fn write_in_order(
        &self,
        of: &mut GroupWrites,
        writes: &[Command],
        weakest: ReplicationMode,
        mut deadline: Instant,
    ) {
        let (mut sent, mut reply_bytes) = (0, 0);
        while sent < of.indexes.len() && reply_bytes < ENTRY_BUDGET_BYTES {
            let batch = next_batch(self.router.metadata().as_deref(), writes, &of.indexes[sent..], weakest);
            let count = batch.count as usize;
            let is_staged = count == 1 && batch.commands.len() > unstaged_bytes_max();
            let response = self.writer.write_group(of.group, batch, deadline).await;
            if is_staged && response.is_ok() {
                deadline = after_progress(deadline);
            }
            let replies = response.as_ref().map_or(&[][..], |response| &response.replies);
            let is_removed = response.as_ref().is_err_and(|error| should_reroute(error, deadline));
            of.is_moving = is_removed || replies.iter().any(is_not_owned);
            // Later writes must not overtake one that has to be sent again.
            let is_repeated =
                is_removed || replies.iter().any(|reply| is_not_owned(reply) || is_locked(reply));
            let has_progressed = replies.first().is_some_and(|reply| !is_locked(reply));
            reply_bytes += replies.iter().map(Reply::data_bytes).sum::<usize>();
            let is_unknown = response.as_ref().is_err_and(|error| error.outcome == Some(Outcome::Unknown));
            of.responses.push((count, response));
            sent += count;
            if is_unknown {
                of.responses.push((of.indexes.len() - sent, Err(after_unknown_outcome())));
            }
            // The requests that got nothing of this entry's budget go first in the next one.
            if has_progressed && is_repeated {
                yield_now().await;
            }
            if is_repeated || is_unknown {
                break;
            }
        }
    }
}

/// Returns the group of a command's keys, or `None` if they are in several groups.
pub(super) fn group_of_command(metadata: &ClusterMetadata, command: &Command) -> Result<Option<GroupId>> {
    match command.common(|key| metadata.group_of(key.slot())).flatten() {
        Some(group) => Ok(Some(group)),
        None => common_group(metadata, command.keys().map(Key::slot)),
    }
}

/// Fails the writes that were not applied yet if the replies so far have reached their limit. The first write is never
/// failed, so a caller that resubmits the rest makes progress.
fn refuse_if_full(results: &mut WriteResults) {
    if results.iter().all(Option::is_some) || results[0].is_none() {
        return;
    }
    let reply_bytes: usize = results.iter().flatten().flatten().map(|result| result.reply.data_bytes()).sum();
    if reply_bytes < WRITE_BATCH_REPLY_BYTES_MAX {
        return;
    }
    let detail = format!(
        "the other replies of this batch contain {reply_bytes} bytes, and the limit is {WRITE_BATCH_REPLY_BYTES_MAX}; \
         send this write in another batch"
    );
    for result in results.iter_mut().filter(|result| result.is_none()) {
        *result = Some(Err(Error::not_applied(ErrorKind::TooLarge, detail.clone())));
    }
}

/// Returns the error for writes that are not sent because an earlier one, which they would overtake, may still be applied.
pub(super) fn after_unknown_outcome() -> Error {
    let detail = "not executed, because an earlier write of the batch has an unknown outcome; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}

/// Encodes at least one of these writes, and as many as fit into one log entry and its response. The namespaces of their
/// keys decide about compression, and about the replication mode, which is at least `weakest`.
fn next_batch(
    metadata: Option<&ClusterMetadata>,
    writes: &[Command],
    indexes: &[usize],
    weakest: ReplicationMode,
) -> Batch {
    let (mut count, mut bytes) = (0, 0);
    for &index in indexes.iter().take(BATCH_COMMANDS_MAX) {
        let more = writes[index].total_bytes();
        if count > 0 && bytes + more > BATCH_BYTES_TARGET {
            break;
        }
        (count, bytes) = (count + 1, bytes + more);
    }
    let metadata = metadata.filter(|metadata| !metadata.settings.is_empty());
    let mut replication = if metadata.is_some() { weakest } else { ReplicationMode::default().min(weakest) };
    let mut commands = Vec::with_capacity(bytes);
    for &index in &indexes[..count] {
        let write = &writes[index];
        let mut compressed = None;
        if let Some(metadata) = metadata {
            write.for_each_key(|key| replication = replication.min(metadata.replication_of(key.namespace())));
            compressed = write.with_compressed(&|namespace| metadata.compress_min_bytes(namespace));
        }
        compressed.as_ref().unwrap_or(write).put(&mut commands);
    }
    Batch::encoded(commands.into(), count).with_replication(replication)
}

impl GroupWrites {
    /// Returns a group's writes, inserting an empty set if necessary. `all` is sorted by group.
    fn among(all: &mut Few<Self>, group: GroupId) -> &mut Self {
        let at = all.binary_search_by_key(&group, |of| of.group).unwrap_or_else(|at| {
            all.insert(at, Self { group, indexes: Few::new(), responses: Few::new(), is_moving: false });
            at
        });
        &mut all[at]
    }

    /// Converts the responses to results. Writes that were not sent or must be retried get none.
    fn settle(self, results: &mut WriteResults, deadline: Instant) {
        let (group, mut indexes) = (self.group, self.indexes.into_iter());
        for (count, response) in self.responses {
            let indexes = indexes.by_ref().take(count);
            match response {
                Ok(Replies { time_ms, replies }) if replies.len() == count => {
                    for (index, reply) in indexes.zip(replies) {
                        results[index] = result_of(WriteOk { group, time_ms, reply }, deadline);
                    }
                }
                Ok(Replies { replies, .. }) => {
                    let detail = format!("the response has {} replies for {count} commands", replies.len());
                    let error = Error::unknown(ErrorKind::Internal, detail).group(group);
                    indexes.for_each(|index| results[index] = Some(Err(error.clone())));
                }
                Err(error) if should_reroute(&error, deadline) => {}
                Err(error) => indexes.for_each(|index| results[index] = Some(Err(error.clone()))),
            }
        }
    }
}

fn is_not_owned(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::NotOwner))
}

fn is_locked(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Locked))
}

/// Returns a write's result, or `None` if it was misrouted or hit a locked key and there is time to retry.
fn result_of(result: WriteOk, deadline: Instant) -> Option<Result<WriteOk>> {
    match &result.reply {
        reply if is_not_owned(reply) => moving(result.group, deadline).map(Err),
        reply if is_locked(reply) => (Instant::now() >= deadline).then(|| Err(contention_timeout())),
        _ => Some(Ok(result)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use smallvec::smallvec;

    use super::*;

    /// Returns the result of a single write that got this response.
    fn result(response: Result<Reply>, deadline: Instant) -> Option<Result<WriteOk>> {
        let replies = response.map(|reply| Replies { time_ms: 5, replies: vec![reply] });
        let mut results = vec![None];
        GroupWrites { group: 1, indexes: smallvec![0], responses: smallvec![(1, replies)], is_moving: false }
            .settle(&mut results, deadline);
        results.remove(0)
    }

    #[test]
    fn misrouted_write_is_retried_until_the_deadline() {
        let not_owned = || Ok(Reply::Rejected(Rejection::NotOwner));
        assert_eq!(result(not_owned(), Instant::now() + Duration::from_secs(60)), None);
        let error = result(not_owned(), Instant::now()).expect("the deadline has passed").unwrap_err();
        assert_eq!((error.kind, error.outcome), (ErrorKind::Moving, Some(Outcome::NotApplied)));
    }

    #[test]
    fn other_write_results_are_final() {
        let later = Instant::now() + Duration::from_secs(60);
        let reply = Reply::Rejected(Rejection::Missing);
        let rejected = WriteOk { group: 1, time_ms: 5, reply: reply.clone() };
        assert_eq!(result(Ok(reply), later), Some(Ok(rejected)));
        let unknown = Error::unknown(ErrorKind::Timeout, "late");
        assert_eq!(result(Err(unknown.clone()), later), Some(Err(unknown)));
    }
}
