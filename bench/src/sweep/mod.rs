//! `quorate-bench sweep`: measures what each feature costs the servers, to find the ones that are far slower
//! than in Valkey.
//!
//! Each [case](cases) runs through each of its interfaces, at its usual size and at ten times that size. The
//! sweep starts its own servers, one after the other: a Valkey that syncs every write, a cluster with one
//! group, and a cluster with four. It compares CPU time, which depends little on other load on the machine.

mod case;
mod cases;
mod client;
mod measure;
mod ranking;
mod server;
mod template;
#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use quorate_config::units::strict_duration;
use quorate_harness::binary;
use quorate_harness::cluster::{Options, with_cluster};

use self::case::{Case, Interface, Trial};
use self::measure::{Cost, measure};
use self::ranking::Row;
use self::server::Server;
use crate::result_table;

/// The numbers of data groups of the clusters.
const GROUPS: [u32; 2] = [1, 4];
/// The multiples of a case's usual size at which it runs.
const SCALES: [u32; 2] = [1, 10];

/// Arguments of `sweep`.
#[derive(Debug, Args)]
pub(crate) struct SweepArguments {
    /// Run only the cases whose name contains one of these texts, such as `hash` or `lock`.
    filters: Vec<String>,
    /// The server and command line to measure. `QUORATE_BIN` takes precedence.
    #[arg(long, value_name = "BINARY", default_value = "target/release/quorate")]
    quorate: PathBuf,
    /// The server to compare with.
    #[arg(long, value_name = "BINARY", default_value = "valkey-server")]
    valkey: PathBuf,
    /// Nodes of each cluster. Their CPU times and syncs are added up.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// How long each operation is repeated.
    #[arg(long, value_name = "TIME", default_value = "75ms", value_parser = strict_duration)]
    duration: Duration,
    /// Where the servers keep their data. It must be on a real disk.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Print a JSON array instead of tables.
    #[arg(long)]
    json: bool,
}

/// Runs the selected cases and prints the tables. Fails if an operation has failed, but not if it was slow.
pub(crate) fn run(arguments: &SweepArguments) -> anyhow::Result<()> {
    let trials = trials(&arguments.filters);
    ensure!(!trials.is_empty(), "no case matches {:?}; the cases are {}", arguments.filters, case_names());
    binary::set_default(arguments.quorate.clone());
    let version = binary::version()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut sweep = Sweep { arguments, failures: Vec::new() };
    let rows = runtime.block_on(sweep.run(&trials))?;

    result_table::print(&ranking::tables(&version, rows), arguments.json)?;
    ensure!(sweep.failures.is_empty(), "these measurements failed:\n{}", sweep.failures.join("\n"));
    Ok(())
}

fn trials(filters: &[String]) -> Vec<Trial> {
    let is_selected =
        |case: &&Case| filters.is_empty() || filters.iter().any(|text| case.name.contains(text));
    cases::all()
        .filter(is_selected)
        .flat_map(|case| SCALES.map(|scale| case.trials(case.size * scale)))
        .flatten()
        .collect()
}

fn case_names() -> String {
    cases::all().map(|case| case.name).collect::<Vec<_>>().join(", ")
}

struct Sweep<'a> {
    arguments: &'a SweepArguments,
    /// One failed measurement does not end the sweep, so that the others are still reported.
    failures: Vec<String>,
}

impl Sweep<'_> {
    async fn run(&mut self, trials: &[Trial]) -> anyhow::Result<Vec<Row>> {
        let valkey_costs = self.measure_valkey(trials).await?;

        let mut rows = Vec::new();
        for groups in GROUPS {
            let options = Options {
                groups: Some(groups),
                server_defaults: true,
                timeout: Some(Duration::MAX),
                keep: Some(self.arguments.dir.clone()),
                ..Options::default()
            };
            with_cluster(self.arguments.nodes, options, async |cluster| {
                let server = Server::of_cluster(cluster, groups)?;
                for (&trial, &valkey) in trials.iter().zip(&valkey_costs) {
                    let quorate = self.measure(&server, trial).await;
                    rows.extend(quorate.map(|quorate| Row { trial, groups, quorate, valkey }));
                }
                Ok(())
            })
            .await?;
        }
        Ok(rows)
    }

    /// Returns the cost in Valkey of each trial that it has an equivalent of.
    async fn measure_valkey(&mut self, trials: &[Trial]) -> anyhow::Result<Vec<Option<Cost>>> {
        let dir = tempfile::tempdir_in(&self.arguments.dir)?;
        let (server, _process) = Server::start_valkey(&self.arguments.valkey, dir.path()).await?;

        let mut costs: Vec<Option<Cost>> = Vec::new();
        let mut previous = None;
        for trial in trials {
            // The trials of a case over Redis and over HTTP are adjacent, and have the same equivalent.
            let identity = Some((trial.case.name, trial.size, trial.interface == Interface::Cli));
            let cost = match trial.in_valkey() {
                Some(_) if identity == previous => costs.last().copied().flatten(),
                Some(equivalent) => self.measure(&server, equivalent).await,
                None => None,
            };
            costs.push(cost);
            previous = identity;
        }
        Ok(costs)
    }

    async fn measure(&mut self, server: &Server, trial: Trial) -> Option<Cost> {
        let what = format!("{}: {trial}", server.name);
        // Progress is only a convenience, so a closed stderr is no reason to stop.
        let _ = writeln!(std::io::stderr(), "{what}");

        let cost = measure(server, trial, self.arguments.duration).await;
        cost.map_err(|error| self.failures.push(format!("{what}: {error:#}"))).ok()
    }
}
