//! Sends the commands of a pipeline that fit into one log entry to their group.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::ReplicationMode;
use quorate_group::{Batch, UsedNamespaces};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Rejection, Replies, Reply};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Requests;
use crate::WriteOk;
use crate::errors::contention_timeout;
use crate::metadata::ClusterMetadata;
use crate::routing::{common_group, moving, should_reroute};

/// The results in request order. `None` means that the write must still be sent or retried.
pub(super) type WriteResults = Vec<Option<Result<WriteOk>>>;

impl Requests {
    /// Sends the writes with these indexes as one batch, and records the results that are final.
    pub(super) async fn write_to_group(
        &self,
        group: GroupId,
        indexes: &[usize],
        writes: &[Command],
        results: &mut WriteResults,
        weakest: ReplicationMode,
        deadline: Instant,
    ) {
        let batch =
            encode_batch(self.router.metadata().as_deref(), writes, indexes).with_replication(weakest);
        let response = self.writer.write_group(group, batch, deadline).await;
        let is_moving = match &response {
            Ok(response) => response.replies.iter().any(is_not_owned),
            Err(error) => should_reroute(error, deadline),
        };
        settle(group, indexes, response, results, deadline);
        if is_moving {
            Box::pin(self.router.await_table()).await;
        } else if let [first, .., last] = *indexes
            && results[first].is_some()
            && results[last].is_none()
        {
            // Only the first writes completed. Yield before sending the rest, so that other requests, which
            // got none of this log entry's budget, come first in the next entry.
            yield_now().await;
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

/// Encodes the writes with these indexes. The namespaces of their keys decide about compression.
fn encode_batch(metadata: Option<&ClusterMetadata>, writes: &[Command], indexes: &[usize]) -> Batch {
    let bytes = indexes.iter().map(|&index| writes[index].total_bytes()).sum();
    let mut commands = Vec::with_capacity(bytes);
    let mut namespaces = UsedNamespaces::default();
    for &index in indexes {
        let write = &writes[index];
        write.for_each_namespace(|namespace| namespaces.add(namespace));
        let compressed = write.with_compressed(&|namespace| metadata?.compress_min_bytes(namespace));
        compressed.as_ref().unwrap_or(write).put(&mut commands);
    }
    let mut batch = Batch::encoded(commands.into(), indexes.len());
    batch.namespaces = namespaces;
    batch
}

/// Converts a group's response to results. Writes that must be retried get none.
fn settle(
    group: GroupId,
    indexes: &[usize],
    response: Result<Replies>,
    results: &mut WriteResults,
    deadline: Instant,
) {
    match response {
        Ok(Replies { time_ms, replies }) if replies.len() == indexes.len() => {
            for (&index, reply) in indexes.iter().zip(replies) {
                results[index] = result_of(WriteOk { group, time_ms, reply }, deadline);
            }
        }
        Ok(Replies { replies, .. }) => {
            let detail = format!("the response has {} replies for {} commands", replies.len(), indexes.len());
            fail(indexes, &Error::unknown(ErrorKind::Internal, detail).group(group), results);
        }
        Err(error) if should_reroute(&error, deadline) => {}
        Err(error) => fail(indexes, &error, results),
    }
}

pub(super) fn fail(indexes: &[usize], error: &Error, results: &mut WriteResults) {
    for &index in indexes {
        results[index] = Some(Err(error.clone()));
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

    use quorate_primitives::outcome::Outcome;

    use super::*;

    /// Returns the result of a single write that got this response.
    fn result(response: Result<Reply>, deadline: Instant) -> Option<Result<WriteOk>> {
        let replies = response.map(|reply| Replies { time_ms: 5, replies: vec![reply] });
        let mut results = vec![None];
        settle(1, &[0], replies, &mut results, deadline);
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
