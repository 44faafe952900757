//! Cluster bootstrap and joining. A fresh node (one that belongs to no cluster) discovers others through
//! its seeds (the peer addresses in `--seeds`), and either bootstraps a new cluster with them or joins
//! their existing one. In this file, a `store` is the id of a node's data directory.
//!
//! Bootstrap is a two-phase commit, so that a node never takes part in two. The *coordinator*, which is the
//! node with the lowest id, requests a promise from every other initial node (`BOOTSTRAP_PREPARE`). Only if
//! all of them promise does it commit the bootstrap (`BOOTSTRAP_COMMIT`). Each node persists the plan before
//! doing anything else, so any initial node can complete the bootstrap after a crash.
//!
//! A promise is stored on disk and never expires, because its coordinator may have committed. It ends only
//! when that coordinator reports that it has no cluster and is not coordinating. [`SeedSurvey`] chooses the
//! initial nodes so that the promises of two bootstraps must conflict.
//!
//! A node with `--auto-id` may have lost its disk. It therefore bootstraps only if all seeds are fresh, and
//! when it joins, it replaces the members that have its peer address (`docs/design/membership.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::NodeSpec;
use quorate_config::limits::NODES_MAX;
use quorate_config::namespace::KeyspaceEventFlags;
use quorate_group::Group;
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::catalog::users::{Credentials, Users};
use quorate_node::errors::conflict;
use quorate_node::limits::META_TIMEOUT;
use quorate_node::metadata::{BootstrapPlan, META_GROUP, NodeRecord, random_id};
use quorate_node::storage::identity::BootstrapCoordinator;
use quorate_node::storage::{ClusterMembership, NodeIdentity, Storage};
use quorate_node::{Node, Requesters, rpc};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{NodeId, blocking, task};
use quorate_runtime::clock::wall_ms;
use quorate_state::command::{Condition, RaiseVersions};
use quorate_transport::peer::CallError;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::peer_guard::{PeerGuard, REMEDY};
use super::seeds::{Applicant, ProbeResponse, SeedSurvey, name_mismatch};
use crate::admin::json_response;
use crate::admin_requests::JsonResponse;
use crate::cluster_version;
use crate::limits::{JOIN_TIMEOUT, PROBE_INTERVAL, PROBE_TIMEOUT};
use crate::placement::groups_for;
use crate::start_progress::{StartPhase, StartProgress};

/// Makes this node part of a cluster, and admits other nodes.
pub struct Bootstrap {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    users: Arc<Users>,
    /// This node's advertised addresses.
    me: NodeSpec,
    peer_guard: Arc<PeerGuard>,
    /// The data directories of the empty nodes among the seeds, as of the last probes.
    empty_seeds: Mutex<BTreeSet<String>>,
    /// A signal that starts the next iteration of reconciliation early.
    reconcile_soon: Arc<Notify>,
    /// The tasks that are aborted when the node stops.
    tasks: Arc<Mutex<Vec<AbortHandle>>>,
    /// The reason why this node takes part in no bootstrap, as of its last probes.
    objection: Mutex<Objection>,
    /// Locked while this node coordinates a bootstrap, makes a promise or accepts a plan.
    bootstrap_lock: tokio::sync::Mutex<()>,
}

impl Bootstrap {
    pub(crate) fn new(
        node: &Node,
        me: NodeSpec,
        peer_guard: Arc<PeerGuard>,
        reconcile_soon: Arc<Notify>,
        tasks: Arc<Mutex<Vec<AbortHandle>>>,
    ) -> Self {
        let has_seeds = !node.storage().config().seeds.is_empty();
        Self {
            storage: node.storage().clone(),
            metadata: node.metadata_store().clone(),
            users: node.users().clone(),
            me,
            peer_guard,
            empty_seeds: Mutex::default(),
            reconcile_soon,
            tasks,
            objection: Mutex::new(has_seeds.then(|| "it has not contacted its seeds yet".to_owned())),
            bootstrap_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn applicant(&self) -> Applicant {
        Applicant {
            spec: self.me.clone(),
            store: self.storage.store_id(),
            cluster_name: self.storage.config().cluster_name.clone(),
            bootstrap_expect: self.storage.config().bootstrap_expect,
            replaces: self.storage.config().auto_id,
            cluster_version_max: self.storage.config().cluster_version_max,
        }
    }

    /// Probes the seeds until this node has bootstrapped or joined a cluster. Errors are fatal.
    async fn find_cluster(self: Arc<Self>) -> anyhow::Result<()> {
        let mut seen = SeenClusters::default();
        while self.storage.cluster_id().is_none() {
            let (survey, impostor) = join(self.probe_seeds(&mut seen), self.check_own_address()).await;
            let survey = survey?;
            self.empty_seeds.lock().clone_from(survey.empty_seeds());

            let in_cluster =
                seen.admitting.first().map(|seed| format!("its seed {seed} belongs to a cluster"));
            *self.objection.lock() = impostor.clone().or(in_cluster);

            if impostor.is_some() {
                *self.storage.bootstrap_wait.lock() = impostor;
            } else if !seen.admitting.is_empty() {
                self.join_any(&seen.admitting).await?;
            } else if let Some(nodes) = survey.initial_nodes() {
                let objection = self.bootstrap(nodes).await?;
                *self.storage.bootstrap_wait.lock() =
                    objection.map(|why| format!("waiting to bootstrap a cluster: {why}"));
            } else {
                *self.storage.bootstrap_wait.lock() = survey.describe_wait();
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    /// Probes all seeds concurrently. Fails if a cluster with this node's name refuses it, or if another
    /// empty node has its id.
    async fn probe_seeds(&self, seen: &mut SeenClusters) -> anyhow::Result<SeedSurvey> {
        let me = self.applicant();
        let mut survey = SeedSurvey::new(me.clone());
        let mut seeds: BTreeSet<String> = self.storage.config().seeds.iter().cloned().collect();
        if seeds.remove(&self.me.peer) {
            survey.add_empty(&self.me.peer, me.clone())?;
        }

        let responses = join_all(seeds.iter().map(|name| self.probe_all_addresses(name))).await;
        for (seed, response) in responses.into_iter().flatten() {
            // A seed that falls silent still belongs to its cluster, so it stays in `admitting` until it
            // responds differently.
            if response.is_ok() {
                seen.admitting.remove(&seed);
            }

            match response {
                Ok(ProbeResponse::Fresh { node, .. }) => survey.add_empty(&seed, node)?,
                Ok(ProbeResponse::InCluster) => {
                    survey.add_missing(&seed, "it belongs to a cluster");
                    seen.admitting.insert(seed);
                }
                Ok(ProbeResponse::OtherName(theirs)) => {
                    let why = name_mismatch(&theirs, &me.cluster_name);
                    survey.add_missing(&seed, &format!("it refuses this node: {why}"));
                    if seen.reported.insert(seed.clone()) {
                        tracing::warn!(seed, why, "a seed refuses this node");
                    }
                }
                Ok(ProbeResponse::Refused(why)) => {
                    anyhow::bail!("the cluster at {seed} refuses this node: {why}")
                }
                Err(error) => survey.add_missing(&seed, &error.to_string()),
            }
        }
        Ok(survey)
    }

    /// Resolves a name in `--seeds`, and probes each of its addresses, which are seeds of their own. If it
    /// cannot be resolved, the name is one seed that has not responded.
    async fn probe_all_addresses(&self, name: &str) -> Vec<(String, anyhow::Result<ProbeResponse>)> {
        let seeds = match self.storage.transport.resolve(name, PROBE_TIMEOUT).await {
            Ok(seeds) => seeds,
            Err(error) => return vec![(name.to_owned(), Err(error.into()))],
        };

        let responses = join_all(seeds.iter().map(|seed| self.probe(seed, PROBE_TIMEOUT))).await;
        seeds.into_iter().zip(responses).collect()
    }

    /// Reports another process at this node's advertised address, which would make this node a member that no
    /// peer can reach. The node waits instead of stopping, because the cause may be a stale DNS record.
    async fn check_own_address(&self) -> Objection {
        if self.storage.config().seeds.is_empty() {
            return None;
        }

        let occupant = self.storage.transport.occupant(&self.me.peer, PROBE_TIMEOUT).await?;
        (!occupant.is_this_process).then(|| {
            format!(
                "another process, node {}, responds at its advertised peer address {}; correct --advertise-peer",
                occupant.node, self.me.peer
            )
        })
    }

    async fn probe(&self, seed: &str, timeout: Duration) -> anyhow::Result<ProbeResponse> {
        let request = rpc::json(&self.applicant());
        let response = self.storage.transport.call_addr(seed, rpc::PROBE, request, timeout).await;
        let response = response.map_err(
            |(CallError::NotSent(why) | CallError::Lost(why) | CallError::Refused(why))| anyhow!(why),
        )?;
        Ok(rpc::from_json(&response)?)
    }

    /// Bootstraps a cluster of exactly these nodes, which include this one and are in the order of their ids.
    /// Returns the objection if one of them cannot take part yet.
    async fn bootstrap(self: &Arc<Self>, nodes: Vec<Applicant>) -> anyhow::Result<Objection> {
        ensure!(nodes.len() <= NODES_MAX, "a cluster has at most {NODES_MAX} nodes");
        let _coordinating = self.bootstrap_lock.lock().await;
        let me = self.applicant();
        if let Some(objection) = self.objection_to(&me).await {
            return Ok(Some(format!("this node cannot take part: {objection}")));
        }

        // All coordinators request the promises in the same order, so that competing coordinators cannot
        // block each other: one of them gets all the promises that it needs.
        for other in nodes.iter().filter(|node| node.spec.id != self.storage.id) {
            let request = rpc::json(&PromiseRequest { coordinator: me.clone(), store: other.store.clone() });
            let NodeSpec { id, peer, .. } = &other.spec;
            if let Some(objection) = self.request_consent(peer, rpc::BOOTSTRAP_PREPARE, request).await {
                return Ok(Some(format!("node {id} at {peer} cannot take part: {objection}")));
            }
        }
        if self.storage.cluster_id().is_some() {
            return Ok(Some("this node has joined a cluster meanwhile".to_owned()));
        }

        let config = &self.storage.config();

        // `--groups 0` lets the number of groups follow the number of nodes, now and when the cluster
        // grows.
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
            cluster_version: nodes.iter().map(|node| node.cluster_version_max).min().unwrap_or_default(),
            initial_nodes: nodes.into_iter().map(node_record).collect(),
        };
        tracing::info!(
            cluster = plan.cluster_id,
            nodes = plan.initial_nodes.len(),
            "bootstrapping a cluster"
        );
        self.commit_bootstrap(plan).await?;
        Ok(None)
    }

    async fn request_consent(&self, addr: &str, service: u8, request: bytes::Bytes) -> Objection {
        match self.storage.transport.call_addr(addr, service, request, PROBE_TIMEOUT).await {
            Ok(response) => rpc::from_json(&response).unwrap_or_else(|error| Some(error.to_string())),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Durably promises to take part in no bootstrap but the coordinator's, or returns the objection.
    pub(crate) async fn handle_prepare(self: Arc<Self>, request: PromiseRequest) -> Objection {
        let PromiseRequest { coordinator, store } = request;
        let Ok(_promising) = self.bootstrap_lock.try_lock() else {
            return Some("it is busy with another bootstrap".to_owned());
        };
        if store != self.storage.store_id() || coordinator.cluster_name != self.storage.config().cluster_name
        {
            return Some("another node responds at its advertised address".to_owned());
        }
        if let Some(objection) = self.objection_to(&coordinator).await {
            return Some(objection);
        }

        // The coordinator chooses the initial nodes, so it must be a node that the operator has named.
        if self.peer_guard.is_active() && !self.empty_seeds.lock().contains(&coordinator.store) {
            return Some(format!(
                "it needs credentials, and node {} is not among its --seeds, or has not responded there yet; list \
                 that node, or {REMEDY}",
                coordinator.spec.id
            ));
        }

        let Applicant { spec, store, .. } = coordinator;
        let promised_to = Some(BootstrapCoordinator { node: spec.id, store, peer: spec.peer });
        let mut file = self.storage.identity.lock();
        if file.identity.promised_to == promised_to {
            return None;
        }
        file.set_promised_to(promised_to).err().map(|error| format!("{error:#}"))
    }

    /// Returns the reason why this node cannot take part in a bootstrap of `coordinator`, if there is one.
    /// The caller has locked `bootstrap_lock`, so that an earlier promise is not renewed while this
    /// function checks whether it has ended.
    async fn objection_to(&self, coordinator: &Applicant) -> Objection {
        if let Some(cluster) = self.storage.cluster_id() {
            return Some(format!("it already belongs to cluster {cluster}"));
        }
        if let Some(objection) = self.objection.lock().clone() {
            return Some(objection);
        }

        let promised_to = self.storage.identity.lock().identity.promised_to.clone();
        let earlier = promised_to.filter(|earlier| earlier.store != coordinator.store)?;

        // Probe the earlier coordinator: the promise has ended if that node has no cluster and is not
        // coordinating, or if an empty node with `--auto-id` has replaced it at its address. The new
        // coordinator waits for this probe, so the probe gets only a part of its timeout.
        if let Ok(ProbeResponse::Fresh { node, may_be_coordinating: false }) =
            self.probe(&earlier.peer, PROBE_TIMEOUT / 2).await
            && (node.spec.id == earlier.node || node.replaces)
        {
            return None;
        }
        Some(format!(
            "it has promised to bootstrap with node {} at {}, which may have formed a cluster; start that node, \
             or if it is lost for good, empty the data directories of the waiting nodes",
            earlier.node, earlier.peer
        ))
    }

    /// Commits a bootstrap on this node: persists the plan, notifies the other initial nodes in the
    /// background, and opens the groups.
    async fn commit_bootstrap(self: &Arc<Self>, plan: BootstrapPlan) -> anyhow::Result<()> {
        let peers = plan.initial_nodes.iter().map(|(&id, record)| (id, record.peer.clone())).collect();
        let cluster_id = plan.cluster_id.clone();
        self.enter(
            ClusterMembership { cluster_id, bootstrap: Some(plan.clone()), peers },
            plan.cluster_version,
        )?;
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

    /// Initialises a group's membership after a delay proportional to `rank`, this node's position among
    /// the group's voters. The first voter goes first and usually becomes leader. The others step in only
    /// if it never starts, or if it fails between requesting votes and replicating the membership.
    async fn initialize_group(&self, replica: &Group, rank: usize, voters: BTreeSet<NodeId>) {
        let delay = Duration::from_millis(self.storage.config().election_max * 4);
        tokio::time::sleep(delay * rank as u32).await;
        if replica.status().is_pristine().await
            && let Err(error) = replica.members().initialize(&voters).await
        {
            tracing::error!(group = replica.id(), error = error.to_string(), "group not initialized");
        }

        // Raft refuses to initialize a replica that has voted. If this one still has nothing but a vote,
        // write the membership directly.
        tokio::time::sleep(delay * (rank + 1) as u32).await;
        if replica.status().is_empty()
            && let Err(error) = self.storage.replicas.force_initialize(replica.id(), &voters).await
        {
            tracing::error!(group = replica.id(), "failed to initialize the group: {error:#}");
        }
    }

    /// Joins the cluster through the first of `seeds` that admits this node, or records why none does.
    async fn join_any(&self, seeds: &BTreeSet<String>) -> anyhow::Result<()> {
        let mut failures = Vec::new();
        for seed in seeds {
            // Meanwhile this node may have joined through another seed or received a bootstrap plan.
            if self.storage.cluster_id().is_some() {
                break;
            }

            if let Some(why) = self.join(seed).await? {
                tracing::warn!(seed, why, "join request failed; will retry");
                failures.push(format!("{seed} ({why})"));
                *self.storage.bootstrap_wait.lock() = Some(format!(
                    "waiting to join the cluster of its seeds, which has not admitted this node yet: {}",
                    failures.join(", ")
                ));
            }
        }
        Ok(())
    }

    /// Joins the cluster through `seed`. Returns the reason if another attempt may succeed, for example
    /// because the seed is partitioned or was removed without knowing it.
    async fn join(&self, seed: &str) -> anyhow::Result<Objection> {
        let request = rpc::json(&self.applicant());
        let response = match self.storage.transport.call_addr(seed, rpc::JOIN, request, JOIN_TIMEOUT).await {
            Ok(response) => response,
            Err(error) => return Ok(Some(error.to_string())),
        };

        let joined = match rpc::from_json::<JsonResponse>(&response) {
            Ok(Ok(joined)) => joined,
            Ok(Err(error)) if error.kind == ErrorKind::Conflict => {
                anyhow::bail!("the cluster at {seed} refuses this node: {}", error.detail)
            }
            Ok(Err(error)) => return Ok(Some(error.detail)),
            Err(error) => return Ok(Some(error.to_string())),
        };

        let joined: JoinResponse = serde_json::from_value(joined).context("parsing the join response")?;

        // This comes first, because a node that has entered the cluster never joins again.
        self.users.inherit_lost_credentials(&joined.lost_credentials).await;

        tracing::info!(cluster = joined.cluster_id, seed, "joined a cluster");
        let peers = joined.peers.into_iter().collect();
        self.enter(
            ClusterMembership { cluster_id: joined.cluster_id, bootstrap: None, peers },
            joined.cluster_version,
        )?;
        Ok(None)
    }

    /// Makes this node part of a cluster that has reached `version`, first on disk and then in the transport.
    /// No data arrives before that.
    pub(crate) fn enter(&self, membership: ClusterMembership, version: ClusterVersion) -> anyhow::Result<()> {
        ensure!(
            (ClusterVersion::PREVIOUS..=ClusterVersion::NEWEST).contains(&version),
            "the cluster has version {version}, but this build runs only at {} or {}; start the build of the other nodes",
            ClusterVersion::PREVIOUS,
            ClusterVersion::NEWEST
        );

        let cluster_id = membership.numeric_id()?;
        self.storage.identity.lock().enter_cluster(membership.clone(), version)?;
        cluster_version::adopt(&self.storage, version)?;
        self.storage.transport.set_cluster(cluster_id);
        for (&node, addr) in membership.peers.iter().filter(|(node, _)| **node != self.storage.id) {
            self.storage.transport.set_peer(node, addr);
        }
        Ok(())
    }

    /// Handles `PROBE`: reports to the sender whether this node has a cluster, and whether that would admit
    /// it.
    pub(crate) fn handle_probe(&self, applicant: &Applicant) -> ProbeResponse {
        // A coordinator enters its cluster before it unlocks, so the lock must be examined first.
        let may_be_coordinating = self.bootstrap_lock.try_lock().is_err();
        if self.storage.cluster_id().is_none() {
            return ProbeResponse::Fresh { node: self.applicant(), may_be_coordinating };
        }

        // The name comes first, because the ids of another cluster's nodes mean nothing here.
        let cluster_name = self.storage.config().cluster_name.clone();
        if applicant.cluster_name != cluster_name {
            return ProbeResponse::OtherName(cluster_name);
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

    /// Handles `BOOTSTRAP_COMMIT`: adopts the plan, if this node has promised to take part in it or has
    /// already joined its cluster.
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

        let NodeIdentity { cluster: known, promised_to, .. } = self.storage.identity.lock().identity.clone();
        match known {
            Some(known) if known.cluster_id != plan.cluster_id => {
                return Some(format!(
                    "node {} already belongs to cluster \
                    {}",
                    self.storage.id, known.cluster_id
                ));
            }
            Some(known) if known.bootstrap.is_some() => return None,
            None if promised_to.is_none_or(|promised_to| promised_to.node != plan.coordinator) => {
                return Some(format!("node {} has no promise to node {}", self.storage.id, plan.coordinator));
            }
            _ => {}
        }

        self.commit_bootstrap(plan).await.err().map(|error| format!("{error:#}"))
    }

    /// Handles `JOIN`: records the applicant in the cluster metadata. Reconciliation then adds it to the
    /// meta group.
    pub(crate) async fn handle_join(self: Arc<Self>, applicant: Applicant) -> JsonResponse {
        let Some(cluster_id) = self.storage.cluster_id() else {
            return Err(Error::not_applied(
                ErrorKind::NotReady,
                "this node does not belong to a cluster yet",
            ));
        };
        let cluster_name = &self.storage.config().cluster_name;
        if applicant.cluster_name != *cluster_name {
            return Err(conflict(name_mismatch(cluster_name, &applicant.cluster_name)));
        }

        // An initial node that has missed the bootstrap plan joins too, but is not new.
        let admission = self.peer_guard.check_admission().await;
        let metadata = self
            .metadata
            .update(Requesters::NONE, |metadata| {
                let record = metadata.nodes.get(&applicant.spec.id);
                if record.is_none_or(|record| record.store.as_ref() != Some(&applicant.store)) {
                    admission.clone()?;
                }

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
        let cluster_version = metadata.cluster_version.max(self.storage.cluster_version());
        let peers = metadata.nodes.into_iter().map(|(id, record)| (id, record.peer)).collect();
        let lost_credentials = self.users.lost_credentials().await;
        json_response(&JoinResponse { cluster_id, peers, cluster_version, lost_credentials })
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
    /// `conflict`, not applied, if a peer is unreachable, has another cluster name, belongs to a cluster or
    /// is bootstrapping another one; if two nodes have the same id; or if the other seeds could bootstrap a
    /// second cluster. The outcome is unknown for `timeout` (the cluster is still being formed) and
    /// `internal` (the bootstrap failed midway).
    pub async fn init(self: &Arc<Self>, peers: Vec<String>) -> Result<bool> {
        if self.storage.cluster_id().is_some() {
            return Ok(false);
        }

        let me = self.applicant();
        let mut nodes = BTreeMap::from([(self.storage.id, me.clone())]);
        for addr in peers.iter().filter(|addr| **addr != self.me.peer) {
            let response = self.probe(addr, PROBE_TIMEOUT).await;
            let response = response.map_err(|error| conflict(format!("{addr} is unreachable: {error}")))?;
            let ProbeResponse::Fresh { node, .. } = response else {
                return Err(conflict(format!("the node at {addr} already belongs to a cluster")));
            };
            if node.cluster_name != me.cluster_name {
                let why = name_mismatch(&node.cluster_name, &me.cluster_name);
                return Err(conflict(format!("the node at {addr} cannot take part: {why}")));
            }
            if nodes.insert(node.spec.id, node).is_some() {
                return Err(conflict("two of the nodes have the same id; give each a unique --id"));
            }
        }

        // With `--bootstrap-expect`, the seeds that were not listed could bootstrap a second cluster
        // automatically. Require a majority, so that they cannot.
        if me.bootstrap_expect > 0 {
            let survey = self.probe_seeds(&mut SeenClusters::default()).await;
            let survey = survey.map_err(|error| conflict(error.to_string()))?;
            if let Some(why) = survey.lacks_majority(nodes.values()) {
                return Err(conflict(format!("{why}; list more peers")));
            }
        }

        match self.bootstrap(nodes.into_values().collect()).await {
            Ok(None) => self.await_first_metadata().await.map(|()| true),
            Ok(Some(objection)) => Err(conflict(objection)),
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
        self.enter(cluster.clone(), identity.cluster_version)?;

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
        if !config.starts_versions_at_zero {
            metadata.first_version = Some(RaiseVersions::version_at(wall_ms()));
        }

        // Another node may have written the metadata while this replica lagged. The condition then makes this
        // a no-op.
        if self.metadata.write(Requesters::NONE, &metadata, Condition::Absent).await? {
            tracing::info!(
                cluster = plan.cluster_id,
                eviction = config.maxmemory_policy.redis_name(),
                "cluster bootstrapped (change the eviction policy with `quorate namespace set`)"
            );
        }
        Ok(())
    }
}

/// Returns the present addresses of the names in `--seeds`, except of those that cannot be resolved.
pub(crate) async fn seed_addresses(storage: &Storage) -> Vec<String> {
    let lookups = storage.own_config.seeds.iter().map(|name| storage.transport.resolve(name, PROBE_TIMEOUT));

    let mut addresses = Vec::new();
    for resolved in join_all(lookups).await {
        addresses.extend(resolved.unwrap_or_default());
    }
    addresses
}

fn node_record(applicant: Applicant) -> (NodeId, NodeRecord) {
    let Applicant { spec, store, .. } = applicant;
    (spec.id, NodeRecord::new(spec, Some(store)))
}

/// The seeds that belong to a cluster, as far as all probes so far have shown.
#[derive(Debug, Default)]
struct SeenClusters {
    /// The seeds whose cluster would admit this node.
    admitting: BTreeSet<String>,
    /// The seeds whose other cluster name has been logged.
    reported: BTreeSet<String>,
}

/// The body of `BOOTSTRAP_PREPARE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PromiseRequest {
    pub(crate) coordinator: Applicant,
    /// The id of the data directory that the coordinator expects the receiver to have.
    pub(crate) store: String,
}

/// The response to `JOIN`: the cluster's id and version, and the peers' addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    pub(crate) cluster_id: String,
    pub(crate) peers: Vec<(NodeId, String)>,
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub(crate) cluster_version: ClusterVersion,
    /// The credentials that the seed rejects because its configuration has lost them. The new node has no
    /// earlier configuration from which it could learn that.
    #[serde(default, skip_serializing_if = "Credentials::is_empty")]
    pub(crate) lost_credentials: Credentials,
}

/// The response to a bootstrap message: `None` to accept, or the reason for refusing.
pub(crate) type Objection = Option<String>;
