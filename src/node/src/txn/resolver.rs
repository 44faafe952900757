//! Ends transactions over several groups: tells the groups of the decision, and frees the keys that they hold.
//!
//! The node that coordinates a transaction does this after its client has the answer. If it cannot, the leaders
//! of the groups do it: they look for transactions that have been waiting for [`TXN_OVERDUE`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_state::command::{Command, Finish, Forget, Reply, Resolve, TxnId};
use quorate_state::map::Overdue;
use quorate_base::{GroupId, mutant};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval};

use crate::routing::Requests;
use quorate_group::{Batch, Group};
use quorate_common::limits::{REQUEST_TIMEOUT_DEFAULT, TXN_OVERDUE, TXN_OVERDUE_INTERVAL, TXNS_ENDED_QUEUED_MAX};

/// A transaction whose decision is known.
#[derive(Debug, Clone)]
pub(crate) struct EndedTxn {
    pub(crate) id: TxnId,
    pub(crate) commits: bool,
    /// The groups that may still hold keys.
    pub(crate) groups: Vec<GroupId>,
    /// The group that remembers the decision until all these groups have finished.
    pub(crate) decider: Option<GroupId>,
}

/// The queue of ended transactions.
#[derive(Debug)]
pub(crate) struct EndedTxns {
    queue: mpsc::Sender<EndedTxn>,
    ended: parking_lot::Mutex<Option<mpsc::Receiver<EndedTxn>>>,
}

impl Default for EndedTxns {
    fn default() -> Self {
        let (queue, ended) = mpsc::channel(TXNS_ENDED_QUEUED_MAX);
        Self { queue, ended: parking_lot::Mutex::new(Some(ended)) }
    }
}

impl Requests {
    /// Lets the groups of a transaction know of the decision soon.
    pub(crate) fn end(&self, txn: EndedTxn) {
        // If the queue is full, the leaders of the groups find the transaction overdue.
        let _ = self.ended.queue.try_send(txn);
    }

    /// Ends transactions, until the node stops.
    pub(crate) async fn end_txns(self: Arc<Self>) {
        let Some(mut queue) = self.ended.ended.lock().take() else { return };
        let (mut some, mut under_way) = (Vec::new(), FuturesUnordered::new());
        let mut looks = interval(TXN_OVERDUE_INTERVAL);
        loop {
            tokio::select! {
                received = queue.recv_many(&mut some, TXNS_ENDED_QUEUED_MAX) => {
                    if received == 0 {
                        return;
                    }
                    under_way.push(self.tell(std::mem::take(&mut some)));
                }
                _ = looks.tick() => {
                    for group in self.storage.data_groups().filter(|group| group.leads()) {
                        tokio::spawn(self.clone().end_overdue(group));
                    }
                }
                Some(()) = under_way.next() => {}
            }
        }
    }

    /// Tells groups of decisions, all that one group has to know in one message. Then lets the deciding groups
    /// forget what every group knows.
    async fn tell(&self, ended: Vec<EndedTxn>) {
        let mut groups: BTreeMap<GroupId, Vec<Command>> = BTreeMap::new();
        for EndedTxn { id, commits, groups: asked, .. } in &ended {
            for group in asked {
                groups
                    .entry(*group)
                    .or_default()
                    .push(Command::Finish(Finish { id: *id, commits: *commits }));
            }
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        // A group that was removed holds no keys any more.
        let doc = self.doc();
        groups.retain(|group, _| !doc.as_ref().is_some_and(|doc| doc.removed_groups.contains(group)));
        let tell = async |(group, commands): (GroupId, Vec<Command>)| {
            self.write_group(group, Batch::new(&commands), deadline).await.is_err().then_some(group)
        };
        let failed: BTreeSet<GroupId> =
            join_all(groups.into_iter().map(tell)).await.into_iter().flatten().collect();
        let mut known: BTreeMap<GroupId, Vec<TxnId>> = BTreeMap::new();
        for EndedTxn { id, groups, decider, .. } in ended {
            if let Some(decider) = decider.filter(|_| !groups.iter().any(|group| failed.contains(group))) {
                known.entry(decider).or_default().push(id);
            }
        }
        // If this fails, the deciding group finds the transactions overdue.
        join_all(known.into_iter().map(async |(group, ids)| {
            let forget = Batch::new(&[Command::Forget(Forget { ids })]);
            self.write_group(group, forget, deadline).await.is_ok()
        }))
        .await;
    }

    /// Ends the transactions of a group that have been waiting for too long, because the node that coordinated
    /// them is gone or slow.
    async fn end_overdue(self: Arc<Self>, replica: Arc<Group>) {
        let before_ms = replica.now_ms().saturating_sub(TXN_OVERDUE.as_millis() as u64);
        let overdue = replica.map().read().overdue(before_ms);
        if overdue.is_empty() || !replica.begin_ending() {
            return;
        }
        let group = replica.id();
        let ended = join_all(overdue.into_iter().map(async |overdue| match overdue {
            Overdue::Prepared(id, decider) => {
                let commits = self.resolve(id, decider).await?;
                Some(EndedTxn { id, commits, groups: vec![group], decider: None })
            }
            Overdue::Committed(id, groups) => {
                Some(EndedTxn { id, commits: true, groups, decider: Some(group) })
            }
            Overdue::Copied(id) => Some(EndedTxn { id, commits: false, groups: vec![group], decider: None }),
        }));
        let ended: Vec<EndedTxn> = ended.await.into_iter().flatten().collect();
        tracing::debug!(group, count = ended.len(), "overdue transactions end");
        self.tell(ended).await;
        replica.end_ending();
    }

    /// Asks the group that decides whether a transaction was carried out. If that is open, it is given up.
    async fn resolve(&self, id: TxnId, decider: GroupId) -> Option<bool> {
        mutant!(GiveBackUnasked => if self.gives_slots(id) { return Some(false) });
        // A group is removed only when all that it has carried out is known everywhere.
        if self.doc().is_some_and(|doc| doc.removed_groups.contains(&decider)) {
            return Some(false);
        }
        let resolve = Batch::new(&[Command::Resolve(Resolve { id })]);
        let answer = self.write_group(decider, resolve, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
        match answer.ok()?.replies.pop()? {
            Reply::Decided(commits) => Some(commits),
            _ => None,
        }
    }

    /// Returns whether a replica here has given slots away in this transaction.
    #[cfg(feature = "mutants")]
    fn gives_slots(&self, id: TxnId) -> bool {
        self.storage.data_groups().any(|group| group.map().read().given_by(id).is_some())
    }
}
