//! Packs the commands that wait into one Raft entry at a time.
//!
//! While an entry is on its way, the next commands gather. The entries of a busy node leave together
//! ([`Waves`]). A bounded number of entries is in flight.
//!
//! After [`ProposeError::Unknown`] a proposal may have been appended. After every other error it certainly
//! was not. Nothing here proposes a batch twice.

mod async_ack;
pub(crate) mod group_commit;

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use quorate_base::NodeId;
use quorate_base::codec::DecodeError;
use quorate_state::command::{Command, PackedEntry, Packer, Replies, SkipVersions, encode_commands};
use raft_store::types::{LeaderId, TypeConfig};
use quorate_wal::Numbers;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tracing::Span;

use async_ack::{BacklogTicket, EarlyWrites};
use crate::election::leadership::{Leadership, NotLeader};
use group_commit::Waves;
use quorate_util::clock::wall_ms;
use quorate_common::limits::*;
use quorate_common::namespace::Replication;
use quorate_common::trace;
use quorate_common::trace::{Noted, TARGET};

/// The reason why a proposal has no replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead, so nothing was appended. It is safe to propose the batch to another node. The
    /// leader is given if it is known.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// Too many commands are waiting already, so nothing was appended.
    #[error("too many writes are waiting")]
    QueueFull,
    /// No message between nodes could carry the batch, so nothing was appended.
    #[error("the write is too large")]
    TooLarge,
    /// A peer sent commands that do not decode, so nothing was appended.
    #[error("malformed commands: {0}")]
    Malformed(DecodeError),
    /// The batch may have been appended, and may be applied.
    #[error("{0}")]
    Unknown(String),
}

/// Commands of one group, encoded as they will stand in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub commands: Bytes,
    pub count: u32,
    /// Whether this program encoded the commands. Commands from other nodes are checked before they are
    /// proposed.
    encoded_here: bool,
    /// Whether this is a step of a transaction over several groups. If such a step waited together with other
    /// writes for a key, it might be the one that frees the key.
    pub goes_alone: bool,
    /// When the commands may be acknowledged.
    pub replication: Replication,
}

impl Batch {
    /// Returns a batch without commands. Proposing it moves group time.
    pub(crate) fn tick() -> Self {
        Self::encoded(Bytes::new(), 0)
    }

    /// Returns a batch that another node sent.
    pub fn received(commands: Bytes, count: u32) -> Self {
        Self { encoded_here: false, ..Self::encoded(commands, count as usize) }
    }

    /// Joins several batches into one, in their order.
    pub fn joined<'a>(batches: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let mut all = batches.clone();
        if let (Some(only), None) = (all.next(), all.next()) {
            return only.clone();
        }
        let commands: Vec<&[u8]> = batches.clone().map(|batch| &batch.commands[..]).collect();
        Self {
            commands: Bytes::from(commands.concat()),
            count: batches.clone().map(|batch| batch.count).sum(),
            encoded_here: batches.clone().all(|batch| batch.encoded_here),
            goes_alone: batches.clone().any(|batch| batch.goes_alone),
            replication: batches.map(|batch| batch.replication).min().unwrap_or_default(),
        }
    }

    pub fn new<C: Borrow<Command>>(commands: &[C]) -> Self {
        let goes_alone = commands.iter().any(|command| command.borrow().is_txn_step());
        Self {
            goes_alone,
            ..Self::encoded(encode_commands(commands.iter().map(Borrow::borrow)), commands.len())
        }
    }

    /// Returns a batch of `count` commands that this program encoded.
    pub fn encoded(commands: Bytes, count: usize) -> Self {
        Self {
            commands,
            count: count as u32,
            encoded_here: true,
            goes_alone: false,
            replication: Replication::Sync,
        }
    }

    /// Returns the batch with another kind of replication than `sync`.
    pub fn replicated(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    fn put(&self, packer: &mut Packer) -> Result<(), DecodeError> {
        if !self.encoded_here {
            return packer.push_received(&self.commands, self.count);
        }
        packer.push_encoded(&self.commands, self.count);
        Ok(())
    }
}

pub(crate) type ProposeResult = Result<Replies, ProposeError>;

struct Proposal {
    batch: Batch,
    /// The time at which the proposal began to wait.
    since: Instant,
    /// The span of the request that the proposal belongs to, if the request is traced.
    span: Span,
    ticket: BacklogTicket,
    reply: oneshot::Sender<Answered>,
}

/// The result of a proposal, and how long the proposal waited to be packed into an entry.
type Answered = (ProposeResult, Duration);

/// A handle to the batcher of one group.
#[derive(Clone)]
pub(crate) struct Batcher {
    pub(crate) early: Arc<EarlyWrites>,
    waves: Arc<Waves>,
    queue: mpsc::Sender<Proposal>,
    queued: Arc<Queued>,
}

/// The size of the queue.
#[derive(Debug, Default)]
struct Queued {
    commands: AtomicUsize,
    bytes: AtomicUsize,
    /// The numbers of commands in the entries that were packed.
    sizes: Mutex<Numbers>,
}

impl Batcher {
    pub(crate) fn spawn(leadership: Leadership, waves: Arc<Waves>) -> Self {
        let (queue, proposals) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let queued = Arc::new(Queued::default());
        let early = Arc::new(EarlyWrites::new(leadership.clone()));
        let worker = BatchWorker {
            begun: None,
            waves: waves.clone(),
            leadership,
            proposals,
            queued: queued.clone(),
            in_flight: Arc::new(Semaphore::new(PROPOSALS_IN_FLIGHT_MAX)),
            #[cfg(feature = "mutants")]
            ahead: crate::mutants::Ahead::default(),
        };
        tokio::spawn(worker.run());
        Self { early, waves, queue, queued }
    }

    /// Returns whether the batcher's task has ended.
    pub(crate) fn has_stopped(&self) -> bool {
        self.queue.is_closed()
    }

    /// Proposes a batch and waits for the replies. The commands are applied in order within one entry, with
    /// no others between them.
    pub(crate) async fn propose(&self, batch: Batch) -> ProposeResult {
        let (count, bytes) = (batch.count as usize, batch.commands.len());
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge);
        }
        if !self.queued.add(count, bytes) {
            return Err(ProposeError::QueueFull);
        }
        let (reply, answered) = oneshot::channel();
        let since = Instant::now();
        let span = if trace::enabled() { Span::current() } else { Span::none() };
        let Ok(room) = self.queue.try_reserve() else {
            self.queued.remove(count, bytes);
            return Err(ProposeError::QueueFull);
        };
        self.waves.arrive();
        let enqueue = |batch, ticket| room.send(Proposal { batch, since, span, ticket, reply });
        if let Some(replies) = self.early.take(batch, since, enqueue) {
            return Ok(replies);
        }
        let (outcome, queued) = answered
            .await
            .unwrap_or_else(|_| (Err(ProposeError::Unknown("the node is stopping".into())), Duration::ZERO));
        trace::note(|Noted { times, .. }| {
            times.queued = times.queued.max(queued);
            times.applied = times.applied.max(since.elapsed().saturating_sub(queued));
        });
        outcome
    }

    /// Returns the numbers of commands in the entries that this replica proposed, without ticks.
    pub(crate) fn sizes(&self) -> Numbers {
        *self.queued.sizes.lock()
    }

    /// Returns the number of waiting commands, for metrics.
    pub(crate) fn queued(&self) -> usize {
        self.queued.commands.load(Ordering::Relaxed)
    }
}

impl Queued {
    fn add(&self, commands: usize, bytes: usize) -> bool {
        let before = self.commands.fetch_add(commands, Ordering::Relaxed);
        let bytes_before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits =
            before + commands <= PROPOSALS_QUEUED_MAX && bytes_before + bytes <= PROPOSAL_BYTES_QUEUED_MAX;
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
    begun: Option<LeaderId>,
    leadership: Leadership,
    proposals: mpsc::Receiver<Proposal>,
    queued: Arc<Queued>,
    in_flight: Arc<Semaphore>,
    waves: Arc<Waves>,
    #[cfg(feature = "mutants")]
    ahead: crate::mutants::Ahead,
}

/// A caller that waits for the replies to `count` commands of an entry.
pub(crate) struct Waiter {
    count: usize,
    queued: Duration,
    span: Span,
    ticket: BacklogTicket,
    reply: oneshot::Sender<Answered>,
}

pub(crate) type Waiters = Vec<Waiter>;

impl BatchWorker {
    async fn run(mut self) {
        while let Some(first) = self.proposals.recv().await {
            let Ok(permit) = self.in_flight.clone().acquire_owned().await else { return };
            if self.queued.bytes.load(Ordering::Relaxed) < WAVE_BYTES_MAX {
                self.waves.next().await;
            }
            self.leadership.rest.confirm(&self.leadership.raft).await;
            match self.begin().await {
                Ok(leader) => {
                    self.make_way(leader).await;
                    self.propose(leader, first, permit).await;
                }
                Err(NotLeader(hint)) => self.refuse(first, &ProposeError::NotLeader(hint)),
            }
        }
    }

    /// Returns this node's leadership once it is ready for proposals. One that may lack committed entries skips their
    /// versions first.
    async fn begin(&mut self) -> Result<LeaderId, NotLeader> {
        let leader = self.leadership.established().await?;
        if self.begun != Some(leader) && self.leadership.recovery.leads_after_loss(leader.term) {
            let last_write_ms = self.leadership.map.read().wall_ms();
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
        self.begun = Some(leader);
        Ok(leader)
    }

    /// Proposes one command in an entry of its own, and waits until it is applied.
    async fn commit_alone(&self, leader: LeaderId, command: &Command) -> ProposeResult {
        let mut packer = Packer::new();
        packer.push(command);
        let entry = packer.finish(self.leadership.applied.clock.now_ms(), wall_ms());
        self.submit(leader, entry).await.await
    }

    fn refuse(&mut self, first: Proposal, error: &ProposeError) {
        let mut next = Some(first);
        while let Some(proposal) = next.take().or_else(|| self.proposals.try_recv().ok()) {
            self.note_taken(&proposal);
            let _ = proposal.reply.send((Err(error.clone()), proposal.since.elapsed()));
        }
    }

    fn note_taken(&self, proposal: &Proposal) {
        self.queued.remove(proposal.batch.count as usize, proposal.batch.commands.len());
    }

    /// Counts the commands of an entry, and notes the number in the traces of its requests.
    fn account(&self, waiters: &Waiters) {
        let commands: usize = waiters.iter().map(|waiter| waiter.count).sum();
        if commands > 0 {
            self.queued.sizes.lock().record(commands as u64);
        }
        for Waiter { queued, span, .. } in waiters.iter().filter(|waiter| !waiter.span.is_none()) {
            let queued_us = queued.as_micros() as u64;
            span.in_scope(|| tracing::debug!(target: TARGET, entry_commands = commands, queued_us, "batch"));
        }
    }

    async fn propose(&mut self, leader: LeaderId, first: Proposal, permit: OwnedSemaphorePermit) {
        let (entry, waiters) = self.pack(first);
        #[cfg(feature = "mutants")]
        let waiters = self.ahead.answer(leader, &self.leadership.map, &entry, waiters);
        let part = self.waves.join(waiters.len());
        let outcome = self.submit(leader, entry).await;
        tokio::spawn(async move {
            let outcome = outcome.await;
            drop((permit, part));
            hand_out(outcome, waiters);
        });
    }

    /// Passes an entry to Raft. Returns what waits until it is applied.
    async fn submit(
        &self,
        leader: LeaderId,
        entry: PackedEntry,
    ) -> impl Future<Output = ProposeResult> + Send + use<> {
        let (responder, outcome) = OneshotResponder::<TypeConfig, ClientWriteResult<TypeConfig>>::new_pair();
        let sent = self.leadership.raft.write(entry).with_leader(leader).responder(responder).await;
        async move {
            match sent {
                Ok(()) => outcome_of(outcome.await.ok()),
                Err(fatal) => Err(ProposeError::Unknown(fatal.to_string())),
            }
        }
    }

    /// Evicts keys first, while the group holds far more than it may. So writes are not faster than evictions.
    async fn make_way(&self, leader: LeaderId) {
        while self.leadership.applied.evictor.is_far_over()
            && let Some(evict) = self.evict()
        {
            if self.commit_alone(leader, &evict).await.is_err() {
                return;
            }
        }
    }

    /// Returns the command that removes keys, if some have to go.
    fn evict(&self) -> Option<Command> {
        let evictor = &self.leadership.applied.evictor;
        evictor.is_over().then(|| evictor.make_room(&self.leadership.map.read())).flatten()
    }

    /// Takes `first` and as many queued proposals as fit into one entry, in the order in which they are applied.
    fn take_for_entry(&mut self, first: Proposal) -> Vec<Proposal> {
        let (mut commands, mut bytes) = (0, 0);
        let (mut taken, mut next) = (Vec::new(), Some(first));
        while let Some(proposal) = next.take().or_else(|| self.proposals.try_recv().ok()) {
            self.note_taken(&proposal);
            commands += proposal.batch.count as usize;
            bytes += proposal.batch.commands.len();
            taken.push(proposal);
            if Packer::is_full_at(commands, bytes) {
                break;
            }
        }
        // A command that follows a large reply in its entry is rejected and retried by its caller. An acknowledged
        // write has no caller any more, so it goes first. It overtakes only writes that are still concurrent with it.
        taken.sort_by_key(|proposal| !proposal.ticket.is_acknowledged());
        taken
    }

    /// Packs `first` and the other waiting proposals into an entry, as far as they fit. If keys have to go, the entry
    /// removes them too, and nobody waits for that reply.
    fn pack(&mut self, first: Proposal) -> (PackedEntry, Waiters) {
        let mut packer = Packer::new();
        let mut waiters = Waiters::new();
        let (now, mut needs_sync) = (Instant::now(), false);
        for proposal in self.take_for_entry(first) {
            let Proposal { batch, since, span, ticket, reply } = proposal;
            needs_sync |= batch.replication == Replication::Sync;
            let queued = now.saturating_duration_since(since);
            match batch.put(&mut packer) {
                Ok(()) => waiters.push(Waiter { count: batch.count as usize, queued, span, ticket, reply }),
                Err(error) => drop(reply.send((Err(ProposeError::Malformed(error)), queued))),
            }
        }
        self.account(&waiters);
        if let Some(evict) = self.evict() {
            packer.push(&evict);
            needs_sync =
                needs_sync || self.leadership.applied.evictor.has_sync_keys(&self.leadership.map.read());
        }
        // Replicas that lose power ask the voters for what they forgot, so those have to be known.
        if !needs_sync && self.leadership.has_steady_voters() {
            packer.defer_sync();
        }
        (packer.finish(self.leadership.applied.clock.now_ms(), wall_ms()), waiters)
    }
}

fn outcome_of(result: Option<ClientWriteResult<TypeConfig>>) -> ProposeResult {
    match result {
        Some(Ok(response)) => Ok(response.data),
        Some(Err(ClientWriteError::ForwardToLeader(forward))) => {
            Err(ProposeError::NotLeader(forward.leader_id))
        }
        Some(Err(error)) => Err(ProposeError::Unknown(error.to_string())),
        None => Err(ProposeError::Unknown("the group stopped before the write was applied".into())),
    }
}

pub(crate) fn hand_out(outcome: ProposeResult, waiters: Waiters) {
    match outcome {
        Ok(Replies { time_ms, replies }) => {
            let mut replies = replies.into_iter();
            for Waiter { count, queued, span, ticket, reply } in waiters {
                ticket.applied();
                let own = Replies { time_ms, replies: replies.by_ref().take(count).collect() };
                if !span.is_none() {
                    span.in_scope(|| tracing::debug!(target: TARGET, time_ms, "apply"));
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
