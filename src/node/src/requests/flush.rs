//! Bulk removal: a flush deletes a namespace's keys, and an invalidation hides the keys with a prefix or
//! tag. Both spare distributed locks, because code that clears a cache does not mean to give them a second
//! owner.
//!
//! Both are atomic and linearizable within a group, but each group clears its own slots independently of
//! the others.

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::slot::slot_of_prefix;
use quorate_state::command::{Command, Flush, FlushExceptLocks, Invalidate, Invalidation, Rejection, Reply};
use quorate_state::map::SlotSet;
use tokio::time::Instant;

use crate::errors::partly_applied;
use crate::reads::keyspace::QueryRange;
use crate::routing::should_reroute;
use crate::{RequestContext, Requests, Scope};

/// Builds the command that clears a set of slots in one group.
type Clear<'a> = &'a (dyn Fn(SlotSet) -> Command + Sync);

impl Requests {
    /// Deletes the keys of a namespace, or with `None` of all namespaces, in the slots of `scope`.
    pub(crate) async fn flush(
        &self,
        namespace: Option<NamespaceId>,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<()> {
        let command = |slots| Command::FlushExceptLocks(FlushExceptLocks(Flush { namespace, slots }));
        self.clear(&command, scope, context).await
    }

    /// Applies invalidations. The cost does not depend on the number of keys affected.
    pub(crate) async fn invalidate(&self, all: Vec<Invalidation>, context: RequestContext<'_>) -> Result<()> {
        let scope = match &all[..] {
            // All keys with a prefix that contains a hash tag are in one slot.
            [Invalidation::Prefix(_, prefix)] => slot_of_prefix(prefix).map_or(Scope::All, Scope::Slot),
            _ => Scope::All,
        };
        let all: Vec<_> = all.into_iter().map(Invalidation::sparing_locks).collect();

        let command = |slots| Command::Invalidate(Invalidate { slots, invalidations: all.clone() });
        self.clear(&command, scope, context).await
    }

    async fn clear(&self, command: Clear<'_>, scope: Scope, context: RequestContext<'_>) -> Result<()> {
        let mut left = SlotSet::all();
        let result = self.clear_remaining(command, scope, &mut left, context).await;
        result.map_err(|error| clear_error(error, &left))
    }

    /// Clears the slots of `scope` that are in `left`, removing them from it as they complete. No slot is
    /// cleared twice, since that would delete keys written in between.
    async fn clear_remaining(
        &self,
        command: Clear<'_>,
        scope: Scope,
        left: &mut SlotSet,
        context: RequestContext<'_>,
    ) -> Result<()> {
        loop {
            let parts = self.reader.plan_query(QueryRange::all(scope));
            let parts = parts.map_err(|error| Error::not_applied(error.kind, error.detail))?;
            let parts = parts.groups.into_iter().map(|(group, slots)| {
                let slots = SlotSet::from_iter(slots);
                (group, slots.intersection(left))
            });
            let parts = parts.filter(|(_, slots)| !slots.is_empty());
            let cleared = parts.map(|(group, slots)| self.clear_slots(command, group, slots, context));

            // A group that no longer owns its slots. They are planned again with a newer slot table.
            let mut moves = None;
            for (group, cleared) in all_or_unknown(join_all(cleared).await)? {
                match cleared {
                    Some(slots) => *left = left.without(&slots),
                    None => moves = Some(group),
                }
            }
            let Some(group) = moves else { return Ok(()) };
            self.router.await_move(group, context.deadline).await?;
        }
    }

    /// Clears slots in one group. Returns the group and the cleared slots, or `None` if it does not own all
    /// of them and so cleared nothing.
    async fn clear_slots(
        &self,
        command: Clear<'_>,
        group: GroupId,
        slots: SlotSet,
        context: RequestContext<'_>,
    ) -> Result<(GroupId, Option<SlotSet>)> {
        loop {
            let batch = Batch::new(&[command(slots.clone())]);
            let written = match self.writer.write_group(group, batch, context).await {
                Err(error) if should_reroute(&error, context.deadline) => return Ok((group, None)),
                written => written?,
            };
            let kind = match written.replies.first() {
                Some(Reply::Rejected(Rejection::NotOwner)) => return Ok((group, None)),
                // The prepare of a cross-group transaction, which locks keys, was ahead of this command in
                // the log. The leader now knows those locks, so the next attempt waits there until they are
                // released.
                Some(Reply::Rejected(Rejection::Locked)) if Instant::now() < context.deadline => continue,
                Some(Reply::Rejected(Rejection::Locked)) => ErrorKind::Timeout,
                Some(Reply::Rejected(Rejection::TooMany)) => ErrorKind::QueueFull,
                _ => return Ok((group, Some(slots))),
            };
            let detail =
                "too many pending invalidations, or keys are locked by transactions; try again later";
            return Err(Error::not_applied(kind, detail).group(group));
        }
    }
}

/// Returns the error for a request that failed with these slots left. The outcome is unknown if any slot was
/// already cleared.
fn clear_error(error: Error, left: &SlotSet) -> Error {
    if *left == SlotSet::all() { error } else { partly_applied(error) }
}

/// Collects the results of a change to several groups. The outcome of a failure is unknown, unless every
/// group has reported that it applied nothing.
fn all_or_unknown<T>(outcomes: Vec<Result<T>>) -> Result<Vec<T>> {
    let all = outcomes.len();
    let mut succeeded = Vec::new();
    let mut failed = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(response) => succeeded.push(response),
            Err(error) => failed.push(error),
        }
    }
    let certain = failed.len() == all && failed.iter().all(|e| e.outcome == Some(Outcome::NotApplied));
    match failed.into_iter().next() {
        None => Ok(succeeded),
        Some(error) if certain => Err(error),
        Some(error) => Err(partly_applied(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A slot may migrate to a leaderless group after other slots have been flushed.
    #[test]
    fn partial_flush_never_reports_not_applied() {
        let refused = || Error::not_applied(ErrorKind::NoLeader, "no leader");

        // The second argument is the slots that have not been flushed yet.
        assert_eq!(clear_error(refused(), &SlotSet::all()).outcome, Some(Outcome::NotApplied));
        let left = SlotSet::all().without(&[700].into_iter().collect());
        assert_eq!(clear_error(refused(), &left).outcome, Some(Outcome::Unknown));
    }
}
