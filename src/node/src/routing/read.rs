//! Many reads at once: sorted by group and consistency, sent side by side, answered in the order asked.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_state::map::{Lookup, ValuePart};
use tokio::time::{Instant, timeout_at};

use super::Requests;
use super::router::{is_again, millis_until, moving, proof};
use quorate_common::client_memory::{current_client_buffer, wait_for_evictions};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Findings, GroupQuery};
use quorate_common::limits::{NO_LEADER_RETRY_AFTER_MS, READ_ANSWER_BYTES_MAX, READ_ATTEMPT_MAX, READ_BATCH_BYTES_MAX};
use crate::rpc::{GroupAnswer, GroupRead};
use quorate_common::config::consistency::Consistency;
use crate::{Read, ReadOk};
use quorate_common::trace;

/// The results so far, in the order asked. A result is `None` while the read has to be sent, or sent again.
type ReadResults = Vec<Option<Result<ReadOk>>>;

impl Requests {
    /// Carries out reads. A read that met an outdated slot table, or did not fit into an answer, is sent again until
    /// the deadline.
    pub(crate) async fn read_many(&self, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
        self.read_at_least(reads, reads.len(), deadline).await
    }

    /// Like [`Self::read_many`] for the first `required` reads. The others fail with `too-large` once the results are as
    /// large as one response of a group.
    pub(crate) async fn read_at_least(
        &self,
        reads: &[Read],
        required: usize,
        deadline: Instant,
    ) -> Vec<Result<ReadOk>> {
        let (mut results, mut missing): (ReadResults, _) = (vec![None; reads.len()], reads.len());
        let mut charge = None;
        loop {
            wait_for_evictions().await;
            let asked = self.sort_reads(reads, &mut results).into_iter().map(|((group, _), places)| {
                let consistency = reads[places[0]].consistency;
                let keys =
                    places.iter().map(|&place| (&reads[place].key, reads[place].part.clone())).collect();
                async move { (group, places, self.read_keys(group, consistency, keys, deadline).await) }
            });
            for (group, places, mut answer) in join_all(asked).await {
                for (at, place) in places.into_iter().enumerate() {
                    results[place] = found(group, &reads[place], &mut answer, at, deadline);
                }
            }
            let left = results.iter().filter(|result| result.is_none()).count();
            if left == 0 {
                return results.into_iter().flatten().collect();
            }
            // What did not fit into an answer is asked for at once. Keys that found no group wait a moment.
            if left == missing {
                self.await_table().await;
            }
            missing = left;
            // The results stay in memory during the next round trip.
            let bytes = result_bytes(&results);
            charge = charge.or_else(current_client_buffer);
            if let Some(charge) = &mut charge {
                charge.set(bytes);
            }
            let has_required = results.iter().take(required).all(Option::is_some);
            let bytes_max = if has_required { READ_ANSWER_BYTES_MAX } else { READ_BATCH_BYTES_MAX };
            if bytes >= bytes_max {
                refuse_remaining(&mut results, bytes_max);
            }
        }
    }

    /// Sorts the reads without a result by what can travel together. Reads that have no group get an error.
    fn sort_reads(&self, reads: &[Read], results: &mut ReadResults) -> BTreeMap<(GroupId, u8), Vec<usize>> {
        let mut sorted: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (place, read) in reads.iter().enumerate() {
            if results[place].is_some() {
                continue;
            }
            match self.group_of(read.key.slot()) {
                Ok(group) => sorted.entry((group, read.consistency as u8)).or_default().push(place),
                Err(error) => results[place] = Some(Err(error.without_outcome())),
            }
        }
        sorted
    }

    async fn read_keys(
        &self,
        group: GroupId,
        consistency: Consistency,
        keys: Vec<(&Key, ValuePart)>,
        deadline: Instant,
    ) -> Result<GroupAnswer> {
        let query = GroupQuery::Keys(keys);
        // Most reads are answered here. What fails takes the longer way, and so does a traced request, whose steps are
        // logged there.
        if consistency != Consistency::Local
            && !trace::enabled()
            && let Some(replica) = self.led_here(group)
            && let within = deadline.min(Instant::now() + READ_ATTEMPT_MAX)
            && let Ok(Ok(answer)) = timeout_at(within, replica.read(&query, proof(consistency, None))).await
        {
            trace::note(|noted| noted.group = Some(group));
            return Ok(GroupAnswer { answer, staleness_ms: None });
        }
        let timeout_ms = millis_until(deadline);
        self.read_group(GroupRead { group, consistency, follower: None, timeout_ms, query }, deadline).await
    }
}

/// Returns the size of the values in the results so far.
fn result_bytes(results: &ReadResults) -> usize {
    results.iter().flatten().flatten().filter_map(|read| Some(read.entry.as_ref()?.plain_bytes())).sum()
}

/// Fails the reads without a result, because the others have reached `bytes_max`.
fn refuse_remaining(results: &mut ReadResults, bytes_max: usize) {
    let detail = format!("the results before this one exceed {bytes_max} bytes; request fewer keys at once");
    let full = Error::of_read(ErrorKind::TooLarge, detail);
    results.iter_mut().filter(|result| result.is_none()).for_each(|result| *result = Some(Err(full.clone())));
}

/// Returns the result of the read at index `at` of an answer, and takes its entry out of the answer. Returns
/// `None` if the read has to be sent again.
fn found(
    group: GroupId,
    read: &Read,
    answer: &mut Result<GroupAnswer>,
    at: usize,
    deadline: Instant,
) -> Option<Result<ReadOk>> {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) if is_again(error, deadline) => return None,
        Err(error) => return Some(Err(error.clone())),
    };
    let staleness = answer.staleness_ms.map(Duration::from_millis);
    if read.consistency == Consistency::Local
        && let Some(allowed) = read.max_staleness
        && staleness.is_none_or(|staleness| staleness > allowed)
    {
        let behind =
            staleness.map_or("any time".to_owned(), |staleness| format!("{} ms", staleness.as_millis()));
        let detail = format!("this replica may be {behind} behind, {} ms are allowed", allowed.as_millis());
        let error = Error::of_read(ErrorKind::TooStale, detail).group(group);
        return Some(Err(error.retry_after_ms(NO_LEADER_RETRY_AFTER_MS)));
    }
    let Findings::Keys(found) = &mut answer.answer.findings else {
        let detail = "a read was answered by something else";
        return Some(Err(Error::of_read(ErrorKind::Internal, detail).group(group)));
    };
    let entry = match found.get_mut(at).map(|found| std::mem::replace(found, Lookup::Miss)) {
        Some(Lookup::Hit(entry)) => match entry.plain() {
            Ok(entry) => Some(entry),
            Err(error) => {
                return Some(Err(Error::of_read(ErrorKind::Internal, error.to_string()).group(group)));
            }
        },
        Some(Lookup::Miss) => None,
        Some(Lookup::NotOwner) => return moving(group, deadline).map(|error| Err(error.without_outcome())),
        // The answer was full before this key.
        None => return None,
    };
    Some(Ok(ReadOk {
        group,
        entry,
        version: answer.answer.version,
        parted: answer.answer.parted,
        time_ms: answer.answer.time_ms,
        consistency: read.consistency,
        staleness_ms: answer.staleness_ms,
    }))
}

#[cfg(test)]
mod tests;
