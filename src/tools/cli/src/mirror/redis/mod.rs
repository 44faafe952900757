//! Keeps a Redis or Valkey equal to the cluster, so that clients can return to it.
//!
//! Each database has its own [`Mirror`]. This module starts them, copies the function libraries, and finds
//! out when the Redis has caught up. It saves no cursor to resume from, because nothing would prove that
//! the Redis is unchanged since the cursor was saved.
//!
//! To find out whether the Redis has caught up, the module sets a *barrier*: a point in time that all
//! mirrors must pass. The Redis has every write that the cluster acknowledged before the barrier when these
//! steps have succeeded, of which the first two are the *survey*:
//!
//! 1. The namespaces are listed, which finds new databases. The listing is a linearizable read of every
//!    group, so it also waits until acknowledged cross-group transactions have been applied. The change
//!    feed alone does not.
//! 2. The function libraries are copied.
//! 3. Every mirror has delivered the changes that were applied before the end of step 1.
//! 4. The Redis process that acknowledged those changes is still running, was not flushed, and has
//!    evicted no key.

mod database;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::types::NamespaceView;
use quorate_backup_import::redis_client::{RedisAddress, RedisReply};
use quorate_backup_import::target_reader::ImportTarget;
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{notice, warn};
use quorate_cli_io::signals::Signals;
use quorate_cli_io::text_format::plural;
use quorate_client::Client;
use quorate_mirror::{Mirror, MirrorError, MirrorErrorScope, MirrorStats, MirroredNamespace, PinnedCluster};
use quorate_primitives::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use quorate_runtime::clock;
use quorate_state::rdb::{dump_libraries, load_libraries};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::database::RedisDatabase;
use self::server::{Pipeline, RedisError, RedisServer};
use super::failures::unless_replaced;
use super::{MirrorArgs, RunningMirrors};
use crate::limits::{MIRROR_BARRIER_POLL_INTERVAL, MIRROR_SURVEY_INTERVAL, MIRROR_VERIFY_INTERVAL};
use crate::redis_databases::{DatabaseSelection, left_out_warning, require_none_left_out};

/// Returns whether `--to` names a Redis.
pub(super) fn is_url(to: &str) -> bool {
    to.starts_with("redis://") || to.starts_with("rediss://")
}

/// A mirror of one or all databases to a Redis.
pub(super) struct RedisMirror {
    cluster: PinnedCluster,
    source: ImportTarget,
    /// The source's namespaces. They outlive a restart of the Redis, during which one could be deleted.
    namespaces: Mutex<BTreeMap<NamespaceId, MirroredNamespace>>,
    address: RedisAddress,
    selection: DatabaseSelection,
    prefix: String,
    running: RunningMirrors,
    /// Whether a signal has requested a stop. The mirror then ends once it has passed one more barrier.
    is_stopping: AtomicBool,
}

/// The mirrors that write to one process of the Redis. Dropping this value stops them.
struct DatabaseMirrors {
    server: Arc<RedisServer>,
    stats: BTreeMap<NamespaceId, Arc<MirrorStats>>,
    tasks: JoinSet<Result<(), RedisError>>,
    /// The server's count of evicted keys at the last check, or before the first write.
    evicted_keys: u64,
    verified_at: Instant,
}

/// A point in time that the mirrors have to pass.
#[derive(Clone, Copy)]
struct Barrier {
    /// The time by which the groups had applied all writes before the barrier, in ns since this machine
    /// started (the boot clock).
    applied_ns: u64,
    /// Whether the barrier was set after the signal to stop.
    is_last: bool,
}

impl RedisMirror {
    /// Checks both sides, without changing either.
    pub(super) async fn new(
        from: Client,
        address: RedisAddress,
        args: &MirrorArgs,
        running: RunningMirrors,
    ) -> Result<Self, Failure> {
        let server = Arc::new(RedisServer::connect(&address).await?);
        // This request has no retries. Those below are retried for a long time, which would hide a wrong
        // address.
        let cluster = PinnedCluster::new(from).await.map_err(read_failed)?;
        let source = ImportTarget { client: cluster.client().clone() };
        let views = source.namespaces().await?;

        let mirror = Self {
            selection: select(args.ns.as_deref(), address.database, &views)?,
            cluster,
            source,
            namespaces: Mutex::default(),
            address,
            prefix: args.prefix.clone(),
            running,
            is_stopping: AtomicBool::new(false),
        };
        mirror.refuse_empty_source(&server, &views).await?;
        if !args.replace {
            mirror.require_empty(&server).await?;
        }
        Ok(mirror)
    }

    /// Fails if the mirror would only delete keys. The cluster has then probably lost its data, and the Redis
    /// has the only copy.
    async fn refuse_empty_source(
        &self,
        server: &Arc<RedisServer>,
        views: &BTreeMap<String, NamespaceView>,
    ) -> Result<(), Failure> {
        let used: BTreeSet<NamespaceId> =
            views.values().filter(|view| view.keys > 0).map(|view| view.db).collect();
        for namespace in used.into_iter().filter(|namespace| self.selection.database_of(*namespace).is_some())
        {
            if self.namespace(namespace).has_keys(&self.prefix).await.map_err(read_failed)? {
                return Ok(());
            }
        }

        for database in
            server.info.databases().filter(|database| self.selection.namespace_of(*database).is_some())
        {
            if RedisDatabase::new(server.clone(), database).has_keys(&self.prefix).await? {
                let detail = format!(
                    "the cluster has no keys to mirror, but database {database} of {} has some, which even \
                     --replace does not delete then",
                    self.address
                );
                return Err(Failure::new(Exit::Conflict, "The source is empty", detail).hint(
                    "if the cluster has lost its keys, import them from the Redis; otherwise delete them there",
                ));
            }
        }
        Ok(())
    }

    /// Fails if the Redis has keys or libraries that the mirror would overwrite or delete. Otherwise a
    /// wrong address could empty an unrelated server.
    async fn require_empty(&self, server: &RedisServer) -> Result<(), Failure> {
        let used = server.info.databases().find(|database| self.selection.namespace_of(*database).is_some());
        let detail = match used {
            Some(database) => format!("database {database} of {} has keys", self.address),
            None if self.owns_libraries() && !libraries_of(server).await?.is_empty() => {
                format!("{} has function libraries", self.address)
            }
            None => return Ok(()),
        };
        Err(Failure::new(Exit::Conflict, "The Redis is not empty", detail)
            .hint("add --replace to overwrite its data, and to delete what the cluster does not have"))
    }

    /// Mirrors until a signal arrives and the server has caught up with the writes before it.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        notice(&format!("Mirroring to {}. Ctrl-C stops after it has caught up.", self.address));
        let interrupted = async {
            signals.next().await;
            self.is_stopping.store(true, Relaxed);
            notice("Waiting for the last changes. A second Ctrl-C stops without them.");
            signals.next().await;
        };
        tokio::select! {
            result = unless_replaced(&self.cluster, self.mirror_through_restarts()) => result,
            () = interrupted => {
                let detail = format!("{} has not caught up, and may lack acknowledged writes", self.address);
                Err(Failure::new(Exit::Unknown, "The mirror was interrupted", detail))
            }
        }
    }

    async fn mirror_through_restarts(&self) -> Result<(), Failure> {
        loop {
            let result = match RedisServer::connect(&self.address).await {
                Ok(server) => self.mirror_to(server).await,
                Err(error) => Err(error),
            };
            match result {
                Err(RedisError::Restarted) => {
                    warn(&format!(
                        "{} has restarted or failed over, so all keys are copied again.",
                        self.address
                    ));
                    self.running.lock().clear();
                }
                Err(RedisError::Flushed) => {
                    warn(&format!("{} was flushed, so all keys are copied again.", self.address));
                    self.running.lock().clear();
                }
                Err(RedisError::Unavailable(problem)) => {
                    warn(&format!("Waiting for {}: {problem}", self.address));
                    sleep(MIRROR_SURVEY_INTERVAL).await;
                }
                result => return Ok(result?),
            }
        }
    }

    async fn mirror_to(&self, server: RedisServer) -> Result<(), RedisError> {
        let mut mirrors = DatabaseMirrors::new(server);
        let mut pending: Option<Barrier> = None;
        let mut has_caught_up = false;

        // The namespaces that had keys at the last survey, but are not mirrored.
        let mut left_out = BTreeSet::new();

        loop {
            let is_stopping = self.is_stopping.load(Relaxed);
            if let Some(applied_ns) = unless_temporary(self.survey(&mut mirrors, &mut left_out).await)? {
                // A barrier is not replaced until the mirrors have passed it, because a slow mirror
                // would never pass a barrier that keeps moving.
                pending = pending.filter(|barrier| barrier.is_last == is_stopping);
                pending.get_or_insert(Barrier { applied_ns, is_last: is_stopping });
            }

            let next_survey = Instant::now() + MIRROR_SURVEY_INTERVAL;
            while Instant::now() < next_survey && self.is_stopping.load(Relaxed) == is_stopping {
                if let Some(barrier) = pending
                    && mirrors.have_passed(barrier).await?
                {
                    if barrier.is_last {
                        require_none_left_out(&Vec::from_iter(left_out))?;
                        notice(&format!(
                            "Stopped. {} has every write that was acknowledged before the signal.",
                            self.address
                        ));
                        return Ok(());
                    }
                    if !std::mem::replace(&mut has_caught_up, true) {
                        notice("Caught up. Following changes.");
                    }
                    pending = None;
                }

                if mirrors.verified_at.elapsed() >= MIRROR_VERIFY_INTERVAL {
                    mirrors.verify_server().await?;
                }
                mirrors.check_tasks()?;
                sleep(MIRROR_BARRIER_POLL_INTERVAL).await;
            }
        }
    }

    /// Starts a mirror for each new database, and copies the function libraries. Returns the boot clock time
    /// by which the groups had applied every write that was acknowledged before this call.
    async fn survey(
        &self,
        mirrors: &mut DatabaseMirrors,
        left_out: &mut BTreeSet<String>,
    ) -> Result<u64, RedisError> {
        let namespaces = self.source.namespaces().await.map_err(source_failed)?;
        let applied_ns = clock::boot_ns();

        let warned = std::mem::take(left_out);
        for view in namespaces.values().filter(|view| view.keys > 0) {
            self.start_mirror(mirrors, view.db);
            if let Some(warning) = left_out_warning(self.selection, view.db, &view.name)
                && left_out.insert(view.name.clone())
                && !warned.contains(&view.name)
            {
                warn(&warning);
            }
        }

        // A database that has keys only in Redis must be emptied.
        let server = mirrors.server.clone();
        for namespace in server.info.databases().filter_map(|database| self.selection.namespace_of(database))
        {
            self.start_mirror(mirrors, namespace);
        }
        self.start_mirror(mirrors, self.selection.first_namespace());
        self.copy_libraries(&server).await?;
        Ok(applied_ns)
    }

    /// Starts the mirror of a namespace, unless it is running or the namespace is not selected.
    fn start_mirror(&self, mirrors: &mut DatabaseMirrors, namespace: NamespaceId) {
        let Some(database) = self.selection.database_of(namespace) else { return };
        if mirrors.stats.contains_key(&namespace) {
            return;
        }
        let destination = RedisDatabase::new(mirrors.server.clone(), database);
        let mirror = Mirror::with_destination(self.namespace(namespace), destination, &self.prefix);
        mirror.stats().confirm_destination(0);
        mirrors.stats.insert(namespace, mirror.stats().clone());
        self.running.lock().push(mirror.stats().clone());
        mirrors.tasks.spawn(async move { mirror.run().await });
    }

    fn namespace(&self, id: NamespaceId) -> MirroredNamespace {
        let name = if id == DEFAULT_NAMESPACE { NAMESPACE_DEFAULT.to_owned() } else { id.to_string() };
        self.namespaces.lock().entry(id).or_insert_with(|| self.source.client.namespace(&name).into()).clone()
    }

    /// Returns whether the Redis's libraries are made equal to the cluster's, including deletions. All
    /// databases of a Redis share its libraries, so a mirror of only some keys must not delete any library.
    fn owns_libraries(&self) -> bool {
        self.selection == DatabaseSelection::Numbered && self.prefix.is_empty()
    }

    async fn copy_libraries(&self, server: &RedisServer) -> Result<(), RedisError> {
        let expected = self.source.database_libraries(self.selection.first_namespace()).await;
        let expected: BTreeSet<Bytes> = expected.map_err(source_failed)?.into_iter().collect();
        let present = libraries_of(server).await?;
        let (is_current, policy) = match self.owns_libraries() {
            true => (expected == present, "FLUSH"),
            false => (expected.is_subset(&present), "REPLACE"),
        };
        if is_current {
            return Ok(());
        }
        let dump = dump_libraries(expected.iter().map(|code| &code[..]));
        match server.write(0, &Pipeline::of(&[b"FUNCTION", b"RESTORE", &dump, policy.as_bytes()])).await {
            Err(RedisError::Rejected(reply)) => {
                Err(RedisError::Failed(Failure::error("The Redis refuses the function libraries", reply)))
            }
            result => result,
        }
    }
}

impl DatabaseMirrors {
    fn new(server: RedisServer) -> Self {
        let evicted_keys = server.info.evicted_keys();
        Self {
            server: Arc::new(server),
            stats: BTreeMap::new(),
            tasks: JoinSet::new(),
            evicted_keys,
            verified_at: Instant::now(),
        }
    }

    async fn have_passed(&mut self, barrier: Barrier) -> Result<bool, RedisError> {
        if !self.stats.values().all(|stats| stats.has_mirrored_until(barrier.applied_ns)) {
            return Ok(false);
        }
        self.verify_server().await
    }

    /// Fails if the server has lost keys. Returns `false` if it does not respond.
    async fn verify_server(&mut self) -> Result<bool, RedisError> {
        // This request also detects a restart, which mirrors without changes to send would not notice.
        let requested_ns = clock::boot_ns();
        let info = unless_temporary(self.server.stats().await)?;
        self.verified_at = Instant::now();
        let Some(info) = info else { return Ok(false) };

        // Both counts fall after `CONFIG RESETSTAT`.
        let before = std::mem::replace(&mut self.evicted_keys, info.evicted_keys());
        if self.evicted_keys > before {
            return Err(RedisError::Failed(evicting(self.evicted_keys - before)));
        }
        if info.flushes() != self.server.info.flushes() {
            return Err(RedisError::Flushed);
        }

        for stats in self.stats.values() {
            stats.confirm_destination(requested_ns);
        }
        Ok(true)
    }

    /// Returns the error of a mirror that has stopped.
    fn check_tasks(&mut self) -> Result<(), RedisError> {
        match self.tasks.try_join_next() {
            Some(Ok(result)) => result,
            Some(Err(error)) => {
                Err(RedisError::Failed(Failure::error("A mirror has failed", error.to_string())))
            }
            None => Ok(()),
        }
    }
}

/// Returns the databases that `--namespace` and the URL's path select.
fn select(
    name: Option<&str>,
    database: Option<u32>,
    namespaces: &BTreeMap<String, NamespaceView>,
) -> Result<DatabaseSelection, Failure> {
    let Some(name) = name.map(str::to_owned).or_else(|| database.map(|database| database.to_string())) else {
        return Ok(DatabaseSelection::Numbered);
    };
    // A numbered database is not listed until it is used.
    let numbered = || name.parse().ok().filter(|number| *number < NUMBERED_NAMESPACES);
    let namespace = namespaces.get(&name).map(|view| view.db).or_else(numbered);
    let namespace =
        namespace.ok_or_else(|| Failure::new(Exit::NotFound, "There is no such namespace", &name))?;
    Ok(DatabaseSelection::one(namespace, database))
}

async fn libraries_of(server: &RedisServer) -> Result<BTreeSet<Bytes>, RedisError> {
    let RedisReply::Text(dump) = server.read(0, &[b"FUNCTION", b"DUMP"]).await? else {
        return Err(Failure::invalid_response("FUNCTION DUMP returned no payload").into());
    };
    let libraries = load_libraries(&dump, usize::MAX, usize::MAX).map_err(Failure::invalid_response)?;
    Ok(libraries.into_iter().collect())
}

fn evicting(keys: u64) -> Failure {
    let detail = format!("it has evicted {}, so it may lack acknowledged writes", plural(keys, "key"));
    Failure::new(Exit::Unknown, "The Redis is full", detail)
        .hint("raise its `maxmemory`, and run the mirror again with --replace")
}

fn source_failed(failure: Failure) -> RedisError {
    if failure.exit == Exit::Unavailable {
        warn(&format!("Waiting for the cluster: {}", failure.message()));
    }
    failure.into()
}

fn unless_temporary<T>(result: Result<T, RedisError>) -> Result<Option<T>, RedisError> {
    match result {
        Err(error) if error.scope() == MirrorErrorScope::Temporary => Ok(None),
        result => result.map(Some),
    }
}
