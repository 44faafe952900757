//! Opens a replica: starts Raft from the log and the snapshot on disk, or reports what is missing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use openraft::RaftLogReader as _;
use parking_lot::Mutex;
use quorate_primitives::{GroupId, blocking, mutant, task};
use raft_store::types::Vote;
use raft_store::{GroupLog, GroupStateMachine, recovery};
use tokio::time::Instant;

use crate::apply_observer::{AppliedState, Progress};
use crate::catch_up::CatchUps;
use crate::compaction::ReplicaSnapshots;
use crate::election::stall::PreVoteFilter;
use crate::election::{Election, LastLeader, OwnCampaigns};
use crate::latch::ReplicaLatches;
use crate::leadership::recovery::Recovery;
use crate::leadership::{Leadership, QuorumLoss};
use crate::lease::{LeaderLease, LeaseDemand, LeasePromises, VoteHoldOff};
use crate::limits::{SNAPSHOT_INSTALL_TIMEOUT, first_campaign_timeout};
use crate::manual_repair::remove_keys;
use crate::membership::Members;
use crate::propose::Batcher;
use crate::quotas::ReplicaQuotas;
use crate::read::Reads;
use crate::replication::inbound::Inbound;
use crate::replication::network;
use crate::snapshot::receive::{Destination, SnapshotReceiver};
use crate::snapshot::repair;
use crate::snapshot::transfer_pin::OutgoingSnapshot;
use crate::status::ReplicaStatus;
use crate::{Group, GroupDeps, LogFloor, NeedsSnapshot, Raft, roles, ticker};

impl Group {
    /// Recovers a replica from its log and snapshot, or creates an empty one, and starts it.
    ///
    /// `floor` is where its log ended when it was last cleared, if ever. Until the log has regrown that
    /// far, the floor counts in elections in its place. The replica has been closed since `closed_since`,
    /// and has promised no lease since then.
    ///
    /// The error is a [`NeedsSnapshot`] if the log and the vote are intact, but the snapshot is missing,
    /// corrupt or invalid.
    ///
    /// The future is boxed, because an `async fn` and all that it awaits, here most of openraft, would be
    /// compiled again in each crate that awaits it.
    pub fn open(
        id: GroupId,
        deps: &GroupDeps,
        floor: Option<LogFloor>,
        closed_since: Instant,
    ) -> BoxFuture<'_, anyhow::Result<Arc<Self>>> {
        Box::pin(async move {
            // After any other failure, check whether the snapshot is at fault. `diagnose` deletes a bad
            // snapshot if the log alone has the whole state, and a second attempt then starts from the log.
            let failed = match Self::try_open(id, deps, floor, closed_since).await {
                Err(error) if !error.is::<NeedsSnapshot>() => error,
                result => return result,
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
        })
    }

    async fn try_open(
        id: GroupId,
        deps: &GroupDeps,
        floor: Option<LogFloor>,
        closed_since: Instant,
    ) -> anyhow::Result<Arc<Self>> {
        // Check that the log and the snapshot fit each other.
        repair::check_snapshot_covers_purge(id, &deps.log, &deps.snapshots)?;
        if let Some(from) = recovery::reconcile(&deps.log, &deps.snapshots, id).await? {
            tracing::info!(group = id, from, "entries that contradict the snapshot are dropped from the log");
        }

        let floor = match crate::stored_log_end(id, deps)? {
            log_end if log_end >= floor => None,
            _ => floor,
        };

        // Restore the state machine from the snapshot and the log. An operator's manual repairs may name
        // commands to skip and keys to remove.
        let mut log = GroupLog::new(&deps.log, id).skipping(&deps.manual_repairs.commands_to_skip());
        let vote = log.read_vote().await.with_context(|| format!("reading the vote of group {id}"))?;
        let published = log.publish().await.with_context(|| format!("publishing the vote of group {id}"))?;
        let applied = AppliedState::new(id, deps);
        let mut machine = GroupStateMachine::new(id, deps.snapshots.clone(), applied.clone())
            .with_memory_limits(deps.copy_gate.clone(), deps.plan.recovery_batch_bytes);
        let keys_to_remove = deps.manual_repairs.keys_to_remove(id, &deps.snapshots);
        let restored = machine.restore_exempting(&mut log, &deps.loads, &keys_to_remove).await;
        restored.with_context(|| format!("restoring group {id}"))?;

        let map = machine.map();
        let progress = Progress(machine.applied());
        let commit_guard = machine.commit_guard();
        let rejected_snapshots = machine.rejected_snapshots();
        let outgoing = Arc::new(OutgoingSnapshot::new(machine.pin()));

        // Build Raft. It does not run until the restrictions on voting are in place.
        let demand = Arc::new(LeaseDemand::new(deps.lease()));
        let own_campaigns = Arc::new(OwnCampaigns::default());
        let recovery = Arc::new(Recovery::new(deps.log.may_have_lost_entries(id)));
        let pre_votes = PreVoteFilter::new(deps.node, deps.transport.clone());
        let quorum_loss = Arc::new(QuorumLoss::default());
        let network = network::GroupNetwork {
            group: id,
            node: deps.node,
            transport: deps.transport.clone(),
            outgoing: outgoing.clone(),
            throttle: deps.snapshot_throttle.clone(),
            appends: deps.appends.clone(),
            demand: demand.clone(),
            recovery: recovery.clone(),
            own_campaigns: own_campaigns.clone(),
            pre_votes: pre_votes.clone(),
            applied: applied.clone(),
            quorum_loss: quorum_loss.clone(),
            submitted: log.submitted(),
            heartbeat: Duration::from_millis(deps.raft.heartbeat_interval),
        };

        let raft = Raft::build(deps.node, deps.raft.clone(), network, log, machine)
            .await
            .with_context(|| format!("recovering group {id}"))?;

        // A replica that has voted before may have promised a lease and forgotten it. So it neither votes
        // nor campaigns until that lease must have ended (the vote hold-off).
        let has_voted = vote.is_some();
        mutant!(VoteAtOnce => let has_voted = false);
        let vote_hold_off = if has_voted {
            VoteHoldOff::after_restart(closed_since, deps.lease(), deps.lease_terms)
        } else {
            VoteHoldOff::none()
        };
        vote_hold_off.enforce(&raft, floor, &progress, &recovery);

        raft.run();
        await_stored_vote(&raft, vote).await.with_context(|| format!("starting group {id}"))?;

        // Create the parts of the replica that use Raft, and start their tasks.
        let snapshot_receiver = {
            let to = Destination::Replica { raft: raft.clone(), install_permit: deps.install_permit.clone() };
            SnapshotReceiver::spawn(id, deps.snapshots.clone(), to)
        };
        let leadership = Leadership::new(raft, applied, progress, map, recovery, deps.transport.clone());

        let campaign_timeout = first_campaign_timeout(deps.raft.election_timeout_min);
        let election = Election {
            group: id,
            node: deps.node,
            raft: leadership.raft.clone(),
            transport: deps.transport.clone(),
            promises: Arc::new(LeasePromises::new(deps.lease(), vote_hold_off.until())),
            last_leader: Arc::new(Mutex::new(LastLeader::new(deps.node, campaign_timeout))),
            own_campaigns,
            floor,
            progress: leadership.progress.clone(),
            recovery: leadership.recovery.clone(),
            response_timeout: Duration::from_millis(deps.raft.election_timeout_min),
        };
        let monitor = deps.transport.task_monitor();
        let failover = task::spawn(monitor.essential("elections", election.clone().run())).abort_handle();

        let promised = deps.lease_terms.promised;
        let inbound =
            Arc::new(Inbound::new(leadership.clone(), promised, vote_hold_off, election.clone(), pre_votes));
        let batcher = Batcher::spawn(leadership.clone(), deps);
        let tick = ticker::tick(leadership.clone(), batcher.clone(), deps.roles.subscribe());
        let mut tasks = vec![task::spawn(monitor.essential("group clock", tick)).abort_handle(), failover];

        let status = Arc::new(ReplicaStatus {
            id,
            node: deps.node,
            leadership: leadership.clone(),
            log: deps.log.clone(),
            inbound: inbound.clone(),
            quorum_loss,
            catch_ups: CatchUps::new(outgoing.clone(), batcher.throttle.clone()),
            keys_to_remove: keys_to_remove.clone(),
        });
        let roles = roles::publish(status.clone(), deps.roles.clone());
        tasks.push(task::spawn(monitor.essential("role changes", roles)).abort_handle());

        let latches = Arc::new(ReplicaLatches::new(leadership.clone(), batcher.clone()));
        let leader_lease = LeaderLease::new(deps.lease(), demand);
        let reads = Arc::new(Reads::new(
            status.clone(),
            batcher.clone(),
            latches.clone(),
            leader_lease,
            published,
            deps,
        ));

        if !keys_to_remove.is_empty() {
            let remove = remove_keys(leadership.clone(), batcher.clone(), keys_to_remove);
            tasks.push(task::spawn(remove).abort_handle());
        }
        if leadership.recovery.is_in_progress() {
            let recover = election.clone().recover(deps.log.clone());
            tasks.push(task::spawn(monitor.essential("power loss recovery", recover)).abort_handle());
        }

        let group = Self {
            id,
            node: deps.node,
            log: deps.log.clone(),
            members: Members {
                id,
                node: deps.node,
                leadership: leadership.clone(),
                batcher: batcher.clone(),
                election,
                status: status.clone(),
                reads: reads.clone(),
            },
            quotas: ReplicaQuotas::new(leadership.clone(), batcher.clone()),
            snapshots: ReplicaSnapshots {
                id,
                leadership: leadership.clone(),
                log: deps.log.clone(),
                outgoing,
                rejected_snapshots,
            },
            leadership,
            batcher,
            inbound,
            snapshot_receiver,
            status,
            latches,
            reads,
            commit_guard,
            tasks,
            task_monitor: monitor.clone(),
        };
        Ok(Arc::new(group))
    }
}

/// Waits until openraft's metrics show the stored vote; at first they report term 0.
async fn await_stored_vote(raft: &Raft, vote: Option<Vote>) -> anyhow::Result<()> {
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
        // Heartbeats are suppressed while a group is busy with appends. The threshold is below a whole
        // interval, which would also suppress every other heartbeat of an idle group.
        heartbeat_min_interval: Some(heartbeat * 3 / 4),
        election_timeout_min: election_min,
        election_timeout_max: election_max,

        // A leader that openraft restores after a restart could serve old state. The state machine is in
        // memory, and is rebuilt only up to the saved commit index, which is written lazily and may lag
        // behind the acknowledged writes.
        enable_leader_restore: Some(false),

        // The module `roles` makes a removed leader step down, without waking for each message as openraft's
        // own policy would.
        removed_leader_step_down: openraft::StepDownPolicy::Never,
        enable_pre_vote: Some(true),
        // A follower that lost power may come back with fewer entries than it acknowledged.
        allow_log_reversion: Some(true),

        // The node decides when to take snapshots and purge the log, by size and time.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        install_snapshot_timeout: SNAPSHOT_INSTALL_TIMEOUT.as_millis() as u64,
        ..openraft::Config::default()
    }
}
