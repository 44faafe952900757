//! Counts the keys that a group's policies may evict, from the usage of its namespaces.

use quorate_primitives::key::NamespaceId;
use quorate_state::map::{TtlMap, Usage};

use super::{Evictor, GroupQuotas};
use crate::limits::{EVICTABLE_PERCENT_MIN, FULL_QUOTA_PERCENT, LOCK_EXEMPTION_DIVISOR};

/// The keys that may be evicted.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Evictable {
    /// Their number, which includes the exempt probable locks, but no distributed locks.
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// A full quota, of whose usage only a small part may be evicted. New keys there are soon evicted or refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FullQuota {
    /// The namespace whose quota is full, or `None` for the group's share of memory.
    pub namespace: Option<NamespaceId>,
    /// The part of the usage that may be evicted, in percent.
    pub evictable_percent: u64,
}

/// Returns whether the probable locks (strings that were set with `NX` and a TTL) among these keys are exempt
/// from eviction. They are, unless they use too much of the memory. Distributed locks are always exempt.
pub(super) fn exempts_probable_locks(usage: &Usage) -> bool {
    usage.probable_lock_bytes <= usage.bytes / LOCK_EXEMPTION_DIVISOR
}

/// Returns the usage of one namespace, or of all.
pub(super) fn usage(map: &TtlMap, namespace: Option<NamespaceId>) -> Usage {
    let keyspace = map.keyspace();
    namespace.map_or_else(|| keyspace.client_usage(), |namespace| keyspace.namespace_usage(namespace))
}

impl GroupQuotas {
    /// Counts the keys that may be evicted, in one namespace or in all.
    pub(super) fn evictable(&self, map: &TtlMap, namespace: Option<NamespaceId>) -> Evictable {
        let exempts_probable_locks = exempts_probable_locks(&usage(map, namespace));

        let mut total = Evictable::default();
        for (id, own) in map.keyspace().usage_by_namespace() {
            let policy = self.eviction_of(id);
            if namespace.is_some_and(|namespace| namespace != id) || !policy.can_evict(true) {
                continue;
            }

            let (keys, bytes) = if policy.can_evict(false) {
                (own.keys, own.bytes)
            } else {
                (own.expiring, own.expiring_bytes)
            };
            let exempt_bytes = if exempts_probable_locks { own.probable_lock_bytes } else { 0 };
            total.keys += keys - own.locks;
            total.bytes += bytes.saturating_sub(own.lock_bytes + exempt_bytes);
        }
        total
    }
}

impl Evictor {
    pub(crate) fn evictable_bytes(&self, map: &TtlMap) -> u64 {
        self.quotas_of(map).evictable(map, None).bytes
    }

    pub(crate) fn full_quotas(&self, map: &TtlMap) -> Vec<FullQuota> {
        let quotas = self.quotas_of(map);
        let mut found = Vec::new();

        let percent = evictable_percent_if_full(
            quotas.evictable(map, None).bytes,
            map.bytes() + self.bytes(),
            quotas.current_bytes_max(map),
        );
        found.extend(percent.map(|evictable_percent| FullQuota { namespace: None, evictable_percent }));

        for (&id, own) in &quotas.namespaces {
            let own = own.share(quotas.current_slots(map));
            let used = quotas.usage(map, id);
            let evictable = quotas.evictable(map, Some(id));

            let percent = evictable_percent_if_full(evictable.bytes, used.bytes, own.bytes_max)
                .or_else(|| evictable_percent_if_full(evictable.keys, used.keys, own.keys_max));
            found.extend(
                percent.map(|evictable_percent| FullQuota { namespace: Some(id), evictable_percent }),
            );
        }
        found
    }
}

/// Returns the evictable percentage of `used`, if that makes a quota of `max` a [`FullQuota`].
fn evictable_percent_if_full(evictable: u64, used: u64, max: u64) -> Option<u64> {
    let is_full = u128::from(used) * 100 >= u128::from(max) * u128::from(FULL_QUOTA_PERCENT);
    let percent = (evictable * 100).checked_div(used)?;
    (is_full && percent < EVICTABLE_PERCENT_MIN).then_some(percent)
}
