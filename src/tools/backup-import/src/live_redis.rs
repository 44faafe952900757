//! Imports from a running Redis: copies its keys, then follows its replication stream.
//!
//! The replicated commands are not replayed. They only show which keys changed, and the current value of
//! each such key is fetched from the Redis. Fetching a key twice is harmless, so an import that was killed
//! resumes with the same command.
//!
//! The import's *ledger*, which is stored in the cluster, records the ids (hashes of the names) of the keys
//! that it has written. Only those keys are deleted, and only they are overwritten unless `--replace` is
//! given, so the cluster's own keys are safe. A key is recorded before it is written, and removed from the
//! ledger after it is deleted, so an import that is killed forgets none of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{notice, warn_labelled};
use quorate_cli_io::signals::Signals;
use quorate_cli_io::text_format::plural;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_state::map::CopiedKey;
use tokio::time::{Instant, timeout};

use super::Importer;
use super::bulk_writer::SentCounts;
use super::cutover::CutOverReport;
use super::imported_keys::{ImportLedger, KeyId, key_id};
use super::psync::{PendingChanges, ReplicationPosition, ReplicationStream};
use super::redis_client::{RedisAddress, RedisSession};
use super::redis_reader::LiveSource;
use super::source::{DatabaseMapping, KeySource};
use super::validate::describe;
use crate::backup::SavedSettings;
use crate::limits::{IMPORT_FETCH_KEYS, IMPORT_REPORTED_KEYS_MAX, IMPORT_STREAM_TIMEOUT};

/// How often `--follow` stores the replication offset while changes arrive.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// An import from a running Redis.
pub(crate) struct RunningImport<'a, 'b> {
    pub(crate) importer: &'a mut Importer<'b>,
    pub(crate) address: RedisAddress,
    pub(crate) source: LiveSource,
    pub(crate) ledger: ImportLedger,
    /// The keys that were not imported because the cluster has its own key of that name.
    conflicts: BTreeSet<(String, KeyId)>,
    /// Describes the function libraries that were not imported for the same reason.
    pub(crate) library_conflicts: Vec<String>,
}

/// Runs the import. Returns a report only with `--cut-over`, which finally stops writes at the Redis,
/// imports the last changes, and compares both sides.
pub(crate) async fn run(
    session: &ApiSession,
    importer: &mut Importer<'_>,
) -> Result<Option<CutOverReport>, Failure> {
    let args = importer.args;
    let address = RedisAddress::parse(&args.source, session.client.tls())?;
    let redis = RedisSession::connect(&address).await?;
    let mapping = DatabaseMapping { namespace: args.ns.clone(), only: address.database };
    // Imports of different databases into one namespace must not delete each other's keys.
    let name = match (&args.ns, address.database) {
        (None, _) => format!("{address}/*"),
        (Some(namespace), None) => format!("{address}/{namespace}"),
        (Some(namespace), Some(database)) => format!("{address}/{namespace}:{database}"),
    };
    let ledger = ImportLedger::load(&importer.target.client, &name).await?;
    let source = LiveSource { session: redis, mapping };
    RunningImport {
        importer,
        address,
        source,
        ledger,
        conflicts: BTreeSet::new(),
        library_conflicts: Vec::new(),
    }
    .run()
    .await
}

impl RunningImport<'_, '_> {
    async fn run(&mut self) -> Result<Option<CutOverReport>, Failure> {
        let args = self.importer.args;
        if args.cut_over {
            self.require_primary().await?;
        }
        self.require_no_earlier_cut_over().await?;

        for (database, keys) in self.source.key_counts().await? {
            if self.source.mapping.namespace_of(database).is_none() {
                warn_labelled(&format!(
                    "left out: database {database} ({}), because the URL names another one",
                    plural(keys, "key")
                ));
            }
        }

        let offset = self.resume_offset().await?;
        let mut feed =
            ReplicationStream::attach(&self.address, offset.as_ref(), self.importer.format).await?;
        match feed.dump.take() {
            Some(file) => self.copy_dump(file.path()).await?,
            None => self.open_ledger().await?,
        }
        if args.dry_run {
            return Ok(None);
        }

        let result = self.replicate(&feed).await;
        if result.is_err() && feed.needs_full_copy() {
            // Resuming would fail at the same replicated command, so force a full copy next time.
            self.save_offset(None).await?;
        }
        result
    }

    async fn replicate(&mut self, feed: &ReplicationStream) -> Result<Option<CutOverReport>, Failure> {
        self.catch_up(feed).await?;
        if self.importer.args.follow {
            self.follow(feed).await?;
        }
        if self.importer.args.cut_over {
            return self.cut_over(feed).await.map(Some);
        }
        Ok(None)
    }

    /// Returns the offset to resume from, or `None` if everything must be copied.
    async fn resume_offset(&self) -> Result<Option<ReplicationPosition>, Failure> {
        let args = self.importer.args;
        let offset = self.ledger.offset(self.address.database);
        if offset.is_none() || args.dry_run {
            return Ok(None);
        }
        let namespaces = self.importer.target.namespaces().await?;
        for namespace in self.imported_namespaces() {
            let keys = namespaces.get(&namespace).map_or(0, |view| view.keys);
            // Imported keys are missing from the cluster if they were flushed or evicted, but also if they
            // just expired. That is normal in a cache, and a cut-over finds out which it was, so --follow and
            // --cut-over start again only if all keys are missing.
            let expected = if args.follow || args.cut_over { 1 } else { self.ledger.count(&namespace) };
            if keys < expected {
                return Ok(None);
            }
        }
        Ok(offset)
    }

    pub(crate) fn imported_namespaces(&self) -> BTreeSet<String> {
        self.ledger
            .namespaces()
            .filter(|namespace| self.source.mapping.includes(namespace))
            .cloned()
            .collect()
    }

    async fn open_ledger(&mut self) -> Result<(), Failure> {
        self.importer.create_namespace().await;
        let value_bytes_max = self.importer.target.value_bytes_max(NAMESPACE_DEFAULT).await?;
        self.ledger.open_for_writing(value_bytes_max).await
    }

    /// Stores the offset from which the next import resumes. If this import left out keys or libraries, no
    /// offset is stored, so that the next import copies everything and retries them.
    pub(crate) async fn save_offset(&mut self, offset: Option<ReplicationPosition>) -> Result<(), Failure> {
        let is_complete = self.conflicts.is_empty()
            && self.library_conflicts.is_empty()
            && self.importer.checker.invalid_keys() == 0;
        self.ledger.save_offset(offset.filter(|_| is_complete), self.address.database).await
    }

    /// Writes the keys of a full resync, and deletes the previously imported keys that it lacks.
    async fn copy_dump(&mut self, path: &Path) -> Result<(), Failure> {
        let args = self.importer.args;
        let mapping = self.source.mapping.clone();
        let source = KeySource::Dump { path, mapping: &mapping };
        let mut survey = source.survey(&mut self.importer.checker, true, self.importer.format).await?;
        self.importer.check_capacity(&survey, &SavedSettings::new()).await?;

        if !args.dry_run {
            self.open_ledger().await?;
            self.save_offset(None).await?;
            self.copy_libraries(&survey.libraries).await?;
        }

        for namespace in self.imported_namespaces() {
            survey.ids.entry(namespace).or_default();
        }
        let mut keys_to_write = 0;
        for (namespace, ids) in &mut survey.ids {
            let deleted = self.reconcile(namespace, ids).await?;
            if args.dry_run {
                self.importer
                    .sender
                    .count(SentCounts { written: ids.len() as u64 + deleted, ..SentCounts::default() });
                continue;
            }
            keys_to_write += ids.len() as u64;
            self.ledger.retain(namespace, ids).await?;
            ids.retain(|id| !self.ledger.contains(namespace, *id));
            self.ledger.add(namespace, &ids.iter().copied().collect::<Vec<_>>()).await?;
        }
        self.importer.sender.count(SentCounts { expired: survey.expired, ..SentCounts::default() });
        if args.dry_run {
            return Ok(());
        }

        let _progress = self.importer.sender.start_progress("writing").with_total(keys_to_write);
        let (Importer { checker, sender, .. }, ledger, new_ids) =
            (&mut *self.importer, &self.ledger, &survey.ids);
        source
            .each_valid(checker, async |namespace, key| {
                let id = key_id(key.key.user_key());
                if !ledger.contains(namespace, id) {
                    return Ok(());
                }
                // A client of this cluster may have created a new key since `reconcile` scanned the
                // namespace, so only `--replace` lets a new key overwrite anything.
                let is_new = new_ids.get(namespace).is_some_and(|ids| ids.contains(&id));
                sender.put_as(namespace, key, args.replace || !is_new).await
            })
            .await?;
        sender.flush().await.map(drop)
    }

    async fn copy_libraries(&mut self, source: &[Bytes]) -> Result<(), Failure> {
        let imported = self.importer.import_libraries(source, self.ledger.libraries()).await?;
        self.library_conflicts = imported.conflicts;
        self.ledger.save_libraries(imported.owned).await
    }

    /// Compares a namespace of the cluster with `ids`, the key ids in a dump. Without `--replace`, removes
    /// the ids of the cluster's own keys from `ids`, so that those keys are not overwritten. Deletes the
    /// previously imported keys that are not in the dump, and returns their number.
    async fn reconcile(&mut self, namespace: &str, ids: &mut BTreeSet<KeyId>) -> Result<u64, Failure> {
        let args = self.importer.args;
        let progress = self.importer.start_comparison(namespace).await;
        let mut scan = self.importer.target.scan(namespace);
        let mut deleted = 0;
        while let Some(keys) = scan.next_page().await? {
            progress.counter.add(keys.len() as u64);
            for key in keys {
                let id = key_id(&key);
                if !self.ledger.contains(namespace, id) {
                    if !args.replace && ids.remove(&id) {
                        self.report_conflict(namespace, &key);
                    }
                } else if !ids.contains(&id) {
                    deleted += 1;
                    if !args.dry_run {
                        self.delete(namespace, &key).await?;
                    }
                }
            }
        }
        self.importer.sender.flush().await?;
        Ok(deleted)
    }

    fn report_conflict(&mut self, namespace: &str, key: &[u8]) {
        if !self.conflicts.insert((namespace.to_owned(), key_id(key))) {
            return;
        }
        self.importer.sender.count(SentCounts { existing: 1, ..SentCounts::default() });
        if self.conflicts.len() <= IMPORT_REPORTED_KEYS_MAX {
            let reason = format!("it already exists in namespace {namespace}; --replace overwrites it");
            warn_labelled(&format!("not imported: {}", describe(key, &reason)));
        }
    }

    async fn delete(&mut self, namespace: &str, key: &[u8]) -> Result<(), Failure> {
        // A key with an invalid name was never imported, so there is nothing to delete.
        let Ok(key) = Key::new(DEFAULT_NAMESPACE, key) else { return Ok(()) };
        self.importer
            .sender
            .put_as(namespace, CopiedKey { key, entry: None, is_probable_lock: false }, true)
            .await
    }

    /// Imports every write that the Redis has executed so far. Returns the number of changed keys.
    pub(crate) async fn catch_up(&mut self, feed: &ReplicationStream) -> Result<usize, Failure> {
        let _progress = self.importer.sender.start_progress("catching up");
        let last = self.source.offset().await?;
        let mut count = 0;
        loop {
            let changed = feed.take()?;
            let offset = feed.position(&changed);
            count += changed.keys.len();
            self.apply(changed).await?;
            if offset.offset >= last {
                self.save_offset(Some(offset)).await?;
                return Ok(count);
            }
            timeout(IMPORT_STREAM_TIMEOUT, feed.wait_for_changes()).await.map_err(|_| {
                let seconds = IMPORT_STREAM_TIMEOUT.as_secs();
                let detail = format!(
                    "the import stayed at replication offset {} of {last} for {seconds} s",
                    offset.offset
                );
                Failure::unavailable("The replication stream from the source Redis stalled", detail)
                    .hint("run the same command again")
            })?;
        }
    }

    async fn follow(&mut self, feed: &ReplicationStream) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        let written = self.importer.sender.flush().await?.written;
        notice(&format!(
            "Caught up after {}. Following changes; Ctrl-C stops, and --cut-over resumes from here.",
            plural(written, "key")
        ));
        let progress = self.importer.sender.start_progress("following");
        let mut saved = Instant::now();
        loop {
            tokio::select! {
                () = signals.next() => break,
                () = feed.wait_for_changes() => {}
            }
            let changed = feed.take()?;
            let offset = feed.position(&changed);
            self.apply(changed).await?;
            if saved.elapsed() >= SAVE_EVERY {
                saved = Instant::now();
                self.save_offset(Some(offset)).await?;
            }
        }
        drop(progress);
        self.catch_up(feed).await.map(drop)
    }

    async fn apply(&mut self, changed: PendingChanges) -> Result<(), Failure> {
        if changed.has_changed_libraries {
            let libraries = self.source.libraries().await?;
            self.copy_libraries(&libraries).await?;
        }
        let mapping = &self.source.mapping;
        let mut replaced: BTreeSet<String> =
            changed.databases.iter().filter_map(|database| mapping.namespace_of(*database)).collect();
        if changed.is_all_flushed {
            replaced.extend(self.imported_namespaces());
        }
        let mut keys: BTreeMap<String, BTreeSet<Bytes>> = BTreeMap::new();
        for (database, key) in changed.keys {
            if let Some(namespace) = mapping.namespace_of(database) {
                keys.entry(namespace).or_default().insert(key);
            }
        }
        for namespace in &replaced {
            self.copy_namespace(namespace).await?;
        }
        for (namespace, keys) in keys {
            self.copy_keys(&namespace, &keys.into_iter().collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    /// Copies all keys of a namespace again, after a flush or a `SWAPDB`.
    async fn copy_namespace(&mut self, namespace: &str) -> Result<(), Failure> {
        let mut seen = BTreeSet::new();
        let mut scan = self.source.scan(namespace).await?;
        while let Some(mut keys) = self.source.next_page(&mut scan).await? {
            keys.retain(|key| seen.insert(key_id(key)));
            self.copy_keys(namespace, &keys).await?;
        }

        // Fetch the imported keys that the scan of the Redis did not return, too. That deletes those that
        // the Redis no longer has.
        let mut scan = self.importer.target.scan(namespace);
        while let Some(mut keys) = scan.next_page().await? {
            keys.retain(|key| self.ledger.contains(namespace, key_id(key)) && seen.insert(key_id(key)));
            self.copy_keys(namespace, &keys).await?;
        }
        self.ledger.retain(namespace, &seen).await
    }

    /// Copies the current value of each key from the source Redis. The keys must be distinct.
    async fn copy_keys(&mut self, namespace: &str, keys: &[Bytes]) -> Result<(), Failure> {
        let replaces = self.importer.args.replace;
        for keys in keys.chunks(IMPORT_FETCH_KEYS) {
            let values = self.source.fetch(namespace, keys, &mut self.importer.checker).await?;

            let mut new_keys = Vec::new();
            let mut new_values = Vec::new();
            let mut deleted = Vec::new();
            for (key, value) in keys.iter().zip(values) {
                let id = key_id(key);
                match (value, self.ledger.contains(namespace, id)) {
                    (Some(value), true) => self.importer.sender.put_as(namespace, value, true).await?,
                    (Some(value), false) => {
                        new_keys.push(key.clone());
                        new_values.push(value);
                    }
                    (None, true) => {
                        self.delete(namespace, key).await?;
                        deleted.push(id);
                    }
                    (None, false) => {}
                }
            }

            if !replaces {
                let existing = self.importer.target.entries(namespace, &new_keys, false).await?;
                let mut absent = Vec::new();
                for (value, existing) in new_values.into_iter().zip(existing) {
                    match existing {
                        Some(_) => self.report_conflict(namespace, value.key.user_key()),
                        None => absent.push(value),
                    }
                }
                new_values = absent;
            }

            let added: Vec<KeyId> = new_values.iter().map(|value| key_id(value.key.user_key())).collect();
            self.ledger.add(namespace, &added).await?;
            for value in new_values {
                self.importer.sender.put_as(namespace, value, replaces).await?;
            }

            self.importer.sender.flush().await?;
            self.ledger.remove(namespace, &deleted).await?;
        }
        Ok(())
    }
}
