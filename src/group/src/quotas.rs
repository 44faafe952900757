//! Keeps a group within its quotas: proposes what the `eviction` module selects, or refuses writes. The
//! quotas are the group's share of its nodes' memory, and its share of each namespace's cluster-wide limits.
//!
//! The file also evicts idle keys, and frees the memory of invalidated keys. Only the leader proposes
//! evictions, but followers serve reads too. They therefore report their reads to the leader and exchange
//! access frequencies with it. `quorate-cluster` calls these methods periodically, and carries the messages.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_primitives::key::NamespaceId;
use quorate_state::command::decode_commands;
use raft_store::Defragmentation;
use tokio::time::Instant;

use crate::eviction::{
    FrequencyChunk, FullQuota, HotKeys, MemoryShare, PendingInvalidations, QuotaRefusal, ReadReport,
    SweepStep,
};
use crate::leadership::Leadership;
use crate::limits::INVALIDATION_SCAN_SLICE;
use crate::propose::{Batch, Batcher};

/// Measures the memory of one replica, and frees it by eviction.
pub struct ReplicaQuotas {
    leadership: Leadership,
    batcher: Batcher,
    /// The smallest size of the map, in bytes, since [`Self::take_growth`] last returned `true`.
    growth_base: AtomicU64,
}

impl ReplicaQuotas {
    pub(crate) fn new(leadership: Leadership, batcher: Batcher) -> Self {
        Self { leadership, batcher, growth_base: AtomicU64::new(0) }
    }

    /// Includes this replica's map in a pass of defragmentation.
    pub fn add_to(&self, pass: &mut Defragmentation) {
        pass.add(&self.leadership.map);
    }

    /// Sets the group's share of memory.
    pub fn set_share(&self, share: Option<MemoryShare>) {
        self.leadership.applied.evictor.set_share(share, &self.leadership.map.read());
    }

    /// Returns when a quota last needed an eviction that could take keys of `namespace`.
    pub fn last_eviction(&self, namespace: NamespaceId) -> Option<Instant> {
        self.leadership.applied.evictor.last_eviction(&self.leadership.map.read(), namespace)
    }

    /// Sets the group's share of memory, and evicts keys until all quotas are met, even if there are no
    /// writes.
    pub async fn enforce(&self, share: Option<MemoryShare>) {
        self.set_share(share);

        let evictor = &self.leadership.applied.evictor;
        let evicted = || self.leadership.map.read().stats().evicted_total;
        let mut before = None;
        // A group that has nothing to evict must not append entries, or its log would grow while it is idle.
        let has_victims = || evictor.is_over() && evictor.has_victims(&self.leadership.map.read());
        while self.leadership.current().is_ok() && before != Some(evicted()) && has_victims() {
            // The batcher adds an eviction to the entries that it proposes, so a batch without commands is
            // enough. The loop ends if an entry has evicted nothing.
            before = Some(evicted());
            if self.batcher.propose(Batch::tick()).await.is_err() {
                return;
            }
        }
    }

    /// Returns the recently read keys, if this replica tracks them. Tracking starts when the group nears its
    /// quotas. A backup calls this to record which keys are hot.
    pub fn hot_keys(&self) -> Option<HotKeys> {
        self.leadership.applied.evictor.hot_keys(&self.leadership.map.read())
    }

    /// On the leader, evicts a batch of idle keys: those unused for their namespace's idle timeout. On a
    /// follower, returns the local reads that must be reported to the leader.
    pub async fn evict_idle(&self) -> ReadReport {
        let evictor = &self.leadership.applied.evictor;
        let leads = self.leadership.leads();
        if let Some(eviction) = self.idle_eviction(leads) {
            // If the proposal fails, a later scan finds the same idle keys again.
            let _ = self.batcher.propose(eviction).await;
        }
        let report = evictor.idle.take_report();
        if leads { ReadReport::new() } else { report }
    }

    /// Returns the eviction of some idle keys. The batch carries the epochs (version numbers of the
    /// settings) of the namespaces that have an idle timeout, so that it is refused if a timeout changes
    /// first.
    fn idle_eviction(&self, leads: bool) -> Option<Batch> {
        let evictor = &self.leadership.applied.evictor;
        let map = self.leadership.map.read();
        let mut batch = Batch::new(&[evictor.evict_idle(&map, self.leadership.now_ms(), leads)?]);
        for namespace in evictor.idle_timeouts(&map).into_keys() {
            batch.namespaces.add(namespace);
        }
        batch.namespaces.set_epochs(&map.namespaces().epochs);
        Some(batch)
    }

    /// Frees the memory of invalidated keys (logically deleted by tag or prefix, but still stored) while
    /// this replica is the leader, using at most half of the time.
    pub async fn remove_invalidated(&self) {
        let mut busy = Duration::ZERO;
        loop {
            let started = Instant::now();
            let step =
                self.leadership.applied.evictor.sweep(&self.leadership.map.read(), self.leadership.leads());
            busy += started.elapsed();

            match step {
                SweepStep::Idle => return,
                SweepStep::Next => tokio::task::yield_now().await,
                SweepStep::Apply(command) => {
                    if self.batcher.propose(Batch::new(&[command])).await.is_err() {
                        // The next step finds out which keys remain.
                        return;
                    }
                }
            }
            if busy >= INVALIDATION_SCAN_SLICE {
                tokio::time::sleep(std::mem::take(&mut busy)).await;
            }
        }
    }

    /// Describes the table of invalidations of a replica that leads.
    pub fn pending_invalidations(&self) -> PendingInvalidations {
        self.leadership.applied.evictor.pending_invalidations(&self.leadership.map.read())
    }

    /// Records that the read report returned by [`Self::evict_idle`] did not reach the leader.
    pub fn record_report_lost(&self, report: &ReadReport) {
        self.leadership.applied.evictor.idle.record_lost(report);
    }

    /// Records the keys that were read on another replica.
    pub fn record_remote_reads(&self, report: ReadReport) {
        self.leadership.applied.evictor.idle.record_remote(report, self.leadership.now_ms());
    }

    /// Returns one chunk of this replica's access frequencies. Successive values of `iteration` cycle
    /// through the chunks. A follower sends the chunk to the leader and gets the merged chunk back, so that
    /// the leader and any future leader know which keys are hot.
    pub fn frequency_chunk(&self, iteration: usize) -> Option<FrequencyChunk> {
        self.leadership.applied.evictor.frequency_chunk(&self.leadership.map.read(), iteration)
    }

    /// Merges a chunk of another replica's access frequencies, and returns the merged chunk. The leader
    /// calls this with a follower's chunk, and the follower then calls it with the leader's result.
    pub fn merge_frequencies(&self, chunk: &FrequencyChunk) -> Option<FrequencyChunk> {
        self.leadership.applied.evictor.merge_frequencies(
            &self.leadership.map.read(),
            chunk,
            self.leadership.leads(),
        )
    }

    /// Returns whether the replica has received its group's share of memory. Until then its eviction policy
    /// is unknown, so write admission cannot rely on `can_evict`.
    pub fn are_known(&self) -> bool {
        self.leadership.applied.evictor.has_quotas()
    }

    /// Returns whether eviction can free memory, so that writes need not be rejected when memory is full.
    pub fn can_evict(&self) -> bool {
        self.leadership.applied.evictor.can_evict()
    }

    /// Returns the size of the map and of the access statistics, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.leadership.map.read().bytes() + self.leadership.applied.evictor.bytes()
    }

    /// Returns the size of the map after the last applied entry, in bytes. It does not wait for the map's
    /// lock.
    pub fn map_bytes(&self) -> u64 {
        self.leadership.applied.map_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the map has grown by at least `bytes` since this last returned `true`. Write
    /// admission then measures the node's memory again, because the periodic measurement is too late for
    /// short commands that store a lot.
    pub fn take_growth(&self, bytes: u64) -> bool {
        let now = self.leadership.map.read().bytes();
        let has_grown = now >= self.growth_base.fetch_min(now, Ordering::Relaxed) + bytes;
        if has_grown {
            self.growth_base.store(now, Ordering::Relaxed);
        }
        has_grown
    }

    /// Returns the size of the keys that their namespaces' policies may evict, in bytes.
    pub fn evictable_bytes(&self) -> u64 {
        self.leadership.applied.evictor.evictable_bytes(&self.leadership.map.read())
    }

    /// Returns the quotas that are full, and of which little can be evicted.
    pub fn full_quotas(&self) -> Vec<FullQuota> {
        self.leadership.applied.evictor.full_quotas(&self.leadership.map.read())
    }

    /// Returns the reason to refuse a batch because of a quota, if there is one.
    pub fn refusal(&self, batch: &Batch) -> Option<QuotaRefusal> {
        let evictor = &self.leadership.applied.evictor;
        let has_full_namespace = evictor.has_full_namespace();
        if !has_full_namespace && !evictor.checks_size_of(batch.commands.len()) {
            return None;
        }

        let commands = decode_commands(batch.commands.clone(), batch.count as usize).ok()?;
        let map = self.leadership.map.read();
        let full = has_full_namespace.then(|| evictor.refusal(&map, &commands)).flatten();
        full.map(QuotaRefusal::Full)
            .or_else(|| evictor.size_refusal(&map, &commands).map(QuotaRefusal::TooLarge))
    }
}
