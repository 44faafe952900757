//! `quorate backup`: all keys of a cluster, in a folder or a bucket, and back.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper::Method;
use quorate_base::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use quorate_state::map::CopiedKey;
use serde_json::json;
use tokio::time::Instant;

use crate::client::{CliRequest, failure};
use crate::error::{About, Exit, Failure};
use crate::import::{KeySender, SentCounts, say};
use crate::output::{Format, note};
use crate::session::ApiSession;
use crate::table::{Table, human};
use quorate_node::backup::repository::{BackupFailure, BackupHead, BackupKeys, BackupPlace, BackupSchedule, SavedBackup, StoredBackup, save};
use quorate_client::{ApiRequest, Client, encode};
use quorate_util::clock::wall_ms;
use quorate_common::config::units;
use quorate_common::namespace::{Eviction, NamespaceSettings};
use quorate_common::api_types::NamespaceView;

const SCHEDULE: &str = "/v1/backup/schedule";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Write all keys, as they are at one moment
    Create {
        #[command(flatten)]
        place: PlaceArg,
        /// Write only what differs from the last whole backup in this place
        #[arg(long)]
        changes: bool,
    },
    /// List the backups in a place
    List {
        #[command(flatten)]
        place: PlaceArg,
    },
    /// Verify the checksums of a backup, and decode every value
    Verify {
        #[command(flatten)]
        place: PlaceArg,
        /// The name of the backup [default: the last one]
        name: Option<String>,
    },
    /// Let the cluster take backups by itself, or show when it does
    Schedule {
        /// s3://BUCKET/PATH, or a folder that is the same for all nodes
        #[arg(value_name = "PLACE", requires = "every", requires = "keep", conflicts_with = "off")]
        place: Option<String>,
        /// The time from one to the next, such as 1h
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        every: Option<Duration>,
        /// How long they are kept, such as 7d
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        keep: Option<Duration>,
        /// The time from one whole backup to the next; those between have what differs from it
        #[arg(long, value_name = "TIME", value_parser = units::duration, default_value = "1d")]
        whole_every: Duration,
        /// Take no more
        #[arg(long)]
        off: bool,
    },
    /// Write the keys of a backup to a cluster, of any size
    Restore {
        #[command(flatten)]
        place: PlaceArg,
        /// The name of the backup [default: the last one]
        name: Option<String>,
        #[command(flatten)]
        how: RestoreArgs,
    },
}

/// How the keys of a backup are written.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct RestoreArgs {
    /// Replace keys that are there already; otherwise they stay
    #[arg(long)]
    pub(crate) replace: bool,
    /// Only this namespace
    #[arg(long, value_name = "NAME")]
    pub(crate) ns: Option<String>,
    /// Let keys live as long as they still had when the backup was taken; otherwise they expire when they would have
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    /// First the keys that were read lately, as far as the cluster knew that
    #[arg(long)]
    pub(crate) hot_first: bool,
    /// Most keys a second
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PlaceArg {
    /// A folder, or s3://BUCKET/PATH
    #[arg(value_name = "PLACE")]
    place: String,
}

impl From<BackupFailure> for Failure {
    fn from(failure: BackupFailure) -> Self {
        match failure {
            BackupFailure::Place(why) => Self::new(Exit::Error, "The place for backups does not work", why),
            BackupFailure::Damaged { .. } => {
                Self::new(Exit::Error, "The backup cannot be used", failure.to_string())
            }
            BackupFailure::Cluster(why) => Self::new(Exit::Unavailable, "The backup was not taken", why),
        }
    }
}

/// Runs a `quorate backup` command.
pub(crate) async fn run(session: ApiSession, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create { place, changes } => create(session, &place.open()?, changes).await,
        BackupCommand::List { place } => list(session, &place.open()?).await,
        BackupCommand::Verify { place, name } => verify(session, &place.open()?, name).await,
        BackupCommand::Schedule { place, every, keep, whole_every, off } => {
            let ms = |time: Duration| time.as_millis() as u64;
            let schedule = place.zip(every.zip(keep)).map(|(place, (every, keep))| BackupSchedule {
                place,
                every_ms: ms(every),
                whole_every_ms: ms(whole_every),
                keep_ms: ms(keep),
                last_ms: None,
            });
            schedule_backups(session, schedule, off).await
        }
        BackupCommand::Restore { place, name, how } => {
            let began = Instant::now();
            let counts = restore(&session, &place.open()?, name, &how).await?;
            let mut session = session;
            say(&mut session, counts, began)
        }
    }
}

impl PlaceArg {
    fn open(&self) -> Result<BackupPlace, Failure> {
        Ok(BackupPlace::new(&self.place)?)
    }
}

/// Sets, ends or shows the schedule.
async fn schedule_backups(
    mut session: ApiSession,
    schedule: Option<BackupSchedule>,
    off: bool,
) -> Result<(), Failure> {
    let request = match &schedule {
        Some(schedule) => CliRequest::new(Method::PUT, SCHEDULE, About::Cluster).json(&json!(schedule)),
        None if off => CliRequest::new(Method::DELETE, SCHEDULE, About::Cluster),
        None => CliRequest::new(Method::GET, SCHEDULE, About::Cluster),
    };
    let answer = session.client.call(request).await?;
    if off {
        return Ok(session.output.line("no more backups are taken")?);
    }
    if session.output.format == Format::Json {
        return Ok(session.output.json(&answer.body)?);
    }
    let BackupSchedule { place, every_ms, whole_every_ms, keep_ms, last_ms } = answer.read()?;
    let [every, whole, keep] = [every_ms, whole_every_ms, keep_ms].map(units::duration_text);
    let last = last_ms.map_or("none yet".to_owned(), |last_ms| {
        format!("{} ago", units::duration_text(wall_ms().saturating_sub(last_ms) / 1000 * 1000))
    });
    let text =
        format!("to {place} every {every}, a whole one every {whole}, kept for {keep}; the last one: {last}");
    Ok(session.output.line(&text)?)
}

async fn create(mut session: ApiSession, place: &BackupPlace, changes: bool) -> Result<(), Failure> {
    let began = Instant::now();
    let since = if changes {
        place.list().await?.into_iter().rfind(|backup| backup.head.based_on.is_none())
    } else {
        None
    };
    if changes && since.is_none() {
        note("There is no whole backup yet, so this is one.");
    }
    let saved = take(&session.client.plain(), place, since).await?;
    if session.output.format == Format::Json {
        let summary = json!({ "name": saved.name, "bytes": saved.bytes, "keys": saved.keys, "taken_ms": saved.head.taken_ms });
        return Ok(session.output.json(summary.to_string().as_bytes())?);
    }
    let took = began.elapsed().as_secs_f64();
    Ok(session.output.line(&format!(
        "{}: {} keys, {}, in {took:.1} s",
        saved.name,
        saved.keys,
        human(saved.bytes)
    ))?)
}

/// Writes a backup of a cluster to a place.
pub(crate) async fn take(
    client: &Client,
    place: &BackupPlace,
    since: Option<StoredBackup>,
) -> Result<SavedBackup, Failure> {
    let mut request = ApiRequest::new(Method::POST, "/v1/backup").repeatable();
    if let Some(since) = since {
        request = request.json(&json!(since.head));
    }
    let answer = client.open(&request).await.map_err(|error| failure(error, false, &About::Cluster))?;
    Ok(save(place, answer.into_data_stream().boxed()).await?)
}

async fn list(mut session: ApiSession, place: &BackupPlace) -> Result<(), Failure> {
    let backups = place.list().await?;
    if session.output.format == Format::Json {
        let row = |backup: &StoredBackup| {
            json!({ "name": backup.name, "bytes": backup.bytes, "taken_ms": backup.head.taken_ms,
                    "id": backup.head.id, "based_on": backup.head.based_on, "cluster_id": backup.head.cluster_id })
        };
        let rows: Vec<_> = backups.iter().map(row).collect();
        return Ok(session.output.json(json!(rows).to_string().as_bytes())?);
    }
    let mut table = Table::new(&["NAME", "SIZE", "CLUSTER", "NEEDS"]);
    for backup in &backups {
        let base = backup.head.based_on.as_ref().map_or("-".to_owned(), |id| {
            let base = backups.iter().find(|other| other.head.id == *id);
            base.map_or_else(|| format!("{id} (missing)"), |base| base.name.clone())
        });
        table.row(vec![backup.name.clone(), human(backup.bytes), backup.head.cluster_id.clone(), base]);
    }
    Ok(session.output.line(&table.render())?)
}

/// Opens a backup, or the last one.
async fn open(
    place: &BackupPlace,
    name: Option<String>,
) -> Result<(String, BackupHead, BackupKeys), Failure> {
    let all = place.list().await?;
    let name = name.or_else(|| all.last().map(|backup| backup.name.clone()));
    let name =
        name.ok_or_else(|| Failure::new(Exit::NotFound, "There is no backup", "this place has none"))?;
    let (head, keys) = BackupKeys::open(place, &all, &name).await?;
    Ok((name, head, keys))
}

async fn verify(mut session: ApiSession, place: &BackupPlace, name: Option<String>) -> Result<(), Failure> {
    let (name, _, keys) = open(place, name).await?;
    let count = keys.check().await?;
    Ok(session.output.line(&format!("{name} is whole: {count} keys"))?)
}

async fn restore(
    session: &ApiSession,
    place: &BackupPlace,
    name: Option<String>,
    how: &RestoreArgs,
) -> Result<SentCounts, Failure> {
    // Nothing is written of a backup that is damaged somewhere.
    let (name, head, keys) = open(place, name).await?;
    keys.check().await?;
    note(&format!("{name} is whole; writing its keys"));
    let names = namespace_names(&head, how.ns.as_deref())?;
    make_namespaces(session, &head, how.ns.as_deref()).await?;
    let later_ms = if how.keep_ttl { wall_ms().saturating_sub(head.taken_ms) } else { 0 };
    let mut sender = KeySender::new(session, how.replace, how.rate);
    let passes: &[Option<bool>] = if how.hot_first { &[Some(true), Some(false)] } else { &[None] };
    let result = async {
        for is_hot in passes {
            each_key(place, &name, &names, *is_hot, async |namespace, mut copied| {
                if let Some(deadline) = copied.entry.as_mut().and_then(|entry| entry.deadline.as_mut()) {
                    *deadline += later_ms;
                }
                sender.put(namespace, copied).await
            })
            .await?;
            sender.flush().await?;
        }
        Ok(())
    }
    .await;
    sender.finish(result).await.map(|((), counts)| counts)
}

/// Calls `take` with each key of a backup that is in one of these namespaces. `is_hot` selects only the recently read keys, or only
/// the others.
pub(crate) async fn each_key(
    place: &BackupPlace,
    name: &str,
    names: &BTreeMap<NamespaceId, String>,
    is_hot: Option<bool>,
    mut take: impl AsyncFnMut(&str, CopiedKey) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (_, _, mut keys) = open(place, Some(name.to_owned())).await?;
    while let Some(some) = keys.next().await? {
        for key in some {
            if let Some(namespace) = names.get(&key.copied.key.namespace())
                && is_hot.is_none_or(|is_hot| is_hot == key.is_hot)
            {
                take(namespace, key.copied).await?;
            }
        }
    }
    Ok(())
}

/// Returns whether a namespace is as a new cluster has it.
fn is_untouched(namespace: &NamespaceView) -> bool {
    let founded = NamespaceSettings { eviction: Some(Eviction::S3Fifo), ..NamespaceSettings::default() };
    namespace.keys == 0 && [founded, NamespaceSettings::default()].contains(&namespace.settings)
}

/// Returns the names of the namespaces of a backup, or `only` one of them.
pub(crate) fn namespace_names(
    head: &BackupHead,
    only: Option<&str>,
) -> Result<BTreeMap<NamespaceId, String>, Failure> {
    let mut names: BTreeMap<NamespaceId, String> =
        (DEFAULT_NAMESPACE..NUMBERED_NAMESPACES).map(|number| (number, number.to_string())).collect();
    names.insert(DEFAULT_NAMESPACE, "default".to_owned());
    for (id, saved) in &head.namespaces {
        names.insert(*id, saved.name.clone());
    }
    names.retain(|_, name| only.is_none_or(|only| only == name));
    match (names.is_empty(), only) {
        (true, Some(only)) => Err(Failure::new(Exit::NotFound, "The backup has no such namespace", only)),
        _ => Ok(names),
    }
}

/// Gives the namespaces of a backup their settings, unless they are in use here.
pub(crate) async fn make_namespaces(
    session: &ApiSession,
    head: &BackupHead,
    only: Option<&str>,
) -> Result<(), Failure> {
    let client = session.client.plain();
    let listed = session.client.call(CliRequest::new(Method::GET, "/v1/namespaces", About::Cluster)).await?;
    let there: Vec<NamespaceView> = listed.rows("namespaces")?;
    for saved in head.namespaces.values() {
        if only.is_some_and(|only| only != saved.name) {
            continue;
        }
        let path = format!("/v1/namespaces/{}", encode(saved.name.as_bytes()));
        let failed = |error| failure(error, true, &About::Cluster);
        let known = there.iter().find(|known| known.name == saved.name);
        if known.is_none_or(|known| is_untouched(known) && known.settings != saved.settings) {
            let make = ApiRequest::new(Method::PUT, path).json(&json!(saved.settings)).repeatable();
            client.call(&make).await.map_err(failed)?;
        }
    }
    Ok(())
}
