//! `quorate serve`: runs one node in this process, until a signal stops it.

mod log_writer;
mod logging;
#[cfg(feature = "otlp")]
mod otlp;
mod resp_listeners;
mod service_manager;
mod shutdown;
mod startup_report;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::FutureExt as _;
use quorate_backup_import::first_start::import_redis_files;
use quorate_cli_io::error::{Failure, quote};
use quorate_cli_io::signals::Signals;
use quorate_cluster::Starting;
use quorate_cluster::recovery::lost_wal::LostLog;
use quorate_config::Config;
use quorate_config::settings::LogFormat;
use quorate_http::ServedRoutes;
use quorate_transport::tls::{ClientListener, Security};
use resp_listeners::RespListeners;
use shutdown::{ClientListeners, ShutdownBudget};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};

use crate::config::Sources;
use crate::limits::{BLOCKED_WORK_TIMEOUT, STARTUP_HOLD_MAX, TLS_FILES_INTERVAL};
use crate::{host, process_setup};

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
    let redis = sources.redis()?;
    let set_aside = sources.set_aside_removed_node(&redis)?;
    let (mut settings, mut sources) = sources.settings(&redis)?;
    let lowered = host::fit(&mut settings.node, &mut sources).map_err(crate::config::invalid_config)?;
    settings.node.sources = sources;
    let security = crate::config::security(&settings)?;
    process_setup::apply_memory_plan(&settings.node.memory_plan(), settings.threads);
    quorate_alloc::clear_search_path();
    let runtime = process_setup::runtime(settings.threads)?;
    let exporter = logging::start(&settings, runtime.handle())?;
    for warning in crate::config::environment_warnings().iter().chain(&redis.warnings).chain(&lowered) {
        warn!("{warning}");
    }
    if let Some(dir) = set_aside {
        warn!(dir = %dir.display(), "joining as a new node; the files of the removed one can be deleted");
    }
    host::log_plan(&settings.node);
    for (reason, names) in &redis.unnecessary {
        info!(directives = names.join(" "), "unnecessary Redis directives: {reason}");
    }
    let data_dir = settings.node.data_dir.clone();
    let budget = ShutdownBudget {
        delay: Duration::from_millis(settings.shutdown_delay),
        total: Duration::from_millis(settings.drain_timeout),
    };
    let main_future = async {
        let served = serve(settings.node, settings.log_format, security, budget).await;
        if let Some(exporter) = exporter {
            exporter.stop().await;
        }
        served
    };
    // Unwinding further would drop the runtime, and the process could hang instead of exiting.
    let served = catch_unwind(AssertUnwindSafe(|| runtime.block_on(main_future)))
        .unwrap_or_else(|_| Err(anyhow!("the main thread panicked; this is a bug")));
    // Dropping the runtime would wait for blocking work, which never ends if a disk hangs.
    runtime.shutdown_timeout(BLOCKED_WORK_TIMEOUT);
    served.map_err(|error| {
        let failure = Failure::error("The node stopped", format!("{error:#}"));
        match error.chain().any(|cause| cause.is::<LostLog>()) {
            true => {
                failure.hint(format!("quorate repair --data-dir {}", quote(&data_dir.display().to_string())))
            }
            false => failure,
        }
    })
}

async fn serve(
    mut config: Config,
    log_format: LogFormat,
    security: Security,
    budget: ShutdownBudget,
) -> anyhow::Result<()> {
    let mut signals = Signals::new().context("cannot install the shutdown signal handlers")?;
    let _watch = CertificateWatcher::new(security.clone()).context("cannot install the SIGHUP handler")?;
    let listener = config.serves_http.then(|| bind(config.http)).transpose()?;
    let http = listener.as_ref().map_or(Ok(config.http), TcpListener::local_addr)?;
    let resp = RespListeners::bind(&mut config)?;
    process_setup::fit_connection_limits(&mut config);
    startup_report::warn_unencrypted(&config);
    let id = config.id;
    // Log collectors merge stdout into the log, where they expect only JSON.
    let banner = (log_format == LogFormat::Human).then(|| startup_report::banner(&config, http));
    let starting = Starting::secured(security.clone()).holding_requests(STARTUP_HOLD_MAX);
    let (stop, stopped) = oneshot::channel();
    let stopped = async { stopped.await.unwrap_or_default() };
    // Serve before opening the stores, which may take a while, so that clients can see the startup progress.
    let listener = listener.map(|listener| ClientListener::new(listener, security.clients()));
    let routes = Arc::new(ServedRoutes::new(starting.clone(), config.http_connections));
    let serving = match listener {
        Some(listener) => tokio::spawn(quorate_http::serve_with_grace_period(
            listener,
            routes.clone(),
            stopped,
            budget.clients(),
        )),
        None => tokio::spawn(stopped.map(Ok)),
    };
    let resp = resp.serve(&config, &security, &starting, budget.clients());
    let shown_http = if config.serves_http { http.to_string() } else { "none".to_owned() };
    info!(node = id, http = %shown_http, "starting");
    let start = async {
        import_redis_files(&config).await.map_err(|failure| match &failure.hint {
            Some(hint) => anyhow!("{}; {hint}", failure.message()),
            None => anyhow!(failure.message()),
        })?;
        // An import has freed as much memory as the node is about to allocate, but in the heap of another
        // thread.
        quorate_alloc::trim();
        starting.start(config, http).await
    };
    let node = tokio::select! {
        node = start => node?,
        () = signals.next() => return Ok(()),
    };
    resp.attach(&node);
    routes.build();
    info!(node = id, http = %shown_http, "serving");
    let clients = ClientListeners { http: serving, stop_http: stop, resp };
    let report = tokio::spawn(startup_report::report_until_ready(node.clone(), banner));
    let notification = tokio::spawn(service_manager::notify_when_started(node.clone()));
    let served = shutdown::serve_until_stopped(clients, &node, signals, budget).await;
    report.abort();
    notification.abort();
    served
}

fn bind(http: SocketAddr) -> anyhow::Result<TcpListener> {
    let port = http.port();
    quorate_transport::listener::bind(http).with_context(|| {
        format!("cannot listen on {http}; is the address local, and port {port} free? --http chooses another address")
    })
}

/// Reloads changed certificate files, regularly and at SIGHUP, until it is dropped. Once it exists,
/// SIGHUP does not end the process.
struct CertificateWatcher(AbortHandle);

impl CertificateWatcher {
    /// Starts watching the certificate files. Without certificates, it only handles SIGHUP.
    ///
    /// # Errors
    /// Fails if the signal cannot be handled.
    fn new(security: Security) -> std::io::Result<Self> {
        let mut hangup = signal(SignalKind::hangup())?;
        let mut ticks = interval(TLS_FILES_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let watch = async move {
            loop {
                tokio::select! {
                    _ = hangup.recv() => {}
                    _ = ticks.tick() => {}
                }
                if security.is_enabled() {
                    reload_certificates(security.clone()).await;
                }
            }
        };
        Ok(Self(tokio::spawn(watch).abort_handle()))
    }
}

impl Drop for CertificateWatcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn reload_certificates(security: Security) {
    let reloaded = quorate_primitives::blocking::run(move || security.reload()).await;
    if let Err(error) = reloaded {
        warn!(%error, "cannot reload the TLS certificate files");
    }
}
