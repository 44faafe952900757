//! Reports the state of this node and of the cluster.

use std::sync::Arc;

use quorate_base::NodeId;
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_common::api_types::*;
use quorate_common::error::{Error, Result};
use quorate_common::namespace::EvictionPolicy;
use quorate_group::Group;
use quorate_group::limits::CAUGHT_UP_LAG;
use quorate_net::transport::Health;
use tokio::time::Instant;

use crate::Cluster;
use crate::limits::VIEW_TIMEOUT;
use crate::metadata::{ClusterMetadata, META_GROUP, Member};
use crate::rpc::AdminRequest;

impl Cluster {
    /// Returns the entry of this node in the list of members.
    pub(crate) fn own_view(&self) -> NodeView {
        let groups = self.storage.replicas.all();
        let disk = self.storage.disk.state();
        NodeView {
            id: self.id,
            http: self.me.http.clone(),
            peer: self.me.peer.clone(),
            zone: self.me.zone.clone(),
            state: if self.is_draining() { "stopping" } else { "active" }.into(),
            version: crate::version::VERSION.into(),
            leads: Some(groups.iter().filter(|group| group.leads()).count() as u32),
            replicas: Some(groups.len() as u32),
            memory_bytes: Some(self.storage.memory_bytes()),
            memory_bytes_max: Some(self.config.memory_max),
            evicts: self.evicts(),
            disk_bytes: Some(self.disk_bytes()),
            disk_free_bytes: disk.free_bytes,
            repairing: self.storage.replicas.repairs().into_iter().map(|need| need.group).collect(),
            disk_full: disk.full,
            clock_ms: Some(quorate_util::clock::wall_ms()),
            certificate_expires_ms: self.security.expires_ms(),
            seen: None,
        }
    }

    /// Returns whether the default namespace has eviction enabled.
    pub(crate) fn evicts(&self) -> bool {
        self.metadata()
            .is_some_and(|metadata| metadata.eviction_of(DEFAULT_NAMESPACE) != EvictionPolicy::None)
    }

    /// Returns the disk usage of the log and snapshots. The snapshot size is cached, because the snapshot
    /// store may block on I/O.
    fn disk_bytes(&self) -> u64 {
        self.storage.replicas.deps().log.stats().disk_bytes + self.storage.snapshots.disk_bytes()
    }

    /// Returns the state of every node. Nodes that do not respond in time are reported as `down`.
    pub(crate) async fn members(self: &Arc<Self>) -> Result<Vec<NodeView>> {
        let metadata = self.requests.require_metadata()?;
        let views = metadata.nodes.iter().map(|(&node, member)| self.view_of(node, member));
        Ok(futures_util::future::join_all(views).await)
    }

    async fn view_of(self: &Arc<Self>, node: NodeId, member: &Member) -> NodeView {
        let down = || NodeView::from_member(member.spec(node), "down");
        let view: NodeView =
            self.call_node(node, &AdminRequest::Node, VIEW_TIMEOUT).await.unwrap_or_else(|_| down());
        // Report the addresses in the metadata, which clients are redirected to. A node that moved may not
        // have published its new ones yet.
        let MemberSpec { http, peer, zone, .. } = member.spec(node);
        let is_drained = self.metadata().is_some_and(|metadata| metadata.drained.contains(&node))
            && view.state == "active";
        let state = if is_drained { "drained".to_owned() } else { view.state };
        NodeView { http, peer, zone, state, seen: self.transport.health(node).map(seen), ..view }
    }

    /// Returns every group as seen by its leader, falling back to the local replica or the metadata.
    pub(crate) async fn group_views(self: &Arc<Self>) -> Result<Vec<GroupView>> {
        let metadata = self.requests.require_metadata()?;
        let ids = [META_GROUP].into_iter().chain(metadata.groups.keys().copied());
        let views = ids.map(|group| self.group_view_or_hint(&metadata, group));
        Ok(futures_util::future::join_all(views).await)
    }

    async fn group_view_or_hint(self: &Arc<Self>, metadata: &ClusterMetadata, group: u32) -> GroupView {
        match self.group_view(group, false).await {
            Ok(view) => view,
            Err(_) => self
                .storage
                .replicas
                .get(group)
                .map_or_else(|| view_from_metadata(metadata, group, self.id), |own| own.view(false)),
        }
    }

    /// Returns a group as seen by its leader, falling back to the local replica and then to any other.
    pub(crate) async fn group_view(self: &Arc<Self>, group: u32, digest: bool) -> Result<GroupView> {
        let within = || Instant::now() + VIEW_TIMEOUT;
        let led =
            self.call_leader::<GroupView>(group, &AdminRequest::LedGroup { group, digest }, within()).await;
        let mut view = match (led, self.storage.replicas.get(group)) {
            (Ok(view), _) => return Ok(view),
            (Err(_), Some(own)) => own.view(digest),
            (Err(_), None) => {
                let any = self
                    .call_leader::<GroupView>(group, &AdminRequest::Group { group, digest }, within())
                    .await;
                any.map_err(Error::without_outcome)?
            }
        };
        view.summary.leader = None;
        Ok(view)
    }

    /// Returns the state of the whole cluster.
    pub(crate) async fn cluster_view(self: &Arc<Self>) -> Result<ClusterView> {
        let metadata = self.requests.require_metadata()?;
        let (nodes, groups) = futures_util::future::join(self.members(), self.group_views()).await;
        let nodes = nodes?;
        let groups: Vec<GroupSummary> = groups?.into_iter().map(|view| view.summary).collect();
        let led = |group: &&GroupSummary| group.leader.is_some();
        let health = HealthView {
            nodes_up: nodes.iter().filter(|node| node.is_up()).count() as u32,
            groups_ok: groups.iter().filter(led).count() as u32,
            slots_served: groups.iter().filter(led).map(|group| group.slots).sum::<u32>()
                - groups
                    .iter()
                    .filter(led)
                    .filter(|group| group.id == META_GROUP)
                    .map(|g| g.slots)
                    .sum::<u32>(),
        };
        Ok(ClusterView {
            cluster_id: metadata.cluster_id.clone(),
            epoch: metadata.epoch,
            nodes,
            groups,
            slots: metadata.slots.clone(),
            health,
        })
    }

    /// Returns whether this node can serve, with the result of each check.
    pub(crate) fn ready(&self) -> ReadyView {
        let groups = self.storage.replicas.all();
        let behind = |test: &dyn Fn(&Group) -> bool| {
            let those: Vec<u32> =
                groups.iter().filter(|group| !test(group)).map(|group| group.id()).collect();
            (
                those.is_empty(),
                if those.is_empty() { "all groups".to_owned() } else { format!("not {those:?}") },
            )
        };
        let (led, led_detail) = behind(&|group| group.leader().is_some());
        let (near, near_detail) = behind(&|group| group.caught_up_within(CAUGHT_UP_LAG));
        let (owning, owning_detail) =
            behind(&|group| group.id() == META_GROUP || group.map().read().owned().0 > 0);
        let member = self.metadata().is_some();
        let member_detail = match (member, self.storage.cluster_id()) {
            (true, _) => "in a cluster",
            (false, Some(_)) => "waits for a quorum of its cluster",
            (false, None) => "not part of a cluster yet",
        };
        let disk = self.disk_check();
        let waiting = self.storage.replicas.repairs();
        let repairs: Vec<String> =
            waiting.iter().filter_map(|need| self.storage.replicas.repair_of(need.group)).collect();
        let tasks = self.tasks_check(&groups);
        let check = |name: &str, ok, detail: String| ReadyCheck { name: name.into(), ok, detail };
        let checks = vec![
            check("member", member, member_detail.into()),
            check("leaders", led, led_detail),
            check("caught-up", near, near_detail),
            check("slots", owning, owning_detail),
            check(
                "repair",
                repairs.is_empty(),
                if repairs.is_empty() { "nothing to repair".to_owned() } else { repairs.join("; ") },
            ),
            check("disk", disk.is_ok(), disk.err().unwrap_or_else(|| "writable".to_owned())),
            check("tasks", tasks.is_ok(), tasks.err().unwrap_or_else(|| "all running".to_owned())),
            check(
                "drain",
                !self.is_draining(),
                if self.is_draining() { "the node is stopping" } else { "not stopping" }.into(),
            ),
        ];
        ReadyView { ready: checks.iter().all(|check| check.ok), checks }
    }

    /// Fails with the names of the essential tasks that have died.
    fn tasks_check(&self, groups: &[Arc<Group>]) -> std::result::Result<(), String> {
        let mut dead: Vec<String> =
            self.transport.task_monitor().dead().into_iter().map(String::from).collect();
        for group in groups {
            if let Some(task) = group.dead_task() {
                dead.push(format!("{task} of group {}", group.id()));
            }
        }
        if dead.is_empty() {
            Ok(())
        } else {
            Err(format!("not running: {}; restart the node", dead.join(", ")))
        }
    }

    /// Fails with the reason if the disk cannot accept client writes.
    fn disk_check(&self) -> std::result::Result<(), String> {
        self.storage.replicas.deps().log.health().map_err(|error| error.to_string())?;
        self.storage.disk.state().full.map_or(Ok(()), |why| Err(format!("full, writes are refused: {why}")))
    }
}

fn seen(health: Health) -> LivenessView {
    LivenessView {
        state: health.state.name().into(),
        reason: health.evidence.reason().into(),
        for_ms: health.time_in_state().as_millis() as u64,
    }
}

/// Describes a group from the metadata alone, for when no replica is reachable.
fn view_from_metadata(metadata: &ClusterMetadata, group: u32, seen_by: NodeId) -> GroupView {
    let voters = metadata.groups.get(&group).map(|nodes| nodes.iter().copied().collect()).unwrap_or_default();
    let owned = metadata.slots.iter().filter(|range| range.group == group);
    let slots = owned.map(|range| u32::from(range.last - range.first) + 1).sum();
    GroupView {
        summary: GroupSummary { id: group, leader: None, term: None, voters, learners: Vec::new(), slots },
        seen_by,
        log_first: None,
        log_last: None,
        committed: None,
        applied: None,
        snapshot: None,
        log_bytes: None,
        replicas: Vec::new(),
        time_ms: None,
        items: None,
        bytes: None,
        digest: None,
    }
}
