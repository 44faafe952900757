//! The state that says whether a replica may vote and campaign after a power loss. Such a replica may have
//! lost entries that it acknowledged before syncing them, so its vote could elect a leader that lacks them.
//! `election::power_loss` polls the other voters and sets this state.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_primitives::mutant;
use raft_store::types::LogId;
use tokio::sync::watch;

/// How a replica participates in elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voting {
    /// The replica votes and campaigns normally, because it has lost nothing that matters.
    Normal,
    /// The replica neither votes nor campaigns.
    Abstains,
    /// The replica votes only for a candidate whose log reaches `longest`, the end of the longest log that
    /// the voters have reported. It campaigns only if its own log does (`is_own`). `majority_lost_entries`
    /// says that a majority is recovering, so that even that log may lack committed entries.
    ForLongest { longest: Option<LogId>, is_own: bool, majority_lost_entries: bool },
}

impl Voting {
    fn may_campaign(&self) -> bool {
        matches!(self, Self::Normal | Self::ForLongest { is_own: true, .. })
    }
}

/// A replica's power-loss recovery state.
#[derive(Debug)]
pub struct Recovery {
    voting: watch::Sender<Voting>,
    /// The last term in which a voter reported, with its vote, that a majority may have lost entries.
    loss_term: AtomicU64,
    /// How many times this replica has become leader after a majority may have lost entries.
    losses: AtomicU64,
}

impl Recovery {
    pub(crate) fn new(may_have_lost_entries: bool) -> Self {
        let voting = if may_have_lost_entries { Voting::Abstains } else { Voting::Normal };
        mutant!(VoteAfterPowerLoss => let voting = Voting::Normal);
        Self { voting: watch::Sender::new(voting), loss_term: AtomicU64::new(0), losses: AtomicU64::new(0) }
    }

    pub(crate) fn set_voting(&self, voting: Voting) {
        self.voting.send_replace(voting);
    }

    /// Returns whether the replica is recovering from a power loss.
    pub fn is_in_progress(&self) -> bool {
        *self.voting.borrow() != Voting::Normal
    }

    /// Returns whether the replica may vote for a log that ends at `last`.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        match *self.voting.borrow() {
            Voting::Normal => true,
            Voting::Abstains => false,
            Voting::ForLongest { longest, .. } => last >= longest,
        }
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.voting.borrow().may_campaign()
    }

    pub(crate) async fn await_may_campaign(&self) {
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = self.voting.subscribe().wait_for(Voting::may_campaign).await;
    }

    /// Returns whether a leader that this replica elects may lack committed entries.
    pub(crate) fn majority_lost_entries(&self) -> bool {
        matches!(*self.voting.borrow(), Voting::ForLongest { majority_lost_entries: true, .. })
    }

    pub(crate) fn record_loss(&self, term: u64) {
        self.loss_term.fetch_max(term, Ordering::AcqRel);
    }

    /// Returns whether this replica's leadership in `term` may lack committed entries.
    pub(crate) fn leads_after_loss(&self, term: u64) -> bool {
        self.loss_term.load(Ordering::Acquire) == term || self.majority_lost_entries()
    }

    pub(crate) fn count_loss(&self) {
        self.losses.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how often this replica has become leader after a majority lost power.
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }
}
