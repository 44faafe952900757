//! Writes to one group: a single command, or those commands of a pipeline that fit into one log entry.
//!
//! Both use the same rules, which are the functions at the end of this file, to decide whether a response is
//! final or the write must be sent again.

use std::slice;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, UsedNamespaces};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Rejection, Replies, Reply};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Requests;
use crate::errors::contention_timeout;
use crate::metadata::ClusterMetadata;
use crate::routing::{common_group, moving, should_reroute};
use crate::{Acknowledge, RequestContext, WriteOk};

/// The results in request order. `None` means that the write must still be sent or retried.
pub(super) type WriteResults = [Option<Result<WriteOk>>];

impl Requests {
    /// Executes one write that has been admitted.
    ///
    /// # Errors
    /// See [`crate::Node::write`].
    pub async fn write(
        &self,
        command: &Command,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        let writes = slice::from_ref(command);

        // The slot table is only a hint. If the slot has moved, or a transaction has locked the key, the
        // group rejects the command without applying it, so it is safe to send it again.
        let result = loop {
            let group = match self.router.with_metadata(|metadata| group_of_command(metadata, command)) {
                Ok(Some(group)) => group,
                // Boxing keeps the state of transactions out of the future of a write to one group.
                Ok(None) => break Box::pin(self.write_across_groups(command, acknowledge, context)).await,
                Err(error) => break Err(error),
            };

            let batch = self.encode_batch(writes, &[0], acknowledge);
            let response = self.writer.write_group(group, batch, context).await;

            let has_moved = is_misrouted(&response, context.deadline);
            let result = final_result(group, response, context.deadline);
            if has_moved {
                Box::pin(self.router.await_table()).await;
            }
            if let Some(result) = result {
                break result;
            }
        };

        self.operations.written(writes, slice::from_ref(&result));
        result
    }

    /// Sends the writes of a pipeline with these indexes as one batch, and records the results that are
    /// final.
    pub(super) async fn write_to_group(
        &self,
        group: GroupId,
        indexes: &[usize],
        writes: &[Command],
        results: &mut WriteResults,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) {
        let batch = self.encode_batch(writes, indexes, acknowledge);
        let response = self.writer.write_group(group, batch, context).await;

        let has_moved = is_misrouted(&response, context.deadline);
        settle(group, indexes, response, results, context.deadline);

        if has_moved {
            Box::pin(self.router.await_table()).await;
        } else if let [first, .., last] = *indexes
            && results[first].is_some()
            && results[last].is_none()
        {
            // Only the first writes completed, because they used up the log entry's budget for replies and
            // work. Yield before sending the rest, so that the other requests, which got none of that
            // budget, come first in the next entry.
            yield_now().await;
        }
    }

    /// Encodes the writes with these indexes. The namespaces of their keys decide about compression.
    fn encode_batch(&self, writes: &[Command], indexes: &[usize], acknowledge: Acknowledge) -> Batch {
        let metadata = self.router.metadata();
        let compress_min_bytes = |namespace| metadata.as_ref()?.compress_min_bytes(namespace);

        let bytes = indexes.iter().map(|&index| writes[index].total_bytes()).sum();
        let mut commands = Vec::with_capacity(bytes);
        let mut namespaces = UsedNamespaces::default();
        for &index in indexes {
            let write = &writes[index];
            write.for_each_namespace(|namespace| namespaces.add(namespace));
            write.with_compressed(&compress_min_bytes).as_ref().unwrap_or(write).put(&mut commands);
        }

        let mut batch = Batch::encoded(commands.into(), indexes.len());
        batch.namespaces = namespaces;
        batch.with_replication(acknowledge.weakest_mode())
    }
}

/// Returns the group of a command's keys, or `None` if they are in several groups.
pub(super) fn group_of_command(metadata: &ClusterMetadata, command: &Command) -> Result<Option<GroupId>> {
    match command.common(|key| metadata.group_of(key.slot())).flatten() {
        Some(group) => Ok(Some(group)),
        None => common_group(metadata, command.keys().map(Key::slot)),
    }
}

/// Returns whether a response shows that the local slot table, which maps slots to groups, is out of date.
fn is_misrouted(response: &Result<Replies>, deadline: Instant) -> bool {
    match response {
        Ok(response) => response.replies.iter().any(is_not_owned),
        Err(error) => should_reroute(error, deadline),
    }
}

/// Converts a group's response to the result of a single write. Returns `None` if it must be retried.
fn final_result(group: GroupId, response: Result<Replies>, deadline: Instant) -> Option<Result<WriteOk>> {
    let mut result = None;
    settle(group, &[0], response, slice::from_mut(&mut result), deadline);
    result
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
                results[index] = result_of(WriteOk::new(group, time_ms, reply), deadline);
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

/// Returns a write's result. If it was misrouted or hit a locked key, returns `None` while there is time to
/// retry, and an error after that.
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
    use quorate_primitives::time::GroupTime;

    use super::*;

    /// Returns the result of a single write that got this response, or `None` if it must be retried.
    fn result(response: Result<Reply>, deadline: Instant) -> Option<Result<WriteOk>> {
        let replies = response.map(|reply| Replies { time_ms: GroupTime::from_ms(5), replies: vec![reply] });
        final_result(1, replies, deadline)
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
        let rejected = WriteOk::new(1, GroupTime::from_ms(5), reply.clone());
        assert_eq!(result(Ok(reply), later), Some(Ok(rejected)));
        let unknown = Error::unknown(ErrorKind::Timeout, "late");
        assert_eq!(result(Err(unknown.clone()), later), Some(Err(unknown)));
    }
}
