//! Enforces memory quotas, idle TTLs and rate limits on this node and its groups.
//!
//! A background task divides the memory among the local groups, and makes each group evict keys to stay
//! within its share. The leader chooses the keys to evict, but followers serve reads too, so the task also
//! reports the followers' reads to the leader.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_group::{FrequencyChunk, Group};
use quorate_node::Node;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::memory_shares::MemoryShares;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_primitives::task;
use tokio::time::timeout;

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
            let metadata = self.metadata.get();
            if let Some(metadata) = &metadata {
                self.requests.writer.admission.rates.set(metadata.rates());
                self.node.read_through().configure(metadata);
            }

            let memory_max = self.requests.writer.admission.memory_limits();
            let shares = metadata.as_deref().map(|metadata| MemoryShares::of(metadata, &memory_max));
            let groups: Vec<_> = self.storage.data_groups().collect();
            let used = self.requests.writer.admission.group_bytes.lock().clone();
            let quotas = shares.map(|shares| shares.local_quotas(&groups, used)).unwrap_or_default();

            let enforcements = groups.iter().map(|group| {
                // A group without slots has no share of memory. Keeping its previous share would be wrong
                // when slots next migrate to it.
                let share =
                    quotas.iter().find(|(other, _)| other.id() == group.id()).map(|(_, share)| *share);
                async move {
                    // Under constant writes a group never finishes evicting, and must not block the others.
                    let _ = timeout(RECONCILE_INTERVAL, group.quotas().enforce(share)).await;
                    this.report_reads(group).await;
                }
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
