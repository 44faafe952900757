//! Chooses the Sentinel master: the one node to which Redis Sentinel clients are directed.
//!
//! Every node serves every command, so the choice affects only availability. The master is recorded in the
//! cluster metadata. The meta leader replaces a master that is down, badly connected, drained or being
//! removed. The master replaces itself when it shuts down or stays unready. See
//! `docs/design/retries.md#redis-clients`.

mod demotion;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_node::{Node, Requesters, RespBridge};
use quorate_primitives::NodeId;
use quorate_transport::peer::PeerState;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::changes::Changes;
use crate::health::status::Status;
use crate::limits::{
    DNS_CACHE_TTL_MAX, SENTINEL_CHECK_INTERVAL, SENTINEL_IMPAIRED_MAX, SENTINEL_POLL, SENTINEL_SWITCH_WAIT,
    SENTINEL_UNREADY_MAX, VIEW_TIMEOUT,
};

/// The Sentinel master and the other Sentinels, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelView {
    /// The master. It counts as down if this node has no majority in any group, because a majority elsewhere
    /// may have replaced it.
    pub master: SentinelNode,
    /// The number of times that the master has changed.
    pub epoch: u64,
    /// The number of nodes that a change of the master needs: a majority of the meta group's voters.
    pub quorum: usize,
    /// How many of those voters this node considers to be up, including itself.
    pub usable: usize,
    /// The other nodes that have a standalone RESP port.
    pub others: Vec<SentinelNode>,
    /// The nodes for clients that want a replica: all but the master. The master is among them if no other is
    /// up, because such clients do not fall back to it.
    pub replicas: Vec<SentinelNode>,
}

/// A node with a standalone RESP port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelNode {
    /// The node id.
    pub id: NodeId,
    /// The advertised address of the port, as `host:port`.
    pub address: String,
    /// Whether clients should avoid the node.
    pub is_down: bool,
}

/// A node's response to [`AdminRequest::Sentinel`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentinelState {
    is_ready: bool,
    is_stopping: bool,
    /// For how long the node has run, up to [`DNS_CACHE_TTL_MAX`].
    uptime: Duration,
    /// The master in the node's copy of the metadata.
    master: Option<NodeId>,
}

/// Reports the Sentinel master, and replaces it when necessary.
pub struct Sentinel {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    status: Arc<Status>,
    started_at: Instant,
    /// Set by `resign`. This node then reports itself as stopping, so that it is not chosen again.
    has_resigned: AtomicBool,
    /// The epoch of the successor that this node has last proposed in order to leave, or 0.
    resigned_epoch: AtomicU64,
    /// The master, if its links are impaired (far slower than those of another voter), and since when.
    impaired: Mutex<Option<(NodeId, Instant)>>,
}

impl Sentinel {
    pub(crate) fn new(node: &Node, admin: Arc<AdminClient>, status: Arc<Status>) -> Self {
        Self {
            storage: node.storage().clone(),
            requests: node.requests().clone(),
            metadata: node.metadata_store().clone(),
            admin,
            status,
            started_at: Instant::now(),
            has_resigned: AtomicBool::new(false),
            resigned_epoch: AtomicU64::new(0),
            impaired: Mutex::default(),
        }
    }

    /// Returns the current view, from local knowledge. Returns `None` if this node knows no master.
    pub fn view(&self) -> Option<SentinelView> {
        let metadata = self.metadata.get()?;
        let describe = |id: NodeId| {
            let address = metadata.resp_address(id)?.to_owned();
            Some(SentinelNode { id, address, is_down: self.is_down(id) })
        };

        let interim = self.interim_master(&metadata);
        let is_isolated = interim.is_none() && !self.has_majority();
        let mut master = describe(interim.or(metadata.sentinel_master)?)?;
        master.is_down |= is_isolated;

        let others = metadata.nodes.keys().copied().filter(|&node| node != self.storage.id);
        let voters = self.storage.replicas.get(META_GROUP)?.status().voters();
        let eligible = metadata.nodes.keys().copied().filter(|&node| metadata.may_be_sentinel_master(node));
        let mut replicas: Vec<SentinelNode> =
            eligible.filter(|&node| node != master.id).filter_map(describe).collect();
        // Without a majority, this node knows nothing about the others, and it cannot serve linearizable
        // reads itself.
        if is_isolated {
            for replica in &mut replicas {
                replica.is_down = true;
            }
        }
        if replicas.iter().all(|replica| replica.is_down) {
            replicas.push(master.clone());
        }

        Some(SentinelView {
            master,
            replicas,
            usable: voters.iter().filter(|&&node| !self.is_down(node)).count(),
            epoch: metadata.sentinel_epoch,
            quorum: voters.len() / 2 + 1,
            others: others.filter_map(describe).collect(),
        })
    }

    /// Returns the node that clients should use while the meta group has no quorum but a data group has
    /// one. No new master can be recorded then, so all nodes apply the same rule: the recorded master if it
    /// is up, or else the node with the lowest id that is.
    fn interim_master(&self, metadata: &ClusterMetadata) -> Option<NodeId> {
        let is_lost = !self.reaches_most_voters() || self.requests.router.is_down(META_GROUP);
        if !is_lost || !self.status.availability.serves_any_group() {
            return None;
        }
        let mut nodes = metadata.sentinel_master.into_iter().chain(metadata.nodes.keys().copied());
        nodes.find(|&node| !self.is_down(node) && metadata.resp_address(node).is_some())
    }

    /// Like [`Self::view`], but first waits briefly if the master may be about to change. A client that has
    /// just lost its connection then gets the new address, instead of backing off after a failed attempt at
    /// the old one.
    pub async fn settled_view(&self) -> Option<SentinelView> {
        let deadline = Instant::now() + SENTINEL_SWITCH_WAIT;
        loop {
            let view = self.view();
            let is_settled = view.as_ref().is_some_and(|view| self.is_settled(&view.master));
            if is_settled || Instant::now() >= deadline {
                return view;
            }
            sleep(SENTINEL_POLL).await;
        }
    }

    /// Makes this node ineligible as the master until it restarts. If it is the master, hands the role to a
    /// ready node. Returns once the other nodes report the successor, if there is no successor, or at the
    /// deadline.
    pub async fn resign(&self, deadline: Instant) {
        self.has_resigned.store(true, Ordering::Release);
        if self.is_master() && timeout_at(deadline, self.hand_over()).await.is_err() {
            tracing::warn!("timed out handing over the Sentinel master role");
        }
    }

    async fn hand_over(&self) {
        loop {
            match self.replace_master(true).await {
                Ok(true) => break,
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "failed to replace the Sentinel master; will retry"),
            }
            sleep(SENTINEL_POLL).await;
        }
        // Wait for the other nodes. Until a node has applied the change, it directs clients to this node's
        // port, which is about to close.
        let applied = async {
            while self.is_reported_as_master().await {
                sleep(SENTINEL_POLL).await;
            }
        };
        let _ = timeout(SENTINEL_SWITCH_WAIT, applied).await;
    }

    async fn is_reported_as_master(&self) -> bool {
        let Some(metadata) = self.metadata.get() else { return false };
        let states = self.query_states(metadata.nodes.keys().copied().collect()).await;
        states.iter().any(|(_, state)| state.master == Some(self.storage.id))
    }

    /// Background task that replaces the master when necessary. It sends nothing while the master is healthy.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = Changes::of(&self.storage, &self.metadata);
        let mut ready_at = Instant::now();

        loop {
            let meta = self.storage.replicas.get(META_GROUP);
            let leader = meta.as_ref().and_then(|meta| meta.status().last_leader());
            let is_master = self.is_master();
            self.check_links_of_master();

            // Without a majority no successor can be recorded, so that time does not count against the
            // master.
            if !is_master || !self.has_majority() || self.status.serving().ready {
                ready_at = Instant::now();
            }
            let is_leaving = is_master && (self.is_stopping() || ready_at.elapsed() >= SENTINEL_UNREADY_MAX);
            if (is_leaving || leader == Some(self.storage.id))
                && let Err(error) = self.replace_master(is_leaving).await
            {
                tracing::debug!(%error, "failed to replace the Sentinel master; will retry");
            }

            if is_master || leader == Some(self.storage.id) {
                changes.within(SENTINEL_CHECK_INTERVAL).await;
            } else {
                changes.next().await;
                ready_at = Instant::now();
            }
        }
    }

    /// Background task that reports each change of the master's address to this node's RESP server.
    pub(crate) async fn publish_switches(self: Arc<Self>, resp_bridge: Arc<RespBridge>) {
        let mut changes = self.metadata.subscribe();
        let mut known: Option<String> = None;
        loop {
            let metadata = self.metadata.get();
            let address =
                metadata.as_ref().and_then(|metadata| metadata.resp_address(metadata.sentinel_master?));
            if let Some(new) = address
                && let Some(old) = known.replace(new.to_owned())
                && old != new
                && let Some(redis) = resp_bridge.redis()
            {
                redis.publish_master_switch(&old, new);
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records a successor if the master needs one. `is_leaving` says that this node must not remain the
    /// master. Returns whether the master has changed.
    async fn replace_master(&self, is_leaving: bool) -> Result<bool> {
        let needs_successor = |metadata: &ClusterMetadata| {
            metadata.sentinel_master.is_none_or(|master| {
                (is_leaving && master == self.storage.id)
                    || self.is_down(master)
                    || self.has_stayed_impaired(master)
                    || !metadata.may_be_sentinel_master(master)
            })
        };

        let Some(seen) = self.metadata.get() else { return Ok(false) };
        if !needs_successor(&seen) {
            return Ok(false);
        }
        let Some(successor) = self.choose_successor(&seen).await else { return Ok(false) };

        let updated = self.metadata.update(Requesters::NONE, |metadata| {
            if metadata.sentinel_epoch != seen.sentinel_epoch {
                return Ok(MetadataChange::Keep(true));
            }
            // Check again: reading the metadata may have waited for a partition to heal, after which the
            // master may be fine.
            if !needs_successor(metadata) || !metadata.may_be_sentinel_master(successor) {
                return Ok(MetadataChange::Keep(false));
            }
            tracing::info!(from = ?metadata.sentinel_master, to = successor, "replacing the Sentinel master");
            metadata.sentinel_master = Some(successor);
            metadata.sentinel_epoch += 1;
            if is_leaving {
                self.resigned_epoch.store(metadata.sentinel_epoch, Ordering::Release);
            }
            Ok(MetadataChange::Write(true))
        });
        updated.await
    }

    /// Returns the best successor. An unready node qualifies only if the master is unusable.
    async fn choose_successor(&self, metadata: &ClusterMetadata) -> Option<NodeId> {
        let master = metadata.sentinel_master;
        let is_usable =
            master.is_some_and(|node| !self.is_down(node) && metadata.resp_address(node).is_some());
        let mut candidates: Vec<NodeId> = metadata.nodes.keys().copied().collect();
        candidates.retain(|&node| Some(node) != master && metadata.may_be_sentinel_master(node));
        candidates.retain(|&node| !(is_usable && self.is_impaired(node)));
        let mut states = self.query_states(candidates).await;
        states.retain(|(_, state)| !state.is_stopping && (state.is_ready || !is_usable));
        let best = states.iter().max_by_key(|(node, state)| {
            // Prefer a node that has run for a while, because clients may still resolve the name of a
            // restarted node to its previous IP address.
            let uptime = master.map(|_| state.uptime);
            (state.is_ready, !self.is_impaired(*node), uptime, *node == self.storage.id, Reverse(*node))
        });
        best.map(|(node, _)| *node)
    }

    /// Returns the states of the nodes that respond in time.
    async fn query_states(&self, mut nodes: Vec<NodeId>) -> Vec<(NodeId, SentinelState)> {
        nodes.retain(|&node| !self.requests.router.is_unresponsive(node));
        self.admin.call_nodes(nodes, &AdminRequest::Sentinel, VIEW_TIMEOUT).await.into_iter().collect()
    }

    pub(crate) fn own_state(&self) -> SentinelState {
        SentinelState {
            is_ready: self.status.serving().ready,
            is_stopping: self.is_stopping(),
            uptime: self.started_at.elapsed().min(DNS_CACHE_TTL_MAX),
            master: self.metadata.get().and_then(|metadata| metadata.sentinel_master),
        }
    }

    fn is_master(&self) -> bool {
        self.metadata.get().is_some_and(|metadata| metadata.sentinel_master == Some(self.storage.id))
    }

    fn is_stopping(&self) -> bool {
        self.has_resigned.load(Ordering::Acquire) || self.storage.is_draining()
    }

    /// Returns whether the failure detector considers a node down. A node that is only suspected does not
    /// count: a change of the master makes some clients drop their connections, which is worse than a short
    /// pause.
    fn is_down(&self, node: NodeId) -> bool {
        self.storage.transport.health(node).is_some_and(|health| health.state == PeerState::Down)
    }

    /// Returns whether a node reaches the meta group's voters far more slowly than one of them does.
    fn is_impaired(&self, node: NodeId) -> bool {
        let meta = self.storage.replicas.get(META_GROUP);
        meta.is_some_and(|meta| {
            self.storage.transport.connectivity().is_impaired(node, &meta.status().voters())
        })
    }

    fn check_links_of_master(&self) {
        let master = self.metadata.get().and_then(|metadata| metadata.sentinel_master);
        let master = master.filter(|&master| self.is_impaired(master));
        let mut impaired = self.impaired.lock();
        if impaired.map(|(node, _)| node) != master {
            *impaired = master.map(|master| (master, Instant::now()));
        }
    }

    fn has_stayed_impaired(&self, master: NodeId) -> bool {
        self.impaired
            .lock()
            .is_some_and(|(node, since)| node == master && since.elapsed() >= SENTINEL_IMPAIRED_MAX)
    }

    /// Returns whether this node would learn of a change of the master. Counting the voters detects a
    /// partition as soon as the other side does, which is earlier than the replica forgets its leader.
    fn has_majority(&self) -> bool {
        let meta = self.storage.replicas.get(META_GROUP);
        self.reaches_most_voters() && meta.is_some_and(|meta| meta.status().leader().is_some())
    }

    fn reaches_most_voters(&self) -> bool {
        let Some(meta) = self.storage.replicas.get(META_GROUP) else { return false };
        let voters = meta.status().voters();
        let up = voters.iter().filter(|&&node| !self.is_down(node)).count();
        2 * up > voters.len()
    }

    /// Returns whether nothing suggests that the master is being replaced. A broken connection is the
    /// earliest sign.
    fn is_settled(&self, master: &SentinelNode) -> bool {
        let is_connected = master.id == self.storage.id
            || (self.storage.transport.reaches(master.id)
                && !self.requests.router.is_unresponsive(master.id));
        let is_current =
            self.storage.replicas.get(META_GROUP).is_some_and(|meta| meta.status().caught_up_within(0));
        !master.is_down && is_connected && (is_current || !self.has_majority())
    }
}
