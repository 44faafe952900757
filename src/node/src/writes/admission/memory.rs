//! The memory limits of a group's nodes, and the checks of writes against them and against quotas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::{NamespaceSettings, eviction_advice};
use quorate_config::online::Capacity;
use quorate_config::resource_plan::log_cache_bytes;
use quorate_group::{Batch, Group, QuotaRefusal};
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::{Few, GroupId, NodeId};
use quorate_state::command::{Command, Expiry, Growth, RecordTerms, Stage, decode_commands};
use quorate_state::map::IdempotencyUsage;
use quorate_transport::peer::PeerState;

use super::{Admission, copied_bytes};
use crate::limits::{MEMORY_REMEASURE_BYTES, MEMORY_RESERVE_DIVISOR, MEMORY_SCRIPT_RESERVE_DIVISOR};
use crate::memory_shares::{group_quota, keys_bytes_max};
use crate::metadata::ClusterMetadata;
use crate::rpc::Declined;
use crate::storage::describe_gaps;

/// The memory that a node uses and its limit, in bytes.
#[derive(Clone, Copy)]
struct NodeMemory {
    node: NodeId,
    used: u64,
    limit: u64,
}

impl Admission {
    /// Records the capacities that other nodes have reported, and discards what no longer applies.
    pub fn record_capacities(&self, reported: impl IntoIterator<Item = (NodeId, Capacity)>) {
        let metadata = self.router.metadata();
        let mut capacities = self.capacities.lock();
        let before = capacities.clone();
        capacities
            .retain(|node, _| metadata.as_ref().is_none_or(|metadata| metadata.nodes.contains_key(node)));

        // A node that is down will restart with the same memory, but its heap will not be fragmented.
        for (&node, capacity) in capacities.iter_mut() {
            if self
                .router
                .storage
                .transport
                .health(node)
                .is_some_and(|health| health.state == PeerState::Down)
            {
                capacity.gap_bytes = 0;
            }
        }
        capacities.extend(reported);
        let has_changed = *capacities != before;
        drop(capacities);

        let own = self.router.storage.config().memory_max;
        self.has_smaller_peer
            .store(self.memory_limits().values().any(|&limit| limit < own), Ordering::Relaxed);
        if has_changed {
            self.router.storage.memory_limits_changed.send_replace(());
        }
    }

    /// Returns the memory use and limit of the group's node that has the least free memory. That node
    /// decides, because every replica must store what the leader accepts.
    fn fullest_node(&self, group: GroupId) -> NodeMemory {
        let storage = &self.router.storage;
        let own =
            NodeMemory { node: storage.id, used: storage.memory_bytes(), limit: storage.memory_limit() };
        let Some(metadata) =
            self.has_smaller_peer.load(Ordering::Relaxed).then(|| self.router.metadata()).flatten()
        else {
            return own;
        };
        let mut fullest = own;
        for (node, limit) in self.memory_limits() {
            if limit >= own.limit || !metadata.groups.get(&group).is_some_and(|nodes| nodes.contains(&node)) {
                continue;
            }

            // A peer's use is estimated: its log cache, and the data of its groups.
            let groups = metadata.groups.iter().filter(|(_, nodes)| nodes.contains(&node));
            let used = log_cache_bytes(limit) + groups.map(|(&group, _)| self.bytes_of(group)).sum::<u64>();

            // This compares the free memory, `limit - used`, without a subtraction that could underflow.
            if limit + fullest.used < fullest.limit + used {
                fullest = NodeMemory { node, used, limit };
            }
        }
        fullest
    }

    /// Rejects commands that need more memory if a node of the group is at its memory limit and nothing can
    /// be evicted.
    pub(super) fn check_quota(&self, replica: &Group, batch: &Batch) -> Result<(), Declined> {
        // The periodic measurement is too late for short commands that store a lot, such as `SETRANGE` or
        // `COPY`.
        if replica.quotas().take_growth(MEMORY_REMEASURE_BYTES) {
            self.router.storage.measure_memory();
        }
        self.router.storage.check_gaps();

        let NodeMemory { node, used, limit } = self.fullest_node(replica.id());
        // A copy is at most as large as the data, so it always fits while half of the memory is free.
        let may_overflow = used > limit / 2 && used < limit && !replica.quotas().can_evict();
        let copied = || may_overflow.then(|| copied_bytes(replica, batch, chunk_bytes() as u64)).flatten();

        // The first chunk of a large value declares the size of the whole value.
        if let Some(bytes) = Stage::declared_bytes(&batch.commands).or_else(copied) {
            let available = if replica.quotas().can_evict() { limit } else { limit.saturating_sub(used) };
            if bytes > available && replica.quotas().are_known() {
                let detail = format!(
                    "a value of {bytes} bytes does not fit into the memory of node {node}, which uses {used} of \
                     {limit} bytes; {}",
                    self.memory_remedies(node, batch)
                );
                return Err(Declined::Error(
                    Error::not_applied(ErrorKind::QuotaExceeded, detail).group(replica.id()),
                ));
            }
        }

        if used < limit || replica.quotas().can_evict() {
            return Ok(());
        }

        // Above the limit, a small reserve remains for commands that add little. If the limit was lowered at
        // runtime, the reserve is still a fraction of the memory that the node was started with.
        let provided =
            if node == self.router.id { limit.max(self.router.storage.own_config.memory_max) } else { limit };

        // `Growth::Metadata` covers the commands that store no new values, but may make a key or a stream's
        // bookkeeping longer. Scripts with Redis's flag `allow-oom` have a larger reserve.
        let allowed =
            if used - limit < provided / MEMORY_RESERVE_DIVISOR { Growth::Metadata } else { Growth::None };
        let has_script_reserve = used - limit < provided / MEMORY_SCRIPT_RESERVE_DIVISOR;
        let is_allowed = |command: &Command| {
            command.growth_on(&replica.map().read()) <= allowed || has_script_reserve && command.allows_oom()
        };
        let commands = decode_commands(batch.commands.clone(), batch.count as usize);
        if commands.is_ok_and(|commands| commands.iter().all(is_allowed)) {
            return Ok(());
        }

        if !replica.quotas().are_known() {
            // The eviction policy is not known yet. Make the router retry shortly.
            return Err(Declined::NotLeader(None));
        }
        let detail = format!(
            "node {node} uses {used} bytes, its memory limit is {limit}, and no key can be evicted; {}",
            self.memory_remedies(node, batch)
        );
        Err(Declined::Error(Error::not_applied(ErrorKind::QuotaExceeded, detail).group(replica.id())))
    }

    fn memory_remedies(&self, node: NodeId, batch: &Batch) -> String {
        let gap_bytes = if node == self.router.id {
            self.router.storage.capacity().gap_bytes
        } else {
            self.capacities.lock().get(&node).map_or(0, |capacity| capacity.gap_bytes)
        };
        if gap_bytes == 0 {
            let ttl_helps = self.router.metadata().is_some_and(|metadata| {
                let mut namespaces = batch.namespaces.as_slice().iter();
                namespaces.any(|&(namespace, _)| metadata.eviction_of(namespace).can_evict(true))
            });
            let keys = if ttl_helps { "delete keys or give them a TTL" } else { "delete keys" };
            return format!(
                "raise --memory-max (`quorate config set`), add nodes, or {keys}; {} (over HTTP: PATCH \
                 /v1/cluster/config or /v1/namespaces/NAME)",
                eviction_advice("NAME")
            );
        }
        format!(
            "the limit is below --memory-max, because {}; deleting large values also helps",
            describe_gaps(gap_bytes)
        )
    }

    /// Rejects a command that writes an evictable string larger than the group's share of memory, or of its
    /// namespace's quota. Eviction would remove the other keys, and then the string. Also rejects any string
    /// that a node of the group lacks the buffers for.
    ///
    /// The sending node checks this before it sends a large value in chunks. The leader would [refuse the
    /// value](check_namespace_quotas) only after it has evicted keys for those chunks.
    pub(in crate::writes) fn check_group_share(
        &self,
        group: GroupId,
        command: &Command,
    ) -> Result<(), Error> {
        let Some(metadata) = self.router.metadata() else { return Ok(()) };
        let Some(share) = group_quota(&metadata, &self.memory_limits(), group) else { return Ok(()) };
        let value_limit = metadata.groups.get(&group).and_then(|nodes| self.value_limit(nodes));
        for set in command.nested().chain([command]).filter_map(Command::as_set) {
            let bytes = set.value.len() as u64;
            if let Some((most, node)) = value_limit.filter(|(most, _)| bytes > *most) {
                let detail = format!(
                    "a value of {bytes} bytes is too large for node {node}, whose memory allows {most}; give it \
                     more memory, or lower --memory-max"
                );
                return Err(Error::not_applied(ErrorKind::TooLarge, detail).group(group));
            }

            let namespace = set.key.namespace();
            let settings = metadata.settings.get(&namespace);
            let has_ttl = match set.expiry {
                Expiry::Default => settings.is_some_and(NamespaceSettings::expires_by_default),
                expiry => !matches!(expiry, Expiry::Never | Expiry::Keep),
            };
            if !metadata.eviction_of(namespace).can_evict(has_ttl) {
                continue;
            }

            let quota =
                settings.and_then(|settings| settings.memory_max_bytes).filter(|_| !command.allows_oom());
            let quota_share =
                quota.map(|quota| (u128::from(quota) * u128::from(share.slots) / u128::from(SLOTS)) as u64);
            let (limit, of, remedy) = match quota_share.filter(|own| *own < share.bytes_max) {
                Some(own) => {
                    (own, "the namespace's quota", "the quota with `quorate namespace set --memory-max`")
                }
                None => (share.bytes_max, "memory", "--memory-max"),
            };
            if bytes > limit {
                let detail = format!(
                    "a value of {bytes} bytes does not fit into group {group}, whose share of {of} is {limit} \
                     bytes; raise {remedy}"
                );
                return Err(Error::not_applied(ErrorKind::QuotaExceeded, detail).group(group));
            }
        }
        Ok(())
    }

    /// Returns the largest value that all these nodes can buffer, and the node that limits it.
    fn value_limit(&self, nodes: &BTreeSet<NodeId>) -> Option<(u64, NodeId)> {
        let storage = &self.router.storage;
        let mut capacities = self.capacities.lock().clone();
        capacities.insert(storage.id, Capacity::of(&storage.own_config));
        let limit_of = |node: &NodeId| Some((storage.plan_of(capacities.get(node)?).value_bytes_max, *node));
        nodes.iter().filter_map(limit_of).min()
    }

    /// Returns the memory limit of this node, and of the other nodes whose capacity is known.
    pub fn memory_limits(&self) -> BTreeMap<NodeId, u64> {
        let storage = &self.router.storage;
        let others = self.capacities.lock();
        let others = others.iter().map(|(&node, capacity)| (node, storage.memory_max_of(capacity)));
        others.chain([(storage.id, storage.memory_limit())]).collect()
    }

    /// Returns the memory that the idempotency records of a group may use. The groups on a node divide its
    /// budget and its free memory equally. The caller sets the TTL.
    pub(crate) fn record_terms(&self, group: GroupId) -> RecordTerms {
        let config = self.router.storage.config();
        let memory_limit = if self.has_smaller_peer.load(Ordering::Relaxed) {
            self.memory_limits().into_values().min().unwrap_or(0)
        } else {
            self.router.storage.memory_limit()
        };
        let node_budget = config.idempotency_bytes(memory_limit);

        let terms = self.router.metadata.with(|metadata| {
            let replicas: usize = metadata.groups.values().map(BTreeSet::len).sum();
            let groups_per_node = replicas.div_ceil(metadata.nodes.len().max(1)).max(1) as u64;

            // The budget does not count as free, even while it is unused. An operator who has chosen the
            // memory for records gets no more than that.
            let free_bytes = match config.idempotency_memory {
                Some(_) => 0,
                None => keys_bytes_max(memory_limit)
                    .saturating_sub(node_budget)
                    .saturating_sub(self.fullest_node_bytes(metadata, group)),
            };
            (node_budget / groups_per_node, free_bytes / groups_per_node)
        });

        let (budget_bytes, free_bytes) = terms.unwrap_or((node_budget, 0));
        RecordTerms { ttl_ms: 0, budget_bytes, free_bytes, group }
    }

    /// Returns the memory that the idempotency records of a replica use, and may use.
    pub fn idempotency_usage(&self, replica: &Group) -> IdempotencyUsage {
        let terms = self.record_terms(replica.id());
        replica.map().read().idempotency_usage(&terms)
    }

    /// Returns the most bytes that the groups take on any node of `group`.
    fn fullest_node_bytes(&self, metadata: &ClusterMetadata, group: GroupId) -> u64 {
        let Some(nodes) = metadata.groups.get(&group) else { return u64::MAX };

        let mut totals: Few<u64> = std::iter::repeat_n(0, nodes.len()).collect();
        for (&other, other_nodes) in &metadata.groups {
            if other_nodes.is_disjoint(nodes) {
                continue;
            }
            let bytes = self.bytes_of(other);
            for (total, node) in totals.iter_mut().zip(nodes) {
                *total += if other_nodes.contains(node) { bytes } else { 0 };
            }
        }
        totals.into_iter().max().unwrap_or(0)
    }

    /// Returns the size of a group's map, from the local replica or else from the reports of other nodes.
    fn bytes_of(&self, group: GroupId) -> u64 {
        match self.router.storage.replicas.get(group) {
            Some(replica) => replica.quotas().map_bytes(),
            None => self.group_bytes.lock().get(&group).copied().unwrap_or(0),
        }
    }
}

/// Rejects a batch that adds data to a full namespace, or stores an entry that is too large to be kept.
pub(crate) fn check_namespace_quotas(replica: &Group, batch: &Batch) -> Result<(), Declined> {
    let refused = |detail| Error::not_applied(ErrorKind::QuotaExceeded, detail);
    match replica.quotas().refusal(batch) {
        None => Ok(()),
        Some(QuotaRefusal::Full(detail)) => Err(Declined::Error(refused(detail).group(replica.id()))),
        // The error names no group, because a pipeline would take that group for full, and fail its other
        // writes too.
        Some(QuotaRefusal::TooLarge(detail)) => Err(Declined::Error(refused(detail))),
    }
}
