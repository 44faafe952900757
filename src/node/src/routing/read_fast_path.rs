//! The read fast path: values are copied directly from the maps of local replicas into the reply.
//!
//! Keys of several groups are kept in order by the rule of `read_pipeline`.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_base::key::{Key, NamespaceId};
use quorate_base::limits::HEAVY_READ_BYTES;
use quorate_common::Few;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::trace::Protocol;
use quorate_group::Group;
use quorate_state::command::Condition;
use quorate_state::map::{KeyRef, Lookup, ValuePart};
use tokio::time::{Instant, timeout_at};

use super::Requests;
use super::router::proof;
use crate::Node;
use crate::limits::{ORDERED_READS_MAX, READ_ATTEMPT_MAX};

/// Reads whose local replicas contain every write that was acknowledged before [`Node::confirm_reads`] was called.
#[derive(Debug)]
pub struct ConfirmedReads<'k> {
    /// The keys with their groups. There is at least one.
    keys: Few<(GroupId, KeyRef<'k>)>,
    /// With several groups: for each key, the condition that it has not changed since the reads began.
    conditions: Vec<Option<Condition>>,
    /// Each replica, with its leader's time in ms.
    replicas: Few<(Arc<Group>, u64)>,
    consistency: Consistency,
}

impl ConfirmedReads<'_> {
    /// Returns the group of the first key.
    pub fn group(&self) -> GroupId {
        self.keys[0].0
    }

    /// Passes values to `visit` for as long as the reads appear to execute in order.
    fn read(&self, mut visit: impl FnMut(Option<&[u8]>) -> bool) {
        let mut start = 0;
        for run in self.keys.chunk_by(|one, next| one.0 == next.0) {
            let found = self.replicas.iter().find(|(replica, _)| replica.id() == run[0].0);
            let Some((replica, now_ms)) = found else { return };
            let mut accepted = 0;
            replica.reads().read_in_place(run.iter().map(|(_, key)| *key), *now_ms, |value| {
                let continues = visit(value);
                accepted += usize::from(continues);
                continues
            });
            let end = start + run.len();
            if accepted < run.len() || end == self.keys.len() {
                return;
            }
            let map = replica.map().read();
            let is_unchanged = run.iter().zip(&self.conditions[start..end]).all(|((_, key), condition)| {
                condition.is_some_and(|condition| map.meets_in_place(*key, condition))
            });
            if !is_unchanged {
                return;
            }
            start = end;
        }
    }
}

impl Node {
    /// Returns whether a namespace has a rate limit. If so, reads must use [`Self::read_many`], which
    /// enforces it.
    pub fn has_rate(&self, namespace: NamespaceId) -> bool {
        self.inner.requests.rates.has(&namespace)
    }

    /// Estimates how many bytes of a value a read would return, from the local replica, which may be stale. Returns 0
    /// for a command on a small collection. Without a local replica, only a range of a collection counts as large.
    pub fn estimate_read_bytes(&self, key: &Key, part: &ValuePart) -> usize {
        let value_len = || {
            let replica = self.inner.storage.replicas.get(self.group_of(key).ok()?)?;
            let found = replica.map().read().get_part(key, &ValuePart::Metadata);
            if let Lookup::Hit(entry) = found { Some(entry.len as usize) } else { None }
        };
        match part {
            ValuePart::Full | ValuePart::UnlessLarge => value_len().unwrap_or(0),
            ValuePart::UpTo(bytes) => value_len().filter(|len| *len as u64 <= *bytes).unwrap_or(0),
            ValuePart::Range(ends) => {
                value_len().and_then(|len| ends.within(len)).map_or(0, |range| range.len())
            }
            ValuePart::Call(call) => self.estimate_call_bytes(key, part, call.command.reads_range()),
            ValuePart::Metadata | ValuePart::DryRun(_) => 0,
        }
    }

    fn estimate_call_bytes(&self, key: &Key, part: &ValuePart, reads_range: bool) -> usize {
        let Some(replica) = self.group_of(key).ok().and_then(|group| self.inner.storage.replicas.get(group))
        else {
            return if reads_range { HEAVY_READ_BYTES } else { 0 };
        };
        let map = replica.map().read();
        let metadata = map.get_part(key, &ValuePart::Metadata);
        if matches!(metadata, Lookup::Hit(entry) if entry.len > HEAVY_READ_BYTES as u64)
            && let Lookup::Hit(entry) = map.get_or_defer(key, part)
        {
            return entry.unshared_bytes();
        }
        0
    }

    /// Prepares linearizable or lease reads of these keys for [`Self::read_in_place`]. Returns `None` unless this node
    /// has an up-to-date replica of each key.
    pub async fn confirm_reads<'k>(
        &self,
        keys: impl Iterator<Item = KeyRef<'k>>,
        consistency: Consistency,
    ) -> Option<ConfirmedReads<'k>> {
        let requests = &self.inner.requests;
        let mut reads = requests.route_to_replicas(keys, consistency)?;
        if let [(replica, now_ms)] = &mut reads.replicas[..] {
            *now_ms = requests.confirm_replica(replica, consistency).await?;
            return Some(reads);
        }
        reads.conditions = requests.unchanged_conditions(&reads.keys);
        let mut confirmations = Vec::with_capacity(reads.replicas.len());
        for (replica, _) in &reads.replicas {
            confirmations.push(requests.confirm_replica(replica, consistency));
        }
        let times = join_all(confirmations).await;
        for ((_, now_ms), time) in reads.replicas.iter_mut().zip(times) {
            *now_ms = time?;
        }
        Some(reads)
    }

    /// Calls `visit` with the value of each key, in their order, until it returns `false`. It also stops at a key that
    /// needs [`Self::read_many`], for example because it is locked or about to expire, and where the remaining reads
    /// must be confirmed again to stay in order.
    pub fn read_in_place(
        &self,
        reads: &ConfirmedReads<'_>,
        protocol: Protocol,
        mut visit: impl FnMut(Option<&[u8]>) -> bool,
    ) {
        let (mut hits, mut misses) = (0, 0);
        reads.read(|value| {
            *if value.is_some() { &mut hits } else { &mut misses } += 1;
            visit(value)
        });
        let requests = &self.inner.requests;
        requests.lookups.add(hits, misses);
        requests.operations.read_in_place(protocol, reads.consistency, hits, misses);
    }
}

impl Requests {
    pub(super) fn local_leader(&self, group: GroupId) -> Option<Arc<Group>> {
        self.storage.replicas.get(group).filter(|replica| self.admit_leading(replica).is_ok())
    }

    /// Finds the local replica of each key. The result is not confirmed yet.
    fn route_to_replicas<'k>(
        &self,
        keys: impl Iterator<Item = KeyRef<'k>>,
        consistency: Consistency,
    ) -> Option<ConfirmedReads<'k>> {
        if consistency == Consistency::Local {
            return None;
        }
        let mut reads =
            ConfirmedReads { keys: Few::new(), conditions: Vec::new(), replicas: Few::new(), consistency };
        for key in keys {
            if reads.replicas.len() > 1 && reads.keys.len() >= ORDERED_READS_MAX {
                break;
            }
            let group = self.group_of(key.slot()).ok()?;
            if reads.replicas.iter().all(|(replica, _)| replica.id() != group) {
                reads.replicas.push((self.storage.replicas.get(group)?, 0));
            }
            reads.keys.push((group, key));
        }
        (!reads.keys.is_empty()).then_some(reads)
    }

    /// Waits until a replica contains every write acknowledged before the call. Returns its leader's time, in ms.
    async fn confirm_replica(&self, replica: &Arc<Group>, consistency: Consistency) -> Option<u64> {
        let within = || Instant::now() + self.with_round_trips(READ_ATTEMPT_MAX);
        if self.admit_leading(replica).is_err() {
            return self.confirm_follower(replica, consistency, within()).await;
        }
        if !(consistency == Consistency::Lease && replica.reads().can_read_by_lease()) {
            timeout_at(within(), replica.reads().confirm(proof(consistency))).await.ok()?.ok()?;
        }
        Some(replica.now_ms())
    }
}
