//! What is asked of the simulator: for each mutant a bound, and what its seeds are narrowed to.
//!
//! The bounds are a few times what was measured, since another build draws other schedules from the same seeds.

use quorate_base::mutants::Mutant;

use crate::profiles::Focus;

/// One mutant to be caught.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// Which.
    pub mutant: Mutant,
    /// Seeds it has to be caught within.
    pub bound: u64,
    /// What those seeds are narrowed to.
    pub focus: Focus,
}

const fn case(mutant: Mutant, bound: u64, focus: Focus) -> Case {
    Case { mutant, bound, focus }
}

/// All of them.
pub(super) const CASES: [Case; Mutant::ALL.len()] = [
    case(Mutant::AckBeforeMajority, 10, Focus::All),
    case(Mutant::FlushedBeforeFsync, 20, Focus::All),
    case(Mutant::ForgetVote, 10, Focus::All),
    case(Mutant::SkipReadRound, 20, Focus::Leases),
    case(Mutant::JoinRunningRound, 60, Focus::Handovers),
    case(Mutant::AnswerBeforeApplied, 40, Focus::Leases),
    case(Mutant::LongLease, 60, Focus::Gaps),
    case(Mutant::VoteAtOnce, 60, Focus::Restarts),
    case(Mutant::ApplyTwice, 10, Focus::Snapshots),
    case(Mutant::SnapshotMissesLast, 10, Focus::Snapshots),
    case(Mutant::SnapshotForgetsDeadlines, 10, Focus::Snapshots),
    case(Mutant::ExpireByOwnClock, 40, Focus::All),
    case(Mutant::RetryProposed, 40, Focus::Leases),
    case(Mutant::RemoveWithoutJoint, 10, Focus::Members),
    case(Mutant::ServeUnownedSlot, 10, Focus::All),
    case(Mutant::BreakPromise, 20, Focus::Refusals),
    case(Mutant::LeaseAfterHandOver, 20, Focus::Handovers),
    case(Mutant::SeePrepared, 20, Focus::Transactions),
    case(Mutant::ForgetDecision, 40, Focus::Transactions),
    case(Mutant::ReadBetweenCommits, 40, Focus::Transactions),
    case(Mutant::ReleaseEarly, 20, Focus::Transactions),
    case(Mutant::DecideTwice, 40, Focus::Transactions),
    case(Mutant::ForgetReads, 40, Focus::Transactions),
    case(Mutant::WaitInRing, 20, Focus::Transactions),
    case(Mutant::EvictChanged, 40, Focus::Snapshots),
    case(Mutant::ServeGivenSlots, 20, Focus::Slots),
    case(Mutant::ForgetChanged, 20, Focus::Slots),
    case(Mutant::BeginDeadlinesAnew, 40, Focus::Slots),
    case(Mutant::VersionsGoBack, 20, Focus::Slots),
    case(Mutant::GiveBackUnasked, 40, Focus::Slots),
    case(Mutant::LoseNews, 40, Focus::All),
    case(Mutant::KeepTurns, 20, Focus::Origin),
    case(Mutant::ForgetInvalidation, 20, Focus::Origin),
    case(Mutant::TrustFences, 20, Focus::Origin),
    case(Mutant::ForgetAnswers, 20, Focus::Origin),
    case(Mutant::VoteAfterPowerLoss, 60, Focus::SemiSync),
    case(Mutant::DeferForEver, 20, Focus::Blackout),
    case(Mutant::ReuseVersions, 20, Focus::Blackout),
    case(Mutant::AnswerEarlyForEver, 40, Focus::Async),
    case(Mutant::ReadBeforeEarlyWrites, 10, Focus::Async),
];

/// Every focus a case may have.
pub(super) const FOCUSES: [Focus; 14] = [
    Focus::All,
    Focus::Leases,
    Focus::Handovers,
    Focus::Gaps,
    Focus::Refusals,
    Focus::Restarts,
    Focus::Members,
    Focus::Snapshots,
    Focus::Transactions,
    Focus::Slots,
    Focus::Origin,
    Focus::SemiSync,
    Focus::Blackout,
    Focus::Async,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_has_a_case() {
        assert!(CASES.iter().map(|case| case.mutant).eq(Mutant::ALL.iter().copied()));
        assert!(CASES.iter().all(|case| FOCUSES.contains(&case.focus)));
    }
}
