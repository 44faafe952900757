//! The conditions of one direction of a simulated network link.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::world::clock::MS;

/// The default bandwidth: about 1 Gbit/s, as within a data centre.
const BYTES_PER_MS: u64 = 125_000;
/// The bandwidth of a narrow link: 5 kB/s.
pub(crate) const NARROW_BYTES_PER_MS: u64 = 5;
/// The maximum retransmission delay: Linux's minimum retransmission timeout.
const RETRANSMIT_NS: u64 = 200 * MS;

/// The conditions for all traffic from one machine to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// Nothing gets through.
    pub cut: bool,
    /// A middlebox refuses new connections and resets existing ones, as if the peer were not listening.
    pub refuses: bool,
    /// A firewall drops the connections that the sender opens, but not those that it accepts.
    pub drops_connects: bool,
    /// The size above which packets are dropped, as with a wrong MTU. TCP retransmits a larger segment in
    /// vain, so it blocks its direction of the connection until the link heals.
    pub packet_bytes_max: Option<usize>,
    /// The minimum latency, in ns.
    pub latency_ns: u64,
    /// The maximum additional latency, in ns.
    pub jitter_ns: u64,
    /// The bandwidth, in bytes per millisecond.
    pub bytes_per_ms: u64,
    /// How many segments per million are lost and retransmitted.
    pub loss_ppm: u32,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            cut: false,
            refuses: false,
            drops_connects: false,
            packet_bytes_max: None,
            latency_ns: MS / 4,
            jitter_ns: MS / 4,
            bytes_per_ms: BYTES_PER_MS,
            loss_ppm: 0,
        }
    }
}

impl Link {
    /// Returns whether the link passes small messages, such as the nodes' probes, but not data. A cluster
    /// notices that only when it sends data.
    pub(crate) fn is_narrow(&self) -> bool {
        self.packet_bytes_max.is_some() || self.bytes_per_ms <= NARROW_BYTES_PER_MS
    }

    /// Samples a segment's delay after its last byte was sent.
    pub(super) fn delay_ns(&self, random: &mut StdRng) -> u64 {
        let jitter = random.random_range(0..=self.jitter_ns);
        let lost = random.random_ratio(self.loss_ppm.min(1_000_000), 1_000_000);
        self.latency_ns + jitter + if lost { retransmit_ns(random) } else { 0 }
    }

    /// The transmission time of this many bytes.
    pub(super) fn busy_ns(&self, bytes: usize) -> u64 {
        bytes as u64 * MS / self.bytes_per_ms.max(1)
    }
}

/// Samples the delay until TCP retransmits, after a loss or after a link recovers.
pub(super) fn retransmit_ns(random: &mut StdRng) -> u64 {
    random.random_range(MS..=RETRANSMIT_NS)
}

/// Every link, by sender and receiver.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The links whose conditions were set individually.
    all: BTreeMap<(u64, u64), Link>,
    /// The conditions of all other links.
    usual: Link,
    /// The latency that a link has on top of its conditions, in ns.
    pub(super) distances_ns: BTreeMap<(u64, u64), u64>,
}

impl Links {
    pub(super) fn get(&self, from: u64, to: u64) -> Link {
        let link = self.all.get(&(from, to)).copied().unwrap_or(self.usual);
        Link { latency_ns: link.latency_ns + self.distances_ns.get(&(from, to)).unwrap_or(&0), ..link }
    }

    pub(super) fn set(&mut self, from: u64, to: u64, link: Link) {
        self.all.insert((from, to), link);
    }

    /// Resets all links to `usual`, which becomes the default.
    pub(super) fn reset(&mut self, usual: Link) {
        self.all.clear();
        self.usual = usual;
    }

    /// Whether connections between two machines are refused.
    pub(super) fn refuses(&self, a: u64, b: u64) -> bool {
        self.get(a, b).refuses || self.get(b, a).refuses
    }

    /// Whether packets get through both ways.
    pub(super) fn both_ways(&self, a: u64, b: u64) -> bool {
        !self.get(a, b).cut && !self.get(b, a).cut
    }
}
