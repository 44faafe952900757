//! Requests that make many keys disappear: a flush removes a whole namespace, and an invalidation hides what has a prefix or a tag.
//!
//! Both are atomic and linearizable within a group, but the groups carry out their parts independently.

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_state::command::{Command, Flush, Invalidate, Invalidation, Rejection, Reply};
use quorate_base::key::NamespaceId;
use quorate_state::map::SlotSet;
use quorate_base::slot::slot_of_prefix;
use tokio::time::{Instant, sleep};

use super::keyspace::Looked;
use super::router::moving;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::Batch;
use quorate_common::limits::ROUTE_PAUSE;
use crate::{Requests, Scope};

/// Makes the command that clears some slots of a group.
type Clear<'a> = &'a (dyn Fn(SlotSet) -> Command + Sync);

impl Requests {
    /// Removes every key of a namespace, or of all, from the slots of `scope`.
    pub(crate) async fn flush(
        &self,
        namespace: Option<NamespaceId>,
        scope: Scope,
        deadline: Instant,
    ) -> Result<()> {
        self.clear(&|slots| Command::Flush(Flush { namespace, slots }), scope, deadline).await
    }

    /// Lets everything disappear that these invalidations cover. Takes as long for millions of keys as for one.
    pub(crate) async fn invalidate(&self, all: Vec<Invalidation>, deadline: Instant) -> Result<()> {
        let scope = match &all[..] {
            // All keys with a prefix that contains a hash tag are in one slot.
            [Invalidation::Prefix(_, prefix)] => slot_of_prefix(prefix).map_or(Scope::All, Scope::Slot),
            _ => Scope::All,
        };
        let command = |slots| Command::Invalidate(Invalidate { slots, all: all.clone() });
        self.clear(&command, scope, deadline).await
    }

    async fn clear(&self, command: Clear<'_>, scope: Scope, deadline: Instant) -> Result<()> {
        let mut left = SlotSet::all();
        let done = self.clear_left(command, scope, &mut left, deadline).await;
        done.map_err(|error| clear_error(error, &left))
    }

    /// Clears the slots of `scope` that are left, and takes those out that are done. Each slot is cleared once, or keys that were
    /// written after the first time would be lost.
    async fn clear_left(
        &self,
        command: Clear<'_>,
        scope: Scope,
        left: &mut SlotSet,
        deadline: Instant,
    ) -> Result<()> {
        loop {
            let parts = self.parts(Looked::all(scope));
            let parts = parts.map_err(|error| Error::not_applied(error.kind, error.detail))?;
            let parts = parts.groups.into_iter().map(|(group, slots)| {
                let slots: SlotSet = slots.into_iter().flat_map(|(first, last)| first..=last).collect();
                (group, slots.within(left))
            });
            let parts = parts.filter(|(_, slots)| !slots.is_empty());
            let cleared = parts.map(|(group, slots)| self.clear_slots(command, group, slots, deadline));
            let mut moves = None;
            for (group, cleared) in all_or_unknown(join_all(cleared).await)? {
                match cleared {
                    Some(slots) => *left = left.without(&slots),
                    None => moves = Some(group),
                }
            }
            let Some(group) = moves else { return Ok(()) };
            if let Some(error) = moving(group, deadline) {
                return Err(error);
            }
            self.await_table().await;
        }
    }

    /// Clears some slots of a group. Returns the group, and the slots unless it does not own one of them: then it has cleared
    /// none.
    async fn clear_slots(
        &self,
        command: Clear<'_>,
        group: GroupId,
        slots: SlotSet,
        deadline: Instant,
    ) -> Result<(GroupId, Option<SlotSet>)> {
        loop {
            let batch = Batch::new(&[command(slots.clone())]);
            let kind = match self.write_group(group, batch, deadline).await?.replies.first() {
                Some(Reply::Rejected(Rejection::NotOwner)) => return Ok((group, None)),
                // A transaction will change one of the keys. It ends soon.
                Some(Reply::Rejected(Rejection::Held)) if Instant::now() < deadline => {
                    sleep(ROUTE_PAUSE).await;
                    continue;
                }
                Some(Reply::Rejected(Rejection::Held)) => ErrorKind::Timeout,
                Some(Reply::Rejected(Rejection::TooMany)) => ErrorKind::QueueFull,
                _ => return Ok((group, Some(slots))),
            };
            let detail = "too much was invalidated, or is held by transactions; try again later";
            return Err(Error::not_applied(kind, detail).group(group));
        }
    }
}

/// Returns the error of a request that ended with these slots left. What is cleared stays so, whatever becomes of the rest.
fn clear_error(error: Error, left: &SlotSet) -> Error {
    if *left == SlotSet::all() { error } else { Error { outcome: Some(Outcome::Unknown), ..error } }
}

/// Returns the answers to a change of several groups. If only some of them failed, the outcome is unknown.
fn all_or_unknown<T>(outcomes: Vec<Result<T>>) -> Result<Vec<T>> {
    let all = outcomes.len();
    let (mut done, mut failed) = (Vec::new(), Vec::new());
    outcomes.into_iter().for_each(|outcome| match outcome {
        Ok(answer) => done.push(answer),
        Err(error) => failed.push(error),
    });
    let certain = failed.len() == all && failed.iter().all(|e| e.outcome == Some(Outcome::NotApplied));
    match failed.into_iter().next() {
        None => Ok(done),
        Some(error) if certain => Err(error),
        Some(error) => Err(Error { outcome: Some(Outcome::Unknown), ..error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A slot may move while others are flushed already, and its new owner may have no leader.
    #[test]
    fn a_flush_that_has_done_a_part_never_says_that_nothing_was_applied() {
        let refused = || Error::not_applied(ErrorKind::NoLeader, "no leader");
        assert_eq!(clear_error(refused(), &SlotSet::all()).outcome, Some(Outcome::NotApplied));
        let left = SlotSet::all().without(&[700].into_iter().collect());
        assert_eq!(clear_error(refused(), &left).outcome, Some(Outcome::Unknown));
    }
}
