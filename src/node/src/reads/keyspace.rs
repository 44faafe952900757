//! Keyspace-wide requests: scan, count and random key.
//!
//! Each group is queried independently. A page or count is linearizable within a group, but different groups
//! are read at slightly different times.
//!
//! A scan visits the keys in the order of their *positions*: by slot, and then by a hash of the key. A cursor
//! is a position, encoded as a number.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::{GroupQuery, QueryOutput};
use quorate_primitives::GroupId;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key, NamespaceId};
use quorate_primitives::limits::{SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use quorate_primitives::slot::{SLOTS, Slot, slot_of_prefix};
use quorate_primitives::time::GroupTime;
use quorate_runtime::random;
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::map::{Entry, KeyPage, Position, ScanRequest, SlotSpan, Usage};

use super::Reader;
use crate::RequestContext;
use crate::limits::{RANDOM_SAMPLE, SCAN_GROUPS_MAX, SCAN_PASSES_MAX, SCAN_WIDENING};
use crate::metadata::ClusterMetadata;
use crate::routing::should_reroute;
use crate::rpc::{GroupRead, GroupResponse};

/// The slots that a request about many keys covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All slots of the cluster.
    All,
    /// The slots of the groups that this node leads when the request begins.
    LedHere,
    /// A single slot.
    Slot(Slot),
}

/// A request for the next page of a scan of a namespace's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// The namespace to scan.
    pub namespace: NamespaceId,
    /// The slots to scan.
    pub scope: Scope,
    /// 0 to begin, and then the cursor that the previous page returned. A cursor is valid on every node, and
    /// never expires.
    pub cursor: u64,
    /// The number of keys to return, from 1 to `SCAN_KEYS_MAX`. There may be more if keys share a position.
    pub limit: usize,
    /// Whether to return each key's entry (value and metadata) as well as the key.
    pub values: bool,
    /// How fresh each page must be.
    pub consistency: Consistency,
}

/// A page of a scan. A key that is present during the whole scan is in exactly one of the pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanPage {
    /// The keys, ordered by slot and hash. The entry is `None` if values were not requested, or if it did not
    /// fit into the page and must be read separately.
    pub found: Vec<(Key, Option<Entry>)>,
    /// The group time at which each key was read. Remaining TTLs are relative to it.
    pub times_ms: Vec<GroupTime>,
    /// The cursor of the next page, or 0 if there is none. A page may be empty although others follow.
    pub next: u64,
    /// The earliest group time among the queried groups.
    pub time_ms: GroupTime,
    /// For `Local`: an upper bound on the age of the page, in ms, if one is known.
    pub staleness_ms: Option<u64>,
}

/// Key statistics of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyCount {
    /// The number of all keys, including expired ones that are not removed yet.
    pub keys: u64,
    /// The memory used by the namespace's keys and values, in bytes.
    pub bytes: u64,
    /// The number of keys that have a TTL.
    pub expiring: u64,
    /// The average remaining TTL of the keys that have one, in ms.
    pub ttl_ms: u64,
}

impl KeyCount {
    /// Sums the statistics of several groups, each with the group time at which it was read, in ms.
    fn of(counts: &[(Usage, GroupTime)]) -> Self {
        let all = counts.iter().fold(Usage::default(), |all, (count, _)| all + *count);
        let left_ms = |(count, time_ms): &(Usage, GroupTime)| {
            count.expiry_time_sum_ms.saturating_sub(u128::from(count.expiring) * u128::from(time_ms.as_ms()))
        };
        let ttls_ms: u128 = counts.iter().map(left_ms).sum();
        let ttl_ms = (ttls_ms / u128::from(all.expiring.max(1))) as u64;
        Self { keys: all.keys, bytes: all.bytes, expiring: all.expiring, ttl_ms }
    }
}

impl Reader {
    /// Returns the next page of keys that begin with `prefix`.
    ///
    /// Slots are scanned in order, so only the groups that contribute to the page are queried. The first
    /// query covers the estimated number of slots for one page, and each further query covers more.
    pub(crate) async fn scan(
        &self,
        scan: Scan,
        prefix: &[u8],
        context: RequestContext<'_>,
    ) -> Result<ScanPage> {
        let from = Position::from_number(scan.cursor).ok_or_else(|| {
            Error::of_read(
                ErrorKind::BadRequest,
                "invalid cursor: use 0 or the cursor returned with the previous page",
            )
        })?;
        let scope = match (scan.scope, slot_of_prefix(prefix)) {
            // All keys with a prefix that contains a hash tag are in one slot.
            (Scope::All, Some(slot)) => Scope::Slot(slot),
            (scope, _) => scope,
        };

        let limit = scan.limit.clamp(1, SCAN_KEYS_MAX);
        let mut page = PageBuilder::default();
        let mut position = Some(from);
        let mut slots = self.slots_of_keys(scan.namespace, limit, from.slot());
        let mut time_slice = YieldBudget::default();

        for _ in 0..SCAN_PASSES_MAX {
            let Some(from) = position else { break };
            let remaining = limit - page.rows.len();
            let walk = |slots: &[SlotSpan], groups: usize| {
                GroupQuery::Page(ScanRequest {
                    namespace: scan.namespace,
                    slots: slots.to_vec(),
                    from,
                    prefix: prefix.to_vec(),
                    limit: remaining,
                    bytes: SCAN_BYTES_MAX / groups,
                    values: scan.values,
                })
            };

            let range = QueryRange { scope, from: from.slot(), slots, groups_max: SCAN_GROUPS_MAX };
            let (seen, end) = self.read_all(range, scan.consistency, walk, context).await?;
            position = page.add(seen, end, remaining);

            if page.rows.len() >= limit || page.value_bytes() >= SCAN_BYTES_MAX {
                break;
            }
            slots = slots.saturating_mul(SCAN_WIDENING);
            time_slice.yield_if_exhausted().await;
        }

        page.finish(position).map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))
    }

    /// Estimates how many slots hold this many keys of a namespace, from this node's replica of the group
    /// that owns `slot`. No result depends on the estimate.
    fn slots_of_keys(&self, namespace: NamespaceId, keys: usize, slot: Slot) -> usize {
        let group = self.router.metadata().and_then(|metadata| metadata.group_of(slot));
        let Some(replica) = group.and_then(|group| self.router.storage.replicas.get(group)) else { return 1 };
        let map = replica.map().read();
        let stored = map.keyspace().namespace_usage(namespace).keys as usize;
        let slots = map.owned().1.len();
        (keys * slots).checked_div(stored).map_or(SLOTS.into(), |slots| slots + 1)
    }

    /// Returns the statistics of each namespace, except the server's internal ones, whose ids begin at
    /// `IDEMPOTENCY_RECORDS`.
    pub(crate) async fn count(
        &self,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<BTreeMap<NamespaceId, KeyCount>> {
        let range = QueryRange::all(scope);
        let count = |slots: &[SlotSpan], _| GroupQuery::Count(slots.to_vec());
        let (seen, _) = self.read_all(range, Consistency::Linearizable, count, context).await?;
        let mut namespaces: BTreeMap<NamespaceId, Vec<(Usage, GroupTime)>> = BTreeMap::new();
        for response in seen.into_iter().map(|seen| seen.reading) {
            let QueryOutput::Count(counts) = response.output else { continue };
            for (namespace, count) in
                counts.into_iter().filter(|(namespace, _)| *namespace < IDEMPOTENCY_RECORDS)
            {
                namespaces.entry(namespace).or_default().push((count, response.time_ms));
            }
        }
        Ok(namespaces.into_iter().map(|(namespace, counts)| (namespace, KeyCount::of(&counts))).collect())
    }

    /// Returns a random key. First finds a slot that has keys, starting from a random one. Then picks one of
    /// the keys after a random position in that slot.
    pub(crate) async fn random_key(
        &self,
        namespace: NamespaceId,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<Option<Key>> {
        let anywhere = Position::within(random::below(SLOTS.into()) as Slot, 0);
        let Some(first) = self.some_keys(namespace, scope, anywhere, 1, context).await?.pop() else {
            return Ok(None);
        };
        let slot = first.slot();
        let within = Position::within(slot, random::bits64() as u32);
        let mut some = self.some_keys(namespace, Scope::Slot(slot), within, RANDOM_SAMPLE, context).await?;
        // The slot's keys may all have been removed since the first key was found.
        if some.is_empty() {
            return Ok(Some(first));
        }
        Ok(Some(some.swap_remove(random::below(some.len()))))
    }

    /// Returns up to `limit` keys after a position or, if there are none, from the beginning.
    async fn some_keys(
        &self,
        namespace: NamespaceId,
        scope: Scope,
        from: Position,
        limit: usize,
        context: RequestContext<'_>,
    ) -> Result<Vec<Key>> {
        let consistency = Consistency::Linearizable;
        let values = false;
        for start in [from.to_number(), 0] {
            let mut scan = Scan { namespace, scope, cursor: start, limit, values, consistency };
            loop {
                let page = self.scan(scan.clone(), &[], context).await?;
                if !page.found.is_empty() {
                    return Ok(page.found.into_iter().map(|(key, _)| key).collect());
                }
                if page.next == 0 {
                    break;
                }
                scan.cursor = page.next;
            }
        }
        Ok(Vec::new())
    }

    /// Queries the groups in parallel, starting over if one no longer owns its slots. `query` gets a
    /// group's slots and the number of queried groups. Returns the responses, and the position of the first
    /// slot not covered, if any.
    async fn read_all(
        &self,
        range: QueryRange,
        consistency: Consistency,
        query: impl Fn(&[SlotSpan], usize) -> GroupQuery,
        context: RequestContext<'_>,
    ) -> Result<(Vec<GroupResponse>, Option<Position>)> {
        loop {
            let plan = self.plan_query(range)?;
            let reads = plan.groups.iter().map(|(&group, slots)| {
                let read = GroupRead::new(group, consistency, query(slots, plan.groups.len()));
                async move { Ok::<_, Error>((group, self.read_group(read, context).await?)) }
            });
            let seen = match try_join_all(reads).await {
                // One of the groups has been removed, and the slot table shows that now.
                Err(error) if should_reroute(&error, context.deadline) => {
                    self.router.await_table().await;
                    continue;
                }
                seen => seen?,
            };
            let Some((group, _)) = seen.iter().find(|(_, seen)| seen.reading.output == QueryOutput::NotOwner)
            else {
                return Ok((seen.into_iter().map(|(_, seen)| seen).collect(), plan.end));
            };
            self.router.await_move(*group, context.deadline).await.map_err(Error::without_outcome)?;
        }
    }

    pub(crate) fn plan_query(&self, range: QueryRange) -> Result<QueryPlan> {
        let metadata = self.router.require_metadata().map_err(Error::without_outcome)?;
        let matters = range.scope == Scope::LedHere;
        let led: BTreeSet<GroupId> = metadata
            .groups
            .keys()
            .copied()
            .filter(|&group| matters && self.router.storage.leads(group))
            .collect();

        // An empty result would be taken for the keys of the slots that the client believes to be here.
        if matters && !led.iter().any(|&group| metadata.has_slots(group)) {
            let detail = "this node leads no slots; reload the slot map, and query the primaries";
            return Err(Error::of_read(ErrorKind::NoLeader, detail));
        }
        Ok(QueryPlan::of(&metadata, &range, &led))
    }
}

/// The slots that a query covers, and how many groups it may contact.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryRange {
    pub(crate) scope: Scope,
    pub(crate) from: Slot,
    /// The minimum number of slots to cover, starting at `from`. The last slot range is covered to its end,
    /// because continuing within a group is cheaper than querying another.
    pub(crate) slots: usize,
    pub(crate) groups_max: usize,
}

impl QueryRange {
    pub(crate) fn all(scope: Scope) -> Self {
        Self { scope, from: 0, slots: SLOTS.into(), groups_max: usize::MAX }
    }
}

/// A scan page that is being filled.
#[derive(Debug, Default)]
struct PageBuilder {
    rows: Vec<ScannedKey>,
    /// For each group response, its group time and (for a local read) its maximum staleness, in ms.
    read_times: Vec<(GroupTime, Option<u64>)>,
}

impl PageBuilder {
    /// Adds up to `limit` keys from the groups' responses. Returns the position from which to continue.
    fn add(&mut self, seen: Vec<GroupResponse>, end: Option<Position>, limit: usize) -> Option<Position> {
        self.read_times.extend(seen.iter().map(|seen| (seen.reading.time_ms, seen.staleness_ms)));
        let pages = seen.into_iter().filter_map(|seen| match seen.reading.output {
            QueryOutput::Page(page) => Some((page, seen.reading.time_ms)),
            _ => None,
        });
        let (rows, next) = merged(pages.collect(), end, limit);
        self.rows.extend(rows);
        next
    }

    fn value_bytes(&self) -> usize {
        self.rows.iter().filter_map(|row| Some(row.entry.as_ref()?.uncompressed_bytes())).sum()
    }

    fn finish(self, next: Option<Position>) -> Result<ScanPage, DecodeError> {
        let time_ms = self.read_times.iter().map(|(time_ms, _)| *time_ms).min().unwrap_or(GroupTime::ZERO);
        // A page is as old as the oldest of its parts. If the age of one part is unknown, so is the age of
        // the page.
        let ages: Option<Vec<u64>> = self.read_times.into_iter().map(|(_, age_ms)| age_ms).collect();
        let staleness_ms = ages.and_then(|ages| ages.into_iter().max());
        let decompress = |ScannedKey { key, entry, time_ms }| {
            Ok(((key, entry.map(Entry::decompressed).transpose()?), time_ms))
        };
        let rows: Vec<_> = self.rows.into_iter().map(decompress).collect::<Result<_, DecodeError>>()?;
        let (found, times_ms) = rows.into_iter().unzip();
        Ok(ScanPage { found, times_ms, next: next.map_or(0, Position::to_number), time_ms, staleness_ms })
    }
}

/// The slots to query, by group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct QueryPlan {
    /// The slots of each group, in order.
    pub(crate) groups: BTreeMap<GroupId, Vec<SlotSpan>>,
    /// The position of the first slot not covered, or `None` if all are.
    pub(crate) end: Option<Position>,
}

/// A key of a merged page.
#[derive(Debug)]
pub(crate) struct ScannedKey {
    key: Key,
    entry: Option<Entry>,
    /// The group time at which the key was read.
    time_ms: GroupTime,
}

impl QueryPlan {
    /// Plans a query. `led` contains the groups that this node leads.
    pub(crate) fn of(metadata: &ClusterMetadata, range: &QueryRange, led: &BTreeSet<GroupId>) -> Self {
        let QueryRange { scope, from, slots, groups_max } = *range;
        let (first, last) = match scope {
            Scope::Slot(slot) => (slot.max(from), slot),
            Scope::All | Scope::LedHere => (from, SLOTS - 1),
        };
        let mut plan = Self::default();
        let mut count = 0;
        for range in
            metadata.slots.iter().filter(|range| scope != Scope::LedHere || led.contains(&range.group))
        {
            let span = (range.first.max(first), range.last.min(last));
            if span.0 > span.1 {
                continue;
            }
            let is_one_too_many = !plan.groups.contains_key(&range.group) && plan.groups.len() == groups_max;
            if count >= slots || is_one_too_many {
                plan.end = Some(Position::start_of(span.0));
                break;
            }
            plan.groups.entry(range.group).or_default().push(span);
            count += usize::from(span.1 - span.0) + 1;
        }
        plan
    }
}

/// Merges the pages of all groups into one, in order of position. Each key gets the group time of its page.
/// Also returns the position from which to continue. If a group did not reach the end of its slots, the
/// merged page ends there: later keys of other groups are read again for a later page.
pub(crate) fn merged(
    pages: Vec<(KeyPage, GroupTime)>,
    end: Option<Position>,
    limit: usize,
) -> (Vec<ScannedKey>, Option<Position>) {
    let mut next = pages.iter().filter_map(|(page, _)| page.next).chain(end).min();
    let rows = pages.into_iter().flat_map(|(page, time_ms)| {
        page.found.into_iter().map(move |(key, entry)| ScannedKey { key, entry, time_ms })
    });
    let mut rows: Vec<ScannedKey> =
        rows.filter(|row| next.is_none_or(|next| Position::of(&row.key) < next)).collect();
    rows.sort_by_cached_key(|row| Position::of(&row.key));
    if let Some(last) = rows.get(limit.max(1) - 1) {
        // Keys that share a position must be on the same page.
        let last = Position::of(&last.key);
        let count = rows.partition_point(|row| Position::of(&row.key) <= last);
        if let Some(behind) = rows.get(count) {
            next = Some(Position::of(&behind.key));
        }
        rows.truncate(count);
    }
    (rows, next)
}

#[cfg(test)]
mod tests;
