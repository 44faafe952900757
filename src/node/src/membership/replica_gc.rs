//! Retires replicas of groups that no longer include this node. They are stopped, and their data is removed
//! from the disk, except for their votes.
//!
//! The group may still count on entries that a voter has acknowledged, and these must not be lost. So the
//! replica is closed first, and acknowledges nothing any more. Then the group's leader is asked. It agrees
//! only after a quorum has confirmed it, and only if the node is in no configuration that is committed or
//! under way ([`Group::excludes`]). All entries committed before are then held by a majority of the remaining
//! voters, and a replica that is added later starts from nothing. Three steps follow, each durable before the
//! next: the end of the log is noted ([`Floor`]), the log is cleared, and the snapshot is removed. A crash in
//! between leaves a replica that is whole, one that lags, or none.
//!
//! [`Floor`]: quorate_group::Floor

use std::sync::Arc;

use quorate_base::GroupId;
use tokio::time::Instant;

use crate::metadata::META_GROUP;
use quorate_group::Group;
use quorate_common::limits::{ASK_TIMEOUT, LONELY_FOR};
use crate::Cluster;
use crate::rpc::Ask;
use quorate_common::api_types::GroupView;

impl Cluster {
    /// Retires the replicas of groups that have removed this node without its knowledge. Also continues with
    /// replicas that were stopped but not cleared.
    pub(crate) async fn retire_leftovers(self: &Arc<Self>) {
        let lonely = |group: &Arc<Group>| group.leader().is_none() || group.names_this_node() == Some(false);
        for group in self.storage.replicas.all() {
            let since = self.leaderless_since(group.id(), lonely(&group));
            if since.is_some_and(|since| since.elapsed() > LONELY_FOR) {
                self.retire(group.id()).await;
            }
        }
        for group in self.storage.replicas.retiring() {
            self.retire(group).await;
        }
    }

    /// Clears the replicas that have applied what their group lost with its power. Their leaders then fill them anew.
    pub(crate) async fn clear_diverged(&self) {
        let diverged = self.storage.data_groups().filter(|group| group.recovery().has_diverged());
        for group in diverged.map(|group| group.id()).collect::<Vec<_>>() {
            tracing::error!(group, "this replica holds writes that its group has lost, and begins anew");
            let note = |floor| self.storage.identity.lock().set_floor(group, floor);
            if let Err(error) = self.storage.replicas.retire(group, async { true }, note).await {
                tracing::error!(group, "the replica was not cleared: {error:#}");
            }
        }
    }

    /// Returns a group as its leader sees it, if the leader is another node and answers.
    async fn leaders_view(self: &Arc<Self>, group: GroupId) -> Option<GroupView> {
        let ask = Ask::Group { group, digest: false };
        let view: GroupView = self.ask_leader(group, &ask, Instant::now() + ASK_TIMEOUT).await.ok()?;
        let leader = view.summary.leader.filter(|&leader| leader != self.id)?;
        if view.seen_by == leader {
            return Some(view);
        }
        // The leader may be a node that joined after this one left, so this node cannot find it. The node
        // that answered can.
        let view: GroupView =
            self.ask(view.seen_by, &Ask::GroupAtLeader { group }, ASK_TIMEOUT).await.ok()?;
        (view.summary.leader == Some(view.seen_by)).then_some(view)
    }

    /// Stops this node's replica of a group and removes its data, if the group's leader says that the node is
    /// not a member of the group. A node that is not in the meta group is not in the cluster, and stops.
    pub(crate) async fn retire(self: &Arc<Self>, group: GroupId) {
        let Some(view) = self.leaders_view(group).await else { return };
        let mut members = view.summary.voters.iter().chain(&view.summary.learners);
        if members.any(|&node| node == self.id) {
            return;
        }
        if group == META_GROUP {
            self.storage.fail(format!("node {} was removed from its cluster", self.id));
            return self.storage.replicas.close(group).await;
        }
        let excluded = self.is_excluded(group);
        let note = |floor| self.storage.identity.lock().set_floor(group, floor);
        match self.storage.replicas.retire(group, excluded, note).await {
            Ok(true) => tracing::info!(group, "this node holds no replica of the group any more"),
            Ok(false) => tracing::info!(group, "replica stopped; its space is kept, since it may be needed"),
            Err(error) => tracing::warn!(group, "a replica's space was not given back: {error:#}"),
        }
    }

    async fn is_excluded(self: &Arc<Self>, group: GroupId) -> bool {
        let ask = Ask::Excludes { group, node: self.id };
        self.ask_leader(group, &ask, Instant::now() + ASK_TIMEOUT).await.unwrap_or(false)
    }
}
