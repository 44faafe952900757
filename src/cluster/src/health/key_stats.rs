//! Cluster-wide statistics of keys: hot keys, big keys, and the accesses to one key.
//!
//! Any replica serves reads, so accesses are summed over the nodes. Big keys are found by a scan of each
//! group, one short step at a time. The results are diagnostics, and are not linearizable.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::error::Result;
use quorate_api::types::{KeyReport, ReportedKey};
use quorate_group::KeyAccesses;
use quorate_node::catalog::namespaces::display_name;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_state::map::{KeySummary, Position};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{
    BIG_KEYS_RESPONSE_DIVISOR, BIG_KEYS_STEP_ENTRIES, HOT_KEYS_PER_NODE, HOT_KEYS_TIMEOUT,
    REPORTED_KEY_BYTES_MAX, REPORTED_KEYS_MAX, VIEW_TIMEOUT,
};

/// One of a node's most accessed keys: its position (its slot and hash, which identify it on all nodes) as
/// a number, its accesses and its description.
pub(crate) type HotKey = (u64, KeyAccesses, ReportedKey);

/// The result of one step of the search for big keys.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BigKeysStep {
    keys: Vec<ReportedKey>,
    /// The position from which to continue, or `None` at the end of the group.
    next: Option<Position>,
}

/// The reports on the keys of the whole cluster.
pub struct KeyReports {
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) admin: Arc<AdminClient>,
}

impl KeyReports {
    /// Returns the `limit` keys with the most recent reads and writes.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet. A node that does not respond only makes the
    /// report incomplete.
    pub async fn hot_keys(&self, limit: usize) -> Result<KeyReport> {
        let metadata = self.requests.router.require_metadata()?;
        let nodes = metadata.nodes.keys().copied().collect();
        let responses =
            self.admin.call_nodes::<Vec<HotKey>>(nodes, &AdminRequest::HotKeys, HOT_KEYS_TIMEOUT).await;
        let complete = responses.len() == metadata.nodes.len();
        let mut sums: BTreeMap<u64, (KeyAccesses, ReportedKey)> = BTreeMap::new();
        for (position, accesses, key) in responses.into_values().flatten() {
            sums.entry(position)
                .and_modify(|(sum, _)| *sum = sum.merged(accesses))
                .or_insert((accesses, key));
        }
        let mut hottest: Vec<_> = sums.into_values().collect();
        hottest.sort_by_key(|(accesses, _)| Reverse(accesses.total()));
        let keys = hottest.into_iter().take(limit).map(|(accesses, key)| ReportedKey {
            reads: Some(accesses.reads.into()),
            writes: Some(accesses.writes.into()),
            ..key
        });
        Ok(KeyReport { keys: keys.collect(), complete })
    }

    /// Returns the `limit` keys that use the most memory. Shortly before the deadline, returns those found so
    /// far.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet. A group that cannot be searched only makes the
    /// report incomplete.
    pub async fn big_keys(&self, limit: usize, deadline: Instant) -> Result<KeyReport> {
        // Reserve a part of the time for sending the response.
        let deadline =
            deadline - deadline.saturating_duration_since(Instant::now()) / BIG_KEYS_RESPONSE_DIVISOR;
        let metadata = self.requests.router.require_metadata()?;
        let mut report = KeyReport { keys: Vec::new(), complete: true };
        for &group in metadata.groups.keys() {
            let is_done = self.search_group(group, &mut report.keys, limit, deadline).await;
            report.complete &= is_done;
        }
        Ok(report)
    }

    /// Adds a group's big keys to `keys`. Returns whether all of the group was searched.
    async fn search_group(
        &self,
        group: GroupId,
        keys: &mut Vec<ReportedKey>,
        limit: usize,
        deadline: Instant,
    ) -> bool {
        let mut from = Position::default();
        while Instant::now() < deadline {
            let bytes_min = keys.last().filter(|_| keys.len() == limit).map_or(0, |last| last.bytes);
            let request = AdminRequest::BigKeys { group, from, limit, bytes_min };
            let step_deadline = deadline.min(Instant::now() + ADMIN_RPC_TIMEOUT);
            let Ok(step) = self.admin.call_leader::<BigKeysStep>(group, &request, step_deadline).await else {
                return false;
            };
            keys.extend(step.keys);
            keys.sort_by_key(|key| Reverse(key.bytes));
            keys.truncate(limit);
            let Some(next) = step.next else { return true };
            from = next;
            // A request to this node itself completes without waiting, so the search would otherwise occupy
            // the thread until its end.
            tokio::task::yield_now().await;
        }
        false
    }

    /// Returns the recent accesses to a key, summed over its reachable replicas, or `None` if they know of
    /// none.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet, or the key's slot has no owner.
    pub async fn accesses(&self, key: &Key) -> Result<Option<KeyAccesses>> {
        let metadata = self.requests.router.require_metadata()?;
        let group = self.requests.router.group_of(key.slot())?;
        let request = AdminRequest::KeyAccesses { position: Position::of(key) };
        let mut nodes: Vec<_> = metadata.groups.get(&group).into_iter().flatten().copied().collect();
        nodes.retain(|&node| node == self.storage.id || !self.requests.router.is_unresponsive(node));
        let responses = self.admin.call_nodes::<Option<KeyAccesses>>(nodes, &request, VIEW_TIMEOUT).await;
        Ok(responses.into_values().flatten().reduce(KeyAccesses::merged))
    }

    pub(crate) fn own_accesses(&self, position: Position) -> Option<KeyAccesses> {
        let stats = &self.storage.replicas.deps().key_stats;
        stats.accesses(position, stats.now_s())
    }

    /// Returns this node's most accessed keys, except those that no longer exist.
    pub(crate) fn own_hot_keys(&self) -> Result<Vec<HotKey>> {
        let metadata = self.requests.router.require_metadata()?;
        let stats = &self.storage.replicas.deps().key_stats;
        let describe = |(position, accesses): (Position, KeyAccesses)| {
            let group = metadata.group_of(position.slot())?;
            let replica = self.storage.replicas.get(group)?;
            let summary = replica.map().read().view().summary_at(position)?;
            Some((position.to_number(), accesses, reported(&metadata, group, &summary)))
        };
        Ok(stats.hottest(HOT_KEYS_PER_NODE, stats.now_s()).into_iter().filter_map(describe).collect())
    }

    pub(crate) fn big_keys_step(
        &self,
        group: GroupId,
        from: Position,
        limit: usize,
        bytes_min: u64,
    ) -> Result<BigKeysStep> {
        let metadata = self.requests.router.require_metadata()?;
        let replica = self.storage.replica(group)?;
        let limit = limit.min(REPORTED_KEYS_MAX);
        let (found, next) =
            replica.map().read().view().largest_keys(from, BIG_KEYS_STEP_ENTRIES, limit, bytes_min);
        Ok(BigKeysStep {
            keys: found.iter().map(|summary| reported(&metadata, group, summary)).collect(),
            next,
        })
    }
}

fn reported(metadata: &ClusterMetadata, group: GroupId, summary: &KeySummary) -> ReportedKey {
    let name = summary.key.user_key();
    let (shown, omitted) = name.split_at(name.len().min(REPORTED_KEY_BYTES_MAX));
    ReportedKey {
        ns: display_name(metadata, summary.key.namespace()),
        key: format!("{}{}", shown.escape_ascii(), if omitted.is_empty() { "" } else { "..." }),
        group,
        kind: summary.kind.to_owned(),
        bytes: summary.bytes,
        elements: summary.elements,
        reads: None,
        writes: None,
    }
}
