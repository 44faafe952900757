//! `quorate serve`: runs one node in this process, until SIGTERM or SIGINT stops it.
//!
//! `quorate_embed::server` assembles and stops the node. This module adds what belongs to a process: signals,
//! logging, the allocator, the limit of open files and the service manager.
//!
//! The first signal starts a graceful shutdown, and a second one exits immediately. After a shutdown, a
//! hanging disk or span collector can delay the exit only briefly (`BLOCKED_WORK_TIMEOUT`, `OTLP_TIMEOUT`).

mod log_writer;
mod logging;
#[cfg(feature = "otlp")]
mod otlp;
mod service_manager;
mod startup_report;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use futures_util::{StreamExt as _, stream};
use quorate_backup_import::first_start::import_redis_files;
use quorate_cli_io::error::{Exit, Failure, quote};
use quorate_cli_io::output;
use quorate_cli_io::signals::Signals;
use quorate_cluster::ClusterNode;
use quorate_cluster::recovery::lost_wal::LostLog;
use quorate_config::Config;
use quorate_config::settings::{LogFormat, Settings};
use quorate_embed::server::{self, Hooks, Listeners, Server, StopCause};
use quorate_node::storage::IdentityFile;
use quorate_runtime::task_supervision::count_panics;
use quorate_transport::tls::Security;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, info, warn};

use crate::config::{Prepared, Sources};
use crate::limits::BLOCKED_WORK_TIMEOUT;
use crate::process_setup;
use crate::version_and_docs::COMMIT;

#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// Exit when the parent process, which must have this PID, exits
    #[arg(long, value_name = "PID", hide = true)]
    die_with_parent: Option<i32>,
    #[command(flatten)]
    sources: Sources,
}

pub(crate) fn run(args: &ServeArgs) -> Result<(), Failure> {
    if let Some(parent) = args.die_with_parent {
        process_setup::exit_with_parent(parent)?;
    }
    run_with(&args.sources)
}

/// Runs a node with the settings from these sources.
pub(crate) fn run_with(sources: &Sources) -> Result<(), Failure> {
    // From now on, output that is not read is dropped, so that it cannot keep the node from reacting to
    // signals.
    output::drop_when_blocked();
    process_setup::restrict_umask();

    // The settings can also come from the configuration of a Redis.
    let redis = sources.redis()?;
    let set_aside = sources.set_aside_removed_node(&redis)?;
    let Prepared { mut settings, security, warnings } = sources.prepare(&redis)?;
    settings.node.commit = (!COMMIT.is_empty()).then(|| COMMIT.to_owned());

    process_setup::apply_memory_plan(&settings.node.memory_plan(), settings.threads);

    // Keep sled from running the program `sync`, which would wait for all disks and delay the log's syncs.
    // This has an effect only while the process has no other thread.
    quorate_alloc::clear_search_path();
    logging::log_panics();
    count_panics();
    let runtime = process_setup::runtime(settings.threads)?;
    let exporter = logging::start(&settings, runtime.handle())?;

    for warning in crate::config::environment_warnings().iter().chain(&redis.warnings).chain(&warnings) {
        warn!("{warning}");
    }
    if let Some(dir) = set_aside {
        server::warn_set_aside(&dir);
    }
    server::log_plan(&settings.node);
    for (reason, names) in &redis.unnecessary {
        info!(directives = names.join(" "), "unnecessary Redis directives: {reason}");
    }

    let data_dir = settings.node.data_dir.clone();
    let auto_id = settings.node.auto_id;
    let main_future = async {
        let served = serve(settings, security).await;
        if let Some(exporter) = exporter {
            exporter.stop().await;
        }
        served
    };
    // Catch a panic here. Unwinding further would drop the runtime, and the process could hang instead of
    // exiting.
    let served = catch_unwind(AssertUnwindSafe(|| runtime.block_on(main_future)))
        .unwrap_or_else(|_| Err(anyhow!("the main thread panicked; this is a bug")));
    // Dropping the runtime would wait for blocking work, which never ends if a disk hangs.
    runtime.shutdown_timeout(BLOCKED_WORK_TIMEOUT);

    served.map_err(|error| {
        // With `--auto-id`, a removed node joins again at its next start, so its supervisor must restart it.
        if !auto_id && is_removal_confirmed(&data_dir) {
            return Failure::new(Exit::Removed, "The node has been removed", format!("{error:#}"));
        }

        let failure = Failure::error("The node stopped", format!("{error:#}"));
        match error.chain().any(|cause| cause.is::<LostLog>()) {
            true => {
                failure.hint(format!("quorate repair --data-dir {}", quote(&data_dir.display().to_string())))
            }
            false => failure,
        }
    })
}

/// Returns whether the node has recorded that its cluster confirmed its removal.
fn is_removal_confirmed(data_dir: &Path) -> bool {
    matches!(IdentityFile::read(data_dir), Ok(Some(identity)) if identity.is_removed)
}

async fn serve(mut settings: Settings, security: Security) -> anyhow::Result<()> {
    let mut signals = Signals::new().context("cannot install the shutdown signal handlers")?;
    let hooks = hooks()?;

    // The cluster never accepts a removed id again. Without this check, the node would wait for its former
    // peers to confirm the removal a second time.
    let Config { id, data_dir, .. } = &settings.node;
    ensure!(
        !is_removal_confirmed(data_dir),
        "node {id} was removed from its cluster; to join again as a new node, delete its data directory {}, and \
         start it with a new --id or with --auto-id",
        data_dir.display()
    );

    let listeners = Listeners::bind(&mut settings.node)?;
    process_setup::fit_connection_limits(&mut settings.node);
    // Print no banner with JSON logs: log collectors merge stdout into the log, where they expect only
    // JSON.
    let banner = (settings.log_format == LogFormat::Human)
        .then(|| startup_report::banner(&settings.node, listeners.http()));

    let mut server = Server::listen(listeners, &settings, security, hooks);
    let node = tokio::select! {
        node = import_and_open(&server, settings.node) => node?,
        () = signals.next() => return Ok(()),
    };
    let report = tokio::spawn(startup_report::report_until_ready(node.clone(), banner));
    let notification = tokio::spawn(service_manager::notify_when_started(node.clone()));

    let cause = tokio::select! {
        kind = signals.next_kind() => {
            info!(within_ms = settings.drain_timeout, "stopping; a second signal ends the process at once");
            let Config { shutdown_on_sigint, shutdown_on_sigterm, .. } = *node.config();
            let is_sigint = kind == SignalKind::interrupt();
            node.storage().set_shutdown_save(if is_sigint { shutdown_on_sigint } else { shutdown_on_sigterm });
            StopCause::Requested
        }
        cause = server.stop_cause(&node) => cause,
    };
    tokio::spawn(exit_on_second_signal(signals));
    let stopped = server.shutdown(&node, cause).await;

    report.abort();
    notification.abort();
    stopped
}

/// Returns what the binary adds to a node. From now on, SIGHUP reloads the certificates, and does not end the
/// process.
fn hooks() -> anyhow::Result<Hooks> {
    let mut hangup = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
    let hangups = stream::poll_fn(move |context| hangup.poll_recv(context));

    Ok(Hooks { dump_writer: Some(crate::export::write_dump), reload_requests: Some(hangups.boxed()) })
}

/// Imports the data files of a Redis, if there are any to import, and then opens the node.
async fn import_and_open(server: &Server, config: Config) -> anyhow::Result<ClusterNode> {
    import_redis_files(&config).await.map_err(|failure| match &failure.hint {
        Some(hint) => anyhow!("{}; {hint}", failure.message()),
        None => anyhow!(failure.message()),
    })?;

    // An import has just freed as much memory as the node is about to allocate. That memory is in another
    // thread's heap, so return it to the operating system first.
    quorate_alloc::trim();
    server.open(config).await
}

/// Exits at the next signal, even if the shutdown is still running. That is safe, because acknowledged
/// writes are on disk.
async fn exit_on_second_signal(mut signals: Signals) {
    signals.next().await;
    error!(
        "a second signal: exiting immediately; in-flight requests are aborted and leaderships are not \
         transferred"
    );
    std::process::exit(Exit::Error as i32);
}
