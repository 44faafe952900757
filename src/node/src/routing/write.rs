//! Many writes at once: sorted by group, sent side by side, answered in the order asked. Writes about the same key
//! keep their order.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use quorate_base::GroupId;
use quorate_state::command::{CompressFrom, Encode, Rejection, Replies, Reply};
use quorate_base::limits::{ENTRY_BUDGET_BYTES, PACKED_BYTES_TARGET, PACKED_COMMANDS_MAX};
use quorate_state::map::KeyRef;
use quorate_base::slot::Slot;
use smallvec::smallvec;
use tokio::time::Instant;

use super::Requests;
use crate::txn::held_too_long;
use super::router::{is_again, moving};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_common::limits::{TXNS_AT_ONCE_MAX, WRITE_BATCH_REPLY_BYTES_MAX};
use quorate_common::namespace::Replication;
use crate::{Few, WriteOk};

/// The results so far, in the order asked. A result is `None` while the write has to be sent, or sent again.
type WriteResults = Vec<Option<Result<WriteOk>>>;

/// The writes of one group.
struct GroupWrites {
    group: GroupId,
    /// Their places in the order asked.
    places: Few<usize>,
    /// For each message that was sent, the number of its writes and the answer.
    answers: Few<(usize, Result<Replies>)>,
    /// Whether the group did not own a slot.
    is_moving: bool,
}

impl Requests {
    /// Carries out writes. Those of one group keep their order. A write that met an outdated slot table, or a key that a
    /// transaction holds, is sent again until the deadline. `weakest` bounds the replication that namespaces may choose.
    pub(crate) async fn write_many<W: Encode + Sync>(
        &self,
        writes: &[W],
        weakest: Replication,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let mut results: WriteResults = writes.iter().map(|_| None).collect();
        loop {
            let (mut groups, across) = self.sort_writes(writes, &mut results);
            let crosses = !across.is_empty();
            let across = across.into_iter().filter_map(|place| Some((place, writes[place].command()?)));
            let across = across.map(async |(place, write)| (place, self.write_across(write, deadline).await));
            let last = groups.pop();
            let others =
                groups.into_iter().map(|group| self.write_in_order(group, writes, weakest, deadline));
            // Most requests are about one group, which needs no more than its own future.
            let (done, crossed): (Few<_>, _) = match last {
                Some(only) if others.len() == 0 && !crosses => {
                    (smallvec![self.write_in_order(only, writes, weakest, deadline).await], Vec::new())
                }
                last => {
                    let last = last.map(|group| self.write_in_order(group, writes, weakest, deadline));
                    let (done, crossed) = join(join_all(others.chain(last)), join_all(across)).await;
                    (done.into(), crossed)
                }
            };
            crossed.into_iter().for_each(|(place, result)| results[place] = Some(result));
            let moved = done.iter().filter(|group| group.is_moving).count();
            done.into_iter().for_each(|group| group.settle(&mut results, deadline));
            refuse_if_full(&mut results);
            if results.iter().all(Option::is_some) {
                return results.into_iter().flatten().collect();
            }
            if moved > 0 {
                self.await_table().await;
            }
        }
    }

    /// Sorts the writes without a result by group, and returns the places of those whose keys are in several
    /// groups. Of the writes about one key, a write of the second kind waits for all before it, and those behind
    /// it wait for it: they are left out. Writes that have no group get an error.
    fn sort_writes<W: Encode>(
        &self,
        writes: &[W],
        results: &mut WriteResults,
    ) -> (Few<GroupWrites>, Vec<usize>) {
        let mut groups = Few::new();
        // The keys of the writes within a group are needed only if others follow.
        let (mut across, mut within, mut taken) = (Vec::new(), None::<BTreeSet<KeyRef<'_>>>, BTreeSet::new());
        for (place, write) in writes.iter().enumerate() {
            if results[place].is_some() {
                continue;
            }
            let group = match self.group_of_keys(write.keys().map(|key| key.slot())) {
                Ok(group) => group,
                Err(error) => {
                    results[place] = Some(Err(error));
                    continue;
                }
            };
            if !taken.is_empty() && write.keys().any(|key| taken.contains(&key)) {
                taken.extend(write.keys());
            } else if let Some(group) = group {
                GroupWrites::among(&mut groups, group).places.push(place);
                within.iter_mut().for_each(|within| within.extend(write.keys()));
            } else {
                let places = groups.iter().flat_map(|of| &of.places);
                let sent = || places.flat_map(|&place| writes[place].keys()).collect();
                let within = within.get_or_insert_with(sent);
                let waits = across.len() >= TXNS_AT_ONCE_MAX || write.keys().any(|key| within.contains(&key));
                taken.extend(write.keys());
                across.extend((!waits).then_some(place));
            }
        }
        (groups, across)
    }

    /// Returns the group of these slots, or `None` if they are in several groups.
    pub(crate) fn group_of_keys(&self, slots: impl Iterator<Item = Slot>) -> Result<Option<GroupId>> {
        let mut groups = slots.map(|slot| self.group_of(slot));
        let none = || Error::not_applied(ErrorKind::BadRequest, "the command has no key");
        let group = groups.next().ok_or_else(none)??;
        for other in groups {
            if other? != group {
                return Ok(None);
            }
        }
        Ok(Some(group))
    }

    /// Sends the writes of one group, as many at a time as fit into one entry. Stops early if the replies are large, so
    /// that the caller can check their total size.
    async fn write_in_order<W: Encode>(
        &self,
        mut of: GroupWrites,
        writes: &[W],
        weakest: Replication,
        deadline: Instant,
    ) -> GroupWrites {
        let keys = of.places.iter().flat_map(|&place| writes[place].keys());
        let asked = self.doc().and_then(|doc| keys.map(|key| doc.replication_of(key.namespace())).min());
        let replication = asked.unwrap_or_default().min(weakest);
        let (mut sent, mut reply_bytes) = (0, 0);
        while sent < of.places.len() && reply_bytes < ENTRY_BUDGET_BYTES {
            let from = |namespace| self.compress_from(namespace);
            let (batch, count) = next_batch(writes, &of.places[sent..], &from);
            let answer = self.write_group(of.group, batch.replicated(replication), deadline).await;
            let replies = answer.as_ref().map_or(&[][..], |answer| &answer.replies);
            let is_removed = answer.as_ref().is_err_and(|error| is_again(error, deadline));
            of.is_moving = is_removed || replies.iter().any(is_not_owned);
            // Later writes must not overtake one that has to be sent again.
            let is_repeated = is_removed || replies.iter().any(|reply| is_not_owned(reply) || is_held(reply));
            reply_bytes += replies.iter().map(Reply::data_bytes).sum::<usize>();
            of.answers.push((count, answer));
            sent += count;
            if is_repeated {
                break;
            }
        }
        of
    }
}

/// Fails the writes that were not applied yet if the replies so far have reached their limit. The first write is never
/// failed, so a caller that resubmits the rest makes progress.
fn refuse_if_full(results: &mut WriteResults) {
    if results.iter().all(Option::is_some) || results[0].is_none() {
        return;
    }
    let reply_bytes: usize = results.iter().flatten().flatten().map(|done| done.reply.data_bytes()).sum();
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

/// Encodes the first of these writes, and as many more as one entry and its answer may hold. Their values are
/// compressed as `from` says.
fn next_batch<W: Encode>(writes: &[W], places: &[usize], from: CompressFrom<'_>) -> (Batch, usize) {
    let mut bytes = 0;
    let fits = |place: &&usize| {
        let is_first = bytes == 0;
        bytes += writes[**place].bytes();
        is_first || bytes <= PACKED_BYTES_TARGET
    };
    let count = places.iter().take(PACKED_COMMANDS_MAX).take_while(fits).count();
    let mut commands = Vec::with_capacity(bytes);
    for &place in &places[..count] {
        match writes[place].compressed(from) {
            Some(compressed) => Encode::put(&compressed, &mut commands),
            None => writes[place].put(&mut commands),
        }
    }
    (Batch::encoded(commands.into(), count), count)
}

impl GroupWrites {
    /// Returns the writes of a group, and adds them if they are missing. `all` are in order of their groups.
    fn among(all: &mut Few<Self>, group: GroupId) -> &mut Self {
        let at = all.binary_search_by_key(&group, |of| of.group).unwrap_or_else(|at| {
            all.insert(at, Self { group, places: Few::new(), answers: Few::new(), is_moving: false });
            at
        });
        &mut all[at]
    }

    /// Turns the answers into results. Writes that were not sent, or have to be sent again, get none.
    fn settle(self, results: &mut WriteResults, deadline: Instant) {
        let (group, mut places) = (self.group, self.places.into_iter());
        for (count, answer) in self.answers {
            let places = places.by_ref().take(count);
            match answer {
                Ok(Replies { time_ms, replies }) if replies.len() == count => {
                    for (place, reply) in places.zip(replies) {
                        results[place] = result_of(WriteOk { group, time_ms, reply }, deadline);
                    }
                }
                Ok(Replies { replies, .. }) => {
                    let detail = format!("{} replies came to {count} commands", replies.len());
                    let error = Error::unknown(ErrorKind::Internal, detail).group(group);
                    places.for_each(|place| results[place] = Some(Err(error.clone())));
                }
                Err(error) if is_again(&error, deadline) => {}
                Err(error) => places.for_each(|place| results[place] = Some(Err(error.clone()))),
            }
        }
    }
}

fn is_not_owned(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::NotOwner))
}

fn is_held(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Held))
}

/// Returns a write's result. Returns `None` if the write has to be sent again, and there is time: the group did not own
/// the slot, or a transaction held a key.
fn result_of(done: WriteOk, deadline: Instant) -> Option<Result<WriteOk>> {
    match &done.reply {
        reply if is_not_owned(reply) => moving(done.group, deadline).map(Err),
        reply if is_held(reply) => (Instant::now() >= deadline).then(|| Err(held_too_long())),
        _ => Some(Ok(done)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_util::outcome::Outcome;

    /// Returns the result of one write that got this answer.
    fn result(answer: Result<Reply>, deadline: Instant) -> Option<Result<WriteOk>> {
        let replies = answer.map(|reply| Replies { time_ms: 5, replies: vec![reply] });
        let mut results = vec![None];
        GroupWrites { group: 1, places: smallvec![0], answers: smallvec![(1, replies)], is_moving: false }
            .settle(&mut results, deadline);
        results.remove(0)
    }

    #[test]
    fn a_command_that_met_an_outdated_table_goes_out_again_while_there_is_time() {
        let not_owned = || Ok(Reply::Rejected(Rejection::NotOwner));
        assert_eq!(result(not_owned(), Instant::now() + Duration::from_secs(60)), None);
        let error = result(not_owned(), Instant::now()).expect("there is no time").unwrap_err();
        assert_eq!((error.kind, error.outcome), (ErrorKind::Moving, Some(Outcome::NotApplied)));
    }

    #[test]
    fn any_other_end_of_a_command_is_final() {
        let later = Instant::now() + Duration::from_secs(60);
        let reply = Reply::Rejected(Rejection::Missing);
        let rejected = WriteOk { group: 1, time_ms: 5, reply: reply.clone() };
        assert_eq!(result(Ok(reply), later), Some(Ok(rejected)));
        let unknown = Error::unknown(ErrorKind::Timeout, "late");
        assert_eq!(result(Err(unknown.clone()), later), Some(Err(unknown)));
    }
}
