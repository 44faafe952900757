//! Resolves cross-group transactions: sends the decision to the participants in a `Finish` command, which
//! releases their locks. After a commit, each participant keeps a *commit record* until all have finished,
//! and a `Forget` command then deletes the records.
//!
//! The coordinator does this after replying to its client. If the coordinator fails, the group leaders
//! resolve the transactions that have been pending for [`TXN_OVERDUE`], or sooner if they notice the
//! failure. Such a leader queries all participants, and the transaction commits if all of them have
//! prepared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_group::{Batch, Group};
use quorate_primitives::{GroupId, mutant, task};
use quorate_state::command::{Abort, Command, Finish, Forget, Reply, Resolve, TxnId};
use quorate_state::map::OverdueTxn;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::active::{ActiveTxn, ActiveTxns};
use super::latch::withdraw_prepare;
use super::prepares::{PendingResponse, SentPrepares};
use crate::RequestContext;
use crate::limits::{
    REQUEST_TIMEOUT_DEFAULT, TXN_DECISIONS_QUEUED_MAX, TXN_OVERDUE, TXN_OVERDUE_AFTER_FAILURE,
    TXN_OVERDUE_INTERVAL, TXN_OVERDUE_INTERVAL_AFTER_FAILURE, TXN_WITHDRAWAL_INTERVAL,
};
use crate::routing::Router;
use crate::writes::{DecidedTxn, Writer};

/// Ensures that every prepared transaction is eventually committed or aborted in all its groups.
pub struct Resolver {
    router: Arc<Router>,
    writer: Arc<Writer>,
    /// The decisions that wait for delivery.
    queue: mpsc::Sender<DecidedTxn>,
    /// The other end of `queue`, until `resolve_txns` takes it.
    receiver: Mutex<Option<mpsc::Receiver<DecidedTxn>>>,
    /// For each group, the commit records that it can delete, because all participants of those
    /// transactions have finished.
    finished: Mutex<BTreeMap<GroupId, Vec<TxnId>>>,
    /// The overdue transactions that are being resolved for the groups that this node leads.
    resolving: Mutex<BTreeSet<(GroupId, TxnId)>>,
    /// The transactions that this node is coordinating.
    pub active: ActiveTxns,
}

impl Resolver {
    pub(crate) fn new(
        writer: Arc<Writer>,
        queue: mpsc::Sender<DecidedTxn>,
        receiver: mpsc::Receiver<DecidedTxn>,
    ) -> Self {
        let router = writer.router.clone();
        let receiver = Mutex::new(Some(receiver));
        Self {
            router,
            writer,
            queue,
            receiver,
            finished: Mutex::default(),
            resolving: Mutex::default(),
            active: ActiveTxns::default(),
        }
    }

    /// Queues a decision for delivery to its groups in the background.
    pub fn resolve_later(&self, txn: DecidedTxn) {
        // If the queue is full, the group leaders resolve the transaction once it is overdue.
        let _ = self.queue.try_send(txn);
    }

    /// Delivers the queued decisions, and resolves overdue transactions. Never returns.
    pub async fn resolve_txns(self: Arc<Self>) {
        let Some(mut queue) = self.receiver.lock().take() else { return };
        let mut decided = Vec::new();
        let mut in_flight = FuturesUnordered::new();
        let mut overdue_checks = interval(TXN_OVERDUE_INTERVAL);
        overdue_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let activity = &self.router.storage.activity;
        let mut health = self.router.storage.transport.watch_health();

        loop {
            tokio::select! {
                received = queue.recv_many(&mut decided, TXN_DECISIONS_QUEUED_MAX) => {
                    if received == 0 {
                        return;
                    }
                    in_flight.push(self.deliver_decisions(std::mem::take(&mut decided)));
                }
                Ok(()) = health.changed() => overdue_checks.reset_immediately(),
                _ = activity.resumed().then(|()| overdue_checks.tick()) => {
                    // A recovery from a lost quorum decides the transactions itself, because a participant
                    // may have lost its records.
                    if self.router.storage.pending_recovery().is_some() {
                        continue;
                    }

                    let age = overdue_age(self.time_since_failure());
                    if age < TXN_OVERDUE {
                        overdue_checks.reset_after(TXN_OVERDUE_INTERVAL_AFTER_FAILURE);
                    }
                    self.forget_finished();

                    // Allow for two more round trips. After the first prepare, a coordinator that is alive
                    // may need one for another prepare, and one for the `Finish`.
                    let age = self.router.with_round_trips(self.router.with_round_trips(age));
                    for group in self.router.storage.data_groups().filter(|group| group.leads()) {
                        self.resolve_overdue(&group, age);
                    }
                }
                Some(()) = in_flight.next() => {}
            }
        }
    }

    /// Returns the time since the latest failure of a node that has not recovered.
    fn time_since_failure(&self) -> Option<Duration> {
        let failed =
            self.router.storage.transport.healths().into_iter().filter(|(_, health)| health.is_gone());
        failed.map(|(_, health)| health.time_in_state()).min()
    }

    /// Sends decisions to the participants, in one batch per group.
    async fn deliver_decisions(&self, decided: Vec<DecidedTxn>) {
        let mut groups: BTreeMap<GroupId, Vec<Command>> = BTreeMap::new();
        for DecidedTxn { id, commits, groups: participants } in &decided {
            for group in participants {
                let commands = groups.entry(*group).or_default();
                commands.push(Command::Finish(Finish { id: *id, commits: *commits }));
                mutant!(ForgetBeforeFinish => commands.push(Command::Forget(Forget { ids: vec![*id] })););
            }
        }
        let deliver = async |(group, commands): (GroupId, Vec<Command>)| {
            // A removed group has no locks left.
            (self.send(group, &commands).await.is_none() && !self.router.is_removed(group)).then_some(group)
        };
        let failed: BTreeSet<GroupId> =
            join_all(groups.into_iter().map(deliver)).await.into_iter().flatten().collect();
        // The commit records must be kept until every participant has finished. A participant that is still
        // prepared, and found no record, would abort the transaction.
        let mut finished = self.finished.lock();
        for DecidedTxn { id, commits, groups } in decided {
            if commits && !groups.iter().any(|group| failed.contains(group)) {
                for group in groups {
                    finished.entry(group).or_default().push(id);
                }
            }
        }
    }

    /// Deletes the commit records that are no longer needed. If that fails, their group retries once they are
    /// overdue.
    fn forget_finished(self: &Arc<Self>) {
        for (group, ids) in std::mem::take(&mut *self.finished.lock()) {
            let resolver = self.clone();
            task::spawn(async move {
                resolver.send(group, &[Command::Forget(Forget { ids })]).await;
            });
        }
    }

    /// Sends commands to a group, and returns the reply to the last one. They are not batched with other
    /// writes, which may be waiting for the keys that these commands unlock.
    async fn send(&self, group: GroupId, commands: &[Command]) -> Option<Reply> {
        let context = RequestContext::internal(Instant::now() + REQUEST_TIMEOUT_DEFAULT);
        self.writer.write_entry(group, Batch::new(commands), context).await.ok()?.replies.pop()
    }

    /// Sends an [`Abort`] to one participant. Returns whether it succeeded, or `None` if that is unknown.
    /// Only the coordinator sends this. A participant refuses it once a leader's query has found it
    /// prepared, because that leader may commit.
    pub(super) async fn try_abort(&self, id: TxnId, group: GroupId, deadline: Instant) -> Option<bool> {
        let abort = Batch::new(&[Command::Abort(Abort { id })]);
        let response =
            self.writer.write_entry(group, abort, RequestContext::internal(deadline)).await.ok()?;
        Some(response.replies == [Reply::Decided(false)])
    }

    /// Tries to abort a transaction whose request has timed out or was cancelled, in the groups to which a
    /// prepare was `sent`. Otherwise its keys would stay locked until it is overdue, and for as long as any
    /// participant is unavailable.
    pub(super) async fn abandon(self: Arc<Self>, txn: ActiveTxn, sent: SentPrepares) {
        let groups = sent.keys().copied().collect();
        let aborts = sent.into_iter().map(|(group, response)| self.abort_prepare(txn.id, group, response));
        let accepted = join_all(aborts).await;

        // One accepted abort decides the transaction. A group that a resolver has queried refuses an
        // `Abort`, so it needs the decision in a `Finish` instead.
        if accepted.contains(&Some(true)) && accepted.contains(&Some(false)) {
            self.resolve_later(DecidedTxn { id: txn.id, commits: false, groups });
        }
    }

    /// Ends the prepare that was sent to a group, and sends an [`Abort`]. Returns whether the group has
    /// accepted it, or `None` if the group needs none because it has rejected the prepare.
    async fn abort_prepare(
        &self,
        id: TxnId,
        group: GroupId,
        pending: Option<PendingResponse>,
    ) -> Option<bool> {
        // The withdrawal keeps the prepares of cancelled requests from filling the queue of a busy key.
        withdraw_prepare(&self.router, group, id);

        // An abort that overtook its prepare would have no effect, so wait for the response, which arrives by
        // the request's deadline. The withdrawal may have overtaken the prepare too, so it is repeated.
        if let Some(mut pending) = pending {
            let response = loop {
                match timeout(TXN_WITHDRAWAL_INTERVAL, &mut pending).await {
                    Ok(response) => break response,
                    Err(_) => withdraw_prepare(&self.router, group, id),
                }
            };
            if response.is_ok_and(|response| matches!(response.replies[..], [Reply::Rejected(_)])) {
                return None;
            }
        }

        let deadline = Instant::now() + self.router.with_round_trips(TXN_OVERDUE);
        Some(self.try_abort(id, group, deadline).await == Some(true))
    }

    /// Begins to resolve a group's overdue transactions. They are resolved concurrently, so that an
    /// unavailable participant of one does not delay the others.
    fn resolve_overdue(self: &Arc<Self>, replica: &Group, age: Duration) {
        let group = replica.id();
        let before_ms = replica.now_ms().minus_ms(age.as_millis() as u64);
        let overdue = replica.map().read().overdue(before_ms);

        let mut decided = Vec::new();
        for txn in overdue {
            let (OverdueTxn::Prepared(id, _) | OverdueTxn::Committed(id, _) | OverdueTxn::AbandonedCopy(id)) =
                txn;
            if !self.resolving.lock().insert((group, id)) {
                continue;
            }
            match txn {
                OverdueTxn::Prepared(_, groups) => drop(task::spawn(self.clone().resolve(group, id, groups))),
                OverdueTxn::Committed(_, groups) => decided.push(decision(group, id, true, groups)),
                // An incoming slot migration or a large value whose chunks have stopped arriving. An abort
                // removes it.
                OverdueTxn::AbandonedCopy(_) => decided.push(decision(group, id, false, Vec::new())),
            }
        }

        if !decided.is_empty() {
            let resolver = self.clone();
            task::spawn(async move {
                resolver.deliver_decisions(decided.clone()).await;
                for txn in decided {
                    resolver.resolving.lock().remove(&(group, txn.id));
                }
            });
        }
    }

    /// Resolves a transaction that is prepared in `group`, unless its coordinator is still working on it.
    async fn resolve(self: Arc<Self>, group: GroupId, id: TxnId, participants: Vec<GroupId>) {
        mutant!(ReclaimMigratedSlots => if self.gives_slots(id) {
            self.deliver_decisions(vec![decision(group, id, false, Vec::new())]).await;
        });
        if !self.active.has_coordinator(id, &self.router).await
            && let Some(commits) = self.fetch_decision(id, &participants).await
        {
            tracing::debug!(group, commits, "resolving an overdue transaction");
            self.deliver_decisions(vec![decision(group, id, commits, participants)]).await;
        }
        self.resolving.lock().remove(&(group, id));
    }

    /// Queries the participants of a transaction, and returns whether it has committed. Returns `None` if
    /// that depends on a participant that does not respond. A participant that has not prepared aborts the
    /// transaction. A commit whose records have been deleted also appears as aborted.
    pub async fn fetch_decision(&self, id: TxnId, participants: &[GroupId]) -> Option<bool> {
        mutant!(ReclaimMigratedSlots => if self.gives_slots(id) { return Some(false) });
        // A group is removed only when it has neither prepared transactions nor commit records.
        if participants.is_empty() || participants.iter().any(|&group| self.router.is_removed(group)) {
            return Some(false);
        }
        let resolve = [Command::Resolve(Resolve { id })];
        let mut replies: FuturesUnordered<_> =
            participants.iter().map(|&group| self.send(group, &resolve)).collect();
        let mut prepared = 0;
        while let Some(reply) = replies.next().await {
            match reply {
                Some(Reply::Decided(commits)) => return Some(commits),
                Some(Reply::Done) => prepared += 1,
                _ => {}
            }
        }
        (prepared == participants.len()).then_some(true)
    }

    /// Returns whether a local replica is the source of a slot migration with this transaction id.
    #[cfg(feature = "mutants")]
    fn gives_slots(&self, id: TxnId) -> bool {
        self.router.storage.data_groups().any(|group| group.map().read().txns().released_slots(id).is_some())
    }
}

/// Returns the decision that the leader of `group` delivers. A commit goes to all participants, and an
/// abort only to `group`. The other participants find out about an abort themselves, so that none has to
/// wait for a participant that is down.
fn decision(group: GroupId, id: TxnId, commits: bool, mut groups: Vec<GroupId>) -> DecidedTxn {
    groups.retain(|other| commits && *other != group);
    groups.push(group);
    DecidedTxn { id, commits, groups }
}

/// Returns the age at which a transaction is overdue, given the time since the latest failure of a node.
/// Participants do not know the coordinating node, so a failure makes all transactions overdue that were
/// prepared up to about that time.
fn overdue_age(since_failure: Option<Duration>) -> Duration {
    let Some(elapsed) = since_failure else { return TXN_OVERDUE };
    elapsed.saturating_sub(TXN_OVERDUE_AFTER_FAILURE).clamp(TXN_OVERDUE_AFTER_FAILURE, TXN_OVERDUE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_failure_makes_only_earlier_transactions_overdue() {
        // The argument is the time since a node failed. The result is the age at which a transaction is
        // overdue.
        assert_eq!(overdue_age(None), TXN_OVERDUE);
        assert_eq!(overdue_age(Some(Duration::ZERO)), TXN_OVERDUE_AFTER_FAILURE);
        assert_eq!(overdue_age(Some(5 * TXN_OVERDUE_AFTER_FAILURE)), 4 * TXN_OVERDUE_AFTER_FAILURE);
        assert_eq!(overdue_age(Some(2 * TXN_OVERDUE)), TXN_OVERDUE);
    }
}
