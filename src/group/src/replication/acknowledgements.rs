//! Passes the answers to a stream of appends on to openraft. They stay in order, and end with the first one
//! after which the later requests no longer fit. Each is passed on only when openraft cannot take it as proof
//! of more than it says.
//!
//! openraft counts a leader's lease from when the newest request was sent that an acknowledged entry covers
//! (`InflightAppendQueue::drain_acked`). It confirms the leader's reads in the same way. But a request
//! without entries, which carries a new commit index, ends at the same entry as the request before it. So the
//! answer to the earlier request would count for the later one too, however much later that was sent.
//!
//! Suppose that a leader was stopped while another one was elected. It goes on, sends such a request, and
//! then finds old answers waiting. They would confirm it, and it would serve data that is long out of date.
//! So an acknowledgement is passed on only with the answer to the last request that ends at its entry.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{Stream, StreamExt as _, future};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult};
use quorate_base::codec::DecodeError;
use raft_store::types::{LogId, TypeConfig};

use crate::replication::network::{Rpc, malformed};

/// The stream from which openraft takes acknowledgements.
pub(crate) type AppendStream<'s> =
    Pin<Box<dyn Stream<Item = Rpc<StreamAppendResult<TypeConfig>>> + Send + 's>>;

/// The range of entries that a request covers.
#[derive(Debug)]
pub(crate) struct RequestRange {
    prev: Option<LogId>,
    last: Option<LogId>,
    /// Whether a later request ends at `last` too.
    repeated: Arc<AtomicBool>,
}

/// The newest request of a stream.
#[derive(Debug, Default)]
pub(crate) struct Requested {
    last: Option<LogId>,
    repeated: Arc<AtomicBool>,
}

impl Requested {
    /// Returns the range of the next request. Must be called for each request as openraft makes it, in that
    /// order.
    pub(crate) fn range(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> RequestRange {
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        if last == self.last {
            self.repeated.store(true, Ordering::Release);
        }
        *self = Self { last, repeated: Arc::default() };
        RequestRange { prev, last, repeated: self.repeated.clone() }
    }
}

type AnsweredAppend = Rpc<(AppendEntriesResponse<TypeConfig>, RequestRange)>;

/// Returns the results that openraft gets for these answers, which come in the order of their requests.
pub(crate) fn of<'s>(answers: impl Stream<Item = AnsweredAppend> + Send + 's) -> AppendStream<'s> {
    let results = answers.scan(false, |ended, answer| {
        let item = (!*ended).then(|| {
            let (result, last_one) = result_of(answer);
            *ended = last_one;
            result
        });
        future::ready(item)
    });
    Box::pin(results.filter_map(future::ready))
}

/// Returns the result to pass on, if there is one, and whether the later requests no longer fit.
fn result_of(answer: AnsweredAppend) -> (Option<Rpc<StreamAppendResult<TypeConfig>>>, bool) {
    let (response, RequestRange { prev, last, repeated }) = match answer {
        Ok(answered) => answered,
        Err(error) => return (Some(Err(error)), true),
    };
    let failure = match response {
        AppendEntriesResponse::Success => return (acknowledged(last, &repeated), false),
        AppendEntriesResponse::PartialSuccess(id) if id == last => {
            return (acknowledged(last, &repeated), false);
        }
        AppendEntriesResponse::PartialSuccess(id) => return (Some(Ok(Ok(id))), true),
        AppendEntriesResponse::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote))),
        AppendEntriesResponse::Conflict => match prev {
            Some(prev) => Ok(Err(StreamAppendError::Conflict(prev))),
            None => Err(malformed(DecodeError::Invalid("conflict at the start of the log"))),
        },
    };
    (Some(failure), true)
}

fn acknowledged(last: Option<LogId>, repeated: &AtomicBool) -> Option<Rpc<StreamAppendResult<TypeConfig>>> {
    (!repeated.load(Ordering::Acquire)).then_some(Ok(Ok(last)))
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use raft_store::types::{LeaderId, Payload, RaftEntry, Vote};

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { leader_id: LeaderId::new(1, 1), index }
    }

    /// Returns a request with the entries after `prev`, up to and including `last`.
    fn request(prev: u64, last: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| RaftEntry { log_id: at(index), payload: Payload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(at(prev)),
            entries: (prev + 1..=last).map(entry).collect(),
            leader_commit: None,
        }
    }

    /// Returns the entries that openraft sees acknowledged. The requests are made one after the other, and
    /// each answer comes as soon as the number of them in `answered_after` is made.
    async fn passed_on(requests: &[(u64, u64)], answered_after: &[usize]) -> Vec<u64> {
        let mut requested = Requested::default();
        let mut ranges = Vec::new();
        let mut passed_on = Vec::new();
        let mut made = requests.iter();
        for (answer, after) in answered_after.iter().enumerate() {
            while ranges.len() + answer < *after {
                let (prev, last) = made.next().unwrap();
                ranges.push(requested.range(&request(*prev, *last)));
            }
            let answered = Ok((AppendEntriesResponse::Success, ranges.remove(0)));
            let mut passed = of(futures_util::stream::iter([answered]));
            if let Some(result) = passed.next().await {
                passed_on.push(result.unwrap().unwrap().unwrap().index);
            }
        }
        passed_on
    }

    #[tokio::test]
    async fn an_acknowledgement_waits_for_the_last_request_that_ends_at_its_entry() {
        assert_eq!(
            passed_on(&[(1, 2), (2, 2)], &[2, 2]).await,
            [2],
            "one answer cannot vouch for two requests"
        );
        assert_eq!(passed_on(&[(1, 2), (2, 2), (2, 2), (2, 5)], &[4, 4, 4, 4]).await, [2, 5]);
    }

    #[tokio::test]
    async fn an_acknowledgement_that_can_vouch_for_its_own_request_only_is_told_at_once() {
        assert_eq!(passed_on(&[(1, 2), (2, 2)], &[1, 2]).await, [2, 2]);
        assert_eq!(passed_on(&[(1, 2), (2, 3), (3, 4)], &[3, 3, 3]).await, [2, 3, 4]);
    }

    #[tokio::test]
    async fn nothing_is_told_behind_a_failure() {
        let (first, second) = (at(2), at(4));
        let mut requested = Requested::default();
        let ranges = [
            requested.range(&request(1, 2)),
            requested.range(&request(2, 4)),
            requested.range(&request(4, 5)),
        ];
        let responses = [
            AppendEntriesResponse::Success,
            AppendEntriesResponse::PartialSuccess(Some(at(3))),
            AppendEntriesResponse::Success,
        ];
        let answers = responses.into_iter().zip(ranges).map(Ok);
        let passed_on: Vec<_> =
            of(futures_util::stream::iter(answers)).map(|one| one.unwrap().unwrap()).collect().await;
        assert_eq!(passed_on, [Some(first), Some(at(3))]);
        assert!(passed_on.last() < Some(&Some(second)));
    }
}
