//! Takes the random sample of keys from which an eviction policy chooses its victims. The sample contains
//! only keys that may be evicted, and its cost does not depend on how many other keys there are.

use std::cmp::Reverse;

use quorate_config::namespace::EvictionPolicy;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::slot::SLOTS;
use quorate_runtime::random;
use quorate_state::map::{EvictionCandidate, Position, TtlMap};

use super::evictable::{exempts_probable_locks, usage};
use super::policy::{EvictionContext, PolicySample, unused_for};
use super::{Excess, GroupQuotas};
use crate::limits::{
    EVICTED_PER_ENTRY_MAX, EVICTED_SAMPLE_DIVISOR, EVICTION_PROBES_MIN, EVICTION_RUN,
    EVICTION_SAMPLE_ATTEMPTS,
};

/// Returns about `size` keys that their policies may evict, from one namespace or from all, or all such keys
/// if there are few. Keys may repeat.
pub(super) fn evictable(
    map: &TtlMap,
    quotas: &GroupQuotas,
    namespace: Option<NamespaceId>,
    size: usize,
) -> Vec<EvictionCandidate> {
    let all = usage(map, namespace);
    let exempts_probable_locks = exempts_probable_locks(&all);

    let mut policies = Policies::of(quotas);
    let mut is_evictable = |one: &EvictionCandidate| {
        namespace.is_none_or(|namespace| namespace == one.namespace)
            && policies.get(one.namespace).can_evict(one.expiry_time.is_some())
            && !(exempts_probable_locks && one.is_probable_lock)
    };
    let mut found = sample(map, namespace, size);
    found.retain(&mut is_evictable);
    if found.len() >= size || takes_all(all.keys - all.locks, size) {
        return found;
    }

    // Some keys are not evictable. Replace them, because a smaller sample has worse victims.
    if found.len() >= size / 2 {
        // Enlarge the second sample by the proportion of keys that the first one has lost.
        let missing = (size - found.len()) * size / found.len().max(1);
        found.extend(sample(map, namespace, missing).into_iter().filter(is_evictable));
        return found;
    }

    // Most keys are not evictable, so search where the evictable ones are: among the keys with an expiry
    // time, and in the namespaces whose policy may evict any key.
    let expiring = map.view().expiring_candidates(size.max(EVICTION_PROBES_MIN), random::bits64);
    found.extend(expiring.filter(&mut is_evictable).take(size));
    for (&other, own) in &quotas.namespaces {
        if namespace.is_none() && found.len() < size && own.eviction.can_evict(false) {
            found.extend(sample(map, Some(other), size).into_iter().filter(&mut is_evictable));
        }
    }
    found
}

/// Like [`evictable`], but repeats a sample whose keys are far smaller than `mean_bytes`, the mean of all.
///
/// Such a sample has missed the few large values that take most of the memory. Its keys would free little,
/// and may all be hot.
pub(super) fn representative(
    map: &TtlMap,
    quotas: &GroupQuotas,
    namespace: Option<NamespaceId>,
    size: usize,
    mean_bytes: u64,
) -> Vec<EvictionCandidate> {
    let mut found = evictable(map, quotas, namespace, size);
    for _ in 1..EVICTION_SAMPLE_ATTEMPTS {
        if 2 * found.iter().map(|one| one.bytes).sum::<u64>() >= found.len() as u64 * mean_bytes {
            break;
        }
        found = evictable(map, quotas, namespace, size);
    }
    found
}

/// Divides a sample, and the excess to evict from it, among the policies of its keys.
///
/// The ranks of different policies are not comparable, but the times for which keys have been unused are.
/// Each policy therefore evicts as much as LRU would take from its keys, and then chooses its own victims.
pub(super) fn divide_by_policy(
    mut sample: Vec<EvictionCandidate>,
    quotas: &GroupQuotas,
    now: EvictionContext<'_>,
    mut excess: Excess,
) -> Vec<PolicySample> {
    let mut policies = Policies::of(quotas);
    let victims_max = (sample.len() / EVICTED_SAMPLE_DIVISOR).clamp(1, EVICTED_PER_ENTRY_MAX);

    let Some(policy) = sample.first().map(|first| policies.get(first.namespace)) else { return Vec::new() };
    if sample.iter().all(|one| policies.get(one.namespace) == policy) {
        return vec![PolicySample { policy, keys: sample, excess, victims_max }];
    }

    // A key that was sampled twice must not add to its policy's part twice.
    sample.sort_by_cached_key(|one| (Reverse(unused_for(one, now)), one.victim.position));
    sample.dedup_by_key(|one| one.victim);

    let mut parts: Vec<PolicySample> = Vec::new();
    for (index, one) in sample.into_iter().enumerate() {
        let policy = policies.get(one.namespace);
        let at = parts.iter().position(|part| part.policy == policy).unwrap_or_else(|| {
            parts.push(PolicySample { policy, keys: Vec::new(), excess: Excess::default(), victims_max: 0 });
            parts.len() - 1
        });

        let part = &mut parts[at];
        if index < victims_max && !excess.is_zero() {
            excess.subtract(&one);
            part.excess.bytes += one.bytes;
            part.victims_max += 1;
        }
        part.keys.push(one);
    }

    parts.retain(|part| part.victims_max > 0);
    parts
}

/// Looks up eviction policies. It remembers the last one, because most keys of a sample usually share a
/// namespace.
struct Policies<'a> {
    quotas: &'a GroupQuotas,
    last: Option<(NamespaceId, EvictionPolicy)>,
}

impl<'a> Policies<'a> {
    fn of(quotas: &'a GroupQuotas) -> Self {
        Self { quotas, last: None }
    }

    #[inline]
    fn get(&mut self, namespace: NamespaceId) -> EvictionPolicy {
        match self.last {
            Some((last, policy)) if last == namespace => policy,
            _ => self.last.insert((namespace, self.quotas.eviction_of(namespace))).1,
        }
    }
}

/// Returns whether a sample of this size should contain all keys. A random sample of half of them or more
/// would repeat many keys and miss others, which lowers the hit ratio of a small cache.
fn takes_all(keys: u64, sample_size: usize) -> bool {
    keys <= 2 * sample_size as u64
}

/// Returns about this many random entries, or all if there are few. None of them is a distributed lock.
fn sample(map: &TtlMap, namespace: Option<NamespaceId>, sample_size: usize) -> Vec<EvictionCandidate> {
    let all = usage(map, namespace);
    let keys = all.keys - all.locks;
    if keys == 0 {
        return Vec::new();
    }
    if takes_all(keys, sample_size) {
        return map.view().eviction_candidates(Position::default(), namespace).collect();
    }

    let (_, owned) = map.owned();
    if owned.is_empty() {
        // All remaining keys are being migrated to or from another group.
        return Vec::new();
    }

    let mut found = Vec::with_capacity(sample_size + EVICTION_RUN);
    while found.len() < sample_size {
        // Choose a random slot and hash, and take a few adjacent keys from there.
        let bits = random::bits64();
        let from = Position::within((bits >> 32) as u16 % SLOTS, bits as u32);
        if owned.contains(from.slot()) {
            let before = found.len();
            found.extend(map.view().eviction_candidates(from, namespace).take(EVICTION_RUN));
            if found.len() == before {
                // Every key is locked by a transaction.
                break;
            }
        }
    }

    found
}
