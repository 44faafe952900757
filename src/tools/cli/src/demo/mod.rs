//! `quorate demo`: a local cluster for experiments, with one process for each node.
//!
//! Each node runs `serve` of the same binary. No child process outlives the demo, however it ends
//! ([`processes`]). A node that dies is reported, and the user decides whether to restart it.

mod data_dir;
mod messages;
mod plan;
mod processes;
mod status_line;

use std::path::{Path, PathBuf};
use std::time::Duration;

use data_dir::DemoDir;
use plan::DemoPlan;
use processes::Children;
use quorate_cli_io::api_client::{ApiClient, TlsFlags};
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Output, drop_when_blocked, print_if_terminal};
use quorate_cli_io::signals::Signals;
use quorate_primitives::NodeId;
use quorate_transport::tls::Dialer;
use serde_json::json;
use status_line::StatusLine;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::{process_setup, tls};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(100);
/// The timeout of a request for a node's readiness or for the status line.
const QUERY_TIMEOUT: Duration = Duration::from_millis(900);
/// The subdirectory of the data directory that holds the generated certificates.
const CERTIFICATES: &str = "tls";
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes [default: 3, or as many as the data directory contains]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(plan::NODES_MAX)))]
    nodes: Option<u16>,
    /// Data groups of a new cluster [default: one for each node]
    #[arg(long, value_name = "N")]
    groups: Option<u32>,
    /// Keep the data in this directory and reuse it next time [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Enable TLS, with certificates generated for this demo
    #[arg(long)]
    tls: bool,
    /// HTTP port of node 1; node i adds i-1
    #[arg(long, value_name = "PORT", default_value_t = 7070, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: u16,
    /// Peer port of node 1; node i adds i-1
    #[arg(long, value_name = "PORT", default_value_t = 7170, value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: u16,
    /// Standalone Redis port of node 1; node i adds i-1
    #[arg(long, value_name = "PORT", default_value_t = 7270, value_parser = clap::value_parser!(u16).range(1..))]
    resp_port: u16,
    /// Redis Cluster port of node 1; node i adds i-1
    #[arg(long, value_name = "PORT", default_value_t = 7370, value_parser = clap::value_parser!(u16).range(1..))]
    resp_cluster_port: u16,
}

/// Starts the cluster, prints how to use it, and runs until Ctrl-C or SIGTERM.
///
/// It must run on the process's main thread, because the nodes are killed when the thread that started them
/// ends.
pub(crate) async fn run(args: DemoArgs, mut output: Output) -> Result<(), Failure> {
    drop_when_blocked();
    process_setup::restrict_umask();

    let mut signals = Signals::new()?;
    let dir = DemoDir::open(args.data_dir)?;
    let ports = [args.http_port, args.peer_port, args.resp_port, args.resp_cluster_port];
    let plan = DemoPlan::new(dir.path(), args.nodes, args.groups, ports)?;
    plan.check_ports()?;
    let plan = with_certificates(plan, dir.path(), args.tls)?;
    let started = Instant::now();
    let mut children = Children::start(&plan)?;
    let result = tokio::select! {
        result = supervise(&plan, &dir, &mut children, &mut output, started) => result,
        () = signals.next() => Ok(()),
    };
    print_if_terminal("\nStopping the nodes…");

    // A second signal kills the nodes instead of waiting for them.
    tokio::select! {
        () = children.stop() => {}
        () = signals.next() => children.kill(),
    }
    let left = still_serving(&plan).await;
    let text = dir.close(&plan, &left);
    let printed =
        output.result(&text, &json!({ "event": "stopped", "still_running": left, "message": text }));
    result.and(printed.map_err(Into::into))
}

/// Enables TLS if the user requested it, or the directory has certificates from an earlier run.
fn with_certificates(plan: DemoPlan, dir: &Path, requested: bool) -> Result<DemoPlan, Failure> {
    let certs = dir.join(CERTIFICATES);
    if !certs.is_dir() {
        if !requested {
            return Ok(plan);
        }
        tls::for_demo(&certs, plan.nodes.len())?;
    }
    Ok(plan.secured(certs))
}

fn dialer(plan: &DemoPlan) -> Result<Option<Dialer>, Failure> {
    plan.ca().map_or(Ok(None), |ca| TlsFlags::trusting(ca).dialer())
}

/// Waits until the cluster is ready, prints the introduction, and then monitors the cluster indefinitely.
async fn supervise(
    plan: &DemoPlan,
    dir: &DemoDir,
    children: &mut Children,
    output: &mut Output,
    started: Instant,
) -> Result<(), Failure> {
    become_ready(plan, children).await?;
    let pids = children.pids();
    let text = messages::introduction(plan, &pids, dir, started.elapsed());
    output.result(&text, &messages::ready_event(plan, &pids, dir))?;
    watch(plan, children, output).await
}

/// Waits until every node is ready. If a node dies before that, the demo ends.
async fn become_ready(plan: &DemoPlan, children: &mut Children) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let dialer = dialer(plan)?;
    for node in &plan.nodes {
        print_if_terminal(&format!("Waiting for node {} …", node.id));
        let client = ApiClient::new(vec![node.endpoint()], QUERY_TIMEOUT, dialer.clone());
        while !status_line::is_ready(&client).await {
            if let Some(death) = children.reap().first() {
                return Err(messages::died_early(plan, death));
            }
            if Instant::now() > deadline {
                return Err(messages::not_ready(node, READY_TIMEOUT));
            }
            sleep(READY_POLL).await;
        }
    }
    Ok(())
}

/// Reports each node that dies, and shows the state of the cluster on a terminal.
async fn watch(plan: &DemoPlan, children: &mut Children, output: &mut Output) -> Result<(), Failure> {
    let mut deaths = signal(SignalKind::child())?;
    let mut ticks = interval(STATUS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut status = StatusLine::new(plan, QUERY_TIMEOUT, dialer(plan)?);
    loop {
        for death in children.reap() {
            status.clear();
            let text = messages::death(plan, &death);
            output.result(&text, &json!({ "event": "node_stopped", "node": death.id, "message": text }))?;
        }
        tokio::select! {
            _ = deaths.recv() => {}
            _ = ticks.tick() => status.refresh().await,
        }
    }
}

/// Returns the nodes that still accept connections after the demo has stopped its children. The user has
/// restarted them manually.
async fn still_serving(plan: &DemoPlan) -> Vec<NodeId> {
    let mut found = Vec::new();
    for node in &plan.nodes {
        if tokio::net::TcpStream::connect(node.http).await.is_ok() {
            found.push(node.id);
        }
    }
    found
}
