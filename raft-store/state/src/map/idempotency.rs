//! The limits that apply to all idempotency records of a group (`docs/design/idempotency.md`). A record
//! stores the result of a request with an idempotency key, so that a retry gets that result instead of
//! being executed again.
//!
//! **Memory.** Records are never evicted, so they have a budget of their own. The records of each user are
//! in a separate internal namespace, and may use only a part of the budget, called the user's *share*. Some
//! of the share is a *reserve* for deletes and for renewals and releases of locks.
//!
//! **Validity.** A request may state the time at which it stops being valid, called its *stated time*. The
//! group remembers the latest stated time among its expired records. If a request has no record and states
//! no later time, it may have been executed before, so it is refused.

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, NamespaceId};
use quorate_primitives::limits::{
    IDEMPOTENCY_OWNER_DIVISOR, IDEMPOTENCY_REMOVAL_MS, IDEMPOTENCY_RESERVE_DIVISOR, IDEMPOTENCY_TTL_MS,
};
use quorate_primitives::time::ClusterTime;

use super::{KeyLocation, Keyspace, TtlMap, Usage};
use crate::rejection::Rejection;

/// The memory that the idempotency records of a group use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IdempotencyUsage {
    /// The size of all records, in bytes.
    pub bytes: u64,
    /// The highest percentage of its share, without the reserve, that any user has filled. From 100 on,
    /// that user's new requests are refused, unless they may use the reserve.
    pub fullest_percent: u64,
}

impl TtlMap {
    /// Returns the usage of the idempotency records, if they may use `budget_bytes` in this group.
    pub fn idempotency_usage(&self, budget_bytes: u64) -> IdempotencyUsage {
        let mut total = IdempotencyUsage::default();
        for (owner, usage) in self.keyspace.idempotency_usages() {
            let allowed_bytes = self.keyspace.idempotency_share(owner, budget_bytes, false);
            total.bytes += usage.bytes;
            total.fullest_percent = total.fullest_percent.max(100 * usage.bytes / allowed_bytes);
        }
        total
    }

    /// Returns the latest stated time among the idempotency records that have expired and been removed, in
    /// ms of cluster time, which is the replicated clock of the group that stores the cluster's metadata. A
    /// slot migration passes it on to the destination group.
    pub fn expired_requests_until_ms(&self) -> ClusterTime {
        self.keyspace.header().expired_requests_until_ms
    }
}

impl Keyspace {
    /// Returns the latest stated time among the expired records. This includes the record under the key
    /// `at` as soon as it has expired, although it is removed only later.
    pub(crate) fn expired_requests_until_ms(&self, at: KeyLocation<'_>) -> ClusterTime {
        let expired = self.find(at).filter(|found| found.record.stamp.is_expired(self.time_ms()));

        // A record begins with its stated time.
        let stated_ms =
            expired.and_then(|found| Some(u64::from_le_bytes(*found.uncompressed().ok()?.first_chunk()?)));
        self.header().expired_requests_until_ms.max(ClusterTime::from_ms(stated_ms.unwrap_or(0)))
    }

    /// Checks that the user with the internal namespace `owner` may store another idempotency record. That
    /// is allowed while the user is below its share, so the last record may exceed the share.
    pub(crate) fn check_idempotency_budget(
        &self,
        owner: NamespaceId,
        budget_bytes: u64,
        uses_reserve: bool,
    ) -> Result<(), Rejection> {
        let own = self.namespace_usage(owner);
        let allowed_bytes = self.idempotency_share(owner, budget_bytes, uses_reserve);
        if own.bytes < allowed_bytes {
            return Ok(());
        }

        let retry_after_ms = self.time_until_below(own, allowed_bytes) + IDEMPOTENCY_REMOVAL_MS;
        Err(Rejection::IdempotencyBudgetFull { used_bytes: own.bytes, allowed_bytes, retry_after_ms })
    }

    /// Returns a time after which the records with this usage certainly take less than `bytes`, in ms. A
    /// refusal reports it as the time after which to retry.
    ///
    /// The usage gives the sum of the remaining TTLs of all bytes, so no search through the expiry index is
    /// needed. Fewer than `n` bytes can have a remaining TTL above that sum divided by `n` (Markov's
    /// inequality).
    fn time_until_below(&self, usage: Usage, bytes: u64) -> u64 {
        let now_total_ms = u128::from(usage.bytes) * u128::from(self.time_ms().as_ms());
        let left_total_ms = usage.expiry_time_sum_ms.saturating_sub(now_total_ms);
        left_total_ms.div_ceil(bytes.into()).min(IDEMPOTENCY_TTL_MS.into()) as u64
    }

    /// Returns the bytes that the records of one user may use, which is at least 1.
    ///
    /// An authenticated user may use half of what the other users have left free. One such user thus never
    /// takes more than half of the budget, and several users always leave something for the next (Choudhury
    /// and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches", 1998). Every user
    /// gets at least 1/`IDEMPOTENCY_OWNER_DIVISOR` of the budget, whatever the others use.
    fn idempotency_share(&self, owner: NamespaceId, budget_bytes: u64, uses_reserve: bool) -> u64 {
        let mut free_bytes = budget_bytes;
        for (other, usage) in self.idempotency_usages() {
            // Clients without credentials can fill the whole budget. So that they cannot shut out the
            // authenticated users, each other user counts here with at most half of the budget.
            if other != owner {
                free_bytes = free_bytes.saturating_sub(usage.bytes.min(budget_bytes / 2));
            }
        }

        // Without authentication, all clients are one user, which may therefore use all of the free memory.
        // Its namespace ID is just `IDEMPOTENCY_RECORDS`, the bit that marks all namespaces of records.
        let share = if owner == IDEMPOTENCY_RECORDS { free_bytes } else { free_bytes / 2 };
        let share = share.max(budget_bytes / IDEMPOTENCY_OWNER_DIVISOR).max(1);
        if uses_reserve { share } else { share - share / IDEMPOTENCY_RESERVE_DIVISOR }
    }

    /// Returns the usage of each user's records, with their internal namespace.
    fn idempotency_usages(&self) -> impl Iterator<Item = (NamespaceId, Usage)> {
        self.slots().usage().iter().filter(|(namespace, _)| namespace & IDEMPOTENCY_RECORDS != 0)
    }
}
