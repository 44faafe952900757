//! Keeps a process without credentials from becoming a node of a cluster that needs them
//! (`docs/design/security.md`).
//!
//! A node receives all keys, and without TLS nothing proves who runs it. Unless the operator has accepted
//! that with `--allow-insecure`, such a cluster admits no new node, and a node without peers closes every
//! connection to its peer port. The members of a larger cluster need their ports, and keep them.

use std::sync::{Arc, Once};

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::Config;
use quorate_node::Node;
use quorate_node::catalog::anonymous_access::{
    cluster_needs_credentials, may_need_credentials, node_needs_credentials,
};
use quorate_node::errors::{conflict, nothing_written};
use quorate_node::storage::NodeIdentity;
use quorate_transport::peer::Transport;

/// What an operator can do to add a node.
pub(crate) const REMEDY: &str = "give all nodes peer TLS (`quorate tls init`, then --peer-tls-cert, --peer-tls-key \
    and --peer-tls-ca), or restart them with --allow-insecure if you trust every user of their machines";

/// Decides who may use the peer port of a node.
pub(crate) struct PeerGuard {
    node: Node,
    /// Whether the guard has anything to do in this node's configuration.
    applies: bool,
    first_refusal: Once,
}

impl PeerGuard {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: node.clone(), applies: applies(&node.storage().own_config), first_refusal: Once::new() }
    }

    /// Returns whether this node needs credentials, and has no means of authenticating its peers.
    pub(crate) fn is_active(&self) -> bool {
        self.applies && node_needs_credentials(&self.node)
    }

    /// Checks that the cluster may admit a new node.
    ///
    /// # Errors
    /// `conflict` if it may not. Another error, also not applied, if this node cannot tell yet.
    pub(crate) async fn check_admission(&self) -> Result<()> {
        if !self.applies {
            return Ok(());
        }

        if cluster_needs_credentials(&self.node).await.map_err(nothing_written)? {
            return Err(conflict(format!(
                "the cluster needs credentials, but cannot authenticate a new node without peer TLS; {REMEDY}"
            )));
        }

        // A password in this node's configuration may not have reached the cluster yet.
        if self.is_active() {
            let detail = "this node does not know yet whether its cluster needs credentials; try again";
            return Err(Error::not_applied(ErrorKind::NotReady, detail));
        }
        Ok(())
    }

    /// Makes the transport consult this guard for each new connection.
    pub(crate) fn install(self: &Arc<Self>) {
        let guard = Arc::downgrade(self);
        let is_open = move || guard.upgrade().is_some_and(|guard| guard.admits_connection());
        self.node.storage().transport.accept_only_if(is_open);
    }

    /// Background task that closes the open connections when a node without peers gets a password.
    pub(crate) async fn close_on_new_password(self: Arc<Self>) {
        let mut users = self.node.authenticator().subscribe();
        users.mark_changed();
        while users.changed().await.is_ok() {
            if self.is_closed() {
                self.node.storage().transport.close_accepted();
            }
        }
    }

    fn admits_connection(&self) -> bool {
        let is_closed = self.is_closed();
        if is_closed {
            self.first_refusal.call_once(|| {
                tracing::warn!(
                    "closed a connection to the peer port, because this node needs credentials; to add a node, \
                     {REMEDY}"
                );
            });
        }
        !is_closed
    }

    fn is_closed(&self) -> bool {
        // The transport knows a removed node for as long as that runs, so that it can learn of its removal.
        let storage = self.node.storage();
        self.is_active()
            && storage.transport.healths().is_empty()
            && is_alone(&storage.own_config, &storage.identity.lock().identity)
    }
}

/// Closes the peer port of a starting node that may have to stay closed, until [`PeerGuard::install`].
pub(crate) fn close_while_starting(config: &Config, identity: &NodeIdentity, transport: &Transport) {
    if applies(config) && is_alone(config, identity) && may_need_credentials(config) {
        transport.accept_only_if(|| false);
    }
}

fn applies(config: &Config) -> bool {
    config.accepts_peers && config.peer_tls().is_none() && !config.allow_insecure
}

/// Returns whether a node has no peer, and no seed with which it could bootstrap a cluster.
fn is_alone(config: &Config, identity: &NodeIdentity) -> bool {
    match &identity.cluster {
        Some(cluster) => cluster.peers.keys().all(|&peer| peer == config.id),
        None => config.seeds.is_empty(),
    }
}
