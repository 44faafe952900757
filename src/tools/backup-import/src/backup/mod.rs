//! `quorate backup`: creates, lists, verifies, schedules and restores backups in a directory or an S3 bucket.

mod census;
mod create;
mod exact;
mod namespaces;
mod restore;
mod schedule;
mod selection;
mod stored;

use std::path::Path;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::Failure;
use quorate_cluster::backup_repository::{BackupStorage, BackupStorageError};
use quorate_config::{units, verbatim};
use quorate_node::BackupSchedule;

use self::create::create;
pub(crate) use self::create::take_backup;
pub(crate) use self::namespaces::{
    SavedSettings, create_namespaces, is_untouched, namespace_names, saved_settings,
};
use self::restore::restore;
pub(crate) use self::restore::restore_libraries;
use self::schedule::schedule_backups;
use self::selection::BackupSelection;
pub(crate) use self::stored::each_key;
use self::stored::{list, verify};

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

fn storage_failure(failure: BackupStorageError) -> Failure {
    match failure {
        BackupStorageError::Storage(reason) => Failure::error("The backup location is not usable", reason),
        BackupStorageError::Damaged { .. } => {
            Failure::error("The backup cannot be used", failure.to_string())
        }
        BackupStorageError::Cluster(reason) => Failure::unavailable("The backup was not taken", reason),
    }
}
