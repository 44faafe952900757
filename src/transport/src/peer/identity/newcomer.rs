//! Refuses a process with the id of a member that has another one (`docs/design/membership.md`).
//!
//! A *newcomer* is a process that this node has never admitted. If this node has connections from another
//! process with the same id, the *incumbent*, it challenges that process before it welcomes the newcomer. A
//! response proves that both run, so the newcomer is refused before it has sent any call. Silence proves
//! nothing, so the newcomer is then admitted, and the [quarantine](super::quarantine) excludes both if the
//! incumbent turns out to be running after all.
//!
//! A newcomer whose data directory was left behind by a [move](super::moves) is refused even without an
//! incumbent. If the newcomer's accepted move has left the incumbent behind, that one is refused instead.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_primitives::NodeId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::handshake::{HandshakeError, Hello};
use super::quarantine;
use crate::peer::options::{ADMITTED_PROCESSES_MAX, CHALLENGE_TIMEOUT};
use crate::peer::shared_state::{AcceptedPeer, TransportShared};

/// The reason why a member has refused this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewcomerRefusal {
    /// Another process with this node's id is connected to the member, and responds.
    Incumbent {
        /// The member.
        member: NodeId,
        /// The peer address of the other process.
        address: String,
    },
    /// This node has moved with another data directory.
    Outdated {
        /// The member.
        member: NodeId,
        /// The move count of the other directory.
        moves: u64,
    },
}

/// What this node needs to decide on newcomers.
#[derive(Debug, Default)]
pub(crate) struct Newcomers {
    /// The processes that this node has admitted, oldest first.
    admitted: Mutex<VecDeque<Admission>>,
    /// Signalled when an accepted connection has responded to a challenge, or has ended.
    pub(crate) connections_changed: watch::Sender<()>,
}

#[derive(Debug)]
struct Admission {
    process: u64,
    /// Whether the process has since been dropped as an outdated incumbent.
    is_revoked: bool,
}

impl Newcomers {
    /// Remembers a process that may send Raft messages from now on.
    ///
    /// If it reconnects after a pause and finds a successor in its place, each has taken part without the
    /// other's knowledge. It must then be admitted again, so that the quarantine excludes both.
    pub(crate) fn record_admission(&self, hello: &Hello) {
        // A process that does not know this node as a member only queries a seed.
        if hello.cluster == 0 || hello.expected == 0 {
            return;
        }

        let mut admitted = self.admitted.lock();
        if !admitted.iter().any(|admission| admission.process == hello.process) {
            if admitted.len() == ADMITTED_PROCESSES_MAX {
                admitted.pop_front();
            }
            admitted.push_back(Admission { process: hello.process, is_revoked: false });
        }
    }

    fn is_admitted(&self, process: u64) -> bool {
        self.admitted.lock().iter().any(|admission| admission.process == process && !admission.is_revoked)
    }

    /// Returns whether a process has been dropped, which can happen in the middle of one of its handshakes.
    pub(crate) fn is_revoked(&self, process: u64) -> bool {
        self.admitted.lock().iter().any(|admission| admission.process == process && admission.is_revoked)
    }

    fn revoke(&self, process: u64) {
        if let Some(admission) = self.admitted.lock().iter_mut().find(|known| known.process == process) {
            admission.is_revoked = true;
        }
    }
}

fn is_incumbent_for(shared: &TransportShared, hello: &Hello, peer: &AcceptedPeer) -> bool {
    peer.node == hello.node && peer.process != hello.process && shared.context.is_same_cluster(peer.cluster)
}

/// Drops the incumbents that an accepted move of the newcomer has left behind. This node had missed that
/// move, and refuses them as outdated from now on.
pub(crate) fn drop_outdated_incumbents(shared: &TransportShared, hello: &Hello) {
    if shared.newcomers.is_admitted(hello.process) || !shared.context.is_same_cluster(hello.cluster) {
        return;
    }

    // The connections leave the list at once, so that the quarantine never sees them beside the newcomer's.
    let mut has_dropped = false;
    shared.inbound.lock().retain(|_, peer| {
        let missed = hello.moves.move_that_outdates(peer.moves);
        let Some(missed) = missed.filter(|_| is_incumbent_for(shared, hello, peer)) else { return true };

        shared.context.moves.learn(hello.node, missed);
        shared.newcomers.revoke(peer.process);
        peer.outbox.close();
        has_dropped = true;
        false
    });

    if has_dropped {
        tracing::warn!(
            node = hello.node,
            "dropped a process whose node has moved with another data directory"
        );
        shared.peers.disconnect(|node| node == hello.node);
    }
}

/// Decides whether the member that has sent `hello` may connect. Waits only while an incumbent's connection
/// is open and silent, and for at most [`CHALLENGE_TIMEOUT`].
pub(crate) async fn check(shared: &TransportShared, hello: &Hello) -> Result<(), HandshakeError> {
    if shared.newcomers.is_admitted(hello.process) {
        return Ok(());
    }
    shared.context.moves.check(hello.node, hello.moves)?;
    drop_outdated_incumbents(shared, hello);

    let is_incumbent = |peer: &&AcceptedPeer| is_incumbent_for(shared, hello, peer);
    if !shared.inbound.lock().values().any(|peer| is_incumbent(&peer)) {
        return Ok(());
    }

    // The challenge takes a connection number of its own, so that no earlier response can match it.
    let mut changes = shared.newcomers.connections_changed.subscribe();
    let number = shared.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
    for incumbent in shared.inbound.lock().values().filter(is_incumbent) {
        incumbent.outbox.send_first(quarantine::challenge(number));
    }

    let decide = || {
        let mut decision = Some(Ok(()));
        for incumbent in shared.inbound.lock().values().filter(is_incumbent) {
            match incumbent.response.as_ref().filter(|response| response.challenge >= number) {
                Some(response) => return Some(Err(HandshakeError::Incumbent(response.address.clone()))),
                None => decision = None,
            }
        }
        decision
    };
    let decided = async {
        loop {
            if let Some(decision) = decide() {
                return decision;
            }
            // The wait cannot fail, because `shared` owns the sender.
            let _ = changes.changed().await;
        }
    };
    timeout(CHALLENGE_TIMEOUT, decided).await.unwrap_or(Ok(()))
}
