//! Refuses a process with the id of a member that has another one (`docs/design/membership.md`).
//!
//! A *newcomer* is a process that this node has never admitted. If this node has connections from another
//! process with the same id, the *incumbent*, it challenges that process before it welcomes the newcomer. A
//! response proves that both run, so the newcomer is refused before it has sent any call. Silence proves
//! nothing, so the newcomer is then admitted, and the [quarantine](super::quarantine) excludes both if the
//! incumbent turns out to be running after all.
//!
//! A newcomer whose data directory was left behind by a move is refused even without an incumbent. Its
//! [move count](MoveCounts) shows that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_primitives::NodeId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::handshake::{HandshakeError, Hello};
use super::options::{ADMITTED_PROCESSES_MAX, CHALLENGE_TIMEOUT};
use super::quarantine;
use super::shared_state::{AcceptedPeer, TransportShared};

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

/// The highest known *move count* of each node, including this one: the number of times that its data
/// directory has changed its peer address. If a directory is copied for a move, the one that stays behind
/// keeps the lower count.
#[derive(Debug, Default)]
pub(super) struct MoveCounts(Mutex<BTreeMap<NodeId, u64>>);

impl MoveCounts {
    pub(super) fn of(&self, node: NodeId) -> u64 {
        self.0.lock().get(&node).copied().unwrap_or(0)
    }

    pub(super) fn raise(&self, node: NodeId, moves: u64) {
        let mut counts = self.0.lock();
        let known = counts.entry(node).or_default();
        *known = moves.max(*known);
    }

    /// Refuses a process of a member if its move count is lower than the known one.
    pub(super) fn check(&self, node: NodeId, claimed: u64) -> Result<(), HandshakeError> {
        let known = self.of(node);
        if claimed < known { Err(HandshakeError::Outdated { node, claimed, known }) } else { Ok(()) }
    }
}

/// What this node needs to decide on newcomers.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    /// The numbers of the processes that this node has admitted, oldest first.
    admitted: Mutex<VecDeque<u64>>,
    /// Signalled when an accepted connection has responded to a challenge, or has ended.
    pub(super) connections_changed: watch::Sender<()>,
}

impl Newcomers {
    /// Remembers a process that may send Raft messages from now on.
    ///
    /// If it reconnects after a pause and finds a successor in its place, each has taken part without the
    /// other's knowledge. It must then be admitted again, so that the quarantine excludes both.
    pub(super) fn record_admission(&self, hello: &Hello) {
        // A process that does not know this node as a member only queries a seed.
        if hello.cluster == 0 || hello.expected == 0 {
            return;
        }

        let mut admitted = self.admitted.lock();
        if !admitted.contains(&hello.process) {
            if admitted.len() == ADMITTED_PROCESSES_MAX {
                admitted.pop_front();
            }
            admitted.push_back(hello.process);
        }
    }
}

/// Decides whether the member that has sent `hello` may connect. Waits only while an incumbent's connection
/// is open and silent, and for at most [`CHALLENGE_TIMEOUT`].
pub(super) async fn check(shared: &TransportShared, hello: &Hello) -> Result<(), HandshakeError> {
    if shared.newcomers.admitted.lock().contains(&hello.process) {
        return Ok(());
    }
    shared.context.moves.check(hello.node, hello.moves)?;

    let is_incumbent = |peer: &&AcceptedPeer| {
        peer.node == hello.node
            && peer.process != hello.process
            && shared.context.is_same_cluster(peer.cluster)
    };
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
