//! Commands about all keys: `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB`.
//!
//! On the plain port they cover the whole cluster. On the cluster port they cover the groups that this node
//! leads, since clients of Redis Cluster ask every node.

use quorate_base::key::Key;
use quorate_base::limits::SCAN_KEYS_MAX;
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use quorate_redis::commands::glob::Glob;
use quorate_redis::commands::keys::type_of;
use quorate_redis::commands::keyspace::{drawn, matching, scanned};
use quorate_redis::errors;
use quorate_redis::plan::{Context, Keyspace, ScanPlan};
use crate::session::{Face, Session};
use quorate_redis::protocol::Value;
use quorate_common::config::Consistency;
use quorate_common::error::Result;
use quorate_common::limits::{REQUEST_TIMEOUT_DEFAULT, REQUEST_TIMEOUT_MAX, RESP_KEYS_BYTES_MAX};
use quorate_node::{Node, Read, ReadOk, Scan, Scope};

/// Carries out one of these commands.
pub(crate) async fn run(node: &Node, context: &Context, session: &Session, keyspace: Keyspace) -> Value {
    let scope = scope(session.face);
    let (namespace, consistency) = (context.namespace, session.consistency);
    let scan = Scan { namespace, scope, cursor: 0, limit: SCAN_KEYS_MAX, values: false, consistency };
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let answer = match keyspace {
        Keyspace::Scan(plan) => page(node, scan, plan, deadline).await,
        Keyspace::Keys(pattern) => keys(node, scan, &pattern).await,
        Keyspace::Size => {
            let held = node.count(scope, deadline).await;
            held.map(|held| count(held.get(&namespace).map_or(0, |held| held.keys)))
        }
        Keyspace::Random => node.random_key(namespace, scope, deadline).await.map(|key| drawn(key.as_ref())),
        Keyspace::Flush => node.flush(Some(namespace), scope, deadline).await.map(|()| Value::OK),
        Keyspace::FlushAll => node.flush(None, scope, deadline).await.map(|()| Value::OK),
    };
    answer.unwrap_or_else(|error| errors::answer(&error))
}

/// Returns which keys a connection sees.
pub(crate) fn scope(face: Face) -> Scope {
    match face {
        Face::Plain => Scope::All,
        Face::Cluster => Scope::LedHere,
    }
}

fn count(count: u64) -> Value {
    Value::Int(i64::try_from(count).unwrap_or(i64::MAX))
}

async fn page(node: &Node, scan: Scan, plan: ScanPlan, deadline: Instant) -> Result<Value> {
    let consistency = scan.consistency;
    let page = node.scan(Scan { cursor: plan.cursor, limit: plan.limit, ..scan }, deadline).await?;
    let mut keys: Vec<Key> = page.found.into_iter().map(|(key, _)| key).collect();
    if let Some(kind) = plan.kind {
        keys = of_kind(node, keys, &kind, consistency, deadline).await?;
    }
    Ok(scanned(plan.pattern.as_ref(), keys, page.next))
}

/// Returns the keys that hold something of this type.
async fn of_kind(
    node: &Node,
    keys: Vec<Key>,
    kind: &str,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Vec<Key>> {
    let head = |key: &Key| Read { key: key.clone(), consistency, max_staleness: None, part: ValuePart::Head };
    let found = node.read_many(keys.iter().map(head).collect(), deadline).await;
    let found = found.into_iter().collect::<Result<Vec<_>>>()?;
    let is_wanted = |found: &ReadOk| type_of(found.entry.as_ref()) == kind;
    Ok(keys.into_iter().zip(&found).filter(|(_, found)| is_wanted(found)).map(|(key, _)| key).collect())
}

/// Returns every key that matches. Reads page by page, as long as the keys fit into one answer.
async fn keys(node: &Node, mut scan: Scan, pattern: &Glob) -> Result<Value> {
    let deadline = Instant::now() + REQUEST_TIMEOUT_MAX;
    let mut matched = Matched::default();
    loop {
        let page = node.scan(scan.clone(), deadline).await?;
        if !matched.add(pattern, page.found.into_iter().map(|(key, _)| key)) {
            return Ok(Value::err("there are too many keys for one answer; use SCAN"));
        }
        scan.cursor = page.next;
        if scan.cursor == 0 {
            return Ok(Value::Array(matched.keys));
        }
    }
}

/// The keys that matched so far.
#[derive(Debug, Default)]
struct Matched {
    keys: Vec<Value>,
    bytes: usize,
}

impl Matched {
    /// Adds the keys that match. Returns whether all of them still fit into one answer.
    fn add(&mut self, pattern: &Glob, keys: impl IntoIterator<Item = Key>) -> bool {
        let bytes = &mut self.bytes;
        self.keys.extend(matching(Some(pattern), keys).inspect(|key| *bytes += key.bytes()));
        self.bytes <= RESP_KEYS_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::key::DEFAULT_NAMESPACE;

    use super::*;

    /// Returns keys that together do not fit into one answer.
    fn keys() -> impl Iterator<Item = Key> {
        let key = |number| Key::new(DEFAULT_NAMESPACE, format!("{number:05}{:995}", "").as_bytes()).unwrap();
        (0..RESP_KEYS_BYTES_MAX as u64 / 1000).map(key)
    }

    #[test]
    fn only_keys_that_match_take_room() {
        let mut few = Matched::default();
        assert!(few.add(&Glob::new(b"0077*"), keys()));
        assert_eq!(few.keys.len(), 10);
        let mut all = Matched::default();
        assert!(!all.add(&Glob::new(b"*"), keys()));
    }
}
