//! Chooses which of some keys go. The keys are a random sample, so nothing has to be kept in order.
//!
//! Redis chooses in this way for `allkeys-lru`. For S3-FIFO, the sample stands for the two queues: a key's place in
//! its queue is the time since it came into it. On recorded traces this evicts as well as real queues do.

use std::collections::VecDeque;

use quorate_state::command::Victim;
use quorate_state::map::Resident;

use super::Excess;
use super::frequency::{Heat, HeatState, Usage};
use quorate_common::limits::{EVICTED_PER_ENTRY_MAX, EVICTION_FORGOTTEN_AFTER, NEW_KEYS_PARTS};
use quorate_common::namespace::Eviction;

/// A key that may go.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    resident: Resident,
    usage: Usage,
}

/// The moment of a choice.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment<'a> {
    pub(super) heat: &'a Heat,
    /// The group's version.
    pub(super) version: u64,
    /// The number of keys in the group.
    pub(super) keys: u64,
    /// Whether locks stay, because all of them together take little room.
    pub(super) spares_locks: bool,
}

impl Candidate {
    /// Returns the key with what is known of its use, or `None` if an entry that evicts it is on its way.
    pub(super) fn of(resident: Resident, now: Moment<'_>) -> Option<Self> {
        let Victim { position, version } = resident.victim;
        let written_for = now.version.saturating_sub(version);
        let with = |state| Usage { state, reads: 0, queued_for: written_for, unused_for: written_for };
        let usage = match now.heat.usage(position, now.version) {
            None => with(HeatState::New),
            Some(Usage { state: HeatState::Gone, queued_for, .. }) if queued_for <= written_for => {
                if queued_for <= EVICTION_FORGOTTEN_AFTER {
                    return None;
                }
                with(HeatState::New)
            }
            // It came back. If that was soon, it should not have gone.
            Some(Usage { state: HeatState::Gone, queued_for, .. }) => {
                with(if queued_for - written_for <= now.keys { HeatState::Kept } else { HeatState::New })
            }
            Some(known) => Usage {
                queued_for: known.queued_for.min(written_for),
                unused_for: known.unused_for.min(written_for),
                ..known
            },
        };
        Some(Self { resident, usage })
    }

    /// Returns a key whose eviction was lost.
    pub(super) fn again(resident: Resident, now: Moment<'_>) -> Self {
        let written_for = now.version.saturating_sub(resident.victim.version);
        let (queued_for, unused_for) = (written_for, written_for);
        Self { resident, usage: Usage { state: HeatState::New, reads: 0, queued_for, unused_for } }
    }
}

/// Returns those of the candidates that go, all of which `eviction` may take, until `excess` is made up for.
pub(super) fn choose(
    eviction: Eviction,
    mut candidates: Vec<Candidate>,
    now: Moment<'_>,
    excess: &mut Excess,
) -> Vec<Victim> {
    candidates.retain(|one| !(now.spares_locks && one.resident.is_lock));
    match eviction {
        Eviction::None => Vec::new(),
        Eviction::S3Fifo | Eviction::VolatileS3Fifo => s3_fifo(candidates, now, excess),
        Eviction::Lru | Eviction::VolatileLru => {
            in_order(candidates, now, excess, |one| (u64::MAX - one.usage.unused_for, 0))
        }
        Eviction::Lfu | Eviction::VolatileLfu => in_order(candidates, now, excess, |one| {
            // A key that was not read while the whole cache was replaced loses half of its reads.
            let halvings = (one.usage.unused_for / now.keys.max(1)).min(63);
            (u64::from(one.usage.reads) >> halvings, u64::MAX - one.usage.unused_for)
        }),
        Eviction::VolatileTtl => {
            in_order(candidates, now, excess, |one| (one.resident.deadline.unwrap_or(u64::MAX), 0))
        }
    }
}

/// Returns the first candidates in this order, as many as have to go and one entry may evict.
fn in_order(
    mut candidates: Vec<Candidate>,
    now: Moment<'_>,
    excess: &mut Excess,
    order: impl Fn(&Candidate) -> (u64, u64),
) -> Vec<Victim> {
    candidates.sort_by_key(order);
    let gone =
        candidates.into_iter().take(EVICTED_PER_ENTRY_MAX).take_while(|one| excess.take(&one.resident));
    let victims: Vec<Victim> = gone.map(|one| one.resident.victim).collect();
    victims.iter().for_each(|victim| now.heat.put(victim.position, HeatState::Gone, 0, now.version));
    victims
}

fn s3_fifo(mut candidates: Vec<Candidate>, now: Moment<'_>, excess: &mut Excess) -> Vec<Victim> {
    candidates.sort_by_key(|one| u64::MAX - one.usage.queued_for);
    let new_max = candidates.len() / NEW_KEYS_PARTS;
    let (mut new, mut kept): (VecDeque<_>, VecDeque<_>) =
        candidates.into_iter().partition(|one| one.usage.state == HeatState::New);
    let mut victims = Vec::new();
    while !excess.is_gone() && victims.len() < EVICTED_PER_ENTRY_MAX {
        let from_new = new.len() > new_max || kept.is_empty();
        let Some(mut one) = (if from_new { new.pop_front() } else { kept.pop_front() }) else { break };
        let Victim { position, .. } = one.resident.victim;
        let reads = one.usage.reads.min(3);
        let stays = if from_new { reads > 1 } else { reads > 0 };
        if stays {
            one.usage.reads = if from_new { 0 } else { reads - 1 };
            now.heat.put(position, HeatState::Kept, one.usage.reads, now.version);
            kept.push_back(one);
        } else {
            now.heat.put(position, HeatState::Gone, 0, now.version);
            excess.take(&one.resident);
            victims.push(one.resident.victim);
        }
    }
    victims
}
