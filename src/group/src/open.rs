//! Opens a replica: starts Raft from the log and the snapshot on disk, or reports what is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::Context as _;
use openraft::RaftLogReader as _;
use parking_lot::Mutex;
use raft_store::{CommitGate, GroupLog, GroupStateMachine, recovery};
use raft_store::types::Vote;
use quorate_state::snapshot::InvalidSnapshot;
use quorate_base::{GroupId, blocking, mutant};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::apply_observer::{AppliedState, Progress};
use crate::propose::Batcher;
use crate::election::{Election, LastLeader, OwnCandidacies};
use crate::read::lease::{Demand, Embargo, HeldLease, Promises};
use crate::election::log_floor;
use crate::election::power_loss::Recovery;
use crate::quiesce::Rest;
use crate::replication::inbound::Inbound;
use crate::election::leadership::Leadership;
use crate::manual_repair::remove_keys;
use crate::read::{Confirm, ReadRounds, allegiances};
use crate::snapshot::outgoing::Outgoing;
use crate::snapshot::receive::{Destination, SnapshotReceiver};
use crate::snapshot::repair;
use crate::{Floor, Group, GroupDeps, NeedsSnapshot, Raft, group_time};
use crate::replication::network;
use quorate_common::limits::{SNAPSHOT_INSTALL_TIMEOUT, candidacy_patience};

impl Group {
    /// Recovers a replica from its log and snapshot, or creates an empty one, and starts it.
    ///
    /// `floor` is where its log ended when its disk space was last freed, if it ever was. The replica was
    /// closed from `closed_since` on, and has promised nothing since.
    ///
    /// The error is a [`NeedsSnapshot`] if log and vote are whole, but the snapshot is missing, damaged or invalid.
    pub async fn open(
        id: GroupId,
        deps: &GroupDeps,
        floor: Option<Floor>,
        closed_since: Instant,
    ) -> anyhow::Result<Arc<Self>> {
        let failed = match Self::try_open(id, deps, floor, closed_since).await {
            Err(error) if !error.is::<NeedsSnapshot>() => error,
            ended => return ended,
        };
        let set_aside = deps.snapshots.current(id).is_some();
        let diagnosed = deps.clone();
        match blocking::run(move || repair::diagnose(id, &diagnosed)).await?? {
            Some(need) => Err(need.into()),
            None if set_aside && deps.snapshots.current(id).is_none() => {
                Self::try_open(id, deps, floor, closed_since).await
            }
            None => Err(failed),
        }
    }

    async fn try_open(
        id: GroupId,
        deps: &GroupDeps,
        floor: Option<Floor>,
        closed_since: Instant,
    ) -> anyhow::Result<Arc<Self>> {
        repair::check_snapshot_covers_purge(id, &deps.log, &deps.snapshots)?;
        if let Some(from) = recovery::mend(&deps.log, &deps.snapshots, id).await? {
            tracing::info!(group = id, from, "entries that contradict the snapshot are dropped from the log");
        }
        let floor = match log_floor::held(id, deps)? {
            held if held >= floor => None,
            _ => floor,
        };
        let mut log = GroupLog::new(&deps.log, id).skipping(&deps.manual_repairs.commands_to_skip());
        let vote = log.read_vote().await.with_context(|| format!("reading the vote of group {id}"))?;
        let applied = AppliedState::new(id, deps);
        let mut machine = GroupStateMachine::new(id, deps.snapshots.clone(), applied.clone());
        let keys_to_remove = deps.manual_repairs.keys_to_remove(id, &deps.snapshots);
        let restored = machine.restore_exempting(&mut log, &deps.loads, &keys_to_remove).await;
        restored.with_context(|| format!("restoring group {id}"))?;
        let (map, progress) = (machine.map(), Progress(machine.applied()));
        let (gate, rejected) = (machine.gate(), machine.rejected_snapshots());
        let outgoing = Arc::new(Outgoing::new(machine.pin()));
        let (demand, own_candidacies) = (Arc::new(Demand::new()), Arc::new(OwnCandidacies::default()));
        let rest = Arc::new(Rest::new(deps.rest_after));
        let recovery = Arc::new(Recovery::new(deps.log.may_have_forgotten(id)));
        let network = network::GroupNetwork {
            group: id,
            node: deps.node,
            transport: deps.transport.clone(),
            outgoing: outgoing.clone(),
            pace: deps.pace.clone(),
            appends: deps.appends.clone(),
            demand: demand.clone(),
            rest: rest.clone(),
            recovery: recovery.clone(),
            own_candidacies: own_candidacies.clone(),
            submitted: log.submitted(),
        };
        let raft = Raft::build(deps.node, deps.raft.clone(), network, log, machine)
            .await
            .with_context(|| format!("recovering group {id}"))?;
        let embargo = if vote.is_some() && !mutant!(VoteAtOnce) {
            Embargo::after_restart(closed_since, deps.lease())
        } else {
            Embargo::none()
        };
        embargo.enforce(&raft, floor, &progress, &recovery);
        raft.run();
        shows(&raft, vote).await.with_context(|| format!("starting group {id}"))?;
        let snapshots = {
            let to = Destination::Replica { raft: raft.clone(), turn: deps.takeover.clone() };
            SnapshotReceiver::spawn(id, deps.snapshots.clone(), to)
        };
        let leadership = Leadership::new(raft, (applied, progress), map, rest, recovery);
        let election = election(id, deps, &leadership, (embargo, floor), own_candidacies);
        let monitor = deps.transport.task_monitor();
        let succeed = tokio::spawn(monitor.essential("elections", election.clone().run())).abort_handle();
        let inbound = Inbound::new(leadership.clone(), embargo, election);
        let mut group =
            Self::assemble(id, deps, leadership, inbound, (snapshots, gate, rejected), (outgoing, demand));
        group.tasks.push(succeed);
        if !keys_to_remove.is_empty() {
            let remove = remove_keys(group.leadership.clone(), group.batcher.clone(), keys_to_remove.clone());
            group.tasks.push(tokio::spawn(remove).abort_handle());
            group.keys_to_remove = keys_to_remove;
        }
        if group.recovery().is_under_way() {
            let recover = group.inbound.election.clone().recover(deps.log.clone());
            group.tasks.push(tokio::spawn(monitor.essential("power loss recovery", recover)).abort_handle());
        }
        Ok(Arc::new(group))
    }

    fn assemble(
        id: GroupId,
        deps: &GroupDeps,
        leadership: Leadership,
        inbound: Inbound,
        (snapshots, gate, rejected_snapshots): (
            SnapshotReceiver,
            CommitGate,
            watch::Receiver<Option<InvalidSnapshot>>,
        ),
        (outgoing, demand): (Arc<Outgoing>, Arc<Demand>),
    ) -> Self {
        let raft = leadership.raft.clone();
        let held_lease = Arc::new(HeldLease::new(deps.lease(), demand));
        let batcher = Batcher::spawn(leadership.clone(), deps.waves.clone());
        let task_monitor = deps.transport.task_monitor().clone();
        let tick = group_time::tick(leadership.clone(), batcher.clone());
        let ticker = tokio::spawn(task_monitor.essential("group clock", tick)).abort_handle();
        Self {
            id,
            node: deps.node,
            map: leadership.map.clone(),
            log: deps.log.clone(),
            batcher,
            read_index: ReadRounds::of(raft.clone(), Confirm::ReadIndex),
            lease: ReadRounds::of(raft.clone(), Confirm::Lease(held_lease.clone())),
            allegiances: allegiances(raft.clone()),
            held_lease,
            inbound,
            snapshots,
            gate,
            outgoing,
            fresh_at: Mutex::new(None),
            refreshing: AtomicBool::new(false),
            looked_up: AtomicU64::new(0),
            growth_base: AtomicU64::new(0),
            ending: AtomicBool::new(false),
            rejected_snapshots,
            keys_to_remove: Vec::new(),
            tasks: vec![ticker],
            task_monitor,
            leadership,
            raft,
        }
    }
}

/// Creates the [`Election`] that makes the replica stand or vote before openraft's timers would.
fn election(
    group: GroupId,
    deps: &GroupDeps,
    leadership: &Leadership,
    (embargo, floor): (Embargo, Option<Floor>),
    own_candidacies: Arc<OwnCandidacies>,
) -> Election {
    let patience = candidacy_patience(deps.raft.election_timeout_min);
    Election {
        group,
        node: deps.node,
        raft: leadership.raft.clone(),
        transport: deps.transport.clone(),
        promises: Arc::new(Promises::new(deps.lease(), embargo.until())),
        last_leader: Arc::new(Mutex::new(LastLeader::new(deps.node, patience))),
        own_candidacies,
        rest: leadership.rest.clone(),
        floor,
        progress: leadership.progress.clone(),
        recovery: leadership.recovery.clone(),
        answer_within: Duration::from_millis(deps.raft.election_timeout_min),
    }
}

/// Waits until openraft's metrics contain the vote that it started from. Its first metrics say term 0, as if
/// the vote were forgotten.
async fn shows(raft: &Raft, vote: Option<Vote>) -> anyhow::Result<()> {
    let term = vote.map_or(0, |vote| vote.leader_id.term);
    let started = raft.wait(None);
    started.metrics(|metrics| metrics.current_term >= term, "the stored vote is in use").await?;
    Ok(())
}

/// Returns the settings with which every group of a node runs. All times are in ms. The lease is as long as
/// `election_max`.
pub fn settings(heartbeat: u64, election_min: u64, election_max: u64) -> openraft::Config {
    openraft::Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: election_min,
        election_timeout_max: election_max,
        // A leader that openraft restores after a restart could serve old state, because the state machine is
        // in memory and no commit index is saved.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        // A follower that lost power may come back with less than it acknowledged (`gaps::power_loss`).
        allow_log_reversion: Some(true),
        // `node::storage::snapshots` decides when to take snapshots and to purge the log, by bytes and time.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        install_snapshot_timeout: SNAPSHOT_INSTALL_TIMEOUT.as_millis() as u64,
        ..openraft::Config::default()
    }
}
