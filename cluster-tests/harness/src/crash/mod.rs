//! The crash test: real nodes are killed repeatedly, with or without power loss, while clients write.
//!
//! A *round* is one crash of some nodes and their restart, and one cluster runs through all rounds. The
//! client operations of several rounds form one history, which must be linearizable, with no lost
//! acknowledged writes and with increasing versions. A monitor checks that no node's vote goes backwards
//! ([`vote_monitor`]). After each history the replicas must converge, and at the end every key must still
//! have the value last read.

pub mod audit;
mod cluster_power_loss;
pub mod plan;
pub mod vote_monitor;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_checker::history;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::audit::Audit;
use self::plan::{CrashRound, Fault, Plan};
use self::vote_monitor::VoteMonitor;
use crate::admin;
use crate::cluster::{Cluster, Options, Storage, with_cluster};
use crate::disk::Failing;
use crate::workload::{Mix, RunningWorkload, Workload};

/// Rounds per history: enough to detect a loss several rounds later, but few enough to check quickly.
const ROUNDS_PER_HISTORY: u64 = 5;
/// Keys of one history.
const KEYS: u64 = 24;
/// Value size in bytes, large enough that batches span sectors and snapshots are taken every few rounds.
const VALUE_BYTES: usize = 400;
/// Bytes of log after which a group takes a snapshot.
const SNAPSHOT_LOG: u64 = 256 << 10;
/// Bytes of a log segment.
const LOG_SEGMENT: u64 = 1 << 20;
/// Data groups.
const GROUPS: u32 = 2;
/// Maximum extra sync latency, so that nodes often crash with unsynced data.
const SYNC_EXTRA: Duration = Duration::from_millis(8);
/// Writes must resume within this time after a round.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit per round.
const ROUND_MAX: Duration = Duration::from_secs(60);

/// Runs all rounds; prints progress to `out`.
///
/// # Errors
/// The cluster does not start, or a round fails. The error includes the command that reproduces the run.
pub async fn run(plan: &Plan, out: &mut impl Write) -> anyhow::Result<()> {
    let options = Options {
        groups: Some(GROUPS),
        snapshot_log: Some(SNAPSHOT_LOG),
        log_segment: Some(LOG_SEGMENT),
        storage: plan.storage,
        boot_ids: plan.semi_sync,
        timeout: Some(ROUND_MAX * (plan.rounds as u32 + 1)),
        keep: plan.keep.clone(),
        ..Options::default()
    };
    with_cluster(plan.nodes, options, async |cluster| rounds(cluster, plan, out).await)
        .await
        .with_context(|| format!("to reproduce: {}", plan.command()))
}

async fn rounds(cluster: &mut Cluster, plan: &Plan, out: &mut impl Write) -> anyhow::Result<()> {
    if plan.storage != Storage::Plain {
        for id in cluster.ids() {
            cluster.disk(id)?.fault(|faults| faults.sync_extra = SYNC_EXTRA);
        }
    }
    if plan.semi_sync {
        cluster_power_loss::choose_semi_sync(cluster).await?;
    }

    let watch = VoteMonitor::start(cluster).await?;
    let mut audit = Audit::default();
    let mut round = 0;
    while round < plan.rounds {
        let until = plan.rounds.min(round + ROUNDS_PER_HISTORY);
        let first_key = round * KEYS;
        let started = Instant::now();
        let seed = plan.seed.wrapping_add(round);
        let workload = Workload {
            keys: KEYS,
            first_key,
            mix: mix()?,
            value_bytes: VALUE_BYTES,
            seed,
            ..Workload::default()
        };
        let running = workload.start(cluster.endpoints());

        let mut descriptions = Vec::new();
        for round in round..until {
            descriptions.push(
                run_round(cluster, plan, round, &running).await.with_context(|| format!("round {round}"))?,
            );
            watch.verdict().with_context(|| format!("round {round}"))?;
        }

        let history = running
            .stop_and_check(cluster, KEYS)
            .await
            .with_context(|| format!("rounds {round}..{until}"))?;
        admin::all_converged(cluster, &cluster.ids()).await?;

        let unknown = history.iter().filter(|op| op.outcome == history::Outcome::Unknown).count();
        writeln!(
            out,
            "rounds {round}..{until}: {}; {} operations, {unknown} unknown; {:.1} s",
            descriptions.join(", "),
            history.len(),
            started.elapsed().as_secs_f64()
        )?;

        audit.remember(&history);
        round = until;
    }

    if plan.semi_sync {
        writeln!(out, "all lost power: {}", cluster_power_loss::cut_all_power(cluster).await?)?;
    }

    audit.check(cluster).await?;
    watch.verdict()?;
    writeln!(out, "{} keys unchanged at the end, {} votes watched", audit.len(), watch.seen())?;
    Ok(())
}

/// The workload mix, as names with optional weights. It omits the burst workload, whose huge values would
/// trigger constant snapshots, and the set workload, whose many keys would all have to be reread at the
/// end.
fn mix() -> anyhow::Result<Mix> {
    Ok("register=3,cas,counter,append,ttl,lease,batch".parse()?)
}

/// Runs one round and returns a short description of it.
async fn run_round(
    cluster: &mut Cluster,
    plan: &Plan,
    round: u64,
    running: &RunningWorkload,
) -> anyhow::Result<String> {
    let mut random = StdRng::seed_from_u64(plan.seed ^ round.wrapping_mul(plan::SEED_STEP));
    let crash = plan.sample_round(&cluster.ids(), &mut random);
    running.await_writes(crash.after_writes, RECOVERY_TIMEOUT).await?;
    tokio::time::sleep(crash.after).await;
    crash_victims(cluster, &crash).await?;
    if crash.victims.len() * 2 < cluster.ids().len() {
        running
            .await_writes(crash.after_writes / 4, RECOVERY_TIMEOUT)
            .await
            .context("the majority must keep accepting writes")?;
    }
    crash.victims.iter().try_for_each(|&id| cluster.start(id))?;
    if let Some(again) = crash.again {
        tokio::time::sleep(again).await;
        let all_ids = cluster.ids();

        // With `semi-sync`, replicas sync after the acknowledgement, so cutting the power to all nodes
        // could lose acknowledged writes. They are only killed.
        cluster.crash(&all_ids, crash.fault.power().filter(|_| !plan.semi_sync))?;
        all_ids.iter().try_for_each(|&id| cluster.start(id))?;
    }
    cluster.ready().await?;
    if plan.semi_sync {
        cluster_power_loss::await_recovery(cluster).await?;
    }
    running.await_writes(1, RECOVERY_TIMEOUT).await.context("writes must resume")?;
    Ok(crash.to_string())
}

/// Takes the victims down.
async fn crash_victims(cluster: &mut Cluster, crash: &CrashRound) -> anyhow::Result<()> {
    let Fault::Error { call, after } = crash.fault else {
        return cluster.crash(&crash.victims, crash.fault.power());
    };
    for &id in &crash.victims {
        cluster.disk(id)?.fault(|faults| {
            faults.failing = Some(Failing { call, path: "", after, times: None });
        });
        let (status, log) = cluster.exited(id).await.context("a node must stop when its disk fails")?;
        ensure!(!status.success(), "node {id} exited with {status} after its disk failed");

        // Error 5 is EIO, which the disk injected.
        ensure!(log.contains("os error 5"), "node {id} did not log its disk failure");
        cluster.disk(id)?.fault(|faults| faults.failing = None);
        cluster.lose_power(id, crate::disk::PowerLoss::Dropped)?;
    }
    Ok(())
}
