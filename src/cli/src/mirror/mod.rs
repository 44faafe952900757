//! `quorate mirror`: keeps keys of one cluster in another one too, until it is ended.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::client::failure;
use crate::error::{About, Failure, NAMESPACE_DEFAULT};
use crate::output::note;
use crate::session::ApiSession;
use quorate_client::{Mirror, MirrorFigures, parse_endpoint};
use quorate_util::redact::redact_url;

#[cfg(feature = "kafka")]
mod kafka;

/// How often it says how far it is.
const SAYS_EVERY: Duration = Duration::from_secs(10);

/// What is to be done to write to Kafka.
const KAFKA: &str = "for kafka://HOST:PORT/TOPIC, build with: cargo build --release --features kafka";

#[derive(Debug, clap::Args)]
pub(crate) struct MirrorArgs {
    /// HTTP addresses of nodes of the cluster whose keys are copied
    #[arg(long, value_name = "URL", required = true, value_delimiter = ',', value_parser = parse_endpoint)]
    from: Vec<String>,
    /// HTTP addresses of nodes of the cluster that gets them, or kafka://HOST:PORT/TOPIC
    #[arg(long, value_name = "URL", required = true)]
    to: String,
    /// Only keys that begin with this
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Their namespace, which both clusters have
    #[arg(long, value_name = "NAME", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Where to serve figures at /metrics, such as 127.0.0.1:7079; not with Kafka
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
}

/// Carries what changes from one cluster to the other.
pub(crate) async fn run(session: ApiSession, args: MirrorArgs) -> Result<(), Failure> {
    let failed = |error| failure(error, false, &About::Cluster);
    let from = session.client.at(args.from).namespace(&args.ns);
    if args.to.contains('@') {
        let detail = format!("{}: credentials in the URL are not supported", redact_url(&args.to));
        return Err(Failure::usage("Invalid --to", detail).hint("the same command with --token-file FILE"));
    }
    #[cfg(feature = "kafka")]
    if args.to.starts_with(kafka::SCHEME) {
        if args.metrics.is_some() {
            return Err(Failure::usage("No figures", "only a mirror to a cluster has --metrics"));
        }
        return kafka::KafkaMirror::new(from, &args.to, &args.prefix).await?.run().await;
    }
    let endpoints: Result<Vec<String>, String> = args.to.split(',').map(parse_endpoint).collect();
    let endpoints = endpoints.map_err(|error| Failure::usage("No cluster", error).hint(KAFKA))?;
    let to = session.client.at(endpoints).namespace(&args.ns);
    let mirror = Arc::new(Mirror::new(from, to, &args.prefix).await.map_err(failed)?);
    if let Some(address) = args.metrics {
        let (listener, mirror) = (TcpListener::bind(address).await?, mirror.clone());
        let metrics = Router::new().route("/metrics", get(async move || text(mirror.figures())));
        tokio::spawn(async move { axum::serve(listener, metrics).await });
    }
    note("Carrying what changes. Ctrl-C ends this, and another start goes on from here.");
    tokio::select! {
        ended = mirror.run() => ended.map_err(failed),
        () = say(mirror.figures()) => Ok(()),
    }
}

/// Says now and then how far the mirror is.
async fn say(figures: &MirrorFigures) {
    loop {
        sleep(SAYS_EVERY).await;
        let taken = figures.taken.load(Relaxed);
        match figures.lag() {
            Some(lag) => note(&format!("{taken} changes taken; {:.1} s behind", lag.as_secs_f64())),
            None => note(&format!("{taken} keys taken; the first copy is under way")),
        }
    }
}

/// Returns the figures as Prometheus text.
fn text(figures: &MirrorFigures) -> String {
    let (taken, older) = (figures.taken.load(Relaxed), figures.older.load(Relaxed));
    // Without a whole copy, nobody knows how far the other cluster is behind.
    let lag = figures.lag().map_or(f64::INFINITY, |lag| lag.as_secs_f64());
    let lag = if lag.is_finite() { lag.to_string() } else { "+Inf".to_owned() };
    format!(
        "# HELP quorate_mirror_lag_seconds How far the other cluster is behind.\n\
         # TYPE quorate_mirror_lag_seconds gauge\n\
         quorate_mirror_lag_seconds {lag}\n\
         # HELP quorate_mirror_states_total States of keys that were carried, by what became of them.\n\
         # TYPE quorate_mirror_states_total counter\n\
         quorate_mirror_states_total{{result=\"taken\"}} {taken}\n\
         quorate_mirror_states_total{{result=\"older\"}} {older}\n\
         # HELP quorate_mirror_copies_total Copies of all keys that were begun.\n\
         # TYPE quorate_mirror_copies_total counter\n\
         quorate_mirror_copies_total {}\n",
        figures.copies.load(Relaxed)
    )
}
