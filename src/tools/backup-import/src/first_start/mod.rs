//! Imports the data files that a Redis has left in the data directory of a new single node
//! (`docs/design/recovery.md#replacing-a-redis`).
//!
//! A private node, which no client or peer knows, loads the files into a subdirectory. Renaming that
//! subdirectory commits the import, and its contents then move up into the data directory. A crash before the
//! rename repeats the import, and a crash after it repeats only the move. The files of Redis are only read,
//! and then renamed.

mod command_log;
mod expiry_shift;
mod loader;
mod old_files;
mod redis_files;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use quorate_cli_io::error::Failure;
use quorate_cluster::{ClusterNode, SettingChanges, TinyMemory};
use quorate_config::Config;
use quorate_config::namespace::EvictionPolicy;
use quorate_config::online::EVICTION_POLICY;
use quorate_config::resource_plan::VALUE_COPIES;
use quorate_config::units::format_bytes;
use quorate_node::RequestContext;
use quorate_node::storage::{DirectoryLock, Generation};
use quorate_primitives::{blocking, durable};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::loader::Loader;
use self::redis_files::RedisFiles;
use crate::limits::{FIRST_START_READY_POLL, FIRST_START_TIMEOUT};

/// The data directory of the private node while it imports.
const PARTIAL: &str = "import.partial";
/// The same directory, once it has all the data.
const COMPLETE: &str = "import.complete";

/// Imports the first of `--import-files` that exists, if the node is new. Call this before the node starts.
///
/// # Errors
/// If not all data of that file can be imported, or if a node that already has its own data finds a Redis
/// data file that it has not written. The node must then not start.
pub async fn import_redis_files(config: &Config) -> Result<(), Failure> {
    let config = config.clone();
    blocking::run(move || import_once(&config)).await.map_err(io::Error::other)?
}

fn import_once(config: &Config) -> Result<(), Failure> {
    let data_dir = &config.data_dir;
    if !data_dir.is_dir() {
        return Ok(());
    }

    let in_data_dir = |error: io::Error| {
        Failure::error("The data of Redis cannot be imported", format!("{}: {error}", data_dir.display()))
    };

    // The lock keeps a second process from deleting the directory of an import in progress. A directory of
    // another version is refused before anything in it is changed.
    let _lock = DirectoryLock::acquire(data_dir).map_err(unusable)?;
    let stored = quorate_node::stored_node(data_dir).map_err(unusable)?;
    quorate_node::stored_node(&data_dir.join(COMPLETE)).map_err(unusable)?;

    if !data_dir.join(COMPLETE).exists() {
        if data_dir.join(PARTIAL).exists() {
            fs::remove_dir_all(data_dir.join(PARTIAL)).map_err(in_data_dir)?;
        }

        // A node that has not formed a cluster yet has no data. The user may have started it with --seeds at
        // first.
        if stored.is_some_and(|node| node.in_cluster) {
            // If a copy of a data directory was unpacked over this one, the latest dump also looks like a
            // file that the node has not written. That case needs another remedy, so it is checked first.
            Generation::check(data_dir).map_err(|error| Failure::error(error.to_string(), ""))?;
            return old_files::refuse_foreign(config);
        }
        let Some(files) = files_to_import(config, stored.is_some()).map_err(with_remedy)? else {
            return old_files::set_aside(config, data_dir);
        };

        // Dropping its runtime ends all tasks of the private node, which releases its memory and its files.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(load_into_private_node(config, &files)).map_err(with_remedy)?;
        drop(runtime);

        // Without a sync, a power loss could undo the import, but not the renaming of its files.
        durable::rename(&data_dir.join(PARTIAL), &data_dir.join(COMPLETE)).map_err(in_data_dir)?;
    }

    // If `node.json` is gone, an earlier start has set the files of Redis aside and has begun the move.
    if data_dir.join(COMPLETE).join("node.json").exists() {
        old_files::set_aside(config, &data_dir.join(COMPLETE))?;
    }
    move_into_place(data_dir).map_err(in_data_dir)
}

fn files_to_import(config: &Config, has_started_before: bool) -> Result<Option<RedisFiles>, Failure> {
    let Some(files) = RedisFiles::find(&config.data_dir, &config.import_files)? else {
        warn_of_unused_files(config, None);
        return Ok(None);
    };
    let file = files.name.display();
    if config.bootstrap_expect == 0 {
        warn!(%file, "not importing the data of Redis: this node joins a cluster, and gets the data of that cluster");
        return Ok(None);
    }
    if config.bootstrap_expect > 1 || !config.seeds.is_empty() || has_started_before {
        return Err(failed(format!(
            "{file}: only a new single node imports it. Start this node without --seeds and --bootstrap-expect, and \
             add the others afterwards. If it has been started before, first delete node.json, log and snapshots from \
             its data directory, which contain no keys yet"
        )));
    }
    Ok(Some(files))
}

/// Warns if the node starts empty beside data of Redis, because the configuration selects other files. Redis
/// would do the same.
fn warn_of_unused_files(config: &Config, imported: Option<&RedisFiles>) {
    for file in Config::default().import_files.iter().map(|name| config.data_dir.join(name)) {
        if !config.import_files.is_empty() && file.exists() && imported.is_none_or(|files| files.name != file)
        {
            warn!(
                file = %file.display(),
                "the node starts empty: dbfilename or appendonly selects other files than this one. To import it, \
                 correct them, and delete node.json, log and snapshots from the data directory"
            );
        }
    }
}

async fn load_into_private_node(config: &Config, files: &RedisFiles) -> Result<(), Failure> {
    let started = Instant::now();
    info!(file = %files.name.display(), "importing the data of Redis; clients get LOADING until it is complete");

    let unused_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    // The private node keeps the other settings, because they seed the new cluster. Like Redis, it
    // loads everything and evicts later, unless the machine is too small for that. Eviction is off
    // if commands are replayed, because they would have wrong results after the eviction of their
    // keys.
    let private = Config {
        data_dir: config.data_dir.join(PARTIAL),
        peer: unused_port,
        accepts_peers: false,
        memory_max: import_memory_max(config),
        maxmemory_policy: if files.has_commands { EvictionPolicy::None } else { config.maxmemory_policy },
        ..config.clone()
    };

    let node =
        ClusterNode::start(private, config.http).await.map_err(|error| failed(format!("{error:#}")))?;
    let loaded = load(&node, files, config.maxmemory_policy).await;
    let evicted_keys = node.storage().evicted_keys();
    let log_syncs = node.storage().replicas.deps().log.stats().syncs;
    let stopped = node.shutdown_by(Instant::now() + FIRST_START_TIMEOUT).await;
    let (keys, bytes) = loaded?;
    stopped.map_err(failed)?;

    info!(
        keys,
        log_syncs,
        took_ms = started.elapsed().as_millis() as u64,
        "imported the data of Redis; its files are not read again"
    );
    if evicted_keys > 0 {
        warn!(
            evicted_keys,
            "the data of Redis does not fit into this node's memory, so the eviction policy was applied"
        );
    }
    if keys == 0 {
        warn_of_unused_files(config, Some(files));
    }
    if bytes > config.memory_max {
        let used = format_bytes(bytes);
        let limit = format_bytes(config.memory_max);
        warn!(
            used,
            limit, "the imported data exceeds the memory limit, so keys are evicted or writes are refused"
        );
    }
    Ok(())
}

/// Returns the memory limit during the import: the highest that still leaves space for the buffers of the
/// largest value that the node accepts, and at least the configured limit.
fn import_memory_max(config: &Config) -> u64 {
    let plan = config.memory_plan();
    plan.data_bytes_max.saturating_sub(VALUE_COPIES * config.value_max as u64).max(config.memory_max)
}

/// Returns the number of keys in the node, and their bytes.
async fn load(node: &ClusterNode, files: &RedisFiles, policy: EvictionPolicy) -> Result<(u64, u64), Failure> {
    let deadline = Instant::now() + FIRST_START_TIMEOUT;
    while !node.status().serving().ready {
        if Instant::now() >= deadline {
            let checks = node.status().serving().checks.into_iter().filter(|check| !check.ok);
            let details: Vec<String> =
                checks.map(|check| format!("{}: {}", check.name, check.detail)).collect();
            return Err(failed(format!("the node did not become ready ({})", details.join("; "))));
        }
        sleep(FIRST_START_READY_POLL).await;
    }
    Loader::new(node, files.has_commands).load(&files.paths).await?;
    let namespaces = node
        .namespaces()
        .list(RequestContext::internal(Instant::now() + FIRST_START_TIMEOUT))
        .await
        .map_err(failed)?;

    // Eviction may have been off during the import, so store the configured policy for the new cluster.
    let changes = SettingChanges::from([(EVICTION_POLICY.to_owned(), Some(policy.name().to_owned()))]);
    node.settings()
        .change(&changes, TinyMemory::Refused, RequestContext::internal(Instant::now() + FIRST_START_TIMEOUT))
        .await
        .map_err(failed)?;
    Ok((namespaces.iter().map(|view| view.keys).sum(), namespaces.iter().map(|view| view.bytes).sum()))
}

/// Moves the contents of the complete import into the data directory. May be repeated after a crash.
fn move_into_place(data_dir: &Path) -> io::Result<()> {
    let complete = data_dir.join(COMPLETE);
    let sync = || durable::sync(data_dir);
    sync()?;
    for entry in fs::read_dir(&complete)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        fs::rename(entry.path(), data_dir.join(&name)).map_err(|error| {
            io::Error::other(format!(
                "cannot create {}: {error}; move what has that name away",
                name.display()
            ))
        })?;
    }
    sync()?;
    fs::remove_dir(complete)?;
    sync()
}

fn failed(detail: impl ToString) -> Failure {
    Failure::error("The data of Redis cannot be imported", detail.to_string())
}

/// Reports a fault of the data directory that has nothing to do with an import.
fn unusable(error: anyhow::Error) -> Failure {
    Failure::error("The data directory cannot be used", format!("{error:#}"))
}

fn with_remedy(failure: Failure) -> Failure {
    failed(failure.detail).hint(
        "the files of Redis are unchanged. Correct this and start again, or start empty with --import-files none \
         (QUORATE_IMPORT_FILES=none). `quorate import --skip-invalid` then copies what it can from a dump or a running Redis",
    )
}
