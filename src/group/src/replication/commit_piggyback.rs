//! Piggybacks commit indexes on the next entries, to save messages from a leader to a follower.
//!
//! openraft sends a separate request whenever the commit index moves. For a lone write, that request costs
//! up to half of its replication. The next entries or the next heartbeat carry the commit index anyway. So
//! after a small request, openraft's request stream is not polled until there are new entries or a
//! heartbeat is due. openraft creates a request only when polled, so its timestamps and acknowledgements
//! are unaffected.
//!
//! Each time that a follower applies entries has a fixed cost too. So that it applies more at once,
//! requests with entries repeat the last commit index that was sent, until a heartbeat interval has passed
//! or the follower has [`COMMIT_DELAY_BYTES_MAX`] to apply.
//!
//! Some followers need the commit index promptly: one that [awaits commits](crate::commit_demand), or has
//! yet to learn that a leader's first entry or a membership is committed. For them the pause is only
//! [`COMMIT_DELAY_MAX`], and no old commit index is repeated. Entries are never delayed, provided that the
//! log reports each append.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use raft_store::messages::payload_bytes;
use raft_store::types::{LogId, Payload, TypeConfig};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

use crate::limits::{COMMIT_DELAY_BYTES_MAX, COMMIT_DELAY_MAX};

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// Decides when the next request to one follower is created.
pub(crate) struct CommitPiggyback {
    /// The index of the newest entry in the log.
    submitted: watch::Receiver<u64>,
    /// Whether the follower has reported that it needs to learn of commits promptly, for example for a
    /// watch.
    awaits_commits: watch::Receiver<bool>,
    heartbeat: Duration,
    /// Kept between pauses, because extending a timer is far cheaper than registering one.
    timer: Pin<Box<Sleep>>,
    /// The time of the last request and the index at which it ended, unless it was large.
    last_request: Option<(Instant, u64)>,
    /// The last entry sent that begins a leadership or changes the membership. It is cleared once its
    /// commit has been sent too.
    role_entry: Option<LogId>,
    sent_commit: Option<SentCommit>,
}

/// The last commit index that was sent unchanged, instead of being replaced with an earlier one.
struct SentCommit {
    commit: Option<LogId>,
    at: Instant,
    /// The size of the entries sent since.
    later_bytes: usize,
}

impl CommitPiggyback {
    pub(crate) fn new(
        submitted: watch::Receiver<u64>,
        awaits_commits: watch::Receiver<bool>,
        heartbeat: Duration,
    ) -> Self {
        let timer = Box::pin(sleep(heartbeat));
        Self {
            submitted,
            awaits_commits,
            heartbeat,
            timer,
            last_request: None,
            role_entry: None,
            sent_commit: None,
        }
    }

    /// Wraps `input` so that each request is pulled only when it is worth sending.
    pub(crate) fn pace<S>(self, input: S) -> impl Stream<Item = AppendRequest> + Send
    where
        S: Stream<Item = AppendRequest> + Send + Unpin,
    {
        stream::unfold((input, self), |(mut input, mut piggyback)| async move {
            // Do not pause at the end of the input. A heartbeat is a stream of one request, and reads wait
            // for that stream to end.
            if input.size_hint() != (0, Some(0)) {
                piggyback.pause().await;
            }
            let mut request = input.next().await?;
            piggyback.defer_commit(&mut request);
            piggyback.record(&request);
            Some((request, (input, piggyback)))
        })
    }

    /// Waits until the log has a new entry, or until the commit index may be delayed no longer. Also returns
    /// if the log is closed.
    async fn pause(&mut self) {
        let Some((sent_at, last)) = self.last_request else { return };
        loop {
            let delay = if self.is_awaited() { COMMIT_DELAY_MAX } else { self.heartbeat };
            self.timer.as_mut().reset(sent_at + delay);
            tokio::select! {
                biased;
                () = self.submitted.wait_for(|&newest| newest > last).map(drop) => return,
                () = &mut self.timer => return,
                Ok(()) = self.awaits_commits.changed() => {}
            }
        }
    }

    fn is_awaited(&mut self) -> bool {
        *self.awaits_commits.borrow_and_update() || self.role_entry.is_some()
    }

    /// Replaces the request's commit index with the last one sent, if the follower can wait for the new
    /// one.
    fn defer_commit(&mut self, request: &mut AppendRequest) {
        // openraft never sends the same commit index twice, so it may be withheld only if a later one will
        // follow. That is the case if the request contains an entry that is not committed yet.
        let is_followed = request.entries.last().map(|entry| entry.log_id) > request.leader_commit;
        if is_followed
            && !self.is_awaited()
            && let Some(sent) = &mut self.sent_commit
        {
            sent.later_bytes += payload_bytes(request);
            if sent.later_bytes <= COMMIT_DELAY_BYTES_MAX && sent.at.elapsed() < self.heartbeat {
                request.leader_commit = sent.commit;
                return;
            }
        }
        self.sent_commit =
            Some(SentCommit { commit: request.leader_commit, at: Instant::now(), later_bytes: 0 });
    }

    fn record(&mut self, request: &AppendRequest) {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        // Do not pause after a large request, so that the follower learns of its commit and can apply it
        // before the next one arrives.
        let is_brief = payload_bytes(request) <= COMMIT_DELAY_BYTES_MAX;
        self.last_request = is_brief.then(|| (Instant::now(), last.map_or(0, |id| id.index)));
        let role_entry = request.entries.iter().rfind(|entry| !matches!(entry.payload, Payload::Normal(_)));
        let role_entry = role_entry.map(|entry| entry.log_id).or(self.role_entry);
        self.role_entry = role_entry.filter(|_| request.leader_commit < role_entry);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use openraft::vote::RaftLeaderId as _;
    use quorate_primitives::key::Key;
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::{BatchBuilder, Command, Condition, Delete};
    use raft_store::types::{LeaderId, RaftEntry, Vote};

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
            leader_commit: Some(at(prev)),
        }
    }

    const HEARTBEAT: Duration = Duration::from_millis(100);

    /// Returns the payload of an entry with `count` commands of a little over 500 bytes each.
    fn deletes(count: usize) -> Payload {
        let mut packer = BatchBuilder::new();
        let key = Key::new(0, &[b'k'; 500]).unwrap();
        let delete = Command::Delete(Delete { key, condition: Condition::default() });
        for _ in 0..count {
            packer.push(&delete);
        }
        Payload::Normal(packer.finish(GroupTime::ZERO, UnixTime::ZERO))
    }

    /// Returns when each request is produced if the stream is polled continuously. A request is given as
    /// its previous and last index, so `(1, 1)` has no entries. `newest` is the last index in the log, and
    /// `awaits` is whether the follower needs commit indexes promptly.
    async fn made(requests: &[(u64, u64)], payload: Payload, newest: u64, awaits: bool) -> Vec<Duration> {
        let (_log, submitted) = watch::channel(newest);
        let (_follower, awaits_commits) = watch::channel(awaits);
        let requests: Vec<_> = requests.iter().map(|&(prev, last)| request(prev, last, &payload)).collect();
        // Like openraft's stream, this one does not say how many requests will come.
        let input = Box::pin(stream::iter(requests).filter(|_| std::future::ready(true)));
        let started = Instant::now();
        let mut made = Vec::new();
        let mut requests = pin!(CommitPiggyback::new(submitted, awaits_commits, HEARTBEAT).pace(input));
        while requests.next().await.is_some() {
            made.push(started.elapsed());
        }
        made
    }

    const NOW: Duration = Duration::ZERO;

    #[tokio::test(start_paused = true)]
    async fn entries_are_not_delayed() {
        assert_eq!(made(&[(0, 1), (1, 3), (3, 4)], deletes(1), 4, false).await, [NOW; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_without_entries_is_delayed() {
        for (awaits, delay) in [(false, HEARTBEAT), (true, COMMIT_DELAY_MAX)] {
            assert_eq!(made(&[(0, 1), (1, 1), (1, 1)], deletes(1), 1, awaits).await, [NOW, delay, 2 * delay]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commit_of_a_leaders_first_entry_does_not_wait_for_a_heartbeat() {
        let expected = [NOW, COMMIT_DELAY_MAX, COMMIT_DELAY_MAX + HEARTBEAT];
        assert_eq!(made(&[(0, 1), (1, 1), (1, 1)], Payload::Blank, 1, false).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_not_delayed_after_a_large_request() {
        let entry = deletes(COMMIT_DELAY_BYTES_MAX / 500 + 1);
        assert_eq!(made(&[(0, 1), (1, 1)], entry, 1, false).await, [NOW; 2]);
    }

    /// Returns the commit index of each request, as it is sent.
    async fn commits(requests: &[(u64, u64)], payload: Payload, awaits: bool) -> Vec<u64> {
        let (_log, submitted) = watch::channel(3);
        let (_follower, awaits_commits) = watch::channel(awaits);
        let input = stream::iter(requests).map(|&(prev, last)| request(prev, last, &payload));
        let sent = CommitPiggyback::new(submitted, awaits_commits, HEARTBEAT).pace(input);
        sent.map(|request| request.leader_commit.unwrap().index).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn follower_applies_small_entries_together_unless_it_awaits_commits() {
        let requests = [(0, 1), (1, 2), (2, 3), (3, 3)];
        assert_eq!(commits(&requests, deletes(1), false).await, [0, 0, 0, 3]);
        assert_eq!(commits(&requests, deletes(1), true).await, [0, 1, 2, 3]);

        // One such entry is below `COMMIT_DELAY_BYTES_MAX`, and two are above it.
        assert_eq!(commits(&requests, deletes(COMMIT_DELAY_BYTES_MAX / 800), false).await, [0, 0, 2, 3]);
        // The last request follows a pause of a heartbeat interval.
        assert_eq!(commits(&[(1, 2), (2, 3), (3, 4)], deletes(1), false).await, [1, 1, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_entries_or_a_new_demand_end_the_pause() {
        for is_entry in [true, false] {
            let (log, submitted) = watch::channel(1);
            let (follower, awaits_commits) = watch::channel(false);
            let input = stream::iter([request(0, 1, &deletes(1)), request(1, 2, &deletes(1))]);
            let mut requests = pin!(CommitPiggyback::new(submitted, awaits_commits, HEARTBEAT).pace(input));
            requests.next().await.unwrap();
            let started = Instant::now();
            tokio::join!(requests.next(), async {
                // The clock is paused, so this takes no real time, and the time that passes is exact.
                tokio::time::sleep(HEARTBEAT / 5).await;
                if is_entry {
                    log.send_replace(2);
                } else {
                    follower.send_replace(true);
                }
            });
            assert_eq!(started.elapsed(), HEARTBEAT / 5);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_stream_ends_without_delay() {
        let (_log, submitted) = watch::channel(1);
        let (_follower, awaits_commits) = watch::channel(false);
        let heartbeat = Box::pin(stream::once(async { request(1, 1, &Payload::Blank) }));
        let started = Instant::now();
        assert_eq!(
            CommitPiggyback::new(submitted, awaits_commits, HEARTBEAT).pace(heartbeat).count().await,
            1
        );
        assert_eq!(started.elapsed(), NOW);
    }
}
