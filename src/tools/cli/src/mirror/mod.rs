//! `quorate mirror`: continuously copies keys to another cluster, to Redis or to Kafka, until it is
//! interrupted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_backup_import::redis_client::RedisAddress;
use quorate_cli_io::command_context::{ApiSession, check_endpoint};
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{notice, warn};
use quorate_cli_io::text_format::plural;
use quorate_client::{Client, TlsPolicy, parse_endpoint_with};
use quorate_mirror::{Mirror, MirrorStats};
use quorate_primitives::redact::redact_url;
use quorate_telemetry::metrics::Scrape;
use tokio::net::TcpListener;
use tokio::time::sleep;

use self::failures::cluster_mirror_failed;
use self::omissions::Omissions;
use self::redis::RedisMirror;
use crate::redis_commands::shown_key;

mod failures;
mod group_time;
#[cfg(feature = "kafka")]
mod kafka;
mod omissions;
mod redis;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The most failed keys that one progress report names.
const REPORTED_KEYS_MAX: usize = 5;

/// The hint for a `--to` that cannot be parsed.
const KAFKA: &str = "for kafka://HOST:PORT/TOPIC, build with: cargo build --release --features kafka";

#[derive(Debug, clap::Args)]
pub(crate) struct MirrorArgs {
    /// HTTP addresses of nodes of the source cluster
    #[arg(long, value_name = "URL", required = true, value_delimiter = ',', value_parser = check_endpoint)]
    from: Vec<String>,
    /// HTTP addresses of nodes of the destination cluster, redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or
    /// kafka://HOST:PORT/TOPIC
    #[arg(long, value_name = "URL", required = true)]
    to: String,
    /// Mirror only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to mirror; it must exist in both clusters [default: `default`, if no other has keys; for a
    /// Redis, the database in the URL or all databases below 1024]
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB")]
    ns: Option<String>,
    /// Accept a Redis that has data: overwrite its keys and function libraries, and delete those that the
    /// cluster lacks
    #[arg(long)]
    replace: bool,
    /// Address at which to serve Prometheus metrics (/metrics), such as 127.0.0.1:7079; not supported with
    /// Kafka
    #[arg(long, value_name = "[IP:]PORT", value_parser = quorate_config::settings::listen_address)]
    metrics: Option<SocketAddr>,
}

/// The statistics of the mirrors in this process. A Redis has one mirror for each database.
type RunningMirrors = Arc<Mutex<Vec<Arc<MirrorStats>>>>;

/// The sums of the statistics of all mirrors.
struct Totals {
    /// The number of key states (values or deletions) that the destination applied.
    applied: u64,
    /// The number of key states that the destination skipped because it had newer ones.
    stale: u64,
    /// The number of full copies that were started.
    copies: u64,
    /// The keys that could not be mirrored and are being retried, each with the reason.
    failed: Vec<(Bytes, String)>,
    /// The largest lag. It is unknown until every mirror has completed a full copy.
    lag: Option<Duration>,
}

impl Totals {
    fn of(running: &RunningMirrors) -> Self {
        let all = running.lock();
        let lags: Option<Vec<Duration>> = all.iter().map(|stats| stats.lag()).collect();
        Self {
            applied: all.iter().map(|stats| stats.applied.load(Relaxed)).sum(),
            stale: all.iter().map(|stats| stats.stale.load(Relaxed)).sum(),
            copies: all.iter().map(|stats| stats.copies.load(Relaxed)).sum(),
            failed: all.iter().flat_map(|stats| stats.failed_keys()).collect(),
            lag: lags.and_then(|lags| lags.into_iter().max()),
        }
    }
}

pub(crate) async fn run(session: ApiSession, args: MirrorArgs) -> Result<(), Failure> {
    // The TLS flags apply to both clusters, but one of them may have no TLS.
    let policy = match session.tls_policy {
        TlsPolicy::Required => TlsPolicy::Preferred,
        other => other,
    };
    let sources: Result<Vec<String>, _> =
        args.from.iter().map(|text| parse_endpoint_with(text, policy)).collect();
    let sources = sources.map_err(|error| Failure::usage("Invalid --from", error.to_string()))?;

    let namespace = args.ns.as_deref().unwrap_or(NAMESPACE_DEFAULT);
    let from = session.client.inner_at(sources).namespace(namespace);

    if redis::is_url(&args.to) {
        let running = RunningMirrors::default();
        let address = RedisAddress::parse(&args.to, session.client.tls())?;
        let mirror = RedisMirror::new(from, address, &args, running.clone()).await?;
        return monitor(mirror.run(), running, args.metrics).await;
    }

    if args.replace {
        return Err(Failure::usage("Invalid --replace", "--replace applies only to a mirror to redis://"));
    }
    if args.to.contains('@') {
        let detail = format!("{}: credentials in the URL are not supported", redact_url(&args.to));
        return Err(Failure::usage("Invalid --to", detail).hint("pass the token with --token-file FILE"));
    }

    #[cfg(feature = "kafka")]
    if args.to.starts_with(kafka::SCHEME) {
        if args.metrics.is_some() {
            return Err(Failure::usage(
                "Invalid --metrics",
                "--metrics is not supported when mirroring to Kafka",
            ));
        }
        return kafka::run(from, &args).await;
    }

    let endpoints: Result<Vec<String>, _> =
        args.to.split(',').map(|text| parse_endpoint_with(text, policy)).collect();
    let endpoints =
        endpoints.map_err(|error| Failure::usage("Invalid --to", error.to_string()).hint(KAFKA))?;
    let to = session.client.inner_at(endpoints).namespace(namespace);
    run_to_cluster(from, to, &args).await
}

async fn run_to_cluster(from: Client, to: Client, args: &MirrorArgs) -> Result<(), Failure> {
    let omissions = Omissions::at_start(&from, args).await?;
    let failed = |error| cluster_mirror_failed(error, args, from.namespace_name());
    let mirror = Mirror::new(from.clone(), to, &args.prefix).await.map_err(failed)?;

    let (source, destination) = mirror.namespaces();
    tokio::spawn(group_time::watch("source", source.client().clone()));
    tokio::spawn(group_time::watch("destination", destination.client().clone()));

    let mirroring = omissions.comparing_libraries(source, destination).report_during(async {
        notice("Mirroring changes. Ctrl-C stops; the next run resumes from here.");
        mirror.run().await.map_err(failed)
    });
    monitor(mirroring, Arc::new(Mutex::new(vec![mirror.stats().clone()])), args.metrics).await
}

/// Runs `mirroring` while it reports the progress, and serves the metrics if there is an address for them.
async fn monitor(
    mirroring: impl Future<Output = Result<(), Failure>>,
    running: RunningMirrors,
    metrics: Option<SocketAddr>,
) -> Result<(), Failure> {
    if let Some(address) = metrics {
        let listener = TcpListener::bind(address).await?;
        let running = running.clone();
        let metrics =
            Router::new().route("/metrics", get(async move || render_metrics(&Totals::of(&running))));
        tokio::spawn(async move { axum::serve(listener, metrics).await });
    }
    tokio::select! {
        result = mirroring => result,
        () = report_progress(&running) => Ok(()),
    }
}

async fn report_progress(running: &RunningMirrors) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let Totals { applied, failed, lag, .. } = Totals::of(running);
        for (key, reason) in failed.iter().take(REPORTED_KEYS_MAX) {
            warn(&format!(
                "Key \"{}\" is not mirrored yet ({} in total): {reason}",
                shown_key(key),
                plural(failed.len() as u64, "key")
            ));
        }
        match lag {
            Some(lag) => {
                notice(&format!("{} applied; {:.1} s behind", plural(applied, "change"), lag.as_secs_f64()))
            }
            None => notice(&format!("{} applied; the initial copy is in progress", plural(applied, "key"))),
        }
    }
}

fn render_metrics(totals: &Totals) -> String {
    let mut scrape = Scrape::default();
    let lag = totals.lag.map_or(f64::INFINITY, |lag| lag.as_secs_f64());
    scrape.gauge("quorate_mirror_lag_seconds", "How far the destination lags behind the source.").value(lag);
    let states = [("applied", totals.applied), ("stale", totals.stale)];
    let help = "Key states sent to the destination, by result.";
    scrape.counter("quorate_mirror_states_total", help).by("result", states);
    scrape.counter("quorate_mirror_copies_total", "Full copies started.").value(totals.copies);
    scrape
        .gauge("quorate_mirror_failed_keys", "Keys that could not be mirrored and are being retried.")
        .value(totals.failed.len() as f64);
    scrape.encode()
}
