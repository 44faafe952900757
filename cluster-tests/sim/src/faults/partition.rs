//! Network faults in the simulator: partitions of various shapes, slow links, and narrow links, which have
//! very little bandwidth or drop large packets.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::Nemesis;
use crate::cluster::Cluster;
use crate::plan::Fault;
use crate::world::clock::MS;
use crate::world::net::{Link, NARROW_BYTES_PER_MS};

impl Nemesis {
    /// Injects a network fault for `duration_ns`. A fault that concerns one machine hits `number`, unless
    /// it aims at a leader and there is one.
    pub(super) fn cut(&mut self, fault: Fault, cluster: &mut Cluster, number: u64, duration_ns: u64) {
        let mut all: Vec<u64> = cluster.machines.keys().copied().collect();
        all.shuffle(&mut self.random);
        let usual = cluster.plan.link;
        let cut = Link { cut: true, ..usual };

        let (links, link) = match fault {
            Fault::IsolateLeader => (links_of(&all, self.some_leader(cluster).unwrap_or(number)), cut),
            Fault::RefuseLeader => {
                let refuses = Link { refuses: true, ..usual };
                (links_of(&all, self.some_leader(cluster).unwrap_or(number)), refuses)
            }
            Fault::OneWay => (self.one_way(&all, number), cut),
            Fault::SlowLink => (self.some_of(&all, number), self.slow(usual)),
            Fault::ThinLink => {
                (self.some_of(&all, number), Link { bytes_per_ms: NARROW_BYTES_PER_MS, ..usual })
            }
            Fault::LargePacketLoss => (self.some_of(&all, number), self.with_wrong_mtu(usual)),
            Fault::Ring => {
                (links_except(&all, |a, b| a.abs_diff(b) == 1 || a.abs_diff(b) == all.len() - 1), cut)
            }
            Fault::Bridge => {
                let middle = all.len() / 2;
                (links_except(&all, |a, b| a == middle || b == middle || (a < middle) == (b < middle)), cut)
            }
            _ => {
                let border = self.random.random_range(0..=all.len());
                (links_except(&all, |a, b| (a < border) == (b < border)), cut)
            }
        };

        self.degrade_links(cluster, links, link, duration_ns);
    }

    /// The leader of a random group, if it has one.
    pub(super) fn some_leader(&mut self, cluster: &Cluster) -> Option<u64> {
        let group = self.random.random_range(0..=cluster.plan.groups);
        cluster.leader_of(group)
    }

    fn one_way(&mut self, all: &[u64], number: u64) -> Vec<(u64, u64)> {
        let inbound = self.random.random_bool(0.5);
        let one_direction = |(from, to): &(u64, u64)| if inbound { *to == number } else { *from == number };
        links_of(all, number).into_iter().filter(one_direction).collect()
    }

    /// A random subset of one machine's links.
    fn some_of(&mut self, all: &[u64], number: u64) -> Vec<(u64, u64)> {
        let mut links = links_of(all, number);
        links.retain(|_| self.random.random_bool(0.6));
        links
    }

    /// Returns a link that drops large packets. Most clients write small values, so the limit is often the
    /// smallest that IPv4 allows.
    pub(super) fn with_wrong_mtu(&mut self, usual: Link) -> Link {
        Link { packet_bytes_max: Some(if self.random.random_bool(0.5) { 576 } else { 1400 }), ..usual }
    }

    fn slow(&mut self, usual: Link) -> Link {
        let latency_ns = self.random.random_range(0..=200 * MS);
        let jitter_ns = self.random.random_range(0..=200 * MS);
        let loss_ppm = if self.random.random_bool(0.5) { self.random.random_range(0..=300_000) } else { 0 };
        Link { latency_ns, jitter_ns, loss_ppm, ..usual }
    }
}

/// All links of one machine, in both directions.
pub(super) fn links_of(all: &[u64], number: u64) -> Vec<(u64, u64)> {
    let others = all.iter().filter(|&&other| other != number);
    others.flat_map(|&other| [(number, other), (other, number)]).collect()
}

/// All directed links between machines for whose indices `joined` is false.
fn links_except(all: &[u64], joined: impl Fn(usize, usize) -> bool) -> Vec<(u64, u64)> {
    let indices = 0..all.len();
    let pairs = indices.clone().flat_map(|a| indices.clone().map(move |b| (a, b)));
    pairs.filter(|&(a, b)| a != b && !joined(a, b)).map(|(a, b)| (all[a], all[b])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_shapes_cut_the_right_links() {
        assert_eq!(links_of(&[1, 2, 3], 2), [(2, 1), (1, 2), (2, 3), (3, 2)]);
        let all = [1, 2, 3, 4];
        let halves = links_except(&all, |a, b| (a < 1) == (b < 1));
        assert_eq!(halves, [(1, 2), (1, 3), (1, 4), (2, 1), (3, 1), (4, 1)]);
        let ring = links_except(&all, |a, b| a.abs_diff(b) == 1 || a.abs_diff(b) == 3);
        assert_eq!(ring, [(1, 3), (2, 4), (3, 1), (4, 2)]);
    }
}
