//! Executes the keyspace commands `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` and `FLUSHALL`, and
//! reports the statistics of `OBJECT` and `MEMORY STATS`.
//!
//! On the standalone port they cover the whole cluster. On the cluster port, the reads cover the groups that
//! this node leads, because Redis Cluster clients add up the replies of all primaries. The client's list of
//! primaries may be [outdated](crate::slot_maps), so a flush covers all groups there too.

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::{AccessStatistic, Context, KeyspaceOp, ScanPlan};
use quorate_commands::planners::glob::Glob;
use quorate_commands::planners::keys::type_of;
use quorate_commands::planners::keyspace::{matching, random_key_reply, scan_reply};
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::{MemoryUsage, Read, ReadOk, RequestContext, Scan, Scope};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{KEY_BYTES_MAX, SCAN_KEYS_MAX};
use quorate_state::map::ValuePart;
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::limits::RESP_KEYS_BYTES_MAX;
use crate::session::Session;
use crate::slot_maps::Lister;

pub(crate) async fn run(
    node: &ClusterNode,
    context: &Context,
    session: &Session,
    keyspace: KeyspaceOp,
) -> Value {
    let lister = Lister::of(session);
    let namespace = context.namespace;
    let consistency = session.consistency;
    let scan = |scope| Scan { namespace, scope, cursor: 0, limit: SCAN_KEYS_MAX, values: false, consistency };
    let request = session.request(node);

    let reply = match keyspace {
        KeyspaceOp::Scan(plan) => page(node, &lister, scan(Scope::All), plan, request).await,
        KeyspaceOp::Keys(pattern) => list(node, &lister, |scope| keys(node, scan(scope), &pattern)).await,
        KeyspaceOp::Size => {
            let usage = list(node, &lister, |scope| node.count(scope, request)).await;
            usage.map(|usage| Value::count(usage.get(&namespace).map_or(0, |usage| usage.keys)))
        }
        KeyspaceOp::Random => {
            let key = list(node, &lister, |scope| node.random_key(namespace, scope, request)).await;
            key.map(|key| random_key_reply(key.as_ref()))
        }
        KeyspaceOp::Accesses(key, statistic) => stored_key_statistic(node, &key, statistic, request).await,
        KeyspaceOp::MemoryStats => Ok(memory_stats(node)),
        KeyspaceOp::Flush => node.flush(Some(namespace), Scope::All, request).await.map(|()| Value::OK),
        KeyspaceOp::FlushAll => node.flush(None, Scope::All, request).await.map(|()| Value::OK),
    };
    reply.unwrap_or_else(Value::from)
}

/// Returns the reply to `MEMORY STATS`. The numbers are those of `INFO memory`.
pub(crate) fn memory_stats(node: &ClusterNode) -> Value {
    let storage = node.storage();
    let MemoryUsage { used_bytes, map_bytes, peak_bytes, resident_bytes, .. } = storage.memory_usage();
    let keys = storage.stored_keys();
    let ratio = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    let mut fields = vec![
        ("peak.allocated", Value::count(peak_bytes)),
        ("total.allocated", Value::count(used_bytes)),
        ("replication.backlog", Value::count(storage.log_memory_bytes())),
        ("clients.normal", Value::count(node.client_memory().used())),
        ("overhead.total", Value::count(used_bytes - map_bytes)),
        ("keys.count", Value::count(keys)),
        ("keys.bytes-per-key", Value::count(used_bytes.checked_div(keys).unwrap_or(0))),
        ("dataset.bytes", Value::count(map_bytes)),
        ("dataset.percentage", Value::Double(100.0 * ratio(map_bytes, used_bytes))),
        ("peak.percentage", Value::Double(100.0 * ratio(used_bytes, peak_bytes))),
    ];
    if let Some(resident) = resident_bytes {
        fields.push(("fragmentation", Value::Double(ratio(resident, used_bytes))));
        fields.push(("fragmentation.bytes", Value::Int(resident.cast_signed() - used_bytes.cast_signed())));
    }
    Value::Map(fields.into_iter().map(|(name, value)| (Value::text(name), value)).collect())
}

/// Executes `read` on the slots that a listing of this client covers.
async fn list<T, F: Future<Output = Result<T>>>(
    node: &ClusterNode,
    lister: &Lister,
    read: impl FnOnce(Scope) -> F,
) -> Result<T> {
    let listing = lister.begin(node, None)?;
    let found = read(listing.scope()).await?;
    listing.finish(node).map(|()| found)
}

/// Returns the reply to `OBJECT FREQ` or `OBJECT IDLETIME`.
pub(crate) async fn stored_key_statistic(
    node: &ClusterNode,
    key: &Key,
    statistic: AccessStatistic,
    context: RequestContext<'_>,
) -> Result<Value> {
    let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Metadata);
    match node.read_many(vec![read], context).await.pop().transpose()? {
        Some(ReadOk { entry: Some(entry), time_ms, .. }) => {
            key_statistic(node, key, statistic, time_ms.ms_since(entry.modified_ms)).await
        }
        _ => Ok(Value::Null),
    }
}

/// Returns a statistic of an existing key, whose value was last written `unchanged_ms` ago. The frequency
/// is the number of recent accesses, and the idle time is in seconds.
pub(crate) async fn key_statistic(
    node: &ClusterNode,
    key: &Key,
    statistic: AccessStatistic,
    unchanged_ms: u64,
) -> Result<Value> {
    let accesses = node.key_reports().accesses(key).await?;
    let number = match statistic {
        AccessStatistic::Frequency => accesses.map_or(0, |accesses| accesses.total()),
        AccessStatistic::IdleTime => {
            // The node may have no record of the key's accesses, but the last write was an access too.
            accesses.map_or(u64::MAX, |accesses| u64::from(accesses.idle_s)).min(unchanged_ms / 1000)
        }
    };
    Ok(Value::count(number))
}

async fn page(
    node: &ClusterNode,
    lister: &Lister,
    scan: Scan,
    plan: ScanPlan,
    context: RequestContext<'_>,
) -> Result<Value> {
    let consistency = scan.consistency;
    let prefix = plan.pattern.as_ref().map(scan_prefix).unwrap_or_default();
    let listing = lister.begin(node, Some(plan.cursor))?;
    let scan = Scan { scope: listing.scope(), cursor: listing.position, limit: plan.limit, ..scan };
    let page = node.scan_prefix(scan, &prefix, context).await?;

    let mut keys: Vec<Key> = page.found.into_iter().map(|(key, _)| key).collect();
    if let Some(kind) = plan.kind {
        keys = filter_by_type(node, keys, &kind, consistency, context).await?;
    }
    Ok(scan_reply(plan.pattern.as_ref(), keys, listing.finish_page(node, page.next)?))
}

/// Returns a prefix of every key that matches a pattern, by which the groups filter their keys.
pub(crate) fn scan_prefix(pattern: &Glob) -> Vec<u8> {
    let mut prefix = pattern.literal_prefix();
    prefix.truncate(KEY_BYTES_MAX);
    prefix
}

pub(crate) async fn filter_by_type(
    node: &ClusterNode,
    keys: Vec<Key>,
    kind: &str,
    consistency: Consistency,
    context: RequestContext<'_>,
) -> Result<Vec<Key>> {
    let head = |key: &Key| Read::new(key.clone(), consistency, ValuePart::Metadata);
    let found = node.read_many(keys.iter().map(head).collect(), context).await;
    let found = found.into_iter().collect::<Result<Vec<_>>>()?;
    let has_type = |found: &ReadOk| type_of(found.entry.as_ref()) == kind;
    Ok(keys.into_iter().zip(&found).filter(|(_, found)| has_type(found)).map(|(key, _)| key).collect())
}

/// Returns every matching key. Scans page by page, and fails if the keys do not fit in one reply.
async fn keys(node: &ClusterNode, mut scan: Scan, pattern: &Glob) -> Result<Value> {
    let request = RequestContext::internal(Instant::now() + REQUEST_TIMEOUT_MAX);
    let prefix = scan_prefix(pattern);
    let mut matched = Matched::default();
    loop {
        let page = node.scan_prefix(scan.clone(), &prefix, request).await?;
        scan.cursor = page.next;
        if !matched.add(pattern, page.found.into_iter().map(|(key, _)| key)) || scan.cursor == 0 {
            return Ok(matched.into_reply());
        }
    }
}

/// The keys that have matched a `KEYS` pattern so far.
#[derive(Debug, Default)]
pub(crate) struct Matched {
    keys: Vec<Value>,
    bytes: usize,
}

impl Matched {
    /// Adds the matching keys. Returns whether the total still fits in one reply.
    pub(crate) fn add(&mut self, pattern: &Glob, keys: impl IntoIterator<Item = Key>) -> bool {
        let bytes = &mut self.bytes;
        self.keys.extend(matching(Some(pattern), keys).inspect(|key| *bytes += key.bytes()));
        self.bytes <= RESP_KEYS_BYTES_MAX
    }

    pub(crate) fn into_reply(self) -> Value {
        if self.bytes > RESP_KEYS_BYTES_MAX {
            return Value::err(format_args!(
                "too many matching keys for one reply of {RESP_KEYS_BYTES_MAX} bytes; use SCAN"
            ));
        }
        Value::Array(self.keys)
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::key::DEFAULT_NAMESPACE;

    use super::*;

    /// Returns more keys than fit in one reply. Each is a number of five digits, padded to 1000 bytes.
    fn keys() -> impl Iterator<Item = Key> {
        let key = |number| Key::new(DEFAULT_NAMESPACE, format!("{number:05}{:995}", "").as_bytes()).unwrap();
        (0..RESP_KEYS_BYTES_MAX as u64 / 1000).map(key)
    }

    #[test]
    #[ignore = "long: many keys or requests"]
    fn only_matching_keys_count_towards_reply_limit() {
        let mut few = Matched::default();
        assert!(few.add(&Glob::new(b"0077*"), keys()));
        assert_eq!(few.keys.len(), 10);
        let mut all = Matched::default();
        assert!(!all.add(&Glob::new(b"*"), keys()));
    }
}
