//! Finds members whose addresses have changed. Nodes may come back under other addresses, and even all at
//! once, as pods do.
//!
//! The document contains the addresses of the nodes. But it takes a quorum to change the document, and nodes
//! that do not know each other's addresses cannot form one. So while this node does not reach a member, it
//! asks for addresses. It asks at its seeds, at the known and reported addresses of that member, and at one
//! of the members that it reaches. Only members of this cluster answer (`transport::hello`). Each answer is
//! trusted for the sender's own address. The other addresses in it only show where to ask next. Once there is
//! a quorum, each node writes its own addresses into the document (`reconcile`).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{join, join_all};
use quorate_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::metadata::ClusterDoc;
use quorate_common::limits::{MOVED_INTERVAL, MOVED_INTERVAL_MAX, PROBE_TIMEOUT};
use crate::Cluster;
use crate::rpc;
use crate::rpc::{Ask, JsonAnswer};
use crate::storage::{Addresses, ClusterMembership};
use quorate_util::random;

/// The addresses of members, as one of them knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Whereabouts {
    /// The member that sends this.
    of: NodeId,
    /// Its own address, and the last known addresses of the others.
    nodes: Addresses,
}

/// The addresses that are not in the document.
#[derive(Debug, Default)]
pub(crate) struct MovedNodes {
    /// The addresses that members reported for themselves.
    found: Addresses,
    /// The addresses that others reported for members that this node does not reach. They are asked next.
    said: BTreeSet<String>,
}

impl Cluster {
    /// Asks for addresses whenever a member cannot be reached, for ever.
    pub(crate) async fn find_moved(self: Arc<Self>) {
        let mut pause = MOVED_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            if self.storage.unreached().is_empty() {
                pause = MOVED_INTERVAL;
            } else {
                self.ask_around().await;
                pause = (pause * 5 / 4).min(MOVED_INTERVAL_MAX);
            }
        }
    }

    fn whereabouts(&self) -> Whereabouts {
        let mut nodes = self.storage.peers();
        nodes.insert(self.id, self.me.peer.clone());
        Whereabouts { of: self.id, nodes }
    }

    async fn ask_around(self: &Arc<Self>) {
        let question = Ask::Whereabouts(self.whereabouts());
        let reached: Vec<(NodeId, String)> =
            self.storage.peers().into_iter().filter(|(node, _)| self.transport.reaches(*node)).collect();
        let mut places = std::mem::take(&mut self.moved.lock().said);
        let unreached = self.storage.unreached();
        // A member may have moved again after it was found, and written its new address into the document.
        if let Some(doc) = self.doc() {
            places.extend(unreached.keys().filter_map(|node| Some(doc.nodes.get(node)?.peer.clone())));
        }
        places.extend(unreached.into_values());
        places.extend(self.config.seeds.iter().cloned());
        places.retain(|addr| *addr != self.me.peer && !reached.iter().any(|(_, known)| known == addr));
        let one = reached.get(random::below(reached.len())).map(|&(node, _)| node);
        let one = async { self.ask(one?, &question, PROBE_TIMEOUT).await.ok() };
        let there = join_all(places.iter().map(|addr| self.ask_at(addr, &question)));
        let (one, there) = join(one, there).await;
        there.into_iter().chain([one]).flatten().for_each(|report| self.learn(&report));
    }

    async fn ask_at(&self, addr: &str, question: &Ask) -> Option<Whereabouts> {
        let answer = self.transport.call_addr(addr, rpc::ASK, rpc::json(question), PROBE_TIMEOUT).await;
        let report: JsonAnswer = rpc::from_json(&answer.ok()?).ok()?;
        serde_json::from_value(report.ok()?).ok()
    }

    /// Takes over the address that a member reports for itself, if the member is not reached at its known
    /// address.
    fn learn(&self, report: &Whereabouts) {
        if let (Some(was), Some(is)) =
            (self.storage.unreached().get(&report.of), report.nodes.get(&report.of))
            && was != is
        {
            tracing::info!(node = report.of, was, is, "a node is at another address");
            self.moved.lock().found.insert(report.of, is.clone());
            let mut others = self.storage.peers();
            others.insert(report.of, is.clone());
            self.keep_addresses(others);
        }
        self.note_said(report);
    }

    fn note_said(&self, report: &Whereabouts) {
        let unreached = self.storage.unreached();
        let elsewhere =
            report.nodes.iter().filter(|(node, addr)| unreached.get(node).is_some_and(|was| was != *addr));
        self.moved.lock().said.extend(elsewhere.map(|(_, addr)| addr.clone()));
    }

    /// Answers a member that asks for addresses. That member may have moved itself.
    pub(crate) fn answer_whereabouts(&self, of_asker: &Whereabouts) -> Whereabouts {
        self.note_said(of_asker);
        self.whereabouts()
    }

    /// Takes over the addresses in the document, except for members that were found at another address since
    /// they wrote theirs.
    pub(crate) fn learn_addresses(&self, doc: &ClusterDoc) {
        let others = doc.nodes.iter().filter(|(node, _)| **node != self.id);
        let mut others: Addresses = others.map(|(&node, member)| (node, member.peer.clone())).collect();
        let found = {
            let found = &mut self.moved.lock().found;
            found.retain(|node, addr| others.get(node).is_some_and(|written| written != addr));
            found.clone()
        };
        others.extend(found);
        self.keep_addresses(others);
    }

    /// Uses these addresses for the other members from now on, and also after a restart.
    fn keep_addresses(&self, others: Addresses) {
        others.iter().for_each(|(&node, addr)| self.transport.set_peer(node, addr));
        let mut file = self.storage.identity.lock();
        let Some(cluster) = file.identity.cluster.clone().filter(|cluster| cluster.peers != others) else {
            return;
        };
        if let Err(error) = file.set_cluster(ClusterMembership { peers: others, ..cluster }) {
            tracing::warn!("peers' addresses not kept: {error:#}");
        }
    }
}
