//! Runs one round of the nemesis: starts a cluster and its clients, injects and heals the planned faults,
//! and then checks the histories, the replicas and the votes.
//!
//! The `nemesis` command uses the profile `Stress`. The `verify` command runs one round with the profile
//! `Verify`, which needs no privileges and keeps the server's default settings.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::history::{Operation, Outcome};
use quorate_checker::{self, history};

use super::failover::FailoverLog;
use super::heal::{Disagreement, replicas_agree};
use super::plan::{Kind, Plan, Profile};
use super::readers::Readers;
use super::results::{Finding, RoundRecord};
use super::scheduler::Injector;
use super::watchers::Watchers;
use super::{NemesisOptions, fault_log, readiness};
use crate::cluster::{Cluster, NetworkMode, Options, Storage, with_cluster};
use crate::crash::vote_monitor::VoteMonitor;
use crate::list_txn_workload::{self, ListClients};
use crate::report::{self, HISTORY, Report, Run};
use crate::workload::{Mix, Protocol, RunningWorkload, Workload};

/// A node logs this when it closes its standalone Redis connections.
const DEMOTION_MESSAGE: &str = "replaced as the Sentinel master";
/// How long a node may be down before its replicas are replaced. This is shorter than many faults, so that
/// nodes return after they were replaced.
const REPLACE_AFTER_MS: u64 = 3000;
/// Keys of a round.
const KEYS: u64 = 32;
/// Clients per round, not counting the read-only ones.
const CLIENTS: u64 = 12;
/// Additional clients, whose operations are Redis transactions and pipelines on lists. Their history is
/// checked separately.
const LIST_CLIENTS: u64 = 4;
/// How many of the `CLIENTS` always use the same node.
const PINNED: u64 = 8;
/// The size of each value. It is large enough that snapshots are taken every few seconds, and that batches
/// in the log span disk sectors.
const VALUE_BYTES: usize = 200;
/// Bytes of log after which a group takes a snapshot.
const SNAPSHOT_LOG: u64 = 512 << 10;
/// Bytes of a log segment.
pub(super) const LOG_SEGMENT: u64 = 1 << 20;
/// The interval of the server's own check that its replicas are identical. It is so short that the check
/// runs all the time, and any false alarm shows.
const VERIFY_INTERVAL_MS: u64 = 1000;
/// Extra time allowed per round for bootstrap, healing and checking.
const OVERHEAD_TIMEOUT: Duration = Duration::from_secs(400);
/// The workloads of the HTTP clients of `verify`.
const VERIFY_HTTP_MIX: &str = "register=5,cas,counter,append,ttl,lease";
/// The workloads of the Redis clients of `verify`.
const VERIFY_REDIS_MIX: &str = "register=5,counter,append";
/// The Redis clients of `verify`: one for each node.
const VERIFY_REDIS_CLIENTS: u64 = 5;

/// The clients whose operations form the history.
struct Clients {
    running: RunningWorkload,
    redis: Option<RunningWorkload>,
    readers: Readers,
}

impl Clients {
    fn start(cluster: &Cluster, plan: &Plan) -> anyhow::Result<Self> {
        let is_stress = plan.profile == Profile::Stress;
        let workload = Workload {
            clients: CLIENTS,
            pinned: PINNED,
            mix: if is_stress { mix(plan) } else { VERIFY_HTTP_MIX.parse()? },
            protocol: plan.protocol,
            keys: KEYS,
            value_bytes: if is_stress { VALUE_BYTES } else { 0 },
            seed: plan.seed,
            ..Workload::default()
        };
        let running = workload.clone().start(cluster.endpoints_for(plan.protocol));
        let redis = if is_stress {
            None
        } else {
            let mix = VERIFY_REDIS_MIX.parse()?;
            let workload =
                Workload { clients: VERIFY_REDIS_CLIENTS, mix, protocol: Protocol::Resp, ..workload };
            Some(workload.start_beside(&running, cluster.endpoints_for(Protocol::Resp)))
        };
        let readers = Readers::start(&cluster.endpoints(), KEYS, plan, running.epoch());
        Ok(Self { running, redis, readers })
    }
}

/// The options of a round's cluster.
pub(super) fn cluster_options(plan: &Plan, keep: Option<PathBuf>) -> Options {
    let has_network = plan.profile == Profile::Stress || plan.kinds.contains(&Kind::Partition);
    let common = Options {
        groups: Some(plan.groups),
        network: if has_network {
            NetworkMode::Namespaces { seed: plan.seed }
        } else {
            NetworkMode::Loopback
        },
        timeout: Some(plan.duration + OVERHEAD_TIMEOUT),
        keep,
        ..Options::default()
    };

    if plan.profile != Profile::Stress {
        return Options { server_defaults: true, keeps_released_version: true, ..common };
    }

    Options {
        snapshot_log: Some(SNAPSHOT_LOG),
        log_segment: Some(LOG_SEGMENT),
        storage: Storage::Faulty { seed: plan.seed },
        fake_wall: plan.kinds.contains(&Kind::Wall),
        // Half of the rounds also enable automatic rebalancing and replacement, with a short delay.
        replace_after: plan.seed.is_multiple_of(2).then_some(REPLACE_AFTER_MS),
        verify_interval: Some(VERIFY_INTERVAL_MS),
        ..common
    }
}

/// Runs a round. Any failure is reported in the returned record.
pub(super) async fn run(plan: &Plan, nemesis: &NemesisOptions, round: u64) -> RoundRecord {
    let started = Instant::now();
    let options = cluster_options(plan, nemesis.keep.clone());
    let mut entry = RoundRecord::new(nemesis.seed, round, plan);

    let result = with_cluster(plan.nodes, options, async |cluster| {
        entry.dir = Some(cluster.dir().to_owned());
        let mut report = None;
        let result = run_and_check(cluster, plan, nemesis.limits_latency, &mut entry, &mut report).await;
        if let Some(mut report) = report {
            let run = Run::here("nemesis", plan.seed, super::command(plan, nemesis), &[]);
            report.set_run(Run { failure: failure_summary(&result), ..run });
            report.write(cluster.dir())?;
        }
        if let Some(out) = &nemesis.out {
            copy_artifacts(cluster.dir(), &out.join(format!("round-{round}")))?;
        }
        result
    })
    .await;

    match result {
        Ok(()) => entry.dir = None,
        Err(error) => {
            entry.finding = entry.finding.max(Finding::Failed);
            entry.detail = format!("{error:#}");
        }
    }
    entry.seconds = started.elapsed().as_secs_f64();
    entry
}

/// The first lines of a round's error, which may list thousands of violations.
pub(super) fn failure_summary(result: &anyhow::Result<()>) -> Option<String> {
    let error = format!("{:#}", result.as_ref().err()?);
    Some(error.lines().take(10).collect::<Vec<_>>().join("\n"))
}

/// Copies a round's histories, fault log and report.
pub(super) fn copy_artifacts(dir: &Path, target: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(target).with_context(|| format!("create {}", target.display()))?;
    for file in [HISTORY, list_txn_workload::HISTORY, fault_log::FILE, report::PAGE] {
        let from = dir.join(file);
        if from.exists() {
            std::fs::copy(&from, target.join(file)).with_context(|| format!("copy {}", from.display()))?;
        }
    }
    Ok(())
}

/// Runs the clients, the faults and all checks. Sets `report` once the history has been checked. With
/// `limits_latency`, a write that times out despite a working majority is a violation.
pub(super) async fn run_and_check(
    cluster: &mut Cluster,
    plan: &Plan,
    limits_latency: bool,
    entry: &mut RoundRecord,
    report: &mut Option<Report>,
) -> anyhow::Result<()> {
    let watch = VoteMonitor::start(cluster).await?;
    let clients = Clients::start(cluster, plan)?;
    let lists = ListClients::start(&cluster.endpoints_for(Protocol::Resp), LIST_CLIENTS, plan.seed);
    let watchers = Watchers::start(&cluster.endpoints(), plan.seed);

    let mut failover = FailoverLog::new(clients.running.epoch(), limits_latency);
    let injected = inject_and_heal(cluster, &clients.running, &watch, &mut failover, plan, entry).await;
    let transacted =
        lists.stop_and_check(cluster.dir()).await.inspect_err(|_| entry.finding = Finding::Violation);

    // Check the history even after another failure, because a wrong result is more serious.
    let moves_slots = plan.faults.iter().any(|fault| fault.kind == Kind::Slots);
    // The failover promise is that a leader change causes no errors while a majority works. Skip its check
    // in two cases. With the cluster protocol, the history does not show to which node a client was
    // redirected. After an error, the log of faults may be incomplete.
    let failover = (plan.protocol != Protocol::RespCluster && injected.is_ok()).then_some(&failover);
    let has_clock_jumps = plan.faults.iter().any(|fault| fault.kind == Kind::Wall);

    // `NONE` sets no real-time bound on expiry times.
    let tolerances = if has_clock_jumps { Tolerances::NONE } else { Tolerances::WITH_DELAYS };
    let checked =
        check_history(cluster, clients, (injected.is_ok(), moves_slots), tolerances, failover, entry, report)
            .await;
    match (checked, injected) {
        (Err(violation), Err(also)) => bail!("{violation:#}; moreover: {also:#}"),
        (checked, injected) => checked.and(injected)?,
    }
    transacted?;

    watchers
        .stop_and_check(&cluster.endpoints())
        .await
        .inspect_err(|_| entry.finding = Finding::Violation)?;

    if let Err(Disagreement { at_same_index, error }) = replicas_agree(cluster).await {
        // Replicas that differ at different log indexes may only be lagging.
        if at_same_index {
            entry.finding = Finding::Violation;
        }
        return Err(error);
    }

    let (_, node) = *cluster.endpoints().first().context("no node is running")?;
    let checks = crate::admin::cluster(node).await?.consistency;
    // With default settings, the consistency check runs only once a day.
    ensure!(
        plan.profile != Profile::Stress || checks.checked_ms.is_some(),
        "the consistency check has never completed: {checks:?}"
    );
    if checks.mismatches_total > 0 {
        entry.finding = Finding::Violation;
        bail!("the consistency check has raised an alarm: {checks:?}");
    }

    if plan.profile == Profile::Stress {
        readiness::check_partial_partition(cluster).await?;
    }
    watch.verdict().inspect_err(|_| entry.finding = Finding::Violation)
}

/// Injects the faults, heals them, and waits for the cluster to recover.
async fn inject_and_heal(
    cluster: &mut Cluster,
    running: &RunningWorkload,
    votes: &VoteMonitor,
    failover: &mut FailoverLog,
    plan: &Plan,
    entry: &mut RoundRecord,
) -> anyhow::Result<()> {
    let mut injector = Injector::new(cluster, running, votes, failover, plan.profile).await?;
    injector.run_plan(plan, &mut entry.faults).await?;
    injector.heal().await?;
    entry.healed_s = injector.await_recovery(KEYS).await?.as_secs_f64();
    Ok(())
}

/// All workloads or, in a third of the rounds, only registers, for more contention per key.
fn mix(plan: &Plan) -> Mix {
    if plan.seed.is_multiple_of(3) { Mix::default() } else { plan.protocol.all() }
}

/// Stops the clients and checks their history, with final reads of every key if the cluster recovered. Each
/// group has its own time, so the times that responses report are ignored if slots migrated.
async fn check_history(
    cluster: &Cluster,
    Clients { running, redis, readers }: Clients,
    (recovered, moves_slots): (bool, bool),
    tolerances: Tolerances,
    failover: Option<&FailoverLog>,
    entry: &mut RoundRecord,
    report: &mut Option<Report>,
) -> anyhow::Result<()> {
    let nodes = if recovered { cluster.endpoints_for(running.protocol()) } else { Vec::new() };

    // Stop the readers first, since they would slow down the final reads.
    let read = readers.finish().await?;
    let mut history: Vec<Operation> = match redis {
        Some(redis) => redis.finish(&[], 0).await?,
        None => Vec::new(),
    };
    let redis_failed = !history.is_empty() && history.iter().all(|op| op.outcome != Outcome::Ok);
    history.extend(running.finish(&nodes, KEYS).await?);
    history.sort_by_key(|op| op.call_ns);

    let mut demoted = cluster.ids();
    demoted.retain(|&id| cluster.log_text(id).is_ok_and(|log| log.contains(DEMOTION_MESSAGE)));
    let promise = failover.map(|log| log.check(&history, &demoted)).transpose();
    history.extend(read);
    history.sort_by_key(|op| op.call_ns);

    let file = cluster.dir().join(HISTORY);
    history::write(&file, &history)?;
    let of = |outcome| history.iter().filter(|op| op.outcome == outcome).count();
    (entry.operations, entry.failed, entry.unknown) =
        (history.len(), of(Outcome::Fail), of(Outcome::Unknown));

    if moves_slots {
        for operation in &mut history {
            operation.time_ms = None;
        }
    }
    let faults = report::fault_log::read(&cluster.dir().join(fault_log::FILE))?;
    let checking = tokio::task::spawn_blocking(move || {
        let verdict = quorate_checker::check_with_tolerances(&history, &tolerances);
        (Report::of(Run::default(), &history, &verdict, &faults), verdict)
    });
    let (checked, verdict) = checking.await.context("check the history")?;
    *report = Some(checked);

    if !verdict.violations.is_empty() {
        entry.finding = Finding::Violation;
    } else if !verdict.undecided.is_empty() {
        entry.finding = Finding::Undecided;
    }
    ensure!(verdict.is_ok(), "history {}: {verdict}", file.display());
    ensure!(!redis_failed, "no operation of the Redis clients succeeded");

    match promise {
        Ok(coverage) => entry.failover = coverage.unwrap_or_default(),
        Err(detail) => {
            entry.finding = Finding::Violation;
            bail!("history {}: {detail}", file.display());
        }
    }
    Ok(())
}
