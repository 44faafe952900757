//! Eviction policies: select victims from a random sample of keys, so that no ordered structure is needed.
//!
//! Redis approximates `allkeys-lru` in the same way. For S3-FIFO, the sample stands in for the two queues: a
//! key's position is the time since it entered its queue. On recorded traces this evicts as well as real
//! queues.

use std::collections::VecDeque;

use quorate_config::namespace::EvictionPolicy;
use quorate_state::command::Victim;
use quorate_state::map::EvictionCandidate;

use super::Excess;
use super::frequency::{AccessStats, FrequencyTable, QueueState};
use crate::limits::{EVICTED_PER_ENTRY_MAX, EVICTION_LOST_AFTER, SMALL_QUEUE_DIVISOR};

/// A sampled key that may be evicted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    resident: EvictionCandidate,
    usage: AccessStats,
}

/// The state of the group when victims are selected.
#[derive(Debug, Clone, Copy)]
pub(super) struct EvictionContext<'a> {
    pub(super) frequency: &'a FrequencyTable,
    /// The group's version, which counts the changes to its map.
    pub(super) version: u64,
    pub(super) keys: u64,
}

impl Candidate {
    /// Returns the key with its access statistics, or `None` if its eviction is already in flight.
    pub(super) fn of(resident: EvictionCandidate, now: EvictionContext<'_>) -> Option<Self> {
        let Victim { position, version } = resident.victim;
        let written_for = now.version.saturating_sub(version);
        let with = |state| AccessStats { state, reads: 0, queued_for: written_for, unused_for: written_for };
        let usage = match now.frequency.usage(position, now.version) {
            None => with(QueueState::New),
            Some(AccessStats { state: QueueState::Evicted, queued_for, .. }) if queued_for <= written_for => {
                if queued_for <= EVICTION_LOST_AFTER {
                    return None;
                }
                with(QueueState::New)
            }
            // The key was written again after its eviction. If that was soon after, promote it (an S3-FIFO
            // ghost hit).
            Some(AccessStats { state: QueueState::Evicted, queued_for, .. }) => {
                with(if queued_for - written_for <= now.keys { QueueState::Main } else { QueueState::New })
            }
            Some(known) => AccessStats {
                queued_for: known.queued_for.min(written_for),
                unused_for: known.unused_for.min(written_for),
                ..known
            },
        };
        Some(Self { resident, usage })
    }

    /// Returns a candidate for a key whose earlier eviction was never applied.
    pub(super) fn after_lost_eviction(resident: EvictionCandidate, now: EvictionContext<'_>) -> Self {
        let written_for = now.version.saturating_sub(resident.victim.version);
        let queued_for = written_for;
        let unused_for = written_for;
        Self { resident, usage: AccessStats { state: QueueState::New, reads: 0, queued_for, unused_for } }
    }
}

/// Selects victims by the policy `eviction` until `excess` is covered. All candidates must be evictable under
/// that policy.
pub(super) fn choose(
    eviction: EvictionPolicy,
    candidates: Vec<Candidate>,
    now: EvictionContext<'_>,
    excess: &mut Excess,
) -> Vec<Victim> {
    match eviction {
        EvictionPolicy::None => Vec::new(),
        EvictionPolicy::S3Fifo | EvictionPolicy::VolatileS3Fifo => s3_fifo(candidates, now, excess),
        EvictionPolicy::Lru | EvictionPolicy::VolatileLru => {
            in_order(candidates, now, excess, |one| (u64::MAX - one.usage.unused_for, 0))
        }
        EvictionPolicy::Lfu | EvictionPolicy::VolatileLfu => in_order(candidates, now, excess, |one| {
            // Decay: the read count halves each time the whole cache is replaced without the key being read.
            let halvings = (one.usage.unused_for / now.keys.max(1)).min(63);
            (u64::from(one.usage.reads) >> halvings, u64::MAX - one.usage.unused_for)
        }),
        EvictionPolicy::VolatileTtl => {
            in_order(candidates, now, excess, |one| (one.resident.deadline.unwrap_or(u64::MAX), 0))
        }
    }
}

/// Returns the first candidates in `order` that cover the excess, up to the eviction limit per log entry.
fn in_order(
    mut candidates: Vec<Candidate>,
    now: EvictionContext<'_>,
    excess: &mut Excess,
    order: impl Fn(&Candidate) -> (u64, u64),
) -> Vec<Victim> {
    candidates.sort_by_key(order);
    let gone =
        candidates.into_iter().take(EVICTED_PER_ENTRY_MAX).take_while(|one| excess.subtract(&one.resident));
    let victims: Vec<Victim> = gone.map(|one| one.resident.victim).collect();
    for victim in &victims {
        now.frequency.put(victim.position, QueueState::Evicted, 0, now.version);
    }
    victims
}

fn s3_fifo(mut candidates: Vec<Candidate>, now: EvictionContext<'_>, excess: &mut Excess) -> Vec<Victim> {
    candidates.sort_by_key(|one| u64::MAX - one.usage.queued_for);
    let new_max = candidates.len() / SMALL_QUEUE_DIVISOR;
    let (mut new, mut main): (VecDeque<_>, VecDeque<_>) =
        candidates.into_iter().partition(|one| one.usage.state == QueueState::New);
    let mut victims = Vec::new();
    while !excess.is_zero() && victims.len() < EVICTED_PER_ENTRY_MAX {
        let from_new = new.len() > new_max || main.is_empty();
        let Some(mut one) = (if from_new { new.pop_front() } else { main.pop_front() }) else { break };
        let Victim { position, .. } = one.resident.victim;
        let reads = one.usage.reads.min(3);
        let stays = if from_new { reads > 1 } else { reads > 0 };
        if stays {
            one.usage.reads = if from_new { 0 } else { reads - 1 };
            now.frequency.put(position, QueueState::Main, one.usage.reads, now.version);
            main.push_back(one);
        } else {
            now.frequency.put(position, QueueState::Evicted, 0, now.version);
            excess.subtract(&one.resident);
            victims.push(one.resident.victim);
        }
    }
    victims
}
