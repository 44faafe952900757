//! The calls for one lock with their results, and the checks of their safety:
//! - no owner gets the lock while another may rely on it;
//! - a fencing token belongs to one owner, and later owners get greater ones;
//! - no copy of a call acquires the lock if another copy was refused, which HTTP reports as 423.
//!
//! All times are true times in ns, because the clocks of two groups are not comparable.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::LockResult;

use super::TTL_MS;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::world::clock::MS;

pub(super) struct History {
    pub(super) name: String,
    /// For how long an owner may rely on the lock after sending its call. It is zero with wrong clocks.
    reliable_ns: u64,
    calls: Vec<CallRecord>,
    /// When each owner sent its release.
    released_ns: BTreeMap<String, u64>,
    /// The owners that reads and refusals have named. They reveal the copies whose clients had left.
    seen_owners: BTreeSet<String>,
    /// When a response last showed that the lock had an owner.
    pub(super) held_ns: u64,
    /// The number of refusals of the lock while it was free but reserved.
    reserved_refusals: u64,
}

#[derive(Debug)]
struct CallRecord {
    owner: String,
    /// When the first copy was sent.
    sent_ns: u64,
    /// The first result of a copy.
    result: Option<CallResult>,
}

#[derive(Debug, Clone, Copy)]
struct CallResult {
    /// The fencing token, or `None` for a refusal.
    fence: Option<u64>,
    received_ns: u64,
}

/// A call that has got the lock.
#[derive(Debug)]
struct Grant<'a> {
    owner: &'a str,
    fence: u64,
    sent_ns: u64,
    received_ns: u64,
}

impl History {
    pub(super) fn new(name: String, plan: &Plan) -> Self {
        let tolerances = plan.expiry_tolerances();
        let early_ms = tolerances.early_ms.unwrap_or(TTL_MS) + TTL_MS / tolerances.drift_divisor;
        Self {
            name,
            reliable_ns: TTL_MS.saturating_sub(early_ms) * MS,
            calls: Vec::new(),
            released_ns: BTreeMap::new(),
            seen_owners: BTreeSet::new(),
            held_ns: 0,
            reserved_refusals: 0,
        }
    }

    /// Returns the number that the next call gets.
    pub(super) fn next_call(&self) -> usize {
        self.calls.len()
    }

    /// Adds a call, and returns its number.
    pub(super) fn record_call(&mut self, owner: &str, sent_ns: u64) -> usize {
        self.calls.push(CallRecord { owner: owner.to_owned(), sent_ns, result: None });
        self.calls.len() - 1
    }

    pub(super) fn record_release(&mut self, owner: &str, sent_ns: u64) {
        self.released_ns.insert(owner.to_owned(), sent_ns);
    }

    pub(super) fn record_owner(&mut self, owner: &str) {
        self.seen_owners.insert(owner.to_owned());
    }

    /// Adds the result of a copy, and checks that it agrees with those of the call's other copies.
    pub(super) fn record_result(
        &mut self,
        cluster: &Cluster,
        number: usize,
        result: &LockResult,
    ) -> Result<(), Violation> {
        let CallRecord { owner, .. } = &self.calls[number];
        cluster.trace.event(format!("lock {}: call {number} of {owner} gets {result:?}", self.name));

        let mut fence = None;
        match result {
            LockResult::Acquired(lock) => fence = Some(lock.fence),
            LockResult::Busy(lock) => self.record_owner(&lock.owner),
            LockResult::Reserved => self.reserved_refusals += 1,
        }

        // Only the first result is recent. The later ones are replayed.
        let call = &mut self.calls[number];
        if call.result.is_none() && fence.is_some() {
            self.held_ns = cluster.now_ns;
        }

        if call.result.get_or_insert(CallResult { fence, received_ns: cluster.now_ns }).fence != fence {
            let detail =
                format!("lock {}: a copy of call {number} gets {result:?} after {call:?}", self.name);
            return Err(Violation::new("lock-copy", detail));
        }
        Ok(())
    }

    /// Returns whether a call has got the lock, or `None` if none of its copies has a result.
    pub(super) fn is_granted(&self, number: usize) -> Option<bool> {
        self.calls[number].result.map(|result| result.fence.is_some())
    }

    pub(super) fn check(&self) -> Result<(), Violation> {
        let grants = self.grants();
        for first in &grants {
            for second in &grants {
                self.check_pair(first, second)?;
            }
        }

        for owner in &self.seen_owners {
            let mut calls = self.calls.iter().filter(|call| call.owner == *owner);
            if calls.all(|call| call.result.is_some_and(|result| result.fence.is_none())) {
                let detail =
                    format!("lock {}: {owner} has had it, although all its calls were refused", self.name);
                return Err(Violation::new("lock-copy", detail));
            }
        }
        Ok(())
    }

    fn check_pair(&self, first: &Grant<'_>, second: &Grant<'_>) -> Result<(), Violation> {
        let violation =
            |kind, what| Violation::new(kind, format!("lock {}: {what}: {first:?}, {second:?}", self.name));

        if first.fence == second.fence && first.owner != second.owner {
            return Err(violation("lock-token", "two owners have one token"));
        }
        if first.received_ns <= second.sent_ns && first.fence > second.fence {
            return Err(violation("lock-token", "a later call has got a smaller token"));
        }

        let released_ns = self.released_ns.get(first.owner).copied().unwrap_or(u64::MAX);
        if first.fence < second.fence
            && second.received_ns < released_ns.min(first.sent_ns + self.reliable_ns)
        {
            return Err(violation("lock-exclusion", "it was granted before its release or its expiry"));
        }
        Ok(())
    }

    fn grants(&self) -> Vec<Grant<'_>> {
        let mut grants = Vec::new();
        for CallRecord { owner, sent_ns, result } in &self.calls {
            if let Some(CallResult { fence: Some(fence), received_ns }) = *result {
                grants.push(Grant { owner, fence, sent_ns: *sent_ns, received_ns });
            }
        }
        grants
    }

    /// Describes what the workload has covered, for the trace.
    pub(super) fn summary(&self) -> String {
        let Self { name, calls, reserved_refusals, .. } = self;
        let (calls, grants) = (calls.len(), self.grants().len());
        format!("lock {name}: {calls} calls, {grants} grants, {reserved_refusals} refusals while reserved")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::seed::Seed;

    /// Checks two grants, of which the first was sent at 0 ms, got the token 5 at 10 ms, and was released at
    /// 100 ms. Returns the kind of the violation.
    fn check_second(fence: u64, sent_ms: u64, received_ms: u64) -> Option<String> {
        let plan = Plan { faults: Vec::new(), ..Plan::generate(Seed(1), None) };
        let mut history = History::new("job".to_owned(), &plan);
        for (owner, fence, sent_ms, received_ms) in [("a", 5, 0, 10), ("b", fence, sent_ms, received_ms)] {
            let number = history.record_call(owner, sent_ms * MS);
            history.calls[number].result =
                Some(CallResult { fence: Some(fence), received_ns: received_ms * MS });
        }
        history.record_release("a", 100 * MS);
        history.check().err().map(|violation| violation.kind)
    }

    #[test]
    fn second_owner_needs_a_release_and_a_greater_token() {
        assert_eq!(check_second(6, 20, 101), None);
        assert_eq!(check_second(6, 20, 99).as_deref(), Some("lock-exclusion"));
        assert_eq!(check_second(5, 20, 101).as_deref(), Some("lock-token"));
        assert_eq!(check_second(4, 20, 101).as_deref(), Some("lock-token"));
    }
}
