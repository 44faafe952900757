//! Sends commit indexes together with the next entries.
//!
//! openraft makes a separate request whenever the commit index has moved. These requests wake a follower as
//! often as the entries do. But while writes go on, the next entries follow within a millisecond and carry
//! the commit index as well. So after a request with few entries, openraft is not asked for the next request
//! until there are entries for it, or until [`COMMIT_HELD_MAX`] has passed. openraft makes no request before
//! it is asked for one, so its times and acknowledgements are not affected.
//!
//! The log must report what was appended. Entries never wait. A commit index waits for [`COMMIT_HELD_MAX`] at
//! most, counted from the request before it.

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use raft_store::types::TypeConfig;
use raft_store::messages::payload_bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use quorate_common::limits::{COMMIT_HELD_BYTES_MAX, COMMIT_HELD_MAX};

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// Returns the requests of `input`. Each one is asked for once there are entries after the request before it,
/// or else a little later. `submitted` is the index of the newest entry in the log.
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
        if let Some((asked, last)) = before.filter(|_| !ended) {
            let entries = submitted.wait_for(|&newest| newest > last);
            // The stream goes on in any case: after the timeout, and also if the log is gone.
            let _ = timeout_at(asked + COMMIT_HELD_MAX, entries).await;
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
    payload_bytes(request) <= COMMIT_HELD_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use openraft::vote::RaftLeaderId as _;
    use quorate_state::command::{Command, Condition, Delete, Packer};
    use quorate_base::key::Key;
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

    /// Returns how long it takes until each of the requests is made, if all are wanted at once. Each is given
    /// by the index before its entries and by its last index. `newest` is the last index in the log.
    async fn made(requests: &[(u64, u64)], payload: Payload, newest: u64) -> Vec<Duration> {
        let (_log, submitted) = watch::channel(newest);
        let requests: Vec<_> = requests.iter().map(|&(prev, last)| request(prev, last, &payload)).collect();
        // Like openraft's stream, this one does not say how many requests will come.
        let input = Box::pin(stream::iter(requests).filter(|_| std::future::ready(true)));
        let (began, mut made) = (Instant::now(), Vec::new());
        let mut requests = pin!(with_entries(input, submitted));
        while requests.next().await.is_some() {
            made.push(began.elapsed());
        }
        made
    }

    const NOW: Duration = Duration::ZERO;

    #[tokio::test(start_paused = true)]
    async fn entries_wait_for_nothing() {
        assert_eq!(made(&[(0, 1), (1, 3), (3, 4)], Payload::Blank, 4).await, [NOW; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_alone_waits_a_moment() {
        let expected = [NOW, COMMIT_HELD_MAX, 2 * COMMIT_HELD_MAX];
        assert_eq!(made(&[(0, 1), (1, 1), (1, 1)], Payload::Blank, 1).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn it_does_not_wait_behind_what_takes_long_to_apply() {
        let mut packer = Packer::new();
        let key = Key::new(0, &[b'k'; 500]).unwrap();
        let long = Command::Delete(Delete { key, condition: Condition::default() });
        while packer.len() * 500 <= COMMIT_HELD_BYTES_MAX {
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
        let began = Instant::now();
        let (next, ()) = tokio::join!(requests.next(), async {
            // The clock is paused, so this takes no real time, and the time that passes is exact.
            tokio::time::sleep(COMMIT_HELD_MAX / 5).await;
            log.send_replace(2);
        });
        assert_eq!((next.unwrap().entries.len(), began.elapsed()), (1, COMMIT_HELD_MAX / 5));
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_heartbeat_is_not_waited_for() {
        let (_log, submitted) = watch::channel(1);
        let heartbeat = Box::pin(stream::once(async { request(1, 1, &Payload::Blank) }));
        let began = Instant::now();
        assert_eq!(with_entries(heartbeat, submitted).count().await, 1);
        assert_eq!(began.elapsed(), NOW);
    }
}
