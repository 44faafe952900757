//! Tells the groups on this node what they may hold and for how long, and this node how many operations it may let
//! through.
//!
//! A group has a share of what each of its nodes may hold, by its slots, and keeps to the smallest of these shares. So the
//! replicas of a group need no more than the node with the least memory has for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use quorate_base::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use tokio::time::timeout;

use crate::metadata::ClusterDoc;
use quorate_group::{Bounds, Group, HeatPart, NamespaceBounds};
use quorate_common::limits::{RECONCILE_INTERVAL, log_memory_max};
use quorate_common::namespace::{NamespaceSettings, Replication};
use crate::Cluster;
use crate::rpc::Ask;

/// A node leaves this part of its bound to what is neither in its maps nor in its log.
const SPARE_PARTS: u64 = 32;

impl Cluster {
    /// Keeps the groups on this node within their bounds, for ever.
    pub(crate) async fn keep_bounds(self: Arc<Self>) {
        let (mut changed, cluster) = (self.doc.subscribe(), &self);
        for turn in 0.. {
            let doc = self.doc();
            if let Some(doc) = &doc {
                self.requests.rates.set(doc.rates());
                let has_loaders = doc.settings.values().any(|settings| settings.loader.is_some());
                self.requests.has_loaders.store(has_loaders, Ordering::Relaxed);
            }
            let others = self.requests.memory_max.lock().clone();
            let memory_max = others.into_iter().chain([(self.id, self.config.memory_max)]).collect();
            let shares = doc.as_deref().map(|doc| Shares::of(doc, &memory_max));
            let groups: Vec<_> = self.storage.data_groups().collect();
            let kept = groups.iter().filter_map(|group| {
                let bounds = shares.as_ref()?.bounds_of(group.id())?;
                Some(async move {
                    // A group that is written to all the time is never done, and must not hold up the others.
                    let _ = timeout(RECONCILE_INTERVAL, group.keep_to(bounds)).await;
                    cluster.tell_reads(group).await;
                })
            });
            let round = async {
                join_all(kept).await;
                cluster.share_heat(&groups, turn).await;
                tokio::time::sleep(RECONCILE_INTERVAL).await;
            };
            tokio::select! {
                () = round => {}
                _ = changed.changed() => {}
            }
        }
    }
}

impl Cluster {
    /// Gives back the memory of what was invalidated, for ever.
    pub(crate) async fn remove_invalidated(self: Arc<Self>) {
        loop {
            let groups: Vec<_> = self.storage.data_groups().collect();
            join_all(groups.iter().map(|group| group.remove_invalidated())).await;
            tokio::time::sleep(RECONCILE_INTERVAL).await;
        }
    }

    /// Lets keys go that nobody used for a while, or tells the leader, who does, what was read here.
    async fn tell_reads(self: &Arc<Self>, group: &Arc<Group>) {
        let news = group.evict_idle().await;
        if news.is_empty() {
            return;
        }
        let (cluster, group) = (self.clone(), group.clone());
        // A changed document ends the round, and must not lose the news.
        tokio::spawn(async move {
            let ask = Ask::Reads { group: group.id(), news: news.clone() };
            let is_delivered = match group.leader() {
                Some(leader) => cluster.ask::<()>(leader, &ask, RECONCILE_INTERVAL).await.is_ok(),
                None => false,
            };
            if !is_delivered {
                group.note_news_lost(&news);
            }
        });
    }
}

impl Cluster {
    /// Tells the leader of one group how keys were used here, and learns what the leader knows of that. So a new leader
    /// knows which keys have to stay. Each turn takes the next group, or the next part of what is known.
    async fn share_heat(self: &Arc<Self>, groups: &[Arc<Group>], turn: usize) {
        let followed: Vec<_> = groups.iter().filter(|group| !group.leads()).collect();
        let Some(group) = followed.get(turn % followed.len().max(1)) else { return };
        let (Some(part), Some(leader)) = (group.heat_part(turn / followed.len()), group.leader()) else {
            return;
        };
        let ask = Ask::Heat { group: group.id(), part };
        // If that fails, the part's turn comes again.
        if let Ok(Some(joined)) = self.ask::<Option<HeatPart>>(leader, &ask, RECONCILE_INTERVAL).await {
            group.join_heat(&joined);
        }
    }
}

/// How much of the cluster's memory each group may use.
struct Shares<'a> {
    doc: &'a ClusterDoc,
    /// The number of slots of each group.
    slots: BTreeMap<GroupId, u64>,
    /// What all keys on a node may take, and the number of slots that it holds.
    nodes: BTreeMap<NodeId, (u64, u64)>,
}

impl<'a> Shares<'a> {
    /// `memory_max` has the bound of each node, as far as it is known.
    fn of(doc: &'a ClusterDoc, memory_max: &BTreeMap<NodeId, u64>) -> Self {
        let mut slots: BTreeMap<GroupId, u64> = BTreeMap::new();
        for range in &doc.slots {
            *slots.entry(range.group).or_default() += u64::from(range.last - range.first) + 1;
        }
        let held = |node: &NodeId| -> u64 {
            let here = doc.groups.iter().filter(|(_, nodes)| nodes.contains(node));
            here.filter_map(|(group, _)| slots.get(group)).sum()
        };
        let nodes =
            memory_max.iter().map(|(node, max)| (*node, (keys_bytes_max(*max), held(node)))).collect();
        Self { doc, slots, nodes }
    }

    /// Returns what a group may hold. Returns `None` if the group has no slots, or the nodes that hold it are not known.
    fn bounds_of(&self, group: GroupId) -> Option<Bounds> {
        let slots = *self.slots.get(&group)?;
        let nodes = self.doc.groups.get(&group)?.iter().filter_map(|node| self.nodes.get(node));
        let bytes_max = nodes.map(|&(max, held)| share(max, slots, held.max(slots))).min()?;
        let own = |(&id, settings): (&NamespaceId, &NamespaceSettings)| {
            let bound = |max: Option<u64>| max.map_or(u64::MAX, |max| share(max, slots, SLOTS.into()));
            let (bytes_max, keys_max) = (bound(settings.max_bytes), bound(settings.max_keys));
            (
                id,
                NamespaceBounds {
                    eviction: self.doc.eviction_of(id),
                    bytes_max,
                    keys_max,
                    idle_ms: settings.idle_ttl_ms,
                    is_sync: self.doc.replication_of(id) == Replication::Sync,
                },
            )
        };
        let namespaces = self.doc.settings.iter().map(own).collect();
        Some(Bounds { bytes_max, eviction: self.doc.eviction_of(DEFAULT_NAMESPACE), namespaces })
    }
}

/// Returns what all keys on a node with this bound may take. The rest is for its log.
fn keys_bytes_max(memory_max: u64) -> u64 {
    memory_max - log_memory_max(memory_max) - memory_max / SPARE_PARTS
}

/// Returns `part / of` of `max`, but at least 1.
fn share(max: u64, part: u64, of: u64) -> u64 {
    (u128::from(max) * u128::from(part) / u128::from(of.max(1))).max(1) as u64
}

#[cfg(test)]
mod tests {
    use crate::metadata::tests::founding;
    use super::*;
    use quorate_common::namespace::Eviction;

    #[test]
    fn a_group_keeps_to_its_share_of_the_smallest_node() {
        let mut doc = founding(4, 4).document();
        let own = NamespaceSettings { max_keys: Some(1000), ..Default::default() };
        doc.settings.insert(7, own);
        let memory_max = BTreeMap::from([(1, 4 << 30), (2, 8 << 30), (3, 8 << 30), (4, 8 << 30)]);
        let shares = Shares::of(&doc, &memory_max);
        // Each node holds three of the four groups. Group 2 is on the nodes 2, 3 and 4.
        let bytes_max = |group| shares.bounds_of(group).unwrap().bytes_max;
        let third = |memory_max: u64| keys_bytes_max(memory_max) / 3;
        assert_eq!((bytes_max(1), bytes_max(2)), (third(4 << 30), third(8 << 30)));
        let bounds = shares.bounds_of(1).unwrap();
        assert_eq!(bounds.eviction, Eviction::S3Fifo);
        let expected = NamespaceBounds {
            eviction: Eviction::S3Fifo,
            bytes_max: u64::MAX,
            keys_max: 250,
            idle_ms: None,
            is_sync: true,
        };
        assert_eq!(bounds.namespaces[&7], expected);
        assert_eq!(shares.bounds_of(9), None);
    }

    #[test]
    fn a_cluster_from_before_evicts_nothing() {
        let mut doc = founding(1, 1).document();
        doc.settings.clear();
        let shares = Shares::of(&doc, &BTreeMap::from([(1, 1 << 30)]));
        assert_eq!(shares.bounds_of(1).unwrap().eviction, Eviction::None);
    }
}
