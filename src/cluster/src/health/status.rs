//! Reports the state of this node and of the cluster: nodes, groups, readiness and topology.
//!
//! Readiness has two levels. `Status::serving` returns whether clients should use this node.
//! `Status::ready` also requires that the node has received its replicas, so that a rolling update may
//! restart the next node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_api::error::{Error, Result};
use quorate_api::health::{FailureTolerance, GroupHealth, HealthView, named};
use quorate_api::types::Liveness;
use quorate_api::types::*;
use quorate_config::namespace::EvictionPolicy;
use quorate_group::limits::CAUGHT_UP_LAG;
use quorate_group::{ChangeError, FullQuota, Group};
use quorate_node::catalog::store::MetadataStore;
use quorate_node::metadata::{ClusterMetadata, META_GROUP, NodeRecord};
use quorate_node::requests::Requests;
use quorate_node::storage::{PendingRecovery, Storage};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::UnixTime;
use quorate_primitives::version::PROTOCOL_VERSION;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock;
use quorate_telemetry::metrics::Scrape;
use quorate_transport::limits::ROUND_TRIP_SLOW_MS;
use quorate_transport::peer::Evidence;
use quorate_transport::peer::{Health, Incompatibility, PeerLink, PeerState, Route};
use quorate_transport::tls::Security;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::cluster_version;
use crate::health::availability::{Availability, BetterPeer};
use crate::health::health_metrics;
use crate::limits::{
    AVAILABILITY_CHECK_INTERVAL_MIN, EVICTING_NODE_DIVISOR, LINK_BROKEN_AFTER, META_VOTERS_TARGET,
    VIEW_TIMEOUT,
};
use crate::membership::peer_guard::PeerGuard;
use crate::membership::{change_error, unknown_node};
use crate::service_level::Condition;

/// The advice, for messages to operators, on how to resume automatic rebalancing.
pub(crate) const RESUME_REMEDY: &str =
    r#"send {"paused":false} to PUT /v1/cluster/rebalance (`quorate rebalance resume`)"#;

/// The readiness checks that fail while a replica lags behind its leader.
const LAG_CHECKS: [&str; 2] = ["caught-up", "slots"];

/// Reports the state of this node and of the cluster.
pub struct Status {
    pub(crate) availability: Arc<Availability>,
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
    /// This node's advertised addresses.
    pub(crate) me: NodeSpec,
    pub(crate) security: Security,
    pub(crate) peer_guard: Arc<PeerGuard>,
    /// Whether this node started without data, and has not been ready since.
    pub(crate) is_new: AtomicBool,
    /// Whether this process has passed the checks of [`Self::serving`] once.
    pub(crate) has_served: AtomicBool,
}

impl Status {
    /// Returns this node's state. `view_of` adds the fields that come from the requesting node's
    /// observations.
    pub(crate) fn own_view(&self) -> NodeView {
        let groups = self.storage.replicas.all();
        let disk = self.storage.disk.state();

        // A leader that has lost its quorum keeps its role in Raft, but its group is reported as leaderless.
        let led = groups.iter().filter(|group| group.status().summary().leader == Some(self.storage.id));

        NodeView {
            id: self.storage.id,
            http: self.me.http.clone(),
            peer: self.me.peer.clone(),
            zone: self.me.zone.clone(),
            state: if self.storage.is_draining() { NodeState::Stopping } else { NodeState::Active },
            version: quorate_node::VERSION.into(),
            commit: self.storage.own_config.commit.clone(),
            protocol_version: Some(PROTOCOL_VERSION),
            cluster_version_max: Some(self.storage.own_config.cluster_version_max.0)
                .filter(|max| *max < PROTOCOL_VERSION),
            leads: Some(led.count() as u32),
            replicas: Some(groups.len() as u32),
            memory_bytes: Some(self.storage.memory_bytes()),
            memory_max_bytes: Some(self.storage.config().memory_max),
            evicts: self.evicts(),
            full_quotas: self.full_quotas(),
            idempotency_used_percent: Some(self.idempotency_used_percent()),
            invalidations_used_percent: Some(self.invalidations_used_percent()),
            disk_bytes: Some(self.disk_bytes()),
            disk_free_bytes: disk.free_bytes,
            repairing: self.storage.replicas.repairs().into_iter().map(|need| need.group).collect(),
            diverged: self.storage.replicas.diverged().into_keys().collect(),
            leaderless: groups
                .iter()
                .filter(|group| group.status().leader().is_none())
                .map(|group| group.id())
                .collect(),
            impaired_links: self.impaired_links(),
            disk_full: disk.full,
            clock_ms: Some(clock::wall_ms()),
            certificate_expires_ms: self.security.expires_ms(),
            certificate_problems: self.security.problems(),
            lacks_peer_tls: self.peer_guard.is_active(),
            duplicate_addresses: Vec::new(),
            seen: None,
        }
    }

    /// Returns the direct links from this node that are broken or slow. A narrow link, which carries probes
    /// but no burst of full packets, counts as broken.
    fn impaired_links(&self) -> Vec<LinkView> {
        let transport = &self.storage.transport;
        let connectivity = transport.connectivity();
        let mut impaired = Vec::new();
        for (to, PeerLink { route, direct_ms, round_trip_ms, .. }) in transport.links() {
            // A peer that has just started has not been probed yet.
            let in_state = transport.health(to).map(|health| health.time_in_state()).unwrap_or_default();
            let is_narrow = connectivity.has_narrow_link(self.storage.id, &BTreeSet::from([to]));
            let is_broken = is_narrow
                || route != Route::Direct
                || transport.unreachable_for(to).min(in_state) >= transport.scaled(LINK_BROKEN_AFTER);
            if direct_ms.map_or(is_broken, |ms| ms > ROUND_TRIP_SLOW_MS) {
                let relay = if let Route::Relay(via) = route { Some(via) } else { None };
                impaired.push(LinkView {
                    to,
                    round_trip_ms: direct_ms,
                    is_narrow,
                    relay,
                    is_reachable: round_trip_ms.is_some(),
                });
            }
        }
        impaired
    }

    /// Returns the metrics of the control plane as Prometheus text.
    pub(crate) fn metrics(&self) -> String {
        let mut scrape = Scrape::default();
        let help = "1 if some keys may be evicted. If the default namespace has no eviction, they must be over a \
             quarter of the node's data.";
        scrape.gauge("quorate_eviction_enabled", help).value(self.evicts());

        let help = "The part of a full quota that can be evicted, if that is less than a tenth. The namespace is \
             empty for the group's share of memory.";
        let mut ratios = scrape.gauge("quorate_full_quota_evictable_ratio", help);
        for FullQuotaView { group, namespace, evictable_percent } in self.full_quotas() {
            let namespace = namespace.unwrap_or_default();
            ratios.sample(&[("group", &group), ("namespace", &namespace)], evictable_percent as f64 / 100.0);
        }

        let metadata = self.metadata.get();
        let led = self.storage.replicas.all().into_iter().filter(|group| group.leads());
        let led: Vec<GroupView> = led.map(|group| self.judged(group.status().view(false))).collect();
        health_metrics::groups(&led, &mut scrape);

        let FailureTolerance { nodes, zones } = self.availability.failure_tolerance();
        let help =
            "Further nodes or zones that may fail without stopping any group, as this node sees the cluster.";
        scrape.gauge("quorate_failure_tolerance", help).by("domain", [("node", nodes), ("zone", zones)]);
        let help =
            "1 if automatic rebalancing is paused, so that the replicas of a dead node are not replaced.";
        let is_paused = metadata.as_ref().is_some_and(|metadata| !metadata.rebalances);
        scrape.gauge("quorate_rebalancing_paused", help).value(is_paused);

        let operations = metadata.iter().flat_map(|metadata| metadata.running());
        health_metrics::transfers(
            &led,
            operations.filter(|operation| operation.by == Some(self.storage.id)),
            &mut scrape,
        );
        health_metrics::consistency(
            &metadata.map(|metadata| metadata.consistency.clone()).unwrap_or_default(),
            &mut scrape,
        );

        scrape.encode()
    }

    /// Adds the facts that a replica does not know about its own group, such as its placement mode.
    fn completed(&self, mut view: GroupView) -> GroupView {
        let group = view.summary.id;
        let is_manual =
            self.metadata.get().is_some_and(|metadata| metadata.manual_voters.contains_key(&group));
        view.summary.placement = if is_manual { PlacementMode::Manual } else { PlacementMode::Automatic };
        if group == META_GROUP {
            // Its map accepts internal keys of every slot, but the group owns no part of the ring.
            view.summary.slots = 0;
        }
        view
    }

    /// Completes a group's view, and adds the health.
    fn judged(&self, view: GroupView) -> GroupView {
        let mut view = self.completed(view);
        view.summary.health = Some(match self.metadata.get() {
            Some(metadata) => metadata.health_of(&view),
            None => GroupHealth::of(&view, 1, |_| ""),
        });
        view
    }

    /// Returns whether eviction keeps the node within its memory limit, so that nearly full memory is normal.
    pub(crate) fn evicts(&self) -> bool {
        let Some(metadata) = self.metadata.get() else { return false };
        if metadata.eviction_of(DEFAULT_NAMESPACE) != EvictionPolicy::None {
            // A learner has no quotas yet, and applies the evictions of its leader.
            let is_learner = |group: &Group| !group.status().voters().contains(&self.storage.id);
            return self.storage.data_groups().any(|group| group.quotas().can_evict() || is_learner(&group));
        }

        // A small evicting namespace must not hide that the others are filling the memory.
        let evictable: u64 = self.storage.data_groups().map(|group| group.quotas().evictable_bytes()).sum();
        let all: u64 = self.storage.data_groups().map(|group| group.quotas().map_bytes()).sum();
        evictable > all / EVICTING_NODE_DIVISOR
    }

    /// Returns the full quotas of which little can be evicted, in the groups that this node leads.
    fn full_quotas(&self) -> Vec<FullQuotaView> {
        let Some(metadata) = self.metadata.get() else { return Vec::new() };
        let name_of = |id| metadata.namespace_name(id).map_or_else(|| id.to_string(), str::to_owned);

        let mut views = Vec::new();
        for group in self.storage.data_groups().filter(|group| group.leads()) {
            for FullQuota { namespace, evictable_percent } in group.quotas().full_quotas() {
                views.push(FullQuotaView {
                    group: group.id(),
                    namespace: namespace.map(name_of),
                    evictable_percent,
                });
            }
        }
        views
    }

    /// Returns the highest percentage of its budget for idempotency records that any user has reached in
    /// any group on this node.
    fn idempotency_used_percent(&self) -> u64 {
        let admission = &self.requests.writer.admission;
        let usages = self.storage.data_groups().map(|group| admission.idempotency_usage(&group));
        usages.map(|usage| usage.fullest_percent).max().unwrap_or(0)
    }

    /// Returns how full the fullest table of invalidations on this node is.
    fn invalidations_used_percent(&self) -> u64 {
        let ratios = self.storage.data_groups().map(|group| group.map().read().invalidations().used_ratio());
        ratios.map(|ratio| (ratio * 100.0) as u64).max().unwrap_or(0)
    }

    /// Returns this node's disk usage. The snapshot size is cached, as the store may block on I/O.
    fn disk_bytes(&self) -> u64 {
        self.storage.replicas.deps().log.stats().disk_bytes + self.storage.snapshots.disk_bytes()
    }

    /// Returns the state of every node. Nodes that do not respond in time are reported as `down`.
    ///
    /// # Errors
    /// `not-ready` if this node has no cluster metadata yet.
    pub async fn nodes(&self) -> Result<Vec<NodeView>> {
        let metadata = self.requests.router.require_metadata()?;
        let views = metadata.nodes.iter().map(|(&node, record)| self.view_of(node, record));
        Ok(futures_util::future::join_all(views).await)
    }

    /// Returns the state of one node, which is `down` if it does not respond in time.
    ///
    /// # Errors
    /// Fails if the cluster has no such node, or if this node has not joined a cluster.
    pub async fn node(&self, node: NodeId) -> Result<NodeView> {
        let metadata = self.requests.router.require_metadata().map_err(Error::without_outcome)?;
        let record = metadata.nodes.get(&node).ok_or_else(|| unknown_node(node).without_outcome())?;
        Ok(self.view_of(node, record).await)
    }

    async fn view_of(&self, node: NodeId, record: &NodeRecord) -> NodeView {
        let view = self.admin.call_node(node, &AdminRequest::Node, VIEW_TIMEOUT).await;
        let view: NodeView = view.unwrap_or_else(|_| self.view_of_unreachable(node, record));
        // Report the addresses in the metadata, which clients are redirected to. A node that moved may not
        // have published its new ones yet.
        let NodeSpec { http, peer, zone, .. } = record.spec(node);
        let is_drained = self.metadata.get().is_some_and(|metadata| metadata.drained.contains(&node))
            && view.state == NodeState::Active;
        let state = if is_drained { NodeState::Drained } else { view.state };

        let transport = &self.storage.transport;
        let duplicate_addresses = transport.watch_duplicated().borrow().get(&node).cloned();
        let duplicate_addresses = duplicate_addresses.map(Vec::from).unwrap_or_default();
        let seen = transport.health(node).map(seen);
        NodeView { http, peer, zone, state, duplicate_addresses, seen, ..view }
    }

    /// Describes a node that does not respond, with what the attempts to connect to it have revealed.
    fn view_of_unreachable(&self, node: NodeId, record: &NodeRecord) -> NodeView {
        let mut view = NodeView::from_spec(record.spec(node), NodeState::Down);
        match self.storage.transport.incompatibility(node) {
            Some(Incompatibility::Version(theirs)) => view.protocol_version = Some(theirs),
            Some(Incompatibility::Ca) => view.certificate_problems.push(format!(
                "it and node {} have certificates from different CAs, and a CA file lacks the other's",
                self.storage.id
            )),
            None => {}
        }
        view
    }

    /// Returns every group as seen by its leader, falling back to the local replica or the metadata.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet. An unreachable group is no error.
    pub async fn groups(&self) -> Result<Vec<GroupView>> {
        let metadata = self.requests.router.require_metadata()?;
        let ids = [META_GROUP].into_iter().chain(metadata.groups.keys().copied());
        let views = ids.map(|group| self.group_view_or_hint(&metadata, group));
        Ok(futures_util::future::join_all(views).await)
    }

    async fn group_view_or_hint(&self, metadata: &ClusterMetadata, group: u32) -> GroupView {
        let view = self.group_view(group, false).await;
        view.unwrap_or_else(|_| self.judged(view_from_metadata(metadata, group, self.storage.id)))
    }

    /// Returns a group as seen by its leader, falling back to the local replica and then to any other. With
    /// `digest`, the view includes a checksum of the replica's state.
    pub(crate) async fn group_view(&self, group: u32, digest: bool) -> Result<GroupView> {
        let within = || Instant::now() + VIEW_TIMEOUT;
        let led = self.admin.call_leader(group, &AdminRequest::LedGroup { group, digest }, within()).await;
        let mut view: GroupView = match (led, self.storage.replicas.get(group)) {
            (Ok(view), _) => return Ok(self.judged(view)),
            (Err(_), Some(own)) => own.status().view(digest),
            (Err(_), None) => {
                let any =
                    self.admin.call_leader(group, &AdminRequest::Group { group, digest }, within()).await;
                any.map_err(Error::without_outcome)?
            }
        };

        // No leader has responded, so the leader that this replica believes in is not reported.
        view.summary.leader = None;
        Ok(self.judged(view))
    }

    /// Returns the state of the whole cluster.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet. Unreachable nodes and groups are reported in the
    /// result.
    pub async fn cluster(&self) -> Result<ClusterView> {
        let metadata = self.requests.router.require_metadata()?;
        let (nodes, groups) = futures_util::future::join(self.nodes(), self.groups()).await;
        let nodes = nodes?;
        let mut groups = groups?;

        // A leader notices a failed follower only after some heartbeats, but a script that restarts nodes
        // checks the next node at once. So a replica on a node that is down never counts as caught up.
        let is_down = |id| nodes.iter().any(|node| node.id == id && node.state == NodeState::Down);
        for view in &mut groups {
            for replica in &mut view.replicas {
                replica.caught_up &= !is_down(replica.node);
            }
        }
        let groups: Vec<GroupView> = groups.into_iter().map(|view| self.judged(view)).collect();

        let version = self.storage.cluster_version().max(metadata.cluster_version);
        let version_held_by = cluster_version::holds(version, &metadata, &nodes);

        let mut cluster = ClusterView {
            cluster_id: metadata.cluster_id.clone(),
            epoch: metadata.epoch,
            replication_factor: metadata.replication_factor,
            rebalancing_paused: !metadata.rebalances,
            adds_groups: metadata.adds_groups,
            nodes,
            transfers: groups.iter().flat_map(GroupView::transfers).collect(),
            groups: groups.into_iter().map(|view| view.summary).collect(),
            slots: metadata.slots.clone(),
            health: HealthView::default(),
            consistency: metadata.consistency.clone(),
            backups: metadata.backups.as_ref().map(|schedule| schedule.status(clock::wall_ms())),
            cluster_version: Some(version.0),
            version_held_by,
        };

        cluster.health = HealthView::of(&cluster);
        Ok(cluster)
    }

    /// Explains which other nodes this node needs in order to serve, or returns `None` if it waits for none.
    pub fn waiting_for_peers(&self) -> Option<String> {
        let is_waiting = if self.storage.cluster_id().is_none() {
            self.storage.bootstrap_wait.lock().is_some()
        } else {
            let missing = self.storage.unreachable_peers().len();
            let nodes = self.storage.peers().len() + 1;
            let is_leaderless =
                || self.storage.replicas.all().iter().any(|group| group.status().leader().is_none());
            let is_needed = 2 * missing >= nodes || self.metadata.get().is_none() || is_leaderless();
            missing > 0 && is_needed && !self.serving().ready
        };
        is_waiting.then(|| self.storage.describe_wait())
    }

    /// Returns whether this node cannot become ready until other nodes are started: its cluster does not
    /// exist yet, or no process listens at the addresses that it needs. A peer that is merely unreachable
    /// does not count, because the fault may be this node's.
    pub fn needs_stopped_peers(&self) -> bool {
        if self.storage.cluster_id().is_none() {
            return self.storage.config().bootstrap_expect > 0
                && self.storage.bootstrap_wait.lock().is_some();
        }
        let is_stopped = |node: &&NodeId| {
            self.storage.transport.health(**node).is_some_and(|health| health.evidence == Evidence::Refused)
        };
        let lacks_quorum = |group: &Arc<Group>| {
            let voters = group.status().voters();
            !voters.is_empty() && 2 * voters.iter().filter(is_stopped).count() >= voters.len()
        };
        let awaits_survivor =
            |recovery: PendingRecovery| recovery.survivors.iter().any(|node| is_stopped(&node));
        self.storage.replicas.all().iter().any(lacks_quorum)
            || self.storage.pending_recovery().is_some_and(awaits_survivor)
    }

    /// Returns whether this node can serve and the next one may be restarted, with the result of each check.
    pub fn ready(&self) -> ReadyView {
        let ReadyView { ready, mut checks } = self.serving();
        let awaited = self.metadata.get().and_then(|metadata| self.awaited_replicas(&metadata));
        let ready = ready && awaited.is_none();
        if ready {
            self.is_new.store(false, Ordering::Relaxed);
        }
        let ok = awaited.is_none();
        let detail = awaited.unwrap_or_else(|| "none to take over".to_owned());
        checks.push(ReadyCheck { name: "replicas".to_owned(), ok, detail });
        ReadyView { ready, checks }
    }

    /// Explains which replicas this node must still receive, or returns `None` if there are none. These are
    /// the replicas of its predecessor (an earlier node at the same address, which lost its disk), or any
    /// that the groups lack when this node joins. Until it has them, a rolling update must not restart
    /// another node.
    fn awaited_replicas(&self, metadata: &ClusterMetadata) -> Option<String> {
        let me = self.storage.id;
        let Some(own) = metadata.nodes.get(&me) else {
            return Some("the cluster does not list this node".to_owned());
        };

        let is_predecessor = |node: &NodeId| {
            *node != me && metadata.nodes.get(node).is_some_and(|other| other.peer == own.peer)
        };
        // The predecessor stays in the metadata until the repair has ended, so this also holds after a
        // restart.
        let has_predecessor = metadata.replaced.iter().any(is_predecessor);
        if !(has_predecessor || self.is_new.load(Ordering::Relaxed) && metadata.rebalances) {
            return None;
        }

        // A member counts even if it seems down, because a starting node has not reached its peers yet.
        let lacks_replicas = |members: &BTreeSet<NodeId>, wanted: usize| {
            let is_host = |node: &&NodeId| {
                !metadata.drained.contains(node) && (members.contains(node) || self.storage.is_alive(**node))
            };
            members.difference(&metadata.replaced).count()
                < wanted.min(metadata.nodes.keys().filter(is_host).count())
        };

        let mut lacking: Vec<GroupId> = metadata
            .groups
            .iter()
            .filter(|(group, nodes)| {
                lacks_replicas(nodes, metadata.voters_target(**group))
                    && metadata.has_slots(**group)
                    && !self.requests.router.is_down(**group)
            })
            .map(|(&group, _)| group)
            .collect();
        let meta_voters =
            self.storage.replicas.get(META_GROUP).map(|meta| meta.status().voters()).unwrap_or_default();
        if lacks_replicas(&meta_voters, metadata.voters_target(META_GROUP).min(META_VOTERS_TARGET)) {
            lacking.insert(0, META_GROUP);
        }

        let paused = if metadata.rebalances {
            String::new()
        } else {
            format!("; rebalancing is paused, so {RESUME_REMEDY}")
        };
        (!lacking.is_empty())
            .then(|| format!("waiting for the missing voters of {}{paused}", named("group", &lacking)))
    }

    /// Polls until this node serves for the first time. That sets `has_served`, on which later checks
    /// depend, even if no client queries the node's readiness.
    pub(crate) async fn await_serving(self: Arc<Self>) {
        while !self.serving().ready {
            sleep(AVAILABILITY_CHECK_INTERVAL_MIN).await;
        }
    }

    /// Returns whether the readiness checks skip a group whose replica is closed or has no leader. Such a
    /// group makes this node unready only if a peer can serve it, because clients otherwise gain nothing by
    /// avoiding this node.
    fn is_exempt_from_checks(&self, group: GroupId) -> bool {
        let router = &self.requests.router;
        match self.storage.replicas.get(group) {
            Some(replica) if replica.status().leader().is_some() => false,
            // A starting node may not have reached its peers yet. Without the meta group, it does not even
            // know whether it still belongs to the cluster.
            _ if !self.has_served.load(Ordering::Relaxed) => group != META_GROUP && router.is_down(group),
            Some(_) => true,
            // A closed replica cannot be repaired until its group has a leader.
            None => router.groups_without_quorum().contains(&group),
        }
    }

    /// Returns whether clients should use this node, with the result of each check. A failure that the other
    /// nodes share does not count while this one can serve some keys.
    pub fn serving(&self) -> ReadyView {
        let mut checks = self.own_checks();
        let may_lag = self.is_in_service() && !self.availability.has_healthy_substitute();
        for check in &mut checks {
            if may_lag && !check.ok && LAG_CHECKS.contains(&check.name.as_str()) {
                check.ok = true;
                check.detail.push_str(", but no other node would do better");
            }
            if check.name == "leaders"
                && let Some(BetterPeer { node, further_groups, .. }) = self.availability.better_peer()
            {
                check.ok = false;
                check.detail =
                    format!("cannot reach {}, which node {node} serves", named("group", &further_groups));
            }
        }

        let ready = checks.iter().all(|check| check.ok);
        self.has_served.fetch_or(ready, Ordering::Relaxed);
        ReadyView { ready, checks }
    }

    /// Summarizes this node's own readiness checks for its peers. The result does not depend on the
    /// summaries of the peers, so two nodes cannot make each other unready.
    pub(crate) fn condition(&self) -> Condition {
        let awaits_replicas =
            self.metadata.get().is_none_or(|metadata| self.awaited_replicas(&metadata).is_some());
        if awaits_replicas || !self.is_in_service() {
            return Condition::Unready;
        }

        let mut condition = Condition::Healthy;
        for check in self.own_checks().iter().filter(|check| !check.ok) {
            if !LAG_CHECKS.contains(&check.name.as_str()) {
                return Condition::Unready;
            }
            condition = Condition::Lagging;
        }
        condition
    }

    /// Returns whether this node has completed its start, and can serve some keys.
    fn is_in_service(&self) -> bool {
        self.has_served.load(Ordering::Relaxed) && self.availability.serves_any_group()
    }

    /// Runs the readiness checks, without comparing the groups that this node and its peers serve. The
    /// check `slots` requires that each data group has applied its first slot assignment, so that the epoch
    /// in `owned().0` is not 0.
    fn own_checks(&self) -> Vec<ReadyCheck> {
        let all = self.storage.replicas.all();
        let serves_any_group = self.availability.serves_any_group();
        let is_excused = |group: GroupId| serves_any_group && self.is_exempt_from_checks(group);
        let groups: Vec<_> = all.iter().filter(|group| !is_excused(group.id())).collect();
        let checked = if groups.len() == all.len() { "all groups" } else { "all groups that have a leader" };

        let check = |name: &str, problem: Option<String>, otherwise: &str| ReadyCheck {
            name: name.into(),
            ok: problem.is_none(),
            detail: problem.unwrap_or_else(|| otherwise.to_owned()),
        };
        let check_groups = |name: &str, test: &dyn Fn(&Group) -> bool| {
            let failing: Vec<u32> =
                groups.iter().filter(|group| !test(group)).map(|group| group.id()).collect();
            check(name, (!failing.is_empty()).then(|| format!("not {failing:?}")), checked)
        };

        let mut leaders = check_groups("leaders", &|group| group.status().leader().is_some());
        if leaders.ok && self.availability.is_unavailable() {
            leaders.ok = false;
            leaders.detail = "no leader of a data group is reachable and can commit".to_owned();
        }
        if !leaders.ok {
            for node in self.storage.peers().into_keys() {
                if let Some(cause) = self.storage.transport.incompatibility(node) {
                    leaders.detail += &format!("; node {node} is incompatible: {cause}");
                }
            }
        }

        let caught_up = check_groups("caught-up", &|group| group.status().caught_up_within(CAUGHT_UP_LAG));
        let slots =
            check_groups("slots", &|group| group.id() == META_GROUP || group.map().read().owned().0 > 0);

        let waiting = self.metadata.get().is_none().then(|| self.storage.describe_wait());
        let disk = self.disk_problem();
        let replicas = &self.storage.replicas;
        let closed =
            replicas.repairs().into_iter().map(|need| need.group).chain(replicas.diverged().into_keys());
        let closed = closed.filter(|&group| !is_excused(group));
        let repairs: Vec<String> = closed.filter_map(|group| replicas.why_kept_closed(group)).collect();
        let tasks = self.dead_tasks();

        vec![
            check("joined", waiting, "in a cluster"),
            leaders,
            caught_up,
            slots,
            check("repair", (!repairs.is_empty()).then(|| repairs.join("; ")), "nothing to repair"),
            check(
                "disk",
                disk,
                if self.storage.is_disk_full() { "full, and no other node has space" } else { "writable" },
            ),
            check("tasks", tasks, "all running"),
            check("drain", self.storage.is_draining().then(|| "the node is stopping".into()), "not stopping"),
        ]
    }

    /// Describes the essential tasks that have died, if there are any.
    pub fn dead_tasks(&self) -> Option<String> {
        let mut dead: Vec<String> =
            self.storage.transport.task_monitor().dead().into_iter().map(String::from).collect();
        for group in self.storage.replicas.all() {
            if let Some(task) = group.dead_task() {
                dead.push(format!("{task} of group {}", group.id()));
            }
        }
        (!dead.is_empty()).then(|| format!("not running: {}; restart the node", dead.join(", ")))
    }

    /// Returns why the disk makes this node unready, if it does.
    fn disk_problem(&self) -> Option<String> {
        if let Err(error) = self.storage.replicas.deps().log.health() {
            return Some(error.to_string());
        }
        // If all disks are full, the nodes still serve reads.
        let full = self.storage.disk.state().full.filter(|_| self.availability.has_peer_with_space());
        full.map(|why| format!("full, writes are refused: {why}"))
    }

    pub(crate) fn leader_view(&self, group: GroupId, digest: bool) -> Result<GroupView> {
        let replica = self.storage.replica(group)?;
        if !replica.leads() {
            return Err(change_error(group, ChangeError::NotLeader(replica.status().leader())));
        }
        Ok(replica.status().view(digest))
    }

    /// Returns the state of one group as its leader sees it or, with `local`, as this node's own replica
    /// does.
    ///
    /// # Errors
    /// `unknown-group` if the group does not exist or, with `local`, has no replica here. `not-ready` if the
    /// node has no cluster metadata yet or, with `local`, its replica awaits repair. `no-leader` or `timeout`
    /// if this node has no replica and no other replica responds.
    pub async fn group(&self, group: GroupId, local: bool, digest: bool) -> Result<GroupView> {
        self.metadata.check_group(group).map_err(Error::without_outcome)?;
        if local {
            let replica = self.storage.replica(group).map_err(Error::without_outcome)?;
            return Ok(self.completed(replica.status().view(digest)));
        }
        self.group_view(group, digest).await
    }

    /// Returns which node leads which slots, for cluster-aware clients. It is built from local knowledge and
    /// may be slightly stale; a node that no longer leads redirects the client.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet.
    pub fn topology(&self) -> Result<Topology> {
        let metadata = self.requests.router.require_metadata().map_err(Error::without_outcome)?;
        let groups: BTreeMap<GroupId, (Option<NodeId>, Vec<NodeId>)> = metadata
            .groups
            .keys()
            .map(|&group| (group, self.leader_and_replicas(&metadata, group)))
            .collect();
        let range = |range: &SlotRange| {
            let (leader, replicas) = groups.get(&range.group).cloned().unwrap_or_default();
            let contact = leader.or_else(|| self.fallback_contact(&replicas));
            ServedSlots { from: range.first, to: range.last, group: range.group, leader, contact, replicas }
        };
        let slots = metadata.slots.iter().map(range).collect();
        let nodes = metadata.nodes.iter().map(|(&id, record)| (id, record.spec(id))).collect();
        let others = metadata.nodes.keys().filter(|&&node| node != self.storage.id);
        let health = others.filter_map(|&node| Some((node, self.health_of(node)?))).collect();
        let cluster_id = metadata.cluster_id.clone();
        Ok(Topology { cluster_id, epoch: metadata.epoch, me: self.storage.id, nodes, slots, health })
    }

    fn health_of(&self, node: NodeId) -> Option<PeerHealth> {
        let ago = self.storage.transport.last_contact(node);
        let contact_ms = ago.map_or(UnixTime::ZERO, |ago| clock::wall_ms().minus_ms(ago.as_millis() as u64));
        Some(PeerHealth { state: self.storage.transport.health(node)?.state, contact_ms })
    }

    /// Returns the voter to contact while there is no leader: this node if it is a voter, or else one that
    /// appears alive.
    fn fallback_contact(&self, voters: &[NodeId]) -> Option<NodeId> {
        let living = || voters.iter().find(|&&node| !self.requests.router.is_unresponsive(node));
        voters.iter().find(|&&node| node == self.storage.id).or_else(living).or(voters.first()).copied()
    }

    /// Returns a group's leader and its other voters, from the local replica if there is one, or else from
    /// the leader cache and the metadata.
    fn leader_and_replicas(
        &self,
        metadata: &ClusterMetadata,
        group: GroupId,
    ) -> (Option<NodeId>, Vec<NodeId>) {
        let own = self.storage.replicas.get(group).map(|replica| replica.status().summary());
        let leader = own
            .as_ref()
            .and_then(|own| own.leader)
            .or_else(|| self.requests.router.cached_leader_if_responsive(group));
        let placed = || metadata.groups.get(&group).into_iter().flatten().copied().collect();
        let voters: Vec<NodeId> =
            own.map(|own| own.voters).filter(|voters| !voters.is_empty()).unwrap_or_else(placed);
        let known = |node: &NodeId| metadata.nodes.contains_key(node);
        let replicas = voters.into_iter().filter(|node| Some(*node) != leader && known(node)).collect();
        (leader.filter(known), replicas)
    }
}

fn seen(health: Health) -> LivenessView {
    LivenessView {
        state: match health.state {
            PeerState::Alive => Liveness::Alive,
            PeerState::Suspect => Liveness::Suspect,
            PeerState::Down => Liveness::Down,
        },
        reason: health.evidence.reason().into(),
        for_ms: health.time_in_state().as_millis() as u64,
    }
}

/// Describes a group from the metadata alone, for when no replica is reachable.
fn view_from_metadata(metadata: &ClusterMetadata, group: u32, seen_by: NodeId) -> GroupView {
    let voters = metadata.groups.get(&group).map(|nodes| nodes.iter().copied().collect()).unwrap_or_default();
    let slots = metadata.table().slots_of(group).len() as u32;
    let summary = GroupSummary { id: group, voters, slots, ..GroupSummary::default() };
    GroupView { summary, seen_by, ..GroupView::default() }
}

/// The nodes of the cluster, and the slots that they serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The random id assigned when the cluster was bootstrapped.
    pub cluster_id: String,
    /// The epoch of the slot table.
    pub epoch: u64,
    /// The id of this node.
    pub me: NodeId,
    /// Every node of the cluster.
    pub nodes: BTreeMap<NodeId, NodeSpec>,
    /// Every slot that belongs to a group, in order.
    pub slots: Vec<ServedSlots>,
    /// The health of the other nodes, as this node sees it.
    pub health: BTreeMap<NodeId, PeerHealth>,
}

/// The health of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHealth {
    /// The state of the node.
    pub state: PeerState,
    /// When this node last received anything from the peer, or 0 if never.
    pub contact_ms: UnixTime,
}

/// A range of slots that belong to one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedSlots {
    /// The first slot of the range.
    pub from: Slot,
    /// The last slot of the range, inclusive.
    pub to: Slot,
    /// The group that owns this slot range.
    pub group: GroupId,
    /// The group's leader, if it is known and responsive.
    pub leader: Option<NodeId>,
    /// The node that clients should contact: the leader, or else a voter that appears alive and will queue
    /// requests until there is a leader. `None` if there are no voters.
    pub contact: Option<NodeId>,
    /// The voters of the group except the leader.
    pub replicas: Vec<NodeId>,
}
