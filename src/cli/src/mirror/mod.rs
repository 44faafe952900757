//! `quorate mirror`: continuously copies keys to another cluster or to Kafka, until it is interrupted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use quorate_cli_base::api_client::read_failed;
use quorate_cli_base::command_context::ApiSession;
use quorate_cli_base::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_base::output::{notice, warn};
use quorate_cli_base::text_format::plural;
use quorate_client::{Mirror, MirrorStats, parse_endpoint};
use quorate_common::metrics::Scrape;
use quorate_util::redact::redact_url;
use tokio::net::TcpListener;
use tokio::time::sleep;

#[cfg(feature = "kafka")]
mod kafka;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The most failed keys that one progress report names.
const REPORTED_KEYS_MAX: usize = 5;
const SHOWN_KEY_BYTES: usize = 100;

const KAFKA: &str = "for kafka://HOST:PORT/TOPIC, build with: cargo build --release --features kafka";

#[derive(Debug, clap::Args)]
pub(crate) struct MirrorArgs {
    /// HTTP addresses of nodes of the source cluster
    #[arg(long, value_name = "URL", required = true, value_delimiter = ',', value_parser = parse_endpoint)]
    from: Vec<String>,
    /// HTTP addresses of nodes of the destination cluster, or kafka://HOST:PORT/TOPIC
    #[arg(long, value_name = "URL", required = true)]
    to: String,
    /// Mirror only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to mirror; it must exist in both clusters
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Address at which to serve Prometheus metrics (/metrics), such as 127.0.0.1:7079; not supported with
    /// Kafka
    #[arg(long, value_name = "[IP:]PORT", value_parser = quorate_common::config::settings::listen_address)]
    metrics: Option<SocketAddr>,
}

pub(crate) async fn run(session: ApiSession, args: MirrorArgs) -> Result<(), Failure> {
    let from = session.client.inner_at(args.from).namespace(&args.ns);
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
        return kafka::KafkaMirror::new(from, &args.to, &args.prefix).await?.run().await;
    }
    let endpoints: Result<Vec<String>, String> = args.to.split(',').map(parse_endpoint).collect();
    let endpoints = endpoints.map_err(|error| Failure::usage("Invalid --to", error).hint(KAFKA))?;
    let to = session.client.inner_at(endpoints).namespace(&args.ns);
    let mirror = Arc::new(Mirror::new(from, to, &args.prefix).await.map_err(read_failed)?);
    if let Some(address) = args.metrics {
        let (listener, mirror) = (TcpListener::bind(address).await?, mirror.clone());
        let metrics = Router::new().route("/metrics", get(async move || render_metrics(mirror.stats())));
        tokio::spawn(async move { axum::serve(listener, metrics).await });
    }
    notice("Mirroring changes. Ctrl-C stops; the next run resumes from here.");
    tokio::select! {
        result = mirror.run() => result.map_err(read_failed),
        () = report_progress(mirror.stats()) => Ok(()),
    }
}

async fn report_progress(stats: &MirrorStats) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let failed = stats.failed_keys();
        for (key, reason) in failed.iter().take(REPORTED_KEYS_MAX) {
            let shown = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
            warn(&format!(
                "Key \"{shown}\" is not mirrored yet ({} in total): {reason}",
                plural(failed.len() as u64, "key")
            ));
        }
        let applied = stats.applied.load(Relaxed);
        match stats.lag() {
            Some(lag) => {
                notice(&format!("{} applied; {:.1} s behind", plural(applied, "change"), lag.as_secs_f64()))
            }
            None => notice(&format!("{} applied; the initial copy is in progress", plural(applied, "key"))),
        }
    }
}

fn render_metrics(stats: &MirrorStats) -> String {
    let mut scrape = Scrape::default();
    // The lag is unknown until a full copy has completed.
    let lag = stats.lag().map_or(f64::INFINITY, |lag| lag.as_secs_f64());
    scrape.gauge("quorate_mirror_lag_seconds", "How far the destination lags behind the source.").value(lag);
    let states = [("applied", stats.applied.load(Relaxed)), ("stale", stats.stale.load(Relaxed))];
    let help = "Key states sent to the destination, by result.";
    scrape.counter("quorate_mirror_states_total", help).by("result", states);
    scrape.counter("quorate_mirror_copies_total", "Full copies started.").value(stats.copies.load(Relaxed));
    let failed = stats.failed_keys().len() as f64;
    scrape
        .gauge("quorate_mirror_failed_keys", "Keys that could not be mirrored and are being retried.")
        .value(failed);
    scrape.encode()
}
