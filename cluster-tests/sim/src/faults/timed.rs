//! Faults whose parts have to come together at one moment, which a swarm meets too seldom.

use std::time::Duration;

use quorate_common::limits::RECOVERY_WAIT_MAX;
use rand::Rng;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::partition::around;
use super::{Nemesis, Undo};
use crate::clock::MS;
use crate::cluster::Cluster;
use crate::net::Link;

/// How late answers are, ns: shortest, longest.
const LATE_NS: (u64, u64) = (20 * MS, 120 * MS);
/// Answers a hand-over takes before it begins, and some more.
const ANSWERS: u64 = 8;
/// How long an operator waits for a hand-over.
const PATIENCE: Duration = Duration::from_secs(2);
/// Longest a killed voter is away, ns.
const AWAY_NS: u64 = 40 * MS;

/// The leader of the first data group, and the other machines in some order.
struct Led {
    leader: u64,
    others: Vec<u64>,
}

/// For how many leases a leader stays cut off. A voter without power closes no connection, so the other one finds it again
/// later.
fn leases_alone(power_lost: bool) -> u64 {
    if power_lost { 8 } else { 2 }
}

impl Nemesis {
    fn led(&mut self, cluster: &Cluster) -> Option<Led> {
        let leader = cluster.leader_of(1)?;
        let mut others: Vec<u64> =
            cluster.machines.keys().copied().filter(|other| *other != leader).collect();
        others.shuffle(&mut self.random);
        Some(Led { leader, others })
    }

    /// The leader hands over; whatever is sent to it takes long.
    pub(super) fn late_answers(&mut self, cluster: &mut Cluster) {
        let Some(Led { leader, others }) = self.led(cluster) else { return };
        let (Some(&heir), Some(machine)) = (others.first(), cluster.machines.get(&leader)) else { return };
        machine.spawn(move |node| async move {
            // Whether it works is all the same here.
            let _ = node.transfer_leader(1, heir, Instant::now() + PATIENCE).await;
        });
        let late_ns = self.random.random_range(LATE_NS.0..=LATE_NS.1);
        let links = others.into_iter().map(|other| (other, leader)).collect();
        let late = Link { latency_ns: late_ns, ..cluster.plan.link };
        self.relink(cluster, links, late, ANSWERS * late_ns);
    }

    /// One voter does not hear the leader any more, and stands for election before long. The rest comes when it has stood
    /// in vain for a while, because another voter hears the leader.
    pub(super) fn cut_one_voter_off(&mut self, cluster: &mut Cluster, power_lost: bool) {
        let Some(Led { leader, others }) = self.led(cluster) else { return };
        let [candidate, voter, ..] = others[..] else { return };
        let [_, election_min, election_max] = cluster.plan.timing_ms;
        // Power goes soon, while clients still write: after a while they all wait at the voter that is cut off.
        let earliest_ms = if power_lost { 0 } else { 2 * election_max };
        let stands_ns = (earliest_ms + self.random.random_range(0..=election_min)) * MS;
        let links = vec![(leader, candidate), (candidate, leader)];
        let cut = Link { cut: true, ..cluster.plan.link };
        self.relink(cluster, links, cut, stands_ns + leases_alone(power_lost) * election_max * MS);
        self.later(cluster, stands_ns, Undo::Forget { leader, voter, power_lost });
    }

    /// The voter is killed and comes back at once; from now on nobody hears the leader.
    pub(super) fn forget(&mut self, cluster: &mut Cluster, leader: u64, voter: u64, power_lost: bool) {
        let [.., election_max] = cluster.plan.timing_ms;
        let all: Vec<u64> = cluster.machines.keys().copied().collect();
        let cut = Link { cut: true, ..cluster.plan.link };
        self.relink(cluster, around(&all, leader), cut, leases_alone(power_lost) * election_max * MS);
        self.crash(cluster, &[voter], power_lost, AWAY_NS);
    }

    /// All but the leader lose power, and do not hear it until they have elected another. No other fault begins meanwhile.
    pub(super) fn outlive_majority(&mut self, cluster: &mut Cluster) {
        let Some(Led { leader, others }) = self.led(cluster) else { return };
        let away_ns = (RECOVERY_WAIT_MAX + 3 * PATIENCE).as_nanos() as u64;
        self.relink(cluster, around(&others, leader), Link { cut: true, ..cluster.plan.link }, away_ns);
        self.crash(cluster, &others, true, AWAY_NS);
        self.next_ns += away_ns;
    }
}
