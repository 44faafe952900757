//! Cluster bootstrap and joining. A fresh node discovers others through its seeds, and either bootstraps a
//! new cluster with them or joins their existing one.
//!
//! Bootstrap has two phases, so that a node can never end up in two clusters. The node with the lowest id
//! first requests a promise from every other node (`BOOTSTRAP_PREPARE`). Only if all of them promise does it
//! commit the bootstrap (`BOOTSTRAP_COMMIT`). Each node persists the plan before doing anything else, so any
//! initial node can complete the bootstrap after a crash.
//!
//! A node with `--auto-id` may have lost its volume. It therefore bootstraps only if all seeds are fresh, and
//! when it joins, it replaces the members that have its peer address (`docs/design/membership.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::NodeSpec;
use quorate_config::limits::NODES_MAX;
use quorate_config::namespace::KeyspaceEventFlags;
use quorate_group::Group;
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::errors::conflict;
use quorate_node::limits::META_TIMEOUT;
use quorate_node::metadata::{BootstrapPlan, META_GROUP, NodeRecord, random_id};
use quorate_node::storage::{ClusterMembership, NodeIdentity, Storage};
use quorate_node::{Node, rpc};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::{NodeId, blocking, task};
use quorate_state::command::Condition;
use quorate_transport::peer::CallError;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::admin::json_response;
use crate::admin_requests::JsonResponse;
use crate::limits::{BOOTSTRAP_PROMISE, JOIN_TIMEOUT, PROBE_INTERVAL, PROBE_TIMEOUT};
use crate::placement::groups_for;
use crate::start_progress::{StartPhase, StartProgress};

/// Makes this node part of a cluster, and admits other nodes.
pub struct Bootstrap {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    /// This node's advertised addresses.
    me: NodeSpec,
    /// A signal that starts the next round of reconciliation early.
    reconcile_soon: Arc<Notify>,
    /// The tasks that are aborted when the node stops.
    tasks: Arc<Mutex<Vec<AbortHandle>>>,
    /// The node whose bootstrap this fresh node has promised to join, and when the promise expires.
    promise: Mutex<Option<(NodeId, Instant)>>,
    /// Locked while this node bootstraps or joins a cluster.
    bootstrap_lock: tokio::sync::Mutex<()>,
}

impl Bootstrap {
    pub(crate) fn new(
        node: &Node,
        me: NodeSpec,
        reconcile_soon: Arc<Notify>,
        tasks: Arc<Mutex<Vec<AbortHandle>>>,
    ) -> Self {
        Self {
            storage: node.storage().clone(),
            metadata: node.metadata_store().clone(),
            me,
            reconcile_soon,
            tasks,
            promise: Mutex::default(),
            bootstrap_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn applicant(&self) -> Applicant {
        Applicant {
            spec: self.me.clone(),
            store: self.storage.store_id(),
            bootstrap_expect: self.storage.config().bootstrap_expect,
            replaces: self.storage.config().auto_id,
        }
    }

    /// Probes the seeds until this node has bootstrapped or joined a cluster. Errors are fatal.
    async fn find_cluster(self: Arc<Self>) -> anyhow::Result<()> {
        loop {
            if self.storage.cluster_id().is_some() {
                return Ok(());
            }
            let mut fresh = BTreeMap::from([(self.storage.id, self.applicant())]);
            let mut missing = Vec::new();
            for seed in self.storage.config().seeds.iter().filter(|&seed| *seed != self.me.peer) {
                let obstacle = match self.probe(seed).await {
                    Ok(ProbeResponse::InCluster) => {
                        self.join(seed).await?;
                        Some("its cluster has not admitted this node yet".to_owned())
                    }
                    Ok(ProbeResponse::Refused(why)) => {
                        anyhow::bail!("the cluster at {seed} refuses this node: {why}")
                    }
                    Ok(ProbeResponse::Fresh(other)) => self.record_fresh(&mut fresh, other)?,
                    Err(error) => Some(error.to_string()),
                };
                missing.extend(obstacle.map(|why| format!("{seed} ({why})")));
            }
            *self.storage.bootstrap_wait.lock() = self.describe_wait(&fresh, &missing);
            if self.storage.config().bootstrap_expect > 0 && !self.may_have_cluster(&missing) {
                self.bootstrap_if_complete(fresh).await?;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns whether this node may have belonged to a cluster that survives on one of the `missing` seeds.
    fn may_have_cluster(&self, missing: &[String]) -> bool {
        self.storage.config().auto_id && !missing.is_empty()
    }

    /// Describes the result of a round of probes. Returns `None` if this node needs no other.
    fn describe_wait(&self, fresh: &BTreeMap<NodeId, Applicant>, missing: &[String]) -> Option<String> {
        let expected = self.storage.config().bootstrap_expect;
        let found = fresh.len();
        let coordinator = fresh.keys().next().copied().unwrap_or(self.storage.id);
        let goal = match expected {
            1.. if self.may_have_cluster(missing) => {
                "waiting to join a cluster through a majority of its nodes, or to bootstrap one once all seeds \
                 respond and are empty"
                    .to_owned()
            }
            1 if coordinator == self.storage.id => return None,
            0 => "waiting to join a cluster (to create one, set --bootstrap-expect)".to_owned(),
            _ if found >= expected => {
                return Some(format!("waiting for node {coordinator} to bootstrap the cluster"));
            }
            _ => format!("waiting to bootstrap a cluster, found {found} of {expected} nodes"),
        };
        Some(match missing {
            [] => format!("{goal}; --seeds lists no further node"),
            _ => format!("{goal}; missing: {}", missing.join(", ")),
        })
    }

    /// Adds `other` to the nodes that can bootstrap together. Returns the reason if it is of no help.
    fn record_fresh(
        &self,
        fresh: &mut BTreeMap<NodeId, Applicant>,
        other: Applicant,
    ) -> anyhow::Result<Option<String>> {
        ensure!(
            other.spec.id != self.storage.id || other.store == self.storage.store_id(),
            "another node was started with the same id {}, at {}",
            self.storage.id,
            other.spec.peer
        );
        let ours = self.storage.config().bootstrap_expect;
        let theirs = other.bootstrap_expect;
        if other.spec.id == self.storage.id {
            // The seed is this node under another name.
            Ok(None)
        } else if ours == 0 {
            Ok(Some("not part of a cluster either".to_owned()))
        } else if theirs == ours {
            fresh.insert(other.spec.id, other);
            Ok(None)
        } else {
            Ok(Some(format!("started with --bootstrap-expect {theirs}, not {ours}")))
        }
    }

    async fn probe(&self, seed: &str) -> anyhow::Result<ProbeResponse> {
        let request = rpc::json(&self.applicant());
        let response = self.storage.transport.call_addr(seed, rpc::PROBE, request, PROBE_TIMEOUT).await;
        let response = response.map_err(
            |(CallError::NotSent(why) | CallError::Lost(why) | CallError::Refused(why))| anyhow!(why),
        )?;
        Ok(rpc::from_json(&response)?)
    }

    async fn bootstrap_if_complete(
        self: &Arc<Self>,
        fresh: BTreeMap<NodeId, Applicant>,
    ) -> anyhow::Result<()> {
        let expected = self.storage.config().bootstrap_expect;
        if fresh.len() < expected || fresh.keys().next() != Some(&self.storage.id) {
            return Ok(());
        }
        self.bootstrap(fresh.into_values().take(expected).collect()).await.map(drop)
    }

    /// Bootstraps a cluster of exactly these nodes, including this one. Returns `false` if some are not ready
    /// yet.
    pub(crate) async fn bootstrap(self: &Arc<Self>, nodes: Vec<Applicant>) -> anyhow::Result<bool> {
        ensure!(nodes.len() <= NODES_MAX, "a cluster has at most {NODES_MAX} nodes");
        let _entering = self.bootstrap_lock.lock().await;
        let requested_at = Instant::now();
        let others: Vec<&Applicant> = nodes.iter().filter(|node| node.spec.id != self.storage.id).collect();
        if let Some(objection) = self.promise_to(self.storage.id) {
            tracing::debug!(objection, "bootstrap postponed");
            return Ok(false);
        }
        // Request the promises in parallel, so that none is close to expiry when the last one arrives.
        let requests = others.iter().map(|other| async {
            (
                other.spec.id,
                self.request_consent(&other.spec.peer, rpc::BOOTSTRAP_PREPARE, rpc::json(&self.storage.id))
                    .await,
            )
        });
        for (node, objection) in futures_util::future::join_all(requests).await {
            if let Some(objection) = objection {
                tracing::info!(node, objection, "cannot bootstrap the cluster yet");
                return Ok(false);
            }
        }
        // The promises must stay valid until every initial node has learned of the bootstrap.
        if self.storage.cluster_id().is_some() || requested_at.elapsed() > BOOTSTRAP_PROMISE / 2 {
            return Ok(false);
        }
        let config = &self.storage.config();
        let adds_groups = config.groups == 0;
        let plan = BootstrapPlan {
            cluster_id: random_id(),
            coordinator: self.storage.id,
            groups: if adds_groups {
                groups_for(nodes.len(), config.replication_factor) as u32
            } else {
                config.groups
            },
            adds_groups,
            replication_factor: config.replication_factor,
            rebalances: config.rebalance,
            initial_nodes: nodes.into_iter().map(node_record).collect(),
        };
        tracing::info!(
            cluster = plan.cluster_id,
            nodes = plan.initial_nodes.len(),
            "bootstrapping a cluster"
        );
        self.commit_bootstrap(plan).await?;
        Ok(true)
    }

    async fn request_consent(&self, addr: &str, service: u8, request: bytes::Bytes) -> Objection {
        match self.storage.transport.call_addr(addr, service, request, PROBE_TIMEOUT).await {
            Ok(response) => rpc::from_json(&response).unwrap_or_else(|error| Some(error.to_string())),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Promises, for a limited time, to bootstrap only with `coordinator`. Returns an objection if this node
    /// already belongs to a cluster or has promised another node.
    pub(crate) fn promise_to(&self, coordinator: NodeId) -> Objection {
        if let Some(cluster) = self.storage.cluster_id() {
            return Some(format!("node {} already belongs to cluster {cluster}", self.storage.id));
        }
        let mut promise = self.promise.lock();
        match *promise {
            Some((to, until)) if to != coordinator && Instant::now() < until => Some(format!(
                "node {} is already reserved for a cluster bootstrap that node {to} \
                    coordinates",
                self.storage.id
            )),
            _ => {
                *promise = Some((coordinator, Instant::now() + BOOTSTRAP_PROMISE));
                None
            }
        }
    }

    /// Commits a bootstrap on this node: persists the plan, notifies the other initial nodes in the
    /// background, and opens the groups.
    async fn commit_bootstrap(self: &Arc<Self>, plan: BootstrapPlan) -> anyhow::Result<()> {
        let peers = plan.initial_nodes.iter().map(|(&id, record)| (id, record.peer.clone())).collect();
        let cluster_id = plan.cluster_id.clone();
        self.enter(ClusterMembership { cluster_id, bootstrap: Some(plan.clone()), peers })?;
        self.announce_bootstrap(&plan);
        self.open_initial_groups(&plan).await
    }

    fn announce_bootstrap(self: &Arc<Self>, plan: &BootstrapPlan) {
        let known =
            self.storage.identity.lock().identity.cluster.as_ref().map(|cluster| cluster.peers.clone());
        let others = plan.initial_nodes.iter().filter(|(node, _)| **node != self.storage.id);
        let tasks = others.map(|(node, record)| {
            let newer = known.as_ref().and_then(|peers| peers.get(node));
            let addr = newer.unwrap_or(&record.peer).clone();
            task::spawn(self.clone().announce_bootstrap_to(*node, addr, plan.clone())).abort_handle()
        });
        self.tasks.lock().extend(tasks);
    }

    /// Sends the bootstrap plan to a node until it is accepted or the cluster is running, so that a
    /// coordinator crash leaves no node out.
    async fn announce_bootstrap_to(self: Arc<Self>, node: NodeId, addr: String, plan: BootstrapPlan) {
        loop {
            match self.request_consent(&addr, rpc::BOOTSTRAP_COMMIT, rpc::json(&plan)).await {
                None => return,
                Some(objection) => tracing::debug!(node, objection, "bootstrap plan not accepted yet"),
            }
            if self.metadata.get().is_some() {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn open_initial_groups(self: &Arc<Self>, plan: &BootstrapPlan) -> anyhow::Result<()> {
        for (group, replicas) in plan.placement() {
            let Some(rank) = replicas.iter().position(|&node| node == self.storage.id) else { continue };
            if self.storage.replicas.why_kept_closed(group).is_some()
                || self.storage.replicas.has_left(group)?
            {
                continue;
            }
            let replica = self.storage.replicas.open(group).await?;
            let voters = replicas.iter().copied().collect();
            let inner = self.clone();
            let begin = async move { inner.initialize_group(&replica, rank, voters).await };
            self.tasks.lock().push(task::spawn(begin).abort_handle());
        }
        Ok(())
    }

    /// Initialises a group's membership after a delay proportional to `rank`. The first voter goes first and
    /// usually becomes leader. The others step in only if it never starts, or if it fails between requesting
    /// votes and replicating the membership.
    async fn initialize_group(&self, replica: &Group, rank: usize, voters: BTreeSet<NodeId>) {
        let delay = Duration::from_millis(self.storage.config().election_max * 4);
        tokio::time::sleep(delay * rank as u32).await;
        if replica.status().is_pristine().await
            && let Err(error) = replica.members().initialize(&voters).await
        {
            tracing::error!(group = replica.id(), error = error.to_string(), "group not initialized");
        }
        tokio::time::sleep(delay * (rank + 1) as u32).await;
        if replica.status().is_empty()
            && let Err(error) = self.storage.replicas.force_initialize(replica.id(), &voters).await
        {
            tracing::error!(group = replica.id(), "failed to initialize the group: {error:#}");
        }
    }

    /// Joins the cluster through `seed`. Can fail if the seed is partitioned or was removed without knowing
    /// it; the caller then tries another.
    async fn join(&self, seed: &str) -> anyhow::Result<()> {
        if self.storage.cluster_id().is_some() {
            // Meanwhile this node has joined through another seed or received a bootstrap plan.
            return Ok(());
        }
        let request = rpc::json(&self.applicant());
        let response = self.storage.transport.call_addr(seed, rpc::JOIN, request, JOIN_TIMEOUT).await;
        let result: Option<JsonResponse> = response.ok().and_then(|response| rpc::from_json(&response).ok());
        match result {
            Some(Ok(joined)) => {
                let joined: JoinResponse =
                    serde_json::from_value(joined).context("parsing the join response")?;
                tracing::info!(cluster = joined.cluster_id, seed, "joined a cluster");
                let peers = joined.peers.into_iter().collect();
                self.enter(ClusterMembership { cluster_id: joined.cluster_id, bootstrap: None, peers })?;
            }
            Some(Err(error)) if error.kind == ErrorKind::Conflict => {
                anyhow::bail!("the cluster at {seed} refuses this node: {}", error.detail)
            }
            Some(Err(error)) => tracing::warn!(%error, seed, "join request failed; will retry"),
            None => tracing::warn!(seed, "the seed did not respond to the join request"),
        }
        Ok(())
    }

    /// Makes this node part of a cluster, first on disk and then in the transport.
    pub(crate) fn enter(&self, membership: ClusterMembership) -> anyhow::Result<()> {
        let cluster_id = membership.numeric_id()?;
        self.storage.identity.lock().set_cluster(membership.clone())?;
        self.storage.transport.set_cluster(cluster_id);
        for (&node, addr) in membership.peers.iter().filter(|(node, _)| **node != self.storage.id) {
            self.storage.transport.set_peer(node, addr);
        }
        Ok(())
    }

    pub(crate) fn handle_probe(&self, applicant: &Applicant) -> ProbeResponse {
        if self.storage.cluster_id().is_none() {
            return ProbeResponse::Fresh(self.applicant());
        }
        let node = applicant.spec.id;
        let store = applicant.store.as_str();
        let initial_node = self.storage.identity.lock().identity.cluster.as_ref().and_then(|cluster| {
            cluster.bootstrap.as_ref().and_then(|plan| plan.initial_nodes.get(&node).cloned())
        });
        let refusal = match self.metadata.get() {
            Some(metadata) => metadata.admits(node, Some(store)).err(),
            None => initial_node
                .filter(|initial_node| initial_node.store.as_deref() != Some(store))
                .map(|_| quorate_node::metadata::JoinRejection::OtherDisk(node)),
        };
        match refusal {
            Some(refusal) => ProbeResponse::Refused(refusal.to_string()),
            None => ProbeResponse::InCluster,
        }
    }

    pub(crate) async fn handle_bootstrap(self: Arc<Self>, plan: BootstrapPlan) -> Objection {
        let own_disk = self.storage.store_id();
        let _entering = self.bootstrap_lock.lock().await;
        if plan.initial_nodes.get(&self.storage.id).is_none_or(|me| me.store.as_ref() != Some(&own_disk)) {
            return Some(format!(
                "node {} is not an initial node of the new cluster, or was listed with a \
                different data directory",
                self.storage.id
            ));
        }
        let known = self.storage.identity.lock().identity.cluster.clone();
        match known {
            Some(known) if known.cluster_id != plan.cluster_id => {
                return Some(format!(
                    "node {} already belongs to cluster \
                    {}",
                    self.storage.id, known.cluster_id
                ));
            }
            Some(known) if known.bootstrap.is_some() => return None,
            None => {
                if let Some(objection) = self.promise_to(plan.coordinator) {
                    return Some(objection);
                }
            }
            Some(_) => {}
        }
        self.commit_bootstrap(plan).await.err().map(|error| format!("{error:#}"))
    }

    pub(crate) async fn handle_join(self: Arc<Self>, applicant: Applicant) -> JsonResponse {
        let Some(cluster_id) = self.storage.cluster_id() else {
            return Err(Error::not_applied(
                ErrorKind::NotReady,
                "this node does not belong to a cluster yet",
            ));
        };
        let metadata = self
            .metadata
            .update(|metadata| {
                metadata
                    .admit(&applicant.spec, Some(applicant.store.clone()))
                    .map_err(|refusal| conflict(refusal.to_string()))?;
                if applicant.replaces {
                    metadata.replace_predecessors(&applicant.spec);
                }
                Ok(MetadataChange::Write(metadata.clone()))
            })
            .await?;
        tracing::info!(node = applicant.spec.id, peer = applicant.spec.peer, "node joined");
        self.reconcile_soon.notify_one();
        let peers = metadata.nodes.into_iter().map(|(id, record)| (id, record.peer)).collect();
        json_response(&JoinResponse { cluster_id, peers })
    }

    /// Startup task. A fresh node looks for a cluster. An initial node resends the bootstrap plan, in case
    /// it stopped before all the others had received it.
    pub(crate) async fn bootstrap_or_join(self: Arc<Self>) {
        let membership = self.storage.identity.lock().identity.cluster.clone();
        let result = match membership {
            Some(cluster) => {
                if let Some(bootstrap) = &cluster.bootstrap {
                    self.announce_bootstrap(bootstrap);
                }
                Ok(())
            }
            None if self.storage.config().seeds.is_empty() && self.storage.config().bootstrap_expect != 1 => {
                let wait = "it has no --seeds and waits for POST /v1/cluster/init; restart it with --seeds to join \
                    a cluster, or with --bootstrap-expect 1 to run alone";
                *self.storage.bootstrap_wait.lock() = Some(wait.to_owned());
                Ok(())
            }
            None => self.clone().find_cluster().await,
        };
        if let Err(error) = result {
            self.storage.fail(format!("{error:#}"));
        }
    }

    /// Bootstraps a cluster on an operator's request. Returns `false` if this node already belongs to one.
    ///
    /// # Errors
    /// `conflict`, not applied, if a peer is unreachable, belongs to a cluster or is bootstrapping another
    /// one, or two nodes have the same id. The outcome is unknown for `timeout` (the cluster is still being
    /// formed) and `internal` (the bootstrap failed midway).
    pub async fn init(self: &Arc<Self>, peers: Vec<String>) -> Result<bool> {
        if self.storage.cluster_id().is_some() {
            return Ok(false);
        }
        let mut nodes = BTreeMap::from([(self.storage.id, self.applicant())]);
        for addr in peers.iter().filter(|addr| **addr != self.me.peer) {
            let request = rpc::json(&self.applicant());
            let response = self.storage.transport.call_addr(addr, rpc::PROBE, request, PROBE_TIMEOUT).await;
            let response = response.map_err(|e| conflict(format!("{addr} is unreachable: {e}")))?;
            match rpc::from_json(&response) {
                Ok(ProbeResponse::Fresh(other)) => drop(nodes.insert(other.spec.id, other)),
                Ok(_) => return Err(conflict(format!("the node at {addr} already belongs to a cluster"))),
                Err(error) => return Err(conflict(format!("{addr}: {error}"))),
            }
        }
        if nodes.len() != peers.iter().filter(|addr| **addr != self.me.peer).count() + 1 {
            return Err(conflict("two of the nodes have the same id; give each a unique --id"));
        }
        match self.bootstrap(nodes.into_values().collect()).await {
            Ok(true) => self.await_first_metadata().await.map(|()| true),
            Ok(false) => Err(conflict("some nodes are already bootstrapping another cluster")),
            Err(error) => Err(Error::unknown(ErrorKind::Internal, format!("{error:#}"))),
        }
    }

    async fn await_first_metadata(&self) -> Result<()> {
        let mut metadata = self.metadata.subscribe();
        let first = tokio::time::timeout(META_TIMEOUT, metadata.wait_for(Option::is_some)).await;
        first.map(drop).map_err(|_| Error::unknown(ErrorKind::Timeout, "the cluster is still being formed"))
    }

    /// Opens every group on disk before the node accepts peer messages, so that each replica knows its
    /// earlier votes and cannot contradict them.
    pub(crate) async fn recover(
        self: Arc<Self>,
        identity: NodeIdentity,
        progress: &StartProgress,
    ) -> anyhow::Result<()> {
        let Some(cluster) = identity.cluster else { return Ok(()) };
        self.enter(cluster.clone())?;
        let deps = self.storage.replicas.deps().clone();
        let mut stored = BTreeSet::from([META_GROUP]);
        stored.extend(deps.log.groups());
        stored.extend(deps.snapshots.groups());
        // Groups that this node has left have no state. They are opened on demand if a leader contacts them
        // again.
        let mut groups = Vec::new();
        for group in stored {
            if !self.storage.replicas.has_left(group)? {
                groups.push(group);
            }
        }
        let all = groups.len();
        progress.at(StartPhase::Groups(0, all));
        self.storage.replicas.open_all(groups, |opened| progress.at(StartPhase::Groups(opened, all))).await?;
        // The groups have loaded their snapshots, so the store can close the files that it opened for this.
        if let Err(error) = blocking::run(move || deps.snapshots.sweep()).await? {
            tracing::warn!(%error, "old snapshots could not be removed");
        }
        if let Some(plan) = cluster.bootstrap {
            self.open_initial_groups(&plan).await?;
        }
        Ok(())
    }

    /// On the meta leader, writes the metadata that follows from the bootstrap plan.
    pub(crate) async fn write_first_metadata(&self) -> Result<()> {
        let plan =
            self.storage.identity.lock().identity.cluster.clone().and_then(|cluster| cluster.bootstrap);
        let Some(plan) = plan else { return Ok(()) };
        let config = self.storage.config();
        let mut metadata = plan.initial_metadata();
        let inherited = metadata.settings.entry(DEFAULT_NAMESPACE).or_default();
        inherited.eviction = Some(config.maxmemory_policy);
        inherited.key_events = Some(config.notify_keyspace_events.clone())
            .filter(|flags| *flags != KeyspaceEventFlags::default());
        // Another node may have written the metadata while this replica lagged. The condition then makes this
        // a no-op.
        if self.metadata.write(&metadata, Condition::Absent).await? {
            tracing::info!(
                cluster = plan.cluster_id,
                eviction = config.maxmemory_policy.name(),
                "cluster bootstrapped (change the eviction policy with `quorate namespace set`)"
            );
        }
        Ok(())
    }
}

fn node_record(applicant: Applicant) -> (NodeId, NodeRecord) {
    let Applicant { spec, store, .. } = applicant;
    (spec.id, NodeRecord::new(spec, Some(store)))
}

/// A fresh node's description of itself, sent in probes and join requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) spec: NodeSpec,
    pub(crate) store: String,
    pub(crate) bootstrap_expect: usize,
    /// Whether the node replaces the members that have its peer address (`--auto-id`).
    pub(crate) replaces: bool,
}

/// The response to `PROBE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProbeResponse {
    Fresh(Applicant),
    /// The node belongs to a cluster that would admit the sender.
    InCluster,
    /// The node belongs to a cluster that refuses the sender, for this reason.
    Refused(String),
}

/// The response to `JOIN`: the cluster id and the peers' addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) cluster_id: String,
    pub(crate) peers: Vec<(NodeId, String)>,
}

/// The response to a bootstrap message: `None` to accept, or the reason for refusing.
pub(crate) type Objection = Option<String>;
