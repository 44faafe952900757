//! Address discovery: finds nodes whose addresses have changed. All nodes may restart with new addresses at
//! once, as Kubernetes pods do.
//!
//! Addresses are stored in the cluster metadata, but updating it needs a quorum, which nodes cannot form
//! without knowing each other's addresses. So while a node is *missing* at its known address, this node
//! queries its seeds, the known and reported addresses of that node, and one reachable node. The transport
//! handshake ensures that only nodes of this cluster respond, and no process that a move has left behind. A
//! response is trusted only for the sender's own address; the other addresses in it are hints for the next
//! iteration. Once there is a quorum, each node writes its own addresses to the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use quorate_api::types::NodeSpec;
use quorate_node::Requesters;
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::errors::conflict;
use quorate_node::metadata::{ClusterMetadata, NodeRecord};
use quorate_node::rpc;
use quorate_node::storage::{Addresses, ClusterMembership, Storage};
use quorate_primitives::NodeId;
use quorate_runtime::random;
use quorate_transport::peer::{DirectoryMoves, Move, Route};

use super::bootstrap::seed_addresses;
use crate::admin::AdminClient;
use crate::admin_requests::{AddressReport, AdminRequest, JsonResponse};
use crate::changes::Changes;
use crate::limits::{
    ADDRESS_DISCOVERY_INTERVAL, ADDRESS_DISCOVERY_INTERVAL_MAX, ORPHAN_CHECK_AFTER, PROBE_TIMEOUT,
};
use crate::reconcile_failures::Failures;

const OUTDATED: &str = "this node has moved with another data directory, so this one is outdated; stop this process, \
    and see \"A copy of a data directory\" in docs/operations/runbook.md";

/// Discovered addresses that are not yet in the cluster metadata.
#[derive(Debug, Default)]
pub(crate) struct DiscoveredAddresses {
    /// Addresses that nodes reported as their own, to this process or to an earlier one.
    found: Addresses,
    /// The addresses in the metadata when it was last read.
    written: Addresses,
    /// Second-hand addresses of missing nodes, to be queried in the next iteration.
    hints: BTreeSet<String>,
}

/// Keeps the addresses of the nodes up to date.
pub(crate) struct AddressDiscovery {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    /// This node's advertised addresses.
    me: NodeSpec,
    moved: Mutex<DiscoveredAddresses>,
}

impl AddressDiscovery {
    pub(crate) fn new(
        storage: Arc<Storage>,
        metadata: Arc<MetadataStore>,
        admin: Arc<AdminClient>,
        me: NodeSpec,
    ) -> Self {
        // After a restart, the local metadata lacks the latest entries until there is a leader. Its addresses
        // must not replace the stored ones, which may be needed to elect that leader.
        let moved =
            Mutex::new(DiscoveredAddresses { found: storage.peers(), ..DiscoveredAddresses::default() });
        Self { storage, metadata, admin, me, moved }
    }

    /// Background task that runs address discovery while any node is missing.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut pause = ADDRESS_DISCOVERY_INTERVAL;
        let mut changes = Changes::of(&self.storage, &self.metadata);
        loop {
            tokio::time::sleep(pause).await;
            if self.missing_peers().is_empty() {
                pause = ADDRESS_DISCOVERY_INTERVAL;
                changes.next().await;
            } else {
                self.query_addresses().await;
                pause = (pause * 5 / 4).min(ADDRESS_DISCOVERY_INTERVAL_MAX);
            }
        }
    }

    /// Returns the known addresses of the peers that may have moved. A relay or a reverse connection also
    /// reaches a peer whose known address is wrong, so such a peer counts if the metadata has another one.
    fn missing_peers(&self) -> Addresses {
        let metadata = self.metadata.get();
        let is_disputed = |node: &NodeId, addr: &String| {
            let record = metadata.as_ref().and_then(|metadata| metadata.nodes.get(node));
            record.is_some_and(|record| record.peer != *addr)
        };

        let confirmed = self.confirmed_peers();
        let mut missing = self.storage.peers();
        missing.retain(|node, addr| {
            !confirmed.contains_key(node)
                && (!self.storage.transport.reaches(*node) || is_disputed(node, addr))
        });
        missing
    }

    /// Returns the peers to which this node is connected at their known addresses.
    fn confirmed_peers(&self) -> Addresses {
        let links = self.storage.transport.links();
        let mut confirmed = self.storage.peers();
        confirmed.retain(|node, _| {
            self.storage.transport.reaches(*node)
                && links.get(node).is_some_and(|link| link.route == Route::Direct)
        });
        confirmed
    }

    fn address_report(&self) -> AddressReport {
        let mut nodes = self.storage.peers();
        nodes.insert(self.storage.id, self.me.peer.clone());
        AddressReport { of: self.storage.id, nodes }
    }

    async fn query_addresses(&self) {
        let request = AdminRequest::Addresses(self.address_report());
        let mut candidates = std::mem::take(&mut self.moved.lock().hints);
        let missing = self.missing_peers();
        // A node may have moved again since it was discovered, and written its new address to the metadata.
        if let Some(metadata) = self.metadata.get() {
            candidates.extend(missing.keys().filter_map(|node| Some(metadata.nodes.get(node)?.peer.clone())));
        }
        candidates.extend(missing.into_values());
        candidates.extend(seed_addresses(&self.storage).await);
        let confirmed = self.confirmed_peers();
        candidates.retain(|addr| *addr != self.me.peer && !confirmed.values().any(|known| known == addr));

        // One reachable node, chosen at random, is queried too, because it may know the new addresses.
        let reached: Vec<NodeId> =
            self.storage.peers().into_keys().filter(|&node| self.storage.transport.reaches(node)).collect();
        let one = reached.get(random::below(reached.len())).copied();
        let one = async { self.admin.call_node(one?, &request, PROBE_TIMEOUT).await.ok() };
        let there = join_all(candidates.iter().map(|addr| self.query_address(addr, &request)));
        let (one, there) = join(one, there).await;
        for report in there.into_iter().chain([one]).flatten() {
            self.learn(&report);
        }
    }

    async fn query_address(&self, addr: &str, request: &AdminRequest) -> Option<AddressReport> {
        let response =
            self.storage.transport.call_addr(addr, rpc::ADMIN, rpc::json(request), PROBE_TIMEOUT).await;
        let report: JsonResponse = rpc::from_json(&response.ok()?).ok()?;
        serde_json::from_value(report.ok()?).ok()
    }

    /// Adopts the sender's own address if it is missing at the known one.
    fn learn(&self, report: &AddressReport) {
        if let (Some(was), Some(is)) = (self.missing_peers().get(&report.of), report.nodes.get(&report.of))
            && was != is
        {
            tracing::info!(node = report.of, was, is, "a node's address has changed");
            self.moved.lock().found.insert(report.of, is.clone());
            let mut others = self.storage.peers();
            others.insert(report.of, is.clone());
            self.save_addresses(others);
        }
        self.record_hints(report);
    }

    fn record_hints(&self, report: &AddressReport) {
        let missing = self.missing_peers();
        let elsewhere =
            report.nodes.iter().filter(|(node, addr)| missing.get(node).is_some_and(|was| was != *addr));
        self.moved.lock().hints.extend(elsewhere.map(|(_, addr)| addr.clone()));
    }

    /// Handles an address query. The sender may have moved too.
    pub(crate) fn handle_address_query(&self, sender: &AddressReport) -> AddressReport {
        self.record_hints(sender);
        self.address_report()
    }

    /// Adopts the addresses in the metadata, except where a newer one has been discovered.
    pub(crate) fn learn_addresses(&self, metadata: &ClusterMetadata) {
        self.learn_moves(metadata);

        let others = metadata.nodes.iter().filter(|(node, _)| **node != self.storage.id);
        let mut others: Addresses = others.map(|(&node, record)| (node, record.peer.clone())).collect();

        // A discovered address is obsolete once the node has written that address, or any new one.
        let mut moved = self.moved.lock();
        let before = std::mem::replace(&mut moved.written, others.clone());
        moved.found.retain(|node, addr| {
            let Some(written) = others.get(node) else { return false };
            written != addr && before.get(node).is_none_or(|before| before == written)
        });
        others.extend(moved.found.clone());
        drop(moved);

        self.save_addresses(others);
    }

    /// Refuses, also after a restart, the directories that the peers' moves have left behind.
    fn learn_moves(&self, metadata: &ClusterMetadata) {
        let mut file = self.storage.identity.lock();
        let stored = file.identity.peer_moves();

        let mut moves = BTreeMap::new();
        for (&node, record) in metadata.nodes.iter().filter(|(node, _)| **node != self.storage.id) {
            let latest = stored.get(&node).copied().unwrap_or_default().merged(record.latest_move());
            if latest.count > 0 {
                self.storage.transport.learn_move(node, latest);
                moves.insert(node, latest);
            }
        }

        if moves != stored
            && let Err(error) = file.set_peer_moves(&moves)
        {
            tracing::warn!("failed to save the peers' moves: {error:#}");
        }
    }

    /// Starts using these peer addresses and persists them.
    fn save_addresses(&self, others: Addresses) {
        for (&node, addr) in &others {
            self.storage.transport.set_peer(node, addr);
        }
        let mut file = self.storage.identity.lock();
        let Some(cluster) = file.identity.cluster.clone().filter(|cluster| cluster.peers != others) else {
            return;
        };
        if let Err(error) = file.set_cluster(ClusterMembership { peers: others, ..cluster }) {
            tracing::warn!("failed to save peer addresses: {error:#}");
        }
    }

    /// Drops the connections to removed nodes once they fall silent. The connections stay until then, so
    /// that those nodes can learn of their removal.
    pub(crate) fn forget_removed(&self, metadata: &ClusterMetadata) {
        let transport = &self.storage.transport;
        // A peer that has never responded counts as silent. Its address may now belong to the node that
        // replaced it.
        let silent = |node: &&NodeId| {
            transport.health(**node).is_some()
                && transport
                    .last_contact(**node)
                    .is_none_or(|for_| for_ > transport.scaled(ORPHAN_CHECK_AFTER))
        };
        for &node in metadata.removed.iter().filter(silent) {
            transport.remove_peer(node);
        }
    }

    /// Writes this node's addresses to the metadata if they have changed. Also runs without a local copy of
    /// the metadata, because the meta leader would otherwise keep sending to the old address.
    pub(crate) async fn publish_own_address(&self, metadata: Option<&ClusterMetadata>, failures: &Failures) {
        let moves = {
            let identity = &self.storage.identity.lock().identity;
            // A directory that is marked as a copy may claim its move only once the mark is removed.
            if identity.original.is_some() {
                return;
            }
            identity.address.moves()
        };

        let current = |metadata: &ClusterMetadata| {
            metadata.nodes.get(&self.storage.id).is_none_or(|me| {
                me.spec(self.storage.id) == self.me && move_to_publish(me, moves) == Some(me.latest_move())
            })
        };
        let is_member = |metadata: &ClusterMetadata| metadata.nodes.contains_key(&self.storage.id);

        let is_published = match metadata {
            Some(metadata) if current(metadata) => Ok(is_member(metadata)),
            _ => {
                let update = self.metadata.update(Requesters::NONE, |metadata| {
                    let Some(me) = metadata.nodes.get(&self.storage.id).filter(|_| !current(metadata)) else {
                        return Ok(MetadataChange::Keep(is_member(metadata)));
                    };
                    let latest = move_to_publish(me, moves).ok_or_else(|| conflict(OUTDATED))?;

                    if metadata.admit(&self.me, Some(self.storage.store_id())).is_err() {
                        return Ok(MetadataChange::Keep(false));
                    }
                    metadata.nodes.entry(self.storage.id).and_modify(|me| me.set_latest_move(latest));
                    Ok(MetadataChange::Write(true))
                });
                update.await
            }
        };

        match is_published {
            Ok(true) => self.record_own_address(),
            Ok(false) => {}
            Err(error) => failures.add("publishing this node's addresses", error),
        }
    }

    /// Records the address that the cluster has accepted for this node, so that later starts at this
    /// address skip the [copy check](super::copy_check).
    fn record_own_address(&self) {
        let mut file = self.storage.identity.lock();
        let address = file.identity.address.accepted(&self.me.peer);

        // If the directory was marked as a copy meanwhile, its pending move is not the published one.
        if !self.storage.own_config.accepts_peers
            || file.identity.address == address
            || file.identity.original.is_some()
        {
            return;
        }

        match file.set_address(address) {
            Ok(()) => self.storage.transport.set_own_moves(file.identity.address.moves()),
            Err(error) => tracing::warn!("failed to save this node's address: {error:#}"),
        }
    }
}

/// Returns the move that this node's `record` should have, or `None` if the move in that record has left this
/// directory behind. Members that had missed the move have then admitted a stray, which must not overwrite
/// the address of the real node.
fn move_to_publish(record: &NodeRecord, own: DirectoryMoves) -> Option<Move> {
    let published = record.latest_move();
    (!own.is_outdated_by(published)).then(|| published.merged(own.latest))
}
