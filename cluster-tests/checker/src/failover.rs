//! Checks the failover promise: a leader change causes a pause, and no unknown outcome.
//!
//! The promise holds while the client's node reaches a working majority within the request timeout. A history
//! does not show that, so the caller describes its faults as [`Impairment`]s. If the client's node does not fail,
//! an unknown outcome is a violation in two cases:
//!
//! - It is reported in the first half of the timeout. The node had time left to retry, even if there was no
//!   majority at that moment. The second half is exempt because a leader refuses some writes shortly before
//!   their deadline.
//! - At most one other node failed, nothing else delayed the request, and the request lasted long enough for a
//!   failover. One failure leaves a majority in every group of three or more voters.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// A node whose disk has failed rejects requests for up to this long before it exits, in ns.
const EXIT_NS: u64 = 500_000_000;

/// How a fault limits the promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// This node is down, paused or isolated, or its clients may lose their connections.
    NodeFailure(u64),
    /// Any request may time out, for example because a slow leader is not replaced.
    Delay,
    /// The promise does not apply, for example because a full disk rejects the retry of a write.
    Exemption,
}

/// An effect and the period in which it holds, on the clock of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impairment {
    /// The effect.
    pub effect: Effect,
    /// The start, in ns.
    pub from_ns: u64,
    /// The end, in ns. `u64::MAX` if the effect has not ended.
    pub to_ns: u64,
}

/// A write to a `sync` namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteRequest {
    /// The client's node.
    pub node: u64,
    /// The last time at which the client's connection is known to have worked, in ns.
    pub connected_ns: u64,
    /// When it was called, in ns.
    pub call_ns: u64,
    /// When the response arrived or the client timed out, in ns.
    pub return_ns: u64,
    /// The request timeout, in ns.
    pub timeout_ns: u64,
    /// Whether it may time out without any fault, because it waits for the locks of other transactions.
    pub may_wait: bool,
    /// A description of the request and its error, if its outcome is unknown.
    pub unknown: Option<String>,
}

/// How many writes the check applied to. These numbers show whether a passing check is meaningful.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The writes for which an early unknown outcome would be a violation.
    pub writes: u64,
    /// Those of them that were in flight across a leader change.
    pub across_leader_change: u64,
    /// Those across a leader change for which a timeout would be a violation too.
    pub without_timeout: u64,
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.writes += other.writes;
        self.across_leader_change += other.across_leader_change;
        self.without_timeout += other.without_timeout;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, across_leader_change, without_timeout } = self;
        write!(
            f,
            "{writes} writes under the failover promise, {across_leader_change} across a leader change \
             ({without_timeout} not allowed to time out)"
        )
    }
}

/// The faults and leader changes of a run.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// The effects of all faults.
    pub impairments: Vec<Impairment>,
    /// When a data group changed its leader, in ns.
    pub leader_changes: Vec<u64>,
    /// How long a write may take after a node has failed, in ns.
    pub failover_ns: u64,
    /// How long the cluster may take to recover after a fault has ended, in ns.
    pub recovery_ns: u64,
}

impl Timeline {
    /// Checks the writes of a run.
    ///
    /// # Errors
    /// A description of the first unknown outcome that violates the promise.
    pub fn check(&self, writes: &[WriteRequest]) -> Result<Coverage, String> {
        let mut coverage = Coverage::default();
        for write in writes.iter().filter(|write| self.applies_to(write)) {
            if let Some(unknown) = &write.unknown {
                if write.return_ns < write.call_ns + write.timeout_ns / 2 {
                    return Err(format!("unknown outcome long before the request timeout: {unknown}"));
                }
                if self.must_finish_by(write, write.return_ns) {
                    return Err(format!("unknown outcome although a majority was working: {unknown}"));
                }
            }
            coverage.writes += 1;
            if self.leader_changes.iter().any(|at_ns| (write.call_ns..=write.return_ns).contains(at_ns)) {
                coverage.across_leader_change += 1;
                coverage.without_timeout +=
                    u64::from(self.must_finish_by(write, write.call_ns + write.timeout_ns));
            }
        }
        Ok(coverage)
    }

    fn applies_to(&self, write: &WriteRequest) -> bool {
        let own_failure = Effect::NodeFailure(write.node);
        let has_failed =
            self.during(write.connected_ns, write.return_ns + EXIT_NS).any(|one| one.effect == own_failure);
        !has_failed && !self.affecting(write, write.return_ns).any(|one| one.effect == Effect::Exemption)
    }

    /// Returns whether the write had a working majority, and enough time to reach it, before `end_ns`.
    fn must_finish_by(&self, write: &WriteRequest, end_ns: u64) -> bool {
        let mut failed = BTreeSet::new();
        let mut last_failure_ns = write.call_ns;
        for impairment in self.affecting(write, end_ns) {
            let Effect::NodeFailure(node) = impairment.effect else { return false };
            failed.insert(node);
            last_failure_ns = last_failure_ns.max(impairment.from_ns);
        }
        let has_majority = failed.len() <= 1 && !failed.contains(&write.node);
        has_majority && !write.may_wait && end_ns.saturating_sub(last_failure_ns) >= self.failover_ns
    }

    /// The impairments before `end_ns` from which the cluster may not have recovered when the write began.
    fn affecting(&self, write: &WriteRequest, end_ns: u64) -> impl Iterator<Item = &Impairment> {
        self.during(write.call_ns.saturating_sub(self.recovery_ns), end_ns + EXIT_NS)
    }

    fn during(&self, from_ns: u64, to_ns: u64) -> impl Iterator<Item = &Impairment> {
        self.impairments.iter().filter(move |one| one.from_ns <= to_ns && from_ns <= one.to_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Delay, Exemption, NodeFailure};
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// A timeline of effects with their periods in seconds. The leader changes at 21 s.
    fn timeline(effects: &[(Effect, u64, u64)]) -> Timeline {
        let impairment = |&(effect, from, to): &(Effect, u64, u64)| Impairment {
            effect,
            from_ns: from * SECOND,
            to_ns: to * SECOND,
        };
        Timeline {
            impairments: effects.iter().map(impairment).collect(),
            leader_changes: vec![21 * SECOND],
            failover_ns: 3 * SECOND,
            recovery_ns: 5 * SECOND,
        }
    }

    /// A write through node 1 that is called at 20 s with a timeout of 6 s, and ends with an unknown outcome.
    fn unknown_at(seconds: u64) -> WriteRequest {
        WriteRequest {
            node: 1,
            connected_ns: 19 * SECOND,
            call_ns: 20 * SECOND,
            return_ns: seconds * SECOND,
            timeout_ns: 6 * SECOND,
            may_wait: false,
            unknown: Some("INCR".to_owned()),
        }
    }

    fn is_allowed(write: WriteRequest, effects: &[(Effect, u64, u64)]) -> bool {
        timeline(effects).check(&[write]).is_ok()
    }

    #[test]
    fn early_unknown_outcome_is_a_violation_even_without_a_majority() {
        assert!(!is_allowed(unknown_at(21), &[]));
        assert!(!is_allowed(
            unknown_at(21),
            &[(NodeFailure(2), 20, 30), (NodeFailure(3), 20, 30), (Delay, 0, 30)]
        ));
        assert!(!is_allowed(WriteRequest { may_wait: true, ..unknown_at(21) }, &[]));
        assert!(is_allowed(unknown_at(21), &[(Exemption, 10, 17)]));
    }

    #[test]
    fn failure_of_the_clients_node_allows_an_unknown_outcome() {
        assert!(is_allowed(unknown_at(21), &[(NodeFailure(1), 21, 30)]));
        assert!(!is_allowed(unknown_at(21), &[(NodeFailure(1), 10, 18), (NodeFailure(1), 22, 30)]));
        let on_old_connection = WriteRequest { connected_ns: SECOND, ..unknown_at(21) };
        assert!(is_allowed(on_old_connection, &[(NodeFailure(1), 2, 3)]));
    }

    #[test]
    fn timeout_is_a_violation_only_with_a_working_majority() {
        let leader_failure = (NodeFailure(2), 21, 30);
        assert!(!is_allowed(unknown_at(26), &[]));
        assert!(!is_allowed(unknown_at(26), &[leader_failure]));
        assert!(!is_allowed(unknown_at(26), &[leader_failure, (NodeFailure(3), 1, 14)]));
        for other in
            [(NodeFailure(3), 22, 23), (NodeFailure(3), 1, 16), (NodeFailure(1), 1, 16), (Delay, 22, 23)]
        {
            assert!(is_allowed(unknown_at(26), &[leader_failure, other]), "{other:?}");
        }
        assert!(is_allowed(unknown_at(26), &[(NodeFailure(2), 24, 30)]), "too late for a failover");
        assert!(is_allowed(WriteRequest { may_wait: true, ..unknown_at(26) }, &[leader_failure]));
    }

    #[test]
    fn coverage_counts_writes_across_leader_changes() {
        let across = WriteRequest { unknown: None, ..unknown_at(22) };
        let writes = [
            WriteRequest { node: 2, ..across.clone() },
            WriteRequest { return_ns: 20 * SECOND, ..across.clone() },
            WriteRequest { timeout_ns: 3 * SECOND, ..across.clone() },
            across,
        ];
        let coverage = timeline(&[(NodeFailure(2), 21, 30)]).check(&writes);
        assert_eq!(coverage, Ok(Coverage { writes: 3, across_leader_change: 2, without_timeout: 1 }));
    }
}
