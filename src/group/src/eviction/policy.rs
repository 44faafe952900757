//! Eviction policies: select victims from a random sample of keys, so that no ordered structure is needed.
//! Redis approximates `allkeys-lru` in the same way.
//!
//! S3-FIFO keeps new keys in a small queue, and promotes those that are read again to a main queue. A key
//! that is written again soon after its eviction goes directly to the main queue. Here the sample stands in
//! for the two queues: a key's place in its queue is the time since it entered that queue. On recorded
//! traces this evicts as well as real queues.
//! Times and ages are measured in changes to the group's map, which its *version* counts.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use quorate_config::namespace::EvictionPolicy;
use quorate_primitives::time::GroupTime;
use quorate_state::command::Victim;
use quorate_state::map::EvictionCandidate;

use super::Excess;
use super::frequency::{AccessStats, FrequencyTable, QueueState};
use crate::limits::{EVICTION_LOST_AFTER, SMALL_QUEUE_DIVISOR};

/// The bits of an LFU rank that contain the time of the last use. The read count is above them.
const LFU_TIME_BITS: u32 = 56;

/// The state of the group when the sample was taken.
#[derive(Debug, Clone, Copy)]
pub(super) struct EvictionContext<'a> {
    pub(super) frequency: &'a FrequencyTable,
    /// The group's version, which counts the changes to its map.
    pub(super) version: u64,
    pub(super) keys: u64,
}

/// The sampled keys that have one policy, and how much to evict from them.
#[derive(Debug)]
pub(super) struct PolicySample {
    pub(super) policy: EvictionPolicy,
    /// Keys that the policy may evict. They may repeat.
    pub(super) keys: Vec<EvictionCandidate>,
    pub(super) excess: Excess,
    pub(super) victims_max: usize,
}

/// Selects victims until the sample's excess is covered, or its limit is reached.
pub(super) fn choose(sample: &PolicySample, now: EvictionContext<'_>) -> Vec<Victim> {
    let mut excess = sample.excess;
    let mut queues = Queues::of(sample.policy, &sample.keys, now);
    let mut victims = Vec::new();
    while !excess.is_zero() && victims.len() < sample.victims_max {
        let Some(next) = queues.next_victim(now) else { break };
        now.frequency.put(next.victim.position, QueueState::Evicted, 0, now.version);
        excess.subtract(next);
        victims.push(next.victim);
    }
    victims
}

/// A sampled key with its rank. The greatest candidate is evicted first: the one with the lowest rank, and
/// then with the oldest version.
#[derive(Debug, Clone, Copy)]
struct Candidate<'a> {
    resident: &'a EvictionCandidate,
    rank: u64,
    /// The reads that can save the key in S3-FIFO. It is 0 under the other policies.
    reads: u8,
}

impl Ord for Candidate<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.rank, other.resident.victim.version).cmp(&(self.rank, self.resident.victim.version))
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate<'_> {}

/// The sample in the order of eviction. The queues are heaps, because only a small part of the sample is
/// evicted, and the rest need not be sorted.
#[derive(Debug)]
struct Queues<'a> {
    /// The small queue of S3-FIFO. The other policies leave it empty.
    small: BinaryHeap<Candidate<'a>>,
    main: BinaryHeap<Candidate<'a>>,
    /// The bytes of the keys in `small`.
    small_bytes: u64,
    /// Victims come from the small queue while it has more bytes than this. If it were measured in keys, a
    /// few large unread values could take most of the memory.
    small_bytes_max: u64,
    /// The rank of the key that was last moved to the end of the main queue.
    last_rank: u64,
}

impl<'a> Queues<'a> {
    fn of(policy: EvictionPolicy, sample: &'a [EvictionCandidate], now: EvictionContext<'_>) -> Self {
        let is_s3_fifo = matches!(policy, EvictionPolicy::S3Fifo | EvictionPolicy::VolatileS3Fifo);
        let mut small = Vec::with_capacity(if is_s3_fifo { sample.len() } else { 0 });
        let mut main = Vec::with_capacity(sample.len());
        for resident in sample {
            let Some(stats) = access_stats(resident.victim, now) else { continue };
            // S3-FIFO counts at most three reads.
            let reads = if is_s3_fifo { stats.reads.min(3) } else { 0 };
            let queue = if is_s3_fifo && stats.state == QueueState::New { &mut small } else { &mut main };
            queue.push(Candidate { resident, rank: rank(policy, resident, stats, now), reads });
        }

        if small.is_empty() && main.is_empty() {
            // All sampled keys were already selected, but a deposed leader never logged their eviction.
            // Select them again, or writes would wait for free memory indefinitely.
            for resident in sample {
                let stats = unread(resident.victim, QueueState::New, now);
                main.push(Candidate { resident, rank: rank(policy, resident, stats, now), reads: 0 });
            }
        }

        let bytes_of = |queue: &[Candidate<'_>]| queue.iter().map(|one| one.resident.bytes).sum::<u64>();
        let small_bytes = bytes_of(&small);
        let small_bytes_max = (small_bytes + bytes_of(&main)) / SMALL_QUEUE_DIVISOR;
        Self { small: small.into(), main: main.into(), small_bytes, small_bytes_max, last_rank: now.version }
    }

    /// Removes and returns the next key to evict. The keys before it that were read often enough move to the
    /// end of the main queue.
    fn next_victim(&mut self, now: EvictionContext<'_>) -> Option<&'a EvictionCandidate> {
        loop {
            let from_small = self.small_bytes > self.small_bytes_max || self.main.is_empty();
            let queue = if from_small { &mut self.small } else { &mut self.main };
            let Candidate { resident, reads, .. } = queue.pop()?;

            // The copies of a key that was sampled several times follow each other.
            let mut copies = 1;
            while queue.peek().is_some_and(|next| next.resident.victim == resident.victim) {
                queue.pop();
                copies += 1;
            }
            if from_small {
                self.small_bytes -= copies * resident.bytes;
            }

            // Two reads promote a key from the small queue. In the main queue, each read saves it once.
            let stays = if from_small { reads > 1 } else { reads > 0 };
            if !stays {
                return Some(resident);
            }

            let reads = if from_small { 0 } else { reads - 1 };
            now.frequency.put(resident.victim.position, QueueState::Main, reads, now.version);
            self.last_rank += 1;
            self.main.push(Candidate { resident, rank: self.last_rank, reads });
        }
    }
}

/// Returns the rank of a key under a policy. The lowest is evicted first.
fn rank(
    policy: EvictionPolicy,
    resident: &EvictionCandidate,
    stats: AccessStats,
    now: EvictionContext<'_>,
) -> u64 {
    match policy {
        EvictionPolicy::S3Fifo | EvictionPolicy::VolatileS3Fifo => now.version - stats.queued_for,
        EvictionPolicy::Lru | EvictionPolicy::VolatileLru => now.version - stats.unused_for,
        EvictionPolicy::Lfu | EvictionPolicy::VolatileLfu => {
            // Decay: the read count halves each time the whole cache is replaced without the key being read.
            let halvings = (stats.unused_for / now.keys.max(1)).min(63);
            let reads = u64::from(stats.reads) >> halvings;
            reads << LFU_TIME_BITS | ((1_u64 << LFU_TIME_BITS) - 1).saturating_sub(stats.unused_for)
        }
        EvictionPolicy::VolatileTtl => resident.expiry_time.map_or(u64::MAX, GroupTime::as_ms),
        EvictionPolicy::None => unreachable!("no key is sampled under a policy that does not evict"),
    }
}

/// Returns for how many changes a key has been neither read nor written, or 0 if its eviction is in flight.
pub(super) fn unused_for(resident: &EvictionCandidate, now: EvictionContext<'_>) -> u64 {
    access_stats(resident.victim, now).map_or(0, |stats| stats.unused_for)
}

/// Returns the access statistics of a key, or `None` if its eviction is already in flight. A write counts
/// as a use, so no age in the result exceeds the time since the key was last written.
fn access_stats(victim: Victim, now: EvictionContext<'_>) -> Option<AccessStats> {
    let written_for = now.version.saturating_sub(victim.version);
    match now.frequency.usage(victim.position, now.version) {
        None => Some(unread(victim, QueueState::New, now)),
        Some(AccessStats { state: QueueState::Evicted, queued_for, .. }) if queued_for <= written_for => {
            // The key was selected earlier, but still exists. After too long, that eviction counts as lost.
            (queued_for > EVICTION_LOST_AFTER).then(|| unread(victim, QueueState::New, now))
        }
        // The key was written again after its eviction. If that was soon after, promote it (an S3-FIFO ghost
        // hit).
        Some(AccessStats { state: QueueState::Evicted, queued_for, .. }) => {
            let state = if queued_for - written_for <= now.keys { QueueState::Main } else { QueueState::New };
            Some(unread(victim, state, now))
        }
        Some(known) => Some(AccessStats {
            queued_for: known.queued_for.min(written_for),
            unused_for: known.unused_for.min(written_for),
            ..known
        }),
    }
}

/// Returns the access statistics of a key that was not read since it was written.
fn unread(victim: Victim, state: QueueState, now: EvictionContext<'_>) -> AccessStats {
    let written_for = now.version.saturating_sub(victim.version);
    AccessStats { state, reads: 0, queued_for: written_for, unused_for: written_for }
}
