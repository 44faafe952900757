//! `cluster-tests`: the command line for workloads, crash and nemesis rounds, disk scenarios, history
//! checks and reports. A *history* is the record of the clients' operations and results. The *nemesis*
//! injects random faults of all kinds while clients run.

mod commands;
mod release_build;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use quorate_checker::{self, edn, history, transactions};
use quorate_harness::scenario::Scenario;
use quorate_harness::{binary, report};
use tokio::signal::unix::{SignalKind, signal};

/// Runs real nodes under faults and checks their histories.
#[derive(Debug, Parser)]
enum Arguments {
    /// Check that a cluster of five nodes stays linearizable under faults, and write an HTML report. Takes
    /// about a minute and needs no privileges.
    Verify(commands::Verify),
    /// Check a Quorate history, such as one left by a failed test.
    Check {
        /// JSON lines, or EDN for transactions over lists.
        file: PathBuf,
    },
    /// Run workloads against a fault-free cluster, check every result, and print a summary.
    Run(commands::Run),
    /// Check the history in a run's directory and write report.html and report.json next to it.
    Report {
        /// The run's directory.
        dir: PathBuf,
    },
    /// Kill nodes at random, with or without power loss, while clients write, and check that nothing is lost.
    Crash(commands::Crash),
    /// Kill and pause leaders under load, and check that clients see no error and every command executes
    /// once.
    Failover(commands::Failover),
    /// Write far more than fits in memory while killing nodes, and check their memory usage.
    Memory(commands::Memory),
    /// Destroy and replace a node of a full cache under load, and check errors, transfers, memory and disk
    /// space.
    Repair(commands::Repair),
    /// Inject process, network, disk, clock and membership faults concurrently while clients write, and check
    /// each round.
    Nemesis(commands::Nemesis),
    /// Run deterministic, single-threaded simulations of whole clusters under all kinds of faults.
    Sim(commands::Sim),
    /// Check that the simulator catches seeded bugs, and print how many seeds each took.
    #[cfg(feature = "mutants")]
    Mutants(commands::Mutants),
    /// Run individual disk fault scenarios and check their expected outcomes.
    Disk {
        /// The scenarios to run. Default: all.
        scenarios: Vec<Scenario>,
        /// Random seed. Default: QUORATE_SEED, or a random one.
        #[arg(long)]
        seed: Option<u64>,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout();
    let passed = match Arguments::parse() {
        Arguments::Verify(verify) => {
            // Build the server first. The preparation may restart this program in a namespace without a
            // network, which Cargo may need for the build.
            provide_server()?;
            until_interrupted(verify.prepare().run(&mut out))?
        }
        Arguments::Check { file } if file.extension().is_some_and(|end| end == "edn") => {
            let verdict = transactions::check(&edn::parse_transactions(&std::fs::read_to_string(file)?)?);
            write!(out, "{verdict}")?;
            verdict.is_ok()
        }
        Arguments::Check { file } => {
            let verdict = quorate_checker::check(&history::read(&file)?);
            write!(out, "{verdict}")?;
            verdict.is_ok()
        }
        Arguments::Run(run) => {
            until_interrupted(run.run(&mut out))?;
            true
        }
        Arguments::Report { dir } => {
            let report = report::write(&dir)?;
            writeln!(out, "{}{}", report.summary, dir.join(report::PAGE).display())?;
            report.valid
        }
        Arguments::Crash(crash) => {
            until_interrupted(crash.run(&mut out))?;
            true
        }
        Arguments::Failover(failover) => {
            until_interrupted(failover.run(&mut out))?;
            true
        }
        Arguments::Memory(memory) => {
            until_interrupted(memory.run(&mut out))?;
            true
        }
        Arguments::Repair(repair) => {
            until_interrupted(repair.run(&mut out))?;
            true
        }
        Arguments::Nemesis(nemesis) => {
            until_interrupted(nemesis.run(&mut out))?;
            true
        }
        Arguments::Sim(sim) => sim.run(&mut out)?,
        #[cfg(feature = "mutants")]
        Arguments::Mutants(mutants) => mutants.run(&mut out)?,
        Arguments::Disk { scenarios, seed } => {
            until_interrupted(commands::scenarios(scenarios, seed, &mut out))?;
            true
        }
    };

    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Builds the server, unless the user has named a binary.
fn provide_server() -> anyhow::Result<()> {
    if binary::quorate().is_err() {
        binary::set_default(release_build::build()?);
    }
    Ok(())
}

/// Runs until completion, Ctrl-C or SIGTERM. In every case, processes are killed and disks unmounted.
fn until_interrupted<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // Build the binary first. That may take minutes, which must not count against a round's timeout.
    provide_server()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            result = work => result,
            interrupted = tokio::signal::ctrl_c() => {
                interrupted?;
                anyhow::bail!("interrupted")
            }
            _ = terminated.recv() => anyhow::bail!("terminated"),
        }
    })
}
