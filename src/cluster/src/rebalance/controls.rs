//! An operator's controls, with the checks that refuse what the rebalancer could not do or would undo.

use std::collections::BTreeSet;

use quorate_api::error::Result;
use quorate_api::health::named;
use quorate_api::types::RebalanceSettings;
use quorate_node::Requesters;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::errors::{conflict, invalid_value};
use quorate_node::metadata::ClusterMetadata;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::map::SlotSpan;
use quorate_transport::peer::Route;

use super::Rebalancer;
use crate::health::status::RESUME_REMEDY;
use crate::membership::unknown_node;
use crate::placement::manual_changes::undoes_slot_move;

const PAUSE_REMEDY: &str = r#"send {"paused":true} to PUT /v1/cluster/rebalance (`quorate rebalance pause`)"#;

impl Rebalancer {
    /// Checks a slot migration that an operator requests.
    ///
    /// # Errors
    /// Fails with a conflict if rebalancing is on and would move some of the slots again.
    pub async fn check_slot_move(&self, span: SlotSpan, to: GroupId) -> Result<()> {
        let (first, last) = span;
        let metadata = self.metadata.read_for_update().await?;
        // The migration itself reports an unknown group or an invalid range.
        if !metadata.rebalances || !metadata.groups.contains_key(&to) || first > last || last >= SLOTS {
            return Ok(());
        }
        let Some(reason) = undoes_slot_move(&metadata, &(first..=last).collect(), to) else { return Ok(()) };
        Err(conflict(format!(
            "the rebalancer would undo the move of slots {first}-{last}: {reason}. Move fewer slots, or first {PAUSE_REMEDY}"
        )))
    }

    /// Marks a node as drained, so that the rebalancer moves all replicas off it, or clears the mark.
    ///
    /// # Errors
    /// `unknown-node`, or `conflict` for a drain while rebalancing is paused or too few other working nodes
    /// can take the replicas. Neither is applied. Otherwise as for
    /// [`MetadataStore::update`](quorate_node::catalog::store::MetadataStore::update).
    pub async fn drain_node(&self, node: NodeId, drained: bool) -> Result<()> {
        let usable = if drained { self.usable_nodes().await } else { BTreeSet::new() };

        self.metadata
            .update(Requesters::NONE, |metadata| {
                if !metadata.nodes.contains_key(&node) {
                    return Err(unknown_node(node));
                }
                if drained && !metadata.rebalances {
                    return Err(conflict(format!("rebalancing is paused; first {RESUME_REMEDY}")));
                }
                if drained && !metadata.drained.contains(&node) {
                    check_drain(metadata, node, &usable)?;
                }
                // A node that was marked as replaced is back, so clear that mark. Otherwise a drain for
                // maintenance would remove the node as soon as it stops.
                let is_back = (!drained || self.storage.is_alive(node)) && metadata.replaced.remove(&node);
                let is_new =
                    if drained { metadata.drained.insert(node) } else { metadata.drained.remove(&node) };
                Ok(MetadataChange::write_if(is_new || is_back, ()))
            })
            .await
    }

    /// Returns the nodes that could receive replicas now: they respond, accept connections, are not stopping
    /// and have free disk space.
    async fn usable_nodes(&self) -> BTreeSet<NodeId> {
        let Some(metadata) = self.metadata.get() else { return BTreeSet::new() };
        let reports = self.admin.query_reports(metadata.nodes.keys().copied().collect()).await;

        let mut usable = BTreeSet::new();
        for (node, report) in reports {
            // A node that has only just joined has no measured links yet, so this node's own route decides.
            // `Route::Reverse` means that new connections to that node fail, so that it has to open them
            // itself.
            let route = self.storage.transport.links().get(&node).map(|link| link.route);
            let has_replicas = metadata.groups.values().any(|voters| voters.contains(&node));
            let is_hidden = route == Some(Route::Reverse)
                && !has_replicas
                && !self.storage.transport.connectivity().accepts_connections(node);
            if report.has_free_space() && !is_hidden {
                usable.insert(node);
            }
        }
        usable
    }

    /// Changes the given settings atomically, and returns all of them. The groups reach a new replication
    /// factor in the background, while rebalancing is on.
    ///
    /// # Errors
    /// Fails if the replication factor is 0 or exceeds the number of nodes that can host replicas. If the
    /// factor rises, only working nodes count.
    pub async fn configure(&self, settings: RebalanceSettings) -> Result<RebalanceSettings> {
        let usable = match settings.replication_factor {
            Some(_) => self.usable_nodes().await,
            None => BTreeSet::new(),
        };

        self.metadata
            .update(Requesters::NONE, |metadata| {
                let before = metadata.clone();
                if let Some(factor) = settings.replication_factor {
                    set_replication_factor(metadata, factor)?;
                    if factor > before.replication_factor {
                        check_higher_factor(metadata, factor, &usable)?;
                    }
                }
                if let Some(paused) = settings.paused {
                    metadata.rebalances = !paused;
                    metadata.slot_migration_paused = false;
                }
                if let Some(adds_groups) = settings.adds_groups {
                    metadata.set_adds_groups(adds_groups);
                }
                let now = RebalanceSettings {
                    paused: Some(!metadata.rebalances),
                    replication_factor: Some(metadata.replication_factor),
                    adds_groups: Some(metadata.adds_groups),
                };
                Ok(MetadataChange::write_if(*metadata != before, now))
            })
            .await
    }
}

pub(super) fn set_replication_factor(metadata: &mut ClusterMetadata, factor: usize) -> Result<()> {
    let may_host = |node: &&NodeId| !metadata.drained.contains(node) && metadata.may_join_groups(**node);
    let nodes = metadata.nodes.keys().filter(may_host).count();
    let problem = match factor {
        0 => "every group needs at least 1 replica; use 3 to survive the loss of a node".to_owned(),
        _ if factor > nodes => format!(
            "it exceeds the number of nodes that are not drained or leaving, which is {nodes}; add nodes first, \
             or choose a lower factor"
        ),
        _ => {
            metadata.replication_factor = factor;
            return Ok(());
        }
    };
    Err(invalid_value(format!("invalid replication factor {factor}: {problem}")))
}

/// Counts the nodes other than `except` that can receive replicas. Also returns a clause for an error
/// message, which names the members that do not count because they are not `usable`.
fn count_hosts(
    metadata: &ClusterMetadata,
    usable: &BTreeSet<NodeId>,
    except: Option<NodeId>,
) -> (usize, String) {
    let is_listed = |node: &NodeId| {
        Some(*node) != except && !metadata.drained.contains(node) && metadata.may_join_groups(*node)
    };
    let (hosts, unusable): (Vec<NodeId>, Vec<NodeId>) =
        metadata.nodes.keys().copied().filter(is_listed).partition(|node| usable.contains(node));

    if unusable.is_empty() {
        return (hosts.len(), String::new());
    }
    let unusable = named("node", &unusable);
    (hosts.len(), format!(" (not counting {unusable}: down, unreachable, stopping or short of disk space)"))
}

/// Fails unless enough working nodes can take the additional replicas.
fn check_higher_factor(metadata: &ClusterMetadata, factor: usize, usable: &BTreeSet<NodeId>) -> Result<()> {
    let (hosts, unusable) = count_hosts(metadata, usable, None);
    if hosts < factor {
        return Err(invalid_value(format!(
            "invalid replication factor {factor}: only {hosts} nodes take replicas{unusable}; repair or add nodes \
             first, or choose a lower factor"
        )));
    }
    Ok(())
}

/// Fails unless enough other working nodes can take the replicas of a node.
fn check_drain(metadata: &ClusterMetadata, node: NodeId, usable: &BTreeSet<NodeId>) -> Result<()> {
    let (left, unusable) = count_hosts(metadata, usable, Some(node));
    let needed = metadata.replication_factor.min(metadata.nodes.len());
    if left < needed {
        return Err(conflict(format!(
            "its replicas would have nowhere to go: {left} other nodes take replicas{unusable}, and each group has \
             {needed}. Start another node first, lower the replication factor, or take this one out of the cluster \
             with DELETE /v1/cluster/nodes/{node} (`quorate node remove {node}`)"
        )));
    }

    for (group, &voters) in &metadata.manual_voters {
        if left < voters && metadata.groups.get(group).is_some_and(|nodes| nodes.contains(&node)) {
            return Err(conflict(format!(
                "group {group} is placed manually with {voters} voters, but only {left} other nodes take replicas{unusable}. Start \
                 another node first, or remove this voter with DELETE /v1/cluster/groups/{group}/voters/{node} \
                 (`quorate group remove-voter {group} {node}`)"
            )));
        }
    }
    Ok(())
}
