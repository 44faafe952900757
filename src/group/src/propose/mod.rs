//! The proposal batcher: packs queued commands into Raft entries.
//!
//! The number of entries in flight is limited. While those entries are replicated, the batches from all nodes
//! accumulate in the queue and then share the next entry.
//!
//! After [`ProposeError::Unknown`] a proposal may have been appended; after any other error it was not. A
//! batch is never proposed twice.

mod async_ack;
mod cleanup;
mod pause;
pub(crate) mod throttle;
mod used_namespaces;
mod window;

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_ack::{AsyncWrites, BacklogTicket};
use bytes::Bytes;
use cleanup::{Cleanup, finished_by};
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use pause::{GatePass, PauseGate};
use quorate_config::namespace::ReplicationMode;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::{NodeId, task};
use quorate_state::command::{
    BatchBuilder, Command, CommandBatch, ProposalTag, Replies, Reply, SetNamespaces, SkipVersions,
    TaggedProposal, encode_commands, is_cleanup,
};
use quorate_telemetry::metrics::{Histogram, histogram};
use quorate_telemetry::trace;
use quorate_telemetry::trace::{RequestStats, TARGET};
use quorate_transport::limits::PROPOSAL_BYTES_MAX;
use raft_store::types::{Callback, LeaderId, TypeConfig};
use throttle::WriteThrottle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tracing::Span;
pub use used_namespaces::UsedNamespaces;
use window::Window;

use crate::leadership::{Leadership, NotLeader};
use crate::limits::{CLEANUP_DELAY, EVICTIONS_IN_FLIGHT_MAX, PROPOSALS_QUEUED_MAX};
use crate::snapshot::throttle::SnapshotThrottle;
use crate::{GroupDeps, KnownVersion};

/// The random id of a transaction's latches: its claims on keys in a leader's memory, which make other
/// writes wait while it runs again after a conflict. The id is the same in all groups.
pub type LatchId = u64;

/// The reason why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader, so nothing was appended and the batch can be retried elsewhere. Contains
    /// the leader, if known.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// Too many commands are waiting already, so nothing was appended.
    #[error("too many writes are waiting in the group's proposal queue; retry later")]
    QueueFull,
    /// The batch exceeds the size limit of messages between nodes, so nothing was appended.
    #[error("the write is too large for one Raft proposal")]
    TooLarge,
    /// A peer sent commands that do not decode, so nothing was appended.
    #[error("malformed commands: {0}")]
    Malformed(DecodeError),
    /// The batch may have been appended, and may be applied.
    #[error("{0}")]
    Unknown(String),
}

/// Commands of one group, encoded as they will be stored in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The encoded commands.
    pub commands: Bytes,
    /// The number of commands.
    pub count: u32,
    /// Whether this process encoded the commands. Commands from other nodes are validated before they are
    /// proposed.
    encoded_here: bool,
    /// Whether this is a command of the commit protocol of a cross-group transaction, such as a prepare.
    /// Such batches are joined only with each other.
    pub is_txn_step: bool,
    /// Whether this is the prepare of a commit round, which is one transaction that commits the cross-group
    /// writes of many clients. The next commit round probably follows at once.
    pub is_round: bool,
    /// How long a prepare may wait for keys that other transactions have locked, before it is rejected as
    /// locked. Other writes wait until their deadline.
    pub lock_timeout: Option<Duration>,
    /// When the commands may be acknowledged.
    pub replication: ReplicationMode,
    /// The id of the sender's latches (its claims on keys in the leader's memory), if it has acquired any.
    /// Such a batch never waits for a key.
    pub latch: Option<LatchId>,
    /// If the batch joins several requests, the index of the first command of each request but the first.
    pub request_starts: Vec<u32>,
    /// The tag under which the group stores the replies, so that the sender can recover them if the
    /// response is lost.
    pub tag: Option<ProposalTag>,
    /// The namespaces that the commands use.
    pub namespaces: UsedNamespaces,
}

impl Batch {
    /// Returns a tick: a batch without commands, which only advances group time and the cluster version.
    pub fn tick() -> Self {
        Self::encoded(Bytes::new(), 0)
    }

    /// Returns a batch that another node sent.
    pub fn received(commands: Bytes, count: u32) -> Self {
        Self { encoded_here: false, ..Self::encoded(commands, count as usize) }
    }

    /// Joins the batches of several requests into one, in their order. They have no tags yet.
    pub fn joined(batches: &[Self]) -> Self {
        if let [only] = batches {
            return only.clone();
        }

        let mut commands = Vec::with_capacity(batches.iter().map(|batch| batch.commands.len()).sum());
        let mut request_starts = Vec::with_capacity(batches.len());
        let mut count = 0;
        let mut namespaces = UsedNamespaces::default();
        for batch in batches {
            for &(namespace, changed_at) in batch.namespaces.as_slice() {
                namespaces.insert(namespace, changed_at);
            }
            if count > 0 {
                request_starts.push(count);
            }
            commands.extend_from_slice(&batch.commands);
            count += batch.count;
        }

        Self {
            request_starts,
            namespaces,
            is_txn_step: batches.iter().any(|batch| batch.is_txn_step),
            lock_timeout: batches.iter().filter_map(|batch| batch.lock_timeout).min(),
            encoded_here: batches.iter().all(|batch| batch.encoded_here),
            // The minimum is the strictest mode.
            replication: batches.iter().map(|batch| batch.replication).min().unwrap_or_default(),
            ..Self::encoded(commands.into(), count as usize)
        }
    }

    /// Returns whether the batch contains the writes of several requests. Such a batch is refused if it would
    /// have to wait for a key.
    pub fn is_joined(&self) -> bool {
        !self.request_starts.is_empty()
    }

    /// Returns whether the batch consists of the `Finish` and `Forget` commands that clean up after
    /// transactions. Such a batch waits briefly for another batch, so that both share one log entry.
    pub fn is_cleanup(&self) -> bool {
        is_cleanup(&self.commands)
    }

    /// Returns whether this replaces the group's namespaces. Such a batch shares its entry with no other.
    #[inline]
    pub fn sets_namespaces(&self) -> bool {
        SetNamespaces::epoch_of(&self.commands).is_some()
    }

    /// Encodes commands as a batch.
    pub fn new<C: Borrow<Command>>(commands: &[C]) -> Self {
        let is_txn_step = commands.iter().any(|command| command.borrow().is_txn_step());
        let mut namespaces = UsedNamespaces::default();
        for command in commands {
            command.borrow().for_each_namespace(|namespace| namespaces.add(namespace));
        }
        Self {
            is_txn_step,
            namespaces,
            ..Self::encoded(encode_commands(commands.iter().map(Borrow::borrow)), commands.len())
        }
    }

    /// Returns a batch of `count` commands that this process encoded. The caller adds their namespaces.
    pub fn encoded(commands: Bytes, count: usize) -> Self {
        Self {
            commands,
            count: count as u32,
            encoded_here: true,
            is_txn_step: false,
            is_round: false,
            lock_timeout: None,
            replication: ReplicationMode::Sync,
            latch: None,
            request_starts: Vec::new(),
            tag: None,
            namespaces: UsedNamespaces::default(),
        }
    }

    /// Sets the replication mode, which defaults to `sync`.
    pub fn with_replication(self, replication: ReplicationMode) -> Self {
        Self { replication, ..self }
    }

    /// Marks the batch as the commit of a latch holder.
    pub fn with_latch(self, latch: Option<LatchId>) -> Self {
        Self { latch, ..self }
    }

    /// Sets [`Self::lock_timeout`].
    pub fn with_lock_timeout(self, lock_timeout: Option<Duration>) -> Self {
        Self { lock_timeout, ..self }
    }

    /// Appends the commands and their tag to the entry that `packer` builds.
    fn put(&self, packer: &mut BatchBuilder) -> Result<(), DecodeError> {
        let before = packer.len();
        if self.encoded_here {
            packer.push_encoded(&self.commands, self.count);
        } else {
            packer.push_received(&self.commands, self.count)?;
        }
        if let Some(tag) = self.tag.clone().filter(|_| self.count > 0) {
            let request_starts = self.request_starts.clone();
            packer.tag(TaggedProposal { tag, commands: before..packer.len(), request_starts });
        }
        Ok(())
    }
}

pub(crate) type ProposeResult = Result<Replies, ProposeError>;

struct Proposal {
    batch: Batch,
    /// When the batch was queued.
    since: Instant,
    /// The span of the request that the proposal belongs to, if the request is traced.
    span: Span,
    /// The batch's place in the backlog of `async_ack`. Dropping it before `applied` counts the batch as
    /// failed.
    ticket: BacklogTicket,
    reply: oneshot::Sender<TimedResult>,
}

/// The result of a proposal, and how long the proposal waited to be packed into an entry.
type TimedResult = (ProposeResult, Duration);

/// A handle to the batcher of one group.
#[derive(Clone)]
pub(crate) struct Batcher {
    /// Decides which `async` writes are acknowledged before they are replicated.
    pub(crate) async_writes: Arc<AsyncWrites>,
    pub(crate) cleanup: Arc<Cleanup>,
    /// Slows writes while a replica cannot catch up otherwise.
    pub(crate) throttle: Arc<WriteThrottle>,
    /// Holds back entries while a backup has paused the log.
    gate: Arc<PauseGate>,
    /// Limits the entries in flight.
    window: Arc<Window>,
    queue: mpsc::Sender<Proposal>,
    queued: Arc<Queued>,
}

const ENTRY_COMMANDS_BUCKETS: [f64; 8] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0, 16384.0];

/// The size of the proposal queue.
#[derive(Debug)]
struct Queued {
    commands: AtomicUsize,
    bytes: AtomicUsize,
    /// The limit on `bytes`, beyond which proposals are refused. A proposal that exceeds the limit is still
    /// accepted if the queue is empty.
    bytes_max: usize,
    /// A histogram of the number of commands per packed log entry.
    sizes: Histogram,
}

impl Batcher {
    pub(crate) fn spawn(leadership: Leadership, deps: &GroupDeps) -> Self {
        let (queue, proposals) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let queued = Arc::new(Queued {
            commands: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            bytes_max: deps.plan.proposal_bytes as usize,
            sizes: histogram(ENTRY_COMMANDS_BUCKETS),
        });
        let async_writes = Arc::new(AsyncWrites::new(leadership.clone()));
        let throttle = Arc::new(WriteThrottle::default());
        let cleanup = Arc::new(Cleanup::default());
        let gate = Arc::new(PauseGate::default());
        let window = Arc::new(Window::default());

        let worker = BatchWorker {
            gate: gate.clone(),
            cleanup: cleanup.clone(),
            received: VecDeque::new(),
            throttle: throttle.clone(),
            snapshot_throttle: deps.snapshot_throttle.clone(),
            known_version: deps.cluster_version.clone(),
            ready_leader: None,
            leadership,
            proposals,
            queued: queued.clone(),
            window: window.clone(),
            evictions: Arc::new(Semaphore::new(EVICTIONS_IN_FLIGHT_MAX)),
            #[cfg(feature = "mutants")]
            ahead: crate::mutants::Ahead::default(),
        };
        task::spawn(worker.run());

        Self { async_writes, cleanup, throttle, gate, window, queue, queued }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.queue.is_closed()
    }

    /// Proposes a batch. Its commands are applied consecutively, in order, in one log entry.
    pub(crate) async fn propose(&self, batch: Batch) -> ProposeResult {
        let count = batch.count as usize;
        let bytes = batch.commands.len();
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge);
        }
        if !self.queued.add(count, bytes) {
            return Err(ProposeError::QueueFull);
        }

        let (reply, result_rx) = oneshot::channel();
        let since = Instant::now();
        let span = if trace::enabled() { Span::current() } else { Span::none() };
        let Ok(slot) = self.queue.try_reserve() else {
            self.queued.remove(count, bytes);
            return Err(ProposeError::QueueFull);
        };

        if batch.is_round {
            // This commit round of cross-group writes may lock the keys that the queued `Finish` commands
            // release. A write that assumed that those keys are free would be rejected after every commit
            // round, and would never join the latch queues of the keys.
            self.cleanup.finishing().clear();
        }

        let finished = batch.is_cleanup().then(|| finished_by(&batch));
        let enqueue = |batch, ticket| slot.send(Proposal { batch, since, span, ticket, reply });
        if let Some(replies) = self.async_writes.admit(batch, since, enqueue) {
            return Ok(replies);
        }

        let _finishing = finished.map(|ids| self.cleanup.mark(ids));
        let (outcome, queued) = result_rx.await.unwrap_or_else(|_| (Err(stopped()), Duration::ZERO));
        trace::record(|RequestStats { timings: times, .. }| {
            times.queued = times.queued.max(queued);
            times.applied = times.applied.max(since.elapsed().saturating_sub(queued));
        });
        outcome
    }

    /// Returns a histogram of commands per log entry proposed by this replica, excluding ticks.
    pub(crate) fn sizes(&self) -> &Histogram {
        &self.queued.sizes
    }

    pub(crate) fn is_proposing(&self) -> bool {
        self.queued() > 0 || !self.window.is_empty()
    }

    pub(crate) fn queued(&self) -> usize {
        self.queued.commands.load(Ordering::Relaxed)
    }
}

impl Queued {
    fn fills_an_entry(&self) -> bool {
        BatchBuilder::is_full_at(self.commands.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    fn add(&self, commands: usize, bytes: usize) -> bool {
        let before = self.commands.fetch_add(commands, Ordering::Relaxed);
        let bytes_before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = before + commands <= PROPOSALS_QUEUED_MAX
            && (bytes_before == 0 || bytes_before + bytes <= self.bytes_max);
        if !fits {
            self.remove(commands, bytes);
        }
        fits
    }

    fn remove(&self, commands: usize, bytes: usize) {
        self.commands.fetch_sub(commands, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

struct BatchWorker {
    /// The last leadership that was ready for proposals.
    ready_leader: Option<LeaderId>,
    leadership: Leadership,
    known_version: KnownVersion,
    proposals: mpsc::Receiver<Proposal>,
    /// The proposals that have left the channel, but are in no entry yet. They precede those in the channel.
    received: VecDeque<Proposal>,
    cleanup: Arc<Cleanup>,
    queued: Arc<Queued>,
    window: Arc<Window>,
    /// Limits the entries in flight that contain an eviction. Each of them takes one permit.
    evictions: Arc<Semaphore>,
    gate: Arc<PauseGate>,
    throttle: Arc<WriteThrottle>,
    /// Receives the latency of each entry, so that it can slow snapshot transfers that delay clients.
    snapshot_throttle: Arc<SnapshotThrottle>,
    #[cfg(feature = "mutants")]
    ahead: crate::mutants::Ahead,
}

/// A caller that waits for the replies to `count` commands of an entry.
pub(crate) struct Waiter {
    pub(crate) count: usize,
    /// How long the proposal waited to be packed into an entry.
    queued: Duration,
    span: Span,
    ticket: BacklogTicket,
    reply: oneshot::Sender<TimedResult>,
}

pub(crate) type Waiters = Vec<Waiter>;

impl BatchWorker {
    /// Proposes the queued batches, one entry at a time, until the batcher is dropped. The entry is packed
    /// only after all the waits below, so whatever arrives during one of them shares the entry.
    async fn run(mut self) {
        loop {
            let next = if self.received.is_empty() {
                self.proposals.recv().await
            } else {
                self.received.pop_front()
            };
            let Some(first) = next else { return };

            // The first two waits make entries larger, because an entry costs every replica far more than a
            // command does. No client waits for the clean-up of a transaction, so that waits for a write to
            // share its entry. Under load, a small entry also waits briefly for those in flight.
            if first.batch.is_cleanup() && self.received.is_empty() {
                self.await_other_proposal(first.since + CLEANUP_DELAY).await;
            }
            if !self.queued.fills_an_entry() {
                self.window.gather().await;
            }

            // The next two are backpressure. The window limits the bytes in flight, which the memory limit
            // cannot see yet. The throttle slows the log while a replica cannot catch up otherwise.
            self.window.await_space(|| self.leadership.map.read().last_entry_bytes()).await;
            self.throttle.admit().await;

            // A backup closes the gate for a moment, and waits for the entries that have a pass.
            let pass = self.gate.enter().await;

            // On a slow network, the lease often runs out while its renewal is in flight. Waiting for that
            // renewal avoids refusing the writes.
            self.leadership.await_lease().await;

            match self.ready_leadership().await {
                Ok(leader) if first.batch.sets_namespaces() => self.set_namespaces(leader, first).await,
                Ok(leader) => {
                    self.evict_before_write(leader).await;
                    self.propose(leader, first, pass).await;
                }
                Err(NotLeader(hint)) => self.reject_queued(first, &ProposeError::NotLeader(hint)),
            }
        }
    }

    /// Waits until a proposal arrives that is not a clean-up batch, so that both can share an entry. The wait
    /// ends at `until`, or as soon as a request needs the clean-up.
    async fn await_other_proposal(&mut self, until: Instant) {
        while self.received.back().is_none_or(|last| last.batch.is_cleanup()) {
            tokio::select! {
                biased;
                () = sleep_until(until) => return,
                () = self.cleanup.expedited() => return,
                next = self.proposals.recv() => match next {
                    Some(proposal) => self.received.push_back(proposal),
                    None => return,
                },
            }
        }
    }

    fn next_queued(&mut self) -> Option<Proposal> {
        self.received.pop_front().or_else(|| self.proposals.try_recv().ok())
    }

    /// Returns this node's leadership once it is ready for proposals. A leader that may lack committed
    /// entries after a power loss first skips their versions (the numbers that identify writes to keys), so
    /// that none is reused.
    async fn ready_leadership(&mut self) -> Result<LeaderId, NotLeader> {
        let leader = self.leadership.established().await?;
        if self.ready_leader != Some(leader) {
            // The group may have risen under a leader whose metadata was newer than this node's.
            self.known_version.raise(self.leadership.map.read().cluster_version());
        }

        if self.ready_leader != Some(leader) && self.leadership.recovery.leads_after_loss(leader.term) {
            let last_write_ms = self.leadership.map.read().wall_ms().as_ms();
            self.commit_alone(leader, &Command::SkipVersions(SkipVersions))
                .await
                .map_err(|_| NotLeader(None))?;
            self.leadership.recovery.count_loss();
            let group = self.leadership.applied.group;
            tracing::error!(
                group,
                last_write_ms,
                "a majority lost power: the last semi-sync and async writes may be lost"
            );
        }
        self.ready_leader = Some(leader);
        Ok(leader)
    }

    /// Proposes one command in an entry of its own, and waits until it is applied.
    async fn commit_alone(&self, leader: LeaderId, command: &Command) -> ProposeResult {
        let mut packer = BatchBuilder::new();
        packer.push(command);
        self.commit(leader, self.finish(packer)).await
    }

    /// Gives an entry its time and its cluster version.
    fn finish(&self, mut packer: BatchBuilder) -> CommandBatch {
        let (time_ms, wall_ms) = self.leadership.applied.clock.entry_times();
        packer.set_cluster_version(self.known_version.get());
        packer.finish(time_ms, wall_ms)
    }

    fn reject_queued(&mut self, first: Proposal, error: &ProposeError) {
        let mut next = Some(first);
        while let Some(proposal) = next.take().or_else(|| self.next_queued()) {
            self.on_dequeued(&proposal);
            let _ = proposal.reply.send((Err(error.clone()), proposal.since.elapsed()));
        }
    }

    fn on_dequeued(&self, proposal: &Proposal) {
        self.queued.remove(proposal.batch.count as usize, proposal.batch.commands.len());
    }

    fn record_entry_size(&self, waiters: &Waiters) {
        let commands: usize = waiters.iter().map(|waiter| waiter.count).sum();
        if commands > 0 {
            self.queued.sizes.observe(commands as f64);
        }
        for Waiter { queued, span, .. } in waiters.iter().filter(|waiter| !waiter.span.is_none()) {
            let queued_us = queued.as_micros() as u64;
            span.in_scope(|| tracing::debug!(target: TARGET, entry_commands = commands, queued_us, "batch"));
        }
    }

    /// Proposes a table of namespaces, and nothing else until it is applied. The leader's map therefore
    /// always has the namespaces under which the next entry will be applied, so only the leader has to check
    /// batches against them, and it never evicts by a quota that an earlier entry removes.
    async fn set_namespaces(&self, leader: LeaderId, proposal: Proposal) {
        self.on_dequeued(&proposal);
        let own_epoch = self.leadership.map.read().namespaces().epochs.latest();

        // Each table is numbered by its epoch. The group already has this table or a newer one.
        if SetNamespaces::epoch_of(&proposal.batch.commands) <= Some(own_epoch) {
            return self.reply_without_entry(proposal, Reply::Done);
        }
        let (entry, waiters) = self.pack(vec![proposal], None);
        let _in_flight = self.window.add(&entry);
        send_results(self.commit(leader, entry).await, waiters);
    }

    fn reply_without_entry(&self, proposal: Proposal, reply: Reply) {
        let replies = vec![reply; proposal.batch.count as usize];
        let replies = Replies { time_ms: self.leadership.now_ms(), replies };
        let _ = proposal.reply.send((Ok(replies), proposal.since.elapsed()));
    }

    async fn propose(&mut self, leader: LeaderId, first: Proposal, pass: GatePass) {
        let proposals = self.take_for_entry(first);
        if proposals.is_empty() {
            return;
        }
        // An entry with only clean-up batches does not count towards the limit of entries in flight.
        // Otherwise the next write might have to wait a round trip for it.
        let has_writes = proposals.iter().any(|proposal| !proposal.batch.is_cleanup());
        // Limit the evictions in flight. Each one removes half of the memory above the quota, and that amount
        // does not yet reflect the evictions that have not been applied.
        let may_evict = self.evictions.clone().try_acquire_owned().ok();
        let (evict, evicting) = may_evict.and_then(|permit| Some((self.evict()?, permit))).unzip();

        let (entry, waiters) = self.pack(proposals, evict);
        let in_flight = has_writes.then(|| self.window.add(&entry));
        #[cfg(feature = "mutants")]
        let waiters = self.ahead.reply_before_commit(leader, &self.leadership.map, &entry, waiters);
        self.throttle.charge(entry.as_bytes().len());

        let started = Instant::now();
        let snapshot_throttle = self.snapshot_throttle.clone();
        let complete = move |outcome| {
            snapshot_throttle.record_latency(started.elapsed());
            drop(evicting);
            drop(in_flight);
            drop(pass);
            send_results(outcome, waiters);
        };
        self.submit(leader, entry, complete).await;
    }

    /// Submits an entry to Raft, and waits until it is applied.
    async fn commit(&self, leader: LeaderId, entry: CommandBatch) -> ProposeResult {
        let (complete, outcome) = oneshot::channel();
        self.submit(leader, entry, |outcome| drop(complete.send(outcome))).await;
        outcome.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Submits an entry to Raft, which calls `complete` when the entry is applied or has failed. If Raft
    /// stops first, it drops `complete`.
    async fn submit(
        &self,
        leader: LeaderId,
        entry: CommandBatch,
        complete: impl FnOnce(ProposeResult) + Send + Sync + 'static,
    ) {
        assert!(
            self.leadership.applied.clock.leads(&leader),
            "invariant 10: a leader timestamps entries only after it has applied those of earlier terms"
        );
        let responder = Callback::new(|result| complete(outcome_of(result)));
        let _ = self.leadership.raft.write(entry).with_leader(leader).responder(responder).await;
    }

    /// Backpressure: evicts keys while the group is far over its quota, so that writes cannot outpace
    /// eviction.
    async fn evict_before_write(&self, leader: LeaderId) {
        while self.leadership.applied.evictor.is_far_over()
            && let Some(evict) = self.evict()
        {
            if self.commit_alone(leader, &evict).await.is_err() {
                return;
            }
        }
    }

    /// Returns a command that evicts some keys, if the group is over a quota and has keys to evict.
    fn evict(&self) -> Option<Command> {
        let evictor = &self.leadership.applied.evictor;
        evictor.is_over().then(|| evictor.select_victims(self.leadership.map.read())).flatten()
    }

    /// Takes `first` and as many queued proposals as fit into one entry, in the order in which they are
    /// applied. Rejects a proposal if its sender's view of the namespaces differs from the group's.
    fn take_for_entry(&mut self, first: Proposal) -> Vec<Proposal> {
        let mut commands = 0;
        let mut bytes = 0;
        let mut taken = Vec::new();
        let mut next = Some(first);

        while let Some(proposal) = next.take().or_else(|| self.next_queued()) {
            if proposal.batch.sets_namespaces() {
                self.received.push_front(proposal);
                break;
            }

            self.on_dequeued(&proposal);
            let checked = proposal.batch.namespaces.check(&self.leadership.map.read().namespaces().epochs);
            if let Err(mismatch) = checked {
                self.reply_without_entry(proposal, Reply::Rejected(mismatch));
                continue;
            }

            commands += proposal.batch.count as usize;
            bytes += proposal.batch.commands.len();
            taken.push(proposal);
            if BatchBuilder::is_full_at(commands, bytes) {
                break;
            }
        }

        // A command that follows a large reply in its entry is rejected, and its caller retries it. An
        // asynchronously acknowledged write has no caller left to retry it, so it goes first in the entry.
        // This preserves the order that clients observe, because it overtakes only concurrent writes.
        taken.sort_by_key(|proposal| !proposal.ticket.is_acknowledged());
        taken
    }

    /// Packs proposals into one entry. An eviction is appended, and its reply has no waiter.
    fn pack(&self, proposals: Vec<Proposal>, evict: Option<Command>) -> (CommandBatch, Waiters) {
        let mut packer = BatchBuilder::new();
        let mut waiters = Waiters::new();
        let now = Instant::now();
        let mut needs_sync = false;

        for proposal in proposals {
            let Proposal { batch, since, span, ticket, reply } = proposal;
            needs_sync |= batch.replication == ReplicationMode::Sync;
            let queued = now.saturating_duration_since(since);
            match batch.put(&mut packer) {
                Ok(()) => waiters.push(Waiter { count: batch.count as usize, queued, span, ticket, reply }),
                Err(error) => drop(reply.send((Err(ProposeError::Malformed(error)), queued))),
            }
        }
        self.record_entry_size(&waiters);

        if let Some(evict) = evict {
            packer.push(&evict);
            needs_sync =
                needs_sync || self.leadership.applied.evictor.has_sync_keys(&self.leadership.map.read());
        }

        // Acknowledge the entry before its disk sync only while no membership change is in progress. After
        // a power loss, a replica recovers its unsynced entries from the voters, so the set of voters must
        // be stable.
        if !needs_sync && self.leadership.has_stable_voters() {
            packer.defer_sync();
        }

        (self.finish(packer), waiters)
    }
}

fn outcome_of(result: ClientWriteResult<TypeConfig>) -> ProposeResult {
    match result {
        Ok(response) => Ok(response.data),
        Err(ClientWriteError::ForwardToLeader(forward)) => Err(ProposeError::NotLeader(forward.leader_id)),
        Err(error) => Err(ProposeError::Unknown(error.to_string())),
    }
}

fn stopped() -> ProposeError {
    ProposeError::Unknown("the group stopped before the write was applied".into())
}

pub(crate) fn send_results(outcome: ProposeResult, waiters: Waiters) {
    match outcome {
        Ok(Replies { time_ms, replies }) => {
            let mut replies = replies.into_iter();
            for Waiter { count, queued, span, ticket, reply } in waiters {
                ticket.applied();
                let own = Replies { time_ms, replies: replies.by_ref().take(count).collect() };
                assert_eq!(own.replies.len(), count, "invariant 11: each command gets its own reply");
                if !span.is_none() {
                    span.in_scope(|| tracing::debug!(target: TARGET, time_ms = time_ms.as_ms(), "apply"));
                }
                let _ = reply.send((Ok(own), queued));
            }
        }
        Err(error) => {
            for Waiter { queued, reply, .. } in waiters {
                let _ = reply.send((Err(error.clone()), queued));
            }
        }
    }
}
