//! Heals only a majority of the nodes and leaves all other faults in place, or adds more.
//! `checkers/majority_liveness.rs` then checks that this majority makes progress despite them.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::seq::SliceRandom;

use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::world::clock::{MS, SECOND};
use crate::world::net::{Link, NARROW_BYTES_PER_MS};

/// The minimum and maximum one-way latency of a slow link, in ns.
const SLOW_NS: (u64, u64) = (190 * MS, 350 * MS);

impl Nemesis {
    /// Picks a majority of each of these voter sets, and heals its nodes and the links between them. All
    /// other faults remain, and further links are cut, delayed or made narrow (they get very little
    /// bandwidth, or drop large packets). Returns that majority.
    pub(crate) fn heal_only_a_majority(
        &mut self,
        cluster: &mut Cluster,
        voters: &[BTreeSet<u64>],
    ) -> BTreeSet<u64> {
        let mut all: Vec<u64> = cluster.machines.keys().copied().collect();
        all.shuffle(&mut self.random);
        // Usually try to leave a leader out of the majority, because that is the harder case.
        let leader = self.some_leader(cluster).filter(|_| self.random.random_bool(0.7));

        // Start with all nodes, and remove each one unless a voter set would lose its majority.
        let mut majority: BTreeSet<u64> = all.iter().copied().collect();
        for node in leader.into_iter().chain(all.iter().copied()) {
            majority.remove(&node);
            if voters.iter().any(|voters| 2 * voters.intersection(&majority).count() <= voters.len()) {
                majority.insert(node);
            }
        }

        for undo in std::mem::take(&mut self.undo).into_values() {
            match undo {
                Undo::Start(node)
                | Undo::Resume(node)
                | Undo::Reach(node)
                | Undo::NoDrift(node)
                | Undo::FreeSpace(node)
                | Undo::FastSync(node)
                    if majority.contains(&node) =>
                {
                    self.end(undo, cluster)
                }
                _ => self.postponed.push(undo),
            }
        }

        self.degrade_for_good(cluster, &all, &majority);
        cluster.trace.event(format!("only {majority:?} are healed"));
        majority
    }

    /// Sets the lasting conditions of all links. Those within the majority work, but may be as slow as the
    /// product supports. The others get a random fault, or none.
    fn degrade_for_good(&mut self, cluster: &Cluster, all: &[u64], majority: &BTreeSet<u64>) {
        // A leader is replaced for its slowness alone if the majority's links are fast, and all its own are
        // slow but still renew its lease. Independent choices would test that in one simulation of a hundred.
        let has_slow_minority = self.random.random_bool(0.15);

        let mut good = cluster.plan.link;
        let one_way_max_ns = cluster.plan.round_trip_supported_ns() / 2;
        if !has_slow_minority && self.random.random_bool(0.5) {
            good.latency_ns = self.random.random_range(one_way_max_ns / 4..=one_way_max_ns);
            good.jitter_ns = self.random.random_range(0..=one_way_max_ns - good.latency_ns);
        }

        // In half of the other simulations, all links outside the majority get the same fault too.
        // Independent faults rarely cut all incoming links of one node.
        let common = if has_slow_minority {
            Some([Some(Link { latency_ns: SLOW_NS.0, ..good }); 2])
        } else {
            self.random.random_bool(0.5).then(|| self.lasting_fault(good))
        };

        for (position, &one) in all.iter().enumerate() {
            for &other in &all[..position] {
                let (inner, outer) = if majority.contains(&one) { (one, other) } else { (other, one) };
                let links = if majority.contains(&outer) {
                    [Some(good); 2]
                } else {
                    common.unwrap_or_else(|| self.lasting_fault(good))
                };
                for ((from, to), link) in [(inner, outer), (outer, inner)].into_iter().zip(links) {
                    if let Some(link) = link {
                        cluster.network.set_link(from, to, link);
                        cluster.network.drain(from, to, SECOND);
                    }
                    cluster.trace.event(format!("{from} to {to}: {:?}", cluster.network.link(from, to)));
                }
            }
        }
    }

    /// Returns conditions for the two directions of a link: first from the majority's end, if it has one,
    /// then back. `None` keeps the current ones.
    fn lasting_fault(&mut self, good: Link) -> [Option<Link>; 2] {
        let cut = Link { cut: true, ..good };
        let firewall = Link { drops_connects: true, ..good };
        let slow = Link { latency_ns: self.random.random_range(SLOW_NS.0..=SLOW_NS.1), ..good };
        let links = match self.random.random_range(0..13) {
            0 => return [None; 2],
            1 | 2 => [good; 2],
            3 => [cut; 2],
            4 => [cut, good],
            5 => [good, cut],
            6 => [firewall, good],
            7 => [good, firewall],
            8 => [self.with_wrong_mtu(good), good],
            9 => [self.with_wrong_mtu(good); 2],
            10 => [Link { bytes_per_ms: NARROW_BYTES_PER_MS, ..good }; 2],
            _ => [slow; 2],
        };
        links.map(Some)
    }
}
