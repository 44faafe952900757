//! Filters AppendEntries responses before openraft sees them, so that a stale response cannot extend a
//! leader's lease. Responses stay in order, and the stream ends at the first one that invalidates the later
//! requests.
//!
//! openraft counts a lease, and confirms reads, from the send time of the newest request that an acknowledged
//! entry covers (`InflightAppendQueue::drain_acked`). But an empty request, which only carries a commit
//! index, ends at the same entry as the request before it. The response to the earlier request would
//! therefore count for the later one too, however much later that was sent.
//!
//! Suppose that a leader is paused while another is elected. It resumes, sends an empty request, and then
//! reads old responses. They would confirm its leadership, and it would serve stale data. So an
//! acknowledgement is forwarded only with the response to the last request that ends at its entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, future};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult};
use quorate_base::codec::DecodeError;
use raft_store::types::{LogId, TypeConfig};

use crate::replication::network::{Rpc, malformed};

/// The stream from which openraft takes acknowledgements.
pub(crate) type AppendStream<'s> = BoxStream<'s, Rpc<StreamAppendResult<TypeConfig>>>;

/// The range of entries that a request covers.
#[derive(Debug)]
pub(crate) struct RequestRange {
    prev: Option<LogId>,
    last: Option<LogId>,
    /// Whether a later append request also ends at the entry `last`.
    repeated: Arc<AtomicBool>,
}

/// The newest append request of a replication stream.
#[derive(Debug, Default)]
pub(crate) struct LastRequest {
    last: Option<LogId>,
    repeated: Arc<AtomicBool>,
}

impl LastRequest {
    /// Returns an append's entry range. Call it for each request, in openraft's order.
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

type AppendResult = Rpc<(AppendEntriesResponse<TypeConfig>, RequestRange)>;

/// Converts responses, given in request order, into the results that openraft receives.
pub(crate) fn filter_responses<'s>(
    responses: impl Stream<Item = AppendResult> + Send + 's,
) -> AppendStream<'s> {
    let results = responses.scan(false, |ended, response| {
        let item = (!*ended).then(|| {
            let (result, last_one) = result_of(response);
            *ended = last_one;
            result
        });
        future::ready(item)
    });
    Box::pin(results.filter_map(future::ready))
}

/// Returns the result to forward, if any, and whether the later requests are invalidated.
fn result_of(result: AppendResult) -> (Option<Rpc<StreamAppendResult<TypeConfig>>>, bool) {
    let (response, RequestRange { prev, last, repeated }) = match result {
        Ok(pair) => pair,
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
            None => Err(malformed(DecodeError::Invalid("append response: conflict at the log start"))),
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

    /// Returns the indexes that openraft sees acknowledged. Response `i` arrives once `respond_after[i]`
    /// requests have been sent.
    async fn passed_on(requests: &[(u64, u64)], respond_after: &[usize]) -> Vec<u64> {
        let mut requested = LastRequest::default();
        let mut ranges = Vec::new();
        let mut passed_on = Vec::new();
        let mut made = requests.iter();
        for (index, after) in respond_after.iter().enumerate() {
            while ranges.len() + index < *after {
                let (prev, last) = made.next().unwrap();
                ranges.push(requested.range(&request(*prev, *last)));
            }
            let response = Ok((AppendEntriesResponse::Success, ranges.remove(0)));
            let mut passed = filter_responses(futures_util::stream::iter([response]));
            if let Some(result) = passed.next().await {
                passed_on.push(result.unwrap().unwrap().unwrap().index);
            }
        }
        passed_on
    }

    #[tokio::test]
    async fn ack_waits_for_last_request_ending_at_its_entry() {
        assert_eq!(
            passed_on(&[(1, 2), (2, 2)], &[2, 2]).await,
            [2],
            "one response cannot confirm two requests"
        );
        assert_eq!(passed_on(&[(1, 2), (2, 2), (2, 2), (2, 5)], &[4, 4, 4, 4]).await, [2, 5]);
    }

    #[tokio::test]
    async fn unambiguous_ack_is_forwarded_at_once() {
        assert_eq!(passed_on(&[(1, 2), (2, 2)], &[1, 2]).await, [2, 2]);
        assert_eq!(passed_on(&[(1, 2), (2, 3), (3, 4)], &[3, 3, 3]).await, [2, 3, 4]);
    }

    #[tokio::test]
    async fn nothing_is_forwarded_after_a_failure() {
        let (first, second) = (at(2), at(4));
        let mut requested = LastRequest::default();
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
        let results = responses.into_iter().zip(ranges).map(Ok);
        let passed_on: Vec<_> = filter_responses(futures_util::stream::iter(results))
            .map(|one| one.unwrap().unwrap())
            .collect()
            .await;
        assert_eq!(passed_on, [Some(first), Some(at(3))]);
        assert!(passed_on.last() < Some(&Some(second)));
    }
}
