//! Checks, before `quorate backup restore --exact` writes anything, that the backup's keys fit into their
//! namespaces and into the cluster. Otherwise eviction would remove some of them, and the restore would
//! still succeed.

use std::collections::BTreeMap;

use anyhow::bail;
use quorate_api::types::{ClusterView, GroupSummary, NamespaceView};
use quorate_cli_io::text_format::format_bytes;
use quorate_cluster::backup_repository::BackupHead;
use quorate_node::memory_shares::keys_bytes_max;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::UnixTime;
use quorate_state::command::Content;
use quorate_state::map::CopiedKey;

use super::is_untouched;

const ALTERNATIVE: &str = "or restore what fits with --replace instead of --exact";

#[derive(Debug, Clone, Copy, Default)]
struct Amount {
    keys: u64,
    bytes: u64,
}

/// The number of keys and the memory that a backup needs. Both are counted per slot, because a quota is
/// divided among the groups in proportion to their slots.
#[derive(Debug)]
pub(super) struct Demand {
    /// Keys that expire at or before this Unix time are not restored.
    expired_ms: UnixTime,
    slots: BTreeMap<NamespaceId, BTreeMap<Slot, Amount>>,
    largest_string_bytes: usize,
}

impl Demand {
    pub(super) fn new(expired_ms: UnixTime) -> Self {
        Self { expired_ms, slots: BTreeMap::new(), largest_string_bytes: 0 }
    }

    pub(super) fn add(&mut self, CopiedKey { key, entry, .. }: &CopiedKey) {
        let Some(entry) = entry
            .as_ref()
            .filter(|entry| entry.expiry_time.is_none_or(|at_ms| at_ms.as_unix_time() > self.expired_ms))
        else {
            return;
        };
        let amount = self.slots.entry(key.namespace()).or_default().entry(key.slot()).or_default();
        amount.keys += 1;
        amount.bytes += entry.memory_bytes(key);
        if !matches!(entry.content, Content::Collection(_)) {
            self.largest_string_bytes = self.largest_string_bytes.max(entry.uncompressed_bytes());
        }
    }

    /// Checks the size of the values, the quota of each namespace in `names`, and the memory of the nodes.
    /// `existing` has the cluster's namespaces.
    ///
    /// # Errors
    /// A message that names the need, the limit and the remedy.
    pub(super) fn check(
        &self,
        head: &BackupHead,
        names: &BTreeMap<NamespaceId, String>,
        existing: &BTreeMap<String, NamespaceView>,
        cluster: &ClusterView,
        value_bytes_max: usize,
    ) -> anyhow::Result<()> {
        if self.largest_string_bytes > value_bytes_max {
            bail!(
                "a value has {} bytes, and the limit is {value_bytes_max}; raise --value-max on the nodes",
                self.largest_string_bytes
            );
        }

        // Group 0 is the meta group, which stores no keys of clients.
        let groups = || cluster.groups.iter().filter(|group| group.id != 0 && group.slots > 0);

        // The bytes of the namespaces that the restore leaves alone. The loop removes the restored ones.
        let mut kept: BTreeMap<NamespaceId, u64> =
            existing.values().map(|view| (view.db, view.bytes)).collect();
        for (id, name) in names {
            let view = existing.get(name);
            view.and_then(|view| kept.remove(&view.db));
            // A namespace that is still empty and unconfigured gets the settings of the backup. Any other
            // keeps its own.
            let own = view.filter(|view| !is_untouched(view)).map(|view| &view.settings);
            let Some(settings) = own.or(head.namespaces.get(id).map(|saved| &saved.settings)) else {
                continue;
            };

            for group in groups() {
                let need = self.of_group(cluster, group, |namespace| namespace == *id);
                let [keys, bytes] = [need.keys, need.bytes].map(|amount| for_all_slots(amount, group.slots));
                if let Some(most) = settings.keys_max.filter(|&most| keys > most) {
                    bail!(
                        "namespace {name} needs a quota of {keys} keys, and has {most}; raise it with `quorate namespace set \
                         {name} --keys-max`, {ALTERNATIVE}"
                    );
                }
                if let Some(most) = settings.memory_max_bytes.filter(|&most| bytes > most) {
                    let [bytes, most] = [bytes, most].map(format_bytes);
                    bail!(
                        "namespace {name} needs a quota of about {bytes}, and has {most}; raise it with `quorate namespace set \
                         {name} --memory-max`, {ALTERNATIVE}"
                    );
                }
            }
        }

        // Each node needs memory for its part of the restored keys and of the other namespaces. The estimate
        // treats all groups of a node as if they had as many bytes per slot as its fullest one.
        let kept_bytes: u64 = kept.values().sum();
        for node in &cluster.nodes {
            let Some(most) = node.memory_max_bytes.map(keys_bytes_max) else { continue };
            let hosted = || groups().filter(|group| group.voters.contains(&node.id));
            let slots: u64 = hosted().map(|group| u64::from(group.slots)).sum();
            let restored = hosted()
                .map(|group| for_all_slots(self.of_group(cluster, group, |_| true).bytes, group.slots));
            let bytes = (restored.max().unwrap_or(0) + kept_bytes) * slots / u64::from(SLOTS);
            if bytes > most {
                let [bytes, most] = [bytes, most].map(format_bytes);
                bail!(
                    "node {} would need about {bytes} for keys, and has {most}; raise the limit with `quorate config set \
                     memory-max`, add nodes, {ALTERNATIVE}",
                    node.id
                );
            }
        }

        Ok(())
    }

    fn of_group(
        &self,
        cluster: &ClusterView,
        group: &GroupSummary,
        is_counted: impl Fn(NamespaceId) -> bool,
    ) -> Amount {
        let mut sum = Amount::default();
        for (_, slots) in self.slots.iter().filter(|(namespace, _)| is_counted(**namespace)) {
            let ranges = cluster.slots.iter().filter(|range| range.group == group.id);
            for (_, amount) in ranges.flat_map(|range| slots.range(range.first..=range.last)) {
                sum.keys += amount.keys;
                sum.bytes += amount.bytes;
            }
        }
        sum
    }
}

/// Returns the cluster-wide quota that is needed so that a group with `slots` slots gets `amount` of it.
fn for_all_slots(amount: u64, slots: u32) -> u64 {
    (amount * u64::from(SLOTS)).div_ceil(slots.into())
}
