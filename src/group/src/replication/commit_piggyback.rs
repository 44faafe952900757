//! Piggybacks commit indexes on the next entries.
//!
//! openraft sends a separate request whenever the commit index moves, which wakes followers as often as
//! entries do. Under write load, however, the next entries follow within a millisecond and carry the commit
//! index anyway. So after a small request, openraft's request stream is not polled until there are new
//! entries or [`COMMIT_DELAY_MAX`] has passed. openraft creates a request only when polled, so its timestamps
//! and acknowledgements are unaffected.
//!
//! Entries are never delayed, provided that the log reports each append. A commit index is delayed by at most
//! [`COMMIT_DELAY_MAX`] after the previous request.

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use raft_store::messages::payload_bytes;
use raft_store::types::TypeConfig;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::limits::{COMMIT_DELAY_BYTES_MAX, COMMIT_DELAY_MAX};

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// Wraps `input` so that each request is pulled once there are new entries, or after a short delay.
/// `submitted` is the index of the newest entry in the log.
pub(crate) fn with_entries<S>(
    input: S,
    submitted: watch::Receiver<u64>,
) -> impl Stream<Item = AppendRequest> + Send
where
    S: Stream<Item = AppendRequest> + Send + Unpin,
{
    stream::unfold((input, submitted, None), |(mut input, mut submitted, before)| async move {
        // A heartbeat is a stream of one request, and reads wait for its end.
        let ended = input.size_hint() == (0, Some(0));
        if let Some((polled_at, last)) = before.filter(|_| !ended) {
            let entries = submitted.wait_for(|&newest| newest > last);
            // Pull the next request even if the wait timed out or the log is closed.
            let _ = timeout_at(polled_at + COMMIT_DELAY_MAX, entries).await;
        }
        let request = input.next().await?;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let before = is_brief(&request).then(|| (Instant::now(), last.map_or(0, |id| id.index)));
        Some((request, (input, submitted, before)))
    })
}

/// Returns whether a follower applies the request quickly. If not, the follower should apply it before the
/// next entries come, because it could not acknowledge them meanwhile.
fn is_brief(request: &AppendRequest) -> bool {
    payload_bytes(request) <= COMMIT_DELAY_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use openraft::vote::RaftLeaderId as _;
    use quorate_base::key::Key;
    use quorate_state::command::{BatchBuilder, Command, Condition, Delete};
    use raft_store::types::{LeaderId, LogId, Payload, RaftEntry, Vote};

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { leader_id: LeaderId::new(1, 1), index }
    }

    /// Returns a request with the entries after `prev`, up to and including `last`. Each entry has this
    /// payload.
    fn request(prev: u64, last: u64, payload: &Payload) -> AppendRequest {
        let entry = |index| RaftEntry { log_id: at(index), payload: payload.clone() };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(at(prev)),
            entries: (prev + 1..=last).map(entry).collect(),
            leader_commit: None,
        }
    }

    /// Returns when each request is produced if the stream is polled continuously. A request is given as its
    /// previous and last index. `newest` is the last index in the log.
    async fn made(requests: &[(u64, u64)], payload: Payload, newest: u64) -> Vec<Duration> {
        let (_log, submitted) = watch::channel(newest);
        let requests: Vec<_> = requests.iter().map(|&(prev, last)| request(prev, last, &payload)).collect();
        // Like openraft's stream, this one does not say how many requests will come.
        let input = Box::pin(stream::iter(requests).filter(|_| std::future::ready(true)));
        let started = Instant::now();
        let mut made = Vec::new();
        let mut requests = pin!(with_entries(input, submitted));
        while requests.next().await.is_some() {
            made.push(started.elapsed());
        }
        made
    }

    const NOW: Duration = Duration::ZERO;

    #[tokio::test(start_paused = true)]
    async fn entries_are_not_delayed() {
        assert_eq!(made(&[(0, 1), (1, 3), (3, 4)], Payload::Blank, 4).await, [NOW; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_without_entries_is_delayed() {
        let expected = [NOW, COMMIT_DELAY_MAX, 2 * COMMIT_DELAY_MAX];
        assert_eq!(made(&[(0, 1), (1, 1), (1, 1)], Payload::Blank, 1).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_not_delayed_after_a_large_request() {
        let mut packer = BatchBuilder::new();
        let key = Key::new(0, &[b'k'; 500]).unwrap();
        let long = Command::Delete(Delete { key, condition: Condition::default() });
        while packer.len() * 500 <= COMMIT_DELAY_BYTES_MAX {
            packer.push(&long);
        }
        let entry = Payload::Normal(packer.finish(0, 0));
        assert_eq!(made(&[(0, 1), (1, 1)], entry, 1).await, [NOW; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_entries_end_the_wait() {
        let (log, submitted) = watch::channel(1);
        let input = stream::iter([request(0, 1, &Payload::Blank), request(1, 2, &Payload::Blank)]);
        let mut requests = pin!(with_entries(input, submitted));
        requests.next().await.unwrap();
        let started = Instant::now();
        let (next, ()) = tokio::join!(requests.next(), async {
            // The clock is paused, so this takes no real time, and the time that passes is exact.
            tokio::time::sleep(COMMIT_DELAY_MAX / 5).await;
            log.send_replace(2);
        });
        assert_eq!((next.unwrap().entries.len(), started.elapsed()), (1, COMMIT_DELAY_MAX / 5));
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_stream_ends_without_delay() {
        let (_log, submitted) = watch::channel(1);
        let heartbeat = Box::pin(stream::once(async { request(1, 1, &Payload::Blank) }));
        let started = Instant::now();
        assert_eq!(with_entries(heartbeat, submitted).count().await, 1);
        assert_eq!(started.elapsed(), NOW);
    }
}
