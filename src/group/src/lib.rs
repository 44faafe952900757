//! One Raft group on this node: the only layer that calls openraft.
//!
//! Writes go through the `batcher`, and reads through the shared rounds of `reads`. `clock` moves group time.
//! Answers contain only what openraft has committed and this replica has applied.

mod election;
mod quiesce;
mod apply_observer;
mod propose;
mod watch;
mod group_time;
mod eviction;
pub mod replication;
mod migration;
mod manual_repair;
mod membership;
#[cfg(feature = "mutants")]
mod mutants;
mod open;
#[cfg(feature = "simulation")]
pub mod probe;
mod read;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_base::codec::DecodeError;
use quorate_state::command::{Command, Decide, Prepare, Replies, decode_commands};
use quorate_base::key::Key;
use raft_store::{CommitGate, GroupStateMachine, Loads, SharedMap};
use raft_store::types::TypeConfig;
use quorate_state::snapshot::InvalidSnapshot;
use quorate_snapshots::SnapshotStore;
use quorate_wal::SharedLog;
use quorate_base::{GroupId, NodeId, mutant};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use quorate_util::clock::boot_ms;
use quorate_common::tasks::TaskMonitor;
use quorate_net::transport::{AnswerSender, Service, Transport};
use propose::Batcher;
use read::lease::HeldLease;
use replication::inbound::Inbound;
use election::leadership::Leadership;
use read::{Allegiance, ReadRounds, Rounds};
use snapshot::outgoing::Outgoing;

pub use watch::blocked_keys::WaitingTime;
pub use propose::{Batch, ProposeError};
pub use watch::ChangeNews;
pub use watch::{ChangePlace, ChangesAfter, ChangesPage, PlacedChange, WatchedKeys};
pub use eviction::{Bounds, HeatPart, HotKeys, NamespaceBounds, ReadNews};
pub use quiesce::keepalive::{receive_keepalive, send_keepalives};
pub use election::log_floor::Floor;
pub use election::log_floor::{clear, held};
pub use migration::{FollowedSlots, GivenSlots};
pub use watch::keyspace_events::KeyEventFeed;
pub use manual_repair::{ManualRepairs, RemovedKey, SkippedCommand};
pub use membership::ChangeError;
pub use replication::network::AppendTimes;
pub use open::settings;
#[cfg(feature = "simulation")]
pub use probe::{GroupProbe, MembersProbe, Role, VoteProbe};
pub use read::query::{Findings, GroupQuery, Reading};
pub use read::{Follower, Proof, ReadIndexError};
pub use snapshot::receive::{Destination, SnapshotReceiver};
pub use snapshot::repair::{NeedsSnapshot, Repair, inspect_snapshot};
pub use snapshot::send::Pace;
pub use status::{ReplicaStanding, Standing};

pub(crate) type Raft = openraft::Raft<TypeConfig, GroupStateMachine>;
pub(crate) type GroupMetrics = openraft::RaftMetrics<TypeConfig>;

/// The parts of a node that all its groups share.
#[derive(Clone)]
pub struct GroupDeps {
    pub node: NodeId,
    pub transport: Transport,
    pub log: SharedLog,
    pub snapshots: SnapshotStore,
    /// The groups' maps, which are built from their snapshots while the node starts.
    pub loads: Arc<Loads>,
    /// Lets one replica at a time take over a received snapshot, because its old map stays until the new one is there.
    pub takeover: Arc<Semaphore>,
    pub raft: Arc<openraft::Config>,
    /// The rate limit for all snapshots that this node sends.
    pub pace: Arc<Pace>,
    /// The times that followers take to store entries.
    pub appends: Arc<AppendTimes>,
    /// Lets the entries of all groups leave together.
    pub waves: Arc<propose::group_commit::Waves>,
    /// The time without requests after which a group rests, or zero if no group does.
    pub rest_after: Duration,
    /// What happens to keys, for those who tell subscribers of it.
    pub key_events: Arc<KeyEventFeed>,
    /// What the groups' latest changes have in common.
    pub changes: Arc<ChangeNews>,
    /// The repairs that an operator recorded while the node was stopped.
    pub manual_repairs: Arc<ManualRepairs>,
}

impl fmt::Debug for GroupDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupDeps(node {})", self.node)
    }
}

impl GroupDeps {
    fn lease(&self) -> Duration {
        Duration::from_millis(self.raft.election_timeout_max)
    }
}

/// One replica of a group. Everything that serves the group shares it.
pub struct Group {
    id: GroupId,
    node: NodeId,
    raft: Raft,
    map: SharedMap,
    log: SharedLog,
    leadership: Leadership,
    batcher: Batcher,
    read_index: ReadRounds,
    lease: ReadRounds,
    held_lease: Arc<HeldLease>,
    allegiances: Rounds<Option<Allegiance>>,
    inbound: Inbound,
    snapshots: SnapshotReceiver,
    /// The gate through which this instance's snapshots become current. It closes when the replica stops.
    gate: CommitGate,
    outgoing: Arc<Outgoing>,
    /// The start of the newest read-index round that this replica has caught up with, in ms of the boot
    /// clock. That clock also counts the time for which the machine is suspended.
    fresh_at: Mutex<Option<u64>>,
    /// Whether a round is under way that renews `fresh_at` for local reads.
    refreshing: AtomicBool,
    /// Whether overdue transactions over several groups are being ended.
    ending: AtomicBool,
    /// The number of keys and pages that this replica was asked for.
    looked_up: AtomicU64,
    /// The smallest size of the map, in bytes, since [`Self::take_growth`] last returned `true`.
    growth_base: AtomicU64,
    /// Updated whenever a snapshot fails validation while it is written.
    rejected_snapshots: tokio::sync::watch::Receiver<Option<InvalidSnapshot>>,
    /// The keys that an operator has marked for removal.
    keys_to_remove: Vec<Key>,
    tasks: Vec<AbortHandle>,
    task_monitor: TaskMonitor,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({} on node {})", self.id, self.node)
    }
}

impl Group {
    /// Returns the group's number.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Handles a Raft message from a peer.
    pub fn handle(
        &self,
        service: Service,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        match service {
            replication::wire::RECOVER => self.help_to_recover(answer),
            replication::wire::SNAPSHOT_BEGIN if self.diverges_from(&replication::wire::decode(body.clone(), replication::wire::Offer::read)?) => {}
            _ if replication::wire::is_snapshot(service) => self.snapshots.handle(service, body, answer)?,
            _ => self.inbound.handle(service, body, answer)?,
        }
        Ok(())
    }

    fn diverges_from(&self, offer: &replication::wire::Offer) -> bool {
        self.recovery().diverges(self.leadership.progress.last(), offer.meta.last_log_id)
    }

    /// Proposes commands and waits until they are applied here, unless they are answered early (`early`).
    pub async fn propose(&self, batch: Batch) -> Result<Replies, ProposeError> {
        self.leadership.rest.disturb(&self.raft);
        self.batcher.propose(batch).await
    }

    /// Waits until no transaction over several groups holds a key that these commands need. Such a
    /// transaction ends soon. Returns at once if the group has no held keys.
    ///
    /// Parts of other transactions wait only if those ask their groups in ascending order. So nobody waits in
    /// a ring.
    pub async fn await_held_keys(&self, batch: &Batch) {
        if !self.leadership.applied.holds_keys() {
            return;
        }
        let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else { return };
        let may_wait = |command: &&Command| {
            let goes_first = matches!(
                command,
                Command::Prepare(Prepare { in_order: false, .. })
                    | Command::Decide(Decide { in_order: false, .. })
            );
            !goes_first || mutant!(WaitInRing)
        };
        loop {
            let next = self.leadership.progress.index().map_or(0, |index| index + 1);
            let is_free = {
                let map = self.map.read();
                !commands.iter().filter(may_wait).any(|command| map.blocks(command))
            };
            if is_free || !self.leadership.progress.reached(next).await {
                return;
            }
        }
    }

    /// Returns an index that covers every write acknowledged before the call. Only the leader can do that.
    /// With `lease` it relies on its lease while that holds, and otherwise it asks a quorum.
    pub async fn read_index(&self, lease: bool) -> Result<u64, ReadIndexError> {
        self.leadership.rest.disturb(&self.raft);
        self.batcher.early.await_end().await;
        if lease { self.lease.read_index().await } else { self.read_index.read_index().await }
    }

    /// Waits until this replica has applied `index`, which a round gave that began at `started_ms` (boot
    /// clock). Then notes that the replica was up to date at that time.
    pub async fn caught_up(&self, index: u64, started_ms: u64) -> Result<(), ReadIndexError> {
        self.applied(index).await?;
        // An older leader's entry at that index may be one that the group has lost (`gaps::power_loss`).
        let leader = self.leadership.seen(|metrics| metrics.vote.leader_id);
        if self.leadership.progress.last().is_some_and(|last| last.leader_id >= leader) {
            let mut fresh_at = self.fresh_at.lock();
            *fresh_at = (*fresh_at).max(Some(started_ms));
        }
        Ok(())
    }

    async fn applied(&self, index: u64) -> Result<(), ReadIndexError> {
        if !mutant!(AnswerBeforeApplied) && !self.leadership.progress.reached(index).await {
            return Err(ReadIndexError::NoQuorum("the group is stopping".into()));
        }
        Ok(())
    }

    /// Moves group time to the leader's clock. All entries before are then on the disks of a majority.
    pub async fn tick(&self) -> Result<(), ReadIndexError> {
        let ticked = self.propose(Batch::tick()).await;
        ticked.map(drop).map_err(|error| match error {
            ProposeError::NotLeader(hint) => ReadIndexError::NotLeader(hint),
            ProposeError::QueueFull => ReadIndexError::QueueFull,
            other => ReadIndexError::NoQuorum(other.to_string()),
        })
    }

    /// Returns an upper bound on how far this replica lags behind. It counts from the start of the last
    /// confirmed round, by the boot clock alone. Returns `None` before the first such round.
    pub fn staleness(&self) -> Option<Duration> {
        // Both times are rounded down to whole milliseconds, so the difference may be one too small.
        self.fresh_at.lock().map(|fresh_at| Duration::from_millis(boot_ms().saturating_sub(fresh_at) + 1))
    }

    /// Returns whether the caller is the one that must renew [`Self::staleness`]. If so, it calls
    /// [`Self::end_refresh`] afterwards.
    pub fn begin_refresh(&self) -> bool {
        !self.refreshing.swap(true, Ordering::AcqRel)
    }

    /// Returns whether the caller is the one that must end overdue transactions. If so, it calls
    /// [`Self::end_ending`] afterwards.
    pub fn begin_ending(&self) -> bool {
        !self.ending.swap(true, Ordering::AcqRel)
    }

    /// Lets overdue transactions be ended again.
    pub fn end_ending(&self) {
        self.ending.store(false, Ordering::Release);
    }

    /// Lets the next renewal begin.
    pub fn end_refresh(&self) {
        self.refreshing.store(false, Ordering::Release);
    }

    /// Returns the leader's clock as this replica estimates it, in ms. `expires_in_ms` counts from it.
    pub fn now_ms(&self) -> u64 {
        self.leadership.applied.clock.now_ms()
    }

    /// Waits until the map's content may have changed, or the replica has stopped. After a stop, another
    /// instance may have taken its place.
    pub async fn content_changed(&self) {
        self.leadership.applied.content_changed.notified().await;
    }

    /// Returns the number of `async` writes that this replica has answered and then failed to commit.
    pub fn early_writes_failed(&self) -> u64 {
        self.batcher.early.failed()
    }

    /// Returns the number of commands that wait for the batcher.
    pub fn proposals_queued(&self) -> usize {
        self.batcher.queued()
    }

    /// Sets what the group may hold. If it holds more, keys go until it does not, even if nobody writes.
    pub async fn keep_to(&self, bounds: Bounds) {
        let evictor = &self.leadership.applied.evictor;
        evictor.keep_to(bounds, &self.map.read());
        let evicted = || self.map.read().stats().evicted_total;
        let mut before = None;
        // A round that evicts nothing is the last one: only keys are left that must not go.
        while evictor.is_over() && self.leadership.current().is_ok() && before != Some(evicted()) {
            before = Some(evicted());
            if self.propose(Batch::tick()).await.is_err() {
                return;
            }
        }
    }

    /// Returns which keys were read lately, if this replica remembers that. It does once the group is near its bounds.
    pub fn hot_keys(&self) -> Option<HotKeys> {
        self.leadership.applied.evictor.hot_keys(&self.map.read())
    }

    /// Lets some of the keys go that nobody used for a while, if this replica leads. Returns what a leader elsewhere has
    /// to know of the reads here.
    pub async fn evict_idle(&self) -> ReadNews {
        let (evictor, leads) = (&self.leadership.applied.evictor, self.leads());
        let evict = evictor.evict_idle(&self.map.read(), self.now_ms(), leads);
        if let Some(evict) = evict {
            // If that fails, the keys are found again.
            let _ = self.propose(Batch::new(&[evict])).await;
        }
        let news = evictor.take_news();
        if leads { ReadNews::new() } else { news }
    }

    /// Gives back the memory of what was invalidated, while this replica leads. Others have half of the time.
    pub async fn remove_invalidated(&self) {
        loop {
            let began = Instant::now();
            let step = self.leadership.applied.evictor.sweep(&self.map.read(), self.leads());
            let Some(command) = step else { return };
            if let Some(command) = command
                && self.propose(Batch::new(&[command])).await.is_err()
            {
                // What is left is found again.
                return;
            }
            tokio::time::sleep(began.elapsed()).await;
        }
    }

    /// Takes note that the leader did not hear what [`Self::evict_idle`] returned.
    pub fn note_news_lost(&self, news: &ReadNews) {
        self.leadership.applied.evictor.note_lost(news);
    }

    /// Notes which keys were read at another replica.
    pub fn hear_reads(&self, news: ReadNews) {
        self.leadership.applied.evictor.hear(news, self.now_ms());
    }

    /// Returns a part of what this replica knows of the use of its keys, the next one with each turn.
    pub fn heat_part(&self, turn: usize) -> Option<HeatPart> {
        self.leadership.applied.evictor.heat_part(&self.map.read(), turn)
    }

    /// Adds what another replica knows of the use of the keys. Returns the same part as it is known here then.
    pub fn join_heat(&self, part: &HeatPart) -> Option<HeatPart> {
        self.leadership.applied.evictor.join_heat(&self.map.read(), part, self.leads())
    }

    /// Returns whether the replica knows what its group may hold.
    pub fn is_bounded(&self) -> bool {
        self.leadership.applied.evictor.is_bounded()
    }

    /// Returns whether keys make room for others, so that writes need not be refused for want of memory.
    pub fn makes_room(&self) -> bool {
        self.leadership.applied.evictor.makes_room()
    }

    /// Returns the number of reads and writes that this replica has carried out since it was opened.
    pub fn operations(&self) -> u64 {
        self.looked_up.load(Ordering::Relaxed) + self.entry_sizes().sum()
    }

    /// Returns the bytes of the map, and of what is remembered of the use of its keys.
    pub fn memory_bytes(&self) -> u64 {
        self.map.read().bytes() + self.leadership.applied.evictor.bytes()
    }

    /// Returns whether the map has grown by at least `bytes` since this last returned `true`.
    pub fn take_growth(&self, bytes: u64) -> bool {
        let now = self.map.read().bytes();
        let has_grown = now >= self.growth_base.fetch_min(now, Ordering::Relaxed) + bytes;
        if has_grown {
            self.growth_base.store(now, Ordering::Relaxed);
        }
        has_grown
    }

    /// Returns the map, for reading only.
    pub fn map(&self) -> &SharedMap {
        &self.map
    }

    /// Stops the replica; its log and snapshots stay.
    pub async fn shutdown(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.id, %error, "group did not stop cleanly");
        }
        self.leadership.applied.content_changed.notify_one();
        // Closing the gate waits for the disk. If that panics, the panic hook reports it.
        let gate = self.gate.clone();
        let _ = quorate_base::blocking::run(move || gate.close()).await;
    }
}

pub(crate) fn metrics_of(raft: &Raft) -> GroupMetrics {
    raft.metrics().borrow_watched().clone()
}
