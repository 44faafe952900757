//! Adapts a nemesis round (one cluster under random faults) to the check of the failover promise
//! ([`quorate_checker::failover`]), by which a leader change must not cause errors while a majority works.
//!
//! `FailoverLog` records how and when each injected fault limits that promise. After the round, it converts
//! the clients' history to requests, and checks their errors against those periods.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use quorate_checker::failover::{
    ClientRequest, Coverage, Effect, Impairment, ROUND_TRIP_SUPPORTED_NS, Timeline,
};
use quorate_checker::history::{Input, Operation, Outcome};

use super::plan::Kind;
use crate::client::OPERATION_TIMEOUT;
use crate::netns::conditions::{CLIENTS, Links};
use crate::netns::link::{Conditions, Cut};

/// How long a write may take after a node has failed. An election takes at most a second.
const FAILOVER: Duration = Duration::from_millis(2500);
/// How long a node may take to start, reconnect and catch up after a fault.
const RECOVERY: Duration = Duration::from_secs(5);
/// A link with at most this bandwidth, in bytes per second, counts as narrow: the cluster must route around
/// it.
const NARROW_BYTES_PER_S: u64 = 50_000;

/// The effects of a round's faults.
#[derive(Debug)]
pub(super) struct FailoverLog {
    epoch: Instant,
    /// The impairments (an effect on the promise, and its period), each with the number of the fault whose
    /// end also ends it, if any.
    impairments: Vec<(Option<u64>, Impairment)>,
    /// When a fault took down the leader of a data group, in ns since `epoch`.
    leader_changes: Vec<u64>,
    /// The nodes at the time of the last network fault.
    nodes: BTreeSet<u64>,
}

impl FailoverLog {
    /// Creates an empty log. `epoch` is the zero of the history's clock. Without `limits_latency`, any
    /// request may time out, as it may on an overloaded machine.
    pub(super) fn new(epoch: Instant, limits_latency: bool) -> Self {
        let mut log =
            Self { epoch, impairments: Vec::new(), leader_changes: Vec::new(), nodes: BTreeSet::new() };
        if !limits_latency {
            log.add(None, Effect::Delay, 0);
        }
        log
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Records a fault that was injected between `from_ns` and now. `leaders` led data groups before it.
    pub(super) fn begin(&mut self, fault: u64, kind: Kind, nodes: &[u64], from_ns: u64, leaders: &[u64]) {
        // `NodeFailure` counts the node as down. Under `Delay` any request may time out, and under
        // `Exemption` the promise does not apply. Effects that no fault ends last for the rest of the
        // round.
        let failures = nodes.iter().map(|&node| Effect::NodeFailure(node));
        let (until_end_of, effects): (Option<u64>, Vec<Effect>) = match kind {
            Kind::Kill | Kind::Power | Kind::Boot | Kind::Pause | Kind::Rolling => {
                if nodes.iter().any(|node| leaders.contains(node)) {
                    self.leader_changes.push(self.now_ns());
                }
                (Some(fault), failures.collect())
            }
            // These nodes fail repeatedly, or at an unknown time.
            Kind::Starve | Kind::FailingDisk => (Some(fault), failures.chain([Effect::Delay]).collect()),
            Kind::SlowDisk => (Some(fault), vec![Effect::Delay]),
            // A full disk may reject the retry of a write. A wall clock jump matters because a restarted
            // group advances its time by the wall clock, which can expire the results that are stored for
            // retried writes.
            Kind::FullDisk | Kind::Wall => (Some(fault), vec![Effect::Exemption]),
            // A group may be left with fewer than three voters, and an interrupted migration blocks its
            // slots.
            Kind::Voter | Kind::Replace | Kind::Slots => (None, failures.chain([Effect::Delay]).collect()),
            // A transfer to a node that is down blocks writes briefly.
            Kind::Leader => {
                let impairment = Impairment { effect: Effect::Delay, from_ns, to_ns: self.now_ns() };
                return self.impairments.push((None, impairment));
            }
            Kind::Learner | Kind::Snapshot | Kind::Backup => return,
            // Recorded by `degrade_links`.
            Kind::Partition
            | Kind::Reset
            | Kind::Delay
            | Kind::Loss
            | Kind::Reorder
            | Kind::Narrow
            | Kind::Mtu => return,
        };

        for effect in effects {
            self.add(until_end_of, effect, from_ns);
        }
    }

    /// Records a network fault that is about to begin.
    pub(super) fn degrade_links(&mut self, fault: u64, conditions: Conditions, links: &Links, nodes: &[u64]) {
        self.nodes = nodes.iter().copied().collect();
        let now_ns = self.now_ns();
        for effect in network_effects(conditions, links) {
            self.add(Some(fault), effect, now_ns);
        }
    }

    /// Records that a fault has been undone.
    pub(super) fn end(&mut self, fault: u64) {
        let now_ns = self.now_ns();
        for (_, impairment) in self.impairments.iter_mut().filter(|(number, _)| *number == Some(fault)) {
            impairment.to_ns = now_ns;
        }
    }

    /// Checks a history that is sorted by call time. `demoted` are the nodes that have closed their Redis
    /// connections because they were replaced as the Sentinel master.
    pub(super) fn check(&self, history: &[Operation], demoted: &[u64]) -> anyhow::Result<Coverage> {
        let timeline = Timeline {
            nodes: self.nodes.clone(),
            impairments: self.impairments.iter().map(|(_, impairment)| *impairment).collect(),
            leader_changes: self.leader_changes.clone(),
            failover_ns: FAILOVER.as_nanos() as u64,
            recovery_ns: RECOVERY.as_nanos() as u64,
        };

        let mut requests = requests(history);
        requests.retain(|request| !(demoted.contains(&request.node) && self.may_end_by_demotion(request)));
        Ok(timeline.check(&requests)?)
    }

    /// Returns whether the node closed the request's connection, soon after a fault for which a Sentinel
    /// master is replaced. The promise excludes that (`docs/concepts/guarantees.md#failover`).
    fn may_end_by_demotion(&self, request: &ClientRequest) -> bool {
        let since_ns = request.connected_ns.saturating_sub(RECOVERY.as_nanos() as u64);
        let is_recent = |one: &Impairment| one.from_ns <= request.return_ns && since_ns <= one.to_ns;
        let hinders_node = |one: &Impairment| match one.effect {
            Effect::LinkFailure(from, to) | Effect::SlowLink(from, to) => [from, to].contains(&request.node),
            Effect::NodeFailure(_) | Effect::Delay | Effect::Exemption => false,
        };

        request.description.ends_with(&ErrorKind::UnexpectedEof.to_string())
            && self.impairments.iter().any(|(_, one)| is_recent(one) && hinders_node(one))
    }

    fn add(&mut self, until_end_of: Option<u64>, effect: Effect, from_ns: u64) {
        self.impairments.push((until_end_of, Impairment { effect, from_ns, to_ns: u64::MAX }));
    }
}

fn network_effects(conditions: Conditions, links: &Links) -> Vec<Effect> {
    let is_cut = conditions.cut != Cut::Open || conditions.blocked_port.is_some();
    let is_slow = 2 * (conditions.delay + conditions.jitter) > Duration::from_nanos(ROUND_TRIP_SUPPORTED_NS)
        || conditions.packet_bytes_max.is_some()
        || conditions.bytes_per_s.is_some_and(|rate| rate <= NARROW_BYTES_PER_S);

    // Any request may time out on a link that loses or reorders packets, or that is not narrow but has too
    // little bandwidth for the load. `docs/reference/limitations.md` lists these cases.
    let is_lossy = conditions.loss + conditions.reorder > 0.0
        || conditions.bytes_per_s.is_some_and(|rate| rate > NARROW_BYTES_PER_S);

    let mut effects = BTreeSet::from_iter(is_lossy.then_some(Effect::Delay));
    for &(from, to) in links {
        match (from, to) {
            (CLIENTS, node) | (node, CLIENTS) if is_cut || is_slow || is_lossy => {
                effects.insert(Effect::NodeFailure(node))
            }
            _ if is_cut => effects.insert(Effect::LinkFailure(from, to)),
            _ if is_slow => effects.insert(Effect::SlowLink(from, to)),
            _ => continue,
        };
    }
    effects.into_iter().collect()
}

/// The requests of a history. A client notices that an idle connection is broken only on its next request, so
/// a connection is known to have worked only up to its last success.
fn requests(history: &[Operation]) -> Vec<ClientRequest> {
    let mut successes: BTreeMap<(u64, u64), Vec<&Operation>> = BTreeMap::new();
    let mut requests = Vec::new();
    for operation in history {
        let earlier = successes.entry((operation.client, operation.node)).or_default();
        // The operations of a batch have the same call time.
        let last_success = earlier.iter().rfind(|other| other.call_ns < operation.call_ns);

        requests.push(ClientRequest {
            is_write: !matches!(operation.input, Input::Get(_)),
            node: operation.node,
            connected_ns: last_success.map_or(0, |other| other.call_ns),
            call_ns: operation.call_ns,
            return_ns: operation.return_ns,
            timeout_ns: OPERATION_TIMEOUT.as_nanos() as u64,
            may_wait: false,
            outcome: operation.outcome,
            description: match operation.outcome {
                Outcome::Ok => String::new(),
                _ => format!(
                    "{} on {}: {}",
                    quorate_checker::describe(operation),
                    operation.key,
                    operation.error
                ),
            },
        });

        if operation.outcome == Outcome::Ok {
            earlier.push(operation);
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lossy_links_exempt_requests_from_their_timeout() {
        let effects = |conditions, link| network_effects(conditions, &Links::from([link]));
        let delay = |ms| Conditions { delay: Duration::from_millis(ms), ..Conditions::default() };
        assert_eq!(effects(Conditions::cut(Cut::Silent), (2, 1)), [Effect::LinkFailure(2, 1)]);
        assert_eq!(effects(Conditions::cut(Cut::Reset), (CLIENTS, 3)), [Effect::NodeFailure(3)]);

        // A round trip of 200 ms is the longest that is supported.
        assert_eq!(effects(delay(100), (2, 1)), []);
        assert_eq!(effects(delay(101), (2, 1)), [Effect::SlowLink(2, 1)]);
        assert_eq!(effects(Conditions { loss: 0.1, ..delay(0) }, (2, 1)), [Effect::Delay]);

        let rate = |bytes| Conditions { bytes_per_s: Some(bytes), ..delay(0) };
        let wrong_mtu = Conditions { packet_bytes_max: Some(1400), ..delay(0) };
        assert_eq!(effects(wrong_mtu, (2, 1)), [Effect::SlowLink(2, 1)]);

        // A link of up to 50,000 B/s counts as slow. A faster one with a limited rate may delay any
        // request.
        assert_eq!(effects(rate(5_000), (2, 1)), [Effect::SlowLink(2, 1)]);
        assert_eq!(effects(rate(150_000), (2, 1)), [Effect::Delay]);
    }

    #[test]
    fn only_a_master_with_a_recent_fault_may_close_a_connection() {
        const SECOND: u64 = 1_000_000_000;
        const CLOSED: &str = "sent, no reply: unexpected end of file";
        let is_allowed = |effect, to_s, demoted: &[u64], error: &str| {
            let mut log = FailoverLog::new(Instant::now(), true);
            log.impairments.push((None, Impairment { effect, from_ns: 0, to_ns: to_s * SECOND }));
            let write = |call_s, outcome| Operation {
                node: 1,
                call_ns: call_s * SECOND,
                return_ns: call_s * SECOND + 1,
                outcome,
                input: Input::Delete,
                error: error.into(),
                ..Operation::default()
            };
            log.check(&[write(19, Outcome::Ok), write(20, Outcome::Unknown)], demoted).is_ok()
        };

        let own_link = Effect::LinkFailure(2, 1);
        assert!(is_allowed(own_link, 19, &[1], CLOSED));
        assert!(!is_allowed(own_link, 19, &[2], CLOSED), "the node was not demoted");
        assert!(!is_allowed(own_link, 10, &[1], CLOSED), "the fault is long over");
        assert!(!is_allowed(Effect::LinkFailure(2, 3), 19, &[1], CLOSED), "the fault is elsewhere");
        assert!(!is_allowed(Effect::Delay, 19, &[1], CLOSED), "a delay names no node");
        assert!(!is_allowed(own_link, 19, &[1], "UNKNOWN no response"), "the node has replied");
    }

    #[test]
    fn connection_is_known_to_work_up_to_its_last_success() {
        let write = |node, call_ns, outcome| Operation {
            node,
            call_ns,
            outcome,
            input: Input::Delete,
            ..Operation::default()
        };
        let history = [
            write(1, 10, Outcome::Ok),
            write(2, 20, Outcome::Ok),
            write(1, 30, Outcome::Fail),
            write(1, 40, Outcome::Ok),
            write(1, 40, Outcome::Unknown),
        ];
        let connected: Vec<u64> = requests(&history).iter().map(|write| write.connected_ns).collect();
        assert_eq!(connected, [0, 0, 10, 10, 10]);
    }
}
