//! The cases of the mutation test. For each mutant (a deliberately seeded bug), a case names a simulation
//! profile (a choice of faults and workloads), and the number of seeds within which the simulator must
//! detect the bug.
//!
//! The limits are a few times the measured values, because another build derives different schedules from
//! the same seeds.

use quorate_primitives::mutants::Mutant;

use crate::profiles::Profile;

/// One mutant to be caught.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// The mutant.
    pub mutant: Mutant,
    /// The number of seeds within which it must be caught.
    pub seed_limit: u64,
    /// The simulation profile for those seeds.
    pub profile: Profile,
}

const fn case(mutant: Mutant, seed_limit: u64, profile: Profile) -> Case {
    Case { mutant, seed_limit, profile }
}

/// The mutants that the simulated workloads do not aim at. `.ci/suite` runs a scripted test for each.
pub(super) const NOT_SIMULATED: [Mutant; 15] = [
    Mutant::TrustDryRuns,
    Mutant::DeliverOnArrival,
    Mutant::SkipSuspectedNode,
    Mutant::AbortQueried,
    Mutant::AbortUnknown,
    Mutant::SnapshotOmitsQueries,
    Mutant::CommitAfterAbort,
    Mutant::BackupSkipsQuery,
    Mutant::RecoverFromLaggard,
    Mutant::AcceptLostNode,
    Mutant::ConfirmAfterVote,
    Mutant::ConfirmWhileClosed,
    Mutant::ConfirmWithOldVoters,
    Mutant::IgnoreAnnouncedCommit,
    Mutant::PadWithSpaces,
];

/// One case for each of the other mutants.
pub(super) const CASES: [Case; Mutant::ALL.len() - NOT_SIMULATED.len()] = [
    case(Mutant::AckBeforeMajority, 10, Profile::All),
    case(Mutant::FlushedBeforeFsync, 20, Profile::PowerLoss),
    case(Mutant::ForgetVote, 10, Profile::All),
    case(Mutant::SkipReadRound, 60, Profile::Leases),
    case(Mutant::JoinRunningRound, 60, Profile::Transfers),
    case(Mutant::ReadBeforeApplied, 40, Profile::Leases),
    case(Mutant::LongLease, 60, Profile::Elections),
    case(Mutant::VoteAtOnce, 60, Profile::Restarts),
    case(Mutant::ApplyTwice, 10, Profile::Snapshots),
    case(Mutant::SnapshotMissesLast, 10, Profile::Snapshots),
    case(Mutant::SnapshotForgetsDeadlines, 10, Profile::Snapshots),
    case(Mutant::ExpireByOwnClock, 40, Profile::All),
    case(Mutant::RetryProposed, 40, Profile::Leases),
    case(Mutant::RemoveWithoutJoint, 10, Profile::Members),
    case(Mutant::ServeUnownedSlot, 10, Profile::All),
    case(Mutant::BreakPromise, 20, Profile::Refusals),
    case(Mutant::LeaseDuringTransfer, 20, Profile::Transfers),
    case(Mutant::SeePrepared, 20, Profile::Transactions),
    case(Mutant::ForgetDecision, 40, Profile::Transactions),
    case(Mutant::ReadBetweenCommits, 40, Profile::Transactions),
    case(Mutant::ReleaseEarly, 20, Profile::Transactions),
    case(Mutant::CommitTwice, 40, Profile::Transactions),
    case(Mutant::ForgetReads, 40, Profile::Transactions),
    case(Mutant::TxnDeadlock, 20, Profile::Transactions),
    case(Mutant::EvictChanged, 40, Profile::Snapshots),
    case(Mutant::ServeMigratedSlots, 20, Profile::Slots),
    case(Mutant::ForgetChanged, 20, Profile::Slots),
    case(Mutant::MigrationResetsTtl, 40, Profile::Slots),
    case(Mutant::VersionsGoBack, 20, Profile::Slots),
    case(Mutant::ReclaimMigratedSlots, 40, Profile::Slots),
    case(Mutant::DropWatchEvents, 40, Profile::All),
    case(Mutant::KeepFillLease, 20, Profile::Origin),
    case(Mutant::ForgetInvalidation, 20, Profile::Origin),
    case(Mutant::TrustFences, 20, Profile::Origin),
    case(Mutant::SkipDeduplication, 20, Profile::Origin),
    case(Mutant::VoteAfterPowerLoss, 60, Profile::SemiSync),
    case(Mutant::SkipDeferredSync, 20, Profile::Blackout),
    case(Mutant::ReuseVersions, 20, Profile::Blackout),
    case(Mutant::UnboundedAsyncAck, 40, Profile::Async),
    case(Mutant::ReadBeforeAsyncWrites, 10, Profile::Async),
    case(Mutant::TrustLatches, 20, Profile::Transactions),
    case(Mutant::KeepLatches, 20, Profile::Transactions),
    case(Mutant::ReadLockedSources, 20, Profile::Transactions),
    case(Mutant::RetryAppliedTwice, 10, Profile::Retries),
    case(Mutant::SnapshotOmitsResults, 10, Profile::Retries),
    case(Mutant::MigrationDropsResults, 20, Profile::Retries),
    case(Mutant::ReorderPipeline, 20, Profile::Pipelines),
    case(Mutant::FollowerReadBeforeApplied, 20, Profile::FollowerReads),
    case(Mutant::JoinReadIndexRequest, 40, Profile::FollowerReads),
    case(Mutant::ExposePartialValue, 10, Profile::Chunks),
    case(Mutant::ForgetCollectionChanges, 40, Profile::Chunks),
    case(Mutant::SnapshotForgetsFieldDeadlines, 20, Profile::Snapshots),
    case(Mutant::DiscardLateHeartbeats, 20, Profile::Liveness),
    case(Mutant::NeverReroute, 20, Profile::Liveness),
    case(Mutant::KeepSlowLeader, 100, Profile::Liveness),
    case(Mutant::OldEntrySetsClockBack, 40, Profile::Outages),
    case(Mutant::AbortAlone, 60, Profile::Retries),
    case(Mutant::AcceptLatePrepare, 130, Profile::Commits),
    case(Mutant::StarveReaders, 20, Profile::Commits),
    case(Mutant::BackupIgnoresPrepared, 40, Profile::Commits),
    case(Mutant::RecoverIgnoresPrepared, 20, Profile::Commits),
    case(Mutant::ForgetBeforeFinish, 60, Profile::Commits),
    case(Mutant::ReuseTxnId, 40, Profile::Commits),
    case(Mutant::ReservedPosition, 100, Profile::Redis),
    case(Mutant::DeleteAbsentLeavesNoIntent, 100, Profile::Redis),
    case(Mutant::StaggeredCheckpoints, 200, Profile::Redis),
    case(Mutant::PopIgnoresOtherKeys, 100, Profile::Redis),
    case(Mutant::ValidateScriptOnce, 100, Profile::Redis),
    case(Mutant::ForwardTwice, 12, Profile::CoordinatorCrash),
    case(Mutant::AcceptOldNamespace, 40, Profile::Namespaces),
    case(Mutant::RemoveByHeartbeats, 10, Profile::StuckVoter),
    case(Mutant::TrustOwnLease, 40, Profile::MixedTimeouts),
    case(Mutant::ForgetLongerLease, 100, Profile::ChangedTimeouts),
    case(Mutant::UnstoredRefusal, 10, Profile::Idempotency),
    case(Mutant::AcceptExpiredCopy, 10, Profile::Idempotency),
    case(Mutant::IgnoreFailedOperation, 10, Profile::Idempotency),
    case(Mutant::TrustFailedOperation, 40, Profile::Idempotency),
    case(Mutant::UnstoredReservedRefusal, 20, Profile::Locks),
    case(Mutant::ReserveForEachWaiter, 20, Profile::Locks),
    case(Mutant::EvictLocks, 20, Profile::Locks),
    case(Mutant::FlushLocks, 20, Profile::Locks),
    case(Mutant::InvalidateLocks, 20, Profile::Locks),
    case(Mutant::PurgeBeforeEviction, 20, Profile::Origin),
    case(Mutant::PurgeUnderLease, 40, Profile::Origin),
    case(Mutant::ExpireUnownedKeys, 20, Profile::Slots),
    case(Mutant::TrustLateInput, 2, Profile::LateCommands),
    case(Mutant::RiseInOneStep, 20, Profile::Versions),
];

/// Every profile that a case may use.
pub(super) const PROFILES: [Profile; 31] = [
    Profile::All,
    Profile::Leases,
    Profile::Transfers,
    Profile::Elections,
    Profile::Refusals,
    Profile::Restarts,
    Profile::MixedTimeouts,
    Profile::ChangedTimeouts,
    Profile::PowerLoss,
    Profile::Members,
    Profile::Snapshots,
    Profile::Transactions,
    Profile::Commits,
    Profile::Slots,
    Profile::Origin,
    Profile::SemiSync,
    Profile::Blackout,
    Profile::Async,
    Profile::Retries,
    Profile::Idempotency,
    Profile::Pipelines,
    Profile::FollowerReads,
    Profile::Chunks,
    Profile::Liveness,
    Profile::Outages,
    Profile::Redis,
    Profile::CoordinatorCrash,
    Profile::Namespaces,
    Profile::StuckVoter,
    Profile::Locks,
    Profile::Versions,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_has_a_case() {
        let simulated = Mutant::ALL.iter().copied().filter(|mutant| !NOT_SIMULATED.contains(mutant));
        assert!(CASES.iter().map(|case| case.mutant).eq(simulated));
        assert!(CASES.iter().all(|case| PROFILES.contains(&case.profile)));
    }
}
