//! The writes that the leader refuses because of a quota: those that would add to a full namespace that
//! cannot evict, and those whose entry is so large that it would be evicted, after all the other keys.
//!
//! A quota is *stuck* if the last search found no key to evict for it. The *companions* of a namespace are
//! internal namespaces with records about its keys, such as fill leases. They count towards its quota, but
//! may still be written while they use only a small reserve of it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_config::namespace::eviction_advice;
use quorate_primitives::key::{FILL_LEASES, Key, NamespaceId};
use quorate_state::command::{Command, Growth};
use quorate_state::map::{Lookup, ProjectedEntry, TtlMap, ValuePart};

use super::evictable::usage;
use super::{Evictor, GroupNamespaceQuota, GroupQuotas};
use crate::limits::{COMPANION_RESERVE_DIVISOR, EVICTION_FLOOR_DIVISOR};

/// The stuck quotas: a namespace's, or `None` for the group's share of memory.
type StuckQuotas = BTreeSet<Option<NamespaceId>>;

/// Why the leader refuses a batch. Each variant has the explanation for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaRefusal {
    /// A namespace is full, and cannot evict.
    Full(String),
    /// One command stores an entry that is too large for a quota. The other commands would be accepted.
    TooLarge(String),
}

impl GroupQuotas {
    /// Returns the size of the smallest batch that is checked for an entry that is too large, in bytes. The
    /// quota of a namespace can be so small that even a short command, such as `COPY`, can exceed it.
    pub(super) fn checked_batch_bytes_min(&self) -> u64 {
        let is_limited = |own: &GroupNamespaceQuota| own.bytes_max < u64::MAX && own.eviction.can_evict(true);
        if self.namespaces.values().any(is_limited) { 0 } else { self.floor_bytes() }
    }

    /// Returns why an entry must be refused, if it would have to be evicted even as the last evictable key.
    /// `overhead` is as in [`Self::bytes_over`].
    fn size_refusal(&self, map: &TtlMap, entry: ProjectedEntry<'_>, overhead: u64) -> Option<String> {
        let ProjectedEntry { key, bytes, has_ttl } = entry;
        if !self.eviction_of(key.namespace()).can_evict(has_ttl) {
            return None;
        }

        // Up to `floor_bytes`, an entry is accepted whatever else the quota has to hold.
        let check = |namespace, share: u64, floor_bytes: u64, quota: &str, remedy: &str| {
            if bytes <= floor_bytes {
                return None;
            }
            let fixed = usage(map, namespace).bytes.saturating_sub(self.evictable(map, namespace).bytes);
            (bytes > share.saturating_sub(fixed)).then(|| {
                format!(
                    "a key of {bytes} bytes would be evicted at once, because its group's share of {quota} is \
                     {share} bytes, of which {fixed} cannot be evicted; store a smaller value, or {remedy}"
                )
            })
        };

        let owner = self.owner_of(key.namespace());
        let by_namespace = self.namespaces.get(&owner).and_then(|own| {
            let share = own.share(self.current_slots(map)).bytes_max;
            let remedy = "raise the quota with `quorate namespace set --memory-max`";
            check(Some(owner), share, share / EVICTION_FLOOR_DIVISOR, "the namespace's quota", remedy)
        });
        by_namespace.or_else(|| {
            check(
                None,
                self.current_bytes_max(map).saturating_sub(overhead),
                self.floor_bytes(),
                "memory",
                "raise --memory-max",
            )
        })
    }

    /// Returns whether eviction can free memory in a namespace. No policy can if distributed locks alone
    /// fill its quota. Otherwise an `allkeys-` policy can, even if its quota is stuck, because transactions
    /// lock its keys only briefly.
    fn evicts_from(&self, map: &TtlMap, namespace: NamespaceId, stuck: &StuckQuotas) -> bool {
        let usage = map.keyspace().namespace_usage(namespace);
        let is_full_of_locks = usage.locks > 0
            && self.namespaces.get(&namespace).is_some_and(|own| {
                let own = own.share(self.current_slots(map));
                usage.lock_bytes >= own.bytes_max || usage.locks >= own.keys_max
            });

        let has_ttl = usage.has_volatile_keys() && !stuck.contains(&Some(namespace));
        !is_full_of_locks && self.eviction_of(namespace).can_evict(has_ttl)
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

        // A policy that may evict any key leaves only the locks, so another policy would not help.
        let advice = if own.eviction.can_evict(false) {
            "no policy evicts a distributed lock".to_owned()
        } else {
            eviction_advice("NAME")
        };
        Some(format!(
            "the namespace has {used} {unit} in this group, whose share of the quota is {max}, and its eviction \
             policy {} finds no key to evict; raise the quota with `quorate namespace set NAME --{setting}`, or \
             delete keys; {advice} (over HTTP: PATCH /v1/namespaces/NAME)",
            own.eviction.redis_name(),
        ))
    }
}

impl Evictor {
    pub(crate) fn has_full_namespace(&self) -> bool {
        self.has_full_namespace.load(Ordering::Relaxed)
    }

    /// Returns whether a batch of this many bytes must be passed to [`Self::size_refusal`].
    pub(crate) fn checks_size_of(&self, batch_bytes: usize) -> bool {
        batch_bytes as u64 >= self.checked_batch_bytes_min.load(Ordering::Relaxed)
    }

    /// Returns why commands must be refused, if one of them stores an entry that is too large to be kept.
    /// A script with Redis's flag `allow-oom` is exempt.
    pub(crate) fn size_refusal(&self, map: &TtlMap, commands: &[Command]) -> Option<String> {
        let quotas = self.quotas_of(map);
        let overhead = self.bytes();
        let checked = commands.iter().filter(|command| !command.allows_oom());
        let mut all = checked.flat_map(|command| command.nested().chain([command]));
        all.find_map(|command| quotas.size_refusal(map, map.projected_entry(command)?, overhead))
    }

    /// Returns why commands must be refused, if one of them adds to a full namespace.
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
            // A fill lease is refused if its value would be. The readers of the key would otherwise wait for
            // each other's loads, one after another, although none of them is stored.
            let leased = leased_key(command);
            let mut written = command.written_keys().filter(is_stored).chain(imported).chain(&leased);
            if let Some(reason) = written.find_map(|key| quotas.refusal(map, key, slots, &stuck)) {
                return Some(reason);
            }
        }
        None
    }
}

/// Returns the key whose fill lease a command acquires, if it does.
fn leased_key(command: &Command) -> Option<Key> {
    let Command::AcquireLock(lock) = command else { return None };
    let namespace = Some(lock.key.namespace()).filter(|namespace| namespace & FILL_LEASES != 0)?;
    Key::new(namespace & !FILL_LEASES, lock.key.user_key()).ok()
}
