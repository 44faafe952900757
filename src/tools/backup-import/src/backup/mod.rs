//! `quorate backup`: creates, lists, verifies, schedules and restores backups in a directory or an S3 bucket.

mod census;
mod exact;
mod namespaces;
mod selection;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::Method;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::types::ClusterView;
use quorate_cli_io::api_client::{CliRequest, read_failed};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT, Subject};
use quorate_cli_io::output::{Format, confirm, needs_confirmation, warn};
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_cli_io::text_format::{Table, format_bytes, plural};
use quorate_client::{ApiRequest, Client};
use quorate_cluster::backup_repository::{
    BackupHead, BackupKeys, BackupStorage, BackupStorageError, DamagedBackup, SavedBackup, SavedLibrary,
    StoredBackup, check_order, has_doubtful_time, save_observed,
};
use quorate_config::{units, verbatim};
use quorate_node::BackupSchedule;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::GroupTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::backup::{BackupFrame, count_keys};
use quorate_state::command::Content;
use quorate_state::map::CopiedKey;
use serde_json::json;
use tokio::time::Instant;

use self::census::Census;
use self::exact::{ExactRestore, KeyIndex, describe, is_lock};
pub(crate) use self::namespaces::{
    SavedSettings, create_namespaces, is_untouched, namespace_names, saved_settings,
};
use self::selection::BackupSelection;
use crate::bulk_writer::KeySender;
use crate::capacity::Demand;
use crate::functions::load_library;
use crate::limits::BACKUP_SCHEDULE_TIMEOUT;
use crate::print_result;
use crate::target_reader::ImportTarget;
use crate::versions::raise_above_backup;

const SCHEDULE: &str = "/v1/backup/schedule";

/// The subcommands of `quorate backup`
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Create a point-in-time backup of all keys
    Create {
        /// Where the backups are stored.
        #[command(flatten)]
        location: LocationArg,
        /// Create an incremental backup, relative to the last full backup in this location
        #[arg(long)]
        incremental: bool,
    },
    /// List the backups in a location
    List {
        /// Where the backups are stored.
        #[command(flatten)]
        location: LocationArg,
    },
    /// Verify the checksums of a backup, and decode every value
    Verify {
        /// Where the backups are stored.
        #[command(flatten)]
        location: LocationArg,
        /// Which backup to use.
        #[command(flatten)]
        selection: BackupSelection,
    },
    /// Set or show the schedule of automatic backups
    Schedule {
        /// s3://BUCKET/PATH, or a directory that all nodes share
        #[arg(value_name = "LOCATION", requires = "every", requires = "keep", conflicts_with = "off")]
        location: Option<String>,
        /// Interval between backups, such as 1h
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        every: Option<Duration>,
        /// Retention period, such as 7d
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        keep: Option<Duration>,
        /// Interval between full backups; the backups in between are incremental
        #[arg(long, value_name = "TIME", value_parser = units::duration, default_value = "1d")]
        full_every: Duration,
        /// Disable scheduled backups
        #[arg(long)]
        off: bool,
    },
    /// Restore a backup into a cluster of any size
    Restore {
        /// Where the backups are stored.
        #[command(flatten)]
        location: LocationArg,
        /// Which backup to use.
        #[command(flatten)]
        selection: BackupSelection,
        /// What to restore, and how.
        #[command(flatten)]
        options: RestoreArgs,
    },
}

/// The options of a restore.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RestoreArgs {
    /// Overwrite existing keys and function libraries; by default they are kept
    #[arg(long)]
    pub(crate) replace: bool,
    /// Return the namespaces to the backup's contents: like --replace, but also delete the keys and function
    /// libraries that the backup does not contain
    #[arg(long)]
    pub(crate) exact: bool,
    /// Verify the backup and report what --exact would delete, without changing anything
    #[arg(long, requires = "exact")]
    pub(crate) dry_run: bool,
    /// Do not prompt for confirmation of --exact
    #[arg(long, requires = "exact")]
    pub(crate) yes: bool,
    /// Restore only this namespace
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB")]
    pub(crate) ns: Option<String>,
    /// Give keys the TTL that remained when the backup was taken; by default they keep their original expiry
    /// time
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    /// Continue although the keys do not fit and the cluster evicts some, to warm a smaller cache
    #[arg(long, conflicts_with = "exact")]
    pub(crate) allow_eviction: bool,
    /// Restore recently read keys first, if the cluster tracked this
    #[arg(long)]
    pub(crate) hot_first: bool,
    /// Rate limit in keys per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rate: Option<u64>,
}

/// The location of backups
#[derive(Debug, clap::Args)]
pub struct LocationArg {
    /// A directory, or s3://BUCKET/PATH
    #[arg(value_name = "LOCATION")]
    location: String,
}

/// Runs `quorate backup`.
pub fn run(session: ApiSession, command: BackupCommand) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(async move {
        match command {
            BackupCommand::Create { location, incremental } => {
                location.refuse_leftover()?;
                create(session, &location.open()?, incremental).await
            }
            BackupCommand::List { location } => list(session, &location.open()?).await,
            BackupCommand::Verify { location, selection } => {
                verify(session, &location.open()?, selection).await
            }
            BackupCommand::Schedule { location, every, keep, full_every, off } => {
                let ms = |time: Duration| time.as_millis() as u64;
                let schedule =
                    location.zip(every.zip(keep)).map(|(location, (every, keep))| BackupSchedule {
                        location,
                        every_ms: ms(every),
                        full_every_ms: ms(full_every),
                        keep_ms: ms(keep),
                        ..BackupSchedule::default()
                    });
                schedule_backups(session, schedule, off).await
            }
            BackupCommand::Restore { location, selection, options } => {
                restore(session, &location.open()?, selection, &options).await
            }
        }
    })
}

impl LocationArg {
    fn open(&self) -> Result<BackupStorage, Failure> {
        BackupStorage::new(&self.location).map_err(storage_failure)
    }

    /// Refuses a new directory whose path was written for a shell, which would hide the backup.
    fn refuse_leftover(&self) -> Result<(), Failure> {
        let path = Path::new(&self.location);
        match verbatim::in_path(path) {
            // A URL is left to `open`, whose errors hide credentials.
            Some(leftover) if !self.location.contains("://") && !path.exists() => {
                Err(Failure::usage("Invalid backup location", format!("{} {leftover}", self.location)))
            }
            _ => Ok(()),
        }
    }
}

async fn schedule_backups(
    mut session: ApiSession,
    schedule: Option<BackupSchedule>,
    off: bool,
) -> Result<(), Failure> {
    let request = match &schedule {
        Some(schedule) => CliRequest::new(Method::PUT, SCHEDULE, Subject::Cluster)
            .json(&json!(schedule))
            .timeout(BACKUP_SCHEDULE_TIMEOUT),
        None if off => CliRequest::new(Method::DELETE, SCHEDULE, Subject::Cluster),
        None => CliRequest::get(SCHEDULE),
    };
    let response = match session.client.call(request).await {
        Ok(response) if !off => response,
        Err(failure) if failure.code.as_deref() != Some("miss") => return Err(failure),
        // The schedule has just been deleted, or there was none.
        _ => return Ok(session.output.result("No backups are scheduled.", &json!({ "enabled": false }))?),
    };

    if session.output.format == Format::Json {
        return Ok(session.output.json(&response.body)?);
    }

    let current: BackupSchedule = response.read()?;
    let status = current.status(wall_ms());
    if status.state.is_problem() {
        warn(&format!("scheduled backups are {}: {}", status.state.name(), status.detail));
    }
    if !current.untested_nodes.is_empty() {
        let nodes = &current.untested_nodes;
        warn(&format!(
            "the location was not tested on nodes {nodes:?}; set the schedule again once they are up"
        ));
    }

    let is_ahead = current.ahead_ms(wall_ms()).is_some();
    let BackupSchedule { location, every_ms, full_every_ms, keep_ms, last_ms, .. } = current;
    let [every, full, keep] = [every_ms, full_every_ms, keep_ms].map(units::format_duration);
    let last = last_ms.map_or("none yet".to_owned(), |last_ms| {
        if is_ahead {
            return "dated in the future".to_owned();
        }
        format!("{} ago", units::format_duration(wall_ms().ms_since(last_ms) / 1000 * 1000))
    });
    let text = format!(
        "Backups go to {location} every {every} (full: every {full}) and are kept for {keep}. Last backup: {last}"
    );
    Ok(session.output.line(&text)?)
}

async fn create(mut session: ApiSession, storage: &BackupStorage, incremental: bool) -> Result<(), Failure> {
    let started = Instant::now();
    let since = if incremental {
        let cluster: ClusterView = session.client.call(CliRequest::get("/v1/cluster")).await?.read()?;
        let (all, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
        warn_about_damaged(&damaged);
        storage.base_for_increment(all, &cluster.cluster_id, GroupTime::ZERO).await.unwrap_or_else(|error| {
            warn(&format!("the last full backup cannot be used: {error}"));
            None
        })
    } else {
        None
    };
    if incremental && since.is_none() {
        warn("There is no usable full backup of this cluster, so this one is a full backup.");
    }
    let saved = take_backup(&session.client.inner(), storage, since, session.output.format).await?;
    if saved.head.refused_base.is_some() {
        warn(
            "The cluster cannot prove that it continues the last full backup, as after a rollback of its data, so \
             this one is a full backup.",
        );
    }

    let summary = json!({ "name": saved.name, "bytes": saved.bytes, "keys": saved.keys, "taken_ms": saved.head.taken_ms });
    let took = started.elapsed().as_secs_f64();
    let keys = plural(saved.keys, "key");
    let size = format_bytes(saved.bytes);
    Ok(session.output.result(&format!("{}: {keys}, {size}, in {took:.1} s", saved.name), &summary)?)
}

/// Takes a backup, which is incremental if `since` names a full backup.
pub(crate) async fn take_backup(
    client: &Client,
    storage: &BackupStorage,
    since: Option<StoredBackup>,
    format: Format,
) -> Result<SavedBackup, Failure> {
    let progress = Progress::start(format, "copying", Unit::Keys);
    let mut request = ApiRequest::new(Method::POST, "/v1/backup").idempotent();
    if let Some(since) = since {
        // The cluster does not need the libraries, and they could exceed the size limit of a request.
        request = request.json(&json!(BackupHead { libraries: Vec::new(), ..since.head }));
    }
    let response = client.open(&request).await.map_err(read_failed)?;
    let observe = |frame: &BackupFrame| count_frame(&progress.counter, frame);
    save_observed(storage, response.into_data_stream().boxed(), observe).await.map_err(storage_failure)
}

/// Counts the keys of a backup stream. A frame that cannot be decoded is not counted; `verify` reports it.
fn count_frame(counter: &Counter, frame: &BackupFrame) {
    match frame {
        BackupFrame::Head(text) => {
            counter.set_total(serde_json::from_slice::<BackupHead>(text).map_or(0, |head| head.stored_keys));
        }
        BackupFrame::Page(page) => counter.add(count_keys(page).unwrap_or_default()),
        BackupFrame::End(_) | BackupFrame::Failure(_) => {}
    }
}

fn warn_about_damaged(damaged: &[DamagedBackup]) {
    for DamagedBackup { name, reason } in damaged {
        warn(&format!("skipping {name}, which cannot be read: {reason}"));
    }
}

/// Warns if the order of the backups is unknown, or else about those that a node took while its clock was
/// wrong. `all` is sorted, oldest first.
fn warn_about_doubtful_times(all: &[StoredBackup]) {
    for cluster_id in selection::cluster_ids(all) {
        if let Err(error) = check_order(all, cluster_id) {
            warn(&format!("The order of the backups is unknown: {error}"));
            return;
        }
    }

    let now_ms = wall_ms();
    let mut doubtful = Vec::new();
    for (index, backup) in all.iter().enumerate() {
        if has_doubtful_time(all, index, now_ms) {
            doubtful.push(backup.name.as_str());
        }
    }

    let (Some(first), Some(last)) = (doubtful.first(), doubtful.last()) else { return };
    let names = match doubtful.len() {
        1 => format!("{first} is"),
        count => format!("{count} backups from {first} to {last} are"),
    };
    warn(&format!(
        "{names} dated in the future or out of order, so a clock was wrong. Backups are listed and selected \
         in the order in which they were really taken"
    ));
}

async fn list(mut session: ApiSession, storage: &BackupStorage) -> Result<(), Failure> {
    let (backups, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
    warn_about_damaged(&damaged);
    warn_about_doubtful_times(&backups);
    let row = |backup: &StoredBackup| {
        json!({ "name": backup.name, "bytes": backup.bytes, "taken_ms": backup.head.taken_ms,
                    "id": backup.head.id, "based_on": backup.head.based_on, "cluster_id": backup.head.cluster_id,
                    "is_manual": backup.head.is_manual })
    };

    let mut table = Table::new(&["NAME", "SIZE", "CLUSTER", "MANUAL", "NEEDS"]);
    let mut rows = Vec::new();
    // The unreadable files come first, so that the last row is the newest usable backup.
    for DamagedBackup { name, reason } in &damaged {
        table.row(vec![name.clone(), String::new(), "(unreadable)".to_owned(), String::new(), String::new()]);
        rows.push(json!({ "name": name, "error": reason }));
    }
    for backup in &backups {
        let base = backup.head.based_on.as_ref().map_or("-".to_owned(), |id| {
            let base = backups.iter().find(|other| other.head.id == *id);
            base.map_or_else(|| format!("{id} (missing)"), |base| base.name.clone())
        });
        table.row(vec![
            backup.name.clone(),
            format_bytes(backup.bytes),
            backup.head.cluster_id.clone(),
            if backup.head.is_manual { "yes" } else { "-" }.to_owned(),
            base,
        ]);
        rows.push(row(backup));
    }
    Ok(session.output.result(&table.render(), &json!(rows))?)
}

struct OpenBackup {
    name: String,
    head: BackupHead,
    keys: BackupKeys,
}

/// Opens the selected backup. `target` is the cluster that a restore writes to.
async fn open(
    storage: &BackupStorage,
    selection: BackupSelection,
    target: Option<&ApiSession>,
) -> Result<OpenBackup, Failure> {
    let (all, damaged) = storage.list_with_damaged().await.map_err(storage_failure)?;
    selection.reject_damaged(&all, &damaged)?;
    warn_about_damaged(&damaged);
    warn_about_doubtful_times(&all);
    let target_id = match target {
        Some(session) if selection.is_ambiguous(&all) => {
            let cluster: ClusterView = session.client.call(CliRequest::get("/v1/cluster")).await?.read()?;
            Some(cluster.cluster_id)
        }
        _ => None,
    };
    let name = selection.select(&all, target_id.as_deref())?;
    let (head, keys) = BackupKeys::open(storage, &all, &name).await.map_err(storage_failure)?;
    Ok(OpenBackup { name, head, keys })
}

async fn verify(
    mut session: ApiSession,
    storage: &BackupStorage,
    selection: BackupSelection,
) -> Result<(), Failure> {
    let OpenBackup { name, head, keys } = open(storage, selection, None).await?;
    let mut census = Census::default();
    let count = check(keys, session.output.format, |copied| census.add(copied)).await?;
    census.check_described(&namespace_names(&head, None)?)?;
    let json = json!({ "name": name, "intact": true, "keys": count });
    Ok(session.output.result(&format!("{name} is intact: {}", plural(count, "key")), &json)?)
}

/// Verifies a backup, and calls `observe` with each key. Returns the number of keys.
async fn check(
    keys: BackupKeys,
    format: Format,
    mut observe: impl FnMut(&CopiedKey),
) -> Result<u64, Failure> {
    let progress = Progress::start(format, "verifying", Unit::Bytes).with_total(keys.bytes_total());
    let checked = keys.check(|batch, bytes_read| {
        progress.counter.set_done(bytes_read);
        for key in batch {
            observe(&key.copied);
        }
    });
    checked.await.map_err(storage_failure)
}

async fn restore(
    mut session: ApiSession,
    storage: &BackupStorage,
    selection: BackupSelection,
    options: &RestoreArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    let format = session.output.format;
    let only = options.ns.as_deref();
    let prompts = options.exact && !options.dry_run && needs_confirmation(options.yes)?;
    let OpenBackup { name, head, keys } = open(storage, selection, Some(&session)).await?;
    let names = namespace_names(&head, only)?;

    let mut total = 0;
    let mut census = Census::default();
    let mut index = KeyIndex::default();
    let mut demand = Demand::default();
    let mut string_bytes_max = 0;
    let expired_ms = if options.keep_ttl { head.taken_ms } else { wall_ms() };

    // Verify the entire backup first, so that a corrupt one changes nothing.
    let in_file = check(keys, format, |copied| {
        census.add(copied);
        let Some(namespace) = names.get(&copied.key.namespace()).filter(|_| !is_lock(copied)) else { return };
        total += 1;
        if options.exact {
            index.insert(&copied.key);
        }

        let Some(entry) = &copied.entry else { return };
        if entry.expiry_time.is_none_or(|expiry_time| expiry_time.as_unix_time() > expired_ms) {
            demand.add(namespace, copied);
            if !matches!(entry.content, Content::Collection(_)) {
                string_bytes_max = string_bytes_max.max(entry.uncompressed_bytes());
            }
        }
    })
    .await?;
    if only.is_none() {
        census.check_described(&names)?;
    }

    let target = ImportTarget { client: session.client.inner() };
    if options.exact {
        check_string_bytes(&target, only, string_bytes_max).await?;

        // An exact restore also empties the namespaces in which the backup has no keys.
        for namespace in names.values() {
            demand.include(namespace);
        }
    }
    if !options.allow_eviction {
        demand.check(&target, &saved_settings(&head, only)).await?;
    }

    let comparison =
        ExactRestore { target, head: &head, names: &names, is_explicit: only.is_some(), index, format };
    if options.dry_run {
        let plans = comparison.plan().await?;
        let text = format!("{}\ndry run: nothing was changed", describe(&name, &plans));
        let json = json!({ "name": name, "dry_run": true, "namespaces": plans });
        return Ok(session.output.result(&text, &json)?);
    }
    if prompts {
        confirm(&describe(&name, &comparison.plan().await?))?;
    }

    let replaces = options.replace || options.exact;
    let mut sender = KeySender::new(&session, replaces, options.rate).allow_eviction(options.allow_eviction);
    let result = async {
        create_namespaces(&session, &mut sender, &head, only).await?;
        raise_above_backup(&session, &head, &names).await?;
        // Deleting first frees the memory that the restored keys may need.
        if options.exact {
            comparison.delete_extra(&mut sender).await?;
        }
        let deletes = sender.flush().await?;
        restore_libraries(&session, &mut sender, &head, &names, replaces).await?;
        let _progress = sender.start_progress("writing").with_total(total);
        write_keys(&mut sender, storage, &name, &head, &names, options).await?;
        Ok::<_, Failure>(deletes)
    }
    .await;

    let (deletes, mut counts) = sender.finish(result).await?;

    // The sender counts the deletions of `--exact` like writes, so they are subtracted here.
    counts.written -= deletes.written;
    counts.expired -= deletes.expired;
    counts.deleted = options.exact.then_some(deletes.written);
    let unselected: u64 = census.outside(&names).map(|(_, keys)| keys).sum();
    counts.unselected = Some(unselected).filter(|keys| *keys > 0);
    counts.locks = Some(in_file - unselected - total).filter(|locks| *locks > 0);
    crate::dead_bindings::warn_about_tokens(&session, &names).await;
    print_result(&mut session, counts, false, None, started)
}

/// Checks that the cluster accepts a string of this size.
async fn check_string_bytes(target: &ImportTarget, only: Option<&str>, bytes: usize) -> Result<(), Failure> {
    let most = target.value_bytes_max(only.unwrap_or(NAMESPACE_DEFAULT)).await?;
    if bytes <= most {
        return Ok(());
    }
    let detail =
        format!("a value has {bytes} bytes, and the limit is {most}; raise --value-max on the nodes");
    Err(Failure::new(Exit::Conflict, "The backup does not fit, so nothing was restored", detail))
}

/// Sends the keys of a backup that are in these namespaces.
async fn write_keys(
    sender: &mut KeySender,
    storage: &BackupStorage,
    name: &str,
    head: &BackupHead,
    names: &BTreeMap<NamespaceId, String>,
    options: &RestoreArgs,
) -> Result<(), Failure> {
    let later_ms = if options.keep_ttl { wall_ms().ms_since(head.taken_ms) } else { 0 };
    let passes: &[Option<bool>] = if options.hot_first { &[Some(true), Some(false)] } else { &[None] };
    for is_hot in passes {
        each_key(storage, name, names, *is_hot, &Counter::default(), async |namespace, mut copied| {
            // Restoring a lock would make the fencing token of an earlier owner valid again.
            if is_lock(&copied) {
                return Ok(());
            }
            if let Some(expiry_time) = copied.entry.as_mut().and_then(|entry| entry.expiry_time.as_mut()) {
                *expiry_time = expiry_time.plus_ms(later_ms);
            }
            if let Some(entry) = &mut copied.entry {
                entry.content.shift_field_expiry_times(later_ms.cast_signed());
            }
            sender.put(namespace, copied).await
        })
        .await?;
        sender.flush().await?;
    }
    Ok(())
}

fn library_code(library: &SavedLibrary) -> Result<Vec<u8>, Failure> {
    BASE64.decode(&library.code).map_err(|error| {
        Failure::error("The backup cannot be used", format!("invalid function library: {error}"))
    })
}

/// Loads the function libraries that these namespaces own.
pub(crate) async fn restore_libraries(
    session: &ApiSession,
    sender: &mut KeySender,
    head: &BackupHead,
    names: &BTreeMap<NamespaceId, String>,
    replaces: bool,
) -> Result<(), Failure> {
    let client = session.client.inner();
    for library in &head.libraries {
        let Some(namespace) = names.get(&library.namespace) else { continue };
        let code = library_code(library)?;
        load_library(&client, namespace, &code, replaces).await?;
        sender.record_other_change();
    }
    Ok(())
}

/// Calls `take` with each key of a backup that is in one of these namespaces. `is_hot` selects only the
/// recently read keys, or only the others. `read` counts all keys of the backup.
pub(crate) async fn each_key(
    storage: &BackupStorage,
    name: &str,
    names: &BTreeMap<NamespaceId, String>,
    is_hot: Option<bool>,
    read: &Counter,
    mut take: impl AsyncFnMut(&str, CopiedKey) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let all = storage.list().await.map_err(storage_failure)?;
    let (_, mut keys) = BackupKeys::open(storage, &all, name).await.map_err(storage_failure)?;
    while let Some(batch) = keys.next().await.map_err(storage_failure)? {
        read.add(batch.len() as u64);
        for key in batch {
            if let Some(namespace) = names.get(&key.copied.key.namespace())
                && is_hot.is_none_or(|is_hot| is_hot == key.is_hot)
            {
                take(namespace, key.copied).await?;
            }
        }
    }
    Ok(())
}

fn storage_failure(failure: BackupStorageError) -> Failure {
    match failure {
        BackupStorageError::Storage(reason) => Failure::error("The backup location is not usable", reason),
        BackupStorageError::Damaged { .. } => {
            Failure::error("The backup cannot be used", failure.to_string())
        }
        BackupStorageError::Cluster(reason) => Failure::unavailable("The backup was not taken", reason),
    }
}
