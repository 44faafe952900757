//! The failover test: kills and pauses leaders under a mixed load, and requires that clients see no error
//! and that every command executes exactly once.
//!
//! Before each fault, the clients of the node that will fail finish their commands and move to another
//! node. No command may therefore have an unknown outcome, so every reply and the final state can be
//! compared with exact expected values.

mod client;
mod report;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_test_resp::{Connection, Value};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::client::{Client, Kind, Shared};
use self::report::{Fault, Report};
use crate::cluster::{Cluster, Options, TEST_TIMEOUT, with_cluster};
use crate::workload::Protocol;
use crate::{admin, wait};

const NODES: u64 = 3;
/// The range of pauses before a fault, in ms. A restarted node does not vote for the first 500 ms.
const INTERVAL_MS: std::ops::Range<u64> = 600..700;
/// How long all clients may take to complete a few commands. A single command fails much earlier.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that each fault adds to the timeout of the run.
const FAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of a failover run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// How often a leader is killed with `kill -9` and restarted.
    pub kills: usize,
    /// How often a leader is paused with SIGSTOP until it has been replaced.
    pub pauses: usize,
    /// The number of data groups.
    pub groups: u32,
    /// The random seed.
    pub seed: u64,
    /// Where to keep the logs and data after a failure; `None` means the temporary directory.
    pub keep: Option<PathBuf>,
}

impl Plan {
    /// Runs the plan and prints a report. The run stops at the first error of a client.
    ///
    /// # Errors
    /// A client receives an error, a write is lost or duplicated, or the cluster fails or times out.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let Self { kills, pauses, groups, seed, .. } = self;
        writeln!(
            out,
            "cluster-tests failover --kills {kills} --pauses {pauses} --groups {groups} --seed {seed}"
        )?;
        let options = Options {
            groups: Some(*groups),
            timeout: Some(TEST_TIMEOUT + FAULT_TIMEOUT * u32::try_from(kills + pauses)?),
            keep: self.keep.clone(),
            runs_alone: true,
            ..Options::default()
        };
        with_cluster(NODES, options, async |cluster| self.run_on(cluster, out).await).await
    }

    async fn run_on(&self, cluster: &mut Cluster, out: &mut impl Write) -> anyhow::Result<()> {
        let mut random = StdRng::seed_from_u64(self.seed);
        let shared = Arc::new(Shared::new(cluster, Kind::ALL.len() * NODES as usize).await?);
        let mut clients = JoinSet::new();
        let placements =
            Kind::ALL.into_iter().flat_map(|kind| (0..NODES as usize).map(move |home| (kind, home)));
        for (id, (kind, home)) in placements.enumerate() {
            clients.spawn(Client::new(id, kind, home, random.random(), shared.clone()).run());
        }

        let mut report = Report::default();
        let injected = self.inject_faults(cluster, &shared, &mut random, &mut report).await;
        shared.stop.store(true, Ordering::Relaxed);
        while let Some(ledger) = clients.join_next().await {
            report.add(ledger?);
        }

        write!(out, "{report}")?;
        let errors = &report.ledger.errors;
        if let Some(first) = errors.first() {
            return Err(anyhow!("{} clients saw an error; {first}", errors.len()));
        }
        injected?;

        check_final_state(cluster, &shared, &mut report).await?;
        writeln!(
            out,
            "{} counters are exact, and {} jobs were delivered once",
            report.ledger.counters.len(),
            report.ledger.pushed.len()
        )?;
        Ok(())
    }

    async fn inject_faults(
        &self,
        cluster: &mut Cluster,
        shared: &Shared,
        random: &mut StdRng,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let groups = admin::data_groups(cluster).await?;
        let mut faults = [vec![Fault::Kill; self.kills], vec![Fault::Pause; self.pauses]].concat();
        faults.shuffle(random);

        for fault in faults {
            await_progress(shared).await?;
            sleep(Duration::from_millis(random.random_range(INTERVAL_MS))).await;

            let group = *groups.choose(random).context("the cluster has no data group")?;
            let leader = admin::leader(cluster, group).await?;
            let node = shared.nodes.iter().find(|node| node.id == leader).context("the leader is unknown")?;

            // Locking `gate` waits for the node's operations in flight, and keeps clients away until the
            // end of this iteration. They reconnect because its value has changed.
            let mut generation = node.gate.write().await;
            *generation += 1;
            shared.longest_us.store(0, Ordering::Relaxed);
            match fault {
                Fault::Kill => cluster.kill(leader)?,
                Fault::Pause => cluster.pause(leader)?,
            }

            await_progress(shared).await?;
            report.record(fault, Duration::from_micros(shared.longest_us.load(Ordering::Relaxed)));

            match fault {
                Fault::Kill => cluster.start(leader)?,
                Fault::Pause => cluster.resume(leader)?,
            }
            cluster.ready().await?;
        }

        await_progress(shared).await
    }
}

/// Waits until every client has completed its current command, and then one in each group.
async fn await_progress(shared: &Shared) -> anyhow::Result<()> {
    let commands = 1 + shared.ranges.len() as u64;
    let targets: Vec<u64> =
        shared.completed.iter().map(|count| count.load(Ordering::Relaxed) + commands).collect();
    let has_progressed = || {
        shared.completed.iter().zip(&targets).all(|(count, target)| count.load(Ordering::Relaxed) >= *target)
    };
    let is_stopped = || shared.stop.load(Ordering::Relaxed);
    wait::until("all clients make progress", PROGRESS_TIMEOUT, async || {
        (is_stopped() || has_progressed()).then_some(())
    })
    .await?;
    ensure!(!is_stopped(), "a client has failed");
    Ok(())
}

/// Compares the counters with the acknowledged increments, and the delivered and queued jobs with the pushed
/// ones.
async fn check_final_state(cluster: &Cluster, shared: &Shared, report: &mut Report) -> anyhow::Result<()> {
    let (_, node) = *cluster.endpoints_for(Protocol::Resp).first().context("no node runs")?;
    let mut connection = Connection::connect(node).await?;
    for (key, increments) in &report.ledger.counters {
        let value = connection.request(&["GET", key.as_str()]).await?;
        let is_exact = value.bulk_text() == Some(increments.to_string().as_str());
        ensure!(is_exact, "counter {key} is {value} after {increments} acknowledged increments");
    }
    for queue in &shared.queues {
        let reply = connection.request(&["LRANGE", queue.as_str(), "0", "-1"]).await?;
        let Value::Array(jobs) = &reply else { anyhow::bail!("LRANGE {queue} returned {reply}") };

        // Jobs that are still queued count as delivered, so that every pushed job must appear once.
        report.ledger.popped.extend(jobs.iter().filter_map(Value::bulk_text).map(str::to_owned));
    }
    report.ledger.check_jobs()?;
    admin::all_converged(cluster, &cluster.ids()).await
}
