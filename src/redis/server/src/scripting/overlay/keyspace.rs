//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` and `FLUSHALL` in scripts and transactions.
//!
//! The overlay has private copies of the keys that the script has used, and may have created or deleted
//! them. For those keys, the copies decide what a listing shows. All other keys are listed by a
//! linearizable scan that the commit does not validate, so a listing is not isolated from other clients. A
//! flush deletes the listed keys one by one, which lets it commit and roll back like any other write. It
//! leaves out the distributed locks.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::error::{ErrorKind, Result};
use quorate_commands::plan::{AccessStatistic, KeyspaceOp, ScanPlan};
use quorate_commands::planners::glob::Glob;
use quorate_commands::planners::keys::type_of;
use quorate_commands::planners::keyspace::{random_key_reply, scan_reply};
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::{Read, Scan, Scope};
use quorate_primitives::key::{Key, LOCK_PREFIX, NamespaceId};
use quorate_primitives::limits::SCAN_KEYS_MAX;
use quorate_runtime::random;
use quorate_state::command::{Command, Condition, Delete};
use quorate_state::map::{Position, ValuePart};

use super::Overlay;
use crate::keyspace::{self, Matched, filter_by_type, scan_prefix};
use crate::limits::{SCRIPT_DATA_BYTES_MAX, SCRIPT_FLUSH_READ_KEYS, SCRIPT_KEYS_MAX};

impl Overlay {
    pub(super) fn run_keyspace(&mut self, operation: KeyspaceOp) -> Result<Value, Value> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        match operation {
            KeyspaceOp::Scan(plan) => self.scan_page(&plan),
            KeyspaceOp::Keys(pattern) => self.list(|overlay, scope| overlay.matching_keys(scope, &pattern)),
            KeyspaceOp::Size => self.list(Self::count_keys),
            KeyspaceOp::Random => self.list(Self::random_key),
            KeyspaceOp::Accesses(key, statistic) => self.key_statistic(&key, statistic),
            KeyspaceOp::MemoryStats => Ok(keyspace::memory_stats(&self.node)),
            KeyspaceOp::Flush => self.flush(BTreeSet::from([self.context.namespace])),
            KeyspaceOp::FlushAll => {
                let counts = self.runtime.block_on(self.node.count(Scope::All, self.reading()));
                let mut namespaces: BTreeSet<_> = self.or_fail(counts)?.into_keys().collect();
                namespaces.extend(self.scratch.presence().map(|own| own.key.namespace()));
                self.flush(namespaces)
            }
        }
    }

    /// Returns the reply to `OBJECT FREQ` or `OBJECT IDLETIME`. The key is not loaded into the overlay,
    /// because that would count as an access.
    fn key_statistic(&mut self, key: &Key, statistic: AccessStatistic) -> Result<Value, Value> {
        self.check_time().map_err(Value::err)?;
        let reply = if self.scratch.has(key) {
            let Some(entry) = self.scratch.entry(key, &ValuePart::Metadata) else { return Ok(Value::Null) };
            let unchanged_ms = self.scratch.time_ms().ms_since(entry.modified_ms);
            self.runtime.block_on(keyspace::key_statistic(&self.node, key, statistic, unchanged_ms))
        } else {
            self.runtime.block_on(keyspace::stored_key_statistic(&self.node, key, statistic, self.reading()))
        };
        self.or_fail(reply)
    }

    /// Executes `read` on the slots that a listing of the client covers.
    fn list(&mut self, read: impl FnOnce(&mut Self, Scope) -> Result<Value, Value>) -> Result<Value, Value> {
        let listing = self.or_fail(self.actor.origin.lister.begin(&self.node, None))?;
        let reply = read(self, listing.scope())?;
        self.or_fail(listing.finish(&self.node)).map(|()| reply)
    }

    /// Fails the attempt if a read failed for any reason but its arguments.
    fn or_fail<T>(&mut self, result: Result<T>) -> Result<T, Value> {
        result.map_err(|error| match error.kind {
            ErrorKind::BadRequest => Value::from(error),
            _ => self.fail(Value::from(error)),
        })
    }

    /// Returns the keys of a namespace that exist in the overlay.
    fn own_keys(&self, namespace: NamespaceId) -> Vec<Key> {
        let found = self.scratch.presence().filter(|own| own.exists && own.key.namespace() == namespace);
        found.map(|own| own.key.clone()).collect()
    }

    /// Returns a page of the stored keys that the overlay does not hold, and the next cursor.
    fn other_keys(
        &mut self,
        scope: Scope,
        namespace: NamespaceId,
        prefix: &[u8],
        cursor: u64,
        limit: usize,
    ) -> Result<(Vec<Key>, u64), Value> {
        self.check_time().map_err(Value::err)?;
        let consistency = Consistency::Linearizable;
        let scan = Scan { namespace, scope, cursor, limit, values: false, consistency };
        let page = self.runtime.block_on(self.node.scan_prefix(scan, prefix, self.reading()));
        let page = self.or_fail(page)?;
        let keys = page.found.into_iter().map(|(key, _)| key).filter(|key| !self.scratch.has(key));
        Ok((keys.collect(), page.next))
    }

    /// Passes the keys of a namespace to `visit` in pages, until `visit` returns `false`. Returns `true` if
    /// that never happened. Keys without the `prefix` may be left out.
    fn visit_keys(
        &mut self,
        scope: Scope,
        namespace: NamespaceId,
        prefix: &[u8],
        mut visit: impl FnMut(Vec<Key>) -> bool,
    ) -> Result<bool, Value> {
        if !visit(self.own_keys(namespace)) {
            return Ok(false);
        }
        let mut cursor = 0;
        loop {
            let (keys, next) = self.other_keys(scope, namespace, prefix, cursor, SCAN_KEYS_MAX)?;
            let continues = visit(keys);
            if !continues || next == 0 {
                return Ok(continues);
            }
            cursor = next;
        }
    }

    fn scan_page(&mut self, plan: &ScanPlan) -> Result<Value, Value> {
        let namespace = self.context.namespace;
        let prefix = plan.pattern.as_ref().map(scan_prefix).unwrap_or_default();
        let listing = self.or_fail(self.actor.origin.lister.begin(&self.node, Some(plan.cursor)))?;
        let (mut keys, next) =
            self.other_keys(listing.scope(), namespace, &prefix, listing.position, plan.limit)?;

        // A cursor is a position in the scan order, so each of the overlay's keys belongs to exactly one
        // page.
        let page = listing.position..if next == 0 { u64::MAX } else { next };
        let mut own = self.own_keys(namespace);
        own.retain(|key| page.contains(&Position::of(key).to_number()));
        if let Some(kind) = plan.kind.as_deref() {
            own.retain(|key| type_of(self.scratch.entry(key, &ValuePart::Metadata).as_ref()) == kind);
            let filtered = filter_by_type(&self.node, keys, kind, Consistency::Linearizable, self.reading());
            let filtered = self.runtime.block_on(filtered);
            keys = self.or_fail(filtered)?;
        }

        let cursor = self.or_fail(listing.finish_page(&self.node, next))?;
        Ok(scan_reply(plan.pattern.as_ref(), keys.into_iter().chain(own), cursor))
    }

    fn matching_keys(&mut self, scope: Scope, pattern: &Glob) -> Result<Value, Value> {
        let mut matched = Matched::default();
        self.visit_keys(scope, self.context.namespace, &scan_prefix(pattern), |keys| {
            matched.add(pattern, keys)
        })?;
        Ok(matched.into_reply())
    }

    fn count_keys(&mut self, scope: Scope) -> Result<Value, Value> {
        let namespace = self.context.namespace;
        let counts = self.runtime.block_on(self.node.count(scope, self.reading()));
        let stored = self.or_fail(counts)?.get(&namespace).map_or(0, |count| count.keys) as i64;
        let own = self.scratch.presence().filter(|own| own.key.namespace() == namespace);
        let added: i64 = own.map(|own| i64::from(own.exists) - i64::from(own.existed)).sum();
        Ok(Value::Int((stored + added).max(0)))
    }

    fn random_key(&mut self, scope: Scope) -> Result<Value, Value> {
        let namespace = self.context.namespace;
        let stored = self.runtime.block_on(self.node.random_key(namespace, scope, self.reading()));

        // The script may have deleted a key that the overlay holds, so such a key is not accepted here.
        let mut found = self.or_fail(stored)?.filter(|key| !self.scratch.has(key));
        if found.is_none() {
            self.visit_keys(scope, namespace, &[], |keys| {
                found = keys.get(random::bits64() as usize % keys.len().max(1)).cloned();
                found.is_none()
            })?;
        }
        Ok(random_key_reply(found.as_ref()))
    }

    fn flush(&mut self, namespaces: BTreeSet<NamespaceId>) -> Result<Value, Value> {
        let too_large = Value::err(format_args!(
            "a script or transaction can flush at most {SCRIPT_KEYS_MAX} keys and {SCRIPT_DATA_BYTES_MAX} bytes, \
             including the other keys that it accesses; send FLUSHDB or FLUSHALL on its own. Nothing was changed"
        ));

        let mut keys = Vec::new();
        for namespace in namespaces {
            let fits = self.visit_keys(Scope::All, namespace, &[], |page| {
                keys.extend(page);
                keys.len() <= SCRIPT_KEYS_MAX
            })?;
            if !fits {
                return Err(self.fail(too_large));
            }
        }

        // Locks stay out of the read set, so that their renewals cause no conflicts.
        let locks = self.stored_locks(&keys)?;
        keys.retain(|key| self.scratch.has(key) || !locks.contains_key(key));

        // A flush names no keys, so it is not confined to the slot of a Redis Cluster client.
        let runtime = self.runtime.clone();
        let loaded = keys.chunks(SCRIPT_FLUSH_READ_KEYS).try_for_each(|keys| -> Result<(), Value> {
            self.check_time().map_err(Value::err)?;
            runtime.block_on(self.load_with(keys.to_vec(), Some(&too_large)))
        });
        loaded.map_err(|error| self.fail(error))?;

        // The script may have used a lock before, and a key may have become one before it was loaded. If a
        // key has changed since, the commit fails.
        let locks = self.stored_locks(&keys)?;
        keys.retain(|key| !self.scratch.is_lock(key, locks.get(key).copied()));

        for key in keys {
            self.apply(&Command::Delete(Delete { key, condition: Condition::None }), 0)?;
        }
        Ok(Value::OK)
    }

    /// Returns those of these keys that their groups store as distributed locks, each with its version.
    fn stored_locks(&mut self, keys: &[Key]) -> Result<BTreeMap<Key, u64>, Value> {
        let candidates: Vec<&Key> =
            keys.iter().filter(|key| key.user_key().starts_with(LOCK_PREFIX)).collect();
        let read = |key: &&Key| Read::new((*key).clone(), Consistency::Linearizable, ValuePart::IfLock);

        let mut locks = BTreeMap::new();
        for keys in candidates.chunks(SCRIPT_FLUSH_READ_KEYS) {
            self.check_time().map_err(|limit| self.fail(Value::err(limit)))?;
            let found =
                self.runtime.block_on(self.node.read_many(keys.iter().map(read).collect(), self.reading()));
            for (&key, found) in keys.iter().zip(found) {
                let lock = self.or_fail(found)?.entry.filter(|entry| !entry.value.is_empty());
                locks.extend(lock.map(|lock| (key.clone(), lock.version)));
            }
        }
        Ok(locks)
    }
}
