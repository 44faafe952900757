//! Brings the actual state of the cluster in line with its document, again and again.
//!
//! Every step may fail, and is then tried again in the next round. A step that is already done does nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_state::command::{AssignSlots, Command, Condition, SetLifetimes};
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_state::map::SlotSet;
use quorate_base::{NodeId, blocking};
use quorate_alloc;

use crate::metadata::{ClusterDoc, META_GROUP};
use crate::metadata::store::DocChange;
use quorate_common::error::Result;
use quorate_group::{Batch, Group};
use quorate_common::limits::*;
use crate::Cluster;
use crate::rpc::Ask;
use crate::start_progress::{StartPhase, StartProgress};
use crate::storage::NodeIdentity;
use crate::placement::{MetaGroup, NodeTrust, VoteChange};

impl Cluster {
    /// Reconciles for ever, at every change of the document and at least every [`RECONCILE_INTERVAL`].
    pub(crate) async fn reconcile(self: Arc<Self>) {
        let mut changed = self.doc.subscribe();
        loop {
            self.reconcile_once().await;
            tokio::select! {
                _ = changed.changed() => {}
                () = self.reconcile_soon.notified() => {}
                () = self.storage.repaired.notified() => {}
                () = tokio::time::sleep(RECONCILE_INTERVAL) => {}
            }
        }
    }

    /// Watches this node's replicas and memory, and hands over its leaderships if its disk is full, for ever.
    /// This runs apart from the other steps, because they may have to wait for other nodes.
    pub(crate) async fn watch_itself(self: Arc<Self>) {
        // What the process took beside its maps and log, at the least since it gave memory back.
        let mut least = u64::MAX;
        loop {
            self.storage.watch_replicas();
            quorate_alloc::free_spare_blocks();
            let held = self.storage.measure_memory();
            let beside = quorate_alloc::resident_bytes().map_or(0, |resident| resident.saturating_sub(held));
            least = least.min(beside);
            if beside - least >= (held / GIVEN_BACK_PARTS).clamp(GIVEN_BACK_BYTES_MIN, GIVEN_BACK_BYTES_MAX) {
                least = u64::MAX;
                blocking::begin(quorate_alloc::give_back);
            }
            self.flee_full_disk().await;
            tokio::time::sleep(RECONCILE_INTERVAL).await;
        }
    }

    async fn reconcile_once(self: &Arc<Self>) {
        self.clear_diverged().await;
        self.end_joint_changes().await;
        let doc = self.doc();
        if let Some(doc) = &doc {
            self.learn_addresses(doc);
            self.forget_removed(doc);
            self.found_groups(doc).await;
            // After a majority was lost, `alone.rs` does this.
            if !doc.has_lost_quorum && self.storage.cluster_id().as_ref() == Some(&doc.cluster_id) {
                self.assign_slots(doc).await;
                self.correct_table(doc).await;
                self.correct_replicas(doc).await;
            }
            self.retire_removed(doc).await;
            self.set_lifetimes(doc).await;
        }
        if self.storage.cluster_id().is_some() {
            self.tell_own_address(doc.as_deref()).await;
        }
        let meta = self.storage.replicas.get(META_GROUP).filter(|meta| meta.leads());
        if let Some(doc) = &doc
            && let Err(error) = self.fail_abandoned(doc, meta.is_some()).await
        {
            tracing::debug!(%error, "abandoned operations not ended this time");
        }
        if let Some(meta) = meta
            && let Err(error) = self.lead_cluster(&meta).await
        {
            tracing::debug!(%error, "cluster not reconciled this time");
        }
        self.retire_leftovers().await;
    }

    /// Opens every group on this disk before the node takes messages from peers. An open replica knows its
    /// earlier votes, so it grants no vote that contradicts them.
    pub(crate) async fn recover(
        self: Arc<Self>,
        identity: NodeIdentity,
        progress: &StartProgress,
    ) -> anyhow::Result<()> {
        let Some(cluster) = identity.cluster else { return Ok(()) };
        self.enter(cluster.clone())?;
        let deps = self.storage.replicas.deps().clone();
        let mut groups = deps.log.groups();
        groups.extend(deps.snapshots.groups());
        groups.push(META_GROUP);
        groups.sort_unstable();
        groups.dedup();
        // Groups that this node has left hold nothing to open. If a leader sends to one of them again, it is
        // opened then.
        let left: Vec<_> = groups
            .iter()
            .map(|&group| self.storage.replicas.has_left(group))
            .collect::<anyhow::Result<_>>()?;
        let mut left = left.into_iter();
        groups.retain(|_| left.next() == Some(false));
        let all = groups.len();
        progress.at(StartPhase::Groups(0, all));
        self.storage.replicas.open_all(groups, |opened| progress.at(StartPhase::Groups(opened, all))).await?;
        // The groups have loaded their snapshots, so the store can close the files that it opened for this.
        if let Err(error) = blocking::run(move || deps.snapshots.sweep()).await? {
            tracing::warn!(%error, "old snapshots could not be removed");
        }
        if let Some(founding) = cluster.founding {
            self.begin_founded(&founding).await?;
        }
        Ok(())
    }

    /// Forgets removed nodes once they are silent. Until then, they can still be told that they were removed.
    fn forget_removed(&self, doc: &ClusterDoc) {
        let silent =
            |node: &&NodeId| self.transport.last_contact(**node).is_some_and(|for_| for_ > LONELY_FOR);
        doc.removed.iter().filter(silent).for_each(|&node| self.transport.remove_peer(node));
    }

    /// Gives every group that this node leads its first slots. Later the groups decide who has which slots, and the slot
    /// table follows them.
    async fn assign_slots(&self, doc: &ClusterDoc) {
        let outdated = |group: &Arc<Group>| {
            group.id() != META_GROUP && group.leads() && group.map().read().owned().0 == 0
        };
        let groups = self.storage.replicas.all().into_iter().filter(outdated);
        futures_util::future::join_all(groups.map(async |group| {
            let ranges = doc.slots.iter().filter(|range| range.group == group.id());
            let slots: SlotSet = ranges.flat_map(|range| range.first..=range.last).collect();
            let assign = Command::AssignSlots(AssignSlots { epoch: 1, slots });
            // Without a quorum, a leader would wait for ever. The next round proposes the same again, which
            // does no harm.
            let assigned = tokio::time::timeout(ASK_TIMEOUT, group.propose(Batch::new(&[assign]))).await;
            tracing::debug!(group = group.id(), ?assigned, "slots assigned");
        }))
        .await;
    }

    /// Tells every group that this node leads how long keys live.
    async fn set_lifetimes(&self, doc: &ClusterDoc) {
        let lifetimes = doc.lifetimes();
        let outdated = |group: &Arc<Group>| {
            group.id() != META_GROUP && group.leads() && *group.map().read().lifetimes() != lifetimes
        };
        let groups = self.storage.replicas.all().into_iter().filter(outdated);
        futures_util::future::join_all(groups.map(async |group| {
            let set = Command::SetLifetimes(SetLifetimes { lifetimes: lifetimes.clone() });
            let written = tokio::time::timeout(ASK_TIMEOUT, group.propose(Batch::new(&[set]))).await;
            tracing::debug!(group = group.id(), ?written, "lifetimes set");
        }))
        .await;
    }

    /// Writes this node's addresses into the document if they have changed. A node without a document does
    /// this too, because the leader of the meta group looks for it at the old address.
    async fn tell_own_address(&self, doc: Option<&ClusterDoc>) {
        let current = |doc: &ClusterDoc| doc.nodes.get(&self.id).is_none_or(|me| me.spec(self.id) == self.me);
        if doc.is_some_and(current) {
            return;
        }
        let written = self.change_doc(|doc| {
            if current(doc) || doc.admit(&self.me, Some(self.storage.store_id())).is_err() {
                return Ok(DocChange::Keep(()));
            }
            Ok(DocChange::Write(()))
        });
        if let Err(error) = written.await {
            tracing::debug!(%error, "own addresses not told yet");
        }
    }

    /// Does the work of the meta group's leader: writes the first document, updates the members of the meta
    /// group, and ends abandoned operations.
    async fn lead_cluster(self: &Arc<Self>, meta: &Arc<Group>) -> Result<()> {
        let Some(doc) = self.doc() else { return self.write_first_doc().await };
        self.stand_alone(&doc).await?;
        self.member_the_meta_group(meta, &doc).await;
        Ok(())
    }

    async fn write_first_doc(self: &Arc<Self>) -> Result<()> {
        let founding =
            self.storage.identity.lock().identity.cluster.clone().and_then(|cluster| cluster.founding);
        let Some(founding) = founding else { return Ok(()) };
        // Another node may have written the document while this replica lagged. In that case, this changes
        // nothing.
        if self.write_doc(&founding.document(), Condition::Absent).await? {
            let eviction = founding.document().eviction_of(DEFAULT_NAMESPACE).name();
            tracing::info!(
                cluster = founding.cluster_id,
                eviction,
                "cluster founded: when memory is full, keys make room; `quorate namespace set` changes that"
            );
        }
        Ok(())
    }

    /// Updates the members of the meta group, of which every node holds a replica. New nodes become learners,
    /// and votes move as [`MetaGroup`] decides.
    async fn member_the_meta_group(self: &Arc<Self>, meta: &Arc<Group>, doc: &ClusterDoc) {
        // This keeps others from changing the members meanwhile, for example by an operation on group 0.
        let Some(_changing) = self.changing.take(META_GROUP) else { return };
        let summary = meta.summary();
        let voters: BTreeSet<NodeId> = summary.voters.into_iter().collect();
        let learners: BTreeSet<NodeId> = summary.learners.into_iter().collect();
        let known = |node: &NodeId| voters.contains(node) || learners.contains(node);
        if let Some(&gone) = voters.iter().chain(&learners).find(|node| doc.removed.contains(node)) {
            return self.leave_the_meta_group(meta, gone, voters.contains(&gone)).await;
        }
        let started = |node: &&NodeId| doc.nodes[node].store.is_some();
        if let Some(&node) = doc.nodes.keys().filter(started).find(|node| !known(node)) {
            let added = tokio::time::timeout(ASK_TIMEOUT, meta.add_learner(node)).await;
            tracing::info!(node, ?added, "node added to the meta group");
            // An addition that failed may fail again at once, so it waits for the next round.
            if matches!(added, Ok(Ok(()))) {
                self.reconcile_soon.notify_one();
            }
            return;
        }
        let close = |node: &NodeId| meta.lag_of(*node).is_some_and(|lag| lag <= CAUGHT_UP_LAG);
        let caught_up = learners.into_iter().filter(close).collect();
        let nodes = self.placed_nodes(doc, |_| true);
        self.move_vote(meta, doc, MetaGroup { nodes, leader: self.id, voters, caught_up }).await;
    }

    /// Makes the next change of the meta group's voters. While nothing moves by itself, it only gets those that it lacks.
    async fn move_vote(&self, meta: &Group, doc: &ClusterDoc, mut placed: MetaGroup) {
        if !doc.rebalances {
            placed.nodes.values_mut().for_each(|node| node.trust = NodeTrust::Unsure);
        }
        let Some((change, reason)) = placed.next_change() else { return };
        let changed = match change {
            VoteChange::Promote(node) => tokio::time::timeout(ASK_TIMEOUT, meta.promote(node)).await,
            VoteChange::Demote(node) => tokio::time::timeout(ASK_TIMEOUT, meta.demote(node)).await,
        };
        tracing::info!(?change, reason, ?changed, "voters of the meta group");
    }

    /// Removes a node that is no longer in the document from the meta group, and tells the node.
    async fn leave_the_meta_group(self: &Arc<Self>, meta: &Arc<Group>, gone: NodeId, votes: bool) {
        if gone == self.id {
            // The next leader removes this node.
            meta.hand_over(HAND_OVER_TIMEOUT, &self.nodes_with_room().await).await;
            return;
        }
        let removed = match votes {
            true => tokio::time::timeout(ASK_TIMEOUT, meta.remove_voter(gone)).await,
            false => tokio::time::timeout(ASK_TIMEOUT, meta.remove_learner(gone)).await,
        };
        tracing::info!(node = gone, ?removed, "removed node taken out of the meta group");
        // This may fail. A node that cannot be reached finds out by itself.
        let _: Result<()> = self.ask(gone, &Ask::Retire { group: META_GROUP }, ASK_TIMEOUT).await;
    }
}
