//! Samples the keys that may be evicted, at a cost that does not depend on how many others there are.

use quorate_primitives::key::NamespaceId;
use quorate_primitives::slot::SLOTS;
use quorate_runtime::random;
use quorate_state::map::{EvictionCandidate, Position, TtlMap, Usage};

use super::GroupQuotas;
use crate::limits::{EVICTION_PROBES_MIN, EVICTION_RUN, LOCK_EXEMPTION_DIVISOR};

/// Returns up to about `size` distinct keys that their policies may evict, from one namespace or from all.
pub(super) fn evictable(
    map: &TtlMap,
    quotas: &GroupQuotas,
    namespace: Option<NamespaceId>,
    size: usize,
) -> Vec<EvictionCandidate> {
    let all = usage(map, namespace);
    let exempts_locks = all.lock_bytes <= all.bytes / LOCK_EXEMPTION_DIVISOR;
    let is_evictable = |one: &EvictionCandidate| {
        namespace.is_none_or(|namespace| namespace == one.namespace)
            && quotas.eviction_of(one.namespace).can_evict(one.deadline.is_some())
            && !(exempts_locks && one.is_lock)
    };
    let mut found = sample(map, namespace, size);
    found.retain(is_evictable);
    // Most keys are not evictable, so search where the others are: among those with a deadline, and in the
    // namespaces that evict any key.
    if found.len() < size / 2 && all.keys as usize > size {
        let expiring = map.view().expiring_candidates(size.max(EVICTION_PROBES_MIN), random::bits64);
        found.extend(expiring.filter(is_evictable).take(size));
        for (&other, own) in &quotas.namespaces {
            if namespace.is_none() && found.len() < size && own.eviction.can_evict(false) {
                found.extend(sample(map, Some(other), size).into_iter().filter(is_evictable));
            }
        }
    }
    let entry = |one: &EvictionCandidate| (one.victim.version, one.victim.position);
    found.sort_unstable_by_key(entry);
    found.dedup_by_key(|one| entry(one));
    found
}

fn usage(map: &TtlMap, namespace: Option<NamespaceId>) -> Usage {
    let keyspace = map.keyspace();
    namespace.map_or_else(|| keyspace.client_usage(), |namespace| keyspace.namespace_usage(namespace))
}

/// Returns about this many random entries, or all if there are fewer.
fn sample(map: &TtlMap, namespace: Option<NamespaceId>, sample_size: usize) -> Vec<EvictionCandidate> {
    let keys = usage(map, namespace).keys as usize;
    if keys == 0 {
        return Vec::new();
    }
    if keys <= sample_size {
        return map.view().eviction_candidates(Position::default(), namespace).collect();
    }
    let (_, owned) = map.owned();
    if owned.is_empty() {
        // All remaining keys are being migrated to or from another group.
        return Vec::new();
    }
    let mut found = Vec::with_capacity(sample_size + EVICTION_RUN);
    while found.len() < sample_size {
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
