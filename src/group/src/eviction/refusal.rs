//! Enforces the quotas of namespaces that cannot evict: the leader refuses writes that would add to a full
//! namespace.
//!
//! A quota is *stuck* if the last search found no key to evict for it. The *companions* of a namespace are
//! internal namespaces with records about its keys, such as fill leases. They count towards its quota, but
//! may still be written while they use only a small reserve of it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Command, Growth};
use quorate_state::map::{Lookup, TtlMap, ValuePart};

use super::{Evictor, GroupNamespaceQuota, GroupQuotas};
use crate::limits::COMPANION_RESERVE_DIVISOR;

/// The stuck quotas: a namespace's, or `None` for the group's share of memory.
type StuckQuotas = BTreeSet<Option<NamespaceId>>;

impl GroupQuotas {
    /// Returns whether eviction can free memory in a namespace. An `allkeys-` policy always can, even if
    /// its quota is stuck, because transactions lock its keys only briefly.
    fn evicts_from(&self, map: &TtlMap, namespace: NamespaceId, stuck: &StuckQuotas) -> bool {
        let has_ttl = map.keyspace().namespace_usage(namespace).expiring > 0;
        self.eviction_of(namespace).can_evict(has_ttl && !stuck.contains(&Some(namespace)))
    }

    /// Returns whether any write may have to be refused, so that `refusal` needs to be consulted.
    pub(super) fn has_full_namespace(&self, map: &TtlMap, stuck: &StuckQuotas) -> bool {
        self.namespaces.iter().any(|(&namespace, own)| {
            let usage = self.usage(map, namespace);
            let own = own.share(self.slots);
            let has_full_companion = || {
                self.companion_bytes(map, namespace) >= own.bytes_max / COMPANION_RESERVE_DIVISOR
                    && self.companions(namespace).any(|companion| !self.evicts_from(map, companion, stuck))
            };
            (usage.bytes >= own.bytes_max || usage.keys >= own.keys_max)
                && (!self.evicts_from(map, namespace, stuck) || has_full_companion())
        })
    }

    /// Returns why a write to `key` must be refused, if it must. The group enforces the part of the
    /// cluster-wide quota that corresponds to its number of `slots`.
    fn refusal(&self, map: &TtlMap, key: &Key, slots: u64, stuck: &StuckQuotas) -> Option<String> {
        let owner = self.owner_of(key.namespace());
        let own = self.namespaces.get(&owner)?;
        if self.evicts_from(map, key.namespace(), stuck) {
            return None;
        }

        let usage = self.usage(map, owner);
        let GroupNamespaceQuota { bytes_max, keys_max, .. } = own.share(slots);
        let is_companion = owner != key.namespace();
        if is_companion && self.companion_bytes(map, owner) < bytes_max / COMPANION_RESERVE_DIVISOR {
            return None;
        }

        let is_new = || !is_companion && !matches!(map.get_part(key, &ValuePart::Metadata), Lookup::Hit(_));
        let (used, max, unit, setting) = if usage.bytes >= bytes_max {
            (usage.bytes, bytes_max, "bytes", "memory-max")
        } else if usage.keys >= keys_max && is_new() {
            (usage.keys, keys_max, "keys", "keys-max")
        } else {
            return None;
        };

        Some(format!(
            "the namespace has {used} {unit} in this group, whose share of the quota is {max}, and its eviction \
             policy {} finds no key to evict; delete keys, raise the quota with `quorate namespace set \
             --{setting}`, or let any key be evicted with `--eviction allkeys-s3-fifo` \
             (over HTTP: PATCH /v1/namespaces/NAME)",
            own.eviction.redis_name()
        ))
    }
}

impl Evictor {
    pub(crate) fn has_full_namespace(&self) -> bool {
        self.has_full_namespace.load(Ordering::Relaxed)
    }

    pub(crate) fn refusal(&self, map: &TtlMap, commands: &[Command]) -> Option<String> {
        let quotas = self.quotas_of(map);
        let stuck = self.stuck.lock().clone();
        let slots = quotas.current_slots(map);
        for command in commands.iter().flat_map(|command| command.nested().chain([command])) {
            // A `Set` of a value that was uploaded earlier (staged) needs no more memory, but adds the
            // value to the namespace.
            let adds_data = command.growth_on(map) == Growth::Data || matches!(command, Command::Set(_));

            // Skip a command that contains others, because this loop visits those themselves.
            if !adds_data || command.nested().next().is_some() {
                continue;
            }
            let imported = if let Command::Import(import) = command { &import.keys[..] } else { &[] };
            let imported = imported.iter().filter(|copied| copied.entry.is_some()).map(|copied| &copied.key);
            // A `Set` may name a second key that it only deletes: the marker for an absent key is stored in
            // another namespace, and deletes the key itself. Check only the key that is stored.
            let is_stored = |key: &&Key| command.as_set().is_none_or(|set| set.key == **key);
            let mut written = command.written_keys().filter(is_stored).chain(imported);
            if let Some(reason) = written.find_map(|key| quotas.refusal(map, key, slots, &stuck)) {
                return Some(reason);
            }
        }
        None
    }
}
