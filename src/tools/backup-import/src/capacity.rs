//! Checks, before a restore or an import writes anything, that its keys fit into their namespaces and into
//! the nodes.
//!
//! The check refuses only what cannot fit. It assumes that the keys which a namespace already has are among
//! the new ones, as they are when an interrupted command is repeated. If there is less space after all, the
//! cluster refuses a write, or reports an eviction to the `KeySender`.

use std::collections::BTreeMap;

use anyhow::bail;
use quorate_api::types::{ClusterView, GroupSummary, NamespaceView};
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::text_format::format_bytes;
use quorate_client::Outcome;
use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_node::memory_shares::keys_bytes_max;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_state::map::{CopiedKey, Entry};

use crate::backup::{SavedSettings, is_untouched};
use crate::limits::KEY_ESTIMATE_SLACK_BYTES;
use crate::target_reader::ImportTarget;

#[derive(Debug, Clone, Copy, Default)]
struct Amount {
    keys: u64,
    bytes: u64,
}

/// What the keys of one namespace need. It is counted per slot, because a quota is divided among the groups
/// in proportion to their slots.
#[derive(Debug, Default)]
struct NamespaceDemand {
    slots: BTreeMap<Slot, Amount>,
    has_ttl: bool,
}

/// The number of keys and the memory that a backup or another source needs, by the target's namespace.
#[derive(Debug, Default)]
pub(crate) struct Demand(BTreeMap<String, NamespaceDemand>);

/// A cluster as it will be once the namespaces have their settings.
struct Capacity<'a> {
    cluster: ClusterView,
    /// The namespaces by name and by database number.
    existing: BTreeMap<String, NamespaceView>,
    saved: &'a SavedSettings,
}

impl Demand {
    /// Counts a key that has not expired.
    pub(crate) fn add(&mut self, namespace: &str, CopiedKey { key, entry, .. }: &CopiedKey) {
        let Some(entry @ Entry { expiry_time, .. }) = entry else { return };
        self.include(namespace);
        let Some(demand) = self.0.get_mut(namespace) else { return };

        demand.has_ttl |= expiry_time.is_some();
        let amount = demand.slots.entry(key.slot()).or_default();
        amount.keys += 1;
        amount.bytes += entry.memory_bytes(key).saturating_sub(KEY_ESTIMATE_SLACK_BYTES);
    }

    /// Makes a namespace count with only the keys that are added, even if there are none.
    pub(crate) fn include(&mut self, namespace: &str) {
        if !self.0.contains_key(namespace) {
            self.0.insert(namespace.to_owned(), NamespaceDemand::default());
        }
    }

    /// Checks the quota of each namespace, and the memory of the nodes. Nothing is checked if the caller may
    /// not see them. `saved` has the settings that the source brings along.
    ///
    /// # Errors
    /// A failure that names the need, the limit and the remedy.
    pub(crate) async fn check(&self, target: &ImportTarget, saved: &SavedSettings) -> Result<(), Failure> {
        let capacity = match tokio::try_join!(target.cluster(), target.namespaces()) {
            Ok((cluster, existing)) => Capacity { cluster, existing, saved },
            Err(failure) if failure.code.as_deref() == Some("forbidden") => return Ok(()),
            Err(failure) => return Err(failure),
        };

        let evicts = self.0.iter().any(|(name, demand)| capacity.eviction(name).can_evict(demand.has_ttl));
        let checked = self.check_quotas(&capacity).and_then(|()| self.check_memory(&capacity, evicts));
        checked.map_err(|error| {
            let failure = Failure::new(Exit::Conflict, "The keys do not fit", error.to_string());
            let failure = failure.outcome(Outcome::NotApplied);
            if evicts {
                failure.hint("to warm a smaller cache with what fits, add --allow-eviction")
            } else {
                failure
            }
        })
    }

    fn check_quotas(&self, capacity: &Capacity<'_>) -> anyhow::Result<()> {
        for (name, demand) in &self.0 {
            let Some(settings) = capacity.settings(name) else { continue };

            // The fullest group decides, because each gets only its share of a quota.
            let needs = capacity.groups().map(|group| {
                let Amount { keys, bytes } = demand.of_group(&capacity.cluster, group);
                (for_all_slots(keys, group.slots), for_all_slots(bytes, group.slots))
            });
            let (keys, bytes) = needs.fold((0, 0), |most, need| (need.0.max(most.0), need.1.max(most.1)));

            if let Some(most) = settings.keys_max.filter(|&most| keys > most) {
                bail!(
                    "namespace {name} needs a quota of {keys} keys, and has {most}; raise it with `quorate namespace set \
                     {name} --keys-max`"
                );
            }
            if let Some(most) = settings.memory_max_bytes.filter(|&most| bytes > most) {
                let [bytes, most] = [bytes, most].map(format_bytes);
                bail!(
                    "namespace {name} needs a quota of at least {bytes}, and has {most}; raise it with `quorate namespace \
                     set {name} --memory-max`"
                );
            }
        }
        Ok(())
    }

    /// `evicts` says whether the new keys could be evicted. They then compete with all other keys, and
    /// eviction begins below the memory limit. Otherwise they may displace the evictable keys, and fill the
    /// memory.
    fn check_memory(&self, capacity: &Capacity<'_>, evicts: bool) -> anyhow::Result<()> {
        let mut others: BTreeMap<_, _> = capacity.existing.values().map(|view| (view.db, view)).collect();
        for view in self.0.keys().filter_map(|name| capacity.existing.get(name)) {
            others.remove(&view.db);
        }
        let is_kept =
            |view: &&NamespaceView| evicts || !capacity.eviction(&view.name).can_evict(view.expiring > 0);
        let kept_bytes: u64 = others.into_values().filter(is_kept).map(|view| view.bytes).sum();

        for node in &capacity.cluster.nodes {
            let Some(limit) = node.memory_max_bytes else { continue };
            let most = if evicts { keys_bytes_max(limit) } else { limit };

            let mut bytes = 0;
            for group in capacity.groups().filter(|group| group.voters.contains(&node.id)) {
                bytes += self
                    .0
                    .values()
                    .map(|demand| demand.of_group(&capacity.cluster, group).bytes)
                    .sum::<u64>();
                bytes += kept_bytes * u64::from(group.slots) / u64::from(SLOTS);
            }

            if bytes > most {
                let [bytes, most] = [bytes, most].map(format_bytes);
                bail!(
                    "node {} would need at least {bytes} for keys, and has {most}; raise the limit with `quorate config \
                     set memory-max`, or add nodes",
                    node.id
                );
            }
        }
        Ok(())
    }
}

impl NamespaceDemand {
    fn of_group(&self, cluster: &ClusterView, group: &GroupSummary) -> Amount {
        let mut sum = Amount::default();
        let ranges = cluster.slots.iter().filter(|range| range.group == group.id);
        for (_, amount) in ranges.flat_map(|range| self.slots.range(range.first..=range.last)) {
            sum.keys += amount.keys;
            sum.bytes += amount.bytes;
        }
        sum
    }
}

impl Capacity<'_> {
    /// Returns the groups that store keys. Group 0 is the meta group.
    fn groups(&self) -> impl Iterator<Item = &GroupSummary> {
        self.cluster.groups.iter().filter(|group| group.id != 0 && group.slots > 0)
    }

    /// A namespace that is still empty and unconfigured gets the saved settings. Any other keeps its own.
    fn settings(&self, name: &str) -> Option<&NamespaceSettings> {
        let view = self.existing.get(name);
        let saved = self.saved.get(name).filter(|_| view.is_none_or(is_untouched));
        saved.or(view.map(|view| &view.settings))
    }

    fn eviction(&self, name: &str) -> EvictionPolicy {
        [name, NAMESPACE_DEFAULT]
            .into_iter()
            .find_map(|name| self.settings(name)?.eviction)
            .unwrap_or_default()
    }
}

/// Returns the cluster-wide quota that is needed so that a group with `slots` slots gets `amount` of it.
fn for_all_slots(amount: u64, slots: u32) -> u64 {
    (amount * u64::from(SLOTS)).div_ceil(slots.into())
}
