//! Routes writes to the leader of their group, which may be this node or another one, and reads to the local replica
//! or else to the leader.

mod admission;
pub(crate) mod fetch;
mod flush;
mod follower_read;
mod group_commit;
pub(crate) mod heavy_read;
mod keyspace;
pub(crate) mod large_command;
pub(crate) mod latch;
mod leader_cache;
mod pipeline;
pub(crate) mod proposal;
mod read;
mod read_pipeline;
pub(crate) mod router;
pub(crate) mod staging;
mod stale_read;
pub mod view_reader;
mod write;
mod write_batch;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use admission::FullPeers;
use follower_read::ReadIndexClient;
use group_commit::GroupCommit;
use leader_cache::LeaderCache;
use parking_lot::Mutex;
use proposal::Proposals;
use quorate_base::key::NamespaceId;
use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::rate_limit::RateLimiter;
use quorate_net::transport::Transport;
use quorate_util::clock;
use stale_read::MonotonicReads;
use tokio::time::{Instant, timeout};
use write_batch::WriteBatches;

use crate::limits::ROUTE_PAUSE;
use crate::metadata::ClusterMetadata;
use crate::metadata::local_copy::LocalMetadata;
use crate::metrics::{Lookups, OperationMetrics};
use crate::storage::Storage;
use crate::txn::consistent_read::KnownVersions;
use crate::txn::heartbeat::TxnHeartbeats;
use crate::txn::pipeline::SegmentQueues;
use crate::txn::resolver::ResolverQueue;

pub use keyspace::{KeyCount, Scan, ScanPage, Scope};

/// The state that is needed to route requests.
pub struct Requests {
    id: NodeId,
    /// For the tasks that execute batches.
    this: Weak<Self>,
    /// The configuration of this node.
    pub config: Arc<Config>,
    transport: Transport,
    /// The replicas of this node.
    pub storage: Arc<Storage>,
    pub(crate) metadata: LocalMetadata,
    write_batches: WriteBatches,
    group_commit: Arc<GroupCommit>,
    read_indexes: Arc<ReadIndexClient>,
    pub(crate) proposals: Proposals,
    leaders: LeaderCache,
    /// The newest state of each group that local reads have returned, to keep them monotonic.
    monotonic: MonotonicReads,
    pub(crate) resolved: ResolverQueue,
    pub(crate) txn_heartbeats: TxnHeartbeats,
    pub(crate) segments: SegmentQueues,
    /// New cross-group transactions wait until this time.
    pub(crate) txns_pause: Mutex<Option<Instant>>,
    pub(crate) versions: KnownVersions,
    /// The peers whose disks are full.
    pub full_peers: FullPeers,
    /// The `memory-max` of the other nodes, as last polled.
    pub memory_max: Mutex<BTreeMap<NodeId, u64>>,
    /// The rate limits of the namespaces.
    pub rates: RateLimiter<NamespaceId>,
    /// The counts of keyspace hits and misses.
    pub lookups: Lookups,
    /// The counts and latencies of reads and writes.
    pub operations: OperationMetrics,
}

impl Requests {
    pub(crate) fn new(config: Arc<Config>, storage: Arc<Storage>) -> Arc<Self> {
        let transport = storage.replicas.deps().transport.clone();
        Arc::new_cyclic(|this| Self {
            id: config.id,
            this: this.clone(),
            proposals: Proposals::new(config.id),
            config,
            write_batches: WriteBatches::default(),
            group_commit: Arc::default(),
            read_indexes: Arc::new(ReadIndexClient::new(transport.clone())),
            transport,
            storage,
            metadata: LocalMetadata::default(),
            leaders: LeaderCache::default(),
            monotonic: MonotonicReads::default(),
            resolved: ResolverQueue::default(),
            txn_heartbeats: TxnHeartbeats::default(),
            segments: SegmentQueues::default(),
            txns_pause: Mutex::default(),
            versions: KnownVersions::default(),
            full_peers: FullPeers::default(),
            memory_max: Mutex::default(),
            rates: RateLimiter::default(),
            lookups: Lookups::default(),
            operations: OperationMetrics::default(),
        })
    }

    /// Charges operations to the rate limits of their namespaces.
    ///
    /// # Errors
    /// If any of the namespaces is over its limit. Nothing is charged in that case.
    pub(crate) fn check_rate_limits(
        &self,
        operations: impl Iterator<Item = NamespaceId> + Clone,
    ) -> Result<()> {
        if !self.rates.is_enabled() {
            return Ok(());
        }
        let now_ns = clock::boot_ns();
        if let Some(wait_ms) =
            operations.clone().filter_map(|namespace| self.rates.wait_ms(&namespace, now_ns)).max()
        {
            let detail = format!("the namespace's rate limit is exceeded; try again in {wait_ms} ms");
            return Err(Error::not_applied(ErrorKind::RateLimited, detail).retry_after_ms(wait_ms));
        }
        operations.for_each(|namespace| self.rates.consume(&namespace, 1, now_ns));
        Ok(())
    }

    /// Returns the local copy of the cluster metadata, or `None` before the first one arrives.
    pub fn metadata(&self) -> Option<Arc<ClusterMetadata>> {
        self.metadata.get()
    }

    /// Waits up to [`ROUTE_PAUSE`] for a newer slot table, after a request was misrouted.
    pub(crate) async fn await_table(&self) {
        let mut metadata = self.metadata.subscribe();
        // Even after a timeout, the retry may reach the new owner.
        let _ = timeout(ROUTE_PAUSE, metadata.changed()).await;
    }

    /// Like [`Self::metadata`], but fails with `not-ready` if there is none.
    pub fn require_metadata(&self) -> Result<Arc<ClusterMetadata>> {
        self.metadata().ok_or_else(|| self.no_metadata())
    }

    fn no_metadata(&self) -> Error {
        Error::not_applied(ErrorKind::NotReady, self.storage.describe_wait()).retry_after_ms(500)
    }

    /// Returns the group that owns a slot according to the local slot table, or fails with `not-ready`.
    pub fn group_of(&self, slot: Slot) -> Result<GroupId> {
        self.with_metadata(|metadata| owner_of(metadata, slot))
    }

    fn with_metadata<T>(&self, look_up: impl FnOnce(&ClusterMetadata) -> Result<T>) -> Result<T> {
        self.metadata.with(look_up).unwrap_or_else(|| Err(self.no_metadata()))
    }
}

fn owner_of(metadata: &ClusterMetadata, slot: Slot) -> Result<GroupId> {
    metadata
        .group_of(slot)
        .ok_or_else(|| Error::not_applied(ErrorKind::NotReady, format!("slot {slot} belongs to no group")))
}
