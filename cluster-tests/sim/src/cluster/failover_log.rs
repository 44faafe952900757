//! Records the requests and faults of a simulation for the check of the failover promise
//! ([`quorate_checker::failover`]), by which a leader change must not cause errors while a majority works.
//! Each fault is recorded as an impairment: a period with an effect that excuses some errors. During a
//! `Delay`, any request may time out, and during an `Exemption`, the promise does not apply at all. A
//! duration of `u64::MAX` lasts until the end of the simulation.
//!
//! The state of processes and links is sampled on every tick, because faults overlap and undo each other.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checker::failover::{ClientRequest, Coverage, Effect, Impairment, Timeline};

use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::{DurabilityMode, Fault, Plan};
use crate::world::clock::{MS, SECOND};

/// A failover may take this many times the longest election timeout: once for the old leader's lease to
/// end, once for an election, and twice for failed elections.
const FAILOVER_ELECTIONS: u64 = 4;
/// The additional time for reconnections and retransmissions in a failover, in ns.
const RECONNECT_NS: u64 = SECOND;
/// How long a leadership transfer may block writes, in ns.
const TRANSFER_NS: u64 = 5 * SECOND;

/// The input of the check.
pub(crate) struct FailoverLog {
    pub(crate) timeline: Timeline,
    pub(crate) requests: Vec<ClientRequest>,
    /// The sampled effects that have not ended, with their indices in the timeline.
    current: BTreeMap<Effect, usize>,
    /// Whether all groups have had a leader at the same time. Until then, any request may time out.
    is_bootstrapped: bool,
}

impl FailoverLog {
    pub(crate) fn new(plan: &Plan) -> Self {
        let [.., election_max] = plan.timing_ms;
        let failover_ns = FAILOVER_ELECTIONS * election_max * MS + RECONNECT_NS;
        let timeline = Timeline { failover_ns, recovery_ns: failover_ns, ..Timeline::default() };
        let mut log =
            Self { timeline, requests: Vec::new(), current: BTreeMap::new(), is_bootstrapped: false };
        match plan.durability {
            // Every write is on disk before it is acknowledged.
            DurabilityMode::None => {}
            DurabilityMode::SemiSync => log.add(Effect::Exemption, 0, u64::MAX),
            // The clients' namespace is `sync`, but its groups may wait for voters that have lost other
            // writes.
            DurabilityMode::Blackout | DurabilityMode::Async => log.add(Effect::Delay, 0, u64::MAX),
        }
        log
    }

    /// Records the effect of a fault that sampling does not detect.
    pub(crate) fn begin_fault(&mut self, fault: Fault, now_ns: u64, duration_ns: u64) {
        match fault {
            Fault::SlowSync => self.add(Effect::Delay, now_ns, duration_ns),
            Fault::Transfer => self.add(Effect::Delay, now_ns, TRANSFER_NS),
            // A group may be left with fewer than three voters, and an interrupted migration blocks its
            // slots.
            Fault::Members | Fault::MoveSlots | Fault::Groups | Fault::LostReplies => {
                self.add(Effect::Delay, now_ns, u64::MAX)
            }
            Fault::FullDisk => self.add(Effect::Exemption, now_ns, duration_ns),
            // A restarted group advances its time by the wall clock, which can expire the results that are
            // stored for retried writes.
            Fault::ClockJump => self.add(Effect::Exemption, now_ns, u64::MAX),
            _ => {}
        }
    }

    /// Returns whether a node or a link is impaired in this tick, or the cluster has not bootstrapped.
    pub(crate) fn is_impaired(&self) -> bool {
        !self.current.is_empty()
    }

    pub(crate) fn check(&self) -> Result<Coverage, Violation> {
        self.timeline.check(&self.requests).map_err(|error| Violation::new("failover", error.to_string()))
    }

    fn add(&mut self, effect: Effect, from_ns: u64, duration_ns: u64) {
        self.timeline.impairments.push(Impairment {
            effect,
            from_ns,
            to_ns: from_ns.saturating_add(duration_ns),
        });
    }

    /// Extends the periods of the sampled effects that continue, and begins a period for each new one.
    fn update(&mut self, effects: &BTreeSet<Effect>, now_ns: u64) {
        self.current.retain(|effect, _| effects.contains(effect));
        for &effect in effects {
            match self.current.get(&effect) {
                Some(&index) => self.timeline.impairments[index].to_ns = now_ns,
                None => {
                    self.current.insert(effect, self.timeline.impairments.len());
                    self.add(effect, now_ns, 0);
                }
            }
        }
    }
}

impl Cluster {
    /// Records which nodes and links are impaired in this tick.
    pub(crate) fn sample_impairments(&mut self) {
        let all: Vec<u64> = self.machines.keys().copied().collect();
        let is_blocked = |from, to| {
            let link = self.network.link(from, to);
            link.cut || link.refuses
        };
        let is_isolated = |node: u64| {
            all.iter().all(|&other| other == node || (is_blocked(node, other) && is_blocked(other, node)))
        };
        let connected: Vec<u64> = all.iter().copied().filter(|&node| !is_isolated(node)).collect();

        let mut effects = BTreeSet::new();
        for (number, machine) in &self.machines {
            let is_serving = machine.is_running() && machine.node().is_some();
            if !is_serving || !connected.contains(number) || self.unreachable.contains(number) {
                effects.insert(Effect::NodeFailure(*number));
            }
        }
        for &from in &connected {
            effects.extend(connected.iter().filter_map(|&to| self.link_effect(from, to)));
        }

        if !self.failover.is_bootstrapped {
            self.failover.is_bootstrapped =
                (0..=self.plan.groups).all(|group| self.leader_of(group).is_some());
        }
        if !self.failover.is_bootstrapped {
            effects.insert(Effect::Delay);
        }

        self.failover.timeline.nodes.extend(all);
        self.failover.update(&effects, self.now_ns);
    }

    /// Returns the effect of the conditions of a link, or `None` if the cluster must work as usual over it.
    pub(crate) fn link_effect(&self, from: u64, to: u64) -> Option<Effect> {
        let link = self.network.link(from, to);
        let usual = self.plan.link;
        if link.cut || link.refuses || link.drops_connects || link.packet_bytes_max.is_some() {
            Some(Effect::LinkFailure(from, to))
        } else if link.loss_ppm > usual.loss_ppm {
            // Any request may time out on a lossy link, as `docs/reference/limitations.md` states.
            Some(Effect::Delay)
        } else {
            let is_slow = 2 * (link.latency_ns + link.jitter_ns) > self.plan.round_trip_supported_ns();
            (is_slow || link.is_narrow()).then_some(Effect::SlowLink(from, to))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::seed::Seed;

    #[test]
    fn consecutive_samples_form_one_impairment() {
        let mut log = FailoverLog::new(&Plan::generate(Seed(1), None));
        let effect = Effect::NodeFailure(2);
        for (now_ns, effects) in [(1, vec![effect]), (2, vec![effect]), (3, vec![]), (4, vec![effect])] {
            log.update(&effects.into_iter().collect(), now_ns);
        }
        let expected =
            [Impairment { effect, from_ns: 1, to_ns: 2 }, Impairment { effect, from_ns: 4, to_ns: 4 }];
        assert_eq!(log.timeline.impairments, expected);
    }
}
