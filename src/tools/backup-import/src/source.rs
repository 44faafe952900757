//! The import sources that can be read twice: RDB dumps, JSON lines and backups. The first pass (`survey`)
//! validates every key, so that an invalid source changes nothing. The second pass (`each_valid`) yields
//! the keys to write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, notice, warn_labelled};
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_cli_io::text_format::plural;
use quorate_cluster::backup_repository::BackupStorage;
use quorate_primitives::key::NamespaceId;
use quorate_runtime::clock::wall_ms;
use quorate_state::map::CopiedKey;
use quorate_state::rdb::{RdbItem, RdbReader};

use super::imported_keys::{KeyId, key_id};
use super::lines::Lines;
use super::validate::{KeyChecker, describe, describe_oversized, describe_unsupported};
use super::{json, rdb};
use crate::backup::each_key;
use crate::capacity::Demand;

/// Maps the databases of a Redis to namespaces.
#[derive(Debug, Clone)]
pub(crate) struct DatabaseMapping {
    /// The target namespace for all databases. If `None`, database N is imported into namespace N.
    pub(crate) namespace: Option<String>,
    /// The only database to import, if the URL names one.
    pub(crate) only: Option<u32>,
}

impl DatabaseMapping {
    pub(crate) fn namespace_of(&self, database: u32) -> Option<String> {
        if self.only.is_some_and(|only| only != database) {
            return None;
        }
        Some(self.namespace.clone().unwrap_or_else(|| database.to_string()))
    }

    /// Returns whether this mapping can import keys into `namespace`.
    pub(crate) fn includes(&self, namespace: &str) -> bool {
        match &self.namespace {
            Some(own) => own == namespace,
            None => self.only.is_none_or(|only| only.to_string() == namespace),
        }
    }
}

pub(crate) fn name_collision(key: &[u8], first: u32, second: u32) -> String {
    let reason = format!(
        "database {second} has a key of the same name as database {first}, and --namespace merges them"
    );
    describe(key, &reason)
}

/// A source of keys.
pub(crate) enum KeySource<'a> {
    Dump {
        path: &'a Path,
        mapping: &'a DatabaseMapping,
    },
    Lines {
        path: &'a Path,
        namespace: &'a str,
    },
    /// A backup of another cluster. `is_hot` selects only the recently read keys (`Some(true)`), only the
    /// others (`Some(false)`), or all keys (`None`).
    Backup {
        storage: &'a BackupStorage,
        name: &'a str,
        /// The target namespace for each namespace id in the backup.
        names: &'a BTreeMap<NamespaceId, String>,
        is_hot: Option<bool>,
        /// The number of keys in the backup, in all namespaces.
        keys: u64,
    },
}

/// One item of a source.
enum SourceItem<'a> {
    /// A key, with the name of its target namespace.
    Key(&'a str, CopiedKey),
    Invalid(String),
    /// A key of a type that Quorate lacks.
    Unsupported {
        type_name: String,
        problem: String,
    },
    /// The source code of a function library.
    Library(Bytes),
    /// Data of the named module that belongs to no key.
    ModuleData(String),
}

/// The result of an import's first pass, which validates and counts the source's keys.
#[derive(Debug, Default)]
pub(crate) struct SourceSurvey {
    /// The number of valid keys that have not expired.
    pub(crate) keys: u64,
    /// The number of valid keys that have expired.
    pub(crate) expired: u64,
    /// The ids (hashes of the names) of the valid keys that have not expired, by namespace, if they were
    /// requested.
    pub(crate) ids: BTreeMap<String, BTreeSet<KeyId>>,
    /// The source code of each function library.
    pub(crate) libraries: Vec<Bytes>,
    /// The capacity that the valid keys need.
    pub(crate) demand: Demand,
}

impl KeySource<'_> {
    /// Validates all keys.
    ///
    /// # Errors
    /// If the source is corrupt, or if a key is invalid and may not be skipped.
    pub(crate) async fn survey(
        &self,
        checker: &mut KeyChecker,
        collects_ids: bool,
        format: Format,
    ) -> Result<SourceSurvey, Failure> {
        let mut survey = SourceSurvey::default();
        let mut unsupported = BTreeMap::<String, u64>::new();
        let now_ms = wall_ms();

        // Only JSON lines can repeat a key, which must count once towards the demand.
        let collects_ids = collects_ids || matches!(self, Self::Lines { .. });

        let (unit, total) = match *self {
            Self::Dump { path, .. } | Self::Lines { path, .. } => (Unit::Bytes, path.metadata()?.len()),
            Self::Backup { keys, .. } => (Unit::Keys, keys),
        };
        let progress = Progress::start(format, "validating", unit).with_total(total);

        self.each(&progress.counter, async |item| {
            match item {
                SourceItem::Unsupported { type_name, problem } => {
                    *unsupported.entry(type_name).or_default() += 1;
                    checker.report(problem);
                }
                SourceItem::Library(code) => survey.libraries.push(code),
                SourceItem::ModuleData(name) => {
                    warn_labelled(&format!(
                        "left out: data of the module type {name} that belongs to no key"
                    ));
                }
                SourceItem::Invalid(problem) => checker.report(problem),
                SourceItem::Key(namespace, key) => {
                    let expiry_time = key.entry.as_ref().and_then(|entry| entry.expiry_time);
                    if let Some(problem) = checker.problem(namespace, &key, self.is_dump()).await? {
                        checker.report(problem);
                    } else if expiry_time.is_some_and(|expiry_time| expiry_time.as_unix_time() <= now_ms) {
                        survey.expired += 1;
                    } else {
                        survey.keys += 1;
                        let is_repeated = collects_ids
                            && !survey
                                .ids
                                .entry(namespace.to_owned())
                                .or_default()
                                .insert(key_id(key.key.user_key()));
                        if !is_repeated {
                            survey.demand.add(namespace, &key);
                        }
                    }
                }
            }
            Ok(())
        })
        .await?;

        // Only the first invalid keys are printed, but every type is named.
        for (type_name, keys) in unsupported {
            warn_labelled(&format!("unsupported type: {type_name} ({})", plural(keys, "key")));
        }
        if !survey.libraries.is_empty() {
            notice(&format!("Function libraries in the source: {}", survey.libraries.len()));
        }

        checker.require_valid()?;
        Ok(survey)
    }

    pub(crate) async fn each_valid(
        &self,
        checker: &mut KeyChecker,
        mut take: impl AsyncFnMut(&str, CopiedKey) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.each(&Counter::default(), async |item| {
            let problem = match item {
                SourceItem::Library(_) | SourceItem::ModuleData(_) => return Ok(()),
                SourceItem::Invalid(problem) | SourceItem::Unsupported { problem, .. } => problem,
                SourceItem::Key(namespace, key) => {
                    match checker.problem(namespace, &key, self.is_dump()).await? {
                        Some(problem) => problem,
                        None => return take(namespace, key).await,
                    }
                }
            };
            // The source file may have changed since the validation pass.
            checker.report(problem);
            checker.require_valid()
        })
        .await
    }

    fn is_dump(&self) -> bool {
        matches!(self, Self::Dump { .. })
    }

    /// Calls `take` with each item. `read` counts the bytes of a file, or the keys of a backup.
    async fn each(
        &self,
        read: &Counter,
        mut take: impl AsyncFnMut(SourceItem<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match *self {
            Self::Dump { path, mapping } => each_of_dump(path, mapping, read, take).await,
            Self::Lines { path, namespace } => {
                for (index, line) in Lines::open(path, read)?.enumerate() {
                    let parsed = match line? {
                        Ok(line) if line.trim_ascii().is_empty() => continue,
                        Ok(line) => json::parse_line(&line),
                        Err(oversized) => Err(oversized.into()),
                    };
                    take(match parsed {
                        Ok(key) => SourceItem::Key(namespace, key),
                        Err(reason) => SourceItem::Invalid(format!("line {}: {reason}", index + 1)),
                    })
                    .await?;
                }
                Ok(())
            }
            Self::Backup { storage, name, names, is_hot, .. } => {
                each_key(storage, name, names, is_hot, read, async |namespace, key| {
                    take(SourceItem::Key(namespace, key)).await
                })
                .await
            }
        }
    }
}

async fn each_of_dump(
    path: &Path,
    mapping: &DatabaseMapping,
    bytes_read: &Counter,
    mut take: impl AsyncFnMut(SourceItem<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // The first database in which each key name occurs. Names can collide only if `--namespace` merges
    // several databases.
    let mut databases: BTreeMap<KeyId, u32> = BTreeMap::new();
    let now_ms = wall_ms();

    rdb::for_each_item(path, RdbReader::default(), bytes_read, async |item| {
        let dumped = match item {
            RdbItem::Key(dumped) => *dumped,
            RdbItem::Library(code) => return take(SourceItem::Library(code)).await,
            RdbItem::ModuleData(name) => return take(SourceItem::ModuleData(name)).await,
            RdbItem::Unsupported { database, key, type_name } if mapping.namespace_of(database).is_some() => {
                let problem = describe_unsupported(&key, database, &type_name);
                return take(SourceItem::Unsupported { type_name, problem }).await;
            }
            RdbItem::Invalid { database, key, error } if mapping.namespace_of(database).is_some() => {
                return take(SourceItem::Invalid(describe(
                    &key,
                    &format!("in database {database}: {error}"),
                )))
                .await;
            }
            RdbItem::Oversized { database, key, string } if mapping.namespace_of(database).is_some() => {
                return take(SourceItem::Invalid(describe_oversized(&key, database, string))).await;
            }
            RdbItem::Invalid { .. }
            | RdbItem::Oversized { .. }
            | RdbItem::Unsupported { .. }
            | RdbItem::End => return Ok(()),
        };

        let Some(namespace) = mapping.namespace_of(dumped.database) else { return Ok(()) };
        if mapping.namespace.is_some() {
            if dumped.expiry_time_ms.is_some_and(|expiry_time_ms| expiry_time_ms <= now_ms) {
                // An expired key must not replace the key of that name from another database.
                return Ok(());
            }
            let first = *databases.entry(key_id(&dumped.key)).or_insert(dumped.database);
            if first != dumped.database {
                return take(SourceItem::Invalid(name_collision(&dumped.key, first, dumped.database))).await;
            }
        }

        match rdb::convert_key(dumped) {
            Ok(Some(key)) => take(SourceItem::Key(&namespace, key)).await,
            Ok(None) => Ok(()),
            Err(problem) => take(SourceItem::Invalid(problem.to_string())).await,
        }
    })
    .await
    .map(drop)
}
