//! Stores the nodes that have run in two processes at once, and stops this node if it is one of them
//! (`docs/design/membership.md`).
//!
//! The transport detects such a node, refuses it and informs the peers. This module makes that survive a
//! restart.

use std::sync::Arc;

use quorate_node::storage::{NodeIdentity, Storage};
use quorate_primitives::NodeId;

/// The reason why neither process of a duplicated node runs.
#[derive(Debug, thiserror::Error)]
#[error(
    "two processes have run as node {node} at once, at {} and at {}, so one of the data directories is a copy. Each \
     may lack writes that the other has acknowledged, so the cluster accepts neither. Run `quorate node remove \
     {node}`, and start a node with an empty data directory and a new id (docs/operations/runbook.md)",
    addresses[0],
    addresses[1]
)]
struct NodeIsDuplicated {
    node: NodeId,
    addresses: [String; 2],
}

/// Fails if the node of this data directory is known to be duplicated.
pub(crate) fn refuse_if_duplicated(identity: &NodeIdentity) -> anyhow::Result<()> {
    let Some(addresses) = identity.duplicated.get(&identity.node).cloned() else { return Ok(()) };
    Err(NodeIsDuplicated { node: identity.node, addresses }.into())
}

/// Background task that stores each duplicated node that the transport reports.
pub(crate) async fn record(storage: Arc<Storage>) {
    let mut changes = storage.transport.watch_duplicated();
    changes.mark_changed();

    while changes.changed().await.is_ok() {
        let duplicated = changes.borrow_and_update().clone();
        let mut file = storage.identity.lock();
        if file.identity.duplicated == duplicated {
            continue;
        }

        for (node, addresses) in &duplicated {
            if !file.identity.duplicated.contains_key(node) {
                tracing::error!(node, ?addresses, "two processes run as one node; refusing both");
            }
        }
        // If the write fails, the peers repeat the information after a restart.
        if let Err(error) = file.set_duplicated(duplicated.clone()) {
            tracing::warn!("failed to record a duplicated node: {error:#}");
        }

        if let Some(addresses) = duplicated.get(&storage.id).cloned() {
            storage.fail(NodeIsDuplicated { node: storage.id, addresses }.to_string());
        }
    }
}
