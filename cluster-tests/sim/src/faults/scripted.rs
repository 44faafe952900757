//! Faults that consist of several precisely timed steps. Independent random faults would rarely produce
//! these sequences by chance.
//!
//! They aim at group 1, the first data group. The plan's `timing_ms` is the heartbeat interval and the
//! shortest and longest election timeout. The longest is also the lease period.

use std::time::Duration;

use quorate_group::limits::RECOVERY_WAIT_MAX;
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::partition::links_of;
use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::world::clock::MS;
use crate::world::net::Link;

/// The minimum and maximum delay of responses, in ns.
const LATE_NS: (u64, u64) = (20 * MS, 120 * MS);
/// How many round trips the delay lasts: those that a leadership transfer needs before it starts, plus a few.
const ROUND_TRIPS: u64 = 8;
/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum downtime of a killed voter, in ns.
const DOWNTIME_NS: u64 = 40 * MS;

/// The leader of the first data group, and the other machines in random order.
struct Roles {
    leader: u64,
    others: Vec<u64>,
}

/// How many lease periods a leader stays isolated. A voter that loses power closes no connections, so the
/// other voter takes longer to reconnect to it.
fn isolation_leases(power_lost: bool) -> u64 {
    if power_lost { 8 } else { 2 }
}

impl Nemesis {
    fn roles(&mut self, cluster: &Cluster) -> Option<Roles> {
        let leader = cluster.leader_of(1)?;
        let mut others: Vec<u64> =
            cluster.machines.keys().copied().filter(|other| *other != leader).collect();
        others.shuffle(&mut self.random);
        Some(Roles { leader, others })
    }

    /// Starts a leadership transfer while all messages to the leader are delayed.
    pub(super) fn transfer_with_late_responses(&mut self, cluster: &mut Cluster) {
        let Some(Roles { leader, others }) = self.roles(cluster) else { return };
        let (Some(&transferee), Some(machine)) = (others.first(), cluster.machines.get(&leader)) else {
            return;
        };
        machine.spawn(move |node| async move {
            // The result is irrelevant.
            let _ = node.membership().transfer_leader(1, transferee, Instant::now() + TRANSFER_TIMEOUT).await;
        });
        let late_ns = self.random.random_range(LATE_NS.0..=LATE_NS.1);
        let links = others.into_iter().map(|other| (other, leader)).collect();
        let late = Link { latency_ns: late_ns, ..cluster.plan.link };
        self.degrade_links(cluster, links, late, ROUND_TRIPS * late_ns);
    }

    /// Starts a leadership transfer, and delays the transferee's messages until about when the other voters
    /// elect a leader. The link between those voters is slow too. That prolongs the time in which their new
    /// leader has not committed an entry, so that the transferee can still win. No other fault starts
    /// meanwhile.
    pub(super) fn transfer_with_late_vote_requests(&mut self, cluster: &mut Cluster) {
        let Some(Roles { leader, others }) = self.roles(cluster) else { return };
        let [transferee, voter, ..] = others[..] else { return };
        let Some(machine) = cluster.machines.get(&leader) else { return };
        machine.spawn(move |node| async move {
            node.transfer_at_once(1, transferee, Instant::now() + TRANSFER_TIMEOUT).await;
        });
        let [.., election_max] = cluster.plan.timing_ms;
        let late_ns = self.random.random_range(election_max..=3 * election_max) * MS;
        let duration_ns = late_ns + election_max * MS;
        let late = Link { latency_ns: late_ns, ..cluster.plan.link };
        self.degrade_links(cluster, vec![(transferee, leader), (transferee, voter)], late, duration_ns);
        let slow = Link { latency_ns: self.random.random_range(LATE_NS.0..=LATE_NS.1), ..cluster.plan.link };
        self.degrade_links(cluster, vec![(leader, voter), (voter, leader)], slow, duration_ns);
        // Let the delayed messages arrive before the next transfer starts, because a transfer needs a
        // recent acknowledgement.
        self.next_ns += duration_ns + late_ns;
    }

    /// Isolates one voter, so that it soon campaigns. The second step (`crash_voter`), which is scheduled
    /// here, reconnects the candidate to another voter and crashes that other voter. Cutting only the
    /// candidate's link to the leader would not isolate it, because the other voter would relay their
    /// messages.
    pub(super) fn cut_one_voter_off(&mut self, cluster: &mut Cluster, power_lost: bool) {
        let Some(Roles { leader, others }) = self.roles(cluster) else { return };
        let [candidate, voter, ..] = others[..] else { return };
        let [_, election_min, election_max] = cluster.plan.timing_ms;
        // If the second step cuts the power, it must come early, while clients still write. Later they are
        // all blocked on the partitioned voter.
        let earliest_ms = if power_lost { 0 } else { election_max };
        let campaign_ns = (earliest_ms + self.random.random_range(0..=election_min)) * MS;
        let links = links_of(&[leader, voter], candidate);
        self.degrade_links(cluster, links, Link { cut: true, ..cluster.plan.link }, campaign_ns);
        self.schedule(cluster, campaign_ns, Undo::CrashVoter { leader, voter, power_lost });
        if !power_lost {
            // Postpone the next fault. It would isolate a second voter, which would end the leader's lease
            // before the crash.
            self.next_ns = cluster.now_ns + campaign_ns + 3 * election_max * MS;
        }
    }

    /// Isolates the leader, and crashes the voter with an immediate restart.
    pub(super) fn crash_voter(&mut self, cluster: &mut Cluster, leader: u64, voter: u64, power_lost: bool) {
        let [.., election_max] = cluster.plan.timing_ms;
        let all: Vec<u64> = cluster.machines.keys().copied().collect();
        // Refused connections make a restarted voter campaign without waiting for openraft's own timers.
        let cut = Link { cut: power_lost, refuses: !power_lost, ..cluster.plan.link };
        self.degrade_links(
            cluster,
            links_of(&all, leader),
            cut,
            isolation_leases(power_lost) * election_max * MS,
        );
        self.crash(cluster, &[voter], power_lost, DOWNTIME_NS);
    }

    /// Kills the leader and all other nodes, or all but one. No other fault starts until they have restarted.
    pub(super) fn kill_majority(&mut self, cluster: &mut Cluster) {
        let Some(Roles { leader, others }) = self.roles(cluster) else { return };
        let survivors = usize::from(self.random.random_bool(0.6));
        let outage_ns = self.random.random_range(2..=4) * cluster.plan.ttl_ms * MS;
        for &number in others.iter().skip(survivors).chain([&leader]) {
            if let Some(machine) = cluster.machines.get_mut(&number) {
                machine.crash(false);
            }
            // A leader that restarts in time resumes its term, and the survivor would then never be elected.
            let delay_max_ns = if number == leader && survivors > 0 { outage_ns } else { DOWNTIME_NS };
            let downtime_ns = outage_ns + self.random.random_range(0..=delay_max_ns);
            self.schedule(cluster, downtime_ns, Undo::Start(number));
        }
        self.next_ns += 2 * outage_ns;
    }

    /// Cuts the power to all nodes but the leader, and isolates it until they have elected another. No other
    /// fault starts meanwhile.
    pub(super) fn outlive_majority(&mut self, cluster: &mut Cluster) {
        let Some(Roles { leader, others }) = self.roles(cluster) else { return };
        let isolation_ns = (RECOVERY_WAIT_MAX + 3 * TRANSFER_TIMEOUT).as_nanos() as u64;
        self.degrade_links(
            cluster,
            links_of(&others, leader),
            Link { cut: true, ..cluster.plan.link },
            isolation_ns,
        );
        self.crash(cluster, &others, true, DOWNTIME_NS);
        self.next_ns += isolation_ns;
    }
}
