//! Enforces memory quotas, idle TTLs and rate limits on this node and its groups.
//!
//! A background task divides the memory among the local groups, and makes each group evict keys to stay
//! within its share. The leader chooses the keys to evict, but followers serve reads too, so the task also
//! reports the followers' reads to the leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_group::{FrequencyChunk, Group, MemoryShare};
use quorate_node::Node;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::memory_shares::MemoryShares;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::task;
use tokio::time::{Instant, timeout};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::RECONCILE_INTERVAL;

/// The background tasks that keep the local groups within their limits.
pub(crate) struct Quotas {
    pub(crate) node: Node,
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
}

impl Quotas {
    /// Background task that applies the limits in the cluster metadata. A change of the metadata or of the
    /// memory limits restarts its iteration.
    pub(crate) async fn enforce(self: Arc<Self>) {
        let mut changed = self.metadata.subscribe();
        let mut limits_changed = self.storage.memory_limits_changed.subscribe();
        let this = &*self;

        for iteration in 0.. {
            if let Some(metadata) = &self.metadata.get() {
                self.requests.writer.admission.rates.set(metadata.rates());
                self.node.read_through().configure(metadata);
            }

            let groups: Vec<_> = self.storage.data_groups().collect();
            let enforcements = self.shares_of(&groups).into_iter().map(|(group, share)| async move {
                // Under constant writes a group never finishes evicting, and must not block the others.
                let _ = timeout(RECONCILE_INTERVAL, group.quotas().enforce(share)).await;
                this.report_reads(&group).await;
            });
            let enforcements: Vec<_> = enforcements.collect();

            let work = async {
                join_all(enforcements).await;
                self.exchange_frequencies(&groups, iteration).await;
                self.storage.activity.next_iteration(RECONCILE_INTERVAL).await;
            };
            tokio::select! {
                () = work => {}
                _ = changed.changed() => {}
                _ = limits_changed.changed() => {}
            }
        }
    }

    /// Divides the memory among this node's groups, by what they use now. A group without slots has no share.
    /// Keeping its previous one would be wrong when slots next migrate to it.
    fn shares_of(&self, groups: &[Arc<Group>]) -> Vec<(Arc<Group>, Option<MemoryShare>)> {
        let admission = &self.requests.writer.admission;
        let memory_max = admission.memory_limits();
        let used = admission.group_bytes.lock().clone();
        let quotas = self
            .metadata
            .get()
            .map(|metadata| MemoryShares::of(&metadata, &memory_max).local_quotas(groups, used))
            .unwrap_or_default();

        let share_of = |group: &Group| {
            quotas.iter().find(|(other, _)| other.id() == group.id()).map(|(_, share)| *share)
        };
        groups.iter().map(|group| (group.clone(), share_of(group))).collect()
    }

    /// Returns whether any group has needed an eviction after `since` that could take keys of `namespace`.
    /// Nodes that do not respond are left out.
    pub(crate) async fn has_evicted(&self, namespace: NamespaceId, since: Instant) -> bool {
        let Some(metadata) = self.metadata.get() else { return false };
        if !metadata.eviction_of(namespace).can_evict(true) {
            return false;
        }

        let nodes = metadata.nodes.keys().copied().filter(|&node| self.storage.is_alive(node)).collect();
        let request = AdminRequest::LastEviction { namespace };
        let agos_ms = self.admin.call_nodes::<Option<u64>>(nodes, &request, ADMIN_RPC_TIMEOUT).await;
        agos_ms.into_values().flatten().any(|ago_ms| Duration::from_millis(ago_ms) <= since.elapsed())
    }

    /// Returns how long ago a group that this node leads last needed an eviction that could take keys of
    /// `namespace`.
    pub(crate) fn ms_since_eviction(&self, namespace: NamespaceId) -> Option<u64> {
        // A group that has borrowed memory must evict once the others need it. The background task would find
        // that out only after the writes that have caused it were acknowledged.
        let groups: Vec<_> = self.storage.data_groups().collect();
        for (group, share) in self.shares_of(&groups) {
            group.quotas().set_share(share);
        }

        let led = groups.iter().filter(|group| group.leads());
        let last = led.filter_map(|group| group.quotas().last_eviction(namespace)).max()?;
        Some(last.elapsed().as_millis() as u64)
    }

    /// Background task that frees the memory of keys that were invalidated by a tag.
    pub(crate) async fn remove_invalidated(self: Arc<Self>) {
        loop {
            let groups: Vec<_> = self.storage.data_groups().collect();
            join_all(groups.iter().map(|group| group.quotas().remove_invalidated())).await;
            self.storage.activity.next_iteration(RECONCILE_INTERVAL).await;
        }
    }

    /// On the leader, evicts idle keys: those that no client has used for their idle TTL. On a follower,
    /// reports local reads to the leader so that those keys do not count as idle.
    async fn report_reads(&self, group: &Arc<Group>) {
        let report = group.quotas().evict_idle().await;
        if report.is_empty() {
            return;
        }
        let admin = self.admin.clone();
        let group = group.clone();
        // The report is sent by its own task, because a metadata change cancels the current iteration, and
        // the report must not be lost.
        task::spawn(async move {
            let request = AdminRequest::Reads { group: group.id(), report: report.clone() };
            let is_delivered = match group.status().leader() {
                Some(leader) => admin.call_node::<()>(leader, &request, RECONCILE_INTERVAL).await.is_ok(),
                None => false,
            };
            if !is_delivered {
                group.quotas().record_report_lost(&report);
            }
        });
    }

    /// Exchanges access frequencies with the leader of one group, so that a future leader knows which keys
    /// are hot. Successive iterations cycle through the groups and through the chunks of each group's data.
    async fn exchange_frequencies(&self, groups: &[Arc<Group>], iteration: usize) {
        let followed: Vec<_> = groups.iter().filter(|group| !group.leads()).collect();
        let Some(group) = followed.get(iteration % followed.len().max(1)) else { return };
        let (Some(chunk), Some(leader)) =
            (group.quotas().frequency_chunk(iteration / followed.len()), group.status().leader())
        else {
            return;
        };
        let request = AdminRequest::Frequencies { group: group.id(), chunk };
        // On failure, the chunk is sent again in a later iteration.
        if let Ok(Some(merged)) =
            self.admin.call_node::<Option<FrequencyChunk>>(leader, &request, RECONCILE_INTERVAL).await
        {
            group.quotas().merge_frequencies(&merged);
        }
    }
}
