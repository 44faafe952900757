//! `quorate import`: copies keys from a Redis RDB dump, a running Redis, another cluster, or JSON lines.
//!
//! Files and backups are read twice: once to validate and once to write. From a running Redis, the import
//! takes a full copy and then follows the replication stream. A *ledger* records the keys that such an
//! import has written, which are the only ones that it may overwrite and delete. `--cut-over` finishes such
//! an import: it stops writes at the Redis and compares both sides.
//!
//! [`backup`] has the `quorate backup` commands, which restore keys with the same writer. [`first_start`]
//! imports the files that a Redis has left in the data directory of a new node. `quorate mirror` uses
//! [`redis_client`] and [`target_reader`] to copy keys in the other direction.

#![forbid(unsafe_code)]

pub mod backup;
mod bulk_writer;
mod capacity;
mod cutover;
mod dead_bindings;
mod earlier_cutover;
mod file_format;
pub mod first_start;
mod functions;
mod imported_keys;
mod json;
mod libraries;
mod limits;
mod lines;
mod live_redis;
mod psync;
mod rdb;
pub mod redis_client;
mod redis_reader;
mod source;
pub mod target_reader;
mod validate;
pub mod versions;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::{IsTerminal, Read};
use std::path::Path;

use futures_util::future::LocalBoxFuture;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::Format;
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::text_format::plural;
use quorate_client::{Outcome, parse_endpoint_with};
use quorate_cluster::backup_repository::BackupStorage;
use quorate_primitives::redact::redact_url;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::time::Instant;

use self::backup::SavedSettings;
use self::bulk_writer::{KeySender, SentCounts};
use self::cutover::CutOverReport;
use self::file_format::FileFormat;
pub use self::imported_keys::IMPORTS;
use self::imported_keys::key_id;
use self::source::{DatabaseMapping, KeySource, SourceSurvey};
use self::target_reader::ImportTarget;
use self::validate::KeyChecker;

/// The arguments of `quorate import`
#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    /// A Redis or Valkey dump (dump.rdb), redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], another cluster
    /// (http://HOST:PORT), a file with one JSON object per key and line, or - for such lines on stdin
    #[arg(value_name = "SOURCE")]
    source: String,
    /// Destination namespace for all keys [default: the namespace with the database's number, as for SELECT]
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB")]
    ns: Option<String>,
    /// Overwrite existing keys and function libraries; by default they are kept
    #[arg(long)]
    replace: bool,
    /// Validate the source and report what would be written, without changing anything
    #[arg(long, conflicts_with_all = ["follow", "cut_over"])]
    dry_run: bool,
    /// Skip and report keys that cannot be imported, such as vector sets or values above --value-max;
    /// otherwise they are an error
    #[arg(long)]
    skip_invalid: bool,
    /// Rate limit in keys per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Continue although the keys do not fit and the cluster evicts some, to warm a smaller cache
    #[arg(long)]
    allow_eviction: bool,
    /// Import recently read keys first, if the source is another cluster that tracks this
    #[arg(long)]
    hot_first: bool,
    /// Keep importing changes from the running Redis until interrupted
    #[arg(long)]
    follow: bool,
    /// Cut over: make the running Redis refuse writes, import the last changes, and compare it with this
    /// cluster
    #[arg(long, conflicts_with = "follow")]
    cut_over: bool,
}

/// The state that all kinds of import share.
struct Importer<'a> {
    args: &'a ImportArgs,
    target: ImportTarget,
    checker: KeyChecker,
    sender: KeySender,
    format: Format,
}

/// Runs `quorate import`.
pub fn run(mut session: ApiSession, args: ImportArgs) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(async move {
        let started = Instant::now();
        let target = ImportTarget { client: session.client.inner() };
        let checker = KeyChecker::new(target.clone(), args.skip_invalid);
        let sender = KeySender::new(&session, args.replace, args.rate).allow_eviction(args.allow_eviction);
        let mut importer = Importer { args: &args, target, checker, sender, format: session.output.format };
        let result = importer.import(&session).await;
        let (cut_over, mut counts) = importer.sender.finish(result).await?;
        counts.skipped = importer.checker.invalid_keys();
        print_result(&mut session, counts, args.dry_run, cut_over, started)
    })
}

pub(crate) fn print_result(
    session: &mut ApiSession,
    counts: SentCounts,
    is_dry_run: bool,
    cut_over: Option<CutOverReport>,
    started: Instant,
) -> Result<(), Failure> {
    let mut result = json!(counts);
    let SentCounts { written, existing, expired, skipped, locks, unselected, deleted, evicted } = counts;
    let mut text = if is_dry_run {
        result["dry_run"] = true.into();
        format!("dry run: {} would be written", plural(written, "key"))
    } else {
        format!("{} written", plural(written, "key"))
    };

    if let Some(deleted) = deleted {
        text += &format!(", {deleted} deleted");
    }
    for (count, label) in [
        (existing, "already existed"),
        (expired, "had expired"),
        (skipped, "skipped as invalid"),
        (locks.unwrap_or(0), "skipped as locks"),
        (unselected.unwrap_or(0), "in other namespaces"),
    ] {
        if count > 0 {
            text += &format!(", {count} {label}");
        }
    }
    text += &format!(", in {:.1} s", started.elapsed().as_secs_f64());
    if evicted {
        text += "\nThe cluster has evicted keys meanwhile, so not all of them may exist.";
    }

    if let Some(report) = cut_over {
        text += &format!("\n{report}");
        result["cut_over"] = json!(report);
    }

    Ok(session.output.result(&text, &result)?)
}

impl Importer<'_> {
    async fn import(&mut self, session: &ApiSession) -> Result<Option<CutOverReport>, Failure> {
        let args = self.args;
        let scheme = args.source.split_once("://").map(|(scheme, _)| scheme);
        if matches!(scheme, Some("redis" | "rediss")) {
            return live_redis::run(session, self).await;
        }
        if args.follow || args.cut_over {
            let detail = "--follow and --cut-over need a running Redis, redis://HOST";
            return Err(Failure::usage("The import source is not a Redis server", detail));
        }
        if matches!(scheme, Some("http" | "https")) {
            self.import_cluster(session).await?;
        } else {
            self.import_file().await?;
        }
        Ok(None)
    }

    /// Copies a point-in-time backup of another cluster.
    async fn import_cluster(&mut self, session: &ApiSession) -> Result<(), Failure> {
        let args = self.args;
        // A URL with credentials is rejected. Mask them before splitting the list, or a comma in a password
        // would put a part of the password into the error message.
        let endpoints: Result<Vec<_>, _> = redact_url(&args.source)
            .split(',')
            .map(|text| parse_endpoint_with(text, session.tls_policy))
            .collect();
        let endpoints = endpoints.map_err(|error| {
            Failure::usage("Invalid HTTP address of the cluster to import from", error.to_string())
        })?;

        // Download the backup first, so that the source cluster does not wait for the import.
        let directory = tempfile::tempdir()?;
        let storage = BackupStorage::Dir(directory.path().to_owned());
        let saved =
            backup::take_backup(&session.client.inner_at(endpoints), &storage, None, self.format).await?;

        let names = backup::namespace_names(&saved.head, args.ns.as_deref())?;
        let source = |is_hot| KeySource::Backup {
            storage: &storage,
            name: &saved.name,
            names: &names,
            is_hot,
            keys: saved.keys,
        };
        let survey =
            self.validate(&source(None), &backup::saved_settings(&saved.head, args.ns.as_deref())).await?;
        if args.dry_run {
            return Ok(());
        }

        backup::create_namespaces(session, &mut self.sender, &saved.head, args.ns.as_deref()).await?;
        versions::raise_above_backup(session, &saved.head, &names).await?;
        backup::restore_libraries(session, &mut self.sender, &saved.head, &names, args.replace).await?;
        dead_bindings::warn_about_tokens(session, &names).await;

        let _progress = self.sender.start_progress("writing").with_total(survey.keys + survey.expired);
        if args.hot_first {
            self.write(&source(Some(true))).await?;
            self.write(&source(Some(false))).await
        } else {
            self.write(&source(None)).await
        }
    }

    async fn import_file(&mut self) -> Result<(), Failure> {
        let args = self.args;
        let mut spool = None;
        let path = if args.source == "-" {
            // The input is read twice, and a pipe can be read only once.
            let file = spool.insert(NamedTempFile::new()?);
            if io::stdin().is_terminal() {
                // Progress would overwrite the line that the user is typing.
                io::copy(&mut io::stdin().lock(), file)?;
            } else {
                self.spool(io::stdin().lock(), file)?;
            }
            file.path()
        } else {
            let file = File::open(&args.source).map_err(|error| {
                let detail = format!("{}: {error}", redact_url(&args.source));
                Failure::new(Exit::NotFound, "The source cannot be opened", detail)
            })?;
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                let detail = format!("{}: name a file in it, or restore it as a backup", args.source);
                return Err(
                    Failure::usage("Cannot import a directory", detail).hint("quorate backup restore --help")
                );
            }
            if metadata.is_file() {
                Path::new(&args.source)
            } else {
                let copy = spool.insert(NamedTempFile::new()?);
                self.spool(file, copy)?;
                copy.path()
            }
        };

        let mapping = DatabaseMapping { namespace: args.ns.clone(), only: None };
        let source = match FileFormat::of(path, &args.source)? {
            FileFormat::Dump => KeySource::Dump { path, mapping: &mapping },
            FileFormat::Lines => {
                KeySource::Lines { path, namespace: args.ns.as_deref().unwrap_or(NAMESPACE_DEFAULT) }
            }
        };

        let survey = self.validate(&source, &SavedSettings::new()).await?;
        if args.dry_run {
            return Ok(());
        }

        self.create_namespace().await;
        self.import_libraries(&survey.libraries, &BTreeSet::new()).await?;
        let _progress = self.sender.start_progress("writing").with_total(survey.keys + survey.expired);
        self.write(&source).await
    }

    /// Copies a pipe, whose length is unknown, to a file.
    fn spool(&self, pipe: impl Read, file: &mut NamedTempFile) -> io::Result<()> {
        let progress = Progress::start(self.format, "receiving", Unit::Bytes);
        io::copy(&mut progress.counter.reader(pipe), file).map(drop)
    }

    /// Starts the phase that compares the keys of a namespace in this cluster with the source.
    async fn start_comparison(&self, namespace: &str) -> Progress {
        // The total is only displayed, so the import continues without it.
        let namespaces = self.target.namespaces().await.unwrap_or_default();
        let keys = namespaces.get(namespace).map_or(0, |view| view.keys);
        Progress::start(self.format, "comparing", Unit::Keys).with_total(keys)
    }

    async fn create_namespace(&self) {
        if let Some(namespace) = &self.args.ns {
            // A token that may not create a namespace can still write to an existing one.
            let _ = self.target.client.create_namespace(namespace).await;
        }
    }

    /// Checks that the keys of a source fit, unless the cluster may evict them.
    async fn check_capacity(&self, survey: &SourceSurvey, saved: &SavedSettings) -> Result<(), Failure> {
        if self.args.allow_eviction { Ok(()) } else { survey.demand.check(&self.target, saved).await }
    }

    /// Reads the whole source without writing, and checks that it fits. `saved` has the settings that it
    /// brings along. A dry run also counts the keys that would be written.
    async fn validate(
        &mut self,
        source: &KeySource<'_>,
        saved: &SavedSettings,
    ) -> Result<SourceSurvey, Failure> {
        let survey = source.survey(&mut self.checker, self.args.dry_run, self.format).await?;
        self.check_capacity(&survey, saved).await?;
        if !self.args.dry_run {
            return Ok(survey);
        }
        let mut existing = 0;
        if !self.args.replace {
            for (namespace, ids) in &survey.ids {
                let progress = self.start_comparison(namespace).await;
                let mut scan = self.target.scan(namespace);
                while let Some(keys) = scan.next_page().await? {
                    progress.counter.add(keys.len() as u64);
                    existing += keys.iter().filter(|key| ids.contains(&key_id(key))).count() as u64;
                }
            }
        }
        let written = survey.keys.saturating_sub(existing);
        self.sender.count(SentCounts { written, existing, expired: survey.expired, ..SentCounts::default() });
        Ok(survey)
    }

    async fn write(&mut self, source: &KeySource<'_>) -> Result<(), Failure> {
        let Self { checker, sender, .. } = self;
        source.each_valid(checker, async |namespace, key| sender.put(namespace, key).await).await?;
        self.sender.flush().await.map(drop)
    }
}

/// Returns the failure for keys that cannot be imported. `first` describes one of them.
fn invalid_keys(count: u64, first: &str) -> Failure {
    let title = if count == 1 {
        "A key cannot be imported".to_owned()
    } else {
        format!("{count} keys cannot be imported")
    };
    Failure::error(title, first)
        .outcome(Outcome::NotApplied)
        .hint("add --skip-invalid to import all other keys")
}
