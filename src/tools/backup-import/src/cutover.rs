//! `quorate import --cut-over`, the last step of a migration from a running Redis. It makes the Redis
//! refuse writes, imports the last changes, and compares the Redis with the cluster. If anything fails, the
//! Redis is made to accept writes again.
//!
//! The comparison covers the key counts and a sample of values. If the counts differ, which expired keys
//! and the cluster's own keys can cause, it also covers the names of all keys.
//!
//! The *ledger* is the stored record of the keys that the import has written, by a hash of their names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::{notice, warn, warn_labelled};
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::signals::Signals;
use quorate_cli_io::text_format::plural;
use quorate_client::Outcome;
use quorate_http::entry_json;
use quorate_primitives::time::GroupTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::collection::Collection;
use quorate_state::command::Content;
use quorate_state::map::Entry;
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::imported_keys::{KeyId, key_id};
use super::live_redis::RunningImport;
use super::psync::ReplicationStream;
use super::redis_client::RedisReply;
use super::validate::describe;
use crate::limits::{
    IMPORT_CATCH_UP_PASSES_MAX, IMPORT_COMPARED_BYTES_MAX, IMPORT_FETCH_KEYS, IMPORT_RECHECK_DELAY,
    IMPORT_RECHECKS_MAX, IMPORT_REPORTED_KEYS_MAX, IMPORT_SAMPLE_KEYS, IMPORT_TTL_TOLERANCE,
};

/// A `min-replicas-to-write` value so high that the source Redis refuses all writes.
pub(crate) const REPLICAS_NEVER: &str = "1000000";
pub(crate) const MIN_REPLICAS: &str = "min-slaves-to-write";
const MAX_LAG: &str = "min-slaves-max-lag";
/// This many changed keys can be imported in under a second. Once the backlog is this small, the cut-over
/// stops writes at the source.
const FEW_KEYS: usize = 4 * IMPORT_FETCH_KEYS;

/// The result of a successful cut-over.
#[derive(Debug, Default, Serialize)]
pub(crate) struct CutOverReport {
    source: String,
    /// The number of keys in the imported databases, without the skipped ones.
    source_keys: u64,
    compared_values: u64,
    /// The time from the last write at the source until the end of the comparison, in ms.
    took_ms: u64,
    /// The Redis command that makes the source accept writes again.
    undo: String,
}

impl fmt::Display for CutOverReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, source_keys, compared_values, took_ms, undo } = self;
        writeln!(
            f,
            "Verified {} and {}, {took_ms} ms after the last write.",
            plural(source_keys, "key"),
            plural(compared_values, "sampled value")
        )?;
        write!(
            f,
            "Point your clients to this cluster. {source} refuses writes; to undo that, send it: {undo}"
        )
    }
}

/// The comparison of one namespace between the source Redis and the cluster at cut-over.
struct NamespaceComparison<'a> {
    namespace: &'a str,
    /// Whether the namespace has a maximum TTL, so that TTLs may differ.
    limits_ttl: bool,
    /// The descriptions of the differences found so far, in all namespaces.
    differences: &'a mut BTreeSet<String>,
    /// The keys that the Redis has listed, but that were skipped as invalid or have expired since.
    skipped: BTreeSet<KeyId>,
}

impl RunningImport<'_, '_> {
    /// Fails if the source is a replica, because nothing here can stop the writes of its primary.
    pub(crate) async fn require_primary(&mut self) -> Result<(), Failure> {
        if self.source.replication_info("role").await? == "master" {
            return Ok(());
        }
        let detail = format!("{} is a replica, so its primary would continue to accept writes", self.address);
        Err(Failure::usage("Cannot cut over", detail).hint("use the address of the primary"))
    }

    pub(crate) async fn cut_over(&mut self, feed: &ReplicationStream) -> Result<CutOverReport, Failure> {
        for _ in 0..IMPORT_CATCH_UP_PASSES_MAX {
            if self.catch_up(feed).await? <= FEW_KEYS {
                break;
            }
        }

        let min_replicas = self.setting(MIN_REPLICAS).await?;
        let max_lag = self.setting(MAX_LAG).await?;
        // An earlier cut-over may have left the Redis read-only.
        let writable = if min_replicas == REPLICAS_NEVER { "0" } else { &min_replicas };
        let mut undo = format!("CONFIG SET {MIN_REPLICAS} {writable}");
        if max_lag == "0" && writable != "0" {
            undo += &format!(", then CONFIG SET {MAX_LAG} 0");
        }

        // Print the undo command first: this process may be killed while the source is read-only.
        notice(&format!("Stopping writes on {}. To undo that, send it: {undo}", self.address));
        let mut report = CutOverReport { source: self.address.to_string(), undo, ..CutOverReport::default() };

        let started = Instant::now();
        let mut signals = Signals::new()?;
        let result = tokio::select! {
            result = self.stop_writes_and_verify(feed, &max_lag, &mut report) => result,
            () = signals.next() => Err(Failure::error( "The cut-over was interrupted", "")),
        };
        report.took_ms = started.elapsed().as_millis() as u64;
        let Err(mut failure) = result else { return Ok(report) };

        // The cut-over has failed, so restore the settings that the Redis had before.
        let restored = match self.set(MIN_REPLICAS, &min_replicas).await {
            Ok(()) => self.set(MAX_LAG, &max_lag).await,
            failed => failed,
        };
        if restored.is_ok() && min_replicas != REPLICAS_NEVER {
            warn(&format!("The cut-over failed, and {} accepts writes again.", self.address));
        } else {
            warn(&format!(
                "{} may still refuse writes. To undo that, send it: {}",
                self.address, report.undo
            ));
            if restored.is_err() {
                failure = failure.outcome(Outcome::Unknown);
            }
        }
        Err(failure)
    }

    async fn stop_writes_and_verify(
        &mut self,
        feed: &ReplicationStream,
        max_lag: &str,
        report: &mut CutOverReport,
    ) -> Result<(), Failure> {
        if max_lag == "0" {
            // A `min-replicas-max-lag` of 0 would disable `min-replicas-to-write`.
            self.set(MAX_LAG, "10").await?;
        }
        self.set(MIN_REPLICAS, REPLICAS_NEVER).await?;
        self.catch_up(feed).await?;

        let source_counts = self.source.key_counts().await?;
        let mut namespaces = self.imported_namespaces();
        namespaces
            .extend(source_counts.keys().filter_map(|database| self.source.mapping.namespace_of(*database)));

        let differences = self.verify(&namespaces, &source_counts, report).await?;
        if let Some(first) = differences.first() {
            for difference in differences.iter().take(IMPORT_REPORTED_KEYS_MAX) {
                warn_labelled(&format!("differs: {difference}"));
            }
            self.save_offset(None).await?;
            let hint = "if clients already write to this cluster, Redis is out of date, and --replace would destroy \
                        their writes; otherwise repeat the command, with --replace to overwrite this cluster's own keys";
            return Err(Failure::new(
                Exit::Conflict,
                "Cut-over check failed: the data in Redis and this cluster differs",
                first,
            )
            .hint(hint));
        }

        // Clients write to this cluster from now on. Running the import again must not overwrite those
        // writes, so record the cut-over in place of the keys that the import may overwrite.
        self.ledger.record_cut_over(namespaces).await
    }

    async fn setting(&mut self, name: &str) -> Result<String, Failure> {
        let reply = self.source.session.request(&["CONFIG", "GET", name]).await?;
        let value = match &reply {
            RedisReply::List(pair) => pair.get(1).and_then(RedisReply::text),
            _ => None,
        };
        let missing = || {
            Failure::error(
                "Cannot cut over",
                format!("CONFIG GET {name} returned no value on the source Redis"),
            )
        };
        value.map(str::to_owned).ok_or_else(missing)
    }

    async fn set(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        self.source.session.request(&["CONFIG", "SET", name, value]).await.map(drop)
    }

    /// Compares source and target, and returns the first differences. `source_counts` has the number of keys
    /// in each database of the source.
    async fn verify(
        &mut self,
        namespaces: &BTreeSet<String>,
        source_counts: &BTreeMap<u32, u64>,
        report: &mut CutOverReport,
    ) -> Result<BTreeSet<String>, Failure> {
        let views = self.importer.target.namespaces().await?;
        let mapping = self.source.mapping.clone();
        let mut differences: BTreeSet<String> = self.library_conflicts.iter().cloned().collect();
        for namespace in namespaces {
            let mut source_keys = 0;
            for (database, keys) in source_counts {
                if mapping.namespace_of(*database).as_ref() == Some(namespace) {
                    source_keys += keys;
                }
            }
            let view = views.get(namespace);
            let limits_ttl = view.is_some_and(|view| view.settings.ttl_max_ms.is_some());
            let mut comparison = NamespaceComparison {
                namespace,
                limits_ttl,
                differences: &mut differences,
                skipped: BTreeSet::new(),
            };
            let target_keys = view.map_or(0, |view| view.keys);
            if source_keys != target_keys || source_keys != self.ledger.count(namespace) {
                self.compare_names(&mut comparison, source_keys).await?;
            }
            report.compared_values += self.compare_sample(&mut comparison).await?;
            report.source_keys += source_keys.saturating_sub(comparison.skipped.len() as u64);
        }
        Ok(differences)
    }

    /// Compares every key that exists only in the Redis or only in the cluster, and every key that the
    /// import has not written.
    async fn compare_names(
        &mut self,
        comparison: &mut NamespaceComparison<'_>,
        source_keys: u64,
    ) -> Result<(), Failure> {
        let namespace = comparison.namespace;

        let progress = self.importer.start_comparison(namespace).await;
        let mut in_target = BTreeSet::new();
        let mut scan = self.importer.target.scan(namespace);
        while let Some(keys) = scan.next_page().await? {
            progress.counter.add(keys.len() as u64);
            in_target
                .extend(keys.iter().map(|key| key_id(key)).filter(|id| self.ledger.contains(namespace, *id)));
        }
        drop(progress);

        let progress = Progress::start(self.importer.format, "verifying", Unit::Keys).with_total(source_keys);
        let mut scan = self.source.scan(namespace).await?;
        while let Some(mut keys) = self.source.next_page(&mut scan).await? {
            progress.counter.add(keys.len() as u64);
            keys.retain(|key| !in_target.remove(&key_id(key)));
            self.compare_keys(comparison, &keys).await?;
        }

        // The remaining keys were imported, but the scan of the source did not return them. Only
        // their ids are known, so scan the target again for their names.
        if in_target.is_empty() {
            return Ok(());
        }
        let mut scan = self.importer.target.scan(namespace);
        while let Some(mut keys) = scan.next_page().await? {
            keys.retain(|key| in_target.contains(&key_id(key)));
            self.compare_keys(comparison, &keys).await?;
        }
        Ok(())
    }

    /// Compares the first keys of a scan, whose order Redis randomises. Returns their number.
    async fn compare_sample(&mut self, comparison: &mut NamespaceComparison<'_>) -> Result<u64, Failure> {
        let mut scan = self.source.scan(comparison.namespace).await?;
        let mut compared = 0;
        while compared < IMPORT_SAMPLE_KEYS {
            let Some(mut keys) = self.source.next_page(&mut scan).await? else { break };
            keys.truncate(IMPORT_SAMPLE_KEYS - compared);
            self.compare_keys(comparison, &keys).await?;
            compared += keys.iter().filter(|key| !comparison.skipped.contains(&key_id(key))).count();
        }
        Ok(compared as u64)
    }

    async fn compare_keys(
        &mut self,
        comparison: &mut NamespaceComparison<'_>,
        keys: &[Bytes],
    ) -> Result<(), Failure> {
        let namespace = comparison.namespace;
        for keys in keys.chunks(IMPORT_FETCH_KEYS) {
            if comparison.differences.len() >= IMPORT_REPORTED_KEYS_MAX {
                break;
            }
            let mut differing = self.differing_keys(comparison, keys).await?;
            // A hash field can expire a moment later in the cluster than in the Redis.
            for _ in 0..IMPORT_RECHECKS_MAX {
                if differing.is_empty() {
                    break;
                }
                sleep(IMPORT_RECHECK_DELAY).await;
                let names: Vec<Bytes> = differing.into_iter().map(|(key, _)| key).collect();
                differing = self.differing_keys(comparison, &names).await?;
            }
            for (key, reason) in differing {
                comparison.differences.insert(format!("namespace {namespace}, {}", describe(&key, reason)));
            }
        }
        Ok(())
    }

    /// Returns those of `keys` that differ, each with the reason.
    async fn differing_keys(
        &mut self,
        comparison: &mut NamespaceComparison<'_>,
        keys: &[Bytes],
    ) -> Result<Vec<(Bytes, &'static str)>, Failure> {
        let namespace = comparison.namespace;
        let values = self.source.fetch(namespace, keys, &mut self.importer.checker).await?;
        let mut pairs = Vec::new();
        for (key, value) in keys.iter().zip(values) {
            if value.is_some() || self.ledger.contains(namespace, key_id(key)) {
                pairs.push((key.clone(), value.and_then(|value| value.entry)));
            } else {
                comparison.skipped.insert(key_id(key));
            }
        }
        let (large, small): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|(_, expected)| expected.as_ref().is_some_and(is_large));
        let mut differing = Vec::new();
        for (pairs, with_values) in [(small, true), (large, false)] {
            let names: Vec<Bytes> = pairs.iter().map(|(key, _)| key.clone()).collect();
            let found = self.importer.target.entries(namespace, &names, with_values).await?;
            for ((key, expected), found) in pairs.into_iter().zip(found) {
                if let Some(reason) = difference(expected.as_ref(), found, comparison.limits_ttl) {
                    differing.push((key, reason));
                }
            }
        }
        Ok(differing)
    }
}

/// Returns whether the entry is a hash whose fields have all expired at `time_ms`.
fn is_emptied_by(entry: &Entry, time_ms: GroupTime) -> bool {
    let Content::Collection(Collection::Hash(hash)) = &entry.content else { return false };
    hash.iter().all(|(field, _)| hash.expiry_time(field).is_some_and(|expiry_time| expiry_time <= time_ms))
}

fn is_large(entry: &Entry) -> bool {
    entry.uncompressed_bytes() > IMPORT_COMPARED_BYTES_MAX
}

/// Returns how the target's entry differs from the source's. A key that is about to expire may be absent on
/// either side.
fn difference(source: Option<&Entry>, target: Option<Value>, limits_ttl: bool) -> Option<&'static str> {
    let tolerance_ms = IMPORT_TTL_TOLERANCE.as_millis() as u64;

    let source_ttl = source
        .and_then(|entry| entry.expiry_time)
        .map(|expiry_time| expiry_time.as_unix_time().ms_since(wall_ms()));
    let target_ttl = target.as_ref().and_then(|entry| entry["expires_in_ms"].as_u64());
    let is_expiring = |ttl: Option<u64>| ttl.is_some_and(|ttl| ttl <= tolerance_ms);
    let soon_ms = wall_ms().plus_ms(tolerance_ms).as_group_time();

    let (source, target) = match (source, target) {
        (None, None) => return None,
        (None, Some(_)) => {
            return (!is_expiring(target_ttl)).then_some("it is in this cluster, but not in the Redis");
        }
        (Some(source), None) => {
            let may_be_gone = is_expiring(source_ttl) || is_emptied_by(source, soon_ms);
            return (!may_be_gone).then_some("it is missing in this cluster");
        }
        (Some(source), Some(target)) => (source, target),
    };

    let has_expiring_field =
        source.content.field_expiry_time().is_some_and(|expiry_time| expiry_time <= soon_ms);
    if is_large(source) || has_expiring_field {
        let kind = source.content.collection().map(|collection| collection.kind().name());
        if target["type"].as_str() != kind {
            return Some("the types differ");
        }
    } else if entry_json(source).map(comparable).ok() != Some(comparable(target)) {
        return Some("the values differ");
    }

    let source_ttl = source_ttl.unwrap_or(u64::MAX);
    let target_ttl = target_ttl.unwrap_or(u64::MAX);
    let is_shortened = limits_ttl && target_ttl < source_ttl;
    (source_ttl.abs_diff(target_ttl) > tolerance_ms && !is_shortened).then_some("the TTLs differ")
}

/// Returns the type and the value of an entry, with the members of a set in a defined order.
fn comparable(mut entry: Value) -> [Value; 3] {
    let is_set = entry["type"] == "set";
    ["type", "value", "value_b64"].map(|field| {
        let mut value = entry[field].take();
        if is_set && let Some(members) = value.as_array_mut() {
            members.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
        }
        value
    })
}
