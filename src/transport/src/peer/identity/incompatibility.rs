//! Remembers why running peers cannot communicate with this node, so that the operator is not told that they
//! are down.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_primitives::version::PROTOCOL_VERSION;

/// A reason why a peer and this node refuse each other until an operator changes one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Incompatibility {
    /// The peer has this protocol version.
    #[error(
        "it has protocol version {0}, but this node has version {PROTOCOL_VERSION}; upgrade the older of \
         the two"
    )]
    Version(u16),
    /// One of the two nodes does not trust the CA of the other's certificate.
    #[error("it and this node have certificates from different CAs, and a CA file lacks the other's")]
    Ca,
}

/// The incompatibility that the latest attempt to connect to each peer has revealed.
#[derive(Debug, Default)]
pub(crate) struct IncompatiblePeers(Mutex<BTreeMap<NodeId, Incompatibility>>);

impl IncompatiblePeers {
    /// Records the result of an attempt to connect, and logs an incompatibility if it is new.
    pub(crate) fn record(&self, node: NodeId, incompatibility: Option<Incompatibility>) {
        let Some(cause) = incompatibility else {
            self.0.lock().remove(&node);
            return;
        };

        if self.0.lock().insert(node, cause) != Some(cause) {
            tracing::error!(node, %cause, "a peer is incompatible; `quorate doctor` names the remedy");
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Incompatibility> {
        self.0.lock().get(&node).copied()
    }
}
