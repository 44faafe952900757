//! Brings a fresh node into a cluster. The node finds others through its seeds. Either they found a cluster
//! together, or one of them admits the node to its cluster.
//!
//! Founding has two steps, so that two sets of nodes never found two clusters with a node in common. First,
//! the node with the lowest id asks every other one for a promise ([`peer::PREPARE`]). Only if all of them
//! give it, the node tells them that the cluster is founded ([`peer::FOUND`]). Each node writes the founding
//! to its disk before anything else. From then on, any founder can complete it after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_base::NodeId;
use tokio::time::Instant;

use crate::rpc::admin::json_answer;
use crate::metadata::{Founding, Member};
use super::conflict;
use crate::metadata::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use quorate_common::limits::{FOUNDING_PROMISE, JOIN_TIMEOUT, META_TIMEOUT, NODES_MAX, PROBE_INTERVAL, PROBE_TIMEOUT};
use crate::Cluster;
use crate::rpc;
use crate::rpc::{Applicant, Joined, JsonAnswer, Objection, Probed};
use crate::storage::{ClusterMembership, random_id};

impl Cluster {
    /// Returns how this node describes itself while it is fresh.
    pub(crate) fn applicant(&self) -> Applicant {
        Applicant {
            spec: self.me.clone(),
            store: self.storage.store_id(),
            bootstrap_expect: self.config.bootstrap_expect,
        }
    }

    /// Looks for a cluster to found or to join until this node is in one. An error is final.
    pub(crate) async fn find_cluster(self: Arc<Self>) -> anyhow::Result<()> {
        loop {
            if self.storage.cluster_id().is_some() {
                return Ok(());
            }
            let mut fresh = BTreeMap::from([(self.id, self.applicant())]);
            for seed in self.config.seeds.iter().filter(|&seed| *seed != self.me.peer) {
                match self.probe(seed).await {
                    Some(Probed::Member) => self.join(seed).await?,
                    Some(Probed::Refused(why)) => {
                        anyhow::bail!("the cluster at {seed} refuses this node: {why}")
                    }
                    Some(Probed::Fresh(other)) => self.note_fresh(&mut fresh, other)?,
                    None => {}
                }
            }
            if self.config.bootstrap_expect > 0 {
                self.found_if_complete(fresh).await?;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    fn note_fresh(&self, fresh: &mut BTreeMap<NodeId, Applicant>, other: Applicant) -> anyhow::Result<()> {
        ensure!(
            other.spec.id != self.id || other.store == self.storage.store_id(),
            "another node was started with the same id {}, at {}",
            self.id,
            other.spec.peer
        );
        if other.bootstrap_expect == self.config.bootstrap_expect {
            fresh.insert(other.spec.id, other);
        }
        Ok(())
    }

    async fn probe(&self, seed: &str) -> Option<Probed> {
        let question = rpc::json(&self.applicant());
        let answer = self.transport.call_addr(seed, rpc::PROBE, question, PROBE_TIMEOUT).await.ok()?;
        rpc::from_json(&answer).ok()
    }

    /// Founds the cluster if enough nodes were found and this one has the lowest id.
    async fn found_if_complete(self: &Arc<Self>, fresh: BTreeMap<NodeId, Applicant>) -> anyhow::Result<()> {
        let expected = self.config.bootstrap_expect;
        if fresh.len() < expected || fresh.keys().next() != Some(&self.id) {
            return Ok(());
        }
        self.found(fresh.into_values().take(expected).collect()).await.map(drop)
    }

    /// Founds a cluster of exactly these nodes, which include this one. Returns `false` if some of them are
    /// not ready for it yet.
    pub(crate) async fn found(self: &Arc<Self>, nodes: Vec<Applicant>) -> anyhow::Result<bool> {
        ensure!(nodes.len() <= NODES_MAX, "a cluster has at most {NODES_MAX} nodes");
        let _entering = self.founding.lock().await;
        let asked_at = Instant::now();
        let others: Vec<&Applicant> = nodes.iter().filter(|node| node.spec.id != self.id).collect();
        if let Some(objection) = self.promise_to(self.id) {
            tracing::debug!(objection, "not founding");
            return Ok(false);
        }
        // All nodes are asked in parallel, so that no promise is old when the last one arrives.
        let asked = others.iter().map(|other| async {
            (other.spec.id, self.object(&other.spec.peer, rpc::PREPARE, rpc::json(&self.id)).await)
        });
        for (node, objection) in futures_util::future::join_all(asked).await {
            if let Some(objection) = objection {
                tracing::info!(node, objection, "not founding a cluster yet");
                return Ok(false);
            }
        }
        // The promises must hold until every founder knows that the cluster is founded.
        if self.storage.cluster_id().is_some() || asked_at.elapsed() > FOUNDING_PROMISE / 2 {
            return Ok(false);
        }
        let founding = Founding {
            cluster_id: random_id(),
            coordinator: self.id,
            groups: if self.config.groups == 0 { nodes.len() as u32 } else { self.config.groups },
            replication: self.config.replication,
            rebalances: self.config.rebalance,
            founders: nodes.into_iter().map(member).collect(),
        };
        tracing::info!(cluster = founding.cluster_id, nodes = founding.founders.len(), "founding a cluster");
        self.enter_founded(founding).await?;
        Ok(true)
    }

    async fn object(&self, addr: &str, service: u8, question: bytes::Bytes) -> Objection {
        match self.transport.call_addr(addr, service, question, PROBE_TIMEOUT).await {
            Ok(answer) => rpc::from_json(&answer).unwrap_or_else(|error| Some(error.to_string())),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Promises that for a while this node will found a cluster only with `coordinator`. Returns an objection
    /// if the node is in a cluster, or has promised this to another node.
    pub(crate) fn promise_to(&self, coordinator: NodeId) -> Objection {
        if let Some(cluster) = self.storage.cluster_id() {
            return Some(format!("node {} belongs to cluster {cluster}", self.id));
        }
        let mut promise = self.promise.lock();
        match *promise {
            Some((to, until)) if to != coordinator && Instant::now() < until => {
                Some(format!("node {} has promised to found a cluster with node {to}", self.id))
            }
            _ => {
                *promise = Some((coordinator, Instant::now() + FOUNDING_PROMISE));
                None
            }
        }
    }

    /// Enters a founded cluster. Writes the founding to disk first. Then tells the other founders in the
    /// background, and opens the groups.
    pub(crate) async fn enter_founded(self: &Arc<Self>, founding: Founding) -> anyhow::Result<()> {
        let peers = founding.founders.iter().map(|(&id, member)| (id, member.peer.clone())).collect();
        let cluster_id = founding.cluster_id.clone();
        self.enter(ClusterMembership { cluster_id, founding: Some(founding.clone()), peers })?;
        self.tell_founders(&founding);
        self.begin_founded(&founding).await
    }

    /// Tells the other founders in the background that the cluster is founded.
    pub(crate) fn tell_founders(self: &Arc<Self>, founding: &Founding) {
        let known =
            self.storage.identity.lock().identity.cluster.as_ref().map(|cluster| cluster.peers.clone());
        let others = founding.founders.iter().filter(|(node, _)| **node != self.id);
        let tasks = others.map(|(node, member)| {
            let newer = known.as_ref().and_then(|peers| peers.get(node));
            let addr = newer.unwrap_or(&member.peer).clone();
            tokio::spawn(self.clone().tell_founder(*node, addr, founding.clone())).abort_handle()
        });
        self.tasks.lock().extend(tasks);
    }

    /// Tells one founder that the cluster is founded. Tries until the founder answers, so that a crash of the
    /// coordinator leaves nobody out. Also ends once the cluster works, because the founder can join it from
    /// then on.
    async fn tell_founder(self: Arc<Self>, node: NodeId, addr: String, founding: Founding) {
        loop {
            match self.object(&addr, rpc::FOUND, rpc::json(&founding)).await {
                None => return,
                Some(objection) => tracing::debug!(node, objection, "founder not told yet"),
            }
            if self.doc().is_some() {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Opens the groups of which this node is a founding voter, and gives them their first configuration.
    pub(crate) async fn begin_founded(self: &Arc<Self>, founding: &Founding) -> anyhow::Result<()> {
        for (group, replicas) in founding.placement() {
            let Some(turn) = replicas.iter().position(|&node| node == self.id) else { continue };
            if self.storage.replicas.repair_of(group).is_some() || self.storage.replicas.has_left(group)? {
                continue;
            }
            let replica = self.storage.replicas.open(group).await?;
            let voters = replicas.iter().copied().collect();
            let inner = self.clone();
            let begin = async move { inner.begin_group(&replica, turn, voters).await };
            self.tasks.lock().push(tokio::spawn(begin).abort_handle());
        }
        Ok(())
    }

    /// Gives a group its first voters, when it is this node's `turn`. The first node in line begins, and so
    /// most likely leads. The others step in only if it does not begin, or if it was lost after it asked for
    /// their votes and before it sent them the list of voters.
    async fn begin_group(&self, replica: &Group, turn: usize, voters: BTreeSet<NodeId>) {
        let patience = Duration::from_millis(self.config.election_max * 4);
        tokio::time::sleep(patience * turn as u32).await;
        if replica.is_pristine().await
            && let Err(error) = replica.initialize(&voters).await
        {
            tracing::error!(group = replica.id(), error, "group not initialized");
        }
        tokio::time::sleep(patience * (turn + 1) as u32).await;
        if replica.is_empty()
            && let Err(error) = self.storage.replicas.begin(replica.id(), &voters).await
        {
            tracing::error!(group = replica.id(), "group not begun: {error:#}");
        }
    }

    /// Asks `seed`, which is a member, to admit this node. This may fail: the seed may be cut off, or may
    /// have left the cluster without knowing it. Another seed has to be asked then.
    async fn join(self: &Arc<Self>, seed: &str) -> anyhow::Result<()> {
        if self.storage.cluster_id().is_some() {
            // In the meantime, another seed has admitted this node, or a founder has told it about the
            // founding.
            return Ok(());
        }
        let question = rpc::json(&self.applicant());
        let answer = self.transport.call_addr(seed, rpc::JOIN, question, JOIN_TIMEOUT).await;
        let answered: Option<rpc::JsonAnswer> = answer.ok().and_then(|answer| rpc::from_json(&answer).ok());
        match answered {
            Some(Ok(joined)) => {
                let joined: Joined =
                    serde_json::from_value(joined).context("reading the answer to a join")?;
                tracing::info!(cluster = joined.cluster_id, seed, "joined a cluster");
                let peers = joined.peers.into_iter().collect();
                self.enter(ClusterMembership { cluster_id: joined.cluster_id, founding: None, peers })?;
            }
            Some(Err(error)) if error.kind == quorate_common::error::ErrorKind::Conflict => {
                anyhow::bail!("the cluster at {seed} refuses this node: {}", error.detail)
            }
            Some(Err(error)) => tracing::warn!(%error, seed, "not let in yet"),
            None => tracing::warn!(seed, "the seed did not answer the request to join"),
        }
        Ok(())
    }

    /// Binds this node to a cluster: first on disk, and then in the transport.
    pub(crate) fn enter(&self, membership: ClusterMembership) -> anyhow::Result<()> {
        let cluster_id =
            u128::from_str_radix(&membership.cluster_id, 16).context("cluster ids are hexadecimal")?;
        self.storage.identity.lock().set_cluster(membership.clone())?;
        self.transport.set_cluster(cluster_id);
        for (&node, addr) in membership.peers.iter().filter(|(node, _)| **node != self.id) {
            self.transport.set_peer(node, addr);
        }
        Ok(())
    }

    /// Answers a fresh node's probe.
    pub(crate) fn probed(&self, applicant: &Applicant) -> Probed {
        if self.storage.cluster_id().is_none() {
            return Probed::Fresh(self.applicant());
        }
        let (node, store) = (applicant.spec.id, applicant.store.as_str());
        let founder = self.storage.identity.lock().identity.cluster.as_ref().and_then(|cluster| {
            cluster.founding.as_ref().and_then(|founding| founding.founders.get(&node).cloned())
        });
        let refusal = match self.doc() {
            Some(doc) => doc.admits(node, Some(store)).err(),
            None => founder
                .filter(|founder| founder.store.as_deref() != Some(store))
                .map(|_| crate::metadata::Refusal::OtherDisk(node)),
        };
        match refusal {
            Some(refusal) => Probed::Refused(refusal.to_string()),
            None => Probed::Member,
        }
    }

    pub(crate) async fn founded_by_other(self: Arc<Self>, founding: Founding) -> Objection {
        let own_disk = self.storage.store_id();
        let _entering = self.founding.lock().await;
        if founding.founders.get(&self.id).is_none_or(|me| me.store.as_ref() != Some(&own_disk)) {
            return Some(format!("node {} is no founder with this disk", self.id));
        }
        let known = self.storage.identity.lock().identity.cluster.clone();
        match known {
            Some(known) if known.cluster_id != founding.cluster_id => {
                return Some(format!("node {} belongs to cluster {}", self.id, known.cluster_id));
            }
            Some(known) if known.founding.is_some() => return None,
            None => {
                if let Some(objection) = self.promise_to(founding.coordinator) {
                    return Some(objection);
                }
            }
            Some(_) => {}
        }
        self.enter_founded(founding).await.err().map(|error| format!("{error:#}"))
    }

    /// Admits a node to the cluster, or lets it come back.
    pub(crate) async fn let_in(self: Arc<Self>, applicant: Applicant) -> JsonAnswer {
        let Some(cluster_id) = self.storage.cluster_id() else {
            return Err(Error::not_applied(ErrorKind::NotReady, "this node is in no cluster itself"));
        };
        let doc = self
            .change_doc(|doc| {
                doc.admit(&applicant.spec, Some(applicant.store.clone()))
                    .map_err(|refusal| Error::not_applied(ErrorKind::Conflict, refusal.to_string()))?;
                Ok(DocChange::Write(doc.clone()))
            })
            .await?;
        tracing::info!(node = applicant.spec.id, peer = applicant.spec.peer, "node let in");
        self.reconcile_soon.notify_one();
        let peers = doc.nodes.into_iter().map(|(id, member)| (id, member.peer)).collect();
        json_answer(&Joined { cluster_id, peers })
    }

    /// Brings this node into its cluster. A fresh node looks for one. A founder tells the others about the
    /// founding, in case it stopped before all of them knew.
    pub(crate) async fn come_in(self: Arc<Self>) {
        let belongs = self.storage.identity.lock().identity.cluster.clone();
        let came = match belongs {
            Some(cluster) => {
                cluster.founding.iter().for_each(|founding| self.tell_founders(founding));
                Ok(())
            }
            None if self.config.seeds.is_empty() && self.config.bootstrap_expect != 1 => Ok(()),
            None => self.clone().find_cluster().await,
        };
        if let Err(error) = came {
            self.storage.fail(format!("{error:#}"));
        }
    }

    /// Forms a cluster on request. Returns `false` if this node is already in one.
    pub(crate) async fn init(self: &Arc<Self>, peers: Vec<String>) -> Result<bool> {
        if self.storage.cluster_id().is_some() {
            return Ok(false);
        }
        let mut nodes = BTreeMap::from([(self.id, self.applicant())]);
        for addr in peers.iter().filter(|addr| **addr != self.me.peer) {
            let question = rpc::json(&self.applicant());
            let answer = self.transport.call_addr(addr, rpc::PROBE, question, PROBE_TIMEOUT).await;
            let answer = answer.map_err(|e| conflict(format!("{addr} does not answer: {e}")))?;
            match rpc::from_json(&answer) {
                Ok(Probed::Fresh(other)) => drop(nodes.insert(other.spec.id, other)),
                Ok(_) => return Err(conflict(format!("the node at {addr} belongs to a cluster"))),
                Err(error) => return Err(conflict(format!("{addr}: {error}"))),
            }
        }
        if nodes.len() != peers.iter().filter(|addr| **addr != self.me.peer).count() + 1 {
            return Err(conflict("two of the nodes have the same id".to_owned()));
        }
        match self.found(nodes.into_values().collect()).await {
            Ok(true) => self.await_first_doc().await.map(|()| true),
            Ok(false) => Err(conflict("some nodes are being taken into another cluster".to_owned())),
            Err(error) => Err(Error::unknown(ErrorKind::Internal, format!("{error:#}"))),
        }
    }

    async fn await_first_doc(&self) -> Result<()> {
        let mut doc = self.doc.subscribe();
        let first = tokio::time::timeout(META_TIMEOUT, doc.wait_for(Option::is_some)).await;
        first.map(drop).map_err(|_| Error::unknown(ErrorKind::Timeout, "the cluster is still being formed"))
    }
}

fn member(applicant: Applicant) -> (NodeId, Member) {
    let Applicant { spec, store, .. } = applicant;
    (spec.id, Member::new(spec, Some(store)))
}
