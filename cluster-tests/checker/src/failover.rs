//! Checks the failover promise: clients experience a leader change as a pause, and not as a write with an
//! unknown outcome.
//!
//! The promise holds while the client's node reaches a working majority within the request timeout. A
//! history does not show whether that was so. The caller (the simulator or the harness) therefore describes
//! the faults that it injected as [`Impairment`]s in a `Timeline`, which then checks the requests. If the
//! client's node does not fail, an unknown outcome is a violation in two cases:
//!
//! - The outcome is reported in the first half of the timeout. The node had time left to retry, even if
//!   there was no majority at that moment. The second half is exempt because a leader refuses some writes
//!   shortly before their deadline.
//! - The faults left a working majority, nothing else delayed the request, and the request lasted long
//!   enough for a failover. A majority works if all failures concern one other node or its links, which
//!   leaves a majority in every group of three or more voters. A majority also works if only links failed,
//!   and any two nodes can still communicate directly or through one third node (a relay).
//!
//! In the second case any other error is a violation too, including the error of a read.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::history::Outcome;

/// A node whose disk has failed rejects requests for up to this long before it exits, in ns.
const EXIT_NS: u64 = 500_000_000;

/// The longest round trip at which a cluster with default settings must work as usual, in ns.
pub const ROUND_TRIP_SUPPORTED_NS: u64 = 200_000_000;
/// How long a cluster may take to route around a slow link, and to replace a leader behind it, in ns.
const SLOW_LINK_DETECTION_NS: u64 = 5_000_000_000;

/// How a fault limits the promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// This node is down, paused or isolated, or its clients may lose their connections.
    NodeFailure(u64),
    /// The link from one node to another is cut, or accepts no connections.
    LinkFailure(u64, u64),
    /// The link from one node to another is slower than supported, or narrow: it drops large packets or has
    /// very little bandwidth. Once the cluster has had time to detect that, the link counts as failed.
    SlowLink(u64, u64),
    /// Any request may time out, for example because a disk is slow.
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

/// A read, or a write to a `sync` namespace, in which writes are acknowledged only when they are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientRequest {
    /// Whether it is a write.
    pub is_write: bool,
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
    /// Whether it succeeded, certainly had no effect, or may have had one.
    pub outcome: Outcome,
    /// A description of the request and its error. Empty if it succeeded.
    pub description: String,
}

/// How many writes the check applied to. These numbers show whether a passing check is meaningful.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The writes for which an unknown outcome in the first half of the timeout would be a violation.
    pub writes: u64,
    /// Those of them that were in flight across a leader change.
    pub across_leader_change: u64,
    /// The writes across a leader change for which a timeout would be a violation too.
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
    /// The ids of all nodes.
    pub nodes: BTreeSet<u64>,
    /// The effects of all faults.
    pub impairments: Vec<Impairment>,
    /// When a data group (any group that stores clients' keys) changed its leader, in ns.
    pub leader_changes: Vec<u64>,
    /// How long a write may take after a node has failed, in ns.
    pub failover_ns: u64,
    /// How long the cluster may take to recover after a fault has ended, in ns.
    pub recovery_ns: u64,
}

/// An error that a client should not have received. Each variant has the description of the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FailoverViolation {
    /// The outcome was reported as unknown before half of the request timeout had passed.
    #[error("unknown outcome long before the request timeout: {0}")]
    PrematureUnknown(String),
    /// The request failed although it had a working majority, and enough time to reach it.
    #[error("error although a majority was working: {0}")]
    NeedlessError(String),
}

impl Timeline {
    /// Checks the requests of a run.
    ///
    /// # Errors
    /// The first request whose error violates the promise.
    pub fn check(&self, requests: &[ClientRequest]) -> Result<Coverage, FailoverViolation> {
        let mut coverage = Coverage::default();
        for request in requests.iter().filter(|request| request.is_write || request.outcome != Outcome::Ok) {
            let ClientRequest { outcome, description, call_ns, return_ns, timeout_ns, .. } = request;
            if !self.applies_to(request) {
                continue;
            }
            if *outcome == Outcome::Unknown && *return_ns < call_ns + timeout_ns / 2 {
                return Err(FailoverViolation::PrematureUnknown(description.clone()));
            }
            if *outcome != Outcome::Ok && self.must_finish_by(request, *return_ns) {
                return Err(FailoverViolation::NeedlessError(description.clone()));
            }
            if !request.is_write {
                continue;
            }
            coverage.writes += 1;
            if self.leader_changes.iter().any(|at_ns| (request.call_ns..=request.return_ns).contains(at_ns)) {
                coverage.across_leader_change += 1;
                coverage.without_timeout +=
                    u64::from(self.must_finish_by(request, request.call_ns + request.timeout_ns));
            }
        }
        Ok(coverage)
    }

    fn applies_to(&self, request: &ClientRequest) -> bool {
        let own_failure = Effect::NodeFailure(request.node);
        let has_failed = self
            .during(request.connected_ns, request.return_ns + EXIT_NS)
            .any(|one| one.effect == own_failure);
        !has_failed && !self.affecting(request, request.return_ns).any(|one| one.effect == Effect::Exemption)
    }

    /// Returns whether the request had a working majority, and enough time to reach it, before `end_ns`.
    fn must_finish_by(&self, request: &ClientRequest, end_ns: u64) -> bool {
        let mut failed = BTreeSet::new();
        let mut cut = BTreeSet::new();
        let mut last_failure_ns = request.call_ns;
        for impairment in self.affecting(request, end_ns) {
            let mut from_ns = impairment.from_ns;
            match impairment.effect {
                Effect::NodeFailure(node) => failed.insert(node),
                Effect::LinkFailure(from, to) => cut.insert([from, to]),
                Effect::SlowLink(from, to) => {
                    from_ns += SLOW_LINK_DETECTION_NS;
                    cut.insert([from, to])
                }
                Effect::Delay | Effect::Exemption => return false,
            };
            last_failure_ns = last_failure_ns.max(from_ns);
        }
        !request.may_wait
            && end_ns.saturating_sub(last_failure_ns) >= self.failover_ns
            && self.reaches_majority(request.node, &failed, &cut)
    }

    /// Returns whether a node is sure to reach a majority of every group, whichever nodes are its voters.
    fn reaches_majority(&self, node: u64, failed: &BTreeSet<u64>, cut: &BTreeSet<[u64; 2]>) -> bool {
        let explains_all = |other: u64| {
            failed.iter().all(|&one| one == other) && cut.iter().all(|link| link.contains(&other))
        };
        if self.nodes.iter().chain(failed).any(|&other| other != node && explains_all(other)) {
            return true;
        }
        let is_direct = |one: u64, other: u64| !cut.contains(&[one, other]) && !cut.contains(&[other, one]);
        let has_route =
            |&[from, to]: &[u64; 2]| self.nodes.iter().any(|&via| is_direct(from, via) && is_direct(via, to));
        failed.is_empty() && cut.iter().all(has_route)
    }

    /// The impairments that may have affected the request: those that began by about `end_ns`, unless the
    /// cluster had time to recover from them before the request was called.
    fn affecting(&self, request: &ClientRequest, end_ns: u64) -> impl Iterator<Item = &Impairment> {
        self.during(request.call_ns.saturating_sub(self.recovery_ns), end_ns + EXIT_NS)
    }

    fn during(&self, from_ns: u64, to_ns: u64) -> impl Iterator<Item = &Impairment> {
        self.impairments.iter().filter(move |one| one.from_ns <= to_ns && from_ns <= one.to_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Delay, Exemption, LinkFailure, NodeFailure, SlowLink};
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
            nodes: (1..=3).collect(),
            impairments: effects.iter().map(impairment).collect(),
            leader_changes: vec![21 * SECOND],
            failover_ns: 3 * SECOND,
            recovery_ns: 5 * SECOND,
        }
    }

    /// A write through node 1 that is called at 20 s with a timeout of 6 s, and ends with an unknown
    /// outcome at `seconds`. An end at 21 s is thus early, and one at 26 s is a timeout.
    fn unknown_at(seconds: u64) -> ClientRequest {
        ClientRequest {
            node: 1,
            connected_ns: 19 * SECOND,
            call_ns: 20 * SECOND,
            return_ns: seconds * SECOND,
            timeout_ns: 6 * SECOND,
            may_wait: false,
            is_write: true,
            outcome: Outcome::Unknown,
            description: "INCR".to_owned(),
        }
    }

    fn is_allowed(write: ClientRequest, effects: &[(Effect, u64, u64)]) -> bool {
        timeline(effects).check(&[write]).is_ok()
    }

    #[test]
    fn early_unknown_outcome_is_a_violation_even_without_a_majority() {
        assert!(!is_allowed(unknown_at(21), &[]));
        assert!(!is_allowed(
            unknown_at(21),
            &[(NodeFailure(2), 20, 30), (NodeFailure(3), 20, 30), (Delay, 0, 30)]
        ));
        assert!(!is_allowed(ClientRequest { may_wait: true, ..unknown_at(21) }, &[]));
        assert!(is_allowed(unknown_at(21), &[(Exemption, 10, 17)]));
    }

    #[test]
    fn failure_of_the_clients_node_allows_an_unknown_outcome() {
        assert!(is_allowed(unknown_at(21), &[(NodeFailure(1), 21, 30)]));
        assert!(!is_allowed(unknown_at(21), &[(NodeFailure(1), 10, 18), (NodeFailure(1), 22, 30)]));
        let on_old_connection = ClientRequest { connected_ns: SECOND, ..unknown_at(21) };
        assert!(is_allowed(on_old_connection, &[(NodeFailure(1), 2, 3)]));
    }

    #[test]
    fn timeout_is_a_violation_only_with_a_working_majority() {
        let leader_failure = (NodeFailure(2), 21, 30);
        assert!(!is_allowed(unknown_at(26), &[]));
        assert!(!is_allowed(unknown_at(26), &[leader_failure]));
        assert!(!is_allowed(unknown_at(26), &[leader_failure, (NodeFailure(3), 1, 14)]));

        // Each of these is a second fault. One that ends at 16 s still counts, because recovery takes 5 s.
        for other in
            [(NodeFailure(3), 22, 23), (NodeFailure(3), 1, 16), (NodeFailure(1), 1, 16), (Delay, 22, 23)]
        {
            assert!(is_allowed(unknown_at(26), &[leader_failure, other]), "{other:?}");
        }
        assert!(is_allowed(unknown_at(26), &[(NodeFailure(2), 24, 30)]), "too late for a failover");
        assert!(is_allowed(ClientRequest { may_wait: true, ..unknown_at(26) }, &[leader_failure]));
    }

    #[test]
    fn any_timeout_is_a_violation_while_links_fail_unless_they_separate_the_clients_node_from_a_majority() {
        let failed_read = ClientRequest { is_write: false, outcome: Outcome::Fail, ..unknown_at(26) };
        for (effects, allowed) in [
            (vec![LinkFailure(1, 2)], false),
            (vec![LinkFailure(2, 1), SlowLink(3, 2), NodeFailure(2)], false),
            (vec![LinkFailure(1, 2), SlowLink(1, 3)], true),
            (vec![LinkFailure(1, 2), NodeFailure(3)], true),
        ] {
            let effects: Vec<_> = effects.into_iter().map(|effect| (effect, 15, 30)).collect();
            assert_eq!(is_allowed(unknown_at(26), &effects), allowed, "{effects:?}");
            assert_eq!(is_allowed(failed_read.clone(), &effects), allowed, "{effects:?}");
        }
        assert!(is_allowed(unknown_at(26), &[(SlowLink(1, 2), 20, 30)]), "not detected yet");
        let mut ring =
            timeline(&[[1, 3], [1, 4], [2, 4], [2, 5], [3, 5]].map(|[a, b]| (LinkFailure(a, b), 15, 30)));
        ring.nodes = (1..=5).collect();
        assert!(ring.check(&[failed_read]).is_err());
    }

    #[test]
    fn coverage_counts_writes_across_leader_changes() {
        let across = ClientRequest { outcome: Outcome::Ok, ..unknown_at(22) };

        // The promise does not cover the first write, whose node fails. The second ends before the leader
        // change, and the third has too short a timeout for a failover.
        let writes = [
            ClientRequest { node: 2, ..across.clone() },
            ClientRequest { return_ns: 20 * SECOND, ..across.clone() },
            ClientRequest { timeout_ns: 3 * SECOND, ..across.clone() },
            across,
        ];
        let coverage = timeline(&[(NodeFailure(2), 21, 30)]).check(&writes);
        assert_eq!(coverage, Ok(Coverage { writes: 3, across_leader_change: 2, without_timeout: 1 }));
    }
}
