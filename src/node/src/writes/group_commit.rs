//! Group commit across Raft groups: a busy node proposes the entries of all its groups in shared rounds.
//!
//! An entry costs far more than a command in it: a sync on each replica, and a round trip to each follower.
//! Entries proposed in the same scheduler iteration share these costs. So while many writes are in flight,
//! new ones wait until those are applied, and then briefly for the clients that just got their replies. Under
//! light load nothing waits.
//!
//! This affects only performance. A group without a quorum delays the others once, by [`GROUP_COMMIT_WAIT_MAX`].

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::limits::{
    GROUP_COMMIT_LINGER_MAX, GROUP_COMMIT_REQUESTS_MIN, GROUP_COMMIT_RETURNING_PERCENT,
    GROUP_COMMIT_WAIT_MAX, GROUP_COMMIT_YIELDS_MAX,
};

/// The group commit state of one node.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    last: Mutex<CommitRound>,
    applied: Notify,
    returned: Notify,
}

#[derive(Debug, Default)]
struct CommitRound {
    number: u64,
    /// The number of unapplied requests in this group commit round; `size` is its peak.
    in_flight: usize,
    size: usize,
    /// The number of requests still expected from clients that got their replies in this round.
    expected: usize,
    /// The deadline for waiting on the round's in-flight and expected requests.
    until: Option<Instant>,
    arrivals: u64,
}

/// A batch's membership in a group commit round. Dropping the ticket ends it.
pub(super) struct RoundTicket {
    group_commit: Arc<GroupCommit>,
    number: u64,
    requests: usize,
}

impl GroupCommit {
    pub(super) fn arrive(&self) {
        let mut round = self.last.lock();
        round.arrivals += 1;
        if round.expected == 1 {
            self.returned.notify_waiters();
        }
        round.expected = round.expected.saturating_sub(1);
    }

    /// Waits until the next round may begin.
    pub(super) async fn next(&self) {
        self.wait_while(&self.applied, |round| round.in_flight > 0).await;
        self.wait_while(&self.returned, |round| round.expected > 0).await;
    }

    /// Lets the requests that are ready arrive.
    pub(super) async fn gather(&self) {
        // One poll of the sockets wakes many tasks. Keep yielding while that brings more requests: a larger
        // entry saves more than the yield costs.
        for _ in 0..GROUP_COMMIT_YIELDS_MAX {
            let before = self.last.lock().arrivals;
            yield_now().await;
            if self.last.lock().arrivals == before {
                return;
            }
        }
    }

    async fn wait_while(&self, end: &Notify, condition: impl Fn(&CommitRound) -> bool) {
        let end = end.notified();
        let until = {
            let round = self.last.lock();
            round.until.filter(|until| {
                round.size >= GROUP_COMMIT_REQUESTS_MIN && condition(&round) && Instant::now() < *until
            })
        };
        if let Some(until) = until {
            let _ = timeout_at(until, end).await;
        }
    }

    /// Adds a batch of `requests` to the current round, or starts a new round.
    pub(super) fn join(self: &Arc<Self>, requests: usize) -> RoundTicket {
        let (mut round, now) = (self.last.lock(), Instant::now());
        if round.in_flight == 0 || round.until <= Some(now) {
            let (number, until) = (round.number + 1, Some(now + GROUP_COMMIT_WAIT_MAX));
            *round = CommitRound { number, until, arrivals: round.arrivals, ..CommitRound::default() };
        }
        round.in_flight += requests;
        round.size = round.size.max(round.in_flight);
        RoundTicket { group_commit: self.clone(), number: round.number, requests }
    }
}

impl Drop for RoundTicket {
    fn drop(&mut self) {
        let mut round = self.group_commit.last.lock();
        if round.number != self.number {
            return;
        }
        round.in_flight -= self.requests;
        if round.in_flight == 0 {
            round.expected = round.size * GROUP_COMMIT_RETURNING_PERCENT / 100;
            round.until = Some(Instant::now() + GROUP_COMMIT_LINGER_MAX);
            self.group_commit.applied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn waited(group_commit: &GroupCommit) -> Duration {
        let began = Instant::now();
        group_commit.next().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn light_load_does_not_wait() {
        let group_commit = Arc::<GroupCommit>::default();
        let ticket = group_commit.join(GROUP_COMMIT_REQUESTS_MIN - 1);
        assert_eq!(waited(&group_commit).await, Duration::ZERO);
        drop(ticket);
        assert_eq!(waited(&group_commit).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_group_delays_others_only_once() {
        let group_commit = Arc::<GroupCommit>::default();
        let _stuck = group_commit.join(GROUP_COMMIT_REQUESTS_MIN);
        assert_eq!(waited(&group_commit).await, GROUP_COMMIT_WAIT_MAX);
        let _next = group_commit.join(1);
        assert_eq!(waited(&group_commit).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn round_starts_when_most_clients_have_returned() {
        let group_commit = Arc::<GroupCommit>::default();
        for (back, waits) in
            [(GROUP_COMMIT_RETURNING_PERCENT, false), (GROUP_COMMIT_RETURNING_PERCENT - 1, true)]
        {
            let tickets = [group_commit.join(50), group_commit.join(50)];
            let clients = async {
                drop(tickets);
                yield_now().await;
                (0..back).for_each(|_| group_commit.arrive());
            };
            assert_eq!(tokio::join!(waited(&group_commit), clients).0 > Duration::ZERO, waits);
        }
    }
}
