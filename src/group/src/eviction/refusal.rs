//! Enforces the quotas of namespaces that do not evict: the leader refuses writes that would add to a full one.

use std::sync::atomic::Ordering;

use quorate_base::key::Key;
use quorate_common::namespace::EvictionPolicy;
use quorate_state::command::{Access, Command, Growth, decode_commands};
use quorate_state::map::{Lookup, TtlMap, ValuePart};

use super::{Evictor, GroupQuotas};
use crate::{Batch, Group};

impl GroupQuotas {
    pub(super) fn has_full_namespace(&self, map: &TtlMap) -> bool {
        self.namespaces.iter().filter(|(_, own)| own.eviction == EvictionPolicy::None).any(
            |(&namespace, own)| {
                let usage = map.keyspace().namespace_usage(namespace);
                usage.bytes >= own.bytes_max || usage.keys >= own.keys_max
            },
        )
    }

    fn refusal(&self, map: &TtlMap, key: &Key, stored_slots: u64) -> Option<String> {
        let own = self.namespaces.get(&key.namespace()).filter(|own| own.eviction == EvictionPolicy::None)?;
        let usage = map.keyspace().namespace_usage(key.namespace());
        let bytes_max = self.scaled(own.bytes_max, stored_slots);
        let keys_max = self.scaled(own.keys_max, stored_slots);
        let is_new = || !matches!(map.get_part(key, &ValuePart::Metadata), Lookup::Hit(_));
        let (used, max, unit, setting) = if usage.bytes >= bytes_max {
            (usage.bytes, bytes_max, "bytes", "memory-max")
        } else if usage.keys >= keys_max && is_new() {
            (usage.keys, keys_max, "keys", "keys-max")
        } else {
            return None;
        };
        Some(format!(
            "the namespace has {used} {unit} in this group, whose share of the quota is {max}; delete keys, or raise \
             the quota with `quorate namespace set --{setting}`"
        ))
    }
}

impl Evictor {
    pub(super) fn refusal(&self, map: &TtlMap, commands: &[Command]) -> Option<String> {
        let quotas = self.quotas.read();
        let stored_slots = map.stored_slot_count() as u64;
        for command in commands.iter().flat_map(|command| command.nested().chain([command])) {
            // A `Set` of a staged value needs no more memory, but adds the value to the namespace.
            let adds_data = command.growth() == Growth::Data || matches!(command, Command::Set(_));
            if !adds_data || command.nested().next().is_some() {
                continue;
            }
            let mut written = command.uses().filter(|(_, access)| *access != Access::Reads);
            if let Some(reason) = written.find_map(|(key, _)| quotas.refusal(map, key, stored_slots)) {
                return Some(reason);
            }
        }
        None
    }
}

impl Group {
    /// Returns the reason to refuse a batch, if it adds to a namespace that has reached its quota and does not evict.
    pub fn namespace_quota_refusal(&self, batch: &Batch) -> Option<String> {
        let evictor = &self.leadership.applied.evictor;
        if !evictor.has_full_namespace.load(Ordering::Relaxed) {
            return None;
        }
        let commands = decode_commands(batch.commands.clone(), batch.count as usize).ok()?;
        evictor.refusal(&self.map.read(), &commands)
    }
}
