//! The nemesis fault that replaces a node: a node is removed permanently and a new one joins.
//!
//! Some removed nodes are started again under their old id, with their old disk or an empty one. Clients
//! keep sending requests to these *zombies*; the cluster must reject them, and they must exit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::admin_operations;
use super::fault_log::Edge;
use super::plan::Kind;
use super::scheduler::{Injected, Injector, Undo};
use crate::admin;

/// Timeout for querying the cluster's nodes from one node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Clusters of at most this size skip half of the replacements.
const SMALL: usize = 3;

/// What happens to a node after its removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterRemoval {
    /// It is never seen again.
    Gone,
    /// It restarts with its old data.
    Zombie,
    /// It starts again with an empty disk.
    WipedZombie,
}

impl Injector<'_> {
    /// Requests a node's removal through another node. Only one node is removed at a time. `number` is the
    /// fault's id in the fault log. Returns `None` if the fault is skipped.
    pub(super) async fn leave(
        &mut self,
        number: u64,
        random: &mut StdRng,
    ) -> anyhow::Result<Option<Injected>> {
        let free = self.free_nodes(random).await;
        let &[id, via, ..] = free.as_slice() else { return Ok(None) };
        let spared = self.cluster.ids().len() <= SMALL && random.random();
        if spared || !self.leaving.is_empty() {
            return Ok(None);
        }

        self.leaving.insert(id);
        self.removal_rejected = Arc::default();
        let node = self.cluster.http(via)?;
        let events = self.events.clone();
        let refusals = self.removal_rejected.clone();
        self.jobs.spawn(async move {
            let (refused, description) = admin_operations::remove_node(node, id).await;
            if refused {
                refusals.store(true, Ordering::Relaxed);
            }
            events.write(Edge::End, number, &Kind::Replace.name(), &[id], format!("leave: {description}"));
        });

        let after =
            [AfterRemoval::Gone, AfterRemoval::Zombie, AfterRemoval::WipedZombie][random.random_range(0..3)];
        Ok(Some(Injected {
            nodes: vec![id],
            undo: Undo::Replace(id, after),
            detail: format!("through {via}, {after:?} then"),
        }))
    }

    /// Replaces a removed node with a new one. A node that is still in the cluster is not replaced. It
    /// stays in `leaving` unless its removal was rejected, because the removal may yet take effect.
    pub(super) async fn replace(&mut self, id: u64, after: AfterRemoval) -> anyhow::Result<String> {
        match self.is_in_cluster(id).await {
            Some(false) => {}
            Some(true) => {
                if self.removal_rejected.load(Ordering::Relaxed) {
                    self.leaving.remove(&id);
                }
                return Ok("still in the cluster".to_owned());
            }
            None => return Ok("no node reported whether it was removed".to_owned()),
        }
        self.leaving.remove(&id);
        match after {
            AfterRemoval::Gone => self.cluster.discard(id)?,
            AfterRemoval::Zombie | AfterRemoval::WipedZombie => {
                self.restart_as_zombie(id, after == AfterRemoval::WipedZombie)?
            }
        }
        let new = self.start_new_node()?;
        Ok(format!("replaced by {new}"))
    }

    fn restart_as_zombie(&mut self, id: u64, wiped: bool) -> anyhow::Result<()> {
        if self.cluster.try_exited(id)?.is_none() && self.cluster.is_running(id) {
            self.cluster.kill(id)?;
        }
        if wiped {
            self.cluster.wipe(id)?;
        }

        // A reserved node is left alone by other faults, and its exit does not fail the test.
        self.reserved.insert(id);
        self.zombies.insert(id);
        self.cluster.start(id)
    }

    /// Starts a new node and, once it has joined, requests that every group add it as a voter.
    fn start_new_node(&mut self) -> anyhow::Result<u64> {
        let new = self.cluster.provision()?;
        self.cluster.start(new)?;
        self.update_client_nodes();
        self.jobs.spawn(admin_operations::add_as_voter(self.cluster.http(new)?, self.groups.clone(), new));
        Ok(new)
    }

    /// Points the clients at all nodes, running or not.
    fn update_client_nodes(&self) {
        self.running.use_nodes(self.cluster.all_endpoints_for(self.running.protocol()));
    }

    /// Whether a node is in the cluster, according to the first node that responds.
    async fn is_in_cluster(&self, id: u64) -> Option<bool> {
        let others = self.cluster.endpoints().into_iter();
        for (_, node) in others.filter(|(other, _)| *other != id && !self.zombies.contains(other)) {
            if let Ok(Ok(view)) = timeout(QUERY_TIMEOUT, admin::cluster(node)).await {
                return Some(view.nodes.iter().any(|node| node.id == id));
            }
        }
        None
    }

    /// After healing, discards nodes whose removal did take effect and zombies that have exited. Fails while
    /// a zombie is still running.
    pub(super) async fn discard_removed_nodes(&mut self) -> anyhow::Result<()> {
        for id in self.leaving.clone() {
            match self.is_in_cluster(id).await {
                Some(false) => {
                    self.leaving.remove(&id);
                    self.cluster.discard(id)?;
                    self.update_client_nodes();
                }
                Some(true) if !self.cluster.is_running(id) => self.cluster.start(id)?,
                _ => {}
            }
        }
        for id in self.zombies.clone() {
            let stopped = self.cluster.try_exited(id)?.is_some() || !self.cluster.is_running(id);
            ensure!(
                stopped,
                "node {id} was removed from the cluster and restarted under its old id, but did not exit"
            );
            self.zombies.remove(&id);
            self.cluster.discard(id)?;
            self.update_client_nodes();
        }
        Ok(())
    }
}
