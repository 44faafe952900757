//! One step of an online slot migration: copies some slots to another group while clients keep using them.
//! It runs on the leader of the source group.
//!
//! The source copies a frozen view (a copy-on-write clone) of its map, and then, in several passes, the
//! keys that have changed since (the dirty keys). The parameter `followed` is the source's side of the
//! step, which tracks those keys. Clients wait only during the cut-over: from when the source stops serving
//! the slots until the destination has the last changes.
//!
//! The step is a transaction of the two groups, which the destination decides by applying `AcquireSlots`.
//! Expiry times are converted to the destination's clock, because each group has its own time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, Group, LeadershipProof, MigrationSource, ProposeError, ReleasedSlots};
use quorate_node::deadline::Deadline;
use quorate_node::errors::{conflict, nothing_written};
use quorate_node::limits::{CATCH_UP_CHUNKS_MAX, REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE};
use quorate_node::requests::Requests;
use quorate_node::writes::DecidedTxn;
use quorate_node::{RequestContext, Requesters};
use quorate_primitives::key::Key;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, blocking};
use quorate_runtime::random;
use quorate_state::command::{
    AcquireSlots, Command, Content, CopySlots, Rejection, ReleaseSlots, Reply, TxnId,
};
use quorate_state::map::{CopiedKey, Position, SlotSet};
use tokio::time::{Instant, sleep, timeout_at};

use super::large_values::{SentCollections, is_large};
use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{
    CLOCKS_COMPARED_MAX, CLOCKS_COMPARED_WITHIN, MIGRATION_CHUNK_BYTES, MIGRATION_CHUNKS_IN_FLIGHT,
    MIGRATION_DIRTY_KEYS_MAX, MIGRATION_IDLE_CHUNK_BYTES, MIGRATION_IDLE_VALID_FOR,
    MIGRATION_KEEPALIVE_INTERVAL, MIGRATION_PASSES_MAX, MIGRATION_STEP_BYTES, MIGRATION_THROTTLE_FACTOR,
    MIGRATION_THROTTLE_PAUSE_MAX, migration_idle_step_bytes,
};
use crate::recovery::settlement::OpenState;

/// The result of a migration step: the slots that changed owner.
#[derive(Debug)]
pub(crate) struct MigratedSlots {
    pub(crate) slots: SlotSet,
    /// The new slot epochs (the versions of their sets of slots) of the source and the destination.
    pub(crate) epochs: [u64; 2],
}

/// The position of the next keys to copy, or `None` when all have been read.
type UnreadKeys = Option<Position>;

/// The encoded keys of one read, and the keys that were left out because their values are large.
type ReadKeys = (Vec<Batch>, Vec<Key>);

/// The destination group of a migration in progress. The migration can still be aborted until `commit`
/// sends `AcquireSlots` to this group.
struct Destination<'a> {
    copier: &'a SlotCopier,
    group: GroupId,
    id: TxnId,
    /// How far the destination's clock is ahead of the source's, in ms.
    ahead_ms: i64,
    /// A group time that the destination has reached.
    time_ms: GroupTime,
    sent: SentCollections,
}

/// Throttles a copy while other writes use this node's disk. It checks the log after each batch of chunks.
struct CopyThrottle<'a> {
    copier: &'a SlotCopier,
    /// The number of chunks in flight, which is also the size of a batch.
    concurrency: usize,
    /// When the batch started. `entries` is the log's entry count at that time, and `chunks` counts the
    /// chunks applied since.
    started: Instant,
    entries: u64,
    chunks: usize,
    /// Whether the copy has been running at full speed without seeing other writes.
    was_undisturbed: bool,
}

impl<'a> CopyThrottle<'a> {
    /// Starts a batch, at full concurrency if the disk was idle in the last one.
    fn begin(copier: &'a SlotCopier) -> Self {
        let is_idle = copier.is_disk_idle();
        Self {
            copier,
            was_undisturbed: is_idle,
            concurrency: if is_idle { MIGRATION_CHUNKS_IN_FLIGHT } else { 1 },
            started: Instant::now(),
            entries: copier.requests.router.storage.entries_written(),
            chunks: 0,
        }
    }

    /// Counts an applied chunk. Returns `true` if it completes a batch that saw other writes.
    fn must_pause(&mut self) -> bool {
        self.chunks += 1;
        if self.chunks < self.concurrency {
            return false;
        }
        // Allow some slack: the copy's own entries may reach the local log before they are applied, or after
        // a majority has acknowledged them.
        self.entries += self.chunks as u64;
        let are_others =
            self.copier.requests.router.storage.entries_written() > self.entries + self.concurrency as u64;
        *self.copier.disk_seen_idle.lock() = (!are_others).then(Instant::now);
        if !are_others {
            self.begin_batch(self.concurrency > 1);
        }
        are_others
    }

    /// Pauses to leave the disk to other writes. No chunk may be in flight, or the next batch would end
    /// immediately and miss those writes.
    ///
    /// If the copy has seen no other writes so far, it only reduces its concurrency and does not pause yet,
    /// since the writes may have been the cluster's own few entries.
    async fn pause(&mut self) {
        if !self.was_undisturbed {
            let pause =
                (self.started.elapsed() * MIGRATION_THROTTLE_FACTOR).min(MIGRATION_THROTTLE_PAUSE_MAX);
            tracing::debug!(?pause, "pausing the slot migration because of other writes");
            sleep(pause).await;
        }
        self.begin_batch(false);
    }

    fn begin_batch(&mut self, was_undisturbed: bool) {
        let next = Self::begin(self.copier);
        *self = Self { was_undisturbed, entries: next.entries.max(self.entries), ..next };
    }
}

/// Copies slots from the groups that this node leads.
pub(super) struct SlotCopier {
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
    /// When a copy last saw no other writes to the log. Cleared when it sees any.
    disk_seen_idle: Mutex<Option<Instant>>,
}

impl SlotCopier {
    pub(super) fn new(requests: Arc<Requests>, admin: Arc<AdminClient>) -> Self {
        Self { requests, admin, disk_seen_idle: Mutex::default() }
    }

    /// Migrates as many of these slots as can be copied quickly. If the outcome is unknown, the groups
    /// resolve the ownership themselves.
    pub(super) async fn migrate_slots(
        &self,
        replica: &Arc<Group>,
        to: GroupId,
        slots: &SlotSet,
    ) -> Result<MigratedSlots> {
        let from = replica.id();
        let id = TxnId(random::bits128());
        let bytes = if self.is_disk_idle() {
            migration_idle_step_bytes(self.requests.router.storage.config().memory_max)
        } else {
            MIGRATION_STEP_BYTES
        };
        let followed = MigrationSource::begin(replica, slots, bytes);
        let result = self.copy_and_cut_over(&followed, to, id).await;
        let is_unknown = result.as_ref().is_err_and(|error| error.outcome == Some(Outcome::Unknown));
        if !is_unknown {
            let decided = DecidedTxn { id, commits: result.is_ok(), groups: vec![from, to] };
            self.requests.resolver.resolve_later(decided);
        }
        result
    }

    /// Returns whether a migration has recently seen no other writes to this node's log.
    fn is_disk_idle(&self) -> bool {
        self.disk_seen_idle.lock().is_some_and(|seen| seen.elapsed() < MIGRATION_IDLE_VALID_FOR)
    }

    async fn copy_and_cut_over(
        &self,
        followed: &MigrationSource,
        to: GroupId,
        id: TxnId,
    ) -> Result<MigratedSlots> {
        let mut destination = Destination::begin(self, followed, to, id).await?;
        let (time_ms, large) = destination.copy_all(followed).await?;
        destination.time_ms = time_ms;
        for keys in large.chunks(MIGRATION_CHUNKS_IN_FLIGHT) {
            destination.copy(followed.copy_keys(keys.iter().cloned()), followed.replica().now_ms()).await?;
        }

        // Catch up on the keys changed meanwhile, so that few are left for the cut-over.
        for _ in 0..MIGRATION_PASSES_MAX {
            let changed = followed.take_dirty_keys().ok_or_else(tracking_lost)?;
            let is_little = changed.len() <= MIGRATION_DIRTY_KEYS_MAX;
            let chunks = destination.copy(changed, followed.replica().now_ms()).await?;
            if is_little && chunks <= CATCH_UP_CHUNKS_MAX {
                break;
            }
        }

        // Cut-over: the source stops serving the slots, so the next set of changed keys is the last.
        release_slots(followed, to, id).await?;

        // The namespace epoch rises with each change of a namespace. The changed keys must include every
        // deletion of a namespace up to this epoch, so it is read first.
        let namespace_epoch = followed.replica().map().read().namespaces().epochs.latest();
        // Keys can still expire. Read the changed keys first, so that the removal versions and the time of
        // expired requests, which are read next, cover any key or idempotency record omitted here.
        let mut changed = followed.take_dirty_keys().ok_or_else(tracking_lost)?;
        changed.extend(followed.copy_keys(destination.sent.lacking_expiry_times(&changed)));
        let given = followed.released_by(id).ok_or_else(tracking_lost)?;
        changed.retain(|copied| given.slots.contains(copied.key.slot()));

        destination.commit(followed.replica().id(), given, namespace_epoch, changed).await
    }
}

impl<'a> Destination<'a> {
    async fn begin(
        copier: &'a SlotCopier,
        followed: &MigrationSource,
        group: GroupId,
        id: TxnId,
    ) -> Result<Self> {
        let mut destination = Self {
            copier,
            group,
            id,
            ahead_ms: 0,
            time_ms: GroupTime::ZERO,
            sent: SentCollections::new(copier.requests.router.storage.clone(), followed.replica().id()),
        };
        // Once leadership is confirmed, the local clock is the source's group time.
        let confirmed = followed
            .replica()
            .reads()
            .confirm(LeadershipProof::Quorum, Instant::now() + REQUEST_TIMEOUT_DEFAULT)
            .await;
        confirmed.map_err(|error| Error::not_applied(ErrorKind::NoLeader, error.to_string()))?;
        let begins = Some(followed.slots().clone());
        let begin = Command::CopySlots(CopySlots { id, start: begins, keys: Vec::new() });
        destination.apply(begin).await.map_err(nothing_written)?;
        destination.check_version(followed).await?;
        destination.compare_clocks(followed.replica()).await?;
        Ok(destination)
    }

    /// Checks that both groups have the same cluster version. The copy has begun, so if either rises from now
    /// on, that aborts the step.
    async fn check_version(&self, followed: &MigrationSource) -> Result<()> {
        let Self { group, .. } = *self;
        let state =
            self.copier.admin.query_leader::<OpenState>(group, &AdminRequest::OpenState { group }).await;
        let (ours, theirs) = (followed.cluster_version(), state.map_err(nothing_written)?.cluster_version);
        if ours == theirs {
            return Ok(());
        }

        let from = followed.replica().id();
        Err(conflict(format!(
            "slots move only between equal versions, but group {from} has cluster version {ours} and group \
             {group} has {theirs}; try again"
        )))
    }

    /// Estimates how far the destination's clock is ahead of the source's. The estimate is too low by the
    /// response latency, so a key that expired at the source never reappears at the destination.
    async fn compare_clocks(&mut self, owner: &Group) -> Result<()> {
        let mut shortest = Duration::MAX;
        for _ in 0..CLOCKS_COMPARED_MAX {
            let sent_at = Instant::now();
            let nothing = CopySlots { id: self.id, start: None, keys: Vec::new() };
            self.apply(Command::CopySlots(nothing)).await.map_err(nothing_written)?;
            if sent_at.elapsed() < shortest {
                shortest = sent_at.elapsed();
                self.ahead_ms = self.time_ms.ms_ahead_of(owner.now_ms()) - 1;
            }
            if shortest <= CLOCKS_COMPARED_WITHIN {
                break;
            }
        }
        Ok(())
    }

    async fn apply(&mut self, command: Command) -> Result<Reply> {
        let (reply, time_ms) = self.apply_batch(Batch::new(&[command])).await?;
        self.time_ms = time_ms;
        Ok(reply)
    }

    /// Applies a one-command batch at the destination. Returns the reply and the group time.
    async fn apply_batch(&self, batch: Batch) -> Result<(Reply, GroupTime)> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let mut response = self
            .copier
            .requests
            .writer
            .write_group(self.group, batch, RequestContext::internal(deadline))
            .await?;
        match response.replies.pop() {
            Some(Reply::Rejected(rejection)) => Err(refused(self.group, &rejection)),
            Some(reply) => Ok((reply, response.time_ms)),
            None => Err(Error::internal("a Raft group sent no reply to a write").group(self.group)),
        }
    }

    /// Sends keys before the cut-over, at the source's time `now_ms`. Returns the number of chunks that the
    /// large values among them needed.
    async fn copy(&mut self, keys: Vec<CopiedKey>, now_ms: GroupTime) -> Result<u64> {
        let (large, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(is_large);
        self.sent.forget(&keys);
        let chunks = split_into_chunks(keys, MIGRATION_CHUNK_BYTES, self.ahead_ms);
        let times = try_join_all(chunks.into_iter().map(|keys| self.send(encoded(self.id, keys)))).await?;
        self.time_ms = times.into_iter().fold(self.time_ms, GroupTime::max);
        self.copy_large(&large, Some(now_ms)).await
    }

    /// Sends keys with large values, a few at a time. `now_ms` is the source's time, or `None` in the
    /// cut-over. Returns the number of chunks.
    async fn copy_large(&mut self, keys: &[CopiedKey], now_ms: Option<GroupTime>) -> Result<u64> {
        let mut total = 0;
        for some in keys.chunks(MIGRATION_CHUNKS_IN_FLIGHT) {
            let mut sends = Vec::with_capacity(some.len());
            for copied in some {
                sends.push(self.send_large(copied.clone(), now_ms));
            }
            let sent = tokio::select! {
                biased;
                sent = try_join_all(sends) => sent?,
                error = self.keep_alive() => return Err(error),
            };
            for (chunks, time_ms) in sent {
                total += chunks;
                self.time_ms = self.time_ms.max(time_ms);
            }
        }
        Ok(total)
    }

    /// Uploads a large value in chunks (stages it), and then sends its key with a reference to the upload.
    /// Returns the number of chunks and the destination's group time.
    async fn send_large(&self, mut copied: CopiedKey, now_ms: Option<GroupTime>) -> Result<(u64, GroupTime)> {
        let Some(entry) = &mut copied.entry else { return Ok((0, self.time_ms)) };
        // The expiry times of a hash's fields travel in its chunks.
        entry.content.shift_field_expiry_times(self.ahead_ms);
        let (start, writer) = self.sent.send(&copied.key, entry, now_ms);
        // No client waits for a migration, so a short `--request-timeout` must not make it fail.
        let mut deadline = Deadline::new(Instant::now() + REQUEST_TIMEOUT_DEFAULT, REQUEST_TIMEOUT_DEFAULT);
        let staged = self
            .copier
            .requests
            .writer
            .stage(self.group, start, writer, &mut deadline, Requesters::NONE)
            .await?;
        entry.content = Content::Staged(staged.id);
        entry.value = Bytes::new();
        let time_ms = self.send(encoded(self.id, vec![copied.shifted(self.ahead_ms)])).await?;
        Ok((staged.chunks(), time_ms))
    }

    /// Keeps the destination from dropping the copied keys as abandoned. Returns only if that fails.
    async fn keep_alive(&self) -> Error {
        loop {
            sleep(MIGRATION_KEEPALIVE_INTERVAL).await;
            if let Err(error) = self.send(encoded(self.id, Vec::new())).await {
                return error;
            }
        }
    }

    /// Sends one chunk and returns the destination's group time.
    async fn send(&self, chunk: Batch) -> Result<GroupTime> {
        Ok(self.apply_batch(chunk).await.map_err(nothing_written)?.1)
    }

    /// Sends the keys of the slots, except those with large values, which it returns with the destination's
    /// group time. Reading and sending are pipelined, so that CPU and disk work concurrently.
    async fn copy_all(&self, followed: &MigrationSource) -> Result<(GroupTime, Vec<Key>)> {
        let mut large = Vec::new();
        let read = |rest| self.read(followed, rest);
        let mut unsent = pin!(stream::try_unfold(Some(Position::default()), read).fuse());
        let mut throttle = CopyThrottle::begin(self.copier);
        let mut in_flight = FuturesUnordered::new();
        let mut time_ms = self.time_ms;

        loop {
            tokio::select! {
                biased;
                Some(applied_ms) = in_flight.next() => {
                    time_ms = time_ms.max(applied_ms?);
                    if throttle.must_pause() {
                        while let Some(applied_ms) = in_flight.next().await {
                            time_ms = time_ms.max(applied_ms?);
                        }
                        throttle.pause().await;
                    }
                }
                Some(keys) = unsent.next(), if in_flight.len() < throttle.concurrency => {
                    let (chunks, left_out) = keys?;
                    large.extend(left_out);
                    in_flight.extend(chunks.into_iter().map(|chunk| self.send(chunk)));
                }
                else => return Ok((time_ms, large)),
            }
        }
    }

    /// Returns the next chunks and the position after them, or `None` at the end. Reads and encodes on a
    /// blocking thread, because the current thread serves clients and would limit the copy's speed.
    async fn read(
        &self,
        followed: &MigrationSource,
        rest: UnreadKeys,
    ) -> Result<Option<(ReadKeys, UnreadKeys)>> {
        let Some(from) = rest else { return Ok(None) };
        let bytes =
            if self.copier.is_disk_idle() { MIGRATION_IDLE_CHUNK_BYTES } else { MIGRATION_CHUNK_BYTES };
        let map = followed.frozen_view();
        let slots = followed.slots().clone();
        let id = self.id;
        let ahead_ms = self.ahead_ms;
        let read = blocking::run(move || {
            let (keys, rest) = map.migration_source().copy_chunk(&slots, from, bytes);
            let (large, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(is_large);
            let chunks = split_into_chunks(keys, bytes, ahead_ms).into_iter().map(|keys| encoded(id, keys));
            let read: ReadKeys = (chunks.collect(), large.into_iter().map(|copied| copied.key).collect());
            Some((read, rest))
        });
        read.await.map_err(|error| {
            Error::not_applied(ErrorKind::Internal, format!("failed to read the migrating keys: {error}"))
        })
    }

    /// Commits the migration at the destination, along with the last changed keys.
    async fn commit(
        mut self,
        from: GroupId,
        given: ReleasedSlots,
        namespace_epoch: u64,
        changed: Vec<CopiedKey>,
    ) -> Result<MigratedSlots> {
        // This time was read before the source released the slots. The destination refuses the commit if it
        // is too old, because a record that the step was aborted may have expired since.
        let started_ms = self.time_ms;
        let (large, changed): (Vec<_>, Vec<_>) = changed.into_iter().partition(is_large);
        // Mark the migration as active while large values are sent. Otherwise the source would abort the
        // cut-over, which now takes a few more round trips.
        let _active = (!large.is_empty()).then(|| self.copier.requests.resolver.active.begin(self.id));
        self.copy_large(&large, None).await?;

        let mut chunks = split_into_chunks(changed, MIGRATION_CHUNK_BYTES, self.ahead_ms);
        let keys = chunks.pop().unwrap_or_default();
        let ReleasedSlots { slots, epoch, version, expired_requests_until_ms, removed, invalidated } = given;
        // Send all batches concurrently. The source aborts a cut-over that takes too long, so its duration
        // must not grow with the number of batches.
        let mut batches: Vec<Batch> = chunks.into_iter().map(|keys| encoded(self.id, keys)).collect();
        batches
            .extend(invalidated.into_iter().map(|known| Batch::new(&[Command::ImportInvalidations(known)])));
        try_join_all(batches.into_iter().map(|batch| self.send(batch))).await?;

        let id = self.id;
        let taken = slots.clone();
        let take = AcquireSlots {
            id,
            start_ms: started_ms,
            from,
            slots,
            version,
            namespace_epoch,
            expired_requests_until_ms,
            removed,
            keys,
        };
        match self.apply(Command::AcquireSlots(take)).await? {
            Reply::Reassigned(taken_in) => Ok(MigratedSlots { slots: taken, epochs: [epoch, taken_in] }),
            _ => Err(Error::internal("unexpected reply to a slot migration step").group(self.group)),
        }
    }
}

/// Splits keys into chunks of about `bytes`, and adds `ahead_ms` to their expiry times.
fn split_into_chunks(keys: Vec<CopiedKey>, bytes: usize, ahead_ms: i64) -> Vec<Vec<CopiedKey>> {
    let mut chunks = Vec::new();
    let mut size = bytes;
    for copied in keys {
        // A value that fills a chunk gets one of its own.
        if size.max(copied.bytes()) >= bytes {
            chunks.push(Vec::new());
            size = 0;
        }
        size += copied.bytes();
        if let Some(chunk) = chunks.last_mut() {
            chunk.push(copied.shifted(ahead_ms));
        }
    }
    chunks
}

fn encoded(id: TxnId, keys: Vec<CopiedKey>) -> Batch {
    Batch::new(&[Command::CopySlots(CopySlots { id, start: None, keys })])
}

/// Makes the source group stop serving the migrating slots. Retries for a while if transactions have locked
/// keys in all of them.
async fn release_slots(followed: &MigrationSource, to: GroupId, id: TxnId) -> Result<()> {
    let replica = followed.replica();
    let give = Command::ReleaseSlots(ReleaseSlots { id, coordinator: to, slots: followed.slots().clone() });
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let mut latch = None;
    loop {
        // Propose locally instead of routing: the local map must reflect the release.
        let response = replica.propose(Batch::new(std::slice::from_ref(&give))).await;
        drop(latch.take());
        let reply = response.map_err(|error| not_given(replica.id(), &error))?.replies.pop();
        match reply {
            Some(Reply::Rejected(Rejection::Locked)) if Instant::now() < deadline => {
                sleep(ROUTE_PAUSE).await;
                // Pipelined transactions can keep a busy key locked all the time. Take a latch, a claim on
                // the keys in the leader's memory, which makes the next transaction wait.
                let keys = replica.map().read().txns().locked_keys_in(followed.slots());
                let latched = timeout_at(deadline, replica.latches().acquire(random::bits64(), &keys)).await;
                latch = latched.ok().and_then(|ticket| ticket.ok());
            }
            Some(Reply::Rejected(rejection)) => return Err(refused(replica.id(), &rejection)),
            _ => return Ok(()),
        }
    }
}

fn not_given(group: GroupId, error: &ProposeError) -> Error {
    Error::not_applied(ErrorKind::NoLeader, format!("the slots were not migrated: {error}")).group(group)
}

fn refused(group: GroupId, rejection: &Rejection) -> Error {
    conflict(format!("group {group} rejected the slot migration: {rejection}")).group(group)
}

fn tracking_lost() -> Error {
    conflict(
        "slot migration aborted: the keys changed too much while they \
        were copied; try again",
    )
}
