//! The newest vote and membership of a replica, which its log publishes as soon as openraft passes them in,
//! before they are stored.
//!
//! A linearizable read must confirm that a quorum still follows the leader, so it needs each replica's
//! current vote. openraft's metrics lag behind its actions, and a query of its core task costs more than
//! the read itself. But openraft acts on a vote only after it has passed the vote to the log, and it
//! replicates only entries that it has appended. So the published state is never older than anything that
//! another node has seen of the replica.

use parking_lot::Mutex;

use crate::types::{LeaderId, LogId};

/// What a replica has passed to its log. Reads use it to confirm a leader (`docs/design/consensus.md#reads`).
#[derive(Debug, Default)]
pub struct PublishedState(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    vote: Option<LeaderId>,
    membership: Option<LogId>,
    is_withdrawn: bool,
}

impl PublishedState {
    /// Returns the leader or candidate of the replica's newest vote. The replica has stored and sent
    /// nothing for any later leader or candidate. Returns `None` if it has never voted, and after
    /// [`Self::withdraw`].
    pub fn vote(&self) -> Option<LeaderId> {
        let state = self.0.lock();
        state.vote.filter(|_| !state.is_withdrawn)
    }

    /// Returns the last membership entry that was appended since the log was opened. A follower may have
    /// truncated it since.
    pub fn membership(&self) -> Option<LogId> {
        self.0.lock().membership
    }

    /// Stops publishing the vote. Call this before the replica is opened again: the new instance does not
    /// publish its votes here, so this state would become stale.
    pub fn withdraw(&self) {
        quorate_primitives::mutant!(ConfirmWhileClosed => return);
        self.0.lock().is_withdrawn = true;
    }

    pub(super) fn publish_vote(&self, vote: LeaderId) {
        self.0.lock().vote = Some(vote);
    }

    pub(super) fn publish_membership(&self, entry: LogId) {
        quorate_primitives::mutant!(ConfirmWithOldVoters => return);
        self.0.lock().membership = Some(entry);
    }
}
