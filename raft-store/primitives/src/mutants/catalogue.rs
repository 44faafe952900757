//! The mutant catalogue: the number, name and description of each seeded bug. A test activates one of them,
//! to show that the test suite detects it.
//!
//! The descriptions use these terms:
//! - A *semi-sync* write is acknowledged before the replicas sync it, and an *async* one before it commits.
//! - A *write intent* is a prepared write that stays invisible until its transaction commits.
//! - A *resolver* is a group that determines a prepared transaction's outcome without its coordinator.
//! - A *latch* makes other writes to a key wait while a transaction runs again after a conflict.
//! - A *fill lease* is the exclusive right to fetch a missing key from its origin.
//! - An *invalidation* deletes keys by tag or prefix.
//! - A *staged* value is sent to a group in chunks, before the write that makes it visible.
//! - A *proposal* is one attempt to execute a batch of commands. *Fencing* it makes its group refuse it.
//! - A *delegated* proposal is one that another node executes and commits for the client's node.
//! - A *checkpoint* is a frozen view of a group, from which a backup reads.

use std::fmt;
use std::str::FromStr;

macro_rules! catalogue {
    ($($number:literal $variant:ident $name:literal $what:literal,)+) => {
        /// One seeded bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Mutant {
            $(#[doc = $what] $variant = $number,)+
        }

        impl Mutant {
            /// All mutants, ordered by number.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the mutant's name, as used on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns a one-line description of the bug.
            pub fn what(self) -> &'static str {
                match self {
                    $(Self::$variant => $what,)+
                }
            }
        }
    };
}

catalogue! {
    1 AckBeforeMajority "ack-before-majority"
        "the leader acknowledges a write when it proposes it, before a majority has it",
    2 FlushedBeforeFsync "flushed-before-fsync"
        "the log reports a batch as durable, but syncs it only with the next one",
    3 ForgetVote "forget-vote"
        "the log loses its votes on restart",
    4 SkipReadRound "skip-read-round"
        "the leader serves linearizable reads without confirming its leadership with a quorum",
    5 JoinRunningRound "join-running-round"
        "a read joins a read-index round that is already in flight",
    6 ReadBeforeApplied "read-before-applied"
        "a read is served before its read index is applied",
    7 LongLease "long-lease"
        "the leader serves lease reads for 1.5 times the lease duration",
    8 VoteAtOnce "vote-at-once"
        "a restarted voter votes and campaigns immediately, although it may have granted a lease",
    9 ApplyTwice "apply-twice"
        "the first entry after a restored snapshot is applied twice",
    10 SnapshotMissesLast "snapshot-misses-last"
        "a snapshot omits the last write before it",
    11 SnapshotForgetsDeadlines "snapshot-forgets-deadlines"
        "a snapshot keeps no expiry times: restored keys never expire",
    12 ExpireByOwnClock "expire-by-own-clock"
        "a replica expires keys by its own wall clock instead of group time",
    13 RetryProposed "retry-proposed"
        "a node sends a write again without recovering the outcome of the first attempt",
    14 RemoveWithoutJoint "remove-without-joint"
        "two voters are removed at once, without a joint configuration",
    15 ServeUnownedSlot "serve-unowned-slot"
        "a group reads and writes slots that it does not own",
    16 BreakPromise "break-promise"
        "a voter that considers its leader dead votes for another node during the lease it granted",
    17 LeaseDuringTransfer "lease-during-transfer"
        "the leader keeps serving lease reads during a leadership transfer",
    18 SeePrepared "see-prepared"
        "the write intents of a cross-group transaction are visible before it commits",
    19 ForgetDecision "forget-decision"
        "a group keeps no commit record, so a resolver takes it for one that never prepared",
    20 ReadBetweenCommits "read-between-commits"
        "a multi-group read does not check whether a transaction committed between the groups' responses",
    21 ReleaseEarly "release-early"
        "a prepared transaction's keys are unlocked before it is resolved",
    22 CommitTwice "commit-twice"
        "a transaction that may have committed is retried",
    23 ForgetReads "forget-reads"
        "a prepared transaction locks only the keys that it writes",
    24 TxnDeadlock "txn-deadlock"
        "transactions wait for each other's locks in any order and are never aborted, so they deadlock",
    25 EvictChanged "evict-changed"
        "a key is evicted although it was written after it was selected",
    26 ServeMigratedSlots "serve-migrated-slots"
        "a group accepts writes to slots that it has migrated away",
    27 ForgetChanged "forget-changed"
        "keys that change during a slot migration are not copied again",
    28 MigrationResetsTtl "migration-resets-ttl"
        "migrated keys restart their full TTL",
    29 VersionsGoBack "versions-go-back"
        "migrated keys get lower versions from the destination group's counter",
    30 ReclaimMigratedSlots "reclaim-migrated-slots"
        "the source group reclaims migrated slots after a timeout, without checking whether the \
         destination took them",
    31 DropWatchEvents "drop-watch-events"
        "watchers miss the changes of half of the keys",
    32 KeepFillLease "keep-fill-lease"
        "a write does not invalidate the key's fill lease",
    33 ForgetInvalidation "forget-invalidation"
        "a group does not record its invalidations",
    34 TrustFences "trust-fences"
        "a write with a stale fencing token is applied",
    35 SkipDeduplication "skip-deduplication"
        "a retried request with the same idempotency key is executed again",
    36 VoteAfterPowerLoss "vote-after-power-loss"
        "after a power loss, a voter votes by its log although it may have acknowledged more entries",
    37 SkipDeferredSync "skip-deferred-sync"
        "the log does not sync semi-sync entries when their deadline passes",
    38 ReuseVersions "reuse-versions"
        "versions assigned by lost entries are reused",
    39 UnboundedAsyncAck "unbounded-async-ack"
        "a leader that can no longer commit keeps acknowledging async writes",
    40 ReadBeforeAsyncWrites "read-before-async-writes"
        "a read does not wait for async writes that were acknowledged before it",
    41 TrustLatches "trust-latches"
        "a transaction that has latched its keys commits without validating what it read",
    42 KeepLatches "keep-latches"
        "a latch is never released and never expires",
    43 ReadLockedSources "read-locked-sources"
        "a multi-key command reads its source keys although a transaction has write intents on them",
    44 TrustDryRuns "trust-dry-runs"
        "a script commits without validating the large collections that it read at another node",
    45 DeliverOnArrival "deliver-on-arrival"
        "the messages of transactions are delivered as they arrive, instead of in commit order",
    46 RetryAppliedTwice "retry-applied-twice"
        "a group reports an applied proposal as not applied, so its sender executes it again",
    47 SnapshotOmitsResults "snapshot-omits-results"
        "the stored replies of proposals are missing after a snapshot is loaded",
    48 MigrationDropsResults "migration-drops-results"
        "a group drops the stored replies of proposals when slots migrate away",
    49 ReorderPipeline "reorder-pipeline"
        "the commands of a pipeline are sent to their groups concurrently, so they take effect out of order",
    50 FollowerReadBeforeApplied "follower-read-before-applied"
        "a follower serves a linearizable read before it has applied the read index",
    51 JoinReadIndexRequest "join-read-index-request"
        "a follower's read joins a request for a read index that is already in flight",
    52 ExposePartialValue "expose-partial-value"
        "a staged value counts as complete without the contents of its last chunk",
    53 ForgetCollectionChanges "forget-collection-changes"
        "a slot migration misses the changes to a large collection that it has already copied",
    54 SnapshotForgetsFieldDeadlines "snapshot-forgets-field-deadlines"
        "a snapshot stores hashes without the expiry times of their fields",
    55 DiscardLateHeartbeats "discard-late-heartbeats"
        "a leader ignores a heartbeat response that takes longer than the heartbeat interval",
    56 NeverReroute "never-reroute"
        "a node keeps using a broken direct link although a peer could relay for it",
    57 KeepSlowLeader "keep-slow-leader"
        "a leader keeps its leadership although other voters reach a quorum far faster",
    58 OldEntrySetsClockBack "old-entry-sets-clock-back"
        "a replica sets its estimate of the leader's clock to the timestamp of each entry that it applies",
    59 SkipSuspectedNode "skip-suspected-node"
        "a published message is not sent to a node that has been silent for a moment",
    60 AbortAlone "abort-alone"
        "the coordinator aborts a transaction although all its prepares may have been applied",
    61 AcceptLatePrepare "accept-late-prepare"
        "a group prepares a transaction although it has recorded its abort",
    62 StarveReaders "starve-readers"
        "transactions lock a key one after another, without a gap for the reads that wait for it",
    63 BackupIgnoresPrepared "backup-ignores-prepared"
        "a backup takes a transaction that is only prepared for one that has not committed",
    64 RecoverIgnoresPrepared "recover-ignores-prepared"
        "a delegated proposal is reported as not applied while its transaction is prepared",
    65 ForgetBeforeFinish "forget-before-finish"
        "a commit record is deleted before all participants have finished",
    66 ReuseTxnId "reuse-txn-id"
        "all attempts of a transaction have the same id",
    67 ReservedPosition "reserved-position"
        "a group's position includes the writes of transactions that are only prepared",
    68 DeleteAbsentLeavesNoIntent "delete-absent-leaves-no-intent"
        "a transaction that deletes a missing key keeps its cached absence and its fill lease",
    69 StaggeredCheckpoints "staggered-checkpoints"
        "the groups take their checkpoints for a backup at different points in time",
    70 PopIgnoresOtherKeys "pop-ignores-other-keys"
        "a pop from several keys writes one of them without a condition on the others",
    71 ValidateScriptOnce "validate-script-once"
        "a read-only script validates its reads once, although it may have read a write intent",
    72 AbortQueried "abort-queried"
        "a coordinator aborts a transaction that a resolver has found prepared",
    73 AbortUnknown "abort-unknown"
        "a participant confirms the abort of a transaction that it does not know",
    74 SnapshotOmitsQueries "snapshot-omits-queries"
        "a snapshot forgets that a resolver has found a transaction prepared",
    75 CommitAfterAbort "commit-after-abort"
        "a coordinator commits after a late prepare, although its abort may have been applied",
    76 BackupSkipsQuery "backup-skips-query"
        "a backup includes a prepared transaction that its coordinator can still abort",
    77 ForwardTwice "forward-twice"
        "a node submits a cross-group write again after its coordinator has failed, without fencing it",
    78 RecoverFromLaggard "recover-from-laggard"
        "a group that has lost its quorum is recovered from its least advanced surviving replica",
    79 AcceptLostNode "accept-lost-node"
        "a recovered cluster accepts the connections of a node that was declared lost",
    80 AcceptOldNamespace "accept-old-namespace"
        "a group serves a request that was resolved with an older identity of its namespace",
    81 RemoveByHeartbeats "remove-by-heartbeats"
        "a voter is removed if a majority of the others responds to heartbeats, even with a stuck disk",
    82 ConfirmAfterVote "confirm-after-vote"
        "a replica still confirms its leader after it has voted for a candidate or for itself",
    83 ConfirmWhileClosed "confirm-while-closed"
        "a closed replica still confirms its leader, although its next instance may have voted",
    84 ConfirmWithOldVoters "confirm-with-old-voters"
        "a leader confirms a read with the voters from before a membership change that it has sent",
    85 IgnoreAnnouncedCommit "ignore-announced-commit"
        "a read index does not cover the commit index that the leader has sent to a follower",
    86 TrustOwnLease "trust-own-lease"
        "a leader trusts a lease for its own duration, although a voter has promised a shorter one",
    87 ForgetLongerLease "forget-longer-lease"
        "a voter that restarts with a shorter lease does not wait for the longer one that it has promised",
    88 UnstoredRefusal "unstored-refusal"
        "an idempotent request that is refused because of the data gets no record, so a later copy is applied",
    89 AcceptExpiredCopy "accept-expired-copy"
        "a group applies a copy of an idempotent request although its record may have expired",
    90 UnstoredReservedRefusal "unstored-reserved-refusal"
        "the refusal of a lock that is free but reserved gets no record, so a later copy acquires the lock",
    91 ReserveForEachWaiter "reserve-for-each-waiter"
        "the reservation of a free lock starts again for each waiter, so the delays of paused waiters add up",
    92 PadWithSpaces "pad-with-spaces"
        "a write beyond the end of a value pads it with spaces instead of zeros, and has the same reply",
    93 RiseInOneStep "rise-in-one-step"
        "the cluster version rises before every member has durably stopped accepting older builds",
    94 IgnoreFailedOperation "ignore-failed-operation"
        "a branch with several writes is applied, or prepared, although one of its operations fails",
    95 TrustFailedOperation "trust-failed-operation"
        "the failure of an operation is final, although a comparison in another group may no longer hold",
    96 EvictLocks "evict-locks"
        "a distributed lock is a candidate for eviction, like any other string with NX and a TTL",
    97 FlushLocks "flush-locks"
        "a flush that must spare the distributed locks removes them",
    98 InvalidateLocks "invalidate-locks"
        "a stored invalidation that must spare the distributed locks hides them",
    99 PurgeBeforeEviction "purge-before-eviction"
        "invalidations are purged although the keys that they cover are still stored",
    100 PurgeUnderLease "purge-under-lease"
        "invalidations are purged although an older fill lease may still store a value with their tags",
    101 ExpireUnownedKeys "expire-unowned-keys"
        "a group removes the expired keys of a migrating slot that it does not own, so no watch learns of it",
    102 TrustLateInput "trust-late-input"
        "a write that arrives after a node's return, on an older connection, is proposed without a check",
}

impl Mutant {
    /// Returns the mutant's number, starting at 1.
    pub fn number(self) -> u8 {
        self as u8
    }
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The error for an unknown mutant name or number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no mutant {0:?}")]
pub struct UnknownMutant(String);

impl FromStr for Mutant {
    type Err = UnknownMutant;

    fn from_str(text: &str) -> Result<Self, UnknownMutant> {
        let is_match = |mutant: &&Self| mutant.name() == text || mutant.number().to_string() == text;
        Self::ALL.iter().find(is_match).copied().ok_or_else(|| UnknownMutant(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_is_found_by_name_and_by_number() {
        for &mutant in Mutant::ALL {
            assert_eq!(mutant.name().parse(), Ok(mutant));
            assert_eq!(mutant.number().to_string().parse(), Ok(mutant));
        }
        assert_eq!("0".parse::<Mutant>(), Err(UnknownMutant("0".to_owned())));
        assert!(Mutant::ALL.iter().map(|mutant| mutant.number()).eq(1..=Mutant::ALL.len() as u8));
    }
}
