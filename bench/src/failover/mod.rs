//! `quorate-bench failover`: measures write downtime when the leader fails. It starts three nodes with one
//! data group, keeps clients writing, injects a fault into the leader, and records the longest gap between
//! two successful writes, repeatedly.
//!
//! Each client starts on its own node and moves to the next when a write fails or times out. `service` is the
//! longest time in which no client succeeded. `client` is the longest that any one client waited, which
//! includes its own timeout if its node stops responding.

mod client;
mod clients;
mod downtime;
mod network;
mod nodes;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, ValueEnum};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::LocalSet;

use self::clients::Clients;
use self::downtime::{Downtime, quantile};
use self::network::Network;
use self::nodes::Nodes;
use crate::load::arguments::duration;
use crate::store::result_table::{self, Table};

/// The successful writes that each client needs before a fault, as a warm-up.
const WARM_SUCCESSES: usize = 50;
/// The minimum time for which clients are observed after the fault.
const WATCH: Duration = Duration::from_secs(2);

/// The delay before a fault. A node that has just started does not vote for one lease duration, which would
/// prolong the failover.
const SETTLE: Duration = Duration::from_millis(1500);

/// Arguments of the `failover` command.
#[derive(Debug, Clone, Args)]
pub(crate) struct FailoverArguments {
    /// The server binary [default: `quorate` next to this binary].
    #[arg(long)]
    quorate: Option<PathBuf>,
    /// Number of repetitions of each fault.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    repeats: u64,
    /// Faults to inject into the leader.
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_values_t = [Fault::Stop, Fault::Kill, Fault::Pause, Fault::Cut])]
    faults: Vec<Fault>,
    /// Time without a reply after which a client tries the next node.
    #[arg(long, default_value = "100ms", value_parser = duration)]
    client_timeout: Duration,
    /// Parent of the nodes' data directories, on a real disk [default: /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print a JSON array instead of the table.
    #[arg(long)]
    json: bool,
}

/// A fault that is injected into the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// Graceful shutdown (SIGTERM), with leadership transfer.
    Stop,
    /// Crash (SIGKILL). The kernel closes its connections.
    Kill,
    /// Freeze (SIGSTOP). The node stops responding.
    Pause,
    /// Network partition. Requires root, and runs the nodes in network namespaces.
    Cut,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Stop => "graceful stop",
            Self::Kill => "kill -9",
            Self::Pause => "SIGSTOP",
            Self::Cut => "cut",
        }
    }

    /// Injects the fault into a node.
    fn inject(self, nodes: &Nodes, node: usize) -> anyhow::Result<()> {
        match self {
            Self::Stop => nodes.signal(node, Signal::TERM),
            Self::Kill => nodes.signal(node, Signal::KILL),
            Self::Pause => nodes.signal(node, Signal::STOP),
            Self::Cut => nodes.cut(node, true),
        }
    }

    /// Undoes the fault.
    async fn heal(self, nodes: &mut Nodes, node: usize) -> anyhow::Result<()> {
        match self {
            Self::Stop | Self::Kill => nodes.restart(node).await,
            Self::Pause => nodes.signal(node, Signal::CONT),
            Self::Cut => nodes.cut(node, false),
        }
    }
}

/// Measures and prints.
pub(crate) fn run(arguments: &FailoverArguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let title = format!(
        "time without a successful write, ms; {} repeats, clients time out after {:?}",
        arguments.repeats, arguments.client_timeout
    );
    let columns = ["fault", "by", "normal_max", "service_p50", "service_p99", "client_p50", "client_p99"];
    let mut table = Table::new(title, columns);
    runtime.block_on(LocalSet::new().run_until(measure_all(arguments, &mut table)))?;
    result_table::print(&[table], arguments.json)
}

async fn measure_all(arguments: &FailoverArguments, table: &mut Table) -> anyhow::Result<()> {
    let beside = || Ok::<_, anyhow::Error>(std::env::current_exe()?.with_file_name("quorate"));
    let binary = arguments.quorate.clone().map_or_else(beside, Ok)?;
    let network = arguments.faults.contains(&Fault::Cut).then(Network::new).transpose()?;
    let mut nodes = Nodes::start(&binary, arguments.dir.as_ref(), network)?;
    nodes.await_ready().await?;
    for fault in &arguments.faults {
        let (mut http, mut resp) = (Vec::new(), Vec::new());
        for repeat in 0..arguments.repeats {
            let gaps = measure_one(arguments, &mut nodes, *fault).await;
            let [by_http, by_resp] = gaps.with_context(|| format!("{}, repeat {repeat}", fault.name()))?;
            http.extend(by_http);
            resp.extend(by_resp);
        }
        table.row(row(*fault, "http", &http));
        if !resp.is_empty() {
            table.row(row(*fault, "resp", &resp));
        }
    }
    Ok(())
}

fn row(fault: Fault, by: &str, gaps: &[Downtime]) -> Vec<serde_json::Value> {
    let ms =
        |of: fn(&Downtime) -> Duration, at| json!(quantile(gaps.iter().map(of), at).as_secs_f64() * 1000.0);
    vec![
        json!(fault.name()),
        json!(by),
        ms(|gaps| gaps.normal, 1.0),
        ms(|gaps| gaps.service, 0.5),
        ms(|gaps| gaps.service, 0.99),
        ms(|gaps| gaps.client, 0.5),
        ms(|gaps| gaps.client, 0.99),
    ]
}

/// Injects the fault into the leader once, and returns the downtime for each protocol.
async fn measure_one(
    arguments: &FailoverArguments,
    nodes: &mut Nodes,
    fault: Fault,
) -> anyhow::Result<[Option<Downtime>; 2]> {
    tokio::time::sleep(SETTLE).await;
    let leader = nodes.await_ready().await?;
    let clients = Clients::start(nodes, arguments.client_timeout)?;
    clients.until(|client| client.len() >= WARM_SUCCESSES).await?;
    let at = Instant::now();
    fault.inject(nodes, leader)?;
    tokio::time::sleep(WATCH).await;
    let watched = Instant::now();
    clients.until(|client| client.last().is_some_and(|success| *success > watched)).await?;
    let gaps = clients.gaps(at);
    drop(clients);
    fault.heal(nodes, leader).await?;
    Ok(gaps)
}
