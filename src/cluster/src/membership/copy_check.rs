//! Keeps a copy of a data directory from joining the cluster of its original (`docs/design/membership.md`).
//!
//! A copy has the ids and the peer addresses of its original, so it looks like a node that has moved. A
//! node that starts at another address than the one recorded in its data directory therefore first searches
//! for a running process with its id. A copy that escapes this search is refused by the members to which the
//! other process is connected. In both cases, the data directory is marked as a copy until an operator
//! removes the mark. If the members have admitted both processes, they refuse both
//! ([`super::duplicated_nodes`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context as _;
use quorate_config::Config;
use quorate_node::storage::{IdentityFile, NodeIdentity, OwnAddress, Storage};
use quorate_primitives::NodeId;
use quorate_transport::peer::{Duplicate, NewcomerRefusal, Transport};

use super::duplicated_nodes::refuse_if_duplicated;
use crate::limits::COPY_CHECK_TIMEOUT;

/// The reason why a copy does not start.
#[derive(Debug, thiserror::Error)]
#[error(
    "this data directory is a copy of node {node}, or the other way round: another process was found running as \
     that node {original}. Either directory may be the outdated one, so keep both until you know which has served \
     clients last (docs/operations/runbook.md). To clone a cluster, run `quorate backup create` on it, and \
     `quorate backup restore` on a new cluster with empty data directories. This directory stays stopped. Only if \
     it must take the other's place, stop the other permanently and run `quorate repair --data-dir {data_dir} \
     --replace-original`"
)]
struct CopyRefused {
    node: NodeId,
    /// Where the original was found, as a phrase such as "at ADDRESS".
    original: String,
    data_dir: String,
}

/// Fails if the data directory is marked as a copy, or has run at the same time as one.
pub(crate) fn refuse_known_copy(config: &Config, identity: &NodeIdentity) -> anyhow::Result<()> {
    refuse_if_duplicated(identity)?;

    let Some(original) = identity.original.clone() else { return Ok(()) };
    Err(CopyRefused { node: identity.node, original, data_dir: config.data_dir.display().to_string() }.into())
}

/// Makes this node respond to the search that a copy of it runs at startup. Call this before the stores
/// load, which can take minutes, but only with the lock of the data directory.
pub(crate) fn respond_to_copies(identity: &NodeIdentity, transport: &Transport) -> anyhow::Result<()> {
    if let Some(cluster) = &identity.cluster {
        transport.set_cluster(cluster.numeric_id()?);
    }
    transport.set_own_moves(identity.address.moves());
    for (peer, latest) in identity.peer_moves() {
        transport.learn_move(peer, latest);
    }

    transport.accept();
    Ok(())
}

/// Checks that a node which advertises `address` is not a copy of a running node.
///
/// No replica may be open yet, because it would send Raft messages. The data directory must be locked, or a
/// second process on the original's own directory would mark that as a copy.
pub(crate) async fn check(
    config: &Config,
    file: &mut IdentityFile,
    transport: &Transport,
    address: &str,
) -> anyhow::Result<()> {
    // `recorded` is the last address that the cluster has accepted for this directory. `pending` is the
    // address of a later start, which it has not accepted yet. The original may run at either.
    let OwnAddress { recorded, pending, .. } = file.identity.address.clone();
    if !config.accepts_peers {
        return Ok(());
    }
    if recorded.as_deref() == Some(address) {
        // An older build may have left a pending move without an id.
        if let Some(pending) = &pending {
            begin_move(file, transport, pending);
        }
        return Ok(());
    }
    let Some(cluster) = &file.identity.cluster else {
        // The write that binds the directory to a cluster stores the address too, which saves a sync.
        file.identity.address = file.identity.address.accepted(address);
        return Ok(());
    };

    tracing::info!(recorded, address, "this node's address has changed; checking that it is not a copy");
    let own = recorded.iter().chain(&pending);
    let addrs: BTreeSet<String> = own.chain(cluster.peers.values()).chain(&config.seeds).cloned().collect();
    let original = match transport.find_duplicate(&addrs, COPY_CHECK_TIMEOUT).await {
        None => {
            begin_move(file, transport, address);
            return Ok(());
        }
        Some(Duplicate { addr, relay: None }) => format!("at {addr}"),
        Some(Duplicate { addr, relay: Some(relay) }) => format!("as a peer of node {relay} at {addr}"),
    };

    mark_as_copy(config, file, &original)
}

/// Stores a pending move to `address`, and then states it in the handshakes.
fn begin_move(file: &mut IdentityFile, transport: &Transport, address: &str) {
    // A full disk must not keep a node from moving. The move then does not count, because the node would have
    // a lower count after its next restart.
    let moving = file.identity.address.moving_to(address);
    if let Err(error) = file.set_address(moving) {
        tracing::warn!("failed to save this node's address: {error:#}");
    }
    transport.set_own_moves(file.identity.address.moves());
}

/// Background task that marks the data directory and stops the node if a member refuses it as a newcomer.
/// `address` is its advertised peer address.
pub(crate) async fn stop_if_refused(storage: Arc<Storage>, address: String) {
    let refusal = storage.transport.refused_as_newcomer().await;
    let mut file = storage.identity.lock();
    let original = match &refusal {
        NewcomerRefusal::Incumbent { member, address } => format!("at {address}, connected to node {member}"),
        NewcomerRefusal::Outdated { member, .. } => format!("at a later address, according to node {member}"),
    };
    let marked = mark_as_copy(&storage.own_config, &mut file, &original);

    // The mark keeps this directory stopped. If an operator removes it, the other one must be the outdated
    // one.
    if let NewcomerRefusal::Outdated { moves, .. } = refusal
        && file.identity.original.is_some()
    {
        let overtaking = file.identity.address.overtaking(moves, &address);
        if let Err(error) = file.set_address(overtaking) {
            tracing::warn!("failed to save this node's move count: {error:#}");
        }
    }

    if let Err(reason) = marked {
        storage.fail(format!("{reason:#}"));
    }
}

/// Marks the data directory as a copy of the process that `original` describes. Always fails, with the reason
/// why the node must stop.
fn mark_as_copy(config: &Config, file: &mut IdentityFile, original: &str) -> anyhow::Result<()> {
    file.set_original(Some(original.to_owned()))
        .with_context(|| format!("marking this data directory as a copy of the node that runs {original}"))?;
    refuse_known_copy(config, &file.identity)
}
