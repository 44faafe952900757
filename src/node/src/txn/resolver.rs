//! Resolves cross-group transactions: sends the decision to the participants, which then release their locks.
//!
//! The coordinator does this after replying to its client. If it fails, the group leaders take over for
//! transactions that have been pending for [`TXN_OVERDUE`], or sooner if they notice the failure. Slow transactions
//! postpone this with heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_base::{GroupId, mutant, task};
use quorate_group::{Batch, Group};
use quorate_state::command::{Command, Finish, Forget, Reply, Resolve, TxnId};
use quorate_state::map::OverdueTxn;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval};

use super::heartbeat::TxnHeartbeats;
use crate::limits::{
    REQUEST_TIMEOUT_DEFAULT, TXN_DECISIONS_QUEUED_MAX, TXN_OVERDUE, TXN_OVERDUE_AFTER_FAILURE,
    TXN_OVERDUE_INTERVAL, TXN_OVERDUE_INTERVAL_AFTER_FAILURE,
};
use crate::routing::Router;
use crate::writes::{DecidedTxn, Writer};

/// Brings every transaction that has prepared to its end.
pub struct Resolver {
    pub(super) router: Arc<Router>,
    writer: Arc<Writer>,
    queue: mpsc::Sender<DecidedTxn>,
    receiver: Mutex<Option<mpsc::Receiver<DecidedTxn>>>,
    /// The commits that all their participants have finished, by the groups that still have their records.
    finished: Mutex<BTreeMap<GroupId, Vec<TxnId>>>,
    pub(crate) txn_heartbeats: TxnHeartbeats,
}

impl Resolver {
    pub(crate) fn new(
        writer: Arc<Writer>,
        (queue, receiver): (mpsc::Sender<DecidedTxn>, mpsc::Receiver<DecidedTxn>),
    ) -> Self {
        let (router, receiver) = (writer.router.clone(), Mutex::new(Some(receiver)));
        Self {
            router,
            writer,
            queue,
            receiver,
            finished: Mutex::default(),
            txn_heartbeats: TxnHeartbeats::default(),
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
        let (mut decided, mut in_flight) = (Vec::new(), FuturesUnordered::new());
        let mut overdue_checks = interval(TXN_OVERDUE_INTERVAL);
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
                _ = overdue_checks.tick() => {
                    let age = overdue_age(self.time_since_failure());
                    if age < TXN_OVERDUE {
                        overdue_checks.reset_after(TXN_OVERDUE_INTERVAL_AFTER_FAILURE);
                    }
                    self.forget_finished();
                    // A coordinator that is alive needs two proposals after the first prepare: another one, and the `Finish`.
                    let age = self.router.with_round_trips(self.router.with_round_trips(age));
                    for group in self.router.storage.data_groups().filter(|group| group.leads()) {
                        task::spawn(self.clone().resolve_overdue(group, age));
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
        // A commit record must outlive every write intent: a participant that found none would abort the transaction.
        let mut finished = self.finished.lock();
        for DecidedTxn { id, commits, groups } in decided {
            if commits && !groups.iter().any(|group| failed.contains(group)) {
                groups.into_iter().for_each(|group| finished.entry(group).or_default().push(id));
            }
        }
    }

    /// Deletes the commit records that are no longer needed. If that fails, their group retries once they are overdue.
    fn forget_finished(self: &Arc<Self>) {
        for (group, ids) in std::mem::take(&mut *self.finished.lock()) {
            let resolver = self.clone();
            task::spawn(async move {
                resolver.send(group, &[Command::Forget(Forget { ids })]).await;
            });
        }
    }

    /// Returns the reply to the last command. The commands join no other writes, which may be waiting for their keys.
    async fn send(&self, group: GroupId, commands: &[Command]) -> Option<Reply> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        self.writer.write_entry(group, Batch::new(commands), deadline).await.ok()?.replies.pop()
    }

    /// Resolves a group's overdue transactions, whose coordinator has failed or is slow.
    async fn resolve_overdue(self: Arc<Self>, replica: Arc<Group>, age: Duration) {
        let before_ms = replica.now_ms().saturating_sub(age.as_millis() as u64);
        let mut overdue = replica.map().read().overdue(before_ms);
        overdue.retain(|txn| !matches!(txn, OverdueTxn::Prepared(id, _) if self.has_live_coordinator(*id)));
        if overdue.is_empty() || !replica.begin_resolving() {
            return;
        }
        let group = replica.id();
        let decided = join_all(overdue.into_iter().map(async |overdue| {
            let (id, commits, mut groups) = match overdue {
                OverdueTxn::Prepared(id, groups) => (id, self.fetch_decision(id, &groups).await?, groups),
                OverdueTxn::Committed(id, groups) => (id, true, groups),
                OverdueTxn::AbandonedCopy(id) => (id, false, Vec::new()),
            };
            // Each participant queries an abort separately, so that none waits for one that is down.
            groups.retain(|other| commits && *other != group);
            groups.push(group);
            Some(DecidedTxn { id, commits, groups })
        }));
        let decided: Vec<DecidedTxn> = decided.await.into_iter().flatten().collect();
        tracing::debug!(group, count = decided.len(), "resolving overdue transactions");
        self.deliver_decisions(decided).await;
        replica.end_resolving();
    }

    /// Returns whether a transaction committed, or `None` if that depends on a participant that does not respond. A
    /// participant that has not prepared aborts it.
    async fn fetch_decision(&self, id: TxnId, participants: &[GroupId]) -> Option<bool> {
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

/// Returns the age at which a transaction is overdue. Participants do not know the coordinating node, so a failure makes
/// all transactions overdue that were prepared up to about that time. A coordinator that is alive retries after the abort.
fn overdue_age(since_failure: Option<Duration>) -> Duration {
    let Some(elapsed) = since_failure else { return TXN_OVERDUE };
    elapsed.saturating_sub(TXN_OVERDUE_AFTER_FAILURE).clamp(TXN_OVERDUE_AFTER_FAILURE, TXN_OVERDUE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_failure_makes_only_earlier_transactions_overdue() {
        assert_eq!(overdue_age(None), TXN_OVERDUE);
        assert_eq!(overdue_age(Some(Duration::ZERO)), TXN_OVERDUE_AFTER_FAILURE);
        assert_eq!(overdue_age(Some(5 * TXN_OVERDUE_AFTER_FAILURE)), 4 * TXN_OVERDUE_AFTER_FAILURE);
        assert_eq!(overdue_age(Some(2 * TXN_OVERDUE)), TXN_OVERDUE);
    }
}
