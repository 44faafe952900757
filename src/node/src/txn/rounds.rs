//! The queue of unconditional cross-group writes, and the commit rounds that execute them
//! (`docs/design/transactions.md`).
//!
//! A commit round (in this file, a *round*) commits the waiting requests as one transaction, so that they
//! share their log entries and cannot conflict with each other. Normally one node runs the rounds for the
//! whole cluster. The next round begins after the previous one has released its locks with `Finish`.
//! Correctness depends only on the locks, so if two rounds overlap or two nodes run them, they are merely
//! slower.
//!
//! One request can make a whole round abort. The next rounds are then *prechecked*: the leaders report
//! which requests they would refuse or delay, and those are left out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_api::batch_fault::{BatchFault, retry_size};
use quorate_api::error::{Error, ErrorKind};
use quorate_primitives::{GroupId, task};
use quorate_runtime::random;
use quorate_state::command::{Rejection, Replies, Reply, TxnId};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Coordinator;
use super::caller_queue::{Caller, CallerQueue, QueuedWork};
use super::prepares::{Locking, Prepares};
use super::shares::{AttemptResult, Failure, Shares, total_bytes};
use crate::deadline::left;
use crate::errors::contention_timeout;
use crate::limits::{
    ROUND_BLOCKED_AFTER, ROUND_BLOCKED_PAUSE, ROUND_BYTES_MAX, ROUND_COMMANDS_MAX, ROUND_LOCK_TIMEOUT,
    ROUND_LOCK_TIMEOUT_FACTOR, ROUND_PRECHECKED_FOR, ROUND_TIMES_CHECK_INTERVAL, ROUTE_PAUSE,
    TXN_START_TIME_AGE_MAX,
};
use crate::routing::wait_deadline;
use crate::{RequestContext, WriteOk};

/// The requests that wait for a round at this node.
#[derive(Default)]
pub(super) struct RoundQueue {
    waiting: CallerQueue<RoundWork>,
    state: Mutex<QueueState>,
    /// Notified when requests enter the queue.
    joined: Notify,
}

#[derive(Default)]
struct QueueState {
    /// The rounds that begin before this time are prechecked.
    precheck_until: Option<Instant>,
    /// How long the latest round without a conflict took to commit.
    round_duration: Duration,
    /// The unavailable groups, each with its error. Requests that need one of them fail at once.
    unavailable: BTreeMap<GroupId, Error>,
}

type Request = Caller<RoundWork>;

struct RoundWork {
    /// The request's commands for each group.
    shares: Arc<Shares>,
    /// How long its round waits for keys.
    lock_timeout: Duration,
    /// The most requests that its round may have. It is lowered after a round was too large.
    round_size_max: usize,
}

impl QueuedWork for RoundWork {
    type Output = BTreeMap<GroupId, Replies>;
    type Error = Failure;

    fn too_late() -> Error {
        contention_timeout()
    }
}

impl RoundQueue {
    /// Commits a request in one of this node's rounds. `shares` has its commands for each group. While
    /// another transaction has locked one of its keys, or latched it (claimed it in the leader's memory),
    /// the request leaves the queue, pauses, and joins again.
    pub(super) async fn join(&self, shares: Arc<Shares>, context: RequestContext<'_>) -> AttemptResult {
        let join_by = wait_deadline(context.deadline);
        let mut lock_timeout = ROUND_LOCK_TIMEOUT;
        loop {
            let work = RoundWork { shares: shares.clone(), lock_timeout, round_size_max: usize::MAX };
            let response = self.waiting.join(work, join_by, context);
            self.joined.notify_one();

            let Ok(Some((work, result))) = timeout_at(context.deadline, response).await else {
                let detail =
                    "the write may or may not have been applied: its transaction was not decided in time";
                return Err(Error::unknown(ErrorKind::Timeout, detail).into());
            };

            match result {
                Err(Failure::Conflict(_)) if left(join_by) > ROUND_BLOCKED_PAUSE => {
                    sleep(ROUND_BLOCKED_PAUSE).await
                }
                Err(Failure::Conflict(_)) => return Err(contention_timeout().into()),
                result => return result,
            }
            lock_timeout = work.lock_timeout;
        }
    }

    /// Takes the first requests, as many as fit into a round.
    fn take_round(&self) -> Vec<Request> {
        let state = self.state.lock();
        let mut size = 0;
        let mut size_max = usize::MAX;
        let mut commands = 0;
        let mut bytes = 0;

        self.waiting.take(|request| {
            let RoundWork { shares, round_size_max, .. } = &request.work;
            if let Some((&group, error)) =
                shares.keys().find_map(|group| state.unavailable.get_key_value(group))
            {
                return Err(Failure::Leaderless(group, error.clone()));
            }
            request.check()?;

            size += 1;
            size_max = size_max.min(*round_size_max);
            commands += shares.values().map(|share| share.commands.len()).sum::<usize>();
            bytes += total_bytes(shares);
            Ok(size == 1 || size <= size_max && commands <= ROUND_COMMANDS_MAX && bytes <= ROUND_BYTES_MAX)
        })
    }

    /// Returns the requests of an aborted round to their original positions in the queue.
    fn put_back(&self, round: Vec<Request>) {
        self.waiting.put_back(round);
        self.joined.notify_one();
    }

    fn precheck_next_rounds(&self) {
        self.state.lock().precheck_until = Some(Instant::now() + ROUND_PRECHECKED_FOR);
    }
}

impl Coordinator {
    /// Commits the requests in this node's queue. Never returns.
    pub async fn run_rounds(self: Arc<Self>) {
        tokio::join!(self.serve_queue(), self.refresh_times());
    }

    /// Returns the time after which a round is taken to be stuck, rather than to be waiting for its keys.
    pub(super) fn round_overdue(&self) -> Duration {
        2 * left(self.probe_deadline())
    }

    async fn serve_queue(self: &Arc<Self>) {
        loop {
            // Yield, so that the requests that are ready can join the queue, and the resolver can send the
            // `Finish` of the previous round.
            yield_now().await;
            let round = self.queue.take_round();
            if !round.is_empty() {
                // Do not wait for a round indefinitely. If all its groups are unavailable, it cannot even
                // abort, and it must not block the requests for other groups. After the timeout, its task
                // continues.
                let _ = timeout(self.round_overdue(), task::spawn(self.clone().run_round(round))).await;
            } else {
                self.queue.joined.notified().await;
            }
        }
    }

    /// A transaction needs a recent time of each group before it prepares. While this node runs the rounds,
    /// this task keeps the times of the groups without a local replica recent, so that no write has to read
    /// one.
    async fn refresh_times(&self) {
        loop {
            sleep(ROUND_TIMES_CHECK_INTERVAL).await;
            let metadata = self.router.metadata().filter(|_| self.round_node() == self.router.id);
            let Some(metadata) = metadata else {
                self.router.storage.activity.resumed().await;
                continue;
            };
            for &group in metadata.groups.keys() {
                let recent = self.reader.group_times.recent(group, TXN_START_TIME_AGE_MAX / 2);
                if recent.is_none() && self.router.storage.replicas.get(group).is_none() {
                    let _ = self.probe(group, self.probe_deadline()).await;
                }
            }
        }
    }

    async fn run_round(self: Arc<Self>, mut round: Vec<Request>) {
        let is_prechecked = self.queue.state.lock().precheck_until > Some(Instant::now());
        if is_prechecked {
            round = self.precheck_round(round).await;
        }

        let failure = match self.commit_round(&round).await {
            Ok(replies) => return distribute(replies, round),
            // `Missing` means that the sender of a forwarded request has given it up (fenced it). A round
            // has no conditions, so any other rejection means that it is too large.
            Err(Failure::Rejected(WriteOk { reply: Reply::Rejected(Rejection::Missing), .. })) => {
                Failure::Fenced
            }
            Err(Failure::Rejected(rejected)) => Failure::OverBudget(rejected.group),
            Err(failure) => failure,
        };

        let fault = match &failure {
            Failure::Leaderless(group, error) => {
                self.exclude_group(*group, error);

                // The group's requests get their response here. The exclusion of a removed group ends at
                // once, so from the queue they would enter one failing round after the other without a pause.
                let (failed, others): (Vec<_>, Vec<_>) =
                    round.into_iter().partition(|request| request.work.shares.contains_key(group));
                for request in failed {
                    request.respond(Err(failure.clone()));
                }
                return self.queue.put_back(others);
            }
            Failure::Conflict(_) => {
                for request in &mut round {
                    request.work.lock_timeout =
                        request.work.lock_timeout.saturating_mul(ROUND_LOCK_TIMEOUT_FACTOR);
                }
                self.queue.precheck_next_rounds();
                return self.queue.put_back(round);
            }
            Failure::Error(error) if BatchFault::of(error) == BatchFault::Unknown => BatchFault::Unknown,
            // The leaders have accepted each request of a prechecked round on its own, so the round failed
            // because it is too large.
            _ if is_prechecked || matches!(failure, Failure::OverBudget(_)) => BatchFault::OverBudget,
            _ => BatchFault::Refused,
        };

        // If the round has only one request, or its outcome is unknown, the failure is final.
        let Some(size) = retry_size(round.len(), fault) else {
            for request in round {
                request.respond(Err(failure.clone()));
            }
            return;
        };

        if fault == BatchFault::Refused {
            // A precheck finds the refused requests, without the cost of a separate transaction for each.
            self.queue.precheck_next_rounds();
        } else {
            for request in &mut round {
                request.work.round_size_max = size;
            }
        }
        self.queue.put_back(round);
    }

    /// Prepares the groups in parallel, and after a conflict once more in order.
    async fn commit_round(&self, round: &[Request]) -> AttemptResult {
        let Some((requesters, deadline)) = Caller::joined(round) else { return Ok(BTreeMap::new()) };
        let context = requesters.until(deadline);

        let mut join_by = deadline;
        let mut lock_timeout = Duration::ZERO;
        let mut shares = Shares::new();
        for request in round {
            join_by = join_by.min(request.join_by);
            lock_timeout = lock_timeout.max(request.work.lock_timeout);
            for (&group, share) in request.work.shares.iter() {
                shares.entry(group).or_default().append(share);
            }
        }

        let lock_timeout =
            self.router.with_round_trips(lock_timeout.min(left(join_by)).max(ROUND_LOCK_TIMEOUT));
        let mut locking = Locking { conflicts: 0, latch: None, round_lock_timeout: Some(lock_timeout) };
        loop {
            let prepares = Prepares::begin(self, TxnId(random::bits128()), &shares, locking, context).await?;
            let began_at = Instant::now();
            match prepares.commit(&shares).await {
                Ok(replies) if locking.conflicts == 0 => {
                    self.queue.state.lock().round_duration = began_at.elapsed();
                    return Ok(replies);
                }
                Err(Failure::Conflict(_)) if locking.conflicts == 0 => locking.conflicts += 1,
                result => return result,
            }
        }
    }

    /// Responds to the requests that a leader would refuse or keep waiting, and returns the others.
    async fn precheck_round(self: &Arc<Self>, round: Vec<Request>) -> Vec<Request> {
        let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (index, request) in round.iter().enumerate() {
            for &group in request.work.shares.keys() {
                by_group.entry(group).or_default().push(index);
            }
        }

        // The precheck may overtake the `Finish` of the previous round, so allow for that round's duration.
        // If the locks of a slow round counted as blocking, every precheck would find some, and the
        // prechecks would never end.
        let blocked_after = ROUND_BLOCKED_AFTER + self.queue.state.lock().round_duration;
        let mut queries = Vec::new();
        for (&group, indexes) in &by_group {
            let shares = indexes.iter().map(|&index| &round[index].work.shares[&group]).collect();
            queries.push(self.precheck(group, shares, blocked_after));
        }

        let mut failures = vec![None; round.len()];
        for (found, indexes) in join_all(queries).await.into_iter().zip(by_group.values()) {
            for (failure, &index) in found.into_iter().zip(indexes) {
                if let Some(Failure::Leaderless(group, error)) = &failure {
                    self.exclude_group(*group, error);
                }
                failures[index] = failures[index].take().or(failure);
            }
        }

        let mut accepted = Vec::with_capacity(round.len());
        for (request, failure) in round.into_iter().zip(failures) {
            if let Some(failure) = failure {
                self.queue.precheck_next_rounds();
                request.respond(Err(failure));
            } else {
                accepted.push(request);
            }
        }
        accepted
    }

    /// Keeps the requests for a group out of the rounds, until it serves a read again or is removed.
    fn exclude_group(self: &Arc<Self>, group: GroupId, error: &Error) {
        if self.queue.state.lock().unavailable.insert(group, error.clone()).is_some() {
            return;
        }
        let this = self.clone();
        task::spawn(async move {
            while this.probe(group, this.probe_deadline()).await.is_err()
                && !this.router.is_removed(group)
                && !this.router.storage.replicas.is_stopping()
            {
                sleep(ROUTE_PAUSE).await;
            }
            this.queue.state.lock().unavailable.remove(&group);
        });
    }
}

/// Gives each request of a committed round its replies.
fn distribute(replies: BTreeMap<GroupId, Replies>, round: Vec<Request>) {
    let mut results = vec![BTreeMap::new(); round.len()];
    for (group, Replies { time_ms, replies }) in replies {
        let mut replies = replies.into_iter();
        for (request, result) in round.iter().zip(&mut results) {
            if let Some(share) = request.work.shares.get(&group) {
                let replies = replies.by_ref().take(share.commands.len()).collect();
                result.insert(group, Replies { time_ms, replies });
            }
        }
    }
    for (request, result) in round.into_iter().zip(results) {
        request.respond(Ok(result));
    }
}
